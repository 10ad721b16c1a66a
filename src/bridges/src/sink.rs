// SPDX-License-Identifier: Apache-2.0
//! Runs a sink for one local connection: takes its messages, hands them to the worker in batches, and acknowledges each batch
//! once the database has it.

mod batch;
mod worker;

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use corqtt_codec::packet_type::PUBREL;
use corqtt_codec::{Ack, Packet, PacketId, QoS, ReasonCode};
use corqtt_platform::backoff::Backoff;
use corqtt_port::kernel;
use corqtt_settings::sinks::SinkSettings;
use corqtt_sinks::{Entry, Failure};
use futures_util::future::{BoxFuture, OptionFuture};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use self::batch::BATCH_MAX;
use self::worker::{Work, Worker};
use super::handshake::{self, disconnect};
use super::letters::Resend;
use super::link::Incoming;
use super::local::Local;
use super::order::Order;
use super::placement::Placement;
use super::status::{Counts, Skip, Status};
use super::subscriptions::Change;

const TICK: Duration = Duration::from_millis(100);
/// The session sends nothing more while so many bytes wait beside the batch.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// The least time between the starts of two batches, unless the second is full.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// How often an idle sink asks whether its database is still there.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(250),
    max: Duration::from_secs(8),
};
/// How long each step of closing waits.
const CLOSE_STEP: Duration = Duration::from_secs(1);
const CLOSED: &str = "its local connection was closed";
const SET_ASIDE: &str =
    "a message cannot be written, and is kept as a dead letter; corqtt ctl dead-letters says why";

pub(super) struct SinkDriver<'a> {
    settings: Arc<SinkSettings>,
    status: &'a mut Status,
    local: Local,
    placement: Placement,
    waiting: VecDeque<(Entry, QoS, PacketId)>,
    waiting_bytes: usize,
    arena: BytesMut,
    /// The worker is either here or in `job`.
    idle: Option<Worker>,
    job: Option<BoxFuture<'static, (Worker, Result<(), Failure>)>>,
    /// When the last job began, or the end of the pause after a failure.
    began: Instant,
    failures: u32,
    is_connected: bool,
}

impl<'a> SinkDriver<'a> {
    pub(super) fn new(
        settings: Arc<SinkSettings>,
        status: &'a mut Status,
        mut local: Local,
        placement: Placement,
    ) -> Self {
        // the shard gives any filter of a sink that sink's own topic
        local.change(&Change::subscribe("sink", QoS::ExactlyOnce), false);
        let worker = Worker::new(settings.clone(), placement.host.dead_letters.clone());
        Self {
            idle: Some(worker),
            settings,
            status,
            local,
            placement,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            arena: BytesMut::new(),
            job: None,
            began: Instant::now(),
            failures: 0,
            is_connected: false,
        }
    }

