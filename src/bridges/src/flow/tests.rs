// SPDX-License-Identifier: Apache-2.0
//! A flow with a scripted target.

use corqtt_codec::{decode, frame};

use super::*;

const LIMITS: Limits = Limits {
    version: Version::V5,
    inflight_max: 3,
    qos2_inflight_max: 3,
    qos_max: QoS::ExactlyOnce,
    retain: true,
    packet_bytes_max: 100,
    levels_max: None,
};
const NONE: [u16; 0] = [];

fn id(number: u16) -> PacketId {
    PacketId::new(number).expect("not 0")
}

/// QoS 1 messages on one topic, with the packet ids 1, 2 and so on.
fn flow_of(sizes: &[usize]) -> Flow {
    let mut flow = Flow::default();
    for size in sizes {
        publish(&mut flow, "a", &vec![0; *size], 0);
    }
    flow
}

fn publish(flow: &mut Flow, topic: &str, payload: &[u8], now_ms: u64) {
    let message = Message {
        topic: topic.into(),
        qos: QoS::AtLeastOnce,
        payload: payload.to_vec().into(),
        ..Message::placeholder()
    };
    flow.handle_publish(
        QoS::AtLeastOnce,
        Some(id(flow.arrivals as u16 + 1)),
        false,
        Ok(message),
        now_ms,
    );
}

/// The topics of the dead letters, which are stored then.
fn stored(flow: &mut Flow) -> Vec<String> {
    let letters = flow.take_letters();
    for letter in &letters {
        flow.handle_stored(letter, false, u64::MAX);
    }
    letters
        .iter()
        .map(|letter| letter.message.topic.to_string())
        .collect()
}

/// The packet ids in `bytes`; 0 for a packet without one.
fn ids(mut bytes: &[u8]) -> Vec<u16> {
    let mut found = Vec::new();
    while let Some((packet, size)) = frame(bytes, u32::MAX).expect("a frame") {
        found.push(match decode(packet, Version::V5).expect("a packet") {
            Packet::Publish(publish) => publish.packet_id.map_or(0, PacketId::value),
            Packet::PubAck(ack) => ack.packet_id.value(),
            _ => 0,
        });
        bytes = &bytes[size..];
    }
    found
}

fn sent(flow: &mut Flow, limits: &Limits, now_ms: u64) -> Vec<u16> {
    let mut output = Vec::new();
    flow.send(
        &mut Target {
            limits,
            unreleased: 0,
            is_releasing: false,
            has_seen: &|_| false,
            output: &mut output,
        },
        now_ms,
    );
    ids(&output)
}

fn acknowledged(flow: &mut Flow) -> Vec<u16> {
    let mut output = Vec::new();
    flow.acknowledge(&mut output);
    ids(&output)
}

#[test]
fn the_source_is_acknowledged_in_order_and_after_the_target() {
    let mut flow = flow_of(&[1, 200, 1, 1, 1]);
    assert_eq!(sent(&mut flow, &LIMITS, 1), [1, 3, 4]);
    flow.handle_ack(PUBACK, id(3), ReasonCode::NOT_AUTHORIZED, 1);
    assert_eq!(acknowledged(&mut flow), NONE);
    flow.handle_ack(PUBACK, id(1), ReasonCode::SUCCESS, 1);
    assert_eq!(acknowledged(&mut flow), [1]);
    flow.handle_ack(PUBACK, id(4), ReasonCode::SUCCESS, 1);
    assert_eq!(stored(&mut flow).len(), 2);
    assert_eq!(acknowledged(&mut flow), [2, 3, 4]);
    let counts = flow.take_counts();
    assert_eq!(
        (counts.forwarded, counts.skipped.iter().sum::<u64>()),
        (2, 2)
    );
}

#[test]
fn a_full_target_gets_one_message_after_a_pause() {
    let mut flow = flow_of(&[1; 4]);
    for number in sent(&mut flow, &LIMITS, 1) {
        flow.handle_ack(PUBACK, id(number), ReasonCode::QUOTA_EXCEEDED, 1);
    }
    assert_eq!(sent(&mut flow, &LIMITS, 1000), NONE);
    assert_eq!(sent(&mut flow, &LIMITS, 1001), [1]);
    flow.handle_ack(PUBACK, id(1), ReasonCode::SUCCESS, 1001);
    assert_eq!(sent(&mut flow, &LIMITS, 1001), [2, 3, 4]);
}

