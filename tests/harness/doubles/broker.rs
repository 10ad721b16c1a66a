// SPDX-License-Identifier: Apache-2.0
//! The broker with test doubles that answer late and out of order: auth, the store, and the cumulative acks between
//! shards. The behaviour suites run against it as against the real broker. `CORQTT_DOUBLES_SEED` repeats a run.
//!
//! With `TEST_HOOKS` in its environment, it is the real broker with the hooks for tests/releases/library instead.

mod hooks;

use std::process::ExitCode;

use corqtt_embedded::Builder;
use corqtt_embedded::wiring::Edges;

fn main() -> ExitCode {
    if std::env::var_os("TEST_HOOKS").is_some() {
        return corqtt::main_with(hooks::Scripted::default());
    }
    let seed = std::env::var("CORQTT_DOUBLES_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok())
        .unwrap_or(1);
    corqtt::main_of(Builder::new(), Edges::Doubles { seed })
}
