// SPDX-License-Identifier: Apache-2.0
//! Sends rows by COPY inside a transaction, and finds the ones that the server refuses.

use std::iter;
use std::pin::pin;

use bytes::Bytes;
use futures_util::SinkExt;
use futures_util::future::try_join;
use tokio_postgres::error::DbError;
use tokio_postgres::{Error, Statement};

use super::dial::{Connection, advise};
use super::rows::Rows;
use crate::{Failure, shown};

/// The classes of SQLSTATE for a row's own fault: a value, a constraint, a view's check, a limit of size, and a trigger's RAISE.
const OF_ROW: [&str; 5] = ["22", "23", "44", "54", "P0"];
/// What types such as `ltree`, `tsvector` and PostGIS's say of a value that they cannot read.
const OF_VALUE: [&str; 3] = ["42601", "42704", "XX000"];
/// After a refusal, the next COPY has at least so many rows. Beginning one costs about as much as these.
const STEP_MIN: usize = 256;
const UNDO: &str = "ROLLBACK TO rows";

/// Afterwards, all rows that were not refused are in the transaction.
pub(super) async fn copy(
    connection: &Connection,
    statement: &str,
    rows: &mut Rows<'_>,
) -> Result<(), Failure> {
    // a named statement stays on one server connection, since it ends within the transaction
    let prepared = connection
        .wait(connection.client.prepare(statement))
        .await?;
    let (statement, frame) = (prepared.map_err(advise)?, rows.frame());
    let all = iter::from_fn(|| rows.next_chunk());
    let mut outcome = connection
        .wait(send(connection, "SAVEPOINT rows", &statement, &frame, all))
        .await?;
    while rows.next_chunk().is_some() {}
    // `planned` has the ends of the next parts, the nearest last
    let (mut at, mut end, mut step, mut planned) = (0, rows.len(), STEP_MIN, Vec::new());
    loop {
        match &outcome {
            Ok(()) if planned.is_empty() => (at, step) = (end, rows.len().min(2 * step)),
            Ok(()) => at = end,
            Err(error) => {
                let reply = error
                    .as_db_error()
                    .filter(|reply| end > at && is_of_row(reply));
                let Some(reply) = reply else {
                    return outcome.map_err(advise);
                };
                match line_of(reply).filter(|line| (1..=end - at).contains(line)) {
                    _ if end - at == 1 => {
                        rows.refuse(at, shown(reply.message(), 300));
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
        let before = match outcome {
            Ok(()) if at == rows.len() => return Ok(()),
            Ok(()) => "RELEASE rows; SAVEPOINT rows",
            Err(_) if at == rows.len() => return connection.query(UNDO).await.map(drop),
            Err(_) => UNDO,
        };
        end = planned.pop().unwrap_or_else(|| rows.len().min(at + step));
        let part = iter::once(rows.slice(at..end));
        outcome = connection
            .wait(send(connection, before, &statement, &frame, part))
            .await?;
    }
}

/// Runs the statements `before`, and one COPY.
async fn send(
    connection: &Connection,
    before: &str,
    statement: &Statement,
    [header, trailer]: &[Bytes; 2],
    chunks: impl Iterator<Item = Bytes>,
) -> Result<(), Error> {
    let client = &connection.client;
    let ((), sink) = try_join(client.batch_execute(before), client.copy_in(statement)).await?;
    let mut sink = pin!(sink);
    sink.feed(header.clone()).await?;
    for chunk in chunks {
        sink.feed(chunk).await?;
        // lets the connection's task write it, and the other sinks and bridges work
        tokio::task::yield_now().await;
    }
    sink.feed(trailer.clone()).await?;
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
