// SPDX-License-Identifier: Apache-2.0
//! The cluster's `LedgerRow`, for a build without the cluster.

#[derive(Debug)]
pub(crate) struct LedgerRow {
    pub(crate) sequence: u64,
    pub(crate) username: Box<str>,
    pub(crate) remote: Box<str>,
}

impl LedgerRow {
    pub(crate) fn new(sequence: u64, _connection: u64, username: &str, remote: &str) -> Self {
        Self {
            sequence,
            username: username.into(),
            remote: remote.into(),
        }
    }
}
