// SPDX-License-Identifier: Apache-2.0
//! Carries the admin API's requests between nodes, and the API's orders to this node. The requests are opaque here.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use crate::gossip::NotJoined;

/// How many of the peers' requests, and how many orders to join an address, may wait. Further ones get no response.
const WAITING_MAX: usize = 256;

/// A peer's request, and where the response goes.
pub type AdminRequest = (Vec<u8>, oneshot::Sender<Vec<u8>>);

/// A request or a response on the link. It can be as large as a page of a backup or of a backlog.
#[derive(Serialize, Deserialize)]
pub(super) struct Body(#[serde(with = "crate::bytes_at_once")] pub(super) Vec<u8>);

/// How long this node waits for the response to a peer's admin request, or for the result of an order to join.
pub const ADMIN_REQUEST_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Admin {
    /// The requests of peers.
    pub(super) requests: Desk<Vec<u8>, Vec<u8>>,
    /// The admin API's orders to join a gossip address, which are answered with the failures.
    pub(super) joins: Desk<String, Vec<NotJoined>>,
    pub(super) is_to_leave: AtomicBool,
}

/// Passes questions to the one task that answers them.
#[derive(Debug, Default)]
pub(super) struct Desk<Q, A>(OnceLock<mpsc::Sender<(Q, oneshot::Sender<A>)>>);

impl<Q, A> Desk<Q, A> {
    /// The questions. Only the first caller gets any.
    pub(super) fn open(&self) -> mpsc::Receiver<(Q, oneshot::Sender<A>)> {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        // A second receiver has no sender, so it ends at once.
        let _ = self.0.set(sender);
        receiver
    }

    pub(super) async fn call(&self, request: Q) -> Option<A> {
        let (respond, response) = oneshot::channel();
        self.0.get()?.try_send((request, respond)).ok()?;
        timeout(ADMIN_REQUEST_MAX, response).await.ok()?.ok()
    }
}
