// SPDX-License-Identifier: Apache-2.0
//! An acknowledged message reaches whoever had a SUBACK before it was published, and is still there. Once everything is
//! healed QoS 0 does too.

use super::super::history::{History, Publish, What, matches};

/// By when a message has found its member (ms).
const CHOSEN_MS: u64 = 1_000;

pub(super) fn check(history: &History) -> Vec<String> {
    let mut lost = Vec::new();
    for (number, publish) in history.publishes.iter().enumerate() {
        let is_acknowledged = publish.answered.is_some_and(|(_, reason)| reason < 0x80);
        let is_rested = publish.sent_ms >= history.healed_ms;
        // what is on its way to other nodes ends with the process
        let is_kept = history.killed_ms(publish.connection).is_none();
        let is_promised = is_rested || publish.qos > 0 && is_acknowledged && is_kept;
        if !is_promised {
            continue;
        }
        let wanted = history.subscriptions.iter().filter(|subscription| {
            subscription
                .accepted_ms
                .is_some_and(|at_ms| at_ms < publish.sent_ms)
                && (is_rested || !subscription.is_unsure)
                && subscription.ended_ms.is_none()
                && history.is_live(subscription.connection)
                && matches(&subscription.filter, &publish.topic)
        });
        let (shared, plain): (Vec<_>, Vec<_>) =
            wanted.partition(|subscription| subscription.filter.starts_with("$share/"));
        let what = What::Publish(number);
        let has = |connection| history.times(connection, &what) > 0;
        for subscription in plain {
            if !has(subscription.connection) {
                lost.push(format!(
                    "publish {number} {publish:?} did not reach connection {}",
                    subscription.connection
                ));
            }
        }
        let all = history.received.iter();
        if let Some(member) = shared.first()
            && !all.into_iter().any(|each| each.what == what)
            && (is_rested || !may_be_gone_with_member(history, publish))
        {
            lost.push(format!(
                "publish {number} {publish:?} reached nobody of {}",
                member.filter
            ));
        }
    }
    lost
}

/// Whether a member that went just then may have been the one that it was sent to. Only QoS 1 goes on to another one, once the
/// session is over: QoS 2 must not [MQTT5-4.8.2-5], and nobody knows of QoS 0, which may be all that the member was granted.
fn may_be_gone_with_member(history: &History, publish: &Publish) -> bool {
    let mut members = history.subscriptions.iter().filter(|subscription| {
        subscription.filter.starts_with("$share/") && matches(&subscription.filter, &publish.topic)
    });
    members.any(|member| {
        let connection = &history.connections[member.connection];
        let was_killed = history.killed_ms(member.connection).is_some();
        // a node that was cut off has matched it only then
        let last_ms = publish.answered.map_or(publish.sent_ms, |(at_ms, _)| at_ms);
        let has_gone = connection.ended_ms.is_some_and(|at_ms| {
            // and may not have noticed an earlier end
            let cut_off = || history.cut_off_since_ms(connection.node, at_ms..last_ms + 1);
            at_ms < last_ms + CHOSEN_MS && (at_ms >= publish.sent_ms || cut_off().is_some())
        });
        // a session that stays is a member too, and may keep it for its client
        let stays = connection.is_kept && connection.ended_ms.is_some();
        stays || has_gone && (publish.qos != 1 || member.qos == 0 || was_killed)
    })
}
