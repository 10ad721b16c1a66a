// SPDX-License-Identifier: Apache-2.0
//! `tenants`: who shares the broker, and within which quotas.

use anyhow::Result;
use reqwest::Method;
use serde_json::{Map, Value, json};

use super::args::{TenantCommand, TenantOrder};
use super::context::{Context, part, with_query};
use super::exit::{self, Exit};
use super::output::{Column, bytes, items, plain, print, print_table, tell};

const ROUTE: &str = "/api/v1/tenants";
const NAMES_SHOWN_MAX: usize = 20;
const TENANTS: &[Column] = &[
    ("TENANT", "/name", plain),
    ("STATE", "/state", plain),
    ("CONNECTIONS", "/usage/connections", plain),
    ("SESSIONS", "/usage/sessions", plain),
    ("SUBSCRIPTIONS", "/usage/subscriptions", plain),
    ("QUEUED", "/usage/queued_bytes", bytes),
    ("RETAINED", "/usage/retained_bytes", bytes),
    ("IN/S", "/usage/messages_per_second", plain),
    ("RECEIVED", "/totals/messages_received", plain),
    ("SENT", "/totals/messages_sent", plain),
];
const TOTALS: &[Column] = &[
    ("MESSAGES RECEIVED", "/messages_received", plain),
    ("BYTES RECEIVED", "/bytes_received", plain),
    ("MESSAGES SENT", "/messages_sent", plain),
    ("BYTES SENT", "/bytes_sent", plain),
];
const QUOTAS: &[Column] = &[
    ("QUOTA", "/name", plain),
    ("USED", "/used", plain),
    ("LIMIT", "/limit", plain),
    ("REACHED", "/reached", plain),
];

pub(super) fn run(ctl: &Context, command: Option<TenantCommand>) -> Result<()> {
    let Some(command) = command else {
        return ctl.list_pages(TENANTS, ROUTE, 100);
    };
    match command {
        TenantCommand::List {
            search,
            sort,
            limit,
        } => {
            let query = [("search", search.as_deref()), ("sort", sort.as_deref())];
            ctl.list_pages(TENANTS, &with_query(ROUTE, &query), limit.limit)
        }
        TenantCommand::Show { name } => show(ctl, &name),
        TenantCommand::Add(order) => add(ctl, &order),
        TenantCommand::Set(order) => change(ctl, &order.name, &quotas(&order), "changed"),
        TenantCommand::Suspend { name } => {
            change(ctl, &name, &json!({"state": "suspended"}), "suspended")
        }
        TenantCommand::Resume { name } => {
            change(ctl, &name, &json!({"state": "active"}), "resumed")
        }
        TenantCommand::Delete { name } => {
            let sessions = ctl.get(&route(&name)?)?["usage"]["sessions"].take();
            ctl.confirm(&format!("this deletes {name} with its {sessions} sessions, its retained messages, its bans and its totals; its users stay in their source"))?;
            ctl.change(Method::DELETE, &route(&name)?, &format!("deleted {name}"))
        }
    }
}

fn add(ctl: &Context, order: &TenantOrder) -> Result<()> {
    let name = &order.name;
    confirm_reuse(ctl, name)?;
    let confirmed = with_query(&route(name)?, &[("confirm", Some("true"))]);
    match ctl.create(Method::PUT, &confirmed, &quotas(order)) {
        Err(error) if exit::unmet_precondition(&error).is_some() => {
            Err(Exit::Failed.because(format!("{name} exists; tenants set changes it")))
        }
        answer => report(ctl, &answer?, name, "added"),
    }
}

/// Asks before a deleted tenant's name is used again, if its former clients could log in.
fn confirm_reuse(ctl: &Context, name: &str) -> Result<()> {
    let logins = ctl.get(&format!("{}/logins", route(name)?))?;
    if logins["was_deleted"] != true {
        return Ok(());
    }
    let names = |key: &str| {
        let all = items(&logins[key]);
        let shown = Vec::from_iter(all.iter().take(NAMES_SHOWN_MAX).map(plain)).join(", ");
        match all.len().saturating_sub(NAMES_SHOWN_MAX) {
            0 => (!all.is_empty()).then_some(shown),
            more => Some(format!("{shown} and {more} more")),
        }
    };
    let ways_in = [
        names("users").map(|users| format!("it has left the users {users}")),
        names("unlisted_sources")
            .map(|names| format!("the users of the source {names} cannot be listed")),
        (logins["by_certificate"] == true)
            .then(|| "client certificates can name a tenant".to_owned()),
        names("listeners").map(|names| format!("the listener {names} is of this tenant")),
    ];
    let ways_in = Vec::from_iter(ways_in.into_iter().flatten()).join(", and ");
    let text = format!(
        "clients of the deleted {name} may get into the new one, even if they were banned: {ways_in}; withdraw their logins, or choose another name"
    );
    // as in the API, only users need a confirmation
    if names("users")
        .or_else(|| names("unlisted_sources"))
        .is_some()
    {
        return ctl.confirm(&text);
    }
    if !ways_in.is_empty() {
        tell(&format!("warning: {text}"));
    }
    Ok(())
}

fn route(name: &str) -> Result<String> {
    Ok(format!("{ROUTE}/{}", part(name)?))
}

fn quotas(order: &TenantOrder) -> Value {
    json!({"quotas": Map::from_iter(order.quota.iter().map(|(name, limit)| (name.clone(), json!(limit))))})
}

fn show(ctl: &Context, name: &str) -> Result<()> {
    let tenant = ctl.get(&route(name)?)?;
    let row = |(quota, limit): (&String, &Value)| {
        let limit = Some(limit).filter(|limit| **limit != 0);
        json!({"name": quota, "used": tenant["usage"][quota], "limit": limit, "reached": tenant["reached"][quota]})
    };
    ctl.show(&tenant, || {
        let (state, created_at) = (plain(&tenant["state"]), plain(&tenant["created_at"]));
        print(&format!("{name} is {state}, created at {created_at}"));
        let quotas = tenant["quotas"].as_object().into_iter().flatten();
        print_table(QUOTAS, &Vec::from_iter(quotas.map(row)));
        print("");
        print_table(TOTALS, std::slice::from_ref(&tenant["totals"]));
    });
    ctl.check_complete()
}

fn change(ctl: &Context, name: &str, body: &Value, done: &str) -> Result<()> {
    match ctl.update(Method::PUT, &route(name)?, body) {
        Err(error) if exit::unmet_precondition(&error).is_some() => Err(Exit::NotFound.because(
            format!("there is no tenant {name}; corqtt ctl tenants lists them"),
        )),
        answer => report(ctl, &answer?, name, done),
    }
}

fn report(ctl: &Context, answer: &Value, name: &str, done: &str) -> Result<()> {
    for warning in items(&answer["warnings"]) {
        tell(&format!("warning: {}", plain(warning)));
    }
    ctl.changed(answer, &format!("{done} {name}"))
}
