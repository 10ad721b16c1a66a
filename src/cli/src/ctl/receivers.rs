// SPDX-License-Identifier: Apache-2.0
//! `bridges`, `sinks`, `webhooks` and `dead-letters`: what the broker sends to other systems.

use std::collections::BTreeSet;

use anyhow::Result;
use reqwest::Method;
use serde_json::{Value, json};

use super::args::{LetterOrder, SinkOrder};
use super::context::{Context, part, with_query};
use super::exit::Exit;
use super::output::{Column, bytes, duration, items, payload, plain, print, print_table, tell};
use crate::outcome::counted;

const LETTERS_ROUTE: &str = "/api/v1/dead-letters";
const WEBHOOKS_ROUTE: &str = "/api/v1/webhooks";
pub(super) const BRIDGES: &[Column] = &[
    ("BRIDGE", "/name", plain),
    ("NODE", "/node", plain),
    ("STATE", "/state", plain),
    ("REMOTE", "/address", plain),
    ("QUEUED", "/queued", plain),
    ("OUT/S", "/out/per_second", plain),
    ("IN/S", "/in/per_second", plain),
    ("PROBLEMS", "/problems", plain),
];
pub(super) const SINKS: &[Column] = &[
    ("SINK", "/name", plain),
    ("NODE", "/node", plain),
    ("STATE", "/state", plain),
    ("DATABASE", "/address", plain),
    ("QUEUED", "/queued", plain),
    ("ROWS/S", "/out/per_second", plain),
    ("PROBLEMS", "/problems", plain),
];
const CELLS: &[Column] = &[("COLUMN", "/name", plain), ("VALUE", "/value", plain)];
const WEBHOOKS: &[Column] = &[
    ("WEBHOOK", "/name", plain),
    ("NODE", "/node", plain),
    ("STATE", "/state", plain),
    ("URL", "/url", plain),
    ("BACKLOG", "/backlog_bytes", bytes),
    ("AGE", "/backlog_age_seconds", duration),
    ("LAST ERROR", "/last_error", plain),
];
const TESTS: &[Column] = &[
    ("NODE", "/node", plain),
    ("STATUS", "/status", plain),
    ("MS", "/duration_ms", plain),
    ("ERROR", "/error", plain),
];
const SOURCES: &[Column] = &[
    ("SOURCE", "/source", plain),
    ("NODE", "/node", plain),
    ("LETTERS", "/count", plain),
    ("SIZE", "/bytes", bytes),
];
const LETTERS: &[Column] = &[
    ("NODE", "/node", plain),
    ("ID", "/id", plain),
    ("AT", "/at", plain),
    ("TOPIC", "/topic", plain),
    ("CLIENT", "/client_id", plain),
    ("REASON", "/reason", plain),
    ("PAYLOAD", "/payload", payload),
];

pub(super) fn bridges(ctl: &Context, kind: &str, columns: &[Column]) -> Result<()> {
    let bridges = ctl.settled(|| {
        let mut bridges = items(&ctl.get("/api/v1/bridges")?).to_vec();
        bridges.retain(|row| row["kind"].as_str().unwrap_or("bridge") == kind);
        let down = bridges.iter().find(|row| row["state"] != "connected");
        let pending =
            down.map(|row| format!("{} is {}", plain(&row["name"]), plain(&row["state"])));
        Ok((bridges, pending))
    })?;
    ctl.list(columns, &bridges, 0)
}

