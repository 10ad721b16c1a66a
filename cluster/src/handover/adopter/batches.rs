// SPDX-License-Identifier: Apache-2.0
//! Chooses the batches of an adoption: waiting clients first, and then short queues before long ones.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::handover::SessionKind;
use corqtt_port::locks::lock;
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep, timeout};

use super::{Adopter, BATCH_SESSIONS, WAITING_POLL};
use crate::handover::room::{Fit, Room};
use crate::handover::{HandOverError, MOMENT, Outcome, Question, Response, TIDY_PERIOD};
use crate::machine::{Machine, Role};

/// The most sessions with long queues in one batch.
const BATCH_LONG_SESSIONS: usize = 64;
/// How long a batch waits to learn which clients wait at another node, and for their aborted hand-overs.
const WAITING_MAX: Duration = Duration::from_millis(500);
/// Long queues are left for a node that is getting its store back, for at most this many times the adoption's grace.
const RETURN_GRACES: u32 = 30;

impl Adopter {
    /// Adopts these sessions in batches. Returns false if the disk has no room for some.
    pub(super) async fn adopt_sessions(&self, clients: Vec<CompactString>) -> Outcome<bool> {
        // a queue counts as short until a batch has looked it up
        let mut held = [BTreeSet::from_iter(clients), BTreeSet::new()];
        let mut is_complete = true;
        while held.iter().any(|clients| !clients.is_empty()) {
            self.note_waiting().await;
            let (clients, are_long) = self.next_batch(&mut held);
            if !are_long {
                let long = self.adopt_short(clients).await?;
                held[1].extend(long);
                continue;
            }
            let is_awaited = clients.iter().any(|id| self.node.pages.is_waiting(id));
            if !is_awaited && self.is_owner_returning() {
                held[1].extend(clients);
                held[1].extend(self.serve_waiting().await?);
                continue;
            }
            let mut fitting = Vec::new();
            for (client_id, fit) in self.check_room(clients).await? {
                match fit {
                    Fit::Now => fitting.push(client_id),
                    Fit::InLaterBatch => _ = held[1].insert(client_id),
                    Fit::No => is_complete = false,
                }
            }
            let left_out = self.adopt_long(fitting).await?;
            held[1].extend(left_out);
        }
        Ok(is_complete)
    }

    /// Whether the dead node has restarted after an early death, and is getting its store back. A copy of its long queues
    /// would only slow that down.
    fn is_owner_returning(&self) -> bool {
        let dead = self.dead;
        let (placement, _) = self.proposer.with_tables(|tables| tables.placement(dead));
        let mut replicas = placement.replicas.values();
        let has_replica =
            replicas.any(|copy| copy.node == dead && !matches!(copy.role, Role::New | Role::Lost));
        self.began.elapsed() < self.grace.saturating_mul(RETURN_GRACES)
            && (has_replica && self.node.is_linked(dead) || self.proposer.is_starting(dead))
    }

    /// Adopts those of these sessions whose queues are short, in one batch. Returns the others.
    async fn adopt_short(&self, clients: Vec<CompactString>) -> Outcome<Vec<CompactString>> {
        let split = self.with_store(move |store, _| {
            let (mut short, mut long) = (Vec::new(), Vec::new());
            for client_id in clients {
                match store.has_long_queue(&client_id)? {
                    true => long.push(client_id),
                    false => short.push(client_id),
                }
            }
            Ok((short, long))
        });
        let (short, long) = split.await?;
        let clients = self.begin_batch(short).await;
        let frozen = self.freeze_batch(&clients, false).await;
        let adopted = self.adopt(frozen).await;
        self.end_batch(&clients);
        adopted.map(|()| long)
    }

    /// Adopts sessions with long queues in one batch, and serves other clients while those are copied. Returns the sessions that
    /// the batch has left out.
    async fn adopt_long(&self, clients: Vec<CompactString>) -> Outcome<Vec<CompactString>> {
        let clients = self.begin_batch(clients).await;
        let is_copied = AtomicBool::new(false);
        let copying = async {
            let frozen = self.freeze_batch(&clients, true).await;
            is_copied.store(true, Ordering::Relaxed);
            frozen
        };
        // these batches end before the long one has its cut, or they would queue messages from after that cut for its sessions
        let serving = async {
            while !is_copied.load(Ordering::Relaxed) {
                if self.serve_waiting().await.is_err() {
                    sleep(TIDY_PERIOD).await;
                }
            }
        };
        let (frozen, ()) = join(copying, serving).await;
        let left_out = clients[frozen.sessions.len()..].to_vec();
        let adopted = self.adopt(frozen).await;
        self.end_batch(&clients);
        adopted.map(|()| left_out)
    }

