// SPDX-License-Identifier: Apache-2.0
//! No subscriber gets the will of a client's earlier connection after a message of a later one, and such a will does not
//! replace what the later connection has retained. docs/delivery-guarantees.md states the two limits that are left out here.

use super::super::history::{Connection, History, Received, STATUS, What};

/// A node with a lease has applied every entry that was committed at least this long ago.
const LEASE_MS: u64 = 1_200;

pub(super) fn check(history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    let received = history.received.iter().enumerate();
    for (position, will) in received.filter(|(_, each)| each.topic.starts_with(STATUS)) {
        let What::Will(earlier) = will.what else {
            continue;
        };
        let subscriber = will.connection;
        if !will.retain
            && let Some(number) =
                overtaken_by(history, earlier, subscriber, &history.received[..position])
        {
            wrong.push(format!("connection {subscriber} got the will of connection {earlier} after publish {number}"));
        }
        if will.retain
            && history.connections[subscriber].is_probe
            && let Some(number) = replaced(history, earlier)
        {
            wrong.push(format!(
                "the will of connection {earlier} is retained in place of publish {number}"
            ));
        }
    }
    wrong
}

/// A publish of a later connection that the subscriber has got, live or retained.
fn overtaken_by(
    history: &History,
    earlier: usize,
    subscriber: usize,
    before: &[Received],
) -> Option<usize> {
    let own = before.iter().filter(|each| each.connection == subscriber);
    let mut publishes = own.filter_map(|each| match each.what {
        What::Publish(number) => Some(number),
        What::Will(_) => None,
    });
    publishes.find(|number| is_ordered(history, earlier, history.publishes[*number].connection))
}

/// A publish of a later connection that a surviving node has retained.
fn replaced(history: &History, earlier: usize) -> Option<usize> {
    (0..history.publishes.len()).find(|number| {
        let later = history.publishes[*number].connection;
        let was_retained = |each: &Received| {
            each.what == What::Publish(*number) && history.killed_ms(each.connection).is_none()
        };
        is_ordered(history, earlier, later)
            && has_later_stamps(history, earlier, later)
            && history.received.iter().any(was_retained)
    })
}

/// Whether a connection began after an earlier one of its client, and no partition hid that order from the cluster.
fn is_ordered(history: &History, earlier: usize, later: usize) -> bool {
    let (old, new) = (&history.connections[earlier], &history.connections[later]);
    let is_before = |old_ms| earlier < later && old_ms <= new.asked_ms;
    if old.client_id != new.client_id || !old.accepted_ms.or(old.ended_ms).is_some_and(is_before) {
        return false;
    }
    // A node without a lease admits clean sessions without asking the others. The order is then known only if the will
    // was replicated to the later connection's node in time.
    let known_until_ms = match (
        cut_off_since_ms(history, old),
        cut_off_since_ms(history, new),
    ) {
        (None, None) => return true,
        (Some(_), None) => new.asked_ms,
        (_, Some(since_ms)) => since_ms.saturating_sub(LEASE_MS),
    };
    let committed_ms = history.committed_wills.get(&earlier);
    committed_ms.is_some_and(|at_ms| *at_ms < known_until_ms)
}

/// Whether the later connection's retained messages have to be newer than the will. Timestamps decide that, so a fault
/// needs clocks that agree. The majority stamps a dead node's wills when it publishes them, whatever that node has admitted.
fn has_later_stamps(history: &History, earlier: usize, later: usize) -> bool {
    let (old, new) = (&history.connections[earlier], &history.connections[later]);
    let is_calm = new
        .accepted_ms
        .is_some_and(|at_ms| at_ms + LEASE_MS < history.first_fault_ms);
    let died_before = history
        .killed_ms(earlier)
        .is_some_and(|at_ms| old.ended_ms >= Some(at_ms) && at_ms < new.asked_ms);
    cut_off_since_ms(history, new).is_none() && (history.clocks_agree || is_calm || died_before)
}

/// Since when a connection's node had no lease, if it had none at some moment between CONNECT and CONNACK.
fn cut_off_since_ms(history: &History, connection: &Connection) -> Option<u64> {
    let answered_ms = connection.accepted_ms.or(connection.ended_ms)?;
    history.cut_off_since_ms(connection.node, connection.asked_ms..answered_ms + 1)
}
