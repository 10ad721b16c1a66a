// SPDX-License-Identifier: Apache-2.0
//! This node's links: dials whoever gossip shows, and hears who dials.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use compact_str::CompactString;
use corqtt_quic::{
    Arrival, Arrivals, Caller, Endpoint, Knock, Link, LinkError, Mark, Opening, SILENCE_MAX, Stream,
};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};

use super::Shared;
use super::numbers::{Statistics, StreamNumbers, Tally};
use super::strangers::{Door, Strangers};
use crate::entry::{Entry, NodeId};
use crate::level::ProtocolLevel;
use crate::machine::Machine;
use crate::raft::{Agreed, AskError, Peers, RaftFailure, RaftNode, network};
use crate::threads::lock;

/// A peer that cannot be reached is dialled again after so long, and later after twice as long.
const REDIAL: Duration = Duration::from_millis(50);
const REDIAL_MAX: Duration = Duration::from_secs(1);
/// Questions of one peer that are answered at a time; the next one waits. Hand-overs in both directions and the streams
/// of all shards must leave room for raft's, which they wait for.
const QUESTIONS_MAX: usize = 768;
/// How long becoming a member may take, before it is tried again.
const JOIN_MAX: Duration = Duration::from_secs(5);
/// A peer that is dialled in vain for so long, and dials itself, is dialled anew: it is there now, and QUIC's next try may be
/// seconds away.
const VAIN: Duration = Duration::from_millis(500);
/// What two nodes retain is compared so soon again, until it is the same or this often, and then less and less often.
const COMPARE_SOON: Duration = Duration::from_millis(250);
const COMPARED_SOON: u32 = 20;
const COMPARE_PERIOD: Duration = Duration::from_secs(30);
const WATCH_PERIOD: Duration = Duration::from_millis(500);
/// The version of a hello: nodes that could not read each other's entries or streams do not link.
const VERSION: u8 = 2;
/// Both ends log it.
const TOO_OLD: &str = "a node of an older release than the cluster's protocol level allows; upgrade that node to the release of the others";

/// What both ends of a link say of themselves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) node: NodeId,
    pub(crate) name: CompactString,
    pub(crate) cluster: Option<NonZeroU64>,
    /// Where it is dialled.
    pub(crate) links: SocketAddr,
    /// The highest that it speaks. It follows the other fields, where nodes of the initial level ignore it and send nothing.
    #[serde(skip)]
    pub(crate) level: ProtocolLevel,
}

impl Hello {
    fn encode(&self) -> Vec<u8> {
        postcard::to_extend(&(self, self.level), vec![VERSION]).expect("a hello is a plain value")
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (hello, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[VERSION])?).ok()?;
        let level = rest.first().copied().map(ProtocolLevel).unwrap_or_default();
        Some(Self { level, ..hello })
    }

    /// Why one that says this is no peer of one that says `self`, in a cluster of that protocol level.
    fn refusal(&self, other: &Self, level: ProtocolLevel) -> Option<&'static str> {
        if self.node == other.node {
            return Some("this node itself");
        }
        match (self.cluster, other.cluster) {
            (Some(own), Some(its)) if own != its => Some("a node of another cluster"),
            _ if other.level < level => Some(TOO_OLD),
            _ => None,
        }
    }
}

