// SPDX-License-Identifier: Apache-2.0
//! `nodes`, `drain`, `remove`, `adopt` and `rebalance`: the members of a cluster.

use std::time::Instant;

use anyhow::Result;
use reqwest::Method;
use serde_json::{Value, json};

use super::args::RebalanceOrder;
use super::context::{Context, Progress, part};
use super::exit::{self, Exit};
use super::output::{Column, find, items, plain, print, print_table};
use super::{login, status};

const MEMBERS_ROUTE: &str = "/api/v1/cluster/nodes";
const STORES_ROUTE: &str = "/api/v1/cluster/stores";
const REBALANCE_ROUTE: &str = "/api/v1/cluster/rebalance";
const NODES: &[Column] = &[
    ("NODE", "/name", plain),
    ("STATE", "", member_state),
    ("RAFT", "/raft", plain),
    ("ADDRESS", "/addr", plain),
    ("CLIENTS", "/clients", plain),
    ("DRAINED", "/draining", plain),
    ("STORE", "/store", store_state),
    ("COPIES", "/store/copies", copies),
];
const REBALANCED: &[Column] = &[
    ("NODE", "/node", plain),
    ("BEFORE", "/before", plain),
    ("CLIENTS", "/clients", plain),
];

fn member_state(member: &Value) -> String {
    match member["starting"] == true {
        true => "starting".to_owned(),
        false => plain(&member["state"]),
    }
}

fn store_state(store: &Value) -> String {
    let found = ["adopted", "complete"]
        .into_iter()
        .find(|state| store[state] == true);
    found.unwrap_or("incomplete").to_owned()
}

fn copies(copies: &Value) -> String {
    let shown = items(copies)
        .iter()
        .map(|copy| match plain(&copy["state"]).as_str() {
            "current" => plain(&copy["node"]),
            state => format!("{} ({state})", plain(&copy["node"])),
        });
    Vec::from_iter(shown).join(", ")
}

/// The members by name, each with its clients and its store.
fn members(ctl: &Context, loads: &[Value]) -> Result<Vec<Value>> {
    let mut members = items(&ctl.get(MEMBERS_ROUTE)?).to_vec();
    let (stores, loads) = (ctl.get(STORES_ROUTE)?, Value::from(loads));
    members.retain(Value::is_object);
    for member in &mut members {
        let name = plain(&member["name"]);
        member["store"] = find(&stores, "node", &name).clone();
        member["clients"] = find(&loads, "node", &name)["clients"].clone();
    }
    members.sort_by_key(|member| plain(&member["name"]));
    Ok(members)
}

pub(super) fn nodes(ctl: &Context, expected: &[String]) -> Result<()> {
    let (members, loads) = ctl.settled(|| {
        let loads = status::nodes(ctl)?;
        let members = members(ctl, &loads)?;
        let pending = match status::restart_obstacle(&loads) {
            None if ctl.flags.wait => why_next_may_not_stop(ctl, &members, expected)?,
            obstacle => obstacle,
        };
        Ok(((members, loads), pending))
    })?;
    login::note_members(ctl, &loads);
    ctl.list(NODES, &members, 0)
}

/// Why the next node may not stop yet.
fn why_next_may_not_stop(
    ctl: &Context,
    members: &[Value],
    expected: &[String],
) -> Result<Option<String>> {
    let has_joined = |name: &String| members.iter().any(|member| member["name"] == *name);
    if let Some(name) = expected.iter().find(|name| !has_joined(name)) {
        return Ok(Some(format!("{name} has not joined")));
    }
    if let Some(why) = members.iter().find_map(why_not_ready) {
        return Ok(Some(why));
    }
    if !members.iter().any(|member| member["raft"] == "leader") {
        return Ok(Some("the cluster has no leader".to_owned()));
    }
    // a drained node is never ready, so it cannot be asked about the voters
    let is_own_drain = |member: &Value| member["self"] == true && member["draining"] == true;
    if !members.iter().any(is_own_drain) {
        ctl.get("/readyz?copies=complete")?;
    }
    Ok(None)
}

fn why_not_ready(member: &Value) -> Option<String> {
    let name = plain(&member["name"]);
    if member["state"] != "alive" {
        Some(format!("{name} is {}", plain(&member["state"])))
    } else if member["clients"].is_null() {
        Some(format!("{name} does not answer"))
    } else if member["store"]["adopted"] == true {
        // gossip sees a node return before Raft does, and an adopted store counts as complete
        Some(format!("{name} has not taken its store back"))
    } else {
        (member["store"]["complete"] == false)
            .then(|| format!("the store of {name} lacks a current copy"))
    }
}

