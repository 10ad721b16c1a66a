// SPDX-License-Identifier: Apache-2.0
//! Stands in for Raft: one shared log, which each member applies at its own pace.
//!
//! The log stalls at random, and elects any voter that reaches a quorum. A leader that is cut off still believes that
//! it leads, as openraft's does, but takes no more proposals. As in Raft, an entry may be committed although its proposer
//! gets no answer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use corqtt_cluster::{
    Agreed, Answer, Applied, Consensus, Deciding, Delta, Entry, InvalidQuestion, Machine, NodeId,
    OnApplied, RaftFailure, RaftStatus, Rows, decode_entry,
};
use corqtt_port::doubles::Dice;
use corqtt_wire::decode_will;
use tokio::sync::oneshot;

use super::BoxFuture;
use crate::lock;

/// The longest time to commit an entry or to confirm the leadership.
const AGREE_MS: u64 = 15;
/// The longest usual lag of a follower. Now and then a follower lags by up to [`LAG_MAX_MS`].
const LAG_MS: u64 = 30;
const LAG_MAX_MS: u64 = 800;
/// The range of the delay between the loss of a leader and the next election.
const ELECTION_MS: (u64, u64) = (300, 900);
/// A follower forgets its leader after hearing nothing for this long.
const FORGET_MS: u64 = 700;
/// A leader takes no proposal while no quorum has answered it for this long.
const QUORUM_LEASE_MS: u64 = 700;
/// A leader without a quorum gives a confirmation up after this long.
const CONFIRM_MAX_MS: u64 = 500;
/// The longest random stall, in which nothing is committed.
const STALL_MS: u64 = 1_000;
const STALL_ONE_IN: u64 = 4_000;
/// The chance per step of an election although the leader is healthy.
const GIVE_WAY_ONE_IN: u64 = 10_000;
/// A proposal from another node may be committed a second time, up to this much later. That models a retry whose first
/// attempt arrives after later proposals.
const AGAIN_MS: u64 = 1_500;
const AGAIN_ONE_IN: u64 = 40;
/// Entries between two snapshots of a node.
const SNAPSHOT_ENTRIES: u64 = 30;

/// The voters and learners of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Members {
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
}

#[derive(Clone, Debug)]
enum Logged {
    Blank,
    Entry(Bytes),
    Members(Members),
}

impl Logged {
    fn entry(&self) -> Option<Bytes> {
        match self {
            Self::Entry(bytes) => Some(bytes.clone()),
            Self::Blank | Self::Members(_) => None,
        }
    }
}

/// A snapshot of the state machine, as on a node's disk.
#[derive(Clone, Debug)]
struct Snapshot {
    index: u64,
    bytes: Vec<u8>,
    members: Members,
}

/// The committed log, and what each node has stored of it.
#[derive(Debug)]
struct SharedLog {
    dice: Dice,
    now_ms: u64,
    /// The entry with index 1 comes first.
    log: Vec<Logged>,
    members: Members,
    term: u64,
    leader: Option<NodeId>,
    /// The time of the next election, while there is no working leader.
    election_ms: Option<u64>,
    stalled_until_ms: u64,
    /// The time that the leader needs to sync each entry, one after another; 0 for an infinitely fast disk.
    sync_ms: u64,
    /// When the leader will have synced all entries that it has been given.
    synced_ms: u64,
    /// The most proposals that have waited at a leader.
    waiting_peak: usize,
    /// The leader's uncommitted entries, in order. A new leader may commit some of them.
    offered: Vec<Bytes>,
    /// The entries that will be committed a second time, and when (ms).
    again: Vec<(u64, Bytes)>,
    snapshots: BTreeMap<NodeId, Snapshot>,
    /// The payload of each will that was announced, and when (ms).
    wills: Vec<(String, u64)>,
    /// The membership according to each node's own log.
    known: BTreeMap<NodeId, Members>,
}

/// A handle to the log that all nodes share.
#[derive(Clone, Debug)]
pub(super) struct Log(Arc<Mutex<SharedLog>>);

/// Whether two nodes run, and the first gets answers from the second.
pub(super) type Reach<'a> = &'a dyn Fn(NodeId, NodeId) -> bool;

