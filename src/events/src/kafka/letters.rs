// SPDX-License-Identifier: Apache-2.0
//! The dead letters of records that Kafka has rejected.

use corqtt_platform::delivery::NotAccepted;
use corqtt_port::bridge::{Action, Event, Kind};
use corqtt_port::kernel::wall_ms;
use tokio::sync::{mpsc, oneshot};

use crate::dead_letters::{Content, DeadLetter, NewLetter};
use crate::delivery::{Entry, Origin};

/// A letter, and who waits to hear whether Kafka has taken it.
pub(super) type Resend = (DeadLetter, oneshot::Sender<Result<(), NotAccepted>>);

/// Sends dead letters to Kafka again.
#[derive(Clone, Debug)]
pub struct Resender(pub(super) mpsc::Sender<Resend>);

impl Resender {
    /// Sends a letter once, past the queue, to the topic that the routes now give it.
    ///
    /// # Errors
    /// Why Kafka may not have the record.
    pub async fn resend(&self, letter: &DeadLetter) -> Result<(), NotAccepted> {
        let (reply_to, answer) = oneshot::channel();
        let _ = self.0.send((letter.clone(), reply_to)).await;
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
    origin.encode(&mut encoded);
    event.encode(&mut encoded);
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

/// The entry of a letter. Its `event_bytes` lack the payload.
pub(super) fn entry_of(letter: &DeadLetter) -> Option<Entry<'_>> {
    let Content::Record { entry, .. } = &letter.content else {
        return None;
    };
    // the entry brings its own origin along
    let mut entry = Entry::all(entry, Origin::default()).next()?;
    if let Kind::Action(Action::Publish(publish)) = &mut entry.event.kind {
        publish.payload = &letter.payload;
    }
    Some(entry)
}
