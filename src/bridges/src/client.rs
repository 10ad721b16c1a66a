// SPDX-License-Identifier: Apache-2.0
//! The client of a program that embeds the broker. Like a bridge, it is an MQTT client on a socket pair.
//!
//! All messages go through one connection. Each subscription has its own, so one that is not read holds up nothing else.

use std::collections::HashMap;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use corqtt_codec::packet_type::{PUBACK, PUBCOMP, PUBREC};
use corqtt_codec::{
    Ack, Connect, Message, Packet, PacketId, PropertiesBuf, QoS, ReasonCode, Subscribe,
    SubscribeFiltersBuf, SubscribeOptions, TopicFilter, UserProperties, Version,
};
use corqtt_shards::{ALL_TENANTS_PROPERTY, SessionKind};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use super::handshake::{self, Failure};
use super::host::Host;
use super::limits::Limits;
use super::link::{Incoming, Link};
use super::local::open_link;
use super::status::Skip;

/// Messages that wait for the connection, that are in flight, or that wait for a subscription's reader.
const WAITING_MAX: usize = 256;
/// The connection takes no further message while it has this much to write.
const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// How long a request waits for a node that has yet to join its cluster, and the pause between two attempts.
const JOINING_MAX: Duration = Duration::from_secs(30);
const JOINING_POLL: Duration = Duration::from_millis(50);

/// Why a request has failed.
#[derive(Debug)]
pub enum ClientError {
    Refused(String),
    /// The broker has stopped, does not serve yet, or has closed the connection.
    Closed,
}

type Reply<T> = oneshot::Sender<Result<T, ClientError>>;
type Publication = (Message, Reply<()>);
type Subscribing = (String, Reply<mpsc::Receiver<Message>>);

/// Its futures need no particular runtime.
#[derive(Clone, Debug)]
pub struct LocalClient {
    publications: mpsc::Sender<Publication>,
    subscriptions: mpsc::Sender<Subscribing>,
}

impl LocalClient {
    /// Also returns the task that serves the client.
    pub(super) fn new(
        host: Arc<Host>,
        is_stopping: watch::Receiver<bool>,
    ) -> (Self, impl Future<Output = ()>) {
        let (publications, mut to_publish) = mpsc::channel::<Publication>(WAITING_MAX);
        let (subscriptions, mut to_subscribe) = mpsc::channel::<Subscribing>(WAITING_MAX);
        let dialer = Dialer { host, is_stopping };
        let serve = async move {
            let publish = async {
                while let Some(first) = to_publish.recv().await {
                    match dialer.connect().await {
                        Ok((link, limits)) => {
                            let publisher = Publisher {
                                link,
                                limits,
                                in_flight: HashMap::new(),
                                last_id: NonZeroU16::MIN,
                            };
                            publisher.run(first, &mut to_publish).await
                        }
                        Err(error) => drop(first.1.send(Err(error))),
                    }
                }
            };
            let subscribe = async {
                while let Some(request) = to_subscribe.recv().await {
                    tokio::spawn(follow(dialer.clone(), request));
                }
            };
            tokio::join!(publish, subscribe);
        };
        let client = Self {
            publications,
            subscriptions,
        };
        (client, serve)
    }

    /// Ends at the message's last acknowledgement; at QoS 0, when it is on its way.
    pub async fn publish(&self, message: Message) -> Result<(), ClientError> {
        ask(&self.publications, message).await
    }

    /// Ends at SUBACK. Dropping the receiver ends the subscription.
    pub async fn subscribe(&self, filter: String) -> Result<mpsc::Receiver<Message>, ClientError> {
        TopicFilter::parse(&filter)
            .map_err(|_| ClientError::Refused(format!("{filter:?} is no topic filter")))?;
        ask(&self.subscriptions, filter).await
    }
}

async fn ask<Q, A>(to: &mpsc::Sender<(Q, Reply<A>)>, question: Q) -> Result<A, ClientError> {
    let (reply, answer) = oneshot::channel();
    to.send((question, reply))
        .await
        .map_err(|_| ClientError::Closed)?;
    answer.await.unwrap_or(Err(ClientError::Closed))
}

fn outcome(reason: ReasonCode) -> Result<(), ClientError> {
    match reason.is_error() {
        true => Err(ClientError::Refused(handshake::describe(reason, None))),
        false => Ok(()),
    }
}

#[derive(Clone)]
struct Dialer {
    host: Arc<Host>,
    is_stopping: watch::Receiver<bool>,
}

impl Dialer {
    async fn connect(&self) -> Result<(Link, Limits), ClientError> {
        let refused = |error: &dyn std::fmt::Display| {
            ClientError::Refused(format!("no connection to the broker: {error}"))
        };
        let number = corqtt_platform::random::draw().map_err(|error| refused(&error))?;
        let (client_id, ends_at) = (
            SessionKind::Local.id(&format!("{number:016x}")),
            Instant::now() + JOINING_MAX,
        );
        let mut grant = PropertiesBuf::new();
        grant
            .user_property(ALL_TENANTS_PROPERTY, "")
            .map_err(|error| refused(&error))?;
        while !*self.is_stopping.borrow() && Instant::now() < ends_at {
            let mut link =
                open_link(&self.host.shard_of(&client_id)).map_err(|error| refused(&error))?;
            let connect = Connect {
                clean_start: true,
                session_expiry_secs: None,
                user_properties: grant.user_properties(),
                ..handshake::connect(Version::V5, &client_id, None)
            };
            match handshake::perform(&mut link, connect).await {
                Ok(accepted) => {
                    let limits = Limits {
                        levels_max: self.host.levels_max(),
                        ..accepted.limits
                    };
                    return Ok((link, limits));
                }
                Err(Failure::Refused(_, text)) => return Err(refused(&text)),
                Err(Failure::Io(_) | Failure::NoMqtt) => sleep(JOINING_POLL).await,
            }
        }
        Err(ClientError::Closed)
    }
}

