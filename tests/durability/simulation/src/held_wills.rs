// SPDX-License-Identifier: Apache-2.0
//! A node is killed or cut off, which holds up the retained wills of its devices. Some devices return to other nodes with new
//! client ids, before, while or after those wills are published.
//!
//! The will of a device that is back must not follow its new message. Every other will must arrive once.

use anyhow::ensure;

use super::history::{STATUS, What};
use super::world::{ConnectOptions, DELIVERY_MS, FOUNDED_MS, NODES, World};

const DEVICES: usize = 16;
/// How long the fault lasts: from less than a lease to well beyond `dead-node-timeout`.
const FAULT_MS: (u64, u64) = (500, 7_000);
/// When a device returns. The start leaves room for clocks that agree within a tenth of a lease.
const RETURN_MS: (u64, u64) = (200, 7_000);
/// After the healing, all wills are published within this time.
const PUBLISHED_MS: u64 = 8_000;

/// What happens on a device's topic after the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Story {
    Returns,
    StaysAway,
    /// It stays away, and a connection that is older than the device's retains a message.
    OlderConnectionRetains,
    /// It stays away, and a later connection with the same will topic ends.
    LaterWill,
}

struct Device {
    story: Story,
    topic: String,
    qos: u8,
    /// Its connection to the node that fails.
    first: usize,
    /// When its story goes on; `None` once it has.
    due_ms: Option<u64>,
    /// The later connection on its topic, until that has its CONNACK.
    connecting: Option<usize>,
    /// What it has retained after its return.
    online: Option<What>,
}

struct HeldWills {
    world: World,
    victim: usize,
    watchers: Vec<usize>,
    devices: Vec<Device>,
}

/// Runs the scenario. Returns a summary and the violations.
pub(super) fn run(mut world: World) -> anyhow::Result<(String, Vec<String>)> {
    world.found_with_stores()?;
    let mut scenario = HeldWills {
        victim: world.any_node(),
        world,
        watchers: Vec::new(),
        devices: Vec::new(),
    };
    scenario.connect_all()?;
    let is_killed = scenario.world.chance(2);
    scenario.play_fault(is_killed)?;
    let mut broken = scenario.check_live();
    broken.extend(scenario.check_retained(is_killed)?);
    Ok((scenario.world.summary(1), broken))
}

impl HeldWills {
    fn watch(&mut self, client_id: String, node: usize) -> anyhow::Result<usize> {
        let watcher = self.world.admit(ConnectOptions {
            client_id,
            node,
            ..ConnectOptions::default()
        })?;
        self.world.subscribe(watcher, &format!("{STATUS}+"), 1);
        self.world.await_answers()?;
        Ok(watcher)
    }

    fn connect_all(&mut self) -> anyhow::Result<()> {
        for node in self.world.others(self.victim) {
            let watcher = self.watch(format!("watcher{node}"), node)?;
            self.watchers.push(watcher);
        }
        self.world.turn_until(RETURN_MS.0, |_| false);
        for number in 0..DEVICES {
            let (topic, qos) = (format!("{STATUS}{number}"), self.world.pick(&[0, 1]));
            let first = self.world.admit(ConnectOptions {
                client_id: format!("device{number}"),
                node: self.victim,
                will: Some((topic.clone(), qos)),
                ..ConnectOptions::default()
            })?;
            self.world.publish(first, &topic, qos, true);
            let story = match number % 8 {
                0 => Story::StaysAway,
                1 => Story::OlderConnectionRetains,
                2 => Story::LaterWill,
                _ => Story::Returns,
            };
            self.devices.push(Device {
                story,
                topic,
                qos,
                first,
                due_ms: None,
                connecting: None,
                online: None,
            });
        }
        self.world.turn_until(DELIVERY_MS, |_| false);
        Ok(())
    }

    fn play_fault(&mut self, is_killed: bool) -> anyhow::Result<()> {
        let world = &mut self.world;
        if is_killed {
            world.nodes[self.victim].kill(world.now_ms);
        } else {
            for node in world.others(self.victim) {
                world.network.set_cut(self.victim, node, true);
            }
        }
        for device in &mut self.devices {
            world.leave(device.first);
            device.due_ms = Some(world.now_ms + world.between(RETURN_MS));
        }
        let healed_ms = world.now_ms + world.between(FAULT_MS);
        self.play_until(healed_ms);
        self.world.network.mend();
        if is_killed {
            self.world.start(self.victim)?;
        }
        self.play_until(healed_ms + RETURN_MS.1 + PUBLISHED_MS);
        let is_open = |world: &World| world.nodes[self.victim].is_open();
        ensure!(
            self.world.turn_until(FOUNDED_MS, is_open),
            "the node is not back"
        );
        self.world.await_answers()
    }

