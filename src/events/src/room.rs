// SPDX-License-Identifier: Apache-2.0
//! How much of a backlog goes to another node at a time, and whether that node has room for it.

use std::fmt;

use serde::{Deserialize, Serialize};

const PAGE_BYTES_MAX: u64 = 1 << 20;
/// A page is at most this part of its buffer or file, so that a peer with the same settings can be filled.
const PAGES_MIN: u64 = 16;
/// A node keeps this part of a buffer or file for its own clients.
const RESERVED_PART: u64 = 10;

/// Why a node has not taken a page. The names are part of the protocol between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    NotConfigured,
    NoDisk,
    Full,
    Stopping,
    Failed(String),
    /// The node may have taken the page.
    Unanswered(String),
}

/// Continues a sentence that begins with the node's name.
impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotConfigured => f.write_str("lacks it in its settings"),
            Self::NoDisk => f.write_str("has no disk for it"),
            Self::Full => f.write_str("has no room"),
            Self::Stopping => f.write_str("is stopping"),
            Self::Failed(cause) => write!(f, "cannot store it: {cause}"),
            Self::Unanswered(cause) => write!(f, "does not answer: {cause}"),
        }
    }
}

pub(crate) fn page_bytes(capacity_bytes: u64) -> u64 {
    (capacity_bytes / PAGES_MIN).clamp(1, PAGE_BYTES_MAX)
}

/// Checks that a peer's page fits, without anything being dropped for it.
pub(crate) const fn check(used_bytes: u64, bytes: u64, capacity_bytes: u64) -> Result<(), Refusal> {
    match used_bytes + bytes <= capacity_bytes - capacity_bytes / RESERVED_PART {
        true => Ok(()),
        false => Err(Refusal::Full),
    }
}
