// SPDX-License-Identifier: Apache-2.0
//! A client's socket, with a minimal MQTT 5 encoder and decoder that is independent of the broker's.

use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;

/// The size of one read.
const READ_BYTES: usize = 16 << 10;

/// A packet from the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Packet {
    /// CONNACK, with its reason code and Session Present.
    Connected(u8, bool),
    Publish {
        topic: String,
        payload: Vec<u8>,
        qos: u8,
        retain: bool,
        packet_id: u16,
    },
    /// PUBACK, PUBREC, PUBREL, PUBCOMP, SUBACK or UNSUBACK, by the packet's type, with its first reason code.
    Answer {
        kind: u8,
        packet_id: u16,
        reason: u8,
    },
    /// DISCONNECT, with its reason code.
    Disconnect(u8),
}

pub(super) const PUBACK: u8 = 4;
pub(super) const PUBREC: u8 = 5;
pub(super) const PUBREL: u8 = 6;
pub(super) const PUBCOMP: u8 = 7;
pub(super) const SUBACK: u8 = 9;
pub(super) const UNSUBACK: u8 = 11;

/// An open connection.
#[derive(Debug)]
pub(super) struct Wire {
    stream: UnixStream,
    inbound: Vec<u8>,
    /// Bytes that the kernel has not accepted yet.
    outbound: Vec<u8>,
}

/// The fields of a CONNECT.
#[derive(Clone, Debug)]
pub(super) struct Connect<'a> {
    pub(super) client_id: &'a str,
    pub(super) clean_start: bool,
    pub(super) expiry_secs: u32,
    /// Topic, payload and QoS.
    pub(super) will: Option<(&'a str, &'a str, u8)>,
    pub(super) retains_will: bool,
}

fn text(text: &str) -> Vec<u8> {
    let length = u16::try_from(text.len()).expect("short texts");
    [&length.to_be_bytes(), text.as_bytes()].concat()
}

fn packet(first: u8, body: &[u8]) -> Vec<u8> {
    let mut bytes = vec![first];
    let mut left = body.len();
    loop {
        let low = (left % 128) as u8;
        left /= 128;
        bytes.push(if left > 0 { low | 0x80 } else { low });
        if left == 0 {
            break;
        }
    }
    bytes.extend_from_slice(body);
    bytes
}

impl Wire {
    pub(super) const fn new(stream: UnixStream) -> Self {
        Self {
            stream,
            inbound: Vec::new(),
            outbound: Vec::new(),
        }
    }

    fn send(&mut self, first: u8, body: &[u8]) {
        self.outbound.extend(packet(first, body));
        self.flush();
    }

    /// Ignores write errors, because the next read reports the closed connection.
    fn flush(&mut self) {
        while !self.outbound.is_empty()
            && let Ok(sent) = self.stream.write(&self.outbound)
        {
            self.outbound.drain(..sent);
        }
    }

    pub(super) fn connect(&mut self, connect: &Connect<'_>) {
        self.connect_with(connect, &[]);
    }

    /// Connects with a Receive Maximum.
    pub(super) fn connect_receiving(&mut self, connect: &Connect<'_>, receive_maximum: u16) {
        let [high, low] = receive_maximum.to_be_bytes();
        self.connect_with(connect, &[0x21, high, low]);
    }

    /// `properties` come in addition to the Session Expiry Interval.
    fn connect_with(&mut self, connect: &Connect<'_>, properties: &[u8]) {
        let mut flags = u8::from(connect.clean_start) << 1;
        let mut body = text("MQTT");
        if let Some((_, _, qos)) = connect.will {
            flags |= 0b0000_0100 | qos << 3 | u8::from(connect.retains_will) << 5;
        }
        body.extend([5, flags, 0, 0, 5 + properties.len() as u8, 0x11]);
        body.extend(connect.expiry_secs.to_be_bytes());
        body.extend(properties);
        body.extend(text(connect.client_id));
        if let Some((topic, payload, _)) = connect.will {
            body.push(0);
            body.extend(text(topic));
            body.extend(text(payload));
        }
        self.send(0x10, &body);
    }

    pub(super) fn subscribe(&mut self, packet_id: u16, filter: &str, options: u8) {
        let body = [
            &packet_id.to_be_bytes()[..],
            &[0],
            &text(filter),
            &[options],
        ]
        .concat();
        self.send(0x82, &body);
    }

