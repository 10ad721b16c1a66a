// SPDX-License-Identifier: Apache-2.0
//! The new holder's side of a hand-over.

use std::sync::Arc;
use std::time::Duration;

use compact_str::CompactString;
use corqtt_codec::SHARE_PREFIX;
use corqtt_port::handover::{Filter, Step};
use corqtt_port::locks::lock;
use corqtt_wire::{decode_filters, decode_session};
use tokio::time::{Instant, sleep, timeout};

use super::pages::Received;
use super::{HandOverError, HandOvers, Outcome, Question, Response, STEP_MAX};
use crate::entry::{ClientEntry, NodeId, Stage};
use crate::machine::{Machine, Move};

/// A task that waited for another hand-over of the session pauses this long, so that the other hand-over's client can
/// connect first. Otherwise a session could move back and forth for ever.
const YIELD_PAUSE: Duration = Duration::from_millis(20);
/// How often a claim looks whether the holder of its session is still away. All clients of a node may be waiting.
const HOLDER_POLL: Duration = Duration::from_millis(100);
/// The pause before a claim is repeated after a failed hand-over. Each attempt adds three entries to the log.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

impl HandOvers {
    /// For a claim that found its session on another node or in a hand-over: moves the session here, or waits until that
    /// hand-over ends. If the holder is away, this waits for its return, its adoption or `holder-timeout`. A hand-over that
    /// exceeds `limit` continues. Returns whether the claim should be made again; if not, the client may fare better at
    /// another node, or is there already.
    pub async fn bring(self: &Arc<Self>, client_id: &str, limit: Duration) -> bool {
        self.pages.note_waiting(client_id);
        let connection = || self.proposer.client(client_id).0?.connected;
        let (term, earlier) = (self.proposer.term(), connection());
        let (holder, connected_holder) = self.proposer.with_tables(|tables| {
            let row = tables.client(client_id);
            let connected = row.and_then(|row| row.connected_holder(client_id));
            (tables.holder_of(client_id), connected)
        });
        let _wait = connected_holder.map(|holder| self.waits.begin(holder, client_id));
        let bringing = async {
            self.void_long_move(client_id).await;
            let taken = self.take(client_id).await;
            // the holder's death ends a hand-over that has begun
            let is_holder_gone = matches!(
                taken,
                Err(HandOverError::Unreachable | HandOverError::Ended)
            );
            if !is_holder_gone || !self.awaits_holder(client_id) {
                return taken;
            }
            while self.awaits_holder(client_id) {
                sleep(HOLDER_POLL).await;
            }
            // the client may have given up and connected elsewhere, so only a repeated claim moves the session
            Ok(())
        };
        let outcome = timeout(limit, bringing).await;
        // a hand-over that leaves the session where it was may have been cancelled by a CONNECT at the holder
        let has_stayed = |tables: &Machine| {
            tables.holder_of(client_id) == holder && tables.move_of(client_id).is_none()
        };
        if outcome == Ok(Ok(()))
            || outcome == Ok(Err(HandOverError::Ended)) && !self.proposer.with_tables(has_stayed)
        {
            self.pages.forget_waiting(client_id);
            return true;
        }
        // an election may be the reason for any failure
        if !self.holder.lease.is_current() || self.proposer.term() != term {
            return true;
        }
        let will_pass = match outcome {
            Ok(Err(HandOverError::NoRoom | HandOverError::Unreadable)) => false,
            // a holder that has just started has its links before it has a lease
            Ok(_) => {
                sleep(RETRY_PAUSE).await;
                true
            }
            Err(_) => !self.is_behind_broken_link(client_id).await,
        };
        // a repeated claim would end the client's later connection
        will_pass && connection().is_none_or(|latest| Some(latest) == earlier)
    }

