// SPDX-License-Identifier: Apache-2.0
//! Collects the shards' metrics for HTTP, `$SYS`, the watchdog and other nodes, and passes `$SYS` messages to the shards.
//!
//! A shard has at most one outstanding metrics query and one outstanding batch of `$SYS` messages, so neither piles up at a
//! stuck shard. Every wait has a deadline. Concurrent callers share one metrics result, which is cached for `FRESH`, even
//! if it is a timeout.

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use corqtt_cluster::StatisticsAsked;
use corqtt_codec::Message;
use corqtt_platform::polled::Polled;
use corqtt_port::admin::{Answer, Ask, Query, Reply, ShardMetrics};
use corqtt_port::mailbox::Sender;
use corqtt_shards::ToShard;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{Instant, timeout};

use super::shard_requests::ShardRequests;
use crate::metrics::{Node, Snapshot};

/// Given the sender of the mailbox for replies, returns the sender that the shards get. Test doubles add delays there.
pub type WrapReplies = Box<dyn FnOnce(Sender<Reply>) -> Sender<Reply> + Send>;

/// How long collected metrics are cached.
const FRESH: Duration = Duration::from_millis(100);
/// How long a shard may take to answer. One pass of its event loop normally takes a few milliseconds at most.
pub(crate) const ANSWER_MAX: Duration = Duration::from_secs(1);

/// The broker's lifecycle phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The node waits for its cluster, and accepts no clients yet.
    Joining,
    /// The broker accepts clients.
    Serving,
    /// The broker disconnects its clients before it stops.
    Draining,
    /// The admin thread is stopping.
    Over,
}

/// The shards that did not answer within `ANSWER_MAX`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Silent(Vec<usize>);

impl fmt::Display for Silent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shards: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        let plural = if shards.len() == 1 { "" } else { "s" };
        write!(
            f,
            "no answer from shard{plural} {} within {} ms",
            shards.join(", "),
            ANSWER_MAX.as_millis()
        )
    }
}

/// The admin thread's access to the shards and to the broker's phase.
#[derive(Debug)]
pub(crate) struct ShardQueries {
    node: Node,
    asking: Mutex<Asking>,
    requests: ShardRequests,
    phase: watch::Receiver<Phase>,
}

#[derive(Debug)]
struct Asking {
    shards: Shards,
    last: Option<(Instant, Result<Arc<Snapshot>, Silent>)>,
}

impl ShardQueries {
    /// Must be called within the Tokio runtime that will use this `ShardQueries`.
    pub(crate) fn new(
        inboxes: Vec<Sender<ToShard>>,
        wrap_replies: WrapReplies,
        node: Node,
        phase: watch::Receiver<Phase>,
    ) -> io::Result<Self> {
        let requests = ShardRequests::start(inboxes.clone())?;
        let asking = Asking {
            shards: Shards::new(inboxes, wrap_replies)?,
            last: None,
        };
        Ok(Self {
            node,
            asking: Mutex::new(asking),
            requests,
            phase,
        })
    }

    pub(crate) const fn requests(&self) -> &ShardRequests {
        &self.requests
    }

    pub(crate) fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// The metrics of all shards, from the cache if that is younger than [`FRESH`].
    pub(crate) async fn snapshot(&self) -> Result<Arc<Snapshot>, Silent> {
        let mut asking = self.asking.lock().await;
        if let Some((at, outcome)) = &asking.last
            && at.elapsed() < FRESH
        {
            return outcome.clone();
        }
        self.look(&mut asking).await
    }

    /// This node's entry in the cluster-wide statistics: comqtt's fields, or `missing` with the reason.
    pub(crate) async fn statistics(&self) -> Value {
        match self.snapshot().await {
            Ok(snapshot) => json!(snapshot.overall),
            Err(silent) => json!({"missing": silent.to_string()}),
        }
    }

    /// Answers other nodes' requests for [`Self::statistics`].
    pub(crate) async fn answer_peers(self: Arc<Self>, mut asked: mpsc::Receiver<StatisticsAsked>) {
        while let Some(asking) = asked.recv().await {
            let statistics = self.statistics().await.to_string();
            // the requester may have stopped waiting
            let _ = asking.send(statistics.into_bytes());
        }
    }

    /// The metrics of all shards, bypassing the cache.
    pub(crate) async fn count(&self) -> Result<Arc<Snapshot>, Silent> {
        self.look(&mut *self.asking.lock().await).await
    }

    async fn look(&self, asking: &mut Asking) -> Result<Arc<Snapshot>, Silent> {
        let metrics = asking.shards.metrics().await;
        let outcome = metrics.map(|metrics| Arc::new(Snapshot::new(&self.node, metrics)));
        asking.last = Some((Instant::now(), outcome.clone()));
        outcome
    }

    /// Gives each shard its `$SYS` messages. Returns how many shards were skipped because they have not finished the
    /// previous ones.
    pub(crate) async fn publish(&self, messages: Vec<VecDeque<Arc<Message>>>) -> usize {
        self.asking.lock().await.shards.publish(messages)
    }

