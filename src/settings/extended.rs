// SPDX-License-Identifier: Apache-2.0
//! The type that new settings go into. [`Settings`] is public and exhaustive, so a new field would break its users.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Deref;
use std::path::PathBuf;

use super::{Cidr, Settings, SettingsError, host_name, layers};
use crate::settings::command_line::Args;

/// [`Settings`], and the keys that it has no field for. `named`, `notices` and `in_force` in `base` cover those keys too.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ExtendedSettings {
    pub base: Settings,
    /// By the id of a WebSocket listener: the reverse proxies whose `X-Forwarded-For` is believed.
    pub forwarded_from: BTreeMap<String, Vec<Cidr>>,
    /// By the id of a TLS listener: the largest TLS record that it sends, including header and authentication tag.
    pub record_bytes_max: BTreeMap<String, usize>,
    /// The file with the names of the nodes that the cluster is meant to have. `None` if it is not set, or outside
    /// cluster mode.
    pub roster_file: Option<PathBuf>,
    /// Warnings that clients get more access than the operator probably meant. Each is also in `base.notices`.
    pub access_warnings: Vec<String>,
}

impl ExtendedSettings {
    /// Loads the settings from the flags, the environment variables, and the file that either of them names.
    ///
    /// # Errors
    ///
    /// All problems of the settings together.
    pub fn load(
        args: &Args,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, SettingsError> {
        let mut problems = Vec::new();
        let environment = layers::corqtt_variables(environment, &mut problems);
        let file = layers::read_file(args, &environment, &mut problems);
        let sources = layers::Sources {
            flags: &args.flags,
            environment: &environment,
            file: file.as_ref(),
        };
        sources.settings(&host_name(), problems)
    }
}

/// The keys that [`Settings`] has no field for get their defaults.
impl From<Settings> for ExtendedSettings {
    fn from(base: Settings) -> Self {
        Self {
            base,
            forwarded_from: BTreeMap::new(),
            record_bytes_max: BTreeMap::new(),
            roster_file: None,
            access_warnings: Vec::new(),
        }
    }
}

impl Deref for ExtendedSettings {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.base
    }
}
