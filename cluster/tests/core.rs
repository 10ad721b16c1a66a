// SPDX-License-Identifier: Apache-2.0
//! Tests of membership with several nodes in one process, each with its own thread, directory and sockets.

mod common;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirEntry, File};
use std::mem::ManuallyDrop;
use std::net::{TcpListener, UdpSocket};
use std::num::NonZeroU64;
use std::os::fd::{FromRawFd, OwnedFd};
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use corqtt_cluster::{
    Bootstrap, Carrier, Core, CoreError, CoreEvent, CoreSettings, Credentials, Delta, Entry,
    Gossip, GossipSettings, Incarnation, MemberStatus, NodeId, NodeMetadata, Output, OwnRows,
    Proposer, StopMode, StreamMetrics, Tags, Timeouts, Want,
};
use corqtt_port::kernel::boottime_ns;
use corqtt_quic::{CumulativeAck, Identity, Incoming, Opening, Stream};

use common::{Directory, SECRET, core_settings, free_address, run};

const LIMIT: Duration = Duration::from_secs(40);

/// The state that a node's events have reported so far.
#[derive(Debug, Default)]
struct Reported {
    /// The other nodes' routes, as `NODE FILTER`.
    routes: BTreeSet<String>,
    announced: Vec<Incarnation>,
    /// The current incarnation has announced all its rows (its entries in the cluster's tables), and has not ended.
    has_announced: bool,
    settled: u64,
    has_lease: bool,
    /// The node got a lease while `has_announced` was false, which must never happen.
    was_early: bool,
    out: Option<String>,
    /// While this is set, the cluster thread blocks in its event callback.
    is_held: bool,
}

#[derive(Default)]
struct State {
    reported: Mutex<Reported>,
    changed: Condvar,
    proposer: OnceLock<Proposer>,
}

impl State {
    fn take(&self, event: CoreEvent) {
        let mut reported = self.reported.lock().expect("nobody panics with it");
        match event {
            CoreEvent::Applied(applied) => {
                if applied.is_anew {
                    reported.routes.clear();
                }
                for output in applied.outputs {
                    if let Output::Died { .. } = output {
                        (reported.has_announced, reported.has_lease) = (false, false);
                    }
                    if let Output::Route { node, filter, want } = output {
                        let route = format!("{} {filter}", node.0);
                        match want {
                            Some(_) => reported.routes.insert(route),
                            None => reported.routes.remove(&route),
                        };
                    }
                }
                if let Some(proposer) = self.proposer.get() {
                    proposer.applied(applied.index);
                }
            }
            CoreEvent::Lease(_) => {
                reported.has_lease = true;
                reported.was_early |= !reported.has_announced;
            }
            CoreEvent::Said(incarnation) => {
                reported.has_announced = true;
                reported.announced.push(incarnation);
            }
            CoreEvent::Settled(ticket) => reported.settled = ticket,
            CoreEvent::Out(cause) => reported.out = Some(cause),
            _ => {}
        }
        self.changed.notify_all();
        while reported.is_held {
            reported = self.changed.wait(reported).expect("nobody panics with it");
        }
    }

    fn hold(&self, is_held: bool) {
        self.reported.lock().expect("nobody panics with it").is_held = is_held;
        self.changed.notify_all();
    }

    /// Waits for the next event, or for 20 ms.
    fn pause(&self) {
        let reported = self.reported.lock().expect("nobody panics with it");
        let moment = Duration::from_millis(20);
        let waited = self.changed.wait_timeout(reported, moment);
        drop(waited.expect("nobody panics with it"));
    }

    #[track_caller]
    fn wait_for(&self, wanted: impl Fn(&Reported) -> bool) {
        let deadline = Instant::now() + LIMIT;
        let mut reported = self.reported.lock().expect("nobody panics with it");
        while !wanted(&reported) {
            let left = deadline.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "it did not come to that: {reported:?}");
            reported = self
                .changed
                .wait_timeout(reported, left)
                .expect("nobody panics with it")
                .0;
        }
    }
}

/// The receiving end of a peer's stream, and the frame bodies that have arrived.
type Arrived = (Incoming, Vec<Bytes>);

/// A test [`Carrier`] with one stream to each peer, which records what arrives.
#[derive(Default)]
struct Post {
    out: Mutex<BTreeMap<NodeId, Arc<Stream>>>,
    came: Arc<Mutex<BTreeMap<NodeId, Arrived>>>,
    /// The last entry that each peer has acknowledged as durable.
    acks: Mutex<BTreeMap<NodeId, u64>>,
}

