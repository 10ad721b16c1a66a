// SPDX-License-Identifier: Apache-2.0
//! `corqtt ctl`: the operator's jobs, over the HTTP API.

mod access;
mod args;
mod backlogs;
mod clients;
mod cluster;
mod common_rules;
mod context;
mod delayed;
mod exit;
mod groups;
mod login;
mod output;
mod outputs;
mod prune;
mod receivers;
mod roles;
mod status;
mod tenants;
mod trace;
mod user_import;

use std::ffi::OsString;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::CommandFactory;

use self::args::{Command, Ctl, SessionCommand};
use self::context::Context;
use self::exit::Exit;
use super::init::Init;
use super::outcome;

/// Runs the command. `words` are the arguments after `ctl`.
pub fn main(words: impl Iterator<Item = OsString>) -> ExitCode {
    let outcome = match outcome::parse::<Ctl>(words) {
        Ok(ctl) => run(ctl),
        Err(code) => return code,
    };
    outcome.map_or_else(
        |error| {
            output::tell(&format!("corqtt: {}", exit::describe(&error)));
            ExitCode::from(Exit::of(&error) as u8)
        },
        |()| ExitCode::SUCCESS,
    )
}

fn run(Ctl { flags, command }: Ctl) -> anyhow::Result<()> {
    if let Command::Completion { shell } = command {
        let mut all = clap::Command::new("corqtt").subcommands([Ctl::command(), Init::command()]);
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut all, "corqtt", &mut script);
        // that nobody reads the output is no error
        let _ = io::stdout().write_all(&script);
        return Ok(());
    }
    if let Command::Contexts { command } = command {
        return login::contexts(&flags, command);
    }
    let target = login::target(&flags, matches!(command, Command::Login { .. }))?;
    let mut ctl = Context::new(flags, target)?;
    ctl.client.prefer_ready();
    let outcome = run_at_broker(&mut ctl, command);
    if !outcome
        .as_ref()
        .is_err_and(|error| Exit::of(error) == Exit::Unreachable)
    {
        login::note_answer(&ctl);
    }
    outcome
}

fn run_at_broker(ctl: &mut Context, command: Command) -> anyhow::Result<()> {
    match command {
        Command::Completion { .. } | Command::Contexts { .. } => Ok(()),
        Command::Login { user } => login::log_in(ctl, &user),
        Command::Logout => login::log_out(ctl),
        Command::Reload { same_secrets } => status::reload(ctl, same_secrets),
        Command::Status => status::status(ctl),
        Command::Nodes { expected } => cluster::nodes(ctl, &expected),
        Command::Clients(selection) => clients::list(ctl, &selection),
        Command::Why { client } => clients::why(ctl, &client),
        Command::Trace(order) => trace::follow(ctl, &order),
        Command::Top { limit } => status::top(ctl, limit),
        Command::Queue {
            client,
            purge: true,
            ..
        } => clients::or_tenant_hint(ctl, &client, clients::purge(ctl, &client)),
        Command::Queue { client, limit, .. } => {
            clients::or_tenant_hint(ctl, &client, clients::queue(ctl, &client, limit.limit))
        }
        Command::Groups(order) => groups::run(ctl, &order),
        Command::Kick {
            client,
            end_session,
        } => clients::or_tenant_hint(ctl, &client, clients::kick(ctl, &client, end_session)),
        Command::Sessions {
            command: SessionCommand::Prune(selection),
        } => prune::sessions(ctl, &selection),
        Command::Ban(order) => access::ban(ctl, &order),
        Command::Retained {
            delete: Some(topic),
            ..
        } => clients::delete_retained(ctl, &topic),
        Command::Retained {
            prune: Some(filter),
            ..
        } => prune::retained(ctl, &filter),
        Command::Retained { search, limit, .. } => {
            clients::retained(ctl, search.as_deref(), limit.limit)
        }
        Command::Delayed(order) => delayed::run(ctl, &order),
        Command::Users { command } => access::users(ctl, command),
        Command::Roles { command } => roles::run(ctl, command),
        Command::Tenants { command } => tenants::run(ctl, command),
        Command::Drain { node, undo } => cluster::drain(ctl, &node, undo),
        Command::Remove {
            node,
            give_up_store,
            force,
        } => cluster::remove(ctl, &node, give_up_store, force),
        Command::Backlogs { dismiss: None } => backlogs::list(ctl),
        Command::Backlogs {
            dismiss: Some(node),
        } => backlogs::dismiss(ctl, &node),
        Command::Adopt { node } => cluster::adopt(ctl, &node),
        Command::Rebalance(order) => cluster::rebalance(ctl, &order),
        Command::Scrub { status } => status::scrub(ctl, !status),
        Command::Outputs { name, purge } => outputs::run(ctl, name.as_deref(), purge),
        Command::Bridges => receivers::bridges(ctl, "bridge", receivers::BRIDGES),
        Command::Sinks { order: None } => receivers::bridges(ctl, "sink", receivers::SINKS),
        Command::Sinks { order: Some(order) } => receivers::try_sink(ctl, &order),
        Command::Webhooks { test: Some(name) } => receivers::test_webhook(ctl, &name),
        Command::Webhooks { test: None } => receivers::webhooks(ctl),
        Command::DeadLetters(order) => receivers::dead_letters(ctl, &order),
    }
}
