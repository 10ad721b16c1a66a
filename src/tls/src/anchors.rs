// SPDX-License-Identifier: Apache-2.0
//! What each certificate of a listener's `ca-cert` may vouch for.
//!
//! rustls keeps only the name and key of a trust anchor. On its own it would let a device's certificate issue others, and
//! would ignore a CA's path length, and every keyUsage.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use corqtt_transport::tls::RevocationCheck;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, RootCertStore};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::certificate::X509Certificate;

use super::issuers;
use super::revocation::{Revocations, Status};

/// How many subjects of removed anchors are remembered. With that many, every chain is verified again.
const REMOVED_MAX: usize = 4096;

/// Why a path with valid signatures admits no client.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Unfit(&'static str),
    Revoked,
    IssuerRevoked,
    NoList,
}

impl Fault {
    /// The error that selects the client's alert, unless the general one does.
    pub(super) const fn error(self) -> Option<CertificateError> {
        match self {
            Self::Revoked | Self::IssuerRevoked => Some(CertificateError::Revoked),
            Self::NoList => Some(CertificateError::UnknownRevocationStatus),
            Self::Unfit(_) => None,
        }
    }

    pub(super) const fn cause(self) -> &'static str {
        match self {
            Self::Unfit(cause) => cause,
            Self::Revoked => "it is revoked; issue a new one",
            Self::IssuerRevoked => "a CA above it is revoked; have another CA issue a new one",
            Self::NoList => {
                "crl holds no revocation list for it that its issuer has signed; add that CA's list"
            }
        }
    }
}

