// SPDX-License-Identifier: Apache-2.0
//! `status`, `reload`, `top` and `scrub`: how the nodes are doing.

use anyhow::Result;
use corqtt_admin::http::{NO_TENANT, TENANT_NOTE_PREFIX};
use reqwest::Method;
use serde_json::{Value, json};

use super::context::{Context, with_query};
use super::exit::{self, Exit};
use super::output::{Column, bytes, duration, find, items, plain, print, print_table, tell};
use super::{clients, login};

const STATUS: &[Column] = &[
    ("NODE", "/node", plain),
    ("STATE", "/state", plain),
    ("VERSION", "/version", plain),
    ("UPTIME", "/uptime", duration),
    ("CLIENTS", "/clients", plain),
    ("SESSIONS", "/sessions", plain),
    ("IN/S", "/received_rate", plain),
    ("OUT/S", "/sent_rate", plain),
    ("STORED", "/queued_messages", plain),
    ("MEMORY", "/memory_bytes", bytes),
    ("DISK FREE", "/disk_free_bytes", bytes),
];
const TOPICS: &[Column] = &[
    ("TOPIC", "/topic", plain),
    ("MESSAGES/S", "/message_rate", plain),
    ("BYTES/S", "/byte_rate", bytes),
    ("A PUBLISHER", "/client_id", plain),
];
const PUBLISHERS: &[Column] = &[
    ("PUBLISHER", "/id", plain),
    ("NODE", "/node", plain),
    ("MESSAGES/S", "/received_rate", plain),
];
const SUBSCRIBERS: &[Column] = &[
    ("SUBSCRIBER", "/id", plain),
    ("NODE", "/node", plain),
    ("MESSAGES/S", "/sent_rate", plain),
    ("QUEUED", "/queue", plain),
];
const RELOADS: &[Column] = &[
    ("NODE", "/node", plain),
    ("WHAT", "/what", plain),
    ("OF", "/of", plain),
    ("RESULT", "/result", plain),
    ("WHY", "/why", plain),
];
const SCRUBS: &[Column] = &[
    ("NODE", "/node", plain),
    ("RUNNING", "/running", plain),
    ("LAST PASS", "/last_pass/ended_at", plain),
    ("READ", "/last_pass/bytes", bytes),
    ("DAMAGED COPIES", "/damaged_copies", plain),
];

/// The metrics and problems of each node, as the Overview has them.
pub(super) fn nodes(ctl: &Context) -> Result<Vec<Value>> {
    let mut histories = match ctl.is_cluster()? {
        true => ctl.get("/api/v1/cluster/stat/history?seconds=10")?,
        false => Value::Null,
    };
    // a node that has never joined its cluster knows no members, not even itself
    if items(&histories).is_empty() {
        histories = json!([ctl.get("/api/v1/mqtt/stat/history?seconds=10")?]);
    }
    Ok(items(&histories).iter().map(summary).collect())
}

fn summary(history: &Value) -> Value {
    let current = &history["current"];
    let intervals = [items(&history["samples"]).last(), Some(current)];
    let sum = |pointer| {
        let values = intervals.map(|interval| interval?.pointer(pointer)?.as_f64());
        values.iter().flatten().sum::<f64>()
    };
    let rate = |pointer| {
        current
            .is_object()
            .then(|| sum(pointer) / sum("/seconds").max(1.0))
    };
    let silence = Some(plain(&history["err"])).filter(|why| !why.is_empty());
    let problems = match &silence {
        Some(why) => vec![format!("it does not answer: {why}")],
        None => items(&history["problems"]).iter().map(plain).collect(),
    };
    let has_error = find(&history["findings"], "severity", "error").is_object();
    let state = match (silence, problems.is_empty()) {
        (Some(_), _) => "down",
        (_, true) => "ok",
        _ if has_error => "error",
        _ => "warning",
    };
    let text = |finding: &Value| finding["text"].clone();
    let notes = items(&history["notes"]);
    let obstacles = items(&history["findings"]).iter().chain(notes);
    let obstacles = obstacles.filter(|finding| finding["blocks_restart"] == true);
    json!({
        "node": plain(&history["node"]),
        "state": state,
        "problems": problems,
        "notes": Vec::from_iter(notes.iter().map(text)),
        "blocks_restart": Vec::from_iter(obstacles.map(text)),
        "version": history["version"],
        "uptime": history["uptime"],
        "clients": current["total"]["clients"],
        "sessions": current["total"]["sessions"],
        "received_rate": rate("/total/received"),
        "sent_rate": rate("/total/sent"),
        "queued_messages": current["store"]["queued_messages"],
        "memory_bytes": current["memory_bytes"],
        "disk_free_bytes": current["store"]["disk_free_bytes"],
    })
}

