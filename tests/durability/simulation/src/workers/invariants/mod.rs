// SPDX-License-Identifier: Apache-2.0
//! The invariants of the `--workers` scenario, one per file. A member checks its Receive Maximum itself.

pub(super) mod exclusive;
pub(super) mod kept;
pub(super) mod once;
pub(super) mod order;
pub(super) mod waiting;
