// SPDX-License-Identifier: Apache-2.0
//! Sends rows inside a transaction, and tells the search for bad messages what the server answers.

use std::iter;
use std::pin::pin;

use bytes::Bytes;
use futures_util::SinkExt;
use futures_util::future::try_join;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{Error, Statement};

use super::dial::{Connection, advise};
use super::layout::Format;
use super::rows::Rows;
use crate::{Entry, Failure, shown};

/// The SQLSTATEs that say nothing about rows: of the connection, the transaction, the login, a deadlock, resources, a lock,
/// a timeout or a shutdown, the system, and damage.
const PASSING: [&str; 11] = [
    "08", "25", "28", "40", "53", "55006", "55P03", "57", "58", "XX001", "XX002",
];
/// What stands before and behind the rows of the binary format.
const BINARY_FRAME: [&[u8]; 2] = [b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0", b"\xff\xff"];
const UNDO: &str = "ROLLBACK TO rows";

pub(super) struct Insert<'a> {
    pub(super) connection: &'a Connection,
    pub(super) format: Format,
    /// Whether the lines of a COPY are its messages.
    pub(super) has_one_row_each: bool,
    pub(super) is_upsert: bool,
}

impl Insert<'_> {
    /// Afterwards, the rows of all messages that are neither refused nor waiting are in the transaction.
    pub(super) async fn run(
        &self,
        statement: &str,
        rows: &mut Rows<'_>,
        batch: &[Entry],
        attempt: usize,
    ) -> Result<(), Failure> {
        let connection = self.connection;
        // a named statement stays on one server connection, since it ends within the transaction
        let prepared = connection
            .wait(connection.client.prepare(statement))
            .await?;
        let statement = prepared.map_err(advise)?;
        let all = iter::from_fn(|| rows.next_chunk());
        let mut outcome = connection
            .wait(self.send("SAVEPOINT rows", &statement, all))
            .await?;
        while rows.next_chunk().is_some() {}
        let mut sent = rows.encoded.len() as u64;
        if outcome.is_ok() || sent == 0 {
            let stored = outcome.map_err(advise)?.unwrap_or(sent);
            rows.encoded.count_ignored(sent.saturating_sub(stored));
            return Ok(());
        }
        let mut search = rows.encoded.search(batch, attempt);
        // its first request is the whole batch, which was sent already
        search.next_request();
        let mut first = 0;
        loop {
            let before = match outcome {
                Ok(stored) => {
                    rows.encoded
                        .count_ignored(sent.saturating_sub(stored.unwrap_or(sent)));
                    match stored {
                        Some(0) => search.ignored(),
                        _ => search.accepted(),
                    }
                    "RELEASE rows; SAVEPOINT rows"
                }
                Err(error) => {
                    let Some(reply) = error.as_db_error().filter(|reply| !is_passing(reply)) else {
                        return Err(advise(error));
                    };
                    // a late row that an older partition accepts is no evidence against the rows of the present
                    if sent == 1 && lacks_partition(reply) && rows.are_timely(first) {
                        let why = shown(reply.message(), 300);
                        return Err(Failure::NotNow(format!(
                            "{why}; create that partition, or a default one"
                        )));
                    }
                    let line = line_of(reply).filter(|_| self.has_one_row_each);
                    let culprit = line.and_then(|line| line.checked_sub(1));
                    // a limit is reached at some line, which need not be the one at fault
                    let is_too_large = is_over_limit(reply) && sent > 1;
                    rows.encoded.staged.is_too_large |= is_too_large;
                    let verdict = search.refused(culprit.filter(|_| !is_too_large));
                    rows.encoded.refused(verdict, shown(reply.message(), 300));
                    UNDO
                }
            };
            let Some(messages) = search.next_request() else {
                rows.encoded.end(&search.into_waiting());
                return connection.query(before).await.map(drop);
            };
            (first, sent) = (messages[0], messages.len() as u64);
            let part = iter::once(rows.of(messages));
            outcome = connection.wait(self.send(before, &statement, part)).await?;
        }
    }

    /// Runs the statements `before`, and then the one for the rows. Returns how many messages an upsert has stored.
    /// The count of any other statement says nothing, since it lacks the rows that a trigger has moved to another table.
    async fn send(
        &self,
        before: &str,
        statement: &Statement,
        chunks: impl Iterator<Item = Bytes>,
    ) -> Result<Option<u64>, Error> {
        let client = &self.connection.client;
        let [header, trailer] = match self.format {
            Format::Binary => BINARY_FRAME.map(Bytes::from_static),
            Format::Text => Default::default(),
            Format::Json => {
                let mut objects = Vec::new();
                for chunk in chunks {
                    objects.extend_from_slice(&chunk);
                    tokio::task::yield_now().await;
                }
                let array = Format::json_array(&objects);
                client.batch_execute(before).await?;
                if !self.is_upsert {
                    return client.execute(statement, &[&array]).await.map(|_| None);
                }
                let answer = client.query_one(statement, &[&array]).await?;
                return Ok(Some(answer.try_get::<_, i64>(0)?.unsigned_abs()));
            }
        };
        let ((), sink) = try_join(client.batch_execute(before), client.copy_in(statement)).await?;
        let mut sink = pin!(sink);
        sink.feed(header).await?;
        for chunk in chunks {
            sink.feed(chunk).await?;
            // lets the connection's task write it, and the other sinks and bridges work
            tokio::task::yield_now().await;
        }
        sink.feed(trailer).await?;
        sink.finish().await.map(|_| None)
    }
}

pub(super) fn is_passing(reply: &DbError) -> bool {
    let code = reply.code().code();
    PASSING.iter().any(|start| code.starts_with(start)) && !is_over_limit(reply)
}

/// A constraint or a trigger can give the same SQLSTATE, and the message depends on the server's language.
fn lacks_partition(reply: &DbError) -> bool {
    *reply.code() == SqlState::CHECK_VIOLATION && reply.routine() == Some("ExecFindPartition")
}

/// Whether a statement has exceeded a configured limit, such as TimescaleDB's on the rows that it may decompress.
fn is_over_limit(reply: &DbError) -> bool {
    *reply.code() == SqlState::CONFIGURATION_LIMIT_EXCEEDED
}

/// The line in a context like `COPY readings, line 7, column …`, in any language. It is only a hint, since the context quotes
/// messages.
fn line_of(reply: &DbError) -> Option<usize> {
    let context = reply
        .where_()?
        .lines()
        .find(|line| line.starts_with("COPY "))?;
    let (_, rest) = context.split_once(", ")?;
    let mut numbers = rest.split(|c: char| !c.is_ascii_digit());
    numbers.find(|digits| !digits.is_empty())?.parse().ok()
}
