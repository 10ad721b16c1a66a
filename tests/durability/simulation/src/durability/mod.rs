// SPDX-License-Identifier: Apache-2.0
//! The `--keeping` scenario: no acknowledged message is lost, with persistent sessions and stores that outlive their nodes.
//!
//! ```text
//!  all subscribe ─► they publish, go, come back, hop; faults ─► healed, all come back ─► last publishes ─► invariants
//! ```

mod client;
mod disk_faults;
mod invariants;
mod record;
pub(super) mod roles;
mod session;
mod story;

use std::sync::Arc;
use std::time::Duration;

use corqtt_store::simulated::{Disk, Disks};

use super::Options;
use super::coverage::Coverage;
use super::faults::{Fault, Faults, OUTAGE_MS};
use super::history::trace;
use super::node::Node;
use super::paths::{self, Paths};
use super::world::{ConnectOptions, World};
use super::{copies, overload};
use client::{Client, Departure};
use disk_faults::Targeted;
use record::{Component, Record};
use roles::{ROLES, TOPICS};

/// The range of the length of the fault phase.
const TROUBLE_MS: (u64, u64) = (3_000, 8_000);
/// The time within which the cluster must settle when there is no fault, and the interval between checks for that.
const SETTLE_MS: u64 = 15_000;
const CHECK_MS: u64 = 250;
/// With copies: that time, within which stores may also have to go back to their nodes, and how much longer faults go on.
const COPIES_SETTLE_MS: u64 = 60_000;
const COPIES_TROUBLE_MS: u64 = 3_000;
/// The passes of the scrubbers after damage.
const SCRUBS: usize = 3;
const SCRUB_EVERY_MS: u64 = 2_000;
/// How long the run goes on after the last publishes, so that duplicates can arrive.
const ECHO_MS: u64 = 1_000;
/// Values of `holder-timeout`: longer than any run, or just below or above `dead-node-timeout`.
const LONG_TIMEOUT_MS: u64 = 600_000;
const SHORT_TIMEOUTS_MS: [u64; 3] = [2_000, 2_000, 4_000];
/// The mean interval at which a client publishes (ms), with the bytes of a page: eight, four or two messages. Light traffic
/// needs small pages to cross any. Heavy traffic needs larger ones to move its queues within `SETTLE_MS`.
const TRAFFIC: [(u64, usize); 3] = [(40, 2048), (100, 1024), (400, 512)];
/// The mean intervals at which a client leaves its connection, and stops reading.
const LEAVES_EVERY_MS: [u64; 3] = [500, 2_000, 5_000];
const PAUSES_EVERY_MS: u64 = 1_000;
/// How long a client stops reading, stays away, and waits between two attempts to connect.
const PAUSE_MS: (u64, u64) = (10, 300);
const SLEEP_MS: (u64, u64) = (100, 3_000);
const RETRY_MS: (u64, u64) = (50, 400);
/// A kill that targets a hand-over comes within one of these times after the CONNECT.
const HOP_KILL_WITHIN_MS: [u64; 3] = [30, 120, 400];

/// The range of a cut that makes hand-overs bypass a node, but mostly ends before the node is declared dead.
const BYPASS_MS: (u64, u64) = (2_000, 3_500);
/// After that cut, the node's second link returns this much later than its first.
const SECOND_LINK_MS: (u64, u64) = (500, 2_000);

/// The features of one run; [`Options`] describes each.
#[derive(Clone, Copy, Debug)]
struct Kind {
    hops: bool,
    races: bool,
    faults: bool,
    kills: bool,
    short_timeout: bool,
    wills: bool,
    outage: bool,
    shared: bool,
    bypass: bool,
    copies: bool,
}

impl Kind {
    /// Also draws the features that a flag forces, so that the seed's later random numbers stay the same.
    fn draw(world: &mut World, options: &Options) -> Self {
        let [
            stays,
            is_calm,
            races,
            spares,
            is_short,
            wills,
            outage,
            shared,
            bypass,
        ] = [4, 5, 2, 4, 3, 2, 3, 3, 3].map(|one_in| world.chance(one_in));
        // with copies every store can be adopted, so that draw makes outages more likely instead
        let outage = outage || shared && options.copies;
        let hops = options.hops.unwrap_or(!stays);
        let faults = options.faults.unwrap_or(!is_calm);
        Self {
            hops,
            faults,
            races: options.races.unwrap_or(hops && races),
            kills: options.kills.unwrap_or(faults && !spares),
            short_timeout: options.short_timeout.unwrap_or(is_short),
            wills: options.wills.unwrap_or(wills),
            outage: options.outage.unwrap_or(faults && outage),
            shared: options.copies || options.shared.unwrap_or(shared),
            copies: options.copies,
            bypass: options
                .bypass
                .unwrap_or(faults && hops && !outage && bypass),
        }
    }
}

