// SPDX-License-Identifier: Apache-2.0
//! `delayed`: lists and cancels the messages that wait for their time.

use anyhow::Result;
use reqwest::Method;
use serde_json::{Value, json};

use super::args::DelayedOrder;
use super::context::{Context, with_query};
use super::exit::Exit;
use super::output::{Column, items, payload, plain, print_table, tell};
use crate::outcome::counted;

const ROUTE: &str = "/api/v1/delayed";
/// The messages that are shown before a cancellation.
const EXAMPLES: usize = 10;
/// The most messages that the API lists, and thus that are counted before a cancellation.
const COUNTED_MAX: u64 = 1000;
const MESSAGES: &[Column] = &[
    ("DUE", "/due_at", plain),
    ("ID", "/id", plain),
    ("NODE", "/node", plain),
    ("TOPIC", "/topic", plain),
    ("QOS", "/qos", plain),
    ("CLIENT", "/client_id", plain),
    ("USER", "/username", plain),
    ("PAYLOAD", "/payload", payload),
];

pub(super) fn run(ctl: &Context, order: &DelayedOrder) -> Result<()> {
    let selection = [
        ("filter", order.filter.as_deref()),
        ("client", order.client.as_deref()),
        ("user", order.user.as_deref()),
        ("id", order.id.as_deref()),
    ];
    let path = with_query(ROUTE, &selection);
    let limit = if order.cancel {
        COUNTED_MAX
    } else {
        order.limit
    };
    let list = ctl.get(&with_query(&path, &[("limit", Some(&limit.to_string()))]))?;
    let rows = items(&list["items"]);
    if rows.is_empty() && list["complete"] == true && (order.cancel || order.id.is_some()) {
        return Err(Exit::NotFound.because(
            "no such delayed message waits; it may have been published, or be a tenant's, which needs --tenant",
        ));
    } else if order.cancel {
        return confirm(ctl, &list).and_then(|()| cancel(ctl, &path));
    }
    ctl.list(MESSAGES, rows, 0)?;
    if list["more"] == true {
        let waiting = &list["waiting"];
        tell(&format!(
            "the first {limit}; {waiting} wait in all; --limit shows more"
        ));
    }
    let text =
        "a node has too many delayed messages to read within 10 s, so this may be incomplete";
    Exit::Incomplete.unless(list["complete"] == true, text)
}

fn confirm(ctl: &Context, list: &Value) -> Result<()> {
    let rows = items(&list["items"]);
    if !ctl.flags.json {
        print_table(MESSAGES, &rows[..rows.len().min(EXAMPLES)]);
    }
    let bound = match list["more"] == true || list["complete"] != true {
        true => "at least ",
        false => "",
    };
    let count = counted(rows.len() as u64, "delayed message");
    ctl.confirm(&format!("this cancels {bound}{count}"))
}

fn cancel(ctl: &Context, path: &str) -> Result<()> {
    let (mut cancelled, mut is_complete, mut resume) = (0, true, None::<String>);
    loop {
        let path = with_query(path, &[("resume", resume.as_deref())]);
        let step = ctl.ask(Method::DELETE, &path)?;
        cancelled += step["cancelled"].as_u64().unwrap_or_default();
        is_complete &= step["complete"] == true;
        let text = format!("cancelled {}", counted(cancelled, "message"));
        resume = step["resume"].as_str().map(str::to_owned);
        if resume.is_none() {
            let summary = json!({"cancelled": cancelled, "missing_nodes": step["missing_nodes"]});
            ctl.changed(&summary, &text)?;
            let text = "some messages were moving between nodes, or on a node that is cut off; repeat the command";
            return Exit::Incomplete.unless(is_complete, text);
        }
        tell(&format!("{text} so far"));
    }
}
