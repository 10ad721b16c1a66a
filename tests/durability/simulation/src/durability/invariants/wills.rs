// SPDX-License-Identifier: Apache-2.0
//! The will of a connection that ends without DISCONNECT arrives once. That of a refused or open connection never
//! arrives. All wills here have QoS 2 and no delay. A will that a fault holds up is dropped if its client connects
//! again.

use super::super::super::faults::Fault;
use super::super::record::{Component, Connection, LEASE_MAX_MS, Message, Record, overlap};
use super::super::story::Finding;

pub(super) fn lost(record: &Record) -> Vec<Finding> {
    let found = record.expected().filter_map(|(message, to)| {
        let sender = connection(record, message)?;
        let (accepted_ms, _) = sender.accepted_ms().zip(sender.ended_ms)?;
        // CONNACK does not wait for the will's replication, so an outage just after it may lose the will
        let announcing = accepted_ms..accepted_ms + LEASE_MAX_MS;
        let mut outages = record.outages.iter();
        let is_unheard = outages.any(|(component, during)| {
            *component == Component::Node(sender.node) && overlap(during, &announcing)
        });
        let is_lost = !sender.has_sent_disconnect
            && !is_unheard
            && !may_be_superseded(record, sender)
            && message.deliveries(&to).next().is_none()
            // the time of a will's publication is unknown, so any time after CONNACK counts
            && !record.is_given_up(message, &to, &(accepted_ms..u64::MAX));
        is_lost.then(|| Finding::of_message(message, "is a will that did not reach", &to))
    });
    found.collect()
}

pub(super) fn too_many(record: &Record) -> Vec<Finding> {
    let found = record.expected().filter_map(|(message, to)| {
        let sender = connection(record, message)?;
        // even after DISCONNECT a will may come, because the broker may not have read that packet
        let is_due = sender.ended_ms.is_some() && !sender.is_refused();
        // after a fresh start, the replaced session and the new one may each get a copy
        let is_fresh = to
            .clients
            .iter()
            .any(|client| record.fresh_of(*client).next().is_some());
        let most = usize::from(is_due) * (1 + usize::from(is_fresh));
        let times = message.deliveries(&to).count();
        let what = format!("is a will that came {times} times, and may {most}, to");
        (times > most).then(|| Finding::of_message(message, &what, &to))
    });
    found.collect()
}

/// Whether the client was accepted again while a fault could hold up its will. Without a fault, the will precedes that
/// CONNACK.
fn may_be_superseded(record: &Record, sender: &Connection) -> bool {
    let others = record.connections_of(sender.client).map(|(_, other)| other);
    let others = others.filter(|other| !std::ptr::eq(*other, sender));
    let mut back = others
        .filter_map(Connection::accepted_ms)
        .filter(|at_ms| *at_ms >= sender.asked_ms);
    back.any(|back_ms| {
        let window = sender.asked_ms.saturating_sub(LEASE_MAX_MS)..back_ms;
        let slows = |(at_ms, fault): &(u64, Fault)| match fault {
            Fault::PacketLoss(1..)
            | Fault::SlowCommits(1..)
            | Fault::Stall(..)
            | Fault::Fill(_, Some(_)) => *at_ms <= back_ms,
            Fault::Unlink => window.contains(at_ms),
            _ => false,
        };
        record
            .outages
            .iter()
            .any(|(_, during)| overlap(during, &window))
            || record.faults.iter().any(slows)
    })
}

/// The connection that set the will; `None` if the message is no will.
fn connection<'a>(record: &'a Record, message: &Message) -> Option<&'a Connection> {
    let (_, connection) = message.sent[0];
    message.is_will.then(|| &record.connections[connection])
}
