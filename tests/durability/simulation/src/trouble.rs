// SPDX-License-Identifier: Apache-2.0
//! The default scenario: clients act at random while faults are injected. Then all faults are healed, and the cluster
//! must settle.

use anyhow::Context;

use super::coverage::Coverage;
use super::devices::Devices;
use super::faults::Faults;
use super::history::{STATUS, matches, trace};
use super::world::{ConnectOptions, DELIVERY_MS, World};
use super::{invariants, overload};

/// The time after the healing within which the cluster must settle.
const SETTLE_MS: u64 = 5_000;
/// The cluster counts as settled once no check has found a difference for this long.
const STABLE_MS: u64 = 200;
/// The segments of a group's backlog have rows, and outlast the group's last member by this long.
const MEMBERLESS_MS: u64 = 5_000;
/// The range of the length of the fault phase.
const TROUBLE_MS: (u64, u64) = (4_000, 10_000);
/// The first `CLEAN_CLIENTS` of the `CLIENTS` clients have clean sessions, the others persistent ones.
const CLEAN_CLIENTS: usize = 5;
const CLIENTS: usize = 8;
/// The mean intervals between a client's actions that a seed draws from. With little traffic, no later message hides a loss.
const ACTS_EVERY_MS: [u64; 4] = [30, 60, 120, 600];
/// A client unsubscribes or leaves only one time in so many, because only a subscriber that stays reveals a lost message.
const STAYS: [u64; 3] = [1, 5, 25];
/// The most requests that a client leaves unanswered before it stops publishing.
const UNANSWERED_MAX: usize = 10;
const GROUPS: [&str; 2] = ["$share/g/s/0", "$share/g/s/1"];
/// Many topics, so that a subscription often adds a route that the other nodes do not have yet.
const TOPICS: [&str; 14] = [
    "t/0", "t/1", "t/2", "t/3", "t/4", "t/5", "t/6", "t/7", "t/8", "t/9", "t/10", "t/11", "s/0",
    "s/1",
];
const RETAINED_TOPICS: [&str; 3] = ["r/0", "r/1", "r/2"];

/// The state of the default scenario.
pub(super) struct Trouble {
    world: World,
    acts_every_ms: u64,
    stays: u64,
    faults: Faults,
    devices: Devices,
    /// Each client's latest connection.
    clients: Vec<Option<usize>>,
}

impl Trouble {
    pub(super) fn new(mut world: World) -> Self {
        Self {
            acts_every_ms: ACTS_EVERY_MS[world.dice.roll() as usize % ACTS_EVERY_MS.len()],
            stays: STAYS[world.dice.roll() as usize % STAYS.len()],
            faults: Faults::new(&world, vec!["c0", "c3", "c5", "c7"]),
            world,
            devices: Devices::default(),
            clients: vec![None; CLIENTS],
        }
    }

    /// Runs the scenario. Returns a summary and the violations.
    pub(super) fn run(mut self) -> anyhow::Result<(String, Vec<String>)> {
        self.world.found()?;
        let founded_ms = self.world.now_ms;
        let end_ms = founded_ms + self.world.between(TROUBLE_MS);
        self.faults.plan(&mut self.world, end_ms);
        while self.world.now_ms < end_ms {
            self.faults.turn(&mut self.world)?;
            self.act();
            self.devices.turn(&mut self.world);
        }
        let publishes = self.world.history.publishes.iter();
        let coverage = Coverage {
            faults: self.faults.fired,
            acknowledged: publishes
                .filter(|each| matches!(each.answered, Some((_, ..0x80))))
                .count(),
        };
        self.faults.heal(&mut self.world)?;
        let mut broken = Vec::from_iter(self.recover()?);
        let healed_ms = self.world.now_ms;
        // the tables must stay equal for a while, because a node's deltas may still wait for their Raft entry
        while self.world.history.healed_ms + STABLE_MS > self.world.now_ms {
            self.world.turn();
            if let Some(why) = self.world.why_unsettled() {
                self.world.history.healed_ms = self.world.now_ms;
                let settle_ms = SETTLE_MS + self.world.relaying_ms();
                if self.world.now_ms - healed_ms > settle_ms {
                    broken.push(format!("tables: {settle_ms} ms after all was healed {why}"));
                    break;
                }
            }
        }
        let rested_ms = self.world.history.healed_ms - healed_ms;
        self.probe()?;
        self.note_disturbances();
        broken.extend(invariants::broken(&self.world.history));
        broken.extend(self.disconnect_all());
        let history = &self.world.history;
        let summary = format!(
            "founded after {founded_ms} ms, {coverage}, at rest after {rested_ms} ms; {} connections, {} publishes, {} messages, trace {:016x}",
            history.connections.len(),
            history.publishes.len(),
            history.received.len(),
            trace(history)
        );
        Ok((summary, broken))
    }

