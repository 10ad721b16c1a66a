// SPDX-License-Identifier: Apache-2.0
//! The [`Consensus`] trait and its implementation with openraft. [`crate::RaftNode`] uses the trait, so that the simulation
//! can supply a log whose stalls and elections it controls.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{
    ClientWriteError, Fatal, ForwardReason, InitializeError, LinearizableReadError, RaftError,
};
use openraft::{
    ChangeMembers, Config, EmptyNode, Instant, LinearizerOption, RaftMetrics, ReadPolicy,
    SnapshotPolicy, StepDownPolicy,
};
use tokio::task::JoinSet;

use super::compaction::{Compaction, SNAPSHOT_ENTRIES, SNAPSHOT_REST};
use super::confirmations::Confirmations;
use super::history::HistoryGuard;
use super::incoming_snapshot::IncomingSnapshot;
use super::network::{self, InvalidQuestion, Network, Peers};
use super::outcome::{Agreed, RaftFailure, StartError};
use super::state::{Applied, Tables};
use super::synced::Synced;
use super::timing::RaftTiming;
use super::{LogStore, Proposal, Raft, StateMachine, Types};
use crate::entry::NodeId;
use crate::machine::{Answer, Machine};
use crate::rest::Rest;
use crate::tick::next_tick;

/// The future result of an operation that needs the members' agreement.
pub type Deciding<'a, T> = BoxFuture<'a, Result<T, RaftFailure>>;

/// One node's view of a replicated log and of the tables built from it.
///
/// # Errors
/// Common causes: a method for the leader is called on another node, another membership change is under way, or Raft has
/// stopped.
pub trait Consensus: Send + Sync + 'static {
    /// This node's current Raft state.
    fn standing(&self) -> RaftStatus;
    /// The leader, as far as this node knows.
    fn leader(&self) -> Option<NodeId>;
    /// Calls `look` with this node's tables. No entry is applied meanwhile.
    fn look(&self, look: &mut dyn FnMut(&Machine));
    /// Founds a cluster of this node alone.
    fn found(&self) -> Deciding<'_, ()>;
    /// On the leader: commits and applies an entry that [`crate::encode_entry`] has encoded.
    fn write(&self, entry: Bytes) -> Deciding<'_, Agreed>;
    /// On the leader: returns an index that covers all committed entries, after a quorum has confirmed during this call that
    /// this node still leads.
    fn confirm(&self) -> Deciding<'_, u64>;
    /// On the leader: adds a node as a learner.
    fn add_learner(&self, node: NodeId) -> Deciding<'_, ()>;
    /// On the leader: sets the voters. Former voters become learners if `others_listen`, and leave Raft otherwise.
    fn set_voters(&self, voters: BTreeSet<NodeId>, others_listen: bool) -> Deciding<'_, ()>;
    /// On the leader: removes learners from Raft.
    fn remove_learners(&self, nodes: BTreeSet<NodeId>) -> Deciding<'_, ()>;
    /// Answers a peer's Raft request. Returns `None` if `kind` is not one of Raft's own.
    fn answer<'a>(
        &'a self,
        kind: u8,
        question: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<Vec<u8>>, InvalidQuestion>>;
    /// Stops Raft on this node only.
    fn stop(&self) -> BoxFuture<'_, ()>;
}

/// The Raft state of one node. An index is 0 while there is no such entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// The Raft term. It rises with each election, by any amount.
    pub term: u64,
    /// The index of the last entry in the log.
    pub last: u64,
    /// The index of the last entry that was applied to the tables.
    pub applied: u64,
    /// The index of the last entry that the snapshot covers.
    pub snapshot: u64,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The voters. During a membership change there are two sets, the new one last.
    pub voters: Vec<BTreeSet<NodeId>>,
    /// The members that receive the log without voting.
    pub learners: Vec<NodeId>,
    /// On the leader: the last index that each member has replicated. Members that were never reached are missing.
    pub matched: BTreeMap<NodeId, u64>,
}

