// SPDX-License-Identifier: Apache-2.0
//! No persistent session gets the will of a client's earlier connection after a message of a later one, wherever it moves.

use super::super::record::{
    Arrival, Component, Connection, LEASE_MAX_MS, Message, Record, overlap,
};
use super::super::story::Finding;

pub(super) fn check(record: &Record) -> Vec<Finding> {
    let wills = record.expected().filter(|(message, _)| message.is_will);
    let found = wills.filter_map(|(will, to)| {
        let arrival = will.deliveries(&to).next()?;
        let mut messages = record.messages.iter();
        let later = messages.find(|later| overtakes(record, later, will, arrival))?;
        let what = format!("is a will that came behind m{} to", later.number);
        Some(Finding::of_message(will, &what, &to).with(later))
    });
    found.collect()
}

fn overtakes(record: &Record, message: &Message, will: &Message, arrival: &Arrival) -> bool {
    if message.client != will.client || message.is_will {
        return false;
    }
    let [old, new] = [will, message].map(|each| &record.connections[each.sent[0].1]);
    let is_ahead =
        |each: &Arrival| each.client == arrival.client && each.position < arrival.position;
    // messages that a fresh start left in the replaced session are forwarded late and out of order
    let is_left_behind = || record.fresh_of(arrival.client).next().is_some();
    old.accepted_ms().is_some_and(|at_ms| at_ms <= new.asked_ms)
        && message.arrivals.iter().any(is_ahead)
        && !was_cut_off(record, old, 0)
        && !was_cut_off(record, new, LEASE_MAX_MS)
        && !is_left_behind()
}

/// A node without a lease admits clean sessions without asking the others. A node whose lease ends within `after_ms` of a
/// CONNACK was cut off already, and has not replicated that the earlier wills are superseded.
fn was_cut_off(record: &Record, connection: &Connection, after_ms: u64) -> bool {
    let connecting =
        connection.asked_ms..connection.accepted_ms().unwrap_or(connection.asked_ms) + after_ms;
    let mut outages = record.outages.iter();
    outages.any(|(component, during)| {
        *component == Component::Node(connection.node) && overlap(during, &connecting)
    })
}
