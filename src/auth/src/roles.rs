// SPDX-License-Identifier: Apache-2.0
//! The roles in a source's file, which a token or a user's entry names.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use corqtt_settings::side_file::Field;
use corqtt_topics::acl::{Matching, Permission, Rule, Rules};

use crate::file_rules::{Warnings, read_rules};

pub(crate) const USERNAME_AS_CLIENT_ID: &str = "username-as-client-id";
pub(crate) const PUBLISH_RATE: &str = "publish-rate";

/// What a role sets beside its rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoleOptions {
    pub username_as_client_id: bool,
    /// Publishes per second in place of `mqtt.limits.publish-rate`; 0 is no limit.
    pub publish_rate: Option<u32>,
}

impl RoleOptions {
    /// For a client with both roles. The higher rate counts, so that a further role takes nothing away.
    fn and(self, other: Self) -> Self {
        let rates = self.publish_rate.into_iter().chain(other.publish_rate);
        Self {
            username_as_client_id: self.username_as_client_id || other.username_as_client_id,
            publish_rate: rates.max_by_key(|rate| (*rate == 0, *rate)),
        }
    }
}

pub(crate) struct Role {
    pub(crate) rules: Arc<Rules>,
    pub(crate) options: RoleOptions,
}

/// What a client's roles give it together.
#[derive(Clone, Default)]
pub(crate) struct Membership {
    /// Those of each role.
    pub(crate) rules: Vec<Arc<Rules>>,
    pub(crate) options: RoleOptions,
}

#[derive(Default)]
pub(crate) struct Roles(BTreeMap<String, Role>);

impl Roles {
    /// Reads the block `roles`. A role is a block of rules, or a block with `acl` and options.
    pub(crate) fn read(
        roles: Field<'_>,
        file: &Path,
        matching: Matching,
        warnings: &mut Warnings,
    ) -> Self {
        let role = |(name, field): (String, Field<'_>)| {
            let line = field.line();
            let (acl, options) = split(field);
            let rules = read_rules(acl, file, warnings);
            let denies = |rule: &Rule| rule.permission() == Permission::Deny;
            if !rules.is_empty() && rules.iter().all(denies) {
                let text = format_args!(
                    "the role {name} has only deny rules, and takes nothing from other roles; put them into those roles, or into the black and white list"
                );
                warnings.add(file, line, text);
            }
            let rules = Arc::new(Rules::new(rules, matching));
            (name, Role { rules, options })
        };
        Self(roles.entries().into_iter().map(role).collect())
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// In the order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Role)> {
        self.0.iter().map(|(name, role)| (&**name, role))
    }

    /// Of those of these roles that exist.
    pub(crate) fn membership(&self, names: &[String]) -> Membership {
        let roles = || names.iter().filter_map(|name| self.0.get(name));
        let options = roles().map(|role| role.options);
        Membership {
            rules: roles().map(|role| role.rules.clone()).collect(),
            options: options.fold(RoleOptions::default(), RoleOptions::and),
        }
    }
}

/// The names of a cluster's nodes, each with the roles that its users file defines. Empty once the cluster shares its roles.
#[derive(Debug, Default)]
pub struct NodeRoles(Vec<(String, Vec<String>)>);

impl NodeRoles {
    #[must_use]
    pub fn new(mut nodes: Vec<(String, Vec<String>)>) -> Self {
        nodes
            .iter_mut()
            .for_each(|(_, roles)| roles.sort_unstable());
        Self(nodes)
    }

    /// Fails for a role that only some nodes have, since the others would refuse its users.
    pub(crate) fn check(&self, roles: &[String]) -> Result<(), String> {
        for role in roles {
            let nodes = self.0.iter();
            let lacking = nodes.filter(|(_, known)| known.binary_search(role).is_err());
            let lacking = Vec::from_iter(lacking.map(|(node, _)| node.as_str()));
            if (1..self.0.len()).contains(&lacking.len()) {
                return Err(format!(
                    "there is no role {role:?} on {}; define it under roles in the users file of every node, and run corqtt ctl reload",
                    lacking.join(", ")
                ));
            }
        }
        Ok(())
    }
}

/// The block of a role's rules, and its options.
pub(crate) fn split(role: Field<'_>) -> (Field<'_>, RoleOptions) {
    // `acl: 3` is a rule for the topic `acl`
    if !role.has_block("acl") && !role.has_key(USERNAME_AS_CLIENT_ID) && !role.has_key(PUBLISH_RATE)
    {
        return (role, RoleOptions::default());
    }
    let mut role = role.block();
    let options = RoleOptions {
        username_as_client_id: role.take(USERNAME_AS_CLIENT_ID).bool().unwrap_or(false),
        publish_rate: role.take(PUBLISH_RATE).number(0..=u32::MAX),
    };
    (role.take("acl"), options)
}
