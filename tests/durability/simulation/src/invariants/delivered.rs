// SPDX-License-Identifier: Apache-2.0
//! An acknowledged message reaches every subscriber that had its SUBACK before the publish and is still subscribed.
//! After the healing, QoS 0 messages do too.

use super::super::history::{History, Publish, What, matches};

/// The time within which a message for a shared group has been assigned to a member.
const CHOSEN_MS: u64 = 1_000;

pub(super) fn check(history: &History) -> Vec<String> {
    let mut lost = Vec::new();
    for (number, publish) in history.publishes.iter().enumerate() {
        let is_acknowledged = publish.answered.is_some_and(|(_, reason)| reason < 0x80);
        let is_healed = publish.sent_ms >= history.healed_ms;
        // this scenario has no disks, so messages for other nodes are lost when their publisher's node is killed
        let has_survived = history.killed_ms(publish.connection).is_none();
        let is_promised = is_healed || publish.qos > 0 && is_acknowledged && has_survived;
        if !is_promised {
            continue;
        }
        let wanted = history.subscriptions.iter().filter(|subscription| {
            subscription
                .accepted_ms
                .is_some_and(|at_ms| at_ms < publish.sent_ms)
                && (is_healed || !subscription.is_unsure)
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
            && (is_healed || !may_be_gone_with_member(history, publish))
        {
            lost.push(format!(
                "publish {number} {publish:?} reached nobody of {}",
                member.filter
            ));
        }
    }
    lost
}

/// Whether the message may have gone to a member that left just then. Only QoS 1 is passed on to another member, once
/// the session has ended. QoS 2 must not be [MQTT5-4.8.2-5], and a delivery at a granted QoS of 0 is not tracked.
fn may_be_gone_with_member(history: &History, publish: &Publish) -> bool {
    let mut members = history.subscriptions.iter().filter(|subscription| {
        subscription.filter.starts_with("$share/") && matches(&subscription.filter, &publish.topic)
    });
    members.any(|member| {
        let connection = &history.connections[member.connection];
        let was_killed = history.killed_ms(member.connection).is_some();
        // a node without a lease matches a message only when it answers
        let last_ms = publish.answered.map_or(publish.sent_ms, |(at_ms, _)| at_ms);
        let has_gone = connection.ended_ms.is_some_and(|at_ms| {
            // a node without a lease may not have noticed that the member had left earlier
            let cut_off = || history.cut_off_since_ms(connection.node, at_ms..last_ms + 1);
            at_ms < last_ms + CHOSEN_MS && (at_ms >= publish.sent_ms || cut_off().is_some())
        });
        // a persistent session is still a member, and may hold the message for its absent client
        let stays = connection.is_persistent && connection.ended_ms.is_some();
        stays || has_gone && (publish.qos != 1 || member.qos == 0 || was_killed)
    })
}
