// SPDX-License-Identifier: Apache-2.0
//! Helpers for the integration tests. Each test file is its own program and uses only some of them.
#![allow(dead_code, unused_imports, reason = "each test uses a part of it")]

mod scaffold;

use std::collections::BTreeSet;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Mutex;

use corqtt_cluster::{Bootstrap, CoreSettings, Credentials, Tags, Timeouts};

pub(crate) use scaffold::{Directory, run};

/// The cluster secret of all nodes in a test.
pub(crate) const SECRET: &str = "a secret that all of them know";

/// An address whose port was just free for TCP and UDP, and that this process has not given out before.
pub(crate) fn free_address() -> SocketAddr {
    static GIVEN: Mutex<BTreeSet<SocketAddr>> = Mutex::new(BTreeSet::new());
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    loop {
        let listener = std::net::TcpListener::bind(any).expect("a port");
        let address = listener.local_addr().expect("it has one");
        if UdpSocket::bind(address).is_ok() && GIVEN.lock().expect("no panic").insert(address) {
            return address;
        }
    }
}

/// The settings of a node on free ports. `seeds` are gossip addresses.
pub(crate) fn core_settings(
    name: &str,
    directory: &Path,
    seeds: impl IntoIterator<Item = SocketAddr>,
    bootstrap: Bootstrap,
    timeouts: Timeouts,
) -> CoreSettings {
    CoreSettings {
        name: name.into(),
        directory: directory.to_owned(),
        gossip: free_address(),
        gossip_advertise: None,
        links: free_address(),
        links_advertise: None,
        seeds: seeds.into_iter().map(|seed| seed.to_string()).collect(),
        tags: Tags::default(),
        queue_depth: 1024,
        bootstrap,
        credentials: Credentials {
            secrets: vec![SECRET.to_owned()],
            certificates: None,
        },
        timeouts,
        forget_node: None,
        holder_timeout: std::time::Duration::from_secs(30),
    }
}
