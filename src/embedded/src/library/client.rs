// SPDX-License-Identifier: Apache-2.0
//! Publishing and subscribing from inside the program.

use corqtt_bridges::{ClientError, LocalClient};
use corqtt_codec::QoS;
use tokio::sync::mpsc::Receiver;

use super::error::{Error, ErrorKind};
use super::pending::Pending;

/// A message to publish, or one that a subscription has got.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The topic. That of a tenant is `$tenants/NAME/TOPIC`.
    pub topic: String,
    /// The payload.
    pub payload: Vec<u8>,
    /// A subscription gets QoS 2 as QoS 1, and still only once.
    pub qos: QoS,
    /// The message is to be retained; for a subscription, it was retained before that began.
    pub retain: bool,
}

impl Message {
    /// A message with QoS 1 that is not retained.
    pub fn new(topic: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        Self {
            topic: topic.into(),
            payload: payload.into(),
            qos: QoS::AtLeastOnce,
            retain: false,
        }
    }

    /// The message with another QoS.
    #[must_use]
    pub const fn qos(mut self, qos: QoS) -> Self {
        self.qos = qos;
        self
    }

    /// The message, to be retained.
    #[must_use]
    pub const fn retained(mut self) -> Self {
        self.retain = true;
        self
    }
}

/// A client inside the program. It needs no listener and no login, and no rules apply to it; the hooks do. Clones share one
/// connection.
#[derive(Clone, Debug)]
pub struct Client(pub(super) LocalClient);

impl Client {
    /// Publishes a message. Above QoS 0, the answer promises what PUBACK or PUBCOMP promises to any client.
    pub fn publish(&self, message: Message) -> Pending<'static, ()> {
        let client = self.0.clone();
        let message = corqtt_codec::Message {
            topic: message.topic.into(),
            qos: message.qos,
            retain: message.retain,
            properties: Box::default(),
            expires_at_ms: None,
            payload: message.payload.into(),
        };
        Pending::new(async move { client.publish(message).await.map_err(error) })
    }

    /// Subscribes to a filter, which may be a shared one. The subscription is in force when the answer comes.
    pub fn subscribe(&self, filter: impl Into<String>) -> Pending<'static, Subscription> {
        let (client, filter) = (self.0.clone(), filter.into());
        Pending::new(async move {
            client
                .subscribe(filter)
                .await
                .map(Subscription)
                .map_err(error)
        })
    }
}

/// The messages of one filter, until this is dropped. Those that are not read wait in a queue with the limits of any client's.
#[derive(Debug)]
pub struct Subscription(Receiver<corqtt_codec::Message>);

impl Subscription {
    /// The next message, or [`ErrorKind::Closed`] after the last. No message is lost if the request is dropped or times out.
    pub fn recv(&mut self) -> Pending<'_, Message> {
        Pending::new(async {
            let message = self
                .0
                .recv()
                .await
                .ok_or_else(|| error(ClientError::Closed))?;
            Ok(Message {
                topic: message.topic.into(),
                payload: message.payload.into(),
                qos: message.qos,
                retain: message.retain,
            })
        })
    }
}

fn error(error: ClientError) -> Error {
    match error {
        ClientError::Refused(why) => Error::new(ErrorKind::Refused, format_args!("refused: {why}")),
        ClientError::Closed => Error::new(
            ErrorKind::Closed,
            "the broker has stopped, does not serve yet, or has closed this connection",
        ),
    }
}
