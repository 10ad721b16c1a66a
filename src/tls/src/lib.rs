// SPDX-License-Identifier: Apache-2.0
//! Builds TLS configurations from certificate, key and revocation list files, at start and on reload.

mod anchors;
#[cfg(feature = "full")]
pub mod database;
mod diagnosis;
pub mod expiry;
pub mod issue;
pub mod issuers;
mod listener;
pub mod openssl;
pub mod pem;
mod refusal;
mod revocation;
mod server_trust;
mod signature;

use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
#[cfg(feature = "full")]
use corqtt_cluster::Identity;
use corqtt_transport::tls::{RevocationCheck, Terms, max_fragment_size, ring_provider};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ServerConfig, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, NamedGroup, RootCertStore,
    SignatureScheme, SupportedCipherSuite, Tls12CipherSuite,
};

use self::anchors::Anchors;
pub use self::listener::ListenerCertificates;
use self::revocation::Revocations;
use self::server_trust::ServerTrust;
pub use self::server_trust::{certificate_error, explain_untrusted_certificate};
use corqtt_settings::{TlsSettings, TlsVersion};

/// The time budget of a shard's turn. A shard serves no other client while it signs, so a slower key gets a warning.
const SIGNATURE_MAX: Duration = Duration::from_millis(2);

/// TLS 1.3 session tickets per handshake. An MQTT client has one connection, so it needs only one ticket to resume.
const TICKETS: usize = 1;

/// The most records that one TLS 1.2 key may encrypt; TLS 1.2 cannot update its keys. rustls allows 2^24, as RFC 9325
/// (section 4.4) recommends for records of 16 KiB. That would disconnect a client that gets 20,000 messages per second after
/// 14 minutes. MQTT records are small, and even 2^32 full-size records give an attacker only a 2^-45 chance of
/// distinguishing them from random data (draft-irtf-cfrg-aead-limits).
const TLS12_RECORDS_MAX: u64 = 1 << 32;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = ring_provider();
    // drop P-384: its key exchange takes 1.3 ms in ring, ten times as long as the others. The client chooses the group, and
    // many clients that prefer P-384 also support the others.
    provider
        .kx_groups
        .retain(|group| group.name() != NamedGroup::secp384r1);
    for suite in &mut provider.cipher_suites {
        if let SupportedCipherSuite::Tls12(tls12) = suite {
            let common = CipherSuiteCommon {
                suite: tls12.common.suite,
                hash_provider: tls12.common.hash_provider,
                confidentiality_limit: tls12.common.confidentiality_limit.max(TLS12_RECORDS_MAX),
            };
            // the leak happens once per process
            *suite = SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite {
                common,
                prf_provider: tls12.prf_provider,
                kx: tls12.kx,
                sign: tls12.sign,
                aead_alg: tls12.aead_alg,
            })));
        }
    }
    Arc::new(provider)
});

/// Builds a listener's TLS configuration from its files, with the anchors of its `ca-cert`. Session tickets issued under the
/// `earlier` configuration stay valid.
///
/// # Errors
/// When a file is unreadable or invalid, or does not match the others. The error names the file and the next step.
fn terms(
    settings: &TlsSettings,
    earlier: Option<&Terms>,
    earlier_anchors: Option<&Anchors>,
) -> anyhow::Result<(Terms, Option<Arc<Anchors>>)> {
    let provider = PROVIDER.clone();
    let (own, key) = chain_and_key(&settings.server_cert, &settings.server_key)?;
    let intermediates = match &settings.server_chain {
        Some(path) => issuers::intermediates(&own, &pem::certificates(path)?),
        None => Vec::new(),
    };
    let chain = [own, intermediates].concat();
    if let Some(took) = signature(&key, &provider).filter(|took| *took > SIGNATURE_MAX) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        log::warn!(file:% = settings.server_key.display(), signature_us = took_us; "signing with this TLS key is slow and delays the other clients of a shard; use ECDSA P-256, or RSA with 2048 bits");
    }
    let versions: &[_] = match settings.min_version {
        TlsVersion::Tls12 => &[&TLS13, &TLS12],
        TlsVersion::Tls13 => &[&TLS13],
    };
    let clients = match &settings.ca_cert {
        Some(authorities) => Some(client_verifier(
            authorities,
            settings.crl.as_deref(),
            earlier_anchors,
            &provider,
        )?),
        None => None,
    };
    let anchors = clients.as_ref().map(|clients| clients.1.clone());
    let revocations = (anchors.clone().filter(|anchors| anchors.may_revoke()))
        .map(|anchors| anchors as Arc<dyn RevocationCheck>);
    let clients = clients.map(|clients| Arc::new(clients) as Arc<dyn ClientCertVerifier>);
    let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(versions)?;
    let builder = match &clients {
        Some(clients) => builder.with_client_cert_verifier(clients.clone()),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_single_cert(chain.clone(), key)?;
    config.ticketer = match earlier {
        Some(earlier) => earlier.config.ticketer.clone(),
        None => ring::Ticketer::new().context("no random numbers for TLS tickets")?,
    };
    config.send_tls13_tickets = TICKETS;
    config.max_fragment_size = settings.record_bytes_max.map(max_fragment_size);
    expiry::record_chain(&settings.server_cert, &chain);
    let terms = Terms {
        config: Arc::new(config),
        clients,
        revocations,
    };
    Ok((terms, anchors))
}

