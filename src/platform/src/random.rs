// SPDX-License-Identifier: Apache-2.0
//! Unpredictable random numbers.

use anyhow::Context;
use corqtt_port::kernel;

/// Returns a random number from the kernel.
///
/// # Errors
/// When the kernel cannot supply one.
pub fn draw() -> anyhow::Result<u64> {
    kernel::random().context("no random numbers")
}
