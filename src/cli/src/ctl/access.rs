// SPDX-License-Identifier: Apache-2.0
//! `ban` and `users`: who may connect.

use corqtt_auth::passwd::{generate, read_password};
use reqwest::Method;
use serde_json::{Value, json};

use super::args::{BanOrder, Rules, UserCommand};
use super::context::{Context, part, with_query};
use super::exit::Exit;
use super::output::{Column, items, plain, tell};

const BANS_ROUTE: &str = "/api/v1/bans";
const USERS_ROUTE: &str = "/api/v1/auth/users";
const BANS: &[Column] = &[
    ("KIND", "/kind", plain),
    ("VALUE", "/value", plain),
    ("EXPIRES", "/expires_at", plain),
    ("REASON", "/reason", plain),
];
const USERS: &[Column] = &[
    ("USER", "/username", plain),
    ("TENANT", "/tenant", plain),
    ("ALLOWED", "/allow", plain),
];
const RULES: &[Column] = &[("FILTER", "/topic", plain), ("ACCESS", "/access", access)];

fn access(value: &Value) -> String {
    let word = match value.as_i64() {
        Some(1) => "read",
        Some(2) => "write",
        Some(3) => "read and write",
        _ => "deny",
    };
    format!("{value} {word}")
}

pub(super) fn ban(ctl: &Context, order: &BanOrder) -> anyhow::Result<()> {
    let targets = [
        ("client_id", &order.client),
        ("username", &order.user),
        ("address", &order.address),
    ];
    let Some((kind, value)) = targets
        .into_iter()
        .find_map(|(kind, value)| Some((kind, value.as_deref()?)))
    else {
        let (rows, total) = ctl.pages(BANS_ROUTE, order.limit.limit)?;
        return ctl.list(BANS, &rows, total);
    };
    if order.lift {
        let path = with_query(BANS_ROUTE, &[("kind", Some(kind)), ("value", Some(value))]);
        return ctl.changed(
            &ctl.ask(Method::DELETE, &path, None)?,
            &format!("lifted the ban of {value}"),
        );
    }
    let seconds = order.duration.map(|time| time.as_secs().max(1));
    let body = json!({"kind": kind, "value": value, "reason": order.reason, "seconds": seconds});
    ctl.changed(
        &ctl.ask(Method::POST, BANS_ROUTE, Some(&body))?,
        &format!("banned {value}"),
    )
}

pub(super) fn users(ctl: &Context, command: Option<UserCommand>) -> anyhow::Result<()> {
    let route = |user: &str| anyhow::Ok(format!("{USERS_ROUTE}/{}", part(user)?));
    match command.unwrap_or(UserCommand::List) {
        UserCommand::List => ctl.list(USERS, items(&ctl.get(USERS_ROUTE)?), 0),
        UserCommand::Add {
            user,
            generate,
            rules,
        } => {
            let route = route(&user)?;
            // the API would replace that user's password
            if items(&ctl.get_unscoped(USERS_ROUTE)?)
                .iter()
                .any(|of| of["username"] == user)
            {
                return Err(Exit::Failed.because(format!(
                    "{user} exists; users passwd and users acl change a user"
                )));
            }
            let password = new_password(generate)?;
            let body =
                json!({"username": user, "password": password, "allow": true, "hashed": false});
            ctl.ask(Method::POST, USERS_ROUTE, Some(&body))?;
            report_password(ctl, &user, generate.then_some(&password), "added")?;
            set_rules(ctl, &route, &rules)
        }
        UserCommand::Passwd { user, generate } => {
            let (route, password) = (route(&user)?, new_password(generate)?);
            ctl.ask(
                Method::PUT,
                &route,
                Some(&json!({"password": password, "hashed": false})),
            )?;
            report_password(
                ctl,
                &user,
                generate.then_some(&password),
                "changed the password of",
            )
        }
        UserCommand::Acl {
            user,
            rules,
            delete,
        } => {
            let route = route(&user)?;
            set_rules(ctl, &route, &rules)?;
            for filter in delete {
                ctl.ask(
                    Method::DELETE,
                    &format!("{route}/acl/{}", part(&filter)?),
                    None,
                )?;
            }
            ctl.list(RULES, items(&ctl.get(&format!("{route}/acl"))?), 0)
        }
        UserCommand::Delete { user } => {
            let route = route(&user)?;
            ctl.confirm(&format!(
                "this deletes {user} with its password and rules, and disconnects its clients"
            ))?;
            ctl.changed(
                &ctl.ask(Method::DELETE, &route, None)?,
                &format!("deleted {user}"),
            )
        }
    }
}

fn new_password(is_generated: bool) -> anyhow::Result<String> {
    let password = if is_generated {
        generate()?.0
    } else {
        read_password()?
    };
    match password.is_empty() {
        true => Err(Exit::Usage.because("the password is empty; type one, or use --generate")),
        false => Ok(password),
    }
}

/// A generated password is all that standard output gets, so that a script can take it from there.
fn report_password(
    ctl: &Context,
    user: &str,
    generated: Option<&String>,
    done: &str,
) -> anyhow::Result<()> {
    let text = format!("{done} {user}");
    match generated {
        Some(password) => {
            tell(&text);
            ctl.changed(&json!({"username": user, "password": password}), password)
        }
        None => ctl.changed(&json!({"username": user}), &text),
    }
}

fn set_rules(ctl: &Context, route: &str, rules: &Rules) -> anyhow::Result<()> {
    for (filter, access) in &rules.acl {
        ctl.ask(
            Method::POST,
            &format!("{route}/acl"),
            Some(&json!({"topic": filter, "access": access})),
        )?;
    }
    Ok(())
}
