// SPDX-License-Identifier: Apache-2.0
//! Runs of PUBLISH packets, against the decoder.

use crate::{Publish, PublishRun, Version, decode_publish, frame};

/// Two packets of a run, for each form of header.
const PAIRS: [(Version, &[u8], &[u8]); 5] = [
    (Version::V311, b"\x30\x06\0\x03a/bx", b"\x30\x07\0\x03a/byz"),
    (
        Version::V311,
        b"\x32\x06\0\x01t\0\x01x",
        b"\x32\x05\0\x01t\0\x02",
    ),
    (Version::V5, b"\x30\x05\0\x01t\0x", b"\x30\x06\0\x01t\0yz"),
    // with a Payload Format Indicator
    (
        Version::V5,
        b"\x32\x09\0\x01t\0\x01\x02\x01\x01x",
        b"\x32\x0a\0\x01t\x01\0\x02\x01\x01yz",
    ),
    // a topic alias in place of the name
    (
        Version::V5,
        b"\x30\x07\0\0\x03\x23\0\x01x",
        b"\x30\x08\0\0\x03\x23\0\x01yz",
    ),
];

fn decoded(bytes: &[u8], version: Version) -> Option<(Publish<'_>, usize)> {
    let (frame, size) = frame(bytes, u32::MAX).ok()??;
    Some((decode_publish(frame, version).ok()?, size))
}

fn run<'a>(first: &'a [u8], rest: &'a [u8], version: Version, max: u32) -> Option<PublishRun<'a>> {
    let (frame, _) = frame(first, u32::MAX).unwrap().unwrap();
    PublishRun::behind(frame, &decode_publish(frame, version).unwrap(), rest, max)
}

#[test]
fn a_packet_of_a_run_is_what_the_decoder_makes_of_it() {
    for (version, first, second) in PAIRS {
        assert!(run(first, second, version, u32::MAX).is_some());
        let (header, _) = decoded(first, version).unwrap();
        for (at, byte) in (0..second.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut bytes = [second, b"\xc0\0"].concat();
            bytes[at] = byte;
            let Some(mut run) = run(first, &bytes, version, u32::MAX) else {
                continue;
            };
            let packet = run.peek().unwrap();
            run.consume(&packet);
            let publish = Publish {
                packet_id: packet.packet_id,
                payload: packet.payload,
                ..header
            };
            let size = bytes.len() - run.rest().len();
            assert_eq!(bytes[0], first[0]);
            assert_eq!(decoded(&bytes, version), Some((publish, size)));
        }
    }
}

#[test]
fn an_incomplete_or_oversized_packet_is_in_no_run() {
    for (version, first, second) in PAIRS {
        for cut in 0..second.len() {
            assert!(run(first, &second[..cut], version, u32::MAX).is_none());
        }
        let size = second.len() as u32;
        assert!(run(first, second, version, size).is_some());
        assert!(run(first, second, version, size - 1).is_none());
    }
}
