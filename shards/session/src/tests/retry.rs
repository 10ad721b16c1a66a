// SPDX-License-Identifier: Apache-2.0
//! A dead letter in a bridge's session.

use super::*;
use crate::Effect;

/// Asks for a retry, and returns what is sent.
fn ask(bench: &mut Bench, letter: &[u8]) -> Vec<u8> {
    bench.session.retry(letter, None, &mut bench.out, bench.now);
    bench.pump();
    bench.sent()
}

/// PUBLISH of the letter `x` with the packet id 2.
fn retry_of_x(first: u8) -> Vec<u8> {
    [&[first][..], &b"\x17\0\x11$SYS/bridge/retry\0\x02\0x"[..]].concat()
}

#[test]
fn one_retry_at_a_time_passes_the_queue_and_a_full_window() {
    let narrow = || Opening {
        receive_maximum: 1,
        ..opening(Version::V5)
    };
    let mut bench = Bench::new();
    bench.session = Session::new("$bridge:hub", None);
    bench.session.set_durable();
    bench.session.open(narrow());
    bench.deliver(b'a', QoS::AtLeastOnce);
    bench.deliver(b'b', QoS::AtLeastOnce);
    assert_eq!(ask(&mut bench, b"x"), publish_v5(0x32, 1, b'a'));

    let (_, effects, _) = bench.session.take_changes();
    assert_eq!(effects, [Effect::Publish(id(2))]);
    bench.session.apply(effects[0], Some(&mut bench.out));
    assert_eq!(bench.sent(), retry_of_x(0x34));
    assert!(ask(&mut bench, b"y").is_empty());

    bench.reconnect(narrow());
    assert_eq!(bench.sent(), publish_v5(0x3a, 1, b'a'));
    assert_eq!(ask(&mut bench, b"y"), retry_of_x(0x3c));

    bench.pubrec(2, ReasonCode::NOT_AUTHORIZED);
    assert!(bench.puback(1));
    bench.pump();
    assert_eq!(bench.sent(), publish_v5(0x32, 3, b'b'));
}
