// SPDX-License-Identifier: Apache-2.0
//! An entry of a chunk: an encoded [`Event`], or one that brings its [`Origin`] along from a release before 0.7.0.
//!
//! Such an entry is [`WITH_ORIGIN`], its origin in postcard, and then the event.

use corqtt_port::bridge::Event;
use corqtt_shards::outputs::Chunk;
use serde::{Deserialize, Serialize};

/// The head of an event without a time or a client, and then a tag that no kind of event has.
const WITH_ORIGIN: &[u8] = &[0, 0, 0, 6];

/// Where an event was queued first. A webhook's event gets its `node` and its id from that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin<'a> {
    pub(crate) node: &'a str,
    pub(crate) offset: u64,
}

#[derive(Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) event: Event<'a>,
    pub(crate) event_bytes: &'a [u8],
    pub(crate) origin: Origin<'a>,
    /// The size of the whole entry.
    pub(crate) bytes: usize,
}

impl<'a> Entry<'a> {
    pub(crate) fn all_of(chunk: Chunk<'a>) -> impl Iterator<Item = Self> {
        // no entry begins 64 KiB or more behind the start of its chunk
        let first = Origin {
            node: chunk.node,
            offset: chunk.stamp << 16,
        };
        Self::all(chunk.entries, first)
    }

    /// Decodes consecutive entries that begin at `next`. Stops at the first that cannot be decoded.
    pub(crate) fn all(mut bytes: &'a [u8], mut next: Origin<'a>) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (origin, encoded) = match bytes.strip_prefix(WITH_ORIGIN) {
                None => (next, bytes),
                Some(rest) => postcard::take_from_bytes(rest).ok()?,
            };
            let (event, rest) = Event::decode(encoded)?;
            let size = std::mem::replace(&mut bytes, rest).len() - rest.len();
            next.offset = next.offset.wrapping_add(size as u64);
            Some(Self {
                event,
                event_bytes: &encoded[..encoded.len() - rest.len()],
                origin,
                bytes: size,
            })
        })
    }
}

impl Origin<'_> {
    /// Appends the start of an entry that keeps this origin in any chunk. Its event must follow.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(WITH_ORIGIN);
        postcard::serialize_with_flavor(self, out).expect("writing to a vector cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use corqtt_port::bridge::Kind;

    use super::*;

    #[test]
    fn an_entry_has_the_origin_that_it_brings_or_that_of_its_place() {
        let event = Event::new(
            7,
            "c",
            "u",
            Kind::Subscribed {
                filter: "f",
                qos: 1,
            },
        );
        let (brought, mut bytes) = (
            Origin {
                node: "old",
                offset: 9,
            },
            Vec::new(),
        );
        brought.encode(&mut bytes);
        event.encode(&mut bytes);
        assert_eq!(
            bytes,
            b"\0\0\0\x06\x03old\x09\x07\x01c\x01u\x05\x03\x01f\x01"
        );
        let second = Origin {
            node: "new",
            offset: 100 + bytes.len() as u64,
        };
        event.encode(&mut bytes);
        let entries = Entry::all(
            &bytes,
            Origin {
                node: "new",
                offset: 100,
            },
        );
        let found = Vec::from_iter(entries.map(|entry| (entry.origin, entry.event)));
        assert_eq!(found, [(brought, event.clone()), (second, event)]);
    }
}