impl SharedLog {
    fn last(&self) -> u64 {
        self.log.len() as u64
    }

    /// Commits an entry and returns its index.
    fn agree(&mut self, what: Logged) -> u64 {
        self.log.push(what);
        let index = self.last();
        match &self.log[index as usize - 1] {
            Logged::Entry(bytes) => {
                let entry = decode_entry(bytes).expect("it was read before it was written");
                log::debug!("entry {index}: {entry:?}");
                let now_ms = self.now_ms;
                self.wills.extend(
                    will_payloads(entry)
                        .into_iter()
                        .map(|payload| (payload, now_ms)),
                );
            }
            other => log::debug!("entry {index}: {other:?}"),
        }
        index
    }

    fn has_quorum(&self, node: NodeId, reaches: Reach<'_>) -> bool {
        let voters = &self.members.voters;
        let reached = voters.iter().filter(|voter| reaches(node, **voter));
        reached.count() * 2 > voters.len()
    }

    fn elect(&mut self, reaches: Reach<'_>) {
        let leads = self.leader.filter(|leader| {
            self.members.voters.contains(leader) && self.has_quorum(*leader, reaches)
        });
        let gives_way = self.dice.roll().is_multiple_of(GIVE_WAY_ONE_IN);
        if leads.is_some() && !gives_way {
            self.election_ms = None;
            return;
        }
        let (from, to) = ELECTION_MS;
        let wait_ms = from + self.dice.roll() % (to - from);
        let due_ms = *self.election_ms.get_or_insert(self.now_ms + wait_ms);
        if due_ms > self.now_ms && !gives_way {
            return;
        }
        let voters = self.members.voters.iter().copied();
        let able: Vec<NodeId> = voters
            .filter(|voter| self.has_quorum(*voter, reaches))
            .collect();
        let Some(chosen) = able.get(self.dice.roll() as usize % able.len().max(1)) else {
            return;
        };
        let chosen = *chosen;
        self.term += 1;
        self.synced_ms = self.now_ms;
        self.election_ms = None;
        // the new leader may have received some of the former leader's uncommitted entries
        let offered = std::mem::take(&mut self.offered);
        if self.leader != Some(chosen) {
            let survivors = self.dice.roll() as usize % (offered.len() + 1);
            for bytes in offered.into_iter().take(survivors) {
                self.agree(Logged::Entry(bytes));
            }
        }
        self.leader = Some(chosen);
        // as in Raft, a new leader first commits an entry of its own term
        self.agree(Logged::Blank);
    }
}

/// The payloads of the wills that an entry announces.
fn will_payloads(entry: Entry) -> Vec<String> {
    let Entry::Rows {
        rows: Rows::Series { deltas, .. } | Rows::Deltas { deltas, .. },
        ..
    } = entry
    else {
        return Vec::new();
    };
    let payload = |delta| {
        let Delta::Will { will, .. } = delta else {
            return None;
        };
        let (will, _) = decode_will(&will?.message, 0).expect("a node has encoded it");
        Some(String::from_utf8_lossy(&will.message.payload).into_owned())
    };
    deltas.into_iter().filter_map(payload).collect()
}

impl Log {
    pub(super) fn new(dice: Dice) -> Self {
        Self(Arc::new(Mutex::new(SharedLog {
            dice,
            now_ms: 0,
            log: Vec::new(),
            members: Members::default(),
            term: 0,
            leader: None,
            election_ms: None,
            stalled_until_ms: 0,
            sync_ms: 0,
            synced_ms: 0,
            waiting_peak: 0,
            offered: Vec::new(),
            again: Vec::new(),
            snapshots: BTreeMap::new(),
            wills: Vec::new(),
            known: BTreeMap::new(),
        })))
    }

    /// Advances the log by one step, which may begin a stall or hold an election.
    pub(super) fn turn(&self, now_ms: u64, reaches: Reach<'_>) {
        let mut shared = lock(&self.0);
        shared.now_ms = now_ms;
        if shared.dice.roll().is_multiple_of(STALL_ONE_IN) {
            shared.stalled_until_ms = now_ms + shared.dice.roll() % STALL_MS;
        }
        shared.elect(reaches);
    }

