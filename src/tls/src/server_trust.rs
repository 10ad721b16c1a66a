// SPDX-License-Identifier: Apache-2.0
//! Verifies the certificate of a server that the broker connects to.
//!
//! A certificate that is itself in the file of authorities is pinned: it needs no issuer, no host name and no version 3.
//! It still has to be valid now, and its key has to sign the handshake.

use std::error::Error as _;
use std::io;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{
    CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, RootCertStore, SignatureScheme,
};
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

#[derive(Debug)]
pub(super) struct ServerTrust {
    by_chain: Arc<WebPkiServerVerifier>,
    pinned: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerTrust {
    pub(super) fn new(
        roots: RootCertStore,
        pinned: Vec<CertificateDer<'static>>,
        provider: &Arc<CryptoProvider>,
    ) -> anyhow::Result<Self> {
        Ok(Self {
            by_chain: WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone())
                .build()?,
            pinned,
            algorithms: provider.signature_verification_algorithms,
        })
    }

    fn pinned<'a>(&self, der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
        self.pinned.iter().find(|known| *known == der)?;
        Some(parse_x509_certificate(der).ok()?.1)
    }
}

impl ServerCertVerifier for ServerTrust {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(certificate) = self.pinned(own) else {
            return self
                .by_chain
                .verify_server_cert(own, intermediates, name, ocsp, now);
        };
        let (validity, now) = (certificate.validity(), now.as_secs().cast_signed());
        if now < validity.not_before.timestamp() {
            Err(CertificateError::NotValidYet.into())
        } else if now > validity.not_after.timestamp() {
            Err(CertificateError::Expired.into())
        } else {
            Ok(ServerCertVerified::assertion())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(certificate) = self.pinned(der) else {
            return self.by_chain.verify_tls12_signature(message, der, signed);
        };
        // the library's own check parses the certificate, and refuses version 1
        let mut schemes = self.algorithms.mapping.iter();
        let (_, algorithms) = schemes
            .find(|(scheme, _)| *scheme == signed.scheme)
            .ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        let key = &certificate.public_key().subject_public_key.data;
        match algorithms.iter().any(|algorithm| {
            algorithm
                .verify_signature(key, message, signed.signature())
                .is_ok()
        }) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        der: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match self.pinned(der) {
            Some(certificate) => {
                let key = certificate.public_key().raw.into();
                verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
            }
            None => self.by_chain.verify_tls13_signature(message, der, signed),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.by_chain.supported_verify_schemes()
    }
}

/// What is wrong with the server's certificate, if a connection has failed at that.
pub fn certificate_error<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> Option<&'a CertificateError> {
    // `source` passes over the error that an I/O error wraps
    let mut causes = std::iter::successors(Some(error), |&error| {
        match error.downcast_ref::<io::Error>() {
            Some(outer) => outer
                .get_ref()
                .map(|inner| inner as _)
                .or_else(|| outer.source()),
            None => error.source(),
        }
    });
    match causes.find_map(|cause| cause.downcast_ref())? {
        Error::InvalidCertificate(why) => Some(why),
        _ => None,
    }
}

/// If a connection has failed at the server's certificate: why, and how to trust it. The text is the same for each attempt.
pub fn explain_untrusted_certificate(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidForName, NotValidForNameContext,
        NotValidYet, NotValidYetContext, UnknownIssuer,
    };
    let why = match certificate_error(error)? {
        Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. } => {
            return Some("its certificate has expired or is not valid yet; renew it, or check this machine's clock".to_owned());
        }
        UnknownIssuer => "its issuer is unknown".to_owned(),
        BadSignature => "a signature is wrong".to_owned(),
        NotValidForName | NotValidForNameContext { .. } => {
            "no subjectAltName has the host name".to_owned()
        }
        // the library has no variants for these
        other if other.to_string().contains("CaUsedAsEndEntity") => {
            "it is self-signed, or a CA's".to_owned()
        }
        other if other.to_string().contains("UnsupportedCertVersion") => {
            "it is of X.509 version 1".to_owned()
        }
        other => other.to_string(),
    };
    Some(format!(
        "its certificate is not trusted ({why}); check the host name and tls.ca-cert, or trust exactly this certificate: \
         copy the server's certificate file, and name that in tls.ca-cert"
    ))
}
