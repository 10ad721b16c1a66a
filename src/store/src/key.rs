// SPDX-License-Identifier: Apache-2.0
//! The key of a row in a write batch. One message changes many rows, so short keys need no allocation and are compared
//! without a call of `memcmp`.

use std::cmp::Ordering;
use std::ops::Deref;

use super::rows::client_key;

/// The longest inline key. A UUID as client id, with a sequence number, fits.
const HEAD_BYTES: usize = 47;

/// A row's key, which sorts in the order of its bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    /// The first bytes, padded with zeros, then the length or [`u8::MAX`] for a long key. A key thus sorts before the
    /// longer keys that begin with it.
    head: [u8; HEAD_BYTES + 1],
    /// All bytes, if the head cannot hold them.
    long: Option<Box<[u8]>>,
}

impl Key {
    #[inline]
    pub(crate) fn new(bytes: &[u8]) -> Self {
        let mut head = [0; HEAD_BYTES + 1];
        let is_long = bytes.len() > HEAD_BYTES;
        let held = bytes.len().min(HEAD_BYTES);
        head[..held].copy_from_slice(&bytes[..held]);
        head[HEAD_BYTES] = if is_long { u8::MAX } else { held as u8 };
        let long = is_long.then(|| bytes.into());
        Self { head, long }
    }

    /// The key that [`client_key`] builds, without an allocation if it is short.
    #[inline]
    pub(crate) fn of_client(client_id: &str, rest: &[u8]) -> Self {
        let (from, length) = (client_id.len() + 1, client_id.len() + 1 + rest.len());
        if length > HEAD_BYTES {
            return Self::new(&client_key(client_id, rest));
        }
        let mut key = Self::new(client_id.as_bytes());
        key.head[from..length].copy_from_slice(rest);
        key.head[HEAD_BYTES] = length as u8;
        key
    }
}

impl Deref for Key {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.long {
            Some(bytes) => bytes,
            None => &self.head[..usize::from(self.head[HEAD_BYTES])],
        }
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        // not `zip`, parts of which are not inlined across codegen units
        let (own, its) = (self.head.as_chunks().0, other.head.as_chunks().0);
        for at in 0..own.len() {
            let (own, its) = (u64::from_be_bytes(own[at]), u64::from_be_bytes(its[at]));
            if own != its {
                return own.cmp(&its);
            }
        }
        self.long.cmp(&other.long)
    }
}

impl PartialOrd for Key {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use corqtt_port::doubles::Dice;

    use super::*;

    #[test]
    fn the_key_of_a_client_is_the_stored_one_at_any_length() {
        for length in 0..HEAD_BYTES + 2 {
            let (client_id, rest) = ("c".repeat(length), [1, 2]);
            assert_eq!(
                Key::of_client(&client_id, &rest),
                Key::new(&client_key(&client_id, &rest))
            );
        }
    }

    #[test]
    fn keys_sort_as_their_bytes() {
        let mut dice = Dice::new(1);
        let mut bytes = || {
            let mut bytes = vec![0; dice.roll() as usize % (HEAD_BYTES + 10)];
            if let Some(byte) = bytes.get_mut(dice.roll() as usize % (HEAD_BYTES + 10)) {
                *byte = [1, 255][dice.roll() as usize % 2];
            }
            bytes
        };
        for _ in 0..20_000 {
            let (one, other) = (bytes(), bytes());
            assert_eq!(*Key::new(&one), one);
            assert_eq!(
                Key::new(&one).cmp(&Key::new(&other)),
                one.cmp(&other),
                "{one:?} {other:?}"
            );
        }
    }
}
