// SPDX-License-Identifier: Apache-2.0
//! The saved logins of `ctl` and `backup`, in `~/.config/corqtt/ctl.json`.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use corqtt_port::atomic_file::{self, Durability, Ownership};
use corqtt_settings::side_file::read_text;
use reqwest::Url;
use serde::{Deserialize, Serialize};

use super::api_client::{DEFAULT_URL, parse_url, url_text};

const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
pub(super) struct Logins {
    format: u32,
    /// The URL of the last login.
    pub(super) current: Option<String>,
    /// A token goes only to the URL that it is saved under, and to its `nodes`.
    pub(super) by_url: BTreeMap<String, Login>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Login {
    pub(super) token: Option<String>,
    pub(super) ca_cert: Option<PathBuf>,
    /// The name for `--context`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) context: Option<String>,
    /// The URL of each node of the cluster, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) nodes: BTreeMap<String, String>,
    /// The URL that has answered last. It is asked first, so that a dead node delays only one command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) answered: Option<String>,
}

/// The broker or cluster that a command is meant for.
pub(super) struct Target {
    /// The URL that the login is saved under.
    pub(super) key: String,
    pub(super) login: Login,
    /// Where to ask, in this order. Not empty.
    pub(super) urls: Vec<Url>,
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

impl Default for Logins {
    fn default() -> Self {
        Self {
            format: FORMAT,
            current: None,
            by_url: BTreeMap::new(),
        }
    }
}

impl Logins {
    /// The URL that the login of this context is saved under.
    pub(super) fn key_of(&self, context: &str) -> anyhow::Result<String> {
        let named = self.by_url.iter();
        let named = named.filter_map(|(key, login)| Some((key, login.context.as_deref()?)));
        let found = named.clone().find(|(_, name)| *name == context);
        let others = Vec::from_iter(named.map(|(_, name)| name)).join(", ");
        found.map(|(key, _)| key.clone()).with_context(|| match &*others {
            "" => format!("there is no context {context}; corqtt ctl login --url URL --context {context} saves one"),
            _ => format!("there is no context {context}; there are {others}"),
        })
    }

    /// The login that is saved under `key`; or else that of the cluster with `url`; or else the current one.
    /// With `url`, no other node is asked.
    pub(super) fn target(&self, key: Option<String>, url: Option<&Url>) -> anyhow::Result<Target> {
        let key = match (key, url.map(url_text)) {
            (Some(key), _) => key,
            (None, Some(url)) if self.by_url.contains_key(&url) => url,
            (None, Some(url)) => {
                let lists = |login: &Login| login.nodes.values().any(|node| *node == url);
                let mut keys = self.current.iter().chain(self.by_url.keys());
                let found = keys.find(|key| self.by_url.get(*key).is_some_and(lists));
                found.unwrap_or(&url).clone()
            }
            (None, None) => self.current.as_deref().unwrap_or(DEFAULT_URL).to_owned(),
        };
        let login = self.by_url.get(&key).cloned().unwrap_or_default();
        let mut urls = Vec::from_iter(url.cloned());
        let saved = login
            .answered
            .iter()
            .chain([&key])
            .chain(login.nodes.values());
        for text in saved.filter(|_| url.is_none()) {
            let url = parse_url(text).map_err(|why| anyhow!(why))?;
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        Ok(Target { key, login, urls })
    }

    pub(super) fn read() -> anyhow::Result<Self> {
        let none = Self::default();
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
        let file = path.display();
        write().map_err(|error| {
            anyhow!("cannot write {file}: {error}; set XDG_CONFIG_HOME to a writable folder")
        })?;
        Ok(path)
    }
}
