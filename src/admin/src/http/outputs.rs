// SPDX-License-Identifier: Apache-2.0
//! This node's outputs as operators see them: their names, states and limits.

use std::sync::Arc;

use corqtt_codec::namespace;
use corqtt_events::growth::SAMPLE_PERIOD;
use corqtt_metrics::shard_queries::Phase;
use corqtt_shards::outputs::{Level, Output, OutputKind};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::sources::Sources;

const TIGHT_PART: f64 = 0.9;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum OutputState {
    Open,
    /// It has nine tenths of its limit.
    Tight,
    /// For everybody, or for a tenant that has filled it.
    Full,
    /// The settings lack it.
    Removed,
}

impl Sources {
    /// Those of the settings, and the removed ones that have a queue.
    pub(super) fn outputs(&self) -> Vec<Arc<Output>> {
        let mut all = self.spools.outputs().all();
        all.retain(|output| {
            output.kind() != OutputKind::Events
                && (output.terms().is_some() || output.size().count > 0)
        });
        all
    }

    /// Of this node's queue.
    pub(super) fn state_of(&self, output: &Output) -> OutputState {
        self.state_at(output, output.pressure().highest())
    }

    /// As this node's publishers meet it. They are refused for a full queue on another node too.
    pub(super) fn state_for_publishers(&self, output: &Output) -> OutputState {
        let mut pressure = output.pressure();
        if output.refuses() {
            pressure.merge(&output.remote_pressure());
        }
        self.state_at(output, pressure.highest())
    }

    fn state_at(&self, output: &Output, level: Level) -> OutputState {
        let used = output.used_part();
        match level {
            // a bridge that has lost its outbound rules has no terms, and still sends its queue
            _ if output.terms().is_none() && self.tenant_of_receiver(output.name()).is_none() => {
                OutputState::Removed
            }
            level if level == Level::Full || used >= 1.0 => OutputState::Full,
            level if level == Level::Tight || used >= TIGHT_PART => OutputState::Tight,
            _ => OutputState::Open,
        }
    }

    /// Whether the output belongs to the request's tenant. A request without one has them all.
    pub(super) fn has_output(&self, output: &Output) -> bool {
        match filter_of(output) {
            Some(filter) => {
                (self.scope).covers(namespace::of_subject(filter).map(namespace::tenant))
            }
            None => self.has_receiver(output.name()),
        }
    }
}

/// The filter of a tenant's group is shown below `$tenants/NAME/`.
pub(super) fn shown_name(output: &Output) -> String {
    match filter_of(output) {
        Some(filter) => OutputKind::Group.output(&namespace::written(None, filter)),
        None => output.name().to_string(),
    }
}

/// The qualified filter of a group.
fn filter_of(output: &Output) -> Option<&str> {
    let (_, own) = output.name().split_once('/')?;
    (output.kind() == OutputKind::Group).then_some(own)
}

/// The setting whose limit the output reaches first.
pub(super) fn limiting_key(output: &Output) -> &'static str {
    let (size, bytes_max) = (output.size(), output.bytes_max());
    let part =
        |used: u64, limit: Option<u64>| limit.map_or(0.0, |limit| used as f64 / limit as f64);
    let disk_bytes = output.terms().and_then(|terms| terms.stored_bytes_max);
    match output.kind() {
        _ if part(size.count, output.count_max()) > part(size.bytes, bytes_max) => {
            "mqtt.limits.queue-messages"
        }
        _ if output.is_limited_by_share() && output.is_stored() => {
            "mqtt.limits.queued-bytes, of which it has a share (that takes a restart)"
        }
        _ if output.is_limited_by_share() => "mqtt.limits.memory-max, of which it has a share",
        OutputKind::DeadLetters => "events.dead-letter-bytes",
        kind if kind.subscribes() => "mqtt.limits.queue-bytes",
        _ if disk_bytes == bytes_max => "its buffer.disk-bytes",
        _ => "its buffer.memory-bytes",
    }
}

/// Never returns.
pub(crate) async fn keep_sampling(sources: Arc<Sources>) {
    loop {
        // a queue that is being restored does not grow
        if sources.queries.phase() == Phase::Joining {
            tokio::time::sleep(SAMPLE_PERIOD / 10).await;
            continue;
        }
        sources.growth.sample(&sources.outputs());
        tokio::time::sleep(SAMPLE_PERIOD).await;
    }
}
