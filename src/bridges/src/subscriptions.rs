// SPDX-License-Identifier: Apache-2.0
//! Brings the subscriptions of both sessions in line with the rules.
//!
//! A broker does not list a session's subscriptions, and in MQTT 3 subscribing again repeats all retained messages. The
//! bridge therefore records each remote subscription as a local one, `$SYS/bridge/REMOTE/FILTER`, to which nobody can
//! publish. Such a record is stored, replicated and ended together with the session.

use std::collections::BTreeMap;

use corqtt_codec::{
    FilterSet, Packet, PacketId, QoS, RetainHandling, Subscribe, SubscribeFiltersBuf,
    SubscribeOptions, TopicFilter, TopicName, Unsubscribe, UnsubscribeFiltersBuf, UserProperties,
    Version, encode,
};
use corqtt_settings::bridges::{MqttBridgeSettings, Rule};
use corqtt_shards::RECORD_PREFIX;

use super::conflicts::Difference;
use super::identity::Identity;
use super::retried::Retried;

/// The record that the remote has yet to get the retained messages again.
const OWES_RETAINED: &str = "$SYS/bridge/retained";
/// The record that the bridge asks for MQTT 5. One that has run without it stays with 3.1.1, since some remotes do not resume a
/// session in another version.
const PREFERS_V5: &str = "$SYS/bridge/v5";
/// Begins the record of a remote topic whose value is to be fetched. QoS 1 says that this broker has deleted its own.
const DIFFERS: &str = "$SYS/bridge/differs/";
const DIFFERENCES_MAX: usize = 4096;

/// A SUBSCRIBE, or without a QoS an UNSUBSCRIBE, for one filter.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) filter: String,
    pub(super) qos: Option<QoS>,
    pub(super) retain_handling: RetainHandling,
}

impl Change {
    fn new(filter: impl Into<String>, qos: Option<QoS>) -> Self {
        Self {
            filter: filter.into(),
            qos,
            retain_handling: RetainHandling::SendIfNew,
        }
    }

    pub(super) fn subscribe(filter: &str, qos: QoS) -> Self {
        Self::new(filter, Some(qos))
    }

    /// Subscribes again, to get the retained messages.
    pub(super) fn for_retained(rules: &[Rule], qos_max: QoS) -> impl Iterator<Item = Self> {
        let filters = wanted(rules, qos_max).into_iter();
        filters.map(|(filter, qos)| Self {
            retain_handling: RetainHandling::Send,
            ..Self::subscribe(filter, qos)
        })
    }

    pub(super) fn encode(
        &self,
        packet_id: PacketId,
        retain_as_published: bool,
        version: Version,
        out: &mut Vec<u8>,
    ) {
        let user_properties = UserProperties::EMPTY;
        let mut removed = UnsubscribeFiltersBuf::new();
        let mut added = SubscribeFiltersBuf::new(version);
        let packet = match self.qos {
            None => Packet::Unsubscribe(Unsubscribe {
                packet_id,
                user_properties,
                filters: removed.push(&self.filter).filters(),
            }),
            Some(qos) => {
                let options = SubscribeOptions {
                    qos,
                    // [MQTT5-3.8.3-4]
                    no_local: !TopicFilter::trusted(&self.filter).is_shared(),
                    retain_as_published,
                    retain_handling: self.retain_handling,
                };
                Packet::Subscribe(Subscribe {
                    packet_id,
                    subscription_id: None,
                    user_properties,
                    filters: added.push(&self.filter, options).filters(),
                })
            }
        };
        encode(&packet, version, out);
    }
}

pub(super) struct Subscriptions {
    /// The start of the records of each address.
    prefixes: Vec<String>,
    records: BTreeMap<String, QoS>,
    /// The remote's filters when the local session was opened.
    earlier: FilterSet,
    owes_retained: bool,
    differences: BTreeMap<String, QoS>,
    retried: Retried,
    local_changes: Vec<Change>,
}

