// SPDX-License-Identifier: Apache-2.0
//! The changes that the HTTP API makes to a source, and why one may fail.

use crate::changeover::{ChangeoverEnd, ChangeoverStep};

/// A user's name, whether the user is allowed, and the tenant.
pub type Listed = (String, bool, Option<String>);

/// The users of the sources that the API does not change.
#[derive(Debug, Default)]
pub struct OtherUsers {
    /// Each with the name of its source.
    pub users: Vec<(String, Listed)>,
    /// The sources that cannot be listed, each with whether its logins may name a tenant.
    pub unlisted: Vec<(String, bool)>,
}

/// A change of one key. Passwords are in their stored form. An empty `tenant` removes the user's, and `None` keeps it.
/// `roles` replace the user's, and `None` keeps them.
#[derive(Clone)]
pub enum Edit {
    /// Adds a user. Rules of its name stay.
    PutUser {
        password: String,
        allow: bool,
        tenant: Option<String>,
        roles: Option<Vec<String>>,
        /// Otherwise a user of that name makes the edit fail.
        may_replace: bool,
    },
    /// Changes a user who exists.
    UpdateUser {
        password: Option<String>,
        allow: Option<bool>,
        tenant: Option<String>,
        roles: Option<Vec<String>>,
    },
    /// For a user who exists. An `end` of `None` is now.
    Changeover {
        step: ChangeoverStep,
        end: Option<ChangeoverEnd>,
    },
    /// Removes a user and its rules.
    DeleteUser,
    /// The same for a user of this tenant. If an SQL table has the name in other tenants too, those rows and the rules stay.
    DeleteUserOf(String),
    PutRule {
        filter: String,
        access: i64,
    },
    /// Changes a rule that exists.
    UpdateRule {
        filter: String,
        access: i64,
    },
    DeleteRule {
        filter: String,
    },
}

impl Edit {
    /// Why the edit is refused, if it depends on whether its user or rule exists.
    pub(crate) const fn refusal(&self) -> EditError {
        match self {
            Self::PutUser { .. } => EditError::Exists,
            _ => EditError::Unknown,
        }
    }

    /// The password and the `allow` that the edit gives a user. `None` keeps the present value.
    pub(crate) fn new_login(&self) -> (Option<&str>, Option<bool>) {
        match self {
            Self::PutUser {
                password, allow, ..
            } => (Some(password.as_str()), Some(*allow)),
            Self::UpdateUser {
                password, allow, ..
            } => (password.as_deref(), *allow),
            _ => (None, None),
        }
    }

    /// The tenant that the edit puts a user into.
    pub(crate) fn tenant(&self) -> Option<&str> {
        self.new_tenant().flatten()
    }

    /// `None`: the user's roles stay.
    pub(crate) fn new_roles(&self) -> Option<&[String]> {
        match self {
            Self::PutUser { roles, .. } | Self::UpdateUser { roles, .. } => roles.as_deref(),
            _ => None,
        }
    }

    pub fn gives_roles(&self) -> bool {
        self.new_roles().is_some_and(|roles| !roles.is_empty())
    }

    /// `None`: the user's tenant stays.
    pub(crate) fn new_tenant(&self) -> Option<Option<&str>> {
        match self {
            Self::PutUser { tenant, .. } | Self::UpdateUser { tenant, .. } => tenant
                .as_deref()
                .map(|name| Some(name).filter(|name| !name.is_empty())),
            _ => None,
        }
    }
}

/// Why a request of the API was not carried out. It holds no secret.
#[derive(Debug)]
pub enum EditError {
    /// The user or rule does not exist.
    Unknown,
    /// The user exists, and is not to be replaced.
    Exists,
    /// The user is not one of the tenant that the request names.
    NotInTenant(String),
    UnknownRole(String),
    /// The role would go, although this user has it, and others may.
    RoleInUse {
        role: String,
        user: String,
    },
    /// The nodes' files differ, so the cluster has no record of its roles.
    RolesNotShared,
    /// The cluster has such a record already.
    RolesShared,
    /// The user's old password works until then, so it cannot get a third.
    ChangeoverRunning(ChangeoverEnd),
    NoOldPassword,
    /// Some member may run a release that neither shares roles nor knows old passwords.
    UpgradeUnfinished,
    /// The request has a wrong value.
    Invalid(String),
    /// The source cannot do that.
    Unsupported(String),
    /// The source or the cluster fails.
    Failed(String),
}

impl std::fmt::Display for EditError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unknown => f.write_str("there is no such user or rule; it may have been deleted"),
            Self::Exists => f.write_str("a user of this name exists"),
            Self::UnknownRole(role) => write!(f, "there is no role {role:?}; corqtt ctl roles lists them"),
            Self::RoleInUse { role, user } => write!(f, "the user {user:?} needs the role {role:?}; first take it from all its users, whom corqtt ctl users lists"),
            Self::RolesNotShared => f.write_str("the cluster does not share its roles yet, since it has not found the same on all nodes; corqtt ctl roles share --url URL chooses those of one node"),
            Self::RolesShared => f.write_str("the cluster shares its roles already; change them with corqtt ctl roles set, or in the users file of any one node"),
            Self::ChangeoverRunning(end) => write!(f, "the user's old password works until {end}, and a user has at most two; if the new one is lost, add --replace-new; once all clients have it, end the old one with --keep-password --keep-old=0s"),
            Self::NoOldPassword => f.write_str("the user has no old password to keep; a changeover begins when a user who has a password gets a new one"),
            Self::UpgradeUnfinished => f.write_str("a cluster shares its roles, and keeps old passwords, once all its members are upgraded; finish the upgrade, or for a role edit the users file of every node"),
            Self::NotInTenant(why)
            | Self::Invalid(why)
            | Self::Unsupported(why)
            | Self::Failed(why) => f.write_str(why),
        }
    }
}

/// Which of the clients that may log in with a name a ban without a tenant keeps out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BanReach {
    /// All that the sources' accounts do not put into a tenant.
    AsListed,
    /// Not those that a token, a service or a listener puts into a tenant.
    Partial,
    /// None, since every such login has a tenant.
    Nobody,
}
