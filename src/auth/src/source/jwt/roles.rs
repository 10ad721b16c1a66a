// SPDX-License-Identifier: Apache-2.0
//! The rules that a source's file has for the roles or groups in a token.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use corqtt_settings::side_file::Block;
use corqtt_topics::acl::{Matching, Permission, Rule, Rules};

use crate::file_rules::{Warnings, read_rules};

pub(super) struct Roles {
    pub(super) claim: String,
    rules: HashMap<String, Vec<Rule>>,
}

impl Roles {
    /// Reads `roles-claim` and `roles`. `located` gets the warnings that name their own file and line.
    pub(super) fn read(
        root: &mut Block<'_>,
        file: &Path,
        located: &mut Vec<String>,
    ) -> Option<Self> {
        let (claim, roles) = (root.take("roles-claim"), root.take("roles"));
        let claim = if roles.is_present() {
            claim.required()
        } else {
            claim
        };
        let mut warnings = Warnings::default();
        let roles = roles.entries().into_iter();
        let rules = roles.map(|(name, rules)| (name, read_rules(rules, file, &mut warnings)));
        let rules = rules.collect();
        located.extend(warnings.into_lines());
        let claim = claim.text()?;
        Some(Self { claim, rules })
    }

    /// Those of a token's roles that have rules, sorted. The others would only keep equal clients from sharing their rules.
    pub(super) fn known(&self, mut names: Vec<String>) -> Box<[String]> {
        names.retain(|name| self.rules.contains_key(name));
        names.sort_unstable();
        names.dedup();
        names.into()
    }

    /// A token's `own` rules together with those of its roles. For one filter, reading and writing add up, and a deny wins.
    pub(super) fn join(
        &self,
        own: &Arc<Rules>,
        names: &[String],
        matching: Matching,
    ) -> Arc<Rules> {
        let of_roles = names.iter().filter_map(|name| self.rules.get(name));
        let mut permissions = HashMap::new();
        for rule in own.rules().iter().chain(of_roles.flatten()) {
            let new = rule.permission();
            let joined = permissions.entry(rule.filter()).or_insert(new);
            *joined = match (*joined, new) {
                (Permission::Deny, _) | (_, Permission::Deny) => Permission::Deny,
                (old, _) if old == new => new,
                _ => Permission::ReadWrite,
            };
        }
        let rules = permissions.into_iter();
        let rules = rules.map(|(filter, permission)| Rule::new(filter, permission));
        Arc::new(Rules::new(rules, matching))
    }
}
