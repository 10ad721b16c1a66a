// SPDX-License-Identifier: Apache-2.0
//! Sets up the replicated stores of `--copies`, and tells what state they are in.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use corqtt_cluster::StoreStatus;
use corqtt_port::doubles::Dice;
use corqtt_port::files::files;
use corqtt_settings::StorageWay;
use corqtt_store::simulated::{NamedRow, replicated_rows};

use super::drive::{Drive, STORAGE_PATH};
use super::node::Node;
use super::threads::Sizes;
use super::world::World;

const COPIES: usize = 3;
const NODES: [usize; 6] = [3, 3, 3, 4, 5, 5];
/// A segment then has its real 16 MiB, or 32, 8, 4 or 1 KiB.
const HALVINGS: [u32; 5] = [0, 9, 11, 12, 14];
/// Mostly long steps, since these runs take much simulated time.
const STEPS_MS: [u64; 8] = [2, 5, 5, 10, 10, 10, 10, 10];

/// The size of a seed's cluster.
pub(super) fn draw_nodes(seed: u64) -> usize {
    NODES[Dice::new(!seed).roll() as usize % NODES.len()]
}

/// Gives each node an empty disk. Returns a summary of what the seed has drawn.
pub(super) fn equip(world: &mut World, page_bytes: usize, holder_timeout: Duration) -> String {
    let sizes = Sizes {
        halvings: world.pick(&HALVINGS),
        page_bytes,
    };
    let way = world.pick(&[StorageWay::Fjall, StorageWay::Fjall, StorageWay::Redb]);
    world.step_ms = world.pick(&STEPS_MS);
    let zones = world.pick(&[0, 0, 2, 3]);
    for node in &mut world.nodes {
        let zone = node
            .number
            .checked_rem(zones)
            .map(|zone| format!("z{zone}"));
        node.give_drive(Drive::new(sizes, zone), way, holder_timeout);
    }
    format!(
        "{} nodes in {zones} zones, {way}, {sizes:?}",
        world.nodes.len()
    )
}

fn present(world: &World) -> impl Iterator<Item = &Node> {
    world.nodes.iter().filter(|node| !node.is_lost)
}

/// The stores that a node writes to.
fn stores_of(node: &Node) -> Vec<StoreStatus> {
    let replication = node.proposer().and_then(|proposer| proposer.replication());
    replication
        .map(|replication| replication.local_status())
        .unwrap_or_default()
}

/// Whether a node has adopted a store that two other voters could take over without it.
pub(super) fn is_replaceable_adopter(node: &Node) -> bool {
    let own = format!("n{}", node.number);
    let has_voters =
        |store: &StoreStatus| store.replicas.iter().filter(|copy| copy.votes).count() >= COPIES;
    stores_of(node)
        .iter()
        .any(|store| store.node != own && has_voters(store))
}

/// Why some store lacks a current copy, or is not with its own node.
fn why_incomplete(world: &World) -> Option<String> {
    // the nodes take a few seconds to notice a loss
    for lost in world.nodes.iter().filter(|node| node.is_lost) {
        let name = format!("n{}", lost.number);
        let needs_it = |store: &StoreStatus| {
            !store.is_adopted && store.replicas.iter().any(|copy| copy.node == name)
        };
        let is_adopted = |node: &Node| {
            node.proposer()
                .is_some_and(|proposer| proposer.is_adopted(lost.id))
        };
        if !present(world).all(is_adopted)
            || present(world)
                .flat_map(stores_of)
                .any(|store| needs_it(&store))
        {
            return Some(format!("{name} is lost, and still needed"));
        }
    }
    present(world).find_map(|node| {
        let (name, stores) = (format!("n{}", node.number), stores_of(node));
        if !node.is_open() || node.cut_off_ms >= world.now_ms {
            return Some(format!("{name} does not serve"));
        }
        if !stores
            .iter()
            .any(|store| store.node == name && !store.is_adopted)
        {
            return Some(format!("{name} does not have its store"));
        }
        let is_whole = |store: &&StoreStatus| store.is_complete && store.survives_loss;
        let lacking = stores.iter().find(|store| !is_whole(store))?;
        Some(format!("{name} has {lacking:?}"))
    })
}

