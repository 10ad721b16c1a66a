// SPDX-License-Identifier: Apache-2.0
//! No client gets a message twice, and at most one connected member of a shared group gets it. That holds because no
//! client here repeats a publish, and no client's subscriptions overlap.
//!
//! The exception is QoS 1 for a group while a link stays down: the sending node cannot know whether the peer delivered
//! the message, and gives it to another member.

use std::collections::BTreeMap;

use super::super::history::{History, What};

/// No message is rerouted before its link has been down for this long.
const REROUTED_AFTER_MS: u64 = 450;
/// A silent link is given up within this time.
const SILENCE_MS: u64 = 4_000;

pub(super) fn check(history: &History) -> Vec<String> {
    let mut counts: BTreeMap<(usize, usize), usize> = BTreeMap::new();
    let mut twice = Vec::new();
    for each in history.received.iter().filter(|each| !each.retain) {
        if let What::Publish(number) = each.what
            && !may_be_rerouted(history, number)
        {
            let count = counts.entry((number, each.connection)).or_default();
            *count += 1;
            if *count == 2 {
                twice.push(format!(
                    "publish {number} {:?} came twice to connection {}",
                    history.publishes[number], each.connection
                ));
            }
        }
    }
    let is_of_group = |number: usize| history.publishes[number].topic.starts_with("s/");
    let mut members: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (number, connection) in counts.into_keys() {
        if is_of_group(number) && history.is_live(connection) {
            members.entry(number).or_default().push(connection);
        }
    }
    let several = members.into_iter().filter(|(_, all)| all.len() > 1);
    twice.extend(several.map(|(number, all)| {
        format!(
            "publish {number} {:?} came to the members {all:?} of one group",
            history.publishes[number]
        )
    }));
    twice
}

fn may_be_rerouted(history: &History, number: usize) -> bool {
    let publish = &history.publishes[number];
    // a node without a lease matches a message only when it answers
    let matched_ms = publish
        .answered
        .map_or(history.healed_ms, |(at_ms, _)| at_ms);
    let mut unlinked = history.unlinked.iter();
    publish.qos == 1
        && publish.topic.starts_with("s/")
        && unlinked.any(|down| {
            down.end - down.start >= REROUTED_AFTER_MS
                && down.end > publish.sent_ms
                && down.start < matched_ms + SILENCE_MS
        })
}