    /// Runs until the cluster has recovered from a crowd, if one came. Returns the violation if it does not recover.
    fn recover(&mut self) -> anyhow::Result<Option<String>> {
        let end_ms = self.world.now_ms + overload::SETTLE_MS;
        while self.world.now_ms < end_ms && self.faults.crowd.why_unsettled(&self.world).is_some() {
            self.faults.turn(&mut self.world)?;
        }
        self.world.history.healed_ms = self.world.now_ms;
        Ok(self.faults.crowd.why_unsettled(&self.world))
    }

    fn note_disturbances(&mut self) {
        let history = &mut self.world.history;
        for (payload, at_ms) in self.world.log.wills() {
            if let Some(connection) = payload
                .strip_prefix('w')
                .and_then(|number| number.parse().ok())
            {
                history.committed_wills.entry(connection).or_insert(at_ms);
            }
        }
        let faults = self.faults.planned.iter().map(|(at_ms, _)| *at_ms);
        history.first_fault_ms = faults.min().unwrap_or(u64::MAX);
    }

    fn qos(&mut self) -> u8 {
        (self.world.dice.roll() % 3) as u8
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        let at = self.world.dice.roll() as usize % choices.len().max(1);
        choices.get(at).copied()
    }

    /// One new client on each node publishes to all topics, and subscribes to the retained ones.
    fn probe(&mut self) -> anyhow::Result<()> {
        let mut probes = Vec::new();
        for node in 0..self.world.nodes.len() {
            let probe = self.world.connect(ConnectOptions {
                client_id: format!("probe{node}"),
                node,
                is_probe: true,
                ..ConnectOptions::default()
            });
            probes.push(probe.context("a node that is open takes connections")?);
        }
        let accepted = probes.clone();
        self.world.turn_until(DELIVERY_MS, |world| {
            accepted.iter().all(|probe| world.history.is_live(*probe))
        });
        for probe in probes {
            for topic in TOPICS {
                for qos in 0..=2 {
                    self.world.publish(probe, topic, qos, false);
                }
            }
            let qos = self.qos();
            self.world.subscribe(probe, "r/+", qos);
            self.world.subscribe(probe, &format!("{STATUS}+"), qos);
        }
        self.world.turn_until(DELIVERY_MS, |_| false);
        Ok(())
    }

    /// Replaces each client's session by a clean one on a random node, empties the groups, then disconnects all clients.
    /// Returns a violation if any route, client or will row is left.
    fn disconnect_all(&mut self) -> Option<String> {
        let end_ms = self.world.now_ms + SETTLE_MS;
        let mut last = [None; CLIENTS];
        let is_live =
            |world: &World, at: Option<usize>| at.is_some_and(|at| world.history.is_live(at));
        while !last.iter().all(|at| is_live(&self.world, *at)) {
            if self.world.now_ms > end_ms {
                return Some("rows: a client is not accepted at the end".to_owned());
            }
            for (client, at) in last.iter_mut().enumerate() {
                // retry, because a node without a lease may refuse the client
                if at.is_none_or(|at: usize| self.world.history.connections[at].ended_ms.is_some())
                {
                    let node = self.world.any_node();
                    *at = self.world.connect(ConnectOptions {
                        client_id: format!("c{client}"),
                        node,
                        ..ConnectOptions::default()
                    });
                }
            }
            self.world.turn();
        }
        // a group's stored backlog would otherwise keep its row for a day
        for group in GROUPS {
            self.world.subscribe(last[0].expect("it is live"), group, 1);
        }
        self.world.turn_until(DELIVERY_MS, |_| false);
        for open in self.world.open.values_mut() {
            open.wire.disconnect();
        }
        let limit_ms = SETTLE_MS + MEMBERLESS_MS;
        let are_gone = self.world.turn_until(limit_ms, |world| world.rows() == 0);
        (!are_gone).then(|| format!("rows: {} are left at the end", self.world.rows()))
    }

