// SPDX-License-Identifier: Apache-2.0
//! TLS to a database, with the meaning that libpq gives to `sslmode` and `sslrootcert`.

mod postgres;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use corqtt_settings::side_file::Block;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

pub use self::postgres::{Stream, connect_postgres};

pub const SSL_MODES: &str = "disable, allow, prefer, require, verify-ca or verify-full";

/// From the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SslMode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

impl SslMode {
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name.to_ascii_lowercase().as_str() {
            "disable" => Self::Disable,
            "allow" => Self::Allow,
            "prefer" => Self::Prefer,
            "require" => Self::Require,
            "verify-ca" => Self::VerifyCa,
            "verify-full" => Self::VerifyFull,
            _ => return None,
        })
    }
}

#[derive(Default)]
pub struct TlsFiles {
    pub authorities: Option<PathBuf>,
    /// The broker's certificate and key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

#[derive(Clone)]
pub struct Tls {
    mode: SslMode,
    has_authorities: bool,
    /// `None` with `disable`, and in a file that is refused.
    config: Option<Arc<ClientConfig>>,
    keys: &'static str,
}

impl Tls {
    /// `keys` is what the names `host` and `sslrootcert` follow in advice.
    pub fn new(mode: SslMode, files: &TlsFiles, keys: &'static str) -> anyhow::Result<Self> {
        let config = (mode != SslMode::Disable).then(|| client_config(mode, files));
        Ok(Self {
            mode,
            has_authorities: files.authorities.is_some(),
            config: config.transpose()?,
            keys,
        })
    }

    /// For an auth source. Reads `sslrootcert`, which replaces the authorities in `files`.
    pub fn read(dsn: &mut Block<'_>, mode: SslMode, mut files: TlsFiles) -> Self {
        files.authorities = dsn.take("sslrootcert").path().or(files.authorities);
        Self::new(mode, &files, "dsn.").unwrap_or_else(|error| {
            dsn.refuse(format_args!("cannot set up TLS: {error:#}"));
            Self {
                mode,
                has_authorities: files.authorities.is_some(),
                config: None,
                keys: "",
            }
        })
    }

    pub const fn mode(&self) -> SslMode {
        self.mode
    }

    pub const fn warning(&self) -> Option<&'static str> {
        match (self.mode, self.has_authorities) {
            (SslMode::Allow | SslMode::Prefer, true) => Some(
                "with this sslmode the database is not verified, although sslrootcert names its authority; set dsn.sslmode to verify-full or verify-ca",
            ),
            (SslMode::VerifyCa, false) => Some(
                "sslmode verify-ca without sslrootcert checks the host name like verify-full, because anybody can get a certificate from the system's authorities; set dsn.sslrootcert",
            ),
            _ => None,
        }
    }

    pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        let config = self.config.clone();
        let config = config.ok_or_else(|| io::Error::other("TLS is off"))?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let connected = TlsConnector::from(config).connect(name, stream).await;
        connected.map_err(|error| advise(error, self.keys))
    }
}

fn advise(error: io::Error, keys: &str) -> io::Error {
    let Some(Error::InvalidCertificate(cause)) = error.get_ref().and_then(|e| e.downcast_ref())
    else {
        return error;
    };
    let advice = match cause {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            &format!("name the authority of the database's certificate in {keys}sslrootcert")
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            &format!(
                "set {keys}host to a name in the certificate, or use sslmode verify-ca with sslrootcert"
            )
        }
        _ => "the database needs a valid X.509 version 3 certificate",
    };
    io::Error::other(format!("{error}; {advice}"))
}

fn client_config(mode: SslMode, files: &TlsFiles) -> anyhow::Result<Arc<ClientConfig>> {
    let named = files.authorities.as_deref();
    let trust = match (mode, named.filter(|path| *path != Path::new("system"))) {
        (SslMode::Disable | SslMode::Allow | SslMode::Prefer, _) => Trust::Anybody,
        (SslMode::Require, _) if named.is_none() => Trust::Anybody,
        (_, None) => Trust::System(crate::system_roots()?),
        (_, Some(path)) => Trust::Named {
            roots: crate::roots(path)?,
            checks_name: mode == SslMode::VerifyFull,
        },
    };
    let provider = corqtt_transport::tls::ring_provider();
    let verifier = Verifier {
        trust,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let Some((chain, key)) = &files.identity else {
        return Ok(Arc::new(builder.with_no_client_auth()));
    };
    let (chain, key) = crate::chain_and_key(chain, key)?;
    Ok(Arc::new(builder.with_client_auth_cert(chain, key)?))
}

#[derive(Debug)]
enum Trust {
    /// The connection is encrypted, and the server is not verified.
    Anybody,
    /// The system's authorities, always with the host name.
    System(RootCertStore),
    /// Only the authorities of `sslrootcert`.
    Named {
        roots: RootCertStore,
        checks_name: bool,
    },
}

#[derive(Debug)]
struct Verifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify_chain = |parsed: &ParsedCertificate<'_>, roots: &RootCertStore| {
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(parsed, roots, intermediates, now, algorithms)
        };
        match &self.trust {
            Trust::Anybody => {}
            Trust::System(roots) => {
                let parsed = ParsedCertificate::try_from(own)?;
                verify_chain(&parsed, roots)?;
                verify_server_name(&parsed, name)?;
            }
            Trust::Named { roots, checks_name } => {
                let parsed = ParsedCertificate::try_from(own)?;
                let (_, fields) =
                    parse_x509_certificate(own).map_err(|_| CertificateError::BadEncoding)?;
                if !(is_root(own, roots) && fields.validity().is_valid()) {
                    verify_chain(&parsed, roots)?;
                }
                if *checks_name && !is_named_by_subject(&fields, name) {
                    verify_server_name(&parsed, name)?;
                }
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.unless_unverified(|| {
            crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.unless_unverified(|| {
            crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl Verifier {
    /// The signature of an unverified certificate proves nothing. Checking it would only refuse X.509 version 1
    /// certificates, which `openssl x509 -req` makes and rustls cannot parse.
    fn unless_unverified(
        &self,
        verify: impl FnOnce() -> Result<HandshakeSignatureValid, Error>,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.trust {
            Trust::Anybody => Ok(HandshakeSignatureValid::assertion()),
            Trust::System(_) | Trust::Named { .. } => verify(),
        }
    }
}

/// Whether the server shows the subject and key of a root, as with a self-signed certificate that `sslrootcert` names.
/// rustls would refuse an authority as the server.
fn is_root(own: &CertificateDer<'_>, roots: &RootCertStore) -> bool {
    let mut shown = RootCertStore::empty();
    shown.add(own.clone()).is_ok() && shown.roots.iter().all(|own| roots.roots.contains(own))
}

/// In a certificate without alternative host names, libpq and MySQL's client take the common name as the host name.
fn is_named_by_subject(certificate: &X509Certificate<'_>, host: &ServerName<'_>) -> bool {
    let Ok(alternatives) = certificate.subject_alternative_name() else {
        return false;
    };
    let mut alternatives = alternatives.iter().flat_map(|own| &own.value.general_names);
    let common = certificate.subject().iter_common_name().next();
    let common = common.and_then(|name| name.as_str().ok());
    !alternatives.any(|name| matches!(name, GeneralName::DNSName(_) | GeneralName::IPAddress(_)))
        && common.is_some_and(|name| name.eq_ignore_ascii_case(&host.to_str()))
}
