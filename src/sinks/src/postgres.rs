// SPDX-License-Identifier: Apache-2.0
//! A sink's connection to PostgreSQL, and its table of progress.

pub(crate) mod dial;
mod field;
mod hosts;
mod insert;
pub(crate) mod layout;
mod names;
mod rows;
mod statement;
mod transaction;

use corqtt_settings::sinks::{DEFAULT_COLUMNS, PostgresTarget, Selection, SinkSettings, Target};
use corqtt_shards::sinks::SinkCopy;
use jiff::tz::TimeZone;
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use self::dial::{Connection, Dialer, advise};
use self::insert::is_refusal;
use self::layout::{Format, Layout, describe};
use self::names::{PROGRESS_TABLE, literal, progress_name, table_name};
use crate::progress::Progress;
use crate::{Failure, Written, not_now, shown, zone};

pub(crate) struct Postgres {
    connection: Connection,
    target: PostgresTarget,
    selection: Selection,
    tenant: Option<String>,
    zone: TimeZone,
    progress_table: String,
    /// The sink's name, as a literal.
    sink: String,
}

/// The requests of one batch.
pub(crate) struct Transaction<'a> {
    database: &'a Postgres,
    copies: &'a [SinkCopy],
    may_have_letters: bool,
    layout: Layout,
    /// Ends within the transaction, so that its named statement stays on one of a pooler's server connections.
    statement: tokio_postgres::Statement,
    /// The number of the last batch that was committed.
    last_batch: u64,
    /// With the messages of the accepted requests.
    progress: Progress,
    pub(crate) written: Written,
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
            tenant: settings.tenant.clone(),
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
        let tried = async {
            Transaction::begin(&this, &[], false)
                .await?
                .try_rights()
                .await
        };
        match tried.await {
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
}
