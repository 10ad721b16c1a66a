// SPDX-License-Identifier: Apache-2.0
//! The buffer on a real file, driven pass by pass.

use std::ops::Range;

use corqtt_port::bridge::{Action, Entry, Event, Publish};
use corqtt_port::mailbox;
use tempfile::TempDir;

use super::*;
use crate::buffer::Queues;
use crate::room::Refusal;

/// Of each entry that [`Rig::publish`] makes.
const ENTRY_BYTES: u64 = 20;

const ROOMY: (u64, u64) = (64 << 20, 1 << 30);

/// Publishes to `r` have a queue of their own.
#[derive(Debug)]
struct Routed;

impl Queues for Routed {
    fn names(&self) -> Vec<&str> {
        vec!["routed"]
    }

    fn of(&self, event: &Event<'_>) -> Option<&str> {
        (event.topic() == Some("r")).then_some("routed")
    }
}

struct Rig {
    buffer: BufferThread,
    shard: Receiver<ToShard>,
    batches: u64,
}

impl Rig {
    fn open(directory: &TempDir, writes: Writes, (memory_bytes, disk_bytes): (u64, u64)) -> Self {
        let (inbox, shard) = mailbox::blocking();
        let options = Options {
            owner: "the test".to_owned(),
            receiver: "nobody",
            threads: ["", ""],
            file: directory.path().join("buffer.redb"),
            needs_format_2: false,
            limits: Limits {
                memory_bytes,
                disk_bytes,
                full: BufferFull::DropOldest,
            },
            writes,
            queues: Some(Arc::new(Routed)),
            shards: vec![inbox],
        };
        Self {
            buffer: BufferThread::open(options, Arc::default()).expect("a buffer"),
            shard,
            batches: 0,
        }
    }

    /// One batch with a publish for each number.
    fn publish(&mut self, topic: &str, numbers: Range<u32>) {
        let mut entries = Vec::new();
        for number in numbers {
            let payload = number.to_be_bytes();
            let action = Action::Publish(Publish {
                packet_id: 1,
                qos: 1,
                retain: false,
                topic,
                expiry_secs: None,
                properties: &[],
                payload: &payload,
            });
            let entry = Entry {
                at_ms: 1_000_000 + u64::from(number),
                client_id: "c1",
                username: "",
                action,
            };
            entry.encode(&mut entries);
        }
        self.batches += 1;
        self.buffer.metrics.backlog.add(entries.len() as u64);
        let batch = Batch {
            number: self.batches,
            is_awaited: self.buffer.options.writes == Writes::AtOnce,
            entries,
        };
        self.input(Input::Batch { shard: 0, batch });
    }

    fn input(&mut self, input: Input) {
        self.buffer.process_inputs([input].into_iter());
    }

    fn loan(&mut self, queue: usize) -> Option<Loan> {
        let (reply, mut loan) = oneshot::channel();
        let request = (1 << 20, reply);
        self.input(Input::Next { queue, request });
        self.buffer.slots[queue].request = None;
        loan.try_recv().ok()
    }

    /// The numbers of all publishes in a queue, which is empty afterwards.
    fn drain(&mut self, queue: usize) -> Vec<u32> {
        let loans = std::iter::from_fn(|| self.loan(queue));
        loans.flat_map(|loan| numbers(&loan)).collect()
    }

    fn ask<T>(&mut self, transfer: impl FnOnce(oneshot::Sender<T>) -> Transfer) -> T {
        let (reply, mut answer) = oneshot::channel();
        self.input(Input::Transfer(transfer(reply)));
        answer.try_recv().expect("an answer within the pass")
    }

    fn confirmed(&self) -> Vec<u64> {
        let mut messages = Vec::new();
        self.shard.drain(&mut messages);
        let number = |message| match message {
            ToShard::Bridge(FromBridge::Durable(number)) => number,
            other => panic!("unexpected {other:?}"),
        };
        messages.into_iter().map(number).collect()
    }

    fn stop(mut self) {
        self.input(Input::Stop(Instant::now()));
        assert!(self.buffer.is_done());
        self.buffer.finish();
    }
}