/// [`Consensus`] by openraft, with the log and snapshots in a directory.
pub(super) struct Openraft {
    me: NodeId,
    raft: Raft,
    tables: Tables,
    synced: Synced,
    timing: RaftTiming,
    incoming: IncomingSnapshot,
    history: HistoryGuard,
    /// [`allow_elections`] and [`maintain`], which end when this is dropped.
    _tasks: JoinSet<()>,
}

impl Openraft {
    pub(super) async fn start(
        me: NodeId,
        directory: &Path,
        timing: RaftTiming,
        peers: Arc<Peers>,
        confirmations: Arc<Confirmations>,
        on_applied: Box<dyn FnMut(Applied) + Send + Sync>,
    ) -> Result<Self, StartError> {
        let log = LogStore::open(directory)?;
        let state = StateMachine::open(me, directory, on_applied)
            .map_err(|error| StartError(format!("the raft snapshot cannot be read: {error}")))?;
        let tables = state.tables();
        let config = Config {
            cluster_name: "corqtt".to_owned(),
            // openraft uses this interval as the time limit of a heartbeat; `maintain` sends heartbeats more often
            heartbeat_interval: timing.timeout().as_millis() as u64,
            enable_heartbeat: false,
            // `allow_elections` enables elections after a delay
            enable_elect: false,
            enable_pre_vote: Some(true),
            election_timeout_min: timing.election().start.as_millis() as u64,
            election_timeout_max: timing.election().end.as_millis() as u64,
            // openraft's own step-down begins with a leadership transfer, which peers do not know; see `step_down_if_removed`
            removed_leader_step_down: StepDownPolicy::Never,
            // a follower whose disk was rolled back gets its entries again
            allow_log_reversion: Some(true),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
            // `maintain` purges the log
            max_in_snapshot_log_to_keep: u64::MAX,
            ..Config::default()
        };
        let config = config.validate().expect("the timers fit each other");
        log.start_journal();
        let synced = log.synced();
        let network = Network(peers, synced.clone());
        let raft = Raft::new(me.0.get(), Arc::new(config), network, log, state)
            .await
            .map_err(|error| StartError(format!("raft cannot start: {error}")))?;
        let mut tasks = JoinSet::new();
        tasks.spawn(allow_elections(raft.clone(), timing));
        let maintaining = maintain(
            raft.clone(),
            tables.clone(),
            synced.clone(),
            confirmations,
            timing,
        );
        // the task fails only when Raft has stopped, which every other caller learns too
        tasks.spawn(async { drop(maintaining.await) });
        Ok(Self {
            me,
            raft,
            history: HistoryGuard::new(directory, tables.clone()),
            tables,
            synced,
            timing,
            incoming: IncomingSnapshot::default(),
            _tasks: tasks,
        })
    }

    /// openraft names the last leader for as long as pre-votes fail, so a follower forgets a silent one by itself.
    fn heard_leader(&self, metrics: &RaftMetrics<Types>) -> Option<NodeId> {
        let is_silent = (metrics.last_leader_contact)
            .is_some_and(|at| Instant::elapsed(&at.into_inner()) > self.timing.leader_silence());
        NodeId::new(metrics.current_leader.filter(|_| !is_silent)?)
    }

    /// Returns when this leader has a recent answer from a quorum, or no longer leads.
    async fn await_quorum(&self) {
        let lease = self.timing.election().end;
        let has_ended = |now: &RaftMetrics<Types>| {
            !now.state.is_leader() || quorum_heard(now).is_some_and(|heard| heard < lease)
        };
        // this fails only if Raft has stopped
        drop(self.raft.metrics().wait_until(has_ended).await);
    }
}

/// Enables elections once a starting node has had time to link and hear its leader. openraft's election timer has run while
/// the snapshot was read, so the node would otherwise stand at once. Beside peers without pre-vote, it would depose their leader.
async fn allow_elections(raft: Raft, timing: RaftTiming) {
    // sleep in steps, so that one stall of this thread does not use up the whole delay
    const HEARTBEATS: u32 = 6;
    for _ in 0..HEARTBEATS {
        tokio::time::sleep(timing.heartbeat_period()).await;
        let members = raft.metrics().borrow_watched().membership_config.clone();
        if members.voter_ids().count() == 1 {
            break;
        }
    }
    raft.runtime_config().elect(true);
}

