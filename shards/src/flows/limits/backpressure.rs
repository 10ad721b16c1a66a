// SPDX-License-Identifier: Apache-2.0
//! Slows down the publishers that fill the path to a peer or to the store.
//!
//! ```text
//!  PUBLISH, QoS 1 or 2 ─► room on its paths? ─ yes ─► routed
//!                               └─ no ─► held with its connection ─► the path drains ─► routed
//! ```
//!
//! * A held message is neither delivered nor acknowledged: if its connection ends, its client still has it.
//! * Only clients are held, never the streams of other shards or nodes. So no path waits for another one.
//! * A peer that is down or stalls, and a store without room, hold nobody: the outbox and the refusals apply instead.
//! * A lagging peer's outbox is on the path to the store. It holds publishers before it is full, and refuses none.

use bytes::Bytes;
use corqtt_codec::{Publish, QoS, ReasonCode, TopicName};
use corqtt_port::ConnectionKey;
use corqtt_port::auth::Verdict;
use corqtt_session::QueueFull;
use corqtt_topics::ShardId;
use corqtt_transport::LARGE_PACKET_BYTES_MIN;

use crate::cluster::outbox::LAGGING_PART;
use crate::limited::Limited;
use crate::limits::paths::{Destination, Load, MESSAGE_BYTES, Needs};
use crate::mqtt::pending::{Held, Pending};
use crate::net::connection::Stage;
use crate::net::connections::Connections;
use crate::persist::backlog::BROADCAST_SUBSCRIBERS_MIN;
use crate::persist::persistence::RETAINED_COPIES;
use crate::route::stream::Volume;
use crate::shard::Shard;
use crate::slot::ConnectionSlot;

/// What a shard queues for a peer before it holds publishers (bytes), unless the outbox limit is lower. This is enough for
/// the outbox to have as much in flight as it may. Even with the reserve for light publishers and a 16 MiB message on top,
/// the stream is not full, so QoS 0 is not dropped.
const PEER_BYTES_MAX: u64 = 12 << 20;
/// A small `memory-max` lowers that to 1/`PEER_MEMORY_PART` of it, and to `PEER_BYTES_MIN` at the least.
const PEER_MEMORY_PART: u64 = 32;
const PEER_BYTES_MIN: u64 = 2 << 20;
/// Operations that all shards together collect for a commit before they hold publishers: a few tenths of a second of
/// writing.
const STORE_OPERATIONS_MAX: u64 = 1 << 16;
/// Copies of broadcasts (messages with many subscribers) that all shards together leave unwritten before they hold
/// publishers. Several copies for one session are written at the cost of one.
const BROADCAST_COPIES_MAX: u64 = 1 << 19;
/// `STORE_OPERATIONS_MAX` and `BROADCAST_COPIES_MAX` are divided by the number of shards, but by no more than this. More
/// shards thus get more in all.
const SHARING_SHARDS_MAX: u8 = 8;

/// How often a shard with held publishers looks at the other shards' batches (ms).
const UNWRITTEN_POLL_MS: u64 = 4;

/// Whether that connection is still there, with a held PUBLISH.
pub(crate) fn is_held(connections: &Connections, key: ConnectionKey) -> bool {
    connections.find(key).is_some_and(|slot| {
        let connection = &connections[slot];
        connection.stage == Stage::Live && !connection.closing && connection.is_held()
    })
}

impl Shard {
    /// Holds a QoS 1 or 2 PUBLISH, or one that is retained or delayed or that a sink, a webhook or Kafka stores, if a path that
    /// it takes has no room. Returns whether it did.
    /// `bytes` is the packet, and `whole` the buffer of a large one.
    #[inline]
    pub(crate) fn holds_publish(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        (bytes, whole): (&[u8], Option<&Bytes>),
    ) -> bool {
        (self.limits.paths().is_active() || bytes.len() >= LARGE_PACKET_BYTES_MIN)
            && self.offer_publish(slot, publish, topic, bytes, whole)
    }

