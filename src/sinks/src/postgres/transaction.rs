// SPDX-License-Identifier: Apache-2.0
//! A batch as one transaction. It reads the sink's progress, sends the new rows, and replaces the progress unless another writer
//! has done so meanwhile. Each request has a savepoint, so a refusal undoes only that.

use std::iter;

use corqtt_platform::delivery::Reply;
use corqtt_shards::sinks::{SinkCopy, Stamped};
use tokio_postgres::error::{DbError, SqlState};

use super::dial::advise;
use super::insert::{is_over_limit, is_refusal, lacks_partition, line_of};
use super::layout::describe;
use super::names::table_name;
use super::rows::Rows;
use super::statement::Statement;
use super::{Postgres, Transaction};
use crate::progress::Progress;
use crate::{Failure, Written, shown};

impl<'a> Transaction<'a> {
    /// Reads the types for each batch, so that a changed table makes no dead letters.
    pub(crate) async fn begin(
        database: &'a Postgres,
        copies: &'a [SinkCopy],
        may_have_letters: bool,
    ) -> Result<Self, Failure> {
        let (connection, target) = (&database.connection, &database.target);
        // no type may change between its description and the rows
        let statements = format!(
            "{}; LOCK TABLE ONLY {} IN ROW EXCLUSIVE MODE; {}; SAVEPOINT rows; {}",
            connection.begin(),
            table_name(&target.table),
            describe(target),
            select_progress(database, "batch, encode(written, 'hex')"),
        );
        let answer = connection.query(&statements).await?;
        let (last_batch, progress) = read_progress(database, answer.last())?;
        let layout = database.layout_of(&answer)?;
        let statement = Statement::new(&layout, target).text(database.selection.each.is_none());
        let prepared = connection.wait(connection.client.prepare(&statement));
        Ok(Self {
            database,
            copies,
            may_have_letters,
            layout,
            statement: prepared.await?.map_err(advise)?,
            last_batch,
            progress,
            written: Written::default(),
        })
    }

    /// An empty batch needs the rights that any other does.
    pub(super) async fn try_rights(mut self) -> Result<(), Failure> {
        self.send(&[]).await?;
        self.end("ROLLBACK").await.map(drop)
    }

    pub(crate) async fn send(&mut self, batch: &[usize]) -> Result<Reply<Failure>, Failure> {
        let (database, mut rows) = (self.database, Rows::new(self, batch));
        let request = self.insert(iter::from_fn(|| rows.next_chunk()));
        let error = match database.connection.wait(request).await? {
            Ok(stored) => {
                let (progress, encoded) = (rows.progress, rows.encoded);
                let sent = encoded.sent_count();
                let ignored = stored.map_or(0, |stored| sent.saturating_sub(stored));
                self.progress = progress;
                return Ok(encoded.accepted(0, ignored, &mut self.written));
            }
            Err(error) => error,
        };
        while rows.next_chunk().is_some() {}
        let is_of_rows = |reply: &&DbError| rows.encoded.sent_count() > 0 && is_refusal(reply);
        let Some(reply) = error.as_db_error().filter(is_of_rows) else {
            return Err(advise(error));
        };
        let (why, is_alone) = (shown(reply.message(), 300), rows.encoded.count() == 1);
        // every row of the present would be refused
        if is_alone && lacks_partition(reply) && rows.is_first_timely() {
            let advice = "create that partition, or a default one";
            return Err(Failure::NotNow(format!("{why}; {advice}")));
        }
        let encoded = rows.encoded;
        // a limit is reached at some line, which need not be the one at fault
        let is_too_large = is_over_limit(reply) && !is_alone;
        self.written.is_too_large |= is_too_large;
        let line = line_of(reply).filter(|_| database.selection.each.is_none() && !is_too_large);
        let named = line.and_then(|line| line.checked_sub(1));
        self.undo_request().await?;
        Ok(encoded.refused(0, why, named))
    }

    /// A unique index also refuses the rows that a former owner has just committed.
    async fn undo_request(&self) -> Result<(), Failure> {
        let select = select_progress(self.database, "batch");
        let statements = format!("ROLLBACK TO rows; {select}");
        let answer = self.database.connection.query(&statements).await?;
        if answer.concat().pop().as_deref().unwrap_or("0") == self.last_batch.to_string() {
            return Ok(());
        }
        Err(Failure::Overtaken)
    }

    pub(crate) async fn commit(mut self, set_aside: &[usize]) -> Result<Written, Failure> {
        let copies = set_aside.iter().map(|at| &self.copies[*at]);
        for stamp in copies.filter_map(|copy| Stamped::read(copy.properties())) {
            self.progress.insert(stamp.id, self.last_batch + 1);
        }
        self.end("COMMIT").await
    }

    pub(crate) async fn roll_back(self) -> Result<(), Failure> {
        drop(self.statement);
        self.database.connection.query("ROLLBACK").await.map(drop)
    }

    /// Writes the progress and ends the transaction in one request, so that a writer that pauses holds no lock on that row.
    /// If the row has changed since it was read, `batch` becomes NULL, which fails the transaction.
    async fn end(mut self, command: &str) -> Result<Written, Failure> {
        drop(self.statement);
        let (database, last, next) = (self.database, self.last_batch, self.last_batch + 1);
        self.progress.prune(next);
        let statements = format!(
            "INSERT INTO {} AS known (sink, batch, written) VALUES ({}, {next}, decode('{}', 'hex')) \
             ON CONFLICT (sink) DO UPDATE SET batch = CASE known.batch WHEN {last} THEN {next} END, \
             written = excluded.written; {command}",
            database.progress_table,
            database.sink,
            hex::encode(self.progress.encode()),
        );
        let ended = database.connection.client.batch_execute(&statements);
        match database.connection.wait(ended).await? {
            Err(error) if error.code() == Some(&SqlState::NOT_NULL_VIOLATION) => {
                database.connection.query("ROLLBACK").await?;
                Err(Failure::Overtaken)
            }
            ended => ended.map(|()| self.written).map_err(advise),
        }
    }
}

fn select_progress(database: &Postgres, columns: &str) -> String {
    let (table, sink) = (&database.progress_table, &database.sink);
    format!("SELECT {columns} FROM {table} WHERE sink = {sink}")
}

fn read_progress(
    database: &Postgres,
    row: Option<&Vec<String>>,
) -> Result<(u64, Progress), Failure> {
    let Some([batch, written]) = row.map(Vec::as_slice) else {
        return Ok((0, Progress::default()));
    };
    let progress = hex::decode(written)
        .ok()
        .and_then(|bytes| Progress::decode(&bytes));
    batch.parse().ok().zip(progress).ok_or_else(|| {
        Failure::NotNow(format!(
            "the sink's row in {} has an unknown format; upgrade this node, or delete the row",
            database.progress_table
        ))
    })
}