/// Whether any one node may lose its disk now. That is all that the manual promises.
pub(super) fn survive_loss(world: &World) -> bool {
    let has_voters = |node: &Node| {
        let voters = node
            .proposer()
            .map(|proposer| proposer.status().voters_reached());
        voters.is_some_and(|(reached, all)| reached == all && all >= COPIES)
    };
    world.nodes[0].drive.is_none()
        || why_incomplete(world).is_none()
            && present(world).all(has_voters)
            && present(world).count() >= COPIES
}

/// Whether no node serves the store of `owner`, and some node says that it keeps a damaged copy.
pub(super) fn has_waiting_store(world: &World, owner: usize) -> bool {
    let (id, name) = (world.nodes[owner].id, format!("n{owner}"));
    let is_served = |node: &Node| {
        node.proposer()
            .is_some_and(|proposer| proposer.is_adopted(id))
            || stores_of(node).iter().any(|store| {
                store.node == name && store.replicas.iter().any(|copy| copy.state == "current")
            })
    };
    let keeps_damaged = |node: &Node| {
        let replication = node.proposer().and_then(|proposer| proposer.replication());
        replication.is_some_and(|replication| replication.damaged_copies() > 0)
    };
    !present(world).any(is_served) && present(world).any(keeps_damaged)
}

/// Why the stores are not at rest: each node is to have its store, and two other nodes a copy with the same rows.
pub(super) fn why_unsettled(world: &World) -> Option<String> {
    world.nodes[0].drive.as_ref()?;
    why_incomplete(world)
        .or_else(|| compare(world).unwrap_or_else(|error| Some(format!("{error:#}"))))
}

fn compare(world: &World) -> anyhow::Result<Option<String>> {
    let mut copies: BTreeMap<String, Vec<(usize, Vec<NamedRow>)>> = BTreeMap::new();
    for node in present(world) {
        let drive = node.drive.as_ref().expect("all nodes have one");
        for (owner, rows) in drive.inspect(|| read_copies(node))?? {
            copies.entry(owner).or_default().push((node.number, rows));
        }
    }
    Ok(present(world).find_map(|node| {
        let owner = format!("n{}", node.number);
        let copies = copies.remove(&owner).unwrap_or_default();
        if copies.len() != COPIES {
            let holders: Vec<_> = copies.iter().map(|(holder, _)| holder).collect();
            return Some(format!("the store of {owner} has copies on {holders:?}"));
        }
        let (one, rows) = &copies[0];
        let (other, its) = copies.iter().find(|(_, its)| its != rows)?;
        let mut both = rows.iter().chain(its);
        let (table, key, _) = both.find(|row| !rows.contains(row) || !its.contains(row))?;
        let key = key.escape_ascii();
        Some(format!(
            "the copies of {owner} on n{one} and n{other} differ in {table} at {key}"
        ))
    }))
}

/// The owner and the rows of each copy on the disk that this thread has.
fn read_copies(node: &Node) -> anyhow::Result<Vec<(String, Vec<NamedRow>)>> {
    let (own, path, way) = (
        format!("n{}", node.number),
        Path::new(STORAGE_PATH),
        node.storage_way(),
    );
    let mut copies = vec![(own.clone(), replicated_rows(way, path)?)];
    let (parent, mut has_own_log) = (path.join("replicas"), false);
    for name in files().list(&parent)? {
        let name = name.to_string_lossy();
        let owner = name.rsplit('-').next().unwrap_or_default();
        // the first directory in the node's own name is its log; a second one would be left over
        if owner != own || std::mem::replace(&mut has_own_log, true) {
            copies.push((
                owner.to_owned(),
                replicated_rows(way, &parent.join(&*name))?,
            ));
        }
    }
    Ok(copies)
}
