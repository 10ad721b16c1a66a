// SPDX-License-Identifier: Apache-2.0
//! The faults that only `--copies` has. A seed leaves out about half of their kinds, so that the others get far.

use super::super::copies;
use super::super::disk::{Crash, Room};
use super::super::faults::{Fault, Faults, GONE_MS};
use super::super::paths::{self, RARE};
use super::super::world::World;

const FULL_MS: (u64, u64) = (300, 8_000);
/// A stall is short, or outlasts the patience of a commit and of an adopter.
const STALL_MS: [(u64, u64); 3] = [(50, 1_000), (1_000, 6_000), (6_000, 13_000)];
/// A node reports its disk after 5 s, and is declared dead a lease later. The healing waits for at least 12.5 s.
const HUNG_MS: (u64, u64) = (7_000, 12_000);
const HANGS_WITHIN_MS: u64 = 2_000;
/// Nothing, a few blocks, less than the reserve, and less than a follower leaves free.
const ROOM_BYTES: [u64; 4] = [0, 32 << 10, 4 << 20, 48 << 20];
/// A node is away for less than `dead-node-timeout`, for a little more, or until its store is adopted.
const AWAY_MS: [(u64, u64); 3] = [(20, 2_000), (3_000, 5_000), (6_000, 9_000)];
/// Longer than `dead-node-timeout`, and shorter than a commit waits.
const DEPOSED_MS: (u64, u64) = (3_300, 4_300);
/// The rare paths that are drawn most often for a targeted fault, because a store changes hands there.
const DELICATE: [&str; 6] = [
    "an adopter proposes rows",
    "an adopter has cut its sessions over",
    "an adopter names the owner's new replica",
    "a replica stands for election",
    "a group changes its members",
    "a node takes its store back",
];

