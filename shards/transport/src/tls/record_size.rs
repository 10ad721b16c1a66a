// SPDX-License-Identifier: Apache-2.0
//! Small records for clients with small buffers.
//!
//! rustls does not negotiate `max_fragment_length` (RFC 6066) or `record_size_limit` (RFC 8449), and does not show them to
//! its caller. A server may always send smaller records, though. So the request is read from the ClientHello here, before
//! rustls sees it, and is honoured without being confirmed.

/// What the cipher adds to a record at most: the explicit nonce and the tag of AES-GCM in TLS 1.2.
const CIPHER_BYTES_MAX: usize = 8 + 16;
const HEADER_BYTES: usize = 5;
/// The lowest limit that RFC 8449 allows.
const RECORD_BYTES_MIN: usize = 64;
/// A requested limit of this size or more has no effect.
const FULL_RECORD_BYTES: usize = 16 * 1024;
/// No further record of a ClientHello is awaited once it has this many bytes. The ClientHello is copied at each read, so
/// this bounds the work for a client that sends it byte by byte.
const HELLO_BYTES_MAX: usize = 4096;
const HELLO_RECORDS_MAX: usize = 16;

const HANDSHAKE: u8 = 22;
const CLIENT_HELLO: u8 = 1;
const MAX_FRAGMENT_LENGTH: usize = 1;
const RECORD_SIZE_LIMIT: usize = 28;

/// The `max_fragment_size` of rustls with which no record on the wire, with its header and tag, exceeds `record_bytes`. A
/// limit below 64 counts as 64.
#[must_use]
pub fn max_fragment_size(record_bytes: usize) -> usize {
    record_bytes.clamp(RECORD_BYTES_MIN, FULL_RECORD_BYTES) - CIPHER_BYTES_MAX
}

/// What a client's first bytes say about the size of records.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request {
    /// More of the ClientHello has to come.
    Incomplete,
    /// No usable limit was found in the part of the ClientHello that was read, or the bytes are no ClientHello.
    None,
    Bytes(usize),
}

pub(super) fn request(mut socket: &[u8]) -> Request {
    let mut hello = Vec::new();
    for _ in 0..HELLO_RECORDS_MAX {
        let length = match *socket {
            [HANDSHAKE, 3, _, high, low, ..] => usize::from(u16::from_be_bytes([high, low])),
            [] | [HANDSHAKE] | [HANDSHAKE, 3, ..] => return Request::Incomplete,
            _ => break,
        };
        if !(1..=FULL_RECORD_BYTES).contains(&length) {
            break;
        }
        let Some((record, rest)) = socket.split_at_checked(HEADER_BYTES + length) else {
            return Request::Incomplete;
        };
        hello.extend_from_slice(&record[HEADER_BYTES..]);
        socket = rest;
        let is_whole = message_bytes(&hello).is_some_and(|bytes| bytes <= hello.len());
        if is_whole || hello[0] != CLIENT_HELLO || hello.len() >= HELLO_BYTES_MAX {
            break;
        }
    }
    let lowest = extensions(&hello).and_then(|all| all.filter_map(limit).min());
    lowest.map_or(Request::None, Request::Bytes)
}

/// The type and data of each extension, as far as `hello` goes.
fn extensions(hello: &[u8]) -> Option<impl Iterator<Item = (usize, &[u8])>> {
    // skips the length, version and random
    let mut rest = hello.strip_prefix(&[CLIENT_HELLO])?.get(3 + 2 + 32..)?;
    // skips the session id, cipher suites and compression methods
    for width in [1, 2, 1] {
        take_vector(&mut rest, width)?;
    }
    take_number(&mut rest, 2)?;
    Some(std::iter::from_fn(move || {
        Some((take_number(&mut rest, 2)?, take_vector(&mut rest, 2)?))
    }))
}

fn limit(extension: (usize, &[u8])) -> Option<usize> {
    let bytes = match extension {
        (MAX_FRAGMENT_LENGTH, &[code @ 1..=4]) => 256 << code,
        (RECORD_SIZE_LIMIT, &[high, low]) => usize::from(u16::from_be_bytes([high, low])),
        _ => return None,
    };
    (RECORD_BYTES_MIN..FULL_RECORD_BYTES)
        .contains(&bytes)
        .then_some(bytes)
}

