// SPDX-License-Identifier: Apache-2.0
//! The client id of a bridge whose settings name none. It is recorded in the local session, and so follows the queue.

use std::fs::read_to_string;

use corqtt_codec::QoS;
use corqtt_settings::Settings;
use corqtt_settings::bridges::MqttBridgeSettings;
use corqtt_shards::{GENERATED_ID_RECORD, NAMED_ID_RECORD};

use super::pacing::Streak;
use super::short_hash;

/// Containers often lack the first.
const MACHINE_FILES: [&str; 2] = ["/etc/machine-id", "/proc/sys/kernel/random/boot_id"];

/// After so many takeovers a site gives up its id. A copy does so before the site that has generated it.
const TAKEOVERS_OF_COPY: u32 = 2;
const TAKEOVERS_OF_ORIGINAL: u32 = 4;

/// What tells a single broker from all others, also after a restart. `stored_seed` is the random number of its store. The name
/// and the machine tell apart sites that were made from one disk image.
#[must_use]
pub fn single_site_id(settings: &Settings, stored_seed: Option<u64>) -> String {
    let mut files = MACHINE_FILES.iter().flat_map(read_to_string);
    let distinction = match stored_seed {
        Some(seed) => format!(
            "{seed} {}",
            read_to_string(MACHINE_FILES[0]).unwrap_or_default()
        ),
        None => {
            let machine = files.find(|text| !text.trim().is_empty());
            let first = settings.listeners.first();
            let address = first.map(|listener| listener.socket.address().to_string());
            [machine, address].map(Option::unwrap_or_default).join(" ")
        }
    };
    short_hash(&format!("{} {distinction}", settings.node_name))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Identity {
    Generated(String),
    /// `corqtt-NAME`, as before 0.7.0.
    Named,
}

impl Identity {
    /// The id has 23 bytes, which is the limit of MQTT 3.1.
    pub(super) fn generate(site_id: &str, bridge: &str) -> Self {
        Self::Generated(format!(
            "corqtt-{}",
            short_hash(&format!("{site_id} {bridge}"))
        ))
    }

    /// The identity of the bridge whose local session has these subscriptions. `None`: it needs a new one.
    pub(super) fn of_session(
        subscriptions: &[(String, QoS)],
        settings: &MqttBridgeSettings,
    ) -> Option<Self> {
        let mut filters = subscriptions.iter().map(|(filter, _)| filter);
        match filters.find_map(|filter| filter.strip_prefix(GENERATED_ID_RECORD)) {
            Some(id) => Some(Self::Generated(id.to_owned())),
            // the record is a session's first subscription, so this one is of an earlier release
            None => (!subscriptions.is_empty() && !settings.has_client_id).then_some(Self::Named),
        }
    }

    /// The local subscription that stores this identity.
    pub(super) fn record(&self) -> String {
        match self {
            Self::Generated(id) => [GENERATED_ID_RECORD, id].concat(),
            Self::Named => NAMED_ID_RECORD.to_owned(),
        }
    }

    pub(super) fn apply(&self, settings: &MqttBridgeSettings) -> MqttBridgeSettings {
        match self {
            Self::Generated(id) => settings.with_default_client_id(id),
            Self::Named => settings.clone(),
        }
    }
}

/// Notices that a running copy of this site has its generated id. A site that was restored or moved has no such rival.
#[derive(Debug)]
pub(super) struct Rivalry {
    /// `None`: the id stays.
    takeovers_max: Option<u32>,
    pub(super) takeovers: Streak,
}

impl Rivalry {
    /// `site_id` is that of a single broker. The nodes of a cluster may take a bridge from each other.
    pub(super) fn new(
        identity: &Identity,
        site_id: Option<&str>,
        bridge: &MqttBridgeSettings,
    ) -> Self {
        let may_change = !bridge.has_client_id && *identity != Identity::Named;
        let takeovers_max = site_id.filter(|_| may_change).map(|site_id| {
            match *identity == Identity::generate(site_id, &bridge.name) {
                true => TAKEOVERS_OF_ORIGINAL,
                false => TAKEOVERS_OF_COPY,
            }
        });
        Self {
            takeovers_max,
            takeovers: Streak::default(),
        }
    }

    /// Whether the bridge has to take a new id.
    pub(super) fn is_lost(&self) -> bool {
        self.takeovers.count() >= self.takeovers_max.unwrap_or(u32::MAX)
    }
}