impl Post {
    fn stream(&self, peer: NodeId) -> Arc<Stream> {
        let mut out = self.out.lock().expect("no panic");
        let new = || Arc::new(Stream::new(1 << 20));
        out.entry(peer).or_insert_with(new).clone()
    }
}

impl Carrier for Post {
    fn streams(&self, _: NodeId, peer: NodeId) -> Vec<(Arc<Stream>, Vec<u8>)> {
        vec![(self.stream(peer), b"a header".to_vec())]
    }

    fn marked(&self, peer: NodeId, stream: usize, ack: &CumulativeAck) {
        assert_eq!(stream, 0);
        let mut acks = self.acks.lock().expect("no panic");
        acks.insert(peer, ack.kept);
    }

    fn lost(&self, _: NodeId) {}

    fn retain(&self, _: &dyn Fn(NodeId) -> bool) {}

    fn watch(&self, _: NodeId, _: tokio::time::Instant, _: Duration) -> bool {
        false
    }

    fn has_missed(&self, _: NodeId) -> bool {
        false
    }

    fn sent(&self, _: NodeId) -> Vec<u64> {
        Vec::new()
    }

    fn numbers(&self, _: NodeId) -> StreamMetrics {
        StreamMetrics::default()
    }

    fn received(&self, _: NodeId, _: Vec<u64>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(std::future::ready(()))
    }

    fn sums(&self) -> (u64, Vec<u8>) {
        (0, Vec::new())
    }

    fn compare(&self, _: &[u8]) -> Option<Vec<u8>> {
        Some(Vec::new())
    }

    fn compared(&self, _: NodeId, _: u64, _: &[u8], _: &[NodeId]) -> bool {
        true
    }

    fn receive(&self, peer: NodeId, opening: Opening) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let came = self.came.clone();
        Box::pin(async move {
            assert_eq!(opening.header(), b"a header");
            let known = came.lock().expect("no panic").remove(&peer);
            let (mut incoming, mut bodies) = known.unwrap_or_default();
            let accepted = opening.accept(&mut incoming).await;
            came.lock()
                .expect("no panic")
                .insert(peer, (incoming.clone(), bodies.clone()));
            let Ok(mut accepted) = accepted else { return };
            let acks = accepted.marks.clone();
            let writing = tokio::spawn(accepted.writer.run());
            while let Ok(frame) = accepted.frames.next().await {
                let Ok(repeated) = incoming.handle_frame(&frame) else {
                    break;
                };
                if frame.count > repeated {
                    bodies.push(frame.body.clone());
                    let last = frame.first + u64::from(frame.count) - 1;
                    incoming.finish(last, last, &[]);
                    acks.ack(last, last, &[]);
                }
                came.lock()
                    .expect("no panic")
                    .insert(peer, (incoming.clone(), bodies.clone()));
            }
            writing.abort();
        })
    }
}

/// A test node, which can be started and stopped repeatedly.
struct Node {
    settings: CoreSettings,
    filters: Arc<Mutex<Vec<String>>>,
    post: Arc<Post>,
    running: Option<(Core, Arc<State>)>,
    _directory: Directory,
}

fn route(filter: &str, is_wanted: bool) -> Delta {
    Delta::Route {
        filter: filter.into(),
        want: is_wanted.then_some(Want::Plain { persistent: false }),
    }
}

impl Node {
    fn new(name: &str, seeds: &[&Self], bootstrap: Bootstrap) -> Self {
        let directory = Directory::new();
        Self {
            settings: settings(name, directory.path(), seeds, bootstrap),
            filters: Arc::default(),
            post: Arc::default(),
            running: None,
            _directory: directory,
        }
    }

    fn start(&mut self) {
        self.try_start().expect("it starts");
    }

    fn try_start(&mut self) -> Result<(), CoreError> {
        let state = Arc::new(State::default());
        let (telling, filters) = (state.clone(), self.filters.clone());
        let rows = move || OwnRows {
            sessions: Vec::new(),
            deltas: filters
                .lock()
                .expect("nobody panics with it")
                .iter()
                .map(|filter| route(filter, true))
                .collect(),
        };
        let tell = move |event| telling.take(event);
        let core = Core::start(self.settings.clone(), None, rows, tell, self.post.clone())?;
        let proposer = core.proposer();
        let applied = proposer.status().applied;
        let _ = state.proposer.set(proposer.clone());
        proposer.applied(applied);
        self.running = Some((core, state));
        Ok(())
    }

    fn state(&self) -> &State {
        &self.running.as_ref().expect("it runs").1
    }

    fn proposer(&self) -> Proposer {
        self.running.as_ref().expect("it runs").0.proposer()
    }