fn numbers(loan: &Loan) -> Vec<u32> {
    let number = |(entry, _): (Entry<'_>, _)| match entry.action {
        Action::Publish(publish) => u32::from_be_bytes(publish.payload.try_into().expect("four")),
        other => panic!("unexpected {other:?}"),
    };
    Entry::all(&loan.entries).map(number).collect()
}

fn directory() -> TempDir {
    tempfile::tempdir().expect("a directory")
}

#[test]
fn a_backlog_spills_to_disk_and_drains_in_order() {
    let directory = directory();
    let mut rig = Rig::open(&directory, Writes::Overflow, (4000, 60000));
    for first in (0..2000).step_by(100) {
        rig.publish("a", first..first + 100);
        let chunk_bytes = 64_000 / CHUNKS_MIN;
        assert!(rig.buffer.sum(Queue::memory_bytes) <= 4000 + chunk_bytes);
    }
    assert_eq!(rig.buffer.metrics.backlog.total_bytes(), 2000 * ENTRY_BYTES);
    assert_eq!(rig.buffer.metrics.oldest_ms.load(Relaxed), 1_000_000);
    assert!(rig.drain(0).into_iter().eq(0..2000));
    assert_eq!(rig.buffer.metrics.backlog.total_bytes(), 0);
    assert_eq!(rig.buffer.metrics.oldest_ms.load(Relaxed), 0);
}

#[test]
fn a_confirmed_batch_survives_a_crash_even_while_it_is_lent() {
    let directory = directory();
    let mut rig = Rig::open(&directory, Writes::AtOnce, ROOMY);
    rig.publish("a", 0..10);
    assert_eq!(rig.confirmed(), [1]);
    assert!(rig.loan(0).is_some());
    drop(rig);
    assert!(
        Rig::open(&directory, Writes::AtOnce, ROOMY)
            .drain(0)
            .into_iter()
            .eq(0..10)
    );
}

#[test]
fn a_stop_keeps_what_was_not_sent_and_nothing_else() {
    let directory = directory();
    let mut rig = Rig::open(&directory, Writes::Overflow, ROOMY);
    rig.publish("a", 0..10);
    rig.publish("r", 10..20);
    rig.stop();
    let mut rig = Rig::open(&directory, Writes::Overflow, ROOMY);
    assert!(rig.drain(1).into_iter().eq(10..20));
    rig.publish("a", 20..30);
    rig.stop();
    let mut rig = Rig::open(&directory, Writes::Overflow, ROOMY);
    assert!(rig.drain(0).into_iter().eq((0..10).chain(20..30)));
    assert!(rig.drain(1).is_empty());
}

#[test]
fn entries_that_arrive_during_a_loan_are_not_removed_with_it() {
    let directory = directory();
    let mut rig = Rig::open(&directory, Writes::Overflow, ROOMY);
    rig.publish("a", 0..3);
    assert_eq!(numbers(&rig.loan(0).expect("a loan")), [0, 1, 2]);
    rig.publish("a", 3..5);
    assert_eq!(rig.drain(0), [3, 4]);
}

#[test]
fn drop_oldest_drops_from_the_oldest_queue_and_leaves_lent_entries_to_their_exporter() {
    let directory = directory();
    let mut rig = Rig::open(&directory, Writes::Overflow, (640, 1920));
    rig.publish("r", 0..8);
    let loan = rig.loan(1).expect("a loan");
    for first in (8..200).step_by(8) {
        rig.publish("a", first..first + 8);
        assert!(rig.buffer.sum(Queue::disk_bytes) <= 1920);
    }
    assert_eq!(loan.dropped_below(), 8 * ENTRY_BYTES);
    assert_eq!(rig.buffer.metrics.backlog.dropped(), 64);
    assert!(rig.drain(0).into_iter().eq(72..200));
}