    #[cold]
    fn offer_publish(
        &mut self,
        slot: ConnectionSlot,
        publish: &Publish<'_>,
        topic: TopicName<'_>,
        bytes: &[u8],
        whole: Option<&Bytes>,
    ) -> bool {
        let captures = self.observers.captures();
        let copies = captures.map(|sinks| sinks.topics_for(topic));
        let copies = copies.unwrap_or_default();
        let is_spooled = self.observers.feed().is_some_and(|feed| {
            let mut outlets = feed.chunks().outlets(feed.audience_of(topic.as_str()));
            outlets.any(|outlet| outlet.output().is_stored())
        });
        let is_delayed = self.delay_of(slot, publish).is_some();
        let is_stored =
            is_spooled || is_delayed || publish.retain && publish.qos == QoS::AtMostOnce;
        if publish.qos == QoS::AtMostOnce && copies.is_empty() && !is_stored {
            return false;
        }
        let key = self.connections.key(slot);
        if self.limits.paths_mut().take_released(key) {
            return false;
        }
        if bytes.len() >= LARGE_PACKET_BYTES_MIN {
            // a few large packets can fill a path within one turn
            self.observe_paths();
        }
        if !self.limits.paths().is_active() {
            return false;
        }
        // the packet may have an alias in place of its topic
        let size = bytes.len().max(topic.as_str().len());
        let mut needs = Needs::new();
        if publish.qos > QoS::AtMostOnce && !is_delayed {
            needs = self.needs(topic, size, publish.retain);
        } else if publish.retain && !is_delayed {
            let peers = self.cluster.replica().linked_streams().into_iter();
            needs.extend(peers.map(|peer| (Destination::Peer(peer), size as u64 + MESSAGE_BYTES)));
        }
        if is_stored {
            needs.push((Destination::Store, size as u64 + MESSAGE_BYTES));
        }
        for copy in copies {
            needs.extend(self.needs(TopicName::trusted(&copy), size, false));
        }
        let session = self.connections[slot].session;
        let publisher = self.sessions[session].publisher;
        let limit = match self.limits.paths_mut().offer(key, publisher, needs) {
            Ok(()) => return false,
            Err(Destination::Peer(_)) => Limited::PeerBehind,
            Err(Destination::Store | Destination::Broadcasts) => Limited::StoreBehind,
        };
        self.limited_client(limit, slot);
        self.hold_publish(slot, topic, (bytes, whole));
        true
    }

    /// Keeps a PUBLISH with its connection until [`Self::resume_publish`].
    pub(crate) fn hold_publish(
        &mut self,
        slot: ConnectionSlot,
        topic: TopicName<'_>,
        (bytes, whole): (&[u8], Option<&Bytes>),
    ) {
        self.connections[slot].wait_for(Pending::Held(Held {
            packet: self.limits.memory().keep(bytes, whole),
            topic: topic.as_str().into(),
            searched: 0,
        }));
        // so that acknowledgements and pings behind the PUBLISH are read
        self.connections.make_ready(slot);
    }

    /// What a message of that size would add to the paths that it may take.
    fn needs(&mut self, topic: TopicName<'_>, bytes: usize, is_retained: bool) -> Needs {
        let found = self.router.destinations(topic);
        let linked = self.cluster.replica().linked_streams();
        let weight = bytes as u64 + MESSAGE_BYTES;
        // every linked peer gets a copy of a retained message
        let peers = if is_retained {
            linked
        } else {
            linked & found.streams
        };
        let peers = peers
            .iter()
            .map(|stream| (Destination::Peer(stream), weight));
        let mut needs: Needs = peers.collect();
        // the store gets a retained message, and one for a persistent session here or on a peer that lags or is not
        // linked (its outbox)
        if is_retained || !(found.persistent - (linked - self.outboxes.lagging())).is_empty() {
            let weight = weight + found.subscriptions.saturating_sub(1) as u64 * MESSAGE_BYTES;
            needs.push((Destination::Store, weight));
            if found.subscriptions >= BROADCAST_SUBSCRIBERS_MIN {
                needs.push((Destination::Broadcasts, weight));
            }
        }
        needs
    }

    /// Updates the load of the path to each peer and to the store.
    #[inline]
    pub(crate) fn observe_paths(&mut self) {
        if self.config.nodes > 0 {
            self.observe_peers();
        }
        if self.persistence.has_store() {
            self.observe_store();
        }
    }

    fn observe_peers(&mut self) {
        let linked = self.cluster.replica().linked_streams();
        // a stream whose peer has gone may still have waiting connections
        let streams = if self.limits.paths().is_active() {
            self.config.peer_streams().collect()
        } else {
            linked
        };
        for stream in streams {
            let load = if !linked.contains(stream) || !self.takes_publishes() {
                Load::UNLIMITED
            } else {
                self.peer_load(stream)
            };
            self.limits
                .paths_mut()
                .observe(Destination::Peer(stream), load);
        }
    }

    /// Whether a linked peer is so far behind that its publishers are held.
    pub(crate) fn has_full_path_to_peer(&self) -> bool {
        let linked = self.cluster.replica().linked_streams().into_iter();
        let mut loads = linked.map(|stream| self.peer_load(stream));
        loads.any(|load| load.queued >= load.limit)
    }

    fn peer_load(&self, stream: ShardId) -> Load {
        let weigh = |volume: Volume| volume.bytes + volume.items * MESSAGE_BYTES;
        let peer = self.cluster.replica().nodes().behind(stream);
        let unsent = peer.map_or(0, |peer| self.outboxes.unsent_bytes(peer));
        let limits = &self.config.mqtt.limits;
        let lagging = peer.filter(|_| self.outboxes.lagging().contains(stream));
        let absorbed = lagging.map_or(0, |peer| {
            self.outboxes
                .absorbed_bytes(peer, limits, &self.persistence)
        });
        let stream = &self.outbound[stream];
        let bytes_max = match limits.memory_bytes_max {
            0 => PEER_BYTES_MAX,
            bytes => (bytes / PEER_MEMORY_PART).clamp(PEER_BYTES_MIN, PEER_BYTES_MAX),
        };
        Load {
            queued: (weigh(stream.outstanding()) + unsent).saturating_sub(absorbed),
            limit: bytes_max.min(limits.outbox_bytes() / lagging.map_or(1, |_| LAGGING_PART)),
            drained: weigh(stream.delivered()),
        }
    }

