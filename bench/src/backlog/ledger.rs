// SPDX-License-Identifier: Apache-2.0

//! The content of each message of a backlog, and which messages were refused and which have arrived.
//!
//! A stream is the numbered messages of one publisher to one topic, which MQTT keeps in order. The ledger holds nothing
//! per message while all are acknowledged and arrive in order.

use std::hash::BuildHasher;
use std::ops::Range;

use anyhow::{Result, ensure};
use foldhash::quality::FixedState;

use crate::verify::{Faults, Tally};

/// A payload begins with its stream and its sequence number.
pub(super) const HEADER_BYTES: usize = 8;
/// The rest of a payload is a slice of so many random bytes, far more than a block that a store compresses.
const NOISE_BYTES: usize = 16 << 20;
const REFUSED_RANGES_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) sessions: usize,
    /// The sessions share each message, in any order.
    pub(super) is_group: bool,
    /// One, or one for each session.
    pub(super) topics: usize,
    pub(super) publishers: usize,
    /// Rounded up, so that all streams are equally long.
    pub(super) messages: u32,
    pub(super) payload_bytes: usize,
}

/// What one session has received of one stream.
#[derive(Clone, Default)]
struct Cursor {
    tally: Tally,
    /// One more than the highest sequence number.
    next: u32,
}

pub(super) struct Ledger {
    plan: Plan,
    streams_per_topic: usize,
    stream_length: u32,
    hasher: FixedState,
    noise: Vec<u8>,
    /// The refused sequence numbers of each stream, ascending.
    refused: Vec<Vec<Range<u32>>>,
    refused_ranges: usize,
    /// `streams_per_topic` for each session.
    cursors: Vec<Cursor>,
    /// By session: whether a CONNACK lacked Session Present.
    is_gone: Vec<bool>,
    /// First arrivals of acknowledged messages.
    arrived: u64,
    faults: Faults,
}

impl Ledger {
    /// The payloads depend on `seed`, so a message of another run counts as foreign.
    pub(super) fn new(plan: Plan, seed: u64) -> Self {
        let streams_per_topic = plan.publishers.div_ceil(plan.topics);
        let streams = plan.topics * streams_per_topic;
        let hasher = FixedState::with_seed(seed);
        let mut noise = Vec::with_capacity(NOISE_BYTES);
        for word in 0..NOISE_BYTES / 8 {
            noise.extend_from_slice(&hasher.hash_one(word).to_le_bytes());
        }
        Self {
            plan,
            streams_per_topic,
            stream_length: plan.messages.div_ceil(streams as u32),
            hasher,
            noise,
            refused: vec![Vec::new(); streams],
            refused_ranges: 0,
            cursors: vec![Cursor::default(); plan.sessions * streams_per_topic],
            is_gone: vec![false; plan.sessions],
            arrived: 0,
            faults: Faults::default(),
        }
    }

    pub(super) fn plan(&self) -> Plan {
        self.plan
    }

    pub(super) fn streams(&self) -> usize {
        self.refused.len()
    }

    pub(super) fn stream_length(&self) -> u32 {
        self.stream_length
    }

    pub(super) fn topic_of_stream(&self, stream: usize) -> String {
        format!("backlog/{}", stream / self.streams_per_topic)
    }

    pub(super) fn filter_of_session(&self, session: usize) -> String {
        let topic = self.topic_of_stream(self.streams_of(session).start);
        match self.plan.is_group {
            true => format!("$share/backlog/{topic}"),
            false => topic,
        }
    }

    pub(super) fn put_payload(&self, out: &mut Vec<u8>, stream: usize, sequence: u32) {
        let header = (stream as u64) << 32 | u64::from(sequence);
        out.extend_from_slice(&header.to_be_bytes());
        out.extend_from_slice(self.noise_of(header));
    }

