// SPDX-License-Identifier: Apache-2.0
//! The simulated world: nodes, network and clients, advanced in steps of a few milliseconds.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use corqtt_cluster::{Identity, NodeId, Proposer};
use corqtt_port::doubles::Dice;
use corqtt_port::kernel::simulated;
use corqtt_settings::Settings;
use corqtt_shards::tenants::{Quota, Record, TenantRecord};

use super::broken_links::{BrokenLinks, RELAYED_WITHIN_MS};
use super::client::{self, Connect, Packet, Wire};
use super::consensus::Log;
use super::disk::Crash;
use super::drive::Drive;
use super::history::{Connection, History, Publish, Received, STATUS, Subscription, What};
use super::network::Network;
use super::node::Node;
use super::presence::Gossip;
use super::surroundings::{Shared, TENANTS};

/// The default number of nodes, which the scripted scenarios are written for.
pub(super) const NODES: usize = 3;
/// The time within which all nodes must have formed a cluster.
pub(super) const FOUNDED_MS: u64 = 30_000;
/// The step lengths that a seed draws from. Longer steps run faster and reorder more events.
const STEPS_MS: [u64; 3] = [2, 5, 10];
/// The time within which a message must arrive when there is no fault.
pub(super) const DELIVERY_MS: u64 = 2_000;
/// Longer than any scenario.
const EXPIRY_SECS: u32 = 3600;

/// A request that awaits its answer, with its index in the history.
#[derive(Debug)]
enum Pending {
    Subscribe(usize),
    Unsubscribe,
    Publish(usize),
}

/// The client's side of an open connection.
#[derive(Debug)]
pub(super) struct Open {
    pub(super) wire: Wire,
    next_id: u16,
    pending: BTreeMap<u16, Pending>,
}

/// The node that a client connects to, and what its CONNECT asks for.
#[derive(Clone, Debug, Default)]
pub(super) struct ConnectOptions {
    pub(super) client_id: String,
    pub(super) node: usize,
    /// The session outlives the connection.
    pub(super) is_persistent: bool,
    /// Clean Start is 0.
    pub(super) resumes: bool,
    /// The will's topic and QoS.
    pub(super) will: Option<(String, u8)>,
    pub(super) is_probe: bool,
}

impl Open {
    /// The number of requests that await their answer.
    pub(super) fn unanswered(&self) -> usize {
        self.pending.len()
    }

    fn id(&mut self, pending: Pending) -> u16 {
        self.next_id += 1;
        self.pending.insert(self.next_id, pending);
        self.next_id
    }
}

/// Which nodes can reach each other in one step.
struct Reachability {
    ids: Vec<NodeId>,
    /// Directly, or over the relayed link that the first node has dialled.
    linked: Vec<Vec<bool>>,
    over_others: Vec<Vec<bool>>,
}

impl Reachability {
    fn reach(&self, one: NodeId, other: NodeId) -> bool {
        let position = |id| self.ids.iter().position(|known| *known == id);
        match (position(one), position(other)) {
            (Some(one), Some(other)) => self.linked[one][other],
            _ => false,
        }
    }
}

/// How many nodes a world has, and how many shards each node has.
#[derive(Clone, Copy, Debug)]
pub(super) struct Size {
    pub(super) nodes: usize,
    /// `None`: the seed draws one or two.
    pub(super) shards: Option<u8>,
    pub(super) has_tenants: bool,
    pub(super) has_broken_link: bool,
}

pub(super) struct World {
    pub(super) dice: Dice,
    pub(super) now_ms: u64,
    pub(super) step_ms: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) network: Network,
    has_broken_link: bool,
    pub(super) broken_links: BrokenLinks,
    pub(super) log: Log,
    gossip: Gossip,
    pub(super) open: BTreeMap<usize, Open>,
    pub(super) history: History,
    pub(super) has_tenants: bool,
    /// What [`Self::found`] gives each tenant.
    pub(super) quotas: [u64; Quota::COUNT],
    directory: PathBuf,
}

