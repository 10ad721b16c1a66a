// SPDX-License-Identifier: Apache-2.0
//! The `--workers` scenario: shared groups are work queues, while their members come, go, hang and crash, and nodes fail.
//!
//! ```text
//!  all subscribe ─► jobs, changes of members, faults ─► healed; who is gone or hangs stays so ─► all return ─► last jobs
//! ```

mod group;
mod health;
mod invariants;
mod member;
mod record;

use std::sync::Arc;
use std::time::Duration;

use anyhow::bail;
use corqtt_store::simulated::{Disk, Disks};
use corqtt_topics::Strategy;

use super::coverage::Coverage;
use super::faults::{Fault, Faults, OUTAGE_MS};
use super::history::trace;
use super::world::{ConnectOptions, World};
use super::{Options, copies};
use group::{Group, Lifetime, NAMES, Storage};
use health::Health;
use invariants::waiting::{AWAY_MS, Moment, PATIENCE_MS};
use invariants::{exclusive, kept, once, order};
use member::{Departure, Member};
use record::{Job, Record};

const TROUBLE_MS: (u64, u64) = (4_000, 10_000);
/// The range of the time for which a node's streams are delayed.
const DELAYED_MS: (u64, u64) = (100, 3_000);
const STEPS_MS: [u64; 4] = [5, 10, 10, 10];
/// Two, eight or about fifty jobs.
const PAGE_BYTES: [usize; 3] = [512, 2048, 16 << 10];
/// Longer than any run, so that no session starts afresh.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(600);
const TOPICS: usize = 5;
/// The jobs of a burst, and the most that a publisher leaves unanswered.
const BURSTS: [usize; 6] = [1, 1, 1, 1, 3, 12];
const UNANSWERED_MAX: usize = 20;
const PUBLISHERS_RETRY_MS: u64 = 200;
/// The ranges of a hang, and of the time until a member or its successor connects.
const HANG_MS: (u64, u64) = (300, 12_000);
const ABSENCES_MS: [(u64, u64); 3] = [(0, 50), (50, 2_500), (2_500, 8_000)];
/// A kill that targets a hand-over comes within this time after the CONNECT.
const HOP_KILL_MS: (u64, u64) = (1, 200);
const CHECK_MS: u64 = 100;
/// The members must be served within this time after the healing, and work may pause for this long while jobs are left.
const SETTLE_MS: u64 = 20_000;
const COPIES_SETTLE_MS: u64 = 60_000;
/// A run ends after this long without work, so that duplicates can arrive.
const ECHO_MS: u64 = 1_200;

/// Runs the scenario. Returns a summary and the first violation.
pub(super) fn run(world: World, options: &Options) -> anyhow::Result<(String, Vec<String>)> {
    let mut workers = Workers::new(world, options);
    workers.world.found()?;
    let broken = workers.play().err().map(|error| format!("{error:#}"));
    let broken = broken.map(|why| why + &workers.describe_queues());
    Ok((workers.summary(), broken.into_iter().collect()))
}

struct Workers {
    world: World,
    /// Whether nodes fail in this seed, and whether they can adopt each other's stores.
    has_faults: bool,
    can_adopt: bool,
    has_delays: bool,
    is_healed: bool,
    faults: Faults,
    /// The first move of a session after each of these times (ms) has its old or new node killed.
    hop_kills: Vec<u64>,
    health: Health,
    groups: Vec<Group>,
    /// By number, also those that are gone.
    members: Vec<Member>,
    /// The connection of each node's publisher.
    publishers: Vec<Option<usize>>,
    record: Record,
}

impl Workers {
    fn new(mut world: World, options: &Options) -> Self {
        let [is_calm, is_private] = [3, 3].map(|one_in| world.chance(one_in));
        let can_adopt = options.copies || options.shared.unwrap_or(!is_private);
        let page_bytes = world.pick(&PAGE_BYTES);
        if options.copies {
            copies::equip(&mut world, page_bytes, HOLDER_TIMEOUT);
        } else {
            let disks = world.nodes.iter().map(|_| Disk::with_pages_of(page_bytes));
            let disks = Arc::new(Disks(disks.collect()));
            for node in &mut world.nodes {
                node.give_disk(&disks, can_adopt, HOLDER_TIMEOUT);
            }
        }
        world.step_ms = world.pick(&STEPS_MS);
        let groups = Vec::from(NAMES.map(|name| Group::draw(&mut world, name, options.ordered)));
        group::configure(&mut world, &groups);
        for node in &mut world.nodes {
            node.delayed_until_ms = options.ordered.then_some(0);
        }
        Self {
            has_faults: options.faults.unwrap_or(!is_calm),
            has_delays: options.ordered,
            can_adopt,
            is_healed: false,
            faults: Faults::default(),
            hop_kills: Vec::new(),
            health: Health::default(),
            groups,
            members: Vec::new(),
            publishers: vec![None; world.nodes.len()],
            record: Record::default(),
            world,
        }
    }

