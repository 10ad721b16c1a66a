// SPDX-License-Identifier: Apache-2.0
use std::num::NonZeroU64;

use super::*;

const NODE: NodeId = NodeId(NonZeroU64::MIN);
const ADOPTER: NodeId = NodeId(NonZeroU64::MAX);
const BOOT: Incarnation = Incarnation(7);
const STEP_MS: u64 = 100;

/// A leader with the default timeouts, and the member that it judges.
struct Leader {
    detector: Detector,
    member: Candidate,
    term: u64,
    began: Instant,
    now_ms: u64,
}

impl Leader {
    /// Has led for a minute, and has just had a request.
    fn new() -> Self {
        let timeouts = Timeouts {
            dead_node: Duration::from_secs(10),
            lease: Duration::from_secs(2),
        };
        let began = Instant::now();
        let mut leader = Self {
            detector: Detector::new(timeouts, began),
            member: Candidate {
                node: NODE,
                boot: BOOT,
                is_in_gossip: false,
                adopter: Some(ADOPTER),
            },
            term: 1,
            began,
            now_ms: 0,
        };
        assert_eq!(leader.run(60_000, |leader| assert!(leader.ask(true))), None);
        leader
    }

    fn now(&self) -> Instant {
        self.began + Duration::from_millis(self.now_ms)
    }

    fn ask(&mut self, is_linked: bool) -> bool {
        let now = self.now();
        (self.detector).handle_request(NODE, self.term, is_linked, now)
    }

    fn clients_wait(&mut self, waiting: usize, connected: usize) {
        self.detector.handle_waiting(NODE, waiting, || connected);
    }

    fn report_hung_disk(&mut self) {
        let now = self.now();
        self.detector.handle_hung_disk(NODE, now);
    }

    /// Leads until the member is condemned, and returns after how long and why.
    fn run(&mut self, limit_ms: u64, mut step: impl FnMut(&mut Self)) -> Option<(u64, Failure)> {
        (STEP_MS..=limit_ms)
            .step_by(STEP_MS as usize)
            .find_map(|ms| {
                self.now_ms += STEP_MS;
                let now = self.now();
                (self.detector).handle_confirmed(self.term, &BTreeMap::new(), now);
                step(self);
                Some((ms, self.detector.judge(self.member, self.term, now)?))
            })
    }

    fn wait(&mut self) -> Option<(u64, Failure)> {
        self.run(60_000, |_| {})
    }
}

#[test]
fn a_silent_member_gets_dead_node_timeout_and_more_while_gossip_shows_it() {
    assert_eq!(Leader::new().wait(), Some((10_000, Failure::Silent)));
    let mut leader = Leader::new();
    leader.member.is_in_gossip = true;
    assert_eq!(leader.wait(), Some((30_000, Failure::Silent)));
}

#[test]
fn an_early_death_waits_for_the_end_of_the_lease() {
    let mut leader = Leader::new();
    leader.clients_wait(1, 1);
    assert_eq!(leader.wait(), Some((2_200, Failure::ClientsWait(ADOPTER))));
}

#[test]
fn an_early_death_needs_a_tenth_of_the_clients_and_an_adopter() {
    let after = |waiting, connected, adopter| {
        let mut leader = Leader::new();
        leader.member.adopter = adopter;
        leader.clients_wait(waiting, connected);
        leader.wait().map(|(ms, _)| ms)
    };
    let enough = [(1, 10), (10, 100), (10_000, 1_000_000)];
    for (waiting, connected) in enough {
        assert_eq!(after(waiting, connected, Some(ADOPTER)), Some(2_200));
        assert_eq!(after(waiting - 1, connected, Some(ADOPTER)), Some(10_000));
        assert_eq!(after(waiting, connected, None), Some(10_000));
    }
}

#[test]
fn a_pause_that_ends_within_the_lease_costs_nothing() {
    let mut leader = Leader::new();
    leader.clients_wait(1, 1);
    assert_eq!(leader.run(2_100, |_| {}), None);
    assert!(leader.ask(true));
    assert_eq!(leader.wait(), Some((10_000, Failure::Silent)));
}