    /// Runs until an order ends these settings, and returns that order. The error says why the local connection was lost.
    pub(super) async fn run(
        &mut self,
        orders: &mut watch::Receiver<Order>,
        resends: &mut mpsc::Receiver<Resend>,
    ) -> Result<Order, String> {
        let (mut ticks, mut due) = (interval(TICK), pin!(sleep(Duration::ZERO)));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.read()?;
            let (work, at) = self.next_work();
            if at <= Instant::now() {
                self.begin(work);
            } else if self.idle.is_some() {
                due.as_mut().reset(at);
            }
            // the sink never stops reading instead, or it would not see its connection end
            let has_room = self.is_connected && self.waiting_bytes < WAITING_BYTES_MAX;
            self.local
                .window
                .resize(if has_room { usize::MAX } else { 0 }, usize::MAX);
            let is_idle = self.idle.is_some();
            tokio::select! {
                biased;
                Ok(()) = orders.changed() => match orders.borrow_and_update().clone() {
                    Order::RunSink(settings) if settings == self.settings => {
                        (self.failures, self.began) = (0, self.began.min(Instant::now()));
                        self.status.settle();
                    }
                    order => return Ok(order),
                },
                _ = ticks.tick() => {
                    self.placement.publish_rank();
                    self.report();
                }
                Some((worker, outcome)) = OptionFuture::from(self.job.as_mut()) => {
                    self.end(worker, outcome);
                    // behind each batch, or a long backlog would keep it out
                    if self.is_connected && let Ok(resend) = resends.try_recv() {
                        self.begin(Work::Resend(resend));
                    }
                }
                Some(resend) = resends.recv(), if is_idle && self.is_connected => self.begin(Work::Resend(resend)),
                exchanged = self.local.link.exchange() => exchanged.map_err(|_| CLOSED)?,
                () = &mut due, if is_idle => {}
            }
        }
    }

    /// Carries out the order that [`Self::run`] has returned.
    pub(super) async fn close(mut self, order: &Order) {
        // the progress would catch a repeat, but InfluxDB's dead letters would be stored twice
        if let Some(job) = self.job.take()
            && let Ok((worker, outcome)) = timeout(CLOSE_STEP, job).await
        {
            self.end(worker, outcome);
        }
        self.report();
        self.status.stopped(order.cause());
        let link = &mut self.local.link;
        if matches!(order, Order::Stop) {
            self.status.settle();
            // a stopping node hands over only the sessions of connected clients
            link.linger().await;
        } else {
            link.send(&disconnect());
            let _ = timeout(CLOSE_STEP, link.linger()).await;
        }
    }

    fn read(&mut self) -> Result<(), String> {
        let link = &mut self.local.link;
        while let Some(packet) = link.input.next_packet().map_err(|_| CLOSED)? {
            match packet {
                Incoming::Publish(publish) => {
                    let entry = Entry::new(
                        &publish.properties.forwarded(),
                        publish.payload,
                        &mut self.arena,
                    );
                    self.waiting_bytes += entry.size();
                    let id = publish.packet_id.ok_or(CLOSED)?;
                    self.waiting.push_back((entry, publish.qos, id));
                }
                Incoming::Ack(PUBREL, id, _) => {
                    link.send(&Packet::PubComp(Ack::new(id, ReasonCode::SUCCESS)));
                }
                Incoming::Other(other) => {
                    let Packet::SubAck(ack) = *other else {
                        return Err(CLOSED.to_owned());
                    };
                    if let Some(code) = ack
                        .codes
                        .iter()
                        .map(|code| ReasonCode(*code))
                        .find(|code| code.is_error())
                    {
                        return Err(format!(
                            "it cannot subscribe: {}",
                            handshake::describe(code, None)
                        ));
                    }
                    self.local.changes_open = 0;
                    self.status.settle();
                }
                _ => return Err(CLOSED.to_owned()),
            }
        }
        Ok(())
    }

    /// What the worker is to do next, and when.
    fn next_work(&self) -> (Work, Instant) {
        let is_full =
            self.waiting.len() >= BATCH_MAX / 4 || self.waiting_bytes >= WAITING_BYTES_MAX;
        let has_rest = self
            .idle
            .as_ref()
            .is_some_and(|worker| !worker.batch.is_empty());
        match self.is_connected {
            // `connected` tells an operator that messages are collected
            _ if self.local.changes_open > 0 => (Work::Connect, Instant::now() + TICK),
            false => (Work::Connect, self.began),
            true if is_full || has_rest => (Work::Write, self.began),
            true if self.waiting.is_empty() => (Work::Probe, self.began + PROBE_INTERVAL),
            true => (Work::Write, self.began + BATCH_INTERVAL),
        }
    }

    fn begin(&mut self, work: Work) {
        let Some(mut worker) = self.idle.take() else {
            return;
        };
        while matches!(work, Work::Write)
            && worker.batch.has_room()
            && let Some((entry, qos, id)) = self.waiting.pop_front()
        {
            self.waiting_bytes -= entry.size();
            worker.batch.push(entry, (qos, id));
        }
        // or a stream of dead letters would put the next batch off
        if !matches!(work, Work::Resend(_)) {
            self.began = Instant::now();
        }
        self.job = Some(Box::pin(async move {
            let outcome = worker.run(work).await;
            (worker, outcome)
        }));
    }

    fn end(&mut self, mut worker: Worker, outcome: Result<(), Failure>) {
        // before the acknowledgements, so that no message leaves the queue uncounted
        let counts = worker.take_counts();
        self.status.add_traffic(&counts, &Counts::default());
        if counts.skipped[Skip::Refused as usize] > 0 {
            self.status.warn(SET_ASIDE.to_owned());
        }
        for (qos, id) in worker.batch.take_done() {
            let ack = Ack::new(id, ReasonCode::SUCCESS);
            self.local.link.send(&match qos {
                QoS::ExactlyOnce => Packet::PubRec(ack),
                _ => Packet::PubAck(ack),
            });
        }
        (self.idle, self.job) = (Some(worker), None);
        let was_connected = std::mem::replace(&mut self.is_connected, outcome.is_ok());
        match outcome {
            Ok(()) if was_connected => self.failures = 0,
            Ok(()) => self.status.connected(self.settings.address()),
            Err(failure) => {
                let mut pause =
                    BACKOFF.jittered(self.failures, kernel::random().unwrap_or_default());
                if let Failure::RetryAfter(_, wanted) = failure {
                    pause = pause.max(wanted);
                }
                self.status.failed(failure.into());
                (self.failures, self.began) =
                    (self.failures.saturating_add(1), Instant::now() + pause);
            }
        }
    }

    fn report(&mut self) {
        // lets the rate of an idle sink fall
        self.status
            .add_traffic(&Counts::default(), &Counts::default());
        self.status.set_problems(Vec::new());
    }
}
