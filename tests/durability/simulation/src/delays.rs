// SPDX-License-Identifier: Apache-2.0
//! Holds back what a node's shards send to its peers, while links, Raft and leases go on.

use std::collections::VecDeque;

use corqtt_port::mailbox::{self, Receiver, Sender};
use corqtt_shards::ToShard;

pub(super) const DELAY_MS: u64 = 5_000;

/// Stands between the shards and the cluster thread.
#[derive(Default)]
pub(super) struct Delays(Vec<Stream>);

struct Stream {
    from_shards: Receiver<ToShard>,
    /// Each with the time at which it goes on.
    held: VecDeque<(u64, ToShard)>,
    to_peer: Sender<ToShard>,
}

impl Delays {
    /// Returns the mailbox that the shards get in place of `to_peer`.
    pub(super) fn add(&mut self, to_peer: Sender<ToShard>) -> Sender<ToShard> {
        let (sender, from_shards) = mailbox::blocking();
        self.0.push(Stream {
            from_shards,
            held: VecDeque::new(),
            to_peer,
        });
        sender
    }

    /// Passes on what is due, in its order. What has been sent since the last call waits if `delays` holds.
    pub(super) fn turn(&mut self, now_ms: u64, delays: bool) {
        let mut sent = Vec::new();
        for stream in &mut self.0 {
            stream.from_shards.drain(&mut sent);
            let due_ms = now_ms + u64::from(delays) * DELAY_MS;
            stream
                .held
                .extend(sent.drain(..).map(|message| (due_ms, message)));
            while let Some((_, message)) = stream.held.pop_front_if(|(at_ms, _)| *at_ms <= now_ms) {
                stream.to_peer.push(message);
            }
        }
    }
}