    /// Adopts one batch of the sessions with short queues whose clients wait, and pauses. Returns the other waiting clients.
    async fn serve_waiting(&self) -> Outcome<Vec<CompactString>> {
        let mut waiting = self.waiting_clients().await?;
        if !waiting.is_empty() {
            waiting = self.adopt_short(waiting).await?;
        }
        sleep(WAITING_POLL).await;
        Ok(waiting)
    }

    /// A batch's worth of the clients that wait at any node. Fails if the adoption is over.
    pub(super) async fn waiting_clients(&self) -> Outcome<Vec<CompactString>> {
        if !self.goes_on() {
            return Err(HandOverError::Ended);
        }
        self.note_waiting().await;
        let mut clients = self.node.waiting_for(self.dead);
        clients.retain(|client_id| SessionKind::of(client_id) != SessionKind::Spool);
        Ok(clients)
    }

    /// Reserves those of these sessions that the dead node still holds, and that no other task is moving.
    async fn begin_batch(&self, mut clients: Vec<CompactString>) -> Vec<CompactString> {
        clients.retain(|client_id| self.is_held(client_id));
        self.await_aborts(&clients).await;
        clients.retain(|client_id| lock(&self.node.taking).insert(client_id.clone()));
        clients
    }

    /// `abort_stuck` then aborts those of the batch's hand-overs that have not ended.
    fn end_batch(&self, clients: &[CompactString]) {
        for client_id in clients {
            lock(&self.node.taking).remove(client_id);
            // the list is bounded, and nothing else takes the clients of other nodes off it in time
            if !self.is_held(client_id) {
                self.node.pages.forget_waiting(client_id);
            }
        }
    }

    fn is_held(&self, client_id: &str) -> bool {
        let holder = |tables: &Machine| tables.holder_of(client_id);
        self.proposer.with_tables(holder) == Some(self.dead)
    }

    /// Waits briefly until the hand-overs that these clients had begun before the death are cleared away. A client that is
    /// skipped instead has to wait for all others.
    async fn await_aborts(&self, clients: &[CompactString]) {
        let (me, until) = (self.proposer.me(), Instant::now() + WAITING_MAX);
        let is_busy = |client_id: &CompactString| {
            lock(&self.node.taking).contains(client_id)
                || (self.proposer).with_tables(|tables| tables.is_moving(client_id, me))
        };
        while Instant::now() < until && clients.iter().any(is_busy) {
            sleep(MOMENT).await;
        }
    }

    /// Whether the disk has room for each of these clients' queues.
    async fn check_room(&self, clients: Vec<CompactString>) -> Outcome<Vec<(CompactString, Fit)>> {
        // the sessions of earlier batches may still take room
        self.release().await?;
        let node = self.node.clone();
        self.with_store(move |store, _| {
            let mut room = Room::new(store.free_bytes());
            let fit = |client_id: CompactString| {
                let fit = room.take(
                    store.queue_bytes(&client_id)?,
                    node.pages.is_waiting(&client_id),
                );
                Ok((client_id, fit))
            };
            clients.into_iter().map(fit).collect()
        })
        .await
    }

    /// Takes a batch's clients out of those with short and with long queues: waiting ones first, and then short queues first.
    /// Also returns whether their queues are long.
    fn next_batch(&self, held: &mut [BTreeSet<CompactString>; 2]) -> (Vec<CompactString>, bool) {
        let most = [BATCH_SESSIONS, BATCH_LONG_SESSIONS];
        let waiting = |at: usize| {
            (
                self.node
                    .pages
                    .waiting(|id| held[at].contains(id), most[at]),
                at,
            )
        };
        let any = |at: usize| (held[at].iter().take(most[at]).cloned().collect(), at);
        let mut choices = (0..2).map(waiting).chain((0..2).map(any));
        let (clients, at) = choices
            .find(|choice| !choice.0.is_empty())
            .unwrap_or_default();
        for client_id in &clients {
            held[at].remove(client_id);
        }
        (clients, at == 1)
    }

    /// Counts the dead node's clients that wait at other nodes as waiting here.
    async fn note_waiting(&self) {
        let members = self.node.awaited().into_iter();
        let ask = |member| {
            timeout(
                WAITING_MAX,
                self.ask(member, Question::Waiting { dead: self.dead }),
            )
        };
        for answer in join_all(members.map(ask)).await {
            if let Ok(Ok(Response::Clients(clients))) = answer {
                clients
                    .iter()
                    .for_each(|client_id| self.node.pages.note_waiting(client_id));
            }
        }
    }
}
