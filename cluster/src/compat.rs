// SPDX-License-Identifier: Apache-2.0
//! Deprecated aliases for the names of release 0.2.0. Nothing else in the workspace uses them.

use std::sync::Arc;

use compact_str::CompactString;
use corqtt_port::claims::ToCluster;
use corqtt_port::routes::CumulativeAck;
use corqtt_topics::ShardId;

use crate::core::{CoreMetrics, Proposer};
use crate::entry::{Delta, Incarnation, NodeId, Will, WillId};
use crate::exchange::{Exchange, Merge, SourceAck};
use crate::gossip::{Gossip, NodeMetadata};
use crate::lease::Lease;
use crate::level::ProtocolLevel;
use crate::machine::{ClientRow, Machine, TableMetrics};
use crate::member::Member;
use crate::own::{ConnectDecision, ConnectRequest, OwnClients, OwnWills};
use crate::raft::{RaftMetrics, RaftNode};

#[deprecated(note = "renamed to `StreamMetrics`")]
pub use crate::carrier::StreamMetrics as StreamNumbers;
#[deprecated(note = "renamed to `CoreMetrics`")]
pub use crate::core::CoreMetrics as CoreNumbers;
#[deprecated(note = "renamed to `GossipMetrics`")]
pub use crate::core::GossipMetrics as GossipNumbers;
#[deprecated(note = "renamed to `PeerMetrics`")]
pub use crate::core::PeerMetrics as PeerNumbers;
#[deprecated(note = "renamed to `StopMode`")]
pub use crate::core::StopMode as Farewell;
#[deprecated(note = "renamed to `Incarnation`")]
pub use crate::entry::Incarnation as Boot;
#[deprecated(note = "renamed to `ExchangeCarrier`")]
pub use crate::exchange::ExchangeCarrier as Carried;
#[deprecated(note = "renamed to `SourceAck`")]
pub use crate::exchange::SourceAck as Marked;
#[deprecated(note = "renamed to `NodeMetadata`")]
pub use crate::gossip::NodeMetadata as Card;
#[deprecated(note = "renamed to `MemberRowCounts`")]
pub use crate::machine::MemberRowCounts as Census;
#[deprecated(note = "renamed to `TableMetrics`")]
pub use crate::machine::TableMetrics as TableNumbers;
#[deprecated(note = "renamed to `ConnectDecision`")]
pub use crate::own::ConnectDecision as Way;
#[deprecated(note = "renamed to `ConnectRequest`")]
pub use crate::own::ConnectRequest as Wish;
#[deprecated(note = "renamed to `RaftMetrics`")]
pub use crate::raft::RaftMetrics as RaftNumbers;
#[deprecated(note = "renamed to `RaftStatus`")]
pub use crate::raft::RaftStatus as Standing;
#[deprecated(note = "renamed to `LinkMetrics`")]
pub use corqtt_quic::LinkMetrics as LinkNumbers;

/// The largest number of members below [`ProtocolLevel::LARGE_CLUSTERS`]. [`ProtocolLevel::members_max`] replaces it.
pub const MEMBERS_MAX: usize = ProtocolLevel::INITIAL.members_max();

impl Exchange {
    #[deprecated(note = "renamed to `handle_shard_ack`")]
    pub fn marked_by_shard(&self, stream_id: ShardId, ack: &CumulativeAck) -> u64 {
        self.handle_shard_ack(stream_id, ack)
    }
}

impl Gossip {
    #[deprecated(note = "renamed to `change_metadata`")]
    pub async fn change_card(&self, change: impl FnOnce(&mut NodeMetadata)) {
        self.change_metadata(change).await;
    }
}

impl Lease {
    #[deprecated(note = "renamed to `handle_announced`")]
    pub const fn handle_said(&mut self) {
        self.handle_announced();
    }
}

impl Machine {
    #[deprecated(note = "renamed to `client_metrics`")]
    #[must_use]
    pub fn client_numbers(&self) -> TableMetrics {
        self.client_metrics()
    }

    #[deprecated(note = "renamed to `route_metrics`")]
    #[must_use]
    pub fn route_numbers(&self) -> TableMetrics {
        self.route_metrics()
    }

    #[deprecated(note = "renamed to `will_metrics`")]
    #[must_use]
    pub fn will_numbers(&self) -> TableMetrics {
        self.will_metrics()
    }
}

impl Member {
    #[deprecated(note = "renamed to `handle_ack`")]
    pub fn handle_mark(&self, stream_id: ShardId, ack: &CumulativeAck) {
        self.handle_ack(stream_id, ack);
    }

    #[deprecated(note = "renamed to `handle_request`")]
    pub fn handle_said(self: &Arc<Self>, message: ToCluster) {
        self.handle_request(message);
    }
}

impl<S: Copy + PartialEq> Merge<S> {
    #[deprecated(note = "renamed to `durable`")]
    #[must_use]
    pub const fn kept(&self) -> u64 {
        self.durable()
    }

    #[deprecated(note = "renamed to `handle_ack`")]
    pub fn handle_mark(&mut self, done: u64, durable: u64, refused: &[u64]) -> Vec<SourceAck<S>> {
        self.handle_ack(done, durable, refused)
    }
}

impl OwnClients {
    #[deprecated(note = "renamed to `incarnation`")]
    #[must_use]
    pub const fn boot(&self) -> Option<Incarnation> {
        self.incarnation()
    }

    #[deprecated(note = "renamed to `admit`")]
    pub fn wish(
        &mut self,
        me: NodeId,
        request: ConnectRequest,
        row: Option<&ClientRow>,
        applied: u64,
        now_ms: u64,
    ) -> ConnectDecision {
        self.admit(me, request, row, applied, now_ms)
    }
}

impl OwnWills {
    #[deprecated(note = "renamed to `announce`")]
    pub fn say(
        &mut self,
        client_id: CompactString,
        will: Option<Will>,
        push: impl FnOnce(Delta) -> u64,
    ) {
        self.announce(client_id, will, push);
    }

    #[deprecated(note = "renamed to `handle_durable`")]
    pub fn handle_kept(&mut self, index: u64) {
        self.handle_durable(index);
    }

    #[deprecated(note = "renamed to `handle_due`")]
    pub fn is_due(&mut self, id: WillId, client_id: CompactString) -> Option<u64> {
        self.handle_due(id, client_id)
    }

    #[deprecated(note = "renamed to `handle_void`")]
    pub fn is_void(&mut self, id: WillId) {
        self.handle_void(id);
    }

    #[deprecated(note = "renamed to `handle_sent`")]
    pub fn is_sent(&mut self, number: u64) -> Option<Delta> {
        self.handle_sent(number)
    }
}

impl Proposer {
    #[deprecated(note = "renamed to `metrics`")]
    #[must_use]
    pub fn numbers(&self) -> CoreMetrics {
        self.metrics()
    }

    #[deprecated(note = "renamed to `not_ready_reason`")]
    #[must_use]
    pub fn obstacle(&self) -> Option<&'static str> {
        self.not_ready_reason()
    }
}

impl RaftNode {
    #[deprecated(note = "renamed to `metrics`")]
    #[must_use]
    pub fn numbers(&self) -> RaftMetrics {
        self.metrics()
    }
}
