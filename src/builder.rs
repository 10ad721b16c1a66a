// SPDX-License-Identifier: Apache-2.0
//! The builder of a broker that has every part.
//!
//! It is a type of its own because Cargo unites a crate's features across a build. A feature of `corqtt-embedded` could
//! therefore not tell this builder from that of the small form.

use std::fmt;
use std::path::Path;

use corqtt_embedded::{Broker, Error, Hooks};

/// The settings and the hooks of a broker. The variables `CORQTT_*` are not read.
#[derive(Default)]
#[must_use]
pub struct Builder(corqtt_embedded::Builder);

impl Builder {
    /// A broker with one shard and no listener, which writes no file. [`Self::set`] changes that.
    pub fn new() -> Self {
        Self::default()
    }

    /// A broker as `corqtt --conf=PATH` starts it, with the binary's defaults. Without the feature `full`, HTTP is off unless
    /// the settings name it.
    pub fn from_file(path: impl AsRef<Path>) -> Self {
        Self(corqtt_embedded::Builder::from_file(path))
    }

    /// As [`Self::from_file`], with the file's text.
    pub fn from_yaml(text: impl Into<String>) -> Self {
        Self(corqtt_embedded::Builder::from_yaml(text))
    }

    /// Overrides a setting, by its key in the file, such as `mqtt.limits.connections`, or by its flag without the dashes, such as
    /// `tcp`. [`Self::start`] reports a mistake.
    pub fn set(self, name: &str, value: impl fmt::Display) -> Self {
        Self(self.0.set(name, value))
    }

    /// Gives the broker these hooks, in place of earlier ones.
    pub fn hooks(self, hooks: impl Hooks) -> Self {
        Self(self.0.hooks(hooks))
    }

    /// Starts the broker on threads of its own. When this returns, clients can connect; in a cluster, once the node has joined.
    ///
    /// # Errors
    /// The settings are invalid, or a part cannot start. Nothing of the broker is left then.
    pub fn start(self) -> Result<Broker, Error> {
        self.0.start_whole(cfg!(feature = "full"))
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