#[test]
fn a_new_leader_waits_for_the_leases_of_the_former_one() {
    let mut leader = Leader::new();
    assert_eq!(leader.run(5_000, |_| {}), None);
    leader.term += 1;
    leader.clients_wait(1, 1);
    let failure = Failure::ClientsWait(ADOPTER);
    assert_eq!(leader.wait(), Some((STEP_MS + 2_200, failure)));
}

#[test]
fn a_condemned_member_gets_no_lease_until_its_death_or_the_next_term() {
    let condemned = || {
        let mut leader = Leader::new();
        assert!(leader.wait().is_some());
        // the proposal may outlast the leader's majority
        leader.now_ms += 5_000;
        let asking = leader.run(100, |leader| assert!(!leader.ask(true)));
        assert_eq!(asking, Some((100, Failure::Silent)));
        leader
    };
    let mut leader = condemned();
    leader
        .detector
        .retain(|_| true, |_| Some(BOOT), leader.began);
    assert!(!leader.ask(true));
    leader.detector.retain(|_| true, |_| None, leader.began);
    assert!(leader.ask(true));
    let mut leader = condemned();
    leader.term += 1;
    assert!(leader.ask(true));
}

#[test]
fn a_member_that_goes_on_asking_is_refused_for_a_lease_before_its_death() {
    let last_grant = |is_linked, is_hung| {
        let (mut leader, mut granted_ms) = (Leader::new(), 0);
        let ended = leader.run(60_000, |leader| {
            if is_hung {
                leader.report_hung_disk();
            }
            if leader.ask(is_linked) {
                granted_ms = leader.now_ms;
            }
        });
        ended.map(|(ms, failure)| (ms, leader.now_ms - granted_ms, failure))
    };
    let hung = Failure::HungDisk(ADOPTER);
    assert_eq!(last_grant(true, true), Some((2_300, 2_200, hung)));
    assert_eq!(
        last_grant(false, false),
        Some((12_200, 2_200, Failure::Silent))
    );
}

#[test]
fn a_hung_disk_costs_no_lease_while_nobody_can_adopt_and_none_once_it_works_again() {
    let mut leader = Leader::new();
    leader.member.adopter = None;
    let reporting = leader.run(60_000, |leader| {
        leader.report_hung_disk();
        assert!(leader.ask(true));
    });
    assert_eq!(reporting, None);
    assert_eq!(leader.run(60_000, Leader::report_hung_disk), None);
    assert!(leader.ask(true));
    leader.member.adopter = Some(ADOPTER);
    assert_eq!(leader.run(60_000, |leader| _ = leader.ask(true)), None);
    assert!(leader.ask(true));
}

#[test]
fn the_proof_of_a_crash_spares_only_the_wait_for_the_lease() {
    let after = |crashed, asks_again: bool, waiting| {
        let mut leader = Leader::new();
        let now = leader.now();
        leader
            .detector
            .handle_crash(NODE, Incarnation(crashed), now);
        if asks_again {
            leader.ask(true);
        }
        leader.clients_wait(waiting, 1);
        leader.wait().map(|(ms, _)| ms)
    };
    assert_eq!(after(BOOT.0, false, 1), Some(500));
    assert_eq!(after(BOOT.0, false, 0), Some(10_000));
    assert_eq!(after(BOOT.0 - 1, false, 1), Some(2_200));
    assert_eq!(after(BOOT.0, true, 1), Some(2_200));
}

#[test]
fn an_old_notice_of_a_crash_proves_nothing() {
    let mut leader = Leader::new();
    leader.detector.handle_crash(NODE, BOOT, leader.began);
    leader.clients_wait(1, 1);
    assert_eq!(leader.wait(), Some((2_200, Failure::ClientsWait(ADOPTER))));
}

#[test]
fn a_leader_that_was_away_blames_nobody_at_its_return() {
    let mut leader = Leader::new();
    leader.now_ms += 60_000;
    let now = leader.now();
    assert_eq!(leader.detector.judge(leader.member, leader.term, now), None);
    assert_eq!(leader.wait(), Some((STEP_MS + 5_000, Failure::Silent)));
}
