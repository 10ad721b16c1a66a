// SPDX-License-Identifier: Apache-2.0
//! The compiled users of a source's files.

use std::collections::HashMap;
use std::sync::Arc;

use corqtt_topics::acl::{Matching, Permission, Rule, Rules};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Account;
use super::contents::{Changeover, Contents, Draft};
use crate::interner::Interner;
use crate::roles::{Membership, Roles};

/// The roles of a user. Users with the same roles and `deny` rules share one value.
pub(crate) struct Member {
    pub(crate) roles: Vec<String>,
    /// `Err` is a role that the file lacks.
    pub(crate) membership: Result<Membership, String>,
}

/// Users who are refused because the file lacks one of their roles.
#[derive(Clone, Debug)]
pub struct MissingRole {
    /// That of the first such user.
    pub role: String,
    pub user: String,
    pub users: usize,
}

/// What the files have under one key.
pub(super) struct Record {
    pub(super) name: Box<str>,
    pub(super) account: Option<Account>,
    /// With the common rules joined in. `None`: the key has no rules of its own.
    pub(super) rules: Option<Arc<Rules>>,
    pub(super) member: Option<Arc<Member>>,
    pub(super) changeover: Option<Box<Changeover>>,
    pub(super) digest: u64,
}

#[derive(Default)]
pub(crate) struct Records {
    /// In the order of their names.
    records: Vec<Record>,
}

impl Records {
    /// Takes the drafts of `contents`, and compiles them.
    pub(super) fn new(contents: &mut Contents, matching: Matching) -> Self {
        let mut compiler = Compiler::new(contents, matching);
        let drafts = std::mem::take(&mut contents.drafts).into_iter();
        let records = drafts.map(|(name, draft)| compiler.record(name, draft, &contents.roles));
        Self {
            records: records.collect(),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Record> {
        let found = (self.records).binary_search_by(|record| (*record.name).cmp(name));
        found.ok().map(|at| &self.records[at])
    }

    pub(super) fn all(&self) -> &[Record] {
        &self.records
    }

    /// Those of the accounts, in order.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        let accounts = self.records.iter().filter(|it| it.account.is_some());
        accounts.map(|record| &*record.name)
    }

    pub(crate) fn missing_role(&self) -> Option<MissingRole> {
        let mut refused = self.records.iter().filter_map(|record| {
            let role = record.member.as_ref()?.membership.as_ref().err()?;
            Some((role, &record.name))
        });
        let (role, user) = refused.next()?;
        Some(MissingRole {
            role: role.clone(),
            user: user.to_string(),
            users: 1 + refused.count(),
        })
    }
}

struct Compiler {
    matching: Matching,
    /// The top-level `acl` and mosquitto's patterns.
    common: Vec<Rule>,
    common_denies: Vec<Rule>,
    rules: Interner<Rules>,
    /// By roles and own `deny` rules.
    members: HashMap<(Vec<String>, Vec<Rule>), Arc<Member>, foldhash::fast::RandomState>,
}

impl Compiler {
    fn new(contents: &Contents, matching: Matching) -> Self {
        Self {
            matching,
            common: [&*contents.common, &*contents.patterns].concat(),
            common_denies: denies(&contents.common),
            rules: Interner::default(),
            members: HashMap::default(),
        }
    }

    fn record(&mut self, name: Box<str>, draft: Draft, roles: &Roles) -> Record {
        let joined = || Rules::with_common(&draft.rules, &self.common, self.matching);
        let rules = (!draft.rules.is_empty()).then(joined);
        Record {
            digest: digest(&name, &draft),
            rules: rules.map(|rules| self.rules.intern(rules)),
            member: (!draft.roles.is_empty())
                .then(|| self.member(draft.roles, &draft.rules, roles)),
            account: draft.account,
            changeover: draft.changeover,
            name,
        }
    }

    /// A role is judged on its own, so the common `deny` rules and the user's own are joined into each.
    fn member(&mut self, names: Vec<String>, own: &[Rule], roles: &Roles) -> Arc<Member> {
        let compile = |(names, denies): &(Vec<String>, Vec<Rule>)| {
            let join = |role: Arc<Rules>| {
                let rules = role.rules().iter().chain(denies).chain(&self.common_denies);
                Arc::new(Rules::new(rules.cloned(), self.matching))
            };
            let Membership { rules, options } = roles.membership(names);
            let rules = rules.into_iter().map(join).collect();
            let unknown = names.iter().find(|role| !roles.has(role));
            Arc::new(Member {
                membership: unknown
                    .cloned()
                    .map_or(Ok(Membership { rules, options }), Err),
                roles: names.clone(),
            })
        };
        let shared = self.members.entry((names, denies(own)));
        shared.or_insert_with_key(compile).clone()
    }
}

fn denies(rules: &[Rule]) -> Vec<Rule> {
    let is_deny = |rule: &&Rule| rule.permission() == Permission::Deny;
    rules.iter().filter(is_deny).cloned().collect()
}

/// Digests are sums, so that the order does not matter.
fn digest(name: &str, draft: &Draft) -> u64 {
    let of_account = draft.account.iter().map(|account| match account {
        Account::InTenant(member) => hash(["tenant", name, &member.1], 0),
        _ => hash(
            ["user", name, ""],
            matches!(account, Account::Allowed(_)).into(),
        ),
    });
    let of_roles = draft.roles.iter().map(|role| hash(["role", name, role], 0));
    let of_rules = digest_of_rules("own", name, &draft.rules);
    of_account.chain(of_roles).fold(of_rules, u64::wrapping_add)
}

pub(super) fn digest_of_rules(kind: &str, name: &str, rules: &[Rule]) -> u64 {
    let of_rule = |rule: &Rule| hash([kind, name, rule.filter()], rule.permission() as u64);
    rules.iter().map(of_rule).fold(0, u64::wrapping_add)
}

fn hash(parts: [&str; 3], number: u64) -> u64 {
    xxh3_64_with_seed(parts.join("\0").as_bytes(), number)
}
