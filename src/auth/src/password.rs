// SPDX-License-Identifier: Apache-2.0
//! The kinds of stored password (`password-hash`), and how a password is checked against each.

mod salted;
#[cfg(test)]
mod tests;

use std::num::NonZeroU64;
use std::sync::Arc;

use anyhow::{bail, ensure};
use corqtt_port::auth::PasswordTag;
use corqtt_settings::side_file::Block;
use md5::{Digest, Md5};
use ring::{digest, hmac};
use subtle::ConstantTimeEq;

use super::fingerprint::Fingerprint;

pub(super) use salted::{NewHash, Salted};

/// The longest password that CONNECT can carry.
pub(super) const PASSWORD_BYTES_MAX: usize = u16::MAX as usize;
/// 128 bits in Base64.
const GENERATED_BYTES_MIN: usize = 22;

/// How a source stores passwords.
#[derive(Clone)]
pub(super) enum Scheme {
    /// A database's file lacks `password-hash`. Passwords are read as plain text, as in comqtt, and none is written.
    Unnamed,
    Plain,
    Md5,
    Sha(&'static digest::Algorithm),
    Hmac(Box<hmac::Key>),
    Bcrypt,
    Argon2id,
    /// Any [`Salted`] form, by its prefix.
    Auto,
}

/// A password that is to be stored.
pub enum NewPassword {
    /// A person may have chosen it.
    Chosen(String),
    /// At least 128 random bits, which nobody can guess however fast the hash is.
    Generated(String),
    /// Stored as it is if it has the form of the source's hashes; otherwise as `Chosen`.
    MaybeHashed(String),
}

impl NewPassword {
    pub(super) fn text(&self) -> &str {
        let (Self::Chosen(text) | Self::Generated(text) | Self::MaybeHashed(text)) = self;
        text
    }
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

impl Stored {
    /// `None` if no password matches.
    pub(super) fn tag(&self) -> Option<PasswordTag> {
        let fingerprint = match self {
            Self::Unusable => return None,
            Self::Plain(password) => Fingerprint::of(&[password]),
            Self::Digest(fingerprint) => *fingerprint,
            Self::Salted(text) => Fingerprint::of(&[text.as_bytes()]),
        };
        let number = u64::from_le_bytes(*fingerprint.bytes().first_chunk()?);
        Some(PasswordTag(NonZeroU64::MIN | number))
    }
}

impl Scheme {
    /// Reads `password-hash` and `hash-key`.
    pub(super) fn read(block: &mut Block<'_>, default: Self) -> Self {
        let key = block.take("hash-key").text().unwrap_or_default();
        let field = block.take("password-hash");
        if !key.is_empty() && !field.is_present() {
            // read as plain text, each stored hash would be its user's password
            field.refuse(
                "is required with hash-key; write 6, 7 or 8 for an HMAC, or 0 for plain text",
            );
        }
        let kinds = "auto, argon2id, 1 for bcrypt, 0 for plain text, or 2 to 8 for comqtt's unsalted hashes";
        let scheme = field.parse(kinds, |kind| {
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
            (Self::Unnamed | Self::Plain, _) => Stored::Plain(value.into()),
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

    /// The value to store for a new password. Every command and route gets it here. `wanted` replaces the hash that
    /// [`Scheme::Auto`] would choose.
    pub(super) fn hash(
        &self,
        new: &NewPassword,
        wanted: Option<NewHash>,
    ) -> anyhow::Result<String> {
        use NewPassword::{Generated, MaybeHashed};
        let password = new.text();
        ensure!(!password.is_empty(), "the password is empty");
        ensure!(
            password.len() <= PASSWORD_BYTES_MAX,
            "the password is longer than MQTT allows"
        );
        match (self, new) {
            (Self::Unnamed, _) => bail!(
                "the source's file does not say how to store a password; set password-hash to auto, or to 0 if the database holds plain text"
            ),
            (_, Generated(_)) if password.len() < GENERATED_BYTES_MIN => bail!(
                "a generated password needs 128 random bits, and so at least {GENERATED_BYTES_MIN} characters"
            ),
            (_, MaybeHashed(_)) if self.has_form(password) => Ok(password.to_owned()),
            (Self::Auto, Generated(_)) => wanted.unwrap_or(NewHash::Sha512).hash(password),
            (Self::Auto, _) => wanted.unwrap_or(NewHash::Argon2id).hash(password),
            (Self::Bcrypt, _) => NewHash::Bcrypt.hash(password),
            (Self::Argon2id, _) => NewHash::Argon2id.hash(password),
            (Self::Plain | Self::Md5 | Self::Sha(_) | Self::Hmac(_), _) => Ok(self
                .hex_digest(password.as_bytes())
                .unwrap_or_else(|| password.to_owned())),
        }
    }

    /// Whether [`Self::hash`] takes tens of milliseconds for a chosen or a generated password.
    pub(super) const fn is_slow(&self, is_generated: bool) -> bool {
        matches!(
            (self, is_generated),
            (Self::Bcrypt | Self::Argon2id, _) | (Self::Auto, false)
        )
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
            Self::Unnamed | Self::Plain | Self::Bcrypt | Self::Argon2id | Self::Auto => None,
        }
    }
}
