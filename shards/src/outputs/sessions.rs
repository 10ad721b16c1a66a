// SPDX-License-Identifier: Apache-2.0
//! A shard's sessions that hold the queues of outputs, and what it has told the node's table about each.

use std::collections::VecDeque;
use std::sync::Arc;

use corqtt_port::store::Token;
use corqtt_session::{Limits, Session};
use foldhash::HashMap;

use super::census::Census;
use super::chunk::Chunk;
use super::directory::{Lane, Layout, Size, Spool};
use super::output::{Output, entry_bytes};
use super::table::Outputs;
use crate::slot::SessionSlot;
use crate::waiter::Waiter;

/// How often the queues that only shrink are measured (ms).
const MEASURE_MS: u64 = 20;
/// The least time between two log lines about the dead letters of groups.
const LETTER_LINES_MS: u64 = 60_000;

/// What a spool of a lane takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Intake {
    /// The shard's own events, if the store keeps them.
    Stored,
    /// The same, if it does not.
    Unstored,
    /// What another thread appends, which may be older than those.
    Appended,
}

/// Whose claims something waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    /// Those of all spools of the shard's own events.
    OfEvents,
    Of(SessionSlot),
}

/// Where a shard appends: an output's name, a lane, and what.
pub(crate) type Target = (Arc<str>, Lane, Intake);

#[derive(Debug, Default)]
pub(crate) struct OutputSessions {
    all: HashMap<SessionSlot, Member>,
    /// The spools that take new messages.
    open: HashMap<Target, SessionSlot>,
    /// The sessions whose queues have changed in this turn.
    changed: Vec<SessionSlot>,
    measured_ms: u64,
    /// The spools that withhold chunks from their readers.
    withholding: Vec<SessionSlot>,
    /// The spools whose ids the cluster has yet to grant, and what waits for them.
    unclaimed: Vec<(SessionSlot, Claim)>,
    awaiting_claims: Vec<(Claim, Waiter)>,
    /// A spool of the shard's own events has had to wait for its claim since the last look.
    has_waited: bool,
    /// The bytes in spools that stand in for a full store.
    overflow_bytes: u64,
    /// The sessions that came with a queue whose tenants are not known yet, and the count of one more.
    uncounted: Vec<SessionSlot>,
    census: Option<Census>,
    /// For the delivery that is under way.
    limits: Limits,
    /// The version of the node's table that the gates are from.
    version: u64,
    /// The tenants' changes as of the last look at the declared groups.
    declared_at: Option<u64>,
    next_letter_line_ms: u64,
}

#[derive(Debug)]
struct Member {
    output: Arc<Output>,
    size: Size,
    /// The part of `size` that the store counts against `queued-bytes`.
    counted_bytes: u64,
    is_changed: bool,
    spool: Option<SpoolState>,
}

#[derive(Debug)]
struct SpoolState {
    lane: Lane,
    /// As the directory has it.
    listed: Spool,
    is_overflow: bool,
    /// Where its stored range begins.
    unpaged_seq: Option<u64>,
    /// Commits, each with the last sequence number that may be read before it.
    withheld: VecDeque<(Token, u64)>,
    used_ms: u64,
}

