// SPDX-License-Identifier: Apache-2.0
//! A shard's state for rates, memory and backpressure.

pub(crate) mod announced;
pub(crate) mod limiters;
pub(crate) mod memory;
pub(crate) mod overflows;
pub(crate) mod paths;
pub(crate) mod publish_rates;
pub(crate) mod queue_scan;
pub(crate) mod spare_buffers;
pub(crate) mod trim_lag;
