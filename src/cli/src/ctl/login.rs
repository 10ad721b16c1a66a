// SPDX-License-Identifier: Apache-2.0
//! `login`, `logout` and `contexts`, and what a saved login knows of its cluster.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal};
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result};
use corqtt_auth::passwd::read_password;
use reqwest::{Method, Url};
use serde_json::{Value, json};

use super::args::{ContextCommand, Flags};
use super::context::{Context, Progress};
use super::exit::{self, Exit};
use super::output::{self, Column, items, plain, tell};
use crate::api_client::{ask_password, parse_url, url_text};
use crate::logins::{Login, Logins, Target};

const CONTEXTS: &[Column] = &[
    ("CURRENT", "/current", plain),
    ("CONTEXT", "/context", plain),
    ("URL", "/url", plain),
    ("NODES", "/nodes", plain),
];

/// `is_login`: the context may be a new one, or move to another URL.
pub(super) fn target(flags: &Flags, is_login: bool) -> Result<Target> {
    let (logins, url) = (Logins::read()?, flags.url.as_ref());
    let key = match flags.context.as_ref().map(|name| logins.key_of(name)) {
        Some(_) if is_login && url.is_some() => None,
        Some(Err(_)) if is_login => None,
        Some(Err(unknown)) => return Err(Exit::Usage.because(unknown.to_string())),
        known => known.transpose()?,
    };
    logins.target(key, url)
}

/// With `--wait`, first waits until the node is ready, since a cluster that forms has yet to agree on the key for tokens.
pub(super) fn log_in(ctl: &mut Context, user: &str) -> Result<()> {
    let asks = ctl.flags.token_file.is_none();
    let password = asks.then(ask_password).transpose()?;
    let token = ctl.poll_until_done(|| {
        if ctl.flags.wait {
            ctl.get("/readyz")?;
        }
        let token = password
            .as_ref()
            .map(|password| ctl.client.log_in(user, password));
        Ok(Progress::Done(token.transpose()?))
    })?;
    ctl.login.token = token.or_else(|| ctl.login.token.take());
    // fails for a token that is unknown, or whose password has to be changed first
    let checked = ctl.poll_until_done(|| ctl.get("/api/v1/mqtt/stat/online").map(Progress::Done));
    match (checked, password) {
        (Err(error), Some(old)) if exit::status(&error) == Some(403) => {
            // a login that cannot be saved must not cost the old password
            let saved = Logins::read()?.write();
            saved.context("the password is unchanged")?;
            let new = change_password(ctl, &old)?;
            ctl.login.token = Some(ctl.client.log_in(user, &new)?);
        }
        (checked, _) => _ = checked?,
    }
    let (mut logins, url) = (Logins::read()?, ctl.client.url());
    let mut login = Login {
        nodes: node_urls(ctl, &ctl.login.nodes),
        answered: Some(url.to_owned()).filter(|url| *url != ctl.key),
        ..ctl.login.clone()
    };
    if let Some(name) = &ctl.flags.context {
        logins
            .by_url
            .retain(|_, login| login.context.as_ref() != Some(name));
        login.context = Some(name.clone());
    }
    let context = login.context.as_ref();
    let context = context.map_or(String::new(), |name| format!(" as the context {name}"));
    logins.by_url.insert(ctl.key.clone(), login);
    logins.current = Some(ctl.key.clone());
    let file = logins.write()?;
    let text = format!("logged in at {url}; saved in {}{context}", file.display());
    ctl.changed(&json!({"url": url, "file": file}), &text)
}

/// Returns the new password.
fn change_password(ctl: &Context, old: &str) -> Result<String> {
    if io::stdin().is_terminal() {
        tell("This password must be changed. Type a new one.");
    }
    let new = match read_password() {
        Ok(new) if !new.is_empty() => new,
        Err(error) if io::stdin().is_terminal() => return Err(error),
        _ => {
            return Err(Exit::Denied.because(
                "change your password first: log in at a terminal, or give the new one as the second line of standard input",
            ));
        }
    };
    let body = json!({"old_password": old, "new_password": new});
    ctl.send(Method::POST, "/dashboard/profile/password", &body)?;
    tell("changed the password");
    Ok(new)
}

pub(super) fn log_out(ctl: &Context) -> Result<()> {
    let mut logins = Logins::read()?;
    if let Some(login) = logins.by_url.get_mut(&ctl.key) {
        login.token = None;
        logins.write()?;
    }
    match ctl.ask(Method::POST, "/dashboard/logout") {
        Err(error) if exit::status(&error) != Some(302) => {
            Err(error).context("the saved login is deleted, but stays valid at the broker")
        }
        _ => {
            let url = ctl.client.url();
            ctl.changed(&json!({"url": url}), &format!("logged out at {url}"))
        }
    }
}

