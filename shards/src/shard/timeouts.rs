// SPDX-License-Identifier: Apache-2.0
//! Sets deadlines on the timer wheel, and fires those that are due.

use crate::shard::Shard;
use crate::shard::budget::STEPS_PER_LOOK;
use crate::shard::wheel::{Timer, Wheel};
use crate::slot::{ConnectionSlot, SessionSlot};

/// Timers that fire in a turn even if it has no work or time left.
const TIMERS_MIN: usize = 64;
/// A turn that is so late was not kept from beginning by work (ms).
pub(crate) const STOPPED_MS: u64 = 1000;
/// After so long a session whose timer had to wait is looked at again (milliseconds).
const SESSION_PAUSE_MS: u64 = 50;
/// An entry of the wheel is no further away than this (ms). An earlier one does not take a later one out, so a slot
/// that is used again and again gathers entries until then.
pub(crate) const LOOK_AGAIN_MS: u64 = 10 * 60 * 1000;

impl Shard {
    pub(super) fn fire_timers(&mut self) {
        // what is due after a start waits until the shards know whom the others have for it
        if !self.opened {
            return;
        }
        let mut due = std::mem::take(&mut self.due);
        // behind those that an earlier turn left
        self.wheel.advance(self.now.mono_ms, &mut due);
        let now = Wheel::tick_now(self.now.mono_ms);
        let (mut fired, mut sessions) = (0, 0);
        for timer in &due {
            let late = fired % STEPS_PER_LOOK == 0 && self.is_late();
            if (self.work <= 0 || late) && fired >= TIMERS_MIN {
                break;
            }
            fired += 1;
            self.work -= 1;
            match *timer {
                Timer::Connection(slot) => {
                    let connection = self.connections.get_mut(slot);
                    if connection.is_some_and(|connection| connection.timer.fires(now)) {
                        self.connection_timer(slot);
                    }
                }
                Timer::Session(slot) => {
                    let session = self.sessions.get_mut(slot);
                    if session.is_some_and(|session| session.timer.fires(now)) {
                        // it may have a will, or end with hundreds of subscriptions
                        if self.publishes_many() || sessions > 0 && self.is_late() {
                            self.session_deadline(slot, self.now.mono_ms + SESSION_PAUSE_MS);
                        } else {
                            sessions += 1;
                            if !self.puts_off_expiry(slot) {
                                self.session_timer(slot);
                            }
                        }
                    }
                }
                Timer::Access(session) => self.access_timer(session),
                Timer::Accept => self.resume_listeners(),
                Timer::SendAway => self.send_clients_away(),
                Timer::Publish => self.resume_publishers(),
                Timer::Lease => self.lease_timer(),
                Timer::Sweep => self.sweep(),
            }
        }
        due.drain(..fired);
        self.due = due;
    }

    /// Makes sure that the wheel looks at a connection not later than `at_ms`.
    pub(crate) fn connection_deadline(&mut self, slot: ConnectionSlot, at_ms: u64) {
        let tick = Wheel::tick_of(at_ms.min(self.now.mono_ms + LOOK_AGAIN_MS));
        if self.connections[slot].timer.needs(tick) {
            self.wheel.insert(tick, Timer::Connection(slot));
        }
    }

    /// Makes sure that the wheel looks at a session not later than `at_ms`.
    pub(crate) fn session_deadline(&mut self, session: SessionSlot, at_ms: u64) {
        let tick = Wheel::tick_of(at_ms.min(self.now.mono_ms + LOOK_AGAIN_MS));
        if self.sessions[session].timer.needs(tick) {
            self.wheel.insert(tick, Timer::Session(session));
        }
    }
}
