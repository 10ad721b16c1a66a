// SPDX-License-Identifier: Apache-2.0
//! Filters the messages that arrive from other nodes. Repeats of QoS 2 messages and wills are recognised, and messages for
//! persistent sessions wait while this node may not know that those sessions have moved.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use corqtt_codec::QoS;
use corqtt_port::claims::LeaseGrant;
use corqtt_port::locks::lock;
use corqtt_port::routes::{Batch, Item, PASSED_ON_MAX, Serial, WILL_WATERMARKS_MAX};

/// The checks that the messages of all peers pass before they reach a shard.
#[derive(Debug, Default)]
pub struct Intake {
    watermarks: Mutex<Watermarks>,
    /// While this is unset, no batch is held back.
    lease: OnceLock<Arc<LeaseGrant>>,
    is_informed: AtomicBool,
    /// The log index at which this process began its first incarnation. A peer that had applied no more than that may have
    /// sent its messages to an earlier process.
    began_at: OnceLock<u64>,
}

/// The dedup watermarks: which serials (stream id and sequence number of a message) the shards have received, in this process
/// or an earlier one.
#[derive(Debug, Default)]
struct Watermarks {
    /// The highest received sequence number, by stream id.
    streams: BTreeMap<u64, u64>,
    /// The stream ids that stand for single wills, the oldest first.
    wills: VecDeque<u64>,
}

impl Watermarks {
    /// Raises the stream's watermark. Returns false if `serial` is a repeat.
    fn raise(&mut self, serial: Serial) -> bool {
        if self.streams.get(&serial.stream) >= Some(&serial.number) {
            return false;
        }
        self.streams.insert(serial.stream, serial.number);
        self.wills
            .extend(serial.is_of_will().then_some(serial.stream));
        if self.wills.len() > WILL_WATERMARKS_MAX
            && let Some(oldest) = self.wills.pop_front()
        {
            self.streams.remove(&oldest);
        }
        true
    }

    fn was_refused(&self, serial: Serial) -> bool {
        !serial.is_of_will() && self.streams.contains_key(&serial.of_refusal().stream)
    }
}

impl Intake {
    /// Enables holding back batches with QoS 1 or 2 messages whose sender waits for the ack. Such a batch passes only if
    /// [`Self::set_informed`] is true, and this node holds a lease or has applied the log index at which the messages were
    /// matched.
    pub fn guard(&self, lease: Arc<LeaseGrant>) {
        let _ = self.lease.set(lease);
    }

    /// Sets whether the shards know of every session that has ended on this node, as far as the node has applied the log.
    pub fn set_informed(&self, is_informed: bool) {
        self.is_informed.store(is_informed, Ordering::Release);
    }

    /// Notes that this node has applied the log up to `index` and begins an incarnation.
    pub fn handle_begun(&self, index: u64) {
        // only the first call counts: later incarnations belong to the same process
        let _ = self.began_at.set(index);
    }

    /// Adjusts a batch that may have been sent to an earlier process. `applied` is the sender's applied index.
    ///
    /// * QoS 0 messages of shared groups may have been delivered, and are not passed on to another node.
    /// * QoS 2 messages have been acknowledged from the sender's outbox since. Refused, they would come again for everybody.
    pub(crate) fn confine_repeats(&self, batch: &mut Batch, applied: u64) {
        if self.began_at.get().is_some_and(|index| applied > *index) {
            return;
        }
        for item in &mut batch.items {
            let Item::Publish(publish) = item else {
                continue;
            };
            match (publish.qos, &mut publish.label) {
                (QoS::AtMostOnce, _) if !publish.groups.is_empty() => {
                    publish.passed_on = PASSED_ON_MAX;
                }
                (QoS::ExactlyOnce, Some(label)) => Arc::make_mut(label).is_accepted = true,
                _ => {}
            }
        }
    }

    /// Raises a watermark for a message that reached the shards by another path, such as the store. Returns false for a
    /// repeat.
    pub fn note(&self, serial: Serial) -> bool {
        lock(&self.watermarks).raise(serial)
    }

    /// Whether the shards have received the will with this id for their non-shared subscriptions. Only the latest wills are
    /// remembered.
    pub(crate) fn has_will(&self, name: u64) -> bool {
        lock(&self.watermarks).streams.contains_key(&name)
    }

    /// The log index that a batch has to wait for; `None` if the batch may go to the shards now.
    pub(crate) fn holds(&self, batch: &Batch) -> Option<u64> {
        let index = |item: &Item| match item {
            Item::Publish(publish) if publish.plain || !publish.groups.is_empty() => publish.index,
            _ => 0,
        };
        let newest = batch
            .is_awaited
            .then(|| batch.items.iter().map(index).max())??;
        (newest > 0 && !self.admits(newest)).then_some(newest)
    }