struct Publisher {
    link: Link,
    limits: Limits,
    in_flight: HashMap<PacketId, Reply<()>>,
    last_id: NonZeroU16,
}

impl Publisher {
    /// Until the connection ends.
    async fn run(mut self, first: Publication, others: &mut mpsc::Receiver<Publication>) {
        self.send(first);
        loop {
            let has_room = self.in_flight.len() < self.limits.inflight_max.min(WAITING_MAX)
                && self.link.output.len() < OUTPUT_BYTES_MAX;
            tokio::select! {
                biased;
                Some(next) = others.recv(), if has_room => self.send(next),
                exchanged = self.link.exchange() => if exchanged.is_err() || self.read().is_none() {
                    return;
                },
            }
        }
    }

    fn send(&mut self, (message, reply): Publication) {
        while self.in_flight.contains_key(&PacketId(self.last_id)) {
            self.last_id = self.last_id.checked_add(1).unwrap_or(NonZeroU16::MIN);
        }
        let (id, limits) = (PacketId(self.last_id), &self.limits);
        let why = if message.qos > limits.qos_max || message.retain && !limits.retain {
            "maximum-qos or retain-available rules this message out"
        } else {
            match limits.publish(&message, id, false, 0, &mut self.link.output) {
                Ok(QoS::AtMostOnce) => return drop(reply.send(Ok(()))),
                Ok(_) => return drop(self.in_flight.insert(id, reply)),
                Err(Skip::TooLarge) => "the message exceeds maximum-packet-size",
                Err(_) => {
                    "the topic is empty or too long, has a wildcard, or has more than topic-levels"
                }
            }
        };
        drop(reply.send(Err(ClientError::Refused(why.to_owned()))));
    }

    /// `None`: the broker closes the connection.
    fn read(&mut self) -> Option<()> {
        while let Some(packet) = self.link.input.next_packet().ok()? {
            match packet {
                Incoming::Ack(PUBREC, id, reason) if !reason.is_error() => self
                    .link
                    .send(&Packet::PubRel(Ack::new(id, ReasonCode::SUCCESS))),
                Incoming::Ack(PUBACK | PUBREC | PUBCOMP, id, reason) => {
                    drop(self.in_flight.remove(&id)?.send(outcome(reason)))
                }
                _ => return None,
            }
        }
        Some(())
    }
}

/// Serves a subscription, until its reader or its connection is gone. Its QoS is 1: the socket neither loses nor repeats.
async fn follow(mut dialer: Dialer, (filter, reply): Subscribing) -> Option<()> {
    let mut link = match dialer.connect().await {
        Ok((link, _)) => link,
        Err(error) => return reply.send(Err(error)).ok(),
    };
    let (mut filters, options) = (
        SubscribeFiltersBuf::new(Version::V5),
        SubscribeOptions {
            qos: QoS::AtLeastOnce,
            ..SubscribeOptions::default()
        },
    );
    link.send(&Packet::Subscribe(Subscribe {
        packet_id: PacketId(NonZeroU16::MIN),
        subscription_id: None,
        user_properties: UserProperties::EMPTY,
        filters: filters.push(&filter, options).filters(),
    }));
    let (messages, reader) = mpsc::channel(WAITING_MAX);
    let mut unanswered = Some((reply, reader));
    loop {
        tokio::select! {
            exchanged = link.exchange() => exchanged.ok()?,
            () = messages.closed() => return None,
        }
        while let Some(packet) = link.input.next_packet().ok()? {
            let (granted, received) = match packet {
                // a message may come before SUBACK
                Incoming::Publish(publish) => {
                    let message = Message {
                        topic: publish.topic?.as_str().into(),
                        qos: publish.qos,
                        retain: publish.retain,
                        properties: Box::default(),
                        expires_at_ms: None,
                        payload: publish.payload.to_vec().into(),
                    };
                    (Ok(()), Some((message, publish.packet_id)))
                }
                Incoming::Other(other) => match *other {
                    Packet::SubAck(ack) => (outcome(ReasonCode(*ack.codes.first()?)), None),
                    _ => return None,
                },
                _ => return None,
            };
            if let Some((reply, reader)) = unanswered.take() {
                reply.send(granted.map(|()| reader)).ok()?;
            }
            let Some((message, id)) = received else {
                continue;
            };
            if let Err(TrySendError::Full(message)) = messages.try_send(message) {
                // a reader that has stopped reading must not hold up the shutdown
                tokio::select! {
                    sent = messages.send(message) => sent.ok()?,
                    _ = dialer.is_stopping.wait_for(|is| *is) => return None,
                }
            }
            if let Some(id) = id {
                link.send(&Packet::PubAck(Ack::new(id, ReasonCode::SUCCESS)));
            }
        }
    }
}
