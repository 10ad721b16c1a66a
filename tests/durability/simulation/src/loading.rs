// SPDX-License-Identifier: Apache-2.0
//! A process that is still reading its store, and so only sends the notices of its start.

use std::sync::Arc;
use std::time::Duration;

use corqtt_cluster::{CoreSettings, StartNotices};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::clock::run_until;
use super::surroundings::SimulatedSurroundings;

pub(super) struct Loading {
    runtime: Runtime,
    began: Instant,
    pub(super) surroundings: Arc<SimulatedSurroundings>,
}

impl Loading {
    /// The start hangs after it has worked for the time `works`.
    pub(super) fn begin(
        settings: CoreSettings,
        surroundings: Arc<SimulatedSurroundings>,
        works: Duration,
    ) -> anyhow::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()?;
        let (began, own) = (
            runtime.block_on(async { Instant::now() }),
            surroundings.clone(),
        );
        runtime.spawn(async move {
            let (_stop, stopped) = oneshot::channel();
            StartNotices::send(&settings, &*own, || began.elapsed() < works, stopped).await
        });
        Ok(Self {
            runtime,
            began,
            surroundings,
        })
    }

    pub(super) fn turn(&self, age: Duration) {
        self.runtime.block_on(run_until(self.began + age));
    }
}
