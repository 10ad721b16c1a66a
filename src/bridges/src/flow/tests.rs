// SPDX-License-Identifier: Apache-2.0
//! A flow with a scripted sink.

use corqtt_codec::{decode, frame};

use super::*;

const LIMITS: Limits = Limits {
    version: Version::V5,
    inflight_max: 3,
    qos2_inflight_max: 3,
    qos_max: QoS::ExactlyOnce,
    retain: true,
    packet_bytes_max: 100,
};
const NONE: [u16; 0] = [];

fn id(number: u16) -> PacketId {
    PacketId::new(number).expect("not 0")
}

/// QoS 1 messages on one topic, with the packet ids 1, 2 and so on.
fn flow_of(sizes: &[usize]) -> Flow {
    let mut flow = Flow::new(None);
    for (number, size) in (1..).zip(sizes) {
        let message = Message {
            qos: QoS::AtLeastOnce,
            payload: vec![0; *size].into(),
            ..Message::placeholder()
        };
        flow.handle_publish(QoS::AtLeastOnce, Some(id(number)), false, Ok(message));
    }
    flow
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
        &mut Sink {
            limits,
            unreleased: 0,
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
fn the_source_is_acknowledged_in_order_and_after_the_sink() {
    let mut flow = flow_of(&[1, 200, 1, 1, 1]);
    assert_eq!(sent(&mut flow, &LIMITS, 1), [1, 3, 4]);
    flow.handle_ack(PUBACK, id(3), ReasonCode::NOT_AUTHORIZED, 1);
    assert_eq!(acknowledged(&mut flow), NONE);
    flow.handle_ack(PUBACK, id(1), ReasonCode::SUCCESS, 1);
    assert_eq!(acknowledged(&mut flow), [1, 2, 3]);
    let counts = flow.take_counts();
    assert_eq!(
        (counts.forwarded, counts.skipped.iter().sum::<u64>()),
        (1, 2)
    );
}

#[test]
fn a_full_sink_gets_one_message_after_a_pause() {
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
fn a_sink_that_closes_at_every_message_loses_none() {
    let mut flow = flow_of(&[30, 20, 10]);
    for second in 1..500 {
        sent(&mut flow, &LIMITS, second * 1000);
        flow.handle_sink_lost(true, second * 1000);
    }
    assert_eq!(acknowledged(&mut flow), NONE);
    assert_eq!(flow.take_counts(), Counts::default());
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
