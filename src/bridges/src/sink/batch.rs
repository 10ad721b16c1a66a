// SPDX-License-Identifier: Apache-2.0
//! A sink's batches: their size, and the database as the [`Receiver`] of their messages.

use std::time::{Duration, Instant};

use corqtt_codec::namespace;
use corqtt_events::dead_letters::{Content, DeadLetter, NewLetter};
use corqtt_events::delivery::{Pass, Receiver, Sequence, SessionLoan};
use corqtt_platform::delivery::{NotAccepted, Reply};
use corqtt_port::kernel::wall_ms;
use corqtt_shards::sinks::{SinkCopy, Stamped};
use corqtt_sinks::{Batch, Failure, Writer, Written};

use super::Sink;
use crate::status::{Counts, Skip};

/// A batch begins small and grows while it is quick, so that a slow link costs no timeout.
pub(super) const FIRST_BYTES: usize = 64 << 10;
pub(super) const BYTES_MAX: usize = 4 << 20;
/// How long a size is kept after the server has refused a larger one.
const TOO_LARGE_HOLD: Duration = Duration::from_secs(300);
/// How often in a pass a batch may be overtaken before the sink reports it. A former owner does it once.
const OVERTAKEN_MAX: u32 = 3;

/// The messages of a loan that their session still has, as indices.
struct Unwritten<'a> {
    loan: &'a SessionLoan,
    /// They ascend.
    pending: Vec<usize>,
    /// They are dead letters, which the next commit records.
    set_aside: Vec<usize>,
}

impl Sink<'_> {
    pub(super) fn bytes_max(&self) -> usize {
        self.limit.borrow().bytes()
    }

    pub(super) async fn write_loan(&self, loan: &SessionLoan) {
        let mut unwritten = Unwritten {
            loan,
            pending: Vec::from_iter(0..loan.copies.len()),
            set_aside: Vec::new(),
        };
        let write = async |writer: &Writer| self.write_all(writer, &mut unwritten).await;
        self.keep_trying(write).await;
    }

    /// Writes batches until the loan is done, or a dead letter finds no room.
    async fn write_all(
        &self,
        writer: &Writer,
        unwritten: &mut Unwritten<'_>,
    ) -> Result<Pass, Failure> {
        let (before, mut attempts) = (unwritten.pending.len(), 1..OVERTAKEN_MAX);
        while !(unwritten.pending.is_empty() && unwritten.set_aside.is_empty()) {
            let copies = &unwritten.loan.copies;
            let pending = unwritten.pending.iter().map(|at| &copies[*at]);
            let count = SinkCopy::count_within(pending.clone(), self.bytes_max());
            let bytes: usize = pending.take(count).map(SinkCopy::size).sum();
            match self.write(writer, unwritten, (count, bytes)).await {
                Ok(()) if self.no_room.get().is_none() => {}
                Ok(()) if unwritten.pending.len() < before => return Ok(Pass::Partial),
                Ok(()) => return Ok(Pass::Fruitless),
                Err(Failure::Overtaken) if attempts.next().is_some() => {}
                Err(failure) => {
                    if matches!(failure, Failure::Overloaded(_)) && count > 0 {
                        let bytes = bytes.min(2 * FIRST_BYTES);
                        self.limit.borrow_mut().failed(bytes, Instant::now());
                    }
                    return Err(failure);
                }
            }
        }
        Ok(Pass::Done)
    }

    /// One commit, of the first `count` pending messages, which have so many `bytes`.
    async fn write(
        &self,
        writer: &Writer,
        unwritten: &mut Unwritten<'_>,
        (count, bytes): (usize, usize),
    ) -> Result<(), Failure> {
        let (copies, began) = (&unwritten.loan.copies, Instant::now());
        let is_full = unwritten.loan.is_full || count < unwritten.pending.len();
        let mut database = Database {
            batch: writer.begin(copies, self.inherited.get() > 0).await?,
            copies,
            source: &self.source,
            refused: Vec::new(),
        };
        let (mut done, mut sequence) = (
            unwritten.pending[..count].to_vec(),
            Sequence::<usize>::default(),
        );
        sequence.pending.extend(&done);
        let sent = match database.batch.is_ordered() {
            true => {
                (self
                    .sender
                    .advance(&mut database, vec![&mut sequence], |_| false))
                .await
            }
            false => (self.sender.advance_unordered(&mut database, &mut sequence)).await,
        };
        let is_quick = began.elapsed() < self.settings.timeout / 4;
        // before the commit, after which these messages count as written
        let stored = self.sender.set_aside(&self.source, [&mut sequence]).await;
        let (batch, mut letters) = (database.batch, database.refused);
        let mut left = Vec::from(sequence.pending);
        remove_all(&mut letters, &mut left);
        remove_all(&mut done, &mut left);
        remove_all(&mut unwritten.pending, &mut letters);
        remove_all(&mut done, &mut letters);
        if !letters.is_empty() {
            self.count(&Written::default(), letters.len());
            self.status.borrow().health().show_refusal();
        }
        unwritten.set_aside.extend(&letters);
        self.no_room.set(match sent {
            Ok(()) => stored.err(),
            Err(Failure::NoRoom(no_room)) => Some(no_room),
            Err(Failure::Overtaken) => {
                return batch.roll_back().await.and(Err(Failure::Overtaken));
            }
            Err(failure) => return Err(failure),
        });

        let written = batch.commit(&unwritten.set_aside).await?;
        remove_all(&mut unwritten.pending, &mut done);
        done.append(&mut unwritten.set_aside);
        // first, so that no message leaves the queue uncounted
        self.count(&written, 0);
        self.reader.finish(done.iter().map(|at| &copies[*at]));
        let new = done.len() - written.repeats as usize;
        self.inherited.update(|left| left.saturating_sub(new));
        let (mut limit, now) = (self.limit.borrow_mut(), Instant::now());
        // one message that is too large by itself says nothing about the size of a batch
        if written.is_too_large && letters.is_empty() {
            limit.failed(bytes, now + TOO_LARGE_HOLD);
        } else if is_quick && is_full {
            limit.succeeded(now);
        }
        Ok(())
    }

    /// The inner error is why the letter is refused again.
    pub(super) async fn resend(
        &self,
        writer: &Writer,
        letter: &DeadLetter,
    ) -> Result<Result<(), String>, Failure> {
        let Content::Message { properties, .. } = &letter.content else {
            return Ok(Err("it is no message of a sink".to_owned()));
        };
        let copies = [SinkCopy::new(
            &Stamped::for_resending(properties),
            &letter.payload,
        )];
        let mut batch = writer.begin(&copies, false).await?;
        let mut reply = batch.send(&[&[0]]).await;
        let why = match (reply.answer, reply.unsendable.pop()) {
            (Err(NotAccepted::Failed(failure)), _) => return Err(failure),
            (Err(NotAccepted::Refused(why)), _) | (_, Some((_, why))) => why,
            _ if batch.written().unselected > 0 => {
                "the sink's only or each gives it no row".to_owned()
            }
            _ => {
                self.count(&batch.commit(&[]).await?, 0);
                return Ok(Ok(()));
            }
        };
        batch.roll_back().await.map(|()| Err(why))
    }

    fn count(&self, written: &Written, set_aside: usize) {
        let mut counts = Counts {
            forwarded: written.stored,
            ..Counts::default()
        };
        counts.skipped[Skip::Duplicate as usize] = written.repeats;
        counts.skipped[Skip::NoRule as usize] = written.unselected;
        counts.skipped[Skip::Ignored as usize] = written.ignored;
        counts.skipped[Skip::Refused as usize] = set_aside as u64;
        (self.status.borrow_mut()).add_traffic(&counts, &Counts::default());
    }
}

