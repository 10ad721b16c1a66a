// SPDX-License-Identifier: Apache-2.0
//! Accepts the links that peers dial, and answers the requests that arrive on them.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use compact_str::CompactString;
use corqtt_quic::{Arrival, Arrivals, Caller, Endpoint, PendingLink, Tunnel};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::admin::Body;
use super::comparison;
use super::hello::{Hello, TOO_OLD};
use super::relay;
use super::requests::{
    ADMIN, APPLIED, COMPARE, COMPARE_HASH, DRAIN, HAND_OVER, HUNG_DISK, IS_LEAVING, IS_RUNNING,
    JOIN, JOIN_MAX, MEMBER, REFERENCE, RELEASE, REPLACE, REPLICA, STATISTICS, WAITING,
};
use super::shared::Shared;
use super::strangers::Door;
use crate::carrier::Carrier;
use crate::entry::{Entry, NodeId};
use crate::machine::Machine;
use crate::raft::{network, wire};

/// How many requests and streams of one link are served concurrently; the next one waits. The limit is high because
/// hand-overs and the shards' streams may wait for Raft, and so must leave room for Raft's requests.
const QUESTIONS_MAX: usize = 768;

/// How many tunnels to this node may wait for the accepting task. Further ones wait for room.
const TUNNELS_MAX: usize = 16;

/// A peer that has dialled this node, and the address at which that peer accepts links.
pub(crate) type Called = (NodeId, SocketAddr);
/// Takes each tunnel that ends at this node, with the address of its relay.
type TunnelEnds = mpsc::Sender<(Tunnel, SocketAddr)>;

/// Accepts and serves incoming links until the endpoint is closed. Dropping the future ends those links.
pub(crate) async fn accept(
    endpoint: Arc<Endpoint>,
    answers: Answering,
    called: mpsc::Sender<Called>,
) {
    let mut links = JoinSet::new();
    let (ends, mut tunnels) = mpsc::channel(TUNNELS_MAX);
    loop {
        let (answers, called, ends) = (answers.clone(), called.clone(), ends.clone());
        tokio::select! {
            biased;
            Some((tunnel, relay)) = tunnels.recv() => {
                let endpoint = endpoint.clone();
                links.spawn(async move {
                    if let Some(caller) = endpoint.accept_through(tunnel, relay).await {
                        serve(caller, false, answers, called, ends).await;
                    }
                });
            }
            caller = endpoint.accept() => {
                let Some(caller) = caller else { return };
                links.spawn(serve(caller, true, answers, called, ends));
            }
        }
        while links.try_join_next().is_some() {}
    }
}

async fn serve(
    caller: Caller,
    is_direct: bool,
    answers: Answering,
    called: mpsc::Sender<Called>,
    ends: TunnelEnds,
) {
    let from = caller.remote();
    let pending = match caller.handshake().await {
        Ok(pending) => pending,
        Err(error) => {
            if !error.is_tls_refusal() {
                log::debug!(address:% = from, error:% = error; "a link's handshake broke off");
            } else if answers.should_log(from) {
                log::warn!(address:% = from, error:% = error; "a link was refused: the caller does not prove that it knows the cluster's secret");
            }
            return;
        }
    };
    let Some((hello, arrivals)) = admit(pending, &answers).await else {
        return;
    };
    let _incoming = is_direct.then(|| answers.shared.callers.add_link(&hello, from));
    // the receiver is gone when this node shuts down
    let _ = called.send((hello.node, hello.links)).await;
    answer(&hello, &arrivals, answers, ends).await;
}

async fn admit(pending: PendingLink, answers: &Answering) -> Option<(Hello, Arrivals)> {
    if answers.shared.handle_notice(pending.hello()) {
        pending.refuse("the notice has arrived");
        return None;
    }
    let level = answers.shared.raft.look(Machine::protocol_level);
    let (own, from) = (answers.shared.hello(), pending.remote());
    let Some(hello) = Hello::decode(pending.hello()) else {
        if answers.should_log(from) {
            log::warn!(address:% = from; "a link was refused: the peer's hello has an unknown version");
        }
        pending.refuse("a hello of another version");
        return None;
    };
    if let Some(refusal) = own.refusal(&hello, level) {
        if answers.should_log(from) {
            log::warn!(address:% = from, node = hello.name.as_str(), cause = refusal; "a link was refused");
        }
        pending.refuse(refusal);
        return None;
    }
    let arrivals = pending.admit(&own.encode()).await.ok()?;
    Some((hello, arrivals))
}