pub(super) fn try_sink(ctl: &Context, order: &SinkOrder) -> Result<()> {
    let SinkOrder::Try {
        name,
        topic,
        payload,
    } = order;
    let path = format!("/api/v1/sinks/{}/try", part(name)?);
    let body = json!({"topic": topic, "payload": payload});
    let answer = ctl.send(Method::POST, &path, &body)?;
    ctl.show(&answer, || match answer["line"].as_str() {
        Some(line) => drop(print(line)),
        None if answer["refusal"].is_null() && answer["is_skipped"] != true => {
            print_table(CELLS, items(&answer["columns"]));
            for row in items(&answer["more_rows"]) {
                print_table(CELLS, items(row));
            }
        }
        None => {}
    });
    if let Some(warning) = answer["warning"].as_str() {
        tell(&format!("the table's types are not known: {warning}"));
    }
    match answer["refusal"].as_str() {
        _ if answer["is_selected"] == false => {
            Err(Exit::Failed.because(format!("no filter of {name} matches this topic")))
        }
        Some(why) => {
            Err(Exit::Failed.because(format!("this message would become a dead letter: {why}")))
        }
        None if answer["is_skipped"] == true => Err(Exit::Failed.because(format!(
            "{name} would skip this message: it does not meet only, or each finds no item"
        ))),
        None => Ok(()),
    }
}

pub(super) fn webhooks(ctl: &Context) -> Result<()> {
    ctl.list(WEBHOOKS, items(&ctl.get(WEBHOOKS_ROUTE)?), 0)
}

pub(super) fn test_webhook(ctl: &Context, name: &str) -> Result<()> {
    let path = format!("/api/v1/webhooks/{}/test", part(name)?);
    let answer = ctl.ask(Method::POST, &path)?;
    let results = items(&answer["results"]);
    ctl.list(TESTS, results, 0)?;
    let text = format!("the receiver of {name} has not accepted the test");
    Exit::Failed.unless(results.iter().all(|test| test["error"].is_null()), text)
}

/// The letters of one source on one node.
struct Holder {
    node: String,
    query: String,
    count: u64,
    last_id: Option<u64>,
}

pub(super) fn dead_letters(ctl: &Context, order: &LetterOrder) -> Result<()> {
    let mut sources = items(&ctl.get(LETTERS_ROUTE)?).to_vec();
    sources.retain(|row| order.node.as_ref().is_none_or(|node| row["node"] == *node));
    let Some(source) = &order.source else {
        return ctl.list(SOURCES, &sources, 0);
    };
    let id = order.id.map(|id| id.to_string());
    let names = BTreeSet::from_iter(sources.iter().map(|row| plain(&row["source"])));
    sources.retain(|row| row["source"] == *source);
    let query = with_query("", &[("source", Some(source))]);
    let holders = Vec::from_iter(sources.iter().map(|row| Holder {
        node: plain(&row["node"]),
        query: with_query(
            &query,
            &[("node", row["node"].as_str()), ("id", id.as_deref())],
        ),
        count: row["count"].as_u64().filter(|_| id.is_none()).unwrap_or(1),
        last_id: row["last_id"].as_u64(),
    }));
    let count = holders.iter().map(|holder| holder.count).sum();
    let of_tenant = ctl.flags.tenant.as_ref();
    let of_tenant = of_tenant.map_or_else(String::new, |name| format!(" in the tenant {name}"));
    if holders.is_empty() {
        ctl.check_complete()?;
        let hint = match Vec::from_iter(names).join(", ") {
            names if names.is_empty() => names,
            names => format!("; these sources have some: {names}"),
        };
        return Err(
            Exit::NotFound.because(format!("{source} has no dead letters{of_tenant}{hint}"))
        );
    } else if holders.len() > 1 && id.is_some() {
        return Err(Exit::Usage.because("several nodes have such letters, so --id needs --node"));
    }
    let incomplete = ctl.check_complete();
    if order.resend {
        if source.starts_with("bridge/") && has_retained(ctl, &holders)? {
            ctl.confirm("some of these letters are retained messages, which replace any newer value of their topics")?;
        }
        let runs = match source.starts_with("group/") && holders.len() > 1 {
            true => runs_by_age(ctl, &holders)?,
            false => Vec::from_iter(holders.iter().map(|holder| (holder, holder.last_id))),
        };
        resend(ctl, &runs)?;
    } else if order.delete {
        ctl.confirm(&format!(
            "this deletes {count} dead letters of {source}{of_tenant}"
        ))?;
        let mut deleted = 0;
        for Holder { query, .. } in &holders {
            let answer = ctl.ask(Method::DELETE, &format!("{LETTERS_ROUTE}/messages{query}"))?;
            deleted += answer["deleted"].as_u64().unwrap_or_default();
        }
        let text = format!("deleted {}", counted(deleted, "letter"));
        ctl.changed(&json!({"deleted": deleted}), &text)?;
    } else {
        ctl.list(LETTERS, &read(ctl, &holders, order.limit.limit)?, count)?;
    }
    incomplete
}

