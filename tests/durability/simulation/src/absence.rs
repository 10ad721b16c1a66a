// SPDX-License-Identifier: Apache-2.0
//! One node is killed and stays away while the others work on. No message may wait for that node, and its return may
//! undo nothing.
//!
//! ```text
//!  retain, subscribe ─► kill ─► publish to a group, remove ─► the others may restart ─► it returns
//!                                       └─► rerouted                                     └─► not-again, removed
//! ```

use anyhow::ensure;

use super::history::What;
use super::world::{ConnectOptions, DELIVERY_MS, FOUNDED_MS, NODES, World};

const GROUP: &str = "$share/g/jobs";
const REMOVED: [&str; 3] = ["r/0", "r/1", "r/2"];
const NOT_REMOVED: &str = "r/kept";
const JOBS: usize = 30;
/// The time within which a lost link must be noticed and its messages rerouted.
const REROUTED_MS: u64 = 8_000;

/// A world in which one node is absent.
pub(super) struct Absence {
    world: World,
    absent: usize,
    broken: Vec<String>,
}

impl Absence {
    pub(super) fn new(mut world: World) -> Self {
        Self {
            absent: world.dice.roll() as usize % NODES,
            world,
            broken: Vec::new(),
        }
    }

    /// Runs the scenario. Returns a summary and the violations.
    pub(super) fn run(mut self) -> anyhow::Result<(String, Vec<String>)> {
        self.world.found_with_stores()?;
        let others = [1, 2].map(|step| (self.absent + step) % NODES);
        let publisher = self.connect("publisher", others[0], false)?;
        // in half of the seeds, the publisher's node has no member of the group
        let first = usize::from(self.world.chance(2));
        for node in others[first..].iter().copied().chain([self.absent]) {
            let is_persistent = self.world.chance(3);
            let member = self.connect(&format!("member{node}"), node, is_persistent)?;
            self.world.subscribe(member, GROUP, 1);
        }
        for topic in REMOVED.into_iter().chain([NOT_REMOVED]) {
            self.world.publish(publisher, topic, 1, true);
        }
        self.world.await_answers()?;
        self.world.nodes[self.absent].kill(self.world.now_ms);
        let jobs = self.publish_jobs(publisher)?;
        for topic in REMOVED {
            self.world.clear(publisher, topic, 1);
        }
        self.world.await_answers()?;
        let restarts = self.world.chance(2);
        if restarts {
            for node in others {
                self.world.nodes[node].kill(self.world.now_ms);
            }
            self.start(&others)?;
        }
        self.start(&[self.absent])?;
        self.world.turn_until(DELIVERY_MS, |_| false);
        // an outbox that is read from the store may repeat QoS 1
        if !restarts {
            self.expect_once(&jobs, "not-again");
        }
        self.expect_removed()?;
        Ok((self.world.summary(1 + usize::from(restarts)), self.broken))
    }

    fn connect(
        &mut self,
        client_id: &str,
        node: usize,
        is_persistent: bool,
    ) -> anyhow::Result<usize> {
        self.world.admit(ConnectOptions {
            client_id: client_id.to_owned(),
            node,
            is_persistent,
            ..ConnectOptions::default()
        })
    }

    fn start(&mut self, nodes: &[usize]) -> anyhow::Result<()> {
        for node in nodes {
            self.world.start(*node)?;
        }
        let are_open = |world: &World| nodes.iter().all(|node| world.nodes[*node].is_open());
        ensure!(
            self.world.turn_until(FOUNDED_MS, are_open),
            "nodes {nodes:?} let nobody in"
        );
        Ok(())
    }

    /// Publishes to the group while the others still count on the absent node's member. Returns the messages.
    fn publish_jobs(&mut self, publisher: usize) -> anyhow::Result<Vec<What>> {
        let mut jobs = Vec::new();
        for _ in 0..JOBS {
            jobs.push(What::Publish(
                self.world.publish(publisher, "jobs", 1, false),
            ));
            let pause_ms = self.world.between((0, 150));
            self.world.turn_until(pause_ms, |_| false);
        }
        self.world.await_answers()?;
        self.world.turn_until(REROUTED_MS, |world| {
            jobs.iter().all(|job| arrivals(world, job) > 0)
        });
        self.expect_once(&jobs, "rerouted");
        Ok(jobs)
    }

    /// The absent node's member got none of the jobs, so none has a reason to come twice.
    fn expect_once(&mut self, jobs: &[What], invariant: &str) {
        for job in jobs {
            let times = arrivals(&self.world, job);
            if times != 1 {
                self.broken.push(format!(
                    "{invariant}: {job:?} came {times} times to the group"
                ));
            }
        }
    }

    /// Every node retains the message that was not removed, and no other.
    fn expect_removed(&mut self) -> anyhow::Result<()> {
        for node in 0..NODES {
            let probe = self.connect(&format!("probe{node}"), node, false)?;
            self.world.subscribe(probe, "r/+", 1);
            self.world.await_answers()?;
            self.world.turn_until(DELIVERY_MS / 10, |_| false);
            let received = self.world.history.received.iter();
            let received = received.filter(|each| each.connection == probe);
            let topics: Vec<_> = received.map(|each| each.topic.as_str()).collect();
            if topics != [NOT_REMOVED] {
                self.broken
                    .push(format!("removed: n{node} retains {topics:?}"));
            }
        }
        Ok(())
    }
}

fn arrivals(world: &World, what: &What) -> usize {
    let received = world.history.received.iter();
    received.filter(|each| each.what == *what).count()
}
