// SPDX-License-Identifier: Apache-2.0
//! Applies the rule of blame to a [`Receiver`]'s answers, and owns backoff, health and dead letters.
//!
//! An accepted message is done. A refused batch is halved, and a message that is refused alone becomes a dead letter. After a failure,
//! the sequence waits for the next *pass*.

use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use corqtt_platform::backoff::Backoff;
use corqtt_platform::delivery::{Bisection, NotAccepted};
use corqtt_port::kernel;
use tokio::sync::watch;

use super::health::{Health, Problem};
use super::reader::Reader;
use crate::dead_letters::{DeadLetters, NewLetter, NoRoom};

/// Encodes messages of the type `T`, sends them, and sorts the answers.
pub(crate) trait Receiver<T> {
    type Failure: From<NoRoom>;

    /// Its name among the sources of dead letters.
    fn source(&self) -> &str;

    /// Makes at most one request, with the first messages of some of the `batches`. A batch without a reply is offered again.
    async fn send(&mut self, batches: &[&[T]]) -> Vec<Reply<Self::Failure>>;

    /// The dead letter of a message that was refused just now.
    fn letter(&self, message: &T, reason: String) -> NewLetter;
}

/// The answer to the first `count` messages of the batch with the index `batch`.
#[derive(Debug)]
pub(crate) struct Reply<F> {
    pub(crate) batch: usize,
    pub(crate) count: usize,
    pub(crate) answer: Result<(), NotAccepted<F>>,
}

/// Messages that keep their order, and so have one request under way at a time.
#[derive(Debug)]
pub(crate) struct Sequence<T> {
    pub(crate) pending: VecDeque<T>,
    /// They wait for [`Sender::set_aside`], so that a run of them shares a commit.
    refused: Vec<(T, NewLetter)>,
    bisection: Bisection,
}

impl<T> Default for Sequence<T> {
    fn default() -> Self {
        Self {
            pending: VecDeque::new(),
            refused: Vec::new(),
            bisection: Bisection::default(),
        }
    }
}

impl<T> Sequence<T> {
    fn batch(&mut self) -> &[T] {
        let count = self.bisection.count_max().min(self.pending.len());
        &self.pending.make_contiguous()[..count]
    }
}

/// How a pass has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pass {
    Done,
    /// Messages are left, and the receiver has taken others.
    Partial,
    Fruitless,
}

/// Serves one loop of passes over a lane, on its output's thread.
#[derive(Debug)]
pub(crate) struct Sender<'a> {
    pub(crate) reader: &'a Reader,
    pub(crate) health: &'a Health,
    dead_letters: &'a DeadLetters,
    backoff: Backoff,
    /// The broker was stopping when the current pass began.
    was_stopping: Cell<bool>,
    /// The dead letters have lacked room, so each one is stored before its sequence goes on.
    is_short_of_room: Cell<bool>,
}

impl<'a> Sender<'a> {
    pub(crate) const fn new(
        reader: &'a Reader,
        health: &'a Health,
        dead_letters: &'a DeadLetters,
        backoff: Backoff,
    ) -> Self {
        Self {
            reader,
            health,
            dead_letters,
            backoff,
            was_stopping: Cell::new(false),
            is_short_of_room: Cell::new(false),
        }
    }

    /// The messages that the receiver has accepted so far, in all lanes.
    pub(crate) fn accepted(&self) -> u64 {
        self.health.metrics().sent.load(Relaxed)
    }

    /// Repeats `pass`, with pauses, until it is done. It gets the number of pauses since the receiver last took a message.
    pub(crate) async fn repeat(&self, mut pass: impl AsyncFnMut(u32) -> Pass) {
        let mut pauses = 0;
        loop {
            let resumptions = self.health.resumptions();
            self.was_stopping.set(self.reader.is_stopping());
            match pass(pauses).await {
                Pass::Done => return self.is_short_of_room.set(false),
                Pass::Partial => pauses = 0,
                Pass::Fruitless => {}
            }
            let random = kernel::random().unwrap_or_default();
            let pause = self.backoff.jittered(pauses, random);
            self.pause(pause, resumptions, self.was_stopping.get())
                .await;
            pauses = pauses.saturating_add(1);
        }
    }

    /// Waits between two attempts. A resumption ends the wait, and so does a stop that began after the last attempt did.
    pub(crate) async fn pause(
        &self,
        pause: Duration,
        mut resumptions: watch::Receiver<()>,
        was_stopping: bool,
    ) {
        tokio::select! {
            biased;
            _ = resumptions.changed() => {}
            () = self.reader.pause(pause, was_stopping) => {}
        }
    }