    /// Ends the current stall and the slow commits. Random stalls can still happen later.
    pub(super) fn end_stalls(&self) {
        lock(&self.0).stalled_until_ms = 0;
        self.set_sync_ms(0);
    }

    /// Whether the log stalls, or commits slowly.
    pub(super) fn is_held_up(&self) -> bool {
        let shared = lock(&self.0);
        shared.sync_ms > 0 || shared.stalled_until_ms.max(shared.synced_ms) > shared.now_ms
    }

    /// Sets the time that the leader needs for each later entry. Entries that already wait keep their times.
    pub(super) fn set_sync_ms(&self, sync_ms: u64) {
        lock(&self.0).sync_ms = sync_ms;
    }

    /// The payload of each will that was announced, and when (ms).
    pub(super) fn wills(&self) -> Vec<(String, u64)> {
        lock(&self.0).wills.clone()
    }

    /// The index of the last committed entry.
    pub(super) fn last(&self) -> u64 {
        lock(&self.0).last()
    }

    /// The most proposals that have waited at a leader at one time.
    pub(super) fn waiting_peak(&self) -> usize {
        lock(&self.0).waiting_peak
    }

    /// Creates the replica for a new process of node `me`, from that node's last snapshot.
    pub(super) fn open(&self, me: NodeId, mut on_applied: OnApplied) -> Arc<Replica> {
        let snapshot = {
            let mut shared = lock(&self.0);
            // a restarted leader has to be elected again
            shared.leader = shared.leader.filter(|leader| *leader != me);
            shared.snapshots.get(&me).cloned()
        };
        let mut view = View {
            members: lock(&self.0).known.get(&me).cloned().unwrap_or_default(),
            ..View::default()
        };
        let machine = match snapshot {
            Some(snapshot) => {
                let machine = Machine::restore(me, &snapshot.bytes, None);
                let mut machine = machine.expect("it was written by this release");
                on_applied(Applied {
                    is_anew: true,
                    index: snapshot.index,
                    outputs: machine.poll_output(),
                });
                (view.applied, view.snapshot) = (snapshot.index, snapshot.index);
                machine
            }
            None => Machine::new(me),
        };
        Arc::new(Replica {
            me,
            log: self.clone(),
            machine: Mutex::new(machine),
            on_applied: Mutex::new(on_applied),
            view: Mutex::new(view),
        })
    }
}

/// A proposal at a node that leads, or believes so.
#[derive(Debug)]
struct PendingWrite {
    what: Logged,
    due_ms: u64,
    /// Another node proposed the entry.
    is_from_peer: bool,
    /// Set once the entry is committed.
    index: Option<u64>,
    answer: oneshot::Sender<Result<Agreed, RaftFailure>>,
}

#[derive(Debug)]
struct PendingRead {
    due_ms: u64,
    index: u64,
    answer: oneshot::Sender<Result<u64, RaftFailure>>,
}

/// One process's view of the Raft group.
#[derive(Debug, Default)]
struct View {
    applied: u64,
    snapshot: u64,
    members: Members,
    leader: Option<NodeId>,
    term: u64,
    /// When the process last heard from the leader, or as leader from a quorum.
    heard_ms: u64,
    /// The process receives no entries before this time.
    lags_until_ms: u64,
    writing: Vec<PendingWrite>,
    confirming: Vec<PendingRead>,
    /// The proposers that a leader without a quorum has turned away. They are told when it has one again, or is deposed.
    turned_away: Vec<oneshot::Sender<Result<Agreed, RaftFailure>>>,
}

/// One process's replica of the log, with its state machine.
pub(super) struct Replica {
    me: NodeId,
    log: Log,
    machine: Mutex<Machine>,
    on_applied: Mutex<OnApplied>,
    view: Mutex<View>,
}

