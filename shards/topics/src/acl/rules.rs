// SPDX-License-Identifier: Apache-2.0
//! A set of rules, compiled to find the one that decides.

use std::collections::HashSet;
use std::sync::Arc;

use corqtt_codec::namespace::{ALL_TENANTS, SHARE_PREFIX};

use super::Action;
use super::index::Index;
use super::rule::{Matching, Names, Permission, Relation, Rule, fits_a_level};

/// Up to this many rules, a linear scan is faster than the index.
const SCAN_MAX: usize = 16;
/// Bounds the time to compile a set. With more pairs of a `Deny` and another rule, each `Deny` is tried when a topic is judged.
const PAIRS_MAX: usize = 1 << 16;

/// The rules of a user, or of an entry of the black and white list. Equal rules give equal values, in whatever order they came.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Rules {
    /// Ordered by [`Rule::prefix`], without repeats.
    rules: Box<[Rule]>,
    matching: Matching,
    /// `None` up to [`SCAN_MAX`] rules.
    index: Option<Box<Index>>,
    /// Those of the rules that begin with `$share/`, as a set of their own; `None` if there are none.
    of_groups: Option<Box<Self>>,
    /// `None` unless a common grant among the rules may refuse what an own rule allows.
    own: Option<Box<Own>>,
}

/// A user's own rules, apart from the common grants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Own {
    /// With the common `Deny` rules joined in.
    rules: Arc<Rules>,
    /// The common grants that may refuse what `rules` allow.
    overridden: Box<[Rule]>,
}

/// Which grants count in a decision. A rule that refuses always counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Grants {
    All,
    /// Only those that can grant a topic that begins with `$`.
    OfDollarTopics,
}

impl Rules {
    /// Compiles `rules`.
    #[must_use]
    pub fn new(rules: impl IntoIterator<Item = Rule>, matching: Matching) -> Self {
        let rules: Vec<Rule> = rules.into_iter().collect();
        let is_of_group = |rule: &&Rule| rule.filter().starts_with(SHARE_PREFIX);
        let of_groups = Vec::from_iter(rules.iter().filter(is_of_group).cloned());
        Self {
            of_groups: (!of_groups.is_empty()).then(|| Self::compile(of_groups, matching).into()),
            ..Self::compile(rules, matching)
        }
    }

    fn compile(mut rules: Vec<Rule>, matching: Matching) -> Self {
        mark_denies(&mut rules, matching);
        rules.sort_unstable_by(|a, b| (a.prefix(), a).cmp(&(b.prefix(), b)));
        rules.dedup();
        Self {
            index: (rules.len() > SCAN_MAX).then(|| Index::new(&rules).into()),
            rules: rules.into(),
            matching,
            of_groups: None,
            own: None,
        }
    }

    /// Compiles a user's `own` rules together with those of all users. An own rule replaces a common grant with the same
    /// filter, except in mosquitto's matching, where grants add up. An [`super::Acl`] with the result also allows what the own
    /// rules allow with only the common `Deny` rules, so a common grant takes no right away.
    #[must_use]
    pub fn with_common(own: &[Rule], common: &[Rule], matching: Matching) -> Self {
        if matching == Matching::Mosquitto {
            return Self::new(own.iter().chain(common).cloned(), matching);
        }
        let is_deny = |rule: &&Rule| rule.permission() == Permission::Deny;
        let filters: HashSet<&str> = own.iter().map(Rule::filter).collect();
        let grants = common.iter().filter(|rule| !is_deny(rule));
        let grants = grants.filter(|rule| !filters.contains(rule.filter()));
        let alone = Vec::from_iter(own.iter().chain(common.iter().filter(is_deny)));
        let denies = Vec::from_iter(alone.iter().copied().filter(is_deny));
        let limits =
            |grant: &&Rule| (own.iter()).any(|rule| may_limit(grant, rule, &denies, matching));
        let overridden: Box<[Rule]> = grants.clone().filter(limits).cloned().collect();
        let own = (!overridden.is_empty()).then(|| Own {
            rules: Self::new(alone.iter().copied().cloned(), matching).into(),
            overridden,
        });
        Self {
            own: own.map(Box::new),
            ..Self::new(alone.into_iter().chain(grants).cloned(), matching)
        }
    }

    /// Everything is allowed.
    #[must_use]
    pub fn allow_all() -> Self {
        Self::new([Rule::everything()], Matching::Longest)
    }

    /// All rules, ordered by their literal prefix.
    #[must_use]
    pub const fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Which of the matching rules decides.
    #[must_use]
    pub const fn matching(&self) -> Matching {
        self.matching
    }