    /// Records a refusal. The sequence numbers of a stream must ascend from call to call.
    pub(super) fn refuse(&mut self, stream: usize, sequence: u32) -> Result<()> {
        self.faults.refused += 1;
        let ranges = &mut self.refused[stream];
        match ranges.last_mut() {
            Some(last) if last.end == sequence => last.end += 1,
            _ => {
                ranges.push(sequence..sequence + 1);
                self.refused_ranges += 1;
            }
        }
        ensure!(
            self.refused_ranges <= REFUSED_RANGES_MAX,
            "the broker refused {} messages, too many to keep track of",
            self.faults.refused
        );
        Ok(())
    }

    /// Checks a message that a session has received.
    pub(super) fn receive(&mut self, session: usize, payload: &[u8]) {
        let session = if self.plan.is_group { 0 } else { session };
        let streams = self.streams_of(session);
        let known = self.identify(payload);
        let Some((stream, sequence)) = known.filter(|(stream, _)| streams.contains(stream)) else {
            self.faults.foreign += 1;
            return;
        };
        let cursor = &mut self.cursors[session * self.streams_per_topic + stream - streams.start];
        if !cursor.tally.record(sequence.into()) {
            self.faults.duplicates += 1;
            return;
        }
        self.faults.misordered += u64::from(sequence < cursor.next && !self.plan.is_group);
        cursor.next = cursor.next.max(sequence + 1);
        self.arrived += u64::from(!self.is_refused(stream, sequence));
    }

    /// Stops waiting for the messages of a session that the broker no longer has.
    pub(super) fn give_up(&mut self, session: usize) {
        self.is_gone[session] = true;
    }

    pub(super) fn sessions_gone(&self) -> usize {
        self.is_gone.iter().filter(|&&is_gone| is_gone).count()
    }

    /// Whether the session has the last acknowledged message of each of its streams, or is gone. A group needs all messages.
    pub(super) fn is_finished(&self, session: usize) -> bool {
        if self.plan.is_group {
            return self.faults().lost == 0;
        }
        let cursors = &self.cursors[session * self.streams_per_topic..];
        let mut streams = self.streams_of(session).zip(cursors);
        self.is_gone[session] || streams.all(|(stream, cursor)| cursor.next >= self.end(stream))
    }

    pub(super) fn arrived(&self) -> u64 {
        self.arrived
    }

    /// `lost` counts each acknowledged message that has not arrived so far.
    pub(super) fn faults(&self) -> Faults {
        let published = self.streams() as u64 * u64::from(self.stream_length);
        let copies = match self.plan.is_group {
            true => 1,
            false => (self.plan.sessions / self.plan.topics) as u64,
        };
        Faults {
            lost: (published - self.faults.refused) * copies - self.arrived,
            ..self.faults
        }
    }

    fn streams_of(&self, session: usize) -> Range<usize> {
        let first = session % self.plan.topics * self.streams_per_topic;
        first..first + self.streams_per_topic
    }

    /// The stream and sequence number of a payload, unless one of its bytes is wrong.
    fn identify(&self, payload: &[u8]) -> Option<(usize, u32)> {
        let (header, noise) = payload.split_first_chunk::<HEADER_BYTES>()?;
        let header = u64::from_be_bytes(*header);
        let (stream, sequence) = ((header >> 32) as usize, header as u32);
        (sequence < self.stream_length && noise == self.noise_of(header))
            .then_some((stream, sequence))
    }

    fn noise_of(&self, header: u64) -> &[u8] {
        let length = self.plan.payload_bytes - HEADER_BYTES;
        let start = self.hasher.hash_one(header) as usize % (NOISE_BYTES - length);
        &self.noise[start..start + length]
    }

    fn is_refused(&self, stream: usize, sequence: u32) -> bool {
        let ranges = &self.refused[stream];
        let at = ranges.partition_point(|range| range.end <= sequence);
        ranges.get(at).is_some_and(|range| range.start <= sequence)
    }

