// SPDX-License-Identifier: Apache-2.0
//! The `--room` scenario: queues have small limits and tenants small quotas, while sessions move and nodes fail.
//!
//! ```text
//!  all subscribe ─► queues fill ─► rest ─► moves, a fault, no or some messages ─► rest ─► ... ─► all read their queues
//! ```
//!
//! At a rest every message has reached its queues, so what the next phase drops is due to that phase alone.

mod dialer;
mod invariants;
mod limits;
mod observer;
mod phase;
mod publisher;
mod record;
mod subscriber;
mod visitor;

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use corqtt_port::doubles::Dice;
use corqtt_shards::SessionKind;
use corqtt_store::simulated::{Disk, Disks};

use super::copies;
use super::coverage::Coverage;
use super::faults::Faults;
use super::history::trace;
use super::world::World;
use invariants::evicted::Baseline;
use invariants::{counted, refused::Pressure};
use limits::Limits;
use observer::Observer;
use phase::Phase;
use publisher::Publisher;
use record::Record;
use subscriber::{GROUP_TOPIC, Purpose, ROLES, Subscriber, TOPICS};
use visitor::Visitor;

/// How many phases follow each filling. The second filling shows room that the emptied queues have not given back.
const PHASES: [usize; 2] = [3, 1];
const STEPS_MS: [u64; 3] = [5, 10, 10];
/// The messages of a page, and what each counts there beside its payload.
const PAGE_MESSAGES: [u64; 3] = [4, 8, 32];
const PAGE_ENTRY_BYTES: u64 = 300;
/// Longer than any run, so that no session starts afresh.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(600);
/// A subscriber reads its queue on one of so many connections.
const READS_ONE_IN: u64 = 8;
/// The cluster is at rest when nothing has changed for this long, which must happen within `SETTLE_MS`. Stores with copies may
/// have to go back to their nodes first.
const QUIET_MS: u64 = 700;
const SETTLE_MS: u64 = 20_000;
const COPIES_SETTLE_MS: u64 = 60_000;

/// Whether a seed's clients are in a tenant.
pub(super) fn has_tenants(seed: u64) -> bool {
    Dice::new(seed.rotate_left(32)).roll().is_multiple_of(2)
}

/// Runs the scenario. Returns a summary and the first violation.
pub(super) fn run(world: World, has_copies: bool) -> anyhow::Result<(String, Vec<String>)> {
    let mut room = Room::new(world, has_copies);
    log::info!("{}", room.limits);
    room.world.found()?;
    let broken = room.play().err().map(|error| format!("{error:#}"));
    Ok((room.summary(), broken.into_iter().collect()))
}

struct Room {
    world: World,
    limits: Limits,
    faults: Faults,
    publishers: Vec<Publisher>,
    subscribers: Vec<Subscriber>,
    visitors: Vec<Visitor>,
    record: Record,
    observer: Observer,
    pressure: Pressure,
}

impl Room {
    fn new(mut world: World, has_copies: bool) -> Self {
        let limits = Limits::draw(&mut world);
        let page_bytes = world.pick(&PAGE_MESSAGES) * (limits.payload_bytes + PAGE_ENTRY_BYTES);
        if has_copies {
            copies::equip(&mut world, page_bytes as usize, HOLDER_TIMEOUT);
        } else {
            let disks = (world.nodes.iter()).map(|_| Disk::with_pages_of(page_bytes as usize));
            let disks = Arc::new(Disks(disks.collect()));
            let are_shared = !world.chance(4);
            for node in &mut world.nodes {
                node.give_disk(&disks, are_shared, HOLDER_TIMEOUT);
            }
        }
        world.step_ms = world.pick(&STEPS_MS);
        limits.apply(&mut world);
        let subscriber = |role| Subscriber::new(role, world.any_node());
        Self {
            subscribers: ROLES.iter().map(subscriber).collect(),
            publishers: (0..world.nodes.len()).map(Publisher::new).collect(),
            visitors: (0..limits.visitors).map(Visitor::new).collect(),
            faults: Faults::default(),
            record: Record::default(),
            observer: Observer::new(&world),
            pressure: Pressure::new(world.nodes.len()),
            limits,
            world,
        }
    }

