// SPDX-License-Identifier: Apache-2.0
//! Runs the shared store suite, whose model numbers the messages of replayed intent records differently.
//!
//! The model continues after a queue's last message. A stored queue continues after the highest number that it ever had.

use corqtt_port::suite;

use super::*;

pub(super) fn run_suite(store: &mut Reopened, seed: u64, batches: usize) {
    let numbers = BTreeMap::new();
    suite::run(&mut Renumbered { store, numbers }, seed, batches);
}

/// Translates sequence numbers between the model and the store. They differ only for replayed messages.
struct Renumbered<'a> {
    store: &'a mut Reopened,
    /// By client id and the model's number: the store's number of each queued message.
    numbers: BTreeMap<Arc<str>, BTreeMap<u64, u64>>,
}

impl StoreUnderTest for Renumbered<'_> {
    fn keep(&mut self, mut ops: Vec<Op>) {
        for op in &mut ops {
            match op {
                Op::Session {
                    client_id,
                    fresh: true,
                    ..
                }
                | Op::SessionEnded { client_id } => {
                    self.numbers.remove(client_id);
                }
                Op::Changed { client_id, change } => {
                    let numbers = self.numbers.entry(client_id.clone()).or_default();
                    match change {
                        Change::Enqueued { seq, .. } => _ = numbers.insert(*seq, *seq),
                        Change::Begun { seq, .. } | Change::Released { seq } => {
                            *seq = numbers[&*seq]
                        }
                        Change::Dequeued { seq } => {
                            *seq = numbers.remove(seq).expect("it is queued")
                        }
                        Change::Received { .. } | Change::Freed { .. } => {}
                    }
                }
                _ => {}
            }
        }
        self.store.keep(ops);
    }

    fn restored(&mut self) -> Vec<Op> {
        let mut ops = self.store.restored();
        for op in &mut ops {
            if let Op::Changed { client_id, change } = op
                && let Change::Enqueued { seq, .. } | Change::Released { seq } = change
            {
                let numbers = self.numbers.entry(client_id.clone()).or_default();
                let next = numbers.keys().next_back().map_or(1, |last| last + 1);
                let known = numbers.iter().find(|(_, stored)| **stored == *seq);
                let number = known.map_or(next, |(number, _)| *number);
                numbers.insert(number, *seq);
                *seq = number;
            }
        }
        ops
    }
}
