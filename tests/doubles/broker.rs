// SPDX-License-Identifier: Apache-2.0
//! The broker with test doubles that answer late and out of order: auth, the store, and the cumulative acks between
//! shards. The behaviour suites run against it as against the real broker. `CORQTT_DOUBLES_SEED` repeats a run.

use std::process::ExitCode;

fn main() -> ExitCode {
    let seed = std::env::var("CORQTT_DOUBLES_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(1);
    corqtt::process::main(corqtt::wiring::Edges::Doubles { seed })
}
