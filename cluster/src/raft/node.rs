// SPDX-License-Identifier: Apache-2.0
//! One node's interface to Raft. Proposals and requests for the commit index are forwarded to the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Proposal;
use super::confirmations::Confirmations;
use super::consensus::{Consensus, Openraft};
use super::network::{self, CONFIRM, InvalidQuestion, PROPOSE, Peers};
use super::outcome::{Agreed, RaftFailure, StartError};
use super::state::Applied;
use super::term::Term;
use super::timing::RaftTiming;
use super::wire;
use crate::entry::{Entry, NodeId, decode_entry, encode_entry};
use crate::machine::Machine;

/// How long a proposal waits for the leader's answer before it is sent again. This is a last resort: a change of leader or
/// the end of the link causes a retry at once, and otherwise the proposal is still queued at the leader.
const TRY_MAX: Duration = Duration::from_secs(30);
pub(super) const RETRY: Duration = Duration::from_millis(20);

/// A handle to this node's Raft.
#[derive(Clone, derive_more::Debug)]
#[debug("RaftNode {{ me: {me:?}, .. }}")]
pub struct RaftNode {
    me: NodeId,
    consensus: Arc<dyn Consensus>,
    peers: Arc<Peers>,
    pub(crate) timing: RaftTiming,
    confirmations: Arc<Confirmations>,
}

/// The Raft metrics of one node. An index is 0 while there is no such entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftMetrics {
    /// The elections that the Raft term counts, won or not.
    pub term: u64,
    /// The index of the last entry in the log.
    pub last: u64,
    /// The index of the last entry that was applied to the tables.
    pub applied: u64,
    /// The index of the last entry that the snapshot covers.
    pub snapshot: u64,
    /// This node is the leader.
    pub leads: bool,
    /// This node knows which node is the leader.
    pub knows_leader: bool,
}

impl RaftNode {
    /// Starts Raft on its directory; needs a Tokio runtime. `on_applied` is called for a stored snapshot, then on Raft's own
    /// task after each change of the tables. It must not block.
    ///
    /// # Errors
    /// The directory cannot be used.
    pub async fn start(
        me: NodeId,
        directory: &Path,
        timing: RaftTiming,
        peers: Arc<Peers>,
        on_applied: Box<dyn FnMut(Applied) + Send + Sync>,
    ) -> Result<Self, StartError> {
        let confirmations = Arc::<Confirmations>::default();
        let raft = Openraft::start(
            me,
            directory,
            timing,
            peers.clone(),
            confirmations.clone(),
            on_applied,
        )
        .await?;
        Ok(Self {
            timing,
            confirmations,
            ..Self::over(me, peers, Arc::new(raft))
        })
    }

    /// Uses another implementation of the replicated log, such as the simulation's.
    #[must_use]
    pub fn over(me: NodeId, peers: Arc<Peers>, consensus: Arc<dyn Consensus>) -> Self {
        Self {
            me,
            consensus,
            peers,
            timing: RaftTiming::default(),
            confirmations: Arc::default(),
        }
    }

    /// Founds a cluster of this node alone.
    ///
    /// # Errors
    /// The Raft directory already belongs to a cluster, or Raft has stopped.
    pub async fn found(&self) -> Result<(), RaftFailure> {
        self.consensus.found().await
    }