    /// Waits until the `$SYS` messages from earlier calls of `publish` are visible to every client.
    pub(crate) async fn settle(&self) -> Result<(), Silent> {
        let mut asking = self.asking.lock().await;
        // The first answer proves that a turn (one pass of the shard's event loop) has handled the earlier messages. The
        // second comes from a later turn, so whatever the first turn sent to other shards has reached their mailboxes.
        for _ in 0..2 {
            asking.shards.metrics().await?;
        }
        Ok(())
    }
}

/// The kinds of query. A query's id is `shard * KINDS + kind`.
const METRICS: u64 = 0;
const SYSTEM: u64 = 1;
const KINDS: u64 = 2;

#[derive(Debug)]
struct Shards {
    inboxes: Vec<Sender<ToShard>>,
    reply: Sender<Reply>,
    replies: Polled<Reply>,
    /// By shard and kind: whether a query is outstanding.
    asked: Vec<[bool; KINDS as usize]>,
}

impl Shards {
    fn new(inboxes: Vec<Sender<ToShard>>, wrap_replies: WrapReplies) -> io::Result<Self> {
        let (reply, replies) = Polled::mailbox()?;
        let reply = wrap_replies(reply);
        Ok(Self {
            asked: vec![[false; KINDS as usize]; inboxes.len()],
            inboxes,
            reply,
            replies,
        })
    }

    /// Sends a query. Returns false, and sends nothing, if the shard has an outstanding query of this kind.
    fn ask(&mut self, shard: usize, kind: u64, ask: Ask) -> bool {
        let asked = &mut self.asked[shard][kind as usize];
        if std::mem::replace(asked, true) {
            return false;
        }
        self.inboxes[shard].push(ToShard::Admin(Query {
            id: shard as u64 * KINDS + kind,
            ask,
            reply: self.reply.clone(),
        }));
        true
    }

    /// Handles the replies that have arrived, and stores each shard's metrics in `answers`.
    fn take(&mut self, answers: &mut [Option<ShardMetrics>]) {
        let mut replies = Vec::new();
        self.replies.take(&mut replies);
        for reply in replies {
            let shard = (reply.id / KINDS) as usize;
            self.asked[shard][(reply.id % KINDS) as usize] = false;
            if let Answer::Numbers(metrics) = reply.answer {
                answers[shard] = Some(*metrics);
            }
        }
    }

    async fn metrics(&mut self) -> Result<Vec<ShardMetrics>, Silent> {
        let count = self.inboxes.len();
        // discard the replies to an earlier round that have arrived by now, which are out of date
        self.take(&mut vec![None; count]);
        let mut answers = vec![None; count];
        for shard in 0..count {
            self.ask(shard, METRICS, Ask::Numbers);
        }
        let all = async {
            while answers.iter().any(Option::is_none) {
                self.replies.wait().await;
                self.take(&mut answers);
            }
        };
        // after a timeout, the missing answers are found below
        let _ = timeout(ANSWER_MAX, all).await;
        let silent: Vec<_> = (0..count).filter(|at| answers[*at].is_none()).collect();
        if silent.is_empty() {
            Ok(answers.into_iter().flatten().collect())
        } else {
            Err(Silent(silent))
        }
    }

