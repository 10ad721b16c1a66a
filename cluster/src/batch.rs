// SPDX-License-Identifier: Apache-2.0
//! Entries about one client each, which may share a log entry.
//!
//! All entries of a batch are applied with the batch's index. That index becomes a session's epoch or names a hand-over, and
//! both are only compared among entries of the same client. A batch therefore holds at most one entry for each client id.

use compact_str::CompactString;
use serde::{Deserialize, Serialize};

use crate::entry::{Boot, Claim, Entry, NodeId, Stage};

/// A part of an [`Entry::Batch`]. Each variant has the effect of the [`Entry`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClientEntry {
    /// See [`Entry::Claim`].
    Claim(Claim),
    /// See [`Entry::Unclaimed`].
    Unclaimed {
        /// The node that made the claim.
        node: NodeId,
        /// Its incarnation.
        boot: Boot,
        /// The claim's number.
        number: u64,
    },
    /// See [`Entry::Ban`].
    Ban {
        /// The client.
        client_id: CompactString,
        /// False lifts the ban.
        is_banned: bool,
    },
    /// See [`Entry::Freeze`].
    Freeze {
        /// The client whose session moves.
        client_id: CompactString,
        /// The new holder.
        node: NodeId,
        /// Its incarnation.
        boot: Boot,
    },
    /// See [`Entry::HandOver`].
    HandOver {
        /// The client whose session moves.
        client_id: CompactString,
        /// The index of the hand-over's first entry.
        began: u64,
        /// The stage that it has reached.
        stage: Stage,
    },
}

impl ClientEntry {
    /// The client whose rows the entry may change.
    pub(crate) const fn client_id(&self) -> Option<&CompactString> {
        match self {
            Self::Claim(Claim { client_id, .. })
            | Self::Ban { client_id, .. }
            | Self::Freeze { client_id, .. }
            | Self::HandOver { client_id, .. } => Some(client_id),
            Self::Unclaimed { .. } => None,
        }
    }

    /// An estimate of its size in the log.
    pub(crate) fn bytes(&self) -> usize {
        const FIXED_BYTES: usize = 40;
        let user = match self {
            Self::Claim(claim) => claim.user.as_ref(),
            _ => None,
        };
        let names = self.client_id().into_iter().chain(user);
        FIXED_BYTES + names.map(CompactString::len).sum::<usize>()
    }
}

impl From<ClientEntry> for Entry {
    fn from(entry: ClientEntry) -> Self {
        match entry {
            ClientEntry::Claim(claim) => Self::Claim(claim),
            ClientEntry::Unclaimed { node, boot, number } => Self::Unclaimed { node, boot, number },
            ClientEntry::Ban {
                client_id,
                is_banned,
            } => Self::Ban {
                client_id,
                is_banned,
            },
            ClientEntry::Freeze {
                client_id,
                node,
                boot,
            } => Self::Freeze {
                client_id,
                node,
                boot,
            },
            ClientEntry::HandOver {
                client_id,
                began,
                stage,
            } => Self::HandOver {
                client_id,
                began,
                stage,
            },
        }
    }
}
