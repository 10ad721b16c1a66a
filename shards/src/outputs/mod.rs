// SPDX-License-Identifier: Apache-2.0
//! The queues of sinks, bridges, declared groups, webhooks, Kafka and dead letters. docs/internals/outputs.md has the design.

pub(crate) mod census;
mod chunk;
mod directory;
mod exporters;
pub(crate) mod gates;
pub mod letter;
mod letter_room;
mod output;
mod pressure;
pub(crate) mod sessions;
mod table;

pub use self::chunk::{Chunk, list_message};
pub use self::directory::{Lane, Layout, Size, Spool};
pub use self::exporters::{Exporters, Ledger, LedgerChanges, LedgerRow, Outlet, RowId};
pub use self::letter_room::LetterRoom;
pub use self::output::{Output, OutputKind, Terms};
pub(crate) use self::pressure::Fill;
pub use self::pressure::{Level, Pressure};
pub(crate) use self::table::Room;
pub use self::table::{OutputLimits, Outputs};
