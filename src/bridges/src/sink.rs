// SPDX-License-Identifier: Apache-2.0
//! Runs a sink on the driver of `corqtt_events::delivery`, for as long as this node has the sink's session.

mod batch;

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::time::Duration;

use corqtt_events::delivery::{Exporter, Pass, Sender, SessionLoan, SessionReader, feed};
use corqtt_platform::backoff::Backoff;
use corqtt_platform::delivery::{NoRoom, NotAccepted, SizeLimit};
use corqtt_settings::sinks::SinkSettings;
use corqtt_shards::outputs::OutputKind;
use corqtt_sinks::{Failure, Writer};
use futures_util::future::join;
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::letters::Resend;
use super::order::Order;
use super::placement::Placement;
use super::status::{Counts, Status};

const TICK: Duration = Duration::from_millis(100);
/// How often an idle sink asks whether its database is still there.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const BACKOFF: Backoff = Backoff {
    min: Duration::from_millis(250),
    max: Duration::from_secs(8),
};
/// How long the end of a sink waits for its batch.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// Runs until an order ends these settings. The error says why the node does not have the session.
pub(super) async fn run(
    settings: &SinkSettings,
    placement: &Placement,
    status: &RefCell<Status>,
    (orders, resends): (&mut watch::Receiver<Order>, &mut mpsc::Receiver<Resend>),
) -> Result<(), String> {
    let (host, client_id) = (&placement.host, placement.client_id.clone());
    let (reader, opened, mut ended) = SessionReader::open(host.shard_of(&client_id), client_id);
    let health = status.borrow().health().clone();
    let sender = Sender::new(&reader, &health, &host.dead_letters, BACKOFF);
    let sink = Sink {
        settings,
        reader: &reader,
        sender: &sender,
        status,
        writer: Mutex::default(),
        source: OutputKind::Sink.output(&settings.name),
        limit: SizeLimit::new(batch::FIRST_BYTES, batch::BYTES_MAX).into(),
        inherited: SessionLoan::COUNT_MAX.into(),
        no_room: Cell::default(),
    };
    let mut work = Box::pin(async {
        if opened.await.is_err() {
            pending::<()>().await;
        }
        status.borrow().connecting();
        status.borrow().settle();
        sink.keep_trying(async |_| Ok(Pass::Done)).await;
        join(feed(&reader, &sink), sink.serve_resends(resends)).await;
    });
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let order = loop {
        tokio::select! {
            biased;
            Ok(()) = orders.changed() => match orders.borrow_and_update().clone() {
                Order::RunSink(same) if *same == *settings => {
                    health.resume();
                    status.borrow().settle();
                }
                order => break order,
            },
            why = &mut ended => return Err(why.unwrap_or_else(|_| "its shard has ended".to_owned())),
            _ = ticks.tick() => {
                placement.publish_rank();
                sink.report();
            }
            () = &mut work => {}
        }
    };
    // the progress would catch a repeat, but InfluxDB's dead letters would be stored twice
    let between_batches = async {
        tokio::select! {
            biased;
            _ = sink.writer.lock() => {}
            () = work => {}
        }
    };
    let _ = timeout(CLOSE_MAX, between_batches).await;
    status.borrow_mut().stopped(order.cause());
    if matches!(order, Order::Stop) {
        reader.set_paused(true);
        status.borrow().settle();
        // a stopping node hands over only the sessions of connected clients
        let _ = ended.await;
    }
    Ok(())
}

struct Sink<'a> {
    settings: &'a SinkSettings,
    reader: &'a SessionReader,
    sender: &'a Sender<'a, SessionReader>,
    status: &'a RefCell<Status>,
    /// Batches and dead letters take turns on one connection, since each commit replaces the progress.
    writer: Mutex<Option<Writer>>,
    /// The sink's name among the sources of dead letters.
    source: String,
    limit: RefCell<SizeLimit>,
    /// The next so many unwritten messages may have been in the last batch of an earlier run, which was not committed.
    inherited: Cell<usize>,
    /// Why a refused message of the last batch has had to stay.
    no_room: Cell<Option<NoRoom>>,
}

impl Exporter<SessionLoan> for &Sink<'_> {
    fn loan_bytes(&self) -> usize {
        self.bytes_max()
    }

    async fn deliver(&mut self, loan: &SessionLoan) {
        self.write_loan(loan).await;
    }

    fn probe_after(&self) -> Duration {
        PROBE_INTERVAL
    }

    async fn probe(&mut self) {
        let probe = async |writer: &Writer| writer.probe().await.map(|()| Pass::Done);
        self.keep_trying(probe).await;
    }
}

impl Sink<'_> {
    async fn keep_trying(&self, mut work: impl AsyncFnMut(&Writer) -> Result<Pass, Failure>) {
        let pass = async |_| match self.attempt(&mut work).await {
            Ok(pass) => pass,
            Err(Failure::RetryAfter(_, pause)) => Pass::Deferred(pause),
            Err(_) => Pass::Fruitless,
        };
        self.sender.repeat(pass).await;
    }

    /// Connects if need be. A failure ends the connection, and messages then stay in the queue.
    async fn attempt<T>(
        &self,
        work: impl AsyncFnOnce(&Writer) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut kept = self.writer.lock().await;
        let outcome = async {
            let writer = match kept.take() {
                Some(writer) => writer,
                None => {
                    let writer = Writer::connect(self.settings).await?;
                    self.status.borrow_mut().connected(self.settings.address());
                    self.reader.set_paused(false);
                    writer
                }
            };
            let done = work(&writer).await?;
            *kept = Some(writer);
            Ok(done)
        };
        let outcome: Result<T, Failure> = outcome.await;
        if let Err(failure) = &outcome {
            self.reader.set_paused(true);
            self.status.borrow_mut().failed(failure.clone().into());
        }
        outcome
    }

    async fn serve_resends(&self, resends: &mut mpsc::Receiver<Resend>) {
        while let Some(resend) = resends.recv().await {
            let write = async |writer: &Writer| self.resend(writer, &resend.letter).await;
            match self.attempt(write).await {
                Ok(answer) => drop(resend.reply_to.send(answer.map_err(NotAccepted::Refused))),
                Err(failure) => {
                    drop(
                        resend
                            .reply_to
                            .send(Err(NotAccepted::Failed(failure.into()))),
                    );
                    self.keep_trying(async |_| Ok(Pass::Done)).await;
                }
            }
        }
    }

    fn report(&self) {
        let mut status = self.status.borrow_mut();
        if !status.is_standing_by() {
            // lets the rate of an idle sink fall
            status.add_traffic(&Counts::default(), &Counts::default());
            let no_room = self.no_room.get();
            status.set_problems(Vec::from_iter(no_room.map(|why| why.to_string())));
        }
    }
}
