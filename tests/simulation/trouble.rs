// SPDX-License-Identifier: Apache-2.0
//! Clients come and go while anything may go wrong; then all is healed, and the cluster has to come to rest.

use anyhow::Context;

use super::coverage::Coverage;
use super::devices::Devices;
use super::faults::Faults;
use super::history::{STATUS, matches, trace};
use super::world::{LAST_MS, NODES, Visit, World};
use super::{invariants, overload};

/// All is as it should be within so long after it was healed (ms).
const RESTED_MS: u64 = 5_000;
/// It rests when nothing has changed for so long (ms).
const RESTS_MS: u64 = 200;
/// Anything may go wrong for so long (ms).
const TROUBLE_MS: (u64, u64) = (4_000, 10_000);
/// Clients whose sessions end with their connections, and those with others.
const CLEAN_CLIENTS: usize = 5;
const CLIENTS: usize = 8;
/// A client does something so often (ms). Where little happens, nothing hides what was lost.
const ACTS_EVERY_MS: [u64; 4] = [30, 60, 120, 600];
/// Of so many wishes to unsubscribe or to leave a client follows one: what is lost is noticed by who stays.
const STAYS: [u64; 3] = [1, 5, 25];
/// Publishes of a client that are not answered.
const UNANSWERED_MAX: usize = 10;
const GROUPS: [&str; 2] = ["$share/g/s/0", "$share/g/s/1"];
/// Many, so that nodes often have one that is new to the others.
const TOPICS: [&str; 14] = [
    "t/0", "t/1", "t/2", "t/3", "t/4", "t/5", "t/6", "t/7", "t/8", "t/9", "t/10", "t/11", "s/0",
    "s/1",
];
const RETAINED_TOPICS: [&str; 3] = ["r/0", "r/1", "r/2"];

/// A world in which things go wrong.
pub(super) struct Trouble {
    world: World,
    acts_every_ms: u64,
    stays: u64,
    faults: Faults,
    devices: Devices,
    /// The present connection of each client.
    clients: Vec<Option<usize>>,
}

impl Trouble {
    pub(super) fn new(mut world: World) -> Self {
        Self {
            acts_every_ms: ACTS_EVERY_MS[world.dice.roll() as usize % ACTS_EVERY_MS.len()],
            stays: STAYS[world.dice.roll() as usize % STAYS.len()],
            world,
            faults: Faults::default(),
            devices: Devices::default(),
            clients: vec![None; CLIENTS],
        }
    }

    /// Lives through it: what there was to see, and what was wrong.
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
        // deltas may wait for their next entry
        while self.world.history.healed_ms + RESTS_MS > self.world.now_ms {
            self.world.turn();
            if let Some(why) = self.world.unrest() {
                self.world.history.healed_ms = self.world.now_ms;
                if self.world.now_ms - healed_ms > RESTED_MS {
                    broken.push(format!("tables: {RESTED_MS} ms after all was healed {why}"));
                    break;
                }
            }
        }
        let rested_ms = self.world.history.healed_ms - healed_ms;
        self.probe()?;
        self.note_disturbances();
        broken.extend(invariants::broken(&self.world.history));
        broken.extend(self.farewell());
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

    /// Lives on until the cluster has got over a crowd, if one came. Returns what is wrong if it does not.
    fn recover(&mut self) -> anyhow::Result<Option<String>> {
        let end_ms = self.world.now_ms + overload::RESTED_MS;
        while self.world.now_ms < end_ms && self.faults.crowd.unrest(&self.world).is_some() {
            self.faults.turn(&mut self.world)?;
        }
        self.world.history.healed_ms = self.world.now_ms;
        Ok(self.faults.crowd.unrest(&self.world))
    }

    fn note_disturbances(&mut self) {
        let history = &mut self.world.history;
        for (payload, at_ms) in self.world.log.wills() {
            if let Some(connection) = payload.strip_prefix('w').and_then(|of| of.parse().ok()) {
                history.committed_wills.entry(connection).or_insert(at_ms);
            }
        }
        let faults = self.faults.planned.iter().map(|(at_ms, _)| *at_ms);
        history.first_fault_ms = faults.min().unwrap_or(u64::MAX);
    }