    /// Whether the session's holder is out of reach, and has not passed `holder-timeout`.
    fn awaits_holder(&self, client_id: &str) -> bool {
        let awaits = |tables: &Machine| {
            let holder = tables.node(tables.holder_of(client_id)?)?;
            let node = holder.node;
            let is_away = node != self.proposer.me() && (!holder.is_live || !self.is_linked(node));
            Some(is_away && !tables.is_down(node))
        };
        self.holder.lease.is_current() && self.proposer.with_tables(awaits) == Some(true)
    }

    /// Whether only the link to the session's holder has failed, and no other node can open the holder's store. No timeout
    /// ends that.
    async fn is_behind_broken_link(&self, client_id: &str) -> bool {
        let holder = self.proposer.with_tables(|tables| {
            let holder = tables.node(tables.holder_of(client_id)?)?;
            (holder.is_live && !self.is_adoptable(tables, holder.node)).then_some(holder.node)
        });
        match holder {
            Some(node) => self.is_silent(node) && !self.is_absent(node).await,
            None => false,
        }
    }

    pub(super) async fn take(self: &Arc<Self>, client_id: &str) -> Outcome<()> {
        let me = self.proposer.me();
        let permit = self.permits.clone().acquire_owned().await;
        let permit = permit.map_err(|_| HandOverError::NoRoom)?;
        let death = self.await_wills().await;
        if self
            .proposer
            .with_tables(|tables| tables.is_moving(client_id, me))
            || lock(&self.taking).contains(client_id)
        {
            drop(permit);
            self.proposer
                .await_tables(|tables| !tables.is_moving(client_id, me))
                .await;
            sleep(YIELD_PAUSE).await;
            return Ok(());
        }
        let holder = self
            .proposer
            .with_tables(|tables| tables.node(tables.holder_of(client_id)?));
        let Some(holder) = holder.filter(|holder| holder.node != me) else {
            return Ok(());
        };
        if !holder.is_live || !self.is_linked(holder.node) {
            return Err(HandOverError::Unreachable);
        }
        let (this, client_id) = (self.clone(), CompactString::from(client_id));
        lock(&self.taking).insert(client_id.clone());
        // the task owns the permit, and continues if the caller stops waiting
        let running = tokio::spawn(async move {
            let began = Instant::now();
            let outcome = this.run(&client_id, death).await;
            lock(&this.taking).remove(&client_id);
            drop(permit);
            let (client, from) = (client_id.as_str(), holder.name.as_str());
            match outcome {
                Ok(()) => {
                    log::debug!(client = client, from = from, took:? = began.elapsed(); "a session was handed over")
                }
                Err(cause) => {
                    log::debug!(client = client, from = from, cause:% = cause; "a session was not handed over")
                }
            }
            outcome
        });
        running.await.unwrap_or(Err(HandOverError::Ended))
    }

    /// Runs a hand-over from its first entry to its last. `death` is the result of [`Self::await_wills`].
    async fn run(self: &Arc<Self>, client_id: &CompactString, death: u64) -> Outcome<()> {
        let own = self.freeze(client_id).await?;
        let end = self.fetch(client_id, own.from, own.began).await;
        let end = self.no_death_since(death).and(end);
        self.propose(client_id, own.began, end.unwrap_or(Stage::Void))
            .await?;
        end.map(drop)
    }

    /// Begins a hand-over to this node.
    pub(super) async fn freeze(self: &Arc<Self>, client_id: &CompactString) -> Outcome<Move> {
        let node = self.proposer.me();
        let incarnation = lock(&self.holder.clients)
            .incarnation()
            .ok_or(HandOverError::CutOff)?;
        let frozen = self
            .agree(ClientEntry::Freeze {
                client_id: client_id.clone(),
                node,
                boot: incarnation,
            })
            .await;
        // the tables decide, not the answer: a proposal that reached the log twice is refused the second time
        let own = self
            .proposer
            .with_tables(|tables| tables.move_of(client_id));
        let Some(own) = own.filter(|own| own.to == node) else {
            return frozen.and(Err(HandOverError::Ended));
        };
        self.thaw_at_end(client_id.clone(), own.began);
        Ok(own)
    }

