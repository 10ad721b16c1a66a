// SPDX-License-Identifier: Apache-2.0
//! The saved logins, in `~/.config/corqtt/ctl.json`.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use corqtt_port::atomic_file::{self, Durability, Ownership};
use corqtt_settings::side_file::read_text;
use serde::{Deserialize, Serialize};

const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
pub(super) struct Logins {
    format: u32,
    /// The URL of the last login.
    pub(super) current: Option<String>,
    /// A token goes only to the URL that it is saved under.
    pub(super) by_url: BTreeMap<String, Login>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Login {
    pub(super) token: Option<String>,
    pub(super) ca_cert: Option<PathBuf>,
}

fn path() -> Option<PathBuf> {
    let variable = |name| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    let folder = variable("XDG_CONFIG_HOME").or_else(|| Some(variable("HOME")?.join(".config")))?;
    Some(folder.join("corqtt/ctl.json"))
}

impl Logins {
    pub(super) fn read() -> anyhow::Result<Self> {
        let none = Self {
            format: FORMAT,
            current: None,
            by_url: BTreeMap::new(),
        };
        let Some(path) = path() else { return Ok(none) };
        let unusable = || format!("cannot use {}; delete it, and log in again", path.display());
        let text = match read_text(&path) {
            Err(error)
                if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) =>
            {
                return Ok(none);
            }
            read => read.with_context(unusable)?,
        };
        // serde's message may quote a token
        let logins: Self = serde_json::from_str(&text).ok().with_context(unusable)?;
        ensure!(logins.format == FORMAT, unusable());
        Ok(logins)
    }

    /// Returns the file.
    pub(super) fn write(&self) -> anyhow::Result<PathBuf> {
        let path = path().context("the login cannot be saved: set HOME or XDG_CONFIG_HOME")?;
        let text = serde_json::to_string_pretty(self)? + "\n";
        let write = || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path.parent().unwrap_or(&path))?;
            atomic_file::replace(
                &path,
                &[text.as_bytes()],
                Ownership::Private,
                Durability::Synced,
            )
        };
        write().with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path)
    }
}
