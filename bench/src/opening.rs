// SPDX-License-Identifier: Apache-2.0

//! Opens one connection: TCP connect, the layers' handshakes, CONNECT, and optionally SUBSCRIBE.
//!
//! Nothing blocks, so that many connections can open at once. Call `step` with every event of the socket until it is done.

use anyhow::{Context, Result, ensure};

use crate::link::{Link, Poller};
use crate::transport::Dial;
use crate::wire::{self, ConnectOptions, kind};

/// The size of the read buffer for `step`. The answers are small.
pub(crate) const SCRATCH_BYTES: usize = 64 * 1024;

pub(crate) struct Opening {
    link: Link,
    options: ConnectOptions,
    /// The filter to subscribe to, with QoS 0.
    filter: Option<String>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Connecting,
    /// The TLS or WebSocket handshake is in progress.
    Handshake,
    /// CONNECT is sent.
    AwaitingConnack,
    /// SUBSCRIBE is sent.
    Subscribing,
    Done,
}

impl Opening {
    /// Begins to connect, and registers the socket under `token`.
    pub(crate) fn begin(
        dial: &Dial,
        options: ConnectOptions,
        filter: Option<String>,
        poller: &Poller,
        token: usize,
    ) -> Result<Self> {
        let link = Link::begin(dial, options.protocol)?;
        poller.add(&link, token)?;
        Ok(Self {
            link,
            options,
            filter,
            stage: Stage::Connecting,
        })
    }

    /// Handles an event of the socket. Returns true once the last answer has arrived.
    pub(crate) fn step(
        &mut self,
        readable: bool,
        writable: bool,
        scratch: &mut [u8],
    ) -> Result<bool> {
        if self.stage == Stage::Connecting && (writable || readable) {
            self.link.connected().context("a connection was refused")?;
            self.stage = Stage::Handshake;
        }
        if self.stage != Stage::Connecting && readable {
            self.read(scratch)?;
        }
        if self.stage == Stage::Handshake && self.link.is_open() {
            self.link.queue_connect(&self.options);
            self.stage = Stage::AwaitingConnack;
        }
        // if the socket is full, its next writable event flushes the rest
        if self.link.queued_bytes() > 0 || self.stage == Stage::Handshake {
            self.link.flush()?;
        }
        Ok(self.stage == Stage::Done)
    }

    pub(crate) fn into_link(self) -> Link {
        self.link
    }

    fn read(&mut self, scratch: &mut [u8]) -> Result<()> {
        loop {
            let read = self.link.read(scratch);
            let read = read.context("a connection ended before the broker had answered")?;
            let Some((filled, more)) = read else {
                return Ok(());
            };
            let mut at = 0;
            while let Some(packet) = wire::split(&scratch[at..filled])? {
                let body = &scratch[at + packet.body..at + packet.end];
                at += packet.end;
                self.handle(packet.first, body)?;
            }
            self.link.keep(&scratch[at..filled]);
            if !more {
                return Ok(());
            }
        }
    }

    fn handle(&mut self, first: u8, body: &[u8]) -> Result<()> {
        let protocol = self.options.protocol;
        match (self.stage, first >> 4) {
            (Stage::AwaitingConnack, kind::CONNACK) => {
                let connack = wire::connack(body, protocol)?;
                ensure!(
                    connack.code == 0,
                    "the broker refused CONNECT with code {:#04x}",
                    connack.code
                );
                self.stage = Stage::Done;
                if let Some(filter) = self.filter.take() {
                    wire::subscribe(&mut self.link.out, protocol, 1, &[filter], 0);
                    self.stage = Stage::Subscribing;
                }
            }
            (Stage::Subscribing, kind::SUBACK) => {
                let granted = wire::suback(body, protocol)?;
                ensure!(granted == [0], "the broker granted {granted:?} for QoS 0");
                self.stage = Stage::Done;
            }
            _ => anyhow::bail!("the broker sent a packet with first byte {first:#04x}"),
        }
        Ok(())
    }
}
