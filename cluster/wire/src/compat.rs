// SPDX-License-Identifier: Apache-2.0
//! Deprecated aliases for the names of release 0.2.0. Nothing else in the workspace uses them.

#[deprecated(note = "renamed to `ZERO_COPY_BYTES_MIN`")]
pub use crate::publishes::ZERO_COPY_BYTES_MIN as KEPT_IN_PLACE_BYTES_MIN;
