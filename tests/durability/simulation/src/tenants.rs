// SPDX-License-Identifier: Apache-2.0
//! With `--tenants`, the scenario's clients are in one tenant. Neighbours in another use the same ids and topics.

use super::client::{Connect, Packet, Wire};
use super::surroundings::TENANTS;
use super::world::World;

/// The scenarios' clients fail on this payload.
const PAYLOAD: &str = "a neighbour's";
const NEIGHBOURS_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct Neighbours {
    client_ids: Vec<&'static str>,
    wires: Vec<Wire>,
}

impl Neighbours {
    pub(super) const fn new(client_ids: Vec<&'static str>) -> Self {
        Self {
            client_ids,
            wires: Vec::new(),
        }
    }

    pub(super) fn turn(&mut self, world: &mut World) -> anyhow::Result<()> {
        match world.dice.roll() as usize % 64 {
            0 => {
                let (client_id, node) = (world.pick(&self.client_ids), world.any_node());
                if let Ok(mut wire) = world.nodes[node].connect_to(TENANTS[1]).map(Wire::new) {
                    wire.connect(&Connect {
                        client_id,
                        clean_start: true,
                        expiry_secs: 0,
                        will: None,
                        retains_will: false,
                    });
                    wire.subscribe(1, "#", 0);
                    self.wires.insert(0, wire);
                    self.wires.truncate(NEIGHBOURS_MAX);
                }
            }
            kind @ 1..8 if !self.wires.is_empty() => {
                let at = kind % self.wires.len();
                self.wires[at].publish(
                    0,
                    world.pick(&["t/0", "t/1", "s/1", "r/0", "w/0"]),
                    0,
                    kind == 1,
                    PAYLOAD,
                );
            }
            _ => {}
        }
        for packet in self.wires.iter_mut().flat_map(Wire::receive) {
            if let Some(Packet::Publish { topic, payload, .. }) = packet {
                anyhow::ensure!(
                    payload == PAYLOAD.as_bytes(),
                    "tenants: a neighbour got a message on {topic}"
                );
            }
        }
        Ok(())
    }
}
