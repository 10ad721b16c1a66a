// SPDX-License-Identifier: Apache-2.0
//! The dead letters of records that Kafka has rejected.

use corqtt_platform::delivery::NotAccepted;
use corqtt_port::bridge::{Action, Event, Kind};
use corqtt_port::kernel::wall_ms;
use tokio::sync::{mpsc, oneshot};

use crate::dead_letters::{Content, DeadLetter, NewLetter};
use crate::delivery::{Entry, Origin};

/// An encoded entry, and who waits to hear whether Kafka has taken it.
pub(super) type Resend = (Vec<u8>, oneshot::Sender<Result<(), NotAccepted>>);

/// Sends dead letters to Kafka again.
#[derive(Clone, Debug)]
pub struct Resender(pub(super) mpsc::Sender<Resend>);

impl Resender {
    /// Sends a letter once, past the queue, to the topic that the routes now give it.
    ///
    /// # Errors
    /// Why Kafka may not have the record.
    pub async fn resend(&self, letter: &DeadLetter) -> Result<(), NotAccepted> {
        let entry = entry_of(letter)
            .ok_or_else(|| NotAccepted::Refused("it is no record for Kafka".to_owned()))?;
        let (reply_to, answer) = oneshot::channel();
        let _ = self.0.send((entry, reply_to)).await;
        answer
            .await
            .unwrap_or_else(|_| Err(NotAccepted::Failed("the broker is stopping".to_owned())))
    }
}

/// The letter of a rejected event. A publish's payload is the letter's.
pub(super) fn letter_of(origin: Origin<'_>, event: &[u8], reason: String) -> NewLetter {
    let (mut event, _) = Event::decode(event).expect("it was decoded to be sent");
    let (mut payload, mut encoded) = (&[][..], Vec::new());
    if let Kind::Action(Action::Publish(publish)) = &mut event.kind {
        payload = std::mem::take(&mut publish.payload);
    }
    encode(origin, &event, &mut encoded);
    let tenant = event.namespace().map(str::to_owned);
    let written = event.into_written();
    let content = Content::Record {
        client_id: written.client_id.to_owned(),
        topic: written.topic().unwrap_or_default().to_owned(),
        entry: encoded,
    };
    let letter = DeadLetter {
        at_ms: wall_ms(),
        reason,
        content,
        payload: payload.to_vec(),
    };
    NewLetter {
        letter,
        tenant,
        is_retried: true,
    }
}

pub(super) fn decode(entry: &[u8]) -> Option<Entry<'_>> {
    Entry::all(
        entry,
        Origin {
            node: "",
            offset: 0,
        },
    )
    .next()
}

fn entry_of(letter: &DeadLetter) -> Option<Vec<u8>> {
    let Content::Record { entry, .. } = &letter.content else {
        return None;
    };
    let (mut entry, mut encoded) = (decode(entry)?, Vec::new());
    if let Kind::Action(Action::Publish(publish)) = &mut entry.event.kind {
        publish.payload = &letter.payload;
    }
    encode(entry.origin, &entry.event, &mut encoded);
    Some(encoded)
}

fn encode(origin: Origin<'_>, event: &Event<'_>, out: &mut Vec<u8>) {
    origin.encode(out);
    event.encode(out);
}
