// SPDX-License-Identifier: Apache-2.0
//! A token in the compact form of RFC 7515: its header, and the check of its signature.
//!
//! The library verifies signatures only, since its header cannot name every algorithm that it can verify.

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, AlgorithmFamily};
use serde::de::{DeserializeOwned, IgnoredAny};

use super::claims::Claims;
use super::keys::{KeySet, read_algorithm};
use crate::fingerprint::Fingerprint;

pub(super) struct Signed<'a> {
    algorithm: Algorithm,
    key_id: Option<String>,
    /// The header and the payload, as they were signed.
    message: &'a str,
    payload: &'a str,
    signature: &'a str,
}

#[derive(serde::Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    crit: Option<IgnoredAny>,
}

/// Why a token's claims do not count.
pub(super) enum Flaw {
    Malformed,
    UnsupportedAlgorithm(String),
    /// It has extensions that a recipient must understand (RFC 7515, section 4.1.11). The broker knows none.
    Critical,
    NoKey,
    WrongSignature,
}

impl<'a> Signed<'a> {
    pub(super) fn parse(token: &'a [u8]) -> Result<Self, Flaw> {
        let token = str::from_utf8(token).map_err(|_| Flaw::Malformed)?;
        let (message, signature) = token.rsplit_once('.').ok_or(Flaw::Malformed)?;
        let (header, payload) = message.split_once('.').ok_or(Flaw::Malformed)?;
        let Header { alg, kid, crit } = decode(header)?;
        let algorithm = read_algorithm(&alg).ok_or(Flaw::UnsupportedAlgorithm(alg))?;
        if crit.is_some() {
            return Err(Flaw::Critical);
        }
        if payload.contains('.') || BASE64_URL_SAFE_NO_PAD.decode(signature).is_err() {
            return Err(Flaw::Malformed);
        }
        Ok(Self {
            algorithm,
            key_id: kid,
            message,
            payload,
            signature,
        })
    }

    /// Whether it is signed with a private key, and not with a secret.
    pub(super) fn has_public_key(&self) -> bool {
        self.algorithm.family() != AlgorithmFamily::Hmac
    }

    /// The claims, and the key that has signed them.
    pub(super) fn verify(&self, keys: &KeySet) -> Result<(Claims, Fingerprint), Flaw> {
        let mut flaw = Flaw::NoKey;
        for key in keys.0.iter() {
            if !key.algorithms.contains(&self.algorithm) || !key.fits(self.key_id.as_deref()) {
                continue;
            }
            let message = self.message.as_bytes();
            match jsonwebtoken::crypto::verify(self.signature, message, &key.key, self.algorithm) {
                Ok(true) => return Ok((self.unverified_claims()?, key.fingerprint)),
                Ok(false) => flaw = Flaw::WrongSignature,
                // such as a key of another curve
                Err(_) => {}
            }
        }
        Err(flaw)
    }

    pub(super) fn unverified_claims(&self) -> Result<Claims, Flaw> {
        decode(self.payload)
    }
}

fn decode<T: DeserializeOwned>(part: &str) -> Result<T, Flaw> {
    let json = BASE64_URL_SAFE_NO_PAD.decode(part);
    serde_json::from_slice(&json.map_err(|_| Flaw::Malformed)?).map_err(|_| Flaw::Malformed)
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Malformed => "it sends no valid token as its password or user name; send a whole signed token, without Bearer, quotes or a newline",
            Self::UnsupportedAlgorithm(name) => {
                let name = format!("{name:.200}");
                return write!(f, "the token's algorithm {name:?} is not supported; have the issuer sign with another, such as ES256 or RS256");
            }
            Self::Critical => "the token's header has crit, and the broker supports no such extension",
            Self::NoKey => "no key fits the token's algorithm and key id",
            Self::WrongSignature => "the token's signature is wrong",
        })
    }
}
