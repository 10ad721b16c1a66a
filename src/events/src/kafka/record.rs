// SPDX-License-Identifier: Apache-2.0
//! An entry as a Kafka record, in comqtt's format.

use std::cell::Cell;
use std::io::Write as _;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use corqtt_codec::{PublishProperties, namespace};
use corqtt_port::bridge::{Action, Entry, Publish};
use serde::{Serialize, Serializer};

use super::config::Config;
use super::routes::{Route, Routes, Value};
use crate::delivery::{self, Origin};
use crate::json::node_of;

/// Room for the names and numbers of a publish's JSON.
const JSON_FRAME_BYTES: usize = 128;

#[derive(Debug)]
pub(super) struct Record {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    pub(super) headers: Vec<(&'static str, Vec<u8>)>,
    /// Calendar time.
    pub(super) timestamp_ms: u64,
}

impl Record {
    /// The size of key, value and headers.
    pub(super) fn bytes(&self) -> usize {
        let headers = self.headers.iter();
        let header_bytes: usize = headers.map(|(name, value)| name.len() + value.len()).sum();
        self.key.len() + self.value.len() + header_bytes
    }
}

/// An entry of a loan, and where the current settings send it.
#[derive(Debug)]
pub(super) struct Item<'a, 'loan> {
    pub(super) offset: u64,
    pub(super) entry: Entry<'loan>,
    /// For a dead letter.
    pub(super) origin: Origin<'loan>,
    pub(super) event_bytes: &'loan [u8],
    /// Of a connect or disconnect, with `sequence: true`.
    pub(super) sequence: Option<u64>,
    /// The client's node.
    pub(super) node: &'loan str,
    /// Empty outside a tenant.
    pub(super) tenant: &'loan str,
    pub(super) route: Option<&'a Route>,
    pub(super) topic: &'a str,
    /// Chosen anew for each attempt.
    pub(super) partition: Cell<i32>,
    /// Kafka refused the entry's time, so its record gets the time of sending.
    pub(super) is_restamped: Cell<bool>,
}

impl<'a, 'loan> Item<'a, 'loan> {
    pub(super) fn new(offset: u64, stored: delivery::Entry<'loan>, routes: &'a Routes) -> Self {
        let (sequence, node) = (
            stored.event.sequence(),
            node_of(&stored.event, stored.origin.node),
        );
        let tenant = stored.event.namespace().map_or("", namespace::tenant);
        let entry: Entry<'_> = stored.event.into_written().into();
        let route = match &entry.action {
            Action::Publish(publish) => routes.find(publish.topic),
            _ => None,
        };
        Self {
            offset,
            entry,
            origin: stored.origin,
            event_bytes: stored.event_bytes,
            sequence,
            node,
            tenant,
            route,
            topic: route.map_or(&routes.default_topic, |route| &route.topic),
            partition: Cell::new(0),
            is_restamped: Cell::new(false),
        }
    }
}

pub(super) fn record(item: &Item<'_, '_>, config: &Config) -> Record {
    let (value, headers) = match (&item.entry.action, item.route) {
        (Action::Publish(publish), Some(route)) if route.value == Value::Raw => {
            (publish.payload.to_vec(), headers(item, publish))
        }
        _ => (json(item, config), Vec::new()),
    };
    Record {
        key: key(item),
        value,
        headers,
        timestamp_ms: item.entry.at_ms,
    }
}

pub(super) fn key(item: &Item<'_, '_>) -> Vec<u8> {
    let (entry, secs) = (&item.entry, item.entry.at_ms / 1000);
    let template = item.route.and_then(|route| route.key.as_ref());
    let packet_id = match (&entry.action, template) {
        (Action::Publish(publish), Some(template)) => {
            return template
                .fill(entry, publish.topic, item.tenant)
                .into_bytes();
        }
        (Action::Connect { .. } | Action::Disconnect { .. }, _) => {
            return format!("{}-{secs}", entry.client_id).into_bytes();
        }
        (Action::Publish(publish), None) => publish.packet_id,
        (Action::Subscribe { packet_id, .. } | Action::Unsubscribe { packet_id, .. }, _) => {
            *packet_id
        }
    };
    let mut key = Vec::with_capacity("65535-1767225600".len());
    write!(key, "{packet_id}-{secs}").expect("writing to a vector cannot fail");
    key
}

fn headers(item: &Item<'_, '_>, publish: &Publish<'_>) -> Vec<(&'static str, Vec<u8>)> {
    let (entry, tenant) = (&item.entry, item.tenant);
    let (qos, retain) = (publish.qos.to_string(), publish.retain.to_string());
    let headers = [
        ("clientid", entry.client_id),
        ("qos", &qos),
        ("retain", &retain),
        ("topic", publish.topic),
        ("username", entry.username),
    ];
    let all = headers
        .into_iter()
        .chain((!tenant.is_empty()).then_some(("tenant", tenant)));
    all.map(|(name, value)| (name, value.into())).collect()
}

/// The value of a record. The order of the fields is comqtt's.
#[derive(Default, Serialize)]
struct Json<'a> {
    action: &'a str,
    clientid: &'a str,
    username: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    remote: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    listener: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    topics: &'a [&'a str],
    #[serde(skip_serializing_if = "is_default")]
    payload: Base64<'a>,
    #[serde(skip_serializing_if = "is_default", rename = "protocolVersion")]
    protocol_version: u8,
    #[serde(skip_serializing_if = "is_default")]
    clean: bool,
    ts: u64,
    #[serde(skip_serializing_if = "is_default")]
    packetid: u16,
    #[serde(skip_serializing_if = "is_default")]
    node: &'a str,
    #[serde(skip_serializing_if = "is_default")]
    qos: u8,
    #[serde(skip_serializing_if = "is_default")]
    retain: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    properties: Option<Properties<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    tenant: &'a str,
}

