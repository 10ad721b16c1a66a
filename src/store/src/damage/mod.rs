// SPDX-License-Identifier: Apache-2.0
//! Damage to the embedded stores: finding it, recording it, and what a start does about it.
//!
//! ```text
//!   a read, or the scrubber ──► the directory's DamageFlag ──► restart ──► engine set aside ─┬─► salvaged and repaired
//!                                                                                            └─► replaced by a copy
//! ```

pub(crate) mod aside;
mod record;
pub(crate) mod repair;
mod scrubber;

pub(crate) use record::Record;
pub use record::{Finding, Pass};
pub(crate) use scrubber::Embedded;
pub use scrubber::{ScrubStatus, Scrubber};

/// Restarts the process, whose start replaces what is damaged. Returns only in an embedded broker.
pub(crate) fn restart_after(damage: &str) {
    log::error!(damage = damage; "stored data is damaged: this process begins anew to repair or replace it");
    corqtt_platform::ending::restart(format!("stored data is damaged: {damage}"));
}
