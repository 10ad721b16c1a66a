// SPDX-License-Identifier: Apache-2.0
//! An entry of a buffer: an encoded [`Event`], or in format 3 also one that another node has handed over.
//!
//! Such an entry is [`HANDED_OVER`], its [`Origin`] in postcard, and then the event as that node had encoded it.

use corqtt_port::bridge::Event;
use serde::{Deserialize, Serialize};

/// The head of an event without a time or a client, and then a tag that no kind of event has.
const HANDED_OVER: &[u8] = &[0, 0, 0, 6];

/// The buffer that had an event first. A webhook's event gets its `node` and its id from that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origin<'a> {
    pub(crate) node: &'a str,
    pub(crate) offset: u64,
}

#[derive(Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) event: Event<'a>,
    pub(crate) event_bytes: &'a [u8],
    /// `None` for an event of this node.
    pub(crate) origin: Option<Origin<'a>>,
    /// The whole entry.
    pub(super) bytes: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Decodes consecutive entries. Stops at the first that cannot be decoded.
    pub(super) fn all(mut bytes: &'a [u8]) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            let (origin, encoded) = match bytes.strip_prefix(HANDED_OVER) {
                None => (None, bytes),
                Some(rest) => {
                    let (origin, encoded) = postcard::take_from_bytes(rest).ok()?;
                    (Some(origin), encoded)
                }
            };
            let (event, rest) = Event::decode(encoded)?;
            Some(Self {
                event,
                event_bytes: &encoded[..encoded.len() - rest.len()],
                origin,
                bytes: bytes.split_off(..bytes.len() - rest.len())?,
            })
        })
    }

    /// Appends the entry as another node is to store it. `here` is its place in this node's buffer.
    pub(super) fn encode_for_peer(&self, here: Origin<'_>, out: &mut Vec<u8>) {
        out.extend_from_slice(HANDED_OVER);
        postcard::to_io(&self.origin.unwrap_or(here), &mut *out)
            .expect("writing to a vector cannot fail");
        out.extend_from_slice(self.event_bytes);
    }
}

#[cfg(test)]
mod tests {
    use corqtt_port::bridge::Kind;

    use super::*;

    const FORMAT_3: &[u8] = b"\0\0\0\x06\x02n3\x09\x07\x01c\0\x05\x03\x01a\x01";

    #[test]
    fn an_event_keeps_its_first_origin_through_two_hand_overs() {
        let (filter, qos, mut bytes) = ("a", 1, Vec::new());
        let event = Event::new(7, "c", "", Kind::Subscribed { filter, qos });
        event.encode(&mut bytes);
        for (node, offset) in [("n3", 9), ("n2", 500)] {
            let mut handed_over = Vec::new();
            for entry in Entry::all(&bytes) {
                assert_eq!(entry.event, event);
                entry.encode_for_peer(Origin { node, offset }, &mut handed_over);
            }
            assert_eq!(handed_over, FORMAT_3);
            bytes = handed_over;
        }
        assert_eq!(Event::decode(FORMAT_3), None);
    }
}
