// SPDX-License-Identifier: Apache-2.0
//! Devices that report their presence: a retained will, and a retained message on the same topic after each CONNACK. They move
//! from node to node while a watcher on each node listens.

use super::history::STATUS;
use super::world::{ConnectOptions, World};

const DEVICES: usize = 4;
/// The mean intervals at which a connected device moves, and at which a disconnected one tries to connect.
const MOVES_EVERY_MS: u64 = 700;
const TRIES_EVERY_MS: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct Devices {
    /// Each device's current connection, and whether the device has published its status on it.
    devices: [Option<(usize, bool)>; DEVICES],
    /// The current connection of each node's watcher, and whether the watcher has subscribed on it.
    watchers: Vec<Option<(usize, bool)>>,
}

impl Devices {
    pub(super) fn turn(&mut self, world: &mut World) {
        self.watchers.resize(world.nodes.len(), None);
        for (node, watcher) in self.watchers.iter_mut().enumerate() {
            match watcher {
                Some((connection, has_subscribed @ false))
                    if world.history.is_live(*connection) =>
                {
                    *has_subscribed = true;
                    world.subscribe(*connection, &format!("{STATUS}+"), 1);
                }
                _ if is_gone(world, *watcher) && happens(world, TRIES_EVERY_MS) => {
                    let options = ConnectOptions {
                        client_id: format!("watcher{node}"),
                        node,
                        ..ConnectOptions::default()
                    };
                    *watcher = world.connect(options).map(|connection| (connection, false));
                }
                _ => {}
            }
        }
        for (number, device) in self.devices.iter_mut().enumerate() {
            let topic = format!("{STATUS}{number}");
            let qos = (number % 2) as u8;
            let live = device.filter(|(connection, _)| world.history.is_live(*connection));
            let comes = match live {
                Some((connection, false)) => {
                    world.publish(connection, &topic, qos, true);
                    *device = Some((connection, true));
                    false
                }
                Some((_, true)) => happens(world, MOVES_EVERY_MS),
                None => is_gone(world, *device) && happens(world, TRIES_EVERY_MS),
            };
            if comes {
                if let Some((connection, _)) = live.filter(|_| world.chance(2)) {
                    world.leave(connection);
                }
                let options = ConnectOptions {
                    client_id: format!("device{number}"),
                    node: world.any_node(),
                    will: Some((topic, qos)),
                    ..ConnectOptions::default()
                };
                let connection = world.connect(options).map(|connection| (connection, false));
                *device = connection.or(*device);
            }
        }
    }
}

fn is_gone(world: &World, client: Option<(usize, bool)>) -> bool {
    client.is_none_or(|(connection, _)| world.history.connections[connection].ended_ms.is_some())
}

fn happens(world: &mut World, every_ms: u64) -> bool {
    world.dice.roll() % every_ms < world.step_ms
}