    /// `Err` is a violation.
    fn play(&mut self) -> anyhow::Result<()> {
        log::info!("{:?}", self.groups);
        for group in 0..self.groups.len() {
            for _ in 0..self.world.between((1, 5)) {
                self.add_member(group, self.world.now_ms);
            }
        }
        self.await_clients()?;
        let end_ms = self.plan();
        while self.world.now_ms < end_ms {
            self.publish_at_random();
            self.change_members();
            self.turn()?;
        }
        self.faults.heal(&mut self.world)?;
        self.is_healed = true;
        self.hold_still()?;
        log::info!("all members return");
        for member in &mut self.members {
            member.recall(self.world.now_ms);
        }
        self.await_clients()?;
        for node in 0..self.world.nodes.len() {
            for (group, qos) in (0..NAMES.len()).flat_map(|group| [(group, 1), (group, 2)]) {
                self.publish(node, group, qos);
            }
        }
        self.finish_jobs()?;
        let (record, groups, members) = (&self.record, &self.groups, &self.members);
        let disorder = order::check(record, groups, members, self.has_faults || self.has_delays);
        fail_on(once::check(record, groups).or(disorder))
    }

    /// Draws the faults. Returns the time of the healing.
    fn plan(&mut self) -> u64 {
        let (world, faults) = (&mut self.world, &mut self.faults);
        let mut end_ms = world.now_ms + world.between(TROUBLE_MS);
        for _ in 0..if self.has_delays {
            world.between((1, 3))
        } else {
            0
        } {
            let delay = Fault::Delay(world.any_node(), world.between(DELAYED_MS));
            faults
                .planned
                .push((world.between((world.now_ms + 1, end_ms)), delay));
        }
        if !self.has_faults {
            return end_ms;
        }
        if world.chance(2) {
            end_ms += OUTAGE_MS.0;
            faults.plan_outage(world, self.can_adopt);
        }
        let during = (world.now_ms + 1, end_ms);
        faults.plan(world, end_ms);
        // a crowd would take most of the run's CPU time
        (faults.planned).retain(|(_, fault)| !matches!(fault, Fault::Storm));
        if world.chance(6) {
            let at_ms = world.between(during);
            for node in 0..world.nodes.len() {
                faults.plan_kill(world, node, at_ms);
            }
        }
        for _ in 0..world.dice.roll() % 2 {
            self.hop_kills.push(world.between(during));
        }
        end_ms
    }

    fn add_member(&mut self, group: usize, comes_ms: u64) {
        let is_first = self.members.iter().all(|member| member.group != group);
        let profile = self.groups[group].draw_member(&mut self.world, is_first);
        let (numbers, filter) = ((self.members.len(), group), self.groups[group].filter());
        log::debug!("w{} is a member of {filter}", self.members.len());
        (self.members).push(Member::new(numbers, profile, filter, comes_ms));
    }

    fn draw_return(&mut self) -> u64 {
        let range = self.world.pick(&ABSENCES_MS);
        self.world.now_ms + self.world.between(range)
    }

    /// Lets members hang and leave. One that does not return gets a successor with another client id.
    fn change_members(&mut self) {
        use Departure::{Crash, Disconnect, Drain, Silence};
        for number in 0..self.members.len() {
            let (world, member) = (&mut self.world, &mut self.members[number]);
            let (group, profile) = (member.group, member.profile);
            let every_ms = self.groups[group].changes_every_ms;
            if !member.is_working() || !world.chance(every_ms / world.step_ms) {
                continue;
            }
            let is_lasting = profile.lifetime == Lifetime::Lasting;
            if world.chance(4) || profile.keeps_group && !is_lasting {
                member.hang_until(world.now_ms + world.between(HANG_MS));
                continue;
            }
            let how = match world.pick(&[Disconnect, Crash, Crash, Drain, Silence]) {
                Drain if profile.keeps_group => Disconnect,
                how => how,
            };
            let returns = is_lasting && !world.chance(3);
            let (now_ms, comes_ms) = (world.now_ms, self.draw_return());
            let comes_ms = if how == Silence { now_ms } else { comes_ms };
            self.members[number].leave(how, returns.then_some(comes_ms), now_ms);
            if is_lasting && !returns {
                self.add_member(group, comes_ms);
            }
        }
    }

