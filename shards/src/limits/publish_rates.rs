// SPDX-License-Identifier: Apache-2.0
//! Each session's allowance of `publish-rate`, and the connections that wait for it.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use corqtt_port::ConnectionKey;

use crate::rate::Rate;
use crate::slot::SessionSlot;

/// The least growth of `left` between two sweeps of its expired entries.
const LEFT_MIN: usize = 1024;
/// How far ahead of its rate a connection may get once its client has connected again (ns).
const OVERDRAFT_NS: u64 = 60_000_000_000;

/// What clients may publish per second, and who waits for the next token.
#[derive(Debug, Default)]
pub(crate) struct PublishRates {
    rate: Option<Rate>,
    /// By session slot: the publishes per second that its roles give it in place of `rate`. Empty until a session has such a role.
    own: Vec<Option<u32>>,
    /// By session slot: when its next PUBLISH would be due at an even rate (see [`Rate::take`]). Empty without a limit.
    due_ns: Vec<u64>,
    /// `due_ns` of ended sessions, by the hash of the client id, so that reconnecting gives no new burst.
    left: HashMap<u64, u64>,
    /// The size of `left` at which its expired entries are swept out.
    left_max: usize,
    /// Throttled connections, by the timer wheel's tick at which they continue, each with whether it has just been served.
    waiting: BTreeMap<u64, Vec<(bool, ConnectionKey)>>,
    /// Throttled connections whose wait is over, in the order in which they are served.
    due: VecDeque<ConnectionKey>,
    /// A turn has had no room for `due`.
    is_overdue: bool,
    /// The session slots whose present connection has an overdraft.
    overdrawing: BTreeSet<usize>,
}

impl PublishRates {
    pub(crate) fn new(per_second: u64) -> Self {
        Self {
            rate: Rate::per_second(per_second),
            ..Self::default()
        }
    }

    pub(crate) fn set(&mut self, per_second: u64) {
        self.rate = Rate::per_second(per_second);
    }

    #[inline]
    pub(crate) const fn are_limited(&self) -> bool {
        self.rate.is_some() || !self.own.is_empty()
    }

    /// Gives a session a rate of its own, of which 0 is no limit, or with `None` that of all sessions.
    pub(crate) fn set_own(&mut self, session: SessionSlot, per_second: Option<u32>) {
        let at = session.index();
        if per_second.is_some() && self.own.len() <= at {
            self.own.resize(at + 1, None);
        }
        if let Some(own) = self.own.get_mut(at) {
            *own = per_second;
        }
    }

    #[inline]
    pub(crate) fn limits(&self, session: SessionSlot) -> bool {
        self.are_limited() && self.of(session).is_some()
    }

    /// The publishes per second that the session's roles give it, if any.
    pub(crate) fn own(&self, session: SessionSlot) -> Option<u32> {
        *self.own.get(session.index())?
    }

    /// `None`: the session has no limit.
    #[inline]
    fn of(&self, session: SessionSlot) -> Option<Rate> {
        self.own(session)
            .map_or(self.rate, |per_second| Rate::per_second(per_second.into()))
    }

    /// A new session begins in the slot. It inherits the allowance of `client`, the hash of its client id.
    pub(crate) fn begin(&mut self, session: SessionSlot, client: u64) {
        self.set_own(session, None);
        if let Some(due_ns) = self.due_ns.get_mut(session.index()) {
            *due_ns = 0;
        }
        if let Some(due_ns) = self.left.remove(&client) {
            *self.due_ns_of(session) = due_ns;
        }
    }

    /// A session ends. Its used allowance is remembered for `client`, the hash of its client id.
    pub(crate) fn end(&mut self, session: SessionSlot, client: u64, now_ms: u64) {
        let now_ns = now_ms * 1_000_000;
        if let Some(due_ns) = self.due_ns.get(session.index())
            && *due_ns > now_ns
        {
            self.left.insert(client, *due_ns);
            if self.left.len() > self.left_max {
                self.left.retain(|_, due_ns| *due_ns > now_ns);
                self.left_max = 2 * self.left.len() + LEFT_MIN;
            }
        }
    }

    fn due_ns_of(&mut self, session: SessionSlot) -> &mut u64 {
        let at = session.index();
        if self.due_ns.len() <= at {
            self.due_ns.resize(at + 1, 0);
        }
        &mut self.due_ns[at]
    }

    /// Counts one publish of a session. `Err` is how long the publish has to wait (ns).
    pub(crate) fn take(&mut self, session: SessionSlot, now_ms: u64) -> Result<(), u64> {
        let Some(rate) = self.of(session) else {
            return Ok(());
        };
        let overdraft_ns = u64::from(self.may_overdraw(session)) * OVERDRAFT_NS;
        let due_ns = self.due_ns_of(session);
        *due_ns = rate.overdraw(*due_ns, now_ms * 1_000_000, overdraft_ns)?;
        Ok(())
    }

    /// Lets the session's present connection get ahead of its rate. Returns false if it may already.
    pub(crate) fn begin_overdraft(&mut self, session: SessionSlot) -> bool {
        self.overdrawing.insert(session.index())
    }

    #[inline]
    pub(crate) fn may_overdraw(&self, session: SessionSlot) -> bool {
        self.overdrawing.contains(&session.index())
    }

    /// The session's connection has ended. Its next one waits until the overdraft is paid off.
    pub(crate) fn end_overdraft(&mut self, session: SessionSlot) {
        self.overdrawing.remove(&session.index());
    }

    /// Undoes the last [`Self::take`] of a session.
    pub(crate) fn give_back(&mut self, session: SessionSlot) {
        if let Some(rate) = self.of(session) {
            let due_ns = self.due_ns_of(session);
            *due_ns = rate.give_back(*due_ns);
        }
    }

    /// Throttles a connection until `tick`. Returns true if it is the first that waits for that tick.
    pub(crate) fn pause(&mut self, connection: ConnectionKey, tick: u64, was_served: bool) -> bool {
        let waiting = self.waiting.entry(tick).or_default();
        waiting.push((was_served, connection));
        waiting.len() == 1
    }

    /// Makes the connections due that wait for `tick` or an earlier one. Those that got nothing last time go first, so that the
    /// clients of a tenant take turns at its rate.
    pub(crate) fn end_waits(&mut self, tick: u64) {
        let later = self.waiting.split_off(&(tick + 1));
        let over = std::mem::replace(&mut self.waiting, later);
        let mut over: Vec<_> = over.into_values().flatten().collect();
        over.sort_by_key(|(was_served, _)| *was_served);
        self.due.extend(over.into_iter().map(|(_, key)| key));
    }

    #[inline]
    pub(crate) fn has_due(&self) -> bool {
        !self.due.is_empty()
    }

    pub(crate) fn pass_over(&mut self) {
        self.is_overdue = self.has_due();
    }

    #[inline]
    pub(crate) const fn is_overdue(&self) -> bool {
        self.is_overdue
    }

    /// For the turn that serves them.
    pub(crate) const fn due_mut(&mut self) -> &mut VecDeque<ConnectionKey> {
        self.is_overdue = false;
        &mut self.due
    }
}