    /// Copies a frozen session into this node's store. Returns the stage that ends the hand-over.
    async fn fetch(&self, client_id: &str, from: NodeId, began: u64) -> Outcome<Stage> {
        let question = Question::Filters {
            client_id: client_id.into(),
            began,
        };
        let (filters, has_queue) = match self.read(from, client_id, began, question).await {
            Err(HandOverError::Missing) => return Ok(Stage::Missing),
            read => read?,
        };
        let filters = decode_filters(&filters).map_err(|_| HandOverError::Unreadable)?;
        let mut received = Received::default();
        if has_queue {
            self.fetch_pages(from, client_id, (began, None), &mut received)
                .await?;
        }
        let groups = groups_of(&filters);
        self.request_step(client_id, began, Step::Shadow(filters))
            .await?;
        let cut = self.propose(client_id, began, Stage::Cut).await?;
        let question = Question::Copy {
            client_id: client_id.into(),
            began,
            cut,
        };
        let (copy, has_queue) = self.read(from, client_id, began, question).await?;
        if has_queue {
            self.fetch_pages(from, client_id, (began, Some(cut)), &mut received)
                .await?;
        }
        self.adopt(client_id, began, cut, (&copy, received), &groups)
            .await?;
        Ok(Stage::Moved)
    }

    /// Stores the session: the old holder's `copy` and pages, and the messages that this node has queued for it from the cut on. Then
    /// waits until the tables count the session among this node's members of its shared `groups`, or the hand-over ends.
    pub(super) async fn adopt(
        &self,
        client_id: &str,
        began: u64,
        cut: u64,
        (copy, received): (&[u8], Received),
        groups: &[Box<str>],
    ) -> Outcome<()> {
        let copy = decode_session(copy, self.holder.calendar.now_ms());
        let mut copy = Box::new(copy.map_err(|_| HandOverError::Unreadable)?);
        if let Some(shared_upto) = received.complete(&mut copy) {
            self.propose(client_id, began, Stage::Copied { shared_upto })
                .await?;
        }
        self.request_step(client_id, began, Step::Adopt { cut, copy })
            .await?;
        self.note_bridge_move(client_id, cut).await;
        // There is no need to wait until every node has applied these routes, which would take a whole lease while a member
        // is silent. Each node applies them before the old holder's routes are removed, and the old holder forwards what it
        // still receives.
        let me = self.proposer.me();
        let is_member = |tables: &Machine| {
            let mut groups = groups.iter();
            groups.all(|group| tables.has_offline_member(me, group))
                || tables.move_begun_at(client_id, began).is_none()
        };
        let waited = timeout(STEP_MAX, self.proposer.await_tables(is_member)).await;
        waited.map_err(|_| HandOverError::Slow)
    }

    /// Sends `question` and reads all pages of the answer. Also returns whether the session has a stored range.
    pub(super) async fn read(
        &self,
        from: NodeId,
        client_id: &str,
        began: u64,
        mut question: Question,
    ) -> Outcome<(Vec<u8>, bool)> {
        let (mut all, mut has_queue) = (Vec::new(), false);
        loop {
            let response = self.ask_peer(from, &question).await?;
            has_queue |= matches!(response, Response::PageWithQueue { .. });
            let (Response::Page { bytes, is_last } | Response::PageWithQueue { bytes, is_last }) =
                response
            else {
                return Err(HandOverError::Unreadable);
            };
            all.extend(bytes);
            if is_last {
                return Ok((all, has_queue));
            }
            question = Question::PageOf {
                client_id: client_id.into(),
                began,
                offset: all.len(),
            };
        }
    }
}

/// The shared subscriptions among a session's filters.
pub(super) fn groups_of(filters: &[Filter]) -> Vec<Box<str>> {
    let shared = filters
        .iter()
        .filter(|each| each.filter.starts_with(SHARE_PREFIX));
    shared.map(|each| Box::from(&*each.filter)).collect()
}