    fn publish_at_random(&mut self) {
        for group in 0..self.groups.len() {
            let world = &mut self.world;
            if world.chance(self.groups[group].publishes_every_ms / world.step_ms) {
                let (node, qos) = (world.any_node(), world.pick(&[1, 2]));
                for _ in 0..world.pick(&BURSTS) {
                    self.publish(node, group, qos);
                }
            }
        }
    }

    /// Does nothing if the node's publisher has no connection, or waits for too many answers.
    fn publish(&mut self, node: usize, group: usize, qos: u8) {
        let world = &mut self.world;
        let Some(publisher) = self.publishers[node].filter(|connection| {
            world.history.is_live(*connection)
                && world.open[connection].unanswered() < UNANSWERED_MAX
        }) else {
            return;
        };
        let (drawn, topic) = (&self.groups[group], world.dice.roll() as usize % TOPICS);
        let number = world.publish(publisher, &format!("{}/{topic}", drawn.name), qos, false);
        self.record.jobs.push(Job {
            number,
            group,
            key: match drawn.strategy {
                Strategy::HashTopic => topic,
                Strategy::HashClient => node,
                _ => 0,
            },
            publisher,
            qos,
            sent_ms: world.now_ms,
            acknowledged_ms: None,
            is_safe: drawn.storage != Storage::None || !self.has_faults || self.is_healed,
            arrivals: Vec::new(),
            completions: Vec::new(),
        });
    }

    /// Leaves members gone or hanging for as long as `waiting` needs to find a job that they have stranded.
    fn hold_still(&mut self) -> anyhow::Result<()> {
        let (began_ms, needed_ms) = (self.world.now_ms, AWAY_MS + PATIENCE_MS + 2 * CHECK_MS);
        for group in 0..self.groups.len() {
            self.add_member(group, began_ms);
        }
        while self.world.now_ms < began_ms + self.settle_ms() {
            let changes_ms = self.members.iter().map(Member::changed_ms);
            let changed_ms = changes_ms.fold(self.health.disturbed_ms().max(began_ms), u64::max);
            let mut jobs = self.record.jobs.iter();
            if self.world.now_ms > changed_ms + needed_ms
                || !jobs.any(|job| job.qos == 1 && job.is_owed())
            {
                break;
            }
            self.turn()?;
        }
        Ok(())
    }

    /// Runs until all nodes serve, and all clients that want to be connected are.
    fn await_clients(&mut self) -> anyhow::Result<()> {
        let end_ms = self.world.now_ms + self.settle_ms();
        loop {
            self.turn()?;
            match self.why_unserved() {
                None => return Ok(()),
                Some(why) if self.world.now_ms > end_ms => bail!("served: {why}"),
                Some(_) => {}
            }
        }
    }

    fn why_unserved(&self) -> Option<String> {
        let (world, mut members) = (&self.world, self.members.iter());
        if let Some(member) = members.find(|each| each.is_present() && !each.is_working()) {
            return Some(format!("w{} is not let in", member.number));
        }
        let is_live = |connection| world.history.is_live(connection);
        let mut nodes = world.nodes.iter().zip(&self.publishers);
        if let Some((node, _)) =
            nodes.find(|(node, publisher)| !node.is_lost && !publisher.is_some_and(is_live))
        {
            return Some(format!("n{} lets no publisher in", node.number));
        }
        if self.health.disturbed_ms().max(self.health.stalled_ms()) == world.now_ms {
            return Some("the nodes do not come to rest".to_owned());
        }
        world.unanswered()
    }

    /// Runs until the jobs are done, or nothing has happened for too long.
    fn finish_jobs(&mut self) -> anyhow::Result<()> {
        self.await_clients()?;
        let began_ms = self.world.now_ms;
        loop {
            for _ in 0..CHECK_MS / self.world.step_ms {
                self.turn()?;
            }
            let quiet_ms = self.world.now_ms - self.record.active_ms().max(began_ms);
            let lost = kept::check(&self.record, &self.members);
            if lost.is_none() && quiet_ms > ECHO_MS || quiet_ms > self.settle_ms() {
                return fail_on(lost);
            }
        }
    }

