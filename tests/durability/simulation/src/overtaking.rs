// SPDX-License-Identifier: Apache-2.0
//! A session moves while its publisher's node is cut off. That node's new messages must not overtake those in its outbox.
//!
//! ```text
//!  cut off ─► publish ─► the session moves ─► the link to the new holder returns ─► publish ─► the other link returns
//! ```
//!
//! In half of the seeds the link to the new holder lasts into the move, and carries messages from after the cut.
//! In a third, the old holder is full until the cut, so that the outbox is paused while its node has no lease.

use anyhow::{Context, ensure};

use super::history::What;
use super::world::{ConnectOptions, DELIVERY_MS, FOUNDED_MS, NODES, World};

const TOPIC: &str = "readings";
/// The numbers of messages before and after the move.
const MESSAGES: [usize; 2] = [5, 40];
/// The pause between two messages after the move. Together they last longer than a new link and a new lease take.
const PAUSE_MS: u64 = 100;
/// Long enough for a full node to tell its peers, which it does once a second.
const FULL_MS: u64 = 1500;

/// Runs the scenario. Returns a summary and the violations.
pub(super) fn run(mut world: World) -> anyhow::Result<(String, Vec<String>)> {
    world.found_with_stores()?;
    let silent = world.dice.roll() as usize % NODES;
    let old = (silent + 1 + usize::from(world.chance(2))) % NODES;
    let new = NODES - silent - old;
    let publisher = world.admit(ConnectOptions {
        client_id: "publisher".to_owned(),
        node: silent,
        ..ConnectOptions::default()
    })?;
    let subscriber = world.admit(subscriber_at(old))?;
    world.subscribe(subscriber, TOPIC, 1);
    world.await_answers()?;
    world.leave(subscriber);

    let is_cut_late = world.chance(2);
    if world.chance(3) {
        world.nodes[old].report_full(true);
        world.turn_until(FULL_MS, |_| false);
        world.nodes[old].report_full(false);
    }
    world.network.set_cut(silent, old, true);
    world.network.set_cut(silent, new, !is_cut_late);
    for _ in 0..MESSAGES[0] {
        world.publish(publisher, TOPIC, 1, false);
    }
    if is_cut_late {
        let early = world
            .connect(subscriber_at(new))
            .context("an open node takes connections")?;
        for _ in 0..MESSAGES[0] {
            world.turn_until(PAUSE_MS, |_| false);
            world.publish(publisher, TOPIC, 1, false);
        }
        world.network.set_cut(silent, new, true);
        world.turn_until(FOUNDED_MS, |world| {
            world.history.is_live(early) || !world.open.contains_key(&early)
        });
    }
    resume(&mut world, new)?;
    world.network.set_cut(silent, new, false);
    for _ in 0..MESSAGES[1] {
        world.publish(publisher, TOPIC, 1, false);
        world.turn_until(PAUSE_MS, |_| false);
    }
    world.network.mend();
    world.await_answers()?;

    let broken = check(&mut world).into_iter().collect();
    Ok((world.summary(1), broken))
}

fn subscriber_at(node: usize) -> ConnectOptions {
    ConnectOptions {
        client_id: "subscriber".to_owned(),
        node,
        is_persistent: true,
        resumes: true,
        ..ConnectOptions::default()
    }
}

/// Connects the subscriber, with retries, because the cut may have cost the cluster its leader.
fn resume(world: &mut World, node: usize) -> anyhow::Result<()> {
    let end_ms = world.now_ms + FOUNDED_MS;
    loop {
        let connection = world.connect(subscriber_at(node));
        let connection = connection.context("an open node takes connections")?;
        world.turn_until(FOUNDED_MS, |world| {
            world.history.is_live(connection) || !world.open.contains_key(&connection)
        });
        if world.history.is_live(connection) {
            return Ok(());
        }
        ensure!(world.now_ms < end_ms, "the session does not move");
        world.turn_until(PAUSE_MS, |_| false);
    }
}

/// Every message that was accepted arrives, and first arrivals are in the order of publishing.
fn check(world: &mut World) -> Option<String> {
    let publishes = world.history.publishes.iter().enumerate();
    let accepted =
        publishes.filter(|(_, publish)| publish.answered.is_some_and(|(_, reason)| reason < 0x80));
    let accepted: Vec<What> = accepted.map(|(number, _)| What::Publish(number)).collect();
    world.turn_until(FOUNDED_MS, |world| {
        first_arrivals(world).len() >= accepted.len()
    });
    world.turn_until(DELIVERY_MS, |_| false);
    let arrived = first_arrivals(world);
    (arrived != accepted).then(|| format!("overtaken: {arrived:?} came for {accepted:?}"))
}

fn first_arrivals(world: &World) -> Vec<What> {
    let mut arrived = Vec::new();
    for each in &world.history.received {
        if !arrived.contains(&each.what) {
            arrived.push(each.what.clone());
        }
    }
    arrived
}
