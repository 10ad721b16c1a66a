// SPDX-License-Identifier: Apache-2.0
//! Gossip between nodes on loopback, as the cluster's core uses it.

mod common;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use corqtt_cluster::{Event, Gossip, GossipSettings, Incarnation, NodeId, NodeMetadata, Tags};
use corqtt_quic::Identity;
use tokio::sync::mpsc::Receiver;

use common::{SECRET, free_address, run};

struct Node {
    gossip: Gossip,
    events: Receiver<Event>,
    /// Events that have arrived and that the test has not taken yet.
    heard: Vec<Event>,
    strangers: Arc<AtomicUsize>,
    metadata: NodeMetadata,
}

fn metadata(number: u64) -> NodeMetadata {
    NodeMetadata {
        cluster: NonZeroU64::new(7),
        node: NodeId::new(number).expect("it is not 0"),
        boot: Incarnation(1),
        links: SocketAddr::from(([127, 0, 0, 1], 17_946)),
        founds: false,
        leaves: false,
        tags: Tags::default(),
    }
}

async fn start_at(name: &str, bind: SocketAddr, metadata: NodeMetadata, secrets: &[&str]) -> Node {
    let strangers = Arc::new(AtomicUsize::new(0));
    let counted = strangers.clone();
    let settings = GossipSettings {
        name: name.into(),
        bind,
        advertise: None,
        card: metadata.clone(),
        identity: Identity::of_secrets(secrets).expect("they are long enough"),
        secrets: secrets.iter().map(ToString::to_string).collect(),
        on_stranger: Arc::new(move |_, _| {
            counted.fetch_add(1, Ordering::Relaxed);
        }),
        queue_depth: 1024,
    };
    let (gossip, events) = Gossip::start(settings).await.expect("it starts");
    Node {
        gossip,
        events,
        heard: Vec::new(),
        strangers,
        metadata,
    }
}

async fn start(name: &str, number: u64) -> Node {
    start_at(name, free_address(), metadata(number), &[SECRET]).await
}

impl Node {
    fn host_port(&self) -> String {
        self.gossip.address().to_string()
    }

    async fn join(&self, other: &Self) {
        assert_eq!(self.gossip.tend([other.host_port()]).await, []);
    }

    /// Waits for the first untaken event that satisfies `wanted`.
    async fn hear(&mut self, wanted: impl Fn(&Event) -> bool) -> Event {
        if let Some(at) = self.heard.iter().position(&wanted) {
            return self.heard.remove(at);
        }
        let hearing = async {
            loop {
                let event = self.events.recv().await.expect("gossip goes on");
                if wanted(&event) {
                    return event;
                }
                self.heard.push(event);
            }
        };
        tokio::time::timeout(Duration::from_secs(30), hearing)
            .await
            .expect("it is heard")
    }

    /// Keeps joining until all `others` are alive. A dead node's name is accepted at a new address only once the node has
    /// been dead for a second.
    async fn find(&mut self, others: &[&Self]) {
        let deadline = Instant::now() + Duration::from_secs(30);
        let wanted: BTreeSet<_> = others.iter().map(|other| other.gossip.address()).collect();
        while !self.gossip.alive().await.is_superset(&wanted) {
            assert!(Instant::now() < deadline, "they are found");
            let host_ports = others.iter().map(|other| other.host_port());
            assert_eq!(self.gossip.tend(host_ports).await, []);
            if let Ok(event) =
                tokio::time::timeout(Duration::from_millis(200), self.events.recv()).await
            {
                self.heard.extend(event);
            }
        }
    }

    async fn sees(&mut self, wanted: &str) -> NodeMetadata {
        let event = self
            .hear(|event| matches!(event, Event::Seen { name, .. } if name == wanted))
            .await;
        let Event::Seen { card: metadata, .. } = event else {
            unreachable!("it was wanted")
        };
        metadata
    }

    async fn misses(&mut self, wanted: &str) -> NodeMetadata {
        let event = self
            .hear(|event| matches!(event, Event::Gone { name, .. } if name == wanted))
            .await;
        let Event::Gone { card: metadata, .. } = event else {
            unreachable!("it was wanted")
        };
        metadata
    }
}

#[test]
fn three_nodes_find_each_other_by_one_seed_and_hear_what_changes() {
    run(async {
        let (mut one, mut two, mut three) = (
            start("one", 1).await,
            start("two", 2).await,
            start("three", 3).await,
        );
        two.join(&one).await;
        three.join(&one).await;
        assert_eq!(one.sees("two").await, two.metadata);
        assert_eq!(one.sees("three").await, three.metadata);
        assert_eq!(two.sees("three").await, three.metadata);
        assert_eq!(three.sees("two").await, two.metadata);
        let changed = NodeMetadata {
            boot: Incarnation(2),
            ..three.metadata.clone()
        };
        let tell = changed.clone();
        three
            .gossip
            .change_metadata(|metadata| *metadata = tell)
            .await;
        assert_eq!(one.sees("three").await, changed);
        assert_eq!(two.sees("three").await, changed);
    });
}

#[test]
fn a_leave_differs_from_a_death_and_a_returning_node_is_seen_again() {
    run(async {
        let (mut one, two, three) = (
            start("one", 1).await,
            start("two", 2).await,
            start("three", 3).await,
        );
        two.join(&one).await;
        three.join(&one).await;
        one.sees("two").await;
        one.sees("three").await;
        let host_port = two.gossip.address();
        two.gossip.leave().await;
        assert!(one.misses("two").await.leaves);
        three.gossip.end().await;
        assert!(!one.misses("three").await.leaves);
        // "two" returns at its old address, and "three" at a new one
        let again = NodeMetadata {
            boot: Incarnation(2),
            ..metadata(2)
        };
        let two = start_at("two", host_port, again.clone(), &[SECRET]).await;
        let three = start("three", 3).await;
        one.find(&[&two, &three]).await;
        // skip the event with the metadata that "two" sent when it left
        one.hear(|event| matches!(event, Event::Seen { card: metadata, .. } if *metadata == again))
            .await;
        assert_eq!(one.sees("three").await, three.metadata);
    });
}

