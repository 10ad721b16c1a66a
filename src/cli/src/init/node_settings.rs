// SPDX-License-Identifier: Apache-2.0
//! The settings file of one node.

use super::record::{Node, Record};

/// The broker rewrites these, so they have a folder that the service may write to.
pub(super) const MQTT_USERS: &str = "users/mqtt.yml";
pub(super) const DASHBOARD_USERS: &str = "users/dashboard.json";

pub(super) fn text(record: &Record, node: &Node) -> String {
    let (Node { name, address }, ports) = (node, record.ports(node));
    // a node on loopback is for a trial, which other machines have no business with
    let listen = |port| {
        if node.is_loopback() {
            node.with_port(port)
        } else {
            format!(":{port}")
        }
    };
    let (mqtt, http) = (listen(ports.mqtt), listen(ports.http));
    let mut text = format!(
        r#"# The settings of {name}; SETTINGS.md has all keys. ${{CORQTT_CONF_DIR}} is the folder of this file.
# The node's data is in data/{name} below the broker's working directory, unless you set storage-path and cluster.raft-dir.

mqtt:
  tcp: "off"
  ws: "off"
  http: "{http}"
  tls:
    server-cert: ${{CORQTT_CONF_DIR}}/server.pem
    server-key: ${{CORQTT_CONF_DIR}}/server.key
  listeners:
    - kind: tls
      address: "{mqtt}"

auth:
  way: username
  datasource: file
  conf-path: ${{CORQTT_CONF_DIR}}/{MQTT_USERS}

dashboard:
  require-login: true
  users-file: ${{CORQTT_CONF_DIR}}/{DASHBOARD_USERS}
  tls:
    server-cert: ${{CORQTT_CONF_DIR}}/server.pem
    server-key: ${{CORQTT_CONF_DIR}}/server.key

"#
    );
    if !record.is_cluster() {
        return text + &format!("storage-path: data/{name}\n");
    }
    let members = record
        .nodes
        .iter()
        .map(|of| format!("\"{}\"", of.with_port(record.ports(of).gossip)));
    text += &format!(
        r#"cluster:
  node-name: "{name}"
  bind-addr: "{address}"
  bind-port: {}
  members: [{}]
  secret-file: ${{CORQTT_CONF_DIR}}/cluster-secret
  replicas: 3
  raft-bootstrap: {}
  bootstrap-majority: true
  replace-dead: true
"#,
        ports.gossip,
        Vec::from_iter(members).join(", "),
        record.nodes[0].name == *name,
    );
    text
}
