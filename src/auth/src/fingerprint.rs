// SPDX-License-Identifier: Apache-2.0
//! A short stand-in for names and secrets of any length.

use std::sync::LazyLock;

use ring::digest::{Context, SHA256};
use ring::rand::{self, SystemRandom};

/// Unknown outside this process, so nobody can search for two inputs with one fingerprint.
static SALT: LazyLock<[u8; 16]> = LazyLock::new(random);

/// 128 bits of a salted SHA-256.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Fingerprint([u8; 16]);

impl Fingerprint {
    pub(super) fn of(parts: &[&[u8]]) -> Self {
        let mut context = Context::new(&SHA256);
        context.update(&*SALT);
        for part in parts {
            context.update(&(part.len() as u64).to_le_bytes());
            context.update(part);
        }
        let digest = context.finish();
        Self(*digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
    }

    pub(super) const fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Bytes for a salt or a nonce.
pub(super) fn random() -> [u8; 16] {
    let bytes = rand::generate(&SystemRandom::new());
    bytes
        .expect("the kernel gave random numbers at start")
        .expose()
}
