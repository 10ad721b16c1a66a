// SPDX-License-Identifier: Apache-2.0
//! Sends rows by COPY inside a transaction, and finds the ones that the server refuses.

use std::ops::Range;
use std::pin::pin;

use bytes::Bytes;
use futures_util::SinkExt;
use futures_util::future::try_join;
use tokio_postgres::error::DbError;
use tokio_postgres::{Error, Statement};

use super::dial::{Connection, advise};
use crate::{Failure, shown};

/// The classes of SQLSTATE for a row's own fault: a value, a constraint, a view's check, a limit of size, and a trigger's RAISE.
const OF_ROW: [&str; 5] = ["22", "23", "44", "54", "P0"];
/// What types such as `ltree`, `tsvector` and PostGIS's say of a value that they cannot read.
const OF_VALUE: [&str; 3] = ["42601", "42704", "XX000"];
/// After a refusal, the next COPY has at least so many rows. Beginning one costs about as much as these.
const STEP_MIN: usize = 256;

/// What stands before and behind the rows of the binary format.
const BINARY_FRAME: [&[u8]; 2] = [b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0", b"\xff\xff"];

pub(super) struct Rows {
    pub(super) is_binary: bool,
    pub(super) bytes: Vec<u8>,
    /// Of each row: where it ends in `bytes`, and the index of its entry.
    pub(super) ends: Vec<(usize, usize)>,
}

impl Rows {
    fn slice(&self, rows: Range<usize>) -> Bytes {
        let start_of = |row: usize| row.checked_sub(1).map_or(0, |before| self.ends[before].0);
        let [header, trailer] = if self.is_binary {
            BINARY_FRAME
        } else {
            [&[][..]; 2]
        };
        [
            header,
            &self.bytes[start_of(rows.start)..start_of(rows.end)],
            trailer,
        ]
        .concat()
        .into()
    }
}

/// Returns the entries whose rows were refused, with the reasons. All other rows are in the transaction.
pub(super) async fn copy(
    connection: &Connection,
    statement: &str,
    rows: &Rows,
) -> Result<Vec<(usize, String)>, Failure> {
    // a named statement stays on one server connection, since it ends within the transaction
    let prepared = connection
        .wait(connection.client.prepare(statement))
        .await?;
    let statement = prepared.map_err(advise)?;
    let (mut refused, mut before) = (Vec::new(), "SAVEPOINT rows");
    // `planned` has the ends of the next parts, the nearest last
    let (mut at, mut step, mut planned) = (0, rows.ends.len(), Vec::new());
    loop {
        let end = planned
            .pop()
            .unwrap_or_else(|| rows.ends.len().min(at + step));
        let sent = send(connection, before, &statement, rows.slice(at..end));
        match connection.wait(sent).await? {
            Ok(()) => {
                (at, before) = (end, "RELEASE rows; SAVEPOINT rows");
                if planned.is_empty() {
                    step = rows.ends.len().min(2 * step);
                }
            }
            Err(error) => {
                let Some(reply) = error
                    .as_db_error()
                    .filter(|reply| end > at && is_of_row(reply))
                else {
                    return Err(advise(error));
                };
                before = "ROLLBACK TO rows";
                match line_of(reply).filter(|line| (1..=end - at).contains(line)) {
                    _ if end - at == 1 => {
                        refused.push((rows.ends[at].1, shown(reply.message(), 300)));
                        at = end;
                    }
                    Some(line) => {
                        planned.push(at + line);
                        planned.extend((line > 1).then_some(at + line - 1));
                        step = STEP_MIN.max(line);
                    }
                    None => planned.extend([end, at.midpoint(end)]),
                }
            }
        }
        if at == rows.ends.len() {
            if before.starts_with("ROLLBACK") {
                connection.query(before).await?;
            }
            return Ok(refused);
        }
    }
}

async fn send(
    connection: &Connection,
    before: &str,
    statement: &Statement,
    rows: Bytes,
) -> Result<(), Error> {
    let client = &connection.client;
    let ((), sink) = try_join(client.batch_execute(before), client.copy_in(statement)).await?;
    let mut sink = pin!(sink);
    sink.feed(rows).await?;
    sink.finish().await.map(drop)
}

fn is_of_row(reply: &DbError) -> bool {
    let code = reply.code().code();
    // an error in a trigger has that trigger's context first
    let is_reading = reply
        .where_()
        .is_some_and(|context| context.starts_with("COPY "));
    OF_ROW.iter().any(|class| code.starts_with(class)) || is_reading && OF_VALUE.contains(&code)
}

/// The line in a context like `COPY readings, line 7, column …`, in any language. It is only a hint: the context quotes
/// messages, so a row is refused only when it fails alone.
fn line_of(reply: &DbError) -> Option<usize> {
    let context = reply
        .where_()?
        .lines()
        .find(|line| line.starts_with("COPY "))?;
    let (_, rest) = context.split_once(", ")?;
    let mut numbers = rest.split(|c: char| !c.is_ascii_digit());
    numbers.find(|digits| !digits.is_empty())?.parse().ok()
}
