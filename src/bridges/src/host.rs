// SPDX-License-Identifier: Apache-2.0
//! What bridges need of their node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[cfg(feature = "full")]
use corqtt_cluster::{Proposer, ProtocolLevel};
use corqtt_events::dead_letters::DeadLetters;
use corqtt_port::mailbox::Sender;
use corqtt_shards::{NodeState, Probe};

pub struct Host {
    pub probes: Vec<Sender<Probe>>,
    /// The index of the shard that owns a client id.
    pub owner: Box<dyn Fn(&str) -> usize + Send + Sync>,
    #[cfg(feature = "full")]
    pub cluster: Option<Proposer>,
    pub node_state: Arc<NodeState>,
    /// What generated client ids are derived from. `None`: the cluster's id.
    pub site_id: Option<String>,
    /// 0: no limit.
    pub topic_levels_max: AtomicUsize,
    pub dead_letters: Arc<DeadLetters>,
}

impl Host {
    pub(super) fn shard_of(&self, client_id: &str) -> Sender<Probe> {
        self.probes[(self.owner)(client_id)].clone()
    }

    pub(super) fn levels_max(&self) -> Option<usize> {
        Some(self.topic_levels_max.load(Ordering::Relaxed)).filter(|max| *max > 0)
    }

    /// Whether each node that may get a bridge's session knows a retry in it.
    pub(super) fn may_queue_retries(&self) -> bool {
        #[cfg(feature = "full")]
        if let Some(cluster) = &self.cluster {
            return cluster.protocol_level() >= ProtocolLevel::QUEUED_RETRIES;
        }
        true
    }
}
