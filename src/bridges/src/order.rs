// SPDX-License-Identifier: Apache-2.0
//! What the main thread wants of a bridge or a sink.

use std::sync::Arc;

use corqtt_settings::bridges::MqttBridgeSettings;
use corqtt_settings::sinks::SinkSettings;

#[derive(Clone, Debug)]
pub(super) enum Order {
    /// With unchanged settings: try again now.
    Run(Arc<MqttBridgeSettings>),
    RunSink(Arc<SinkSettings>),
    /// End it. Its session keeps the queue.
    Remove,
    /// The broker shuts down.
    Stop,
}

impl Order {
    /// The client id of the local session that is to run.
    pub(super) fn local_id(&self) -> Option<Arc<str>> {
        match self {
            Self::Run(settings) => Some(settings.local_id()),
            Self::RunSink(settings) => Some(settings.local_id()),
            Self::Remove | Self::Stop => None,
        }
    }

    pub(super) const fn sink(&self) -> Option<&Arc<SinkSettings>> {
        match self {
            Self::RunSink(settings) => Some(settings),
            _ => None,
        }
    }

    /// Why this order ends what has run so far.
    pub(super) const fn cause(&self) -> &'static str {
        match self {
            Self::Run(_) | Self::RunSink(_) => "its settings have changed",
            Self::Remove => "it was removed",
            Self::Stop => "the broker stops",
        }
    }
}