impl Drop for World {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            node.drive
                .iter_mut()
                .for_each(|drive| drive.end(Crash::Kill, &mut self.dice));
        }
        self.nodes.clear();
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

/// The directory for the nodes' files, on a RAM disk if there is one.
pub(super) fn directory(seed: u64) -> PathBuf {
    let memory = PathBuf::from("/dev/shm");
    let parent = if memory.is_dir() {
        memory
    } else {
        std::env::temp_dir()
    };
    parent.join(format!("corqtt-simulation-{}-{seed}", std::process::id()))
}

/// The settings that all nodes share.
fn settings(dice: &mut Dice, size: Size) -> anyhow::Result<Settings> {
    let shards = size.shards.map_or_else(|| 1 + dice.roll() % 2, u64::from);
    let flags = [
        "--members=10.0.0.0:7946".to_owned(),
        "--runtime=epoll".to_owned(),
        "--storage-way=memory".to_owned(),
        format!("--shards={shards}"),
    ];
    let args = corqtt_settings::args::parse(flags.iter().map(Into::into))?;
    let mut settings = Settings::load(&args, [])?;
    if let Some(cluster) = &mut settings.cluster {
        cluster.dead_node_timeout = Duration::from_secs(3);
        cluster.lease = Duration::from_secs(1);
        cluster.link_stall = Duration::from_secs(1);
        settings.mqtt.limits.link_stall = cluster.link_stall;
        settings.mqtt.limits.fence_timeout = Duration::from_secs(3);
    }
    Ok(settings)
}

impl World {
    /// Creates the nodes without starting them, and switches this thread to simulated clocks and random numbers.
    pub(super) fn new(seed: u64, size: Size) -> anyhow::Result<Self> {
        simulated::begin(seed);
        simulated::set(simulated::Clocks {
            boottime_ns: 1,
            wall_ns: 1,
        });
        let mut dice = Dice::new(seed);
        let mut roll = || Dice::new(dice.roll());
        let (network, log, gossip) = (Network::new(roll()), Log::new(roll()), Gossip::new(roll()));
        let directory = directory(seed);
        let shared = Shared {
            send_queue: network.send_queue.clone(),
            gossip: gossip.clone(),
            log: log.clone(),
            identity: Identity::simulated([7; 32])?,
            settings: settings(&mut roll(), size)?,
            limits_stored_queues: false,
            peers: size.nodes - 1,
            has_tenants: size.has_tenants,
            clocks_agree: roll().roll().is_multiple_of(2),
        };
        let mut history = History::default();
        history.clocks_agree = shared.clocks_agree;
        let nodes =
            (0..size.nodes).map(|number| Node::new(number, &directory, shared.clone(), roll()));
        let nodes = nodes.collect::<anyhow::Result<Vec<_>>>()?;
        Ok(Self {
            step_ms: STEPS_MS[dice.roll() as usize % STEPS_MS.len()],
            dice,
            now_ms: 0,
            nodes,
            network,
            has_broken_link: size.has_broken_link,
            broken_links: BrokenLinks::default(),
            log,
            gossip,
            open: BTreeMap::new(),
            history,
            has_tenants: size.has_tenants,
            quotas: [0; Quota::COUNT],
            directory,
        })
    }

    /// Starts all nodes, and runs until they accept clients.
    pub(super) fn found(&mut self) -> anyhow::Result<()> {
        for number in 0..self.nodes.len() {
            self.start(number)?;
            for _ in 0..self.dice.roll() % 50 {
                self.turn();
            }
        }
        let are_open = |world: &Self| world.nodes.iter().all(Node::is_open);
        anyhow::ensure!(
            self.turn_until(FOUNDED_MS, are_open),
            "no cluster was founded within {FOUNDED_MS} ms"
        );
        if self.has_tenants {
            self.create_tenants()?;
        }
        if self.has_broken_link {
            let dice = Dice::new(self.dice.roll());
            self.broken_links = BrokenLinks::draw(dice, self.nodes.len(), self.now_ms);
        }
        Ok(())
    }