/// What the links carry beside raft: the ordered streams of this node's shards, and those of its peers'.
pub trait Carrier: Send + Sync + 'static {
    /// A link from node `me`, this one, to a peer is up: the streams that it is to carry, each with its header as of now.
    fn streams(&self, me: NodeId, peer: NodeId) -> Vec<(Arc<Stream>, Vec<u8>)>;

    /// A peer has marked entries of one of them, by its place in what [`Self::streams`] gave for that peer. Must not wait.
    fn marked(&self, peer: NodeId, stream: usize, mark: &Mark);

    /// The link to a peer is gone.
    fn lost(&self, peer: NodeId);

    /// Only these peers are members, or may become some.
    fn retain(&self, is_there: &dyn Fn(NodeId) -> bool);

    /// It is there; told every half second.
    fn watch(&self, peer: NodeId, now: Instant);

    /// Whether it did not get something that is retained, though it is there, since this was asked last.
    fn has_missed(&self, peer: NodeId) -> bool;

    /// The last entry of each stream to a peer.
    fn sent(&self, peer: NodeId) -> Vec<u64>;

    /// What is counted of the streams to a peer; from any thread.
    fn numbers(&self, peer: NodeId) -> StreamNumbers;

    /// Over when all entries of a peer's streams are kept here, up to what [`Self::sent`] said there.
    fn received(&self, peer: NodeId, sent: Vec<u64>) -> Pin<Box<dyn Future<Output = ()> + Send>>;

    /// Sums over what this node retains, for [`Self::compare`] of a peer; and the newest stamp before.
    fn sums(&self) -> (u64, Vec<u8>);

    /// Where this node retains something else than who sent those sums; `None`: they cannot be read.
    fn compare(&self, sums: &[u8]) -> Option<Vec<u8>>;

    /// What a peer said to the sums of this node, which were taken when the newest stamp was `at`. `members` are the others
    /// of the cluster. Whether it has been found to retain the same.
    fn compared(&self, peer: NodeId, at: u64, answer: &[u8], members: &[NodeId]) -> bool;

    /// A peer begins to send a stream; over when its link is.
    fn receive(&self, peer: NodeId, opening: Opening) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// What this node says of itself at the beginning of each link.
#[derive(Clone, Debug)]
pub(crate) struct Greeting(Arc<Mutex<Hello>>);

impl Greeting {
    pub(crate) fn new(hello: Hello) -> Self {
        Self(Arc::new(Mutex::new(hello)))
    }

    pub(crate) fn hello(&self) -> Hello {
        lock(&self.0).clone()
    }

    pub(crate) fn set_cluster(&self, cluster: NonZeroU64) {
        lock(&self.0).cluster = Some(cluster);
    }
}

/// A peer that dials this node, and where it can be dialled itself.
pub(crate) type Called = (NodeId, SocketAddr);

/// Hears who dials, until the endpoint is closed. Dropping it ends their links.
pub(crate) async fn accept(
    endpoint: Arc<Endpoint>,
    greeting: Greeting,
    answers: Answering,
    called: mpsc::Sender<Called>,
) {
    let mut links = JoinSet::new();
    while let Some(caller) = endpoint.accept().await {
        while links.try_join_next().is_some() {}
        let (greeting, answers) = (greeting.clone(), answers.clone());
        links.spawn(serve(caller, greeting, answers, called.clone()));
    }
}

async fn serve(
    caller: Caller,
    greeting: Greeting,
    answers: Answering,
    called: mpsc::Sender<Called>,
) {
    let from = caller.remote();
    let knock = match caller.knock().await {
        Ok(knock) => knock,
        Err(error) => {
            if answers
                .strangers
                .are_news(from, Door::Links, Instant::now())
            {
                log::warn!(address:% = from, error:% = error; "a link was refused: the caller does not prove that it knows the cluster's secret");
            }
            return;
        }
    };
    let level = answers.raft.look(Machine::protocol_level);
    let Some((hello, arrivals)) = admit(knock, &greeting, level, &answers.strangers).await else {
        return;
    };
    // nobody listens when this node goes
    let _ = called.send((hello.node, hello.links)).await;
    answer(&hello, &arrivals, answers).await;
}

async fn admit(
    knock: Knock,
    greeting: &Greeting,
    level: ProtocolLevel,
    strangers: &Strangers,
) -> Option<(Hello, Arrivals)> {
    let (own, from) = (greeting.hello(), knock.remote());
    let are_news = || strangers.are_news(from, Door::Links, Instant::now());
    let Some(hello) = Hello::decode(knock.hello()) else {
        if are_news() {
            log::warn!(address:% = from; "a link was refused: the peer greets in a version that is not known here");
        }
        knock.refuse("a hello of another version");
        return None;
    };
    if let Some(refusal) = own.refusal(&hello, level) {
        if are_news() {
            log::warn!(address:% = from, node = hello.name.as_str(), cause = refusal; "a link was refused");
        }
        knock.refuse(refusal);
        return None;
    }
    let arrivals = knock.admit(&own.encode()).await.ok()?;
    Some((hello, arrivals))
}

