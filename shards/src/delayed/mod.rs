// SPDX-License-Identifier: Apache-2.0
//! Messages that are published later, and the sessions in which they wait.

mod delay;
pub(crate) mod entry;
pub(crate) mod queues;
pub(crate) mod schedule;
pub(crate) mod usage;
mod withdrawals;

pub use delay::{Delay, InvalidDelay};
pub(crate) use entry::SourceHash;
pub use entry::{DelayedId, Entry};
pub use schedule::Schedule;
pub use usage::DelayedUsage;
pub use withdrawals::Withdrawals;
