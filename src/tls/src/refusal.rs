// SPDX-License-Identifier: Apache-2.0
//! Says which client certificate was refused, and why.

use std::sync::Arc;

use corqtt_transport::tls::explain_refusal;
use rustls::pki_types::UnixTime;
use rustls::{CertificateError, Error, OtherError};
use x509_parser::parse_x509_certificate;

use super::{diagnosis, expiry};

/// The most characters that are shown of a name, which an unverified client chooses.
const NAME_CHARS_MAX: usize = 128;

/// Puts an error of rustls about the certificate `der` into plain words.
pub(super) fn explain(der: &[u8], error: Error) -> Error {
    if let Some(cause) = diagnosis::old_version(der).or_else(|| diagnosis::client_fault(der)) {
        return refuse(der, None, &cause);
    }
    let Error::InvalidCertificate(error) = error else {
        return error;
    };
    let date = |time: &UnixTime| expiry::date(time.as_secs());
    let cause = match &error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("it or a CA in its chain expired on {}; renew it", date(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => format!(
            "it or a CA in its chain is not valid before {}; check the clocks",
            date(not_before)
        ),
        CertificateError::UnknownIssuer => {
            "its issuer is unknown; add that CA to ca-cert, or have the client send its chain".to_owned()
        }
        CertificateError::BadSignature => {
            "a signature is wrong; check that ca-cert has its issuer's key, and that the client has the certificate's key".to_owned()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "its extendedKeyUsage lacks clientAuth; issue it again with that".to_owned()
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "it is signed with an algorithm that is not supported; issue it again with SHA-256, and for RSA-PSS with a salt of the hash's length".to_owned()
        }
        CertificateError::Other(cause) => return refuse(der, None, &cause.to_string()),
        other => other.to_string(),
    };
    refuse(der, Some(error), &cause)
}

/// The error for the certificate `der`. `error` selects the alert for the client; without one it gets certificate_unknown.
pub(super) fn refuse(der: &[u8], error: Option<CertificateError>, cause: &str) -> Error {
    let text = match parse_x509_certificate(der) {
        Ok((_, certificate)) => {
            let [subject, issuer] = [certificate.subject(), certificate.issuer()]
                .map(|name| String::from_iter(name.to_string().chars().take(NAME_CHARS_MAX)));
            format!("subject {subject:?}, issuer {issuer:?}: {cause}")
        }
        Err(_) => cause.to_owned(),
    };
    match error {
        Some(error) => explain_refusal(error, text),
        None => CertificateError::Other(OtherError(Arc::new(std::io::Error::other(text)))).into(),
    }
}
