// SPDX-License-Identifier: Apache-2.0
//! Encodes and decodes bytes with one copy instead of one by one. The encoding is the same.

use serde::{Deserialize, Deserializer, Serializer};

pub(crate) fn serialize<S: Serializer>(bytes: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(bytes)
}

pub(crate) fn deserialize<'a, D: Deserializer<'a>, T: From<Vec<u8>>>(
    from: D,
) -> Result<T, D::Error> {
    <&[u8]>::deserialize(from).map(|bytes| bytes.to_vec().into())
}