async fn answer(hello: &Hello, arrivals: &Arrivals, answers: Answering) {
    let peer = hello.node;
    let mut answering = JoinSet::new();
    while let Ok(begun) = arrivals.next().await {
        // it linked before the level was raised, and must not become a member now
        if hello.level < answers.raft.look(Machine::protocol_level) {
            return arrivals.close(TOO_OLD);
        }
        while answering.try_join_next().is_some() {}
        if answering.len() >= QUESTIONS_MAX {
            answering.join_next().await;
        }
        let answers = answers.clone();
        answering.spawn(async move {
            match begun.read().await {
                Ok(Arrival::Request(request)) => {
                    if let Some(answer) = answers.answer(peer, request.body()).await {
                        // the peer may be gone
                        let _ = request.answer(&answer).await;
                    }
                }
                Ok(Arrival::Stream(opening)) => answers.carrier.receive(peer, opening).await,
                Err(_) => {}
            }
        });
    }
}

/// What a link needs that this node dials.
#[derive(Clone)]
pub(crate) struct Dialler {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) greeting: Greeting,
    pub(crate) peers: Arc<Peers>,
    pub(crate) heard: Heard,
    pub(super) tally: Tally,
    pub(crate) raft: RaftNode,
    pub(crate) carrier: Arc<dyn Carrier>,
}

/// The links that this node dials.
pub(crate) struct Dialling {
    dialler: Dialler,
    tasks: JoinSet<()>,
    dialled: BTreeMap<NodeId, Dialled>,
}

struct Dialled {
    address: SocketAddr,
    task: AbortHandle,
    /// The peer has dialled this node.
    called: Arc<Notify>,
}

/// When each peer was there last.
#[derive(Clone, Debug, Default)]
pub(crate) struct Heard(Arc<Mutex<BTreeMap<NodeId, Instant>>>);

impl Heard {
    pub(crate) fn set(&self, peer: NodeId, at: Instant) {
        lock(&self.0).insert(peer, at);
    }

    pub(crate) fn at(&self, peer: NodeId) -> Option<Instant> {
        lock(&self.0).get(&peer).copied()
    }
}

impl Dialling {
    pub(crate) fn new(dialler: Dialler) -> Self {
        Self {
            dialler,
            tasks: JoinSet::new(),
            dialled: BTreeMap::new(),
        }
    }

    /// A peer is there: it is dialled until it is told to be elsewhere, or no more.
    pub(crate) fn dial(&mut self, peer: NodeId, address: SocketAddr) {
        let known = self.dialled.get(&peer);
        if known.is_some_and(|known| known.address == address) {
            return;
        }
        self.forget(peer);
        let called = Arc::<Notify>::default();
        let task = keep(self.dialler.clone(), peer, address, called.clone());
        let dialled = Dialled {
            address,
            task: self.tasks.spawn(task),
            called,
        };
        self.dialled.insert(peer, dialled);
        while self.tasks.try_join_next().is_some() {}
    }

    /// A peer has dialled this node.
    pub(crate) fn called(&mut self, peer: NodeId, address: SocketAddr) {
        self.dial(peer, address);
        if let Some(dialled) = self.dialled.get(&peer) {
            dialled.called.notify_waiters();
        }
    }

    /// Only these peers are dialled on.
    pub(crate) fn retain(&mut self, is_dialled: impl Fn(NodeId) -> bool) {
        let all = self.dialled.keys().copied();
        let others: Vec<NodeId> = all.filter(|peer| !is_dialled(*peer)).collect();
        for peer in others {
            self.forget(peer);
        }
    }

    /// A peer is not dialled any more, and its link ends.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        if let Some(dialled) = self.dialled.remove(&peer) {
            dialled.task.abort();
            let peers = &self.dialler.peers;
            if let Some(link) = peers.link(peer) {
                link.close("it is not dialled any more");
                peers.remove(peer);
            }
        }
    }
}

