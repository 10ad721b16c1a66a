// SPDX-License-Identifier: Apache-2.0
//! Turns stamped messages into rows and points, and writes them. docs/internals/sinks.md has the design.
//!
//! The bridges' thread runs each sink, and owns its session, state and dead letters.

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
use bytes::{Bytes, BytesMut};
use corqtt_settings::sinks::{SinkSettings, Target};
use corqtt_shards::sinks::Stamped;
use jiff::tz::TimeZone;

use self::influx::Influx;
use self::postgres::Postgres;
pub use self::postgres::create_statements;
pub use self::preview::{Cell, Preview, preview};

const ARENA_BYTES: usize = 32 << 10;
/// What the items of one message may come to. Each can repeat the whole payload.
const ITEMS_BYTES_MAX: usize = 16 << 20;

/// A sink's copy of a message.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The properties, then the payload.
    bytes: Bytes,
    payload_at: usize,
    /// It has become a dead letter, so only its id is recorded.
    pub is_set_aside: bool,
}

impl Entry {
    /// Entries that follow each other share the allocations of `arena`.
    pub fn new(properties: &[u8], payload: &[u8], arena: &mut BytesMut) -> Self {
        let size = properties.len() + payload.len();
        if arena.capacity() < size {
            *arena = BytesMut::with_capacity(ARENA_BYTES.max(size));
        }
        arena.extend_from_slice(properties);
        arena.extend_from_slice(payload);
        Self {
            bytes: arena.split().freeze(),
            payload_at: properties.len(),
            is_set_aside: false,
        }
    }

    pub fn properties(&self) -> &[u8] {
        &self.bytes[..self.payload_at]
    }

    pub fn payload(&self) -> &[u8] {
        &self.bytes[self.payload_at..]
    }

    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// # Errors
    /// The reason for a dead letter.
    pub fn stamp(&self) -> Result<Stamped<'_>, String> {
        Stamped::read(self.properties())
            .ok_or_else(|| "its stamp has an unknown format; upgrade all nodes".to_owned())
    }
}

/// What a batch comes to, if it is committed.
#[derive(Debug, Default)]
pub struct Staged {
    /// How many entries were looked at. The others are left for the next batch.
    pub taken: usize,
    pub written: u64,
    /// Entries that give no row or point.
    pub unselected: u64,
    /// Entries that the database had before.
    pub repeats: u64,
    /// Entries of which an upsert has stored no row.
    pub ignored: u64,
    /// In the order of their entries.
    pub refused: Vec<Refusal>,
    /// When the database last accepted a request (ms since 1970).
    pub accepted_ms: Option<u64>,
    /// The server has refused a request of several messages for its size, and then no message by itself.
    pub is_too_large: bool,
}

/// An entry that is at fault.
#[derive(Debug)]
pub struct Refusal {
    pub index: usize,
    pub reason: String,
    /// When the database has refused it (ms since 1970). `None`: it could not be sent.
    pub at_ms: Option<u64>,
}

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
}

impl From<Failure> for String {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Overtaken => "another broker keeps writing as a sink of this name; give each broker's sink a name of its own".to_owned(),
            Failure::NotNow(why) | Failure::Overloaded(why) | Failure::RetryAfter(why, _) => why,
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
    pub async fn probe(&mut self) -> Result<(), Failure> {
        match &mut self.0 {
            Database::Postgres(database) => database.probe().await,
            Database::Influx(database) => database.probe().await,
        }
    }

    /// Writes a batch, which [`Self::commit`] or [`Self::roll_back`] has to follow. Dead letters are stored in between.
    /// `may_have_letters`: an earlier run of the sink may have set some of these entries aside, and ended before its commit.
    pub async fn stage(
        &mut self,
        batch: &[Entry],
        may_have_letters: bool,
    ) -> Result<Staged, Failure> {
        match &mut self.0 {
            Database::Postgres(database) => database.stage(batch, may_have_letters).await,
            Database::Influx(database) => database.write(batch).await,
        }
    }

    pub async fn commit(&mut self) -> Result<(), Failure> {
        match &mut self.0 {
            Database::Postgres(database) => database.commit().await,
            Database::Influx(_) => Ok(()),
        }
    }

    /// InfluxDB keeps what it has accepted.
    pub async fn roll_back(&mut self) -> Result<(), Failure> {
        match &mut self.0 {
            Database::Postgres(database) => database.roll_back().await,
            Database::Influx(_) => Ok(()),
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
