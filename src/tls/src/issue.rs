// SPDX-License-Identifier: Apache-2.0
//! Makes a CA and the servers' certificates, for `corqtt init`.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use corqtt_port::kernel::{random, wall_ms};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm, SigningKey,
};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::ring;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::Signer;
use rustls::{RootCertStore, SignatureScheme};

const DAY: Duration = Duration::from_secs(86_400);
const AUTHORITY_DAYS: u32 = 20 * 365;
const PEM_LINE_BYTES: usize = 48;

/// A certificate or chain and its key, both as PEM.
#[derive(Clone)]
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// The key of a new certificate.
pub struct Key(KeyPair);

impl Key {
    pub fn new_ecdsa() -> anyhow::Result<Self> {
        Ok(Self(KeyPair::generate()?))
    }

    pub fn from_pkcs8(der: &[u8]) -> anyhow::Result<Self> {
        Ok(Self(KeyPair::try_from(der)?))
    }

    fn is_rsa(&self) -> bool {
        self.0.algorithm() == &rcgen::PKCS_RSA_SHA256
    }
}

/// A new CA, which may sign only the certificates of servers and clients.
pub fn new_authority(Key(key): Key) -> anyhow::Result<Issued> {
    // a client that trusts the CAs of several installations tells them apart by name
    let mut params = params(
        &format!("corqtt CA {:08x}", random()? as u32),
        AUTHORITY_DAYS,
    )?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(Issued {
        certificate: params.self_signed(&key)?.pem(),
        key: key.serialize_pem(),
    })
}

/// Valid from yesterday on, for machines whose clocks are behind.
fn params(common_name: &str, days: u32) -> anyhow::Result<CertificateParams> {
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(wall_ms());
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) = (now - DAY, now + DAY * days);
    params.serial_number = Some(random()?.into());
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, common_name);
    Ok(params)
}

/// A CA with its key.
pub struct Authority {
    issuer: Issuer<'static, AuthorityKey>,
    chain: Vec<CertificateDer<'static>>,
}

/// rcgen reads only PKCS #8, while rustls reads every form of key that a listener takes.
struct AuthorityKey {
    signer: Box<dyn Signer>,
    public: Vec<u8>,
}

const SCHEMES: [(SignatureScheme, &SignatureAlgorithm); 4] = [
    (
        SignatureScheme::ECDSA_NISTP256_SHA256,
        &rcgen::PKCS_ECDSA_P256_SHA256,
    ),
    (
        SignatureScheme::ECDSA_NISTP384_SHA384,
        &rcgen::PKCS_ECDSA_P384_SHA384,
    ),
    (SignatureScheme::ED25519, &rcgen::PKCS_ED25519),
    (SignatureScheme::RSA_PKCS1_SHA256, &rcgen::PKCS_RSA_SHA256),
];

impl PublicKeyData for AuthorityKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        let found = SCHEMES
            .iter()
            .find(|(scheme, _)| *scheme == self.signer.scheme());
        found.expect("the signer was chosen from these").1
    }
}

impl SigningKey for AuthorityKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signer
            .sign(message)
            .map_err(|_| rcgen::Error::RemoteKeyError)
    }
}

impl Authority {
    pub fn read(certificate: &Path, key: &Path) -> anyhow::Result<Self> {
        let (chain, private) = crate::chain_and_key(certificate, key)?;
        let shown = certificate.display();
        let (_, parsed) = x509_parser::parse_x509_certificate(&chain[0])?;
        ensure!(
            parsed.is_ca(),
            "the certificate in {shown} is no CA; for a server's certificate use --cert and --key"
        );
        ensure!(
            parsed.validity().is_valid(),
            "the CA in {shown} has expired, or is not valid yet"
        );
        let private = ring::sign::any_supported_type(&private)?;
        let signer = private.choose_scheme(&SCHEMES.map(|(scheme, _)| scheme));
        let key = AuthorityKey {
            signer: signer.with_context(|| {
                format!("the key in {} cannot sign certificates", key.display())
            })?,
            public: parsed.public_key().subject_public_key.data.to_vec(),
        };
        let issuer = Issuer::from_ca_cert_der(&chain[0], key).map_err(|error| unusable(&error))?;
        Ok(Self { issuer, chain })
    }

