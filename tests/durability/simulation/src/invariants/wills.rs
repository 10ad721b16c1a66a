// SPDX-License-Identifier: Apache-2.0
//! A will is published once if its client or node goes away without DISCONNECT, and never after a DISCONNECT.

use super::super::history::{Connection, History, Subscription, What};

/// The time within which a node's announcement is committed.
const ANNOUNCE_MS: u64 = 200;
/// The longest time for which a node does not notice that it is cut off.
const LEASE_MS: u64 = 1_000;

pub(super) fn check(history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    let watching = history.subscriptions.iter().filter(|subscription| {
        subscription.filter == "w/+"
            && subscription.ended_ms.is_none()
            && history.is_live(subscription.connection)
    });
    for watcher in watching {
        for (number, connection) in history.connections.iter().enumerate() {
            if !connection.has_will {
                continue;
            }
            let Some((least, most)) = expected(history, watcher, number, connection) else {
                continue;
            };
            let times = history.times(watcher.connection, &What::Will(number));
            if times < least || times > most {
                wrong.push(format!(
                    "the will of connection {number} {connection:?} came {times} times to connection {}",
                    watcher.connection
                ));
            }
        }
    }
    wrong
}

/// The least and the most deliveries of a connection's will; `None` if the connection was never accepted or is still open.
fn expected(
    history: &History,
    watcher: &Subscription,
    number: usize,
    connection: &Connection,
) -> Option<(usize, usize)> {
    let (accepted_ms, ended_ms) = (connection.accepted_ms?, connection.ended_ms?);
    let killed_ms = history.killed_ms(number);
    // a node that is cut off cannot announce anything, and loses its lease only a while later
    let node = connection.node;
    let cut_off =
        |at_ms: u64| history.cut_off_since_ms(node, at_ms..at_ms + ANNOUNCE_MS + LEASE_MS);
    let is_heard = !connection.is_unread && killed_ms.is_none() && cut_off(ended_ms).is_none();
    if connection.has_sent_disconnect && is_heard {
        return Some((0, 0));
    }
    // if the node published the will but was killed or cut off before it could announce that, another node publishes it
    // again
    let ended_before = killed_ms.is_some_and(|at_ms| ended_ms < at_ms);
    let is_unheard = ended_before || cut_off(ended_ms).is_some();
    // between connections that a partition hides from each other, the nodes' clocks decide which is the later one
    let may_seem_later = |other: &Connection| {
        let since_ms = history.cut_off_since_ms(other.node, connection.asked_ms..accepted_ms + 1);
        !history.clocks_agree
            && since_ms
                .zip(other.accepted_ms)
                .is_some_and(|(since_ms, at_ms)| since_ms <= at_ms)
    };
    let is_back = history.connections.iter().any(|other| {
        other.client_id == connection.client_id
            && (other.asked_ms > connection.asked_ms || other.node != node && may_seem_later(other))
    });
    // other nodes may have published the will as soon as they lost contact with its node
    let gone_ms = cut_off(ended_ms).map_or(ended_ms, |at_ms| at_ms.min(ended_ms));
    let is_certain = cut_off(accepted_ms).is_none()
        && ended_ms >= accepted_ms + ANNOUNCE_MS
        && !ended_before
        && !is_back
        && !connection.has_sent_disconnect
        && !watcher.is_unsure
        && watcher.accepted_ms? < gone_ms;
    Some((usize::from(is_certain), 1 + usize::from(is_unheard)))
}
