// SPDX-License-Identifier: Apache-2.0
//! Accepts the links that peers dial, and answers the requests that arrive on them.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use compact_str::CompactString;
use corqtt_quic::{Arrival, Arrivals, Caller, Endpoint, PendingLink};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::comparison;
use super::dial::Heard;
use super::hello::{Greeting, Hello, TOO_OLD};
use super::metrics::Statistics;
use super::requests::{
    ADMIN, APPLIED, COMPARE, COMPARE_HASH, DRAIN, HAND_OVER, IS_RUNNING, JOIN, JOIN_MAX, MEMBER,
    REFERENCE, RELEASE, REPLACE, REPLICA, STATISTICS,
};
use super::shared::Shared;
use super::strangers::{Door, Strangers};
use crate::carrier::Carrier;
use crate::entry::{Entry, NodeId};
use crate::level::ProtocolLevel;
use crate::machine::Machine;
use crate::raft::{RaftNode, network};

/// How many requests and streams of one link are served concurrently; the next one waits. The limit is high because
/// hand-overs and the shards' streams may wait for Raft, and so must leave room for Raft's requests.
const QUESTIONS_MAX: usize = 768;

/// A peer that has dialled this node, and the address at which that peer accepts links.
pub(crate) type Called = (NodeId, SocketAddr);

/// Accepts and serves incoming links until the endpoint is closed. Dropping the future ends those links.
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
    let pending = match caller.handshake().await {
        Ok(pending) => pending,
        Err(error) => {
            if answers
                .strangers
                .should_log(from, Door::Links, Instant::now())
            {
                log::warn!(address:% = from, error:% = error; "a link was refused: the caller does not prove that it knows the cluster's secret");
            }
            return;
        }
    };
    let level = answers.raft.look(Machine::protocol_level);
    let Some((hello, arrivals)) = admit(pending, &greeting, level, &answers.strangers).await else {
        return;
    };
    // the receiver is gone when this node shuts down
    let _ = called.send((hello.node, hello.links)).await;
    answer(&hello, &arrivals, answers).await;
}

async fn admit(
    pending: PendingLink,
    greeting: &Greeting,
    level: ProtocolLevel,
    strangers: &Strangers,
) -> Option<(Hello, Arrivals)> {
    let (own, from) = (greeting.hello(), pending.remote());
    let should_log = || strangers.should_log(from, Door::Links, Instant::now());
    let Some(hello) = Hello::decode(pending.hello()) else {
        if should_log() {
            log::warn!(address:% = from; "a link was refused: the peer's hello has an unknown version");
        }
        pending.refuse("a hello of another version");
        return None;
    };
    if let Some(refusal) = own.refusal(&hello, level) {
        if should_log() {
            log::warn!(address:% = from, node = hello.name.as_str(), cause = refusal; "a link was refused");
        }
        pending.refuse(refusal);
        return None;
    }
    let arrivals = pending.admit(&own.encode()).await.ok()?;
    Some((hello, arrivals))
}

async fn answer(hello: &Hello, arrivals: &Arrivals, answers: Answering) {
    let peer = hello.node;
    let mut answering = JoinSet::new();
    while let Ok(begun) = arrivals.next().await {
        // the peer linked before the protocol level was raised, and must not become a member now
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
                        // sending the answer fails if the link has ended meanwhile
                        let _ = request.answer(&answer).await;
                    }
                }
                Ok(Arrival::Stream(opening)) => {
                    answers.shared.stream_gate().until(peer, true).await;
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
    pub(crate) raft: RaftNode,
    /// All shards have applied the entries up to this index.
    pub(crate) applied: watch::Receiver<u64>,
    /// Updated for each request, which shows that its sender is alive.
    pub(crate) heard: Heard,
    pub(crate) carrier: Arc<dyn Carrier>,
    pub(super) statistics: Statistics,
    pub(super) shared: Arc<Shared>,
    pub(super) strangers: Strangers,
}

impl Answering {
    pub(crate) async fn answer(&self, from: NodeId, question: &Bytes) -> Option<Vec<u8>> {
        self.heard.set(from, Instant::now());
        let (kind, rest) = network::split(question).ok()?;
        match kind {
            JOIN => {
                let name: CompactString = network::read(rest).ok()?;
                let joined = Entry::Joined { node: from, name };
                let answer = self.raft.propose(&joined, JOIN_MAX).await;
                Some(network::written(&answer))
            }
            REPLACE => {
                let name: CompactString = network::read(rest).ok()?;
                Some(network::written(
                    &self.shared.remove_namesake(from, &name).await?,
                ))
            }
            APPLIED => {
                let index: u64 = network::read(rest).ok()?;
                let mut applied = self.applied.clone();
                let reached = applied.wait_for(|applied| *applied >= index);
                // the peer itself waits no longer than this
                let reached = timeout(JOIN_MAX, reached).await.ok()?.is_ok();
                // the messages sent so far may have been matched without the routes at `index`, so the peer waits for them
                // too
                reached.then(|| network::written(&self.carrier.sent(from)))
            }
            MEMBER => {
                // catch up with the leader first, so that the answer is current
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
                hand_overs.respond(from, rest).await
            }
            REPLICA => {
                self.shared
                    .replication
                    .as_ref()?
                    .answer(question.slice_ref(rest))
                    .await
            }
            IS_RUNNING => Some(network::written(&!self.shared.is_stopping())),
            RELEASE => Some(network::written(&self.shared.release().await)),
            REFERENCE => Some(network::written(&self.shared.reference())),
            DRAIN => {
                let is_drained = network::read(rest).ok()?;
                Some(network::written(&self.shared.set_drained(is_drained).await))
            }
            COMPARE => {
                let sums: Vec<u8> = network::read(rest).ok()?;
                Some(network::written(&self.carrier.compare(&sums)?))
            }
            COMPARE_HASH => {
                let answer = comparison::answer_hash(&*self.carrier, network::read(rest).ok()?);
                Some(network::written(&answer))
            }
            ADMIN => {
                let response = self.shared.admin.respond(network::read(rest).ok()?).await?;
                Some(network::written(&response))
            }
            STATISTICS => Some(network::written(&self.statistics.ask().await?)),
            _ => self.raft.answer(question).await.ok().flatten(),
        }
    }
}
