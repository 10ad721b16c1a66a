// SPDX-License-Identifier: Apache-2.0
//! Where the nodes' certificates come from: a new CA, the operator's CA, or the operator's certificate.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use clap::Args;
use corqtt_port::atomic_file::{self, Durability, Ownership};
use corqtt_tls::issue::{self, Authority, Issued};
use corqtt_tls::pem;
use rustls::pki_types::CertificateDer;

use super::files::{Access, NewFiles};
use super::key_type::KeyType;
use super::record::Node;

pub(super) const CA_CERT: &str = "ca.pem";
const CA_KEY: &str = "ca.key";
const CERT: &str = "server.pem";
const KEY: &str = "server.key";

#[derive(Args)]
pub(super) struct CertificateFlags {
    /// Your own CA, instead of a new one
    #[arg(long, value_name = "FILE")]
    ca_cert: Option<PathBuf>,
    /// The key of that CA; it is not copied
    #[arg(long, value_name = "FILE", conflicts_with = "cert")]
    ca_key: Option<PathBuf>,
    /// Your own certificate for all nodes, instead of new ones; it must name each ADDRESS, or a --name
    #[arg(long, value_name = "FILE", requires = "key")]
    cert: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// How long a new certificate is valid
    #[arg(long, default_value_t = 730, value_parser = clap::value_parser!(u32).range(1..=7300))]
    days: u32,
    /// The type of new keys. Choose rsa at the first run if a device offers only ECDHE-RSA ciphers, as older modems and PLCs
    /// do; a handshake then costs more [default: ecdsa, or that of the earlier runs]
    #[arg(long, value_name = "TYPE", conflicts_with = "cert")]
    pub(super) key_type: Option<KeyType>,
}

pub(super) enum Source {
    Authority(Box<Authority>, u32, KeyType),
    Given(Issued, CertificateDer<'static>),
}

/// A node's new certificate and key, before they replace the old ones.
pub(super) struct Renewal(PathBuf, Issued);

impl Source {
    /// The first run also writes the CA's certificate, and the key of a new CA.
    pub(super) fn choose(
        flags: &CertificateFlags,
        key_type: KeyType,
        is_first: bool,
        files: &mut NewFiles,
    ) -> anyhow::Result<Self> {
        let [own_cert, own_key] = [CA_CERT, CA_KEY].map(|name| files.directory().join(name));
        match (&flags.ca_cert, &flags.ca_key) {
            (Some(_), None) if is_first && flags.cert.is_none() => {
                bail!("--ca-cert needs --ca-key, or else --cert and --key")
            }
            (None, Some(_)) if is_first => bail!("--ca-key needs --ca-cert"),
            (Some(given), _) => {
                let given = pem::certificates(given)?;
                if !own_cert.exists() {
                    files.create(CA_CERT, issue::to_pem(&given), Access::Public)?;
                }
                let known = pem::certificates(&own_cert)?;
                ensure!(
                    given.iter().any(|root| known.contains(root)),
                    "clients trust the CA in {}; add the new CA to that file, and to the clients",
                    own_cert.display()
                );
            }
            (None, _) if is_first && flags.cert.is_none() => {
                let authority = issue::new_authority(key_type.generate()?)?;
                files.create(CA_CERT, &authority.certificate, Access::Public)?;
                files.create(CA_KEY, &authority.key, Access::Private)?;
            }
            (None, _) => {}
        }
        if let Some((cert, key)) = flags.cert.as_ref().zip(flags.key.as_ref()) {
            let (issued, leaf) = issue::read(cert, key)?;
            return Ok(Self::Given(issued, leaf));
        }
        ensure!(
            flags.ca_key.is_some() || own_key.exists(),
            "{} is missing; name the CA's key with --ca-key, or a certificate with --cert and --key",
            own_key.display()
        );
        let authority = Authority::read(
            flags.ca_cert.as_ref().unwrap_or(&own_cert),
            flags.ca_key.as_ref().unwrap_or(&own_key),
        )?;
        Ok(Self::Authority(Box::new(authority), flags.days, key_type))
    }

    fn issue(&self, node: &Node, names: &[String]) -> anyhow::Result<Issued> {
        let mut all = vec![node.address.clone()];
        all.extend(names.iter().filter(|name| **name != node.address).cloned());
        match self {
            Self::Authority(authority, days, key_type) => {
                let key = key_type.generate()?;
                // for commands on the node itself, unless the CA restricts names
                let local = ["localhost", "127.0.0.1"]
                    .map(str::to_owned)
                    .into_iter()
                    .filter(|name| !all.contains(name));
                let with_local = Vec::from_iter(all.iter().cloned().chain(local));
                let issue =
                    |names, repeats| authority.issue(&node.name, names, repeats, *days, &key);
                issue(&with_local, true)
                    .or_else(|_| issue(&all, true))
                    .or_else(|_| issue(&with_local, false))
                    .or_else(|_| issue(&all, false))
            }
            Self::Given(issued, leaf) => {
                ensure!(
                    all.iter().any(|name| issue::is_valid_for(leaf, name)),
                    "the certificate of --cert does not name {}; if clients use another name, give it with --name",
                    all.join(" or ")
                );
                Ok(issued.clone())
            }
        }
    }

    /// Writes the certificate and key of a new node, and the CA's certificate for `corqtt ctl` on that node.
    pub(super) fn write(
        &self,
        files: &mut NewFiles,
        node: &Node,
        names: &[String],
    ) -> anyhow::Result<()> {
        let (issued, folder) = (self.issue(node, names)?, Path::new(&node.name));
        files.create(folder.join(CERT), &issued.certificate, Access::Public)?;
        files.create(folder.join(KEY), &issued.key, Access::Private)?;
        let authority = files.directory().join(CA_CERT);
        if authority.exists() {
            files.create(
                folder.join(CA_CERT),
                issue::to_pem(&pem::certificates(&authority)?),
                Access::Public,
            )?;
        }
        Ok(())
    }

    pub(super) fn renewal(
        &self,
        directory: &Path,
        node: &Node,
        names: &[String],
    ) -> anyhow::Result<Renewal> {
        Ok(Renewal(
            directory.join(&node.name),
            self.issue(node, names)?,
        ))
    }

    /// Where the keys of renewed certificates come from.
    pub(super) const fn keys(&self) -> &'static str {
        match self {
            Self::Authority(..) => "new private keys",
            Self::Given(..) => "the key of --key",
        }
    }
}

impl Renewal {
    pub(super) fn write(&self) -> anyhow::Result<()> {
        let Self(folder, issued) = self;
        let replace = |name: &str, text: &str| {
            std::fs::create_dir_all(folder)?;
            atomic_file::replace(
                &folder.join(name),
                &[text.as_bytes()],
                Ownership::Inherited,
                Durability::Synced,
            )
        };
        let replaced = replace(KEY, &issued.key).and_then(|()| replace(CERT, &issued.certificate));
        replaced.with_context(|| format!("cannot write the certificate in {}", folder.display()))
    }
}