    /// Adds a route. Returns the change's ticket: the number that `CoreEvent::Settled` reaches once the change is in effect.
    fn subscribe(&self, filter: &str) -> u64 {
        self.filters
            .lock()
            .expect("nobody panics with it")
            .push(filter.to_owned());
        self.proposer().push(vec![route(filter, true)])
    }

    fn id(&self) -> u64 {
        self.proposer().status().node.0.get()
    }

    fn stop(&mut self) {
        if let Some((core, _)) = self.running.take() {
            core.stop(StopMode::Stays);
        }
    }

    /// Waits until this node's status satisfies `wanted`.
    #[track_caller]
    fn wait_until(&self, wanted: impl Fn(&corqtt_cluster::CoreStatus) -> bool) {
        let deadline = Instant::now() + LIMIT;
        loop {
            let status = self.proposer().status();
            if wanted(&status) {
                return;
            }
            assert!(Instant::now() < deadline, "{status:?}");
            self.state().pause();
        }
    }

    fn wait_for_members(&self, live: usize, votes: usize) {
        self.wait_until(|status| {
            let members = status.members.iter();
            status.leader.is_some()
                && members.clone().filter(|member| member.row.is_live).count() == live
                && members.filter(|member| member.votes).count() == votes
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some((_, state)) = &self.running
            && let Ok(mut reported) = state.reported.lock()
        {
            reported.is_held = false;
            state.changed.notify_all();
        }
        if !std::thread::panicking() {
            self.stop();
        }
    }
}

fn settings(name: &str, directory: &Path, seeds: &[&Node], bootstrap: Bootstrap) -> CoreSettings {
    let seeds = seeds.iter().map(|seed| seed.settings.gossip);
    let timeouts = Timeouts {
        dead_node: Duration::from_millis(1500),
        lease: Duration::from_millis(500),
    };
    core_settings(name, directory, seeds, bootstrap, timeouts)
}

/// Starts three nodes, with the first as the seed of the others, and waits until they form a cluster.
fn three() -> [Node; 3] {
    three_that_forget(None)
}

/// Like [`three`], with a `node-forget-timeout`.
fn three_that_forget(forget_node: Option<Duration>) -> [Node; 3] {
    let mut one = Node::new("one", &[], Bootstrap::IfNone);
    let mut two = Node::new("two", &[&one], Bootstrap::No);
    let mut three = Node::new("three", &[&one], Bootstrap::No);
    // the founder starts last, so the other nodes have to wait for it
    for node in [&mut three, &mut two, &mut one] {
        node.settings.forget_node = forget_node;
        node.start();
    }
    let nodes = [one, two, three];
    for node in &nodes {
        node.wait_for_members(3, 3);
        node.state().wait_for(|reported| reported.has_lease);
    }
    nodes
}

fn sees(node: &Node, owner: u64, filter: &str) {
    let route = format!("{owner} {filter}");
    node.state()
        .wait_for(|reported| reported.routes.contains(&route));
}

#[test]
fn nodes_that_could_both_found_a_cluster_are_in_one() {
    let mut one = Node::new("one", &[], Bootstrap::IfNone);
    let mut two = Node::new("two", &[&one], Bootstrap::IfNone);
    one.settings.seeds = vec![two.settings.gossip.to_string()];
    one.start();
    two.start();
    for node in [&one, &two] {
        node.wait_for_members(2, 2);
    }
}

#[test]
fn three_nodes_become_a_cluster_that_comes_back_from_its_disks() {
    let mut nodes = three();
    let ids: Vec<u64> = nodes.iter().map(Node::id).collect();
    for (node, filter) in nodes.iter().zip(["a", "b", "c"]) {
        node.subscribe(filter);
    }
    for (at, node) in nodes.iter().enumerate() {
        for (owner, filter) in ids.iter().zip(["a", "b", "c"]) {
            if *owner != ids[at] {
                sees(node, *owner, filter);
            }
        }
    }
    // one node stops cleanly: its routes without a persistent subscriber are removed at once, and it returns with other
    // routes
    nodes[2].stop();
    let gone = format!("{} c", ids[2]);
    let stopped = Instant::now();
    nodes[0]
        .state()
        .wait_for(|reported| !reported.routes.contains(&gone));
    // the route went sooner than the dead-node timeout could have removed it
    assert!(stopped.elapsed() < Duration::from_millis(1500));
    nodes[0].subscribe("while it is away");
    *nodes[2].filters.lock().expect("no panic") = vec!["d".to_owned()];
    nodes[2].start();
    sees(&nodes[0], ids[2], "d");
    sees(&nodes[2], ids[0], "while it is away");
    nodes[2].wait_for_members(3, 3);
    // all nodes stop, and restart in another order at the same addresses
    for node in &mut nodes {
        node.stop();
    }
    for at in [1, 2, 0] {
        nodes[at].start();
    }
    for (at, node) in nodes.iter().enumerate() {
        node.wait_for_members(3, 3);
        node.state().wait_for(|reported| reported.has_lease);
        assert_eq!(node.id(), ids[at]);
    }
    sees(&nodes[1], ids[0], "a");
    sees(&nodes[0], ids[1], "b");
    let reported = nodes[0].state().reported.lock().expect("no panic");
    assert!(!reported.routes.contains(&gone));
}

#[test]
fn a_node_that_stands_still_is_dead_and_begins_again_when_it_goes_on() {
    let nodes = three();
    nodes[2].subscribe("c");
    let id = nodes[2].id();
    for node in &nodes[..2] {
        sees(node, id, "c");
    }
    let began = nodes[2]
        .state()
        .reported
        .lock()
        .expect("no panic")
        .announced
        .clone();
    nodes[2].state().hold(true);
    // a node on hold blocks in its event callback, so cause an event
    nodes[0].subscribe("something else");
    for node in &nodes[..2] {
        let route = format!("{id} c");
        node.state()
            .wait_for(|reported| !reported.routes.contains(&route));
        node.wait_for_members(2, 3);
    }
    nodes[2].state().hold(false);
    nodes[2]
        .state()
        .wait_for(|reported| reported.announced.len() > began.len());
    for node in &nodes[..2] {
        sees(node, id, "c");
        node.wait_for_members(3, 3);
    }
}

#[test]
fn the_founders_timeouts_hold_on_nodes_with_other_settings() {
    let mut founder = Node::new("one", &[], Bootstrap::Force);
    founder.start();
    let others = ["two", "three"].map(|name| {
        let mut node = Node::new(name, &[&founder], Bootstrap::No);
        node.settings.timeouts = Timeouts {
            dead_node: 3 * LIMIT,
            lease: LIMIT,
        };
        node.start();
        node
    });
    let lease_ns = founder.settings.timeouts.lease.as_nanos() as u64;
    for node in &others {
        node.wait_for_members(3, 3);
        node.state().wait_for(|reported| reported.has_lease);
        assert!(node.proposer().status().lease_until_ns <= Some(boottime_ns() + lease_ns));
    }
    // once these two routes are settled, both phases of the voter change are committed
    for filter in ["a", "b"] {
        let ticket = founder.subscribe(filter);
        founder
            .state()
            .wait_for(|reported| reported.settled >= ticket);
    }
    founder.state().hold(true);
    others[0].wait_for_members(2, 3);
    founder.state().hold(false);
}

#[test]
fn a_node_has_a_lease_only_while_its_rows_are_in_the_tables() {
    let nodes = three();
    let third = nodes[2].state();
    third.hold(true);
    nodes[0].subscribe("it stands still in this");
    nodes[0].wait_for_members(2, 3);
    third.hold(false);
    third.wait_for(|reported| reported.announced.len() == 2 && reported.has_lease);
    for node in &nodes {
        let reported = node.state().reported.lock().expect("no panic");
        assert!(
            !reported.was_early,
            "others did not wait for it: {reported:?}"
        );
    }
}

#[test]
fn a_node_that_never_comes_back_is_forgotten_and_its_vote_too() {
    let mut nodes = three_that_forget(Some(Duration::from_millis(500)));
    nodes[2].stop();
    for node in &nodes[..2] {
        node.wait_until(|status| {
            status.members.len() == 2 && status.members.iter().all(|member| member.votes)
        });
    }
    // a removed node that restarts with its old Raft directory is excluded
    nodes[2].start();
    nodes[2].state().wait_for(|reported| {
        reported
            .out
            .as_ref()
            .is_some_and(|out| out.contains("removed"))
    });
}

#[test]
fn nobody_looks_for_a_node_that_was_removed() {
    let mut nodes = three_that_forget(Some(Duration::from_millis(500)));
    let (core, _) = nodes[2].running.take().expect("it runs");
    // with another secret, this node's leave message cannot be decrypted, so the other nodes see a failure
    let unknown = Credentials {
        secrets: vec!["a secret that nobody else knows".to_owned()],
        certificates: None,
    };
    core.change_credentials(&unknown)
        .expect("it is long enough");
    core.stop(StopMode::Stays);
    let settings = &nodes[2].settings;
    let links = UdpSocket::bind(settings.links).expect("it is free again");
    let moment = Some(Duration::from_millis(50));
    links.set_read_timeout(moment).expect("a timeout");
    let gossip = TcpListener::bind(settings.gossip).expect("it is free again");
    gossip.set_nonblocking(true).expect("a socket");
    for node in &nodes[..2] {
        node.wait_until(|status| status.members.len() == 2);
    }
    assert!(links.recv(&mut [0; 2048]).is_ok(), "it was dialled before");
    let deadline = Instant::now() + LIMIT;
    let mut last = Instant::now();
    // 5 s of silence is longer than any pause between two attempts to reach the node
    while last.elapsed() < Duration::from_secs(5) {
        if links.recv(&mut [0; 2048]).is_ok() || gossip.accept().is_ok() {
            last = Instant::now();
        }
        assert!(last < deadline, "somebody still looks for it");
    }
}

#[test]
fn a_node_that_comes_back_at_another_address_is_found_by_who_it_is() {
    let mut nodes = three();
    let ids: Vec<u64> = nodes.iter().map(Node::id).collect();
    // the first node is the seed of all others, and has no seed itself
    for at in 0..3 {
        let known = nodes[at].settings.directory.join("members");
        nodes[at].wait_until(|_| {
            // two addresses of each peer
            std::fs::read_to_string(&known).is_ok_and(|known| known.lines().count() == 4)
        });
        nodes[at].stop();
        nodes[at].settings.gossip = free_address();
        nodes[at].settings.links = free_address();
        nodes[at].start();
        let links = Some(nodes[at].settings.links);
        for (other, node) in nodes.iter().enumerate() {
            node.wait_for_members(3, 3);
            node.wait_until(|status| {
                let mut members = status.members.iter();
                let back = members.find(|member| member.row.node.0.get() == ids[at]);
                back.is_some_and(|back| back.links == links && (back.is_linked || other == at))
            });
        }
    }
}

#[test]
fn a_node_that_goes_for_good_leaves_a_cluster_that_goes_on() {
    let mut nodes = three();
    let leads = |node: &Node| {
        let status = node.proposer().status();
        status.leader == Some(status.node)
    };
    // the leader leaves each time, until one node is left
    for left in [2, 1] {
        let deadline = Instant::now() + LIMIT;
        let at = loop {
            let mut nodes = nodes.iter();
            match nodes.position(|node| node.running.is_some() && leads(node)) {
                Some(at) => break at,
                None => assert!(Instant::now() < deadline, "nobody leads"),
            }
            std::thread::yield_now();
        };
        let (core, _) = nodes[at].running.take().expect("it runs");
        core.stop(StopMode::Leaves(LIMIT));
        for node in nodes.iter().filter(|node| node.running.is_some()) {
            node.wait_for_members(left, left);
            assert_eq!(node.proposer().status().members.len(), left);
            let ticket = node.subscribe(&format!("with {left}"));
            node.state().wait_for(|reported| reported.settled >= ticket);
        }
    }
    // a removed node that restarts with its old Raft directory is excluded
    let gone = nodes.iter_mut().find(|node| node.running.is_none());
    let gone = gone.expect("two are gone");
    gone.start();
    gone.state().wait_for(|reported| {
        let out = reported.out.as_ref();
        out.is_some_and(|out| out.contains("remove its raft directory"))
    });
}

#[test]
fn what_is_settled_is_known_to_all_who_may_trust_their_tables() {
    let nodes = three();
    let id = nodes[0].id();
    for number in 0..200 {
        let filter = format!("f/{number}");
        let ticket = nodes[0].subscribe(&filter);
        nodes[0]
            .state()
            .wait_for(|reported| reported.settled >= ticket);
        let route = format!("{id} {filter}");
        for node in &nodes[1..] {
            let reported = node.state().reported.lock().expect("no panic");
            assert!(
                reported.routes.contains(&route),
                "{route} was settled: {reported:?}"
            );
        }
    }
    // a change waits for a blocked node until that node's lease has run out
    nodes[2].state().hold(true);
    nodes[0].subscribe("it stands still in this");
    let ticket = nodes[0].subscribe("and this is settled without it");
    nodes[0]
        .state()
        .wait_for(|reported| reported.settled >= ticket);
    let lease = nodes[2].proposer().status().lease_until_ns;
    assert!(lease.is_some_and(|until_ns| until_ns < boottime_ns()));
    nodes[2].state().hold(false);
}

#[test]
fn streams_go_to_each_peer_and_on_when_a_node_was_away() {
    let mut nodes = three();
    let ids: Vec<NodeId> = nodes
        .iter()
        .map(|node| node.proposer().status().node)
        .collect();
    let send = |from: &Node, to: NodeId, metrics: std::ops::Range<u8>| {
        for number in metrics {
            let stream = from.post.stream(to);
            stream
                .push(1, 0, Bytes::copy_from_slice(&[number]))
                .expect("there is room");
        }
    };
    let has = |node: &Node, from: NodeId, count: u8| {
        node.wait_until(|_| {
            let came = node.post.came.lock().expect("no panic");
            let bodies = came.get(&from).map(|(_, bodies)| bodies.concat());
            bodies.is_some_and(|bodies| bodies == (0..count).collect::<Vec<_>>())
        });
    };
    for (from, to) in [(0, 1), (0, 2), (1, 0), (2, 1)] {
        send(&nodes[from], ids[to], 0..10);
    }
    for (from, to) in [(0, 1), (0, 2), (1, 0), (2, 1)] {
        has(&nodes[to], ids[from], 10);
        nodes[from].wait_until(|_| {
            let acks = nodes[from].post.acks.lock().expect("no panic");
            acks.get(&ids[to]) == Some(&10)
        });
    }
    // entries for a stopped node wait for its return, and none arrives twice
    nodes[1].stop();
    send(&nodes[0], ids[1], 10..20);
    nodes[1].start();
    has(&nodes[1], ids[0], 20);
    send(&nodes[1], ids[0], 10..15);
    has(&nodes[0], ids[1], 15);
}

#[test]
fn a_name_that_is_taken_and_another_secret_are_refused() {
    let mut one = Node::new("one", &[], Bootstrap::Force);
    one.start();
    one.wait_for_members(1, 1);
    let mut namesake = Node::new("one", &[&one], Bootstrap::No);
    namesake.start();
    namesake.state().wait_for(|reported| {
        reported
            .out
            .as_ref()
            .is_some_and(|out| out.contains("--node-name"))
    });
    let mut stranger = Node::new("stranger", &[&one], Bootstrap::No);
    stranger.settings.credentials.secrets = vec!["a secret that nobody else knows".to_owned()];
    stranger.start();
    let mut two = Node::new("two", &[&one], Bootstrap::No);
    two.start();
    two.wait_for_members(2, 2);
    // "stranger" has tried to join by now, because "two" started later and is already a member
    let seen = one.proposer().status();
    let names: Vec<_> = seen
        .members
        .iter()
        .map(|member| member.row.name.to_string())
        .collect();
    let mut sorted = names.clone();
    sorted.sort();
    assert_eq!(sorted, ["one", "two"]);
    assert_eq!(stranger.proposer().status().cluster, None);
}

/// The warnings and errors logged by all tests: each message, and the node that it names.
static WARNINGS: Warnings = Warnings(Mutex::new(Vec::new()));

struct Warnings(Mutex<Vec<(String, Option<String>)>>);

impl log::Log for Warnings {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        let node = record.key_values().get("node".into());
        let line = (record.args().to_string(), node.map(|node| node.to_string()));
        self.0.lock().expect("no panic").push(line);
    }

    fn flush(&self) {}
}

impl Warnings {
    fn begin(&'static self) {
        // this fails harmlessly if the logger is already set
        let _ = log::set_logger(self);
        log::set_max_level(log::LevelFilter::Warn);
    }