    /// Gives each client a chance to act.
    fn act(&mut self) {
        for client in 0..CLIENTS {
            if self.world.dice.roll() % self.acts_every_ms >= self.world.step_ms {
                continue;
            }
            match self.clients[client] {
                Some(connection) if self.world.history.is_live(connection) => {
                    self.act_connected(client, connection);
                }
                // the client still waits for its CONNACK
                Some(connection)
                    if self.world.history.connections[connection]
                        .ended_ms
                        .is_none() => {}
                _ => self.connect(client),
            }
        }
    }

    fn connect(&mut self, client: usize) {
        let node = self.world.any_node();
        let has_will = self.world.chance(2);
        let will = format!("w/{}", self.world.history.connections.len());
        let options = ConnectOptions {
            client_id: format!("c{client}"),
            node,
            is_persistent: client >= CLEAN_CLIENTS,
            will: has_will.then_some((will, 1)),
            ..ConnectOptions::default()
        };
        if let Some(connection) = self.world.connect(options) {
            self.clients[client] = Some(connection);
        }
    }

    fn act_connected(&mut self, client: usize, connection: usize) {
        match self.world.dice.roll() % 100 {
            0..45 => {
                let unanswered = self.world.open.get(&connection);
                if unanswered.is_some_and(|open| open.unanswered() >= UNANSWERED_MAX) {
                    return;
                }
                let retain = self.world.chance(4);
                let topics: &[&str] = if retain { &RETAINED_TOPICS } else { &TOPICS };
                let qos = self.qos();
                if let Some(topic) = self.pick(topics) {
                    if retain && self.world.chance(4) {
                        self.world.clear(connection, topic, qos);
                    } else {
                        self.world.publish(connection, topic, qos, retain);
                    }
                }
            }
            45..75 => {
                let filters: &[&str] = match self.world.dice.roll() % 8 {
                    0 => &["t/+"],
                    1 => &["w/+"],
                    2 | 3 => &GROUPS,
                    _ => &TOPICS[..TOPICS.len() - GROUPS.len()],
                };
                if let Some(filter) = self.pick(filters)
                    && !self.overlaps(connection, filter)
                {
                    let qos = self.qos();
                    self.world.subscribe(connection, filter, qos);
                }
            }
            75.. if !self.world.chance(self.stays) => {}
            75..83 => {
                let wanted: Vec<usize> = self.wanted(connection).collect();
                if let Some(at) = self.pick(&wanted) {
                    self.world.unsubscribe(at);
                }
            }
            83..86 => {
                self.world.history.connections[connection].has_sent_disconnect = true;
                if let Some(open) = self.world.open.get_mut(&connection) {
                    open.wire.disconnect();
                }
            }
            86..88 => self.world.leave(connection),
            // a takeover: the client connects again while its old connection is open
            88..91 => self.connect(client),
            _ => {}
        }
    }

    fn wanted(&self, connection: usize) -> impl Iterator<Item = usize> {
        let all = self.world.history.subscriptions.iter().enumerate();
        let own =
            all.filter(move |(_, each)| each.connection == connection && each.ended_ms.is_none());
        own.map(|(at, _)| at)
    }

    fn overlaps(&self, connection: usize, filter: &str) -> bool {
        let topics = || TOPICS.iter().chain(&["w/0"]);
        let both = |one: &str| topics().any(|topic| matches(one, topic) && matches(filter, topic));
        self.wanted(connection)
            .any(|at| both(&self.world.history.subscriptions[at].filter))
    }
}
