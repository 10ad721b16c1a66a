// SPDX-License-Identifier: Apache-2.0
//! `corqtt passwd`: adds, changes and removes the users of a users file.

pub(super) mod checksum;
pub(super) mod definitions;
pub(super) mod document;
pub(super) mod edit;
mod lines;
mod ownership;
pub(super) mod user;

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use argh::FromArgs;
use corqtt_port::atomic_file::{self, Durability, Ownership};
use corqtt_settings::subcommand;
use corqtt_settings::text::Text;
use corqtt_topics::acl::Permission;
use rustix::fs::{Access, StatVfsMountFlags, access, statvfs};
use rustix::io::Errno;

use super::changeover::{ChangeoverEnd, ChangeoverStep, parse_changeover};
use super::file_rules::read_access;
use super::fingerprint;
use super::password::{NewHash, NewPassword, PASSWORD_BYTES_MAX, Salted, Scheme};
use super::scram::Verifier;

pub use checksum::{FIRST_USER, first_file};
use corqtt_codec::namespace;
use document::Document;
pub(super) use ownership::make_readable;
use user::User;

const HELP: &str = "\
corqtt passwd, for the users file of --auth-ds=file

usage: corqtt passwd FILE USER [--flag=value]...

Adds USER to FILE, or changes the user's password. The password is asked for at a terminal; otherwise it is the first
line of standard input. FILE is created if it is missing. A running broker notices the change by itself.

  --acl FILTER=ACCESS
        add or replace a rule; ACCESS is deny, read, write or readwrite, or 0 to 3; may be repeated
  --tenant NAME                  put the user into a tenant; an empty name takes the user out
  --role NAME                    replace the user's roles; may be repeated; an empty name removes them all
  --generate
        make a random secret and print it once; the broker checks it at once, so use it for devices
  --hash argon2id|bcrypt|scram
        how the password is stored, in a file with password-hash auto; default: argon2id
  --keep-old DURATION
        the old password works for so long too, such as 7d; with --keep-password, moves that end; 0s is now
  --replace-new
        with --keep-old, replace the newer of two passwords, as when it is lost
  --keep-password
        change only the rules, the roles, the tenant or the end of the old password
  --delete
        remove the user

example: corqtt passwd users.yml ann --acl 'plant/#=readwrite'
";

/// The command line, as [`HELP`] describes it.
#[derive(FromArgs)]
#[argh(help_triggers("-h", "-help", "--help"))]
struct Command {
    #[argh(positional)]
    file: PathBuf,
    #[argh(positional)]
    user: String,
    #[argh(option, from_str_fn(rule))]
    acl: Vec<(String, Permission)>,
    #[argh(option, from_str_fn(new_hash))]
    hash: Option<NewHash>,
    #[argh(option, from_str_fn(tenant))]
    tenant: Option<String>,
    #[argh(option)]
    role: Vec<String>,
    #[argh(switch)]
    generate: bool,
    #[argh(option, from_str_fn(parse_changeover))]
    keep_old: Option<u32>,
    #[argh(switch)]
    replace_new: bool,
    #[argh(switch)]
    keep_password: bool,
    #[argh(switch)]
    delete: bool,
}

fn rule(text: &str) -> Result<(String, Permission), String> {
    parse_rule(text).map(|(filter, access)| (filter, Permission::from_number(access)))
}

/// Reads `FILTER=ACCESS`.
pub fn parse_rule(text: &str) -> Result<(String, i64), String> {
    let (filter, access) = text.rsplit_once('=').unwrap_or((text, ""));
    let access = read_access(access).filter(|access| (0..=3).contains(access));
    let access = access.ok_or(
        "expected FILTER=ACCESS with deny, read, write, readwrite or an access of 0 to 3, like 'plant/#=readwrite'",
    )?;
    // unlike a subscription, a rule may have a wildcard for the group
    let levels = filter.strip_prefix(corqtt_codec::SHARE_PREFIX);
    corqtt_codec::TopicFilter::parse(levels.unwrap_or(filter))
        .map_err(|_| "this is not a topic filter")?;
    Ok((filter.to_owned(), access))
}

fn tenant(text: &str) -> Result<String, String> {
    let is_valid = text.is_empty() || namespace::is_name(text);
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| namespace::NAME_RULE.to_owned())
}

fn new_hash(text: &str) -> Result<NewHash, String> {
    match text {
        "argon2id" => Ok(NewHash::Argon2id),
        "bcrypt" => Ok(NewHash::Bcrypt),
        "scram" => Ok(NewHash::Scram),
        _ => Err("expected argon2id, bcrypt or scram".to_owned()),
    }
}