    fn settle_ms(&self) -> u64 {
        match self.world.nodes[0].drive {
            Some(_) => COPIES_SETTLE_MS,
            None => SETTLE_MS + self.world.relaying_ms(),
        }
    }

    /// Advances the world by one step, and checks the invariants that hold at all times.
    fn turn(&mut self) -> anyhow::Result<()> {
        self.faults.turn(&mut self.world)?;
        let now_ms = self.world.now_ms;
        super::log_as(super::WORLD, now_ms);
        self.health.turn(&self.world);
        if now_ms.is_multiple_of(PUBLISHERS_RETRY_MS) {
            self.connect_publishers();
        }
        for number in 0..self.members.len() {
            self.turn_member(number)?;
        }
        if !self.has_faults {
            fail_on(exclusive::check(
                &self.record,
                &self.groups,
                &self.members,
                self.has_delays,
            ))?;
        }
        for member in &mut self.members {
            member.work(&mut self.record, now_ms);
        }
        self.replace_ended_members();
        if now_ms.is_multiple_of(CHECK_MS) {
            self.record.note_answers(&self.world.history.publishes);
            for (number, group) in self.groups.iter().enumerate() {
                let members = self.members.iter().filter(|each| each.group == number);
                let moment = Moment {
                    group,
                    members: members.collect(),
                    record: &self.record,
                    health: &self.health,
                    now_ms,
                };
                fail_on(moment.check())?;
            }
        }
        Ok(())
    }

    fn connect_publishers(&mut self) {
        for (node, publisher) in self.publishers.iter_mut().enumerate() {
            let is_open = publisher.is_some_and(|known| self.world.open.contains_key(&known));
            if !is_open && self.world.nodes[node].is_open() {
                *publisher = self.world.connect(ConnectOptions {
                    client_id: format!("publisher-{node}"),
                    node,
                    ..ConnectOptions::default()
                });
            }
        }
    }

    fn turn_member(&mut self, number: usize) -> anyhow::Result<()> {
        let (world, member) = (&mut self.world, &mut self.members[number]);
        let (now_ms, from) = (world.now_ms, member.node());
        if member.connect(world)
            && let Some((from, to)) = from.zip(member.node()).filter(|(from, to)| from != to)
            && !self.is_healed
            && self.hop_kills.pop_if(|at_ms| *at_ms <= now_ms).is_some()
        {
            let (node, at_ms) = (world.pick(&[from, to]), now_ms + world.between(HOP_KILL_MS));
            self.faults.plan_kill(world, node, at_ms);
        }
        member.receive(&mut self.record, now_ms)
    }

    /// Gives each member whose session has ended a successor.
    fn replace_ended_members(&mut self) {
        for number in 0..self.members.len() {
            let member = &mut self.members[number];
            if member.take_vacancy() {
                let (group, comes_ms) = (member.group, self.draw_return());
                self.add_member(group, comes_ms);
            }
        }
    }

    /// The sessions that have messages, and the nodes' drops.
    fn describe_queues(&self) -> String {
        let mut lines = String::new();
        for node in &self.world.nodes {
            let Some(mut census) = node.census() else {
                continue;
            };
            census.dropped.retain(|_, count| *count > 0);
            let (dropped, outbox) = (census.dropped, census.has_outbox_entries);
            lines += &format!(
                "\n    n{}: dropped {dropped:?}, outbox {outbox}",
                node.number
            );
            for each in census.sessions.iter().filter(|each| each.bytes > 0) {
                let (id, queued, inflight) = (&each.client_id, each.queued, each.inflight);
                lines += &format!("; {id} has {queued} queued, {inflight} in flight");
            }
        }
        lines
    }

    fn summary(&self) -> String {
        let (jobs, healed_ms) = (&self.record.jobs, self.world.history.healed_ms);
        let acknowledged = jobs.iter().filter_map(|job| job.acknowledged_ms);
        let coverage = Coverage {
            faults: self.faults.fired,
            acknowledged: acknowledged.filter(|at_ms| *at_ms < healed_ms).count(),
        };
        format!(
            "{:?}, {coverage}, healed at {healed_ms} ms, over at {} ms; {} members, {} jobs, {} done, trace {:016x}",
            self.groups,
            self.world.now_ms,
            self.members.len(),
            jobs.len(),
            jobs.iter().filter(|job| job.is_done()).count(),
            trace(&self.record)
        )
    }
}

fn fail_on(violation: Option<String>) -> anyhow::Result<()> {
    violation.map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
}
