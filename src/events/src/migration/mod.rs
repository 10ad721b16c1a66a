// SPDX-License-Identifier: Apache-2.0
//! The files in which releases before 0.7.0 kept queues outside the store.

mod lists_file;
mod rows;

pub(crate) use self::rows::{RowKey, Rows, Table};