impl Replica {
    /// Does one step's work as leader or follower, on the node's runtime.
    pub(super) fn turn(&self, reaches: Reach<'_>) {
        let mut shared = lock(&self.log.0);
        let mut view = lock(&self.view);
        let now_ms = shared.now_ms;
        if view.leader == Some(self.me) {
            self.lead(&mut shared, &mut view, reaches);
        }
        let leader = shared.leader.filter(|leader| reaches(*leader, self.me));
        let is_member = |members: &Members| {
            members.voters.contains(&self.me) || members.learners.contains(&self.me)
        };
        let is_heard = |leader| leader != self.me || shared.has_quorum(leader, reaches);
        match leader {
            Some(leader) if is_member(&shared.members) && is_heard(leader) => {
                (view.leader, view.term) = (Some(leader), shared.term);
                view.heard_ms = now_ms;
            }
            _ if view.leader != Some(self.me) && view.heard_ms + FORGET_MS < now_ms => {
                view.leader = None;
            }
            _ => {}
        }
        if leader.is_none() || !is_member(&shared.members) || view.lags_until_ms > now_ms {
            return;
        }
        let entries = self.next_entries(&mut shared, &mut view);
        if leader != Some(self.me) {
            let lag_ms = match shared.dice.roll() % 500 {
                0 => LAG_MAX_MS,
                _ => LAG_MS,
            };
            view.lags_until_ms = now_ms + shared.dice.roll() % lag_ms;
        }
        let snapshot = self.snapshot_from(&mut shared, &view);
        drop((shared, view));
        match snapshot {
            Some(snapshot) => self.install(snapshot),
            None => self.apply(entries),
        }
    }

    /// Commits and confirms what is due if this node still leads. Fails the pending requests if it has learned of a new
    /// leader.
    fn lead(&self, shared: &mut SharedLog, view: &mut View, reaches: Reach<'_>) {
        let now_ms = shared.now_ms;
        // a re-election that the node has not noticed yet is a new term, and counts as a new leader
        let leads = shared.leader == Some(self.me) && shared.term == view.term;
        if leads && shared.has_quorum(self.me, reaches) {
            view.heard_ms = now_ms;
            view.turned_away.clear();
            if shared.stalled_until_ms > now_ms {
                return;
            }
            for writing in view.writing.iter_mut() {
                // entries commit in order
                if writing.due_ms > now_ms {
                    break;
                }
                if writing.index.is_none() {
                    if let Logged::Members(members) = &writing.what {
                        shared.members = members.clone();
                    }
                    writing.index = Some(shared.agree(writing.what.clone()));
                    if let Logged::Entry(bytes) = &writing.what
                        && writing.is_from_peer
                        && shared.dice.roll().is_multiple_of(AGAIN_ONE_IN)
                    {
                        let due_ms = now_ms + shared.dice.roll() % AGAIN_MS;
                        shared.again.push((due_ms, bytes.clone()));
                    }
                }
            }
            if let Some(at) = shared
                .again
                .iter()
                .position(|(due_ms, _)| *due_ms <= now_ms)
            {
                let (_, bytes) = shared.again.remove(at);
                shared.agree(Logged::Entry(bytes));
            }
            let (due, later) = std::mem::take(&mut view.confirming)
                .into_iter()
                .partition(|each| each.due_ms <= now_ms);
            view.confirming = later;
            let waiting = view.writing.iter().filter(|write| write.index.is_none());
            shared.offered = waiting.filter_map(|write| write.what.entry()).collect();
            for confirming in due {
                let _ = confirming.answer.send(Ok(confirming.index));
            }
        } else if !leads && shared.leader.is_some_and(|leader| reaches(leader, self.me)) {
            for writing in view.writing.drain(..) {
                let _ = writing
                    .answer
                    .send(Err(RaftFailure::NotLeader(shared.leader)));
            }
            for confirming in view.confirming.drain(..) {
                let _ = confirming
                    .answer
                    .send(Err(RaftFailure::NotLeader(shared.leader)));
            }
            view.turned_away.clear();
            view.leader = shared.leader;
        } else {
            view.confirming
                .retain(|read| now_ms < read.due_ms + CONFIRM_MAX_MS);
        }
    }

    fn next_entries(&self, shared: &mut SharedLog, view: &mut View) -> Vec<Logged> {
        let from = view.applied as usize;
        let missing = shared.log.len() - from;
        // a follower sometimes gets only a part of the missing entries
        let count = match shared.dice.roll() % 4 {
            0 if missing > 1 && shared.leader != Some(self.me) => {
                1 + shared.dice.roll() as usize % missing
            }
            _ => missing,
        };
        shared.log[from..from + count].to_vec()
    }

