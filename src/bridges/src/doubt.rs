// SPDX-License-Identifier: Apache-2.0
//! Tells the output of a bridge or a sink whether it needs [trials](corqtt_shards::outputs::Trials).

use std::sync::Arc;

use corqtt_port::kernel;
use corqtt_shards::outputs::{Output, OutputKind};

use super::host::Host;

pub(super) struct Doubt(Arc<Output>);

impl Doubt {
    pub(super) fn new(host: &Host, kind: OutputKind, name: &str) -> Self {
        Self(host.node_state.outputs().get(&kind.output(name)))
    }

    /// To be called several times a second. `done` messages have left the queue since the last call. `is_rejected`: the
    /// receiver does not take the oldest message.
    pub(super) fn report(&self, done: u64, is_rejected: bool) {
        let trials = self.0.trials();
        if done > 0 || !is_rejected {
            trials.handle_done(done);
        }
        if is_rejected {
            trials.handle_doubt(kernel::boottime_ns() / 1_000_000);
        }
    }
}

impl Drop for Doubt {
    fn drop(&mut self) {
        self.0.trials().handle_done(0);
    }
}