    fn play_until(&mut self, end_ms: u64) {
        let world = &mut self.world;
        while world.now_ms < end_ms {
            for device in &mut self.devices {
                let now_ms = world.now_ms;
                if device.due_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
                    device.go_on(world, self.victim, self.watchers[0]);
                }
                device.watch_connection(world);
            }
            world.turn();
        }
    }

    fn check_live(&self) -> Vec<String> {
        let (history, mut broken) = (&self.world.history, Vec::new());
        for (device, watcher) in self.pairs(&self.watchers) {
            let will = What::Will(device.first);
            let times = history.times(watcher, &will);
            // only the nodes' clocks say which of two connections is the later one
            let least = match device.story {
                Story::StaysAway | Story::LaterWill => 1,
                Story::OlderConnectionRetains => usize::from(history.clocks_agree),
                Story::Returns => 0,
            };
            if !(least..=1).contains(&times) {
                let story = device.story;
                broken.push(format!(
                    "once: {will:?} ({story:?}) came {times} times to connection {watcher}"
                ));
            }
            let received = history.received.iter();
            let received = received.filter(|each| each.connection == watcher);
            let mut after = received.skip_while(|each| Some(&each.what) != device.online.as_ref());
            if self.is_ordered(device) && after.any(|each| each.what == will) {
                broken.push(format!(
                    "superseded: connection {watcher} got {will:?} after {:?}",
                    device.online
                ));
            }
        }
        broken
    }

    fn check_retained(&mut self, is_killed: bool) -> anyhow::Result<Vec<String>> {
        let probes = (0..NODES).map(|node| self.watch(format!("probe{node}"), node));
        let probes = probes.collect::<anyhow::Result<Vec<_>>>()?;
        self.world.turn_until(DELIVERY_MS / 10, |_| false);
        let (history, mut broken) = (&self.world.history, Vec::new());
        for (device, probe) in self.pairs(&probes) {
            let wanted = match device.story {
                Story::Returns if self.is_ordered(device) => device.online.clone(),
                // a node that is cut off may have published the will as well, with the time of its own clock
                Story::StaysAway if is_killed || history.clocks_agree => {
                    Some(What::Will(device.first))
                }
                _ => continue,
            };
            let mut received = history.received.iter();
            let found =
                received.find(|each| each.connection == probe && each.topic == device.topic);
            let found = found.map(|each| each.what.clone());
            if found != wanted {
                broken.push(format!(
                    "retained: connection {probe} finds {found:?} on {}, not {wanted:?}",
                    device.topic
                ));
            }
        }
        Ok(broken)
    }

    /// Whether the cluster can tell that the device's new message is a later connection's.
    fn is_ordered(&self, device: &Device) -> bool {
        device.online.is_some() && self.world.history.clocks_agree
    }

    fn pairs<'a>(&'a self, connections: &'a [usize]) -> impl Iterator<Item = (&'a Device, usize)> {
        let devices = self.devices.iter();
        devices.flat_map(move |device| connections.iter().map(move |each| (device, *each)))
    }
}

impl Device {
    fn go_on(&mut self, world: &mut World, victim: usize, older: usize) {
        match self.story {
            Story::StaysAway => {}
            Story::OlderConnectionRetains => _ = world.publish(older, &self.topic, 0, true),
            Story::Returns | Story::LaterWill => {
                let node = world.other_node(victim);
                self.connecting = world.connect(ConnectOptions {
                    client_id: format!("new{}", world.history.connections.len()),
                    node,
                    will: Some((self.topic.clone(), self.qos)),
                    ..ConnectOptions::default()
                });
            }
        }
    }

    /// Acts on the later connection's CONNACK, or tries again after a refusal.
    fn watch_connection(&mut self, world: &mut World) {
        let Some(connection) = self.connecting else {
            return;
        };
        if world.history.is_live(connection) {
            self.connecting = None;
            if self.story == Story::LaterWill {
                world.leave(connection);
            } else {
                let number = world.publish(connection, &self.topic, self.qos, true);
                self.online = Some(What::Publish(number));
            }
        } else if !world.open.contains_key(&connection) {
            (self.connecting, self.due_ms) = (None, Some(world.now_ms + RETURN_MS.0));
        }
    }
}
