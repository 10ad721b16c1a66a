// SPDX-License-Identifier: Apache-2.0
//! What the owner of an ordered group and its borrowers tell each other.
//!
//! A borrower opens a *channel* when it is polled. Batches and statuses are numbered within it, and a gap closes it.

use std::sync::Arc;

use corqtt_codec::{Message, MessageId, MessageRef, QoS};
use corqtt_port::store::Token;
use corqtt_session::Held;
use corqtt_topics::{ShardId, StreamSet};
use serde::{Deserialize, Serialize};

use super::buckets::Candidate;
use super::home::Job;
use super::job::JobRecord;
use super::segments::Kind;

/// No client can publish below `$SYS`, so no client can forge a signal. The last level is the format's version.
const TOPIC: &str = "$SYS/group-signal/1";

/// A shard of any node: the stream to it, and its number on its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) stream: ShardId,
    pub(crate) shard: u8,
}

/// Stands for the jobs that this shard has sent to some streams so far. A signal that waits for it cannot overtake those.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Mark {
    pub(crate) streams: StreamSet,
    /// Is above the ids of their outbox entries.
    pub(crate) id: MessageId,
    /// Is at least that of the commits with their intent records.
    pub(crate) token: Token,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Signal {
    Poll(Poll),
    Batch(Batch),
    /// The owner does not know this channel.
    Close(u64),
    Status(Box<Status>),
}

/// From the owner to every shard that may have a part in the group.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Poll {
    /// Is random for each ownership.
    pub(crate) owner: u64,
    /// The Raft index at which the ownership began.
    pub(crate) term: u64,
    /// The round of the running inquiry, if there is one.
    pub(crate) round: Option<u64>,
}

/// From the owner to one borrower.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Batch {
    pub(crate) channel: u64,
    pub(crate) number: u64,
    pub(crate) loans: Vec<Loan>,
    pub(crate) pull: Option<Pull>,
}

/// The borrower is to transfer the first jobs of one of its segments to the owner.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pull {
    /// The id of the borrower's segment, and the name of the owner's.
    pub(crate) from: String,
    pub(crate) into: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Loan {
    pub(crate) number: u64,
    /// The open loan of the same bucket that this one follows; 0 if there is none.
    pub(crate) after: u64,
    pub(crate) bucket: u16,
    /// [`Candidate::id`] of the member that it is for.
    pub(crate) member: u64,
    pub(crate) record: JobRecord,
    /// The owner has not kept the job, but has transferred it under the loan's number.
    pub(crate) is_moved: bool,
    /// Otherwise the job, which may be wrapped.
    #[serde(skip)]
    pub(crate) copy: Option<Held>,
}

/// A segment's place in the order of a group's jobs: its kind and its id.
pub(crate) type Rank = (Kind, String);

/// From a borrower to the owner.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Status {
    pub(crate) owner: u64,
    pub(crate) channel: u64,
    pub(crate) number: u64,
    /// The number of shards on the borrower's node.
    pub(crate) shards: u8,
    /// The borrower has answered this round of an inquiry, and what it had sent before has arrived.
    pub(crate) round: Option<u64>,
    pub(crate) standing: Standing,
    /// The loans that have ended with an acknowledgement, or otherwise for good.
    pub(crate) done: Vec<u64>,
    /// The loans whose jobs have moved, and have been sent to their members, so that they cannot come back.
    pub(crate) bound: Vec<u64>,
    /// The loans whose jobs have to be lent again.
    pub(crate) returned: Vec<(u64, JobRecord)>,
    /// The last pull has ended. True: its jobs have arrived; false: its segment is no longer there.
    pub(crate) pulled: Option<bool>,
    /// The borrower has no part in the group any more, and closes the channel.
    pub(crate) is_last: bool,
}

/// The part of a status that replaces the one before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// The connected members, and those among them that take jobs.
    pub(crate) online: u32,
    pub(crate) offers: Vec<Offer>,
    /// The buckets that members hold without a loan of this channel, ascending.
    pub(crate) foreign: Vec<u16>,
    /// The first segment with jobs that go before those of the home.
    pub(crate) earliest: Option<Rank>,
    /// The highest stamp of a front segment.
    pub(crate) stamp: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Offer {
    pub(crate) candidate: Candidate,
    /// The member has subscribed at QoS 2.
    pub(crate) is_exactly_once: bool,
    /// How many loans keep it busy, and how many more it will take soon.
    pub(crate) now: u32,
    pub(crate) ahead: u32,
}

/// What precedes a signal on a stream.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Header<'a> {
    /// The group's full filter.
    pub(crate) group: &'a str,
    pub(crate) sender_shard: u8,
    /// Set by the shard that passes a peer's signal on: the stream to that peer.
    pub(crate) peer_stream: Option<u8>,
    /// `None`: for every shard of the node.
    pub(crate) to: Option<u8>,
}

