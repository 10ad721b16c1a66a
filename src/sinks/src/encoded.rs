// SPDX-License-Identifier: Apache-2.0
//! What the messages of one request have given, and the reply that the database's answer makes of that.

use corqtt_platform::delivery::{NotAccepted, OTHER_TENANT, Reply};
use corqtt_settings::sources::EVERY_TENANT;
use corqtt_shards::sinks::{SinkCopy, Stamped};

use crate::Failure;

/// What the accepted requests of a batch come to, in messages.
#[derive(Debug, Default)]
pub struct Written {
    pub stored: u64,
    /// They give no row or point.
    pub unselected: u64,
    /// The database had them before.
    pub repeats: u64,
    /// An upsert has stored no row of them.
    pub ignored: u64,
    /// The server has refused a request of several messages for its size.
    pub is_too_large: bool,
}

/// A message is named by its position in the request.
#[derive(Default)]
pub(crate) struct Encoded {
    /// How many messages were looked at.
    count: usize,
    /// Those that have given rows or points.
    sent: Vec<usize>,
    unsendable: Vec<(usize, String)>,
    repeats: u64,
}

impl Encoded {
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) const fn sent_count(&self) -> usize {
        self.sent.len()
    }

    /// Takes the number of rows that the next message has given. Returns whether they are to be sent.
    pub(crate) fn add(&mut self, rows: Result<usize, String>) -> bool {
        let is_sent = matches!(rows, Ok(1..));
        self.sent.extend(is_sent.then_some(self.count));
        self.unsendable
            .extend(rows.err().map(|why| (self.count, why)));
        self.count += 1;
        is_sent
    }

    pub(crate) const fn add_repeat(&mut self) {
        self.count += 1;
        self.repeats += 1;
    }

    /// An upsert has stored nothing of `ignored` messages.
    pub(crate) fn accepted(
        self,
        batch: usize,
        ignored: usize,
        written: &mut Written,
    ) -> Reply<Failure> {
        let stored = self.sent.len() - ignored;
        written.stored += stored as u64;
        written.ignored += ignored as u64;
        written.repeats += self.repeats;
        written.unselected +=
            (self.count - self.sent.len() - self.unsendable.len()) as u64 - self.repeats;
        Reply {
            stored,
            unsendable: self.unsendable,
            ..Reply::new(batch, self.count, Ok(()))
        }
    }

    /// `named` is an index among the messages that were sent.
    pub(crate) fn refused(
        &self,
        batch: usize,
        why: String,
        named: Option<usize>,
    ) -> Reply<Failure> {
        Reply {
            culprit: named.and_then(|at| self.sent.get(at).copied()),
            ..Reply::new(batch, self.count, Err(NotAccepted::Refused(why)))
        }
    }
}

/// The stamp of a message for a sink of this `tenant`, which may have changed since the message was queued.
pub(crate) fn stamp_for<'a>(
    tenant: Option<&str>,
    copy: &'a SinkCopy,
) -> Result<Stamped<'a>, String> {
    match Stamped::read(copy.properties()) {
        None => Err("its stamp has an unknown format; upgrade all nodes".to_owned()),
        Some(stamp) if tenant == Some(EVERY_TENANT) || stamp.tenant == tenant => Ok(stamp),
        Some(_) => Err(OTHER_TENANT.to_owned()),
    }
}