fn remove_all(indices: &mut Vec<usize>, removed: &mut [usize]) {
    removed.sort_unstable();
    indices.retain(|at| removed.binary_search(at).is_err());
}

struct Database<'a> {
    batch: Batch<'a>,
    copies: &'a [SinkCopy],
    source: &'a str,
    /// The messages that are to become dead letters.
    refused: Vec<usize>,
}

impl Receiver<usize> for Database<'_> {
    type Failure = Failure;

    fn source(&self) -> &str {
        self.source
    }

    async fn send(&mut self, batches: &[&[usize]]) -> Vec<Reply<Failure>> {
        vec![self.batch.send(batches).await]
    }

    fn letter(&mut self, index: &usize, reason: String) -> NewLetter {
        self.refused.push(*index);
        let copy = &self.copies[*index];
        let stamp = Stamped::read(copy.properties());
        let topic = stamp.map(|stamp| match stamp.tenant {
            Some(tenant) => format!("{}{tenant}/{}", namespace::ALL_TENANTS, stamp.topic),
            None => stamp.topic.to_owned(),
        });
        let letter = DeadLetter {
            at_ms: wall_ms(),
            reason,
            content: Content::Message {
                is_outbound: true,
                topic: topic.unwrap_or_default(),
                qos: 1,
                retain: false,
                properties: copy.properties().into(),
                expires_at_ms: None,
                retry_id: None,
            },
            payload: copy.payload().into(),
        };
        let tenant = stamp.and_then(|stamp| stamp.namespace().or(stamp.tenant));
        NewLetter {
            letter,
            tenant: tenant.map(str::to_owned),
            is_retried: true,
        }
    }
}
