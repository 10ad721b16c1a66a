// SPDX-License-Identifier: Apache-2.0
//! Plans and injects the faults of nodes and of the network.

use corqtt_port::doubles::Dice;

use super::disk::{Crash, Room};
use super::overload::Crowd;
use super::tenants::Neighbours;
use super::world::{NODES, World};
use super::{copies, damage, paths};

const OVERLOAD_ONE_IN: u64 = 4;
const SLOW_COMMIT_MS: (u64, u64) = (5, 100);
/// The ranges of a killed node's downtime: short or long.
pub(super) const GONE_MS: [(u64, u64); 2] = [(20, 500), (500, 5_000)];
/// The range of an outage's length. The node is declared dead after six seconds, and adopted soon after.
pub(super) const OUTAGE_MS: (u64, u64) = (6_500, 10_000);
/// An outage begins within this time.
const OUTAGE_BEGINS_MS: u64 = 3_000;
/// The pause before a start that has failed, or a loss that the copies would not survive, is tried again.
const AGAIN_MS: u64 = 250;

/// A fault, or the repair of one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Kill(usize),
    Start(usize),
    /// Kills the node for good.
    Lose(usize),
    /// Pauses the node as SIGSTOP does, for this many ms.
    Stop(usize, u64),
    /// For this many ms, what the node's shards send to peers is [delayed](super::delays).
    Delay(usize, u64),
    Cut(usize, usize),
    Mend(usize, usize),
    /// Drops this percentage of datagrams, and duplicates the same percentage.
    PacketLoss(u64),
    /// Closes all links, which loses the frames in flight.
    Unlink,
    /// Each Raft entry takes the leader this many ms to commit.
    SlowCommits(u64),
    /// A crowd of persistent clients connects at once.
    Storm,
    /// As `Kill`, and the disk loses or tears what was not synced.
    PowerCut(usize),
    /// Ends the process after this many more changes to its files. The node starts again by itself.
    CrashAtWrite(usize, u64, Crash),
    /// Another program fills the disk, or with `None` frees it.
    Fill(usize, Option<Room>),
    /// The disk answers nothing for this many ms.
    Stall(usize, u64),
    /// Kills the node, and starts it this many ms later without its stores. It stays the same member.
    Wipe(usize, u64),
    /// As `Wipe`, and without its Raft directory: it comes back as a new member of the same name.
    Replace(usize, u64),
    /// Damages one copy of this node's store, or with `true` all.
    Damage(usize, bool),
    /// The node's scrubber makes a pass.
    Scrub(usize),
}

impl Fault {
    /// Whether the fault counts towards coverage. Repairs do not, nor does `Unlink`, with which every plan ends.
    const fn is_counted(self) -> bool {
        !matches!(
            self,
            Self::Start(_)
                | Self::Mend(..)
                | Self::PacketLoss(0)
                | Self::SlowCommits(0)
                | Self::Unlink
                | Self::Scrub(_)
                | Self::Fill(_, None)
        )
    }
}

/// The faults of one run.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// Each fault with its time (ms). The healing removes those that have not happened.
    pub(super) planned: Vec<(u64, Fault)>,
    /// How many have happened; see [`Fault::is_counted`].
    pub(super) fired: usize,
    pub(super) crowd: Crowd,
    /// Until the healing.
    neighbours: Option<Neighbours>,
    /// The node whose store was damaged, and whether in all copies.
    pub(super) damaged: Option<(usize, bool)>,
}

impl Faults {
    /// `client_ids` are of the scenario's clients.
    pub(super) fn new(world: &World, client_ids: Vec<&'static str>) -> Self {
        Self {
            neighbours: world.has_tenants.then(|| Neighbours::new(client_ids)),
            ..Self::default()
        }
    }