async fn keep(dialler: Dialler, peer: NodeId, address: SocketAddr, called: Arc<Notify>) {
    let mut pause = REDIAL;
    let mut is_told = false;
    loop {
        let hello = dialler.greeting.hello();
        let level = dialler.raft.look(Machine::protocol_level);
        let in_vain = async {
            tokio::time::sleep(VAIN).await;
            called.notified().await;
        };
        let dialled = tokio::select! {
            dialled = dial(&dialler.endpoint, &hello, level, peer, address) => dialled,
            () = in_vain => continue,
        };
        match dialled {
            Ok(link) => {
                log::info!(address:% = address; "link to a peer is up");
                (pause, is_told) = (REDIAL, false);
                dialler.peers.set(peer, link.clone());
                // its streams end with it
                let _carrying = carry(&dialler.carrier, hello.node, peer, &link);
                dialler.tally.begun(peer, link.clone());
                let _linked = Linked(&dialler, peer);
                let cause = tokio::select! {
                    cause = link.closed() => cause,
                    never = tell_heard(&dialler.heard, peer) => match never {},
                    never = compare(&dialler, hello.node, peer) => match never {},
                    () = watch(&dialler.carrier, peer, &link) => {
                        link.close("nothing is heard on it");
                        link.closed().await
                    }
                };
                dialler.peers.remove(peer);
                dialler.heard.set(peer, Instant::now());
                log::warn!(address:% = address, cause:% = cause; "link to a peer is down");
            }
            Err(cause) if !is_told => {
                is_told = true;
                log::warn!(address:% = address, cause:% = cause; "a peer cannot be reached, and is tried on");
            }
            Err(_) => {}
        }
        let _ = timeout(pause, called.notified()).await;
        pause = (pause * 2).min(REDIAL_MAX);
    }
}

fn carry(carrier: &Arc<dyn Carrier>, me: NodeId, peer: NodeId, link: &Link) -> JoinSet<()> {
    let mut carrying = JoinSet::new();
    for (number, (stream, header)) in carrier.streams(me, peer).into_iter().enumerate() {
        let (carrier, link) = (carrier.clone(), link.clone());
        carrying.spawn(async move {
            let on_mark = |mark: &Mark| carrier.marked(peer, number, mark);
            let cause = link.carry(&stream, &header, on_mark).await;
            log::debug!(cause:% = cause; "a stream to a peer waits for the next link");
            // nobody carries it over this one again
            link.close("one of its streams has ended");
        });
    }
    carrying
}

/// Tells that a link is gone, also when whoever kept it is.
struct Linked<'a>(&'a Dialler, NodeId);

impl Drop for Linked<'_> {
    fn drop(&mut self) {
        self.0.tally.ended(self.1);
        self.0.carrier.lost(self.1);
    }
}

/// Over when nothing was heard for too long. QUIC by itself gives a link three times as long as a packet may take, there and
/// back: once a way was cut for seconds, or a process stood still, it takes that for the usual time, and a peer that is killed
/// then would be missed for many seconds.
async fn watch(carrier: &Arc<dyn Carrier>, peer: NodeId, link: &Link) {
    let (mut received, mut heard_at) = (0, Instant::now());
    loop {
        tokio::time::sleep(WATCH_PERIOD).await;
        let (bytes, now) = (link.numbers().received_bytes, Instant::now());
        if bytes != received {
            (received, heard_at) = (bytes, now);
        } else if now.saturating_duration_since(heard_at) >= SILENCE_MAX {
            return;
        }
        carrier.watch(peer, now);
    }
}

