// SPDX-License-Identifier: Apache-2.0
//! Admission, rates, memory and backpressure.

pub(crate) mod admission;
pub(crate) mod announced;
pub(crate) mod backpressure;
pub(crate) mod connect_rate;
pub(crate) mod limited;
pub(crate) mod limiters;
pub(crate) mod log_rate;
pub(crate) mod memory;
pub(crate) mod memory_max;
pub(crate) mod overflows;
pub(crate) mod paced_windows;
pub(crate) mod paths;
pub(crate) mod publish_rates;
pub(crate) mod queue_scan;
pub(crate) mod queued_bytes;
pub(crate) mod rate;
mod reload;
pub(crate) mod report;
pub(crate) mod shares;
mod slow_readers;
mod slow_start;
pub(crate) mod throttle;