#[test]
fn who_is_back_at_another_address_after_a_crash_makes_itself_known() {
    run(async {
        let (mut one, two) = (start("one", 1).await, start("two", 2).await);
        two.join(&one).await;
        one.sees("two").await;
        two.gossip.end().await;
        // "two" returns at a new address before "one" has noticed its death
        let two = start("two", 2).await;
        let deadline = Instant::now() + Duration::from_secs(20);
        while !one.gossip.alive().await.contains(&two.gossip.address()) {
            assert!(Instant::now() < deadline, "it is found");
            assert_eq!(two.gossip.join_anew([one.host_port()]).await, []);
            if let Ok(event) =
                tokio::time::timeout(Duration::from_millis(200), one.events.recv()).await
            {
                one.heard.extend(event);
            }
        }
    });
}

#[test]
fn who_does_not_know_the_secret_is_not_heard() {
    run(async {
        let (mut one, two) = (start("one", 1).await, start("two", 2).await);
        let other = "another secret, which nobody else knows";
        let stranger = start_at("stranger", free_address(), metadata(3), &[other]).await;
        let not_joined = stranger.gossip.tend([one.host_port()]).await;
        assert_eq!(not_joined.len(), 1, "{not_joined:?}");
        let (_, cause) = &not_joined[0];
        assert!(cause.contains("--cluster-secret-file"), "{cause}");
        assert_eq!(one.gossip.tend([stranger.host_port()]).await.len(), 1);
        // a raw memberlist header that announces a message of 4 GiB
        let mut raw = TcpStream::connect(one.gossip.address()).expect("anybody may connect");
        raw.write_all(&[7, 1, 0xff, 0xff, 0xff, 0xff])
            .expect("it is sent");
        raw.set_read_timeout(Some(Duration::from_secs(10)))
            .expect("a socket");
        let closed = tokio::task::spawn_blocking(move || {
            let mut answer = Vec::new();
            // a connection reset counts as a close too
            let _ = raw.read_to_end(&mut answer);
            answer
        });
        let answer = closed.await.expect("no panic");
        assert!(answer.len() < 16, "an alert at most: {answer:?}");
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
        for bytes in [&b"\x01\x02\x03"[..], &[0; 1400], &[]] {
            socket
                .send_to(bytes, one.gossip.address())
                .expect("it is sent");
        }
        two.join(&one).await;
        assert_eq!(one.sees("two").await, two.metadata);
        let alive = one.gossip.alive().await;
        assert_eq!(alive, [two.gossip.address()].into());
        assert!(one.strangers.load(Ordering::Relaxed) >= 2);
        assert!(stranger.gossip.alive().await.is_empty());
    });
}

#[test]
fn who_is_slow_to_prove_itself_delays_nobody() {
    run(async {
        let (mut one, two) = (start("one", 1).await, start("two", 2).await);
        let mut silent = Vec::new();
        // more connections than there are handshake slots
        for _ in 0..160 {
            let connected = tokio::net::TcpStream::connect(one.gossip.address()).await;
            silent.push(connected.expect("anybody may connect"));
        }
        two.join(&one).await;
        assert_eq!(one.sees("two").await, two.metadata);
        // those that have lost their slots are not accused of a wrong secret
        assert_eq!(one.strangers.load(Ordering::Relaxed), 0);
        drop(silent);
    });
}

#[test]
fn secrets_change_one_after_the_other() {
    run(async {
        let new = "the secret that all of them will know";
        let mut one = start_at("one", free_address(), metadata(1), &[SECRET, new]).await;
        let mut two = start_at("two", free_address(), metadata(2), &[new, SECRET]).await;
        two.join(&one).await;
        assert_eq!(one.sees("two").await, two.metadata);
        assert_eq!(two.sees("one").await, one.metadata);
        two.gossip.leave().await;
        assert!(one.misses("two").await.leaves);
    });
}

#[test]
fn another_cluster_and_a_namesake_are_not_let_in() {
    run(async {
        let (mut one, two) = (start("one", 1).await, start("two", 2).await);
        two.join(&one).await;
        one.sees("two").await;
        let elsewhere = NodeMetadata {
            cluster: NonZeroU64::new(8),
            ..metadata(3)
        };
        let other = start_at("other", free_address(), elsewhere, &[SECRET]).await;
        other.gossip.tend([one.host_port()]).await;
        let event = one.hear(|event| !matches!(event, Event::Seen { .. })).await;
        let Event::Refused {
            name,
            address,
            cause,
        } = event
        else {
            panic!("{event:?}")
        };
        assert_eq!((name.as_str(), address), ("other", other.gossip.address()));
        assert!(cause.contains("remove its raft directory"), "{cause}");
        other.gossip.end().await;
        let namesake = start("two", 4).await;
        namesake.gossip.tend([one.host_port()]).await;
        let event = one
            .hear(|event| matches!(event, Event::Namesake { .. }))
            .await;
        let expected = Event::Namesake {
            name: "two".into(),
            known: two.gossip.address(),
            other: namesake.gossip.address(),
        };
        assert_eq!(event, expected);
        assert_eq!(one.gossip.alive().await, [two.gossip.address()].into());
    });
}
