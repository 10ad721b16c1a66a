// SPDX-License-Identifier: Apache-2.0
//! Settings of the bridges to other brokers.

use corqtt_codec::{TopicName, Version};
use corqtt_topics::{bridge_of_state_topic, is_node_local, is_system};

use super::{Builder, is_node_name};
use crate::ListenerSettings;
use crate::bridges::{Endpoint, MqttBridgeSettings, Proxy, Rule, default_state_topic, loops};
use crate::choices::Direction;
use crate::error::Problem;
use crate::layers::Values;
use crate::sources::EVERY_TENANT;
use crate::value::{Address, Host};
use crate::view::View;

/// Each rule needs a packet id for its SUBSCRIBE, and each message is compared with all rules.
const RULES_MAX: usize = 4096;

impl Builder<'_> {
    pub(super) fn mqtt_bridges(
        &mut self,
        listeners: &[ListenerSettings],
    ) -> Vec<MqttBridgeSettings> {
        let mut found = Vec::new();
        for (origin, values) in self.values.items("mqtt.bridges") {
            let (mut outbound, mut inbound) = (Vec::new(), Vec::new());
            let tenant = self.tenant(values, "mqtt.bridges[].tenant", true);
            let own = tenant.as_deref().filter(|tenant| *tenant != EVERY_TENANT);
            for (origin, values) in values.items("mqtt.bridges[].topics") {
                if let Err(text) = add_rule(values, own, &mut outbound, &mut inbound) {
                    self.problems.push(origin.problem(text));
                }
            }
            match bridge(values, outbound, inbound, &found) {
                Ok(bridge) => found.push(bridge),
                Err(text) => self.problems.push(origin.problem(text)),
            }
        }
        let is_own = |address: &Address| {
            let local = match &address.host {
                Host::Name(_) if address.is_loopback() => &Address::loopback(address.port),
                _ => address,
            };
            let is_here = address.is_loopback()
                || matches!(&address.host, Host::Name(name) if name == self.host_name);
            let mut own = listeners
                .iter()
                .filter_map(|listener| listener.socket.tcp_address());
            own.any(|own| own == address || is_here && own.overlaps(local))
        };
        if let Some((name, filter)) = loops::find(&found, is_own) {
            self.problems.push(Problem::new(format!("mqtt.bridges: the messages of {filter:?} would loop back into bridge {name}; check its address, put both directions into one bridge, or separate the topics with a prefix")));
        }
        found
    }
}

fn bridge(
    values: &Values,
    outbound: Vec<Rule>,
    inbound: Vec<Rule>,
    earlier: &[MqttBridgeSettings],
) -> Result<MqttBridgeSettings, String> {
    let key = |name: &str| format!("mqtt.bridges[].{name}");
    let name = values.text(&key("name")).filter(|name| is_node_name(name));
    let name = name.ok_or(
        "a bridge needs a name of up to 128 ASCII letters, digits, dots, dashes and underscores",
    )?;
    let urls = values.texts(&key("address"));
    let endpoints = urls
        .iter()
        .map(|url| Endpoint::read(url))
        .collect::<Result<_, _>>();
    let client_id = values
        .text(&key("client-id"))
        .unwrap_or_else(|| format!("corqtt-{name}"));
    let certificate = values.path(&key("tls.client-cert"));
    let private_key = values.path(&key("tls.client-key"));
    if certificate.is_some() != private_key.is_some() {
        return Err(format!(
            "bridge {name}: name both tls.client-cert and tls.client-key"
        ));
    }
    if !(1..=RULES_MAX).contains(&values.items(&key("topics")).len()) {
        return Err(format!(
            "bridge {name}: topics needs 1 to {RULES_MAX} rules"
        ));
    }
    let proxy = values.text(&key("proxy")).map(|url| {
        Proxy::read(&url)
            .ok_or_else(|| format!("bridge {name}: proxy: expected a URL like http://HOST:3128"))
    });
    let state_topic = values
        .text(&key("notification-topic"))
        .unwrap_or_else(|| default_state_topic(&client_id));
    let tenant = values.text(&key("tenant"));
    let bridge = MqttBridgeSettings {
        proxy: proxy.transpose()?,
        sees_tenants: tenant.is_some(),
        is_shared_by_tenants: tenant.as_deref() == Some(EVERY_TENANT),
        endpoints: endpoints.map_err(|why| format!("bridge {name}: address: {why}"))?,
        state_topic: values.bool(&key("notifications")).then_some(state_topic),
        identity: certificate.zip(private_key),
        version: (values.named(&key("protocol"))).map(|_| values.get(&key("protocol"))),
        client_id,
        has_client_id: values.text(&key("client-id")).is_some(),
        has_state_topic: values.text(&key("notification-topic")).is_some(),
        outbound,
        inbound,
        ..View::read(values)
    };
    match fault(&bridge, earlier) {
        Some(why) => Err(format!("bridge {}: {why}", bridge.name)),
        None => Ok(bridge),
    }
}

