// SPDX-License-Identifier: Apache-2.0
//! The sinks, bridges and groups that are near their limit, as the shard of a publisher knows them.

use std::sync::Arc;

use corqtt_codec::{FilterSet, TopicName, namespace};

use super::output::{Output, OutputKind};
use super::pressure::Level;
use super::table::Outputs;
use crate::sinks::queue_topic_of;

#[derive(Debug, Default)]
pub(crate) struct Gates(Vec<Gate>);

#[derive(Debug)]
struct Gate {
    output: Arc<Output>,
    filters: FilterSet,
    /// The topic of a sink's copies.
    queue_topic: Option<String>,
}

impl Gates {
    pub(crate) fn of(outputs: &Outputs) -> Self {
        let gate = |output: Arc<Output>| {
            let sink = output
                .name()
                .split_once('/')
                .filter(|_| output.kind() == OutputKind::Sink);
            Some(Gate {
                filters: FilterSet::new(&output.terms()?.filters),
                queue_topic: sink.map(|(_, name)| queue_topic_of(name)),
                output,
            })
        };
        Self(outputs.near_limit().into_iter().filter_map(gate).collect())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn select(&self, topic: TopicName<'_>) -> bool {
        self.0.iter().any(|gate| gate.filters.matches(topic))
    }

    /// The full output that refuses a QoS 1 or 2 message, which is then counted. A bridge does not get its own messages, so
    /// it does not refuse them.
    pub(crate) fn refuse(&self, topic: TopicName<'_>, publisher: &str) -> Option<&Output> {
        let tenant = namespace::split_topic(topic.as_str()).0;
        let is_own = |gate: &Gate| {
            OutputKind::output_of_session(publisher).is_some_and(|own| *own == **gate.output.name())
        };
        let full = self.0.iter().find(|gate| {
            gate.filters.matches(topic)
                && gate.output.level(tenant, 0) == Level::Full
                && !is_own(gate)
        });
        let output = &*full?.output;
        output.count_refused();
        Some(output)
    }

    /// Whether the sink with this topic of copies has no room for a message that cannot be refused, which is then counted.
    pub(crate) fn drop_copy(&self, queue_topic: &str, topic: TopicName<'_>) -> bool {
        let is_its = |gate: &&Gate| gate.queue_topic.as_deref() == Some(queue_topic);
        (self.0.iter().find(is_its)).is_some_and(|gate| gate.output.sheds(topic.as_str()))
    }
}
