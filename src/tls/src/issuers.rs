// SPDX-License-Identifier: Apache-2.0
//! Follows certificates to their issuers within a file of CAs, as OpenSSL does. No signature is verified here.

use anyhow::{bail, ensure};
use corqtt_port::kernel::wall_ms;
use rustls::pki_types::CertificateDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::parse_x509_certificate;

/// Ends a search through CAs that have signed each other.
const DEPTH_MAX: usize = 8;

/// The intermediate certificates in `authorities` that continue `chain`, in the order in which they are sent.
pub fn intermediates(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'static>],
) -> Vec<CertificateDer<'static>> {
    let Some(last) = chain.last().and_then(parse) else {
        return Vec::new();
    };
    let parsed = Vec::from_iter(authorities.iter().filter_map(parse));
    let path = issuers(last, &parsed);
    let sent = path.iter().filter(|issuer| !is_root(issuer));
    sent.map(|issuer| issuer.as_raw().to_vec().into()).collect()
}

/// Checks that OpenSSL trusts each of these CAs. The broker takes each for a root, whatever its issuer, dates and CA flag.
///
/// # Errors
/// One says that it is no CA, does not lead to a root among them, or only through a certificate that has expired.
pub fn check_rooted(authorities: &[CertificateDer<'_>]) -> anyhow::Result<()> {
    let parsed = Vec::from_iter(authorities.iter().filter_map(parse));
    let now_secs = i64::try_from(wall_ms() / 1000)?;
    for authority in &parsed {
        let subject = authority.subject();
        // roots of X.509 version 1 have no constraints
        let constraints = authority.basic_constraints().ok().flatten();
        ensure!(
            constraints.is_none_or(|constraints| constraints.value.ca),
            "the certificate {subject} has CA:FALSE, and its holder could sign certificates for any user; remove it from the CAs, and have a CA sign it"
        );
        // a CA may have been renewed with the same key
        let twins = parsed
            .iter()
            .filter(|other| other.public_key().raw == authority.public_key().raw);
        let newest = twins.max_by_key(|twin| rank(twin)).unwrap_or(authority);
        let mut path = vec![newest.clone()];
        path.extend(issuers(newest.clone(), &parsed));
        if !path.last().is_some_and(is_root) {
            bail!("the CA {subject} lacks its root certificate; add that, or remove the CA");
        }
        ensure!(
            path.iter().all(|each| expiry_secs(each) >= now_secs),
            "the CA {subject} or its issuer has expired; renew it, or remove it"
        );
    }
    Ok(())
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    Some(parse_x509_certificate(der).ok()?.1)
}

/// The issuer of `own`, then the issuer of that, up to a root.
fn issuers<'a>(
    own: X509Certificate<'a>,
    authorities: &[X509Certificate<'a>],
) -> Vec<X509Certificate<'a>> {
    let issuer_of = |own: &X509Certificate<'a>| {
        let candidates = authorities.iter().filter(|other| has_issued(other, own));
        let best = candidates.max_by_key(|other| rank(other));
        best.filter(|_| !is_root(own)).cloned()
    };
    let path = std::iter::successors(Some(own), issuer_of);
    path.skip(1).take(DEPTH_MAX).collect()
}

/// Of several certificates of one CA, a valid root is the best, and otherwise the one that lasts longest.
fn rank(certificate: &X509Certificate<'_>) -> (bool, i64) {
    let is_valid_root = is_root(certificate) && certificate.validity().is_valid();
    (is_valid_root, expiry_secs(certificate))
}

fn expiry_secs(certificate: &X509Certificate<'_>) -> i64 {
    certificate.validity().not_after.timestamp()
}

fn is_root(certificate: &X509Certificate<'_>) -> bool {
    has_issued(certificate, certificate)
}

fn has_issued(issuer: &X509Certificate<'_>, own: &X509Certificate<'_>) -> bool {
    let key = issuer
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0),
            _ => None,
        });
    let wanted = own
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(of) => Some(of.key_identifier.as_ref()?.0),
            _ => None,
        });
    issuer.subject().as_raw() == own.issuer().as_raw()
        && key.zip(wanted).is_none_or(|(key, wanted)| key == wanted)
}
