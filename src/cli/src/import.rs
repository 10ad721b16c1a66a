// SPDX-License-Identifier: Apache-2.0
//! `corqtt import mosquitto`: turns a mosquitto.conf into settings.
//!
//! `conf` sorts the directives into sections. The translating modules take out those that they carry over, and `leftovers`
//! reports the rest, so that none is lost silently. A listener or bridge that would lose a protection is commented out.

mod access;
mod authorities;
mod bridges;
mod conf;
mod defaults;
mod directive;
mod dual_stack;
mod files;
mod general;
mod leftovers;
mod listener;
mod listeners;
mod plugins;
mod report;
mod yaml;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::ensure;
use argh::{EarlyExit, FromArgs};
use corqtt_settings::args;
use corqtt_settings::{Settings, subcommand};

use super::check;
use conf::Conf;
use files::Files;
use report::Report;
use yaml::Map;

const HELP: &str = "\
corqtt import mosquitto, for the configuration of mosquitto 2

usage: corqtt import mosquitto FILE --out=DIR

Writes DIR/corqtt.yml and the files that it needs, checks them, and lists what it could not carry over. Password files, ACL
files and certificates are used where they are. Relative paths in FILE begin at the working directory, as in mosquitto.

  --out DIR
        is created if it is missing; no file in it is overwritten

The exit code is 1 if a directive that could restrict access was not carried over, if a bridge may not connect, or if
corqtt would not start.

example: corqtt import mosquitto /etc/mosquitto/mosquitto.conf --out=/etc/corqtt/imported";

/// The command line, as [`HELP`] describes it.
#[derive(FromArgs)]
#[argh(help_triggers("-h", "-help", "--help"))]
struct Command {
    #[argh(positional)]
    broker: String,
    #[argh(positional)]
    file: PathBuf,
    #[argh(option)]
    out: PathBuf,
}

/// Runs the command. `words` are the arguments after `import`.
pub fn main(words: impl Iterator<Item = OsString>) -> ExitCode {
    subcommand::run("import", HELP, parse(words), |command| command.run())
}

fn parse(words: impl Iterator<Item = OsString>) -> Result<Command, EarlyExit> {
    let mut command: Command = subcommand::parse("import", words)?;
    if command.broker != "mosquitto" || command.out.as_os_str().is_empty() {
        let usage = "corqtt import takes mosquitto FILE --out=DIR";
        return Err(usage.to_owned().into());
    }
    // a shell does not expand the tilde of --out=~/dir
    if let (Ok(rest), Some(home)) = (command.out.strip_prefix("~"), std::env::home_dir()) {
        command.out = home.join(rest);
    }
    Ok(command)
}

impl Command {
    /// Returns what to print.
    fn run(&self) -> anyhow::Result<String> {
        let mut files = Files::new(&self.out)?;
        let mut report = Report::default();
        let conf = Conf::read(&self.file)?;
        let settings = translate(conf, &mut files, &mut report)?;
        let header = yaml::comment(&format!("Imported from {}\n{report}", self.file.display()));
        let path = files.add("corqtt.yml", format!("{header}\n{settings}"));
        files.write()?;

        let failure = start_failure(&path)?;
        let summary = format!("{files}{report}{}", failure.as_deref().unwrap_or_default());
        let path = path.display();
        ensure!(
            failure.is_none() && !report.has_problems(),
            "the import is incomplete\n{summary}solve the problems in {path}, or change the original and import it again"
        );
        Ok(format!(
            "{summary}the dashboard, metrics and health checks are off until you set mqtt.http\n\
             stop mosquitto, and start corqtt with --conf={path}"
        ))
    }
}

fn translate(mut conf: Conf, files: &mut Files, report: &mut Report) -> anyhow::Result<Map> {
    let mut settings = Map::default();
    defaults::list(&conf, report);
    let inflight = conf
        .general
        .0
        .iter()
        .rfind(|line| line.name == "max_inflight_messages");
    let inflight_max = inflight.map_or(Ok(defaults::INFLIGHT_MESSAGES), |line| {
        line.number(0..=65_535)
    })?;
    general::persistence(&mut conf.general, &mut settings, report)?;
    general::log(&mut conf.general, &mut settings, report)?;
    // mosquitto has no HTTP interface
    settings.set("mqtt.http", "off");
    // before the listeners, which a general directive that is left over may close
    general::limits(&mut conf.general, &mut settings, report)?;
    listeners::translate(&mut conf, &mut settings, files, report)?;
    settings.set("mqtt.options.mosquitto-sys-topics", true);
    settings.set(
        "mqtt.options.overlapping-subscriptions",
        "copy-per-identifier",
    );
    bridges::translate(conf.bridges, inflight_max, &mut settings, files, report)?;
    Ok(settings)
}

/// What `--check` prints for these settings, if it fails.
fn start_failure(settings: &Path) -> anyhow::Result<Option<String>> {
    let args = args::parse(["--conf".into(), yaml::literal_path(settings).into()])?;
    let (text, code) = check::report(&Settings::load(&args, []));
    Ok((code != 0).then_some(text))
}
