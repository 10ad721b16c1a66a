// SPDX-License-Identifier: Apache-2.0
//! Drives one replica: runs its Raft, has it elected when it is named, and purges its log.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use corqtt_port::simulation::reached;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::follower::Incoming;
use super::instance::ELECTION_MAX;
use super::leader::Leader;
use super::log::index_of;
use super::machine::Raft;
use super::plan::{self, is_majority};
use super::protocol::{Answer, Request};
use super::replica::LocalReplica;
use super::storage::note_returned;
use super::view::{NodeView, View};
use crate::machine::{Placement, Replica, ReplicaId, Role};
use crate::raft::{Members, Types};
use crate::rest::Rest;
use crate::threads::run_blocking;

/// For `BRISK_FOR` after a change of its placement, a leader also looks at its group between two views.
const BRISK_PERIOD: Duration = Duration::from_millis(10);
const BRISK_FOR: Duration = Duration::from_millis(500);
/// A leader whose group is not at rest looks at it at least this often.
const BUSY_PERIOD: Duration = Duration::from_millis(100);
/// An adopter waits at least this long for a follower that is linked and makes no progress.
const STALL_MIN: Duration = Duration::from_secs(10);
/// A log begins a new segment after this long at rest. Followers come first, because they purge only as far as their leader has.
const FOLLOWER_REST: Duration = Duration::from_secs(4);
const LEADER_REST: Duration = Duration::from_secs(7);

/// Runs a replica until it fails, or the sender of its `requests` is dropped.
pub(super) async fn run(replica: &Arc<LocalReplica>, requests: mpsc::Receiver<Incoming>) {
    let mut task = Task {
        replica: replica.clone(),
        leader: None,
        epoch: (0, Instant::now()),
        version: (0, Instant::now()),
        is_named: false,
        is_damaged: false,
        stall: None,
        proposal: JoinSet::new(),
        rest: Rest::new(),
    };
    tokio::select! {
        () = replica.serve(requests) => {}
        () = replica.apply() => {}
        ended = task.run() => if let Err(error) = ended {
            reached("a replica fails on an error");
            replica.fail(error);
        }
    }
    task.stop_raft().await;
    replica
        .writer
        .update(|progress| progress.is_running = false);
}

struct Task {
    replica: Arc<LocalReplica>,
    leader: Option<Leader>,
    /// The placement's epoch and version, each with the time at which it was first seen.
    epoch: (u64, Instant),
    version: (u64, Instant),
    /// This replica is the leader of `epoch`.
    is_named: bool,
    /// The engine is damaged.
    is_damaged: bool,
    /// The sum of the followers' indexes, and since when it has stood still.
    stall: Option<(u64, Instant)>,
    /// The next placement, on its way to the main Raft.
    proposal: JoinSet<()>,
    rest: Rest,
}

impl Task {
    async fn run(&mut self) -> io::Result<()> {
        let replica = self.replica.clone();
        let (progress, mut views) = (replica.writer.progress(), replica.host.views.clone());
        if replica.engine.is_none() {
            drop(progress.subscribe().wait_for(|now| now.is_served).await);
        }
        progress.send_modify(|progress| progress.is_running = true);
        while replica.failure().is_none() {
            let view = views.borrow_and_update().clone();
            let owner = view.nodes.get(&replica.owner);
            let mut pause = ELECTION_MAX;
            if let Some(owner) =
                owner.filter(|owner| owner.placement.replicas.contains_key(&replica.id()))
            {
                let next = self.act_on_view(&view, owner).await?;
                while self.proposal.try_join_next().is_some() {}
                if let Some(next) =
                    next.filter(|next| *next != owner.placement && self.proposal.is_empty())
                {
                    let (main, entry) = (replica.host.main.clone(), owner.entry(&next));
                    self.proposal
                        .spawn(async move { main.propose(entry).await });
                }
                if owner.placement.leader == replica.id() {
                    if self.version.1.elapsed() < BRISK_FOR {
                        pause = BRISK_PERIOD;
                    } else if !self.leader.as_ref().is_some_and(|leader| leader.is_at_rest) {
                        pause = BUSY_PERIOD;
                    }
                }
            }
            if let Ok(Err(_)) = timeout(pause, views.changed()).await {
                break;
            }
        }
        Ok(())
    }

    async fn stop_raft(&mut self) {
        self.leader = None;
        self.replica.stop_raft().await;
    }

