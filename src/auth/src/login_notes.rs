// SPDX-License-Identifier: Apache-2.0
//! What `--check` says about logins and the sessions that they own. It opens no store, so it names what may apply.

use corqtt_settings::sources::DEFAULT_SOURCE;
use corqtt_settings::{AuthWay, Settings, StorageWay};

use crate::config::{Config, SourceFile, SourceUsage};

const WITHDRAWN_LOGINS: [&str; 2] = [
    "deleting or disabling a user through the broker, or banning a user or a client id, now drops its delayed messages; to keep them, disable the user in its source instead",
    "the will of a client whose user is deleted or disabled is now published if its last rules allow it; 0.7.0 discarded it",
];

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
        let is_on_disk = matches!(settings.storage.way, StorageWay::Redb | StorageWay::Fjall);
        // a broker that has never run relies on nothing
        if !is_on_disk || settings.storage.path.exists() {
            notes.extend(WITHDRAWN_LOGINS.map(str::to_owned));
        }
        notes.extend((0..self.sources.len()).filter_map(|at| self.reserved_ids(settings, at)));
        notes
    }

    /// For a users file whose names become client ids, while other clients choose theirs.
    fn reserved_ids(&self, settings: &Settings, index: usize) -> Option<String> {
        let users = self.sources[index].1.source.files()?;
        let imposes_ids = SourceUsage::new(settings, index).imposes_ids()
            || users.names().any(|name| users.imposes_id(name));
        let mut listeners = settings.listeners.iter();
        let has_chosen_ids = listeners.any(|listener| {
            listener.auth.unwrap_or(settings.auth.way) != AuthWay::Anonymous
                && !listener.username_as_client_id
        });
        (imposes_ids && (has_chosen_ids || self.sources.len() > 1)).then(|| {
            format!(
                "{}: username-as-client-id now reserves the names of this file's users as client ids; another client with such an id is refused unless it owns that session already, so give it an id of its own",
                SourceFile::path(&settings.sources.sources[index].1).display()
            )
        })
    }
}