    /// Calls `look` with this node's tables. No entry is applied meanwhile.
    ///
    /// # Panics
    /// If the [`Consensus`] does not call its callback exactly once.
    pub fn look<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        let (mut look, mut found) = (Some(look), None);
        self.consensus.look(&mut |tables| {
            found = look.take().map(|look| look(tables));
        });
        found.expect("the consensus calls its callback once")
    }

    /// The leader, as far as this node knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.consensus.leader()
    }

    /// The Raft term, of which the metrics have only a part.
    pub(crate) fn term(&self) -> u64 {
        self.consensus.standing().term
    }

    /// This node leads, or has a link to the node that does.
    pub(super) fn reaches_leader(&self) -> bool {
        let is_reached = |leader| leader == self.me || self.peers.link(leader).is_some();
        self.leader().is_some_and(is_reached)
    }

    #[must_use]
    pub fn metrics(&self) -> RaftMetrics {
        let status = self.consensus.standing();
        RaftMetrics {
            term: Term(status.term).elections(),
            last: status.last,
            applied: status.applied,
            snapshot: status.snapshot,
            leads: status.leader == Some(self.me),
            knows_leader: status.leader.is_some(),
        }
    }

    /// The voters (both old and new during a membership change) and the learners.
    #[must_use]
    pub fn members(&self) -> (Vec<NodeId>, Vec<NodeId>) {
        let status = self.consensus.standing();
        let voters: BTreeSet<NodeId> = status.voters.into_iter().flatten().collect();
        (voters.into_iter().collect(), status.learners)
    }

    /// On the leader: the last index that each member has replicated, and the last index of the leader's own log. Members that
    /// were never reached are missing.
    #[must_use]
    pub fn progress(&self) -> (BTreeMap<NodeId, u64>, u64) {
        let status = self.consensus.standing();
        (status.matched, status.last)
    }

    /// The new voters, if a membership change is in its joint phase. The current leader has to finish that change (Ongaro
    /// and Ousterhout 2014, section 6).
    #[must_use]
    pub fn half_changed(&self) -> Option<Vec<NodeId>> {
        let mut sets = self.consensus.standing().voters;
        let last = sets.pop().filter(|_| !sets.is_empty())?;
        Some(last.into_iter().collect())
    }

    /// Proposes an entry without forwarding it to another leader, for decisions that rest on this node's own view.
    ///
    /// # Errors
    /// For example, this node does not lead, or the entry is not committed within `limit`.
    pub async fn propose_as_leader(
        &self,
        entry: &Entry,
        limit: Duration,
    ) -> Result<Agreed, RaftFailure> {
        within(limit, self.write(encode_entry(entry).into())).await
    }

    /// Proposes an entry and retries until it is committed. Returns its index and the state machine's answer. If an answer
    /// is lost, the entry may be applied twice; the state machine recognises repeats.
    ///
    /// # Errors
    /// The leader cannot decode the entry, this node's Raft has stopped, or `limit` has passed. In the last two cases the
    /// entry may still be committed.
    pub async fn propose(&self, entry: &Entry, limit: Duration) -> Result<Agreed, RaftFailure> {
        let bytes = Bytes::from(encode_entry(entry));
        let trying = async {
            loop {
                match self.try_propose(&bytes).await {
                    Err(failure) if failure.is_transient() => tokio::time::sleep(RETRY).await,
                    done => break done,
                }
            }
        };
        within(limit, trying).await
    }

    /// Proposes an entry to the current leader, without retrying.
    pub(super) async fn propose_once(&self, entry: Entry) -> Result<Agreed, RaftFailure> {
        self.try_propose(&encode_entry(&entry).into()).await
    }

    async fn try_propose(&self, entry: &Bytes) -> Result<Agreed, RaftFailure> {
        let leader = self.leader().ok_or(RaftFailure::NoLeader)?;
        if leader == self.me {
            let writing = tokio::time::timeout(TRY_MAX, self.write(entry.clone()));
            return self.while_led_by(leader, writing).await;
        }
        let proposal = Proposal(entry.clone());
        let asking = self.peers.ask(leader, PROPOSE, &proposal, TRY_MAX);
        match self.while_led_by(leader, asking).await {
            // the leader is shutting down; retry with its successor
            Err(RaftFailure::Ended(_)) => Err(RaftFailure::NoLeader),
            answer => answer,
        }
    }

    /// Waits for `leader`'s answer, but gives up once another node leads. The link to a killed leader takes longer to time out
    /// than an election takes.
    async fn while_led_by<T, E>(
        &self,
        leader: NodeId,
        answer: impl Future<Output = Result<Result<T, RaftFailure>, E>>,
    ) -> Result<T, RaftFailure> {
        let deposed = async {
            while self.leader().is_none_or(|now| now == leader) {
                tokio::time::sleep(RETRY).await;
            }
        };
        tokio::select! {
            biased;
            answer = answer => answer.unwrap_or(Err(RaftFailure::NoLeader)),
            () = deposed => Err(RaftFailure::NoLeader),
        }
    }

    /// On the leader: validates an entry and appends it to the log.
    async fn write(&self, entry: Bytes) -> Result<Agreed, RaftFailure> {
        // every member must apply every entry of the log, so an undecodable entry must not get in
        decode_entry(&entry).map_err(|error| RaftFailure::Entry(error.to_string()))?;
        self.consensus.write(entry).await
    }

    /// The leader's commit index, confirmed by a quorum during this call. Every entry that was committed before the call is
    /// at or below that index (Ongaro 2014, section 6.4).
    ///
    /// # Errors
    /// No leader is known, or that leader does not confirm the index within `limit`. The request is not retried.
    pub async fn confirmed_index(&self, limit: Duration) -> Result<u64, RaftFailure> {
        let leader = self.leader().ok_or(RaftFailure::NoLeader)?;
        if leader == self.me {
            return within(limit, self.consensus.confirm()).await;
        }
        let applied = self.look(Machine::applied);
        let asking = self.peers.ask(leader, CONFIRM, &(), limit);
        let index = self.while_led_by(leader, asking).await?;
        // a leader behind this node has another history, which its next entries will show
        (index >= applied)
            .then_some(index)
            .ok_or(RaftFailure::NoLeader)
    }

    /// On the leader: as [`Self::confirmed_index`], in a confirmation that the members' requests share.
    pub(crate) async fn confirm_together(&self) -> Result<u64, RaftFailure> {
        self.confirmations.confirm(&*self.consensus).await
    }

    /// On the leader: adds a node as a learner, which then catches up.
    ///
    /// # Errors
    /// This node does not lead, the change is invalid, another one is under way, or Raft has stopped.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), RaftFailure> {
        self.consensus.add_learner(node).await
    }

    /// On the leader: sets the voters. Former voters become learners if `others_listen`, and leave Raft otherwise.
    ///
    /// # Errors
    /// This node does not lead, the change is invalid, another one is under way, or Raft has stopped.
    pub async fn set_voters(
        &self,
        voters: &[NodeId],
        others_listen: bool,
    ) -> Result<(), RaftFailure> {
        let voters = voters.iter().copied().collect();
        self.consensus.set_voters(voters, others_listen).await
    }

    /// On the leader: removes learners from Raft.
    ///
    /// # Errors
    /// This node does not lead, the change is invalid, another one is under way, or Raft has stopped.
    pub async fn remove_learners(&self, nodes: &[NodeId]) -> Result<(), RaftFailure> {
        let nodes = nodes.iter().copied().collect();
        self.consensus.remove_learners(nodes).await
    }

    /// Answers a peer's request. Returns `None` if the request is not for Raft.
    ///
    /// # Errors
    /// The request cannot be decoded.
    pub async fn answer(&self, question: &[u8]) -> Result<Option<Vec<u8>>, InvalidQuestion> {
        let (kind, rest) = network::split(question)?;
        Ok(match kind {
            PROPOSE => {
                let Proposal(entry) = network::read(rest)?;
                Some(wire::written(&self.write(entry).await))
            }
            CONFIRM => Some(wire::written(&self.confirm_together().await)),
            _ => self.consensus.answer(kind, rest).await?,
        })
    }

    /// Waits until Raft has stopped on this node, and returns the cause.
    pub async fn cause_of_end(&self) -> String {
        loop {
            // a stopped Raft answers every request with the cause of its stop
            if let Err(RaftFailure::Ended(cause)) = self.consensus.confirm().await {
                return cause;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Stops Raft on this node only.
    pub async fn stop(&self) {
        self.consensus.stop().await;
    }
}

async fn within<T>(
    limit: Duration,
    deciding: impl Future<Output = Result<T, RaftFailure>>,
) -> Result<T, RaftFailure> {
    let decided = tokio::time::timeout(limit, deciding).await;
    decided.unwrap_or(Err(RaftFailure::NoLeader))
}