    /// The common grants that would refuse something which the user's own rules allow.
    #[must_use]
    pub fn overridden(&self) -> &[Rule] {
        self.own.as_ref().map_or(&[], |own| &own.overridden)
    }

    /// The rules without the common grants; `None` if they would allow nothing more.
    pub(super) fn own(&self) -> Option<Arc<Self>> {
        Some(self.own.as_ref()?.rules.clone())
    }

    /// Each `Deny` with each longer rule over which it wins on some topic.
    pub fn overruled(&self) -> impl Iterator<Item = (&Rule, &Rule)> {
        let denies = self.rules.iter().filter(|rule| rule.overrules_longer);
        let pairs = denies.flat_map(|deny| self.rules.iter().map(move |grant| (deny, grant)));
        pairs.filter(|(deny, grant)| overrules_longer(deny, grant, self.matching))
    }

    /// The rules with mosquitto's patterns filled in, for a client with a name that is empty, begins with `$`, or has `/`,
    /// `+` or `#`. A `/` adds levels, and `+` or `#` switches all patterns off. `None`: these rules serve the client as they
    /// are.
    #[must_use]
    pub fn for_names(&self, names: Names<'_>) -> Option<Self> {
        let both = [names.client_id, names.username];
        if both.into_iter().all(fits_a_level) || !self.rules.iter().any(Rule::is_pattern) {
            return None;
        }
        let has_wildcard = both.iter().any(|name| name.contains(['+', '#']));
        let rules = self
            .rules
            .iter()
            .filter_map(|rule| match rule.is_pattern() {
                false => Some(rule.clone()),
                true if has_wildcard => None,
                true => rule.substituted(names),
            });
        Some(Self::new(rules, self.matching))
    }

    pub(super) fn grants_tenants(&self) -> bool {
        let level = ALL_TENANTS.trim_end_matches('/').as_bytes();
        let first = self.rules.partition_point(|rule| rule.prefix() < level);
        self.rules[first..]
            .iter()
            .take_while(|rule| rule.prefix().starts_with(level))
            .any(|rule| {
                rule.permission() != Permission::Deny && rule.filter().starts_with(ALL_TENANTS)
            })
    }

    /// The rule that decides who may join the group `$share/GROUP/FILTER`. A rule such as `#` has no say in that.
    pub(super) fn decide_group(&self, group: &str, names: Names<'_>) -> Option<&Rule> {
        let rules = self.of_groups.as_ref()?;
        rules.decide(Action::Read, group, names, Grants::All)
    }

    /// The rule that decides, among those that cover a topic or a filter.
    pub(super) fn decide(
        &self,
        action: Action,
        subject: &str,
        names: Names<'_>,
        grants: Grants,
    ) -> Option<&Rule> {
        let mut best: Option<(&Rule, (usize, bool))> = None;
        let mut may_be_overruled = false;
        // a call for each rule would add a tenth to the judging of a publish
        self.for_candidates(
            subject,
            #[inline(always)]
            |rule| {
                let Some(rank) = self.rank(rule, action) else {
                    return;
                };
                let is_best = best.is_none_or(|(_, best)| rank > best);
                if (is_best || rule.overrules_longer)
                    && self.relates(rule, Relation::Covers, subject, names, action)
                    && self.counts(rule, action, grants)
                {
                    may_be_overruled |= rule.overrules_longer;
                    if is_best {
                        best = Some((rule, rank));
                    }
                }
            },
        );
        let (rule, _) = best?;
        if may_be_overruled && rule.permission().allows(action) {
            let deny = self.overruling(rule, action, subject, names, grants);
            return deny.or(Some(rule));
        }
        Some(rule)
    }

    #[inline]
    pub(super) fn counts(&self, rule: &Rule, action: Action, grants: Grants) -> bool {
        grants == Grants::All
            || !rule.permission().allows(action)
            || !rule.withholds_dollar_topics(self.matching)
    }

    /// The `Deny` that wins over `longest`, or over another rule of that length, among those that cover `subject`.
    #[inline(never)]
    fn overruling(
        &self,
        longest: &Rule,
        action: Action,
        subject: &str,
        names: Names<'_>,
        grants: Grants,
    ) -> Option<&Rule> {
        let covers_below = self.matching == Matching::LongestPrefix;
        let covers = |rule: &Rule| rule.is(Relation::Covers, subject, names, covers_below);
        let mut found = None;
        self.for_candidates(subject, |deny| {
            if found.is_some() || !deny.overrules_longer || !covers(deny) {
                return;
            }
            self.for_candidates(subject, |grant| {
                if grant.filter().len() == longest.filter().len()
                    && !grant.is_malformed()
                    && !grant.is_inside(deny, covers_below)
                    && covers(grant)
                    && self.counts(grant, action, grants)
                {
                    found = Some(deny);
                }
            });
        });
        found
    }

