// SPDX-License-Identifier: Apache-2.0
//! A long queue, with a `Vec` as its store.

use std::sync::Arc;

use corqtt_codec::MessageId;

use super::*;
use crate::{Change, Delivery, DropReason, Held, PAGED_ENTRY_BYTES, QueueFull, WantedPage};
use QoS::AtLeastOnce;

const PAGE_MESSAGES: usize = 2;
/// A window of two messages; a one-byte message on the topic `t` counts two bytes.
const WINDOW_BYTES: usize = 2 * (2 + PAGED_ENTRY_BYTES);

/// A paged session, and the messages that its changes have left in the store.
struct Stored {
    bench: Bench,
    store: Vec<(u64, Arc<Message>, Delivery)>,
}

impl Stored {
    fn connected() -> Self {
        let mut bench = Bench::persistent(Version::V311);
        bench.session.set_durable();
        bench.session.set_paged();
        Self {
            bench,
            store: Vec::new(),
        }
    }

    fn offline() -> Self {
        let mut stored = Self::connected();
        stored.bench.close();
        stored
    }

    fn commit(&mut self) {
        let (changes, _, _) = self.bench.session.take_changes();
        for change in changes {
            match change {
                Change::Enqueued {
                    seq,
                    message,
                    delivery,
                    ..
                } => self.store.push((seq, message, delivery)),
                Change::Dequeued { seq } => self.store.retain(|row| row.0 != seq),
                _ => {}
            }
        }
    }

    /// Queues a message for each byte of `payloads`, and pages out as a shard does. [`Self::scan`] drops each `-`.
    fn enqueue(&mut self, payloads: &[u8], group: Option<&Arc<str>>) {
        for payload in payloads.chunks(1) {
            let bench = &mut self.bench;
            let topic = if payload == b"-" { "u" } else { "t" };
            let published = message(topic, payload, AtLeastOnce);
            let mut outgoing = Outgoing::new(published.as_ref(), &mut bench.frame);
            outgoing.id = Some(MessageId::default());
            let grant = Grant {
                group,
                ..plain(AtLeastOnce)
            };
            let delivered = bench.session.deliver(
                &mut outgoing,
                grant,
                None,
                &bench.limits,
                &mut bench.drops,
                bench.now,
            );
            assert_eq!(delivered, Delivered::Queued);
            bench.session.page_out(WINDOW_BYTES);
        }
        self.commit();
    }

    fn ask(&mut self) -> Option<WantedPage> {
        let now = self.bench.now;
        let asks = self.bench.session.ask_for_page(now);
        self.bench.session.wanted_page(now).filter(|_| asks)
    }

    /// The sequence number at which the page ends, and its messages.
    fn read(&self, wanted: WantedPage) -> (u64, Vec<(u64, Held, Delivery)>) {
        let mut page = Vec::new();
        for (seq, message, delivery) in &self.store {
            if (wanted.from..=wanted.upto).contains(seq) {
                page.push((*seq, Held::shared(message.clone()), delivery.clone()));
                if page.len() == PAGE_MESSAGES {
                    return (*seq, page);
                }
            }
        }
        (wanted.upto, page)
    }

    fn page_in(&mut self, wanted: WantedPage) {
        let (upto, page) = self.read(wanted);
        let bench = &mut self.bench;
        let missing = bench.session.page_in(wanted, upto, page.into_iter());
        assert_eq!(missing, 0);
        bench
            .session
            .drop_overdue(&bench.limits, &mut bench.drops, bench.now);
        self.commit();
    }

    /// Scans the head, one message at a time, and begins with the stored range.
    fn scan(&mut self) {
        let (bench, mut next) = (&mut self.bench, Some(0));
        while let Some(from) = next {
            next = bench
                .session
                .scan_head((from, 1), |topic| topic == "u", &mut bench.drops);
        }
        bench.session.start_scan();
    }

    /// The payloads of the head and the tail.
    fn in_memory(&self) -> Vec<u8> {
        let queue = self.bench.session.queue.iter();
        queue
            .map(|queued| queued.message().payload.bytes[0])
            .collect()
    }

