// SPDX-License-Identifier: Apache-2.0
//! One connection's messages with the same topic and QoS are first delivered in order [MQTT5-4.6.0-5]. Messages for a
//! shared group are exempt, because they take different paths to its members.

use std::collections::{BTreeMap, BTreeSet};

use super::super::super::faults::Fault;
use super::super::record::{Arrival, Component, LEASE_MAX_MS, Message, Record, overlap};
use super::super::story::Finding;

/// The time within which a store notices that its disk has room again.
const ROOM_NOTICED_MS: u64 = 500;

pub(super) fn check(record: &Record) -> Vec<Finding> {
    let mut flows: BTreeMap<_, Vec<(&Message, &Arrival)>> = BTreeMap::new();
    let mut found = Vec::new();
    let expected: Vec<_> = record.expected().collect();
    for (message, to) in expected
        .iter()
        .filter(|(message, to)| !message.is_will && !to.is_group())
    {
        let Some(first) = message.deliveries(to).next() else {
            continue;
        };
        let flow = (message.client, message.topic, message.qos, first.client);
        let earlier = flows.entry(flow).or_default();
        let overtaken = earlier.iter().find(|(other, arrival)| {
            arrival.position > first.position
                && was_behind(message, first, other)
                && !may_be_late(record, other, arrival)
                && !may_have_been_refused(record, other)
        });
        if let Some((other, _)) = overtaken {
            let what = format!("came behind m{} to", message.number);
            found.push(Finding::of_message(other, &what, to).with(message));
        }
        earlier.push((message, first));
    }
    found
}

/// Whether `earlier` was sent on every connection from which the arrived copy of `message` can have come. For QoS 2
/// only its first connection counts, because the node that received it first delivers it.
fn was_behind(message: &Message, arrival: &Arrival, earlier: &Message) -> bool {
    let mut sent = message
        .sent
        .iter()
        .filter(|(at_ms, _)| *at_ms < arrival.at_ms);
    let counted = if earlier.qos == 2 { 1 } else { usize::MAX };
    sent.all(|(_, connection)| {
        earlier
            .sent
            .iter()
            .take(counted)
            .any(|(_, on)| on == connection)
    })
}

/// Whether a message was sent again after a full store may have refused it, with an answer that its client never read. A store
/// is also full if a follower's disk is, and the other follower is away or has a full disk too.
fn may_have_been_refused(record: &Record, message: &Message) -> bool {
    let is_full = |node: usize, owner: usize, at_ms: u64| {
        let mut fills = record.faults.iter().filter_map(|(ms, fault)| match fault {
            Fault::Fill(filled, Some(_)) if *filled == node => (*ms <= at_ms).then_some(true),
            Fault::Fill(filled, None) if *filled == node => {
                (room_noticed_ms(record, node, owner, *ms) < at_ms).then_some(false)
            }
            _ => None,
        });
        fills.next_back() == Some(true)
    };
    let mut unanswered = message.sent.iter().rev().skip(1);
    let filled = record.faults.iter().filter_map(|(_, fault)| match fault {
        Fault::Fill(node, _) => Some(*node),
        _ => None,
    });
    unanswered.any(|&(at_ms, on)| {
        let has_outage = record
            .outages
            .iter()
            .any(|outage| outage.1.contains(&at_ms));
        let owner = record.connections[on].node;
        let full = BTreeSet::from_iter(filled.clone().filter(|node| is_full(*node, owner, at_ms)));
        full.contains(&owner) || full.len() + usize::from(has_outage) >= 2
    })
}

/// By when the store of `owner` knows that the disk of `node` has room. Over a cut link it learns that once they have linked again.
fn room_noticed_ms(record: &Record, node: usize, owner: usize, freed_ms: u64) -> u64 {
    let link = Component::Link(node.min(owner), node.max(owner));
    let usual = freed_ms..freed_ms + ROOM_NOTICED_MS;
    let mut outages = record.outages.iter();
    let cut = outages.rfind(|(component, during)| *component == link && overlap(during, &usual));
    cut.map_or(usual.end, |(_, during)| during.end + LEASE_MAX_MS)
}

/// Whether a message may rightly be late: a fresh start left it in the replaced session, or the session moved and the
/// new holder stopped waiting for the old holder's forwarded messages.
fn may_be_late(record: &Record, message: &Message, arrival: &Arrival) -> bool {
    let in_transit = message.sent_ms()..arrival.at_ms;
    let mut fresh = record.fresh_of(arrival.client);
    let is_left_behind =
        fresh.any(|session| overlap(&in_transit, &(session.since_ms..session.subscribed_ms)));
    // a node may match by its table from before the move until its lease ends
    let since_ms = in_transit.start.saturating_sub(LEASE_MAX_MS);
    let all = || record.connections_of(arrival.client);
    let before = all().rfind(|(_, connection)| {
        connection
            .accepted_ms()
            .is_some_and(|at_ms| at_ms < since_ms)
    });
    let window = before.map_or(0, |(_, connection)| connection.asked_ms)..arrival.at_ms;
    let node = record.connections[arrival.connection].node;
    let has_moved = all()
        .any(|(_, connection)| window.contains(&connection.asked_ms) && connection.node != node);
    is_left_behind
        || has_moved
            && record
                .timeouts()
                .any(|(_, during)| overlap(&in_transit, &during))
}