#[test]
fn a_message_that_goes_on_at_qos_0_waits_for_a_later_ping() {
    let limits = Limits {
        qos_max: QoS::AtMostOnce,
        ..LIMITS
    };
    let mut flow = flow_of(&[1]);
    flow.ping(&mut Vec::new());
    assert_eq!(sent(&mut flow, &limits, 1), [0]);
    flow.handle_pingresp(1);
    assert_eq!(acknowledged(&mut flow), NONE);
    assert_eq!(sent(&mut flow, &limits, 1), [0]);
    flow.handle_pingresp(1);
    assert_eq!(acknowledged(&mut flow), [1]);
}

#[test]
fn a_message_is_refused_by_the_third_close_in_a_row_while_it_is_alone() {
    let mut flow = flow_of(&[1; 2]);
    assert_eq!(sent(&mut flow, &LIMITS, 1), [1, 2]);
    assert!(!flow.handle_target_lost(Blame::InFlight));
    let (close, other_end) = (Blame::InFlight, Blame::Nobody);
    for blame in [close, close, other_end, close, close, close] {
        assert_eq!(
            (stored(&mut flow).len(), sent(&mut flow, &LIMITS, 1)),
            (0, vec![1])
        );
        assert_eq!(flow.handle_target_lost(blame), blame == close);
    }
    assert_eq!(
        (stored(&mut flow).len(), sent(&mut flow, &LIMITS, 1)),
        (1, vec![2])
    );
    assert_eq!(acknowledged(&mut flow), [1]);
}

#[test]
fn a_refused_message_without_room_stays_and_is_sent_again_after_a_pause() {
    let mut flow = flow_of(&[1]);
    assert_eq!(answer(&mut flow, |_| true, 1), NONE);
    let letters = flow.take_letters();
    flow.handle_no_room(&letters[0], 1);
    assert_eq!(
        (acknowledged(&mut flow), sent(&mut flow, &LIMITS, 1000)),
        (vec![], vec![])
    );
    assert_eq!(flow.take_counts(), Counts::default());
    assert_eq!(answer(&mut flow, |_| false, 1001), [1]);
}

#[test]
fn a_new_source_gets_no_acknowledgement_of_the_old_one() {
    let mut flow = flow_of(&[1; 5]);
    let in_flight = sent(&mut flow, &LIMITS, 1);
    flow.handle_source_lost();
    for number in in_flight {
        flow.handle_ack(PUBACK, id(number), ReasonCode::SUCCESS, 1);
    }
    assert_eq!(acknowledged(&mut flow), NONE);
    assert_eq!((flow.is_empty(), flow.bytes()), (true, 0));
}

/// Plays a target for a second, and returns the messages that it has accepted.
fn answer(flow: &mut Flow, is_refused: impl Fn(u16) -> bool, now_ms: u64) -> Vec<u16> {
    let mut accepted = Vec::new();
    while let batch @ [_, ..] = &sent(flow, &LIMITS, now_ms)[..] {
        for number in batch {
            let reason = if is_refused(*number) {
                ReasonCode::NOT_AUTHORIZED
            } else {
                ReasonCode::SUCCESS
            };
            accepted.extend((!reason.is_error()).then_some(*number));
            flow.handle_ack(PUBACK, id(*number), reason, now_ms);
        }
    }
    accepted
}

#[test]
fn a_long_run_of_refused_messages_holds_up_no_other() {
    let mut flow = Flow::default();
    for number in 1..=3000u16 {
        publish(
            &mut flow,
            &format!("no/{}", number % 50),
            &number.to_be_bytes(),
            0,
        );
    }
    publish(&mut flow, "yes", b"", 0);
    assert_eq!(answer(&mut flow, |number| number <= 3000, 1), [3001]);
    assert_eq!(stored(&mut flow).len(), 3000);
    assert_eq!(acknowledged(&mut flow).len(), 3001);
}

