// SPDX-License-Identifier: Apache-2.0
//! What every part of the broker takes from the process: the log, memory, signals, systemd, and ways to wait.

pub mod activity;
pub mod backoff;
pub mod blocking;
pub mod delivery;
pub mod dial;
pub mod ending;
pub mod logging;
pub mod memory;
pub mod notify;
pub mod page_cache;
pub mod polled;
pub mod random;

pub mod signals;
