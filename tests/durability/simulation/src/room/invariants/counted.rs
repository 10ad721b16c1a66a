// SPDX-License-Identifier: Apache-2.0
//! Every copy of a message that is missing was counted as dropped. Checked when all queues are empty.

use super::super::observer::Observer;
use super::super::record::{QUOTA_EXCEEDED, Record};
use super::super::subscriber::receivers;

/// The number and the receiver of each missing copy. Refused messages are among them, or their counts would hide other losses.
pub(in super::super) fn missing(record: &Record) -> Vec<(usize, &'static str)> {
    let mut missing = Vec::new();
    for (number, message) in record.messages.iter().enumerate() {
        if message.is_acknowledged() || message.answer == Some(QUOTA_EXCEEDED) {
            let all = receivers(message.topic).into_iter();
            let unreached = all.filter(|receiver| !message.reached.contains(receiver));
            missing.extend(unreached.map(|receiver| (number, receiver)));
        }
    }
    missing
}

pub(in super::super) fn check(record: &Record, observer: &Observer) -> Option<String> {
    // the peer that refuses an outbox's message counts its copies too
    let reasons = observer
        .dropped()
        .iter()
        .filter(|(reason, _)| **reason != "outbox-refused");
    let (missing, counted) = (
        missing(record),
        reasons.map(|(_, count)| count).sum::<u64>(),
    );
    for (number, receiver) in &missing {
        log::debug!("m{number} did not reach {receiver}");
    }
    let missing = missing.len() as u64;
    (missing > counted)
        .then(|| format!("counted: {missing} copies are missing, and {counted} were counted"))
}
