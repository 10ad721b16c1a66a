// SPDX-License-Identifier: Apache-2.0
//! Before a client gets its CONNACK, the wills of its earlier connections are published or given up.
//!
//! A granted claim waits until the nodes that have such a will confirm that it has arrived. The shard then tells every peer,
//! ahead of the client's first message, to drop the copies that still come.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use corqtt_port::claims::{self, Told};
use futures_util::future::join_all;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::Member;
use crate::core::Proposer;
use crate::entry::{Delta, NodeId};
use crate::machine::Machine;
use crate::threads::lock;

/// Clients whose withdrawn wills are remembered, and wills of each.
const CLIENTS_MAX: usize = 1 << 16;
const WILLS_MAX: usize = 4;
/// How long a CONNECT waits for its client's former node if neither connection is known to have a will.
const UNLIKELY_WAIT: Duration = Duration::from_millis(250);

/// The last wills of each client that are no rows any more. One may still lie in an outbox, or on a stalled link.
#[derive(Debug, Default)]
pub(super) struct WithdrawnWills {
    /// By hash of the client id, the newest first; 0: none.
    names: BTreeMap<u64, [u64; WILLS_MAX]>,
    oldest_first: VecDeque<u64>,
}

impl WithdrawnWills {
    pub(super) fn insert(&mut self, client_id: &str, name: u64) {
        let client = xxh3_64(client_id.as_bytes());
        let names = self.names.entry(client).or_insert_with(|| {
            self.oldest_first.push_back(client);
            [0; WILLS_MAX]
        });
        if !names.contains(&name) {
            names.rotate_right(1);
            names[0] = name;
        }
        if self.oldest_first.len() > CLIENTS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.names.remove(&oldest);
        }
    }

    fn of(&self, client_id: &str) -> impl Iterator<Item = u64> {
        let names = self.names.get(&xxh3_64(client_id.as_bytes()));
        names
            .into_iter()
            .flatten()
            .copied()
            .filter(|name| *name != 0)
    }
}

impl Member {
    /// Whether a clean CONNECT has to be claimed for the sake of wills: its own, which the client's next node must find, or
    /// one that another node may still publish. Without a lease nothing can be claimed.
    pub(super) fn wills_need_claim(
        &self,
        proposer: &Proposer,
        client_id: &str,
        has_will: bool,
    ) -> bool {
        let is_elsewhere = |tables: &Machine| {
            let mut wills = tables.pending_wills(client_id).into_iter();
            wills.any(|will| will.publisher.is_some_and(|node| node != proposer.me()))
        };
        self.lease.is_current()
            && proposer.look(|tables| tables.orders_wills() && (has_will || is_elsewhere(tables)))
    }

    /// Waits for the wills of a client whose claim was granted at `index`. A silent node is given the rest of its lease:
    /// a will that it retains after that is stamped below whatever the new connection retains.
    pub(super) async fn await_earlier_wills(
        &self,
        proposer: &Proposer,
        client_id: &str,
        index: u64,
        has_will: bool,
    ) {
        let Some(hand_overs) = self
            .hand_overs
            .get()
            .filter(|_| proposer.look(Machine::orders_wills))
        else {
            return;
        };
        let (wills, mut nodes) = proposer.look(|tables| {
            (
                tables.pending_wills(client_id),
                tables.closing_nodes(client_id),
            )
        });
        let limit = if has_will || !wills.is_empty() {
            proposer.settle_time().min(self.claim_max)
        } else {
            UNLIKELY_WAIT
        };
        nodes.extend(wills.iter().filter_map(|will| will.publisher));
        nodes.sort_unstable();
        nodes.dedup();
        // the shard itself waits for this node's wills
        nodes.retain(|node| *node != proposer.me());
        let published = |node: NodeId| hand_overs.await_wills_of(node, client_id, index);
        let _ = timeout(limit, join_all(nodes.into_iter().map(published))).await;
    }

    /// Tells the shard of a granted claim which wills must not follow its CONNACK.
    pub(super) fn tell_earlier_wills(&self, proposer: &Proposer, asked: &claims::Claim) {
        let pending = proposer.look(|tables| match tables.orders_wills() {
            true => tables.pending_wills(&asked.client_id),
            false => Vec::new(),
        });
        let mut names: Vec<u64> = pending.iter().filter_map(|will| will.name).collect();
        names.extend(lock(&self.withdrawn_wills).of(&asked.client_id));
        if !names.is_empty() {
            let connection = asked.connection;
            self.mailboxes
                .tell(asked.shard, Told::EarlierWills { connection, names });
        }
    }

    /// The client has its CONNACK: the rows of those wills go. Until now they had to stay, for a client that never gets one.
    pub(super) fn drop_wills(proposer: &Proposer, client_id: &str, names: &[u64]) {
        let pending = proposer.look(|tables| tables.pending_wills(client_id));
        let superseded = pending
            .iter()
            .filter(|will| will.name.is_some_and(|name| names.contains(&name)));
        let dropped = superseded.map(|will| Delta::WillSent {
            id: will.id,
            client_id: client_id.into(),
        });
        let dropped: Vec<Delta> = dropped.collect();
        if !dropped.is_empty() {
            proposer.push(dropped);
        }
    }
}
