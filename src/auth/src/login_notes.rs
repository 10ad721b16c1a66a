// SPDX-License-Identifier: Apache-2.0
//! What `--check` says about logins and the sessions that they own. It opens no store, so it names what may apply.

use corqtt_settings::sources::DEFAULT_SOURCE;
use corqtt_settings::{Settings, StorageWay};

use crate::config::Config;

impl Config {
    /// `settings` are those that this was read from.
    #[must_use]
    pub fn login_notes(&self, settings: &Settings) -> Vec<String> {
        let mut notes = Vec::new();
        let keeps_sessions =
            settings.storage.way != StorageWay::Memory || settings.cluster.is_some();
        if keeps_sessions && self.sources.iter().all(|(name, _)| name != DEFAULT_SOURCE) {
            notes.push(format!(
                "no source in auth.sources is named {DEFAULT_SOURCE}; if one of them was this broker's auth.datasource (--auth-ds), give it name: {DEFAULT_SOURCE}, or its users are refused for the sessions that they made then"
            ));
        }
        notes
    }
}
