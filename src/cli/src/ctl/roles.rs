// SPDX-License-Identifier: Apache-2.0
//! `roles`: what the users of one kind share.

use anyhow::Result;
use reqwest::Method;
use serde_json::{Value, json};

use super::args::RoleCommand;
use super::context::{Context, part};
use super::exit::Exit;
use super::output::{Column, find, items, plain};

const ROUTE: &str = "/api/v1/auth/roles";
const ROLES: &[Column] = &[
    ("ROLE", "/name", plain),
    ("NAME AS ID", "/username_as_client_id", plain),
    ("PUBLISH RATE", "/publish_rate", plain),
    ("RULES", "/acl", joined_rules),
];

fn joined_rules(acl: &Value) -> String {
    let rule = |rule: &Value| format!("{}={}", plain(&rule["topic"]), rule["access"]);
    Vec::from_iter(items(acl).iter().map(rule)).join(" ")
}

pub(super) fn run(ctl: &Context, command: Option<RoleCommand>) -> Result<()> {
    let route = |role: &str| anyhow::Ok(format!("{ROUTE}/{}", part(role)?));
    match command.unwrap_or(RoleCommand::List) {
        RoleCommand::List => list(ctl),
        RoleCommand::Set {
            role,
            rules,
            username_as_client_id,
            publish_rate,
        } => {
            let acl = rules
                .acl
                .iter()
                .map(|(filter, access)| json!({"topic": filter, "access": access}));
            let body = json!({"acl": Value::from_iter(acl), "username_as_client_id": username_as_client_id, "publish_rate": publish_rate});
            confirm_losses(ctl, &role, &body)?;
            let answer = ctl.send(Method::PUT, &route(&role)?, &body)?;
            ctl.changed(&answer, &format!("set the role {role}"))
        }
        RoleCommand::Delete { role } => ctl.change(
            Method::DELETE,
            &route(&role)?,
            &format!("deleted the role {role}"),
        ),
        RoleCommand::Share => {
            // without it, any node of the login may answer
            let text = "give the --url of the node whose roles and common rules all are to have";
            Exit::Usage.unless(ctl.flags.url.is_some(), text)?;
            ctl.confirm("this replaces the roles and common rules of all other nodes")?;
            let answer = ctl.ask(Method::POST, "/api/v1/auth/share")?;
            let node = plain(&answer["node"]);
            ctl.changed(
                &answer,
                &format!("all nodes share the roles and common rules of {node}"),
            )
        }
    }
}

/// Asks before `new` takes from a role what the command line does not repeat, since its users' queued messages go with a rule.
fn confirm_losses(ctl: &Context, role: &str, new: &Value) -> Result<()> {
    let roles = ctl.get_unscoped(ROUTE)?;
    let old = find(&roles, "name", role);
    let is_repeated = |topic: &Value| items(&new["acl"]).iter().any(|it| it["topic"] == *topic);
    let topics = items(&old["acl"]).iter().map(|rule| &rule["topic"]);
    let mut lost = Vec::from_iter(topics.filter(|it| !is_repeated(it)).map(plain));
    for key in ["username_as_client_id", "publish_rate"] {
        let is_set = |role: &Value| !matches!(role[key], Value::Null | Value::Bool(false));
        lost.extend((is_set(old) && !is_set(new)).then(|| format!("--{}", key.replace('_', "-"))));
    }
    match lost.is_empty() {
        true => Ok(()),
        false => ctl.confirm(&format!(
            "this replaces the whole role {role}, which loses {}",
            lost.join(", ")
        )),
    }
}

pub(super) fn list(ctl: &Context) -> Result<()> {
    ctl.list(ROLES, items(&ctl.get_unscoped(ROUTE)?), 0)
}