    /// A follower that is far behind may get another node's snapshot in place of the entries.
    fn snapshot_from(&self, shared: &mut SharedLog, view: &View) -> Option<Snapshot> {
        let later = |each: &&Snapshot| each.index > view.applied + SNAPSHOT_ENTRIES / 2;
        let mut all = shared.snapshots.values();
        let found = all.find(later).cloned()?;
        (shared.leader != Some(self.me) && shared.dice.roll().is_multiple_of(2)).then_some(found)
    }

    fn install(&self, snapshot: Snapshot) {
        let applied = {
            let mut machine = lock(&self.machine);
            let restored = Machine::restore(self.me, &snapshot.bytes, Some(&machine));
            *machine = restored.expect("it was written by this release");
            Applied {
                is_anew: true,
                index: snapshot.index,
                outputs: machine.poll_output(),
            }
        };
        {
            let mut view = lock(&self.view);
            (view.applied, view.snapshot) = (snapshot.index, snapshot.index);
            view.members = snapshot.members.clone();
        }
        {
            let mut shared = lock(&self.log.0);
            shared.known.insert(self.me, snapshot.members.clone());
            shared.snapshots.insert(self.me, snapshot);
        }
        lock(&self.on_applied)(applied);
    }

    fn apply(&self, entries: Vec<Logged>) {
        if entries.is_empty() {
            return;
        }
        let mut answers = Vec::new();
        let (applied, snapshot) = {
            let mut machine = lock(&self.machine);
            let mut view = lock(&self.view);
            for entry in entries {
                view.applied += 1;
                let index = view.applied;
                let answer = match entry {
                    Logged::Blank => Answer::Done,
                    Logged::Members(members) => {
                        view.members = members;
                        Answer::Done
                    }
                    Logged::Entry(bytes) => {
                        let entry =
                            decode_entry(&bytes).expect("it was read before it was written");
                        machine.apply(index, entry)
                    }
                };
                let own = view.writing.iter();
                if let Some(at) = own.into_iter().position(|write| write.index == Some(index)) {
                    let writing = view.writing.remove(at);
                    answers.push((writing.answer, Agreed { index, answer }));
                }
            }
            let applied = Applied {
                is_anew: false,
                index: view.applied,
                outputs: machine.poll_output(),
            };
            let is_due = view.applied >= view.snapshot + SNAPSHOT_ENTRIES;
            let snapshot = is_due.then(|| Snapshot {
                index: view.applied,
                bytes: machine.snapshot(),
                members: view.members.clone(),
            });
            if is_due {
                view.snapshot = view.applied;
            }
            (applied, snapshot)
        };
        {
            let mut shared = lock(&self.log.0);
            let members = lock(&self.view).members.clone();
            shared.known.insert(self.me, members);
            if let Some(snapshot) = snapshot {
                shared.snapshots.insert(self.me, snapshot);
            }
        }
        lock(&self.on_applied)(applied);
        for (to, agreed) in answers {
            // the proposer may have given up
            let _ = to.send(Ok(agreed));
        }
    }

    /// Proposes an entry. Fails unless this node believes that it leads.
    fn decide(&self, what: Logged) -> Deciding<'static, Agreed> {
        let (answer, answered) = oneshot::channel();
        let decided = Box::pin(async { answered.await.unwrap_or(Err(RaftFailure::NoLeader)) });
        {
            let mut shared = lock(&self.log.0);
            let mut view = lock(&self.view);
            if view.leader != Some(self.me) {
                let leader = view.leader;
                return Box::pin(async move { Err(RaftFailure::NotLeader(leader)) });
            }
            if view.heard_ms + QUORUM_LEASE_MS < shared.now_ms {
                view.turned_away.push(answer);
                return decided;
            }
            shared.synced_ms = shared.synced_ms.max(shared.now_ms) + shared.sync_ms;
            let due_ms = shared.synced_ms + shared.dice.roll() % AGREE_MS;
            let waiting = view
                .writing
                .iter()
                .filter(|write| !write.answer.is_closed());
            shared.waiting_peak = shared.waiting_peak.max(waiting.count() + 1);
            let is_from_peer = match &what {
                Logged::Entry(bytes) => match decode_entry(bytes) {
                    Ok(Entry::Rows { node, .. }) => node != self.me,
                    Ok(Entry::Claim(claim) | Entry::ClaimWithWill { claim, .. }) => {
                        claim.node != self.me
                    }
                    // a batch does not name its proposer, so every batch may be repeated, even the leader's own
                    Ok(Entry::Batch(_)) => true,
                    _ => false,
                },
                Logged::Blank | Logged::Members(_) => false,
            };
            view.writing.push(PendingWrite {
                what,
                due_ms,
                is_from_peer,
                index: None,
                answer,
            });
        }
        decided
    }

    fn change(&self, change: impl FnOnce(&mut Members)) -> Deciding<'static, ()> {
        let mut members = lock(&self.log.0).members.clone();
        change(&mut members);
        let decided = self.decide(Logged::Members(members));
        Box::pin(async { decided.await.map(drop) })
    }
}

