// SPDX-License-Identifier: Apache-2.0
//! Carries the admin API's requests between nodes, and the API's orders to this node. The requests are opaque here.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::gossip::NotJoined;

/// How many of the peers' requests, and how many orders to join an address, may wait. Further ones get no response.
const WAITING_MAX: usize = 256;

/// A peer's request, and where the response goes.
pub type AdminRequest = (Vec<u8>, oneshot::Sender<Vec<u8>>);

/// A response on the link. It can be as large as a page of a backup.
#[derive(Serialize, Deserialize)]
pub(super) struct Response(#[serde(with = "crate::bytes_at_once")] pub(super) Vec<u8>);

/// A gossip address to join, and where the failures go.
pub(super) type JoinOrder = (String, oneshot::Sender<Vec<NotJoined>>);

/// How long this node waits for the response to a peer's admin request, or for the result of an order to join.
pub const ADMIN_REQUEST_MAX: Duration = Duration::from_secs(20);

#[derive(Debug, Default)]
pub(super) struct Admin {
    requests: OnceLock<mpsc::Sender<AdminRequest>>,
    joins: OnceLock<mpsc::Sender<JoinOrder>>,
    is_to_leave: AtomicBool,
}

impl Admin {
    /// The requests of peers. Only the first caller gets any.
    pub(super) fn requests(&self) -> mpsc::Receiver<AdminRequest> {
        open(&self.requests)
    }

    /// The admin API's orders to join a gossip address. Only the first caller gets any.
    pub(super) fn joins(&self) -> mpsc::Receiver<JoinOrder> {
        open(&self.joins)
    }

    pub(super) async fn respond(&self, request: Vec<u8>) -> Option<Response> {
        call(&self.requests, request).await.map(Response)
    }

    pub(super) async fn join(&self, address: String) -> Option<Vec<NotJoined>> {
        call(&self.joins, address).await
    }

    pub(super) fn order_leave(&self) {
        self.is_to_leave.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_to_leave(&self) -> bool {
        self.is_to_leave.load(Ordering::SeqCst)
    }
}

fn open<T>(slot: &OnceLock<mpsc::Sender<T>>) -> mpsc::Receiver<T> {
    let (sender, receiver) = mpsc::channel(WAITING_MAX);
    // A second receiver has no sender, so it ends at once.
    let _ = slot.set(sender);
    receiver
}

async fn call<Q, A>(
    slot: &OnceLock<mpsc::Sender<(Q, oneshot::Sender<A>)>>,
    request: Q,
) -> Option<A> {
    let (respond, response) = oneshot::channel();
    slot.get()?.try_send((request, respond)).ok()?;
    tokio::time::timeout(ADMIN_REQUEST_MAX, response)
        .await
        .ok()?
        .ok()
}
