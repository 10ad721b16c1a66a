// SPDX-License-Identifier: Apache-2.0
//! How a message of a backlog is marked on its way to another shard.
//!
//! Streams, outboxes and intent records keep a message's label and the hash of its publisher, so a transfer is encoded in those:
//!
//! | Part | Format 1, of release 0.6.0 | Format 2 |
//! |---|---|---|
//! | Label | `$shard/SHARD/SENDER` | The same, then `/2` and the words of the [`JobRecord`], each after a slash; for a pulled job then `/to/SEGMENT` |
//! | Hash | A [`Transfer`] | The same |
//!
//! A message that loses its label, as in an adoption, arrives without a record.

use std::fmt::Write;
use std::sync::Arc;

use corqtt_port::routes::{Label, SEGMENT_MARKER};

use super::buckets::BUCKET_BITS;
use super::job::{JobRecord, Words};

const ADDRESS_PREFIX: &str = "$shard/";
const VERSION: &str = "2";
const DECLINES_BITS: u32 = 7;
/// Only release 0.6.0 has set the higher one.
const FLAG_BITS: u32 = 2;
pub(crate) const DECLINES_MAX: u8 = (1 << DECLINES_BITS) - 1;
/// A shard's first number has so many bits, which leaves it a million million transfers.
pub(crate) const FIRST_NUMBER_BITS: u32 = 42;

/// The shard of the receiving node that a transfer is for, and the id of its sender or of their channel.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) shard: u8,
    pub(crate) sender: u64,
}

impl Address {
    /// `segment` is the name of the one that the message has to join.
    pub(crate) fn label(self, record: Option<JobRecord>, segment: Option<&str>) -> Arc<Label> {
        let mut only = format!("{ADDRESS_PREFIX}{}/{:x}", self.shard, self.sender);
        if let Some(record) = record {
            only.extend(["/", VERSION]);
            for word in record.words() {
                let _ = write!(only, "/{word:x}");
            }
        }
        only.extend(segment.into_iter().flat_map(|name| [SEGMENT_MARKER, name]));
        Arc::new(Label {
            only: Some(only.into()),
            is_accepted: true,
            ..Label::default()
        })
    }

    /// `only` is [`Label::only`] of a message for a group.
    pub(crate) fn is_in(only: &str) -> bool {
        only.starts_with(ADDRESS_PREFIX)
    }

    pub(crate) fn parse(only: &str) -> Option<(Self, Option<JobRecord>)> {
        let mut parts = only.strip_prefix(ADDRESS_PREFIX)?.split('/');
        let address = Self {
            shard: parts.next()?.parse().ok()?,
            sender: u64::from_str_radix(parts.next()?, 16).ok()?,
        };
        let has_record = parts.next() == Some(VERSION);
        let words = parts.map_while(|word| u32::from_str_radix(word, 16).ok());
        let record = has_record.then(|| JobRecord::of_entry(&Words::from_iter(words)));
        Some((address, record))
    }
}

/// What a transfer has in place of the hash of a publisher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    /// Counts the sending shard's transfers, or is the number of a loan. It is never 0.
    pub(crate) number: u64,
    pub(crate) bucket: u16,
    /// See [`JobRecord::declines`].
    pub(crate) declines: u8,
    /// The message was in a persistent segment, so it needs one there too.
    pub(crate) is_persistent: bool,
}

impl Transfer {
    pub(crate) fn pack(self) -> u64 {
        let flags = u64::from(self.is_persistent);
        let high = (self.number << FLAG_BITS | flags) << DECLINES_BITS | u64::from(self.declines);
        high << BUCKET_BITS | u64::from(self.bucket)
    }

    pub(crate) const fn unpack(packed: u64) -> Self {
        let high = packed >> BUCKET_BITS;
        let flags = high >> DECLINES_BITS;
        Self {
            number: flags >> FLAG_BITS,
            bucket: (packed % (1 << BUCKET_BITS)) as u16,
            declines: high as u8 & DECLINES_MAX,
            is_persistent: flags & 1 != 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use corqtt_topics::Strategy;

    use super::*;
    use crate::groups::buckets::bucket_of;

    #[test]
    fn a_transfer_keeps_its_marks_and_without_them_its_bucket() {
        let transfer = Transfer {
            number: (1 << (FIRST_NUMBER_BITS + 1)) - 1,
            bucket: 4001,
            declines: DECLINES_MAX,
            is_persistent: false,
        };
        assert_eq!(Transfer::unpack(transfer.pack()), transfer);
        assert_eq!(bucket_of(Strategy::HashClient, "t", transfer.pack()), 4001);
        let address = Address {
            shard: 63,
            sender: u64::MAX,
        };
        let old = JobRecord::of_entry(&[0x6b49_d200, 7]);
        for (record, segment, rest) in [
            (None, None, ""),
            (Some(old), None, "/2/6b49d200/7"),
            (Some(old), Some("f-1-2"), "/2/6b49d200/7/to/f-1-2"),
        ] {
            let label = address.label(record, segment);
            let only = label.only.clone().expect("an address");
            assert_eq!(corqtt_port::routes::named_segment(&only), segment);
            assert_eq!(*only, format!("$shard/63/ffffffffffffffff{rest}"));
            assert_eq!(Address::parse(&only), Some((address, record)));
        }
    }
}