/// Sends a leader's heartbeats, has a removed leader step down, and compacts the log, until the log has failed.
async fn maintain(
    raft: Raft,
    tables: Tables,
    synced: Synced,
    confirmations: Arc<Confirmations>,
    timing: RaftTiming,
) -> Result<(), Fatal<Types>> {
    let (mut purged_behind, mut rest) = (None, Rest::new());
    let metrics = raft.metrics();
    loop {
        next_tick(timing.heartbeat_period()).await;
        if synced.failure().is_some() {
            // openraft would notice only at its next commit or vote; it never returns an error here
            drop(raft.shutdown().await);
            return Ok(());
        }
        let leads = metrics.borrow_watched().state.is_leader();
        if leads {
            send_heartbeat(&raft, &confirmations).await?;
            step_down_if_removed(&raft).await?;
        }
        let written_bytes = tables.compaction(Compaction::bytes_since_snapshot);
        let is_at_rest = rest.poll_at_rest(written_bytes, SNAPSHOT_REST);
        if tables.compaction(|compaction| compaction.is_snapshot_due(is_at_rest)) {
            raft.trigger().snapshot().await?;
        }
        let snapshot = metrics.borrow_watched().snapshot;
        if snapshot != purged_behind
            && let Some(index) = tables.compaction(Compaction::purgeable)
        {
            // openraft purges no entry that the snapshot lacks
            raft.trigger().purge_log(index).await?;
            purged_behind = snapshot;
        }
    }
}

/// Sends a heartbeat, unless a confirmation does that at this tick.
async fn send_heartbeat(raft: &Raft, confirmations: &Confirmations) -> Result<(), Fatal<Types>> {
    // lets the tick's other tasks ask for their confirmation first
    tokio::task::yield_now().await;
    let members = raft.metrics().borrow_watched().membership_config.clone();
    // a sole voter confirms itself, and sends its learners nothing for that
    if members.voter_ids().count() > 1 && confirmations.is_near(tokio::time::Instant::now()) {
        return Ok(());
    }
    raft.trigger().heartbeat().await
}

/// Ends the leadership of a node that has applied its own removal from Raft, so that the others elect a leader.
async fn step_down_if_removed(raft: &Raft) -> Result<(), Fatal<Types>> {
    let (vote, removal) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let is_removed =
            members.get_node(&metrics.id).is_none() && metrics.last_applied >= *members.log_id();
        if !(metrics.state.is_leader() && is_removed) {
            return Ok(());
        }
        (metrics.vote, *members.log_id())
    };
    raft.trigger()
        .refresh_server_state(Some(vote), removal)
        .await
}

