// SPDX-License-Identifier: Apache-2.0
//! Describes a violation with the events around it. As in the log, `m7` is a message and `c7` a connection.

use std::collections::BTreeSet;
use std::ops::Range;

use super::record::{Connection, Message, Record, overlap};
use super::roles::{Audience, ROLES};

/// A description covers this much time before and after the violation.
const NEAR_MS: u64 = 1_500;

/// A violation of an invariant.
#[derive(Debug)]
pub(super) struct Finding {
    what: String,
    messages: Vec<usize>,
    /// The clients that are affected.
    clients: Vec<usize>,
    at_ms: u64,
}

impl Finding {
    pub(super) fn of_client(client: usize, at_ms: u64, what: &str) -> Self {
        Self {
            what: format!("{} {what}", ROLES[client].client_id),
            messages: Vec::new(),
            clients: vec![client],
            at_ms,
        }
    }

    pub(super) fn of_message(message: &Message, what: &str, to: &Audience) -> Self {
        let names: Vec<_> = to.clients.iter().map(|at| ROLES[*at].client_id).collect();
        let (number, names) = (message.number, names.join(", "));
        Self {
            what: format!("m{number} {what} {names} ({}, QoS {})", to.filter, to.qos),
            messages: vec![number],
            clients: to.clients.clone(),
            at_ms: message.sent_ms(),
        }
    }

    /// Adds another message that is involved.
    pub(super) fn with(mut self, message: &Message) -> Self {
        self.messages.push(message.number);
        self
    }

    /// The violation, then a line for each message, for each client, for the faults and for the outages.
    pub(super) fn describe(&self, record: &Record) -> String {
        let mut lines = vec![self.what.clone()];
        let mut clients: BTreeSet<usize> = self.clients.iter().copied().collect();
        let mut last_ms = self.at_ms;
        for message in self.messages.iter().map(|at| &record.messages[*at]) {
            lines.push(describe_message(record, message));
            clients.insert(message.client);
            let times = message.arrivals.iter().map(|each| each.at_ms);
            last_ms = times.chain(message.acked_ms()).fold(last_ms, u64::max);
        }
        let near = self.at_ms.saturating_sub(NEAR_MS)..last_ms + NEAR_MS;
        lines.extend(clients.iter().map(|at| describe_client(record, *at, &near)));
        let faults = record.faults.iter();
        let faults = faults.map(|(at_ms, fault)| format!("{at_ms} {fault:?}, "));
        let faults: String = faults.collect();
        lines.push(format!("faults: {faults}{} healed", record.healed_ms));
        let outages = record.outages.iter();
        let outages: Vec<_> = outages
            .filter(|(_, during)| overlap(during, &near))
            .collect();
        lines.push(format!("down, cut or without a lease: {outages:?}"));
        lines.join("\n      ")
    }
}

fn describe_message(record: &Record, message: &Message) -> String {
    let on = |at: usize| format!("c{at}@n{}", record.connections[at].node);
    let Message {
        number,
        topic,
        qos,
        packet_id,
        ..
    } = message;
    let client_id = ROLES[message.client].client_id;
    let mut text = format!("m{number} of {client_id} to {topic}, QoS {qos}, id {packet_id}");
    for (at_ms, connection) in &message.sent {
        text += &format!(", sent {at_ms} {}", on(*connection));
    }
    if let Some((at_ms, reason)) = message.answered {
        text += &format!(", answered {at_ms} {reason:#04x}");
    }
    for each in &message.arrivals {
        let (client_id, on) = (ROLES[each.client].client_id, on(each.connection));
        text += &format!("; to {client_id} {} {on} id {}", each.at_ms, each.packet_id);
        if let Some(other) = each.taken_for {
            text += &format!(" (taken for a repeat of m{other})");
        }
    }
    text
}

/// A client's connections during `near`, with the nearest accepted ones before and after.
fn describe_client(record: &Record, client: usize, near: &Range<u64>) -> String {
    let all = || record.connections_of(client);
    let accepted = || all().filter(|(_, connection)| connection.accepted_ms().is_some());
    let first = accepted().rfind(|(_, connection)| connection.asked_ms < near.start);
    let last = accepted().find(|(_, connection)| connection.asked_ms > near.end);
    let described = first.map_or(0, |(at, _)| at)..=last.map_or(usize::MAX, |(at, _)| at);
    let described: Vec<_> = all().filter(|(at, _)| described.contains(at)).collect();
    let mut text = format!("{}:", ROLES[client].client_id);
    for alike in described.chunk_by(|(_, one), (_, next)| {
        one.is_refused() && next.is_refused() && one.node == next.node
    }) {
        text += &format!(" [c{}{}]", alike[0].0, describe_connection(alike[0].1));
        if alike.len() > 1 {
            text += &format!("x{}", alike.len());
        }
    }
    for fresh in record.fresh_of(client) {
        text += &format!(" unsubscribed {}..{}", fresh.since_ms, fresh.subscribed_ms);
    }
    text
}

fn describe_connection(connection: &Connection) -> String {
    let mut text = format!("@n{} asked {}", connection.node, connection.asked_ms);
    match connection.answered {
        Some((at_ms, 0)) if connection.is_present => text += &format!(" present {at_ms}"),
        Some((at_ms, 0)) => text += &format!(" new {at_ms}"),
        Some((at_ms, reason)) => return format!("{text} refused {at_ms} {reason:#04x}"),
        None => {}
    }
    let left = if connection.has_sent_disconnect {
        "goodbye"
    } else {
        "left"
    };
    text.extend(connection.left_ms.map(|at_ms| format!(" {left} {at_ms}")));
    text.extend(connection.ended_ms.map(|at_ms| format!(" closed {at_ms}")));
    text.extend(connection.dismissed.map(|reason| format!(" {reason:#04x}")));
    text
}