/// The state of the `--keeping` scenario.
pub(super) struct Durability {
    world: World,
    kind: Kind,
    /// What the seed has drawn for the stores.
    stores: String,
    targeted: Targeted,
    publishes_every_ms: u64,
    leaves_every_ms: u64,
    faults: Faults,
    /// The first move of a session after each of these times (ms) has its old or new node killed.
    hop_kills: Vec<u64>,
    clients: Vec<Client>,
    record: Record,
}

impl Durability {
    pub(super) fn new(mut world: World, options: &Options) -> Self {
        let kind = Kind::draw(&mut world, options);
        let short_ms = world.pick(&SHORT_TIMEOUTS_MS);
        let holder_timeout_ms = if kind.short_timeout {
            short_ms
        } else {
            LONG_TIMEOUT_MS
        };
        let client = |number| Client::new(number, world.any_node(), world.chance(2));
        let clients = (0..ROLES.len()).map(client).collect();
        let (publishes_every_ms, page_bytes) = world.pick(&TRAFFIC);
        let holder_timeout = Duration::from_millis(holder_timeout_ms);
        let stores = if kind.copies {
            copies::equip(&mut world, page_bytes, holder_timeout)
        } else {
            let disks = world.nodes.iter().map(|_| Disk::with_pages_of(page_bytes));
            let disks = Arc::new(Disks(disks.collect()));
            for node in &mut world.nodes {
                node.give_disk(&disks, kind.shared, holder_timeout);
            }
            format!("pages of {page_bytes} bytes")
        };
        Self {
            clients,
            publishes_every_ms,
            leaves_every_ms: world.pick(&LEAVES_EVERY_MS),
            faults: Faults::new(&world, ROLES.iter().map(|role| role.client_id).collect()),
            world,
            kind,
            stores,
            targeted: Targeted::default(),

            hop_kills: Vec::new(),
            record: Record {
                holder_timeout_ms,
                is_shared: kind.shared,
                ..Record::default()
            },
        }
    }

    /// Runs the scenario. Returns a summary and the violations.
    pub(super) fn run(mut self) -> anyhow::Result<(String, Vec<String>)> {
        log::info!("{:?}, {}", self.kind, self.stores);
        self.world.found()?;
        if self.kind.copies {
            self.retain_a_message();
        }
        if self.rest(0)? {
            // every cluster has elections and snapshots when it is founded
            drop(Paths::take());
            let mut end_ms = self.world.now_ms + self.world.between(TROUBLE_MS);
            if self.kind.outage {
                end_ms += OUTAGE_MS.0;
            }
            if self.kind.bypass {
                end_ms += BYPASS_MS.1;
            }
            if self.kind.copies {
                end_ms += COPIES_TROUBLE_MS;
            }
            self.plan(end_ms);
            while self.world.now_ms < end_ms {
                self.turn(Self::act)?;
                self.targeted.turn(&mut self.world, &mut self.faults);
            }
            self.faults.heal(&mut self.world)?;
            self.record.healed_ms = self.world.now_ms;
            if !self.find_damage()? {
                return Ok((self.summary(), self.broken_while_waiting()));
            }
            if self.rest(0)? {
                if self.pages_read() == 0 {
                    self.queue_for_sleepers()?;
                }
                self.probe();
                self.rest(ECHO_MS)?;
            }
        }
        let overloaded = self.recover()?;
        let unsettled = self.await_copies()?.map(|why| format!("copies: {why}"));
        self.record.faults.clone_from(&self.faults.planned);
        self.record.faults.sort_by_key(|(at_ms, _)| *at_ms);
        let closed = self
            .world
            .nodes
            .iter()
            .filter(|node| !node.is_open() && !node.is_lost);
        let closed = closed.map(|node| format!("nodes: n{} lets nobody in", node.number));
        let broken = closed.chain(invariants::broken(&self.record, &self.clients));
        let unpaged = (self.pages_read() == 0).then(|| "coverage: no page was read".to_owned());
        Ok((
            self.summary(),
            broken
                .chain(overloaded)
                .chain(unsettled)
                .chain(unpaged)
                .collect(),
        ))
    }

