// SPDX-License-Identifier: Apache-2.0
//! Dials each peer, keeps its link up, and runs the streams and comparisons that the link carries.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use corqtt_quic::{Endpoint, Link, LinkError, Mark, SILENCE_MAX};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout};

use super::hello::{Greeting, Hello};
use super::metrics::Tally;
use super::requests::{COMPARE, JOIN_MAX};
use crate::carrier::Carrier;
use crate::entry::NodeId;
use crate::level::ProtocolLevel;
use crate::machine::Machine;
use crate::raft::{Peers, RaftNode};
use crate::threads::lock;

/// A peer that cannot be reached is dialled again after so long, and later after twice as long.
const REDIAL: Duration = Duration::from_millis(50);
const REDIAL_MAX: Duration = Duration::from_secs(1);
/// A peer that is dialled in vain for so long, and dials itself, is dialled anew: it is there now, and QUIC's next try may be
/// seconds away.
const VAIN: Duration = Duration::from_millis(500);
/// What two nodes retain is compared so soon again, until it is the same or this often, and then less and less often.
const COMPARE_SOON: Duration = Duration::from_millis(250);
const COMPARED_SOON: u32 = 20;
const COMPARE_PERIOD: Duration = Duration::from_secs(30);
const WATCH_PERIOD: Duration = Duration::from_millis(500);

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
    /// Retained messages are compared only once this is true.
    pub(super) may_repair: watch::Receiver<bool>,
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
    let mut name = None;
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
                name = Hello::decode(link.answer()).map(|answer| answer.name);
                log::info!(node = name.as_deref(), address:% = address; "link to a peer is up");
                pause = REDIAL;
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
                // that a peer which has stopped cannot be reached is no news
                is_told = cause.is_peer_stopping();
                if is_told {
                    log::info!(node = name.as_deref(), address:% = address; "peer has stopped");
                } else {
                    log::warn!(node = name.as_deref(), address:% = address, cause:% = cause; "link to a peer is down");
                }
            }
            Err(cause) if !is_told => {
                is_told = true;
                log::warn!(node = name.as_deref(), address:% = address, cause:% = cause; "cannot reach peer, retrying");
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
            // nobody carries it over this one again; closing a closed link would hide why it was closed
            if !matches!(cause, LinkError::Connection(_)) {
                link.close("one of its streams has ended");
            }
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
    // the sender lives as long as this node's tasks
    let _ = dialler.may_repair.clone().wait_for(|may| *may).await;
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
