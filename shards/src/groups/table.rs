// SPDX-License-Identifier: Apache-2.0
//! The shard's groups that need attention, and when each is served next. A group that keeps up has no entry.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use compact_str::CompactString;
use corqtt_codec::Message;
use corqtt_topics::{Interest, Matches, Want};
use foldhash::HashMap;

use super::group::Group;
use super::segments::Lent;
use super::transfer::FIRST_NUMBER_BITS;
use crate::slot::SessionSlot;

#[derive(Debug)]
struct Loan {
    lent: Lent,
    answers_due: u16,
    is_refused: bool,
}

#[derive(Debug, Default)]
struct Entry {
    /// `None` while a flow has taken it.
    group: Option<Box<Group>>,
    is_due: bool,
    /// Nothing waits and no other shard takes part, so the members' room is of no interest.
    is_at_rest: bool,
    /// Its time in `timers`.
    wake_ms: Option<u64>,
}

#[derive(Debug, Default)]
struct SegmentOf {
    filter: Arc<str>,
    lent: usize,
    /// When a message last left it (monotonic ms).
    taken_ms: Option<u64>,
}

/// What sending a job to its group's home needs. It is kept to spare the allocations.
#[derive(Debug, Default)]
pub(crate) struct Sending {
    /// The last group, and an empty message for its address.
    pub(crate) filter: String,
    pub(crate) probe: Option<Message>,
    pub(crate) properties: Vec<u8>,
    pub(crate) matches: Matches,
}

#[derive(Debug, Default)]
pub(crate) struct Groups {
    /// In a cluster, false until the node has learned the protocol level.
    is_on: bool,
    /// Some group may have a strategy that keeps order.
    has_ordered: bool,
    /// Names this run of the shard in reports.
    id: u64,
    last_transfer: u64,
    entries: BTreeMap<Arc<str>, Entry>,
    /// The number of entries that are not at rest.
    active: usize,
    due: VecDeque<Arc<str>>,
    timers: BTreeSet<(u64, Arc<str>)>,
    /// The filters of groups whose routes have changed.
    changed: BTreeSet<CompactString>,
    segments: HashMap<SessionSlot, SegmentOf>,
    loans: Vec<Option<Loan>>,
    free_loans: Vec<u32>,
    /// By the channel of a borrower: its group, and the tickets that were acknowledged since that was served.
    acknowledged: HashMap<u64, (Arc<str>, Vec<u32>)>,
    /// By id: the groups whose homes this shard has claimed.
    claims: BTreeMap<Arc<str>, Arc<str>>,
    sending: Option<Box<Sending>>,
    /// The qualified filters of the declared groups, as of this many changes of the tenants.
    declared: BTreeSet<Arc<str>>,
    declared_at: Option<u64>,
    /// A declared group may still lack the route to a segment.
    has_new_declarations: bool,
}

/// The switch, and the declared groups.
impl Groups {
    pub(crate) fn new(random: u64, has_ordered: bool) -> Self {
        Self {
            has_ordered,
            id: random,
            last_transfer: random >> (u64::BITS - FIRST_NUMBER_BITS),
            has_new_declarations: true,
            ..Self::default()
        }
    }

    #[inline]
    pub(crate) const fn is_on(&self) -> bool {
        self.is_on
    }

    pub(crate) const fn turn_on(&mut self) {
        self.is_on = true;
    }

    #[inline]
    pub(crate) const fn has_ordered(&self) -> bool {
        self.has_ordered
    }

    pub(crate) const fn set_has_ordered(&mut self, has_ordered: bool) {
        self.has_ordered = has_ordered;
    }

    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    pub(crate) const fn next_transfer(&mut self) -> u64 {
        self.last_transfer += 1;
        self.last_transfer
    }

    #[inline]
    pub(crate) fn is_declared(&self, filter: &str) -> bool {
        !self.declared.is_empty() && self.declared.contains(filter)
    }

    #[inline]
    pub(crate) fn has_declared_at(&self, tenant_changes: u64) -> bool {
        self.declared_at == Some(tenant_changes)
    }

