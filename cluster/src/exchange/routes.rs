// SPDX-License-Identifier: Apache-2.0
//! Turns the shards' subscriptions into this node's routes, and other nodes' routes into interest for the shards.
//!
//! A shard's interest is acknowledged only when the change is *settled*: every node that holds a lease has applied it.

use std::collections::BTreeMap;

use corqtt_port::routes::{Batch, Item};
use corqtt_topics::{Interest, ShardId, Want as ShardWant};

use super::state::{Exchange, Origin, all_done, applied};
use crate::entry::{Delta, Want};
use crate::machine::Output;

impl Exchange {
    /// Applies a shard's batch of interest to this node's routes. `push` announces the resulting deltas and returns the last
    /// one's ticket (see [`crate::Proposer::push`]). `push` is called under a lock, so that tickets stay in order.
    pub fn interest(&self, batch: &Batch, push: impl FnOnce(Vec<Delta>) -> u64) {
        let mut state = self.state();
        let shard = batch.from.0;
        let mut deltas = Vec::new();
        for item in &batch.items {
            if let Item::Interest(interest) = item {
                let want = node_want(interest.want);
                deltas.extend(state.own.set(shard, &interest.filter, want));
            }
        }
        if !deltas.is_empty() {
            state.ticket = push(deltas);
        }
        let last = batch.first + batch.items.len() as u64 - 1;
        let (ticket, settled) = (state.ticket, state.settled);
        state.settling[usize::from(shard)].push_back((last, ticket));
        drop(state);
        // a batch that changed no route may be settled already
        if ticket <= settled {
            self.settled(settled);
        }
    }

    /// All of this node's routes.
    #[must_use]
    pub fn routes(&self) -> Vec<Delta> {
        self.state().own.all().collect()
    }

    /// Acknowledges the shards' interest whose deltas, up to `ticket`, are now settled in the cluster.
    pub fn settled(&self, ticket: u64) {
        let mut acks = Vec::new();
        let mut state = self.state();
        state.settled = state.settled.max(ticket);
        for (shard, settling) in (0..).zip(&mut state.settling) {
            let mut upto = None;
            while let Some((item, _)) = settling.pop_front_if(|(_, awaited)| *awaited <= ticket) {
                upto = Some(item);
            }
            acks.extend(upto.map(|upto| (ShardId(shard), upto)));
        }
        drop(state);
        for (shard, upto) in acks {
            self.to.mark(shard, all_done(ShardId(self.shards), upto));
        }
    }

    /// Passes the route changes among `outputs`, which come from the entries up to `index`, to the route index or else to
    /// the shards. Returns the index up to which all shards have applied every change.
    pub fn apply(&self, index: u64, outputs: &[Output]) -> u64 {
        let mut state = self.state();
        // the changes may come from any entry since the last call
        let earliest = (std::mem::replace(&mut state.index, index) + 1).min(index);
        let mut interests: BTreeMap<u8, Vec<Interest>> = BTreeMap::new();
        for output in outputs {
            if let Output::Route { node, filter, want } = output {
                state.groups.update_route(*node, filter, *want);
                let Some(slot) = self.assign_slot(&mut state, *node) else {
                    log::error!(nodes = self.nodes; "the cluster has more nodes than this node supports; one node's routes are ignored");
                    continue;
                };
                let filter = filter.clone();
                let want = shard_want(&filter, *want);
                let interest = Interest { filter, want };
                let for_shards = interests.entry(slot).or_default();
                let route_index = self.replica.route_index();
                if !route_index.is_some_and(|routes| routes.apply(self.stream_id(slot), &interest))
                {
                    for_shards.push(interest);
                }
            }
        }
        for (slot, mut interests) in interests {
            if interests.is_empty() {
                // the route index took all changes; they count as applied once each shard's ack of this barrier shows that
                // the shard has sent the messages that it matched earlier
                interests.push(Interest::BARRIER);
            }
            for shard in 0..self.shards {
                let stream_id = self.stream_id(slot);
                let Some(node) = &mut state.nodes[usize::from(slot)] else {
                    continue;
                };
                let inbound = &mut node.inbound[usize::from(shard)];
                let count = interests.len() as u32;
                let of_source = inbound.of_tables + 1;
                let first = inbound.merge.push(Origin::Tables, of_source, count);
                inbound.of_tables += u64::from(count);
                inbound.applying.push_back((inbound.of_tables, earliest));
                *state.applying.entry(earliest).or_default() += 1;
                let batch = Batch {
                    items: interests.iter().cloned().map(Item::Interest).collect(),
                    is_awaited: true,
                    ..Batch::new(stream_id, first)
                };
                self.to.batch(ShardId(shard), batch);
            }
        }
        for output in outputs {
            if let Output::Removed { node } = output {
                self.remove(&mut state, *node);
            }
        }
        applied(&state)
    }
}

/// Converts a shard's interest into the form of the tables.
fn node_want(want: ShardWant) -> Option<Want> {
    match want {
        ShardWant::Plain { any, persistent } => any.then_some(Want::Plain { persistent }),
        ShardWant::Group {
            online,
            offline,
            persistent,
        } => (online > 0 || offline > 0).then_some(Want::Group {
            clean: if persistent { 0 } else { online },
            kept: if persistent { online } else { 0 },
            offline,
            persistent,
        }),
    }
}

/// Converts another node's route into the form of the shards.
fn shard_want(filter: &str, want: Option<Want>) -> ShardWant {
    match want {
        Some(Want::Plain { persistent }) => ShardWant::Plain {
            any: true,
            persistent,
        },
        Some(Want::Group {
            clean,
            kept: online_persistent,
            offline,
            persistent,
        }) => ShardWant::Group {
            online: clean.saturating_add(online_persistent),
            offline,
            persistent,
        },
        None if filter.starts_with(corqtt_codec::SHARE_PREFIX) => ShardWant::Group {
            online: 0,
            offline: 0,
            persistent: false,
        },
        None => ShardWant::Plain {
            any: false,
            persistent: false,
        },
    }
}
