// SPDX-License-Identifier: Apache-2.0
//! The outputs that fill, are full, or were removed with a queue.

use std::time::Duration;

use corqtt_codec::namespace;
use corqtt_shards::QueueFull;
use corqtt_shards::outputs::{LetterRoom, Level, Output, OutputKind};

use super::report::{Part, Report};
use super::span;
use crate::http::outputs::{OutputState, limiting_key, shown_name};
use crate::http::sources::Sources;

const WARNED_PART: f64 = 0.5;
const WARNED_SECS_LEFT: u64 = 3600;
/// A shorter growth may be a burst that the receiver is about to take.
const GROWTH_MIN: Duration = Duration::from_secs(60);
const TENANTS_SHOWN_MAX: usize = 5;

pub(super) struct Outputs<'a>(pub(super) &'a Sources);

impl Part for Outputs<'_> {
    fn report(&self, to: &mut Report<'_>) {
        for output in self.0.outputs() {
            let (name, key) = (shown_name(&output), limiting_key(&output));
            if output.kind() == OutputKind::DeadLetters {
                to.about("", "dead-letters");
                to.loss(output.dropped(), "it has dropped dead letters of an output with drop-oldest, which were full; send them again or delete them");
                continue;
            }
            to.about(format!("the output {name}"), "bridges");
            let step = format!("bring its receiver back or speed it up, or raise {key}");
            match self.0.state_of(&output) {
                OutputState::Removed => {
                    let name = name.replace('\'', r"'\''");
                    to.warning(true, &format!("is no longer in the settings, and keeps its queue; add it again, or drop the queue with corqtt ctl outputs '{name}' --purge"));
                    to.append_count("waiting messages", output.size().count);
                    continue;
                }
                OutputState::Full => {
                    to.error(true, &format!("is full, so {}; {step}", effect(&output)));
                }
                state => self.report_filling(&output, state, &step, to),
            }
            to.loss(
                output.dropped(),
                &format!("has dropped messages that had no room; {step}"),
            );
        }
        for room in self.0.dead_letters.iter().flat_map(|all| all.rooms()) {
            report_letter_room(&room, to);
        }
    }
}

impl Outputs<'_> {
    fn report_filling(&self, output: &Output, state: OutputState, step: &str, to: &mut Report<'_>) {
        let (used, forecast) = (output.used_part(), self.0.growth.forecast(output));
        let is_soon = forecast
            .is_some_and(|soon| soon.secs_left < WARNED_SECS_LEFT && soon.basis >= GROWTH_MIN);
        let left = forecast.map_or_else(String::new, |forecast| {
            format!(", with about {} left", span(forecast.secs_left))
        });
        let tight = match state == OutputState::Tight && output.refuses() {
            true => ", and QoS 0 messages and other events are dropped for it",
            false => "",
        };
        let (percent, effect) = ((used * 100.0) as u8, effect(output));
        to.warning(
            used >= WARNED_PART || is_soon,
            &format!("is filling: it has {percent} % of its limit{left}{tight}; at the limit {effect}; {step}"),
        );
    }
}

fn report_letter_room(room: &LetterRoom, to: &mut Report<'_>) {
    let (subject, has, more) = match room.output.kind() {
        OutputKind::DeadLetters => (
            String::new(),
            "it has dead letters of sources without a share",
            format!(", or raise {}", limiting_key(&room.output)),
        ),
        _ => (
            format!("the output {}", shown_name(&room.output)),
            "has dead letters",
            String::new(),
        ),
    };
    let effect = match room.drops() {
        true => "the oldest are dropped",
        false => "a refused message stays in its queue, and holds it up",
    };
    let percent = (room.used_part().min(1.0) * 100.0) as u8;
    to.about(subject, "dead-letters");
    to.warning(
        room.used_part() >= WARNED_PART,
        &format!("{has} that fill {percent} % of their room; at the limit {effect}; send them again or delete them with corqtt ctl dead-letters{more}"),
    );
}

/// What the output does when it is full.
fn effect(output: &Output) -> String {
    let pressure = output.pressure();
    let full = (pressure.by_tenant.iter()).filter(|(_, level)| **level == Level::Full);
    let names = full.map(|(tenant, _)| namespace::tenant(tenant));
    let tenants = Vec::from_iter(names.take(TENANTS_SHOWN_MAX)).join(", ");
    match output.queue_full() {
        QueueFull::Reject if tenants.is_empty() => {
            "QoS 1 and 2 messages for it are refused".to_owned()
        }
        QueueFull::Reject if pressure.plain == Level::Full => {
            format!(
                "QoS 1 and 2 messages for it are refused in the tenant {tenants}, and outside the tenants"
            )
        }
        QueueFull::Reject => {
            format!("QoS 1 and 2 messages for it are refused in the tenant {tenants}")
        }
        QueueFull::DropOldest => "it drops its oldest messages".to_owned(),
        _ => "it drops new messages".to_owned(),
    }
}
