// SPDX-License-Identifier: Apache-2.0
//! Reads a file of certificate revocation lists.

use std::cmp::Reverse;
use std::path::Path;

use anyhow::{Context, ensure};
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