    /// Has the scrubbers make a few passes, since a node may be restarting. Returns false if the damaged store has no
    /// complete copy left, and its sessions wait.
    fn find_damage(&mut self) -> anyhow::Result<bool> {
        let Some((owner, hit_all)) = self.faults.damaged else {
            return Ok(true);
        };
        for _ in 0..SCRUBS {
            let end_ms = self.world.now_ms + SCRUB_EVERY_MS;
            self.world.nodes.iter().for_each(Node::scrub);
            while self.world.now_ms < end_ms {
                self.turn(Self::come_back)?;
            }
        }
        // one damaged copy is enough if other faults had left it the only one
        let may_wait = hit_all || paths::has_reached("a store goes on with one copy");
        let waits = may_wait && !self.rest(0)? && copies::has_waiting_store(&self.world, owner);
        if waits {
            paths::reach(owner, paths::WAITS);
        }
        Ok(!waits)
    }

    /// The violations of the invariants that hold although messages have yet to arrive.
    fn broken_while_waiting(&mut self) -> Vec<String> {
        self.record.faults.clone_from(&self.faults.planned);
        self.record.faults.sort_by_key(|(at_ms, _)| *at_ms);
        let mut broken = invariants::broken(&self.record, &self.clients);
        broken.retain(|line| {
            !["connected:", "kept:", "wills-kept:"]
                .iter()
                .any(|start| line.starts_with(start))
        });
        broken
    }

    /// Gives each node a retained message, which it has to keep when its store comes back from an adopter.
    fn retain_a_message(&mut self) {
        let client_id = "retainer".to_owned();
        let options = ConnectOptions {
            client_id,
            ..ConnectOptions::default()
        };
        if let Some(connection) = self.world.connect(options) {
            self.world.publish(connection, "r/0", 1, true);
        }
    }

    fn pages_read(&self) -> usize {
        self.world.nodes.iter().map(|node| node.pages_read()).sum()
    }

    const fn settle_ms(&self) -> u64 {
        if self.kind.copies {
            COPIES_SETTLE_MS
        } else {
            SETTLE_MS + self.world.relaying_ms()
        }
    }

    /// Runs until all stores have equal copies, if they have any. Returns why they do not.
    fn await_copies(&mut self) -> anyhow::Result<Option<String>> {
        let end_ms = self.world.now_ms + COPIES_SETTLE_MS;
        loop {
            let why = copies::why_unsettled(&self.world);
            if why.is_none() || self.world.now_ms >= end_ms {
                return Ok(why);
            }
            for _ in 0..CHECK_MS / self.world.step_ms {
                self.turn(Self::come_back)?;
            }
        }
    }

    /// Runs until the cluster has recovered from a crowd, if one came. Returns the violation, if any.
    fn recover(&mut self) -> anyhow::Result<Option<String>> {
        let end_ms = self.world.now_ms + overload::SETTLE_MS.max(self.settle_ms());
        while self.world.now_ms < end_ms && self.faults.crowd.why_unsettled(&self.world).is_some() {
            self.turn(Self::come_back)?;
        }
        let lost = self.faults.crowd.sessions_lost();
        // with a short holder-timeout, a session may rightly start fresh
        if lost > 0 && !self.kind.short_timeout {
            return Ok(Some(format!("overload: {lost} sessions were lost")));
        }
        Ok(self.faults.crowd.why_unsettled(&self.world))
    }

    fn summary(&self) -> String {
        let record = &self.record;
        let arrivals = record.messages.iter().map(|message| message.arrivals.len());
        let acknowledged = record
            .messages
            .iter()
            .filter_map(|message| message.acked_ms());
        let coverage = Coverage {
            faults: self.faults.fired,
            acknowledged: acknowledged.filter(|ms| *ms < record.healed_ms).count(),
        };
        format!(
            "{:?}, {}, holder-timeout {} ms, {coverage}, healed at {} ms, over at {} ms; {} connections, {} fresh starts, {} messages, {} arrivals, {} pages, trace {:016x}",
            self.kind,
            self.stores,
            record.holder_timeout_ms,
            record.healed_ms,
            self.world.now_ms,
            record.connections.len(),
            record.fresh.len(),
            record.messages.len(),
            arrivals.sum::<usize>(),
            self.pages_read(),
            trace(record)
        )
    }

