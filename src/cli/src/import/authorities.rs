// SPDX-License-Identifier: Apache-2.0
//! Joins mosquitto's CA file and CA directory into the one file that `ca-cert` takes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use corqtt_tls as tls;

use super::directive::Directive;
use super::files::Files;
use super::report::Report;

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
    let mut paths = BTreeSet::from_iter(cafile);
    for entry in directory
        .read_dir()
        .with_context(|| format!("cannot read {}", directory.display()))?
    {
        paths.extend(Some(entry?.path()).filter(|path| is_hashed(path) && path.exists()));
    }
    ensure!(
        !paths.is_empty(),
        "mosquitto finds no certificate there; run `openssl rehash` on the directory"
    );
    let mut text = String::new();
    for path in paths {
        text += &tls::issue::to_pem(&tls::pem::certificates(&path)?);
    }
    Ok(text)
}

/// OpenSSL trusts only the files with names like `9d66eef0.0`.
fn is_hashed(path: &Path) -> bool {
    let name = path
        .file_name()
        .and_then(|name| name.to_str()?.split_once('.'));
    name.is_some_and(|(hash, index)| {
        hash.len() == 8 && hex::decode(hash).is_ok() && index.parse::<u8>().is_ok()
    })
}
