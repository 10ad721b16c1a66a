// SPDX-License-Identifier: Apache-2.0
//! Appends the data types of section 1.5 to a buffer.

/// The largest Variable Byte Integer.
pub(crate) const VARINT_MAX: u32 = 268_435_455;

/// Appends Binary Data or a string: two bytes of length, then the bytes.
pub(crate) fn put_binary(out: &mut Vec<u8>, bytes: &[u8]) {
    debug_assert!(bytes.len() <= usize::from(u16::MAX));
    let bytes = bytes.get(..usize::from(u16::MAX)).unwrap_or(bytes);
    out.extend_from_slice(&(bytes.len() as u16).to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Appends a Variable Byte Integer in its shortest form `[MQTT5-1.5.5-1]`.
#[inline]
pub(crate) fn put_varint(out: &mut Vec<u8>, value: usize) {
    if value < 0x80 {
        out.push(value as u8);
    } else {
        let (bytes, count) = varint(value);
        out.extend(bytes.into_iter().take(count));
    }
}

/// Encodes a value up to 268,435,455 as a Variable Byte Integer. Returns the bytes, and how many of them are used.
pub(crate) fn varint(value: usize) -> ([u8; 4], usize) {
    debug_assert!(value <= VARINT_MAX as usize);
    let count = varint_bytes(value);
    let mut bytes = [0_u8; 4];
    for (i, byte) in bytes.iter_mut().enumerate() {
        *byte = (value >> (7 * i)) as u8 & 0x7f | if i + 1 < count { 0x80 } else { 0 };
    }
    (bytes, count)
}

/// Bytes of a Variable Byte Integer.
#[inline]
pub(crate) const fn varint_bytes(value: usize) -> usize {
    match value {
        0..0x80 => 1,
        0x80..0x4000 => 2,
        0x4000..0x20_0000 => 3,
        _ => 4,
    }
}
