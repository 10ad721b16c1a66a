// SPDX-License-Identifier: Apache-2.0
//! The users file of the HTTP interface, in comqtt's format.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, ensure};
use corqtt_port::atomic_file::{self, Durability, Ownership};
use corqtt_port::kernel::wall_ms;
use corqtt_settings::side_file::read_text;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

/// As comqtt hashes passwords.
const BCRYPT_COST: u32 = 10;
/// bcrypt ignores the rest of a longer password.
const PASSWORD_BYTES_MAX: usize = 72;
/// The minimum length of a new password. An existing password may be shorter.
pub const PASSWORD_CHARS_MIN: usize = 8;
/// The password of comqtt's sample file.
pub(super) const SAMPLE_PASSWORD: &str = "admin";
const CHECKSUM_CHARS: usize = 16;
/// Where `init` puts the file in a node's folder.
const INIT_PATH: &str = "users/dashboard.json";

/// What a caller may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Admin,
    Viewer,
    Metrics,
}

impl Role {
    pub(super) fn parse(name: &str) -> Result<Self, String> {
        match name {
            "admin" => Ok(Self::Admin),
            "viewer" => Ok(Self::Viewer),
            "metrics" => Ok(Self::Metrics),
            _ => Err("the role must be admin, viewer or metrics".to_owned()),
        }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Viewer => "viewer",
            Self::Metrics => "metrics",
        }
    }
}

/// An entry of the file. Times are Unix seconds.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct User {
    pub(super) username: String,
    pub(super) hash: String,
    /// Text, because an unknown role refuses only this user.
    pub(super) role: String,
    pub(super) must_change: bool,
    pub(super) password_set_at: i64,
    /// comqtt's counter. It is kept as it is.
    failed_attempts: i64,
    pub(super) locked_until: i64,
    created_at: i64,
}

impl User {
    pub(super) fn new(username: &str, role: Role) -> Self {
        Self {
            username: username.to_owned(),
            role: role.name().to_owned(),
            created_at: now(),
            ..Self::default()
        }
    }

    pub(super) fn set_password(&mut self, hash: String, must_change: bool) {
        (self.hash, self.must_change) = (hash, must_change);
        (self.password_set_at, self.locked_until) = (now(), 0);
    }
}

/// The time in Unix seconds.
pub(super) fn now() -> i64 {
    (wall_ms() / 1000).cast_signed()
}

/// # Errors
/// Why `password` cannot become a user's password.
pub(super) fn check_new_password(password: &str) -> Result<(), String> {
    Err(match password {
        "" => "the new password is empty".to_owned(),
        SAMPLE_PASSWORD => "the password admin is public; choose another one".to_owned(),
        _ if password.chars().count() < PASSWORD_CHARS_MIN => {
            format!(
                "the new password is too short; it needs at least {PASSWORD_CHARS_MIN} characters"
            )
        }
        _ if password.len() > PASSWORD_BYTES_MAX => {
            format!("the new password exceeds {PASSWORD_BYTES_MAX} bytes")
        }
        _ => return Ok(()),
    })
}

/// Takes about 0.1 s of CPU.
pub(super) fn hash(password: &str) -> bcrypt::BcryptResult<String> {
    bcrypt::hash(password, BCRYPT_COST)
}

/// What the field `checksum` of its entries says about a file. The users alone cannot tell an old copy from an edit, because
/// deleting the user who was added last also gives an earlier state.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Mark {
    /// The file is the operator's own.
    #[default]
    None,
    /// The users are as `init` or the broker has written them.
    Unedited,
    Edited,
}

#[derive(Serialize)]
struct Marked<'a> {
    #[serde(flatten)]
    user: &'a User,
    #[serde(skip_serializing_if = "Option::is_none")]
    checksum: Option<&'a str>,
}

fn checksum(users: &[User]) -> String {
    let json = serde_json::to_vec(users).expect("it has no map");
    hex::encode(digest(&SHA256, &json))[..CHECKSUM_CHARS].to_owned()
}

impl Mark {
    fn of(path: &Path, text: &str, users: &[User]) -> Self {
        let entries: Vec<Value> = serde_json::from_str(text).unwrap_or_default();
        let written = Vec::from_iter(entries.iter().filter_map(|entry| entry.get("checksum")));
        let is_unedited = match (written.is_empty(), users) {
            (false, _) => written.contains(&&checksum(users).into()),
            _ if !path.ends_with(INIT_PATH) => return Self::None,
            // `init` of release 0.4.0 wrote no checksum
            (_, [user]) => {
                let is_first = user.role == Role::Admin.name() && !user.must_change;
                is_first && user.locked_until == 0 && self::text(users, Self::None) == text
            }
            _ => false,
        };
        if is_unedited {
            Self::Unedited
        } else {
            Self::Edited
        }
    }

    /// The mark after an operator's change.
    pub(super) fn edited(self) -> Self {
        if self == Self::None {
            self
        } else {
            Self::Edited
        }
    }
}

/// The users of a file; `None` if it is missing or empty.
pub(super) fn read(path: &Path) -> anyhow::Result<Option<(Vec<User>, Mark)>> {
    let shown = path.display();
    let text = match read_text(path) {
        Ok(text) if !text.trim().is_empty() => text,
        Err(error) if !is_missing(&error) => {
            return Err(error).with_context(|| format!("cannot read {shown}"));
        }
        _ => return Ok(None),
    };
    // Go writes an empty list as `null`. serde's own message may quote a hash, unless it is about the syntax.
    let users: Option<Vec<User>> = serde_json::from_str(&text).map_err(|error| {
        let line = error.line();
        if error.is_syntax() || error.is_eof() {
            return anyhow::anyhow!("{shown}:{line}: not JSON: {error}");
        }
        anyhow::anyhow!(
            "{shown}:{line}: expected a JSON array of objects with username, hash and role"
        )
    })?;
    let (users, mut names) = (users.unwrap_or_default(), BTreeSet::new());
    for User { username, .. } in &users {
        ensure!(!username.is_empty(), "{shown}: an entry has no username");
        ensure!(
            names.insert(username),
            "{shown}: {username:?} is listed twice"
        );
    }
    let mark = Mark::of(path, &text, &users);
    Ok(Some((users, mark)))
}

pub(super) fn is_missing(error: &io::Error) -> bool {
    use io::ErrorKind::{NotADirectory, NotFound};
    matches!(error.kind(), NotFound | NotADirectory)
}

pub(super) fn text(users: &[User], mark: Mark) -> String {
    let sum = checksum(users);
    let checksum = match mark {
        Mark::None => None,
        Mark::Unedited => Some(&*sum),
        Mark::Edited => Some("edited"),
    };
    let entries = Vec::from_iter(users.iter().map(|user| Marked { user, checksum }));
    serde_json::to_string_pretty(&entries).expect("its keys are strings") + "\n"
}

pub(super) fn write(path: &Path, users: &[User], mark: Mark) -> io::Result<()> {
    write_private(path, text(users, mark).as_bytes())
}

/// Replaces a file in one step, with mode 0600. The file keeps its owner, and a link keeps pointing at it.
pub(super) fn write_private(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
    let directory = path.parent().ok_or(io::ErrorKind::IsADirectory)?;
    if let Some(above) = directory.parent() {
        fs::create_dir_all(above)?;
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    atomic_file::replace(&path, &[bytes], Ownership::Private, Durability::Synced)
}
