// SPDX-License-Identifier: Apache-2.0
//! Dials each peer, keeps its link up, and runs the streams and comparisons that the link carries.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::locks::lock;
use corqtt_port::outbox::LAG_MIN;
use corqtt_quic::{CumulativeAck, Link, LinkError, SILENCE_MAX};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, timeout, timeout_at};

use super::comparison;
use super::dialler::Dialler;
use super::hello::{Hello, level_of};
use super::relay::{self, Hold};
use super::requests::IS_RUNNING;
use super::shared::Shared;
use crate::carrier::Carrier;
use crate::entry::NodeId;
use crate::raft::AskError;
use crate::tick::{TICK, next_tick};

/// The first pause before an unreachable peer is dialled again. The pause doubles up to `REDIAL_MAX`.
const REDIAL: Duration = Duration::from_millis(50);
const REDIAL_MAX: Duration = Duration::from_secs(1);
/// If a dial has been pending this long and the peer dials this node, the dial is restarted: the peer is up now, and QUIC's
/// next retransmission may be seconds away.
const DIAL_RESTART_AFTER: Duration = Duration::from_millis(500);
/// The first pause between two comparisons of retained messages. Once the peer is in sync, or after `COMPARED_SOON` of them,
/// the pause doubles up to `COMPARE_PERIOD`.
const COMPARE_SOON: Duration = Duration::from_millis(250);
const COMPARED_SOON: u32 = 20;
const COMPARE_PERIOD: Duration = Duration::from_secs(30);
/// How often the pause between two comparisons looks for a missed retained message.
const MISSED_PERIOD: Duration = TICK.saturating_mul(2);
/// A distant peer's stream lags only after this many `raft-timeout`s, since its commit and its ack take several round trips.
const TIMEOUTS_TO_LAG: u32 = 4;

/// The links that this node dials.
pub(crate) struct Dialling {
    dialler: Dialler,
    tasks: JoinSet<()>,
    dialled: BTreeMap<NodeId, Dialled>,
}

struct Dialled {
    address: SocketAddr,
    task: AbortHandle,
    /// Notified when the peer dials this node.
    called: Arc<Notify>,
}

impl Dialling {
    pub(crate) fn new(dialler: Dialler) -> Self {
        Self {
            dialler,
            tasks: JoinSet::new(),
            dialled: BTreeMap::new(),
        }
    }

    /// Keeps a link to `peer` at `address`, until the peer gets another address or is forgotten.
    pub(crate) fn dial(&mut self, peer: NodeId, address: SocketAddr) {
        let known = self.dialled.get(&peer);
        if known.is_some_and(|known| known.address == address) {
            return;
        }
        self.forget(peer);
        let called = Arc::<Notify>::default();
        let task = keep_linked(self.dialler.clone(), peer, address, called.clone());
        let dialled = Dialled {
            address,
            task: self.tasks.spawn(task),
            called,
        };
        self.dialled.insert(peer, dialled);
        while self.tasks.try_join_next().is_some() {}
    }

    /// Handles an incoming link from `peer`: dials the peer back without waiting for the next retry.
    pub(crate) fn handle_incoming_link(&mut self, peer: NodeId, address: SocketAddr) {
        self.dial(peer, address);
        if let Some(dialled) = self.dialled.get(&peer) {
            dialled.called.notify_waiters();
        }
    }

    /// Stops dialling the peers for which `is_dialled` is false.
    pub(crate) fn retain(&mut self, is_dialled: impl Fn(NodeId) -> bool) {
        let all = self.dialled.keys().copied();
        let others: Vec<NodeId> = all.filter(|peer| !is_dialled(*peer)).collect();
        for peer in others {
            self.forget(peer);
        }
    }

    /// Stops dialling a peer, and closes its link.
    pub(crate) fn forget(&mut self, peer: NodeId) {
        if let Some(dialled) = self.dialled.remove(&peer) {
            dialled.task.abort();
            let peers = &self.dialler.shared.peers;
            if let Some(link) = peers.link(peer) {
                link.close("the peer is no longer dialled");
                peers.remove(peer);
            }
        }
    }
}