/// Rewrites the unencrypted start of `flight`, the server's handshake output, so that each message begins a new record.
///
/// rustls joins the messages of a TLS 1.2 flight and cuts them anywhere. Some small clients cannot join the parts of a
/// message, so one that fits a record must not be cut.
pub(super) fn align_messages(flight: &[u8], fragment_size: usize) -> Vec<u8> {
    let (mut messages, mut rest) = (Vec::new(), flight);
    while let Some(mut record) = rest.strip_prefix(&[HANDSHAKE, 3, 3])
        && let Some(fragment) = take_vector(&mut record, 2)
    {
        messages.extend_from_slice(fragment);
        rest = record;
    }
    let (mut aligned, mut messages) = (Vec::new(), &messages[..]);
    while !messages.is_empty() {
        let whole = message_bytes(messages).and_then(|bytes| messages.split_at_checked(bytes));
        let (message, behind) = whole.unwrap_or((messages, &[]));
        // an unencrypted record can also use the bytes that are reserved for the cipher
        let room = (fragment_size + CIPHER_BYTES_MAX - HEADER_BYTES).min(FULL_RECORD_BYTES);
        for fragment in message.chunks(room) {
            aligned.extend_from_slice(&[HANDSHAKE, 3, 3]);
            aligned.extend_from_slice(&(fragment.len() as u16).to_be_bytes());
            aligned.extend_from_slice(fragment);
        }
        messages = behind;
    }
    aligned.extend_from_slice(rest);
    aligned
}

/// The size of the handshake message that `bytes` begin with, its header included.
fn message_bytes(bytes: &[u8]) -> Option<usize> {
    Some(4 + take_number(&mut bytes.get(1..)?, 3)?)
}

fn take_number(bytes: &mut &[u8], width: usize) -> Option<usize> {
    let digits = bytes.split_off(..width)?.iter();
    Some(digits.fold(0, |number, &digit| number << 8 | usize::from(digit)))
}

/// Takes bytes whose length stands before them in `width` bytes.
fn take_vector<'a>(bytes: &mut &'a [u8], width: usize) -> Option<&'a [u8]> {
    let length = take_number(bytes, width)?;
    bytes.split_off(..length)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        [&[kind, 0][..], &(body.len() as u16).to_be_bytes(), body].concat()
    }

    fn records(bytes: &[u8], cut: usize) -> Vec<u8> {
        let record = |fragment: &[u8]| {
            let length = (fragment.len() as u16).to_be_bytes();
            [&[HANDSHAKE, 3, 3][..], &length, fragment].concat()
        };
        bytes.chunks(cut).flat_map(record).collect()
    }

    fn hello(extensions: &[u8]) -> Vec<u8> {
        let length = (extensions.len() as u16).to_be_bytes();
        let lists = [0, 0, 2, 0x13, 1, 1, 0];
        let body = [&[3, 3][..], &[7; 32], &lists, &length, extensions].concat();
        message(CLIENT_HELLO, &body)
    }

    #[test]
    fn the_lowest_valid_limit_of_a_hello_counts() {
        let table: &[(&[u8], Request)] = &[
            (&[], Request::None),
            (&[0, 23, 0, 0, 0, 1, 0, 1, 2], Request::Bytes(1024)),
            (&[0, 1, 0, 1, 4, 0, 28, 0, 2, 2, 1], Request::Bytes(513)),
            (&[0, 1, 0, 1, 5], Request::None),
            (&[0, 28, 0, 2, 0x40, 1], Request::None),
            (&[0, 28, 0, 2, 0, 63], Request::None),
            (&[0, 1, 0, 9, 2], Request::None),
        ];
        for (extensions, expected) in table {
            let socket = records(&hello(extensions), 512);
            assert_eq!(request(&socket), *expected, "{extensions:?}");
        }
    }

    #[test]
    fn a_hello_in_several_records_is_waited_for() {
        let socket = records(&hello(&[0, 1, 0, 1, 1]), 7);
        for end in 0..socket.len() {
            assert_eq!(request(&socket[..end]), Request::Incomplete, "{end}");
        }
        assert_eq!(request(&socket), Request::Bytes(512));
    }

    #[test]
    fn what_is_no_hello_is_not_waited_for() {
        for socket in [
            &b"G"[..],
            &[22, 9],
            &[22, 3, 1, 0xff, 0xff],
            &[22, 3, 1, 0, 1, 2],
        ] {
            assert_eq!(request(socket), Request::None, "{socket:?}");
        }
    }

    #[test]
    fn only_a_message_that_exceeds_a_record_is_cut() {
        let messages = [
            message(2, &[1; 80]),
            message(11, &[2; 503]),
            message(12, &[3; 600]),
        ];
        let change_cipher_spec = vec![20, 3, 3, 0, 1, 1];
        let size = max_fragment_size(512);
        let flight = [
            records(&messages.concat(), size - 5),
            change_cipher_spec.clone(),
        ];
        let mut expected: Vec<_> = messages
            .iter()
            .flat_map(|each| records(each, 507))
            .collect();
        expected.extend(change_cipher_spec);
        assert_eq!(align_messages(&flight.concat(), size), expected);
    }
}
