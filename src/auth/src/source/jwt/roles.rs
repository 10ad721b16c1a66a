// SPDX-License-Identifier: Apache-2.0
//! The rules that a source's file has for the roles or groups in a token.

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use corqtt_port::locks::lock;
use corqtt_settings::AuthWay;
use corqtt_settings::side_file::Block;
use corqtt_topics::acl::{Matching, Rules};

use super::claims::{Claims, Unreadable};
use super::rule_sum;
use crate::file_rules::{Warnings, read_rules};

/// Claims whose text is a list with spaces between its names (RFC 8693, section 4.2). Elsewhere a space is part of a name.
const SCOPE_CLAIMS: [&str; 2] = ["scope", "scp"];
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Roles {
    pub(super) claim: String,
    rules: HashMap<String, Arc<Rules>>,
    /// When a token without rules was last logged.
    reported: Mutex<Option<Instant>>,
}

impl Roles {
    /// Reads `roles-claim` and `roles`. `located` gets the warnings that name their own file and line.
    pub(super) fn read(
        root: &mut Block<'_>,
        file: &Path,
        matching: Matching,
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
        let rules = rules.map(|(name, rules)| (name, Arc::new(Rules::new(rules, matching))));
        let rules = rules.collect();
        located.extend(warnings.into_lines());
        let claim = claim.text()?;
        Some(Self {
            claim,
            rules,
            reported: Mutex::default(),
        })
    }

    /// A warning if a rule depends only on the name that a token does not prove.
    pub(super) fn unproved_name(&self, auth_mode: AuthWay) -> Option<String> {
        let (proved, chosen) = match auth_mode {
            AuthWay::Username => ("%u", "%c"),
            AuthWay::ClientId => ("%c", "%u"),
            AuthWay::Anonymous => return None,
        };
        let rules = self.rules.values().flat_map(|rules| rules.rules());
        let unproved =
            rules.filter(|rule| rule.filter().contains(chosen) && !rule.filter().contains(proved));
        let filter = unproved.min()?.filter();
        Some(format!(
            "a role has the rule {filter}, but with this auth-mode a client chooses {chosen} freely; use {proved}, which its token proves"
        ))
    }

    /// All roles that a token names.
    pub(super) fn claimed(&self, claims: &Claims) -> Result<Vec<String>, Unreadable> {
        let names = claims.names(&self.claim)?;
        if !SCOPE_CLAIMS.contains(&self.claim.as_str()) {
            return Ok(names);
        }
        let scopes = names.iter().flat_map(|text| text.split_ascii_whitespace());
        Ok(scopes.map(str::to_owned).collect())
    }

    /// Those of a token's roles that have rules, sorted. The others would only keep equal clients from sharing their rules.
    pub(super) fn known(&self, mut names: Vec<String>) -> Box<[String]> {
        names.retain(|name| self.rules.contains_key(name));
        names.sort_unstable();
        names.dedup();
        names.into()
    }

    /// A token's `own` rules together with those of its roles.
    pub(super) fn join(
        &self,
        own: &Arc<Rules>,
        names: &[String],
        matching: Matching,
    ) -> Arc<Rules> {
        let of_roles = names.iter().filter_map(|name| self.rules.get(name));
        let sets = Vec::from_iter(of_roles.chain([own]).filter(|set| !set.rules().is_empty()));
        match sets[..] {
            [only] => only.clone(),
            _ => Arc::new(rule_sum::add(&sets, matching)),
        }
    }

    /// Logs, at a bounded rate, why the roles in a verified token give it no rule.
    pub(super) fn report_unknown(&self, user: &str, claims: &Claims) {
        let mut reported = lock(&self.reported);
        if reported.is_some_and(|at| at.elapsed() < REPORT_INTERVAL) {
            return;
        }
        *reported = Some(Instant::now());
        drop(reported);
        let (claim, names) = (
            self.claim.as_str(),
            self.claimed(claims).unwrap_or_default(),
        );
        if names.is_empty() {
            log::warn!(user = user, claim = claim; "a token has no rules, since it has no roles in this claim; check roles-claim");
        } else {
            let names = format!("{:.400}", names.join(", "));
            log::warn!(user = user, claim = claim, roles = names.as_str(); "a token has no rules, since none of its roles is under roles in the source's file");
        }
    }
}