    fn observe_store(&mut self) {
        let holds_nobody = self.persistence.is_full() || !self.takes_publishes();
        let shards = u64::from(self.config.shards.min(SHARING_SHARDS_MAX));
        let load = |queued: usize, limit: u64, drained: u64| {
            if holds_nobody {
                return Load::UNLIMITED;
            }
            Load {
                queued: queued as u64 * MESSAGE_BYTES,
                limit: limit / shards * MESSAGE_BYTES,
                drained: drained * MESSAGE_BYTES,
            }
        };
        // a batch leaves all at once, so it is never above its limit for longer than one commit
        let mut batch = load(
            self.persistence.batch().operation_count(),
            STORE_OPERATIONS_MAX,
            0,
        );
        // nothing else bounds the memory of paged-out and retained messages, which other shards' publishers add to a batch too
        self.persistence.pager_mut().report_unwritten();
        let (unwritten, unwritten_max) = self.persistence.pager().unwritten();
        // a shard that is behind would put all that waits for it into one batch
        let unwritten = unwritten + RETAINED_COPIES as u64 * self.outbound.retaining_bytes();
        if unwritten > 0 && !holds_nobody {
            batch.queued = batch.queued.max(unwritten * batch.limit / unwritten_max);
        }
        if self.limits.queue_scan().is_active()
            && !holds_nobody
            && self.awaits_trimming(unwritten_max)
        {
            batch.queued = batch.queued.max(batch.limit);
        }
        self.limits.paths_mut().observe(Destination::Store, batch);
        let backlog = self.persistence.backlog();
        let broadcasts = load(backlog.copies(), BROADCAST_COPIES_MAX, backlog.written());
        self.limits
            .paths_mut()
            .observe(Destination::Broadcasts, broadcasts);
    }

    /// Whether publishers wait until `drop-oldest` has taken the queues to less than `bytes_max` above `queued-bytes`. The
    /// shard's passes over its sessions wake it meanwhile.
    #[cold]
    fn awaits_trimming(&mut self, bytes_max: u64) -> bool {
        let pager = self.persistence.pager();
        let excess = pager.usage().map_or(0, |usage| {
            usage
                .queued_bytes()
                .saturating_sub(usage.limit(pager.limits()))
        });
        self.limits.session().queue_full == QueueFull::DropOldest
            && self
                .limits
                .trim_lag_mut()
                .poll_backpressure(excess, bytes_max, self.now.mono_ms)
    }

    /// When held publishers may go on because another shard's batch has left, which wakes nobody (monotonic ms).
    pub(crate) fn store_path_deadline_ms(&self) -> Option<u64> {
        let is_held = self.limits.paths().is_active() && self.persistence.pager().unwritten().0 > 0;
        is_held.then_some(self.now.mono_ms + UNWRITTEN_POLL_MS)
    }

    /// Whether [`Self::release_publishers`] has something to do.
    pub(crate) fn has_due_publishers(&self) -> bool {
        self.limits.paths().is_active() && self.limits.paths().has_due() && self.may_release()
    }

    /// Whether held messages may be routed. A node that is cut off from its cluster routes none, unless `minority-publish`
    /// allows it.
    pub(crate) fn may_release(&self) -> bool {
        self.fence.is_current() || self.config.mqtt.limits.publishes_without_lease
    }

    /// Releases held messages as far as their paths have room. Each released connection then gets one read.
    pub(crate) fn release_publishers(&mut self) {
        let connections = &self.connections;
        self.limits
            .paths_mut()
            .age(self.now.mono_ms, |key| is_held(connections, key));
        while !self.stops_serving()
            && self.may_release()
            && let Some(key) = self
                .limits
                .paths_mut()
                .poll_released(|key| is_held(&self.connections, key))
        {
            self.resume_publish(ConnectionSlot::of(key));
            // the other clients get the rest of the turn
            if self.budget.is_late_for_shards() {
                break;
            }
        }
    }

    pub(crate) fn resume_publish(&mut self, slot: ConnectionSlot) {
        let connection = &mut self.connections[slot];
        let Some(Pending::Held(held)) = connection.pending.take().map(|pending| *pending) else {
            return;
        };
        connection.asking = false;
        // restarts the keep-alive, because the client's packets were not read
        connection.note_activity(self.now.mono_ms);
        if self.takes_publishes_of(slot) {
            self.continue_publish(slot, &held.packet, &held.topic, &Verdict::Allow, false);
        } else {
            let reason = ReasonCode::SERVER_SHUTTING_DOWN.name();
            self.metrics.publish_refused(reason);
        }
        self.serve(slot);
    }
}
