// SPDX-License-Identifier: Apache-2.0
//! The kinds of stored password (`password-hash`), and how a password is checked against each.

mod salted;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use corqtt_settings::side_file::Block;
use md5::{Digest, Md5};
use ring::{digest, hmac};
use subtle::ConstantTimeEq;

use super::fingerprint::Fingerprint;

pub(super) use salted::{NewHash, Salted};

/// How a source stores passwords.
#[derive(Clone)]
pub(super) enum Scheme {
    Plain,
    Md5,
    Sha(&'static digest::Algorithm),
    Hmac(Box<hmac::Key>),
    Bcrypt,
    Argon2id,
    /// Any [`Salted`] form, by its prefix.
    Auto,
}

/// A stored password, ready to be checked.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Stored {
    /// There is none, or it is not of the source's kind. No password matches.
    Unusable,
    Plain(Arc<[u8]>),
    /// Of an unsalted digest in hex: a fraction of its size in the cache.
    Digest(Fingerprint),
    /// A text that [`Salted::parse`] takes. Checking it is slow on purpose.
    Salted(Arc<str>),
}

impl Scheme {
    /// Reads `password-hash` and `hash-key`.
    pub(super) fn read(block: &mut Block<'_>, default: Self) -> Self {
        let key = block.take("hash-key").text().unwrap_or_default();
        let field = block.take("password-hash");
        let scheme = field.parse("0 to 8, argon2id or auto", |kind| {
            Self::named(&kind.trim().to_ascii_lowercase(), &key)
        });
        scheme.unwrap_or(default)
    }

    fn named(kind: &str, key: &str) -> Option<Self> {
        let hmac = |algorithm| Self::Hmac(Box::new(hmac::Key::new(algorithm, key.as_bytes())));
        Some(match kind {
            "0" => Self::Plain,
            "1" => Self::Bcrypt,
            "2" => Self::Md5,
            "3" => Self::Sha(&digest::SHA1_FOR_LEGACY_USE_ONLY),
            "4" => Self::Sha(&digest::SHA256),
            "5" => Self::Sha(&digest::SHA512),
            "6" => hmac(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
            "7" => hmac(hmac::HMAC_SHA256),
            "8" => hmac(hmac::HMAC_SHA512),
            "argon2id" => Self::Argon2id,
            "auto" => Self::Auto,
            _ => return None,
        })
    }

    /// Interprets a value as the source has it.
    pub(super) fn stored(&self, value: &[u8]) -> Stored {
        let text = str::from_utf8(value).unwrap_or_default();
        match (self, Salted::parse(text)) {
            (Self::Plain, _) => Stored::Plain(value.into()),
            (Self::Md5 | Self::Sha(_) | Self::Hmac(_), _) => {
                Stored::Digest(Fingerprint::of(&[value]))
            }
            (Self::Bcrypt, Some(Salted::Bcrypt(_)))
            | (Self::Argon2id, Some(Salted::Argon2id(_)))
            | (Self::Auto, Some(_)) => Stored::Salted(text.into()),
            (Self::Bcrypt | Self::Argon2id | Self::Auto, _) => Stored::Unusable,
        }
    }

    /// Whether `value` has the form in which this scheme stores passwords.
    pub(super) fn has_form(&self, value: &str) -> bool {
        let is_hex = value
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        match self.hex_digest(b"") {
            Some(digest) => is_hex && value.len() == digest.len(),
            None => self.stored(value.as_bytes()) != Stored::Unusable,
        }
    }

    /// Checks `password` in constant time. For [`Stored::Salted`], callers use [`Salted::verify`] in the pool.
    pub(super) fn verify_unsalted(&self, stored: &Stored, password: &[u8]) -> bool {
        // fingerprints have one length, so the comparison does not tell the length of a plain password either
        let (expected, actual) = match (stored, self.hex_digest(password)) {
            (Stored::Plain(plain), _) => (Fingerprint::of(&[plain]), Fingerprint::of(&[password])),
            (Stored::Digest(expected), Some(hex)) => {
                (*expected, Fingerprint::of(&[hex.as_bytes()]))
            }
            _ => return false,
        };
        expected.bytes().ct_eq(actual.bytes()).into()
    }

    /// The value that a source stores for a new password; `auto` is the form that [`Scheme::Auto`] uses.
    pub(super) fn hash(&self, password: &str, auto: NewHash) -> anyhow::Result<String> {
        match self {
            Self::Bcrypt => NewHash::Bcrypt.hash(password),
            Self::Argon2id => NewHash::Argon2id.hash(password),
            Self::Auto => auto.hash(password),
            _ => Ok(self
                .hex_digest(password.as_bytes())
                .unwrap_or_else(|| password.to_owned())),
        }
    }

    /// A value that takes as long to check as a typical one of this kind. It stands in for a user who has none.
    pub(super) fn decoy(&self) -> Stored {
        match self {
            Self::Bcrypt => Stored::Salted(salted::BCRYPT_DECOY.into()),
            Self::Argon2id | Self::Auto => Stored::Salted(salted::ARGON2ID_DECOY.into()),
            _ => self.stored(b"decoy"),
        }
    }

    fn hex_digest(&self, password: &[u8]) -> Option<String> {
        match self {
            Self::Md5 => Some(hex::encode(Md5::digest(password))),
            Self::Sha(algorithm) => Some(hex::encode(digest::digest(algorithm, password))),
            Self::Hmac(key) => Some(hex::encode(hmac::sign(key, password))),
            Self::Plain | Self::Bcrypt | Self::Argon2id | Self::Auto => None,
        }
    }
}