impl Consensus for Replica {
    fn standing(&self) -> RaftStatus {
        let shared = lock(&self.log.0);
        let view = lock(&self.view);
        let all = view.members.voters.iter().chain(&view.members.learners);
        RaftStatus {
            term: shared.term,
            last: view.applied,
            applied: view.applied,
            snapshot: view.snapshot,
            leader: view.leader,
            voters: match view.members.voters.is_empty() {
                true => Vec::new(),
                false => vec![view.members.voters.clone()],
            },
            learners: view.members.learners.iter().copied().collect(),
            matched: all.map(|node| (*node, shared.last())).collect(),
        }
    }

    fn leader(&self) -> Option<NodeId> {
        lock(&self.view).leader
    }

    fn look(&self, look: &mut dyn FnMut(&Machine)) {
        look(&lock(&self.machine));
    }

    fn found(&self) -> Deciding<'_, ()> {
        let mut shared = lock(&self.log.0);
        let founded = if shared.log.is_empty() {
            shared.members.voters.insert(self.me);
            shared.term = 1;
            shared.leader = Some(self.me);
            let members = shared.members.clone();
            shared.agree(Logged::Members(members));
            shared.agree(Logged::Blank);
            Ok(())
        } else {
            Err(RaftFailure::Founded)
        };
        Box::pin(async { founded })
    }

    fn write(&self, entry: Bytes) -> Deciding<'_, Agreed> {
        self.decide(Logged::Entry(entry))
    }

    fn confirm(&self) -> Deciding<'_, u64> {
        let (answer, answered) = oneshot::channel();
        let mut shared = lock(&self.log.0);
        let mut view = lock(&self.view);
        if view.leader != Some(self.me) {
            let leader = view.leader;
            return Box::pin(async move { Err(RaftFailure::NotLeader(leader)) });
        }
        // a deposed leader gets here too, but `lead` never confirms its request
        let due_ms = shared.now_ms + 1 + shared.sync_ms + shared.dice.roll() % AGREE_MS;
        let index = shared.last();
        view.confirming.push(PendingRead {
            due_ms,
            index,
            answer,
        });
        Box::pin(async { answered.await.unwrap_or(Err(RaftFailure::NoLeader)) })
    }

    fn add_learner(&self, node: NodeId) -> Deciding<'_, ()> {
        self.change(|members| {
            if !members.voters.contains(&node) {
                members.learners.insert(node);
            }
        })
    }

    fn set_voters(&self, voters: BTreeSet<NodeId>, others_listen: bool) -> Deciding<'_, ()> {
        self.change(|members| {
            let former = std::mem::replace(&mut members.voters, voters);
            if others_listen {
                members.learners.extend(former);
            }
            let Members { voters, learners } = members;
            learners.retain(|node| !voters.contains(node));
        })
    }

    fn remove_learners(&self, nodes: BTreeSet<NodeId>) -> Deciding<'_, ()> {
        self.change(|members| members.learners.retain(|node| !nodes.contains(node)))
    }

    fn answer<'a>(
        &'a self,
        _: u8,
        _: &'a [u8],
    ) -> BoxFuture<'a, Result<Option<Vec<u8>>, InvalidQuestion>> {
        Box::pin(async { Ok(None) })
    }

    fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}