    /// Acts on a view. Returns the placement that the store should have next.
    async fn act_on_view(
        &mut self,
        view: &View,
        owner: &NodeView,
    ) -> io::Result<Option<Placement>> {
        let (replica, placement) = (self.replica.clone(), &owner.placement);
        let id = replica.id();
        if self.version.0 != owner.version {
            self.version = (owner.version, Instant::now());
        }
        if self.epoch.0 != placement.epoch {
            // openraft's leader never steps down by itself
            self.epoch = (placement.epoch, Instant::now());
            if std::mem::replace(&mut self.is_named, placement.leader == id) {
                self.stop_raft().await;
            }
        }
        if let Some(damage) = replica.engine_damage().filter(|_| !self.is_damaged) {
            self.is_damaged = true;
            // the start has reported what became of a primary's engine
            if !placement.is_primary(replica.owner, id) {
                reached("a replica's engine is damaged");
                replica.host.stores.report_damage(&owner.row.name, &damage);
            }
            // an adopter must write nothing more
            self.stop_raft().await;
        }
        let replicas = placement.replicas.iter();
        let mut counted = replicas.filter(|(_, copy)| copy.is_counted());
        let is_alone = placement.is_writer(id) && counted.all(|(other, _)| *other == id);
        if is_alone && !replica.log().members().0.voter_ids().eq([id]) {
            self.stop_raft().await;
            log::warn!(node = owner.row.name.as_str(); "a store goes on with one copy, until others have caught up");
            reached("a store goes on with one copy");
            replica.log().force_alone(id)?;
        }
        // Rule 7. Not an assertion, because a disk can cut a log back to its start.
        if placement.replicas[&id].votes() && replica.log().last().is_none() {
            return Err(io::Error::other("it has a vote, but its log is empty"));
        }
        let raft = replica.start_raft().await?;
        let next = match placement.leader == id {
            true => self.lead(&raft, view, owner).await?,
            false if self.is_damaged => None,
            false => plan::claim(view, owner, id, self.epoch.1.elapsed()),
        };
        self.seal_at_rest()?;
        self.purge(&raft).await;
        Ok(next)
    }

    fn seal_at_rest(&mut self) -> io::Result<()> {
        let mut log = self.replica.log();
        let window = self.leader.as_ref().map_or(FOLLOWER_REST, |_| LEADER_REST);
        match self.rest.poll_at_rest(log.written_bytes(), window) {
            true => log.seal_early(),
            false => Ok(()),
        }
    }

