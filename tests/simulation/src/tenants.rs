// SPDX-License-Identifier: Apache-2.0
//! With `--tenants`, the scenario's clients are in one tenant. Neighbours in another use the same ids and topics.

use corqtt_shards::tenants::TenantRecord;

use super::client::{Connect, Packet, Wire};
use super::durability::roles::ROLES;
use super::node::Node;
use super::world::{FOUNDED_MS, World};

/// The tenants of the scenario's clients and of their neighbours. Each is also the name of its listener's socket.
pub(super) const TENANTS: [&str; 2] = ["clients", "neighbours"];
/// The scenarios' clients fail on this payload.
const PAYLOAD: &str = "a neighbour's";
const NEIGHBOURS_MAX: usize = 4;

/// Creates the tenants, and waits until every node has them.
pub(super) fn create(world: &mut World) -> anyhow::Result<()> {
    let entries =
        TENANTS.map(|name| TenantRecord::new(name, None, 1000, world.dice.roll()).entry());
    let has_all = |node: &Node| {
        node.proposer()
            .is_some_and(|of| entries.iter().all(|entry| of.is_banned(entry)))
    };
    for _ in 0..FOUNDED_MS / 500 {
        entries.iter().for_each(|entry| world.nodes[0].ban(entry));
        world.turn_until(500, |_| false);
        if world.nodes.iter().all(has_all) {
            world.neighbours = Some(Neighbours::default());
            return Ok(());
        }
    }
    anyhow::bail!("the tenants were not created")
}

#[derive(Debug, Default)]
pub(super) struct Neighbours {
    wires: Vec<Wire>,
}

impl Neighbours {
    pub(super) fn turn(world: &mut World) -> anyhow::Result<()> {
        let Some(mut this) = world.neighbours.take() else {
            return Ok(());
        };
        match world.dice.roll() as usize % 64 {
            0 => {
                let ids = [
                    world.pick(&ROLES.each_ref()).client_id,
                    world.pick(&["c0", "c3", "c5", "c7"]),
                ];
                let (client_id, node) = (world.pick(&ids), world.any_node());
                if let Ok(mut wire) = world.nodes[node].connect_to(TENANTS[1]).map(Wire::new) {
                    wire.connect(&Connect {
                        client_id,
                        clean_start: true,
                        expiry_secs: 0,
                        will: None,
                        retains_will: false,
                    });
                    wire.subscribe(1, "#", 0);
                    this.wires.insert(0, wire);
                    this.wires.truncate(NEIGHBOURS_MAX);
                }
            }
            kind @ 1..8 if !this.wires.is_empty() => {
                let at = kind % this.wires.len();
                this.wires[at].publish(
                    0,
                    world.pick(&["t/0", "t/1", "s/1", "r/0", "w/0"]),
                    0,
                    kind == 1,
                    PAYLOAD,
                );
            }
            _ => {}
        }
        for packet in this.wires.iter_mut().flat_map(Wire::receive) {
            if let Some(Packet::Publish { topic, payload, .. }) = packet {
                anyhow::ensure!(
                    payload == PAYLOAD.as_bytes(),
                    "tenants: a neighbour got a message on {topic}"
                );
            }
        }
        world.neighbours = Some(this);
        Ok(())
    }
}
