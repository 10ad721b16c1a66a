// SPDX-License-Identifier: Apache-2.0
//! Retained QoS 0 messages promise nothing, so they share a commit every few seconds. A sync for each would wear out flash.

use std::time::{Duration, Instant};

use corqtt_codec::QoS;
use corqtt_port::store::{Op, Ops};

/// With the commit's own time, a crash takes back at most five seconds.
const DELAY: Duration = Duration::from_millis(4500);
/// The commit comes sooner once the messages take this much memory.
const BYTES_MAX: usize = 1 << 20;
/// The memory of a message and its batch, beside the message's own size.
const MESSAGE_BYTES: usize = 512;

/// The waiting batches, for as long as nobody waits for any of them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unawaited {
    due_at: Instant,
    bytes: usize,
}

impl Unawaited {
    pub(super) fn new() -> Self {
        Self {
            due_at: Instant::now() + DELAY,
            bytes: 0,
        }
    }

    /// Adds a batch; `None` if someone waits for it. A removal counts as awaited, since a value that returns does harm.
    pub(super) fn with(mut self, ops: &Ops) -> Option<Self> {
        for op in ops.iter() {
            let Op::Retained { message, .. } = op else {
                return None;
            };
            if message.qos > QoS::AtMostOnce || message.payload.is_empty() {
                return None;
            }
            self.bytes += MESSAGE_BYTES + message.size();
        }
        (ops.queue_ops().is_empty() && !ops.is_urgent() && self.bytes < BYTES_MAX).then_some(self)
    }

    pub(super) const fn due_at(self) -> Instant {
        self.due_at
    }
}
