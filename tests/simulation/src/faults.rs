// SPDX-License-Identifier: Apache-2.0
//! Plans and injects the faults of nodes and of the network.

use super::overload::Crowd;
use super::world::World;

const OVERLOAD_ONE_IN: u64 = 4;
const SLOW_COMMIT_MS: (u64, u64) = (5, 100);

/// A fault, or the repair of one.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Kill(usize),
    Start(usize),
    /// Kills the node for good.
    Lose(usize),
    /// Pauses the node as SIGSTOP does, for this many ms.
    Stop(usize, u64),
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
}

impl Faults {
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

    /// Advances the world by one step, and injects the faults that are due.
    pub(super) fn turn(&mut self, world: &mut World) -> anyhow::Result<()> {
        let since_ms = world.now_ms;
        world.turn();
        self.crowd.turn(world);
        for node in 0..world.nodes.len() {
            if world.nodes[node].is_adopted() {
                self.planned.push((world.now_ms, Fault::Kill(node)));
                self.planned.push((world.now_ms, Fault::Start(node)));
            }
        }
        let due = self.planned.iter().copied();
        let due: Vec<_> = due
            .filter(|(at_ms, _)| *at_ms > since_ms && *at_ms <= world.now_ms)
            .collect();
        for (_, fault) in due {
            log::info!("{fault:?}");
            self.fired += usize::from(fault.is_counted());
            match fault {
                Fault::Kill(node) => Self::kill(world, node),
                Fault::Lose(node) => {
                    Self::kill(world, node);
                    world.nodes[node].is_lost = true;
                }
                Fault::Start(node) => world.start(node)?,
                Fault::Stop(node, for_ms) => {
                    world.nodes[node].stopped_until_ms = world.now_ms + for_ms;
                }
                Fault::Cut(one, other) => world.network.set_cut(one, other, true),
                Fault::Mend(one, other) => world.network.set_cut(one, other, false),
                Fault::PacketLoss(percent) => world.network.loss_percent = percent,
                Fault::SlowCommits(sync_ms) => world.log.set_sync_ms(sync_ms),
                Fault::Storm => self.crowd.arrive(world),
                Fault::Unlink => {
                    for (one, other) in world.pairs() {
                        world.nodes[one].unlink(world.nodes[other].id);
                    }
                }
            }
        }
        Ok(())
    }

    fn kill(world: &mut World, number: usize) {
        let node = &mut world.nodes[number];
        if node.kill(world.now_ms) {
            let kill = (number, node.starts, world.now_ms);
            world.history.kills.push(kill);
        }
    }

    pub(super) fn heal(&mut self, world: &mut World) -> anyhow::Result<()> {
        log::info!("all is healed");
        self.planned.retain(|(at_ms, _)| *at_ms <= world.now_ms);
        world.network.mend();
        world.log.end_stalls();
        for number in 0..world.nodes.len() {
            world.nodes[number].stopped_until_ms = 0;
            world.start(number)?;
        }
        world.history.healed_ms = world.now_ms;
        Ok(())
    }
}
