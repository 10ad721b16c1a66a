// SPDX-License-Identifier: Apache-2.0
//! What `--check` says about logins and the sessions that they own. It opens no store, so it names what may apply.

use corqtt_settings::sources::DEFAULT_SOURCE;
use corqtt_settings::{AuthWay, Settings, StorageWay};

use crate::config::{Config, SourceFile, SourceUsage};

const WITHDRAWN_LOGINS: [&str; 2] = [
    "deleting or disabling a user through the broker, or banning a user or a client id, now drops its delayed messages; to keep them, disable the user in its source instead",
    "the will of a client whose user is deleted or disabled is now published if its last rules allow it; 0.7.0 discarded it",
];
/// What a user takes while its file is read. That is notable from 1/`USERS_PART` of `memory-max` on.
const USER_BYTES: u64 = 4 << 10;
const USERS_PART: u64 = 4;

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
        if settings.may_have_run() {
            notes.extend(WITHDRAWN_LOGINS.map(str::to_owned));
            notes.extend(self.many_users(settings));
        }
        notes.extend((0..self.sources.len()).filter_map(|at| self.reserved_ids(settings, at)));
        notes
    }

    /// For users files whose change takes a notable part of `memory-max`.
    fn many_users(&self, settings: &Settings) -> Option<String> {
        let files = (self.sources.iter()).filter_map(|(_, file)| file.source.files());
        let count = files.map(|users| users.names().count() as u64).sum::<u64>();
        let memory_max = corqtt_platform::memory::limit(settings.limits.memory_bytes);
        (1..USERS_PART * count * USER_BYTES).contains(&memory_max).then(|| {
            format!("reading {count} users takes about twice the memory that it took in 0.7.0; leave {} MiB for that under memory-max", (count * USER_BYTES) >> 20)
        })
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