impl OutputSessions {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.awaiting_claims.is_empty()
    }

    pub(crate) fn slots(&self) -> Vec<SessionSlot> {
        self.all.keys().copied().collect()
    }

    pub(crate) fn output_of(&self, session: SessionSlot) -> Option<&Arc<Output>> {
        self.all.get(&session).map(|member| &member.output)
    }

    pub(crate) fn layout_of(&self, session: SessionSlot) -> Option<Layout> {
        Some(self.all.get(&session)?.spool.as_ref()?.lane.layout)
    }

    pub(crate) fn size_of(&self, session: SessionSlot) -> Size {
        self.all
            .get(&session)
            .map(|member| member.size)
            .unwrap_or_default()
    }

    /// Adds the session of a sink or a bridge, or a segment of a declared group.
    pub(crate) fn add(&mut self, session: SessionSlot, output: Arc<Output>) {
        self.insert(session, output, None);
    }

    /// Adds an empty, restored or moved spool. `listed` has its id, its shard and whether it is stored.
    pub(crate) fn add_spool(
        &mut self,
        session: SessionSlot,
        output: Arc<Output>,
        lane: Lane,
        listed: Spool,
    ) {
        let spool = SpoolState {
            is_overflow: output.is_stored() && !listed.is_stored,
            lane,
            listed,
            unpaged_seq: None,
            withheld: VecDeque::new(),
            used_ms: 0,
        };
        self.insert(session, output, Some(spool));
    }

    fn insert(&mut self, session: SessionSlot, output: Arc<Output>, spool: Option<SpoolState>) {
        self.all.entry(session).or_insert(Member {
            output,
            size: Size::default(),
            counted_bytes: 0,
            is_changed: false,
            spool,
        });
        self.note_change(session);
    }

    /// Forgets a session that ends or has moved. Returns the change of the bytes that the store counts, as a wrapping sum.
    pub(crate) fn remove(&mut self, session: SessionSlot, outputs: &Outputs) -> u64 {
        let change = self.resize(session, None, outputs);
        self.all.remove(&session);
        self.open.retain(|_, open| *open != session);
        self.census.take_if(|census| census.session() == session);
        self.unclaimed
            .retain(|(unclaimed, _)| *unclaimed != session);
        self.uncounted.retain(|uncounted| *uncounted != session);
        change
    }

    pub(crate) fn note_uncounted(&mut self, session: SessionSlot) {
        self.uncounted.push(session);
    }

    pub(crate) fn pop_uncounted(&mut self) -> Option<SessionSlot> {
        self.uncounted.pop()
    }

    /// [`Self::put_census`] or [`Self::finish_census`] must follow.
    pub(crate) const fn take_census(&mut self) -> Option<Census> {
        self.census.take()
    }

    pub(crate) fn put_census(&mut self, census: Census) {
        self.census = Some(census);
    }

    pub(crate) fn finish_census(&self, census: &Census) {
        let member = &self.all[&census.session()];
        for (tenant, bytes) in census.tenants(member.size.bytes) {
            member.output.note_tenant(tenant, bytes);
        }
    }

    pub(crate) fn open_spool(&self, target: &Target) -> Option<SessionSlot> {
        self.open.get(target).copied()
    }

    /// Makes `session` the spool that takes the target's messages.
    pub(crate) fn open(&mut self, target: Target, session: SessionSlot, now_ms: u64) {
        self.open.insert(target, session);
        self.note_use(session, now_ms);
    }

    pub(crate) fn note_use(&mut self, session: SessionSlot, now_ms: u64) {
        if let Some(spool) = self.spool_mut(session) {
            spool.used_ms = now_ms;
        }
    }

    /// When the spool last took a message (monotonic ms); 0 for one that was restored or has moved here.
    pub(crate) fn used_ms(&self, session: SessionSlot) -> Option<u64> {
        Some(self.all.get(&session)?.spool.as_ref()?.used_ms)
    }

    pub(crate) const fn overflow_bytes(&self) -> u64 {
        self.overflow_bytes
    }

    pub(crate) fn note_change(&mut self, session: SessionSlot) {
        if let Some(member) = self.all.get_mut(&session)
            && !std::mem::replace(&mut member.is_changed, true)
        {
            self.changed.push(session);
        }
    }

    /// Keeps what a spool has above `seq` from its reader until the commit `token`.
    pub(crate) fn withhold(&mut self, session: SessionSlot, seq: u64, token: Token) {
        if let Some(spool) = self.spool_mut(session)
            && spool.withheld.back().is_none_or(|(last, _)| *last < token)
        {
            spool.withheld.push_back((token, seq));
            if !self.withholding.contains(&session) {
                self.withholding.push(session);
            }
        }
    }

    /// Lets the readers have what the commits up to `durable` have stored.
    pub(crate) fn release_withheld(&mut self, durable: Token) {
        for session in std::mem::take(&mut self.withholding) {
            let Some(spool) = self.spool_mut(session) else {
                continue;
            };
            let before = spool.withheld.len();
            spool.withheld.retain(|(token, _)| *token > durable);
            let left = spool.withheld.len();
            self.withholding.extend((left > 0).then_some(session));
            if left < before {
                self.note_change(session);
            }
        }
    }

    fn spool_mut(&mut self, session: SessionSlot) -> Option<&mut SpoolState> {
        self.all.get_mut(&session)?.spool.as_mut()
    }

    /// The sessions to measure now. A client takes messages out of a queue unnoticed, so those with a queue come now and then.
    pub(crate) fn take_due(&mut self, now_ms: u64) -> Vec<SessionSlot> {
        let mut due = std::mem::take(&mut self.changed);
        if now_ms >= self.measured_ms + MEASURE_MS {
            self.measured_ms = now_ms;
            let is_due = |member: &Member| member.spool.is_none() && member.size.count > 0;
            due.extend(
                self.all
                    .iter()
                    .filter(|(_, member)| is_due(member))
                    .map(|(slot, _)| *slot),
            );
        }
        due
    }

    /// Tells the table the size of a session's queue; `None` for one that is gone. Returns the change of the bytes that the
    /// store counts, as a wrapping sum.
    pub(crate) fn resize(
        &mut self,
        slot: SessionSlot,
        session: Option<&Session>,
        outputs: &Outputs,
    ) -> u64 {
        let Some(member) = self.all.get_mut(&slot) else {
            return 0;
        };
        let (mut size, mut counted_bytes) = (Size::default(), 0);
        // a sink or a bridge holds messages in flight while its receiver is away
        let count = |session: &Session| session.queue_len() + session.inflight_len();
        if let Some(session) = session.filter(|session| count(session) > 0) {
            size.count = count(session) as u64;
            size.bytes =
                session.queue_bytes() as u64 + size.count * entry_bytes(session.is_paged());
            if session.is_paged() {
                let counted = u128::from(size.bytes) * session.counted_bytes() as u128;
                counted_bytes = (counted / session.queue_bytes().max(1) as u128) as u64;
            }
        }
        let listed = member.spool.as_mut().map(|spool| {
            let has_grown = spool.describe(session, &mut size);
            (&*spool, has_grown)
        });
        let before = std::mem::replace(&mut member.size, size);
        outputs.resize(&member.output, before, size);
        if let Some((spool, has_grown)) = listed {
            member
                .output
                .update_spool(&spool.lane, spool.listed.clone(), has_grown);
            if spool.is_overflow {
                self.overflow_bytes = self.overflow_bytes + size.bytes - before.bytes;
            }
        }
        member.is_changed = false;
        counted_bytes.wrapping_sub(std::mem::replace(&mut member.counted_bytes, counted_bytes))
    }

    /// Sets [`Self::limits`] for a delivery to a session. False if that is no output's.
    pub(crate) fn set_limits(
        &mut self,
        slot: SessionSlot,
        session: &Session,
        usual: &Limits,
    ) -> bool {
        let Some(member) = self.all.get(&slot) else {
            return false;
        };
        let (output, total) = (&member.output, member.output.size());
        // an output that refuses does that before routing, and its queue takes whatever comes
        let drops = !output.refuses();
        let left = |limit: Option<u64>, taken: u64| {
            limit
                .filter(|_| drops)
                .map_or(0, |limit| limit.saturating_sub(taken).max(1) as usize)
        };
        let overhead = session.queue_len() as u64 * entry_bytes(session.is_paged());
        self.limits = Limits {
            queue_full: output.queue_full(),
            queue_bytes_max: left(
                output.bytes_max(),
                total.bytes - member.size.bytes + overhead,
            ),
            queue_messages_max: left(output.count_max(), total.count - member.size.count),
            memory_full: usual.memory_full && drops,
            ..usual.clone()
        };
        true
    }

    #[inline]
    pub(crate) const fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) fn await_claim(&mut self, session: SessionSlot, intake: Intake) {
        let claim = match intake {
            Intake::Appended => Claim::Of(session),
            Intake::Stored | Intake::Unstored => Claim::OfEvents,
        };
        self.has_waited |= claim == Claim::OfEvents;
        self.unclaimed.push((session, claim));
    }

    pub(crate) fn unclaimed(&self) -> impl Iterator<Item = SessionSlot> {
        self.unclaimed.iter().map(|(session, _)| *session)
    }

    pub(crate) fn lacks(&self, claim: Claim) -> bool {
        self.unclaimed.iter().any(|(_, open)| *open == claim)
    }

    /// Adds `waiters`, and returns in their order all those whose claims are granted.
    pub(crate) fn poll_claims(
        &mut self,
        claim: Claim,
        waiters: Vec<Waiter>,
        is_granted: impl Fn(SessionSlot) -> bool,
    ) -> Vec<Waiter> {
        if self.unclaimed.is_empty() && self.awaiting_claims.is_empty() {
            return waiters;
        }
        self.unclaimed.retain(|(session, _)| !is_granted(*session));
        let mut awaiting = std::mem::take(&mut self.awaiting_claims);
        awaiting.extend(waiters.into_iter().map(|waiter| (claim, waiter)));
        let granted = awaiting.extract_if(.., |(claim, _)| !self.lacks(*claim));
        let granted = granted.map(|(_, waiter)| waiter).collect();
        self.awaiting_claims = awaiting;
        granted
    }

    /// Whether the claims of [`Claim::OfEvents`] have been granted since the last call.
    pub(crate) fn sees_grants(&mut self) -> bool {
        self.has_waited && !self.lacks(Claim::OfEvents) && std::mem::take(&mut self.has_waited)
    }

    /// Whether the node's table has changed since the last call.
    #[inline]
    pub(crate) fn sees_change(&mut self, outputs: &Outputs) -> bool {
        let version = outputs.version();
        std::mem::replace(&mut self.version, version) != version
    }

    /// Whether the tenants have changed since the last call.
    pub(crate) fn sees_tenants_change(&mut self, changes: u64) -> bool {
        self.declared_at.replace(changes) != Some(changes)
    }

    /// Whether a job's dead letter is to be logged.
    pub(crate) const fn logs_letter(&mut self, now_ms: u64) -> bool {
        let is_due = now_ms >= self.next_letter_line_ms;
        if is_due {
            self.next_letter_line_ms = now_ms + LETTER_LINES_MS;
        }
        is_due
    }

    pub(crate) fn assert_invariants(&self) {
        let mut known = self
            .open
            .values()
            .chain(self.unclaimed.iter().map(|(session, _)| session));
        assert!(known.all(|session| self.layout_of(*session).is_some()));
    }
}