    /// One more than the stream's last acknowledged sequence number.
    fn end(&self, stream: usize) -> u32 {
        match self.refused[stream].last() {
            Some(last) if last.end == self.stream_length => last.start,
            _ => self.stream_length,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two sessions with one stream of four messages each.
    const PLAN: Plan = Plan {
        sessions: 2,
        is_group: false,
        topics: 2,
        publishers: 1,
        messages: 8,
        payload_bytes: 64,
    };

    fn payload(ledger: &Ledger, stream: usize, sequence: u32) -> Vec<u8> {
        let mut payload = Vec::new();
        ledger.put_payload(&mut payload, stream, sequence);
        payload
    }

    fn deliver(ledger: &mut Ledger, session: usize, stream: usize, sequences: &[u32]) {
        for &sequence in sequences {
            ledger.receive(session, &payload(ledger, stream, sequence));
        }
    }

    #[test]
    fn loss_duplicates_and_disorder_are_told_apart() {
        let mut ledger = Ledger::new(PLAN, 1);
        deliver(&mut ledger, 0, 0, &[0, 1, 0, 1, 3]);
        deliver(&mut ledger, 1, 1, &[0, 2, 1]);
        assert!(ledger.is_finished(0));
        assert!(!ledger.is_finished(1));
        deliver(&mut ledger, 1, 1, &[3]);
        let faults = Faults {
            lost: 1,
            duplicates: 2,
            misordered: 1,
            ..Faults::default()
        };
        assert_eq!(ledger.faults(), faults);
    }

    #[test]
    fn a_refused_message_is_not_awaited_and_replaces_no_lost_one() {
        let mut ledger = Ledger::new(PLAN, 1);
        for (stream, sequence) in [(0, 0), (0, 2), (0, 3), (1, 1)] {
            ledger.refuse(stream, sequence).expect("few refusals");
        }
        deliver(&mut ledger, 0, 0, &[1]);
        assert!(ledger.is_finished(0));
        deliver(&mut ledger, 1, 1, &[0, 1, 3]);
        assert_eq!((ledger.faults().refused, ledger.faults().lost), (4, 1));
    }

    #[test]
    fn a_damaged_or_misdirected_message_is_foreign() {
        let mut ledger = Ledger::new(PLAN, 1);
        let mut damaged = payload(&ledger, 0, 0);
        damaged[63] ^= 1;
        ledger.receive(0, &damaged);
        ledger.receive(0, &payload(&Ledger::new(PLAN, 2), 0, 0));
        deliver(&mut ledger, 0, 1, &[0]);
        assert_eq!((ledger.faults().foreign, ledger.arrived()), (3, 0));
    }

    #[test]
    fn a_group_awaits_each_message_once_in_any_order() {
        let plan = Plan {
            is_group: true,
            topics: 1,
            messages: 4,
            ..PLAN
        };
        let mut ledger = Ledger::new(plan, 1);
        deliver(&mut ledger, 0, 0, &[3, 0]);
        deliver(&mut ledger, 1, 0, &[1, 3]);
        assert!(!ledger.is_finished(0));
        deliver(&mut ledger, 1, 0, &[2]);
        assert!(ledger.is_finished(0));
        let faults = Faults {
            duplicates: 1,
            ..Faults::default()
        };
        assert_eq!(ledger.faults(), faults);
    }

    #[test]
    fn each_session_awaits_each_publisher_of_a_broadcast() {
        let plan = Plan {
            topics: 1,
            publishers: 2,
            ..PLAN
        };
        let mut ledger = Ledger::new(plan, 1);
        deliver(&mut ledger, 1, 0, &[0, 1, 2, 3]);
        assert!(!ledger.is_finished(1));
        deliver(&mut ledger, 1, 1, &[0, 1, 2, 3]);
        assert!(ledger.is_finished(1));
        assert_eq!(ledger.faults().lost, 8);
    }
}