/// The texts in a list of each node, behind the node's name.
fn listed(nodes: &[Value], list: &str) -> Vec<String> {
    let of_node = |node: &Value| {
        let name = Some(plain(&node["node"])).filter(|name| !name.is_empty());
        let name = name.unwrap_or_else(|| "broker".to_owned());
        let texts = items(&node[list]).iter().map(plain);
        Vec::from_iter(texts.map(|text| format!("{name}: {text}")))
    };
    nodes.iter().flat_map(of_node).collect()
}

/// Why one of these nodes must not be restarted.
pub(super) fn restart_obstacle(nodes: &[Value]) -> Option<String> {
    listed(nodes, "blocks_restart").into_iter().next()
}

pub(super) fn status(ctl: &Context) -> Result<()> {
    let mut nodes = ctl.settled(|| {
        let nodes = nodes(ctl)?;
        let first = listed(&nodes, "problems").into_iter().next();
        Ok((nodes, first))
    })?;
    login::note_members(ctl, &nodes);
    if let Some(tenant) = &ctl.flags.tenant {
        drop_notes_on_other_tenants(&mut nodes, tenant);
    }
    let problems = listed(&nodes, "problems");
    let (causes, gap) = causes(ctl, &nodes)?;
    let mut all = json!({"ok": problems.is_empty(), "nodes": nodes, "causes": causes});
    if let Some(gap) = &gap {
        all["causes_incomplete"] = json!(gap);
    }
    ctl.show(&all, || {
        print_table(STATUS, &nodes);
        for problem in &problems {
            print(problem);
        }
        for note in listed(&nodes, "notes") {
            print(&format!("note: {note}"));
        }
        causes.iter().for_each(print_cause);
        if let Some(gap) = &gap {
            print(&format!("note: {gap}"));
        }
    });
    match problems.len() {
        0 => Ok(()),
        count => Err(Exit::Failed.because(crate::outcome::counted(count as u64, "problem"))),
    }
}

fn drop_notes_on_other_tenants(nodes: &mut [Value], own: &str) {
    let is_of_other = |text: &str| {
        let subject = text.strip_prefix(TENANT_NOTE_PREFIX);
        subject.is_some_and(|rest| rest.split(' ').next() != Some(own))
    };
    for notes in nodes
        .iter_mut()
        .filter_map(|node| node["notes"].as_array_mut())
    {
        notes.retain(|note| !note.as_str().is_some_and(is_of_other));
    }
}

/// The notes on clients, and why some may be missing. That is no failure: the role `metrics` may not read them.
fn causes(ctl: &Context, nodes: &[Value]) -> Result<(Vec<Value>, Option<String>)> {
    let answer = match ctl.get("/api/v1/causes") {
        Ok(answer) => answer,
        // a wrong argument is a failure
        Err(error)
            if exit::status(&error) == Some(400) || error.to_string().contains(NO_TENANT) =>
        {
            return Err(error);
        }
        Err(error) => {
            let gap = format!("the notes on clients are not available: {error}");
            return Ok((Vec::new(), Some(gap)));
        }
    };
    let is_down = |name: &String| {
        nodes
            .iter()
            .any(|node| node["node"] == **name && node["state"] == "down")
    };
    let missing = items(&answer["missing_nodes"]).iter().map(plain);
    let missing = Vec::from_iter(missing.filter(|name| !is_down(name))).join(", ");
    let gap = format!("the notes on clients lack those of {missing}: no answer in time");
    Ok((
        items(&answer["items"]).to_vec(),
        (!missing.is_empty()).then_some(gap),
    ))
}

fn print_cause(cause: &Value) {
    let nodes = Some(plain(&cause["nodes"])).filter(|nodes| !nodes.is_empty());
    let nodes = nodes.as_deref().unwrap_or("broker");
    print(&format!("note: {nodes}: {}", plain(&cause["text"])));
    for example in items(&cause["examples"]) {
        print(&format!("  {}", plain(&example["text"])));
    }
    if cause["has_more"] == true {
        print("  and more clients");
    }
}

