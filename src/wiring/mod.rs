// SPDX-License-Identifier: Apache-2.0
//! Builds the broker's components from the settings, connects them, and shuts them down.

mod broker;
mod inboxes;
mod reload;
mod shutdown;
mod start;

pub use broker::Broker;
pub use corqtt_node::missing_here;
pub(crate) use reload::Watcher;

pub use crate::ports::Edges;
