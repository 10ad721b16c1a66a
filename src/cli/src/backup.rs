// SPDX-License-Identifier: Apache-2.0
//! `corqtt backup`: downloads a backup from a running broker, and verifies it on the way.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, ensure};
use argh::{EarlyExit, FromArgs};
use corqtt_settings::subcommand;
use corqtt_store::backup::Reader;

use super::api_client::{ApiClient, ask_password, parse_duration, parse_url, read_token};
use super::logins::{Logins, Target};
use super::outcome::{self, STANDARD};
use super::progress::{Progress, size};

const DEFAULT_WAIT: Duration = Duration::from_secs(300);
/// The end of the year 9999. A later time cannot be printed.
const TIME_MAX: Duration = Duration::from_secs(253_402_300_799);

const HELP: &str = "\
corqtt backup, for a broker or a cluster that is running

usage: corqtt backup FILE [--context=NAME|--token-file=FILE|--user=NAME] [--url=URL] [--ca-cert=FILE] [--wait=DURATION]

Writes the sessions, retained messages, bans and users to a new FILE with mode 0600; - is standard output.
FILE appears only if the backup is whole. corqtt restore reads it.
Without --token-file and --user, it uses the login that corqtt ctl login has saved.

  --context NAME
        another saved login than the last one
  --token-file FILE
        holds an admin's token, as corqtt dashboard token prints it
  --user NAME
        an admin; the password is asked for at a terminal, and is otherwise the first line of standard input
  --url URL
        the HTTP interface of the broker, or of any node (default: any node of that login, or http://127.0.0.1:8080)
  --ca-cert FILE
        the authority of the broker's HTTPS certificate (default: that of the login, or those of the system)
  --wait DURATION
        how long to wait for an election, a node that starts, or the adoption of a dead one (default 5m)

example: corqtt backup monday.backup";

/// The command line, as [`HELP`] describes it.
#[derive(FromArgs)]
#[argh(help_triggers("-h", "-help", "--help"))]
struct Command {
    #[argh(positional)]
    file: PathBuf,
    #[argh(option)]
    token_file: Option<PathBuf>,
    #[argh(option)]
    user: Option<String>,
    #[argh(option)]
    context: Option<String>,
    #[argh(option)]
    url: Option<String>,
    #[argh(option)]
    ca_cert: Option<PathBuf>,
    #[argh(option, default = "DEFAULT_WAIT", from_str_fn(parse_duration))]
    wait: Duration,
}

/// Runs the command. `words` are the arguments after `backup`.
pub fn main(words: impl Iterator<Item = OsString>) -> ExitCode {
    let run = |(command, target): (Command, Target)| command.run(&target);
    subcommand::run("backup", HELP, parse(words), run)
}

fn parse(words: impl Iterator<Item = OsString>) -> Result<(Command, Target), EarlyExit> {
    let words = subcommand::split_flags(words)?;
    // argh takes a dash for a flag, unless it follows two dashes
    let (dash, mut words): (Vec<_>, Vec<_>) = words
        .iter()
        .map(String::as_str)
        .partition(|word| *word == STANDARD);
    words.extend(dash.into_iter().flat_map(|dash| ["--", dash]));
    let command = Command::from_args(&["corqtt", "backup"], &words)?;
    let target = command.target().map_err(|why| format!("{why:#}"))?;
    Ok((command, target))
}

impl Command {
    fn target(&self) -> anyhow::Result<Target> {
        let url = self.url.as_deref().map(parse_url).transpose();
        let url = url.map_err(anyhow::Error::msg)?;
        let has_admin = self.token_file.is_some() || self.user.is_some();
        // a script that names its admin must not follow somebody's later login to another cluster
        let logins = match has_admin && self.context.is_none() {
            true => Logins::default(),
            false => Logins::read()?,
        };
        let key = self.context.as_ref().map(|name| logins.key_of(name));
        let target = logins.target(key.transpose()?, url.as_ref())?;
        ensure!(
            self.ca_cert.is_none() || target.urls[0].scheme() == "https",
            "--ca-cert needs a --url with https://"
        );
        ensure!(
            self.token_file.is_some() != self.user.is_some()
                || !has_admin && target.login.token.is_some(),
            "a backup needs an admin: give either --token-file or --user, or run corqtt ctl login first"
        );
        Ok(target)
    }

    /// Returns what to print.
    fn run(&self, target: &Target) -> anyhow::Result<String> {
        let (file, shown) = (&self.file, self.file.display());
        if file == Path::new(STANDARD) {
            ensure!(
                !io::stdout().is_terminal(),
                "a backup is binary: name a file, or redirect standard output"
            );
            self.download(target, io::stdout().lock())?;
            return Ok(String::new());
        }
        ensure!(
            file.symlink_metadata().is_err(),
            "{shown} exists: name a new file"
        );
        let unwritable = || format!("{shown} cannot be written");
        let path = std::path::absolute(file).with_context(unwritable)?;
        let (directory, name) = path
            .parent()
            .zip(path.file_name())
            .with_context(unwritable)?;
        let partial = tempfile::Builder::new()
            .prefix(name)
            .suffix(".partial")
            .tempfile_in(directory);
        let partial = partial.with_context(unwritable)?;
        let summary = self.download(target, partial.as_file())?;
        let keep = || {
            partial.as_file().sync_all()?;
            partial.persist_noclobber(&path)?;
            File::open(directory)?.sync_all()
        };
        keep().with_context(unwritable)?;
        Ok(format!("wrote {shown}: {summary}"))
    }

    fn download(&self, target: &Target, mut to: impl Write) -> anyhow::Result<String> {
        let Target { login, urls, .. } = target;
        let client = ApiClient::new(urls, self.ca_cert.as_deref().or(login.ca_cert.as_deref()))?;
        let token = match (&self.token_file, &self.user) {
            (Some(path), _) => read_token(path)?,
            (_, Some(user)) => client.log_in(user, &ask_password()?)?,
            _ => login.token.clone().unwrap_or_default(),
        };
        let from = client.get("/api/v1/backup", &token, self.wait)?;
        let summary = verify(Tee { from, to: &mut to }, "copying")?;
        to.flush()?;
        Ok(summary)
    }
}

/// Reads a backup to its end, and returns a line about it.
pub(super) fn verify(from: impl Read, activity: &'static str) -> anyhow::Result<String> {
    let (mut reader, manifest) = Reader::open(from)?;
    let mut progress = Progress::new(activity, manifest.bytes());
    while let Some((_, page)) = reader.page()? {
        progress.add(page.len());
    }
    Ok(format!(
        "{} from {} of release {}, as of {}",
        size(progress.finish()),
        outcome::counted(manifest.stores.len() as u64, "node"),
        manifest.release,
        wall_time(manifest.taken_at_ms)
    ))
}

/// A Unix time in ms, for people.
pub(super) fn wall_time(at_ms: u64) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(at_ms).min(TIME_MAX))
}

/// Writes what is read through it.
struct Tee<R, W> {
    from: R,
    to: W,
}

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        let written = self.to.write_all(&buffer[..count]);
        written
            .context("the backup cannot be written")
            .map_err(io::Error::other)?;
        Ok(count)
    }
}
