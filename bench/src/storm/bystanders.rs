// SPDX-License-Identifier: Apache-2.0

//! Clients that are connected before a storm. At each node one publishes with QoS 1 to a persistent session at the next node,
//! so that its PUBACK depends on the lease, a link and a store.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, bail, ensure};
use hdrhistogram::Histogram;

use super::read_packets;
use crate::clock::{self, SECOND_NS};
use crate::link::{Link, Poller};
use crate::opening::SCRATCH_BYTES;
use crate::transport::Dial;
use crate::wire::{self, ConnectOptions, Protocol, STAMP_BYTES, Stamp, Template, kind};

const PROTOCOL: Protocol = Protocol::V311;
/// The interval between a publisher's messages. It is an open loop: latency counts from the time that a message was due.
const PERIOD_NS: u64 = SECOND_NS / 100;
/// How long the last PUBACKs are waited for.
const PATIENCE_NS: u64 = 60 * SECOND_NS;

struct Client {
    link: Link,
    /// `None` for a subscriber.
    message: Option<Template>,
    /// When each message without a PUBACK was due.
    unacknowledged: VecDeque<u64>,
    /// A subscriber's next sequence number.
    received: u64,
}

/// In ns, from the time that a message was due.
pub(crate) struct Latencies {
    pub(crate) puback: Histogram<u64>,
    /// A message that has not arrived by the last PUBACK counts with its age at that time.
    pub(crate) delivery: Histogram<u64>,
}

pub(crate) struct Bystanders {
    clients: Vec<Client>,
}

impl Bystanders {
    pub(crate) fn connect(nodes: &[Dial]) -> Result<Self> {
        let run = clock::now_ns() as u32;
        let mut clients = Vec::new();
        for (number, node) in nodes.iter().enumerate() {
            let topic = format!("bystander/{run:08x}/{number}");
            let options = |role: &str, clean| ConnectOptions {
                protocol: PROTOCOL,
                client_id: format!("{role}-{run:08x}-{number}"),
                clean,
                keep_alive_secs: 0,
            };
            let next = &nodes[(number + 1) % nodes.len()];
            let mut subscriber = Link::open(next, &options("subscriber", false))?;
            subscriber.subscribe(std::slice::from_ref(&topic), 1)?;
            let publisher = Link::open(node, &options("publisher", true))?;
            let message = Template::new(PROTOCOL, &topic, 1, run, 0, STAMP_BYTES);
            let pair = [(subscriber, None), (publisher, Some(message))];
            clients.extend(pair.map(|(link, message)| Client {
                link,
                message,
                unacknowledged: VecDeque::new(),
                received: 0,
            }));
        }
        Ok(Self { clients })
    }

    /// Publishes until `is_over`, and waits for the last PUBACKs.
    pub(crate) fn publish(mut self, is_over: &AtomicBool) -> Result<Latencies> {
        let puback = Histogram::new_with_bounds(1, 10 * PATIENCE_NS, 3)?;
        let mut latencies = Latencies {
            delivery: puback.clone(),
            puback,
        };
        let mut scratch = vec![0; SCRATCH_BYTES];
        let mut poller = Poller::new()?;
        for (token, client) in self.clients.iter().enumerate() {
            poller.add(&client.link, token)?;
        }
        let began_ns = clock::now_ns();
        let (mut sent, mut due_ns) = (0, began_ns);
        loop {
            let (now_ns, goes_on) = (clock::now_ns(), !is_over.load(Ordering::Relaxed));
            if goes_on && due_ns <= now_ns {
                for client in &mut self.clients {
                    client.send(sent, due_ns)?;
                }
                (sent, due_ns) = (sent + 1, due_ns + PERIOD_NS);
            }
            let is_done = |client: &Client| client.unacknowledged.is_empty();
            if !goes_on && self.clients.iter().all(is_done) {
                break;
            }
            ensure!(now_ns < due_ns + PATIENCE_NS, "a PUBACK never came");
            let timeout_ns = match goes_on {
                true => due_ns.saturating_sub(now_ns),
                false => PERIOD_NS,
            };
            for at in 0..poller.wait(timeout_ns)? {
                let (token, _, _) = poller.event(at);
                self.clients[token].receive(&mut scratch, &mut latencies)?;
            }
        }
        for client in self.clients {
            if client.message.is_none() {
                for number in client.received..sent {
                    let age_ns = clock::now_ns() - (began_ns + number * PERIOD_NS);
                    latencies.delivery.saturating_record(age_ns);
                }
            }
            client.link.close();
        }
        Ok(latencies)
    }
}

impl Client {
    fn send(&mut self, number: u64, due_ns: u64) -> Result<()> {
        if let Some(message) = &self.message {
            let packet_id = (number % u64::from(u16::MAX)) as u16 + 1;
            message.put(&mut self.link.out, packet_id, number, due_ns);
            self.unacknowledged.push_back(due_ns);
            self.link.flush()?;
        }
        Ok(())
    }

    fn receive(&mut self, scratch: &mut [u8], latencies: &mut Latencies) -> Result<()> {
        read_packets(&mut self.link, scratch, |out, first, body| {
            if first >> 4 == kind::PUBLISH {
                let delivery = wire::delivery(first, body, PROTOCOL)?;
                wire::ack(out, kind::PUBACK, delivery.packet_id);
                let stamp =
                    Stamp::read(delivery.payload).context("a message came without a stamp")?;
                self.received = self.received.max(stamp.sequence + 1);
                latencies
                    .delivery
                    .saturating_record(clock::now_ns() - stamp.intended_ns);
            } else if first >> 4 == kind::PUBACK
                && let Some(due_ns) = self.unacknowledged.pop_front()
            {
                latencies.puback.saturating_record(clock::now_ns() - due_ns);
            } else {
                bail!("the broker sent a packet with first byte {first:#04x}");
            }
            Ok(())
        })?;
        self.link.flush()?;
        Ok(())
    }
}