    /// Draws the faults that happen before `end_ms`.
    fn plan(&mut self, end_ms: u64) {
        let during = (self.world.now_ms + 1, end_ms);
        self.faults.plan(&mut self.world, end_ms);
        if self.world.chance(4) {
            let at_ms = self.world.between(during);
            for node in 0..self.world.nodes.len() {
                self.faults.plan_kill(&mut self.world, node, at_ms);
            }
        }
        for _ in 0..self.world.dice.roll() % 3 {
            self.hop_kills.push(self.world.between(during));
        }
        self.faults.planned.retain(|(_, fault)| match fault {
            Fault::Kill(_) | Fault::Start(_) => self.kind.kills,
            _ => self.kind.faults,
        });
        if self.kind.outage && self.kind.copies && self.world.chance(4) {
            disk_faults::hang(&mut self.world, &mut self.faults);
        } else if self.kind.outage {
            self.faults.plan_outage(&mut self.world, self.kind.shared);
        }
        if self.kind.bypass {
            self.plan_bypass();
        }
        if self.kind.copies && self.kind.faults {
            self.targeted = disk_faults::plan(&mut self.world, &mut self.faults, during);
        }
    }

    /// A node is cut off while sessions move. It then either reaches one peer before the other, so that its new messages could
    /// overtake the old ones, or restarts, so that the wills in its outboxes are published a second time.
    fn plan_bypass(&mut self) {
        let world = &mut self.world;
        let node = world.any_node();
        let first = world.other_node(node);
        let cut_ms = world.now_ms + world.between((1, TROUBLE_MS.0 / 2));
        let back_ms = cut_ms + world.between(BYPASS_MS);
        let restarts = world.chance(2) && self.kind.kills;
        let lag_ms = if restarts {
            0
        } else {
            world.between(SECOND_LINK_MS)
        };
        let planned = &mut self.faults.planned;
        for other in world.others(node) {
            let mend_ms = back_ms + if other == first { 0 } else { lag_ms };
            planned.push((cut_ms, Fault::Cut(node, other)));
            planned.push((mend_ms, Fault::Mend(node, other)));
        }
        if self.kind.copies && world.chance(2) {
            disk_faults::fill_before(world, planned, first, cut_ms);
        }
        if restarts {
            planned.extend([(back_ms, Fault::Kill(node)), (back_ms, Fault::Start(node))]);
        }
    }

    /// Advances the world by one step. Each client runs `act`, then reads its packets.
    fn turn(&mut self, act: fn(&mut Self, usize)) -> anyhow::Result<()> {
        let since_ms = self.world.now_ms;
        self.faults.turn(&mut self.world)?;
        let now_ms = self.world.now_ms;
        super::log_as(super::WORLD, now_ms);
        for node in &self.world.nodes {
            if !node.is_open() || node.cut_off_ms == now_ms {
                self.record
                    .note_outage(Component::Node(node.number), since_ms..now_ms);
            }
        }
        for (one, other) in self.world.pairs() {
            if one < other && !self.world.reaches(one, other) {
                self.record
                    .note_outage(Component::Link(one, other), since_ms..now_ms);
            }
        }
        for client in 0..self.clients.len() {
            act(self, client);
            self.clients[client].receive(&mut self.record, now_ms);
        }
        Ok(())
    }