    /// Creates the tenants, and waits until every node has them.
    fn create_tenants(&mut self) -> anyhow::Result<()> {
        let entries = TENANTS.map(|name| {
            let mut record = TenantRecord::new(name, None, 1000, self.dice.roll());
            record.quotas = self.quotas;
            record.entry()
        });
        let has_all = |node: &Node| {
            node.proposer()
                .is_some_and(|proposer| entries.iter().all(|entry| proposer.is_banned(entry)))
        };
        for _ in 0..FOUNDED_MS / 500 {
            entries.iter().for_each(|entry| self.nodes[0].ban(entry));
            self.turn_until(500, |_| false);
            if self.nodes.iter().all(has_all) {
                return Ok(());
            }
        }
        anyhow::bail!("the tenants were not created")
    }

    pub(super) fn between(&mut self, (from, to): (u64, u64)) -> u64 {
        from + self.dice.roll() % (to - from)
    }

    /// Draws a node.
    pub(super) fn any_node(&mut self) -> usize {
        self.dice.roll() as usize % self.nodes.len()
    }

    /// Draws a node that is not `node`.
    pub(super) fn other_node(&mut self, node: usize) -> usize {
        let steps = self.dice.roll() as usize % (self.nodes.len() - 1);
        self.next_node(node + steps)
    }

    pub(super) const fn next_node(&self, node: usize) -> usize {
        (node + 1) % self.nodes.len()
    }