/// Measures how long the key takes to sign one handshake. `None` if it cannot sign one.
fn signature(key: &PrivateKeyDer<'static>, provider: &CryptoProvider) -> Option<Duration> {
    let key = provider
        .key_provider
        .load_private_key(key.clone_key())
        .ok()?;
    let signer = key.choose_scheme(&[
        SignatureScheme::RSA_PSS_SHA256,
        SignatureScheme::ECDSA_NISTP256_SHA256,
        SignatureScheme::ECDSA_NISTP384_SHA384,
        SignatureScheme::ED25519,
    ])?;
    let once = || {
        let begun = Instant::now();
        signer.sign(b"handshake").ok().map(|_| begun.elapsed())
    };
    // take the fastest of three, since the thread may be preempted
    (0..3).filter_map(|_| once()).min()
}

fn client_verifier(
    authorities: &Path,
    revoked: Option<&Path>,
    earlier: Option<&Anchors>,
    provider: &Arc<CryptoProvider>,
) -> anyhow::Result<ShortChainVerifier> {
    let certificates = pem::certificates(authorities)?;
    let roots = Arc::new(roots_of(authorities, &certificates)?);
    let algorithms = provider.signature_verification_algorithms;
    let parsed = Vec::from_iter(certificates.iter().filter_map(issuers::parse));
    let mut issuing = parsed.iter().filter(|each| issuers::is_authority(each));
    if let Some(unfit) = issuing.find(|ca| !issuers::signs_certificates(ca)) {
        bail!(
            "{} holds the CA {}, whose keyUsage lacks keyCertSign; issue it again with that, or remove it",
            authorities.display(),
            unfit.subject()
        );
    }
    let revocations = match revoked {
        Some(path) => {
            let revocations = Revocations::read(path, algorithms)?;
            revocations.check_signers(path, &parsed)?;
            revocations.record_expiry(path);
            Some(revocations)
        }
        None => None,
    };
    let anchors =
        Anchors::new(roots.clone(), &certificates, revocations, algorithms).replacing(earlier);
    let builder = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
    let inner = builder.build().with_context(|| {
        format!(
            "cannot verify client certificates with {}",
            authorities.display()
        )
    })?;
    Ok(ShortChainVerifier(inner, Arc::new(anchors)))
}

/// Limits on the number and total size of a client's intermediate certificates. The verifier tries every path through them
/// before the client has proved anything, which can take seconds for ten certificates.
const INTERMEDIATES_MAX: usize = 3;
const INTERMEDIATE_BYTES_MAX: usize = 16 * 1024;

/// A client certificate verifier that refuses long chains before [`Anchors`] verifies them. rustls' own verifier checks the
/// handshake's signature, and gives the error for a chain without a valid path.
#[derive(Debug)]
struct ShortChainVerifier(Arc<dyn ClientCertVerifier>, Arc<Anchors>);