async fn keep_linked(dialler: Dialler, peer: NodeId, address: SocketAddr, called: Arc<Notify>) {
    let shared = &dialler.shared;
    let mut hold = Hold::default();
    let mut is_logged = false;
    let mut name = None;
    // the direct link that has just replaced a relayed one
    let mut replacement = None;
    loop {
        let redialling = redial(&dialler, peer, address, &called, |cause| {
            if !std::mem::replace(&mut is_logged, true) {
                log::warn!(node = name.as_deref(), address:% = address, cause:% = cause; "cannot reach peer, retrying");
            }
        });
        let (link, relay) = tokio::select! {
            biased;
            Some(link) = std::future::ready(replacement.take()) => (link, None),
            link = redialling => (link, None),
            found = relay::find_link(&dialler, peer, address) => found,
        };
        name = Hello::decode(link.answer()).map(|answer| answer.name);
        match relay.map(|relay| shared.name_of(relay)) {
            None => log::info!(node = name.as_deref(), address:% = address; "link to a peer is up"),
            Some(relay) => log::warn!(
                node = name.as_deref(), address:% = address, relay = relay.as_str();
                "link to a peer is relayed by another node; check the network to that peer, and its UDP peer-port"
            ),
        }
        let linked = Linked::new(&dialler, peer, &link, relay);
        let held = hold.next(Instant::now());
        let cause = tokio::select! {
            biased;
            cause = link.closed() => cause,
            never = exchange(&dialler, peer, &link) => match never {},
            () = await_silence(shared, peer, &link) => {
                link.close("the link has been silent for too long");
                link.closed().await
            }
            direct = relay::await_direct(&dialler, peer, address, held), if relay.is_some() => {
                link.close("a direct link replaces the relayed one");
                hold.handle_direct(held, Instant::now());
                replacement = Some(direct);
                continue;
            }
        };
        shared.peers.remove(peer);
        drop(linked);
        // after a peer has stopped on purpose, failed dials are not logged
        is_logged = cause.is_peer_stopping();
        if is_logged {
            shared.note_heard(peer);
            log::info!(node = name.as_deref(), address:% = address; "peer has stopped");
        } else {
            log::warn!(node = name.as_deref(), address:% = address, cause:% = cause; "link to a peer is down");
        }
        let _ = timeout(REDIAL, called.notified()).await;
    }
}

/// Dials `peer` directly until there is a link.
async fn redial(
    dialler: &Dialler,
    peer: NodeId,
    address: SocketAddr,
    called: &Notify,
    mut on_failure: impl FnMut(LinkError),
) -> Link {
    let mut pause = REDIAL;
    loop {
        let restart = async {
            tokio::time::sleep(DIAL_RESTART_AFTER).await;
            called.notified().await;
        };
        tokio::select! {
            dialled = dialler.dial(peer, address, None) => match dialled {
                Ok(link) => return link,
                Err(cause) => on_failure(cause),
            },
            () = restart => continue,
        }
        let _ = timeout(pause, called.notified()).await;
        pause = (pause * 2).min(REDIAL_MAX);
    }
}

/// Runs the streams and comparisons of a link whenever both nodes may use their stores.
async fn exchange(dialler: &Dialler, peer: NodeId, link: &Link) -> std::convert::Infallible {
    loop {
        dialler.shared.await_stream_gate(peer, true).await;
        // dropping this set at the end of the link aborts the stream tasks
        let mut carrying = spawn_streams(&dialler.carrier, dialler.shared.me, peer, link);
        tokio::select! {
            biased;
            never = compare(dialler, peer) => match never {},
            never = watch(dialler, peer, link) => match never {},
            () = dialler.shared.await_stream_gate(peer, false) => {}
        }
        carrying.shutdown().await;
        dialler.carrier.lost(peer);
    }
}

/// Watches the streams of a link. While one waits, the peer is pinged at each tick, because a peer that holds its acks back for a
/// commit is otherwise as quiet as a dead one.
async fn watch(dialler: &Dialler, peer: NodeId, link: &Link) -> std::convert::Infallible {
    let shared = &dialler.shared;
    let limit = shared.raft.timing.timeout();
    let mut is_silent = false;
    loop {
        let patience = match is_silent {
            true => Duration::ZERO,
            false => LAG_MIN.max(TIMEOUTS_TO_LAG * limit),
        };
        is_silent = false;
        if dialler.carrier.watch(peer, Instant::now(), patience) {
            let received = link.metrics().received_bytes;
            let answer: Result<bool, _> = shared.peers.ask(peer, IS_RUNNING, &(), limit).await;
            if matches!(answer, Err(AskError::Silent(_))) {
                // a busy peer may be late with its answer, but it sends something
                is_silent = link.metrics().received_bytes == received;
                continue;
            }
        }
        next_tick(TICK).await;
    }
}

