// SPDX-License-Identifier: Apache-2.0
//! One node's part in raft: proposals from any node, and the leader's word that it still leads.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::Proposal;
use super::consensus::{Consensus, Openraft};
use super::network::{self, CONFIRM, InvalidQuestion, PROPOSE, Peers};
use super::outcome::{Agreed, RaftFailure, StartError};
use super::state::Applied;
use super::timing::RaftTiming;
use crate::entry::{Entry, NodeId, decode_entry, encode_entry};
use crate::machine::Machine;
use crate::threads::lock;

/// A proposal is sent again when the leader changes or the link to it ends. While neither happens it is still queued there, and
/// a second copy would only add to the leader's load, so this limit is a last resort.
const TRY_MAX: Duration = Duration::from_secs(30);
pub(super) const RETRY: Duration = Duration::from_millis(20);

/// One node's raft.
#[derive(Clone)]
pub struct RaftNode {
    me: NodeId,
    consensus: Arc<dyn Consensus>,
    peers: Arc<Peers>,
    timing: RaftTiming,
    /// Since when it leads without having heard of a quorum.
    alone_since: Arc<Mutex<Option<Instant>>>,
}

impl fmt::Debug for RaftNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftNode")
            .field("me", &self.me)
            .finish_non_exhaustive()
    }
}

/// Where raft stands on a node. An index is 0 where there is no entry yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftNumbers {
    /// Elections since the cluster was founded, those that nobody won too.
    pub term: u64,
    /// The end of its log.
    pub last: u64,
    /// The last entry that is in its tables.
    pub applied: u64,
    /// The last entry that its snapshot has.
    pub snapshot: u64,
    /// It leads.
    pub leads: bool,
    /// It knows who leads.
    pub knows_leader: bool,
}

