// SPDX-License-Identifier: Apache-2.0
//! Withholds a peer's acks from a shard until the group messages that were rerouted away from that peer are durable.
//!
//! A peer that returns also acknowledges the entries whose messages were rerouted. The shard would then delete their outbox
//! entries, which are the only stored copies until the new members' shards have committed.

use corqtt_port::routes::CumulativeAck;

/// The acks of one peer for one shard.
#[derive(Debug, Default)]
pub(super) struct HeldAcks {
    /// The number of the last rerouted item in the stream from the peer to the shard.
    rerouted: u64,
    held: Option<CumulativeAck>,
}

impl HeldAcks {
    /// Holds all acks back until the shard reports `item` as durable.
    pub(super) const fn hold_until(&mut self, item: u64) {
        self.rerouted = item;
    }

    /// Replaces the held ack. The earlier ack's refusals are carried over, because a peer reports each refusal only once.
    pub(super) fn push(&mut self, mut ack: CumulativeAck) {
        if let Some(earlier) = self.held.take() {
            ack.refused.extend(earlier.refused);
            ack.refused.sort_unstable();
            ack.refused.dedup();
        }
        self.held = Some(ack);
    }

    /// Releases the held ack if the rerouted items are durable. `durable` is the shard's last durable item.
    pub(super) fn poll(&mut self, durable: u64) -> Option<CumulativeAck> {
        self.held.take_if(|_| durable >= self.rerouted)
    }
}

#[cfg(test)]
mod tests {
    use corqtt_topics::ShardId;

    use super::*;

    fn ack(upto: u64, refused: &[u64]) -> CumulativeAck {
        CumulativeAck {
            from: ShardId(2),
            upto,
            kept: upto,
            refused: refused.to_vec(),
        }
    }

    #[test]
    fn acks_wait_for_rerouted_messages_and_keep_their_refusals() {
        let mut acks = HeldAcks::default();
        acks.hold_until(3);
        acks.push(ack(5, &[4]));
        assert!(acks.poll(2).is_none());
        acks.push(ack(9, &[7]));
        let passed = acks.poll(3).expect("the rerouted item is durable");
        assert_eq!((passed.kept, passed.refused), (9, vec![4, 7]));
        assert!(acks.poll(3).is_none());
    }
}
