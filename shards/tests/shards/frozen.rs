// SPDX-License-Identifier: Apache-2.0
//! Shards whose turns and clock the test controls, so that what they commit does not depend on the machine's speed.

use std::ops::Range;

use corqtt_port::kernel::simulated::{self, Clocks};
use corqtt_port::kernel::{boottime_ns, wall_ns};

use super::commits::{Recording, confirm_routes, persistent_connect, subscribe_v5};
use super::*;

/// Turns of each shard after an input. More than any exchange between two shards and the store needs.
const SETTLING_TURNS: usize = 16;

pub(super) struct Frozen {
    pub(super) store: Recording,
    shards: Vec<SteppedShard>,
    inboxes: Vec<Sender<ToShard>>,
    address: SocketAddr,
    /// Bytes that all clients have sent.
    sent: u64,
    /// What the shards send to the cluster state, if they are to be answered.
    routes: Option<Receiver<ToShard>>,
    /// What is on its way to the second shard, if that is to arrive late.
    late: Option<Receiver<ToShard>>,
}

impl Frozen {
    /// Runs `test` on a thread of its own, whose clock moves only with [`Self::advance`].
    pub(super) fn run(shards: u8, test: impl FnOnce(&mut Self) + Send) {
        Self::run_equipped(shards, |_| {}, |_| {}, test);
    }

    /// As [`Self::run`], with one shard in a cluster that keeps no backlogs yet of shared groups.
    pub(super) fn run_without_backlogs(test: impl FnOnce(&mut Self) + Send) {
        let (mailbox, routes) = mailbox::blocking();
        let equip = move |ports: &mut Ports| {
            for mailboxes in [&mut ports.shards, &mut ports.marks] {
                mailboxes.extend([mailbox.clone(), mailbox.clone()]);
            }
        };
        let test = |frozen: &mut Self| {
            frozen.routes = Some(routes);
            test(frozen);
        };
        Self::run_equipped(1, |config| config.nodes = 1, equip, test);
    }

    /// As [`Self::run`], with two shards. The second hears from the first only while both take turns.
    pub(super) fn run_with_late_batches(test: impl FnOnce(&mut Self) + Send) {
        let (mailbox, late) = mailbox::blocking();
        let equip = move |ports: &mut Ports| ports.shards[1] = mailbox.clone();
        let test = |frozen: &mut Self| {
            frozen.late = Some(late);
            test(frozen);
        };
        Self::run_equipped(2, |_| {}, equip, test);
    }

