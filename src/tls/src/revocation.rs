// SPDX-License-Identifier: Apache-2.0
//! Reads a file of certificate revocation lists.

use std::cmp::Reverse;
use std::path::Path;

use anyhow::{Context, ensure};
use corqtt_port::kernel::wall_ms;
use rustls::pki_types::CertificateRevocationListDer;
use x509_parser::parse_x509_crl;

use super::pem;

/// The lists of a file, the newest first: a client is checked against the first list of its CA.
pub(super) fn lists(path: &Path) -> anyhow::Result<Vec<CertificateRevocationListDer<'static>>> {
    let shown = path.display();
    let mut dated = Vec::new();
    for (place, der) in pem::revocation_lists(path)?.into_iter().enumerate() {
        let (_, list) = parse_x509_crl(&der)
            .ok()
            .with_context(|| format!("{shown} holds a damaged revocation list"))?;
        ensure!(
            !list.extensions().is_empty(),
            "{shown} holds a revocation list of version 1 or without a number, which is not supported; set `crlnumber = FILE` in the CA's section of openssl.cnf, write 01 into that file, and run `openssl ca -gencrl` again"
        );
        let age = (
            list.last_update().timestamp(),
            list.crl_number().cloned(),
            place,
        );
        dated.push((Reverse(age), der));
    }
    dated.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(dated.into_iter().map(|(_, der)| der).collect())
}

/// Whether some CA's newest list in the file is past its next-update date. OpenSSL then refuses all clients of that CA.
///
/// # Errors
/// The file cannot be used.
pub fn is_overdue(path: &Path) -> anyhow::Result<bool> {
    let (lists, now_secs) = (lists(path)?, i64::try_from(wall_ms() / 1000)?);
    let mut issuers = Vec::new();
    for (_, list) in lists.iter().filter_map(|der| parse_x509_crl(der).ok()) {
        let issuer = list.issuer().as_raw().to_vec();
        let is_past = list
            .next_update()
            .is_some_and(|at| at.timestamp() < now_secs);
        if is_past && !issuers.contains(&issuer) {
            return Ok(true);
        }
        issuers.push(issuer);
    }
    Ok(false)
}