    /// Runs for at least `least_ms`, until all clients are connected and have all their messages. Returns false on a
    /// timeout.
    fn rest(&mut self, least_ms: u64) -> anyhow::Result<bool> {
        let began_ms = self.world.now_ms;
        for client in &mut self.clients {
            client.comes_ms = began_ms;
        }
        let mut check_ms = began_ms + least_ms;
        while self.world.now_ms < began_ms + self.settle_ms() {
            self.turn(Self::come_back)?;
            if self.world.now_ms >= check_ms {
                check_ms += CHECK_MS;
                if self
                    .world
                    .nodes
                    .iter()
                    .all(|node| node.is_open() || node.is_lost)
                    && invariants::is_complete(&self.record, &self.clients)
                    && copies::survive_loss(&self.world)
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Fills more than a page for the clients that sleep, in a run in which no queue has grown that long by chance.
    fn queue_for_sleepers(&mut self) -> anyhow::Result<()> {
        const PROBES: usize = 12;
        const TURNS_PER_PROBE: usize = 10;
        let all = self.clients.iter_mut().zip(&ROLES);
        for (client, _) in all.filter(|(_, role)| role.sleeps) {
            client.leave(Departure::Disconnect, &mut self.record, self.world.now_ms);
        }
        for _ in 0..PROBES {
            self.probe();
            for _ in 0..TURNS_PER_PROBE {
                self.turn(|_, _| {})?;
            }
        }
        Ok(())
    }

    /// Every publisher publishes to every topic, which checks the routes after the healing.
    fn probe(&mut self) {
        let all = self.clients.iter_mut().zip(&ROLES);
        for (client, _) in all.filter(|(_, role)| role.publishes) {
            for topic in TOPICS {
                let qos = self.world.pick(&[1, 2]);
                client.publish(topic, qos, &mut self.record, self.world.now_ms);
            }
        }
    }

    /// Whether a client is due to try to connect. If so, its next attempt is scheduled.
    fn tries(&mut self, number: usize) -> bool {
        let client = &mut self.clients[number];
        let tries = !client.is_connected()
            && !client.is_connecting()
            && client.comes_ms <= self.world.now_ms;
        if tries {
            client.comes_ms = self.world.now_ms + self.world.between(RETRY_MS);
        }
        tries
    }

    /// Reconnects a client to the node that it chose last, unless that node is gone for good.
    fn come_back(&mut self, number: usize) {
        if self.tries(number) {
            let client = &mut self.clients[number];
            if self.world.nodes[client.node].is_lost {
                client.node = self.world.next_node(client.node);
            }
            client.connect(&self.world, client.node, false, &mut self.record);
        }
    }

    /// Lets a client publish, pause, leave or connect, at random.
    fn act(&mut self, number: usize) {
        let (world, client, role) = (&mut self.world, &mut self.clients[number], &ROLES[number]);
        let now_ms = world.now_ms;
        let is_time = |world: &mut World, every_ms: u64| world.chance(every_ms / world.step_ms);
        if role.publishes && is_time(world, self.publishes_every_ms) {
            let (topic, qos) = (world.pick(&TOPICS), world.pick(&[1, 2, 2]));
            // bursts, because only messages that are close together are likely to be reordered
            for _ in 0..world.pick(&[1, 1, 1, 3]) {
                client.publish(topic, qos, &mut self.record, now_ms);
            }
        }
        if is_time(world, PAUSES_EVERY_MS) {
            client.reads_ms = now_ms + world.between(PAUSE_MS);
        }
        if client.is_connected() && is_time(world, self.leaves_every_ms) {
            let how = world.pick(&[Departure::Disconnect, Departure::Close, Departure::Silence]);
            client.leave(how, &mut self.record, now_ms);
            client.comes_ms = now_ms;
            if role.sleeps {
                client.comes_ms += world.between(SLEEP_MS);
            }
        }
        if self.tries(number) {
            self.connect(number);
        }
    }

    /// Connects a client, possibly to another node, and possibly with two racing CONNECTs.
    fn connect(&mut self, number: usize) {
        let client = &mut self.clients[number];
        let from = client.node;
        let is_race = self.world.chance(4) && self.kind.races;
        for _ in 0..=u8::from(is_race) {
            let node = self.world.any_node();
            if self.kind.hops {
                client.node = node;
            }
            let has_will = self.world.chance(2) && self.kind.wills;
            client.connect(&self.world, client.node, has_will, &mut self.record);
        }
        let (to, now_ms) = (client.node, self.world.now_ms);
        let is_hop = to != from && client.is_connecting() && !ROLES[number].is_clean;
        if is_hop
            && self.kind.kills
            && let Some(at) = self.hop_kills.iter().position(|at_ms| *at_ms <= now_ms)
        {
            self.hop_kills.remove(at);
            let node = self.world.pick(&[from, to]);
            let within_ms = self.world.pick(&HOP_KILL_WITHIN_MS);
            let at_ms = now_ms + self.world.between((1, within_ms));
            self.faults.plan_kill(&mut self.world, node, at_ms);
        }
    }
}