    /// As [`Self::run`]. `change` edits the configuration, and `equip` each shard's [`Ports`].
    pub(super) fn run_equipped(
        shards: u8,
        change: impl FnOnce(&mut Config) + Send,
        equip: impl Fn(&mut Ports) + Send,
        test: impl FnOnce(&mut Self) + Send,
    ) {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                simulated::set(Clocks {
                    boottime_ns: boottime_ns(),
                    wall_ns: wall_ns(),
                });
                test(&mut Self::new(shards, change, equip));
            });
        });
    }

    fn new(shards: u8, change: impl FnOnce(&mut Config), equip: impl Fn(&mut Ports)) -> Self {
        let setup = setup(shards, Runtime::Epoll, false);
        let (config, store) = (config(setup, change), Recording::default());
        let mailboxes = (0..shards).map(|_| mailbox::polled().expect("an eventfd"));
        let (inboxes, receivers): (Vec<_>, Vec<_>) = mailboxes.unzip();
        let admission = Arc::new(NodeState::new(&config));
        let copies = Arc::new(ReplicaState::default().with_route_index(shards, 0x5EED));
        let shards = (0..shards).zip(receivers).map(|(shard, inbox)| {
            let mut ports = ports(shard, setup, &inboxes, inbox, &admission);
            ports.store = Box::new(store.clone());
            ports.copies = copies.clone();
            equip(&mut ports);
            SteppedShard::new(shard, config.clone(), ports)
        });
        Self {
            shards: shards.collect(),
            store,
            inboxes,
            address: address(&config),
            sent: 0,
            routes: None,
            late: None,
        }
    }

    pub(super) fn open(&self) -> Client {
        Client::open(self.address)
    }

    /// Tells the first shard that the batch which the store holds is durable.
    pub(super) fn confirm_commit(&mut self) {
        self.store.answer_to(&self.inboxes[0]);
        self.settle();
    }

    /// A connected client of 3.1.1 with a clean session.
    pub(super) fn client(&mut self, id: &str) -> Client {
        let mut client = Client::open(self.address);
        self.send(&mut client, &connect_bytes(4, id, 0x02, &[]));
        assert_eq!(client.packet().0, 0x20);
        client
    }

    /// A connected client of 5.0 with a persistent session and one subscription.
    pub(super) fn subscriber(&mut self, id: &str, filter: &str, receive_maximum: u16) -> Client {
        let mut client = Client::open(self.address);
        self.send(
            &mut client,
            &persistent_connect(id, true, 600, receive_maximum),
        );
        assert_eq!(client.packet().0, 0x20);
        self.send(&mut client, &subscribe_v5(filter));
        assert_eq!(client.packet().0, 0x90);
        client
    }

    /// Sends `bytes`, and returns when the shards have read them and done all that follows without time passing.
    pub(super) fn send(&mut self, client: &mut Client, bytes: &[u8]) {
        client.send(bytes);
        self.sent += bytes.len() as u64;
        let deadline = Instant::now() + DEADLINE;
        while self.turn() < self.sent {
            assert!(Instant::now() < deadline, "the shards read what was sent");
        }
        self.settle();
    }

    /// As [`Self::send`], but only the client's shard takes turns, and only until it has read `bytes`.
    pub(super) fn send_to_shard(&mut self, shard: usize, client: &mut Client, bytes: &[u8]) {
        let only = shard..shard + 1;
        let expected = self.turn_of(only.clone()) + bytes.len() as u64;
        client.send(bytes);
        self.sent += bytes.len() as u64;
        let deadline = Instant::now() + DEADLINE;
        while self.turn_of(only.clone()) < expected {
            assert!(Instant::now() < deadline, "the shard reads what was sent");
        }
    }

    /// Whether a turn of the shard `waker` wakes the shard `sleeper`.
    pub(super) fn wakes(&mut self, sleeper: usize, waker: usize) -> bool {
        while !self.shards[sleeper].arm() {
            self.shards[sleeper].poll_and_turn();
        }
        // takes the events of earlier turns
        self.shards[sleeper].poll(Duration::ZERO);
        self.shards[waker].poll_and_turn();
        self.shards[sleeper].poll(Duration::ZERO);
        self.shards[sleeper].has_events()
    }

    /// Hands an operator's message to one shard, which alone takes turns. `None`: the shard has not answered.
    pub(super) fn publish_at(&mut self, shard: usize, message: &Arc<Message>) -> Option<Outcome> {
        let mut answer = self.shards[shard].send(|to| Probe::PublishMessage(message.clone(), to));
        for _ in 0..SETTLING_TURNS {
            self.turn_of(shard..shard + 1);
        }
        answer.try_recv().expect("the shard keeps the probe")
    }

    /// Hands a group's dead letter to the first shard. `None`: the shard has not answered.
    pub(super) fn resend_job(&mut self, filter: &str, job: Message) -> Option<Outcome> {
        let mut answer = self.shards[0].send(|to| Probe::ResendJob(filter.into(), job, to));
        self.settle();
        answer.try_recv().expect("the shard keeps the probe")
    }

    /// Checks that the client has no packet to read: the answer to a ping comes first.
    pub(super) fn expect_silence(&mut self, client: &mut Client) {
        self.send(client, &[0xC0, 0]);
        assert_eq!(client.packet(), (0xD0, vec![]));
    }

    pub(super) fn advance(&mut self, by: Duration) {
        let by_ns = by.as_nanos() as u64;
        simulated::set(Clocks {
            boottime_ns: boottime_ns() + by_ns,
            wall_ns: wall_ns() + by_ns,
        });
        self.settle();
    }

    fn settle(&mut self) {
        for _ in 0..SETTLING_TURNS {
            self.turn();
        }
    }

    /// One turn of each shard. Returns the bytes that the shards had read before it.
    fn turn(&mut self) -> u64 {
        if let Some(late) = &self.late {
            let mut messages = Vec::new();
            late.drain(&mut messages);
            for message in messages {
                self.inboxes[1].push(message);
            }
        }
        self.turn_of(0..self.shards.len())
    }

    fn turn_of(&mut self, shards: Range<usize>) -> u64 {
        if let Some(routes) = &self.routes {
            confirm_routes(routes, &self.inboxes, Duration::ZERO);
        }
        let turns = self.shards[shards].iter_mut();
        let metrics = turns.filter_map(SteppedShard::measured_turn);
        metrics.map(|metrics| metrics.bytes_received).sum()
    }
}
