// SPDX-License-Identifier: Apache-2.0
//! The small form beside `corqtt`, which has turned its feature `full` on. test_outside.py builds it alone.

use corqtt::{Broker, ErrorKind, Message};
use corqtt_embedded::Builder;

use crate::next;

const SETTINGS: &str = "{shards: 1, storage-way: memory, mqtt: {tcp: '127.0.0.1:0', ws: 'off'}}";

fn listeners(broker: &Broker) -> Vec<&str> {
    broker.addresses().map(|(id, _)| id).collect()
}

#[test]
fn it_delivers_and_opens_no_http_port() {
    let broker = Builder::from_yaml(SETTINGS).start().expect("a broker");
    assert_eq!(listeners(&broker), ["tcp"]);
    let client = broker.client();
    let mut heard = client.subscribe("t").wait().expect("granted");
    let published = client.publish(Message::new("t", "1"));
    published.wait().expect("taken");
    assert_eq!(next(&mut heard).payload, b"1");
    broker.shutdown().expect("drained");
}

#[test]
fn it_refuses_a_part_that_it_leaves_out() {
    for (name, value, part) in [
        ("http", "127.0.0.1:0", "HTTP"),
        ("dashboard-enable", "true", "the dashboard"),
        ("raft-bootstrap", "true", "the cluster"),
    ] {
        let started = Builder::from_yaml(SETTINGS).set(name, value).start();
        let error = started.expect_err(part);
        assert_eq!(error.kind(), ErrorKind::Start, "{error}");
        let text = format!("corqtt-embedded leaves out {part}");
        assert!(error.to_string().starts_with(&text), "{error}");
    }
}

#[test]
fn it_refuses_the_store_of_a_cluster_node() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::create_dir(folder.path().join("replicas")).expect("the folder of the logs");
    let builder = Builder::from_yaml(SETTINGS).set("storage-way", "fjall");
    let started = builder.set("storage-path", folder.path().display()).start();
    let error = started.expect_err("a refusal").to_string();
    assert!(error.contains("is a cluster node's"), "{error}");
}