pub(super) fn contexts(flags: &Flags, command: Option<ContextCommand>) -> Result<()> {
    let mut logins = Logins::read()?;
    let key_of = |logins: &Logins, name: String| match logins.by_url.contains_key(&name) {
        true => Ok(name),
        false => (logins.key_of(&name)).map_err(|error| Exit::NotFound.because(error.to_string())),
    };
    match command.unwrap_or(ContextCommand::List) {
        ContextCommand::List => {}
        ContextCommand::Use { name } => {
            logins.current = Some(key_of(&logins, name)?);
            logins.write()?;
        }
        ContextCommand::Delete { name } => {
            let key = key_of(&logins, name)?;
            logins.by_url.remove(&key);
            logins.current.take_if(|current| *current == key);
            logins.write()?;
        }
    }
    let rows = Vec::from_iter(logins.by_url.iter().map(|(url, login)| {
        let (is_current, nodes) = (logins.current.as_ref() == Some(url), login.nodes.keys());
        json!({"current": is_current, "context": login.context, "url": url, "nodes": Vec::from_iter(nodes)})
    }));
    match flags.json {
        true => _ = output::print_json(&rows.into()),
        false => output::print_table(CONTEXTS, &rows),
    }
    Ok(())
}

/// Keeps the saved URLs in step with the cluster. `nodes` has each member's `node` and `state`.
pub(super) fn note_members(ctl: &Context, nodes: &[Value]) {
    let mut known = ctl.login.nodes.clone();
    known.retain(|name, _| nodes.iter().any(|node| node["node"] == **name));
    let is_new =
        |node: &Value| node["state"] != "down" && !known.contains_key(&plain(&node["node"]));
    // a node that is cut off may not know the others
    if nodes.len() > 1 {
        update(ctl, |login| {
            login.nodes = match nodes.iter().any(is_new) {
                true => node_urls(ctl, &known),
                false => known.clone(),
            };
        });
    }
}

/// Has the next command begin at the node that has answered this one.
pub(super) fn note_answer(ctl: &Context) {
    let answered = Some(ctl.client.url().to_owned()).filter(|url| *url != ctl.key);
    if ctl.flags.url.is_none() && answered != ctl.login.answered {
        update(ctl, |login| login.answered = answered);
    }
}

/// The command works without the change, so an error does not count.
fn update(ctl: &Context, change: impl FnOnce(&mut Login)) {
    let read = || Logins::read().ok()?.by_url.remove(&ctl.key);
    let Some(mut login) = read() else { return };
    change(&mut login);
    // read again, since `change` may take long and another command may have logged in or out
    if let Ok(mut logins) = Logins::read()
        && let Some(saved) = logins.by_url.get_mut(&ctl.key)
        && (&saved.nodes, &saved.answered) != (&login.nodes, &login.answered)
    {
        (saved.nodes, saved.answered) = (login.nodes, login.answered);
        let _ = logins.write();
    }
}

/// `known`, and the URLs of the nodes that answer now. A token must not travel with less protection than the operator has chosen.
fn node_urls(ctl: &Context, known: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let systems = ctl.get_unscoped("/api/v1/system").unwrap_or_default();
    let members = ctl
        .get_unscoped("/api/v1/cluster/nodes")
        .unwrap_or_default();
    let of_member = |member: &Value| {
        let system = items(&systems)
            .iter()
            .find(|system| system["node"] == member["name"])?;
        Some((plain(&member["name"]), node_url(system, member)?))
    };
    let found = Vec::from_iter(items(&members).iter().filter_map(of_member));
    let Ok(asked) = parse_url(ctl.client.url()) else {
        return known.clone();
    };
    // plain HTTP to another address may be a tunnel
    let is_direct = found.iter().any(|(_, url)| *url == asked);
    let is_safe = |url: &Url| {
        url.scheme() == asked.scheme()
            && (is_direct || asked.scheme() == "https")
            && (is_loopback(&asked) || !is_loopback(url))
    };
    let mut urls = known.clone();
    urls.retain(|name, _| {
        items(&members)
            .iter()
            .any(|member| member["name"] == **name)
    });
    let safe = found.iter().filter(|(_, url)| is_safe(url));
    urls.extend(safe.map(|(name, url)| (name.clone(), url_text(url))));
    urls
}

/// Prefers a node's address as its settings spell it, since that is what its certificate has.
fn node_url(system: &Value, member: &Value) -> Option<Url> {
    let listener = items(&system["listeners"])
        .iter()
        .find(|listener| listener["id"] == "http")?;
    let bound: SocketAddr = listener["address"].as_str()?.parse().ok()?;
    let cluster = &system["settings"]["cluster"];
    let names = [
        &cluster["advertise-addr"],
        &cluster["bind-addr"],
        &member["addr"],
    ]
    .map(plain);
    let is_usable = |host: &String| {
        !host.is_empty() && !host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
    };
    let host = [bound.ip().to_string()]
        .into_iter()
        .chain(names)
        .find(is_usable)?;
    let host = if host.contains(':') {
        format!("[{host}]")
    } else {
        host
    };
    parse_url(&format!(
        "{}://{host}:{}",
        plain(&listener["protocol"]),
        bound.port()
    ))
    .ok()
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}
