// SPDX-License-Identifier: Apache-2.0
//! corqtt with an `on_publish` that does nothing, for scripts/measure.sh instructions.

use corqtt::{Decision, Hooks, Publish};

#[derive(Clone)]
struct Empty;

impl Hooks for Empty {
    fn on_publish(&mut self, _: &Publish<'_>) -> Decision {
        Decision::Allow
    }
}

fn main() -> std::process::ExitCode {
    corqtt::main_with(Empty)
}