/// Faults that hit a node when it reaches a rare path.
#[derive(Debug, Default)]
pub(super) struct Targeted {
    /// Each path, with how many arrivals there are spared first.
    paths: Vec<(&'static str, u64)>,
    /// An adopter is cut off with an entry that only its own log has, and returns while it still waits for that commit.
    deposes_adopter: bool,
}

/// Adds to `faults` those that begin within `during`.
pub(super) fn plan(world: &mut World, faults: &mut Faults, during: (u64, u64)) -> Targeted {
    let planned = &mut faults.planned;
    if world.chance(2) {
        for (_, fault) in planned.iter_mut() {
            if let Fault::Kill(node) = *fault {
                *fault = Fault::PowerCut(node);
            }
        }
    }
    for _ in 0..times(world, 3) {
        let (at_ms, node) = (world.between(during), world.any_node());
        planned.push((at_ms, crash_at_write(world, node)));
    }
    for _ in 0..times(world, 2) {
        let (at_ms, node) = (world.between(during), world.any_node());
        fill(world, planned, node, at_ms);
    }
    for _ in 0..times(world, 2) {
        let (at_ms, node) = (world.between(during), world.any_node());
        planned.push((at_ms, Fault::Stall(node, draw(world, &STALL_MS))));
    }
    // early, since a loss waits until the copies are complete
    let early = (during.0, during.0.midpoint(during.1));
    for _ in 0..times(world, 2) {
        let (at_ms, node, for_ms) = (
            world.between(early),
            world.any_node(),
            draw(world, &AWAY_MS),
        );
        planned.push((
            at_ms,
            world.pick(&[Fault::Wipe(node, for_ms), Fault::Replace(node, for_ms)]),
        ));
    }
    if world.chance(2) {
        let damage = Fault::Damage(world.any_node(), world.chance(6));
        planned.push((world.between(early), damage));
    }
    let count = times(world, 4);
    let target = |_| {
        let paths: &[_] = if world.chance(3) { &RARE } else { &DELICATE };
        let most = world.pick(&[1, 4, 16]);
        (world.pick(paths), world.dice.roll() % most)
    };
    Targeted {
        paths: (0..count).map(target).collect(),
        // the main Raft has to do without the owner and the adopter
        deposes_adopter: world.nodes.len() >= 5 && !world.chance(4),
    }
}

/// Plans an outage in which a node runs on, but its disk hangs until its store is adopted.
pub(super) fn hang(world: &mut World, faults: &mut Faults) {
    let at_ms = world.now_ms + world.between((1, HANGS_WITHIN_MS));
    let stall = Fault::Stall(world.any_node(), world.between(HUNG_MS));
    faults.planned.push((at_ms, stall));
}

/// 0 in half of the seeds, and else up to `most`.
fn times(world: &mut World, most: u64) -> u64 {
    u64::from(world.chance(2)) * world.between((1, most + 1))
}

fn draw(world: &mut World, ranges: &[(u64, u64)]) -> u64 {
    let range = world.pick(ranges);
    world.between(range)
}

fn crash_at_write(world: &mut World, node: usize) -> Fault {
    let crash = world.pick(&[Crash::Kill, Crash::PowerCut, Crash::PowerCut]);
    Fault::CrashAtWrite(node, draw(world, &[(0, 8), (0, 60)]), crash)
}

fn fill(world: &mut World, planned: &mut Vec<(u64, Fault)>, node: usize, at_ms: u64) {
    let room = Room {
        bytes: world.pick(&ROOM_BYTES),
        is_shrinking: world.chance(2),
    };
    planned.push((at_ms, Fault::Fill(node, Some(room))));
    planned.push((at_ms + world.between(FULL_MS), Fault::Fill(node, None)));
}

/// Fills a disk from now until just after `until_ms`, so that the other nodes hold their messages for it back at that time.
pub(super) fn fill_before(
    world: &mut World,
    planned: &mut Vec<(u64, Fault)>,
    node: usize,
    until_ms: u64,
) {
    let room = Room {
        bytes: 0,
        is_shrinking: false,
    };
    planned.push((world.now_ms + 1, Fault::Fill(node, Some(room))));
    planned.push((until_ms + world.between((1, 500)), Fault::Fill(node, None)));
}

impl Targeted {
    /// Plans a fault for the next step at each node that has reached a targeted path.
    pub(super) fn turn(&mut self, world: &mut World, faults: &mut Faults) {
        for (node, path) in paths::take_recent() {
            if self.deposes_adopter
                && path == DELICATE[0]
                && copies::is_replaceable_adopter(&world.nodes[node])
            {
                self.deposes_adopter = false;
                let for_ms = world.between(DEPOSED_MS);
                cut(world, &mut faults.planned, node, None, for_ms);
            }
            let Some(at) = self.paths.iter().position(|(target, _)| *target == path) else {
                continue;
            };
            match self.paths[at].1.checked_sub(1) {
                Some(spared) => self.paths[at].1 = spared,
                None => {
                    self.paths.remove(at);
                    hit(world, &mut faults.planned, node);
                }
            }
        }
    }
}

fn hit(world: &mut World, planned: &mut Vec<(u64, Fault)>, node: usize) {
    let (at_ms, for_ms) = (world.now_ms + 1, draw(world, &AWAY_MS));
    match world.dice.roll() % 8 {
        0 => planned.push((at_ms, Fault::Stop(node, for_ms))),
        1 => planned.push((at_ms, Fault::Stall(node, for_ms))),
        2 => planned.push((at_ms, crash_at_write(world, node))),
        3 => fill(world, planned, node, at_ms),
        4 => {
            let for_ms = world.pick(&[for_ms, GONE_MS[0].1]);
            planned.extend([
                (at_ms, Fault::PowerCut(node)),
                (at_ms + for_ms, Fault::Start(node)),
            ]);
        }
        kind => {
            // one link may stay, over which the node can still write
            let spared = (kind == 5).then(|| world.other_node(node));
            cut(world, planned, node, spared, for_ms);
        }
    }
}

/// Cuts a node off from all others but `spared`, from the next step on.
fn cut(
    world: &World,
    planned: &mut Vec<(u64, Fault)>,
    node: usize,
    spared: Option<usize>,
    for_ms: u64,
) {
    let at_ms = world.now_ms + 1;
    for other in world.others(node).filter(|other| Some(*other) != spared) {
        planned.push((at_ms, Fault::Cut(node, other)));
        planned.push((at_ms + for_ms, Fault::Mend(node, other)));
    }
}
