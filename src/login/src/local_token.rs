// SPDX-License-Identifier: Apache-2.0
//! The token with which `corqtt ctl` proves that it runs as the broker's user.
//!
//! Each start writes a new one to `~/.config/corqtt/local/IP:PORT`. The file's name is the only address that may get the
//! token, and the broker holds that address, so a file that a crash has left behind gives nothing away.

use std::fs::{self, DirBuilder};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::Context;
use corqtt_port::atomic_file::{self, Durability, Ownership};

use super::tokens::{random, sha256};

/// The token of a running broker. Dropping it removes its files.
#[derive(Debug)]
pub struct LocalToken {
    /// A comparison of digests tells nothing about a token through its timing.
    digest: String,
    addresses: Vec<SocketAddr>,
}

impl LocalToken {
    /// Writes a new token for the loopback addresses of these bound sockets.
    ///
    /// # Errors
    /// The user has no home, or a file cannot be written.
    pub fn issue(bound: &[SocketAddr]) -> anyhow::Result<Self> {
        let token = random::<32>();
        let issued = Self {
            digest: sha256(&token),
            addresses: on_loopback(bound).collect(),
        };
        for address in &issued.addresses {
            let folder = folder().context("neither HOME nor XDG_CONFIG_HOME is set")?;
            let write = || -> io::Result<()> {
                DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(&folder)?;
                let (file, line) = (folder.join(address.to_string()), [token.as_bytes(), b"\n"]);
                atomic_file::replace(&file, &line, Ownership::Private, Durability::Unsynced)
            };
            write().with_context(|| format!("cannot write to {}", folder.display()))?;
        }
        Ok(issued)
    }

    /// Removes what an earlier broker has left for the addresses of these bound sockets.
    pub fn remove_stale(bound: &[SocketAddr]) {
        on_loopback(bound).for_each(remove);
    }

    /// The token that this user's broker has written for exactly this address.
    pub fn read(address: SocketAddr) -> Option<String> {
        let text = fs::read_to_string(folder()?.join(address.to_string())).ok()?;
        let token = text.trim_end();
        (!token.is_empty() && token.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .then(|| token.to_owned())
    }

    pub fn matches(&self, token: &str) -> bool {
        sha256(token) == self.digest
    }
}

impl Drop for LocalToken {
    fn drop(&mut self) {
        for &address in &self.addresses {
            // another broker may have the address by now
            if Self::read(address).is_some_and(|token| self.matches(&token)) {
                remove(address);
            }
        }
    }
}

fn folder() -> Option<PathBuf> {
    let named = std::env::var_os("XDG_CONFIG_HOME").filter(|value| !value.is_empty());
    // systemd gives root's services no HOME, and `home_dir` then asks the user database
    let config = named
        .map(PathBuf::from)
        .or_else(|| Some(std::env::home_dir()?.join(".config")));
    Some(config?.join("corqtt/local"))
}

fn remove(address: SocketAddr) {
    if let Some(folder) = folder() {
        // a file that stays holds a token that nobody accepts
        let _ = fs::remove_file(folder.join(address.to_string()));
    }
}

/// The loopback addresses at which these sockets listen. One on `[::]` takes IPv4 too.
fn on_loopback(bound: &[SocketAddr]) -> impl Iterator<Item = SocketAddr> {
    bound.iter().flat_map(|address| {
        let ips = match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => vec![Ipv4Addr::LOCALHOST.into()],
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => {
                vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()]
            }
            ip => vec![ip],
        };
        let ips = ips.into_iter().filter(IpAddr::is_loopback);
        ips.map(|ip| SocketAddr::new(ip, address.port()))
    })
}