    /// Replaces the declared groups, and has those of before and after looked at.
    pub(crate) fn declare(&mut self, filters: BTreeSet<Arc<str>>, tenant_changes: u64) {
        let changed = self.declared.symmetric_difference(&filters);
        self.changed.extend(changed.map(CompactString::new));
        self.has_new_declarations |= !filters.is_subset(&self.declared);
        (self.declared, self.declared_at) = (filters, Some(tenant_changes));
    }

    pub(crate) fn declared(&self) -> impl Iterator<Item = &str> {
        self.declared.iter().map(|filter| &**filter)
    }

    #[inline]
    pub(crate) const fn has_new_declarations(&self) -> bool {
        self.has_new_declarations
    }

    pub(crate) const fn settle_declarations(&mut self) {
        self.has_new_declarations = false;
    }

    pub(crate) fn assert_invariants(&self) {
        for (filter, entry) in &self.entries {
            let group = entry.group.as_ref().expect("no flow keeps a group");
            let mut segments = group.segments.all().iter();
            assert!(segments.all(|segment| self.filter_of(segment.session) == Some(filter)));
        }
        let waking = self.entries.values().filter_map(|entry| entry.wake_ms);
        assert_eq!(waking.count(), self.timers.len());
        let active = self.entries.values().filter(|entry| !entry.is_at_rest);
        assert_eq!(active.count(), self.active);
    }
}

/// The groups.
impl Groups {
    /// Whether every group keeps up, so that a message or an acknowledgement need not look its group up.
    #[inline]
    pub(crate) const fn are_at_rest(&self) -> bool {
        self.active == 0
    }

    #[inline]
    pub(crate) fn get(&self, filter: &str) -> Option<&Group> {
        self.entries.get(filter)?.group.as_deref()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Group> {
        let entries = self.entries.values();
        entries.filter_map(|entry| entry.group.as_deref())
    }

    /// Lends a group to a flow, which calls [`Self::put`] or [`Self::remove`]. Adds the group if it is new.
    pub(crate) fn take(&mut self, filter: &str) -> Box<Group> {
        if let Some(entry) = self.entries.get_mut(filter) {
            self.active += usize::from(std::mem::take(&mut entry.is_at_rest));
            return entry.group.take().expect("one flow at a time has a group");
        }
        self.active += 1;
        let filter = Arc::<str>::from(filter);
        self.entries.insert(filter.clone(), Entry::default());
        Box::new(Group::new(filter))
    }

    /// Takes a group back, which is then served in this turn or the next.
    pub(crate) fn put(&mut self, group: Box<Group>) {
        if let Some(entry) = self.entries.get_mut(&group.filter) {
            if !std::mem::replace(&mut entry.is_due, true) {
                self.due.push_back(group.filter.clone());
            }
            entry.group = Some(group);
        }
    }

    /// Takes back a group that was served, and has it served again by `wake_ms`.
    pub(crate) fn put_served(&mut self, group: Box<Group>, wake_ms: Option<u64>, is_at_rest: bool) {
        let Some(entry) = self.entries.get_mut(&group.filter) else {
            return;
        };
        if let Some(wake_ms) = wake_ms
            && entry.wake_ms.is_none_or(|known_ms| wake_ms < known_ms)
        {
            if let Some(known_ms) = entry.wake_ms.replace(wake_ms) {
                self.timers.remove(&(known_ms, group.filter.clone()));
            }
            self.timers.insert((wake_ms, group.filter.clone()));
        }
        entry.is_at_rest = is_at_rest && !entry.is_due;
        self.active -= usize::from(entry.is_at_rest);
        entry.group = Some(group);
    }

    pub(crate) fn remove(&mut self, group: &Group) {
        let entry = self.entries.remove(&group.filter);
        self.active -= usize::from(entry.is_some());
        if let Some(wake_ms) = entry.and_then(|entry| entry.wake_ms) {
            self.timers.remove(&(wake_ms, group.filter.clone()));
        }
    }

    /// Has a group served, if it has an entry.
    pub(crate) fn wake(&mut self, filter: &Arc<str>) {
        if let Some(entry) = self.entries.get_mut(filter)
            && !std::mem::replace(&mut entry.is_due, true)
        {
            self.active += usize::from(std::mem::take(&mut entry.is_at_rest));
            self.due.push_back(filter.clone());
        }
    }

    /// As [`Self::wake`], for a member that may have more room.
    pub(crate) fn wake_unless_at_rest(&mut self, filter: &Arc<str>) {
        if let Some(entry) = self.entries.get_mut(filter)
            && !entry.is_at_rest
            && !std::mem::replace(&mut entry.is_due, true)
        {
            self.due.push_back(filter.clone());
        }
    }

    #[inline]
    pub(crate) fn handle_interest(&mut self, interest: &Interest) {
        if matches!(interest.want, Want::Group { .. }) {
            self.handle_changed(&interest.filter);
        }
    }

    /// Notes that a group's members have changed, on any shard or node.
    pub(crate) fn handle_changed(&mut self, filter: &str) {
        if let Some(group) = self.entries.get_mut(filter) {
            group
                .group
                .iter_mut()
                .for_each(|group| group.is_stale = true);
        }
        self.changed.insert(filter.into());
    }

    pub(crate) fn pop_changed(&mut self) -> Option<CompactString> {
        self.changed.pop_first()
    }

    /// Makes the groups due whose time has come, and returns the number of due ones. Each call lets another go first, since
    /// groups may compete for a member.
    pub(crate) fn begin_round(&mut self, now_ms: u64, random: u64) -> usize {
        while self
            .timers
            .first()
            .is_some_and(|(at_ms, _)| *at_ms <= now_ms)
            && let Some((_, filter)) = self.timers.pop_first()
        {
            if let Some(entry) = self.entries.get_mut(&filter) {
                entry.wake_ms = None;
            }
            self.wake(&filter);
        }
        if self.due.len() > 1 {
            self.due.rotate_left(random as usize % self.due.len());
        }
        self.due.len()
    }

    /// As [`Self::take`], for the next due group.
    pub(crate) fn take_due(&mut self) -> Option<Box<Group>> {
        let entry = self.entries.get_mut(&self.due.pop_front()?)?;
        // a group that was removed and added again is in line twice
        std::mem::take(&mut entry.is_due).then(|| entry.group.take())?
    }

    /// Whether a turn has nothing to look at.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        !self.has_new_declarations && !self.has_work() && self.timers.is_empty()
    }

    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.due.is_empty() || !self.changed.is_empty()
    }

    /// When the next group has to be served (monotonic ms).
    #[inline]
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.timers.first().map(|(at_ms, _)| *at_ms)
    }
}

