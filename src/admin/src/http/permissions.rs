// SPDX-License-Identifier: Apache-2.0
//! Who may call which route. A route without a row, here or in the table of `api`, is refused.

use utoipa::openapi::path::Paths;

use super::login::{Identity, Role};

/// What a caller needs for a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    /// Any role.
    Statistics,
    /// The role `viewer` or `admin`.
    Read,
    Admin,
    /// As `Read`. It is also all that a login with `must_change` may use.
    OwnAccount,
}

impl Need {
    /// # Errors
    /// Why this caller is refused.
    pub(super) fn check(self, caller: &Identity) -> Result<(), &'static str> {
        match (self, caller.role) {
            (Self::Nothing, _) => Ok(()),
            (Self::OwnAccount, _) if caller.must_change => Ok(()),
            _ if caller.must_change => {
                Err("change your password first: POST /dashboard/profile/password")
            }
            (Self::Statistics, _) | (_, Role::Admin) => Ok(()),
            (Self::Read | Self::OwnAccount, Role::Viewer) => Ok(()),
            (_, Role::Viewer) => Err("the role viewer may only read; this needs the role admin"),
            (_, Role::Metrics) => Err("the role metrics may only read /metrics and the statistics"),
        }
    }
}

/// When a caller on loopback needs no login for a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Always: the route only reads, and was released before there was a login.
    Released,
    /// With the local token or `trust-loopback`, while every MQTT listener is anonymous and on loopback.
    Api,
    /// Never.
    Account,
    /// Never, and a caller without a login is redirected.
    Page,
}

/// Methods, path with `{}` for each variable part, need, and kind.
type Row = (&'static str, &'static str, Need, Kind);

/// The routes outside `api`.
#[rustfmt::skip]
const ROWS: &[Row] = {
    use Kind::{Account, Api, Page, Released};
    use Need::{Admin, Nothing, OwnAccount, Read};
    &[
        ("GET",         "/healthz",                            Nothing,    Released),
        ("GET",         "/readyz",                             Nothing,    Released),
        ("GET",         "/openapi.json",                       Read,       Api),

        ("GET",         "/api/v1/dashboard/users",             Admin,      Account),

        ("GET",         "/api/v1/auth/acl",                    Read,       Api),
        ("POST",        "/api/v1/auth/import",                 Admin,      Api),
        ("GET",         "/api/v1/auth/roles",                  Read,       Api),
        ("PUT DELETE",  "/api/v1/auth/roles/{}",               Admin,      Api),
        ("POST",        "/api/v1/auth/share",                  Admin,      Api),
        ("GET",         "/api/v1/auth/source",                 Read,       Api),
        ("GET",         "/api/v1/auth/check",                  Read,       Api),
        ("POST",        "/api/v1/auth/check",                  Admin,      Api),
        ("GET",         "/api/v1/auth/users",                  Read,       Api),
        ("POST",        "/api/v1/auth/users",                  Admin,      Api),
        ("PUT DELETE",  "/api/v1/auth/users/{}",               Admin,      Api),
        ("PUT",         "/api/v1/auth/users/{}/changeover",    Admin,      Api),
        ("GET",         "/api/v1/auth/users/{}/acl",           Read,       Api),
        ("POST PUT",    "/api/v1/auth/users/{}/acl",           Admin,      Api),
        ("DELETE",      "/api/v1/auth/users/{}/acl/{}",        Admin,      Api),

        ("POST",        "/dashboard/login",                    Nothing,    Account),
        ("POST",        "/dashboard/logout",                   Nothing,    Account),
        ("GET",         "/dashboard/session",                  OwnAccount, Account),
        ("POST",        "/dashboard/profile/password",         OwnAccount, Account),

        ("GET",         "/dashboard/login",                    Nothing,    Page),
        ("GET",         "/dashboard/assets/{}",                Nothing,    Page),
        ("GET",         "/dashboard/profile",                  OwnAccount, Page),
        ("GET",         "/",                                   Read,       Page),
        ("GET",         "/dashboard",                          Read,       Page),
        ("GET",         "/dashboard/",                         Read,       Page),
        ("GET",         "/dashboard/overview",                 Read,       Page),
        ("GET",         "/dashboard/bridges",                  Read,       Page),
        ("GET",         "/dashboard/nodes",                    Read,       Page),
        ("GET",         "/dashboard/tenants",                  Read,       Page),
        ("GET",         "/dashboard/clients",                  Read,       Page),
        ("GET",         "/dashboard/subscriptions",            Read,       Page),
        ("GET",         "/dashboard/groups",                   Read,       Page),
        ("GET",         "/dashboard/topics",                   Read,       Page),
        ("GET",         "/dashboard/tree",                     Read,       Page),
        ("GET",         "/dashboard/traces",                   Read,       Page),
        ("GET",         "/dashboard/bans",                     Read,       Page),
        ("GET",         "/dashboard/system",                   Read,       Page),
        ("GET",         "/dashboard/retained",                 Read,       Page),
        ("GET",         "/dashboard/publish",                  Read,       Page),
        ("GET",         "/dashboard/webhooks",                 Read,       Page),
        ("GET",         "/dashboard/dead-letters",             Read,       Page),
        ("GET",         "/dashboard/auth",                     Read,       Page),
        ("GET",         "/dashboard/acl",                      Read,       Page),
    ]
};

/// Whether a route's pattern is `path`, which has `{}` for each variable part.
pub(super) fn is_path(pattern: &str, path: &str) -> bool {
    let parts = pattern.split('/');
    parts
        .map(|part| if part.starts_with('{') { "{}" } else { part })
        .eq(path.split('/'))
}

/// Who may call the routes of `api`: method, pattern, need and kind.
#[derive(Debug, Default)]
pub(super) struct Permissions(Vec<(&'static str, String, Need, Kind)>);

impl Permissions {
    pub(super) fn add(&mut self, paths: &Paths, need: Need, kind: Kind) {
        for (pattern, item) in &paths.paths {
            let all = [
                ("GET", &item.get),
                ("POST", &item.post),
                ("PUT", &item.put),
                ("DELETE", &item.delete),
            ];
            for (method, _) in all.into_iter().filter(|(_, handler)| handler.is_some()) {
                self.0.push((method, pattern.clone(), need, kind));
            }
        }
    }

    /// The row of a method and a route's pattern, such as `/api/v1/node/{name}`.
    pub(super) fn of(&self, method: &str, pattern: &str) -> Option<(Need, Kind)> {
        let method = if method == "HEAD" { "GET" } else { method };
        let is_it = |(methods, path, ..): &&Row| {
            methods.split(' ').any(|listed| listed == method) && is_path(pattern, path)
        };
        let added = self
            .0
            .iter()
            .find(|row| row.0 == method && row.1 == pattern);
        let listed = || ROWS.iter().find(is_it).map(|row| (row.2, row.3));
        added.map(|row| (row.2, row.3)).or_else(listed)
    }
}
