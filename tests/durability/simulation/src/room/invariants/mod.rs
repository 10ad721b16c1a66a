// SPDX-License-Identifier: Apache-2.0
//! The invariants of the `--room` scenario, one per file.

pub(super) mod counted;
pub(super) mod evicted;
pub(super) mod refused;
