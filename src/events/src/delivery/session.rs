// SPDX-License-Identifier: Apache-2.0
//! Reads a sink's stored session. Its shard sends pages ahead, so the next loan gathers while the last is written.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use corqtt_port::mailbox::Sender;
use corqtt_shards::sinks::{SinkCopy, SinkPorts, SinkRequest};
use corqtt_shards::{Outcome, Probe};
use futures_channel::{mpsc, oneshot};
use futures_util::StreamExt;
use tokio::time::{Instant, timeout_at};

use super::feed::Lender;

/// The least time between two loans, unless the second has [`PROMPT_COUNT`] messages or all its bytes.
const INTERVAL: Duration = Duration::from_millis(20);
const PROMPT_COUNT: usize = 1024;

/// The oldest copies that the sink has not had yet.
#[derive(Debug)]
pub struct SessionLoan {
    pub copies: Vec<SinkCopy>,
    /// The next copy would have exceeded the bytes that were asked for.
    pub is_full: bool,
}

impl SessionLoan {
    /// Half of what a sink's session may have in flight.
    pub const COUNT_MAX: usize = 4096;
}

/// Has the session, and in a cluster its claim, until it is dropped or the shard ends that.
#[derive(Debug)]
pub struct SessionReader {
    shard: Sender<Probe>,
    client_id: Arc<str>,
    ahead: RefCell<Ahead>,
}

#[derive(Debug)]
struct Ahead {
    pages: mpsc::UnboundedReceiver<Bytes>,
    copies: VecDeque<SinkCopy>,
    bytes: usize,
    lends_at: Instant,
}

impl Ahead {
    /// Takes the pages that have come. Ready if `is_enough` then.
    fn poll_fill(&mut self, cx: &mut Context<'_>, is_enough: impl Fn(&Self) -> bool) -> Poll<()> {
        while let Poll::Ready(Some(mut page)) = self.pages.poll_next_unpin(cx) {
            self.bytes += page.len();
            let copies = std::iter::from_fn(|| SinkCopy::split_from(&mut page));
            self.copies.extend(copies);
        }
        match is_enough(self) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }
}

impl SessionReader {
    /// Also returns the other ends of [`SinkPorts::opened`] and [`SinkPorts::ended`].
    pub fn open(
        shard: Sender<Probe>,
        client_id: Arc<str>,
    ) -> (Self, oneshot::Receiver<Outcome>, oneshot::Receiver<String>) {
        let ((opened, opening), (ended, ending)) = (oneshot::channel(), oneshot::channel());
        let (pages, arriving) = mpsc::unbounded();
        let ahead = Ahead {
            pages: arriving,
            copies: VecDeque::new(),
            bytes: 0,
            lends_at: Instant::now(),
        };
        let reader = Self {
            shard,
            client_id,
            ahead: ahead.into(),
        };
        reader.request(SinkRequest::Open(SinkPorts {
            opened,
            pages,
            ended,
        }));
        (reader, opening, ending)
    }

    /// See [`SinkRequest::Pause`].
    pub fn set_paused(&self, is_paused: bool) {
        self.request(SinkRequest::Pause(is_paused));
    }

    /// Removes lent copies from the session.
    pub fn finish<'a>(&self, copies: impl Iterator<Item = &'a SinkCopy>) {
        let (mut ids, mut bytes) = (Vec::with_capacity(copies.size_hint().0), 0);
        for copy in copies {
            ids.extend(copy.packet_id());
            bytes += copy.size();
        }
        self.request(SinkRequest::Finish(ids, bytes));
    }

    fn request(&self, request: SinkRequest) {
        self.shard
            .push(Probe::Sink(self.client_id.clone(), request));
    }
}

impl Lender for SessionReader {
    type Loan = SessionLoan;

    async fn lend(&self, bytes_max: usize) -> Option<SessionLoan> {
        let is_due = |ahead: &Ahead| {
            !(1..PROMPT_COUNT).contains(&ahead.copies.len()) || ahead.bytes >= bytes_max
        };
        let lends_at = self.ahead.borrow().lends_at;
        let filled = poll_fn(|cx| self.ahead.borrow_mut().poll_fill(cx, is_due));
        let _ = timeout_at(lends_at, filled).await;
        let mut ahead = self.ahead.borrow_mut();
        let first = ahead.copies.iter().take(SessionLoan::COUNT_MAX);
        let count = SinkCopy::count_within(first, bytes_max);
        let copies = Vec::from_iter(ahead.copies.drain(..count));
        let bytes: usize = copies.iter().map(SinkCopy::size).sum();
        ahead.bytes -= bytes;
        let next_bytes = ahead.copies.front().map_or(0, SinkCopy::size);
        (count > 0).then(|| {
            ahead.lends_at = Instant::now() + INTERVAL;
            let is_full = bytes + next_bytes > bytes_max;
            SessionLoan { copies, is_full }
        })
    }

    async fn await_messages(&self) {
        let has_some = |ahead: &Ahead| !ahead.copies.is_empty();
        poll_fn(|cx| self.ahead.borrow_mut().poll_fill(cx, has_some)).await;
    }
}

impl Drop for SessionReader {
    fn drop(&mut self) {
        self.request(SinkRequest::Close);
    }
}
