// SPDX-License-Identifier: Apache-2.0
//! Who may call which route. A route without a row here is refused.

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
    /// Always: the route was released before there was a login.
    Released,
    /// While every MQTT listener is anonymous and on loopback.
    Api,
    /// Never.
    Account,
    /// Never, and a caller without a login is redirected.
    Page,
}

/// Methods, path with `{}` for each variable part, need, and kind.
type Row = (&'static str, &'static str, Need, Kind);

#[rustfmt::skip]
const ROWS: &[Row] = {
    use Kind::{Account, Api, Page, Released};
    use Need::{Admin, Nothing, OwnAccount, Read, Statistics};
    &[
        ("GET",         "/healthz",                            Nothing,    Released),
        ("GET",         "/readyz",                             Nothing,    Released),
        ("GET",         "/metrics",                            Statistics, Released),
        ("GET",         "/mqtt/stats",                         Statistics, Released),
        ("GET",         "/cluster/conf",                       Read,       Released),
        ("GET",         "/cluster/ms",                         Read,       Released),
        ("GET",         "/openapi.json",                       Read,       Api),

        ("GET",         "/api/v1/mqtt/config",                 Read,       Released),
        ("GET",         "/api/v1/mqtt/stat/overall",           Statistics, Released),
        ("GET",         "/api/v1/mqtt/stat/online",            Statistics, Released),
        ("GET",         "/api/v1/mqtt/stat/history",           Statistics, Api),
        ("GET",         "/api/v1/mqtt/clients",                Read,       Api),
        ("GET",         "/api/v1/mqtt/clients/{}",             Read,       Api),
        ("POST",        "/api/v1/mqtt/clients/{}/disconnect",  Admin,      Api),
        ("GET",         "/api/v1/mqtt/disconnects",            Read,       Api),
        ("GET",         "/api/v1/mqtt/subscriptions",          Read,       Api),
        ("GET",         "/api/v1/mqtt/subscriptions/page",     Read,       Api),
        ("GET",         "/api/v1/mqtt/topics",                 Read,       Api),
        ("GET",         "/api/v1/mqtt/retained",               Read,       Api),
        ("DELETE",      "/api/v1/mqtt/retained/{}",            Admin,      Api),
        ("GET",         "/api/v1/mqtt/blacklist",              Read,       Api),
        ("POST DELETE", "/api/v1/mqtt/blacklist/{}",           Admin,      Api),
        ("POST",        "/api/v1/mqtt/message",                Admin,      Api),
        ("GET",         "/api/v1/mqtt/subscribe",              Read,       Api),

        ("GET",         "/api/v1/client",                      Read,       Api),
        ("POST",        "/api/v1/client/disconnect",           Admin,      Api),
        ("DELETE",      "/api/v1/client/session",              Admin,      Api),
        ("GET DELETE",  "/api/v1/client/queue",                Admin,      Account),
        ("GET",         "/api/v1/topics/busiest",              Read,       Api),
        ("GET",         "/api/v1/topics/subscribers",          Read,       Api),
        ("GET",         "/api/v1/bridges",                     Read,       Api),
        ("POST",        "/api/v1/sinks/{}/try",                Admin,      Api),
        ("GET",         "/api/v1/webhooks",                    Read,       Api),
        ("POST",        "/api/v1/webhooks/{}/test",            Admin,      Api),
        ("GET",         "/api/v1/dead-letters",                Admin,      Account),
        ("GET DELETE",  "/api/v1/dead-letters/messages",       Admin,      Account),
        ("POST",        "/api/v1/dead-letters/resend",         Admin,      Account),
        ("GET",         "/api/v1/bans",                        Read,       Api),
        ("POST DELETE", "/api/v1/bans",                        Admin,      Api),
        ("GET",         "/api/v1/tenants",                     Read,       Api),
        ("GET",         "/api/v1/tenants/{}",                  Read,       Api),
        ("GET",         "/api/v1/tenants/{}/logins",           Read,       Api),
        ("PUT DELETE",  "/api/v1/tenants/{}",                  Admin,      Api),
        ("GET POST",    "/api/v1/traces",                      Admin,      Account),
        ("DELETE",      "/api/v1/traces/{}",                   Admin,      Account),
        ("POST",        "/api/v1/traces/{}/stop",              Admin,      Account),
        ("GET",         "/api/v1/traces/{}/events",            Admin,      Account),
        ("GET",         "/api/v1/traces/{}/download",          Admin,      Account),
        ("GET",         "/api/v1/system",                      Read,       Api),
        ("POST",        "/api/v1/reload",                      Admin,      Api),
        ("GET",         "/api/v1/scrub",                       Read,       Api),
        ("POST",        "/api/v1/scrub",                       Admin,      Api),
        ("GET",         "/api/v1/dashboard/users",             Admin,      Account),

        ("GET",         "/api/v1/auth/acl",                    Read,       Api),
        ("GET",         "/api/v1/auth/source",                 Read,       Api),
        ("GET",         "/api/v1/auth/check",                  Read,       Api),
        ("POST",        "/api/v1/auth/check",                  Admin,      Api),
        ("GET",         "/api/v1/auth/users",                  Read,       Api),
        ("POST",        "/api/v1/auth/users",                  Admin,      Api),
        ("PUT DELETE",  "/api/v1/auth/users/{}",               Admin,      Api),
        ("GET",         "/api/v1/auth/users/{}/acl",           Read,       Api),
        ("POST PUT",    "/api/v1/auth/users/{}/acl",           Admin,      Api),
        ("DELETE",      "/api/v1/auth/users/{}/acl/{}",        Admin,      Api),

        ("GET",         "/api/v1/node/config",                 Read,       Released),
        ("DELETE",      "/api/v1/node/{}",                     Admin,      Released),
        ("POST",        "/api/v1/node/{}/drain",               Admin,      Released),
        ("POST",        "/api/v1/node/{}/undrain",             Admin,      Released),
        ("POST",        "/api/v1/node/{}/adopt",               Admin,      Api),
        ("GET",         "/api/v1/cluster/nodes",               Read,       Released),
        ("POST",        "/api/v1/cluster/nodes",               Admin,      Api),
        ("POST",        "/api/v1/cluster/peers",               Admin,      Api),
        ("DELETE",      "/api/v1/cluster/peers/{}",            Admin,      Api),
        ("GET",         "/api/v1/cluster/held",                Read,       Released),
        ("GET",         "/api/v1/cluster/links",               Read,       Api),
        ("GET",         "/api/v1/cluster/stores",              Read,       Api),
        ("GET",         "/api/v1/cluster/rebalance",           Read,       Api),
        ("POST DELETE", "/api/v1/cluster/rebalance",           Admin,      Api),
        ("GET",         "/api/v1/cluster/stat/overall",        Statistics, Released),
        ("GET",         "/api/v1/cluster/stat/online",         Statistics, Released),
        ("GET",         "/api/v1/cluster/stat/history",        Statistics, Api),
        ("GET",         "/api/v1/cluster/clients",             Read,       Api),
        ("GET",         "/api/v1/cluster/clients/{}",          Read,       Api),
        ("DELETE",      "/api/v1/cluster/clients/{}/session",  Admin,      Api),
        ("GET",         "/api/v1/cluster/disconnects",         Read,       Api),
        ("POST DELETE", "/api/v1/cluster/blacklist/{}",        Admin,      Api),
        ("GET",         "/api/v1/cluster/subscriptions",       Read,       Api),
        ("GET",         "/api/v1/cluster/subscriptions/page",  Read,       Api),
        ("GET",         "/api/v1/cluster/topics",              Read,       Api),
        ("GET",         "/api/v1/cluster/retained",            Read,       Api),

        ("GET",         "/api/v1/backup",                      Admin,      Account),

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
        ("GET",         "/dashboard/topics",                   Read,       Page),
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

/// The row of a method and a route's pattern, such as `/api/v1/node/{name}`.
pub(super) fn of(method: &str, pattern: &str) -> Option<(Need, Kind)> {
    let method = if method == "HEAD" { "GET" } else { method };
    let is_it = |(methods, path, ..): &&Row| {
        methods.split(' ').any(|listed| listed == method) && is_path(pattern, path)
    };
    ROWS.iter()
        .find(is_it)
        .map(|&(_, _, need, kind)| (need, kind))
}
