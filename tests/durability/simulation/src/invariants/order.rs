// SPDX-License-Identifier: Apache-2.0
//! One connection's messages with the same topic and QoS arrive in order [MQTT5-4.6.0-5], [MQTT5-4.6.0-6]. Messages for
//! a shared group are exempt, because they take different paths to its members.

use std::collections::BTreeMap;

use super::super::history::{History, What};

pub(super) fn check(history: &History) -> Vec<String> {
    let mut last = BTreeMap::new();
    let mut wrong = Vec::new();
    for each in history.received.iter().filter(|each| !each.retain) {
        let What::Publish(number) = each.what else {
            continue;
        };
        let publish = &history.publishes[number];
        if publish.topic.starts_with("s/") {
            continue;
        }
        let flow = (publish.connection, &publish.topic, publish.qos);
        if let Some(before) = last.insert((each.connection, flow), number)
            && before > number
        {
            wrong.push(format!(
                "publish {number} {publish:?} came to connection {} behind {before}",
                each.connection
            ));
        }
    }
    wrong
}
