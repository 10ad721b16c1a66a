// SPDX-License-Identifier: Apache-2.0
//! `ban` and `users`: who may connect.

use anyhow::Result;
use corqtt_auth::passwd::{new_secret, read_password};
use reqwest::Method;
use serde_json::{Value, json};

use super::args::{BanOrder, Rules, UserCommand};
use super::context::{Context, part, with_query};
use super::exit::{self, Exit, may_be_stored};
use super::output::{Column, find, items, plain, tell};
use super::{common_rules, roles, user_import};

const BANS_ROUTE: &str = "/api/v1/bans";
const USERS_ROUTE: &str = "/api/v1/auth/users";
const ALL_USERS_ROUTE: &str = "/api/v1/auth/users?all_sources=true";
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
    ("ROLES", "/roles", plain),
];
const SOURCE: Column = ("SOURCE", "/source", plain);
const CHANGEOVER: Column = ("OLD PASSWORD UNTIL", "/old_password_until", plain);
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

pub(super) fn ban(ctl: &Context, order: &BanOrder) -> Result<()> {
    let targets = [
        ("client_id", &order.client),
        ("username", &order.user),
        ("address", &order.address),
    ];
    let Some((kind, value)) = targets
        .into_iter()
        .find_map(|(kind, value)| Some((kind, value.as_deref()?)))
    else {
        return ctl.list_pages(BANS, BANS_ROUTE, order.limit.limit);
    };
    if order.lift {
        let path = with_query(BANS_ROUTE, &[("kind", Some(kind)), ("value", Some(value))]);
        let answer = ctl.ask(Method::DELETE, &path)?;
        for ban in items(&answer["remaining"]) {
            let (kind, value) = (plain(&ban["kind"]).replace('_', " "), plain(&ban["value"]));
            tell(&format!(
                "warning: the ban of the {kind} {value} still holds"
            ));
        }
        return ctl.changed(&answer, &format!("lifted the ban of {value}"));
    }
    let seconds = order.duration.map(|time| time.as_secs().max(1));
    let body = json!({"kind": kind, "value": value, "reason": order.reason, "seconds": seconds});
    let answer = ctl
        .create(Method::POST, BANS_ROUTE, &body)
        .or_else(|error| {
            let Some(present) = exit::unmet_precondition(&error) else {
                return Err(error);
            };
            ctl.confirm(&format!("{present}; this replaces that ban"))?;
            ctl.send(Method::POST, BANS_ROUTE, &body)
        })?;
    let note = answer["note"].as_str().map(|note| format!("; {note}"));
    let note = note.unwrap_or_default();
    ctl.changed(&answer, &format!("banned {value}{note}"))
}