    /// Draws the faults that happen before `end_ms`.
    pub(super) fn plan(&mut self, world: &mut World, end_ms: u64) {
        // up to 4 faults among 3 nodes, and up to 13 among 32
        for _ in 0..world.dice.roll() as usize % (4 + world.nodes.len() / 3) {
            let at_ms = world.between((world.now_ms, end_ms));
            let until_ms = at_ms + world.between((50, 6_000));
            let node = world.any_node();
            let other = world.other_node(node);
            match world.dice.roll() % 7 {
                0 | 1 => {
                    self.planned.push((at_ms, Fault::Kill(node)));
                    self.planned.push((until_ms, Fault::Start(node)));
                }
                2 => {
                    let stopped = Fault::Stop(node, until_ms - at_ms);
                    self.planned.push((at_ms, stopped));
                }
                3 => {
                    self.planned.push((at_ms, Fault::Cut(node, other)));
                    self.planned.push((until_ms, Fault::Mend(node, other)));
                }
                4 => {
                    for from in world.others(node) {
                        self.planned.push((at_ms, Fault::Cut(node, from)));
                        self.planned.push((until_ms, Fault::Mend(node, from)));
                    }
                }
                5 => self.planned.push((at_ms, Fault::Unlink)),
                _ => {
                    let percent = 1 + world.dice.roll() % 15;
                    self.planned.push((at_ms, Fault::PacketLoss(percent)));
                    self.planned.push((until_ms, Fault::PacketLoss(0)));
                }
            }
        }
        if world.chance(OVERLOAD_ONE_IN) {
            let at_ms = world.between((world.now_ms, end_ms));
            let slow = Fault::SlowCommits(world.between(SLOW_COMMIT_MS));
            let until_ms = at_ms + world.between((500, 6_000));
            self.planned.extend([
                (at_ms, slow),
                (at_ms, Fault::Storm),
                (until_ms, Fault::SlowCommits(0)),
            ]);
        }
        // a last loss of frames, which no later traffic would reveal to the nodes
        self.planned.push((end_ms, Fault::Unlink));
        self.planned.sort_by_key(|(at_ms, _)| *at_ms);
    }

    /// Kills, pauses or cuts off a node for a long time. If the others `can_adopt` its store, the node may never return.
    pub(super) fn plan_outage(&mut self, world: &mut World, can_adopt: bool) {
        let planned = &mut self.planned;
        let (node, for_ms) = (world.any_node(), world.between(OUTAGE_MS));
        let at_ms = world.now_ms + world.between((1, OUTAGE_BEGINS_MS));
        match world.dice.roll() % 4 {
            0 => planned.push((at_ms, Fault::Stop(node, for_ms))),
            1 => {
                for other in world.others(node) {
                    planned.push((at_ms, Fault::Cut(node, other)));
                    planned.push((at_ms + for_ms, Fault::Mend(node, other)));
                }
            }
            // three nodes would not have complete copies again
            2 if world.nodes[node].drive.is_some() && world.nodes.len() == NODES => {
                planned.push((at_ms, Fault::Replace(node, for_ms)))
            }
            2 if can_adopt => planned.push((at_ms, Fault::Lose(node))),
            _ => planned.extend([
                (at_ms, Fault::Kill(node)),
                (at_ms + for_ms, Fault::Start(node)),
            ]),
        }
    }

    /// Kills a node, and starts it again a short or a long while later.
    pub(super) fn plan_kill(&mut self, world: &mut World, node: usize, at_ms: u64) {
        let gone_ms = world.pick(&GONE_MS);
        let back_ms = at_ms + world.between(gone_ms);
        self.planned.push((at_ms, Fault::Kill(node)));
        self.planned.push((back_ms, Fault::Start(node)));
    }

    /// Advances the world by one step, and injects the faults that are due.
    pub(super) fn turn(&mut self, world: &mut World) -> anyhow::Result<()> {
        let since_ms = world.now_ms;
        world.turn();
        self.crowd.turn(world);
        if let Some(neighbours) = &mut self.neighbours {
            neighbours.turn(world)?;
        }
        self.inject_due(world, since_ms)
    }

    /// Injects the faults that have become due after `since_ms`, and restarts the nodes that have ended by themselves.
    pub(super) fn inject_due(&mut self, world: &mut World, since_ms: u64) -> anyhow::Result<()> {
        let now_ms = world.now_ms;
        for node in 0..world.nodes.len() {
            let gone_ms = if world.nodes[node].has_crashed() {
                let range = world.pick(&GONE_MS);
                world.between(range)
            } else if world.nodes[node].restarts() {
                0
            } else {
                continue;
            };
            self.planned.push((now_ms, Fault::Kill(node)));
            self.planned.push((now_ms + gone_ms, Fault::Start(node)));
        }
        for at in 0..self.planned.len() {
            let (at_ms, fault) = self.planned[at];
            if at_ms > since_ms && at_ms <= now_ms && !self.inject(fault, world)? {
                self.planned[at].0 = now_ms + AGAIN_MS;
            }
        }
        Ok(())
    }

