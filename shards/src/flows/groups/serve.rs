// SPDX-License-Identifier: Apache-2.0
//! Serves the groups that are due in a turn.

use std::sync::Arc;

use corqtt_topics::GroupView;
use smallvec::SmallVec;

use super::dispatch::Pass;
use crate::event_loop::budget::WORK_MAX;
use crate::groups::buckets::is_ordered;
use crate::groups::group::Group;
use crate::groups::report::Report;
use crate::groups::segments::Kind;
use crate::shard::Shard;
use crate::slot::SessionSlot;

/// How often a group is served while something may change that nobody announces, such as the lease.
const TICK_MS: u64 = 200;
/// How often a group is served while its home waits for a commit, or its pending jobs for the home's route.
const FOUNDING_MS: u64 = 5;
/// Units of work for serving a group, apart from its messages.
const GROUP_WORK: i64 = 8;
/// The units of work by which serving may exceed the turn's input.
const LEAD_WORK: i64 = 1024;

impl Shard {
    /// Gives the groups about as much work as the turn's input has had. With less, a saturated shard would only add to its
    /// backlogs. With more, its turns would be long.
    #[inline]
    pub(crate) fn continue_groups(&mut self) {
        if !self.groups.is_idle() {
            let work = (WORK_MAX - self.budget.left() + LEAD_WORK).min(WORK_MAX);
            self.with_exact_work(work, Self::serve_groups);
        }
    }

    fn serve_groups(&mut self) {
        self.try_to_turn_groups_on();
        let half = self.budget.left() / 2;
        while self.budget.left() > half
            && let Some(filter) = self.groups.pop_changed()
        {
            self.budget.spend(1);
            if self.groups.get(&filter).is_some()
                || self.keeps_declared(&filter)
                || self.has_absent_holder(&filter)
                || self.lacks_home(&filter)
            {
                let mut group = self.groups.take(&filter);
                group.is_stale = true;
                self.groups.put(group);
            }
        }
        let random = self.router.random();
        for _ in 0..self.groups.begin_round(self.now.mono_ms, random) {
            if let Some(group) = self.groups.take_due() {
                self.serve_group(group);
            }
            if self.budget.is_spent() {
                break;
            }
        }
        if self.groups.has_new_declarations() {
            self.settle_declarations();
        }
    }

    /// False while a starting node does not know its cluster's protocol level.
    pub(super) fn may_have_backlogs(&self) -> bool {
        self.config.nodes == 0 || self.cluster.replica().has_group_backlogs()
    }

    pub(super) fn try_to_turn_groups_on(&mut self) {
        if !self.groups.is_on() && self.may_have_backlogs() {
            self.turn_groups_on();
        }
    }

    #[cold]
    fn turn_groups_on(&mut self) {
        self.groups.turn_on();
        self.router.topics_mut().share_persistence();
        self.declare_groups();
        for (_, view) in self.router.topics().groups_from(0) {
            self.groups.handle_changed(view.filter());
        }
    }

    /// Follows a reload that may have changed which groups keep order.
    pub(crate) fn handle_strategies_changed(&mut self) {
        let shared = &self.config.mqtt.groups;
        let mut strategies = shared.strategies.values().copied().chain([shared.strategy]);
        self.groups.set_has_ordered(strategies.any(is_ordered));
        for (_, view) in self.router.topics().groups_from(0) {
            self.groups.handle_changed(view.filter());
        }
    }

    /// Qualifies the filters of the declared groups, at first and after a change of tenants.
    pub(crate) fn declare_groups(&mut self) {
        let changes = self.node.declarations();
        if !self.groups.is_on() || self.groups.has_declared_at(changes) {
            return;
        }
        self.configure_declared_groups();
        let declared = self.node.declared_groups();
        let filters = declared.filter_map(|(_, filter)| filter.map(Arc::from));
        self.groups.declare(filters.collect(), changes);
    }

    pub(super) fn may_keep_declared(&self) -> bool {
        self.fence.is_current()
            && !self.lifecycle.is_draining()
            && !self.cluster.redirects().is_leaving()
    }

    /// Whether this is the shard on which this node keeps a segment for a declared group.
    fn keeps_declared(&self, filter: &str) -> bool {
        self.groups.is_declared(filter) && self.shard_of(filter) == u64::from(self.me.0)
    }