pub(super) fn reload(ctl: &Context, same_secrets: bool) -> Result<()> {
    let path = match same_secrets {
        true => "/api/v1/reload?same_secrets=true",
        false => "/api/v1/reload",
    };
    let answer = ctl.ask(Method::POST, path)?;
    let mut rows = Vec::new();
    for node in items(&answer) {
        let name = &node["node"];
        if node["err"] != "" {
            rows.push(json!({"node": name, "result": "unknown", "why": node["err"]}));
        }
        for mut item in items(&node["items"]).iter().cloned() {
            item["node"] = name.clone();
            rows.push(item);
        }
    }
    ctl.show(&answer, || print_table(RELOADS, &rows));
    let nodes_with = |result: &str| {
        let found = rows.iter().filter(|row| row["result"] == result);
        let mut names = Vec::from_iter(found.map(|row| plain(&row["node"])));
        names.dedup();
        let names = (!names.is_empty()).then(|| names.join(", "))?;
        Some(if names.is_empty() {
            "the broker".to_owned()
        } else {
            names
        })
    };
    if let Some(nodes) = nodes_with("needs-restart") {
        tell(&format!(
            "restart {nodes}, one at a time, to apply the rest"
        ));
    }
    match (nodes_with("refused"), nodes_with("unknown"), nodes_with("differs")) {
        (Some(nodes), ..) => Err(Exit::Failed.because(format!(
            "the refused items stay as they were at {nodes}; mend their files, and repeat this"
        ))),
        (_, Some(nodes), _) => Err(Exit::Incomplete.because(format!("no report from {nodes}"))),
        (.., Some(nodes)) => Err(Exit::Failed.because(format!(
            "the cluster secrets of {nodes} differ from those of the other nodes; give all nodes the same cluster.secret-file, and repeat this"
        ))),
        _ => {
            // a sink reads its token only when it connects, and a new address is bound only at a start
            let problems = match nodes(ctl) {
                Err(error) if exit::status(&error) == Some(401) => {
                    tell("the reload is applied, and has ended your login; log in again, and run corqtt ctl status to see whether the nodes would start with their files");
                    return Ok(());
                }
                nodes => listed(&nodes?, "problems"),
            };
            let obstacle = problems
                .into_iter()
                .find(|text| text.contains("would not start again"));
            obstacle.map_or(Ok(()), |text| Err(Exit::Failed.because(text)))
        }
    }
}

pub(super) fn top(ctl: &Context, limit: usize) -> Result<()> {
    let topics = ctl.get("/api/v1/topics/busiest")?;
    let topics = &items(&topics)[..limit.min(items(&topics).len())];
    let busiest = |measure: &str| -> Result<Vec<Value>> {
        let path = with_query(clients::route(ctl)?, &[("sort", Some(measure))]);
        let (mut rows, _) = ctl.pages(&path, limit)?;
        rows.retain(|row| row[measure].as_f64() > Some(0.0));
        Ok(rows)
    };
    let (publishers, subscribers) = (busiest("received_rate")?, busiest("sent_rate")?);
    let all = json!({"topics": topics, "publishers": publishers, "subscribers": subscribers});
    ctl.show(&all, || {
        print_table(TOPICS, topics);
        print("");
        print_table(PUBLISHERS, &publishers);
        print("");
        print_table(SUBSCRIBERS, &subscribers);
    });
    ctl.check_complete()
}

/// Fails while a node has damaged copies, or if this pass has found damage.
pub(super) fn scrub(ctl: &Context, begins: bool) -> Result<()> {
    const ROUTE: &str = "/api/v1/scrub";
    let before = ctl.get(ROUTE)?;
    if items(&before).is_empty() {
        return Err(Exit::Failed
            .because("only an embedded store is scrubbed, and no node that answers has one"));
    } else if begins {
        ctl.ask(Method::POST, ROUTE)?;
    }
    let earlier = |now: &Value, field: &str| {
        let same_node = items(&before).iter().find(|old| old["node"] == now["node"]);
        same_node.map(|old| old[field].clone()).unwrap_or_default()
    };
    let scrubs = ctl.settled(|| {
        let scrubs = ctl.get(ROUTE)?;
        let pending = items(&scrubs)
            .iter()
            .filter(|scrub| scrub["running"] == true)
            .count();
        let state = (pending > 0)
            .then(|| format!("{pending} of {} scrubs are running", items(&scrubs).len()));
        Ok((scrubs, state))
    })?;
    let scrubs = items(&scrubs);
    ctl.list(SCRUBS, scrubs, 0)?;
    for scrub in scrubs.iter().filter(|_| !ctl.flags.json) {
        for found in items(&scrub["findings"]) {
            let [at, damage, outcome] =
                ["found_at", "damage", "outcome"].map(|key| plain(&found[key]));
            let node = plain(&scrub["node"]);
            print(format!("{node} {at}: {damage}; {outcome}").trim_start());
        }
    }
    let is_unfinished = |scrub: &Value| {
        begins && ctl.flags.wait && scrub["last_pass"] == earlier(scrub, "last_pass")
    };
    let is_damaged = |scrub: &Value| {
        scrub["damaged_copies"] != 0 || scrub["findings"][0] != earlier(scrub, "findings")[0]
    };
    Exit::Failed.unless(!scrubs.iter().any(is_damaged), "damage was found")?;
    let text = "a pass has ended early, at damage or an unreadable file; see that node's log";
    Exit::Failed.unless(!scrubs.iter().any(is_unfinished), text)
}
