// SPDX-License-Identifier: Apache-2.0
//! Whether this node takes clients, and who does in its place.
//!
//! A node that sends clients away asks its peers then, and every second from then on. So it names nobody who has just begun
//! to send its own away, as gossip's cards would for a while, and nothing travels as long as all take clients.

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

/// A peer that takes longer to answer is sent no clients.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// How long a peer may take to carry out an order: it asks its own peers first.
const ORDER_MAX: Duration = ANSWER_MAX.saturating_mul(2);
const ASK_PERIOD: Duration = Duration::from_secs(1);

impl Proposer {
    /// This node listens: others may send their clients to `reference` from now on.
    pub fn welcome(&self, reference: String) {
        let reception = &self.shared.reception;
        reception.send_modify(|reception| reception.reference = Some(reference));
    }

    /// This node takes no clients any more. Blocks until [`CoreEvent::Directions`] was told, for `limit` at most, so it must
    /// not be called on the cluster's thread.
    pub fn depart(&self, departure: Departure, limit: Duration) {
        let shared = self.shared.clone();
        let (done, waiting) = mpsc::channel();
        self.spawn(async move {
            let reception = &shared.reception;
            reception.send_modify(|reception| reception.departure = Some(departure));
            shared.direct(ANSWER_MAX.min(limit / 2)).await;
            let _ = done.send(());
        });
        // without directions clients are told that the broker shuts down
        let _ = waiting.recv_timeout(limit);
    }

    /// This node is shutting down.
    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.is_stopping()
    }

    /// An operator has drained this node.
    #[must_use]
    pub fn is_drained(&self) -> bool {
        self.shared.reception.borrow().departure == Some(Departure::Drained)
    }

    /// A node, this one or a peer, sends its clients away from now on, or takes some again. False: it is shutting down.
    ///
    /// # Errors
    /// When there is no link to it, or it does not answer in time: it may have the order all the same.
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
    /// As [`Proposer::set_drained`], of this node and on the cluster's thread.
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
            self.tell(CoreEvent::Directions(Directions::default()));
        }
        true
    }

    /// Where clients reach this node, if it takes any.
    pub(super) fn reference(&self) -> Option<String> {
        let reception = self.reception.borrow();
        let reference = reception.reference.clone();
        reference.filter(|_| reception.departure.is_none())
    }

    /// Keeps the directions true while other nodes come and go.
    pub(super) async fn keep_directing(self: Arc<Self>) {
        let mut reception = self.reception.subscribe();
        let departs = |reception: &Reception| reception.departure.is_some();
        while reception.wait_for(departs).await.is_ok() {
            sleep(ASK_PERIOD).await;
            self.direct(ANSWER_MAX).await;
        }
    }

    /// Tells the broker where to send its clients: to peers that say within `limit` that they take some.
    async fn direct(&self, limit: Duration) {
        let others: Vec<_> = self.raft.look(|tables| {
            let others = tables.nodes().filter(|row| row.node != self.me);
            others.map(|row| row.node).collect()
        });
        let ask = |peer| {
            self.peers
                .ask::<Option<String>>(peer, REFERENCE, &(), limit)
        };
        let answers = join_all(others.into_iter().map(ask)).await;
        // as of now: it may have changed meanwhile
        let departure = self.reception.borrow().departure;
        let references = answers.into_iter().flatten().flatten().map(Arc::from);
        let references = references.filter(|_| departure.is_some()).collect();
        self.tell(CoreEvent::Directions(Directions {
            departure,
            references,
        }));
    }
}