    /// Sends until each sequence is empty or has failed, and returns the last failure. [`Self::set_aside`] has to follow.
    /// `is_dropped`: a full queue has given the message up.
    pub(crate) async fn advance<T, R: Receiver<T>>(
        &self,
        receiver: &mut R,
        mut sequences: Vec<&mut Sequence<T>>,
        is_dropped: impl Fn(&T) -> bool,
    ) -> Result<(), R::Failure> {
        let mut outcome = Ok(());
        loop {
            sequences.retain_mut(|sequence| {
                self.forget_dropped(&mut sequence.pending, &is_dropped);
                !sequence.pending.is_empty()
            });
            if sequences.is_empty() {
                return outcome;
            }
            let batches = Vec::from_iter(sequences.iter_mut().map(|sequence| sequence.batch()));
            let (replies, mut failed) = (receiver.send(&batches).await, Vec::new());
            for reply in replies {
                let at = reply.batch;
                if let Err(failure) = self.settle(receiver, sequences[at], reply).await {
                    outcome = Err(failure);
                    failed.push(at);
                }
            }
            let mut indices = 0..;
            sequences.retain(|_| indices.next().is_some_and(|at| !failed.contains(&at)));
        }
    }

    /// Makes dead letters of the refused messages. Those without room return to the front of their sequences.
    pub(crate) async fn set_aside<'s, T: 's>(
        &self,
        source: &str,
        sequences: impl IntoIterator<Item = &'s mut Sequence<T>>,
    ) -> Result<(), NoRoom> {
        let (mut letters, mut taken) = (Vec::new(), Vec::new());
        for sequence in sequences {
            let (messages, own): (Vec<_>, Vec<_>) = sequence.refused.drain(..).unzip();
            letters.extend(own);
            taken.push((sequence, messages));
        }
        let Some(reason) = letters.first().map(|first| first.letter.reason.clone()) else {
            return Ok(());
        };
        let count = letters.len();
        let outcome = self.dead_letters.set_aside(source, letters).await;
        let mut stored = outcome.as_ref().map_or_else(|full| full.stored, |()| count);
        self.health.count_set_aside(stored as u64, &reason);
        self.is_short_of_room.update(|was| was || outcome.is_err());
        for (sequence, messages) in taken {
            let own = stored.min(messages.len());
            stored -= own;
            for message in messages.into_iter().skip(own).rev() {
                sequence.pending.push_front(message);
            }
        }
        outcome
    }

    /// Removes and counts the first messages that a full queue has given up.
    pub(crate) fn forget_dropped<T>(
        &self,
        pending: &mut VecDeque<T>,
        is_dropped: impl Fn(&T) -> bool,
    ) {
        while pending.pop_front_if(|first| is_dropped(first)).is_some() {
            self.health.metrics().output().count_dropped(1);
        }
    }

    /// The receiver has answered a request of this lane.
    pub(crate) fn report_answer(&self) {
        self.health.handle_answer(self.reader.position);
    }

    /// For a failure that a healthy receiver does not have. A stopping broker then need not wait for the rest.
    pub(crate) fn report_failure(&self, problem: Problem) {
        self.health.handle_failure(self.reader.position, problem);
        if self.was_stopping.get() {
            self.reader.give_up();
        }
    }

    async fn settle<T, R: Receiver<T>>(
        &self,
        receiver: &R,
        sequence: &mut Sequence<T>,
        Reply { count, answer, .. }: Reply<R::Failure>,
    ) -> Result<(), R::Failure> {
        let metrics = self.health.metrics();
        match answer {
            Ok(()) => {
                sequence.pending.drain(..count);
                sequence.bisection.handle_acceptance(count);
                metrics.sent.fetch_add(count as u64, Relaxed);
                self.dead_letters.note_acceptance(receiver.source());
            }
            Err(NotAccepted::Refused(reason)) => {
                if !sequence.bisection.handle_refusal(count, None) {
                    metrics.count_retried(count);
                    return Ok(());
                }
                let message = sequence.pending.pop_front().expect("it was just sent");
                let letter = receiver.letter(&message, reason);
                sequence.refused.push((message, letter));
                if self.is_short_of_room.get() {
                    self.set_aside(receiver.source(), [sequence]).await?;
                }
            }
            Err(NotAccepted::Failed(failure)) => {
                metrics.count_retried(count);
                return Err(failure);
            }
        }
        self.report_answer();
        Ok(())
    }
}
