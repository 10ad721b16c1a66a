// SPDX-License-Identifier: Apache-2.0
//! The readers of the sinks that run on this node, and what they ask of their shard.

use std::sync::Arc;

use bytes::Bytes;
use corqtt_codec::PacketId;
use futures_channel::mpsc::UnboundedSender;

use crate::caller::{Outcome, ReplyTo, reply};
use crate::slot::ConnectionSlot;

/// From a sink's reader to the shard of its session.
#[derive(Debug)]
pub enum SinkRequest {
    /// Claims the session, and creates it if there is none. The reader begins paused.
    Open(SinkPorts),
    /// While a reader is paused, new messages stay in the queue, where its limits and a purge apply.
    Pause(bool),
    /// Removes the copies with these packet ids, which have so many bytes.
    Finish(Vec<PacketId>, usize),
    /// Gives up the claim. The next reader gets the unfinished copies again.
    Close,
}

/// The ways to a reader.
#[derive(Debug)]
pub struct SinkPorts {
    /// Answered once the session is stored, and all nodes send it their copies.
    pub opened: ReplyTo<Outcome>,
    pub pages: UnboundedSender<Bytes>,
    /// Why the reader has lost the session, or cannot have it.
    pub ended: ReplyTo<String>,
}

#[derive(Debug)]
pub(crate) struct SinkReader {
    client_id: Arc<str>,
    /// Has no socket.
    connection: ConnectionSlot,
    pub(crate) opened: Option<ReplyTo<Outcome>>,
    pages: UnboundedSender<Bytes>,
    ended: ReplyTo<String>,
    pub(crate) is_paused: bool,
    /// Of the copies that the reader has got and has not finished.
    read_bytes: usize,
    /// It gets no further page while it has so much.
    read_bytes_max: usize,
}

impl SinkReader {
    pub(crate) fn send(&mut self, page: &[u8]) {
        self.read_bytes += page.len();
        // a reader that has ended closes its connection too
        let _ = self.pages.unbounded_send(Bytes::copy_from_slice(page));
    }

    pub(crate) const fn finish(&mut self, bytes: usize) {
        self.read_bytes -= bytes;
    }

    /// The most copies that the session may have in flight.
    pub(crate) const fn window(&self) -> u16 {
        match self.is_paused || self.read_bytes >= self.read_bytes_max {
            true => 0,
            false => u16::MAX,
        }
    }
}

/// Of one shard. A broker has few sinks.
#[derive(Debug, Default)]
pub(crate) struct SinkReaders {
    readers: Vec<SinkReader>,
}

impl SinkReaders {
    pub(crate) fn add(
        &mut self,
        client_id: Arc<str>,
        connection: ConnectionSlot,
        to: SinkPorts,
        read_bytes_max: usize,
    ) {
        self.readers.push(SinkReader {
            client_id,
            connection,
            opened: Some(to.opened),
            pages: to.pages,
            ended: to.ended,
            is_paused: true,
            read_bytes: 0,
            read_bytes_max,
        });
    }

    pub(crate) fn connection_of(&self, client_id: &str) -> Option<ConnectionSlot> {
        let mut readers = self.readers.iter();
        let own = readers.find(|reader| *reader.client_id == *client_id)?;
        Some(own.connection)
    }

    pub(crate) fn get_mut(&mut self, connection: ConnectionSlot) -> Option<&mut SinkReader> {
        let mut readers = self.readers.iter_mut();
        readers.find(|reader| reader.connection == connection)
    }

    pub(crate) fn end(&mut self, connection: ConnectionSlot, why: &str) {
        let is_its = |reader: &mut SinkReader| reader.connection == connection;
        for reader in self.readers.extract_if(.., is_its) {
            reply(reader.ended, why.to_owned());
        }
    }

    pub(crate) fn assert_invariants(&self) {
        for reader in &self.readers {
            let first = self.connection_of(&reader.client_id);
            assert_eq!(first, Some(reader.connection), "a sink has one reader");
        }
    }
}