pub(super) fn drain(ctl: &Context, node: &str, undoes: bool) -> Result<()> {
    let verb = if undoes { "undrain" } else { "drain" };
    let path = format!("/api/v1/node/{}/{verb}", part(node)?);
    let answer = ctl.ask(Method::POST, &path)?;
    if undoes {
        return ctl.changed(&answer, &format!("{node} takes clients again"));
    } else if !ctl.flags.wait {
        return ctl.changed(&answer, &format!("{node} sends its clients away"));
    }
    let (began, delay_secs) = (Instant::now(), answer["delay_seconds"].as_f64());
    ctl.poll_until_done(|| {
        let still_admits = delay_secs.is_some_and(|secs| began.elapsed().as_secs_f64() < secs);
        let loads = status::nodes(ctl)?.into();
        Ok(match find(&loads, "node", node)["clients"].as_u64() {
            Some(0) if still_admits => Progress::Waiting(format!("{node} still admits clients")),
            Some(0) => Progress::Done(()),
            Some(clients) => Progress::Waiting(format!("{node} has {clients} clients")),
            None => Progress::Waiting(format!("{node} does not answer")),
        })
    })?;
    ctl.changed(&answer, &format!("{node} has no clients"))
}

/// The text of the 409 with which the broker answers a request that needs `force`.
fn consequence(ctl: &Context, method: Method, path: &str) -> Result<String> {
    let Err(error) = ctl.ask(method, path) else {
        return Err(Exit::Failed.because("the broker has not asked for a confirmation"));
    };
    match exit::conflict(&error).filter(|text| text.contains("?force=true")) {
        Some(text) => Ok(text
            .rsplit_once("; ")
            .map_or(text, |parts| parts.0)
            .to_owned()),
        None => Err(error),
    }
}

pub(super) fn remove(
    ctl: &Context,
    node: &str,
    gives_up_store: bool,
    is_forced: bool,
) -> Result<()> {
    let path = format!("/api/v1/node/{}", part(node)?);
    let members = ctl.get(MEMBERS_ROUTE)?;
    let member = find(&members, "name", node);
    let answers = || {
        let state = plain(&find(&status::nodes(ctl)?.into(), "node", node)["state"]);
        anyhow::Ok(!matches!(&*state, "down" | ""))
    };
    // a node that has just failed still counts as alive, and one that gossip does not reach is suspect although it works
    if matches!(&*plain(&member["state"]), "alive" | "suspect") && answers()? {
        return leave(ctl, node, &path, member["self"] == true, is_forced);
    }
    // `None`: nothing is lost
    let loss = ctl.poll_until_done(|| {
        let state = plain(&find(&ctl.get(MEMBERS_ROUTE)?, "name", node)["state"]);
        if matches!(&*state, "alive" | "suspect") {
            if answers()? {
                return Err(Exit::Failed
                    .because(format!("{node} answers again; repeat this to let it leave")));
            }
            let why = match consequence(ctl, Method::DELETE, &path) {
                // without a majority, nobody is declared dead
                Err(error) if exit::status(&error) == Some(503) => match ctl.flags.wait {
                    true => exit::describe(&error),
                    false => return Err(error),
                },
                _ => format!("{node} does not answer, but is not declared dead yet"),
            };
            return if ctl.flags.wait {
                Ok(Progress::Waiting(why))
            } else {
                Err(Exit::Failed.because(why + "; --wait waits for that"))
            };
        }
        let store = find(&ctl.get(STORES_ROUTE)?, "node", node).clone();
        let loss = consequence(ctl, Method::DELETE, &path)?;
        let has_needed_copy = loss.contains("one of the last copies");
        if !has_needed_copy && (store["adopted"] == true || loss.contains("its store is adopted")) {
            Ok(Progress::Done(None))
        } else if has_needed_copy && !gives_up_store && !loss.starts_with("one copy") {
            Err(Exit::Failed.because(format!(
                "{loss}; corqtt ctl adopt saves that store first, and --give-up-store gives the copy up"
            )))
        } else if gives_up_store
            || items(&store["copies"]).is_empty() && !loss.contains("not adopted yet")
        {
            Ok(Progress::Done(Some(loss)))
        } else if ctl.flags.wait && !loss.starts_with("one copy") {
            Ok(Progress::Waiting(loss))
        } else {
            let step = if loss.starts_with("one copy") {
                format!("corqtt ctl adopt {node} saves them")
            } else {
                "--wait waits for that".to_owned()
            };
            Err(Exit::Failed.because(format!("{loss}; {step}, and --give-up-store gives them up")))
        }
    })?;
    if let Some(loss) = loss {
        ctl.confirm(&format!("{loss}; the removal gives that up"))?;
    }
    let path = format!("{path}?force=true");
    ctl.change(Method::DELETE, &path, &format!("removed {node}"))
}

