// SPDX-License-Identifier: Apache-2.0
//! Proposes to ban a client id, or to lift a ban.
//!
//! The requesting shard always gets an answer: the applied entry, or the state of the tables if the proposal failed.

use corqtt_port::claims::FromCluster;

use super::Member;
use crate::entry::ClientEntry;

impl Member {
    /// Proposes a ban, or its lifting. When a node applies the entry, it informs the shard that owns the client id.
    pub(super) async fn ban(&self, client_id: &str, banned: bool) {
        let proposer = self.proposer();
        let entry = ClientEntry::Ban {
            client_id: client_id.into(),
            is_banned: banned,
        };
        let proposing = proposer.propose_batched(entry, self.queued_max(), self.claim_max);
        if let Err(error) = proposing.await {
            log::warn!(client = client_id, banned = banned, error:% = error; "a ban was not committed in time");
            let banned = proposer.is_banned(client_id);
            self.notify_owner(client_id, |client_id| FromCluster::Ban {
                client_id,
                banned,
            });
        }
    }
}
