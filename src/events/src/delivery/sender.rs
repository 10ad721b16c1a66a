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
use corqtt_platform::delivery::{Bisection, NoRoom, NotAccepted, Reply};
use corqtt_port::kernel;
use tokio::sync::watch;
use tokio::time::sleep;

use super::feed::Lender;
use super::health::{Health, Problem};
use crate::dead_letters::{DeadLetters, NewLetter};

/// Encodes messages of the type `T`, sends them, and sorts the answers.
#[expect(async_fn_in_trait, reason = "an output stays on its thread")]
pub trait Receiver<T> {
    type Failure: From<NoRoom>;

    /// Its name among the sources of dead letters.
    fn source(&self) -> &str;

    /// Sends the first messages of some of the `batches`. A batch without a reply is offered again, unchanged.
    async fn send(&mut self, batches: &[&[T]]) -> Vec<Reply<Self::Failure>>;

    /// The dead letter of a message that was refused just now.
    fn letter(&mut self, message: &T, reason: String) -> NewLetter;
}

/// Messages that keep their order, and so have one request under way at a time.
#[derive(Debug)]
pub struct Sequence<T> {
    pub pending: VecDeque<T>,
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

    /// After the refusal of a batch, gives up the messages that the next request would leave out.
    fn split(&mut self) -> Option<Self> {
        let count = self.bisection.count_max();
        (count < self.pending.len()).then(|| {
            self.bisection = Bisection::default();
            Self {
                pending: self.pending.split_off(count),
                ..Self::default()
            }
        })
    }
}

/// How a pass has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    Done,
    /// Messages are left, and the receiver has taken others.
    Partial,
    Fruitless,
    /// As `Fruitless`, and the receiver asks for at least this pause.
    Deferred(Duration),
}

/// Serves one loop of passes over a lane, on its output's thread.
#[derive(Debug)]
pub struct Sender<'a, L> {
    pub(crate) reader: &'a L,
    pub(crate) health: &'a Health,
    dead_letters: &'a DeadLetters,
    backoff: Backoff,
    /// The broker was stopping when the current pass began.
    was_stopping: Cell<bool>,
    /// The dead letters have lacked room, so each one is stored before its sequence goes on.
    is_short_of_room: Cell<bool>,
}

impl<'a, L: Lender> Sender<'a, L> {
    pub const fn new(
        reader: &'a L,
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
    pub async fn repeat(&self, mut pass: impl AsyncFnMut(u32) -> Pass) {
        let mut pauses = 0;
        loop {
            let resumptions = self.health.resumptions();
            self.was_stopping.set(self.reader.is_stopping());
            let mut least = Duration::ZERO;
            match pass(pauses).await {
                Pass::Done => return self.is_short_of_room.set(false),
                Pass::Partial => pauses = 0,
                Pass::Fruitless => {}
                Pass::Deferred(pause) => least = pause,
            }
            let random = kernel::random().unwrap_or_default();
            let pause = self.backoff.jittered(pauses, random).max(least);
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
            () = self.reader.await_stop(), if !was_stopping => {}
            () = sleep(pause) => {}
        }
    }

    /// Sends until each sequence is empty or has failed, and returns the last failure. [`Self::set_aside`] has to follow.
    /// `is_dropped`: a full queue has given the message up.
    pub async fn advance<T, R: Receiver<T>>(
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

    /// As [`Self::advance`], for a receiver that needs no order and is slow to accept: the halves of a refused batch go side by side.
    pub async fn advance_unordered<T: Ord, R: Receiver<T>>(
        &self,
        receiver: &mut R,
        sequence: &mut Sequence<T>,
    ) -> Result<(), R::Failure> {
        let (mut parts, mut outcome) = (vec![std::mem::take(sequence)], Ok(()));
        loop {
            for part in parts.extract_if(.., |part| part.pending.is_empty() || outcome.is_err()) {
                sequence.pending.extend(part.pending);
                sequence.refused.extend(part.refused);
            }
            if parts.is_empty() {
                sequence.refused.sort_by(|one, other| one.0.cmp(&other.0));
                return outcome;
            }
            let batches = Vec::from_iter(parts.iter_mut().map(Sequence::batch));
            let mut replies = receiver.send(&batches).await;
            replies.sort_by_key(|reply| reply.batch);
            while let Some(reply) = replies.pop() {
                let at = reply.batch;
                outcome = outcome.and(self.settle(receiver, &mut parts[at], reply).await);
                if let Some(rest) = parts[at].split() {
                    parts.insert(at + 1, rest);
                }
            }
        }
    }

    /// Makes dead letters of the refused messages. Those without room return to the front of their sequences.
    pub async fn set_aside<'s, T: 's>(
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
        let outcome = self.dead_letters.set_aside(source, letters, None).await;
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
        self.health.handle_answer(self.reader.lane());
    }

    /// For a failure that a healthy receiver does not have. A stopping broker then need not wait for the rest.
    pub(crate) fn report_failure(&self, problem: Problem) {
        self.health.handle_failure(self.reader.lane(), problem);
        if self.was_stopping.get() {
            self.health.give_up();
        }
    }

    async fn settle<T, R: Receiver<T>>(
        &self,
        receiver: &mut R,
        sequence: &mut Sequence<T>,
        reply: Reply<R::Failure>,
    ) -> Result<(), R::Failure> {
        let (metrics, count) = (self.health.metrics(), reply.count);
        match reply.answer {
            Ok(()) => {
                let mut unsendable = reply.unsendable.into_iter().peekable();
                for (index, message) in sequence.pending.drain(..count).enumerate() {
                    if let Some((_, reason)) = unsendable.next_if(|(at, _)| *at == index) {
                        let mut letter = receiver.letter(&message, reason);
                        letter.is_retried = false;
                        sequence.refused.push((message, letter));
                    }
                }
                sequence.bisection.handle_acceptance(count);
                metrics.sent.fetch_add(reply.stored as u64, Relaxed);
                if reply.stored > 0 {
                    self.dead_letters.note_acceptance(receiver.source());
                }
            }
            Err(NotAccepted::Refused(reason)) => {
                if !sequence.bisection.handle_refusal(count, reply.culprit) {
                    metrics.count_retried(count);
                    return Ok(());
                }
                let message = sequence.pending.pop_front().expect("it was just sent");
                let letter = receiver.letter(&message, reason);
                sequence.refused.push((message, letter));
            }
            Err(NotAccepted::Failed(failure)) => {
                metrics.count_retried(count);
                return Err(failure);
            }
        }
        if self.is_short_of_room.get() {
            self.set_aside(receiver.source(), [sequence]).await?;
        }
        self.report_answer();
        Ok(())
    }
}
