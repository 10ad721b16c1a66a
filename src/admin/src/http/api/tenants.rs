// SPDX-License-Identifier: Apache-2.0
//! Creates, changes and deletes tenants, and shows what they use.

use std::array;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use corqtt_codec::namespace;
use corqtt_platform::random;
use corqtt_port::inspect::Search;
use corqtt_port::kernel::wall_ms;
use corqtt_shards::Probe;
use corqtt_shards::tenants::{Bucket, Quota, Record, TenantRecord, TenantState, Tenants};
use futures_util::future::join;
use futures_util::future::try_join;
use serde::{Deserialize, Serialize};
use tokio::sync::MutexGuard;
use utoipa::{IntoParams, ToSchema};

use super::leader::no_majority;
use super::local::bans;
use super::local::clients::rfc3339;
use super::local::records;
use super::local::tenants::{ByQuota, CONFIRM_TENANT, USAGE, Usage};
use super::local::totals::{self, TENANT_TOTALS};
use super::paging::{Found, Page, Paging};
use super::peers::{Unanswered, list_headers};
use super::request::NodeRequest;
use super::tenant_logins::Reuse;
use crate::http::error::{Answer, Failure};
use crate::http::extract::{Params, PathParts, parse_body};
use crate::http::precondition::{Precondition, exists, is_gone};
use crate::http::scoped::{check_name, no_tenant};
use crate::http::sources::{Shared, Sources};
use crate::http::totals::{ByTenant, raise};

const TENANTS_MAX: usize = 50_000;
/// So many deletions are remembered, for a node that has been down meanwhile.
const DELETED_MAX: usize = 10_000;
/// Leaves room for the sums of all nodes, and is exact in JavaScript.
const QUOTA_MAX: u64 = 1 << 53;
const FORGOTTEN: &str = "with storage-way memory, a restart forgets this tenant and locks its users out; set storage-way to fjall";

/// Creates or changes the tenant with this name.
pub(super) const CHANGE_TENANT: NodeRequest<(String, TenantChange), Changed> =
    NodeRequest::slow("ChangeTenant", |sources, (name, change)| {
        Box::pin(change_here(sources, name, change, Precondition::None))
    });
/// The same with a precondition.
pub(super) const CHANGE_TENANT_IF: NodeRequest<(String, TenantChange, Precondition), Changed> =
    NodeRequest::slow("ChangeTenantIf", |sources, (name, change, precondition)| {
        Box::pin(change_here(sources, name, change, *precondition))
    });

/// By `connections`, `sessions`, `subscriptions`, `queued_bytes`, `retained_bytes`, `messages_per_second` and `bytes_per_second`.
type Amounts = BTreeMap<String, u64>;

#[derive(Debug, Serialize, ToSchema)]
struct Tenant {
    name: String,
    /// `active` or `suspended`.
    state: &'static str,
    created_at: String,
    /// By the quota's name; 0 is no limit.
    #[schema(value_type = BTreeMap<String, u64>)]
    quotas: Amounts,
    /// On all nodes together. Not in the answer to a change.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<BTreeMap<String, u64>>)]
    usage: Option<Amounts>,
    /// How often each quota has refused or slowed a client since the nodes started.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<BTreeMap<String, u64>>)]
    reached: Option<Amounts>,
    /// On all nodes together, since the tenant was created. Not in the answer to a change.
    #[serde(skip_serializing_if = "Option::is_none")]
    totals: Option<TenantTotals>,
}

