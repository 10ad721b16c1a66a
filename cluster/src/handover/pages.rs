// SPDX-License-Identifier: Apache-2.0
//! Moves the stored range of a long queue in pages, before its session.
//!
//! ```text
//!  Freeze ─► pages, until little is left ─► shadow ─► Cut ─► copy ─► the remaining pages ─► adopt ─► Moved
//! ```
//!
//! The session stays whole on the old holder until `Moved`, so an aborted move only discards the new holder's pages.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use compact_str::CompactString;
use corqtt_port::handover::{SessionCopy, TransferredMessage};
use corqtt_port::locks::lock;
use corqtt_port::mailbox::Sender;
use corqtt_port::paging::{MoveReply, MoveStep, MovingPage, ToPager};
use corqtt_wire::{decode_page, encode_page};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::Instant;

use super::payloads::{Digest, Digests, Payloads};
use super::{HandOverError, HandOvers, Outcome, Question, Response, in_time};
use crate::entry::{NodeId, Stage};
use crate::level::ProtocolLevel;
use crate::raft::wire;

/// How many moves read and store a page at a time: those that a client waits for, and as many others.
const PAGES_AT_ONCE: usize = 4;
/// Before the cut, the pages catch up with the publishers at most this many times, and only while they gain on them.
const PASSES_MAX: usize = 8;
/// A client counts as waiting for its session for this long after a CONNECT. Up to `WAITING_MAX` clients are remembered.
const WAITING_FOR: Duration = Duration::from_secs(60);
const WAITING_MAX: usize = 1 << 16;

/// A node's state for moves in pages.
#[derive(Debug)]
pub(super) struct Pages {
    shards: OnceLock<Shards>,
    /// The tasks that wait for a shard's reply, by ticket.
    asking: Mutex<BTreeMap<u64, oneshot::Sender<MoveReply>>>,
    /// When each client last asked here for a session that is elsewhere.
    waiting: Mutex<BTreeMap<CompactString, Instant>>,
    /// For moves that no client waits for, and for the others.
    permits: [Semaphore; 2],
    pub(super) payloads: Payloads,
}

#[derive(Debug)]
struct Shards {
    pagers: Vec<Sender<ToPager>>,
    reply_to: Sender<(u64, MoveReply)>,
}

impl Default for Pages {
    fn default() -> Self {
        Self {
            shards: OnceLock::new(),
            asking: Mutex::default(),
            waiting: Mutex::default(),
            permits: [(); 2].map(|()| Semaphore::new(PAGES_AT_ONCE)),
            payloads: Payloads::default(),
        }
    }
}

impl Pages {
    pub(super) fn note_waiting(&self, client_id: &str) {
        let mut waiting = lock(&self.waiting);
        if waiting.len() < WAITING_MAX {
            waiting.insert(client_id.into(), Instant::now());
        }
    }

    pub(super) fn is_waiting(&self, client_id: &str) -> bool {
        lock(&self.waiting).contains_key(client_id)
    }

    pub(super) fn waiting(
        &self,
        is_wanted: impl Fn(&str) -> bool,
        most: usize,
    ) -> Vec<CompactString> {
        lock(&self.waiting)
            .keys()
            .filter(|client_id| is_wanted(client_id))
            .take(most)
            .cloned()
            .collect()
    }

    pub(super) fn forget_waiting(&self, client_id: &str) {
        lock(&self.waiting).remove(client_id);
    }

    pub(super) fn forget_old_waiting(&self) {
        lock(&self.waiting).retain(|_, asked_at| asked_at.elapsed() < WAITING_FOR);
    }

    async fn permit(&self, client_id: &str) -> Outcome<SemaphorePermit<'_>> {
        let permits = &self.permits[usize::from(self.is_waiting(client_id))];
        permits.acquire().await.map_err(|_| HandOverError::NoRoom)
    }
}

/// What the new holder has of a stored range so far.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Received {
    /// The next page begins above this sequence number.
    pub(super) after: u64,
    /// The highest sequence number of a shared group's message.
    shared_upto: Option<u64>,
    /// The messages, on a node whose shards take no pages.
    messages: Vec<TransferredMessage>,
}

