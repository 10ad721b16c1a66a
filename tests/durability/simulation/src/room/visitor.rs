// SPDX-License-Identifier: Apache-2.0
//! A client with a clean session that comes, subscribes and goes, and so takes its tenant to its quotas and back.

use super::super::client::{Packet, SUBACK};
use super::super::world::World;
use super::dialer::{Dialer, Terms};
use super::record::{Record, Request};

#[derive(Debug)]
pub(super) struct Visitor {
    dialer: Dialer,
    /// When the client comes or goes next.
    changes_ms: u64,
    subscribed_ms: u64,
}

impl Visitor {
    pub(super) fn new(number: u64) -> Self {
        Self {
            dialer: Dialer::new(format!("visitor-{number}")),
            changes_ms: 0,
            subscribed_ms: 0,
        }
    }

    /// Comes or goes, if it is time. A visit, and the pause after it, last less than `within_ms`.
    pub(super) fn act(&mut self, world: &mut World, within_ms: u64) {
        if world.now_ms < self.changes_ms {
            return;
        }
        self.changes_ms = world.now_ms + world.between((world.step_ms, within_ms));
        if self.dialer.is_open() {
            self.leave();
        } else {
            let node = world.any_node();
            self.dialer.dial(world, node, Terms::CLEAN);
        }
    }

    pub(super) fn leave(&mut self) {
        self.dialer.close();
    }

    pub(super) fn turn(&mut self, record: &mut Record, now_ms: u64) {
        for packet in self.dialer.receive(record) {
            match (packet, self.dialer.wire()) {
                (Packet::Connected(0, _), Some(wire)) => {
                    wire.subscribe(1, "unused", 0);
                    self.subscribed_ms = now_ms;
                }
                (
                    Packet::Answer {
                        kind: SUBACK,
                        reason,
                        ..
                    },
                    _,
                ) => {
                    let asked = (Request::Subscribe, self.subscribed_ms);
                    self.dialer.note_answer(asked, reason, record);
                }
                _ => {}
            }
        }
    }
}