/// What a tenant's clients have published, and were sent. Bytes are those of payloads.
#[derive(Debug, Serialize, ToSchema)]
struct TenantTotals {
    messages_received: u64,
    bytes_received: u64,
    messages_sent: u64,
    bytes_sent: u64,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct OneTenant {
    #[serde(flatten)]
    tenant: Tenant,
    missing_nodes: Vec<String>,
    /// What an operator should know about a change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    warnings: Vec<&'static str>,
}

impl Tenant {
    fn new(record: &TenantRecord, usage: Option<(Usage, &ByTenant)>) -> Self {
        let named = |amounts: ByQuota| {
            let names = Quota::ALL.map(|quota| quota.name().to_owned());
            names.into_iter().zip(amounts).collect()
        };
        Self {
            name: record.name.to_string(),
            state: if record.state == TenantState::Active {
                "active"
            } else {
                "suspended"
            },
            created_at: rfc3339(record.created_at_ms()),
            quotas: named(record.quotas),
            usage: usage.map(|(usage, _)| named(usage.0)),
            reached: usage.map(|(usage, _)| named(usage.1)),
            totals: usage.map(|(_, all)| {
                let [messages_received, bytes_received, messages_sent, bytes_sent] =
                    all.get(&record.namespace()).copied().unwrap_or_default();
                TenantTotals {
                    messages_received,
                    bytes_received,
                    messages_sent,
                    bytes_sent,
                }
            }),
        }
    }
}

fn table(sources: &Sources) -> Result<&Tenants, Failure> {
    sources
        .api
        .tenants()
        .ok_or_else(|| Failure::not_found("this broker has no tenants"))
}

fn quota(name: &str) -> Result<usize, Failure> {
    let names = Quota::ALL.map(Quota::name);
    let unknown = || {
        Failure::bad_request(format!(
            "{name} is no quota; there are {}",
            names.join(", ")
        ))
    };
    names
        .iter()
        .position(|known| *known == name)
        .ok_or_else(unknown)
}

/// The nodes' sums, and the nodes that do not answer.
async fn usage(
    sources: &Arc<Sources>,
    only: Option<String>,
) -> (BTreeMap<Box<str>, Usage>, Vec<String>) {
    let mut gathered = USAGE.gather(sources, &only).await;
    let mut sums = BTreeMap::<_, Usage>::new();
    for (name, usage) in gathered.items() {
        sums.entry(name).or_default().add(usage);
    }
    (sums, gathered.missing)
}

/// The cluster's totals of one tenant or of all. A node that does not answer counts with what it has stored.
async fn totals(sources: &Arc<Sources>, only: Option<&str>) -> Result<ByTenant, Failure> {
    let name = only.map(str::to_owned);
    let live = TENANT_TOTALS.gather(sources, &name).await;
    let mut by_node = BTreeMap::from_iter(live.answers);
    for record in totals::records(sources, only.map(Bucket::of)).await? {
        raise(by_node.entry(record.node).or_default(), record.totals);
    }
    let mut sums = ByTenant::new();
    for (namespace, counts) in by_node.into_values().flatten() {
        let sum = sums.entry(namespace).or_default();
        *sum = array::from_fn(|at| sum[at] + counts[at]);
    }
    Ok(sums)
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Order {
    /// A quota's name: the tenants that use most of it come first. By default, they are sorted by name.
    sort: Option<String>,
}

/// The tenants, with what they use. `search` looks at the name.
#[utoipa::path(get, path = "/api/v1/tenants", tag = "tenants", params(Paging, Order), responses((status = OK, body = Page<Tenant>)))]
pub(super) async fn list(
    State(sources): Shared,
    paging: Paging,
    Params(Order { sort }): Params<Order>,
) -> Result<Response, Failure> {
    let sort = sort.filter(|name| !name.is_empty());
    let sort = sort.as_deref().map(quota).transpose()?;
    let search = Search::new(&paging.window().search);
    let (mut scratch, mut all) = (String::new(), Vec::new());
    table(&sources)?.for_each(|record, _| {
        if record.state != TenantState::Deleted && search.finds(&record.name, &mut scratch) {
            all.push(record.clone());
        }
    });
    let ((sums, missing), totals) = if all.is_empty() {
        Default::default()
    } else {
        let (usage, totals) = join(usage(&sources, None), totals(&sources, None)).await;
        (usage, totals?)
    };
    let used = |record: &TenantRecord| sums.get(&record.name).copied().unwrap_or_default();
    if let Some(at) = sort {
        all.sort_by_cached_key(|record| Reverse(used(record).0[at]));
    }
    let total = all.len() as u64;
    paging.cut(&mut all);
    let items = all
        .iter()
        .map(|record| Tenant::new(record, Some((used(record), &totals))))
        .collect();
    let page = paging.page(Found { items, total });
    Ok((list_headers(total, &missing), Json(page)).into_response())
}

/// One tenant, with what it uses.
#[utoipa::path(get, path = "/api/v1/tenants/{name}", tag = "tenants", params(("name" = String, Path)), responses((status = OK, body = OneTenant)))]
pub(super) async fn one(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
) -> Answer<OneTenant> {
    let record = table(&sources)?
        .record(&name)
        .filter(|record| record.state != TenantState::Deleted);
    let record = record.ok_or_else(|| no_tenant(&name))?;
    let totals = totals(&sources, Some(&record.name));
    let ((mut sums, missing_nodes), totals) = join(usage(&sources, Some(name)), totals).await;
    let used = sums.remove(&record.name).unwrap_or_default();
    let tenant = Tenant::new(&record, Some((used, &totals?)));
    Ok(Json(OneTenant {
        tenant,
        missing_nodes,
        warnings: Vec::new(),
    }))
}

/// What is not named stays as it is. Unknown fields are refused, because a misspelt quota would limit nothing.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct TenantChange {
    /// `active` or `suspended`.
    state: Option<String>,
    /// By the quota's name; 0 or `null` removes the limit.
    quotas: BTreeMap<String, Option<u64>>,
}

impl TenantChange {
    fn apply(&self, record: &mut TenantRecord) -> Result<(), Failure> {
        record.state = match self.state.as_deref() {
            None => record.state,
            Some("active") => TenantState::Active,
            Some("suspended") => TenantState::Suspended,
            Some(_) => return Err(Failure::bad_request("state must be active or suspended")),
        };
        for (name, limit) in &self.quotas {
            let limit = Some(limit.unwrap_or(0)).filter(|limit| *limit <= QUOTA_MAX);
            record.quotas[quota(name)?] = limit
                .ok_or_else(|| Failure::bad_request(format!("{name} is at most {QUOTA_MAX}")))?;
        }
        Ok(())
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Changed {
    /// The tenant's new record.
    entry: String,
    is_new: bool,
    missing_nodes: Vec<String>,
}

/// Creates or changes a tenant on all nodes. The clients of a suspended tenant are disconnected, and its data stays.
#[utoipa::path(put, path = "/api/v1/tenants/{name}", tag = "tenants", params(("name" = String, Path), Reuse, Precondition), request_body = TenantChange, responses((status = OK, body = OneTenant)))]
pub(super) async fn put(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
    Params(reuse): Params<Reuse>,
    precondition: Precondition,
    body: Bytes,
) -> Answer<OneTenant> {
    let change: TenantChange = if body.is_empty() {
        TenantChange::default()
    } else {
        parse_body(&body)?
    };
    check_name(&name)?;
    if precondition != Precondition::Present {
        reuse.check(&sources, &name).await?;
    }
    // two nodes that created one tenant at once would each begin a generation, and one of those would be deleted with its data
    let changed = if precondition == Precondition::None {
        CHANGE_TENANT.ask_leader(&sources, &(name, change)).await?
    } else {
        let request = (name, change, precondition);
        CHANGE_TENANT_IF.ask_leader(&sources, &request).await?
    };
    let record = TenantRecord::of_entry(&changed.entry).ok_or_else(|| {
        Failure::unavailable("the leader's answer cannot be read", "repeat the request")
    })?;
    let is_forgotten = changed.is_new
        && sources.cluster.is_none()
        && sources.settings.borrow()["storage-way"] == "memory";
    if is_forgotten {
        log::warn!(tenant = &*record.name; "{FORGOTTEN}");
    }
    Ok(Json(OneTenant {
        tenant: Tenant::new(&record, None),
        warnings: Vec::from_iter(is_forgotten.then_some(FORGOTTEN)),
        missing_nodes: changed.missing_nodes,
    }))
}

async fn change_here(
    sources: &Arc<Sources>,
    name: &str,
    change: &TenantChange,
    precondition: Precondition,
) -> Result<Changed, Failure> {
    let stored = Stored::lock(sources, name).await?;
    let mut record = match stored.live() {
        Some(_) if precondition == Precondition::Absent => {
            return Err(exists(format!("the tenant {name} exists")));
        }
        Some(record) => record.clone(),
        None if precondition == Precondition::Present => {
            return Err(is_gone(format!("there is no tenant {name}")));
        }
        None if table(sources)?.count() >= TENANTS_MAX => {
            return Err(Failure::conflict(format!(
                "there are {TENANTS_MAX} tenants already; delete some first"
            )));
        }
        None => {
            let random = random::draw()
                .map_err(|error| Failure::unavailable("the tenant has no id", error.to_string()))?;
            TenantRecord::new(name, stored.current(), wall_ms(), random)
        }
    };
    change.apply(&mut record)?;
    Ok(Changed {
        entry: record.entry(),
        is_new: stored.live().is_none(),
        missing_nodes: stored.replace(sources, record).await?,
    })
}

/// Deletes a tenant. Its clients are disconnected, and its sessions and retained messages are freed in the background.
#[utoipa::path(delete, path = "/api/v1/tenants/{name}", tag = "tenants", params(("name" = String, Path)), responses((status = OK, body = Unanswered)))]
pub(super) async fn delete(
    State(sources): Shared,
    PathParts(name): PathParts<String>,
) -> Answer<Unanswered> {
    let stored = Stored::lock(&sources, &name).await?;
    let mut record = stored.live().ok_or_else(|| no_tenant(&name))?.clone();
    record.state = TenantState::Deleted;
    let missing_nodes = stored.replace(&sources, record).await?;
    let all_bans = sources.shards.ask(0, Probe::Bans).await?;
    let own = all_bans
        .iter()
        .filter(|ban| ban.namespace.as_deref().map(namespace::tenant) == Some(&name));
    let own = Vec::from_iter(own.map(|ban| ban.entry().into()));
    let mut deleted = Vec::new();
    table(&sources)?.for_each(|record, _| {
        deleted.extend((record.state == TenantState::Deleted).then(|| record.clone()))
    });
    deleted.sort_by_key(|record| Reverse(record.changed_at_ms));
    let obsolete = deleted.get(DELETED_MAX..).unwrap_or_default();
    for oldest in obsolete {
        // an older record that has been left over would revive the tenant
        let others = table(&sources)?
            .records(&oldest.name)
            .into_iter()
            .filter(|other| other.rank() < oldest.rank());
        records::remove(&sources, &Vec::from_iter(others)).await?;
    }
    try_join(
        bans::remove(&sources, &own),
        records::remove(&sources, obsolete),
    )
    .await?;
    Ok(Json(Unanswered { missing_nodes }))
}

/// The records of one name, while no other request on this node changes them.
struct Stored<'a> {
    records: Vec<TenantRecord>,
    _lock: MutexGuard<'a, ()>,
}

impl<'a> Stored<'a> {
    /// Reads the agreed state: a node that has missed a tenant would create it anew, and so delete its data.
    async fn lock(sources: &'a Sources, name: &str) -> Result<Self, Failure> {
        check_name(name)?;
        let locks = &sources.api.changing_tenant;
        let _lock = locks[name.bytes().map(usize::from).sum::<usize>() % locks.len()]
            .lock()
            .await;
        let Some(cluster) = &sources.cluster else {
            sources.queries.settle().await?;
            return Ok(Self {
                records: table(sources)?.records(name),
                _lock,
            });
        };
        cluster.catch_up().await.map_err(no_majority)?;
        let records = records::read(sources, &TenantRecord::prefix(name)).await?;
        Ok(Self { records, _lock })
    }

    fn current(&self) -> Option<&TenantRecord> {
        self.records.iter().max_by_key(|record| record.rank())
    }

    fn live(&self) -> Option<&TenantRecord> {
        self.current()
            .filter(|record| record.state != TenantState::Deleted)
    }

    /// Returns the nodes that have not confirmed the new record.
    async fn replace(
        &self,
        sources: &Arc<Sources>,
        mut record: TenantRecord,
    ) -> Result<Vec<String>, Failure> {
        if self.current() != Some(&record) {
            record.changed_at_ms = wall_ms().max(record.changed_at_ms + 1);
        }
        records::add(sources, &record).await?;
        let former = self.records.iter().filter(|other| **other != record);
        let confirmed = CONFIRM_TENANT.gather(sources, &record.entry()).await;
        records::remove(sources, &Vec::from_iter(former.cloned())).await?;
        Ok(confirmed.missing)
    }
}
