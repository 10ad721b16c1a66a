// SPDX-License-Identifier: Apache-2.0
//! Reads the files of a fjall database without fjall: to verify them, to cut off a torn journal, and to salvage intact rows.
//!
//! Damage is an error of the kind [`std::io::ErrorKind::InvalidData`].
#![forbid(unsafe_code)]

mod files;
pub mod journal;
mod names;
mod salvage;

pub use files::{verify, verify_before_open};
pub use names::keyspace_id;
pub use salvage::{Salvaged, salvage};