    /// The first and the last sequence number of the stored range.
    fn range(&self) -> Option<(u64, u64)> {
        let range = self.bench.session.stored_range()?;
        Some((range.first, range.last))
    }

    /// Sends the head, and returns its payloads. Each PUBLISH has eight bytes, and ends with its payload.
    fn send_head(&mut self) -> Vec<u8> {
        self.bench.pump();
        let sent = self.bench.sent();
        sent.into_iter().skip(7).step_by(8).collect()
    }

    /// Sends the whole queue, and returns its payloads.
    fn send_all(&mut self) -> Vec<u8> {
        let mut sent = self.send_head();
        while let Some(wanted) = self.ask() {
            self.page_in(wanted);
            sent.extend(self.send_head());
        }
        assert_eq!(self.bench.session.queue_len(), 0);
        assert_eq!(self.bench.session.queue_bytes(), 0);
        sent
    }
}

#[test]
fn messages_keep_their_order_across_head_range_and_tail() {
    let mut stored = Stored::connected();
    stored.enqueue(b"12345", None);
    assert_eq!(stored.in_memory(), b"12");
    assert_eq!(stored.range(), Some((3, 5)));
    assert_eq!(stored.send_head(), b"12");

    let wanted = stored.ask().expect("the head is empty");
    stored.page_in(wanted);
    stored.enqueue(b"6", None);
    assert_eq!(stored.in_memory(), b"346");
    assert_eq!(stored.range(), Some((5, 5)));
    assert_eq!(stored.bench.session.queue_len(), 4);
    assert_eq!(stored.bench.session.queue_bytes(), 8);
    assert_eq!(stored.send_all(), b"3456");
}

#[test]
fn the_tail_joins_the_head_when_the_range_is_used_up() {
    let mut stored = Stored::connected();
    stored.enqueue(b"1234", None);
    assert_eq!(stored.in_memory(), b"124");
    assert_eq!(stored.send_head(), b"12");
    assert_eq!(stored.send_head(), b"", "the tail waits for the range");

    let wanted = stored.ask().expect("the head is empty");
    assert_eq!(stored.ask(), None, "one page at a time");
    stored.page_in(wanted);
    assert_eq!(stored.range(), None);
    assert_eq!(stored.bench.session.queue_bytes(), 4);
    assert_eq!(stored.send_head(), b"34");
}

#[test]
fn a_page_is_ignored_if_the_range_no_longer_begins_there() {
    let mut stored = Stored::connected();
    stored.enqueue(b"1234567", None);
    assert_eq!(stored.send_head(), b"12");
    let wanted = stored.ask().expect("the head is empty");
    stored.page_in(wanted);

    stored.page_in(wanted);
    assert_eq!(stored.in_memory(), b"34");
    assert_eq!(stored.range(), Some((5, 7)));
    assert_eq!(stored.send_all(), b"34567");
}

#[test]
fn drop_oldest_across_pages_keeps_exactly_the_newest() {
    let mut stored = Stored::offline();
    stored.bench.limits.queue_full = QueueFull::DropOldest;
    stored.bench.limits.queue_messages_max = 5;
    stored.enqueue(b"123456789abc", None);
    // only the head's two messages could be dropped without a read
    assert_eq!(stored.bench.session.queue_len(), 10);

    while let Some(wanted) = stored.ask() {
        stored.page_in(wanted);
        stored.bench.session.page_all_out(WINDOW_BYTES);
    }
    assert_eq!(stored.bench.drops.of(DropReason::QueueFullOldest), 7);
    assert_eq!(stored.range(), Some((8, 12)));
    assert_eq!(stored.store.len(), 5);

    stored.bench.session.open(opening(Version::V311));
    assert_eq!(stored.send_all(), b"89abc");
}