pub(super) fn users(ctl: &Context, command: Option<UserCommand>) -> Result<()> {
    let route = |user: &str| anyhow::Ok(format!("{USERS_ROUTE}/{}", part(user)?));
    match command.unwrap_or(UserCommand::List) {
        UserCommand::List => list_users(ctl),
        UserCommand::Add {
            user,
            generate,
            role,
            rules,
        } => {
            let route = route(&user)?;
            let is_taken = format!("{user} exists; users passwd and users acl change a user");
            // before a password is asked for
            if exists(ctl, &user)? {
                let own = ctl.get(&of_name(USERS_ROUTE, &user))?;
                return Err(Exit::Failed.because(match find(&own, "username", &user).is_object() {
                    true => is_taken,
                    false => format!("{user} exists outside this tenant; all tenants share the names of users, so choose another"),
                }));
            }
            let password = new_password(generate)?;
            let body = json!({"username": user, "password": password, "allow": true, "hashed": false, "generated": generate, "roles": role});
            let generated = generate.then_some(&password);
            let added = match ctl.create(Method::POST, USERS_ROUTE, &body) {
                Err(error) if exit::unmet_precondition(&error).is_some() => {
                    return Err(Exit::Failed.because(is_taken));
                }
                Err(error) if !may_be_stored(&error) => return Err(error),
                stored => stored.and_then(|_| set_rules(ctl, &route, &rules)),
            };
            let Err(error) = added else {
                return report_password(ctl, &user, generated, "added");
            };
            // the list tells, since a deletion that fails may have happened too
            let _ = ctl.ask(Method::DELETE, &route);
            if exists(ctl, &user).is_ok_and(|exists| !exists) {
                tell(&format!("{user} was not added"));
            } else {
                let doubt = "some rules may be missing; check with users list and users acl whether this has added";
                report_password(ctl, &user, generated, doubt)?;
            }
            Err(error)
        }
        UserCommand::Import(order) => user_import::run(ctl, &order),
        UserCommand::Roles { user: None, .. } => roles::list(ctl),
        UserCommand::Roles {
            user: Some(user),
            roles,
            ..
        } => {
            let answer = ctl.send(Method::PUT, &route(&user)?, &json!({"roles": roles}))?;
            ctl.changed(&answer, &format!("changed the roles of {user}"))
        }
        UserCommand::Passwd {
            user,
            keep_old,
            keep_password: true,
            ..
        } => {
            let (route, body) = (route(&user)? + "/changeover", json!({"seconds": keep_old}));
            let answer = ctl.send(Method::PUT, &route, &body)?;
            ctl.changed(&answer, &end_of_changeover(&answer, &user))
        }
        UserCommand::Passwd {
            user,
            generate,
            keep_old,
            replace_new,
            ..
        } => change_password(ctl, &user, route(&user)?, generate, keep_old, replace_new),
        UserCommand::Acl {
            user,
            rules,
            delete,
        } => {
            let route = route(&user)?;
            set_rules(ctl, &route, &rules)?;
            for filter in delete {
                ctl.ask(Method::DELETE, &format!("{route}/acl/{}", part(&filter)?))?;
            }
            let rules = ctl.get(&format!("{route}/acl"))?;
            if exists(ctl, &user).is_ok_and(|exists| !exists) {
                tell(&format!(
                    "warning: there is no user {user}; such rules apply only to a client that logs in with a certificate"
                ));
            }
            ctl.list(RULES, items(&rules), 0)
        }
        UserCommand::Delete { user } => delete_user(ctl, &user, &route(&user)?),
    }
}

fn change_password(
    ctl: &Context,
    user: &str,
    mut route: String,
    generate: bool,
    keep_old: Option<u32>,
    replace_new: bool,
) -> Result<()> {
    let password = new_password(generate)?;
    let mut body = json!({"password": password, "hashed": false, "generated": generate});
    if let Some(seconds) = keep_old {
        route += "/changeover";
        body["seconds"] = seconds.into();
        body["replace_new"] = replace_new.into();
    }
    let changed = ctl.send(Method::PUT, &route, &body);
    let done = match &changed {
        Ok(_) => "changed the password of",
        Err(error) if generate && may_be_stored(error) => "this may have changed the password of",
        Err(_) => return changed.map(drop),
    };
    report_password(ctl, user, generate.then_some(&password), done)?;
    let answer = changed?;
    if keep_old.is_some() {
        tell(&end_of_changeover(&answer, user));
    }
    Ok(())
}

fn end_of_changeover(answer: &Value, user: &str) -> String {
    match answer["old_password_until"].as_str() {
        Some(end) => format!("the old password of {user} works until {end}"),
        None => format!("the old password of {user} no longer works"),
    }
}

fn list_users(ctl: &Context) -> Result<()> {
    let answer = ctl.answer(Method::GET, ALL_USERS_ROUTE, None)?;
    let (users, unlisted) = (items(&answer.json), answer.header("x-unlisted-sources"));
    let has_several = !unlisted.is_empty()
        || users
            .iter()
            .any(|user| user["source"] != users[0]["source"]);
    let has_changeover = users
        .iter()
        .any(|user| user["old_password_until"].is_string());
    let mut columns = USERS.to_vec();
    columns.extend(has_several.then_some(SOURCE));
    columns.extend(has_changeover.then_some(CHANGEOVER));
    ctl.list(&columns, users, 0)?;
    if !unlisted.is_empty() {
        tell(&format!(
            "the users of these sources cannot be listed: {unlisted}"
        ));
    }
    Ok(())
}

