// SPDX-License-Identifier: Apache-2.0
//! Builds the broker's components from the settings, connects them, and shuts them down.

mod broker;
mod config;
mod inboxes;
mod listeners;
mod placement;
mod reload;
mod shutdown;
mod start;

pub use broker::Broker;
#[cfg(feature = "doubles")]
pub(crate) use config::{config, nothing, owner};
pub use placement::missing_here;
pub(crate) use reload::Watcher;

pub use crate::ports::Edges;
