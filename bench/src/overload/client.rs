// SPDX-License-Identifier: Apache-2.0

//! A client with a blocking socket, for scenarios in which each client has a thread. It reads packets of any size.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::wire::{self, ConnectOptions, Packet, Protocol, Stamp, Template, kind};

/// The read and write timeout.
const PATIENCE: Duration = Duration::from_secs(60);

pub(super) struct Client {
    stream: TcpStream,
    protocol: Protocol,
    /// Bytes that were read; those before `start` are handled.
    input: Vec<u8>,
    start: usize,
}

impl Client {
    /// Connects and waits for CONNACK; an error when the broker refuses.
    pub(super) fn open(
        addr: SocketAddr,
        protocol: Protocol,
        client_id: String,
        clean: bool,
    ) -> Result<Self> {
        let stream =
            TcpStream::connect(addr).with_context(|| format!("cannot connect to {addr}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        let mut client = Self {
            stream,
            protocol,
            input: Vec::new(),
            start: 0,
        };
        let options = ConnectOptions {
            protocol,
            client_id,
            clean,
            keep_alive_secs: 600,
        };
        client.send(|out| wire::connect(out, &options, None))?;
        let code = wire::connack(client.expect(kind::CONNACK)?.1, protocol)?.code;
        ensure!(code == 0, "the broker refused CONNECT with {code:#04x}");
        Ok(client)
    }

    /// Subscribes with QoS 1.
    pub(super) fn subscribe(&mut self, filter: String) -> Result<()> {
        let protocol = self.protocol;
        self.send(|out| wire::subscribe(out, protocol, 1, &[filter], 1))?;
        let granted = wire::suback(self.expect(kind::SUBACK)?.1, protocol)?;
        ensure!(granted == [1], "the broker granted {granted:?} for QoS 1");
        Ok(())
    }

    /// Sends a message of a template with QoS 1, stamped with the present time.
    pub(super) fn publish(&mut self, template: &Template, sequence: u64) -> Result<()> {
        let packet_id = (sequence % u64::from(u16::MAX)) as u16 + 1;
        self.send(|out| template.put(out, packet_id, sequence, clock::now_ns()))
    }

    /// Waits for the next PUBACK; an error when it refuses its message.
    pub(super) fn await_puback(&mut self) -> Result<()> {
        let (first, body) = self.expect(kind::PUBACK)?;
        let (_, code) = wire::acked(first, body)?;
        ensure!(code < 0x80, "the broker refused a message with {code:#04x}");
        Ok(())
    }

    /// Waits for the next message, and acknowledges it.
    pub(super) fn receive(&mut self) -> Result<Stamp> {
        let protocol = self.protocol;
        let (first, body) = self.expect(kind::PUBLISH)?;
        let delivery = wire::delivery(first, body, protocol)?;
        let stamp = Stamp::read(delivery.payload).context("a message came without a stamp")?;
        let packet_id = delivery.packet_id;
        self.send(|out| wire::ack(out, kind::PUBACK, packet_id))?;
        Ok(stamp)
    }

    /// Sends DISCONNECT and lets the broker close first, so that the local port does not linger in TIME_WAIT.
    pub(super) fn close(mut self) -> Result<()> {
        self.stream.write_all(&wire::DISCONNECT)?;
        std::io::copy(&mut self.stream, &mut std::io::sink())?;
        Ok(())
    }

    fn send(&mut self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<()> {
        let mut out = Vec::new();
        encode(&mut out);
        let written = self.stream.write_all(&out);
        written.context("the broker closed a connection, or stopped reading it")
    }

    /// The first byte and the body of the next packet; an error unless its type is `expected`.
    fn expect(&mut self, expected: u8) -> Result<(u8, &[u8])> {
        let Packet { first, body, end } = loop {
            match wire::split(&self.input[self.start..])? {
                Some(packet) => break packet,
                None => self.read()?,
            }
        };
        ensure!(
            first >> 4 == expected,
            "expected packet type {expected}, got first byte {first:#04x}"
        );
        let packet = &self.input[self.start..];
        self.start += end;
        Ok((first, &packet[body..end]))
    }

    fn read(&mut self) -> Result<()> {
        self.input.drain(..std::mem::take(&mut self.start));
        let mut chunk = [0; 64 * 1024];
        let count = self.stream.read(&mut chunk);
        let count = count.context("the broker closed a connection, or sent nothing on it")?;
        ensure!(count > 0, "the broker closed a connection");
        self.input.extend_from_slice(&chunk[..count]);
        Ok(())
    }
}
