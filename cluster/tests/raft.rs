// SPDX-License-Identifier: Apache-2.0
//! Tests of Raft with three nodes in one process, each with its own directory and socket, over real links.

mod common;

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use corqtt_cluster::{
    Answer, Applied, Entry, NodeId, Output, Peers, ProtocolLevel, RaftFailure, RaftNode, RaftTiming,
};
use corqtt_port::integrity::DamageFlag;
use corqtt_quic::{Arrival, Endpoint, Identity, PendingLink};
use tokio::task::JoinSet;

use common::{Directory, run};

const LIMIT: Duration = Duration::from_secs(20);
/// How often a node redials a peer.
const PERIOD: Duration = Duration::from_millis(20);

fn id(number: u64) -> NodeId {
    NodeId::new(number).expect("it is not 0")
}

fn ban(client_id: &str) -> Entry {
    Entry::Ban {
        client_id: client_id.into(),
        is_banned: true,
    }
}

/// The bans that a node has applied, and its last applied index.
#[derive(Debug, Default)]
struct Reported {
    index: u64,
    bans: Vec<String>,
}

/// Counts and delays a node's incoming requests of at least `LARGE_BYTES`. Heartbeats are always smaller.
#[derive(Debug, Default)]
struct LargeRequests {
    /// The delay that each large request gets.
    delay: Duration,
    count: usize,
}

type Large = Arc<Mutex<LargeRequests>>;

const LARGE_BYTES: usize = 10_000;

async fn arrive(request: &[u8], large: &Large) {
    if request.len() >= LARGE_BYTES {
        let delay = {
            let mut large = large.lock().expect("nobody panics with it");
            large.count += 1;
            large.delay
        };
        tokio::time::sleep(delay).await;
    }
}

/// A running test node.
struct Node {
    id: NodeId,
    raft: RaftNode,
    peers: Arc<Peers>,
    reported: Arc<Mutex<Reported>>,
    large: Large,
    endpoint: Arc<Endpoint>,
    /// The tasks that dial the node's links and serve those of its peers.
    tasks: JoinSet<()>,
}

/// The nodes' addresses. They are fixed, so that a restarted node has the same one.
type Addresses = [SocketAddr; 3];

fn addresses() -> Addresses {
    [(); 3].map(|()| {
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        socket.local_addr().expect("it is bound")
    })
}

async fn serve_link(pending: PendingLink, raft: RaftNode, large: Large) {
    let Ok(arrivals) = pending.admit(b"").await else {
        return;
    };
    let mut answers = JoinSet::new();
    while let Ok(begun) = arrivals.next().await {
        let (raft, large) = (raft.clone(), large.clone());
        answers.spawn(async move {
            let Ok(Arrival::Request(request)) = begun.read().await else {
                return;
            };
            arrive(request.body(), &large).await;
            if let Ok(Some(answer)) = raft.answer(request.body()).await {
                // the peer may be gone
                let _ = request.answer(&answer).await;
            }
        });
    }
}

async fn serve(endpoint: Arc<Endpoint>, raft: RaftNode, large: Large) {
    let mut links = JoinSet::new();
    while let Some(caller) = endpoint.accept().await {
        let (raft, large) = (raft.clone(), large.clone());
        links.spawn(async move {
            if let Ok(pending) = caller.handshake().await {
                serve_link(pending, raft, large).await;
            }
        });
    }
}

async fn keep_link(endpoint: Arc<Endpoint>, peers: Arc<Peers>, peer: NodeId, address: SocketAddr) {
    let mut tries = tokio::time::interval(PERIOD);
    loop {
        tries.tick().await;
        if let Ok(link) = endpoint.dial(address, b"").await {
            peers.set(peer, link.clone(), ProtocolLevel::SUPPORTED);
            link.closed().await;
            peers.remove(peer);
        }
    }
}

