// SPDX-License-Identifier: Apache-2.0
//! Sends rows inside a transaction, and sorts the server's answers.

use std::pin::pin;

use bytes::Bytes;
use futures_util::SinkExt;
use futures_util::future::try_join;
use tokio_postgres::Error;
use tokio_postgres::error::{DbError, SqlState};

use super::Transaction;
use super::layout::Format;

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
/// Keeps the rows so far, whatever becomes of the next.
const KEEP: &str = "RELEASE rows; SAVEPOINT rows";

impl Transaction<'_> {
    /// Returns how many messages an upsert has stored. The count of any other statement says nothing, since it lacks the rows that a
    /// trigger has moved to another table.
    pub(super) async fn insert(
        &self,
        chunks: impl Iterator<Item = Bytes>,
    ) -> Result<Option<usize>, Error> {
        let (client, statement) = (&self.database.connection.client, &self.statement);
        let [header, trailer] = match self.layout.format {
            Format::Binary => BINARY_FRAME.map(Bytes::from_static),
            Format::Text => Default::default(),
            Format::Json => {
                let mut objects = Vec::new();
                for chunk in chunks {
                    objects.extend_from_slice(&chunk);
                    tokio::task::yield_now().await;
                }
                let array = Format::json_array(&objects);
                client.batch_execute(KEEP).await?;
                if self.database.target.unique.is_empty() {
                    return client.execute(statement, &[&array]).await.map(|_| None);
                }
                let answer = client.query_one(statement, &[&array]).await?;
                return Ok(Some(answer.try_get::<_, i64>(0)?.unsigned_abs() as usize));
            }
        };
        let ((), sink) = try_join(client.batch_execute(KEEP), client.copy_in(statement)).await?;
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
pub(super) fn lacks_partition(reply: &DbError) -> bool {
    *reply.code() == SqlState::CHECK_VIOLATION && reply.routine() == Some("ExecFindPartition")
}

/// Whether a statement has exceeded a configured limit, such as TimescaleDB's on the rows that it may decompress.
pub(super) fn is_over_limit(reply: &DbError) -> bool {
    *reply.code() == SqlState::CONFIGURATION_LIMIT_EXCEEDED
}

/// The line in a context like `COPY readings, line 7, column …`, in any language. It is only a hint, since the context quotes
/// messages.
pub(super) fn line_of(reply: &DbError) -> Option<usize> {
    let context = reply
        .where_()?
        .lines()
        .find(|line| line.starts_with("COPY "))?;
    let (_, rest) = context.split_once(", ")?;
    let mut numbers = rest.split(|c: char| !c.is_ascii_digit());
    numbers.find(|digits| !digits.is_empty())?.parse().ok()
}