    fn publish(&mut self, messages: Vec<VecDeque<Arc<Message>>>) -> usize {
        self.take(&mut vec![None; self.inboxes.len()]);
        let mut passed_over = 0;
        for (shard, messages) in messages.into_iter().enumerate() {
            if !messages.is_empty() && !self.ask(shard, SYSTEM, Ask::System(messages)) {
                passed_over += 1;
            }
        }
        passed_over
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use corqtt_port::mailbox::{self, Receiver};

    use super::*;

    /// A `ShardQueries` with the shards' ends of its mailboxes, for a runtime with a paused clock.
    pub(crate) struct Rig {
        pub(crate) queries: Arc<ShardQueries>,
        inboxes: Vec<Receiver<ToShard>>,
        pub(crate) phase: watch::Sender<Phase>,
    }

    impl Rig {
        pub(crate) fn new(shards: usize) -> Self {
            let mailboxes = (0..shards).map(|_| mailbox::polled().expect("an eventfd"));
            let (senders, inboxes) = mailboxes.unzip();
            let (tell, phase) = watch::channel(Phase::Serving);
            let node = Node::start(Arc::default());
            Self {
                queries: Arc::new(
                    ShardQueries::new(senders, Box::new(|to| to), node, phase).expect("a mailbox"),
                ),
                inboxes,
                phase: tell,
            }
        }

        /// The queries that a shard has received since the last call.
        fn questions(&self, shard: usize) -> Vec<Query> {
            let mut taken = Vec::new();
            self.inboxes[shard].drain(&mut taken);
            taken
                .into_iter()
                .map(|message| match message {
                    ToShard::Admin(query) => query,
                    other => panic!("only queries are expected: {other:?}"),
                })
                .collect()
        }

        /// Answers a shard's outstanding queries, and returns their number.
        pub(crate) fn answer(&self, shard: usize, bytes_received: u64) -> usize {
            let questions = self.questions(shard);
            for query in &questions {
                let metrics = ShardMetrics {
                    bytes_received,
                    ..ShardMetrics::default()
                };
                let answer = match query.ask {
                    Ask::Numbers => Answer::Numbers(Box::new(metrics)),
                    _ => Answer::Done,
                };
                let id = query.id;
                query.reply.push(Reply { id, answer });
            }
            questions.len()
        }

        /// Takes a snapshot, to which only the shards in `answering` reply.
        async fn snapshot(&self, answering: &[usize]) -> Result<Arc<Snapshot>, Silent> {
            let answers = async {
                // `join!` polls the snapshot first, so its queries have been sent by now
                for shard in answering {
                    self.answer(*shard, 7);
                }
            };
            tokio::join!(self.queries.snapshot(), answers).0
        }
    }

    pub(crate) fn run(test: impl Future<Output = ()>) {
        tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .expect("a runtime")
            .block_on(test);
    }

    #[test]
    fn all_shards_are_asked_and_summed() {
        run(async {
            let rig = Rig::new(3);
            let snapshot = rig.snapshot(&[0, 1, 2]).await.expect("all answer");
            assert_eq!(snapshot.overall.bytes_received, 21);
            assert_eq!(snapshot.shards.len(), 3);
        });
    }

    #[test]
    fn who_asks_soon_again_gets_the_same_numbers() {
        run(async {
            let rig = Rig::new(1);
            let first = rig.snapshot(&[0]).await.expect("it answers");
            tokio::time::advance(FRESH / 2).await;
            let second = rig.queries.snapshot().await.expect("it answered");
            assert!(Arc::ptr_eq(&first, &second));
            assert!(rig.questions(0).is_empty());
            tokio::time::advance(FRESH).await;
            rig.snapshot(&[0]).await.expect("it answers again");
        });
    }

    #[test]
    fn nodes_that_ask_are_told_the_statistics_or_why_there_are_none() {
        run(async {
            let rig = Rig::new(1);
            let (ask, asked) = mpsc::channel(1);
            tokio::spawn(rig.queries.clone().answer_peers(asked));
            for is_stuck in [false, true] {
                let (answer, answered) = tokio::sync::oneshot::channel();
                ask.send(answer).await.expect("it listens");
                while !is_stuck && rig.answer(0, 7) == 0 {
                    tokio::task::yield_now().await;
                }
                let told = answered.await.expect("an answer");
                let told: Value = serde_json::from_slice(&told).expect("JSON");
                if is_stuck {
                    let missing = "no answer from shard 0 within 1000 ms";
                    assert_eq!(told, json!({"missing": missing}));
                } else {
                    assert_eq!(told["bytes_received"], 7);
                }
                tokio::time::advance(FRESH).await;
            }
        });
    }

    #[test]
    fn a_stuck_shard_is_named_after_the_deadline_and_not_asked_again() {
        run(async {
            let rig = Rig::new(2);
            let begun = Instant::now();
            let silent = rig.snapshot(&[0]).await.expect_err("one is stuck");
            assert_eq!(silent.to_string(), "no answer from shard 1 within 1000 ms");
            assert!(begun.elapsed() >= ANSWER_MAX && begun.elapsed() < 2 * ANSWER_MAX);
            for _ in 0..3 {
                tokio::time::advance(FRESH).await;
                assert!(rig.snapshot(&[0]).await.is_err());
            }
            // the shard recovers: its late answer is discarded, and it is asked again
            assert_eq!(rig.answer(1, 1), 1);
            tokio::time::advance(FRESH).await;
            let snapshot = rig.snapshot(&[0, 1]).await.expect("both answer");
            assert_eq!(snapshot.overall.bytes_received, 14);
        });
    }

    #[test]
    fn who_stops_waiting_leaves_nothing_behind() {
        run(async {
            let rig = Rig::new(1);
            let impatient = timeout(ANSWER_MAX / 4, rig.queries.snapshot()).await;
            assert!(impatient.is_err());
            // the query is still outstanding, and its answer is used
            let snapshot = rig.snapshot(&[0]).await.expect("it answers");
            assert_eq!(snapshot.overall.bytes_received, 7);
        });
    }

    #[test]
    fn a_shard_that_is_still_publishing_gets_no_more() {
        run(async {
            let rig = Rig::new(1);
            let message = Arc::new(crate::sys_topics::message("uptime", "1".to_owned()));
            let rows = || vec![VecDeque::from([message.clone()])];
            assert_eq!(rig.queries.publish(rows()).await, 0);
            assert_eq!(rig.queries.publish(rows()).await, 1);
            assert_eq!(rig.answer(0, 0), 1);
            assert_eq!(rig.queries.publish(rows()).await, 0);
        });
    }
}
