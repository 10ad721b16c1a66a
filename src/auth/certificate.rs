// SPDX-License-Identifier: Apache-2.0
//! The user name in a client certificate that the listener has verified.

use std::sync::Arc;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

use super::refusal::Refusal;
use crate::settings::CertificateUser;

/// The user name that `auth.certificate-user` selects; `None` if that setting is off.
///
/// # Errors
/// The certificate has no such name.
pub(super) fn user(der: &[u8], from: CertificateUser) -> Result<Option<Arc<str>>, Refusal> {
    let (find, missing): (for<'a> fn(&'a X509Certificate<'a>) -> Option<&'a str>, _) = match from {
        CertificateUser::Off => return Ok(None),
        CertificateUser::CommonName => (common_name, "the certificate has no usable common name"),
        CertificateUser::AlternativeName => (dns_name, "the certificate has no usable DNS name"),
    };
    let parsed = x509_parser::parse_x509_certificate(der);
    let (_, certificate) =
        parsed.map_err(|_| Refusal::login("the certificate cannot be parsed"))?;
    match find(&certificate).filter(|name| is_user_name(name)) {
        Some(name) => Ok(Some(name.into())),
        None => Err(Refusal::login(missing)),
    }
}

/// Whether CONNECT could have carried `name`, and it is not empty.
pub(super) fn is_user_name(name: &str) -> bool {
    (1..=usize::from(u16::MAX)).contains(&name.len()) && !name.contains('\0')
}

fn common_name<'a>(certificate: &'a X509Certificate<'a>) -> Option<&'a str> {
    certificate
        .subject()
        .iter_common_name()
        .next()?
        .as_str()
        .ok()
}

fn dns_name<'a>(certificate: &'a X509Certificate<'a>) -> Option<&'a str> {
    let names = certificate.subject_alternative_name().ok()??.value;
    names.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    })
}
