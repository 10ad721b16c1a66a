// SPDX-License-Identifier: Apache-2.0
//! Real cluster threads on loopback, with mailboxes in place of shards.

use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use corqtt_cluster::{Delta, Will};
use corqtt_port::{ConnectionKey, claims};
use corqtt_settings::Settings;

use super::*;

/// A node without shards. The messages for its shard arrive in `inbox`.
struct Alone {
    cluster: Cluster,
    claims: Sender<ToCluster>,
    inbox: Receiver<ToShard>,
}

impl Alone {
    fn start(directory: &Path, name: &str, ports: &[u16], at: usize) -> Self {
        let seeds = ports[..NODES].iter().filter(|port| **port != ports[at]);
        let seeds: Vec<_> = seeds.map(|port| format!("127.0.0.1:{port}")).collect();
        let flags = [
            format!("--gossip-port={}", ports[at]),
            format!("--peer-port={}", ports[NODES + at]),
            format!("--members={}", seeds.join(",")),
            format!("--raft-bootstrap={}", at == 0),
        ];
        let args = corqtt_settings::args::parse(flags.iter().map(Into::into)).expect("flags");
        let settings = Settings::load(&args, []).expect("settings");
        let settings = settings.cluster.expect("it is of a cluster");
        let starting = Starting::begin(&settings, name, &directory.join(name)).expect("a thread");
        let (sender, inbox) = mailbox::blocking();
        let node = Node {
            inboxes: vec![sender],
            owner: Arc::new(|_| 0),
            connect_timeout: Duration::from_secs(20),
            drain_timeout: Duration::ZERO,
            replica: Arc::new(ReplicaState::shared(0, at as u64 + 1)),
            calendar: Calendar::begin(),
            cpu: None,
            orphaned_stores: None,
        };
        let mailboxes = ClusterMailboxes::new().expect("mailboxes");
        let claims = mailboxes.claims.clone();
        let (ready, _) = mpsc::channel();
        let cluster = Cluster::start(&settings, starting, None, None, node, mailboxes, ready)
            .expect("it starts");
        Self {
            cluster,
            claims,
            inbox,
        }
    }

    /// Waits until the cluster has `count` voters. With only two, losing one would lose the majority.
    fn has_voters(&self, count: usize) {
        let deadline = Instant::now() + Duration::from_secs(40);
        let votes = || {
            let members = self.cluster.proposer().status().members;
            members.iter().filter(|member| member.votes).count()
        };
        while votes() < count {
            assert!(Instant::now() < deadline, "{count} nodes vote");
            let moment = Duration::from_millis(20);
            self.inbox.wait(&mut Vec::new(), Some(moment));
        }
    }

    /// Claims `client_id` for a clean session, and returns the verdict.
    fn verdict(&self, client_id: &str) -> claims::Verdict {
        self.claims.push(ToCluster::Claim(claims::Claim {
            shard: ShardId(0),
            connection: ConnectionKey {
                slot: 0,
                generation: 0,
            },
            client_id: client_id.into(),
            username: None,
            is_reserved: false,
            clean_start: true,
            expiry_secs: 0,
        }));
        let mut messages = Vec::new();
        loop {
            self.inbox
                .wait(&mut messages, Some(Duration::from_secs(40)));
            assert!(!messages.is_empty(), "it is answered");
            let verdict = messages.drain(..).find_map(|message| match message {
                ToShard::Told(FromCluster::Verdict { verdict, .. }) => Some(verdict),
                _ => None,
            });
            if let Some(verdict) = verdict {
                return verdict;
            }
        }
    }

    /// Waits until the shard's latest news of a ban on `client_id` is `banned`.
    fn hears(&self, client_id: &str, banned: bool) {
        let deadline = Instant::now() + Duration::from_secs(40);
        let (mut messages, mut last) = (Vec::new(), None);
        while last != Some(banned) {
            let left = deadline.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "it hears that {client_id} is {banned}");
            self.inbox.wait(&mut messages, Some(left));
            for message in messages.drain(..) {
                if let ToShard::Told(FromCluster::Ban {
                    client_id: other,
                    banned,
                }) = message
                    && *other == *client_id
                {
                    last = Some(banned);
                }
            }
        }
    }
}

const NODES: usize = 3;

/// Free ports for gossip and for links.
fn free_ports() -> Vec<u16> {
    // below the ports that the kernel and the Python tests give out, so nobody takes one before its node starts
    const FIRST: u32 = 11_000;
    const COUNT: u32 = 4_000;
    static DRAWN: AtomicU32 = AtomicU32::new(0);
    let draw = || {
        let offset = std::process::id() * 20 + DRAWN.fetch_add(1, Ordering::Relaxed);
        (FIRST + offset % COUNT) as u16
    };
    let is_free = |port: &u16| {
        let address = ("127.0.0.1", *port);
        TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
    };
    std::iter::repeat_with(draw)
        .filter(is_free)
        .take(2 * NODES)
        .collect()
}

#[test]
fn a_ban_reaches_every_node_also_one_that_was_not_there() {
    let directory = std::env::temp_dir().join(format!("corqtt-bans-{}", std::process::id()));
    let ports = free_ports();
    let start = |at: usize| {
        let name = ["a", "b", "c"][at];
        Alone::start(&directory, name, &ports, at)
    };
    let (first, second) = (start(0), start(1));
    let ban = |node: &Alone, banned| {
        let client_id = "bad".into();
        node.claims.push(ToCluster::Ban { client_id, banned });
    };
    ban(&first, true);
    for node in [&first, &second] {
        node.hears("bad", true);
    }
    let third = start(2);
    third.hears("bad", true);
    first.has_voters(NODES);
    assert!(second.cluster.stop(StopMode::Stays));
    ban(&third, false);
    for node in [&first, &third] {
        node.hears("bad", false);
    }
    let second = start(1);
    second.hears("bad", false);
    for node in [third, second, first] {
        assert!(node.cluster.stop(StopMode::Stays));
    }
    std::fs::remove_dir_all(&directory).expect("it is there");
}

#[test]
fn nobody_is_let_in_while_too_much_waits_for_the_cluster() {
    let directory = std::env::temp_dir().join(format!("corqtt-behind-{}", std::process::id()));
    let ports = free_ports();
    let second = Alone::start(&directory, "b", &ports, 1);
    let will = Will {
        delay_secs: 0,
        message: vec![0; 65 << 20],
    };
    // the cluster has no leader yet, so this large proposal stays queued
    second.cluster.proposer().push(vec![Delta::Will {
        client_id: "large".into(),
        will: Some(will),
    }]);
    assert_eq!(second.verdict("c"), claims::Verdict::Behind);
    let first = Alone::start(&directory, "a", &ports, 0);
    let deadline = Instant::now() + Duration::from_secs(40);
    while !matches!(second.verdict("c"), claims::Verdict::Granted { .. }) {
        assert!(Instant::now() < deadline, "it is let in");
        let moment = Duration::from_millis(20);
        second.inbox.wait(&mut Vec::new(), Some(moment));
    }
    for node in [second, first] {
        assert!(node.cluster.stop(StopMode::Stays));
    }
    std::fs::remove_dir_all(&directory).expect("it is there");
}