    /// Whether the shards may receive messages that the sender matched against its routes at the log index `index`.
    pub(crate) fn admits(&self, index: u64) -> bool {
        self.lease.get().is_none_or(|lease| {
            self.is_informed.load(Ordering::Acquire)
                && (lease.applied() >= index || lease.is_current())
        })
    }

    /// Removes the recipients of repeated messages, except for a will's shared groups. The items stay in the batch, so that
    /// they are acknowledged in order. The repeat of a message that was refused keeps its recipients.
    pub(crate) fn blank_repeats(&self, batch: &mut Batch) {
        let mut watermarks = lock(&self.watermarks);
        for item in &mut batch.items {
            if let Item::Publish(publish) = item
                && let Some(serial) = publish.dedup_serial()
                && !watermarks.raise(serial)
            {
                match &mut publish.label {
                    // the serial would lower the stored watermark
                    Some(label) if watermarks.was_refused(serial) => {
                        Arc::make_mut(label).serial = None
                    }
                    _ => publish.blank(),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use corqtt_codec::Message;
    use corqtt_port::routes::Label;
    use corqtt_topics::ShardId;

    use super::*;

    const INDEX: u64 = 10;

    /// A batch that waits for a durable ack, with one message for plain subscribers and a shared group.
    fn batch(serial: Option<Serial>) -> Batch {
        let mut batch = Batch::new(ShardId(0), 1);
        let message = Message {
            topic: "t".into(),
            ..Message::placeholder()
        };
        let mut publish = batch.put_publish(&message.as_ref(), 0, true, ["$share/g/t"]);
        publish.index = INDEX;
        publish.label = Some(Arc::new(Label {
            serial,
            ..Label::default()
        }));
        batch.items.push(Item::Publish(publish));
        batch.is_awaited = true;
        batch
    }

    /// Whether plain subscribers, and whether the group, get a message with this serial.
    fn passes(intake: &Intake, serial: Serial) -> [bool; 2] {
        let mut batch = batch(Some(serial));
        intake.blank_repeats(&mut batch);
        let [Item::Publish(publish)] = &batch.items[..] else {
            panic!("it stays in its batch")
        };
        [publish.plain, !publish.groups.is_empty()]
    }

    #[test]
    fn what_is_to_be_kept_waits_until_the_node_knows_where_its_sessions_are() {
        for (is_informed, applied, until_ns, awaited) in [
            (false, INDEX, u64::MAX, Some(INDEX)),
            (true, INDEX - 1, 0, Some(INDEX)),
            (true, INDEX, 0, None),
            (true, INDEX - 1, u64::MAX, None),
        ] {
            let (intake, lease) = (Intake::default(), Arc::new(LeaseGrant::default()));
            lease.set_applied(applied);
            lease.extend(until_ns);
            intake.guard(lease);
            intake.set_informed(is_informed);
            assert_eq!(intake.holds(&batch(None)), awaited);
        }
    }

    #[test]
    fn qos_0_for_a_group_of_an_earlier_process_is_not_passed_on() {
        let intake = Intake::default();
        let passed_on = |qos, applied| {
            let mut batch = batch(None);
            if let [Item::Publish(publish)] = &mut batch.items[..] {
                publish.qos = qos;
            }
            intake.confine_repeats(&mut batch, applied);
            matches!(&batch.items[..], [Item::Publish(publish)] if publish.passed_on < PASSED_ON_MAX)
        };
        assert!(!passed_on(QoS::AtMostOnce, INDEX));
        intake.handle_begun(INDEX);
        assert!(!passed_on(QoS::AtMostOnce, INDEX));
        assert!(passed_on(QoS::AtMostOnce, INDEX + 1));
        assert!(passed_on(QoS::AtLeastOnce, INDEX));
    }

    #[test]
    fn a_serial_that_came_before_or_that_the_store_had_is_for_nobody() {
        let intake = Intake::default();
        intake.note(Serial {
            stream: 1,
            number: 5,
        });
        for (stream, number, is_new) in [
            (1, 4, false),
            (1, 5, false),
            (1, 7, true),
            (2, 1, true),
            (1, 7, false),
        ] {
            assert_eq!(passes(&intake, Serial { stream, number }), [is_new; 2]);
        }
    }

    #[test]
    fn the_second_copy_of_a_will_is_for_groups_only() {
        let intake = Intake::default();
        assert_eq!(passes(&intake, Serial::of_will(9)), [true, true]);
        assert_eq!(passes(&intake, Serial::of_will(9)), [false, true]);
    }
}