    /// A server's certificate for these IP addresses and DNS names. With `repeats_addresses`, each address is a DNS entry too,
    /// because Mbed TLS 2 looks at no other kind.
    pub fn issue(
        &self,
        node: &str,
        names: &[String],
        repeats_addresses: bool,
        days: u32,
        key: &Key,
    ) -> anyhow::Result<Issued> {
        let mut params = params(node, days)?;
        params.subject_alt_names = CertificateParams::new(names)?.subject_alt_names;
        for name in names {
            if repeats_addresses && name.parse::<IpAddr>().is_ok() {
                let entry = SanType::DnsName(name.as_str().try_into()?);
                params.subject_alt_names.push(entry);
            }
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let enciphers = key.is_rsa().then_some(KeyUsagePurpose::KeyEncipherment);
        params.key_usages.extend(enciphers);
        let Key(key) = key;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let leaf = params.signed_by(key, &self.issuer)?;
        self.verify(leaf.der(), &names[0])
            .map_err(|error| unusable(&error))?;
        let is_intermediate = |der: &&CertificateDer<'_>| {
            x509_parser::parse_x509_certificate(der)
                .is_ok_and(|(_, parsed)| parsed.subject() != parsed.issuer())
        };
        Ok(Issued {
            certificate: leaf.pem() + &to_pem(self.chain.iter().filter(is_intermediate)),
            key: key.serialize_pem(),
        })
    }

    /// rcgen cannot repeat every subject of a CA, and a CA may restrict names.
    fn verify(&self, leaf: &CertificateDer<'_>, name: &str) -> anyhow::Result<()> {
        let mut roots = RootCertStore::empty();
        roots.add(self.chain[0].clone())?;
        let provider = Arc::new(corqtt_transport::tls::ring_provider());
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build()?;
        verifier.verify_server_cert(
            leaf,
            &[],
            &ServerName::try_from(name)?,
            &[],
            UnixTime::now(),
        )?;
        Ok(())
    }
}

fn unusable(error: &dyn std::fmt::Display) -> anyhow::Error {
    anyhow!(
        "this CA cannot issue a valid certificate here ({error}); issue one with its own tools, and use --cert and --key"
    )
}

/// Whether the certificate names this IP address or DNS name.
pub fn is_valid_for(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let parsed = ParsedCertificate::try_from(certificate)
        .ok()
        .zip(ServerName::try_from(name).ok());
    parsed.is_some_and(|(certificate, name)| verify_server_name(&certificate, &name).is_ok())
}

/// An operator's chain and key, checked and in the order and form that every client takes.
pub fn read(certificate: &Path, key: &Path) -> anyhow::Result<(Issued, CertificateDer<'static>)> {
    let (mut chain, key) = crate::chain_and_key(certificate, key)?;
    let issued = Issued {
        certificate: to_pem(&chain),
        key: key_to_pem(&key),
    };
    Ok((issued, chain.swap_remove(0)))
}

/// Only the certificates, so that a key in the same file is not passed on with them.
pub fn to_pem<'a>(certificates: impl IntoIterator<Item = &'a CertificateDer<'static>>) -> String {
    certificates
        .into_iter()
        .map(|der| pem_block("CERTIFICATE", der))
        .collect()
}

pub fn key_to_pem(key: &PrivateKeyDer<'_>) -> String {
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    pem_block(label, key.secret_der())
}

fn pem_block(label: &str, der: &[u8]) -> String {
    let lines: String = der
        .chunks(PEM_LINE_BYTES)
        .map(|line| STANDARD.encode(line) + "\n")
        .collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}
