// SPDX-License-Identifier: Apache-2.0
//! Brings the subscriptions of both sessions in line with the rules.
//!
//! A broker does not list a session's subscriptions, and in MQTT 3 subscribing again repeats all retained messages. The
//! bridge therefore records each remote subscription as a local one, `$SYS/bridge/REMOTE/FILTER`, to which nobody can
//! publish. Such a record is stored, replicated and ended together with the session.

use std::collections::BTreeMap;

use corqtt_codec::{
    Packet, PacketId, QoS, RetainHandling, Subscribe, SubscribeFiltersBuf, SubscribeOptions,
    TopicFilter, Unsubscribe, UnsubscribeFiltersBuf, UserProperties, Version, encode,
};
use corqtt_settings::bridges::{MqttBridgeSettings, Rule};

const RECORD_PREFIX: &str = "$SYS/bridge/";

/// A SUBSCRIBE, or without a QoS an UNSUBSCRIBE, for one filter.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) filter: String,
    pub(super) qos: Option<QoS>,
}

impl Change {
    pub(super) fn encode(
        &self,
        packet_id: PacketId,
        retain_as_published: bool,
        version: Version,
        out: &mut Vec<u8>,
    ) {
        let user_properties = UserProperties::EMPTY;
        let Some(qos) = self.qos else {
            let mut filters = UnsubscribeFiltersBuf::new();
            let filters = filters.push(&self.filter).filters();
            return encode(
                &Packet::Unsubscribe(Unsubscribe {
                    packet_id,
                    user_properties,
                    filters,
                }),
                version,
                out,
            );
        };
        let options = SubscribeOptions {
            qos,
            // [MQTT5-3.8.3-4]
            no_local: !TopicFilter::trusted(&self.filter).is_shared(),
            retain_as_published,
            retain_handling: RetainHandling::SendIfNew,
        };
        let mut filters = SubscribeFiltersBuf::new(version);
        let filters = filters.push(&self.filter, options).filters();
        encode(
            &Packet::Subscribe(Subscribe {
                packet_id,
                subscription_id: None,
                user_properties,
                filters,
            }),
            version,
            out,
        );
    }
}

pub(super) struct Subscriptions {
    /// The start of the records of each address.
    prefixes: Vec<String>,
    records: BTreeMap<String, QoS>,
    local_changes: Vec<Change>,
}

impl Subscriptions {
    /// `existing` are the local session's subscriptions.
    pub(super) fn new(settings: &MqttBridgeSettings, existing: Vec<(String, QoS)>) -> Self {
        let (records, plain): (BTreeMap<_, _>, BTreeMap<_, _>) = existing
            .into_iter()
            .partition(|(filter, _)| recorded_filter(filter).is_some());
        // messages wait for a remote that takes only QoS 0, too
        let wanted = wanted(&settings.outbound, settings.qos_max.max(QoS::AtLeastOnce));
        // new filters first, so that a rule that was widened misses nothing
        let mut local_changes: Vec<_> = wanted
            .iter()
            .map(|(filter, qos)| Change {
                filter: (*filter).to_owned(),
                qos: Some(*qos),
            })
            .collect();
        local_changes.extend(
            plain
                .into_keys()
                .filter(|filter| !wanted.contains_key(&**filter))
                .map(|filter| Change { filter, qos: None }),
        );
        let prefixes = settings.endpoints.iter().map(|endpoint| {
            format!(
                "{RECORD_PREFIX}{:08x}/",
                crc32fast::hash(format!("{endpoint} {}", settings.client_id).as_bytes())
            )
        });
        Self {
            prefixes: prefixes.collect(),
            records,
            local_changes,
        }
    }

    /// What has to be sent to the remote. With `repeats`, that includes the subscriptions on record.
    pub(super) fn remote_changes(
        &self,
        endpoint: usize,
        rules: &[Rule],
        qos_max: QoS,
        repeats: bool,
    ) -> Vec<Change> {
        let (wanted, prefix) = (wanted(rules, qos_max), &self.prefixes[endpoint]);
        let missing = wanted.iter().filter(|(filter, qos)| {
            repeats || self.records.get(&format!("{prefix}{filter}")) != Some(qos)
        });
        let recorded = self
            .records
            .keys()
            .filter(|record| self.concerns(record, endpoint))
            .filter_map(|record| recorded_filter(record));
        let removed = recorded.filter(|filter| !wanted.contains_key(filter));
        let changes = missing
            .map(|(filter, qos)| (*filter, Some(*qos)))
            .chain(removed.map(|filter| (filter, None)));
        changes
            .map(|(filter, qos)| Change {
                filter: filter.to_owned(),
                qos,
            })
            .collect()
    }

    /// The remote has made a change.
    pub(super) fn record(&mut self, endpoint: usize, change: &Change) {
        let filter = format!("{}{}", self.prefixes[endpoint], change.filter);
        if change.qos.is_some() && self.records.get(&filter) == change.qos.as_ref() {
            return;
        }
        self.forget(endpoint, |recorded| recorded == change.filter);
        if let Some(qos) = change.qos {
            self.records.insert(filter.clone(), qos);
            self.local_changes.push(Change {
                filter,
                qos: Some(qos),
            });
        }
    }

    /// The remote does not have these filters.
    pub(super) fn forget(&mut self, endpoint: usize, is_gone: impl Fn(&str) -> bool) {
        let gone = self.records.keys().filter(|record| {
            recorded_filter(record).is_some_and(&is_gone) && self.concerns(record, endpoint)
        });
        for filter in gone.cloned().collect::<Vec<_>>() {
            self.records.remove(&filter);
            self.local_changes.push(Change { filter, qos: None });
        }
    }

    pub(super) fn take_local_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.local_changes)
    }

    /// The record of an address that is no longer configured may be that of the same broker under another name.
    fn concerns(&self, record: &str, endpoint: usize) -> bool {
        record.starts_with(&self.prefixes[endpoint])
            || !self
                .prefixes
                .iter()
                .any(|prefix| record.starts_with(prefix))
    }
}

fn recorded_filter(record: &str) -> Option<&str> {
    Some(record.strip_prefix(RECORD_PREFIX)?.split_once('/')?.1)
}

fn wanted(rules: &[Rule], qos_max: QoS) -> BTreeMap<&str, QoS> {
    let mut wanted = BTreeMap::<_, QoS>::new();
    for rule in rules {
        let qos = wanted.entry(rule.source().full()).or_default();
        *qos = rule.qos().min(qos_max).max(*qos);
    }
    wanted
}