    fn count(&self, is_it: impl Fn(&str, Option<&str>) -> bool) -> usize {
        let lines = self.0.lock().expect("no panic");
        let them = lines
            .iter()
            .filter(|(text, node)| is_it(text, node.as_deref()));
        them.count()
    }
}

#[test]
fn the_log_tells_once_of_a_node_of_another_cluster_however_often_it_joins() {
    WARNINGS.begin();
    let mut one = Node::new("one", &[], Bootstrap::Force);
    one.start();
    one.wait_for_members(1, 1);
    run(async {
        let address = free_address();
        let metadata = NodeMetadata {
            cluster: Some(NonZeroU64::MIN),
            node: NodeId(NonZeroU64::MIN),
            boot: Incarnation(1),
            links: address,
            founds: false,
            leaves: false,
            tags: Tags::default(),
        };
        let settings = GossipSettings {
            name: "elsewhere".into(),
            bind: address,
            advertise: None,
            card: metadata,
            identity: Identity::of_secrets(&[SECRET]).expect("it is long enough"),
            secrets: vec![SECRET.to_owned()],
            on_stranger: Arc::new(|_, _| ()),
            queue_depth: 1024,
        };
        let (gossip, _events) = Gossip::start(settings).await.expect("it starts");
        for _ in 0..4 {
            gossip.tend([one.settings.gossip.to_string()]).await;
        }
        gossip.end().await;
    });
    // "two" starts later, so by the time it is a member, "one" has handled the joins of "elsewhere"
    let mut two = Node::new("two", &[&one], Bootstrap::No);
    two.start();
    two.wait_for_members(2, 2);
    let refused = |text: &str, node: Option<&str>| {
        text == "gossip refused a node" && node == Some("elsewhere")
    };
    assert_eq!(WARNINGS.count(refused), 1);
}

#[test]
fn a_node_that_lost_its_raft_directory_is_told_the_way_back() {
    let mut nodes = three();
    nodes[2].stop();
    std::fs::remove_dir_all(&nodes[2].settings.directory).expect("it is there");
    nodes[2].start();
    let state = nodes[2].state();
    state.wait_for(|reported| reported.out.is_some());
    let out = state.reported.lock().expect("no panic").out.clone();
    let way = "start it with --replace-dead";
    assert!(out.as_ref().is_some_and(|out| out.contains(way)), "{out:?}");
    nodes[2].stop();
    let is_lost = |member: &MemberStatus| member.row.name == "three" && member.row.is_dead;
    nodes[0].wait_until(|status| status.members.iter().any(is_lost));
    let status = nodes[0].proposer().status();
    let lost = status.members.iter().find(|member| is_lost(member));
    let row = lost.expect("it was there").row.clone();
    let removed = nodes[0].proposer();
    let removed = run(async { removed.remove_node(row.node, row.boot).await });
    assert!(removed.expect("two of three agree"));
    nodes[2].start();
    nodes[2].wait_for_members(3, 3);
}

#[test]
fn a_node_that_finds_no_cluster_says_so() {
    let mut alone = Node::new("alone", &[], Bootstrap::No);
    alone.start();
    let not_ready_reason = alone.proposer().not_ready_reason();
    assert!(not_ready_reason.is_some_and(|text| text.starts_with("no cluster found")));
}

#[test]
fn a_node_without_a_majority_says_so() {
    let mut one = Node::new("one", &[], Bootstrap::Force);
    let mut two = Node::new("two", &[&one], Bootstrap::No);
    one.start();
    two.start();
    one.wait_for_members(2, 2);
    two.wait_for_members(2, 2);
    two.wait_until(|_| two.proposer().not_ready_reason().is_none());
    one.stop();
    // "two" restarts alone: it knows its cluster but sees no other member, and briefly believes that the previous leader
    // still leads
    two.stop();
    two.start();
    two.wait_until(|_| {
        let not_ready_reason = two.proposer().not_ready_reason();
        not_ready_reason.is_some_and(|text| text.starts_with("most voters"))
    });
}

#[test]
fn who_wants_to_found_with_a_directory_that_has_a_node_is_told_that_it_does_not() {
    WARNINGS.begin();
    let mut node = Node::new("one", &[], Bootstrap::Force);
    let directory = node.settings.directory.display().to_string();
    let is_it =
        |line: &str, _: Option<&str>| line.contains("does nothing") && line.contains(&directory);
    let is_reported = || WARNINGS.count(is_it) > 0;
    node.start();
    node.wait_for_members(1, 1);
    assert!(!is_reported());
    node.stop();
    node.start();
    node.wait_for_members(1, 1);
    assert!(is_reported());
}

#[test]
fn a_secret_is_changed_while_nodes_run() {
    let nodes = three();
    let secrets = |secrets: &[&str]| Credentials {
        secrets: secrets.iter().map(ToString::to_string).collect(),
        certificates: None,
    };
    let new = "the secret that all of them will know";
    for known in [&[SECRET, new][..], &[new, SECRET], &[new]] {
        for node in &nodes {
            let (core, _) = node.running.as_ref().expect("it runs");
            let changed = core.change_credentials(&secrets(known));
            changed.expect("they are long enough");
        }
    }
    let (core, _) = nodes[0].running.as_ref().expect("it runs");
    let error = core.change_credentials(&secrets(&["short"]));
    assert!(error.is_err(), "the former one holds");
    // a node that knows only the old secret is refused
    let mut late = Node::new("late", &[&nodes[0]], Bootstrap::No);
    late.start();
    let mut four = Node::new("four", &[&nodes[0]], Bootstrap::No);
    four.settings.credentials = secrets(&[new]);
    four.start();
    four.wait_for_members(4, 3);
    for node in &nodes {
        node.wait_for_members(4, 3);
    }
    assert_eq!(late.proposer().status().cluster, None);
}

/// A descriptor of this process that points to another file for a while.
struct Diverted {
    descriptor: ManuallyDrop<OwnedFd>,
    original: OwnedFd,
}

impl Diverted {
    /// Sends all further writes to the open file `path` to `other`.
    fn to(other: File, path: &Path) -> Self {
        let open = std::fs::read_dir("/proc/self/fd").expect("Linux has it");
        let is_its =
            |open: &DirEntry| std::fs::read_link(open.path()).is_ok_and(|target| target == path);
        let its = open.flatten().find(is_its).expect("it is open");
        let number = its.file_name().into_string().expect("a number");
        // SAFETY: the descriptor stays owned by the code that opened the file, and is not closed here.
        let its = unsafe { OwnedFd::from_raw_fd(number.parse().expect("a number")) };
        let mut descriptor = ManuallyDrop::new(its);
        let original = descriptor.try_clone().expect("it is open");
        rustix::io::dup2(other, &mut descriptor).expect("both are open");
        Self {
            descriptor,
            original,
        }
    }