    /// Whether a member of this shard is away with messages that a connected one could take.
    fn has_absent_holder(&self, filter: &str) -> bool {
        let holds = |view: GroupView<'_>| {
            let mut absent = view.online_count()..view.member_count();
            absent.any(|at| self.holds_messages(SessionSlot::of(view.member(at).0), filter))
        };
        let view = self.router.topics().group(filter);
        view.is_some_and(|view| view.is_online() && holds(view))
    }

    fn serve_group(&mut self, mut group: Box<Group>) {
        let now_ms = self.now.mono_ms;
        self.budget.spend(GROUP_WORK);
        let has_changed = std::mem::take(&mut group.is_stale);
        if has_changed {
            self.refresh_members(&mut group);
        }
        group.remotes.expire(self.reachable(), now_ms);
        if group.remotes.any(Report::upholds_group) {
            group.members.has_others = true;
        }
        self.mark_segments(&group);
        self.resume_if_wanted(&mut group);
        let awaits_absent = self.return_from_absent(&mut group);
        let retry_ms = self.retry_declined(&mut group);
        let letters_ms = self.set_refused_aside(&group);
        let is_ordered = is_ordered(group.members.strategy);
        let is_founding = self.found_home(&mut group);
        let pending = is_ordered.then(|| self.send_pending(&group)).flatten();
        let mut pass = self.serve_in_order(&mut group, has_changed);
        if !is_ordered && pass == Pass::Complete {
            pass = self.dispatch_freely(&mut group);
        }
        // the home of an ordered group is in the routes for all nodes
        let is_keeper = self.keeps_declared(&group.filter)
            && !(is_ordered && self.has_route_to_home(&group.filter));
        let may_keep = self.may_keep_declared();
        let may_be_memberless = self.end_if_memberless(&mut group);
        let kept = [
            (is_keeper && !is_ordered, Kind::Main),
            (is_keeper && is_ordered, Kind::Pending),
            (self.needs_head(&group), Kind::Head),
        ];
        let kept = kept.into_iter().filter(|(is_kept, _)| *is_kept && may_keep);
        let kept = SmallVec::<_, 2>::from_iter(kept.map(|(_, kind)| kind));
        let tend_ms = self.tend_segments(&mut group, &kept);
        let report_ms = self.send_reports(&mut group, pass);
        let (has_loans, signal_ms) = self.order_is_due(&group);
        let ticks = awaits_absent
            || may_be_memberless
            || is_keeper && !may_keep
            || is_founding
            || pending.is_some()
            || has_loans
            || !group.remotes.all().is_empty()
            || self.asks_for_reports(&group);
        let tick_ms = ticks.then_some(now_ms + TICK_MS);
        let is_short =
            group.home_commit.is_some() || pending.is_some() && self.home_is_near(&group);
        let founding_ms = is_short.then_some(now_ms + FOUNDING_MS);
        let parking_ms = self.parking_ends_ms(&group);
        let wake_ms = [
            tick_ms,
            retry_ms,
            letters_ms,
            tend_ms,
            report_ms,
            signal_ms,
            founding_ms,
            parking_ms,
        ]
        .into_iter()
        .flatten()
        .min();
        if pass == Pass::Interrupted || pending == Some(Pass::Interrupted) {
            self.groups.put(group);
        } else if wake_ms.is_some()
            || !group.segments.all().is_empty()
            || group.order.borrower.is_some()
        {
            let is_at_rest = group.remotes.all().is_empty()
                && !has_loans
                && self.count_waiting(&group, Kind::is_served) == 0;
            self.groups.put_served(group, wake_ms, is_at_rest);
        } else {
            self.groups.remove(&group);
        }
    }

    /// Follows a change of the rules, which may let a member on any node read more.
    #[cold]
    pub(crate) fn retry_all_declined(&mut self) {
        let groups = self.groups.iter().filter(|group| self.has_declined(group));
        for filter in Vec::from_iter(groups.map(|group| group.filter.clone())) {
            let mut group = self.groups.take(&filter);
            group.times.retry_declined_after_pause(self.now.mono_ms);
            self.groups.put(group);
        }
    }

    fn has_declined(&self, group: &Group) -> bool {
        group.has_declined_key() || self.count_waiting(group, |kind| kind == Kind::Declined) > 0
    }

    /// Has the declined messages served again if that is due. Returns when it is due next.
    fn retry_declined(&self, group: &mut Group) -> Option<u64> {
        let now_ms = self.now.mono_ms;
        if !self.has_declined(group) {
            group.times.handle_retried(now_ms);
            return None;
        }
        if group.members.online_total() == 0 {
            return None;
        }
        let patience_ms = self.config.mqtt.groups.decline_timeout_ms(&group.filter);
        if group.times.retry_ms(patience_ms) <= now_ms {
            group.times.handle_retried(now_ms);
            group.segments.retry_declined();
            if let Some(owner) = &mut group.order.owner {
                owner.declined.retry_all();
            }
        }
        Some(group.times.retry_ms(patience_ms))
    }
}
