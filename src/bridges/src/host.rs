// SPDX-License-Identifier: Apache-2.0
//! What bridges need of their node.

use std::sync::Arc;

use corqtt_cluster::Proposer;
use corqtt_events::dead_letters::DeadLetters;
use corqtt_port::mailbox::Sender;
use corqtt_shards::{Admission, Probe};

pub struct Host {
    pub probes: Vec<Sender<Probe>>,
    /// The index of the shard that owns a client id.
    pub owner: Box<dyn Fn(&str) -> usize + Send + Sync>,
    pub cluster: Option<Proposer>,
    pub admission: Arc<Admission>,
    pub topic_levels_max: Option<u16>,
    pub dead_letters: Arc<DeadLetters>,
}
