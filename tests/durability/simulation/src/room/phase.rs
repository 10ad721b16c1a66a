// SPDX-License-Identifier: Apache-2.0
//! What happens between two rests.

use super::super::faults::{Fault, GONE_MS};
use super::super::world::World;

/// The range of a phase's length without a fault.
const LENGTH_MS: (u64, u64) = (1_000, 2_000);
/// The range of an outage that leads to an adoption.
const OUTAGE_MS: (u64, u64) = (7_000, 9_000);
const FAULT_MS: (u64, u64) = (50, 4_000);
/// The ranges of the messages of a phase that fills the queues, and of one whose moves cost far more than its messages may.
const MANY: (u64, u64) = (60, 300);
const FEW: (u64, u64) = (1, 5);
/// The mean intervals at which a subscriber leaves or connects. At the short one, some session is nearly always moving.
const CALM_MS: u64 = 1_200;
const BUSY_MS: u64 = 150;

#[derive(Debug)]
pub(super) struct Phase {
    pub(super) length_ms: u64,
    pub(super) messages: u64,
    pub(super) acts_every_ms: u64,
    /// Most subscribers that connect go to this node; without one, they spread.
    pub(super) crowded_node: Option<usize>,
    /// When a member of the group ends its session.
    pub(super) member_ends_ms: Option<u64>,
    pub(super) faults: Vec<(u64, Fault)>,
}

impl Phase {
    /// The first phase, which fills the queues.
    pub(super) fn filling(world: &mut World) -> Self {
        Self {
            length_ms: world.between(LENGTH_MS),
            messages: world.between(MANY),
            acts_every_ms: CALM_MS,
            crowded_node: None,
            member_ends_ms: None,
            faults: Vec::new(),
        }
    }

    pub(super) fn draw(world: &mut World) -> Self {
        let mut phase = Self::filling(world);
        let during = (world.now_ms + 1, world.now_ms + phase.length_ms);
        let few = world.between(FEW);
        phase.messages = world.pick(&[0, 0, few, phase.messages, phase.messages]);
        phase.acts_every_ms = world.pick(&[CALM_MS, CALM_MS, BUSY_MS]);
        phase.crowded_node = (!world.chance(3)).then(|| world.any_node());
        phase.member_ends_ms = world.chance(4).then(|| world.between(during));
        if world.chance(2) {
            let at_ms = world.between(during);
            let until_ms = phase.plan_fault(world, at_ms);
            phase.length_ms = phase.length_ms.max(until_ms - world.now_ms);
        }
        phase
    }

    /// Returns when the fault ends.
    fn plan_fault(&mut self, world: &mut World, at_ms: u64) -> u64 {
        let (node, kind) = (world.any_node(), world.dice.roll() % 8);
        let range = match kind {
            0 | 1 => OUTAGE_MS,
            2..=4 => world.pick(&GONE_MS),
            _ => FAULT_MS,
        };
        let until_ms = at_ms + world.between(range);
        let mut plan = |fault, repair| self.faults.extend([(at_ms, fault), (until_ms, repair)]);
        match kind {
            0..=3 => plan(Fault::Kill(node), Fault::Start(node)),
            4 => {
                (0..world.nodes.len()).for_each(|each| plan(Fault::Kill(each), Fault::Start(each)))
            }
            5 => (world.others(node))
                .for_each(|other| plan(Fault::Cut(node, other), Fault::Mend(node, other))),
            6 => plan(Fault::Stop(node, until_ms - at_ms), Fault::Unlink),
            _ => plan(
                Fault::PacketLoss(world.between((1, 15))),
                Fault::PacketLoss(0),
            ),
        }
        until_ms
    }
}