/// Finds what a peer lacks of what is retained here: often at first, since what is published while the link begins may be in
/// neither place, and one that starts waits for it; and then now and again.
async fn compare(dialler: &Dialler, me: NodeId, peer: NodeId) -> std::convert::Infallible {
    let mut pause = COMPARE_SOON;
    // one that takes less than there is never retains the same
    let mut soon = COMPARED_SOON;
    loop {
        let (at, sums) = dialler.carrier.sums();
        let answer = dialler.peers.ask::<Vec<u8>>(peer, COMPARE, &sums, JOIN_MAX);
        match answer.await {
            Ok(answer) => {
                let members = dialler.raft.look(|tables| {
                    let others = tables.nodes().filter(|row| row.node != me);
                    others.map(|row| row.node).collect::<Vec<_>>()
                });
                if dialler.carrier.compared(peer, at, &answer, &members) {
                    soon = 0;
                }
            }
            Err(error) => log::debug!(error:% = error; "a peer did not compare what it retains"),
        }
        let mut left = pause;
        if soon == 0 {
            pause = (pause * 2).min(COMPARE_PERIOD);
        }
        soon = soon.saturating_sub(1);
        while !left.is_zero() {
            let step = left.min(WATCH_PERIOD);
            tokio::time::sleep(step).await;
            left -= step;
            if dialler.carrier.has_missed(peer) {
                pause = COMPARE_SOON;
                break;
            }
        }
    }
}

/// A link that is up is one that the peer is heard on.
async fn tell_heard(heard: &Heard, peer: NodeId) -> std::convert::Infallible {
    loop {
        heard.set(peer, Instant::now());
        tokio::time::sleep(REDIAL_MAX).await;
    }
}

/// A link to exactly that peer.
async fn dial(
    endpoint: &Endpoint,
    hello: &Hello,
    level: ProtocolLevel,
    peer: NodeId,
    address: SocketAddr,
) -> Result<Link, LinkError> {
    let link = endpoint.dial(address, &hello.encode()).await?;
    let refusal = match Hello::decode(link.answer()) {
        None => Some("it greets in a version that is not known here"),
        Some(answer) if answer.node != peer => Some("it is another node"),
        Some(answer) => hello.refusal(&answer, level),
    };
    match refusal {
        None => Ok(link),
        Some(cause) => {
            link.close(cause);
            Err(LinkError::Refused(cause.to_owned()))
        }
    }
}

/// The highest protocol level that a peer speaks; `None`: there is no link to it.
pub(super) fn level_of(peers: &Peers, peer: NodeId) -> Option<ProtocolLevel> {
    Some(Hello::decode(peers.link(peer)?.answer())?.level)
}

/// Asks to become a member; in raft's form, beside its own questions.
const JOIN: u8 = 16;
/// Asks to be answered once all shards have applied an index.
const APPLIED: u8 = 17;

/// Asks for a step of a hand-over.
pub(crate) const HAND_OVER: u8 = 21;
/// Asks whether who asks is a member, or raft still counts it as one.
const MEMBER: u8 = 18;
/// Asks where other messages are retained than those of the sums.
const COMPARE: u8 = 19;
/// Asks for a node's statistics.
const STATISTICS: u8 = 20;
/// Asks where clients reach a node, if it takes any.
pub(super) const REFERENCE: u8 = 32;
/// Orders a node to send its clients away, or to take some again.
pub(super) const DRAIN: u8 = 33;

/// Answers raft's questions, whoever wants to be a member, and whoever waits for this node's shards.
#[derive(Clone)]
pub(crate) struct Answering {
    pub(crate) raft: RaftNode,
    /// All shards have applied the entries up to this index.
    pub(crate) applied: watch::Receiver<u64>,
    /// Who asks is there.
    pub(crate) heard: Heard,
    pub(crate) carrier: Arc<dyn Carrier>,
    pub(super) statistics: Statistics,
    pub(super) shared: Arc<Shared>,
    pub(super) strangers: Strangers,
}