fn leave(
    ctl: &Context,
    node: &str,
    path: &str,
    is_asked_node: bool,
    is_forced: bool,
) -> Result<()> {
    let is_still_asked =
        || anyhow::Ok(find(&ctl.get(MEMBERS_ROUTE)?, "name", node)["self"] == true);
    let has_other = is_asked_node && ctl.client.move_on() && !is_still_asked()?;
    if is_asked_node && ctl.flags.wait && !has_other {
        return Err(Exit::Usage.because(format!(
            "{node} cannot tell when it has left; for --wait, log in at another node"
        )));
    }
    let mut effect = format!(
        "{node} is running; it hands its sessions over, leaves the cluster for good and stops"
    );
    if is_forced {
        for loss in items(&ctl.get(&format!("{path}/removal"))?["losses"]) {
            effect += &format!("; {}", plain(loss));
        }
    }
    ctl.confirm(&effect)?;
    let force = if is_forced { "&force=true" } else { "" };
    ctl.ask(Method::DELETE, &format!("{path}?leave=true{force}"))?;
    if !ctl.flags.wait {
        return ctl.changed(&json!({"leaving": node}), &format!("{node} is leaving"));
    }
    ctl.poll_until_done(|| match find(&ctl.get(MEMBERS_ROUTE)?, "name", node) {
        Value::Null => Ok(Progress::Done(())),
        member if member["state"] == "dead" => Err(Exit::Failed.because(format!(
            "{node} has stopped, and is still a member; start it with a longer drain-timeout and repeat, or remove it as a dead node"
        ))),
        _ => Ok(Progress::Waiting(format!("{node} hands its sessions over"))),
    })?;
    let answer = json!({"removed": node, "sessions_lost": 0});
    ctl.changed(&answer, &format!("removed {node}"))
}

pub(super) fn adopt(ctl: &Context, node: &str) -> Result<()> {
    let path = format!("/api/v1/node/{}/adopt", part(node)?);
    let is_adopted = || anyhow::Ok(find(&ctl.get(STORES_ROUTE)?, "node", node)["adopted"] == true);
    let loss = ctl.poll_until_done(|| match consequence(ctl, Method::POST, &path) {
        Err(error) if exit::status(&error) == Some(409) && is_adopted()? => {
            Ok(Progress::Done(None))
        }
        // the node, or the one with its second copy, may have failed a moment ago
        Err(error)
            if ctl.flags.wait
                && ["is not dead", "without this request"]
                    .iter()
                    .any(|words| exit::describe(&error).contains(words)) =>
        {
            Ok(Progress::Waiting(format!(
                "{node} is neither adopted nor down to its last copy"
            )))
        }
        loss => loss.map(|loss| Progress::Done(Some(loss))),
    })?;
    let Some(loss) = loss else {
        let text = format!("{node} is adopted already");
        return ctl.changed(&json!({"node": node}), &text);
    };
    ctl.confirm(&loss)?;
    let answer = ctl.ask(Method::POST, &format!("{path}?force=true"))?;
    let adopter = plain(&answer["adopter"]);
    let text = format!("{adopter} adopts the sessions of {node}");
    // `adopted` would also wait for the messages that the node owes to the other dead node
    ctl.settled(|| {
        let has_moved = find(&ctl.get(STORES_ROUTE)?, "node", node)["sessions_left"] == 0;
        Ok(((), (!has_moved).then(|| text.clone())))
    })?;
    ctl.changed(&answer, &text)
}

pub(super) fn rebalance(ctl: &Context, order: &RebalanceOrder) -> Result<()> {
    let (rate, clean_sessions) = (order.rate, order.clean_sessions);
    let start = format!("{REBALANCE_ROUTE}?rate={rate}&clean_sessions={clean_sessions}");
    let begun = match (order.status, order.stop) {
        (true, _) => ctl.get(REBALANCE_ROUTE)?,
        (_, true) => ctl.ask(Method::DELETE, REBALANCE_ROUTE)?,
        _ => ctl.ask(Method::POST, &start)?,
    };
    // the node that does not answer may be the coordinator
    if begun["state"] != "running" {
        ctl.check_complete()?;
    }
    if begun.is_null() {
        return ctl.changed(&begun, "no running node knows of a rebalancing");
    }
    let summary = |run: &Value| {
        format!(
            "{}, {} clients sent away",
            plain(&run["state"]),
            run["sent"]
        )
    };
    let state = ctl.settled(|| {
        let state = ctl.get(REBALANCE_ROUTE)?;
        if state["started_at"].as_str() < begun["started_at"].as_str() {
            if let Err(silence) = ctl.check_complete() {
                return Ok((begun.clone(), Some(silence.to_string())));
            }
            return Err(Exit::Failed.because(format!(
                "the rebalancing has ended with its coordinator {}",
                plain(&begun["coordinator"])
            )));
        }
        let clients = items(&state["nodes"])
            .iter()
            .map(|node| format!("{} {}", plain(&node["node"]), node["clients"]));
        let clients = Vec::from_iter(clients).join(", ");
        let progress = format!("{}; {clients}", summary(&state));
        let is_running = state["state"] == "running";
        Ok((state, is_running.then_some(progress)))
    })?;
    ctl.show(&state, || {
        print_table(REBALANCED, items(&state["nodes"]));
        print(&summary(&state));
    });
    let is_well = state["state"] != "stopped" || order.stop;
    Exit::Failed.unless(is_well, plain(&state["detail"]))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::why_not_ready;

    #[test]
    fn a_node_that_has_just_returned_is_not_ready_while_its_store_is_adopted() {
        let member = |is_adopted: bool| {
            let store = json!({"adopted": is_adopted, "complete": true});
            json!({"name": "c02", "state": "alive", "clients": 0, "store": store})
        };
        let why = why_not_ready(&member(true));
        assert_eq!(why.as_deref(), Some("c02 has not taken its store back"));
        assert_eq!(why_not_ready(&member(false)), None);
    }
}