/// A loan's copy. Those follow their batch.
#[derive(Serialize, Deserialize)]
struct Body<'a> {
    topic: &'a str,
    is_exactly_once: bool,
    retain: bool,
    /// The nodes' clocks may differ.
    expires_in_ms: Option<u64>,
    properties_bytes: usize,
    payload_bytes: usize,
}

fn append(value: &impl Serialize, bytes: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, bytes).expect("a vector takes any signal")
}

impl Header<'_> {
    /// The message with this header and an encoded signal.
    pub(crate) fn message(&self, signal: &[u8]) -> Message {
        let mut payload = append(self, Vec::new());
        payload.extend(signal);
        Message {
            topic: TOPIC.into(),
            qos: QoS::AtMostOnce,
            payload: payload.into(),
            ..Message::placeholder()
        }
    }
}

/// The header and the encoded signal; `None` for any other message.
pub(crate) fn split<'a>(message: &MessageRef<'a>) -> Option<(Header<'a>, &'a [u8])> {
    let payload = (message.topic.as_str() == TOPIC).then_some(message.payload.bytes)?;
    postcard::take_from_bytes(payload).ok()
}

impl Signal {
    pub(crate) fn encode(&self, wall_ms: u64) -> Vec<u8> {
        let mut bytes = append(self, Vec::new());
        let Self::Batch(batch) = self else {
            return bytes;
        };
        let copies = || batch.loans.iter().filter_map(|loan| loan.copy.as_ref());
        // a wrapping is longer than a body's own fields
        bytes.reserve(copies().map(|copy| copy.as_ref().size()).sum());
        for copy in copies() {
            let message = Job::of_entry(copy.as_ref(), &[]).message;
            let body = Body {
                topic: message.topic.as_str(),
                is_exactly_once: message.qos == QoS::ExactlyOnce,
                retain: message.retain,
                expires_in_ms: (message.expires_at_ms).map(|at_ms| at_ms.saturating_sub(wall_ms)),
                properties_bytes: message.properties.len(),
                payload_bytes: message.payload.bytes.len(),
            };
            bytes = append(&body, bytes);
            bytes.extend(message.properties);
            bytes.extend(message.payload.bytes);
        }
        bytes
    }

    /// `hold` counts a message against the shard's memory.
    pub(crate) fn decode(
        bytes: &[u8],
        wall_ms: u64,
        hold: impl Fn(Arc<Message>) -> Held,
    ) -> Option<Self> {
        let (mut signal, mut rest) = postcard::take_from_bytes::<Self>(bytes).ok()?;
        let Self::Batch(batch) = &mut signal else {
            return Some(signal);
        };
        for loan in batch.loans.iter_mut().filter(|loan| !loan.is_moved) {
            let body: Body<'_>;
            (body, rest) = postcard::take_from_bytes(rest).ok()?;
            loan.copy = Some(hold(Arc::new(Message {
                topic: body.topic.into(),
                qos: match body.is_exactly_once {
                    true => QoS::ExactlyOnce,
                    false => QoS::AtLeastOnce,
                },
                retain: body.retain,
                expires_at_ms: body.expires_in_ms.map(|ms| wall_ms.saturating_add(ms)),
                properties: rest.split_off(..body.properties_bytes)?.into(),
                payload: rest.split_off(..body.payload_bytes)?.to_vec().into(),
            })));
        }
        Some(signal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_keeps_its_copies_and_their_time_to_live() {
        let message = |expires_at_ms| Message {
            topic: "a".into(),
            qos: QoS::AtLeastOnce,
            retain: true,
            properties: (*b"\x03\0\x01t").into(),
            expires_at_ms: Some(expires_at_ms),
            payload: "job".into(),
        };
        let loan = |is_moved: bool| Loan {
            number: 2,
            after: 1,
            bucket: 7,
            member: 9,
            record: JobRecord::default(),
            is_moved,
            copy: (!is_moved).then(|| Held::shared(Arc::new(message(1500)))),
        };
        let batch = Batch {
            loans: vec![loan(true), loan(false)],
            ..Batch::default()
        };
        let bytes = Signal::Batch(batch).encode(1000);
        assert!(Signal::decode(&bytes[..bytes.len() - 1], 0, Held::shared).is_none());
        let Some(Signal::Batch(batch)) = Signal::decode(&bytes, 8000, Held::shared) else {
            panic!("no batch");
        };
        let copy = |loan: &Loan| loan.copy.as_ref().map(|held| held.as_ref().to_message());
        let copies = Vec::from_iter(batch.loans.iter().map(copy));
        assert_eq!(copies, [None, Some(message(8500))]);
    }
}