fn read(ctl: &Context, holders: &[Holder], limit: usize) -> Result<Vec<Value>> {
    let mut rows = Vec::new();
    for Holder { node, query, .. } in holders {
        let mut next = Some(0);
        while let Some(from) = next.filter(|_| rows.len() < limit) {
            let page = letters(ctl, query, from, 100)?;
            let letters = items(&page["items"]).iter().filter_map(Value::as_object);
            for mut letter in letters.cloned() {
                letter.insert("node".to_owned(), node.as_str().into());
                rows.push(letter.into());
            }
            next = page["next"].as_u64();
        }
    }
    rows.truncate(limit);
    Ok(rows)
}

fn has_retained(ctl: &Context, holders: &[Holder]) -> Result<bool> {
    for Holder { query, .. } in holders {
        let mut next = Some(0);
        while let Some(from) = next {
            let page = letters(ctl, query, from, 1000)?;
            if items(&page["items"])
                .iter()
                .any(|letter| letter["retain"] == true)
            {
                return Ok(true);
            }
            next = page["next"].as_u64();
        }
    }
    Ok(false)
}

/// A holder, and the last of its letters that is sent before the next run.
type Run<'a> = (&'a Holder, Option<u64>);

/// A job's letter is on its worker's node, so those of one key may be on several. An id is a time.
fn runs_by_age<'a>(ctl: &Context, holders: &'a [Holder]) -> Result<Vec<Run<'a>>> {
    let mut all = Vec::new();
    for holder in holders {
        let rows = read(ctl, std::slice::from_ref(holder), usize::MAX)?;
        all.extend(rows.iter().map(|row| (holder, row["id"].as_u64())));
    }
    all.sort_by_key(|(_, id)| *id);
    let runs = all.chunk_by(|one, next| one.0.node == next.0.node);
    Ok(runs.filter_map(|run| run.last().copied()).collect())
}

fn resend(ctl: &Context, runs: &[Run<'_>]) -> Result<()> {
    let (mut sent, mut failed, mut error) = (0, 0, None);
    let mut begun = BTreeSet::new();
    for (Holder { node, query, .. }, last_id) in runs {
        // a later run would try the failed letters again
        if !begun.insert(node) && error.is_some() {
            break;
        }
        let (last_id, mut resume) = (last_id.map(|id| id.to_string()), None::<String>);
        loop {
            let path = format!("{LETTERS_ROUTE}/resend{query}");
            let path = with_query(
                &path,
                &[("to", last_id.as_deref()), ("resume", resume.as_deref())],
            );
            let step = ctl.ask(Method::POST, &path)?;
            sent += step["sent"].as_u64().unwrap_or_default();
            resume = step["resume"].as_u64().map(|id| id.to_string());
            failed += step["failed"].as_u64().unwrap_or_default();
            error = step["error"].as_str().map(str::to_owned).or(error);
            if resume.is_none() {
                break;
            }
            tell(&format!(
                "sent {}; {failed} failed",
                counted(sent, "letter")
            ));
        }
    }
    let answer = json!({"sent": sent, "failed": failed, "error": error});
    ctl.changed(&answer, &format!("sent {}", counted(sent, "letter")))?;
    match error {
        Some(error) => Err(Exit::Failed.because(format!(
            "{} failed again, and all that were not sent stay: {error}\n\
             except for a sink, a failed letter holds up the later ones of its topic or client; delete it with --id ID --delete",
            counted(failed, "letter")
        ))),
        None => Ok(()),
    }
}

fn letters(ctl: &Context, query: &str, from: u64, count: usize) -> Result<Value> {
    let path = format!("{LETTERS_ROUTE}/messages{query}&from={from}&page_size={count}");
    ctl.get(&path)
}