impl ClientCertVerifier for ShortChainVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let bytes: usize = intermediates.iter().map(|each| each.len()).sum();
        if intermediates.len() > INTERMEDIATES_MAX || bytes > INTERMEDIATE_BYTES_MAX {
            let cause = "its chain is too long; send at most three intermediate certificates, of 16 KiB together";
            return Err(refusal::refuse(
                own,
                Some(CertificateError::UnknownIssuer),
                cause,
            ));
        }
        match self.1.verify(own, intermediates, now) {
            Ok(()) => Ok(ClientCertVerified::assertion()),
            Err(Some(fault)) => Err(refusal::refuse(own, fault.error(), fault.cause())),
            Err(None) => {
                let error = self.0.verify_client_cert(own, intermediates, now).err();
                let error = error.unwrap_or_else(|| CertificateError::UnknownIssuer.into());
                Err(refusal::explain(own, error))
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0
            .verify_tls12_signature(message, certificate, signature)
            .map_err(|error| refusal::explain(certificate, error))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.0
            .verify_tls13_signature(message, certificate, signature)
            .map_err(|error| refusal::explain(certificate, error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}

/// Loads the certificates with which this node authenticates on links to other nodes.
///
/// # Errors
/// When a file is unreadable or invalid, or does not match the others.
#[cfg(feature = "full")]
pub fn identity(settings: &corqtt_settings::LinkTlsSettings) -> anyhow::Result<Identity> {
    let authorities = roots(&settings.ca_cert)?;
    let (chain, key) = chain_and_key(&settings.node_cert, &settings.node_key)?;
    expiry::record_chain(&settings.node_cert, &chain);
    Ok(Identity::of_certificates(
        authorities,
        chain,
        key,
        &settings.name,
    )?)
}

/// A TLS client configuration that trusts the CAs and servers in `authorities`, or else the system's CAs. `identity` names the
/// files with the client's own certificate and key.
pub fn client(
    authorities: Option<&Path>,
    identity: Option<(&Path, &Path)>,
) -> anyhow::Result<Arc<rustls::ClientConfig>> {
    let roots = authorities.map_or_else(system_roots, roots)?;
    let pinned = authorities.map_or(Ok(Vec::new()), pem::certificates)?;
    let provider = Arc::new(ring_provider());
    let trust = Arc::new(ServerTrust::new(roots, pinned, &provider)?);
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(trust);
    let Some((chain, own_key)) = identity else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let (certificates, key) = chain_and_key(chain, own_key)?;
    expiry::record_chain(chain, &certificates);
    Ok(Arc::new(builder.with_client_auth_cert(certificates, key)?))
}

/// reqwest wants TLS settings even for `http://`, and its own need the system's authorities, which a container may lack.
pub fn unused_client() -> anyhow::Result<rustls::ClientConfig> {
    let builder = rustls::ClientConfig::builder_with_provider(ring_provider().into());
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth())
}

pub fn system_roots() -> anyhow::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        bail!("this system has no certificate authorities; install them, or name a ca-cert");
    }
    Ok(roots)
}

pub fn roots(path: &Path) -> anyhow::Result<RootCertStore> {
    roots_of(path, &pem::certificates(path)?)
}

fn roots_of(path: &Path, certificates: &[CertificateDer<'_>]) -> anyhow::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates {
        let damaged = || format!("{} holds a damaged certificate", path.display());
        roots.add(certificate.clone()).with_context(damaged)?;
    }
    expiry::record_authorities(path, certificates);
    Ok(roots)
}

/// Reads a certificate chain and its key, and puts the key's certificate first. The error names the real cause.
pub fn chain_and_key(
    chain_path: &Path,
    key_path: &Path,
) -> anyhow::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    let (mut chain, key) = (pem::certificates(chain_path)?, pem::key(key_path)?);
    let signer = PROVIDER.key_provider.load_private_key(key.clone_key());
    let signer = signer.map_err(|_| diagnosis::refused_key(key_path, &key))?;
    let check = |certificate: &CertificateDer<'static>| {
        CertifiedKey::new(vec![certificate.clone()], signer.clone()).keys_match()
    };
    if let Some(own) = chain
        .iter()
        .position(|certificate| check(certificate).is_ok())
    {
        chain[..=own].rotate_right(1);
        return Ok((chain, key));
    }
    let (chain_path, key_path) = (chain_path.display(), key_path.display());
    if let Some(cause) = diagnosis::old_version(&chain[0]) {
        bail!("the certificate in {chain_path} cannot be used: {cause}");
    }
    if let Err(error @ rustls::Error::InvalidCertificate(_)) = check(&chain[0]) {
        bail!(
            "the certificate in {chain_path} is damaged or not supported ({error}); inspect it with `openssl x509 -noout -text -in {chain_path}`"
        );
    }
    bail!(
        "the certificate in {chain_path} and the key in {key_path} do not belong to each other; compare `openssl x509 -noout -pubkey -in {chain_path}` with `openssl pkey -pubout -in {key_path}`"
    )
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    #[test]
    fn a_client_has_few_intermediate_certificates() {
        let key = || KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, key()).expect("an authority");
        let own = CertificateParams::default()
            .signed_by(&key(), &authority)
            .expect("a certificate");
        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone()).expect("a certificate");
        let (roots, algorithms) = (Arc::new(roots), PROVIDER.signature_verification_algorithms);
        let anchors = Anchors::new(
            roots.clone(),
            std::slice::from_ref(authority.der()),
            None,
            algorithms,
        );
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, PROVIDER.clone());
        let verifier = ShortChainVerifier(verifier.build().expect("a verifier"), Arc::new(anchors));
        let is_good = |intermediates: &[CertificateDer<'_>]| {
            let verified = verifier.verify_client_cert(own.der(), intermediates, UnixTime::now());
            verified.is_ok()
        };
        let intermediates = vec![authority.der().clone(); INTERMEDIATES_MAX + 1];
        assert!(is_good(&[]));
        assert!(is_good(&intermediates[1..]));
        assert!(!is_good(&intermediates));
        assert!(!is_good(&[CertificateDer::from(vec![
            0;
            INTERMEDIATE_BYTES_MAX
                + 1
        ])]));
    }
}
