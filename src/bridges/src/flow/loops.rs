// SPDX-License-Identifier: Apache-2.0
//! Finds messages that circulate between brokers where no property marks them, and ends the loop.
//!
//! A publisher may repeat a message too. So a message that keeps coming is tested: the flow holds back, and then sends. Only
//! in a loop do the copies stop with the one and return with the other, eight times over. The source gets no acknowledgement
//! meanwhile, since the room that it makes in the source's window would bring a new copy as well.
//!
//! A client that repeats a request as soon as it has the answer would pass that test. So a bridge with rules for both directions
//! tests only the topics that it would carry back itself. With one direction, the way back can only be another bridge.

use std::collections::HashMap;
use std::time::Duration;

use corqtt_codec::{Message, TopicName};
use corqtt_platform::backoff::Backoff;
use corqtt_settings::bridges::Rule;

use crate::repeats::fingerprint;

const SLOTS: usize = 256;
/// So many copies, each within [`GAP_MAX_MS`] of the last, begin a test.
const STREAK: u32 = 16;
const GAP_MAX_MS: u64 = 500;
const WAIT_MIN_MS: u64 = 100;
/// In waits. They differ, so that no regular publisher fits them.
const HOLDS: [u64; 8] = [1, 2, 4, 1, 2, 1, 3, 2];
/// More copies than this do not circulate at once.
const COPIES_MAX: u32 = 8;
/// Between tests that find no loop. Each delays the flow by about one gap.
const BETWEEN_TESTS: Backoff = Backoff {
    min: Duration::from_secs(5),
    max: Duration::from_secs(120),
};
/// How long a loop is damped before it has to show itself again.
const DAMPED_MS: u64 = 60_000;
const ECHO_MS: u64 = 5000;
const REMEMBERED_MAX: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Loops {
    /// The bridge's rules for the other direction.
    returning: Vec<Rule>,
    /// Both brokers mark the messages, so equal ones need no test.
    is_marked: bool,
    /// A sample of the recent messages, by their hashes.
    slots: Vec<Slot>,
    test: Option<Test>,
    failed_tests: u32,
    next_test_ms: u64,
    damped: Option<Damped>,
    /// The topic of a loop that has not been reported yet.
    found: Option<String>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    hash: u64,
    began_ms: u64,
    seen_ms: u64,
    streak: u32,
}

#[derive(Debug, Default)]
struct Test {
    hash: u64,
    /// How long a copy may take to return.
    wait_ms: u64,
    holds: usize,
    copies: u32,
    is_holding: bool,
    until_ms: u64,
}

impl Test {
    fn hold(&mut self, now_ms: u64) {
        (self.is_holding, self.copies) = (true, 0);
        self.until_ms = now_ms + self.wait_ms * HOLDS[self.holds];
        self.holds += 1;
    }
}

#[derive(Debug, Default)]
struct Damped {
    /// The first levels of the topics that loop.
    levels: Vec<String>,
    until_ms: u64,
    /// When each message passed whose echo has not come yet.
    passed: HashMap<u64, u64>,
}

impl Loops {
    pub(super) fn new(returning: Vec<Rule>) -> Self {
        Self {
            returning,
            ..Self::default()
        }
    }

    pub(super) fn set_marked(&mut self, is_marked: bool) {
        self.is_marked = is_marked;
        self.test.take_if(|_| is_marked);
    }

    /// Notes a message from the source.
    pub(super) fn is_echo(&mut self, message: &Message, now_ms: u64) -> bool {
        if self.is_marked {
            return false;
        }
        let hash = fingerprint(&message.topic, &message.payload);
        self.damped.take_if(|damped| damped.until_ms <= now_ms);
        if let Some(damped) = &mut self.damped
            && damped
                .levels
                .iter()
                .any(|level| level == first_level(message))
        {
            if damped.passed.len() >= REMEMBERED_MAX {
                damped.passed.clear();
            }
            let is_echo = damped
                .passed
                .remove(&hash)
                .is_some_and(|at_ms| now_ms < at_ms + ECHO_MS);
            if !is_echo {
                damped.passed.insert(hash, now_ms);
            }
            return is_echo;
        }
        match &mut self.test {
            None => self.count(hash, &message.topic, now_ms),
            Some(test) if test.hash != hash => {}
            Some(test) if test.is_holding => {
                test.copies += 1;
                // the copies that were on their way come in the first half
                if test.copies > COPIES_MAX
                    || now_ms + test.wait_ms * HOLDS[test.holds - 1] / 2 > test.until_ms
                {
                    self.acquit(now_ms);
                }
            }
            Some(test) if test.holds < HOLDS.len() => test.hold(now_ms),
            Some(_) => {
                let damped = self.damped.get_or_insert_default();
                damped.levels.push(first_level(message).to_owned());
                damped.until_ms = now_ms + DAMPED_MS;
                (self.test, self.failed_tests, self.found) =
                    (None, 0, Some(message.topic.to_string()));
                return true;
            }
        }
        false
    }

    /// Whether the flow must not send. `is_crowded`: the flow is so full that it may have stopped the source itself.
    #[inline]
    pub(super) fn holds(&mut self, is_crowded: bool, now_ms: u64) -> bool {
        match &mut self.test {
            None => {}
            Some(_) if is_crowded => self.acquit(now_ms),
            Some(test) if now_ms < test.until_ms => return test.is_holding,
            Some(test) if test.is_holding => {
                (test.is_holding, test.until_ms) = (false, now_ms + test.wait_ms)
            }
            Some(_) => self.acquit(now_ms),
        }
        false
    }

    /// The end of the present step, while a test runs.
    pub(super) fn deadline_ms(&self) -> Option<u64> {
        self.test.as_ref().map(|test| test.until_ms)
    }

    pub(super) const fn abandon_test(&mut self) {
        self.test = None;
    }

    pub(super) const fn take_found(&mut self) -> Option<String> {
        self.found.take()
    }

    fn count(&mut self, hash: u64, topic: &str, now_ms: u64) {
        self.slots.resize(SLOTS, Slot::default());
        let slot = &mut self.slots[hash as usize % SLOTS];
        let gap_ms = now_ms - slot.seen_ms;
        if gap_ms > GAP_MAX_MS || slot.streak == 0 {
            *slot = Slot {
                hash,
                began_ms: now_ms,
                seen_ms: now_ms,
                streak: 1,
            };
        } else if slot.hash == hash && now_ms >= self.next_test_ms {
            (slot.seen_ms, slot.streak) = (now_ms, (slot.streak + 1) % STREAK);
            if slot.streak == 0 && may_loop(&self.returning, topic) {
                let wait_ms = WAIT_MIN_MS.max(4 * (now_ms - slot.began_ms) / u64::from(STREAK - 1));
                let test = Test {
                    hash,
                    wait_ms,
                    ..Test::default()
                };
                self.test.insert(test).hold(now_ms);
            }
        }
    }

    fn acquit(&mut self, now_ms: u64) {
        self.next_test_ms = now_ms + BETWEEN_TESTS.pause(self.failed_tests).as_millis() as u64;
        (self.test, self.failed_tests) = (None, self.failed_tests.saturating_add(1));
    }
}

/// `topic` is the name at the flow's target.
fn may_loop(returning: &[Rule], topic: &str) -> bool {
    returning.is_empty()
        || TopicName::parse(topic).is_ok_and(|topic| Rule::map(returning, topic).is_some())
}

fn first_level(message: &Message) -> &str {
    message.topic.split('/').next().unwrap_or_default()
}
