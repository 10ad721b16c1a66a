// SPDX-License-Identifier: Apache-2.0
//! What goes wrong with nodes and between them, and when.

use super::overload::Crowd;
use super::world::{NODES, World, pairs};

const OVERLOAD_ONE_IN: u64 = 4;
const SLOW_COMMIT_MS: (u64, u64) = (5, 100);

/// What goes wrong, and is right again.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Kill(usize),
    Start(usize),
    /// It is killed for good.
    Lose(usize),
    /// As SIGSTOP does, for so long (ms).
    Stop(usize, u64),
    Cut(usize, usize),
    Mend(usize, usize),
    /// Of a hundred datagrams, as many are lost and as many come twice.
    Trouble(u64),
    /// All links end, with what was on its way.
    Unlink,
    /// Each entry takes the leader so long to commit (ms).
    SlowCommits(u64),
    /// A crowd of persistent clients connects at once.
    Storm,
}

impl Fault {
    /// Repairs are no faults, and every plan ends with an `Unlink`, whatever was drawn.
    const fn is_counted(self) -> bool {
        !matches!(
            self,
            Self::Start(_)
                | Self::Mend(..)
                | Self::Trouble(0)
                | Self::SlowCommits(0)
                | Self::Unlink
        )
    }
}

/// All of a run.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// Each with its time (ms); once all is healed, those that have happened.
    pub(super) planned: Vec<(u64, Fault)>,
    /// How many have happened; see [`Fault::is_counted`].
    pub(super) fired: usize,
    pub(super) crowd: Crowd,
}

impl Faults {
    /// Draws what goes wrong before `end_ms`.
    pub(super) fn plan(&mut self, world: &mut World, end_ms: u64) {
        for _ in 0..world.dice.roll() % 5 {
            let at_ms = world.between((world.now_ms, end_ms));
            let until_ms = at_ms + world.between((50, 6_000));
            let node = world.dice.roll() as usize % NODES;
            let other = (node + 1 + world.dice.roll() as usize % (NODES - 1)) % NODES;
            let third = NODES - node - other;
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
                    for from in [other, third] {
                        self.planned.push((at_ms, Fault::Cut(node, from)));
                        self.planned.push((until_ms, Fault::Mend(node, from)));
                    }
                }
                5 => self.planned.push((at_ms, Fault::Unlink)),
                _ => {
                    let percent = 1 + world.dice.roll() % 15;
                    self.planned.push((at_ms, Fault::Trouble(percent)));
                    self.planned.push((until_ms, Fault::Trouble(0)));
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
        // nothing comes behind it that would tell what was lost
        self.planned.push((end_ms, Fault::Unlink));
        self.planned.sort_by_key(|(at_ms, _)| *at_ms);
    }

    /// A moment, with what goes wrong in it.
    pub(super) fn turn(&mut self, world: &mut World) -> anyhow::Result<()> {
        let since_ms = world.now_ms;
        world.turn();
        self.crowd.turn(world);
        for node in 0..NODES {
            if world.nodes[node].is_inherited() {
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
                Fault::Trouble(percent) => world.network.troubled = percent,
                Fault::SlowCommits(sync_ms) => world.log.set_sync_ms(sync_ms),
                Fault::Storm => self.crowd.arrive(world),
                Fault::Unlink => {
                    for (one, other) in pairs() {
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
        world.log.go_on();
        for number in 0..NODES {
            world.nodes[number].stopped_until_ms = 0;
            world.start(number)?;
        }
        world.history.healed_ms = world.now_ms;
        Ok(())
    }
}
