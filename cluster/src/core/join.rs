// SPDX-License-Identifier: Apache-2.0
//! Makes this node a member: it founds a cluster, joins one, or finds that it is a member already.
//!
//! Of several nodes that look for a cluster and would found one, the one with the lowest id does.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::announce::{Announcer, Exclusion};
use super::local_node;
use super::requests::{JOIN, JOIN_MAX};
use super::settings::Bootstrap;
use super::shared::{RETRY, TRY_MAX};
use crate::entry::Entry;
use crate::gossip::NodeMetadata;
use crate::level::ProtocolLevel;
use crate::machine::{Answer, Refusal};
use crate::raft::{Agreed, RaftFailure};

/// The least time that a node looks for an existing cluster through its seeds before it founds one.
const ASK_SEEDS: Duration = Duration::from_secs(5);

impl Announcer {
    /// Founds or joins a cluster, unless this node is a member already.
    pub(super) async fn become_member(&self) -> Result<(), Exclusion> {
        let shared = &self.shared;
        let mut is_founder = false;
        if shared.is_new() {
            is_founder = match shared.settings.bootstrap {
                Bootstrap::Force => true,
                Bootstrap::IfNone => self.is_to_found().await,
                Bootstrap::No => false,
            };
            if is_founder && !shared.settings.timeouts.are_possible() {
                return Err(
                    "dead-node-timeout is shorter than three leases; raise it, or shorten the lease"
                        .to_owned().into(),
                );
            }
            if is_founder {
                shared
                    .raft
                    .found()
                    .await
                    .map_err(|error| error.to_string())?;
                shared.begin_at_supported_level().await;
                shared.begin_with_replicas().await;
            }
        } else if shared.settings.bootstrap == Bootstrap::Force {
            let directory = shared.settings.directory.display();
            log::warn!(
                "--raft-bootstrap=force does nothing: {directory} has a node already; remove it to found anew"
            );
        }
        let (voters, learners) = shared.raft.members();
        let is_alone = is_founder || (voters == [shared.me] && learners.is_empty());
        // the leader adds a node to Raft only once the tables list it, so a node that Raft already knows has been a member
        let was_member = !is_alone && !shared.is_new();
        if is_alone {
            // also after a restart, in case of a crash before the `Founded` entry; a repeat is refused and harmless
            self.found().await?;
        }
        while !shared.is_member() {
            if was_member {
                // either the tables have not caught up yet, or this node was removed while it was down
                if shared.was_removed().await {
                    return Err(Exclusion::Removed);
                }
                sleep(RETRY).await;
                continue;
            }
            match self.ask_to_join().await {
                Ok(Agreed { index, answer }) => match answer {
                    Answer::Refused(Refusal::NameTaken(_))
                        if shared.settings.join_policy.replaces_dead =>
                    {
                        shared.replace_namesake().await;
                    }
                    Answer::Refused(Refusal::NameTaken(_)) => {
                        let name = &shared.settings.name;
                        return Err(format!(
                            "another member is named {name}; if that was this node before it lost its raft directory, start it with --replace-dead; otherwise give it another --node-name"
                        ).into());
                    }
                    Answer::Refused(Refusal::Full) => {
                        if shared.settings.join_policy.replaces_dead
                            && shared.replace_namesake().await
                        {
                            continue;
                        }
                        return Err(cluster_is_full().into());
                    }
                    _ => {
                        // the `Joined` entry is committed; wait until Raft has replicated it to this node
                        let _ = timeout(TRY_MAX, shared.await_applied(index)).await;
                    }
                },
                Err(_) => sleep(RETRY).await,
            }
        }
        log::info!(node = shared.settings.name.as_str(); "this node is a member");
        Ok(())
    }

    /// Looks for an existing cluster, and returns whether this node should found one. Among several would-be founders, the
    /// lowest id founds.
    async fn is_to_found(&self) -> bool {
        if self.shared.await_majority_without_cluster(ASK_SEEDS).await {
            return true;
        }
        // tell other would-be founders not to wait for this node
        let change = Box::new(|metadata: &mut NodeMetadata| metadata.founds = false);
        self.gossip.change_card(change).await;
        false
    }

    /// Proposes the `Founded` entry. This node is the only voter.
    async fn found(&self) -> Result<(), String> {
        let shared = &self.shared;
        let cluster = local_node::draw().map_err(|error| error.to_string())?;
        let founded = Entry::Founded {
            cluster,
            timeouts: shared.settings.timeouts,
        };
        if shared.propose_until_committed(&founded).await.answer == Answer::Done {
            log::warn!(cluster:% = format_args!("{cluster:016x}"); "cluster founded: --raft-bootstrap created a new cluster; if this node belongs to an existing one, stop it, delete its raft-dir, drop that flag and name seeds with --members");
        }
        Ok(())
    }

    async fn ask_to_join(&self) -> Result<Agreed, RaftFailure> {
        let shared = &self.shared;
        let name = &shared.settings.name;
        if shared.raft.leader().is_some() {
            let joined = Entry::Joined {
                node: shared.me,
                name: name.clone(),
            };
            return shared.raft.propose(&joined, TRY_MAX).await;
        }
        let mut answer = Err(RaftFailure::NoLeader);
        for member in shared.seen_in_cluster() {
            let asked = shared.peers.ask(member, JOIN, name, JOIN_MAX).await;
            answer = asked.unwrap_or(Err(RaftFailure::NoLeader));
            if answer.is_ok() {
                break;
            }
        }
        answer
    }
}

fn cluster_is_full() -> String {
    let most = ProtocolLevel::MINIMUM.members_max();
    format!("the cluster is full: it takes {most} nodes; remove one that is dead")
}
