// SPDX-License-Identifier: Apache-2.0
//! Client ids that operators have banned: each on the shard that its sessions belong to, kept by the store.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_port::admin::Reply;
use corqtt_port::lane::Sender;
use hashbrown::HashSet;

#[derive(Debug, Default)]
pub(crate) struct Bans {
    pub(super) client_ids: HashSet<Arc<str>, foldhash::fast::RandomState>,
    /// Operators whose order waits for the store, in the order of their waiters there.
    pub(super) waiting: VecDeque<(u64, Sender<Reply>)>,
    /// Those whose order waits for the cluster.
    pub(super) agreeing: Vec<Order>,
}

/// An operator's, as the cluster is to agree on it.
#[derive(Debug)]
pub(super) struct Order {
    pub(super) client_id: Arc<str>,
    pub(super) banned: bool,
    pub(super) id: u64,
    pub(super) reply: Sender<Reply>,
}

impl Bans {
    pub(crate) fn contains(&self, client_id: &str) -> bool {
        !self.client_ids.is_empty() && self.client_ids.contains(client_id)
    }

    /// All of them, in no order.
    pub(crate) fn list(&self) -> Vec<Box<str>> {
        self.client_ids.iter().map(|id| (&**id).into()).collect()
    }
}