impl Answering {
    pub(crate) async fn answer(&self, from: NodeId, question: &[u8]) -> Option<Vec<u8>> {
        self.heard.set(from, Instant::now());
        let (kind, rest) = network::split(question).ok()?;
        match kind {
            JOIN => {
                let name: CompactString = network::read(rest).ok()?;
                let joined = Entry::Joined { node: from, name };
                let answer = self.raft.propose(&joined, JOIN_MAX).await;
                Some(network::written(&answer))
            }
            APPLIED => {
                let index: u64 = network::read(rest).ok()?;
                let mut applied = self.applied.clone();
                let reached = applied.wait_for(|applied| *applied >= index);
                // who asks does not wait longer
                let reached = timeout(JOIN_MAX, reached).await.ok()?.is_ok();
                // what it published before was matched without what that index says
                reached.then(|| network::written(&self.carrier.sent(from)))
            }
            MEMBER => {
                // as of now, by whoever leads
                let index = self.raft.confirmed_index(JOIN_MAX).await.ok()?;
                let mut applied = self.applied.clone();
                let reached = applied.wait_for(|applied| *applied >= index);
                timeout(JOIN_MAX, reached).await.ok()?.ok()?;
                let (voters, learners) = self.raft.members();
                let is_member = voters.contains(&from)
                    || learners.contains(&from)
                    || self.raft.look(|tables| tables.node(from).is_some());
                Some(network::written(&is_member))
            }
            HAND_OVER => {
                let hand_overs = self.shared.hand_overs.get()?.upgrade()?;
                let answer = hand_overs.answer(from, network::read(rest).ok()?).await;
                Some(network::written(&answer))
            }
            REFERENCE => Some(network::written(&self.shared.reference())),
            DRAIN => {
                let is_drained = network::read(rest).ok()?;
                Some(network::written(&self.shared.set_drained(is_drained).await))
            }
            COMPARE => {
                let sums: Vec<u8> = network::read(rest).ok()?;
                Some(network::written(&self.carrier.compare(&sums)?))
            }
            STATISTICS => Some(network::written(&self.statistics.ask().await?)),
            _ => self.raft.answer(question).await.ok().flatten(),
        }
    }
}

/// Waits until a member's shards have applied an index; what it had sent to this node by then. `None`: it does not say so.
pub(crate) async fn ask_applied(peers: &Peers, member: NodeId, index: u64) -> Option<Vec<u64>> {
    peers.ask(member, APPLIED, &index, JOIN_MAX).await.ok()
}

/// A peer's statistics, as its broker gives them.
pub(crate) async fn ask_statistics(
    peers: &Peers,
    peer: NodeId,
    limit: Duration,
) -> Result<Vec<u8>, AskError> {
    peers.ask(peer, STATISTICS, &(), limit).await
}

/// Whether a node is a member, by what another one says; `None`: that does not know.
pub(crate) async fn ask_membership(peers: &Peers, member: NodeId) -> Option<bool> {
    peers.ask(member, MEMBER, &(), JOIN_MAX).await.ok()
}

/// Asks a member to let this node be one too.
pub(crate) async fn ask_to_join(
    peers: &Peers,
    member: NodeId,
    name: &CompactString,
) -> Result<Agreed, RaftFailure> {
    let asked = peers.ask(member, JOIN, name, JOIN_MAX).await;
    asked.unwrap_or(Err(RaftFailure::NoLeader))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(node: u64, cluster: u64) -> Hello {
        Hello {
            node: NodeId::new(node).expect("not 0"),
            name: "node".into(),
            cluster: NonZeroU64::new(cluster),
            links: SocketAddr::from(([127, 0, 0, 1], 1)),
            level: ProtocolLevel::SUPPORTED,
        }
    }

    #[test]
    fn a_hello_of_another_cluster_is_refused() {
        let refusal = |cluster| hello(1, 7).refusal(&hello(2, cluster), ProtocolLevel::INITIAL);
        let expected = [None, None, Some("a node of another cluster")];
        assert_eq!([0, 7, 8].map(refusal), expected);
    }

    #[test]
    fn a_hello_without_a_level_is_welcome_until_the_cluster_is_raised() {
        let bytes = hello(2, 7).encode();
        assert_eq!(Hello::decode(&bytes), Some(hello(2, 7)));
        let old = Hello::decode(&bytes[..bytes.len() - 1]).expect("a hello");
        assert_eq!(old.level, ProtocolLevel::INITIAL);
        let refusal = |level| hello(1, 7).refusal(&old, level);
        assert_eq!(refusal(ProtocolLevel::INITIAL), None);
        assert_eq!(refusal(ProtocolLevel::BATCHES), Some(TOO_OLD));
    }
}
