// SPDX-License-Identifier: Apache-2.0
//! The filters of a SUBSCRIBE or UNSUBSCRIBE that is handled in parts, and how far that has come.

use std::ops::Deref;

use bytes::Bytes;
use corqtt_codec::{Checked, DecodeError, PacketId, SubscribeFilters, UnsubscribeFilters, Version};
use corqtt_topics::Subscription;
use smallvec::SmallVec;

use crate::limits::memory::Memory;

/// Filters of one part, which is what one turn handles of a packet and what auth is asked at once.
const PART_FILTERS: usize = 256;
/// A part ends with the filter that brings it to so many bytes.
const PART_BYTES: usize = 16 << 10;
/// What a filter costs, in packets or deliveries.
const FILTER_WORK: i64 = 16;
/// Long ones cost more.
const FILTER_BYTES_PER_WORK: usize = 16;

type Codes = SmallVec<[u8; 16]>;

/// A SUBSCRIBE or UNSUBSCRIBE that is being handled.
#[derive(Debug)]
pub(crate) struct Subscribing {
    pub(super) packet_id: PacketId,
    pub(super) unsubscribe: bool,
    pub(super) subscription_id: Option<u32>,
    /// As on the wire, all of them; empty until it has to wait.
    pub(super) filters: Bytes,
    /// How far they are known to be well formed; none is looked at before all of them are.
    pub(super) checked: Checked,
    /// Bytes of them that are done.
    pub(super) done: usize,
    /// [MQTT-3.8.4-5] [MQTT5-3.8.4-6] [MQTT5-3.11.3-2] a code per filter, in order.
    pub(super) codes: Codes,
    /// Where the filters are that want retained messages.
    pub(super) retained: Wanting,
}

/// Filters of a SUBSCRIBE that want what is retained.
pub(crate) type Wanting = SmallVec<[Wanted; 4]>;

/// One of them.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted {
    /// Its place, in bytes of the filters as on the wire: no packet has more.
    pub(super) at: u32,
    pub(crate) sub: Subscription,
    /// The store is to hear when the client has all of it.
    pub(crate) is_noted: bool,
}

impl Subscribing {
    pub(super) fn new(
        packet_id: PacketId,
        unsubscribe: bool,
        subscription_id: Option<u32>,
    ) -> Self {
        Self {
            packet_id,
            unsubscribe,
            subscription_id,
            filters: Bytes::new(),
            checked: Checked::default(),
            done: 0,
            codes: Codes::new(),
            retained: SmallVec::new(),
        }
    }

    /// Checks some of the filters; how many.
    pub(super) fn check(&mut self, filters: &[u8], version: Version) -> Result<usize, DecodeError> {
        let rest = &filters[self.checked.bytes..];
        let now = if self.unsubscribe {
            UnsubscribeFilters::check(rest, PART_BYTES)
        } else {
            SubscribeFilters::check(rest, version, PART_BYTES)
        }?;
        self.checked.bytes += now.bytes;
        self.checked.filters += now.filters;
        Ok(now.filters)
    }
}

/// Filters as on the wire.
pub(crate) enum Filters<'a> {
    /// Of a packet that is being decoded; a large one is in a buffer of its own.
    Borrowed(&'a [u8], Option<&'a Bytes>),
    /// Of one that had to wait.
    Owned(Bytes),
}

impl Deref for Filters<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Borrowed(filters, _) => filters,
            Self::Owned(filters) => filters,
        }
    }
}

impl Filters<'_> {
    pub(crate) fn keep(self, memory: &Memory) -> Bytes {
        match self {
            Self::Borrowed(filters, whole) => memory.keep(filters, whole),
            Self::Owned(filters) => filters,
        }
    }
}

/// The items at the start of `rest` that one part has; `filter_of` names the filter of each.
pub(crate) fn part<'a, T>(
    rest: impl Iterator<Item = T>,
    filter_of: impl Fn(&T) -> &'a str,
) -> impl Iterator<Item = T> {
    let mut bytes = 0;
    rest.take(PART_FILTERS).take_while(move |item| {
        let goes_on = bytes < PART_BYTES;
        bytes += filter_of(item).len();
        goes_on
    })
}

/// The filters of a SUBSCRIBE that want what is retained, where `places` says that they stand.
pub(crate) fn wanting<'a>(
    wanted_filters: &'a [Wanted],
    filters: &'a [u8],
    version: Version,
) -> impl Iterator<Item = (&'a str, Wanted)> {
    wanted_filters.iter().filter_map(move |wanted| {
        let rest = SubscribeFilters::trusted(&filters[wanted.at as usize..], version);
        let (filter, _) = rest.iter().next()?;
        Some((filter, *wanted))
    })
}

pub(crate) fn filter_work(filter: &str) -> i64 {
    FILTER_WORK + (filter.len() / FILTER_BYTES_PER_WORK) as i64
}