impl Subscriptions {
    /// `existing` are the local session's subscriptions.
    pub(super) fn new(
        settings: &MqttBridgeSettings,
        identity: &Identity,
        existing: Vec<(String, QoS)>,
    ) -> Self {
        let prefers_v5 = first_version(settings, &existing).is_v5();
        let (mut records, mut plain): (BTreeMap<_, _>, BTreeMap<_, _>) = existing
            .into_iter()
            .partition(|(filter, _)| recorded_filter(filter).is_some());
        let differences = records
            .extract_if(.., |record, _| record.starts_with(DIFFERS))
            .collect();
        let owes_retained = plain.remove(OWES_RETAINED).is_some();
        let mut retried = Retried::default();
        plain.retain(|filter, _| !retried.restore(filter));
        let wanted = wanted(&settings.outbound, local_qos_max(settings));
        let id_record = identity.record();
        plain.remove(&id_record);
        // the id first, since a session with other subscriptions alone is one of an earlier release
        let mut local_changes = vec![Change::subscribe(&id_record, QoS::AtMostOnce)];
        if prefers_v5 {
            plain.remove(PREFERS_V5);
            local_changes.push(Change::subscribe(PREFERS_V5, QoS::AtMostOnce));
        }
        // then the new filters, so that a rule that was widened misses nothing
        local_changes.extend(
            wanted
                .iter()
                .map(|(filter, qos)| Change::subscribe(filter, *qos)),
        );
        local_changes.extend(
            plain
                .into_keys()
                .filter(|filter| !wanted.contains_key(&**filter))
                .map(|filter| Change::new(filter, None)),
        );
        let prefixes = settings.endpoints.iter().map(|endpoint| {
            format!(
                "{RECORD_PREFIX}{:08x}/",
                crc32fast::hash(format!("{endpoint} {}", settings.client_id).as_bytes())
            )
        });
        let earlier = records
            .keys()
            .filter_map(|record| Some(TopicFilter::parse(recorded_filter(record)?).ok()?.filter()));
        Self {
            prefixes: prefixes.collect(),
            earlier: FilterSet::new(earlier),
            records,
            owes_retained,
            differences,
            retried,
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
        missing
            .map(|(filter, qos)| Change::subscribe(filter, *qos))
            .chain(removed.map(|filter| Change::new(filter, None)))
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
            self.local_changes.push(Change::new(filter, Some(qos)));
        }
    }

    /// The remote does not have these filters.
    pub(super) fn forget(&mut self, endpoint: usize, is_gone: impl Fn(&str) -> bool) {
        let gone = self.records.keys().filter(|record| {
            recorded_filter(record).is_some_and(&is_gone) && self.concerns(record, endpoint)
        });
        for filter in gone.cloned().collect::<Vec<_>>() {
            self.records.remove(&filter);
            self.local_changes.push(Change::new(filter, None));
        }
    }

    /// Whether the remote may have queued a message with this topic for a rule that the bridge had.
    pub(super) fn was_subscribed(&self, topic: TopicName<'_>) -> bool {
        self.earlier.matches(topic)
    }

    pub(super) const fn owes_retained(&self) -> bool {
        self.owes_retained
    }

    pub(super) fn set_owes_retained(&mut self, is_owed: bool) {
        if std::mem::replace(&mut self.owes_retained, is_owed) != is_owed {
            self.local_changes.push(Change::new(
                OWES_RETAINED,
                is_owed.then_some(QoS::AtMostOnce),
            ));
        }
    }

    pub(super) fn differences(&self) -> impl Iterator<Item = Difference> {
        self.differences.iter().map(|(record, qos)| Difference {
            remote_topic: record[DIFFERS.len()..].to_owned(),
            is_deleted_here: *qos != QoS::AtMostOnce,
        })
    }

    pub(super) fn record_difference(&mut self, difference: Difference) {
        let record = [DIFFERS, &difference.remote_topic].concat();
        let qos = match difference.is_deleted_here {
            true => QoS::AtLeastOnce,
            false => QoS::AtMostOnce,
        };
        if record.len() <= usize::from(u16::MAX)
            && (self.differences.len() < DIFFERENCES_MAX || self.differences.contains_key(&record))
            && self.differences.insert(record.clone(), qos) != Some(qos)
        {
            self.local_changes.push(Change::new(record, Some(qos)));
        }
    }

    pub(super) fn forget_differences(&mut self) {
        while let Some((record, _)) = self.differences.pop_first() {
            self.local_changes.push(Change::new(record, None));
        }
    }

    /// Whether the remote has accepted the dead letter with this retry id.
    pub(super) fn has_retried(&self, id: u64) -> bool {
        self.retried.contains(id)
    }

    pub(super) fn record_retried(&mut self, id: u64) {
        let (added, removed) = self.retried.insert(id);
        let removed = removed.into_iter().map(|record| Change::new(record, None));
        let added = Change::new(added, Some(QoS::AtMostOnce));
        self.local_changes
            .extend([added].into_iter().chain(removed));
    }

    pub(super) fn send_retained_again(&mut self, settings: &MqttBridgeSettings) {
        self.local_changes.extend(Change::for_retained(
            &settings.outbound,
            local_qos_max(settings),
        ));
        self.set_owes_retained(false);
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

/// The version that a bridge with these local subscriptions asks for. Only in 5.0 can a remote say that it refuses a message, so a
/// bridge without `protocol` prefers that.
pub(super) fn first_version(settings: &MqttBridgeSettings, existing: &[(String, QoS)]) -> Version {
    let prefers_v5 = existing.is_empty() || existing.iter().any(|(filter, _)| filter == PREFERS_V5);
    match settings.version {
        Some(written) => written,
        None if prefers_v5 => Version::V5,
        None => Version::V311,
    }
}

/// Messages wait for a remote that takes only QoS 0, too.
fn local_qos_max(settings: &MqttBridgeSettings) -> QoS {
    settings.qos_max.max(QoS::AtLeastOnce)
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
