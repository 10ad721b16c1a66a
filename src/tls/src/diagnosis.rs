// SPDX-License-Identifier: Apache-2.0
//! Says why a certificate or key cannot be used, and how to fix it.

use std::path::Path;

use anyhow::anyhow;
use rustls::pki_types::PrivateKeyDer;
use x509_parser::certificate::X509Certificate;
use x509_parser::der_parser::parse_der;
use x509_parser::oid_registry::OID_SIG_ECDSA_WITH_SHA512;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

/// Key types that are not supported, by the DER encoding of their object identifiers.
const UNSUPPORTED: [(&[u8], &str); 8] = [
    (b"\x06\x05\x2b\x81\x04\x00\x23", "an ECDSA P-521 key"),
    (b"\x06\x05\x2b\x81\x04\x00\x21", "an ECDSA P-224 key"),
    (b"\x06\x05\x2b\x81\x04\x00\x0a", "an ECDSA secp256k1 key"),
    (
        b"\x06\x09\x2b\x24\x03\x03\x02\x08\x01\x01",
        "an ECDSA Brainpool key",
    ),
    (
        b"\x06\x07\x2a\x86\x48\xce\x3d\x01\x01",
        "an ECDSA key with explicit curve parameters",
    ),
    (b"\x06\x03\x2b\x65\x71", "an Ed448 key"),
    (b"\x06\x07\x2a\x86\x48\xce\x38\x04\x01", "a DSA key"),
    (
        b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a",
        "an RSA-PSS key",
    ),
];
/// The extensions that the TLS library lets be critical: key usages, alternative names, constraints and CRL distribution points.
const SUPPORTED_CRITICAL: [&str; 6] = [
    "2.5.29.15",
    "2.5.29.17",
    "2.5.29.19",
    "2.5.29.30",
    "2.5.29.31",
    "2.5.29.37",
];
const CERTIFICATE_POLICIES: &str = "2.5.29.32";
const RSA_BITS_MIN: usize = 2048;
const REISSUE: &str = "issue it again with `openssl req -x509 -sha256 -addext basicConstraints=CA:FALSE -subj /CN=NAME -key my.key \
                       -CA ca.pem -CAkey ca.key -days 365 -out my.pem`";

/// The error for a key that the TLS library refuses.
pub(super) fn refused_key(path: &Path, key: &PrivateKeyDer<'_>) -> anyhow::Error {
    let der = key.secret_der();
    let kind = unsupported_type(der)
        .map(str::to_owned)
        .or_else(|| Some(format!("an RSA key of {} bits", rsa_bits(der)?)));
    unsupported_key(
        path,
        kind.as_deref().unwrap_or("damaged or of an unknown type"),
    )
}

pub(super) fn unsupported_key(path: &Path, kind: &str) -> anyhow::Error {
    anyhow!(
        "the private key in {} is {kind}; supported are RSA with 2048, 3072 or 4096 bits, ECDSA P-256 and P-384, and Ed25519; create a key with \
         `openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out new.key` and get a certificate for it",
        path.display()
    )
}

fn unsupported_type(der: &[u8]) -> Option<&'static str> {
    let is_in = |oid: &[u8]| der.windows(oid.len()).any(|bytes| bytes == oid);
    UNSUPPORTED
        .iter()
        .find(|(oid, _)| is_in(oid))
        .map(|(_, name)| *name)
}

/// The size of a private RSA key in PKCS #1, or of the one inside a PKCS #8 key.
fn rsa_bits(der: &[u8]) -> Option<usize> {
    let (_, key) = parse_der(der).ok()?;
    match key.as_sequence().ok()?.as_slice() {
        [_, modulus, _, _, _, _, _, _, _, ..] => Some(bits(modulus.as_slice().ok()?)),
        [_, algorithm, inner, ..] if algorithm.as_sequence().is_ok() => {
            rsa_bits(inner.as_slice().ok()?)
        }
        _ => None,
    }
}

/// The bits of a big-endian number.
fn bits(number: &[u8]) -> usize {
    let first = number.iter().position(|byte| *byte != 0);
    first.map_or(0, |at| {
        (number.len() - at) * 8 - number[at].leading_zeros() as usize
    })
}

/// Why the TLS library cannot use a certificate as that of a server or client, if its version is the cause.
pub(super) fn old_version(der: &[u8]) -> Option<String> {
    let version = parse_x509_certificate(der).ok()?.1.version();
    (version != X509Version::V3).then(|| {
        format!(
            "it is X.509 version {}, but version 3 is required; issue it again with an extension, as in `openssl x509 -req -in my.csr \
             -CA ca.pem -CAkey ca.key -days 365 -out my.pem -extfile <(echo subjectAltName=DNS:NAME)`",
            version.0.saturating_add(1)
        )
    })
}

/// The object identifiers of the critical extensions that the TLS library does not support.
pub(super) fn unsupported_critical(
    certificate: &X509Certificate<'_>,
) -> impl Iterator<Item = String> {
    let critical = certificate.iter_extensions().filter(|each| each.critical);
    let oids = critical.map(|extension| extension.oid.to_id_string());
    oids.filter(|oid| !SUPPORTED_CRITICAL.contains(&oid.as_str()))
}

/// The kind of a certificate's key, if the TLS library cannot verify its signatures.
pub(super) fn unsupported_public_key(certificate: &X509Certificate<'_>) -> Option<String> {
    let key = certificate.public_key();
    let short_rsa = match key.parsed() {
        Ok(x509_parser::public_key::PublicKey::RSA(rsa)) => {
            Some(bits(rsa.modulus)).filter(|bits| *bits < RSA_BITS_MIN)
        }
        _ => None,
    };
    let kind = short_rsa.map(|bits| format!("an RSA key of {bits} bits"));
    kind.or_else(|| unsupported_type(key.raw).map(str::to_owned))
}

/// Why the TLS library cannot use a client's certificate, where its own error says little.
pub(super) fn client_fault(der: &[u8]) -> Option<String> {
    let (_, certificate) = parse_x509_certificate(der).ok()?;
    match unsupported_public_key(&certificate) {
        Some(kind) => Some(format!(
            "it has {kind}; supported are RSA with at least 2048 bits, ECDSA P-256 and P-384, and Ed25519"
        )),
        None if certificate.is_ca() => Some(format!(
            "it is the certificate of a CA, with basicConstraints=CA:TRUE; {REISSUE}"
        )),
        None if certificate.signature_algorithm.algorithm == OID_SIG_ECDSA_WITH_SHA512 => {
            Some(format!("it is signed with ECDSA and SHA-512; {REISSUE}"))
        }
        None => {
            let oid = unsupported_critical(&certificate).next()?;
            let name = if oid == CERTIFICATE_POLICIES {
                "certificatePolicies"
            } else {
                &oid
            };
            Some(format!(
                "its extension {name} is critical, which is not supported; issue it again without that mark"
            ))
        }
    }
}