#[derive(Default, PartialEq, Serialize)]
struct Properties<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_topic: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data: Option<Base64<'a>>,
    #[serde(skip_serializing_if = "is_default")]
    payload_format: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_expiry: Option<u32>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user: Vec<(&'a str, &'a str)>,
}

#[derive(Default, PartialEq)]
struct Base64<'a>(&'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&Base64Display::new(self.0, &STANDARD))
    }
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn json(item: &Item<'_, '_>, config: &Config) -> Vec<u8> {
    let entry = &item.entry;
    let mut json = Json {
        clientid: entry.client_id,
        username: entry.username,
        ts: entry.at_ms / 1000,
        sequence: item.sequence,
        tenant: item.tenant,
        ..Json::default()
    };
    if config.has_extra_fields {
        json.node = item.node;
    }
    match &entry.action {
        Action::Connect {
            remote,
            listener,
            version,
            clean,
        } => {
            json.action = "connect";
            (json.remote, json.listener) = (remote, listener);
            (json.protocol_version, json.clean) = (*version, *clean);
        }
        Action::Disconnect { cause } => {
            (json.action, json.payload) = ("disconnect", Base64(cause.as_bytes()));
        }
        Action::Publish(publish) => {
            json.action = "publish";
            json.topics = std::slice::from_ref(&publish.topic);
            (json.payload, json.packetid) = (Base64(publish.payload), publish.packet_id);
            if config.has_extra_fields {
                (json.qos, json.retain) = (publish.qos, publish.retain);
                json.properties = Some(properties(publish)).filter(|all| !is_default(all));
            }
        }
        Action::Subscribe { filters, .. } => (json.action, json.topics) = ("subscribe", filters),
        Action::Unsubscribe { filters, .. } => {
            (json.action, json.topics) = ("unsubscribe", filters);
        }
    }
    let topics_bytes: usize = json.topics.iter().map(|topic| topic.len()).sum();
    let text_bytes = entry.client_id.len() + entry.username.len() + topics_bytes;
    let payload_bytes = json.payload.0.len().div_ceil(3) * 4;
    let mut value = Vec::with_capacity(JSON_FRAME_BYTES + text_bytes + payload_bytes);
    serde_json::to_writer(&mut value, &json).expect("texts and numbers are always valid JSON");
    value
}

fn properties<'a>(publish: &Publish<'a>) -> Properties<'a> {
    let block = PublishProperties::from_forwarded(publish.properties);
    Properties {
        content_type: block.content_type(),
        response_topic: block.response_topic().map(|topic| topic.as_str()),
        correlation_data: block.correlation_data().map(Base64),
        payload_format: block.payload_is_utf8.into(),
        message_expiry: publish.expiry_secs,
        user: block.user_properties().iter().collect(),
    }
}