    fn qos(&mut self) -> u8 {
        (self.world.dice.roll() % 3) as u8
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> Option<T> {
        let at = self.world.dice.roll() as usize % of.len().max(1);
        of.get(at).copied()
    }

    /// One client at each node publishes to all topics, and looks what is retained.
    fn probe(&mut self) -> anyhow::Result<()> {
        let mut probes = Vec::new();
        for node in 0..NODES {
            let probe = self.world.connect(Visit {
                client_id: format!("probe{node}"),
                node,
                is_probe: true,
                ..Visit::default()
            });
            probes.push(probe.context("a node that is open takes connections")?);
        }
        let accepted = probes.clone();
        self.world.turn_until(LAST_MS, |world| {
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
        self.world.turn_until(LAST_MS, |_| false);
        Ok(())
    }

    /// Every client comes once more, elsewhere maybe, and all go: nothing is left of them. What was not.
    fn farewell(&mut self) -> Option<String> {
        let end_ms = self.world.now_ms + RESTED_MS;
        let mut last = [None; CLIENTS];
        let is_live =
            |world: &World, at: Option<usize>| at.is_some_and(|at| world.history.is_live(at));
        while !last.iter().all(|at| is_live(&self.world, *at)) {
            if self.world.now_ms > end_ms {
                return Some("rows: a client is not let in at the end".to_owned());
            }
            for (client, at) in last.iter_mut().enumerate() {
                // a node that does not trust its tables at the moment sends it away
                if at.is_none_or(|at: usize| self.world.history.connections[at].ended_ms.is_some())
                {
                    let node = self.world.dice.roll() as usize % NODES;
                    *at = self.world.connect(Visit {
                        client_id: format!("c{client}"),
                        node,
                        ..Visit::default()
                    });
                }
            }
            self.world.turn();
        }
        for open in self.world.open.values_mut() {
            open.wire.disconnect();
        }
        let are_gone = self.world.turn_until(RESTED_MS, |world| world.rows() == 0);
        (!are_gone).then(|| format!("rows: {} are left at the end", self.world.rows()))
    }

    /// Each client may do something.
    fn act(&mut self) {
        for client in 0..CLIENTS {
            if self.world.dice.roll() % self.acts_every_ms >= self.world.moment_ms {
                continue;
            }
            match self.clients[client] {
                Some(connection) if self.world.history.is_live(connection) => {
                    self.act_connected(client, connection);
                }
                // it is still asking
                Some(connection)
                    if self.world.history.connections[connection]
                        .ended_ms
                        .is_none() => {}
                _ => self.come(client),
            }
        }
    }

    fn come(&mut self, client: usize) {
        let node = self.world.dice.roll() as usize % NODES;
        let has_will = self.world.chance(2);
        let will = format!("w/{}", self.world.history.connections.len());
        let visit = Visit {
            client_id: format!("c{client}"),
            node,
            is_kept: client >= CLEAN_CLIENTS,
            will: has_will.then_some((will, 1)),
            ..Visit::default()
        };
        if let Some(connection) = self.world.connect(visit) {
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
                self.world.history.connections[connection].is_goodbye = true;
                if let Some(open) = self.world.open.get_mut(&connection) {
                    open.wire.disconnect();
                }
            }
            86..88 => self.world.leave(connection),
            // elsewhere, before it has gone here
            88..91 => self.come(client),
            _ => {}
        }
    }

    fn wanted(&self, connection: usize) -> impl Iterator<Item = usize> {
        let all = self.world.history.subscriptions.iter().enumerate();
        let own = all.filter(move |(_, of)| of.connection == connection && of.ended_ms.is_none());
        own.map(|(at, _)| at)
    }

    fn overlaps(&self, connection: usize, filter: &str) -> bool {
        let topics = || TOPICS.iter().chain(&["w/0"]);
        let both = |one: &str| topics().any(|topic| matches(one, topic) && matches(filter, topic));
        self.wanted(connection)
            .any(|at| both(&self.world.history.subscriptions[at].filter))
    }
}
