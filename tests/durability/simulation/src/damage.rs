// SPDX-License-Identifier: Apache-2.0
//! Damages the files of one copy of a store, or of each of its copies in a different way.

use std::path::Path;

use corqtt_port::doubles::Dice;

use super::disk::{Disk, Harm};
use super::drive::STORAGE_PATH;
use super::world::World;

const HARMS: [Harm; 5] = [Harm::Bit, Harm::Bit, Harm::Zeros, Harm::Cut, Harm::Delete];

/// Damages one file in the copy of the store of `owner` that is on this disk, if there is one. Returns whether it has.
fn damage_copy(disk: &Disk, is_own: bool, owner: usize, dice: &mut Dice) -> bool {
    let (replicas, suffix) = (
        Path::new(STORAGE_PATH).join("replicas"),
        format!("-n{owner}"),
    );
    let is_its = |path: &Path| match path.strip_prefix(&replicas) {
        Ok(below) => {
            (below.iter().next()).is_some_and(|folder| folder.to_string_lossy().ends_with(&suffix))
        }
        Err(_) => is_own,
    };
    let mut files = disk.files_with_bytes();
    files.retain(|path| is_its(path));
    let Some(path) = files.get(dice.roll() as usize % files.len().max(1)) else {
        return false;
    };
    let harm = HARMS[dice.roll() as usize % HARMS.len()];
    log::info!("{harm:?} in {}", path.display());
    disk.harm(path, harm, dice);
    true
}

/// Damages one copy of the store of `owner`, or all. Returns the nodes that were hit.
pub(super) fn inject(world: &mut World, owner: usize, hits_all: bool) -> Vec<usize> {
    let (mut dice, count) = (Dice::new(world.dice.roll()), world.nodes.len());
    let first = dice.roll() as usize % count;
    let nodes = (first..first + count).map(|at| at % count);
    let hit = nodes.filter(|node| {
        !world.nodes[*node].is_lost
            && damage_copy(world.drive(*node).disk(), *node == owner, owner, &mut dice)
    });
    hit.take(if hits_all { count } else { 1 }).collect()
}