    pub(super) fn unsubscribe(&mut self, packet_id: u16, filter: &str) {
        let body = [&packet_id.to_be_bytes()[..], &[0], &text(filter)].concat();
        self.send(0xA2, &body);
    }

    pub(super) fn publish(
        &mut self,
        packet_id: u16,
        topic: &str,
        qos: u8,
        retain: bool,
        payload: &str,
    ) {
        self.publish_with(u8::from(retain), packet_id, topic, qos, payload);
    }

    /// Publishes with the DUP flag.
    pub(super) fn publish_again(&mut self, packet_id: u16, topic: &str, qos: u8, payload: &str) {
        self.publish_with(0b1000, packet_id, topic, qos, payload);
    }

    fn publish_with(&mut self, flags: u8, packet_id: u16, topic: &str, qos: u8, payload: &str) {
        let mut body = text(topic);
        if qos > 0 {
            body.extend(packet_id.to_be_bytes());
        }
        body.push(0);
        body.extend(payload.as_bytes());
        self.send(0x30 | qos << 1 | flags, &body);
    }

    /// Sends PUBACK, PUBREC, PUBREL or PUBCOMP.
    pub(super) fn answer(&mut self, kind: u8, packet_id: u16) {
        let flags = if kind == PUBREL { 2 } else { 0 };
        self.send(kind << 4 | flags, &packet_id.to_be_bytes());
    }

    pub(super) fn disconnect(&mut self) {
        self.send(0xE0, &[]);
    }

    /// The packets that have arrived. A final `None` means that the connection has ended.
    pub(super) fn receive(&mut self) -> Vec<Option<Packet>> {
        self.flush();
        let mut buffer = [0; READ_BYTES];
        let has_ended = loop {
            match self.stream.read(&mut buffer) {
                Ok(0) => break true,
                Ok(length) => self.inbound.extend_from_slice(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break false,
                Err(_) => break true,
            }
        };
        let mut packets = Vec::new();
        while let Some((packet, length)) = first_packet(&self.inbound) {
            self.inbound.drain(..length);
            packets.push(Some(packet));
        }
        if has_ended {
            packets.push(None);
        }
        packets
    }
}

/// Decodes a Variable Byte Integer, and returns it with the remaining bytes.
fn number(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let mut value = 0;
    for (at, byte) in bytes.iter().enumerate() {
        value |= usize::from(byte & 0x7F) << (7 * at);
        if byte & 0x80 == 0 {
            return Some((value, &bytes[at + 1..]));
        }
    }
    None
}

/// Decodes the first packet if it is complete, and returns it with its length.
fn first_packet(bytes: &[u8]) -> Option<(Packet, usize)> {
    let (first, rest) = bytes.split_first()?;
    let (length, rest) = number(rest)?;
    let body = rest.get(..length)?;
    let whole = bytes.len() - rest.len() + length;
    let id_at = |at: usize| u16::from_be_bytes([body[at], body[at + 1]]);
    let packet = match first >> 4 {
        2 => Packet::Connected(body[1], body[0] & 1 == 1),
        3 => {
            let qos = first >> 1 & 3;
            let end = 2 + usize::from(id_at(0));
            let topic = String::from_utf8_lossy(&body[2..end]).into_owned();
            let (packet_id, rest) = match qos {
                0 => (0, &body[end..]),
                _ => (id_at(end), &body[end + 2..]),
            };
            let (properties, rest) = number(rest).expect("properties");
            Packet::Publish {
                topic,
                payload: rest[properties..].to_vec(),
                qos,
                retain: first & 1 == 1,
                packet_id,
            }
        }
        kind @ (SUBACK | UNSUBACK) => {
            let (properties, codes) = number(&body[2..]).expect("properties");
            Packet::Answer {
                kind,
                packet_id: id_at(0),
                reason: codes[properties],
            }
        }
        14 => Packet::Disconnect(body.first().copied().unwrap_or(0)),
        kind => Packet::Answer {
            kind,
            packet_id: id_at(0),
            reason: body.get(2).copied().unwrap_or(0),
        },
    };
    Some((packet, whole))
}
