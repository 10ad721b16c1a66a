// SPDX-License-Identifier: Apache-2.0
//! Writes batches to PostgreSQL. Each is one transaction, which reads the sink's progress, copies the new rows, and replaces
//! the progress unless another writer has done so meanwhile.

pub(crate) mod dial;
mod field;
mod hosts;
mod insert;
pub(crate) mod layout;
mod names;
mod rows;
mod statement;

use corqtt_settings::sinks::{DEFAULT_COLUMNS, PostgresTarget, Selection, SinkSettings, Target};
use jiff::tz::TimeZone;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use self::dial::{Connection, Dialer, advise};
use self::insert::{Insert, is_refusal};
use self::layout::{Format, Layout, describe};
use self::names::{PROGRESS_TABLE, literal, progress_name, table_name};
use self::rows::Rows;
use self::statement::Statement;
use crate::progress::Progress;
use crate::{Entry, Failure, Staged, not_now, shown, zone};

pub(crate) struct Postgres {
    connection: Connection,
    target: PostgresTarget,
    selection: Selection,
    zone: TimeZone,
    progress_table: String,
    /// The sink's name, as a literal.
    sink: String,
    /// Of the open transaction: the number of the last batch that it has seen, and its own progress.
    last_batch: u64,
    progress: Progress,
}

/// The statements that create the tables of a sink, as far as the settings define them.
pub fn create_statements(settings: &SinkSettings) -> Vec<String> {
    let Target::Postgres(target) = &settings.target else {
        return Vec::new();
    };
    let columns = DEFAULT_COLUMNS
        .map(|(name, _, kind)| format!("{name} {kind}"))
        .join(", ");
    let default = format!("CREATE TABLE {} ({columns});", table_name(&target.table));
    let default = target.columns.is_empty().then_some(default);
    default
        .into_iter()
        .chain([create_progress(&progress_name(&target.table))])
        .collect()
}

fn create_progress(name: &str) -> String {
    format!(
        "CREATE TABLE IF NOT EXISTS {name} (sink text PRIMARY KEY, batch bigint NOT NULL, written bytea NOT NULL);"
    )
}

impl Postgres {
    /// Only connects.
    pub(crate) async fn dial(
        settings: &SinkSettings,
        target: &PostgresTarget,
    ) -> Result<Self, Failure> {
        Ok(Self {
            zone: zone(settings).map_err(not_now)?,
            connection: Dialer::read(settings, target)
                .map_err(not_now)?
                .connect()
                .await?,
            target: target.clone(),
            selection: settings.selection.clone(),
            progress_table: progress_name(&target.table),
            sink: literal(&settings.name),
            last_batch: 0,
            progress: Progress::default(),
        })
    }

