// SPDX-License-Identifier: Apache-2.0
//! In the end all nodes have the same retained messages. Of two acknowledged messages from one process, the first does
//! not survive if it was acknowledged before the second was sent.

use std::collections::BTreeMap;

use super::super::history::{History, STATUS, What};

pub(super) fn check(history: &History) -> Vec<String> {
    let mut wrong = Vec::new();
    // by topic and node: the retained publish that a probe received
    let mut given: BTreeMap<&str, BTreeMap<usize, usize>> = BTreeMap::new();
    let probed = history
        .received
        .iter()
        .filter(|each| history.connections[each.connection].is_probe);
    // a retained will is no publish: `presence` checks those topics
    for each in probed.filter(|each| each.retain && !each.topic.starts_with(STATUS)) {
        let node = history.connections[each.connection].node;
        if let What::Publish(number) = each.what {
            given.entry(&each.topic).or_default().insert(node, number);
        }
    }
    let probes = history
        .connections
        .iter()
        .filter(|connection| connection.is_probe);
    let nodes = probes
        .filter(|connection| connection.accepted_ms.is_some())
        .count();
    for (topic, by_node) in &given {
        let mut numbers = by_node.values().copied();
        let first = numbers.next().unwrap_or_default();
        if by_node.len() != nodes || numbers.any(|number| number != first) {
            wrong.push(format!("nodes retain for {topic} {by_node:?}"));
            continue;
        }
        let publish = &history.publishes[first];
        if history.killed_ms(publish.connection).is_some() {
            // a later message may have existed only in the killed process's memory
            continue;
        }
        let own = &history.connections[publish.connection];
        let Some((acked_ms, 0..0x80)) = publish.answered else {
            continue;
        };
        let later = history.publishes.iter().enumerate().find(|(_, later)| {
            let other = &history.connections[later.connection];
            later.retain
                && later.topic == *topic
                && (other.node, other.start) == (own.node, own.start)
                && later.sent_ms > acked_ms
                // a killed node forgets removals, so they count only in runs without kills
                && (!later.is_removal || history.kills.is_empty())
                && later.answered.is_some_and(|(_, reason)| reason < 0x80)
        });
        if let Some((number, _)) = later {
            wrong.push(format!("{topic} retains publish {first}, and not {number}"));
        }
    }
    wrong
}