    /// A rule that may win over `covering` on some topic of `filter`, and allows reading or, without `allows`, forbids it.
    pub(super) fn exception(
        &self,
        allows: bool,
        filter: &str,
        covering: Option<&Rule>,
        names: Names<'_>,
    ) -> Option<&Rule> {
        let to_beat = covering.and_then(|rule| self.rank(rule, Action::Read));
        self.rules.iter().find(|rule| {
            rule.permission().allows(Action::Read) == allows
                && (rule.overrules_longer || self.rank(rule, Action::Read) > to_beat)
                && self.relates(rule, Relation::Overlaps, filter, names, Action::Read)
        })
    }

    /// Of two matching rules, the one with the higher rank decides. `None`: the rule does not apply to `action`.
    fn rank(&self, rule: &Rule, action: Action) -> Option<(usize, bool)> {
        let refuses = !rule.permission().allows(action);
        let denies = rule.permission() == Permission::Deny;
        match self.matching {
            _ if rule.is_malformed() && denies => Some((usize::MAX, true)),
            _ if rule.is_malformed() && !refuses => None,
            Matching::Longest | Matching::LongestPrefix | Matching::LongestRefusingBelow => {
                Some((rule.filter().len(), refuses))
            }
            Matching::Mosquitto if refuses && !denies => None,
            Matching::Mosquitto => Some((usize::from(!rule.is_pattern()), refuses)),
        }
    }

    fn relates(
        &self,
        rule: &Rule,
        relation: Relation,
        subject: &str,
        names: Names<'_>,
        action: Action,
    ) -> bool {
        if self.matching == Matching::Mosquitto
            && subject.starts_with('$') != rule.filter().starts_with('$')
        {
            return false;
        }
        let covers_below = match self.matching {
            Matching::LongestPrefix => true,
            Matching::LongestRefusingBelow => !rule.permission().allows(action),
            Matching::Longest | Matching::Mosquitto => false,
        };
        rule.is(relation, subject, names, covers_below)
    }

    /// Visits at least the rules that cover `subject`.
    fn for_candidates<'a>(&'a self, subject: &str, mut visit: impl FnMut(&'a Rule)) {
        match &self.index {
            Some(index) => index.for_candidates(subject, |at| visit(&self.rules[at])),
            None => self.rules.iter().for_each(visit),
        }
    }
}

/// Sets [`Rule::overrules_longer`], so that judging can skip each other `Deny` once a longer rule has matched.
fn mark_denies(rules: &mut [Rule], matching: Matching) {
    let is_deny = |rule: &Rule| rule.permission() == Permission::Deny;
    let denies = rules.iter().filter(|rule| is_deny(rule)).count();
    let is_large = denies.saturating_mul(rules.len()) > PAIRS_MAX;
    for at in 0..rules.len() {
        let rule = &rules[at];
        let overrules = |grant: &Rule| overrules_longer(rule, grant, matching);
        rules[at].overrules_longer = is_deny(rule)
            && matching != Matching::Mosquitto
            && (is_large || rules.iter().any(overrules));
    }
}

/// False only if the `common` grant, in one set with the user's `own` rule and `denies`, refuses nothing that `own` allows.
fn may_limit(common: &Rule, own: &Rule, denies: &[&Rule], matching: Matching) -> bool {
    let (ours, theirs) = (own.permission(), common.permission());
    if ours == Permission::Deny || own.is_malformed() || common.filter().len() < own.filter().len()
    {
        return false;
    }
    if common.filter().starts_with('$') && own.withholds_dollar_topics(matching) {
        return false;
    }
    let allows_less = theirs != Permission::ReadWrite && theirs != ours;
    // `own` is an exception to a `Deny` that wins once `common` is the longest
    let ends_exception = |deny: &&Rule| {
        overrules_longer(deny, common, matching)
            && own.is_inside(deny, matching == Matching::LongestPrefix)
    };
    (common.is_malformed() || common.may_overlap(own, matching != Matching::Longest))
        && (allows_less || denies.iter().any(ends_exception))
}

fn overrules_longer(deny: &Rule, grant: &Rule, matching: Matching) -> bool {
    deny.filter().len() < grant.filter().len() && deny.overrules(grant, matching)
}
