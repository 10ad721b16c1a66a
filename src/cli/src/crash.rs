// SPDX-License-Identifier: Apache-2.0
//! `corqtt cluster announce-crash`, which a supervisor runs after the broker has failed.

use anyhow::Context;
use corqtt_settings::Settings;

/// Tells the node's peers that its process has ended. Does nothing for a single broker, so that one unit serves both.
///
/// # Errors
/// The node is running, or its Raft directory, secret or certificates cannot be used.
pub fn run(settings: &Settings) -> anyhow::Result<()> {
    let Some(cluster) = &settings.cluster else {
        return Ok(());
    };
    let directory = &settings.raft_dir;
    let core = corqtt_node::cluster::offline_settings(cluster, &settings.node_name, directory)?;
    corqtt_cluster::announce_crash(&core, corqtt_store::primary_bytes(&settings.storage))
        .with_context(|| format!("the raft directory {}", directory.display()))
}