#[derive(Debug)]
pub(super) struct Anchors {
    roots: Arc<RootCertStore>,
    /// In the order of `roots`.
    scopes: Vec<(CertificateDer<'static>, Scope)>,
    /// The subjects of the revoked anchors.
    revoked: Vec<Vec<u8>>,
    /// The subjects of the anchors that any reload has removed. A connection may be older than several reloads.
    removed: BTreeSet<Vec<u8>>,
    revocations: Option<Revocations>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Anchors {
    /// `roots` has the anchors of `certificates`, in their order.
    pub(super) fn new(
        roots: Arc<RootCertStore>,
        certificates: &[CertificateDer<'static>],
        revocations: Option<Revocations>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        let all = Vec::from_iter(certificates.iter().filter_map(issuers::parse));
        let scope = |der: &CertificateDer<'static>| match issuers::parse(der) {
            Some(own)
                if revocations
                    .as_ref()
                    .is_some_and(|lists| lists.revokes_authority(&own, &all)) =>
            {
                Scope::Revoked
            }
            Some(own) if issuers::is_authority(&own) => Scope::Authority {
                intermediates_max: intermediates_max(own, &all),
            },
            _ => Scope::Pinned(der.clone()),
        };
        let scopes: Vec<_> = certificates
            .iter()
            .map(|der| (der.clone(), scope(der)))
            .collect();
        let revoked = scopes
            .iter()
            .filter(|(_, scope)| matches!(scope, Scope::Revoked))
            .filter_map(|(der, _)| Some(issuers::parse(der)?.subject().as_raw().to_vec()))
            .collect();
        Self {
            roots,
            scopes,
            revoked,
            removed: BTreeSet::new(),
            revocations,
            algorithms,
        }
    }

    /// These anchors as the successors of the `earlier` ones, whose clients may still be connected.
    pub(super) fn replacing(mut self, earlier: Option<&Self>) -> Self {
        let Some(earlier) = earlier else {
            return self;
        };
        let kept = BTreeSet::from_iter(self.scopes.iter().map(|(der, _)| &der[..]));
        let subjects = (earlier.scopes.iter())
            .filter(|(der, _)| !kept.contains(&der[..]))
            .filter_map(|(der, _)| Some(issuers::parse(der)?.subject().as_raw().to_vec()));
        self.removed.clone_from(&earlier.removed);
        for subject in subjects {
            if self.removed.len() < REMOVED_MAX {
                self.removed.insert(subject);
            }
        }
        self
    }

    /// Whether a chain that an earlier handshake has admitted may no longer count.
    pub(super) fn may_revoke(&self) -> bool {
        self.revocations.is_some() || !self.removed.is_empty()
    }

    /// Verifies a client's chain.
    ///
    /// # Errors
    /// No path leads to an anchor that may vouch for the chain. `None`: webpki has found no valid path at all.
    pub(super) fn verify(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Option<Fault>> {
        let fault = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            let between = path.intermediate_certificates();
            let count = between.filter(|ca| ca.subject() != ca.issuer()).count();
            let mut anchors = self.roots.roots.iter().zip(&self.scopes);
            let found = anchors.find(|(anchor, _)| std::ptr::eq(*anchor, path.anchor()));
            let (_, (anchor, scope)) = found.ok_or(webpki::Error::UnknownIssuer)?;
            let checked = scope.check(own, count);
            checked
                .and_then(|()| self.check_chain(path, anchor))
                .map_err(|why| {
                    fault.set(Some(why));
                    webpki::Error::UnknownIssuer
                })
        };
        let client = EndEntityCert::try_from(own).map_err(|_| None)?;
        let path = client.verify_for_usage(
            self.algorithms.all,
            &self.roots.roots,
            intermediates,
            now,
            KeyUsage::client_auth(),
            None,
            Some(&check_path),
        );
        path.map(drop).map_err(|_| fault.get())
    }

    /// Checks the key usages and the revocation lists of a path.
    fn check_chain(
        &self,
        path: &VerifiedPath<'_>,
        anchor: &CertificateDer<'_>,
    ) -> Result<(), Fault> {
        let mut ders = vec![path.end_entity().der()];
        ders.extend(path.intermediate_certificates().map(webpki::Cert::der));
        ders.push(anchor.as_ref().into());
        let chain = Option::<Vec<_>>::from_iter(ders.iter().map(issuers::parse));
        let Some(chain @ [own, between @ .., _]) = chain.as_deref() else {
            return Err(Fault::Unfit(
                "its chain has a damaged certificate; issue that again",
            ));
        };
        if !issuers::signs_handshakes(own) {
            return Err(Fault::Unfit(
                "its keyUsage lacks digitalSignature; issue it again with that",
            ));
        }
        if !between.iter().all(issuers::signs_certificates) {
            return Err(Fault::Unfit(
                "a CA above it has a keyUsage without keyCertSign; issue that CA again",
            ));
        }
        let Some(revocations) = &self.revocations else {
            return Ok(());
        };
        // the client's issuer must have a list; the CAs above it need none, but one that is present counts
        let mut links = chain.iter().zip(&chain[1..]).enumerate().rev();
        links.try_for_each(|(depth, (certificate, issuer))| {
            match (revocations.status(certificate, issuer), depth) {
                (Status::Good, _) | (Status::Unknown, 1..) => Ok(()),
                (Status::Unknown, 0) => Err(Fault::NoList),
                (Status::Revoked, 0) => Err(Fault::Revoked),
                (Status::Revoked, _) => Err(Fault::IssuerRevoked),
                (Status::Unverified, _) => Err(Fault::Unfit(
                    "crl holds a revocation list of a CA above it whose signature is wrong; get that list again",
                )),
                (Status::Unauthorized, _) => Err(Fault::Unfit(
                    "a CA above it has a revocation list, but a keyUsage without cRLSign; issue that CA again",
                )),
            }
        })
    }
}

impl RevocationCheck for Anchors {
    fn revocation(&self, chain: &[CertificateDer<'_>], wall_ms: u64) -> Option<&'static str> {
        let is_suspect = |certificate: &X509Certificate<'_>| {
            let issuer = certificate.issuer().as_raw();
            (self.revocations.as_ref()).is_some_and(|lists| lists.mentions(certificate))
                || self.revoked.iter().any(|ca| ca == issuer)
                || self.removed.contains(issuer)
                || self.removed.len() == REMOVED_MAX
        };
        chain.iter().filter_map(issuers::parse).find(is_suspect)?;
        // the list or the removed anchor may be a namesake's, or the chain may have another path
        let (own, intermediates) = chain.split_first()?;
        let now = UnixTime::since_unix_epoch(Duration::from_millis(wall_ms));
        let fault = self.verify(own, intermediates, now).err()?;
        Some(fault.map_or(
            "ca-cert no longer vouches for it, or its chain has expired; issue a new one",
            Fault::cause,
        ))
    }
}

#[derive(Debug)]
enum Scope {
    /// No CA, so it vouches only for a client that shows this very certificate.
    Pinned(CertificateDer<'static>),
    Authority {
        intermediates_max: usize,
    },
    /// By a list of another CA in the same file.
    Revoked,
}

impl Scope {
    /// Checks a client's certificate that has this many `intermediates` between itself and the anchor.
    fn check(&self, own: &CertificateDer<'_>, intermediates: usize) -> Result<(), Fault> {
        match self {
            Self::Revoked => Err(Fault::IssuerRevoked),
            Self::Pinned(pinned) if pinned != own => Err(Fault::Unfit(
                "its issuer in ca-cert is no CA; give the issuer basicConstraints=CA:TRUE, or add this certificate to ca-cert if it is self-signed",
            )),
            Self::Authority { intermediates_max } if intermediates > *intermediates_max => {
                Err(Fault::Unfit(
                    "its chain is longer than the pathlen of a CA in ca-cert allows; have that CA issue it directly",
                ))
            }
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