/// Runs for a minute, and returns how many messages were sent, and whether a loop was found.
fn repeat(is_due: impl Fn(u64, usize) -> usize) -> (usize, bool) {
    let (mut flow, mut count, mut last) = (Flow::default(), 0, 0);
    for now_ms in (1000..61_000).step_by(5) {
        for _ in 0..is_due(now_ms, last) {
            publish(&mut flow, "a", b"same", now_ms);
        }
        last = answer(&mut flow, |_| false, now_ms).len();
        count += last;
        stored(&mut flow);
        acknowledged(&mut flow);
    }
    (count, flow.take_counts().looping_topic.is_some())
}

#[test]
fn a_loop_ends_and_a_publisher_that_repeats_itself_loses_nothing() {
    for copies in 1..4 {
        let (count, is_found) = repeat(|now_ms, last| if now_ms == 1000 { copies } else { last });
        assert!(is_found && count < 60, "{count}");
    }
    for (period_ms, burst) in [
        (5, 1),
        (50, 1),
        (150, 1),
        (150, 20),
        (200, 3),
        (400, 1),
        (1000, 30),
    ] {
        let is_due = |now_ms: u64, _| {
            burst * usize::from(now_ms < 55_000 && now_ms.is_multiple_of(period_ms))
        };
        let expected = (1000..61_000)
            .step_by(5)
            .map(|now_ms| is_due(now_ms, 0))
            .sum();
        assert_eq!(repeat(is_due), (expected, false), "{period_ms} {burst}");
    }
}

#[test]
fn a_dead_letter_goes_before_a_paused_queue_and_is_refused_by_three_closes() {
    let (mut flow, mut output) = (flow_of(&[1]), Vec::new());
    let mut send = |flow: &mut Flow| {
        output.clear();
        let mut target = Target {
            limits: &LIMITS,
            unreleased: 0,
            is_releasing: false,
            has_seen: &|_| false,
            output: &mut output,
        };
        flow.send(&mut target, 1);
        ids(&output)
    };
    assert_eq!(send(&mut flow), [1]);
    flow.handle_ack(PUBACK, id(1), ReasonCode::QUOTA_EXCEEDED, 1);
    let message = Message {
        topic: "a".into(),
        qos: QoS::AtLeastOnce,
        ..Message::placeholder()
    };
    flow.handle_letter(7, id(500), message);
    for _ in 0..CLOSES_MAX {
        assert!(flow.take_answers().is_empty());
        assert_eq!(send(&mut flow), [500]);
        flow.handle_target_lost(Blame::InFlight);
    }
    let answers = flow.take_answers();
    assert!(matches!(
        answers[..],
        [Answer {
            key: 7,
            outcome: Err(NotAccepted::Refused(_)),
            ..
        }]
    ));
    assert!(flow.take_letters().is_empty() && flow.passing_letter().is_none());
}

#[test]
fn a_retry_at_qos_2_is_sent_and_acknowledged_before_a_message_without_room() {
    let mut flow = flow_of(&[1]);
    assert_eq!(answer(&mut flow, |_| true, 1), NONE);
    let letters = flow.take_letters();
    flow.handle_no_room(&letters[0], 1);
    let message = Message {
        topic: "a".into(),
        qos: QoS::ExactlyOnce,
        ..Message::placeholder()
    };
    // the target may have it from an earlier process
    flow.handle_queued_letter(id(9), true, Some((7, message)));
    flow.withdraw_letter();
    assert_eq!(sent(&mut flow, &LIMITS, 1), [9]);
    flow.handle_ack(PUBREC, id(9), ReasonCode::SUCCESS, 1);
    assert_eq!((flow.poll_ack(), flow.take_answers().len()), (None, 1));
    assert_eq!(flow.poll_ack(), Some((PUBREC, id(9))));
    flow.handle_queued_letter(id(10), false, None);
    assert_eq!(flow.poll_ack(), Some((PUBREC, id(10))));
    assert_eq!((flow.poll_ack(), flow.acknowledged()), (None, 0));
}