    pub(crate) async fn open(
        settings: &SinkSettings,
        target: &PostgresTarget,
    ) -> Result<Self, Failure> {
        let mut this = Self::dial(settings, target).await?;
        this.layout().await?;
        // IF NOT EXISTS alone would need the right to create tables
        if !this.find_progress().await? {
            let create = create_progress(&this.progress_table);
            let created = this.connection.client.batch_execute(&create);
            match this.connection.wait(created).await? {
                Err(error) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                    return Err(Failure::NotNow(format!(
                        "the sink may not create its table of progress; run {create} and grant its user SELECT, INSERT and UPDATE on it"
                    )));
                }
                created => created.map_err(advise)?,
            }
        }
        // an empty batch needs the rights that any other does
        let tried = match this.stage(&[], false).await {
            Ok(_) => this.end("ROLLBACK").await,
            Err(failure) => Err(failure),
        };
        match tried {
            Ok(()) | Err(Failure::Overtaken) => Ok(this),
            Err(failure) => Err(failure),
        }
    }

    /// Returns whether the table of progress exists. One on the search path stays in use, since it may have this sink's row.
    async fn find_progress(&mut self) -> Result<bool, Failure> {
        let query = format!(
            "SELECT to_regclass({}) IS NOT NULL, beside, to_regclass(beside) IS NOT NULL \
             FROM pg_catalog.pg_class, concat(relnamespace::regnamespace, '.{PROGRESS_TABLE}') beside WHERE oid = {}::regclass",
            literal(&self.progress_table),
            literal(&table_name(&self.target.table)),
        );
        match self.connection.query(&query).await?.concat().as_slice() {
            [is_found, beside, is_beside] if is_found == "f" => {
                if self.target.table.contains('.') {
                    return Ok(false);
                }
                self.progress_table.clone_from(beside);
                Ok(is_beside == "t")
            }
            _ => Ok(true),
        }
    }

    /// Why the columns' types would not take these rows, which are in [`Format::Json`].
    pub(crate) async fn try_rows(
        &self,
        layout: &Layout,
        rows: &[u8],
    ) -> Result<Option<String>, Failure> {
        let (query, array) = (layout.trial(), Format::json_array(rows));
        let tried = self.connection.wait(async {
            self.connection
                .client
                .query_typed(&query, &[(&array, Type::TEXT)])
                .await
        });
        let Err(error) = tried.await? else {
            return Ok(None);
        };
        match error.as_db_error().filter(|reply| is_refusal(reply)) {
            Some(reply) => Ok(Some(shown(reply.message(), 300))),
            None => Err(advise(error)),
        }
    }

    /// For [`Self::try_rows`].
    pub(crate) async fn layout(&self) -> Result<Layout, Failure> {
        let mut layout = self.layout_of(&self.connection.query(&describe(&self.target)).await?)?;
        layout.format = Format::Json;
        Ok(layout)
    }

    fn layout_of(&self, described: &[Vec<String>]) -> Result<Layout, Failure> {
        Layout::new(&self.target, self.zone.clone(), described).map_err(Failure::NotNow)
    }

    pub(crate) async fn probe(&self) -> Result<(), Failure> {
        self.layout().await.map(drop)
    }

    /// Reads the types for each batch, so that a changed table makes no dead letters.
    pub(crate) async fn stage(
        &mut self,
        batch: &[Entry],
        may_have_letters: bool,
    ) -> Result<Staged, Failure> {
        let select = format!(
            "SELECT batch, encode(written, 'hex') FROM {} WHERE sink = {}",
            self.progress_table, self.sink
        );
        // no type may change between its description and the rows
        let lock = format!(
            "LOCK TABLE ONLY {} IN ROW EXCLUSIVE MODE",
            table_name(&self.target.table)
        );
        let statements = [
            &*self.connection.begin(),
            &lock,
            &describe(&self.target),
            &select,
        ]
        .join("; ");
        let answer = self.connection.query(&statements).await?;
        (self.last_batch, self.progress) = self.read_progress(answer.last())?;
        let layout = self.layout_of(&answer)?;
        let mut rows = Rows::new(
            (&layout, &self.selection),
            (batch, may_have_letters),
            &mut self.progress,
            self.last_batch + 1,
        );
        let insert = Insert {
            connection: &self.connection,
            format: layout.format,
            has_one_row_each: self.selection.each.is_none(),
            is_upsert: !self.target.unique.is_empty(),
        };
        let statement = Statement::new(&layout, &self.target).text(insert.has_one_row_each);
        insert.run(&statement, &mut rows).await?;
        let staged = rows.into_staged();
        if !staged.refused.is_empty() {
            // a unique index also refuses the rows that a former owner has just committed
            let now = self.connection.query(&select).await?;
            if self.read_progress(now.last())?.0 != self.last_batch {
                self.roll_back().await?;
                return Err(Failure::Overtaken);
            }
        }
        Ok(staged)
    }

    fn read_progress(&self, row: Option<&Vec<String>>) -> Result<(u64, Progress), Failure> {
        let Some([batch, written]) = row.map(Vec::as_slice) else {
            return Ok((0, Progress::default()));
        };
        let progress = hex::decode(written)
            .ok()
            .and_then(|bytes| Progress::decode(&bytes));
        batch.parse().ok().zip(progress).ok_or_else(|| {
            Failure::NotNow(format!(
                "the sink's row in {} has an unknown format; upgrade this node, or delete the row",
                self.progress_table
            ))
        })
    }

    pub(crate) async fn commit(&mut self) -> Result<(), Failure> {
        self.end("COMMIT").await
    }

    pub(crate) async fn roll_back(&self) -> Result<(), Failure> {
        self.connection.query("ROLLBACK").await.map(drop)
    }

    /// Writes the progress and ends the transaction in one request, so that a writer that pauses holds no lock on that row.
    /// If the row has changed since it was read, `batch` becomes NULL, which fails the transaction.
    async fn end(&mut self, command: &str) -> Result<(), Failure> {
        let (last, next) = (self.last_batch, self.last_batch + 1);
        self.progress.prune(next);
        let statements = format!(
            "INSERT INTO {} AS known (sink, batch, written) VALUES ({}, {next}, decode('{}', 'hex')) \
             ON CONFLICT (sink) DO UPDATE SET batch = CASE known.batch WHEN {last} THEN {next} END, \
             written = excluded.written; {command}",
            self.progress_table,
            self.sink,
            hex::encode(self.progress.encode()),
        );
        let ended = self.connection.client.batch_execute(&statements);
        match self.connection.wait(ended).await? {
            Err(error) if error.code() == Some(&SqlState::NOT_NULL_VIOLATION) => {
                self.roll_back().await?;
                Err(Failure::Overtaken)
            }
            ended => ended.map_err(advise),
        }
    }
}
