// SPDX-License-Identifier: Apache-2.0
//! The will of a connection that ends without a goodbye comes once; that of a refused one, or one that goes on, never. All have
//! QoS 2 and no delay.

use super::super::record::{Connection, Message, Part, Record, TRUSTS_MS, overlap};
use super::super::story::Finding;

pub(super) fn lost(record: &Record) -> Vec<Finding> {
    let found = record.owed().filter_map(|(message, to)| {
        let of = connection(record, message)?;
        let (accepted_ms, _) = of.accepted_ms().zip(of.ended_ms)?;
        // CONNACK does not wait for the will's row
        let said = accepted_ms..accepted_ms + TRUSTS_MS;
        let mut outages = record.outages.iter();
        let is_unheard =
            outages.any(|(part, during)| *part == Part::Node(of.node) && overlap(during, &said));
        let is_lost = !of.is_goodbye
            && !is_unheard
            && message.deliveries(&to).next().is_none()
            // no client is told when it is published
            && !record.is_given_up(message, &to, &(accepted_ms..u64::MAX));
        is_lost.then(|| Finding::of_message(message, "is a will that did not reach", &to))
    });
    found.collect()
}

pub(super) fn too_many(record: &Record) -> Vec<Finding> {
    let found = record.owed().filter_map(|(message, to)| {
        let of = connection(record, message)?;
        // a goodbye may not have been read
        let is_due = of.ended_ms.is_some() && !of.is_refused();
        // a session that was stranded has its copy, and the one that began anew on another node may get the second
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

/// Whose will it is, if it is one.
fn connection<'a>(record: &'a Record, message: &Message) -> Option<&'a Connection> {
    let (_, connection) = message.sent[0];
    message.is_will.then(|| &record.connections[connection])
}
