// SPDX-License-Identifier: Apache-2.0
//! A node with a session is killed, and its next start is slow, hangs, fails again and again, or never ends.
//!
//! Only the slow start keeps the node's store. Each other one is adopted in its time, and none loses the queued message.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use corqtt_store::simulated::{Disk, Disks};

use super::history::What;
use super::node::Node;
use super::world::{ConnectOptions, DELIVERY_MS, FOUNDED_MS, NODES, World};
use super::{copies, paths};

const TOPIC: &str = "commands";
/// `dead-node-timeout`, and how many of them the peers wait for a start.
const DEAD_MS: u64 = 3_000;
const TIMEOUTS_MAX: u64 = 30;
/// From the end of the peers' patience to the adoption: an election of the main Raft, and one of the store.
const ADOPTION_MS: u64 = 8_000;
/// Shorter than a slow start, and long enough for an adoption to begin.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
enum Start {
    Slow,
    Hangs,
    Loops,
    NeverEnds,
}

/// Runs the scenario. Returns a summary and the violations.
pub(super) fn run(mut world: World) -> anyhow::Result<(String, Vec<String>)> {
    if world.chance(2) {
        copies::equip(&mut world, 2048, HOLDER_TIMEOUT);
    } else {
        let disks = Arc::new(Disks(
            (0..NODES).map(|_| Disk::with_pages_of(2048)).collect(),
        ));
        for node in &mut world.nodes {
            node.give_disk(&disks, true, HOLDER_TIMEOUT);
        }
    }
    world.found()?;
    ensure!(
        world.turn_until(FOUNDED_MS, copies::survive_loss),
        "the copies are not complete"
    );
    world.turn_until(DELIVERY_MS, |_| false);
    let node = world.any_node();
    let device = world.admit(device_at(node))?;
    world.subscribe(device, TOPIC, 1);
    world.await_answers()?;
    world.leave(device);
    let publisher = world.admit(ConnectOptions {
        client_id: "publisher".to_owned(),
        node: world.next_node(node),
        ..ConnectOptions::default()
    })?;
    let command = What::Publish(world.publish(publisher, TOPIC, 1, false));
    world.await_answers()?;

    // a node that has served again is waited for as at first
    for _ in 0..world.between((0, 4)) {
        play(&mut world, node, Start::Slow)?;
    }
    let start = world.pick(&[Start::Slow, Start::Hangs, Start::Loops, Start::NeverEnds]);
    play(&mut world, node, start)?;
    let device = world.connect(device_at(world.next_node(node)));
    let device = device.context("an open node takes connections")?;
    let has_come = |world: &World| {
        (world.history.received.iter())
            .any(|each| each.connection == device && each.what == command)
    };
    ensure!(
        world.turn_until(FOUNDED_MS, has_come),
        "{start:?}: the queued message is lost"
    );
    Ok((world.summary(1), Vec::new()))
}

fn play(world: &mut World, node: usize, start: Start) -> anyhow::Result<()> {
    let (id, starts) = (world.nodes[node].id, world.nodes[node].starts);
    let is_adopted = |world: &World| {
        (world.nodes.iter().filter_map(Node::proposer)).any(|proposer| proposer.is_adopted(id))
    };
    world.nodes[node].kill(world.now_ms);
    let down_ms = world.between((0, DEAD_MS / 2));
    world.turn_until(down_ms, |_| false);
    let drawn_ms = world.between((2 * DEAD_MS, 8 * DEAD_MS));
    // for how long each process works, and for how long in all the peers have to wait
    let (works_ms, waited_ms) = match start {
        Start::Slow | Start::Hangs => (drawn_ms, drawn_ms),
        Start::Loops => (drawn_ms, 2 * drawn_ms),
        Start::NeverEnds => (u64::MAX, TIMEOUTS_MAX * DEAD_MS),
    };
    let began_ms = world.now_ms;
    while !is_adopted(world) && world.now_ms < began_ms + waited_ms + DEAD_MS + ADOPTION_MS {
        let age_ms = world.now_ms - began_ms;
        if age_ms == 0 || matches!(start, Start::Loops) && age_ms % works_ms < world.step_ms {
            world.nodes[node].begin_loading(world.now_ms, Duration::from_millis(works_ms))?;
        }
        if matches!(start, Start::Slow) && age_ms >= works_ms {
            world.start(node)?;
            let serves = |world: &World| world.nodes[node].is_open() && copies::survive_loss(world);
            ensure!(
                world.turn_until(FOUNDED_MS, serves),
                "a slow start does not end"
            );
            world.turn_until(2 * DEAD_MS, |_| false);
            let is_kept =
                world.nodes[node].starts == starts + 1 && !paths::has_reached("an adoption begins");
            ensure!(is_kept, "a slow start was adopted");
            return Ok(());
        }
        world.turn();
    }
    let age_ms = world.now_ms - began_ms;
    ensure!(
        is_adopted(world),
        "{start:?}: no adoption after {age_ms} ms"
    );
    ensure!(
        age_ms >= waited_ms,
        "{start:?}: adopted after {age_ms} of {waited_ms} ms"
    );
    Ok(())
}

fn device_at(node: usize) -> ConnectOptions {
    ConnectOptions {
        client_id: "device".to_owned(),
        node,
        is_persistent: true,
        resumes: true,
        ..ConnectOptions::default()
    }
}