/// Checks the keys of a bridge against each other, and against the `earlier` bridges.
fn fault(bridge: &MqttBridgeSettings, earlier: &[MqttBridgeSettings]) -> Option<&'static str> {
    let is_no_string = |text: &String| text.len() > usize::from(u16::MAX) || text.contains('\0');
    let has_password = bridge.password.is_some() || bridge.password_file.is_some();
    let has_tls = bridge.ca_cert.is_some() || bridge.identity.is_some() || !bridge.alpn.is_empty();
    let takes_over = |other: &MqttBridgeSettings| {
        other.client_id == bridge.client_id
            && other
                .endpoints
                .iter()
                .any(|endpoint| bridge.endpoints.contains(endpoint))
    };
    let state_topic = bridge.state_topic.as_deref();
    Some(if bridge.endpoints.is_empty() {
        "it needs an address like mqtts://HOST:8883"
    } else if earlier.iter().any(|other| other.name == bridge.name) {
        "another bridge has this name; rename one"
    } else if earlier.iter().any(takes_over) {
        "another bridge has its client-id at the same address; change one"
    } else if is_no_string(&bridge.client_id) || bridge.username.iter().any(is_no_string) {
        "client-id and username may have 65,535 bytes, and no NUL"
    } else if state_topic.is_some_and(|topic| TopicName::parse(topic).is_err()) {
        "its client-id or notification-topic does not fit into a topic; remove + and #, or set notifications: false"
    } else if state_topic
        .is_some_and(|topic| is_system(topic) && bridge_of_state_topic(topic).is_none())
    {
        "below $SYS, notification-topic must be $SYS/broker/connection/NAME/state"
    } else if has_password
        && bridge.username.is_none()
        && !bridge.version.is_some_and(Version::is_v5)
    {
        "a password needs a username, or protocol 5"
    } else if has_tls && bridge.endpoints.iter().all(|endpoint| !endpoint.is_tls) {
        "tls is for mqtts:// and wss://; this address would not be encrypted"
    } else if bridge
        .alpn
        .iter()
        .any(|name| name.len() > usize::from(u8::MAX))
    {
        "a name in tls.alpn may have 255 bytes"
    } else {
        return None;
    })
}

fn add_rule(
    values: &Values,
    tenant: Option<&str>,
    outbound: &mut Vec<Rule>,
    inbound: &mut Vec<Rule>,
) -> Result<(), String> {
    let key = |name: &str| format!("mqtt.bridges[].topics[].{name}");
    let [filter, local, remote] = ["filter", "local-prefix", "remote-prefix"]
        .map(|name| values.text(&key(name)).unwrap_or_default());
    let direction: Direction = values.get(&key("direction"));
    let qos = values.get(&key("qos"));
    let inside = tenant.map_or_else(|| local.clone(), |tenant| Rule::in_tenant(tenant, &local));
    if direction != Direction::In {
        outbound.push(Rule::new(&filter, &inside, &remote, qos)?);
    }
    if direction != Direction::Out {
        let rule = Rule::new(&filter, &remote, &local, qos)?;
        if is_node_local(rule.target().filter()) {
            return Err("a bridge cannot write below $SYS; add a local-prefix".to_owned());
        }
        inbound.push(Rule::new(&filter, &remote, &inside, qos)?);
    }
    Ok(())
}
