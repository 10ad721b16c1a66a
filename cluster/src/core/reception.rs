// SPDX-License-Identifier: Apache-2.0
//! Whether this node accepts clients, and to which peers it redirects them otherwise.
//!
//! When a node begins to redirect, and then every second, it asks its peers whether they accept clients. Gossip's metadata
//! would lag, and name peers that have just begun to redirect too. No requests are sent while all nodes accept clients.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use corqtt_port::departure::{Departure, Directions};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::event::CoreEvent;
use super::handle::Proposer;
use super::requests::{DRAIN, REFERENCE};
use super::shared::{Reception, Shared};
use crate::entry::NodeId;
use crate::raft::AskError;

/// No clients are redirected to a peer that takes longer to answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// How long a peer may take to carry out a drain order. The peer has to ask its own peers first.
const ORDER_MAX: Duration = ANSWER_MAX.saturating_mul(2);
const ASK_PERIOD: Duration = Duration::from_secs(1);

impl Proposer {
    /// Notes that this node is listening, so that peers may redirect their clients to the server `reference`.
    pub fn welcome(&self, reference: String) {
        let reception = &self.shared.reception;
        reception.send_modify(|reception| reception.reference = Some(reference));
    }

    /// Has this node stop accepting clients and redirect them. Blocks until [`CoreEvent::Directions`] is sent, for `limit`
    /// at most, so it must not be called on the cluster thread.
    pub fn depart(&self, departure: Departure, limit: Duration) {
        let shared = self.shared.clone();
        let (done, waiting) = mpsc::channel();
        self.spawn(async move {
            let reception = &shared.reception;
            reception.send_modify(|reception| reception.departure = Some(departure));
            shared.direct(ANSWER_MAX.min(limit / 2)).await;
            let _ = done.send(());
        });
        // after a timeout the shards may not know that they are to redirect, and then tell clients that the broker shuts
        // down
        let _ = waiting.recv_timeout(limit);
    }

    /// Whether this node is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.is_stopping()
    }

    /// Whether an operator has drained this node.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.shared.reception.borrow().departure == Some(Departure::Drained)
    }

    /// Drains or undrains `node`, which may be this node or a peer. Returns false if `node` is shutting down.
    ///
    /// # Errors
    /// There is no link to `node`, or no usable answer arrives in time. The node may have received the order anyway.
    pub async fn set_drained(&self, node: NodeId, is_drained: bool) -> Result<bool, AskError> {
        let shared = self.shared.clone();
        if node != shared.me {
            return shared.peers.ask(node, DRAIN, &is_drained, ORDER_MAX).await;
        }
        let order = async move { shared.set_drained(is_drained).await };
        Ok(self.runtime.spawn(order).await.unwrap_or(false))
    }
}

impl Shared {
    /// Carries out [`Proposer::set_drained`] for this node, on the cluster thread.
    pub(super) async fn set_drained(&self, is_drained: bool) -> bool {
        if self.is_stopping() {
            return false;
        }
        let departure = is_drained.then_some(Departure::Drained);
        self.reception
            .send_modify(|reception| reception.departure = departure);
        if is_drained {
            log::info!("this node is drained: it sends its clients away and takes no new ones");
            self.direct(ANSWER_MAX).await;
        } else {
            log::info!("this node is undrained: it takes clients");
            self.emit(CoreEvent::Directions(Directions::default()));
        }
        true
    }

    /// This node's `server-reference`; `None` while it accepts no clients.
    pub(super) fn reference(&self) -> Option<String> {
        let reception = self.reception.borrow();
        let reference = reception.reference.clone();
        reference.filter(|_| reception.departure.is_none())
    }

    /// Refreshes the redirect targets every second while this node redirects clients.
    pub(super) async fn keep_directing(self: Arc<Self>) {
        let mut reception = self.reception.subscribe();
        let departs = |reception: &Reception| reception.departure.is_some();
        while reception.wait_for(departs).await.is_ok() {
            sleep(ASK_PERIOD).await;
            self.direct(ANSWER_MAX).await;
        }
    }

    /// Tells the broker to redirect its clients to the peers that answer within `limit` that they accept clients.
    async fn direct(&self, limit: Duration) {
        let ask = |peer| {
            self.peers
                .ask::<Option<String>>(peer, REFERENCE, &(), limit)
        };
        let answers = join_all(self.others().into_iter().map(ask)).await;
        // read only now, because the node may have been undrained during the wait
        let departure = self.reception.borrow().departure;
        let references = answers.into_iter().flatten().flatten().map(Arc::from);
        let references = references.filter(|_| departure.is_some()).collect();
        self.emit(CoreEvent::Directions(Directions {
            departure,
            references,
        }));
    }
}