    /// Returns false if the fault has to wait.
    fn inject(&mut self, fault: Fault, world: &mut World) -> anyhow::Result<bool> {
        let now_ms = world.now_ms;
        // nobody knows whether damage that has not been found has left the copies complete
        if matches!(
            fault,
            Fault::Lose(_) | Fault::Wipe(..) | Fault::Replace(..) | Fault::Damage(..)
        ) && (self.damaged.is_some() || !copies::survive_loss(world))
        {
            return Ok(false);
        }
        log::info!("{fault:?}");
        self.fired += usize::from(fault.is_counted());
        match fault {
            Fault::Kill(node) => Self::crash(world, node, Crash::Kill),
            Fault::PowerCut(node) => Self::crash(world, node, Crash::PowerCut),
            Fault::Lose(node) => {
                Self::crash(world, node, Crash::Kill);
                world.nodes[node].is_lost = true;
                // the two nodes that are left would have no relay, and so no majority
                if world.nodes.len() == NODES {
                    world.broken_links.mend(&mut world.network);
                }
            }
            Fault::Start(node) => {
                world.start(node)?;
                return Ok(world.nodes[node].has_process() || world.nodes[node].is_lost);
            }
            Fault::Stop(node, for_ms) => world.nodes[node].stopped_until_ms = now_ms + for_ms,
            Fault::Delay(node, for_ms) => {
                world.nodes[node].delayed_until_ms = Some(now_ms + for_ms)
            }
            Fault::Cut(one, other) => world.network.set_cut(one, other, true),
            Fault::Mend(one, other) => world.network.set_cut(one, other, false),
            Fault::PacketLoss(percent) => world.network.loss_percent = percent,
            Fault::SlowCommits(sync_ms) => world.log.set_sync_ms(sync_ms),
            Fault::Damage(owner, hits_all) => {
                self.damaged = Some((owner, hits_all));
                for node in damage::inject(world, owner, hits_all) {
                    paths::reach(node, paths::DAMAGE);
                    let at_ms = now_ms + world.between((1, 4_000));
                    match world.dice.roll() % 3 {
                        0 => self.planned.push((at_ms, Fault::Scrub(node))),
                        1 => self
                            .planned
                            .extend([(at_ms, Fault::Kill(node)), (at_ms, Fault::Start(node))]),
                        _ => {}
                    }
                }
            }
            Fault::Scrub(node) => world.nodes[node].scrub(),
            Fault::Storm => self.crowd.arrive(world),
            Fault::Unlink => {
                for (one, other) in world.pairs() {
                    world.nodes[one].unlink(world.nodes[other].id);
                }
            }
            Fault::CrashAtWrite(node, changes, crash) => {
                let dice = Dice::new(world.dice.roll());
                world
                    .drive(node)
                    .disk()
                    .crash_after(Some((changes, crash, dice)));
            }
            Fault::Fill(node, room) => world.drive(node).disk().set_room(room),
            Fault::Stall(node, for_ms) => world.drive(node).stalled_until_ms = now_ms + for_ms,
            Fault::Wipe(node, for_ms) | Fault::Replace(node, for_ms) => {
                Self::crash(world, node, Crash::Kill);
                match fault {
                    Fault::Wipe(..) => world.drive(node).wipe(),
                    _ => world.nodes[node].replace()?,
                }
                self.planned.push((now_ms + for_ms, Fault::Start(node)));
            }
        }
        Ok(true)
    }

    fn crash(world: &mut World, number: usize, crash: Crash) {
        let node = &mut world.nodes[number];
        if node.crash(crash, world.now_ms) {
            let kill = (number, node.starts, world.now_ms);
            world.history.kills.push(kill);
        }
    }

    pub(super) fn heal(&mut self, world: &mut World) -> anyhow::Result<()> {
        log::info!("all is healed");
        self.planned.retain(|(at_ms, _)| *at_ms <= world.now_ms);
        self.neighbours = None;
        world.network.mend();
        world.broken_links.finish(&mut world.network);
        world.log.end_stalls();
        for number in 0..world.nodes.len() {
            world.nodes[number].stopped_until_ms = 0;
            if let Some(until_ms) = &mut world.nodes[number].delayed_until_ms {
                *until_ms = world.now_ms.min(*until_ms);
            }
            if let Some(drive) = &mut world.nodes[number].drive {
                drive.stalled_until_ms = 0;
                drive.disk().set_room(None);
                drive.disk().crash_after(None);
            }
            world.start(number)?;
        }
        world.history.healed_ms = world.now_ms;
        Ok(())
    }
}
