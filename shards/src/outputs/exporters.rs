// SPDX-License-Identifier: Apache-2.0
//! What a shard knows of those who want its events, and of the ledger of connections. No method blocks.

use std::fmt::Debug;
use std::sync::Arc;

use corqtt_port::bridge::Event;

use super::output::Output;

/// Sent before the shard starts, and at a reload.
#[derive(Clone, Debug, Default)]
pub struct Exporters {
    /// At most 64.
    pub outlets: Arc<[Box<dyn Outlet>]>,
    /// Set if connects and disconnects get a `sequence`.
    pub ledger: Option<Arc<dyn Ledger>>,
}

/// Selects the events of one output.
pub trait Outlet: Debug + Send + Sync {
    fn output(&self) -> &Arc<Output>;

    /// Whether it takes a publish to this qualified topic.
    fn takes_topic(&self, topic: &str) -> bool;

    /// Whether it takes an event that is no publish.
    fn takes(&self, event: &Event<'_>) -> bool;

    /// Whether this filter, as its client wrote it, belongs into its entry for a whole SUBSCRIBE or UNSUBSCRIBE.
    fn takes_filter(&self, _filter: &str) -> bool {
        false
    }

    /// Whether it takes numbered connects, so that a client's later events wait with those for the ledger.
    fn is_sequenced(&self) -> bool;

    /// Whether it takes numbered disconnects, so that the ledger keeps a connection until it has that safe.
    fn takes_disconnects(&self) -> bool {
        self.is_sequenced()
    }

    /// Whether PUBACK and PUBREC wait until the store has the event.
    fn delays_acks(&self) -> bool;

    /// The lane of a publish to `topic`, or of any other event.
    fn lane(&self, _topic: Option<&str>) -> &str {
        ""
    }

    /// Whether the receiver fails for such an event, while it takes others.
    fn is_blocked(&self, _client_id: &str, _topic: Option<&str>) -> bool {
        false
    }
}

/// A client id, and the sequence of a connect.
pub type RowId = (Box<str>, u64);

/// A connection that a consumer is about to hear of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LedgerRow {
    /// The ledger may raise it.
    pub sequence: u64,
    /// The connection's number in a cluster; 0 on a single node.
    pub number: u64,
    pub username: Box<str>,
    pub remote: Box<str>,
}

/// What one turn has for the ledger.
#[derive(Debug, Default)]
pub struct LedgerChanges {
    /// By client id. Each is answered by [`SpoolRequest::Recorded`](crate::SpoolRequest::Recorded).
    pub begun: Vec<(Box<str>, LedgerRow)>,
    /// The connections whose disconnects are in the spools now, each with whether it was an orphan.
    pub ended: Vec<(RowId, bool)>,
    /// How much the size of the events that wait for the ledger has changed, as a wrapping sum.
    pub held_bytes: u64,
    /// The events that had no room to wait.
    pub dropped: u64,
}

/// The events thread.
pub trait Ledger: Debug + Send + Sync {
    /// An even number above all earlier ones of this node.
    fn next_sequence(&self) -> u64;

    fn push(&self, changes: LedgerChanges);
}