impl RaftNode {
    /// Starts raft on its directory, inside a tokio runtime. `on_applied` hears what changes in the tables, on raft's own
    /// task: it must not wait.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub async fn start(
        me: NodeId,
        directory: &Path,
        peers: Arc<Peers>,
        on_applied: Box<dyn FnMut(Applied) + Send + Sync>,
    ) -> Result<Self, StartError> {
        Self::start_with(me, directory, RaftTiming::default(), peers, on_applied).await
    }

    /// As [`Self::start`], with other timers than the default.
    ///
    /// # Errors
    /// When the directory cannot be used.
    pub async fn start_with(
        me: NodeId,
        directory: &Path,
        timing: RaftTiming,
        peers: Arc<Peers>,
        on_applied: Box<dyn FnMut(Applied) + Send + Sync>,
    ) -> Result<Self, StartError> {
        let raft = Openraft::start(me, directory, timing, peers.clone(), on_applied).await?;
        Ok(Self {
            timing,
            ..Self::over(me, peers, Arc::new(raft))
        })
    }

    /// On a log that the members agree on somehow.
    #[must_use]
    pub fn over(me: NodeId, peers: Arc<Peers>, consensus: Arc<dyn Consensus>) -> Self {
        Self {
            me,
            consensus,
            peers,
            timing: RaftTiming::default(),
            alone_since: Arc::default(),
        }
    }

    /// Founds a cluster of this node alone.
    ///
    /// # Errors
    /// When its directory belongs to one.
    pub async fn found(&self) -> Result<(), RaftFailure> {
        self.consensus.found().await
    }

    /// Looks something up in this node's tables; raft waits meanwhile.
    ///
    /// # Panics
    /// Never: the tables are shown once.
    pub fn look<T>(&self, look: impl FnOnce(&Machine) -> T) -> T {
        let (mut look, mut found) = (Some(look), None);
        self.consensus.look(&mut |tables| {
            found = look.take().map(|look| look(tables));
        });
        found.expect("the tables are shown once")
    }

    /// Who leads, as far as this node knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.consensus.leader()
    }

    /// This node leads, or has a link to the node that does.
    pub(super) fn reaches_leader(&self) -> bool {
        let is_reached = |leader| leader == self.me || self.peers.link(leader).is_some();
        self.leader().is_some_and(is_reached)
    }

    pub(crate) const fn timing(&self) -> RaftTiming {
        self.timing
    }

    /// Where raft stands here.
    #[must_use]
    pub fn numbers(&self) -> RaftNumbers {
        let standing = self.consensus.standing();
        RaftNumbers {
            term: standing.term,
            last: standing.last,
            applied: standing.applied,
            snapshot: standing.snapshot,
            leads: standing.leader == Some(self.me),
            knows_leader: standing.leader.is_some(),
        }
    }

    /// The voters, and those who only listen.
    #[must_use]
    pub fn members(&self) -> (Vec<NodeId>, Vec<NodeId>) {
        let standing = self.consensus.standing();
        let voters: BTreeSet<NodeId> = standing.voters.into_iter().flatten().collect();
        (voters.into_iter().collect(), standing.learners)
    }

    /// As leader: up to which entry each member has its log, and where the leader's own ends.
    #[must_use]
    pub fn progress(&self) -> (BTreeMap<NodeId, u64>, u64) {
        let standing = self.consensus.standing();
        (standing.matched, standing.last)
    }

    /// The voters that there will be, while a change of them is half done: whoever leads has to finish it (Ongaro and
    /// Ousterhout 2014, section 6).
    #[must_use]
    pub fn half_changed(&self) -> Option<Vec<NodeId>> {
        let mut sets = self.consensus.standing().voters;
        let last = sets.pop().filter(|_| !sets.is_empty())?;
        Some(last.into_iter().collect())
    }

    /// As leader, and by no other: an entry that this node's own view is the reason for.
    ///
    /// # Errors
    /// When this node does not lead, or it is not agreed on within `limit`.
    pub async fn propose_as_leader(
        &self,
        entry: &Entry,
        limit: Duration,
    ) -> Result<Agreed, RaftFailure> {
        let writing = self.write(Bytes::from(encode_entry(entry)));
        tokio::time::timeout(limit, writing)
            .await
            .unwrap_or(Err(RaftFailure::NoLeader))
    }

    /// Proposes an entry until the cluster has it; its index, and the machine's answer. An entry may be applied twice where
    /// its answer was lost: the machine knows repeats.
    ///
    /// # Errors
    /// When it is not agreed on within `limit`: it still may be.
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
        tokio::time::timeout(limit, trying)
            .await
            .unwrap_or(Err(RaftFailure::NoLeader))
    }

    /// Proposes an entry to the present leader only.
    pub(super) async fn propose_once(&self, entry: &Entry) -> Result<Agreed, RaftFailure> {
        self.try_propose(&encode_entry(entry).into()).await
    }

    async fn try_propose(&self, entry: &Bytes) -> Result<Agreed, RaftFailure> {
        let leader = self.leader().ok_or(RaftFailure::NoLeader)?;
        if leader == self.me {
            let writing = tokio::time::timeout(TRY_MAX, self.write(entry.clone()));
            return self.while_led_by(leader, writing).await;
        }
        let proposal = Proposal(entry.clone());
        match self.ask_leader(leader, PROPOSE, &proposal, TRY_MAX).await {
            // it goes, another one comes
            Err(RaftFailure::Ended(_)) => Err(RaftFailure::NoLeader),
            answer => answer,
        }
    }

    async fn ask_leader<T: DeserializeOwned>(
        &self,
        leader: NodeId,
        kind: u8,
        question: &(impl Serialize + Sync),
        limit: Duration,
    ) -> Result<T, RaftFailure> {
        let asking = self.peers.ask(leader, kind, question, limit);
        self.while_led_by(leader, asking).await
    }

    /// Waits for a leader's answer until another node leads: the link to a leader that was killed is silent for longer than an
    /// election takes.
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

    /// As leader.
    async fn write(&self, entry: Bytes) -> Result<Agreed, RaftFailure> {
        // what is in the log is applied by all, or they would differ
        decode_entry(&entry).map_err(|error| RaftFailure::Entry(error.to_string()))?;
        self.consensus.write(entry).await
    }

    /// The commit index, once a quorum has confirmed after this call that its leader leads: what was committed before is
    /// at or below it (Ongaro 2014, section 6.4).
    ///
    /// # Errors
    /// When no leader confirms it within `limit`.
    pub async fn confirmed_index(&self, limit: Duration) -> Result<u64, RaftFailure> {
        let leader = self.leader().ok_or(RaftFailure::NoLeader)?;
        if leader == self.me {
            return tokio::time::timeout(limit, self.consensus.confirm())
                .await
                .unwrap_or(Err(RaftFailure::NoLeader));
        }
        self.ask_leader(leader, CONFIRM, &(), limit).await
    }

    /// As leader: a node listens from now on, and catches up.
    ///
    /// # Errors
    /// When this node does not lead, or another change is under way.
    pub async fn add_learner(&self, node: NodeId) -> Result<(), RaftFailure> {
        self.consensus.add_learner(node).await
    }

    /// As leader: these members vote from now on; the others are members no more, or listen.
    ///
    /// # Errors
    /// When this node does not lead, or another change is under way.
    pub async fn set_voters(
        &self,
        voters: &[NodeId],
        others_listen: bool,
    ) -> Result<(), RaftFailure> {
        let voters = voters.iter().copied().collect();
        self.consensus.set_voters(voters, others_listen).await
    }

    /// As leader: these nodes, which do not vote, are members no more.
    ///
    /// # Errors
    /// When this node does not lead, or another change is under way.
    pub async fn remove_learners(&self, nodes: &[NodeId]) -> Result<(), RaftFailure> {
        let nodes = nodes.iter().copied().collect();
        self.consensus.remove_learners(nodes).await
    }

    /// Answers a question of a peer; `None`: it is not one for raft.
    ///
    /// # Errors
    /// When it cannot be read.
    pub async fn answer(&self, question: &[u8]) -> Result<Option<Vec<u8>>, InvalidQuestion> {
        let (kind, rest) = network::split(question)?;
        Ok(match kind {
            PROPOSE => {
                let Proposal(entry) = network::read(rest)?;
                Some(network::written(&self.write(entry).await))
            }
            CONFIRM => Some(network::written(&self.consensus.confirm().await)),
            _ => self.consensus.answer(kind, rest).await?,
        })
    }

    /// To be called every few tens of milliseconds, with a clock that goes on: a leader without a quorum stands for
    /// election, since openraft's does not step down by itself (Ongaro 2014, section 6.2).
    pub async fn check_quorum(&self, now: Instant) {
        let standing = self.consensus.standing();
        let voters = standing.voters.iter().flatten().collect::<BTreeSet<_>>();
        let (heard, quorum_lost) = (standing.quorum_heard, self.timing.quorum_lost());
        let leads = standing.leader == Some(self.me);
        // a leader that is new has heard of none yet
        let is_alone = leads && voters.len() > 1 && heard.is_none_or(|heard| heard > quorum_lost);
        let stands = {
            let mut since = lock(&self.alone_since);
            match *since {
                _ if !is_alone => {
                    *since = None;
                    false
                }
                None => {
                    *since = Some(now);
                    false
                }
                Some(at) if now.duration_since(at) > quorum_lost => {
                    *since = None;
                    true
                }
                Some(_) => false,
            }
        };
        if stands {
            self.consensus.stand().await;
        }
    }

    /// Why raft has ended on this node; waits until it has.
    pub async fn cause_of_end(&self) -> String {
        loop {
            // then it has no other answer, whatever it is asked
            if let Err(RaftFailure::Ended(cause)) = self.consensus.confirm().await {
                return cause;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Ends raft on this node; its peers go on.
    pub async fn stop(&self) {
        self.consensus.stop().await;
    }
}