    /// `Err` is a violation.
    fn play(&mut self) -> anyhow::Result<()> {
        self.rest()?;
        for phases in PHASES {
            let first = Phase::filling(&mut self.world);
            self.check_evictions(|room| room.play_phase(first))?;
            for _ in 0..phases {
                let phase = Phase::draw(&mut self.world);
                self.check_evictions(|room| room.play_phase(phase))?;
            }
            self.check_evictions(Self::read_all)?;
        }
        fail_on(counted::check(&self.record, &self.observer))
    }

    /// `play` goes from one rest to the next.
    fn check_evictions(
        &mut self,
        play: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let baseline = Baseline::new(
            &self.limits,
            &self.record,
            &self.observer,
            self.world.now_ms,
        );
        play(self)?;
        fail_on(baseline.check(&self.record, &self.observer))
    }

    fn play_phase(&mut self, mut phase: Phase) -> anyhow::Result<()> {
        log::info!("{phase:?}");
        let end_ms = self.world.now_ms + phase.length_ms;
        self.pressure.disturbed_ms = phase.faults.first().map(|(at_ms, _)| *at_ms);
        self.faults.planned = std::mem::take(&mut phase.faults);
        let mut left = phase.messages;
        while self.world.now_ms < end_ms {
            let steps = (end_ms - self.world.now_ms).div_ceil(self.world.step_ms);
            let due = (left + self.world.dice.roll() % steps) / steps;
            left -= due;
            (0..due).for_each(|_| self.publish());
            self.move_subscribers(&phase);
            for visitor in &mut self.visitors {
                visitor.act(&mut self.world, phase.acts_every_ms);
            }
            self.turn()?;
        }
        self.faults.heal(&mut self.world)?;
        self.visitors.iter_mut().for_each(Visitor::leave);
        self.rest()?;
        self.pressure.disturbed_ms = None;
        Ok(())
    }

    fn publish(&mut self) {
        let world = &mut self.world;
        let (node, topic, qos) = (world.any_node(), world.pick(&TOPICS), world.pick(&[1, 2]));
        // a member's `queue-messages` also applies to what another member leaves to it
        if topic != GROUP_TOPIC || self.limits.queue_messages.is_none() {
            let bytes = self.limits.payload_bytes;
            self.publishers[node].publish((topic, qos), bytes, &mut self.record, world.now_ms);
        }
    }

    fn move_subscribers(&mut self, phase: &Phase) {
        let world = &mut self.world;
        if phase
            .member_ends_ms
            .is_some_and(|at_ms| at_ms <= world.now_ms)
        {
            self.subscribers[ROLES.len() - 1].connect(world.any_node(), Purpose::End);
        }
        for subscriber in &mut self.subscribers {
            if !world.chance(phase.acts_every_ms / world.step_ms) {
                continue;
            }
            if subscriber.is_connected() && world.chance(2) {
                subscriber.leave();
                continue;
            }
            let crowded = phase.crowded_node.filter(|_| !world.chance(4));
            let node = crowded.unwrap_or_else(|| world.any_node());
            let purpose = match world.chance(READS_ONE_IN) {
                true => Purpose::Read,
                false => Purpose::Stall,
            };
            subscriber.connect(node, purpose);
        }
    }

