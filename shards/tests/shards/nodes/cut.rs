// SPDX-License-Identifier: Apache-2.0
//! A hand-over to this node that reaches its cut while a shard routes a message.
//!
//! The session's new shard writes its filters straight into the route index. No other shard has to acknowledge them, as it
//! has to for a peer's routes. The applied Raft index can therefore pass the cut within one turn of the publisher's shard.

use corqtt_session::SHARED_PAYLOAD_BYTES_MIN;

use super::*;
use crate::frozen::Frozen;
use crate::interruption;

const SHARDS: u8 = 2;
/// The Raft index of the cut. The old holder keeps the messages below it, and the new holder all others.
const CUT: u64 = 10;
/// A shard copies a payload this large right after the match. No other allocation has this size.
const PAYLOAD_BYTES: usize = SHARED_PAYLOAD_BYTES_MIN + 13;

/// The Raft index that the stream's next message carries.
fn next_index(end: &End) -> u64 {
    end.take(|message| match message {
        ToShard::Batch(batch) => match &batch.items[..] {
            [Item::Publish(publish)] => Some(publish.index),
            items => panic!("one message: {items:?}"),
        },
        _ => None,
    })
}

fn add_route(replica: &ReplicaState, holder: ShardId) {
    let interest = Interest {
        filter: "t/#".into(),
        want: PLAIN,
    };
    let index = replica.route_index().expect("there are several shards");
    _ = index.apply(holder, &interest);
}

#[test]
fn a_message_matched_without_the_new_shard_stays_below_the_cut() {
    let (to_tables, _tables) = End::new(SHARDS);
    let (to_old, old_holder) = End::new(SHARDS + 1);
    let (to_new, new_shard) = End::new(1);
    let replica = Arc::new(ReplicaState::shared(0, 7).with_route_index(SHARDS, 0x5EED));
    replica.nodes().set_behind(old_holder.stream, 7);
    replica.set_linked(old_holder.stream, true);
    add_route(&replica, old_holder.stream);
    let lease = Arc::new(LeaseGrant::default());
    lease.extend(u64::MAX);
    lease.set_applied(CUT - 2);

    let reach_cut = {
        let (replica, lease, shadow) = (replica.clone(), lease.clone(), new_shard.stream);
        move || {
            add_route(&replica, shadow);
            lease.set_applied(CUT);
        }
    };
    let equip = |ports: &mut Ports| {
        ports.copies = replica.clone();
        ports.lease = Some(lease.clone());
        ports.shards[1] = to_new.clone();
        for stream in [&to_tables, &to_old] {
            ports.shards.push(stream.clone());
            ports.marks.push(stream.clone());
        }
    };
    let test = move |frozen: &mut Frozen| {
        let mut publisher = frozen.client(&on_shard(0, "publisher"));
        let packet = publish_bytes(0x32, "t/1", 1, &[b'x'; PAYLOAD_BYTES]);
        interruption::at_allocation(PAYLOAD_BYTES, reach_cut, || {
            frozen.send(&mut publisher, &packet);
        });
        assert!(new_shard.is_quiet(), "the match preceded the new route");
        assert!(
            next_index(&old_holder) < CUT,
            "the old holder keeps the message"
        );

        frozen.send(&mut publisher, &publish_bytes(0x32, "t/2", 2, b"x"));
        assert_eq!(next_index(&old_holder), CUT);
        assert_eq!(next_index(&new_shard), CUT);
    };
    Frozen::run_equipped(SHARDS, |config| config.nodes = 1, equip, test);
}