fn spawn_streams(carrier: &Arc<dyn Carrier>, me: NodeId, peer: NodeId, link: &Link) -> JoinSet<()> {
    let mut carrying = JoinSet::new();
    for (number, (stream, header)) in carrier.streams(me, peer).into_iter().enumerate() {
        let (carrier, link) = (carrier.clone(), link.clone());
        carrying.spawn(async move {
            let on_ack = |ack: &CumulativeAck| carrier.marked(peer, number, ack);
            let cause = link.carry(&stream, &header, on_ack).await;
            log::debug!(cause:% = cause; "a stream to a peer waits for the next link");
            // only a new link restarts the stream, so close this one; closing a closed link would hide the original cause
            if !matches!(cause, LinkError::Connection(_)) {
                link.close("a stream of the link has ended");
            }
        });
    }
    carrying
}

/// Reports the end of a link on drop, and so also when the link's task is aborted.
struct Linked<'a>(&'a Dialler, NodeId);

impl<'a> Linked<'a> {
    /// Makes `link` the one that this node uses for `peer`.
    fn new(dialler: &'a Dialler, peer: NodeId, link: &Link, relay: Option<NodeId>) -> Self {
        dialler.shared.peers.set(peer, link.clone(), level_of(link));
        dialler.shared.totals.begun(peer, link.clone());
        dialler.shared.broken_links.set_relay(peer, relay);
        Self(dialler, peer)
    }
}

impl Drop for Linked<'_> {
    fn drop(&mut self) {
        self.0.shared.broken_links.set_relay(self.1, None);
        self.0.shared.totals.ended(self.1);
        self.0.carrier.lost(self.1);
    }
}

/// Returns when the link has received nothing for [`SILENCE_MAX`]. QUIC's own idle timeout is at least three round trips.
/// After a network outage or a paused process its estimate of the round trip is seconds long, so QUIC would be slow to
/// notice a killed peer.
async fn await_silence(shared: &Shared, peer: NodeId, link: &Link) {
    let (mut received, mut heard_at) = (0, Instant::now());
    loop {
        let (bytes, now) = (link.metrics().received_bytes, Instant::now());
        if bytes != received {
            (received, heard_at) = (bytes, now);
            lock(&shared.heard).insert(peer, now);
        } else if now.saturating_duration_since(heard_at) >= SILENCE_MAX {
            return;
        }
        next_tick(TICK).await;
    }
}

/// Repeatedly compares retained messages with a peer, to find what the peer lacks. The first comparisons come quickly, because a
/// message published while the link comes up may be missed, and a starting node waits for the result.
async fn compare(dialler: &Dialler, peer: NodeId) -> std::convert::Infallible {
    let shared = &dialler.shared;
    // the wait cannot fail: the channel's sender outlives this task
    let _ = shared.may_repair.subscribe().wait_for(|may| *may).await;
    let mut pause = COMPARE_SOON;
    // the quick comparisons are limited, because a peer with lower limits for retained messages never gets in sync
    let mut soon = COMPARED_SOON;
    loop {
        match comparison::differing(&shared.peers, peer, &*dialler.carrier).await {
            Ok((at, answer)) => {
                let members = shared.others();
                if dialler.carrier.compared(peer, at, &answer, &members) {
                    soon = 0;
                }
            }
            Err(error) => {
                log::debug!(error:% = error; "cannot compare retained messages with a peer")
            }
        }
        let due_at = Instant::now() + pause;
        if soon == 0 {
            pause = (pause * 2).min(COMPARE_PERIOD);
        }
        soon = soon.saturating_sub(1);
        while timeout_at(due_at, next_tick(MISSED_PERIOD)).await.is_ok() {
            if dialler.carrier.has_missed(peer) {
                pause = COMPARE_SOON;
                break;
            }
        }
    }
}