    async fn lead(
        &mut self,
        raft: &Raft,
        view: &View,
        owner: &NodeView,
    ) -> io::Result<Option<Placement>> {
        let (replica, placement) = (self.replica.clone(), &owner.placement);
        let (id, mut next) = (replica.id(), placement.clone());
        let (members, _) = replica.log().members();
        let (is_elected, vote) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            (metrics.state.is_leader(), metrics.vote)
        };
        self.report_room(&members);
        let is_blocked = plan::has_lost_majority(view, owner, &members);
        // a voter with a full or hung disk can elect an adopter, and must not keep the sessions from their clients for ever
        let is_stalled = is_elected
            && replica.engine.is_some()
            && self.stalled_for() >= view.dead_node.max(STALL_MIN);
        if is_stalled {
            reached("an adopter's followers make no progress");
        }
        let goes_on_alone = is_stalled
            || is_blocked
                && (is_elected || placement.may_lead_alone(id, |node| view.is_member(node)));
        // a damaged replica needs the others, however long they take
        if goes_on_alone && !self.is_damaged {
            next.lead_alone(id);
            return Ok(Some(next));
        }
        if !is_elected {
            replica.set_leader(None);
            (self.leader, self.stall) = (None, None);
            let canvassed = self.probe_voters(placement, &members).await;
            let is_outrun = canvassed.is_err();
            match canvassed {
                Ok(behind)
                    if is_blocked
                        && !self.is_damaged
                        && placement.is_covered(|id, _| behind.contains(&id)) =>
                {
                    next.lead_alone(id)
                }
                Ok(behind) if is_majority(&members, |id| behind.contains(&id)) => elect(raft).await,
                Ok(_) => {}
                Err(ahead) if replica.engine.is_some() => next.name(ahead),
                Err(_) => {
                    reached("a primary is older than its copies");
                    log::error!(
                        "this node's store is older than its copies: it is replaced by theirs; check the disk"
                    );
                    next.lose(id);
                }
            }
            if is_outrun {
                reached("a named replica finds a longer log");
                let stays = next.leader == id && next.votes(id);
                assert!(
                    !stays,
                    "rule 2: a replica that finds a longer log gives way"
                );
            }
            return Ok(Some(next));
        }
        let committed = {
            let log = replica.log();
            log.id_at(log.committed())
        };
        // an entry of its own term tells a new leader that all earlier ones are committed
        if committed.is_none_or(|id| id.leader_id != vote.leader_id) {
            return Ok(None);
        }
        if self.is_damaged {
            self.hand_over(&mut next);
        } else if placement.writer != id {
            next.confirm_leader(replica.owner);
        } else if replica.owner == view.me && replica.engine.is_some() {
            note_returned(&replica.directory)?;
            if !view.is_stopping {
                let stores = replica.host.stores.clone();
                run_blocking(move || stores.restart()).await;
            }
        } else {
            let leader = self.leader.get_or_insert_with(|| Leader::new(&replica));
            next = leader.step(&replica, raft, view, owner).await;
        }
        Ok(Some(next))
    }

    /// Makes a follower that has this leader's whole log the writer, and gives this replica up. Nothing else is proposed
    /// meanwhile, so a leader that is the only voter has to take a learner.
    fn hand_over(&self, next: &mut Placement) {
        let (replica, last) = (&self.replica, self.replica.writer.log().last_index());
        let is_able = |(id, copy): &(&ReplicaId, &Replica)| {
            (copy.votes() || copy.role == Role::Learner)
                && replica
                    .followers()
                    .get(id)
                    .is_some_and(|peer| peer.matched == last)
        };
        let able = next.replicas.iter().filter(is_able);
        if let Some((&adopter, &copy)) = able.min_by_key(|(_, copy)| !copy.votes()) {
            reached("a damaged replica hands its store over");
            if !copy.votes() {
                next.set(adopter, copy.node, Role::Joining);
            }
            next.name(adopter);
            next.confirm_leader(replica.owner);
            next.lose(replica.id());
        }
    }

    fn report_room(&self, members: &Members) {
        let replica = &self.replica;
        let is_full = |id| {
            replica
                .followers()
                .get(&id)
                .is_some_and(|peer| peer.is_full)
        };
        let has_room = |id| replica.linked_node(id).is_some() && !is_full(id);
        let lacks_room = members.voter_ids().any(is_full) && !is_majority(members, has_room);
        if lacks_room != replica.writer.lacks_room() {
            match lacks_room {
                true => log::warn!(
                    "too few of a store's copies are in reach and have room: requests that need the store are refused; free space on the other nodes"
                ),
                false => log::info!("enough of a store's copies have room again"),
            }
            replica
                .writer
                .update(|progress| progress.lacks_room = lacks_room);
        }
        // this replica is none of the followers, so the majority has to do without it
        let is_current = |id| replica.followers().get(&id).is_some_and(|to| to.is_current);
        let has_adopter = is_majority(members, |id| is_current(id) && has_room(id));
        if has_adopter != replica.writer.progress().borrow().has_adopter {
            replica
                .writer
                .update(|progress| progress.has_adopter = has_adopter);
        }
    }

    /// How long entries have been uncommitted without any follower gaining on them.
    fn stalled_for(&mut self) -> Duration {
        let matched = self
            .replica
            .followers()
            .values()
            .map(|peer| peer.matched)
            .sum();
        let log = self.replica.log();
        self.stall
            .take_if(|(before, _)| *before != matched || log.committed() >= index_of(log.last()));
        self.stall
            .get_or_insert_with(|| (matched, Instant::now()))
            .1
            .elapsed()
    }

    /// The voters that accept this replica as their leader, and whose logs are not ahead of its own. Fails with one whose is.
    async fn probe_voters(
        &self,
        placement: &Placement,
        members: &Members,
    ) -> Result<BTreeSet<ReplicaId>, ReplicaId> {
        let replica = &self.replica;
        let probe =
            |(&id, _)| async move { (id, replica.ask(id, Request::Probe, Vec::new()).await) };
        // the primary follows nobody, and its node may hang
        let others = placement.replicas.iter().filter(|(id, copy)| {
            copy.votes() && **id != replica.id() && !placement.is_primary(replica.owner, **id)
        });
        let mut probes: FuturesUnordered<_> = others.map(probe).collect();
        let mut behind = BTreeSet::from([replica.id()]);
        // a primary hears them all: if its disk has lost entries, its start has written others under the same ids
        while (replica.engine.is_none() || !is_majority(members, |id| behind.contains(&id)))
            && let Ok(Some((id, answer))) = timeout(ELECTION_MAX, probes.next()).await
        {
            if let Some(Answer::Last(last, checksum)) = answer {
                let log = replica.log();
                if last > log.last()
                    || log
                        .checksum(last)
                        .zip(checksum)
                        .is_some_and(|(own, its)| own != its)
                {
                    return Err(id);
                }
                behind.insert(id);
            }
        }
        Ok(behind)
    }

    /// Purges the entries that the engine has synced, and that no replica of the store lacks.
    async fn purge(&self, raft: &Raft) {
        let replica = &self.replica;
        let slowest = || replica.followers().values().map(|peer| peer.matched).min();
        let needed = match self.leader {
            Some(_) => slowest().unwrap_or(u64::MAX),
            None => replica.following().leader_purged,
        };
        let committed = index_of(raft.metrics().borrow_watched().last_applied);
        let upto = replica.source().synced().min(needed).min(committed);
        {
            let mut log = replica.log();
            if needed >= index_of(log.last()) {
                log.drop_cached();
            }
            if !log.is_worth_purging(upto) {
                return;
            }
            let meta = log.meta_at(upto);
            log.snapshot = meta;
        }
        assert!(
            upto <= replica.source().synced(),
            "rule 8: the engine has synced what is purged"
        );
        assert!(
            upto <= needed,
            "rule 8: the other replicas have what is purged"
        );
        // openraft purges up to each new snapshot; the next step notices if it has stopped
        drop(raft.trigger().snapshot().await);
    }
}

async fn elect(raft: &Raft) {
    let mut metrics = raft.metrics();
    let term = metrics.borrow_watched().current_term;
    let is_decided =
        |now: &RaftMetrics<Types>| now.current_term > term && !now.state.is_candidate();
    reached("a replica stands for election");
    if raft.trigger().elect(false).await.is_ok() {
        drop(timeout(ELECTION_MAX, metrics.wait_until(is_decided)).await);
    }
}