impl Node {
    async fn start(
        number: u64,
        directory: &Path,
        addresses: &Addresses,
        identity: &Identity,
    ) -> Self {
        let reported = Arc::new(Mutex::new(Reported::default()));
        let telling = reported.clone();
        let on_applied =
            move |applied: Applied| {
                let mut reported = telling.lock().expect("nobody panics with it");
                if applied.is_anew {
                    reported.bans.clear();
                }
                reported.index = applied.index;
                reported.bans.extend(applied.outputs.into_iter().filter_map(
                    |output| match output {
                        Output::Ban { client_id, .. } => Some(client_id.to_string()),
                        _ => None,
                    },
                ));
                // an entry may have been proposed twice
                reported.bans.dedup();
            };
        let peers = Arc::new(Peers::default());
        let raft = RaftNode::start(
            id(number),
            directory,
            RaftTiming::default(),
            peers.clone(),
            Box::new(on_applied),
        )
        .await
        .expect("it starts");
        let own = addresses[number as usize - 1];
        // another process may have been given the port briefly while the node was down
        let begun = Instant::now();
        let socket = loop {
            match UdpSocket::bind(own) {
                Ok(socket) => break socket,
                Err(error) => assert!(begun.elapsed() < LIMIT, "its port: {error}"),
            }
            tokio::task::yield_now().await;
        };
        let endpoint = Arc::new(Endpoint::new(socket, identity).expect("an endpoint"));
        let mut tasks = JoinSet::new();
        let large = Large::default();
        tasks.spawn(serve(endpoint.clone(), raft.clone(), large.clone()));
        for (at, address) in addresses.iter().enumerate() {
            if *address != own {
                let peer = id(at as u64 + 1);
                tasks.spawn(keep_link(endpoint.clone(), peers.clone(), peer, *address));
            }
        }
        Self {
            id: id(number),
            raft,
            peers,
            reported,
            large,
            endpoint,
            tasks,
        }
    }

    async fn stop(mut self) {
        self.tasks.shutdown().await;
        self.raft.stop().await;
        self.endpoint.close().await;
    }

    async fn ban(&self, client_id: &str) -> Result<Answer, RaftFailure> {
        let agreed = self.raft.propose(&ban(client_id), LIMIT).await;
        agreed.map(|agreed| agreed.answer)
    }

    fn large(&self) -> MutexGuard<'_, LargeRequests> {
        self.large.lock().expect("nobody panics with it")
    }

    fn bans(&self) -> Vec<String> {
        self.reported
            .lock()
            .expect("nobody panics with it")
            .bans
            .clone()
    }
}

/// Polls until `is` returns true.
async fn until(what: &str, mut is: impl FnMut() -> bool) {
    let begun = Instant::now();
    let mut looks = tokio::time::interval(Duration::from_millis(5));
    while !is() {
        assert!(begun.elapsed() < LIMIT, "not within {LIMIT:?}: {what}");
        looks.tick().await;
    }
}

struct Cluster {
    addresses: Addresses,
    directories: [Directory; 3],
    identity: Identity,
    nodes: [Option<Node>; 3],
}

impl Cluster {
    /// A cluster founded by the first node, in which all three nodes vote.
    async fn new() -> Self {
        let addresses = addresses();
        let directories = [(); 3].map(|()| Directory::new());
        let identity = Identity::of_secrets(&["a secret of the tests"]).expect("it is long enough");
        let mut cluster = Self {
            addresses,
            directories,
            identity,
            nodes: [None, None, None],
        };
        for number in 1..=3 {
            cluster.start(number).await;
        }
        let first = cluster.node(1);
        first.raft.found().await.expect("it is new");
        // a leader changes no members before it has committed an entry of its term
        until("a leader's first entry", || {
            first.raft.metrics().applied > 0
        })
        .await;
        for number in 2..=3 {
            first.raft.add_learner(id(number)).await.expect("it joins");
        }
        let voters = [id(1), id(2), id(3)];
        first
            .raft
            .set_voters(&voters, false)
            .await
            .expect("they vote");
        cluster
    }

