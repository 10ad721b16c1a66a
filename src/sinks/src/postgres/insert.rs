// SPDX-License-Identifier: Apache-2.0
//! Sends rows inside a transaction, and sorts the server's answers. Each request has a savepoint, so a refusal undoes only that.

use std::iter;
use std::pin::pin;

use bytes::Bytes;
use corqtt_platform::delivery::Bisection;
use futures_util::SinkExt;
use futures_util::future::try_join;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::{Error, Statement};

use super::dial::{Connection, advise};
use super::layout::Format;
use super::rows::Rows;
use crate::{Failure, shown};

/// The classes and SQLSTATEs that a row can cause (PostgreSQL's manual, appendix A). Any other error is a failure.
const REFUSALS: [&str; 10] = [
    "21",    // an upsert meets one row twice
    "22",    // a value does not fit its type
    "23",    // a constraint
    "42601", // a value of a type with a syntax of its own, such as tsquery or ltree
    "44",    // a view's check option
    "53400", // a configured limit
    "54000", // a row or an index entry is too large
    "54001", // a value is nested too deeply
    "P0",    // a trigger raises an exception
    "XX000", // a value of an extension's type, such as PostGIS's geometry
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
    /// Afterwards, the rows of all messages that are not refused are in the transaction.
    pub(super) async fn run(&self, statement: &str, rows: &mut Rows<'_>) -> Result<(), Failure> {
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
        let (mut bisection, mut sent) = (Bisection::default(), 0..rows.encoded.len());
        loop {
            let (count, is_whole) = (sent.len(), sent.len() == rows.encoded.len());
            let before = match outcome {
                Ok(stored) => {
                    let ignored = stored.map_or(0, |stored| (count as u64).saturating_sub(stored));
                    rows.encoded.handle_acceptance(count as u64, ignored);
                    if is_whole {
                        return Ok(());
                    }
                    bisection.handle_acceptance(count);
                    sent.start = sent.end;
                    "RELEASE rows; SAVEPOINT rows"
                }
                Err(error) => {
                    let is_of_rows = |reply: &&DbError| count > 0 && is_refusal(reply);
                    let Some(reply) = error.as_db_error().filter(is_of_rows) else {
                        return Err(advise(error));
                    };
                    let why = shown(reply.message(), 300);
                    // every row of the present would be refused
                    if count == 1 && lacks_partition(reply) && rows.are_timely(sent.start) {
                        return Err(Failure::NotNow(format!(
                            "{why}; create that partition, or a default one"
                        )));
                    }
                    // a limit is reached at some line, which need not be the one at fault
                    let is_too_large = is_over_limit(reply) && count > 1;
                    rows.encoded.staged.is_too_large |= is_too_large;
                    let line = line_of(reply).filter(|_| self.has_one_row_each && !is_too_large);
                    if bisection.handle_refusal(count, line.and_then(|line| line.checked_sub(1))) {
                        rows.encoded.handle_refusal(sent.start, why);
                        sent.start = sent.end;
                    }
                    UNDO
                }
            };
            sent.end = sent.start + bisection.count_max().min(rows.encoded.len() - sent.start);
            if sent.is_empty() {
                return connection.query(before).await.map(drop);
            }
            let part = iter::once(rows.of(sent.clone()));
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

pub(super) fn is_refusal(reply: &DbError) -> bool {
    match *reply.code() {
        // a policy of row-level security, and not a missing right
        SqlState::INSUFFICIENT_PRIVILEGE => reply.routine() == Some("ExecWithCheckOptions"),
        SqlState::SEQUENCE_GENERATOR_LIMIT_EXCEEDED => false,
        ref state => REFUSALS.iter().any(|start| state.code().starts_with(start)),
    }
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
