// SPDX-License-Identifier: Apache-2.0
//! Keeps a PUBACK to the remote from overtaking many QoS 2 messages that are not complete.
//!
//! After such a PUBACK, mosquitto 2.0.11 has room in its in-flight window but does not refill it from the queue. The next new
//! message then overtakes the whole queue.

use std::collections::VecDeque;

use corqtt_codec::PacketId;
use corqtt_codec::packet_type::{PUBACK, PUBCOMP, PUBREC};

use super::releases::write;

/// Below the usual values of mosquitto's `max_inflight_messages`, and enough that one late PUBREL delays nothing.
const OVERTAKEN_MAX: usize = 4;

/// The PUBRECs without a PUBCOMP and the PUBACKs that wait behind them, in the order of their messages.
#[derive(Debug, Default)]
pub(super) struct AckOrder(VecDeque<(u8, PacketId)>);

impl AckOrder {
    /// The packet id of the oldest message that waits for PUBREL.
    pub(super) fn awaited(&self) -> Option<u64> {
        self.0.front().map(|(_, id)| id.value().into())
    }

    /// Writes a PUBREC or PUBCOMP at once, and a PUBACK in its turn.
    pub(super) fn send(&mut self, kind: u8, id: PacketId, output: &mut Vec<u8>) {
        // only a remote that reuses open packet ids gets beyond that length
        if kind == PUBACK && self.0.is_empty()
            || kind != PUBCOMP && self.0.len() > usize::from(u16::MAX)
        {
            return write(kind, id, output);
        }
        if kind != PUBACK {
            write(kind, id, output);
        }
        if kind != PUBCOMP {
            self.0.push_back((kind, id));
        } else if let Some(at) = self.0.iter().position(|open| *open == (PUBREC, id)) {
            self.0.remove(at);
        }
        while let Some(at) = self
            .0
            .iter()
            .take(OVERTAKEN_MAX + 1)
            .position(|(kind, _)| *kind == PUBACK)
            && let Some((_, id)) = self.0.remove(at)
        {
            write(PUBACK, id, output);
        }
    }
}