impl SpoolState {
    /// Brings `listed` up to date, and makes `size` count a log's entries. Returns whether there is more to read.
    fn describe(&mut self, session: Option<&Session>, size: &mut Size) -> bool {
        let listed = &mut self.listed;
        let last_seq = session.map_or(listed.last_seq, Session::last_seq);
        listed.last_seq = last_seq;
        let readable_seq = self.withheld.front().map_or(last_seq, |(_, seq)| *seq);
        let unpaged_seq = session
            .and_then(Session::stored_range)
            .map(|range| range.first);
        // a reader may be waiting for a commit, or for a page
        let has_grown = (std::mem::replace(&mut listed.readable_seq, readable_seq) < readable_seq)
            | (std::mem::replace(&mut self.unpaged_seq, unpaged_seq) != unpaged_seq);
        let first = session.and_then(|session| session.peek(0));
        let chunk = first.and_then(|first| Chunk::read(&first.message));
        listed.first_seq = match (first, session.and_then(Session::stored_range)) {
            (Some(first), _) => first.seq + 1 - chunk.map_or(1, |chunk| chunk.count.min(first.seq)),
            (None, range) => range.map_or(last_seq + 1, |range| range.first),
        };
        if self.lane.layout == Layout::Log && size.count > 0 {
            size.count = size.count.max(last_seq + 1 - listed.first_seq);
        }
        listed.oldest_ms = (chunk.map(|chunk| chunk.at_ms))
            .or_else(|| listed.oldest_ms.filter(|_| size.count > 0));
        listed.size = *size;
        has_grown
    }
}
