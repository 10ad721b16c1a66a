// SPDX-License-Identifier: Apache-2.0
//! Reads pages of stored queues for the shards, on threads of their own, so that no read waits behind a commit.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use corqtt_port::mailbox::Sender;
use corqtt_port::paging::{Page, QueueName, Read, ToPager};

use super::engine::{Reader, Result, Rows, Table};
use super::metrics::StoreMetrics;
use super::queues::{Part, QueueRecord, Selection, load, name_key};
use super::rows::decode;

/// After a failed read, further ones fail at once for this long, instead of each waiting for a time-out.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A shard's number and its read.
pub(crate) type Request = (u8, Read);

/// Serves reads, one at a time.
pub(crate) struct PageReader {
    reader: Box<dyn Reader>,
    pagers: Vec<Sender<ToPager>>,
    metrics: Arc<StoreMetrics>,
    /// The store's directory or Redis address, for logs.
    place: String,
    failed_at: Option<Instant>,
}

impl PageReader {
    pub(crate) fn new(
        reader: Box<dyn Reader>,
        pagers: Vec<Sender<ToPager>>,
        metrics: Arc<StoreMetrics>,
        place: String,
    ) -> Self {
        Self {
            reader,
            pagers,
            metrics,
            place,
            failed_at: None,
        }
    }

    /// Serves `requests`, which it shares with other threads, until all senders are gone. `on_failure` is called after a
    /// failed read.
    pub(crate) fn run(mut self, requests: &Mutex<mpsc::Receiver<Request>>, on_failure: impl Fn()) {
        loop {
            let requests = requests.lock().unwrap_or_else(PoisonError::into_inner);
            let Ok(request) = requests.recv() else { return };
            drop(requests);
            let failed_at = self.failed_at;
            self.serve(request);
            if self.failed_at > failed_at {
                on_failure();
            }
        }
    }

    pub(crate) fn serve(&mut self, (shard, read): Request) {
        let pauses = self.failed_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE);
        let page = (!pauses).then(|| self.read(&read)).flatten();
        if let Some(pager) = self.pagers.get(usize::from(shard)) {
            let ticket = read.ticket;
            pager.push(ToPager::Page { ticket, page });
        }
    }

    fn read(&mut self, read: &Read) -> Option<Page> {
        let ready = self.reader.ready();
        match ready.and_then(|()| page(&*self.reader, read)) {
            Ok(page) => {
                self.failed_at = None;
                self.metrics.page_read();
                if !page.damaged.is_empty() {
                    let rows = page.damaged.len() as u64;
                    self.metrics.damaged_rows.fetch_add(rows, Ordering::Relaxed);
                    report_damage(&self.place, &read.queue, rows);
                }
                Some(page)
            }
            Err(error) => {
                self.failed_at = Some(Instant::now());
                if self.metrics.read_failed() {
                    log::error!(store = self.place, error:% = error; "a queue cannot be read from the store: its messages wait, and the read is repeated; check the store's disk or server");
                }
                None
            }
        }
    }
}

pub(crate) fn report_damage(place: &str, queue: &QueueName, rows: u64) {
    const TEXT: &str = "damaged rows of a stored queue are skipped, and their messages are lost; check the disk, and run corqtt store check";
    match queue {
        QueueName::Session(client) => {
            log::error!(store = place, client = &**client, rows = rows; "{TEXT}");
        }
        other => log::error!(store = place, queue:? = other, rows = rows; "{TEXT}"),
    }
}

pub(crate) fn record(rows: &dyn Rows, queue: &QueueName) -> Result<Option<QueueRecord>> {
    let row = rows.get(Table::Queues, &name_key(queue))?;
    Ok(row.map(|row| decode(&row)).transpose()?)
}

/// A queue that does not exist has an empty page.
pub(crate) fn page(rows: &dyn Rows, read: &Read) -> Result<Page> {
    let mut page = Page::default();
    page.upto = read.upto;
    let Some(stored) = record(rows, &read.queue)? else {
        return Ok(page);
    };
    let selection = Selection {
        record: &stored,
        part: match read.queue {
            QueueName::Outbox { peer, .. } => Part::Outbox(peer),
            _ => Part::Waiting,
        },
        from: read.from,
        upto: read.upto,
        bytes_max: read.bytes_max,
    };
    let loaded = load(rows, &[selection])?.pop().unwrap_or_default();
    let messages = loaded.messages.into_iter();
    let messages = messages.filter_map(|each| Some((each.seq, each.message?, each.delivery)));
    (page.upto, page.messages, page.entries) = (loaded.upto, messages.collect(), loaded.entries);
    // a queue that was discarded during the read has lost its bodies, and is not damaged
    if !loaded.damaged.is_empty() && record(rows, &read.queue)?.is_some_and(|of| of.id == stored.id)
    {
        page.damaged = loaded.damaged;
    }
    Ok(page)
}
