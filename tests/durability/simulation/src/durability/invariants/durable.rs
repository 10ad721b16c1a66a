// SPDX-License-Identifier: Apache-2.0
//! An acknowledged message reaches every subscriber, and a member of every shared group.

use super::super::record::Record;
use super::super::story::Finding;

pub(super) fn check(record: &Record) -> Vec<Finding> {
    let found = record.expected().filter_map(|(message, to)| {
        let matched = message.sent_ms()..message.acked_ms()?;
        let is_lost =
            message.deliveries(&to).next().is_none() && !record.is_given_up(message, &to, &matched);
        is_lost.then(|| Finding::of_message(message, "was acknowledged and did not reach", &to))
    });
    found.collect()
}