#[test]
fn lent_messages_are_not_read_again() {
    let group: Arc<str> = Arc::from("$share/g/t");
    let mut stored = Stored::offline();
    stored.enqueue(b"12", None);
    stored.enqueue(b"3", Some(&group));
    stored.enqueue(b"4", None);
    stored.enqueue(b"5", Some(&group));
    stored.enqueue(b"6", None);

    stored.bench.session.start_lending();
    let mut lent: Vec<u64> = Vec::new();
    while let Some(wanted) = stored.ask() {
        assert!(wanted.is_for_groups);
        let (upto, page) = stored.read(wanted);
        let session = &mut stored.bench.session;
        let left = session.lend_page(wanted, upto, page.into_iter(), |_| true);
        lent.extend(left.map(|unsent| unsent.seq));
    }
    assert_eq!(lent, [3, 5]);
    stored.commit();
    assert_eq!(stored.store.len(), 6, "no member has accepted them yet");

    stored.bench.session.open(opening(Version::V311));
    assert_eq!(stored.send_all(), b"1246");
}

#[test]
fn a_scan_drops_messages_from_anywhere_and_keeps_the_order_of_the_others() {
    for (mask, is_connected) in (0..128).flat_map(|mask| [(mask, false), (mask, true)]) {
        let payloads: Vec<u8> = (0..7)
            .map(|at| if mask >> at & 1 == 1 { b'-' } else { b'1' + at })
            .collect();
        let kept: Vec<u8> = payloads
            .iter()
            .copied()
            .filter(|byte| *byte != b'-')
            .collect();
        let mut stored = if is_connected {
            Stored::connected()
        } else {
            Stored::offline()
        };
        stored.enqueue(&payloads, None);
        stored.scan();
        while let Some(wanted) = stored.ask() {
            if !wanted.is_committed {
                stored.commit();
            }
            let (upto, page) = stored.read(wanted);
            let bench = &mut stored.bench;
            let (session, is_unwanted) = (&mut bench.session, |topic: &str| topic == "u");
            if wanted.is_for_scan {
                session.scan_page(
                    (wanted, upto),
                    page.into_iter(),
                    is_unwanted,
                    &mut bench.drops,
                );
            } else {
                assert_eq!(session.page_in(wanted, upto, page.into_iter()), 0);
                session.scan_head((0, usize::MAX), is_unwanted, &mut bench.drops);
            }
        }
        stored.commit();
        assert!(!stored.bench.session.is_scanning());
        assert_eq!(stored.store.len(), kept.len());
        assert_eq!(stored.bench.session.queue_bytes(), 2 * kept.len());
        assert_eq!(stored.bench.drops.total(), 7 - kept.len() as u64);
        if !is_connected {
            stored.bench.session.open(opening(Version::V311));
        }
        assert_eq!(stored.send_all(), kept);
    }
}

#[test]
fn no_page_brings_back_a_message_that_a_scan_has_dropped() {
    let mut stored = Stored::connected();
    stored.enqueue(b"123-567", None);
    assert_eq!(stored.send_head(), b"12");
    let first = stored.ask().expect("the head is empty");
    stored.page_in(first);
    let early = stored.ask().expect("the next page is read ahead");

    stored.scan();
    stored.page_in(early);
    assert_eq!(stored.in_memory(), b"3", "the page is older than the gap");
    assert!(stored.ask().is_some_and(|again| !again.is_committed));
    stored.bench.session.cancel_page();
    assert_eq!(stored.send_all(), b"3567");
}

#[test]
fn a_queue_that_fits_one_page_is_trimmed_too() {
    let mut stored = Stored::offline();
    stored.enqueue(b"12", None);
    let bench = &mut stored.bench;
    bench.session.page_all_out(0);
    bench.session.drop_oldest_bytes(1, &mut bench.drops);
    let wanted = stored.ask().expect("the oldest message is in the store");
    stored.page_in(wanted);
    assert_eq!(stored.in_memory(), b"2");
    assert_eq!(stored.bench.drops.total(), 1);
}

#[test]
fn a_restored_allowance_covers_the_messages_in_flight_first() {
    let mut stored = Stored::connected();
    stored.enqueue(b"12", None);
    assert_eq!(stored.bench.pump(), 2);
    stored.bench.close();
    stored.enqueue(b"3", None);
    let session = &mut stored.bench.session;
    let range = crate::StoredRange {
        allowance_bytes: 2,
        ..Default::default()
    };
    session.restore_range(range, true);
    assert_eq!(session.droppable_flight_bytes(), 2);
    assert_eq!(session.counted_bytes(), 2);
}