#[test]
fn while_the_disk_fails_a_batch_is_confirmed_only_once_kafka_has_it() {
    let directory = directory();
    let mut rig = Rig::open(&directory, Writes::AtOnce, ROOMY);
    rig.buffer.disk_retry_at = Some(Instant::now() + Duration::from_secs(3600));
    rig.publish("a", 0..3);
    assert!(rig.confirmed().is_empty());
    assert!(!rig.buffer.metrics.backlog.has_room(0, 1, true));
    assert_eq!(rig.drain(0), [0, 1, 2]);
    assert_eq!(rig.confirmed(), [1]);

    rig.buffer.disk_retry_at = Some(Instant::now());
    rig.publish("a", 3..4);
    assert_eq!(rig.confirmed(), [2]);
    assert!(rig.buffer.metrics.backlog.has_room(0, 1, true));
}

#[test]
fn entries_that_wait_go_to_disk_soon_and_are_delivered_only_with_the_end_of_their_loan() {
    for progress in [Progress::Durable, Progress::Delivered] {
        let directory = directory();
        let mut rig = Rig::open(&directory, Writes::Soon, ROOMY);
        rig.publish("a", 0..3);
        let (reply, mut done) = oneshot::channel();
        rig.input(Input::Watch { progress, reply });
        assert!(rig.loan(0).is_some());
        for _ in 0..2 {
            rig.buffer.seen_at -= WRITE_DELAY;
            rig.buffer.process_inputs(std::iter::empty());
        }
        assert_eq!(rig.buffer.sum(Queue::disk_bytes), 3 * ENTRY_BYTES);
        assert_eq!(done.try_recv().is_ok(), progress == Progress::Durable);
        assert!(rig.loan(0).is_none());
        assert_eq!(done.try_recv().is_ok(), progress == Progress::Delivered);
    }
}

#[test]
fn the_count_follows_entries_that_come_and_go() {
    let directory = TempDir::new().expect("a directory");
    let mut rig = Rig::open(&directory, Writes::Overflow, (400_000, 1 << 30));
    let mut expected = 0;
    for round in [90_000, 1, 7, 30_000, 50_000] {
        for topic in ["t", "r"] {
            rig.publish(topic, 0..round);
            expected += u64::from(round);
            assert_eq!(rig.ask(Transfer::Count).count, expected);
        }
        let oldest = rig.ask(Transfer::Read).expect("a disk").expect("entries");
        let (queue, end) = (oldest.queue, oldest.copy.end());
        rig.input(Input::Transfer(Transfer::Remove { queue, end }));
        expected -= numbers(&oldest.copy).len() as u64;
        let size = rig.ask(Transfer::Count);
        assert_eq!((size.count, size.bytes), (expected, expected * ENTRY_BYTES));
    }
}

#[test]
fn an_entry_that_arrives_during_a_hand_over_stays() {
    let directory = TempDir::new().expect("a directory");
    let mut rig = Rig::open(&directory, Writes::Overflow, ROOMY);
    rig.publish("t", 0..3);
    assert!(!rig.ask(Transfer::Pause));
    assert!(rig.loan(0).is_none());
    let oldest = rig.ask(Transfer::Read).expect("a disk").expect("entries");
    rig.publish("t", 3..5);
    let (queue, end) = (oldest.queue, oldest.copy.end());
    rig.input(Input::Transfer(Transfer::Remove { queue, end }));
    rig.input(Input::Transfer(Transfer::Resume));
    assert_eq!(rig.drain(0), [3, 4]);
}

#[test]
fn stored_entries_of_a_peer_survive_a_crash_and_displace_none() {
    let directories = [(); 2].map(|()| TempDir::new().expect("a directory"));
    let mut giver = Rig::open(&directories[0], Writes::Overflow, ROOMY);
    giver.publish("r", 0..30);
    let oldest = giver.ask(Transfer::Read).expect("a disk").expect("entries");
    let store = |reply| Transfer::Store {
        entries: oldest.copy.entries.clone(),
        needs_disk: true,
        reply,
    };
    let open = |limits| Rig::open(&directories[1], Writes::Overflow, limits);
    assert_eq!(open((1 << 20, 0)).ask(store), Err(Refusal::NoDisk));
    let mut taker = open((1 << 20, 1000));
    assert_eq!(taker.ask(store), Ok(()));
    assert_eq!(taker.ask(store), Err(Refusal::Full));
    drop(taker);
    assert_eq!(open(ROOMY).drain(1), Vec::from_iter(0..30));
}
