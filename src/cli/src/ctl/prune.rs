// SPDX-License-Identifier: Apache-2.0
//! `sessions prune` and `retained --prune`: show what would go, ask, and delete it.

use anyhow::Result;
use reqwest::Method;
use serde_json::{Value, json};

use super::args::SessionSelection;
use super::clients::duration_text;
use super::context::{Context, with_query};
use super::exit::Exit;
use super::output::{Column, bytes, items, plain, print, print_table, tell};
use crate::outcome::counted;

const SESSIONS: &[Column] = &[
    ("CLIENT", "/id", plain),
    ("NODE", "/node", plain),
    ("MESSAGES", "/messages", plain),
    ("OFFLINE SINCE", "/offline_since", plain),
];
const TOPICS: &[Column] = &[("TOPIC", "", plain)];

/// What differs between the two commands.
struct Subject {
    /// The route, with the selection.
    path: String,
    noun: &'static str,
    /// In the past tense.
    verb: &'static str,
    examples: &'static [Column],
    /// Each node has its own, so one that has missed the preview has to be skipped.
    is_per_node: bool,
}

pub(super) fn sessions(ctl: &Context, selection: &SessionSelection) -> Result<()> {
    let offline_for = selection.offline_for.map(duration_text);
    let query = [
        ("offline_for", offline_for.as_deref()),
        ("match", selection.pattern.as_deref()),
    ];
    let subject = Subject {
        path: with_query("/api/v1/prune/sessions", &query),
        noun: "offline session",
        verb: "ended",
        examples: SESSIONS,
        is_per_node: true,
    };
    let preview = ctl.get(&subject.path)?;
    let mut loss = format!(
        "this ends {} with {}",
        counted(number(&preview["count"]), subject.noun),
        counted(number(&preview["messages"]), "waiting message")
    );
    if let wills @ 1.. = number(&preview["wills"]) {
        loss += &format!(", and publishes {}", counted(wills, "delayed will"));
    }
    prune(ctl, &subject, &preview, &loss)
}

pub(super) fn retained(ctl: &Context, filter: &str) -> Result<()> {
    let subject = Subject {
        path: with_query("/api/v1/prune/retained", &[("filter", Some(filter))]),
        noun: "retained message",
        verb: "deleted",
        examples: TOPICS,
        is_per_node: false,
    };
    let preview = ctl.get(&subject.path)?;
    if filter.starts_with("$tenants/") && number(&preview["count"]) == 0 {
        tell("for a tenant's messages, give --tenant NAME, and the filter without $tenants/NAME/");
    }
    let loss = format!(
        "this deletes {} of {}",
        counted(number(&preview["count"]), subject.noun),
        bytes(&preview["bytes"])
    );
    prune(ctl, &subject, &preview, &loss)
}

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

/// With `--json`, prints one object: the preview if nothing is confirmed, and otherwise the result.
fn prune(ctl: &Context, subject: &Subject, preview: &Value, loss: &str) -> Result<()> {
    let mut result = preview.clone();
    let mut deleted = 0;
    if number(&preview["count"]) > 0 {
        show_preview(ctl, subject, preview);
        if ctl.flags.yes {
            tell(loss);
        }
        ctl.confirm(loss)
            .inspect_err(|_| ctl.show(preview, || {}))?;
        (deleted, result) = delete_all(ctl, subject, preview)?;
    }
    let summary = json!({
        "deleted": deleted,
        "missing_nodes": result["missing_nodes"],
        "problems": result["problems"],
    });
    ctl.show(&summary, || {
        print(&format!(
            "{} {}",
            subject.verb,
            counted(deleted, subject.noun)
        ));
    });
    let problems = Vec::from_iter(items(&result["problems"]).iter().map(plain));
    Exit::Incomplete.unless(problems.is_empty(), problems.join("; "))
}

fn show_preview(ctl: &Context, subject: &Subject, preview: &Value) {
    let examples = items(&preview["examples"]);
    if !ctl.flags.json {
        print_table(subject.examples, examples);
        if let more @ 1.. = number(&preview["count"]).saturating_sub(examples.len() as u64) {
            print(&format!("and {more} more"));
        }
    }
    // a missing node may have another member
    let loses = match items(&preview["missing_nodes"]).is_empty() {
        true => "loses",
        false => "may lose",
    };
    for group in items(&preview["groups"]) {
        let (name, filter) = (plain(&group["group"]), plain(&group["filter"]));
        let backlog = counted(number(&group["backlog"]), "message");
        tell(&format!(
            "$share/{name}/{filter} {loses} its last member, and its backlog of {backlog} unless another joins within a day"
        ));
    }
    for problem in items(&preview["problems"]) {
        tell(&plain(problem));
    }
}

/// Repeats the deletion for as long as the broker asks for that. Returns the total, and the last answer.
fn delete_all(ctl: &Context, subject: &Subject, preview: &Value) -> Result<(u64, Value)> {
    let missing = Vec::from_iter(items(&preview["missing_nodes"]).iter().map(plain)).join(",");
    let skipped = Some(&*missing).filter(|nodes| subject.is_per_node && !nodes.is_empty());
    let query = [
        ("as_of", preview["as_of"].as_str()),
        ("skip_nodes", skipped),
    ];
    let (path, mut deleted) = (with_query(&subject.path, &query), 0);
    loop {
        let answer = ctl.ask(Method::DELETE, &path)?;
        deleted += number(&answer["deleted"]);
        if answer["repeat"] != true {
            return Ok((deleted, answer));
        }
        tell(&format!(
            "{} {deleted} of {}",
            subject.verb, preview["count"]
        ));
    }
}