/// Segments, and the messages that they have lent.
impl Groups {
    pub(crate) fn add_segment(&mut self, session: SessionSlot, filter: Arc<str>) {
        let of = SegmentOf {
            filter,
            ..SegmentOf::default()
        };
        self.segments.insert(session, of);
    }

    pub(crate) fn remove_segment(&mut self, session: SessionSlot) {
        self.segments.remove(&session);
    }

    /// The group of a segment; `None` for the session of a client.
    #[inline]
    pub(crate) fn filter_of(&self, session: SessionSlot) -> Option<&Arc<str>> {
        self.segments.get(&session).map(|of| &of.filter)
    }

    #[inline]
    pub(crate) fn is_segment(&self, session: SessionSlot) -> bool {
        self.filter_of(session).is_some()
    }

    /// Has the group of a segment served.
    #[inline]
    pub(crate) fn wake_segment(&mut self, session: SessionSlot) {
        if let Some(filter) = self.filter_of(session).cloned() {
            self.wake(&filter);
        }
    }

    /// Counts a message as lent until [`Self::handle_settled`].
    pub(crate) fn handle_lent(&mut self, session: SessionSlot) {
        if let Some(of) = self.segments.get_mut(&session) {
            of.lent += 1;
        }
    }

    /// How many of a segment's messages are lent.
    pub(crate) fn lent_count(&self, session: SessionSlot) -> usize {
        self.segments.get(&session).map_or(0, |of| of.lent)
    }