    /// All nodes except `node`.
    pub(super) fn others(&self, node: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.nodes.len()).filter(move |other| *other != node)
    }

    /// All ordered pairs of different nodes.
    pub(super) fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let nodes = self.nodes.len();
        let all = (0..nodes).flat_map(move |one| (0..nodes).map(move |other| (one, other)));
        all.filter(|(one, other)| one != other)
    }

    pub(super) fn drive(&mut self, node: usize) -> &mut Drive {
        self.nodes[node]
            .drive
            .as_mut()
            .expect("only stores with copies have files")
    }

    /// Draws one of these.
    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.dice.roll() as usize % choices.len()]
    }

    pub(super) fn chance(&mut self, one_in: u64) -> bool {
        self.dice.roll().is_multiple_of(one_in)
    }

    pub(super) fn start(&mut self, number: usize) -> anyhow::Result<()> {
        if !self.nodes[number].has_process() && !self.nodes[number].is_lost {
            self.nodes[number].start(self.now_ms)?;
        }
        Ok(())
    }

    /// Whether two nodes reach each other, directly or over links that both have relayed.
    pub(super) fn reaches(&self, one: usize, other: usize) -> bool {
        self.network.reaches(one, other)
            || self.is_relayed(one, other) && self.is_relayed(other, one)
    }

    /// Whether a node's link to `peer` has a relay that can carry it now.
    fn is_relayed(&self, node: usize, peer: usize) -> bool {
        let number = |name: &str| name.strip_prefix('n')?.parse::<usize>().ok();
        let links = self.nodes[node].proposer().map(Proposer::broken_links);
        let link = links
            .iter()
            .flatten()
            .find(|link| number(&link.peer) == Some(peer));
        link.and_then(|link| number(link.relay.as_ref()?))
            .is_some_and(|relay| {
                self.nodes[relay].runs(self.now_ms)
                    && self.network.reaches(node, relay)
                    && self.network.reaches(relay, peer)
            })
    }

    fn reachability(&self) -> Reachability {
        let runs = |node: usize| self.nodes[node].runs(self.now_ms);
        let nodes = self.nodes.len();
        let mut direct = vec![vec![false; nodes]; nodes];
        for (one, row) in direct.iter_mut().enumerate() {
            for (other, is_there) in row.iter_mut().enumerate() {
                *is_there = runs(one) && runs(other) && self.network.reaches(one, other);
            }
        }
        let (mut linked, mut over_others) = (direct.clone(), direct.clone());
        for (one, other) in self.pairs() {
            let is_path = |middle: usize| direct[one][middle] && direct[middle][other];
            over_others[one][other] = (0..nodes).any(is_path);
            linked[one][other] =
                direct[one][other] || runs(one) && runs(other) && self.is_relayed(one, other);
        }
        let ids = self.nodes.iter().map(|node| node.id).collect();
        Reachability {
            ids,
            linked,
            over_others,
        }
    }

    /// Advances the world by one step.
    pub(super) fn turn(&mut self) {
        self.now_ms += self.step_ms;
        super::log_as(super::WORLD, self.now_ms);
        self.broken_links.turn(&mut self.network, self.now_ms);
        for datagram in self.network.carry(self.now_ms) {
            let to = super::network::node_at(datagram.to);
            self.nodes[to].bring(datagram.from, datagram.bytes);
        }
        let reachability = self.reachability();
        let reaches = |one, other| reachability.reach(one, other);
        self.log.turn(self.now_ms, &reaches);
        let is_seen = |one: usize, other: usize| reachability.over_others[one][other];
        self.gossip.report(self.now_ms, is_seen);
        let first = self.any_node();
        for number in (first..self.nodes.len()).chain(0..first) {
            let node = &mut self.nodes[number];
            let before_ms = node.cut_off_ms;
            node.turn(self.now_ms, &reaches);
            if node.cut_off_ms == self.now_ms {
                let since_ms = if before_ms + self.step_ms < self.now_ms {
                    self.now_ms
                } else {
                    before_ms
                };
                self.history.note_cut_off(number, since_ms, self.now_ms);
            }
        }
        if self.nodes.iter().any(Node::lacks_link) {
            self.history
                .note_unlinked(self.now_ms - self.step_ms..self.now_ms);
        }
        super::log_as(super::WORLD, self.now_ms);
        let open: Vec<usize> = self.open.keys().copied().collect();
        for connection in open {
            self.receive(connection);
        }
    }

    /// Runs until `is` holds, or for `limit_ms`. Returns whether `is` holds.
    pub(super) fn turn_until(&mut self, limit_ms: u64, is: impl Fn(&Self) -> bool) -> bool {
        let end_ms = self.now_ms + limit_ms;
        while !is(self) {
            if self.now_ms >= end_ms {
                return false;
            }
            self.turn();
        }
        true
    }

    /// How much longer the cluster may take to settle, because a link may have broken just before the healing.
    pub(super) const fn relaying_ms(&self) -> u64 {
        if self.has_broken_link {
            RELAYED_WITHIN_MS
        } else {
            0
        }
    }

    /// Why the cluster has not settled: a node is not ready, the nodes' tables differ, or a client awaits an answer.
    pub(super) fn why_unsettled(&self) -> Option<String> {
        let live = (0..self.history.connections.len()).filter(|each| self.history.is_live(*each));
        let live = live.count();
        if let Some((one, other)) = self
            .pairs()
            .find(|(one, other)| !self.reaches(*one, *other))
        {
            return Some(format!(
                "the link between n{one} and n{other} is not relayed"
            ));
        }
        let mut first = None;
        for node in &self.nodes {
            let number = node.number;
            if !node.is_open() {
                return Some(format!("n{number} lets nobody in"));
            }
            if node.cut_off_ms >= self.now_ms {
                return Some(format!("n{number} does not trust its tables"));
            }
            let (proposer, retained) = node.proposer().zip(node.retained())?;
            let mut others = proposer.status().members.into_iter();
            if others.any(|peer| peer.row.node != node.id && !peer.is_linked) {
                return Some(format!("n{number} has no link to another node"));
            }
            let metrics = proposer.metrics();
            let connected = proposer.clients_connected();
            if connected != live {
                return Some(format!("n{number} knows {connected} clients of {live}"));
            }
            let tables = (metrics.routes, metrics.clients, metrics.wills, retained);
            let (first_node, known) = first.get_or_insert_with(|| (number, tables.clone()));
            if *known != tables {
                let what = if known.0 != tables.0 {
                    "routes"
                } else if known.1 != tables.1 {
                    "clients"
                } else if known.2 != tables.2 {
                    "wills"
                } else {
                    "retained messages"
                };
                return Some(format!("n{first_node} and n{number} have other {what}"));
            }
        }
        self.unanswered()
    }

    /// The number of route, client and will rows on all nodes together.
    pub(super) fn rows(&self) -> usize {
        // dead letters stay until an operator removes them, and each node has the row of each such session
        let letters: usize = self.nodes.iter().map(Node::dead_letter_spools).sum();
        let proposers = self.nodes.iter().filter_map(Node::proposer);
        let rows = proposers.map(|proposer| {
            let metrics = proposer.metrics();
            metrics.routes.rows + metrics.clients.rows.abs_diff(letters) + metrics.wills.rows
        });
        rows.sum()
    }

    /// Describes a connection that awaits answers, if there is one.
    pub(super) fn unanswered(&self) -> Option<String> {
        let mut open = self.open.iter();
        let waiting = open.find(|(_, open)| !open.pending.is_empty());
        waiting.map(|(connection, open)| {
            format!(
                "connection {connection} waits for answers: {:?}",
                open.pending
            )
        })
    }

    /// Sends a CONNECT and returns the connection's index; `None` if the node does not listen. The will's payload is
    /// `w` and that index.
    pub(super) fn connect(&mut self, options: ConnectOptions) -> Option<usize> {
        let ConnectOptions {
            client_id,
            node,
            is_persistent,
            resumes,
            will,
            is_probe,
        } = options;
        let stream = self.nodes[node].connect().ok()?;
        let connection = self.history.connections.len();
        let payload = format!("w{connection}");
        log::debug!("connection {connection} is {client_id} at n{node}");
        let mut wire = Wire::new(stream);
        wire.connect(&Connect {
            retains_will: will
                .as_ref()
                .is_some_and(|(topic, _)| topic.starts_with(STATUS)),
            client_id: &client_id,
            clean_start: !resumes,
            expiry_secs: if is_persistent { EXPIRY_SECS } else { 0 },
            will: (will.as_ref()).map(|(topic, qos)| (topic.as_str(), payload.as_str(), *qos)),
        });
        let open = Open {
            wire,
            next_id: 0,
            pending: BTreeMap::new(),
        };
        self.open.insert(connection, open);
        self.history.connections.push(Connection {
            client_id,
            node,
            start: self.nodes[node].starts,
            asked_ms: self.now_ms,
            accepted_ms: None,
            ended_ms: None,
            has_sent_disconnect: false,
            is_unread: false,
            has_will: will.is_some_and(|(topic, _)| !topic.starts_with(STATUS)),
            is_persistent,
            is_probe,
        });
        Some(connection)
    }

    /// Returns the message's index in the history.
    pub(super) fn publish(
        &mut self,
        connection: usize,
        topic: &str,
        qos: u8,
        retain: bool,
    ) -> usize {
        self.send(connection, topic, qos, retain, false)
    }

    /// Removes a topic's retained message.
    pub(super) fn clear(&mut self, connection: usize, topic: &str, qos: u8) {
        self.send(connection, topic, qos, true, true);
    }

    fn send(
        &mut self,
        connection: usize,
        topic: &str,
        qos: u8,
        retain: bool,
        is_removal: bool,
    ) -> usize {
        let number = self.history.publishes.len();
        let Some(open) = self.open.get_mut(&connection) else {
            return number;
        };
        let packet_id = match qos {
            0 => 0,
            _ => open.id(Pending::Publish(number)),
        };
        let payload = if is_removal {
            String::new()
        } else {
            format!("p{number}")
        };
        log::debug!("connection {connection} publishes {payload:?} to {topic}, QoS {qos}");
        open.wire.publish(packet_id, topic, qos, retain, &payload);
        self.history.publishes.push(Publish {
            connection,
            topic: topic.to_owned(),
            qos,
            retain,
            is_removal,
            sent_ms: self.now_ms,
            answered: None,
        });
        number
    }

    /// `options` is the Subscription Options byte (MQTT 5.0, section 3.8.3.1).
    pub(super) fn subscribe(&mut self, connection: usize, filter: &str, options: u8) {
        let Some(open) = self.open.get_mut(&connection) else {
            return;
        };
        let packet_id = open.id(Pending::Subscribe(self.history.subscriptions.len()));
        log::debug!("connection {connection} subscribes {filter}, packet {packet_id}");
        open.wire.subscribe(packet_id, filter, options);
        self.history.subscriptions.push(Subscription {
            connection,
            filter: filter.to_owned(),
            qos: options & 0b11,
            asked_ms: self.now_ms,
            accepted_ms: None,
            is_unsure: false,
            ended_ms: None,
        });
    }

    /// Ends the subscription with this index in the history.
    pub(super) fn unsubscribe(&mut self, at: usize) {
        let subscription = &mut self.history.subscriptions[at];
        subscription.ended_ms = Some(self.now_ms);
        let connection = subscription.connection;
        if let Some(open) = self.open.get_mut(&connection) {
            let packet_id = open.id(Pending::Unsubscribe);
            let filter = &subscription.filter;
            log::debug!("connection {connection} unsubscribes {filter}, packet {packet_id}");
            open.wire.unsubscribe(packet_id, filter);
        }
    }

    /// Closes the client's socket without DISCONNECT.
    pub(super) fn leave(&mut self, connection: usize) {
        let open = self.open.remove(&connection);
        let is_answered = open.is_none_or(|open| open.pending.is_empty());
        self.history.connections[connection].is_unread |= !is_answered;
        self.end(connection);
    }

    fn end(&mut self, connection: usize) {
        self.history.connections[connection].ended_ms = Some(self.now_ms);
    }

    fn receive(&mut self, connection: usize) {
        let Some(open) = self.open.get_mut(&connection) else {
            return;
        };
        for packet in open.wire.receive() {
            match packet {
                Some(packet) => self.handle(connection, packet),
                None => {
                    log::debug!("connection {connection} has ended");
                    self.open.remove(&connection);
                    self.end(connection);
                }
            }
        }
    }

    fn handle(&mut self, connection: usize, packet: Packet) {
        let Some(open) = self.open.get_mut(&connection) else {
            return;
        };
        log::debug!("connection {connection} gets {packet:?}");
        match packet {
            Packet::Connected(0, _) => {
                self.history.connections[connection].accepted_ms = Some(self.now_ms);
            }
            // a refusal; the broker closes the connection next
            Packet::Connected(..) => {}
            Packet::Disconnect(_) => self.history.connections[connection].is_unread = true,
            Packet::Publish {
                topic,
                payload,
                qos,
                retain,
                packet_id,
            } => {
                match qos {
                    0 => {}
                    1 => open.wire.answer(client::PUBACK, packet_id),
                    _ => open.wire.answer(client::PUBREC, packet_id),
                }
                let payload = String::from_utf8_lossy(&payload);
                let (kind, number) = payload.split_at(1);
                let number = number.parse().expect("only numbers are published");
                self.history.received.push(Received {
                    connection,
                    what: match kind {
                        "w" => What::Will(number),
                        _ => What::Publish(number),
                    },
                    topic,
                    retain,
                });
            }
            Packet::Answer {
                kind: client::PUBREL,
                packet_id,
                ..
            } => open.wire.answer(client::PUBCOMP, packet_id),
            Packet::Answer {
                kind,
                packet_id,
                reason,
            } => {
                let answered = Some((self.now_ms, reason));
                if kind == client::PUBREC && reason < 0x80 {
                    open.wire.answer(client::PUBREL, packet_id);
                    if let Some(Pending::Publish(number)) = open.pending.get(&packet_id) {
                        self.history.publishes[*number].answered = answered;
                    }
                    return;
                }
                match open.pending.remove(&packet_id) {
                    Some(Pending::Subscribe(at)) if reason < 0x80 => {
                        let node = &self.nodes[self.history.connections[connection].node];
                        let subscription = &mut self.history.subscriptions[at];
                        subscription.accepted_ms = Some(self.now_ms);
                        subscription.is_unsure = node.cut_off_ms >= subscription.asked_ms;
                    }
                    Some(Pending::Publish(number)) if kind != client::PUBCOMP => {
                        self.history.publishes[number].answered = answered;
                    }
                    _ => {}
                }
            }
        }
    }
}
