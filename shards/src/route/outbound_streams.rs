// SPDX-License-Identifier: Apache-2.0
//! The shard's streams to every shard, to the cluster's routes and to every peer.
//!
//! They are numbered in that order. A shard's stream to itself carries messages such as wills, whose delivery takes several
//! turns and needs an intent record.

use std::ops::{Index, IndexMut};

use corqtt_port::mailbox::Sender;
use corqtt_topics::{Interest, ShardId};
use smallvec::SmallVec;

use crate::config::Config;
use crate::route::stream::Stream;
use crate::shard::message::ToShard;

#[derive(Debug)]
pub(crate) struct OutboundStreams {
    me: ShardId,
    streams: Vec<Stream>,
    /// How many of the first streams lead to shards of this node.
    local: usize,
    /// How many of the first streams carry this shard's interest.
    interested: usize,
}

impl OutboundStreams {
    pub(crate) fn new(me: ShardId, mailboxes: Vec<Sender<ToShard>>, config: &Config) -> Self {
        let count = mailboxes.len();
        let streams = (0..)
            .map(ShardId)
            .zip(mailboxes)
            .map(|(to, mailbox)| Stream::new(mailbox, count, config.is_node(to)));
        Self {
            me,
            streams: streams.collect(),
            local: usize::from(config.shards),
            interested: config.interested(),
        }
    }

    /// Whether any stream leads away from this shard.
    #[inline]
    pub(crate) const fn has_others(&self) -> bool {
        self.streams.len() > 1
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ShardId, &Stream)> {
        (0..).map(ShardId).zip(&self.streams)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (ShardId, &mut Stream)> {
        (0..).map(ShardId).zip(&mut self.streams)
    }

    /// Whether a stream to a local shard is full, which stops all reading. A full stream to a peer holds only the publishers
    /// that use it.
    #[inline]
    pub(crate) fn is_local_stream_full(&self) -> bool {
        self.streams.iter().take(self.local).any(Stream::is_full)
    }

    /// Sends all batches. Those with retained messages go first, so that a client that has seen a message and then
    /// subscribes does not get an older one.
    pub(crate) fn flush(&mut self) {
        for stream in self
            .streams
            .iter_mut()
            .filter(|stream| stream.has_retained())
        {
            stream.flush();
        }
        for stream in &mut self.streams {
            stream.flush();
        }
    }

    /// Tells the other shards and the cluster's routes of a change in this shard's interest.
    pub(crate) fn push_interest(&mut self, change: &Interest) {
        let (me, interested) = (self.me, self.interested);
        for (_, stream) in self.iter_mut().take(interested).filter(|(to, _)| *to != me) {
            stream.push_interest(me, change.clone());
        }
    }

    /// (stream, item) for each stream that has not acknowledged its last change of interest.
    pub(crate) fn unconfirmed_interest(&self) -> SmallVec<[(u8, u64); 2]> {
        self.iter()
            .filter_map(|(to, stream)| Some((to.0, stream.unconfirmed_interest()?)))
            .collect()
    }

    /// (stream, item) for each stream that has not confirmed its last will.
    pub(crate) fn unconfirmed_wills(&self) -> SmallVec<[(u8, u64); 4]> {
        let behind = self
            .iter()
            .filter(|(_, stream)| !stream.has_released(stream.last_will()));
        behind
            .map(|(to, stream)| (to.0, stream.last_will()))
            .collect()
    }

    pub(crate) fn assert_invariants(&self) {
        self.streams.iter().for_each(Stream::assert_invariants);
    }
}

impl Index<ShardId> for OutboundStreams {
    type Output = Stream;

    #[inline]
    fn index(&self, to: ShardId) -> &Stream {
        &self.streams[usize::from(to.0)]
    }
}

impl IndexMut<ShardId> for OutboundStreams {
    #[inline]
    fn index_mut(&mut self, to: ShardId) -> &mut Stream {
        &mut self.streams[usize::from(to.0)]
    }
}