    pub(crate) fn handle_taken(&mut self, session: SessionSlot, now_ms: u64) {
        if let Some(of) = self.segments.get_mut(&session) {
            of.taken_ms = Some(now_ms);
        }
    }

    pub(crate) fn taken_ms(&self, session: SessionSlot) -> Option<u64> {
        self.segments.get(&session)?.taken_ms
    }

    /// A ticket for the next call of [`Self::keep_until_answered`].
    pub(crate) fn reserve_ticket(&mut self) -> u32 {
        self.free_loans.pop().unwrap_or_else(|| {
            self.loans.push(None);
            self.loans.len() as u32 - 1
        })
    }

    /// Keeps a message until its answers have come. One is due at first.
    pub(crate) fn keep_until_answered(&mut self, ticket: u32, lent: Lent) {
        self.handle_lent(lent.segment);
        self.loans[ticket as usize] = Some(Loan {
            lent,
            answers_due: 1,
            is_refused: false,
        });
    }

    pub(crate) fn expect_answers(&mut self, ticket: u32, count: u16) {
        if let Some(loan) = &mut self.loans[ticket as usize] {
            loan.answers_due += count;
        }
    }

    /// Counts an answer. After the last one, returns the message and whether it was refused.
    pub(crate) fn count_answer(&mut self, ticket: u32, is_refused: bool) -> Option<(Lent, bool)> {
        let loan = self.loans[ticket as usize].take_if(|loan| {
            loan.is_refused |= is_refused;
            loan.answers_due -= 1;
            loan.answers_due == 0
        })?;
        self.free_loans.push(ticket);
        Some((loan.lent, loan.is_refused))
    }

    /// A segment that still exists has got the outcome of a lent message. Its group is served if that was the last one, or
    /// the message is back.
    pub(crate) fn handle_settled(&mut self, session: SessionSlot, is_back: bool) {
        if let Some(of) = self.segments.get_mut(&session) {
            of.lent = of.lent.saturating_sub(1);
            if of.lent == 0 || is_back {
                let filter = of.filter.clone();
                self.wake(&filter);
            }
        }
    }
}

/// Ordered groups.
impl Groups {
    /// Lends the buffers to a flow, which calls [`Self::put_sending`].
    pub(crate) fn take_sending(&mut self) -> Box<Sending> {
        self.sending.take().unwrap_or_default()
    }

    pub(crate) fn put_sending(&mut self, sending: Box<Sending>) {
        self.sending = Some(sending);
    }

    pub(crate) fn open_channel(&mut self, channel: u64, filter: Arc<str>) {
        self.acknowledged.insert(channel, (filter, Vec::new()));
    }

    pub(crate) fn close_channel(&mut self, channel: u64) {
        self.acknowledged.remove(&channel);
    }

    pub(crate) fn handle_acknowledged(&mut self, channel: u64, ticket: u32) {
        if let Some((filter, tickets)) = self.acknowledged.get_mut(&channel) {
            tickets.push(ticket);
            if tickets.len() == 1 {
                let filter = filter.clone();
                self.wake(&filter);
            }
        }
    }

    pub(crate) fn take_acknowledged(&mut self, channel: u64) -> Vec<u32> {
        let known = self.acknowledged.get_mut(&channel);
        known.map_or_else(Vec::new, |(_, tickets)| std::mem::take(tickets))
    }

    pub(crate) fn begin_claim(&mut self, home_id: Arc<str>, filter: Arc<str>) {
        self.claims.insert(home_id, filter);
    }

    /// The group, if the id is that of a home which this shard has claimed.
    pub(crate) fn end_claim(&mut self, client_id: &str) -> Option<Arc<str>> {
        self.claims.remove(client_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_wakes_only_the_groups_that_are_not_at_rest() {
        let mut groups = Groups::new(1, false);
        let filters = ["$share/resting/t", "$share/busy/t"].map(Arc::<str>::from);
        for (filter, is_at_rest) in filters.iter().zip([true, false]) {
            let group = groups.take(filter);
            groups.put_served(group, None, is_at_rest);
            groups.wake_unless_at_rest(filter);
        }
        groups.assert_invariants();
        assert_eq!(groups.due, [filters[1].clone()]);
    }
}
