// SPDX-License-Identifier: Apache-2.0
//! Why clients are refused, dropped or unstable, summed over all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use corqtt_codec::SHARE_PREFIX;
use corqtt_metrics::topic_fit::syntax_hint;
use corqtt_shards::{Cause, Threshold, Unit};
use futures_util::future::join_all;
use serde::Serialize;
use tokio::time::timeout;
use utoipa::ToSchema;

use super::client::near_misses;
use super::local::causes::{Affected, CAUSES, Tally};
use crate::http::problems::ago;
use crate::http::scope::Scope;
use crate::http::scoped::Scoped;
use crate::http::sources::Sources;
use crate::http::wording::counted;

const EXAMPLES_MAX: usize = 5;
/// The most filters that one request checks for typing errors.
const FILTERS_MAX: usize = 32;
/// How long an auth source may take to name a user's tenant.
const LOOK_UP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Causes {
    /// Empty while the clients are well.
    items: Vec<CauseNote>,
    missing_nodes: Vec<String>,
}

#[derive(Debug, Serialize, ToSchema)]
struct CauseNote {
    /// For programs, such as `login-refused` or `queue-full`.
    cause: &'static str,
    /// Of the connections, messages, subscriptions or clients that `text` names.
    count: u64,
    /// What has happened, and the next step.
    text: String,
    /// Where it has happened; empty on a single broker.
    nodes: Vec<String>,
    /// Some of the clients that it has happened to most often.
    examples: Vec<Example>,
    /// Whether it has happened to more clients than these.
    has_more: bool,
}

#[derive(Debug, Serialize, ToSchema)]
struct Example {
    #[serde(flatten)]
    client: Affected,
    /// The other fields in words.
    text: String,
}

/// Each cause's tally, and the nodes that have added to it.
#[derive(Default)]
struct Sums(BTreeMap<Cause, (Tally, BTreeSet<String>)>);

impl Sums {
    fn add(&mut self, cause: Cause, node: &str, tally: Tally) {
        let (sum, nodes) = self.0.entry(cause).or_default();
        sum.merge(tally);
        nodes.extend((!node.is_empty()).then(|| node.to_owned()));
    }

    fn add_client(&mut self, cause: Cause, node: &str, client: Affected) {
        self.add(cause, node, Tally::of_client(client));
    }
}

/// Why clients are refused, dropped or unstable: in one tenant, or by default all clients.
#[utoipa::path(get, path = "/api/v1/causes", tag = "clients", params(Scoped), responses((status = OK, body = Causes)))]
pub(super) async fn list(Scoped(sources): Scoped) -> Json<Causes> {
    let gathered = CAUSES.gather(&sources, &()).await;
    let (mut sums, mut unmatched) = (Sums::default(), Vec::new());
    for (node, part) in gathered.answers {
        for (name, tally) in part.tallies {
            // a later release may know more causes
            if let Some(cause) = Cause::named(&name) {
                sums.add(cause, &node, tally);
            }
        }
        unmatched.extend(
            part.unmatched
                .into_iter()
                .map(|client| (node.clone(), client)),
        );
    }
    let (mistyped, logins) = tokio::join!(
        mistyped_filters(&sources, unmatched),
        refused_logins(&sources)
    );
    for (node, client) in mistyped {
        sums.add_client(Cause::MistypedFilter, &node, client);
    }
    for (node, client) in logins {
        sums.add_client(Cause::LoginRefused, &node, client);
    }
    let notes = sums.0.into_iter();
    let notes = notes.filter_map(|(cause, (tally, nodes))| CauseNote::new(cause, tally, nodes));
    Json(Causes {
        items: notes.collect(),
        missing_nodes: gathered.missing,
    })
}

/// Those of the clients, each behind its node, whose filter nearly matches a published topic.
async fn mistyped_filters(
    sources: &Arc<Sources>,
    mut unmatched: Vec<(String, Affected)>,
) -> Vec<(String, Affected)> {
    unmatched.sort_by_key(|(_, client)| client.seconds_ago);
    unmatched.truncate(FILTERS_MAX);
    let filters = BTreeSet::from_iter(unmatched.iter().map(|(_, client)| client.detail.clone()));
    let topics = BTreeMap::from_iter(near_misses(sources, Vec::from_iter(filters)).await);
    let mut named = BTreeSet::new();
    unmatched.retain_mut(|(_, client)| {
        let Some(topic) = topics.get(&client.detail) else {
            return false;
        };
        let hint = syntax_hint(&client.detail);
        client.detail = format!("filter {:?}, topic {topic:?}{hint}", client.detail);
        client.count = 1;
        named.insert(client.id.clone())
    });
    unmatched
}

