// SPDX-License-Identifier: Apache-2.0
//! Looks behind the refused messages that fill a bridge's window, since only a later message can prove those bad.
//!
//! The remote gets a copy of the first message of each further topic, until it accepts one. That message comes again in its turn,
//! which QoS 1 allows, and no topic changes its order.

use std::collections::HashSet;
use std::time::Duration;

use corqtt_codec::{Message, QoS, namespace};
use corqtt_port::kernel::wall_ms;
use futures_channel::oneshot;
use futures_util::FutureExt;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_64;

use crate::letters::Resend;
use crate::queue_reader::QueueReader;

/// A window that gets no message for so long may be full.
const QUIET_MS: u64 = 1000;
/// The pause at the end of the queue.
const PAUSE: Duration = Duration::from_secs(1);
/// The search begins again after this time, since the remote may have come to allow a topic.
const ROUND_MIN: Duration = Duration::from_secs(300);
const TOPICS_MAX: usize = 1 << 18;

pub(super) enum Finding {
    /// A message with its local topic, and the milliseconds until it expires in place of that time.
    Candidate(Resend),
    /// The remote has accepted a candidate.
    Accepted,
}

pub(super) struct Scout {
    queue: QueueReader,
    /// While the remote refuses all: how many messages the flow has got, and since when.
    stuck: Option<(u64, u64)>,
    search: Option<Search>,
}

struct Search {
    task: JoinHandle<()>,
    candidates: mpsc::Receiver<Resend>,
}

impl Drop for Search {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Scout {
    pub(super) const fn new(queue: QueueReader) -> Self {
        Self {
            queue,
            stuck: None,
            search: None,
        }
    }

    /// To be called several times a second. `arrivals` counts the flow's messages; `None` unless the remote refuses all.
    pub(super) fn handle_tick(&mut self, arrivals: Option<u64>, now_ms: u64) {
        match self.stuck {
            Some((known, since_ms)) if arrivals == Some(known) => {
                if self.search.is_none() && now_ms >= since_ms + QUIET_MS {
                    let (to, candidates) = mpsc::channel(1);
                    let task = tokio::spawn(search(self.queue.clone(), to));
                    self.search = Some(Search { task, candidates });
                }
            }
            _ => (self.stuck, self.search) = (arrivals.map(|count| (count, now_ms)), None),
        }
    }

    pub(super) fn poll(&mut self) -> Option<Finding> {
        let search = self.search.as_mut()?;
        if let Some(ended) = (&mut search.task).now_or_never() {
            (self.stuck, self.search) = (None, None);
            return ended.is_ok().then_some(Finding::Accepted);
        }
        search.candidates.try_recv().ok().map(Finding::Candidate)
    }
}

/// Returns when the remote has accepted a candidate.
async fn search(mut queue: QueueReader, to: mpsc::Sender<Resend>) {
    let (mut topics, mut began) = (HashSet::new(), Instant::now());
    loop {
        let Some(page) = queue.next_page().await else {
            sleep(PAUSE).await;
            if began.elapsed() >= ROUND_MIN {
                queue.rewind();
                (topics, began) = (HashSet::new(), Instant::now());
            }
            continue;
        };
        for queued in page.messages {
            let Some(stored) = queued.message else {
                continue;
            };
            let is_first =
                topics.len() < TOPICS_MAX && topics.insert(xxh3_64(stored.topic.as_bytes()));
            // the shard marks a retained QoS 0 message with an id
            let may_repeat =
                queued.delivery.qos == QoS::AtLeastOnce && queued.delivery.ids.is_none();
            if is_first && may_repeat && queued.packet_id.is_none() {
                let (reply_to, answer) = oneshot::channel();
                let message = Message {
                    topic: namespace::written(None, &stored.topic).as_ref().into(),
                    retain: false,
                    expires_at_ms: stored
                        .expires_at_ms
                        .map(|at_ms| at_ms.saturating_sub(wall_ms())),
                    ..Message::clone(&stored)
                };
                if message.expires_at_ms != Some(0)
                    && to
                        .send(Resend {
                            message,
                            is_retry: false,
                            reply_to,
                        })
                        .await
                        .is_ok()
                    && matches!(answer.await, Ok(Ok(())))
                {
                    return;
                }
            }
        }
    }
}
