// SPDX-License-Identifier: Apache-2.0
//! Joins mosquitto's CA file and CA directory into the one file that `ca-cert` or `server-chain` takes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use corqtt_tls as tls;
use rustls::pki_types::CertificateDer;

use super::directive::{Directive, Section};
use super::files::Files;
use super::report::Report;

/// What precedes the index in the names that OpenSSL reads in a `capath`, such as `9d66eef0.0` and `9d66eef0.r0`.
const CERTIFICATES: &str = ".";
const LISTS: &str = ".r";

/// The `cafile` and `capath` of a listener.
pub(super) struct Authorities {
    cafile: Option<(Directive, PathBuf)>,
    capath: Option<Directive>,
    /// What [`Self::file`] has returned.
    file: Option<PathBuf>,
}

impl Authorities {
    pub(super) fn read(section: &mut Section) -> anyhow::Result<Self> {
        let with_path = |line: Directive| line.path().map(|path| (line, path));
        Ok(Self {
            cafile: section.only("cafile")?.map(with_path).transpose()?,
            capath: section.only("capath")?,
            file: None,
        })
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = &Directive> {
        self.cafile.iter().map(|(line, _)| line).chain(&self.capath)
    }

    /// The one file with all their certificates.
    pub(super) fn file(
        &mut self,
        files: &mut Files,
        report: &mut Report,
    ) -> anyhow::Result<Option<PathBuf>> {
        if self.file.is_none() {
            self.file = ca_cert(self.cafile(), self.capath.clone(), files, report)?;
        }
        Ok(self.file.clone())
    }

    /// The value for `server-chain`. OpenSSL completes a `certfile` that has only the server's certificate from the CAs.
    pub(super) fn server_chain(
        &mut self,
        certfile: &Path,
        files: &mut Files,
        report: &mut Report,
    ) -> Option<PathBuf> {
        // the check of the settings names a certfile that cannot be read
        let own = tls::pem::certificates(certfile).ok()?;
        let is_needed = match self.certificates() {
            _ if own.len() > 1 => false,
            Ok(all) => !tls::issuers::intermediates(&own, &all).is_empty(),
            // so that the check names the file
            Err(_) => return self.cafile().filter(|_| self.capath.is_none()),
        };
        is_needed.then(|| self.file(files, report).ok()?)?
    }

    /// Why mosquitto and corqtt would admit different clients with these CAs and the lists in `crlfile`, if they would.
    pub(super) fn difference(&self, crlfile: Option<&Path>) -> Option<anyhow::Error> {
        let all = self.certificates().ok()?;
        let check_lists = |crlfile| {
            let others = paths(self.cafile(), self.directory()?.as_deref(), LISTS)?;
            tls::openssl::check_lists(crlfile, &others, &all)
        };
        let checked = tls::openssl::check_authorities(&all);
        checked
            .and_then(|()| crlfile.map_or(Ok(()), check_lists))
            .err()
    }

    fn directory(&self) -> anyhow::Result<Option<PathBuf>> {
        self.capath.as_ref().map(Directive::path).transpose()
    }

    fn cafile(&self) -> Option<PathBuf> {
        self.cafile.as_ref().map(|(_, path)| path.clone())
    }

    fn certificates(&self) -> anyhow::Result<Vec<CertificateDer<'static>>> {
        certificates(self.cafile(), self.directory()?.as_deref())
    }
}

/// The value for `ca-cert`. Without a `capath` it is the `cafile` itself.
pub(super) fn ca_cert(
    cafile: Option<PathBuf>,
    capath: Option<Directive>,
    files: &mut Files,
    report: &mut Report,
) -> anyhow::Result<Option<PathBuf>> {
    let Some(capath) = capath else {
        return Ok(cafile);
    };
    let bundle = bundle(cafile, &capath.path()?).with_context(|| capath.to_string())?;
    let path = files.add(&format!("ca-{}.pem", files.count() + 1), bundle);
    report.note(
        &capath,
        format!(
            "the certificates are copied to {}; add and remove authorities there from now on",
            path.display()
        ),
    );
    Ok(Some(path))
}

/// Copies only certificates, since a file may also hold a private key.
fn bundle(cafile: Option<PathBuf>, directory: &Path) -> anyhow::Result<String> {
    let all = certificates(cafile, Some(directory))?;
    ensure!(
        !all.is_empty(),
        "mosquitto finds no certificate there; run `openssl rehash` on the directory"
    );
    Ok(tls::issue::to_pem(&all))
}

fn certificates(
    cafile: Option<PathBuf>,
    directory: Option<&Path>,
) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let mut all = Vec::new();
    for path in paths(cafile, directory, CERTIFICATES)? {
        all.extend(tls::pem::certificates(&path)?);
    }
    Ok(all)
}

/// `cafile`, and the files of one `kind` in `directory`.
fn paths(
    cafile: Option<PathBuf>,
    directory: Option<&Path>,
    kind: &str,
) -> anyhow::Result<Vec<PathBuf>> {
    let mut paths = BTreeSet::from_iter(cafile);
    if let Some(directory) = directory {
        let entries = directory.read_dir();
        for entry in entries.with_context(|| format!("cannot read {}", directory.display()))? {
            paths.extend(Some(entry?.path()).filter(|path| is_hashed(path, kind) && path.exists()));
        }
    }
    Ok(Vec::from_iter(paths))
}

fn is_hashed(path: &Path, kind: &str) -> bool {
    let name = path
        .file_name()
        .and_then(|name| name.to_str()?.split_once(kind));
    name.is_some_and(|(hash, index)| {
        hash.len() == 8 && hex::decode(hash).is_ok() && index.parse::<u8>().is_ok()
    })
}