    fn read_all(&mut self) -> anyhow::Result<()> {
        log::info!("all read their queues");
        for subscriber in &mut self.subscribers {
            subscriber.connect(self.world.any_node(), Purpose::Read);
        }
        self.rest()?;
        // the QoS 2 jobs of a member whose session has ended stay as dead letters
        let left = self
            .observer
            .total(|session| match SessionKind::of(&session.client_id) {
                SessionKind::Spool => 0,
                _ => session.queued + session.inflight,
            });
        self.subscribers.iter_mut().for_each(Subscriber::leave);
        fail_on(
            (left > 0).then(|| {
                format!("served: {left} messages stay in the queues of clients that read")
            }),
        )
    }

    /// Runs until every client has its answers, and the queues have stopped changing.
    fn rest(&mut self) -> anyhow::Result<()> {
        let has_copies = self.world.nodes[0].drive.is_some();
        let end_ms = self.world.now_ms
            + if has_copies {
                COPIES_SETTLE_MS
            } else {
                SETTLE_MS
            };
        let (mut state, mut since_ms) = (None, self.world.now_ms);
        while self.world.now_ms < since_ms + QUIET_MS {
            self.turn()?;
            let why = self.why_unsettled();
            let queued = self
                .observer
                .total(|session| session.queued + session.inflight);
            let now = Some((queued, self.observer.dropped_for_room()));
            if std::mem::replace(&mut state, now) != now || why.is_some() {
                since_ms = self.world.now_ms;
            }
            if since_ms > end_ms {
                bail!(
                    "served: {}",
                    why.as_deref().unwrap_or("the queues do not come to rest")
                );
            }
        }
        log::info!("at rest");
        Ok(())
    }

    fn why_unsettled(&self) -> Option<String> {
        let world = &self.world;
        let mut nodes = world.nodes.iter();
        if let Some(node) = nodes
            .find(|node| !node.is_open() || node.lacks_link() || node.cut_off_ms >= world.now_ms)
        {
            return Some(format!("n{} does not serve", node.number));
        }
        let subscribers = self.subscribers.iter().map(Subscriber::why_unsettled);
        let publishers = self.publishers.iter().map(Publisher::why_unsettled);
        let outboxes = self
            .observer
            .has_outbox_entries()
            .then(|| "messages stay in an outbox".to_owned());
        subscribers.chain(publishers).flatten().next().or(outboxes)
    }

    /// Advances the world by one step, and checks that step's drops and refusals.
    fn turn(&mut self) -> anyhow::Result<()> {
        let since_ms = self.world.now_ms;
        self.world.turn();
        // before the faults, because a kill takes the node's counts along
        self.observer.turn(&self.world);
        self.faults.inject_due(&mut self.world, since_ms)?;
        let now_ms = self.world.now_ms;
        let (world, record) = (&mut self.world, &mut self.record);
        super::log_as(super::WORLD, now_ms);
        let arrivals = Vec::from_iter(self.subscribers.iter().filter_map(Subscriber::arrival));
        self.pressure
            .turn(&self.limits, &self.observer, &arrivals, now_ms);
        for subscriber in &mut self.subscribers {
            subscriber.turn(world, record)?;
        }
        for publisher in &mut self.publishers {
            publisher.turn(world, record);
        }
        for visitor in &mut self.visitors {
            visitor.turn(record, now_ms);
        }
        for node in self.observer.dropping_nodes() {
            fail_on(self.pressure.check_drop(node, now_ms))?;
        }
        let mut refusals = record.refusals.drain(..);
        fail_on(refusals.find_map(|refusal| self.pressure.check_refusal(&refusal)))
    }

    fn summary(&self) -> String {
        let messages = self.record.messages.iter();
        let coverage = Coverage {
            faults: self.faults.fired,
            acknowledged: messages.filter(|each| each.is_acknowledged()).count(),
        };
        format!(
            "{}, {coverage}, over at {} ms; {} missing, dropped {:?}, trace {:016x}",
            self.limits,
            self.world.now_ms,
            counted::missing(&self.record).len(),
            self.observer.dropped(),
            trace(&self.record)
        )
    }
}

fn fail_on(violation: Option<String>) -> anyhow::Result<()> {
    violation.map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
}