    async fn start(&mut self, number: u64) {
        let at = number as usize - 1;
        let directory = self.directories[at].path();
        let node = Node::start(number, directory, &self.addresses, &self.identity).await;
        self.nodes[at] = Some(node);
    }

    fn node(&self, number: u64) -> &Node {
        self.nodes[number as usize - 1].as_ref().expect("it runs")
    }

    async fn stop(&mut self, number: u64) {
        let node = self.nodes[number as usize - 1].take();
        node.expect("it runs").stop().await;
    }

    async fn stop_all(&mut self) {
        for number in 1..=3 {
            if self.nodes[number as usize - 1].is_some() {
                self.stop(number).await;
            }
        }
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    /// Waits for a leader. Returns its number and the index of an entry of its term.
    async fn leader(&self) -> (u64, u64) {
        let (begun, entry) = (Instant::now(), ban("before"));
        let mut tries = tokio::time::interval(PERIOD);
        loop {
            for node in self.running() {
                if let Ok(agreed) = node.raft.propose_as_leader(&entry, LIMIT).await {
                    return (node.id.0.get(), agreed.index);
                }
            }
            assert!(begun.elapsed() < LIMIT, "nobody leads");
            tries.tick().await;
        }
    }

    /// Stops all nodes, and puts the first two back to where they were before `between`.
    async fn restore_two(&mut self, between: impl AsyncFnOnce(&Self)) {
        self.stop_all().await;
        let images = [0, 1].map(|at| Directory::copy_of(self.directories[at].path()));
        for number in 1..=3 {
            self.start(number).await;
        }
        between(self).await;
        self.stop_all().await;
        for (image, directory) in images.into_iter().zip(&self.directories) {
            image.restore(directory.path());
        }
    }

    async fn all_have(&self, bans: &[&str]) {
        for node in self.running() {
            until("the same tables", || node.bans() == bans).await;
        }
    }
}

#[test]
fn what_any_node_proposes_all_nodes_have() {
    run(async {
        let mut cluster = Cluster::new().await;
        let names = ["a", "b", "c"];
        for (number, name) in (1..).zip(names) {
            assert_eq!(cluster.node(number).ban(name).await, Ok(Answer::Done));
        }
        cluster.all_have(&names).await;
        for node in cluster.running() {
            let index = node
                .raft
                .confirmed_index(LIMIT)
                .await
                .expect("there is a leader");
            until("the confirmed index", || {
                node.reported.lock().expect("nobody panics").index >= index
            })
            .await;
            assert_eq!(node.raft.members().0, [id(1), id(2), id(3)]);
            assert_eq!(node.raft.found().await, Err(RaftFailure::Founded));
        }
        cluster.stop_all().await;
    });
}

#[test]
fn two_of_three_go_on_and_the_third_catches_up_from_its_disk() {
    run(async {
        let mut cluster = Cluster::new().await;
        cluster
            .node(2)
            .ban("before")
            .await
            .expect("it is agreed on");
        cluster.all_have(&["before"]).await;
        cluster.stop(1).await;
        let begun = Instant::now();
        cluster
            .node(2)
            .ban("without")
            .await
            .expect("it is agreed on");
        eprintln!("agreed on {:?} after the leader was gone", begun.elapsed());
        cluster.all_have(&["before", "without"]).await;
        cluster.start(1).await;
        cluster.all_have(&["before", "without"]).await;
        cluster.node(1).ban("after").await.expect("it is agreed on");
        cluster.all_have(&["before", "without", "after"]).await;
        cluster.stop_all().await;
    });
}

#[test]
fn a_leader_that_was_alone_goes_on_when_another_one_is_back() {
    run(async {
        let mut cluster = Cluster::new().await;
        cluster
            .node(1)
            .ban("before")
            .await
            .expect("it is agreed on");
        cluster.all_have(&["before"]).await;
        for number in 2..=3 {
            cluster.node(number).raft.stop().await;
        }
        let leader = &cluster.node(1).raft;
        let last = leader.metrics().last;
        // The first entry makes the log of node 1 the longest, so node 1 votes for no other node. The second comes too long
        // after a quorum's last answer to be taken.
        for entry in ["alone", "late"].map(ban) {
            let alone = leader.propose(&entry, Duration::from_secs(1)).await;
            assert_eq!(alone, Err(RaftFailure::NoLeader));
            assert_eq!(leader.metrics().last, last + 1);
        }
        cluster.stop(2).await;
        cluster.stop(3).await;
        cluster.start(2).await;
        assert_eq!(cluster.node(2).ban("after").await, Ok(Answer::Done));
        cluster.start(3).await;
        cluster.all_have(&["before", "alone", "after"]).await;
        cluster.stop_all().await;
    });
}

#[test]
fn one_of_three_agrees_on_nothing_and_all_go_on_from_their_disks() {
    run(async {
        let mut cluster = Cluster::new().await;
        cluster
            .node(1)
            .ban("before")
            .await
            .expect("it is agreed on");
        cluster.stop(2).await;
        cluster.stop(3).await;
        let short = Duration::from_secs(1);
        let alone = &cluster.node(1).raft;
        assert_eq!(
            alone.confirmed_index(short).await,
            Err(RaftFailure::NoLeader)
        );
        let entry = ban("alone");
        assert_eq!(
            alone.propose(&entry, short).await,
            Err(RaftFailure::NoLeader)
        );
        cluster.stop(1).await;
        for number in 1..=3 {
            cluster.start(number).await;
        }
        cluster.node(3).ban("after").await.expect("it is agreed on");
        // the entry that was proposed without a quorum may be committed later, or never
        for node in cluster.running() {
            until("what was agreed on", || {
                let bans = node.bans();
                bans.first().is_some_and(|ban| ban == "before")
                    && bans.last().is_some_and(|ban| ban == "after")
            })
            .await;
        }
        cluster.stop_all().await;
    });
}

#[test]
fn a_new_leader_confirms_no_index_below_an_entry_of_its_own_term() {
    run(async {
        let mut cluster = Cluster::new().await;
        let (former, last) = cluster.leader().await;
        cluster.stop(former).await;
        let raft = &cluster.node(former % 3 + 1).raft;
        let (begun, mut tries) = (Instant::now(), tokio::time::interval(PERIOD / 20));
        let confirmed = loop {
            if let Ok(index) = raft.confirmed_index(LIMIT).await {
                break index;
            }
            assert!(begun.elapsed() < LIMIT, "nobody leads");
            tries.tick().await;
        };
        assert!(confirmed > last);
        cluster.stop_all().await;
    });
}

#[test]
fn a_leader_that_has_removed_itself_is_followed_by_another() {
    run(async {
        let mut cluster = Cluster::new().await;
        let (former, _) = cluster.leader().await;
        let others = [former % 3 + 1, (former + 1) % 3 + 1];
        let removed = cluster
            .node(former)
            .raft
            .set_voters(&others.map(id), false)
            .await;
        assert_eq!(removed, Ok(()));
        let raft = &cluster.node(others[0]).raft;
        until("another leader", || {
            raft.leader().is_some_and(|leader| leader != id(former))
        })
        .await;
        assert_eq!(cluster.node(others[0]).ban("after").await, Ok(Answer::Done));
        cluster.stop_all().await;
    });
}

#[test]
fn a_silent_leader_is_waited_for_only_until_another_one_leads() {
    run(async {
        let mut cluster = Cluster::new().await;
        let (former, _) = cluster.leader().await;
        let follower = cluster.node(former % 3 + 1);
        cluster.all_have(&["before"]).await;
        let socket = UdpSocket::bind("127.0.0.1:0").expect("a port");
        let address = socket.local_addr().expect("it is bound");
        let silent = Endpoint::new(socket, &cluster.identity).expect("an endpoint");
        let admitting = async {
            let caller = silent.accept().await.expect("it is dialled");
            let pending = caller.handshake().await.expect("the same secret");
            pending.admit(b"").await.expect("a link")
        };
        let (link, _unread) = tokio::join!(follower.endpoint.dial(address, b""), admitting);
        let link = link.expect("a link");
        follower
            .peers
            .set(id(former), link, ProtocolLevel::SUPPORTED);
        cluster.node(former).raft.stop().await;
        // this request's own limit is longer than the test's, so only the change of leader can end it
        let asking = tokio::time::timeout(LIMIT, follower.raft.confirmed_index(2 * LIMIT));
        let (asked, agreed) = tokio::join!(asking, follower.ban("after"));
        assert!(asked.is_ok(), "it still waits for the former leader");
        assert_eq!(agreed, Ok(Answer::Done));
        cluster.stop_all().await;
    });
}

#[test]
fn a_peer_of_the_previous_release_is_not_asked_for_a_pre_vote() {
    run(async {
        let mut cluster = Cluster::new().await;
        let (leader, _) = cluster.leader().await;
        let (number, older) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        cluster.all_have(&["before"]).await;
        let peers = cluster.node(number).peers.clone();
        until("a link", || peers.link(id(older)).is_some()).await;
        let link = peers.link(id(older)).expect("it is up");
        peers.set(id(older), link, ProtocolLevel::MINIMUM);
        let term = cluster.node(number).raft.metrics().term;
        // neither grants a pre-vote now
        cluster.node(older).raft.stop().await;
        cluster.stop(leader).await;
        let raft = &cluster.node(number).raft;
        until("an election", || raft.metrics().term > term).await;
        cluster.stop_all().await;
    });
}

#[test]
fn a_follower_that_is_cut_off_keeps_its_term_and_forgets_its_leader() {
    run(async {
        let mut cluster = Cluster::new().await;
        let (leader, _) = cluster.leader().await;
        let follower = cluster.node(leader % 3 + 1);
        cluster.all_have(&["before"]).await;
        let others = cluster.running().filter(|node| node.id != follower.id);
        let mut links = Vec::new();
        for (from, to) in others.flat_map(|other| [(follower, other), (other, follower)]) {
            until("a link", || from.peers.link(to.id).is_some()).await;
            links.push((from, to.id, from.peers.link(to.id).expect("it is up")));
        }
        links
            .iter()
            .for_each(|(from, to, _)| from.peers.remove(*to));
        let term = follower.raft.metrics().term;
        until("no leader", || follower.raft.leader().is_none()).await;
        assert_eq!(cluster.node(leader).ban("without").await, Ok(Answer::Done));
        assert_eq!(follower.raft.metrics().term, term);
        for (from, to, link) in links {
            from.peers.set(to, link, ProtocolLevel::SUPPORTED);
        }
        cluster.all_have(&["before", "without"]).await;
        cluster.stop_all().await;
    });
}

#[test]
fn entries_that_take_longer_than_a_heartbeat_may_are_agreed_on() {
    run(async {
        let mut cluster = Cluster::new().await;
        for node in cluster.running() {
            node.large().delay = 2 * RaftTiming::default().timeout();
        }
        let large = "x".repeat(LARGE_BYTES);
        assert_eq!(cluster.node(1).ban(&large).await, Ok(Answer::Done));
        cluster.all_have(&[&large]).await;
        cluster.stop_all().await;
    });
}

#[test]
fn a_proposal_that_waits_at_the_leader_is_not_sent_again() {
    run(async {
        let mut cluster = Cluster::new().await;
        let (number, _) = cluster.leader().await;
        let (leader, follower) = (cluster.node(number), cluster.node(number % 3 + 1));
        let term = leader.raft.metrics().term;
        leader.large().delay = Duration::from_secs(3);
        let agreed = follower.ban(&"x".repeat(LARGE_BYTES)).await;
        assert_eq!(agreed, Ok(Answer::Done));
        // a busy machine may cause an election, after which the entry is sent again
        let elections = leader.raft.metrics().term - term;
        let copies = leader.large().count;
        assert!(copies == 1 || elections > 0, "{copies} copies");
        cluster.stop_all().await;
    });
}

#[test]
fn a_proposal_waits_at_a_leader_without_a_quorum_until_it_has_one() {
    run(async {
        let mut cluster = Cluster::new().await;
        let (number, _) = cluster.leader().await;
        let (learner, voter) = (number % 3 + 1, (number + 1) % 3 + 1);
        let voters = [id(number), id(voter)];
        let demoted = cluster.node(number).raft.set_voters(&voters, true).await;
        assert_eq!(demoted, Ok(()));
        cluster.stop(voter).await;
        let second = Duration::from_secs(1);
        let unanswered = cluster
            .node(number)
            .raft
            .propose(&ban("before"), second)
            .await;
        assert_eq!(unanswered, Err(RaftFailure::NoLeader));
        let (raft, large) = (
            cluster.node(learner).raft.clone(),
            ban(&"x".repeat(LARGE_BYTES)),
        );
        let mut proposal = std::pin::pin!(raft.propose(&large, LIMIT));
        assert!(tokio::time::timeout(second, &mut proposal).await.is_err());
        assert_eq!(cluster.node(number).large().count, 1);
        cluster.start(voter).await;
        assert_eq!(proposal.await.map(|agreed| agreed.answer), Ok(Answer::Done));
        cluster.stop_all().await;
    });
}

#[test]
fn few_large_entries_are_compacted_and_a_node_that_missed_them_catches_up() {
    run(async {
        let mut cluster = Cluster::new().await;
        cluster.stop(3).await;
        let large = "x".repeat(60_000);
        for _ in 0..150 {
            assert_eq!(cluster.node(1).ban(&large).await, Ok(Answer::Done));
        }
        for node in cluster.running() {
            until("a snapshot", || node.raft.metrics().snapshot > 0).await;
        }
        cluster.start(3).await;
        cluster.all_have(&[&large]).await;
        cluster.stop_all().await;
    });
}

#[test]
fn entries_that_only_a_newer_disk_image_has_are_replaced() {
    run(async {
        let mut cluster = Cluster::new().await;
        let forgotten = async |cluster: &Cluster| {
            assert_eq!(cluster.node(3).ban("forgotten").await, Ok(Answer::Done));
            cluster.all_have(&["forgotten"]).await;
        };
        cluster.restore_two(forgotten).await;
        for number in 1..=2 {
            cluster.start(number).await;
        }
        // with a plain counter, this entry could have the id of the forgotten one
        assert_eq!(cluster.node(1).ban("after").await, Ok(Answer::Done));
        cluster.start(3).await;
        cluster.all_have(&["after"]).await;
        cluster.stop_all().await;
    });
}

#[test]
fn a_node_whose_snapshot_the_others_have_forgotten_ends_as_damaged() {
    // at its return, the others' log is shorter than its own, or longer
    for entries in [1, 200] {
        run(async {
            let mut cluster = Cluster::new().await;
            let large = "x".repeat(60_000);
            let forgotten = async |cluster: &Cluster| {
                for _ in 0..150 {
                    assert_eq!(cluster.node(3).ban(&large).await, Ok(Answer::Done));
                }
                until("a snapshot", || cluster.node(3).raft.metrics().snapshot > 0).await;
            };
            cluster.restore_two(forgotten).await;
            for number in 1..=2 {
                cluster.start(number).await;
            }
            for _ in 0..entries {
                assert_eq!(cluster.node(1).ban("after").await, Ok(Answer::Done));
            }
            cluster.start(3).await;
            let ended = tokio::time::timeout(LIMIT, cluster.node(3).raft.cause_of_end());
            ended.await.expect("it does not follow");
            let is_damaged = |it: &Directory| DamageFlag::of(it.path()).reason().is_some();
            assert_eq!(
                cluster.directories.each_ref().map(is_damaged),
                [false, false, true]
            );
            cluster.stop(3).await;
            assert_eq!(cluster.node(2).ban("last").await, Ok(Answer::Done));
            cluster.all_have(&["after", "last"]).await;
            cluster.stop_all().await;
        });
    }
}