impl Consensus for Openraft {
    fn standing(&self) -> RaftStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        let sets = membership.get_joint_config().iter();
        let matched = metrics.replication.iter().flatten();
        // leave out a member that was never reached: index 0 would claim that it has the first entry
        let matched =
            matched.filter_map(|(node, last)| Some((NodeId::new(*node)?, (*last)?.index)));
        RaftStatus {
            term: metrics.current_term.0,
            last: metrics.last_log_index.unwrap_or(0),
            applied: metrics.last_applied.map_or(0, |id| id.index),
            snapshot: metrics.snapshot.map_or(0, |id| id.index),
            leader: self.heard_leader(&metrics),
            voters: sets
                .map(|set| set.iter().copied().filter_map(NodeId::new).collect())
                .collect(),
            learners: membership
                .non_write_voter_ids()
                .filter_map(NodeId::new)
                .collect(),
            matched: matched.collect(),
        }
    }

    fn leader(&self) -> Option<NodeId> {
        self.heard_leader(&self.raft.metrics().borrow_watched())
    }

    fn look(&self, look: &mut dyn FnMut(&Machine)) {
        self.tables.look(look);
    }

    fn found(&self) -> Deciding<'_, ()> {
        Box::pin(async {
            let members = BTreeMap::from([(self.me.0.get(), EmptyNode {})]);
            match self.raft.initialize(members).await {
                Ok(()) => Ok(()),
                Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                    Err(RaftFailure::Founded)
                }
                Err(error) => Err(RaftFailure::Ended(error.to_string())),
            }
        })
    }

    fn write(&self, entry: Bytes) -> Deciding<'_, Agreed> {
        Box::pin(async {
            let written = self.raft.client_write(Proposal(entry)).await;
            if let Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) = &written
                && forward.reason == ForwardReason::LeaseExpired
            {
                // The proposer would send the entry again at once. Appending it here later could put it behind a newer one.
                self.await_quorum().await;
            }
            let written = written.map_err(not_written)?;
            Ok(Agreed {
                index: written.log_id.index,
                answer: written.data.unwrap_or(Answer::Done),
            })
        })
    }

    fn confirm(&self) -> Deciding<'_, u64> {
        Box::pin(async {
            let option = LinearizerOption::from(ReadPolicy::ReadIndex)
                .with_wait_timeout(self.timing.confirmation());
            match self.raft.get_read_log_id(option).await {
                Ok((confirmed, _)) => Ok(confirmed.log_id().index),
                Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward))) => Err(
                    RaftFailure::NotLeader(forward.leader_id.and_then(NodeId::new)),
                ),
                Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => {
                    Err(RaftFailure::NoLeader)
                }
                Err(RaftError::Fatal(error)) => {
                    let cause = self.synced.failure().unwrap_or_else(|| error.to_string());
                    Err(RaftFailure::Ended(cause))
                }
            }
        })
    }

    fn add_learner(&self, node: NodeId) -> Deciding<'_, ()> {
        Box::pin(async move {
            let added = self.raft.add_learner(node.0.get(), EmptyNode {}, false);
            added.await.map(drop).map_err(not_written)
        })
    }

    fn set_voters(&self, voters: BTreeSet<NodeId>, others_listen: bool) -> Deciding<'_, ()> {
        Box::pin(async move {
            let changed = self
                .raft
                .change_membership(raft_ids(&voters), others_listen);
            changed.await.map(drop).map_err(not_written)
        })
    }

    fn remove_learners(&self, nodes: BTreeSet<NodeId>) -> Deciding<'_, ()> {
        Box::pin(async move {
            let change = ChangeMembers::RemoveNodes(raft_ids(&nodes));
            let changed = self.raft.change_membership(change, false);
            changed.await.map(drop).map_err(not_written)
        })
    }

    fn answer<'a>(
        &'a self,
        kind: u8,
        question: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<Vec<u8>>, InvalidQuestion>> {
        Box::pin(network::answer(
            &self.raft,
            &self.synced,
            &self.incoming,
            &self.history,
            kind,
            question,
        ))
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            // openraft never returns an error here
            let _ = self.raft.shutdown().await;
        })
    }
}

fn quorum_heard(metrics: &RaftMetrics<Types>) -> Option<Duration> {
    Some(Instant::elapsed(&metrics.last_quorum_acked?.into_inner()))
}

fn raft_ids(nodes: &BTreeSet<NodeId>) -> BTreeSet<u64> {
    nodes.iter().map(|node| node.0.get()).collect()
}

fn not_written(error: RaftError<Types, ClientWriteError<Types>>) -> RaftFailure {
    match error {
        RaftError::APIError(
            ClientWriteError::ForwardToLeader(forward)
            | ClientWriteError::LogEntryDiscarded(forward),
        ) => RaftFailure::NotLeader(forward.leader_id.and_then(NodeId::new)),
        RaftError::APIError(
            error @ (ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_)),
        ) => RaftFailure::Members(error.to_string()),
        RaftError::Fatal(error) => RaftFailure::Ended(error.to_string()),
    }
}
