// SPDX-License-Identifier: Apache-2.0
//! What each certificate of a listener's `ca-cert` may vouch for.
//!
//! rustls keeps only the name and key of a trust anchor. On its own it would let a device's certificate issue others, and
//! would ignore a CA's path length.

use std::cell::Cell;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::certificate::X509Certificate;

use super::issuers;

#[derive(Debug)]
pub(super) struct Anchors {
    roots: Arc<RootCertStore>,
    /// In the order of `roots`.
    scopes: Vec<Scope>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Anchors {
    /// `roots` has the anchors of `certificates`, in their order.
    pub(super) fn new(
        roots: Arc<RootCertStore>,
        certificates: &[CertificateDer<'static>],
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        let all = Vec::from_iter(certificates.iter().filter_map(issuers::parse));
        let scope = |der: &CertificateDer<'static>| match issuers::parse(der) {
            Some(own) if issuers::is_authority(&own) => Scope::Authority {
                intermediates_max: intermediates_max(own, &all),
            },
            _ => Scope::Pinned(der.clone()),
        };
        Self {
            roots,
            scopes: certificates.iter().map(scope).collect(),
            algorithms,
        }
    }

    /// Checks a chain that rustls has verified.
    ///
    /// # Errors
    /// No path leads to an anchor that may vouch for it. The text says why.
    pub(super) fn check(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), &'static str> {
        if !self.may_exceed_a_scope(own, intermediates) {
            return Ok(());
        }
        // rustls does not tell which path it has taken, so the paths are built again
        let cause = Cell::new("no certificate in ca-cert may vouch for it");
        let check_path = |path: &VerifiedPath<'_>| {
            let between = path.intermediate_certificates();
            let count = between.filter(|ca| ca.subject() != ca.issuer()).count();
            let found = self
                .iter()
                .find(|(anchor, _)| std::ptr::eq(*anchor, path.anchor()));
            let (_, scope) = found.ok_or(webpki::Error::UnknownIssuer)?;
            scope.check(own, count).map_err(|why| {
                cause.set(why);
                webpki::Error::UnknownIssuer
            })
        };
        let client = EndEntityCert::try_from(own).map_err(|_| cause.get())?;
        let path = client.verify_for_usage(
            self.algorithms.all,
            &self.roots.roots,
            intermediates,
            now,
            KeyUsage::client_auth(),
            None,
            Some(&check_path),
        );
        path.map(drop).map_err(|_| cause.get())
    }

    /// Goes by the issuers' names alone, which spares most clients a second check of their signatures.
    fn may_exceed_a_scope(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> bool {
        let may_exceed = |der: &CertificateDer<'_>, count: usize| {
            EndEntityCert::try_from(der).is_ok_and(|last| {
                self.iter().any(|(anchor, scope)| {
                    anchor.subject.as_ref() == last.issuer() && scope.check(own, count).is_err()
                })
            })
        };
        may_exceed(own, 0)
            || intermediates
                .iter()
                .any(|der| may_exceed(der, intermediates.len()))
    }

    fn iter(&self) -> impl Iterator<Item = (&TrustAnchor<'_>, &Scope)> {
        self.roots.roots.iter().zip(&self.scopes)
    }
}

#[derive(Debug)]
enum Scope {
    /// No CA, so it vouches only for a client that shows this very certificate.
    Pinned(CertificateDer<'static>),
    Authority {
        intermediates_max: usize,
    },
}

impl Scope {
    /// Checks a client's certificate that has this many `intermediates` between itself and the anchor.
    fn check(&self, own: &CertificateDer<'_>, intermediates: usize) -> Result<(), &'static str> {
        match self {
            Self::Pinned(pinned) if pinned != own => Err(
                "its issuer in ca-cert is no CA; give the issuer basicConstraints=CA:TRUE, or add this certificate to ca-cert if it is self-signed",
            ),
            Self::Authority { intermediates_max } if intermediates > *intermediates_max => Err(
                "its chain is longer than the pathlen of a CA in ca-cert allows; have that CA issue it directly",
            ),
            _ => Ok(()),
        }
    }
}

/// What the path lengths of a CA, and of its issuers among `all`, leave below it.
fn intermediates_max<'a>(own: X509Certificate<'a>, all: &[X509Certificate<'a>]) -> usize {
    let path = issuers::path(own, all);
    let limits = path
        .iter()
        .enumerate()
        .filter_map(|(below, each)| Some(issuers::path_length(each)?.saturating_sub(below)));
    limits.min().unwrap_or(usize::MAX)
}