/// Runs the command with the words behind `passwd`. The exit code is 1 if it fails, and 2 for a wrong command line.
pub fn main(words: impl Iterator<Item = OsString>) -> ExitCode {
    subcommand::run("passwd", HELP, parse(words), |command| {
        let (done, secret) = command.run()?;
        let Some(secret) = secret else {
            return Ok(done.trim_end().to_owned());
        };
        // scripts take the secret from standard output
        let _ = writeln!(io::stderr(), "{done}");
        writeln!(io::stdout(), "{secret}")
            .map(|()| String::new())
            .map_err(|error| anyhow!("cannot print the secret: {error}; generate another one"))
    })
}

fn parse(words: impl Iterator<Item = OsString>) -> Result<Command, argh::EarlyExit> {
    let command: Command = subcommand::parse("passwd", words)?;
    let has_changes = command.keep_password
        || command.generate
        || command.hash.is_some()
        || command.keep_old.is_some()
        || command.tenant.is_some()
        || !command.role.is_empty()
        || !command.acl.is_empty();
    let conflict = if command.delete && has_changes {
        "--delete cannot be combined with other flags"
    } else if command.replace_new && (command.keep_old.is_none() || command.keep_password) {
        "--replace-new needs --keep-old and a new password"
    } else if command.generate && command.keep_password {
        "--generate cannot be combined with --keep-password"
    } else {
        return Ok(command);
    };
    Err(conflict.to_owned().into())
}

impl Command {
    /// Returns what to tell the operator, and the secret of `--generate`.
    fn run(&self) -> anyhow::Result<(String, Option<String>)> {
        let name = &self.user;
        ensure!(
            !name.is_empty() && !name.contains(char::is_control),
            "a user name must not be empty or hold control characters"
        );
        let secret = self.generate.then(new_secret);
        let roles = Vec::from_iter(self.role.iter().filter(|role| !role.is_empty()).cloned());
        // the lock is not held while somebody types
        let before = self.read(None)?;
        before.check_roles(&roles).map_err(anyhow::Error::msg)?;
        let stored = self.new_password(&before, secret.as_deref())?;
        let path = &self.file;
        let _lock = lock(path)
            .with_context(|| format!("cannot lock the directory of {}", path.display()))?;
        let (is_new, document) = (!path.exists(), self.read(Some(before))?);
        let (file, old) = (self.file.display(), document.user(name));
        ensure!(old.is_some() || !self.delete, "{file} has no user {name:?}");
        let user = match self.delete {
            true => None,
            false => Some(self.changed(old.clone().unwrap_or_default(), stored, roles)?),
        };
        let edited = document.with_user(name, user.as_ref())?;
        replace(path, edited.text()).with_context(|| format!("cannot write {file}"))?;
        let mut done = match (old, &user) {
            (_, None) => format!("removed {name:?} from {file}"),
            (None, _) if self.keep_password => format!(
                "added {name:?} to {file}\nthis user is new and has no password, so only a certificate can log in as it; --delete removes it"
            ),
            (None, _) => format!("added {name:?} to {file}"),
            _ => format!("changed {name:?} in {file}"),
        };
        let kept = user.as_ref().and_then(|user| user.old_password.as_ref());
        if let Some(kept) = kept.filter(|_| self.keep_old.is_some()) {
            done = format!("{done}; its old password works until {}", kept.end);
        }
        if user.is_some_and(|user| document.denies_everything_to(&user)) {
            done.push_str(
                "\nthis user has no rules and may use no topic; --acl 'FILTER=readwrite' adds a rule",
            );
        }
        if let Some(note) = make_readable(path, is_new) {
            done = format!("{done}\n{note}");
        }
        Ok((done, secret))
    }

    fn changed(
        &self,
        mut user: User,
        stored: Option<String>,
        roles: Vec<String>,
    ) -> anyhow::Result<User> {
        match (self.keep_old, stored) {
            (Some(seconds), stored) => {
                let step = ChangeoverStep::new(stored, self.replace_new);
                let changed = user.change_over(step, ChangeoverEnd::after(seconds));
                changed.map_err(anyhow::Error::msg)?;
            }
            (None, Some(stored)) => user.set_password(stored),
            (None, None) => {}
        }
        if let Some(tenant) = &self.tenant {
            user.tenant = Some(tenant.clone()).filter(|name| !name.is_empty());
        }
        if !self.role.is_empty() {
            user.roles = roles;
        }
        for (filter, permission) in &self.acl {
            user.set_rule(filter, *permission);
        }
        Ok(user)
    }

    /// A missing file is an empty one.
    fn read(&self, known: Option<Arc<Document>>) -> anyhow::Result<Arc<Document>> {
        match self.file.try_exists() {
            Ok(false) => edit::parse(&self.file, String::new(), known),
            _ => edit::read(&self.file, known),
        }
    }

