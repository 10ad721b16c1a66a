// SPDX-License-Identifier: Apache-2.0
//! Whether an output's receiver works, and why not. The log gets a line when a failure begins, and one when all have ended.

use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use corqtt_port::kernel::wall_ms;
use corqtt_port::locks::lock;
use corqtt_shards::outputs::Output;
use tokio::sync::watch;

use super::metrics::Metrics;
use crate::throttle::Throttle;

/// Beyond so many subjects of log lines, all are forgotten.
const SUBJECTS_MAX: usize = 1024;

/// How the log and the metrics speak of one kind of receiver.
#[derive(Debug)]
pub struct Wording {
    /// The key under which a log line names the receiver.
    pub key: &'static str,
    pub causes: &'static [&'static str],
    pub fails: &'static str,
    pub works: &'static str,
    pub refuses: &'static str,
}

/// A failure, as an operator sees it.
#[derive(Debug)]
pub struct Problem {
    /// One of [`Wording::causes`].
    pub cause: &'static str,
    /// Problems with the same symptom share a log line.
    pub symptom: String,
    /// With the next step.
    pub error: String,
}

/// Written by the output's thread, read by the API and the shards.
#[derive(Debug)]
pub struct Health {
    wording: &'static Wording,
    name: String,
    metrics: Arc<Metrics>,
    /// By [`Lender::lane`](super::Lender::lane).
    are_lanes_up: Box<[AtomicBool]>,
    history: Mutex<History>,
    resumptions: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct History {
    errors: HashMap<&'static str, u64>,
    last_error: Option<(u64, String)>,
    /// The symptom that the log has for each failing lane.
    logged: HashMap<usize, String>,
    /// The log has yet to say that the receiver works.
    owes_line: bool,
    lines: HashMap<String, Throttle>,
}

impl History {
    fn is_line_due(&mut self, subject: &str) -> bool {
        if self.lines.len() >= SUBJECTS_MAX {
            self.lines.clear();
        }
        self.lines.entry(subject.to_owned()).or_default().is_due()
    }
}

impl Health {
    /// The lanes begin as up or down as `metrics` says.
    pub(crate) fn new(
        wording: &'static Wording,
        name: &str,
        metrics: Arc<Metrics>,
        lanes: usize,
    ) -> Self {
        let is_up = metrics.is_up.load(Relaxed);
        Self {
            wording,
            name: name.to_owned(),
            metrics,
            are_lanes_up: (0..lanes).map(|_| is_up.into()).collect(),
            history: Mutex::new(History {
                owes_line: !is_up,
                ..History::default()
            }),
            resumptions: watch::Sender::default(),
        }
    }

    /// For a sink or a bridge, which has one lane and begins without a connection.
    pub fn of_session(wording: &'static Wording, name: &str, output: Arc<Output>) -> Self {
        Self::new(wording, name, Metrics::new(output, false), 1)
    }

    pub const fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Whether the receiver has answered the last request of each lane. A refusal is an answer.
    pub fn is_up(&self) -> bool {
        self.metrics.is_up.load(Relaxed)
    }

    /// Whether a lane fails while another works.
    pub(crate) fn is_blocked(&self, lane: usize) -> bool {
        let is_up = |lane: &AtomicBool| lane.load(Relaxed);
        !is_up(&self.are_lanes_up[lane]) && self.are_lanes_up.iter().any(is_up)
    }

    /// Its time (ms since 1970), and its cause with the next step.
    pub fn last_error(&self) -> Option<(u64, String)> {
        lock(&self.history).last_error.clone()
    }

    /// Failed attempts since start, by cause.
    pub fn errors(&self) -> Vec<(&'static str, u64)> {
        let history = lock(&self.history);
        let count = |cause: &&'static str| (*cause, history.errors.get(cause).map_or(0, |n| *n));
        let disk = ("disk", self.metrics.disk_errors.load(Relaxed));
        Vec::from_iter(self.wording.causes.iter().map(count).chain([disk]))
    }

    pub(crate) fn count_error(&self, cause: &'static str) {
        *lock(&self.history).errors.entry(cause).or_default() += 1;
    }

    /// Lets a log line about each subject through once a minute.
    pub(crate) fn is_line_due(&self, subject: &str) -> bool {
        lock(&self.history).is_line_due(subject)
    }

    /// Ends the pauses between attempts, since the cause of a failure may be gone.
    pub fn resume(&self) {
        self.resumptions.send_replace(());
    }

    /// Changes at the next [`Self::resume`].
    pub(crate) fn resumptions(&self) -> watch::Receiver<()> {
        self.resumptions.subscribe()
    }

    /// Lets a stopping broker end without delivering the rest.
    pub(crate) fn give_up(&self) {
        self.metrics.has_given_up.store(true, Relaxed);
    }

    /// The output no longer runs here, so the log tells its next failure or answer whatever it has told before.
    pub fn restart(&self) {
        for lane in self.are_lanes_up.iter().chain([&self.metrics.is_up]) {
            lane.store(false, Relaxed);
        }
        let mut history = lock(&self.history);
        history.logged.clear();
        history.lines.clear();
        history.owes_line = true;
    }

    /// Makes [`Wording::refuses`] the last error.
    pub fn show_refusal(&self) {
        lock(&self.history).last_error = Some((wall_ms(), self.wording.refuses.to_owned()));
    }

    /// Something is wrong, although no request has failed.
    pub fn warn(&self, error: String) {
        let (mut history, key) = (lock(&self.history), self.wording.key);
        if history.is_line_due(&error) {
            log::warn!((key) = self.name, error = error; "{key} has a problem");
        }
        history.last_error = Some((wall_ms(), error));
    }

    /// Marks a lane as up. Returns whether the log has yet to say that the receiver works.
    pub fn recover(&self, lane: usize) -> bool {
        if self.are_lanes_up[lane].swap(true, Relaxed) {
            return false;
        }
        let is_up = self.are_lanes_up.iter().all(|lane| lane.load(Relaxed));
        self.metrics.is_up.store(is_up, Relaxed);
        let mut history = lock(&self.history);
        history.logged.remove(&lane);
        is_up && std::mem::take(&mut history.owes_line)
    }

    pub(super) fn handle_answer(&self, lane: usize) {
        if self.recover(lane) {
            log::info!((self.wording.key) = self.name; "{}", self.wording.works);
        }
    }

    pub fn handle_failure(&self, lane: usize, problem: Problem) {
        self.count_error(problem.cause);
        let (mut history, symptom) = (lock(&self.history), problem.symptom);
        history.last_error = Some((wall_ms(), problem.error.clone()));
        self.are_lanes_up[lane].store(false, Relaxed);
        self.metrics.is_up.store(false, Relaxed);
        if history.logged.values().all(|logged| *logged != symptom) {
            if !history.is_line_due(&symptom) {
                return;
            }
            history.owes_line = true;
            log::warn!((self.wording.key) = self.name, error = problem.error; "{}", self.wording.fails);
        }
        history.logged.insert(lane, symptom);
    }

    pub(super) fn count_set_aside(&self, count: u64, reason: &str) {
        let total = self.metrics.rejected.fetch_add(count, Relaxed) + count;
        if count > 0 && self.is_line_due(self.wording.refuses) {
            log::error!((self.wording.key) = self.name, error = reason, total = total; "{}", self.wording.refuses);
        }
    }
}
