// SPDX-License-Identifier: Apache-2.0
//! With QoS 2 a message is delivered once at most, acknowledged or not: to a subscriber, and to a shared group as a whole.

use super::super::record::Record;
use super::super::story::Finding;

pub(super) fn check(record: &Record) -> Vec<Finding> {
    let found = record.expected().filter_map(|(message, to)| {
        let is_promised = message.qos.min(to.qos) == 2 && !message.is_will && !message.is_doubted;
        let times = message.deliveries(&to).count();
        (is_promised && times > 1)
            .then(|| Finding::of_message(message, &format!("came {times} times to"), &to))
    });
    found.collect()
}