impl Received {
    /// Completes a copy. Returns the highest sequence number of a shared group's message in it or in the pages.
    pub(super) fn complete(self, copy: &mut SessionCopy) -> Option<u64> {
        insert_range(copy, self.messages);
        last_shared(&copy.messages).max(self.shared_upto)
    }
}

fn last_shared(messages: &[TransferredMessage]) -> Option<u64> {
    let shared = messages.iter().filter(|each| each.delivery.group.is_some());
    shared.map(|each| each.seq).max()
}

/// Puts the messages of a stored range at the front of a copy's queue.
fn insert_range(copy: &mut SessionCopy, range: Vec<TransferredMessage>) {
    let messages = copy.messages.iter();
    let in_flight = messages.take_while(|sent| sent.packet_id.is_some());
    let at = in_flight.count();
    copy.messages.splice(at..at, range);
}

impl HandOvers {
    /// Lets long queues move in pages. `pagers` are the shards' mailboxes for pages; there are none if the store does not page.
    /// What arrives at `reply_to` has to be passed to [`Self::handle_move_reply`].
    pub fn move_in_pages(&self, pagers: Vec<Sender<ToPager>>, reply_to: Sender<(u64, MoveReply)>) {
        if !pagers.is_empty() {
            self.pages
                .shards
                .get_or_init(|| Shards { pagers, reply_to });
        }
    }

    /// Passes a shard's reply to the task that waits for it.
    pub fn handle_move_reply(&self, ticket: u64, reply: MoveReply) {
        if let Some(asking) = lock(&self.pages.asking).remove(&ticket) {
            // the task may have stopped waiting
            let _ = asking.send(reply);
        }
    }

    /// Sends a step to the client's shard at once. `None` if the shards take no pages.
    fn send_step(
        &self,
        client_id: &str,
        began: u64,
        step: MoveStep,
    ) -> Option<oneshot::Receiver<MoveReply>> {
        let shards = self.pages.shards.get()?;
        let ticket = self.tickets.fetch_add(1, Ordering::Relaxed);
        let (reply, replied) = oneshot::channel();
        lock(&self.pages.asking).insert(ticket, reply);
        shards.pagers[(self.holder.owner)(client_id)].push(ToPager::Move {
            client_id: client_id.into(),
            began,
            step,
            ticket,
            reply_to: shards.reply_to.clone(),
        });
        Some(replied)
    }

    async fn move_step(&self, client_id: &str, began: u64, step: MoveStep) -> Outcome<MoveReply> {
        if self.move_begun_at(client_id, began).is_none() {
            return Err(HandOverError::Ended);
        }
        let replied = self.send_step(client_id, began, step);
        let replied = replied.ok_or(HandOverError::Unreadable)?;
        match in_time(async { replied.await.map_err(|_| HandOverError::NoRoom) }).await? {
            // not `Missing`, which would make the new holder report the session as gone
            MoveReply::Missing => Err(HandOverError::Ended),
            MoveReply::Refused => Err(HandOverError::NoRoom),
            reply => Ok(reply),
        }
    }
}

/// The old holder.
impl HandOvers {
    /// The size of a frozen session's stored range.
    pub(super) async fn range_bytes(&self, client_id: &str, began: u64) -> Outcome<u64> {
        if self.pages.shards.get().is_none() {
            return Ok(0);
        }
        match self.move_step(client_id, began, MoveStep::Measure).await? {
            MoveReply::Bytes(bytes) => Ok(bytes),
            _ => Err(HandOverError::Unreadable),
        }
    }

    async fn read_page(
        &self,
        client_id: &str,
        began: u64,
        after: u64,
        cut: Option<u64>,
    ) -> Outcome<MovingPage> {
        match self
            .move_step(client_id, began, MoveStep::Read { after, cut })
            .await?
        {
            MoveReply::Page(page) => Ok(page),
            _ => Err(HandOverError::Unreadable),
        }
    }

