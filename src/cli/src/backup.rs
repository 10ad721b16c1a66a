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
use corqtt_auth::passwd::split_flags;
use corqtt_store::backup::Reader;
use reqwest::Url;

use super::api_client::{
    ApiClient, DEFAULT_URL, ask_password, parse_duration, parse_url, read_token,
};
use super::outcome::{self, STANDARD};
use super::progress::{Progress, size};

const DEFAULT_WAIT: Duration = Duration::from_secs(300);
/// The end of the year 9999. A later time cannot be printed.
const TIME_MAX: Duration = Duration::from_secs(253_402_300_799);

const HELP: &str = "\
corqtt backup, for a broker or a cluster that is running

usage: corqtt backup FILE --token-file=FILE|--user=NAME [--url=URL] [--ca-cert=FILE] [--wait=DURATION]

Writes the sessions, retained messages, bans and dashboard users to a new FILE with mode 0600; - is standard output.
FILE appears only if the backup is whole. corqtt restore reads it.

  --token-file FILE
        holds an admin's token, as corqtt dashboard token prints it
  --user NAME
        an admin; the password is asked for at a terminal, and is otherwise the first line of standard input
  --url URL
        the HTTP interface of the broker, or of any node (default http://127.0.0.1:8080)
  --ca-cert FILE
        the authority of the broker's HTTPS certificate (default: those of the system)
  --wait DURATION
        how long to wait for an election, a node that starts, or the adoption of a dead one (default 5m)

example: corqtt backup monday.backup --user=admin";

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
    #[argh(option, default = "DEFAULT_URL.to_owned()")]
    url: String,
    #[argh(option)]
    ca_cert: Option<PathBuf>,
    #[argh(option, default = "DEFAULT_WAIT", from_str_fn(parse_duration))]
    wait: Duration,
}

/// Runs the command. `words` are the arguments after `backup`.
pub fn main(words: impl Iterator<Item = OsString>) -> ExitCode {
    match parse(words) {
        Ok((command, url)) => outcome::report(command.run(&url)),
        Err(exit) if exit.status.is_ok() => outcome::report(Ok(HELP.to_owned())),
        Err(exit) => outcome::wrong_usage("backup", exit.output.trim_end()),
    }
}

fn parse(words: impl Iterator<Item = OsString>) -> Result<(Command, Url), EarlyExit> {
    let words = split_flags(words)?;
    // argh takes a dash for a flag, unless it follows two dashes
    let (dash, mut words): (Vec<_>, Vec<_>) = words
        .iter()
        .map(String::as_str)
        .partition(|word| *word == STANDARD);
    words.extend(dash.into_iter().flat_map(|dash| ["--", dash]));
    let command = Command::from_args(&["corqtt", "backup"], &words)?;
    let problem = match parse_url(&command.url) {
        Err(problem) => problem,
        Ok(url) if command.ca_cert.is_some() && url.scheme() == "http" => {
            "--ca-cert needs a --url with https://"
        }
        _ if command.token_file.is_some() == command.user.is_some() => {
            "a backup needs an admin: give either --token-file or --user"
        }
        Ok(url) => return Ok((command, url)),
    };
    Err(problem.to_owned().into())
}

impl Command {
    /// Returns what to print.
    fn run(&self, url: &Url) -> anyhow::Result<String> {
        let (file, shown) = (&self.file, self.file.display());
        if file == Path::new(STANDARD) {
            ensure!(
                !io::stdout().is_terminal(),
                "a backup is binary: name a file, or redirect standard output"
            );
            self.download(url, io::stdout().lock())?;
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
        let summary = self.download(url, partial.as_file())?;
        let keep = || {
            partial.as_file().sync_all()?;
            partial.persist_noclobber(&path)?;
            File::open(directory)?.sync_all()
        };
        keep().with_context(unwritable)?;
        Ok(format!("wrote {shown}: {summary}"))
    }

    fn download(&self, url: &Url, mut to: impl Write) -> anyhow::Result<String> {
        let client = ApiClient::new(url, self.ca_cert.as_deref())?;
        let token = match &self.token_file {
            Some(path) => read_token(path)?,
            None => client.log_in(self.user.as_deref().unwrap_or_default(), &ask_password()?)?,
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
    let taken_at = UNIX_EPOCH + Duration::from_millis(manifest.taken_at_ms).min(TIME_MAX);
    Ok(format!(
        "{} from {} of release {}, as of {}",
        size(progress.finish()),
        outcome::counted(manifest.stores.len() as u64, "node"),
        manifest.release,
        humantime::format_rfc3339_seconds(taken_at)
    ))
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