    fn undo(mut self) {
        rustix::io::dup2(self.original, &mut self.descriptor).expect("both are open");
    }
}

const TOO_LARGE_FOR_JOURNAL: usize = 20_000;
/// The files of the Raft log, each with the size of an entry that is written to it.
const LOG_FILES: [(&str, usize); 2] = [("log.journal", 1), ("log.redb", TOO_LARGE_FOR_JOURNAL)];

/// Starts a cluster of one, diverts a file of its Raft log to `other`, and proposes an entry, as an idle node writes nothing.
/// The receiver hears when the proposal has ended.
fn writing_its_log_to(
    other: File,
    (name, bytes): (&str, usize),
) -> (Node, Diverted, std::sync::mpsc::Receiver<bool>) {
    let mut node = Node::new("one", &[], Bootstrap::Force);
    node.start();
    node.state().wait_for(|reported| reported.has_lease);
    let propose = |bytes| {
        let proposer = node.proposer();
        let (ended, has_ended) = std::sync::mpsc::channel();
        node.proposer().spawn(async move {
            let ban = Entry::Ban {
                client_id: "c".repeat(bytes).into(),
                is_banned: true,
            };
            let _ = ended.send(proposer.propose(&ban, LIMIT).await.is_ok());
        });
        has_ended
    };
    node.wait_until(|_| node.settings.directory.join("log.journal").exists());
    // A device cannot be resized, so the database grows now, by far more than the last entry needs. These entries are
    // written once the journal is complete.
    let database = node.settings.directory.join("log.redb");
    let length = || std::fs::metadata(&database).expect("it is open").len();
    let has_grown = (0..100).any(|_| {
        let before = length();
        assert_eq!(propose(TOO_LARGE_FOR_JOURNAL).recv_timeout(LIMIT), Ok(true));
        length() > before + 10 * TOO_LARGE_FOR_JOURNAL as u64
    });
    assert!(has_grown);
    let diverted = Diverted::to(other, &node.settings.directory.join(name));
    let has_ended = propose(bytes);
    (node, diverted, has_ended)
}

#[test]
fn a_node_that_cannot_write_its_log_any_more_is_out_and_says_why() {
    for file in LOG_FILES {
        let read_only = File::open("/dev/null").expect("Linux has it");
        let (node, _, _) = writing_its_log_to(read_only, file);
        node.state().wait_for(|reported| {
            let out = reported.out.as_ref();
            out.is_some_and(|out| {
                out.contains("raft has ended") && out.contains("Bad file descriptor")
            })
        });
    }
}

#[test]
fn a_node_whose_disk_is_full_waits_for_room_and_then_writes_its_log() {
    for file in LOG_FILES {
        let full = File::options().read(true).write(true).open("/dev/full");
        let (node, diverted, has_ended) = writing_its_log_to(full.expect("Linux has it"), file);
        let early = has_ended.recv_timeout(Duration::from_secs(1));
        assert!(early.is_err(), "it ended without room: {early:?}");
        diverted.undo();
        assert_eq!(has_ended.recv_timeout(LIMIT), Ok(true));
        node.state()
            .wait_for(|reported| reported.has_lease && reported.out.is_none());
    }
}

#[test]
fn an_address_that_is_taken_is_named() {
    let mut one = Node::new("one", &[], Bootstrap::Force);
    one.start();
    let mut other = Node::new("other", &[], Bootstrap::No);
    other.settings.links = one.settings.links;
    let error = other.try_start().expect_err("it is taken");
    let address = one.settings.links.to_string();
    assert!(error.to_string().contains(&address), "{error}");
    other.settings.links = free_address();
    other.settings.gossip = one.settings.gossip;
    let error = other.try_start().expect_err("it is taken");
    let address = one.settings.gossip.to_string();
    assert!(error.to_string().contains(&address), "{error}");
}