    /// Answers [`Question::Queue`], or with `known` [`Question::QueueExcept`].
    pub(super) async fn give_page(
        &self,
        client_id: &str,
        began: u64,
        after: u64,
        cut: Option<u64>,
        known: Option<&[Digest]>,
    ) -> Outcome<Response> {
        let mut page = self.read_page(client_id, began, after, cut).await?;
        let digests = known.map(|known| self.pages.payloads.leave_out(&mut page, known));
        let mut answer = digests.as_ref().map(wire::written).unwrap_or_default();
        answer.extend(encode_page(&page, self.holder.calendar.now_ms()));
        self.first_page_of_queue(began, client_id, answer, cut.is_none())
    }

    /// Aborts a move from this node that is still copying its queue, for a client that has come back here. A client behind a
    /// round-robin balancer could otherwise chase its session for ever.
    pub(super) async fn void_long_move(&self, client_id: &str) {
        let running = self
            .proposer
            .with_tables(|tables| tables.move_of(client_id));
        if let Some(running) = running.filter(|own| self.is_giving_queue(own.began, client_id)) {
            // if this fails, the client waits for the move as for any other
            let _ = self.propose(client_id, running.began, Stage::Void).await;
        }
    }
}

/// The new holder.
impl HandOvers {
    /// Fetches and stores the pages of a session on the node `from`: with a `cut` all that are left, else until little is left.
    pub(super) async fn fetch_pages(
        &self,
        from: NodeId,
        client_id: &str,
        (began, cut): (u64, Option<u64>),
        received: &mut Received,
    ) -> Outcome<()> {
        let read = move |after| self.fetch_page(from, client_id, (began, cut), after);
        let mut previous = usize::MAX;
        for _ in 0..PASSES_MAX {
            let pages = self.copy_pages(client_id, began, received, read).await?;
            if cut.is_some() || pages == 1 || pages >= previous {
                break;
            }
            previous = pages;
        }
        Ok(())
    }

    async fn fetch_page(
        &self,
        from: NodeId,
        client_id: &str,
        (began, cut): (u64, Option<u64>),
        after: u64,
    ) -> Outcome<MovingPage> {
        let has_digests = self.proposer.protocol_level() >= ProtocolLevel::KNOWN_PAYLOADS;
        let known = self.pages.payloads.known();
        let question = match has_digests {
            true => Question::QueueExcept {
                client_id: client_id.into(),
                began,
                after,
                cut,
                known: known.keys().copied().collect(),
            },
            false => Question::Queue {
                client_id: client_id.into(),
                began,
                after,
                cut,
            },
        };
        let (answer, _) = self.read(from, client_id, began, question).await?;
        let decoded = || {
            let (digests, page) = match has_digests {
                true => postcard::take_from_bytes::<Digests>(&answer).ok()?,
                false => (Digests::new(), &answer[..]),
            };
            let mut page = decode_page(page, self.holder.calendar.now_ms()).ok()?;
            self.pages.payloads.put_back(&mut page, &digests, &known)?;
            Some(page)
        };
        decoded().ok_or(HandOverError::Unreadable)
    }

    /// Stores the pages that `read` gives, up to one that is the last. Returns their number.
    pub(super) async fn copy_pages<F: Future<Output = Outcome<MovingPage>>>(
        &self,
        client_id: &str,
        began: u64,
        received: &mut Received,
        read: impl Fn(u64) -> F,
    ) -> Outcome<usize> {
        let mut pages = 0;
        loop {
            let _permit = self.pages.permit(client_id).await?;
            let mut page = read(received.after).await?;
            pages += 1;
            received.after = page.upto;
            received.shared_upto = received.shared_upto.max(last_shared(&page.messages));
            if self.pages.shards.get().is_none() {
                received.messages.append(&mut page.messages);
            } else if !page.messages.is_empty() {
                let step = MoveStep::Stage(page.messages);
                self.move_step(client_id, began, step).await?;
            }
            if page.is_last {
                return Ok(pages);
            }
        }
    }

    /// Deletes the pages of a hand-over that has ended, unless its session has adopted them.
    pub(super) fn discard_pages(&self, client_id: &str, began: u64) {
        drop(self.send_step(client_id, began, MoveStep::Discard));
    }
}