    /// The value to store; `None` if the password stays.
    fn new_password(
        &self,
        document: &Document,
        secret: Option<&str>,
    ) -> anyhow::Result<Option<String>> {
        if self.delete || self.keep_password {
            return Ok(None);
        }
        let scheme = document.scheme();
        ensure!(
            self.hash.is_none() || matches!(scheme, Scheme::Auto),
            "--hash is for a file with password-hash auto; this file names its own kind"
        );
        let password = match secret {
            Some(secret) => NewPassword::Generated(secret.to_owned()),
            None => NewPassword::Chosen(read_password()?),
        };
        let stored = scheme.hash(&password, self.hash)?;
        // a SCRAM client gets one salt before it proves either password
        let old = self
            .keep_old
            .and_then(|_| document.user(&self.user)?.password);
        Ok(Some(
            match (
                Salted::parse(&stored),
                old.as_deref().and_then(Salted::parse),
            ) {
                (Some(Salted::Scram(_)), Some(Salted::Scram(old))) => {
                    Verifier::derive(password.text().as_bytes(), &old.salt, old.iterations)
                        .to_string()
                }
                _ => stored.clone(),
            },
        ))
    }
}

/// 128 random bits in hex.
pub fn new_secret() -> String {
    hex::encode(fingerprint::random())
}

/// A random secret, and what a new users file stores for it.
pub fn generate() -> anyhow::Result<(String, String)> {
    let secret = new_secret();
    let stored = Scheme::Auto.hash(&NewPassword::Generated(secret.clone()), None)?;
    Ok((secret, stored))
}

/// Asks at a terminal, or reads the first line of standard input.
pub fn read_password() -> anyhow::Result<String> {
    if io::stdin().is_terminal() {
        let password = rpassword::prompt_password("Password: ")?;
        ensure!(
            rpassword::prompt_password("Password again: ")? == password,
            "the passwords differ"
        );
        return Ok(password);
    }
    first_line(io::stdin().lock().take(2 * PASSWORD_BYTES_MAX as u64))
        .context("cannot read a password from standard input")
}

/// Reads no further than the line's end, since a pipe may stay open.
fn first_line(input: impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    for byte in input.bytes() {
        line.push(byte?);
        // in UTF-16 a line feed has two bytes, and its byte also occurs in other characters
        if matches!(line[..], [.., b'\n'] | [.., b'\n', 0])
            && Text::decode(&line).lossy().ends_with('\n')
        {
            break;
        }
    }
    let text = Text::decode(&line).strict()?;
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// Keeps other writers of this file out, in all processes, until the result is dropped.
fn lock(path: &Path) -> io::Result<File> {
    let directory = File::open(directory_of(&behind_links(path)))?;
    directory.lock()?;
    Ok(directory)
}

/// Fails unless a file can be created beside `path`.
pub(super) fn check_folder(path: &Path) -> anyhow::Result<()> {
    let made = tempfile::tempfile_in(directory_of(&behind_links(path)));
    made.map(drop)
        .with_context(|| format!("cannot write beside {}", path.display()))
}

/// Whether this process may not replace the file, as in a Kubernetes Secret. A full disk does not count.
pub fn is_read_only(path: &Path) -> bool {
    let path = behind_links(path);
    let folder = access(directory_of(&path), Access::WRITE_OK);
    matches!(folder, Err(Errno::ROFS | Errno::ACCESS | Errno::PERM))
        || statvfs(&path).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Replaces the file in one step. It keeps its owner and mode; a new one is for its owner only. A link keeps pointing at it.
pub(super) fn replace(path: &Path, text: &str) -> io::Result<()> {
    atomic_file::replace(
        &behind_links(path),
        &[text.as_bytes()],
        Ownership::Inherited,
        Durability::Synced,
    )
}

/// Whether a regular file holds exactly `text`. No copy of a large file is made.
pub(super) fn has_text(path: &Path, text: &str) -> bool {
    const CHUNK_BYTES: usize = 64 << 10;
    let has_size = |file: fs::Metadata| file.is_file() && file.len() == text.len() as u64;
    let compare = |mut file: File| {
        let mut buffer = vec![0; CHUNK_BYTES];
        text.as_bytes().chunks(CHUNK_BYTES).all(|chunk| {
            let found = &mut buffer[..chunk.len()];
            file.read_exact(found).is_ok() && found == chunk
        }) && file.read(&mut buffer).is_ok_and(|more| more == 0)
    };
    path.metadata().is_ok_and(has_size) && File::open(path).is_ok_and(compare)
}

fn behind_links(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| path.to_owned())
}

fn directory_of(path: &Path) -> &Path {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or_else(|| Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::first_line;

    #[test]
    fn the_first_line_is_read_in_each_encoding() {
        // U+010A has the byte of a line feed
        for text in [
            "\u{feff}p\u{10a}w",
            "\u{feff}p\u{10a}w\r\n",
            "\u{feff}p\u{10a}w\nmore\n",
        ] {
            let utf16 =
                |order: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(order));
            for bytes in [
                text.into(),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ] {
                assert_eq!(first_line(&bytes[..]).expect("text"), "p\u{10a}w");
            }
        }
    }
}