fn delete_user(ctl: &Context, user: &str, route: &str) -> Result<()> {
    // the API also answers 200 for a mistyped name. A source that cannot list its users gets the benefit of the doubt
    if exists(ctl, user).is_ok_and(|exists| !exists)
        && items(&ctl.get(&format!("{route}/acl"))?).is_empty()
    {
        let answer = ctl.answer(Method::GET, &of_name(ALL_USERS_ROUTE, user), None)?;
        let hint = match answer.header("x-unlisted-sources") {
            "" => "corqtt ctl users lists them".to_owned(),
            names => format!("the broker cannot change the users of {names}"),
        };
        // an edit of the source, or a deletion that has failed half-way, may have left sessions
        let sessions = match ctl.flags.yes.then(|| ctl.ask(Method::DELETE, route)) {
            Some(Ok(_)) => "any sessions that it had left are ended".to_owned(),
            Some(Err(error)) => format!("its sessions are not ended: {error:#}"),
            None => "--yes ends any sessions that it has left".to_owned(),
        };
        return Err(Exit::NotFound.because(format!("there is no user {user}; {hint}; {sessions}")));
    }
    ctl.confirm(&format!(
        "this deletes {user} with its password and rules, and ends the sessions that were opened with that password; a shared group without other members loses its backlog"
    ))?;
    ctl.change(Method::DELETE, route, &format!("deleted {user}"))?;
    warn_of_what_is_left(ctl, user);
    Ok(())
}

/// Names the ways in that a deletion does not reach, as far as the caller may read them.
fn warn_of_what_is_left(ctl: &Context, user: &str) {
    let left = ctl.get(&of_name(ALL_USERS_ROUTE, user)).unwrap_or_default();
    for other in items(&left) {
        tell(&format!(
            "warning: the source {} has a user {user} too, who can still log in",
            plain(&other["source"])
        ));
    }
    let settings = ctl.get_unscoped("/api/v1/mqtt/config").unwrap_or_default();
    let certificate_user = settings["auth"]["certificate-user"].as_str();
    if certificate_user.is_some_and(|part| part != "off") {
        tell(&format!(
            "warning: a certificate for {user} needs no user, and now logs in even if the user was disabled; revoke it, or ban the user"
        ));
    }
}

/// The route that lists the users of one name.
fn of_name(route: &str, user: &str) -> String {
    with_query(route, &[("username", Some(user))])
}

fn exists(ctl: &Context, user: &str) -> Result<bool> {
    let users = ctl.get_unscoped(&of_name(USERS_ROUTE, user))?;
    Ok(find(&users, "username", user).is_object())
}

fn new_password(is_generated: bool) -> Result<String> {
    let password = if is_generated {
        new_secret()
    } else {
        read_password()?
    };
    let text = "the password is empty; type one, or use --generate";
    Exit::Usage.unless(!password.is_empty(), text)?;
    Ok(password)
}

/// A generated password is all that standard output gets, so that a script can take it from there.
fn report_password(
    ctl: &Context,
    user: &str,
    generated: Option<&String>,
    done: &str,
) -> Result<()> {
    let text = format!("{done} {user}");
    match generated {
        Some(password) => {
            tell(&text);
            ctl.changed(&json!({"username": user, "password": password}), password)
        }
        None => ctl.changed(&json!({"username": user}), &text),
    }
}

fn set_rules(ctl: &Context, route: &str, rules: &Rules) -> Result<()> {
    for (filter, access) in &rules.acl {
        let rule = json!({"topic": filter, "access": access});
        ctl.send(Method::POST, &format!("{route}/acl"), &rule)?;
    }
    common_rules::warn_of_denies(ctl, rules);
    Ok(())
}
