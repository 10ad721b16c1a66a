// SPDX-License-Identifier: Apache-2.0
//! Ends this node's membership, and notices when the others have ended it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use corqtt_port::kernel::boottime_ns;
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::requests;
use super::shared::{RETRY, Shared, TRY_MAX};
use crate::entry::{Entry, NodeId};
use crate::machine::Answer;
use crate::raft::RaftFailure;
use crate::threads::lock;

/// How long a node that nobody leads waits before it asks whether it still is a member.
const ASK_WHETHER_MEMBER: Duration = Duration::from_secs(3);
/// How long a node that is no member any more waits until raft does without its vote.
const LEAVE_MAX: Duration = Duration::from_secs(10);

impl Shared {
    /// Out of the tables, which the others have to agree to `within` that time, and out of raft.
    pub(super) async fn leave(&self, within: Duration) -> Result<(), String> {
        let sessions = self.sessions_held_by(self.me);
        if sessions > 0 {
            return Err(format!(
                "{sessions} sessions are in its store only; they are given up with DELETE /api/v1/node/{}?force=true at another node",
                self.settings.name
            ));
        }
        let is_other = |node: &NodeId| *node != self.me;
        if !self
            .raft
            .look(|tables| tables.nodes().any(|row| is_other(&row.node)))
        {
            return Err("there is no other one".to_owned());
        }
        let agreed = timeout(within, self.propose_removal()).await;
        agreed.map_err(|_| "it stays a member: the others did not agree in time")??;
        // as long as it counts as a voter the others may need its vote
        let out = async {
            while !self.was_removed().await {
                sleep(RETRY).await;
            }
        };
        timeout(LEAVE_MAX, out).await.map_err(|_| {
            "it is no member any more, and still has a vote that the others may need: start it again, and let it leave once more".to_owned()
        })
    }

    async fn propose_removal(&self) -> Result<(), String> {
        // somebody has to agree without it
        let is_other = |node: &NodeId| *node != self.me;
        while !self.raft.members().0.iter().any(is_other) {
            sleep(RETRY).await;
        }
        self.leaves.store(true, Ordering::Relaxed);
        loop {
            let row = self.raft.look(|tables| tables.node(self.me));
            let removed = Entry::NodeRemoved {
                node: self.me,
                boot: row.and_then(|row| row.boot),
            };
            match self.raft.propose(&removed, TRY_MAX).await {
                // the row of a start that has just begun was not known here
                Ok(agreed) if matches!(agreed.answer, Answer::Refused(_)) => sleep(RETRY).await,
                Ok(_) => return Ok(()),
                Err(RaftFailure::NoLeader) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }

    pub(super) fn removed(&self) -> String {
        let directory = self.settings.directory.display();
        format!(
            "this node was removed from the cluster; remove its raft directory {directory} to let it join as a new one"
        )
    }

    /// Over when raft has ended on this node: why, and what is to be done.
    pub(super) async fn raft_ended(&self) -> String {
        // nothing is applied any more
        let _ = self.applied.clone().wait_for(|_| false).await;
        let cause = self.raft.cause_of_end().await;
        let directory = self.settings.directory.display();
        format!(
            "raft has ended: {cause}; mend that, and start this node again; its raft directory is {directory}"
        )
    }

    /// Over when this node was removed while it was cut off: nobody tells it then, since nobody leads it any more.
    pub(super) async fn await_removal(&self) {
        loop {
            sleep(ASK_WHETHER_MEMBER).await;
            let until_ns = lock(&self.lease).until_ns();
            let has_lease = until_ns.is_some_and(|until_ns| boottime_ns() < until_ns);
            if !has_lease && !self.is_new() && self.was_removed().await {
                return;
            }
        }
    }

    /// Some member says that this node is none, as of now.
    pub(super) async fn was_removed(&self) -> bool {
        let seen: Vec<NodeId> = lock(&self.seen)
            .iter()
            .filter(|(_, seen)| seen.is_alive)
            .map(|(node, _)| *node)
            .collect();
        let asking = seen
            .into_iter()
            .map(|node| requests::ask_membership(&self.peers, node));
        join_all(asking).await.contains(&Some(false))
    }
}