/// The refused logins of the users of the request's tenant, each behind its node. A login that fails names no tenant.
async fn refused_logins(sources: &Arc<Sources>) -> Vec<(String, Affected)> {
    let Some((admin, own)) = sources.auth_admin.as_ref().zip(sources.scope.tenant()) else {
        return Vec::new();
    };
    let unscoped = sources.with_scope(Scope::default());
    let mut refused = Vec::new();
    for (node, mut part) in CAUSES.gather(&unscoped, &()).await.answers {
        let tally = part.tallies.remove(Cause::LoginRefused.explanation().name);
        let clients = tally.unwrap_or_default().clients.into_iter();
        let clients = clients.filter(|client| client.tenant.is_empty());
        refused.extend(clients.map(|client| (node.clone(), client)));
    }
    let users = BTreeSet::from_iter(refused.iter().map(|(_, client)| client.username.clone()));
    let look_ups = users.into_iter().map(|user| async move {
        let tenants = timeout(LOOK_UP_MAX, admin.tenants_of(&user)).await.ok()?;
        let is_own = tenants.ok()?.iter().any(|of| of.as_deref() == Some(own));
        is_own.then_some(user)
    });
    let users = BTreeSet::from_iter(join_all(look_ups).await.into_iter().flatten());
    refused.retain(|(_, client)| users.contains(&client.username));
    for (_, client) in &mut refused {
        own.clone_into(&mut client.tenant);
    }
    refused
}

impl CauseNote {
    /// `None` below the cause's threshold.
    fn new(cause: Cause, mut tally: Tally, nodes: BTreeSet<String>) -> Option<Self> {
        let of = cause.explanation();
        let total = tally.count;
        (tally.clients).retain(|client| of.threshold.is_reached(client.count, total));
        if tally.clients.is_empty() && !of.threshold.is_reached(0, total) {
            return None;
        }
        // the other clients' share is what any large fleet has
        let count = match of.threshold {
            Threshold::PerClient(_) => tally.clients.iter().map(|client| client.count).sum(),
            _ => total,
        };
        let ((noun, verb), (_, period)) = (of.unit.words(), of.unit.period());
        let when = match of.unit {
            Unit::Waiting => format!(" in {}", counted(tally.sessions, "session")),
            Unit::Losses => format!("{period}, the last {}", ago(tally.seconds_ago)),
            _ => period.to_owned(),
        };
        let (name, meaning, next_step) = (of.name, of.meaning, of.next_step);
        let what = counted(count, noun);
        let has_more = tally.clients.len() > EXAMPLES_MAX;
        let examples = varied(tally.clients).map(|client| Example::new(client, of.unit));
        Some(Self {
            cause: name,
            count,
            text: format!("{what}{verb}{when} ({name}): {meaning}; {next_step}"),
            nodes: nodes.into_iter().collect(),
            examples: examples.collect(),
            has_more,
        })
    }
}

/// The first few clients. One with a new detail goes first, since it may show another mistake.
fn varied(clients: Vec<Affected>) -> impl Iterator<Item = Affected> {
    let mut seen = BTreeSet::new();
    let is_new = |client: &Affected| seen.insert(client.detail.clone());
    let (new, repeated): (Vec<_>, Vec<_>) = clients.into_iter().partition(is_new);
    new.into_iter().chain(repeated).take(EXAMPLES_MAX)
}

impl Example {
    fn new(client: Affected, unit: Unit) -> Self {
        // the drops of a group's backlog are recorded under the group's filter
        let is_group = client.id.starts_with(SHARE_PREFIX);
        let names = [
            (if is_group { "group" } else { "client" }, &client.id),
            ("user", &client.username),
            ("tenant", &client.tenant),
        ];
        let names = names.into_iter().filter(|(_, name)| !name.is_empty());
        let mut parts = Vec::from_iter(names.map(|(label, name)| format!("{label} {name:?}")));
        match (&*client.address, &*client.other_address) {
            ("", _) => {}
            (address, "") => parts.push(format!("from {address}")),
            (address, other) => parts.push(format!("from {address} and {other}")),
        }
        let count = counted(client.count, unit.words().0);
        match unit {
            Unit::Clients => {}
            Unit::Waiting => parts.push(count),
            _ => parts.push(format!("{count}, the last {}", ago(client.seconds_ago))),
        }
        let mut text = parts.join(", ");
        if !client.detail.is_empty() {
            text = format!("{text}: {}", client.detail);
        }
        Self { client, text }
    }
}
