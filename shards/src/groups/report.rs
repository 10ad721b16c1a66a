// SPDX-License-Identifier: Apache-2.0
//! What the shards that serve a group tell each other. A report is a complete state, so only the newest one counts.

use corqtt_codec::{Message, MessageRef, QoS};
use serde::{Deserialize, Serialize};

/// No client can publish below `$SYS`, so no client can forge a report. The last level is the format's version.
const TOPIC: &str = "$SYS/group-report/1";

/// One shard's part in a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) segments: u32,
    /// The members that are clients, and how many of those are connected.
    pub(crate) members: u32,
    pub(crate) online: u32,
    /// Some member has subscribed at QoS 1 or 2.
    pub(crate) acknowledges: bool,
    pub(crate) is_declared: bool,
    /// Some segment has the mark of a declared group. On the wire it follows the envelope.
    #[serde(skip)]
    pub(crate) was_declared: bool,
    /// The time that the shard's members need for its waiting messages, as the number of bits in its seconds. It follows too.
    #[serde(skip)]
    pub(crate) lag: u8,
    /// This and the last field stay empty. They keep the places of the other fields on the wire.
    pub(crate) retired_flag: bool,
    /// For how long the oldest message that others may take has waited; `None` if there is none.
    pub(crate) waited_secs: Option<u32>,
    pub(crate) retired: (Vec<(u64, u64)>, [Vec<u64>; 3]),
}

impl Report {
    /// Whether its shard has a reason for the group to go on.
    pub(crate) const fn upholds_group(&self) -> bool {
        self.members > 0 || self.is_declared
    }
}

/// The numbers of the last transfers that have arrived from one shard. Each QoS has its own, because QoS 1 overtakes a QoS 2
/// message that waits for its intent record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Arrived([u64; 2]);

impl Arrived {
    pub(crate) fn last(self, qos: QoS) -> u64 {
        self.0[usize::from(qos == QoS::ExactlyOnce)]
    }

    pub(crate) fn set_last(&mut self, qos: QoS, number: u64) {
        self.0[usize::from(qos == QoS::ExactlyOnce)] = number;
    }
}

/// What a shard wants from one other shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Demand {
    /// Later transfers from there count against the rest.
    pub(crate) arrived: Arrived,
    /// What members have room for, and what they will take soon after.
    pub(crate) now: u32,
    pub(crate) ahead: u32,
    /// See [`Report::retired_flag`].
    pub(crate) retired: (Vec<u32>, bool),
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// The group's full filter.
    pub(crate) group: String,
    /// The random id of the sending shard's run, and that shard's number on its node.
    pub(crate) sender: u64,
    pub(crate) sender_shard: u8,
    /// Set by the shard that passes a peer's envelope on: the stream to that peer.
    pub(crate) peer_stream: Option<u8>,
    pub(crate) report: Report,
    /// The number of the one shard that this is for, and the demand on it. `None`: each receiver is asked for its report.
    pub(crate) to: Option<(u8, Demand)>,
}

impl Envelope {
    pub(crate) fn encode(&self) -> Message {
        let payload = postcard::to_vec(&(self, self.report.was_declared, self.report.lag))
            .expect("a vector takes any envelope");
        Message {
            topic: TOPIC.into(),
            qos: QoS::AtMostOnce,
            payload: payload.into(),
            ..Message::placeholder()
        }
    }

    /// `None` for any other message.
    pub(crate) fn decode(message: &MessageRef<'_>) -> Option<Self> {
        let payload = (message.topic.as_str() == TOPIC).then_some(message.payload.bytes)?;
        let (mut envelope, rest) = postcard::take_from_bytes::<Self>(payload).ok()?;
        (envelope.report.was_declared, envelope.report.lag) =
            (rest.first() == Some(&1), rest.get(1).copied().unwrap_or(0));
        Some(envelope)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_and_the_lag_follow_the_envelope() {
        let envelope = |was_declared| Envelope {
            group: "$share/g/jobs".into(),
            sender: 7,
            sender_shard: 1,
            peer_stream: None,
            report: Report {
                was_declared,
                lag: u8::from(was_declared),
                waited_secs: Some(3),
                ..Report::default()
            },
            to: None,
        };
        let message = envelope(true).encode();
        assert_eq!(Envelope::decode(&message.as_ref()), Some(envelope(true)));
        assert_eq!(postcard::from_bytes(&message.payload), Ok(envelope(false)));
    }
}
