// SPDX-License-Identifier: Apache-2.0
//! Sends the admin API's requests to the shards, many at a time, and gives each reply to the task that waits for it.

use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use corqtt_platform::polled::Polled;
use corqtt_port::admin::{Answer, Ask, Query, Reply};
use corqtt_port::inspect::{Request, Response};
use corqtt_port::mailbox::Sender;
use corqtt_shards::ToShard;
use futures_util::future::try_join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// How long a reply may take. This is long, because a publish or a ban may wait for the store and for other nodes.
pub(crate) const REPLY_MAX: Duration = Duration::from_secs(15);

/// A shard that did not reply within [`REPLY_MAX`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct NoReply(pub(crate) usize);

#[derive(Debug, Default)]
struct Waiting(Mutex<HashMap<u64, oneshot::Sender<Answer>>>);

impl Waiting {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<Answer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// On drop, removes the request with this id from `Waiting`, so that a timed-out or cancelled request leaves no entry.
struct Forget<'a>(&'a Waiting, u64);

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

#[derive(Debug)]
pub(crate) struct ShardRequests {
    inboxes: Vec<Sender<ToShard>>,
    reply: Sender<Reply>,
    waiting: Arc<Waiting>,
    next_id: AtomicU64,
}

impl ShardRequests {
    /// Spawns the task that receives the shards' replies, on the caller's Tokio runtime.
    pub(crate) fn start(inboxes: Vec<Sender<ToShard>>) -> io::Result<Self> {
        let (reply, replies) = Polled::mailbox()?;
        let waiting = Arc::<Waiting>::default();
        tokio::spawn(dispatch(replies, waiting.clone()));
        Ok(Self {
            inboxes,
            reply,
            waiting,
            next_id: AtomicU64::new(0),
        })
    }

    pub(crate) fn shards(&self) -> usize {
        self.inboxes.len()
    }

    pub(crate) async fn ask(&self, shard: usize, ask: Ask) -> Result<Answer, NoReply> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (sender, answer) = oneshot::channel();
        self.waiting.lock().insert(id, sender);
        let _forget = Forget(&self.waiting, id);
        self.push(shard, id, ask);
        let answer = timeout(REPLY_MAX, answer).await;
        answer.ok().and_then(Result::ok).ok_or(NoReply(shard))
    }

    /// Asks all shards at once, and returns their answers by shard number.
    pub(crate) async fn ask_each(&self, ask: impl Fn() -> Ask) -> Result<Vec<Answer>, NoReply> {
        try_join_all((0..self.shards()).map(|shard| self.ask(shard, ask()))).await
    }

    pub(crate) async fn inspect(
        &self,
        shard: usize,
        request: Request,
    ) -> Result<Response, NoReply> {
        match self.ask(shard, Ask::Inspect(request)).await? {
            Answer::Inspected(response) => Ok(response),
            other => unreachable!("a shard answered an inspection with {other:?}"),
        }
    }

    /// Sends `request` to all shards at once, and returns their responses by shard number.
    pub(crate) async fn inspect_each(&self, request: &Request) -> Result<Vec<Response>, NoReply> {
        try_join_all((0..self.shards()).map(|shard| self.inspect(shard, request.clone()))).await
    }

    /// Sends a request whose response does not matter.
    pub(crate) fn send(&self, shard: usize, request: Request) {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.push(shard, id, Ask::Inspect(request));
    }

    fn push(&self, shard: usize, id: u64, ask: Ask) {
        let reply = self.reply.clone();
        self.inboxes[shard].push(ToShard::Admin(Query { id, ask, reply }));
    }
}

async fn dispatch(replies: Polled<Reply>, waiting: Arc<Waiting>) {
    let mut taken = Vec::new();
    loop {
        replies.take(&mut taken);
        for Reply { id, answer } in taken.drain(..) {
            if let Some(sender) = waiting.lock().remove(&id) {
                // The task may have stopped waiting just now.
                let _ = sender.send(answer);
            }
        }
        tokio::task::yield_now().await;
        replies.wait().await;
    }
}
