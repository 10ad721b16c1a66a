// SPDX-License-Identifier: Apache-2.0
//! No subscriber gets the will of a client's earlier connection after a message of a later one, and such a will does not
//! replace what the later connection has retained. docs/delivery-guarantees.md lists the cases that are left out.

use super::super::history::{Connection, History, Received, STATUS, What};

/// A node that is cut off notices within so long (ms).
const LEASE_MS: u64 = 1_200;
/// A will is a row within so long, also when commits are slow (ms).
const ANNOUNCED_MS: u64 = 600;
/// A node remembers four wills of a client; a connection that its client gave up early may take one of these places.
const REMEMBERED: usize = 3;

pub(super) fn check(history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    let received = history.received.iter().enumerate();
    for (place, will) in received.filter(|(_, each)| each.topic.starts_with(STATUS)) {
        let What::Will(earlier) = will.what else {
            continue;
        };
        let subscriber = will.connection;
        if !will.retain
            && let Some(number) =
                overtaken_by(history, earlier, subscriber, &history.received[..place])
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

/// A publish of a later connection that the subscriber has got.
fn overtaken_by(
    history: &History,
    earlier: usize,
    subscriber: usize,
    before: &[Received],
) -> Option<usize> {
    let own = before
        .iter()
        .filter(|each| each.connection == subscriber && !each.retain);
    let mut publishes = own.filter_map(|each| match each.what {
        What::Publish(number) => Some(number),
        What::Will(_) => None,
    });
    let forgot = was_killed(
        history,
        history.connections[subscriber].node,
        history.connections[earlier].asked_ms,
    );
    publishes.find(|number| {
        !forgot && is_ordered(history, earlier, history.publishes[*number].connection)
    })
}

/// A publish of a later connection that a surviving node has retained. The simulated clocks differ by many leases, so this
/// holds only where the later connection's node has seen the will's timestamp, or the will's node was killed.
fn replaced(history: &History, earlier: usize) -> Option<usize> {
    let died_with_node = history
        .killed_ms(earlier)
        .is_some_and(|at_ms| history.connections[earlier].ended_ms >= Some(at_ms));
    (0..history.publishes.len()).find(|number| {
        let later = history.publishes[*number].connection;
        let was_retained = |each: &Received| {
            each.what == What::Publish(*number) && history.killed_ms(each.connection).is_none()
        };
        let comes_after_kill = died_with_node
            && history.killed_ms(earlier) < Some(history.connections[later].asked_ms);
        is_ordered(history, earlier, later)
            && (comes_after_kill || is_calm(history, &history.connections[later]))
            && history.received.iter().any(was_retained)
    })
}

/// Whether a connection began after the CONNACK of an earlier one of its client, and its node could know of that one's will.
fn is_ordered(history: &History, earlier: usize, later: usize) -> bool {
    let (old, new) = (&history.connections[earlier], &history.connections[later]);
    let Some((old_ms, new_ms)) = old.accepted_ms.zip(new.accepted_ms) else {
        return false;
    };
    if old.client_id != new.client_id || old_ms > new.asked_ms {
        return false;
    }
    // a node without a lease admits clean sessions without asking the others
    let had_lease = |of: &Connection, accepted_ms| {
        history
            .cut_off_since_ms(of.node, of.asked_ms..accepted_ms + LEASE_MS)
            .is_none()
    };
    let skipped = |&(node, at_ms): &(usize, u64)| {
        node == new.node && (old.asked_ms..=new_ms).contains(&at_ms)
    };
    let between = history.connections[earlier..later]
        .iter()
        .filter(|of| of.client_id == old.client_id);
    let is_known = old_ms + ANNOUNCED_MS <= new.asked_ms
        && between.count() <= REMEMBERED
        && !was_killed(history, new.node, old.asked_ms);
    had_lease(old, old_ms)
        && had_lease(new, new_ms)
        && !history.snapshots.iter().any(skipped)
        && (is_known || is_calm(history, new))
}

/// The connection was accepted well before the first fault.
fn is_calm(history: &History, connection: &Connection) -> bool {
    connection
        .accepted_ms
        .is_some_and(|at_ms| at_ms + LEASE_MS < history.first_fault_ms)
}

fn was_killed(history: &History, node: usize, since_ms: u64) -> bool {
    history
        .kills
        .iter()
        .any(|(of, _, at_ms)| *of == node && *at_ms >= since_ms)
}
