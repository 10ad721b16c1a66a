// SPDX-License-Identifier: Apache-2.0
//! Turns stamped messages into rows and points, and writes them. docs/internals/sinks.md has the design.
//!
//! This crate only encodes, sends and sorts the answers. The driver in `corqtt_events::delivery` decides what to send next.

mod encoded;
mod influx;
mod json;
mod postgres;
mod preview;
mod progress;
mod reading;
mod senml;
mod value;

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use corqtt_platform::delivery::{NoRoom, NotAccepted, Reply};
use corqtt_settings::sinks::{SinkSettings, Target};
use corqtt_shards::sinks::SinkCopy;
use jiff::tz::TimeZone;

pub use self::encoded::Written;
use self::influx::{Influx, Posts};
pub use self::postgres::create_statements;
use self::postgres::{Postgres, Transaction};
pub use self::preview::{Cell, Preview, preview};

/// What the items of one message may come to. Each can repeat the whole payload.
const ITEMS_BYTES_MAX: usize = 16 << 20;
/// A request takes no further message above this part of `memory-max`. Its rows are copied up to three times on their way.
const REQUEST_PART: u64 = 32;

/// Why a batch has to be written again. No message is at fault.
#[derive(Clone, Debug)]
pub enum Failure {
    /// Another writer has recorded progress for this sink meanwhile. The connection can be used again.
    Overtaken,
    /// With the next step. The connection is to be dropped.
    NotNow(String),
    /// As `NotNow`; a smaller batch may pass, as after a timeout.
    Overloaded(String),
    /// As `NotNow`, with the pause that the server asks for.
    RetryAfter(String, Duration),
    /// A refused message has to stay. What was accepted can be committed.
    NoRoom(NoRoom),
}

impl From<NoRoom> for Failure {
    fn from(no_room: NoRoom) -> Self {
        Self::NoRoom(no_room)
    }
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Overtaken => "another broker keeps writing as a sink of this name; give each broker's sink a name of its own".to_owned(),
            Failure::NotNow(why) | Failure::Overloaded(why) | Failure::RetryAfter(why, _) => why,
            Failure::NoRoom(no_room) => no_room.to_string(),
        }
    }
}

/// A connection to a sink's database. Its futures need a Tokio runtime.
pub struct Writer(Database);

enum Database {
    Postgres(Box<Postgres>),
    Influx(Box<Influx>),
}

impl Writer {
    /// Reads the files that the settings name, and makes sure that the database would take a batch.
    pub async fn connect(settings: &SinkSettings) -> Result<Self, Failure> {
        Ok(Self(match &settings.target {
            Target::Postgres(to) => Database::Postgres(Postgres::open(settings, to).await?.into()),
            Target::Influx(to) => Database::Influx(Influx::open(settings, to).await?.into()),
        }))
    }

    /// Whether the database is still there.
    pub async fn probe(&self) -> Result<(), Failure> {
        match &self.0 {
            Database::Postgres(database) => database.layout().await.map(drop),
            Database::Influx(database) => database.probe().await,
        }
    }

    /// [`Batch::commit`] or [`Batch::roll_back`] has to follow, unless the connection is dropped.
    /// `may_have_letters`: an earlier run of the sink may have set some of these copies aside, and ended before its commit.
    pub async fn begin<'a>(
        &'a self,
        copies: &'a [SinkCopy],
        may_have_letters: bool,
    ) -> Result<Batch<'a>, Failure> {
        Ok(Batch(match &self.0 {
            Database::Postgres(database) => {
                let transaction = Transaction::begin(database, copies, may_have_letters);
                Writing::Postgres(transaction.await?.into())
            }
            Database::Influx(database) => Writing::Influx(Posts::new(database, copies)),
        }))
    }
}

/// The requests that one commit ends. A message is named by the index of its copy.
pub struct Batch<'a>(Writing<'a>);

enum Writing<'a> {
    Postgres(Box<Transaction<'a>>),
    Influx(Posts<'a>),
}

impl Batch<'_> {
    /// Otherwise several requests can be under way.
    pub const fn is_ordered(&self) -> bool {
        matches!(self.0, Writing::Postgres(_))
    }

    /// Sends the first messages of some of the `batches`, and returns at the first answer.
    pub async fn send(&mut self, batches: &[&[usize]]) -> Reply<Failure> {
        match &mut self.0 {
            Writing::Postgres(transaction) => {
                let failed = |why| Reply::new(0, 0, Err(NotAccepted::Failed(why)));
                transaction.send(batches[0]).await.unwrap_or_else(failed)
            }
            Writing::Influx(posts) => posts.send(batches).await,
        }
    }

    /// So far.
    pub fn written(&self) -> &Written {
        match &self.0 {
            Writing::Postgres(transaction) => &transaction.written,
            Writing::Influx(posts) => &posts.written,
        }
    }

    /// The messages that are `set_aside` count as written from now on, so their dead letters must be stored.
    pub async fn commit(self, set_aside: &[usize]) -> Result<Written, Failure> {
        match self.0 {
            Writing::Postgres(transaction) => transaction.commit(set_aside).await,
            Writing::Influx(posts) => posts.commit().await,
        }
    }

    /// InfluxDB keeps what it has accepted.
    pub async fn roll_back(self) -> Result<(), Failure> {
        match self.0 {
            Writing::Postgres(transaction) => transaction.roll_back().await,
            Writing::Influx(_) => Ok(()),
        }
    }
}

/// Finds the errors in a sink's URL, zone and files, without a connection.
pub fn check(settings: &SinkSettings) -> anyhow::Result<()> {
    zone(settings)?;
    match &settings.target {
        Target::Postgres(to) => postgres::dial::Dialer::read(settings, to).map(drop),
        Target::Influx(to) => Influx::read(settings, to).map(drop),
    }
}

fn zone(settings: &SinkSettings) -> anyhow::Result<TimeZone> {
    match &*settings.time_zone {
        "UTC" => Ok(TimeZone::UTC),
        name => TimeZone::get(name).ok().with_context(|| {
            format!("time-zone: {name:?} is unknown; write a name like Europe/Berlin, and install the package tzdata")
        }),
    }
}

fn identity(settings: &SinkSettings) -> Option<(&Path, &Path)> {
    let (chain, key) = settings.identity.as_ref()?;
    Some((chain, key))
}

fn not_now(error: impl Into<anyhow::Error>) -> Failure {
    Failure::NotNow(format!("{:#}", error.into()))
}

/// Bounds what the `parts` of one message come to.
fn check_size(parts: &str, bytes: usize) -> Result<(), String> {
    if bytes > ITEMS_BYTES_MAX {
        let mib = ITEMS_BYTES_MAX >> 20;
        return Err(format!("its {parts} come to more than {mib} MiB"));
    }
    Ok(())
}

/// The start of a text that a client or a database has chosen.
fn shown(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).collect()
}