async fn answer(hello: &Hello, arrivals: &Arrivals, answers: Answering, ends: TunnelEnds) {
    let (peer, address) = (hello.node, hello.links);
    let mut answering = JoinSet::new();
    while let Ok(begun) = arrivals.next().await {
        // the peer linked before the protocol level was raised, and must not become a member now
        if hello.level < answers.shared.raft.look(Machine::protocol_level) {
            return arrivals.close(TOO_OLD);
        }
        while answering.try_join_next().is_some() {}
        if answering.len() >= QUESTIONS_MAX {
            answering.join_next().await;
        }
        let (answers, ends) = (answers.clone(), ends.clone());
        answering.spawn(async move {
            match begun.read().await {
                Ok(Arrival::Request(request)) => match relay::target_of(&request) {
                    None => {
                        if let Some(answer) = answers.answer(peer, request.body()).await {
                            // sending the answer fails if the link has ended meanwhile
                            let _ = request.answer(&answer).await;
                        }
                    }
                    Some(target) if target == answers.shared.me => {
                        if let Ok(tunnel) = request.accept_tunnel().await {
                            // the receiver is gone when this node shuts down
                            let _ = ends.send((tunnel, address)).await;
                        }
                    }
                    Some(target) => answers.shared.relay(request, target).await,
                },
                Ok(Arrival::Stream(opening)) => {
                    answers.shared.await_stream_gate(peer, true).await;
                    answers.carrier.receive(peer, opening).await;
                }
                Err(_) => {}
            }
        });
    }
}

/// Answers the requests of peers, and passes Raft's own on to Raft.
#[derive(Clone)]
pub(crate) struct Answering {
    pub(crate) carrier: Arc<dyn Carrier>,
    pub(super) shared: Arc<Shared>,
}

impl Answering {
    fn should_log(&self, stranger: SocketAddr) -> bool {
        let strangers = &self.shared.strangers;
        strangers.should_log(stranger, Door::Links, Instant::now())
    }

    pub(crate) async fn answer(&self, from: NodeId, question: &Bytes) -> Option<Vec<u8>> {
        let shared = &self.shared;
        shared.note_heard(from);
        let (kind, rest) = network::split(question).ok()?;
        match kind {
            network::CONFIRM => Some(wire::written(&shared.grant(from).await)),
            WAITING => {
                let holder = network::read(rest).ok()?;
                Some(wire::written(&shared.clients_waiting_for(holder)))
            }
            HUNG_DISK => Some(wire::written(&shared.handle_hung_disk(from))),
            JOIN => {
                let name: CompactString = network::read(rest).ok()?;
                let joined = Entry::Joined { node: from, name };
                let answer = shared.raft.propose(&joined, JOIN_MAX).await;
                Some(wire::written(&answer))
            }
            REPLACE => {
                let name: CompactString = network::read(rest).ok()?;
                Some(wire::written(&shared.remove_namesake(from, &name).await?))
            }
            APPLIED => {
                let index: u64 = network::read(rest).ok()?;
                // the peer itself waits no longer than this
                timeout(JOIN_MAX, shared.await_shards(index)).await.ok()?;
                // the messages sent so far may have been matched without the routes at `index`, so the peer waits for them
                // too
                Some(wire::written(&self.carrier.sent(from)))
            }
            MEMBER => {
                // catch up with the leader first, so that the answer is current
                let index = shared.raft.confirmed_index(JOIN_MAX).await.ok()?;
                timeout(JOIN_MAX, shared.await_shards(index)).await.ok()?;
                let (voters, learners) = shared.raft.members();
                let is_member = voters.contains(&from)
                    || learners.contains(&from)
                    || shared.raft.look(|tables| tables.node(from).is_some());
                Some(wire::written(&is_member))
            }
            HAND_OVER => {
                let hand_overs = shared.hand_overs.get()?.upgrade()?;
                hand_overs.respond(from, rest).await
            }
            REPLICA => {
                let replication = shared.settings.replication.as_ref()?;
                replication.answer(question.slice_ref(rest)).await
            }
            IS_RUNNING => Some(wire::written(&!shared.is_shutting_down())),
            IS_LEAVING => Some(wire::written(&shared.is_about_to_leave())),
            RELEASE => Some(wire::written(&shared.release().await)),
            REFERENCE => Some(wire::written(&shared.reference())),
            DRAIN => {
                let is_drained = network::read(rest).ok()?;
                Some(wire::written(&shared.set_drained(is_drained).await))
            }
            COMPARE => {
                let sums: Vec<u8> = network::read(rest).ok()?;
                Some(wire::written(&self.carrier.compare(&sums)?))
            }
            COMPARE_HASH => {
                let answer = comparison::answer_hash(&*self.carrier, network::read(rest).ok()?);
                Some(wire::written(&answer))
            }
            ADMIN => {
                let Body(request) = network::read(rest).ok()?;
                let response = shared.admin.requests.call(request).await?;
                Some(wire::written(&Body(response)))
            }
            STATISTICS => Some(wire::written(&shared.statistics.ask().await?)),
            _ => shared.raft.answer(question).await.ok().flatten(),
        }
    }
}
