// SPDX-License-Identifier: Apache-2.0
//! The sink that passes connects, disconnects and subscriptions to a program's `on_event` hook.

use std::path::PathBuf;
use std::sync::Arc;

use corqtt_port::bridge::{Backlog, Event};
use corqtt_settings::BufferFull;
use futures_util::future::LocalBoxFuture;

use crate::buffer::{Buffer, Limits, Loan, Metrics, Options, Reader, Sink, Writes};

const LIMITS: Limits = Limits {
    memory_bytes: 64 << 20,
    disk_bytes: 0,
    full: BufferFull::DropOldest,
};
const LOAN_BYTES: usize = 64 << 10;

/// The instance of a program's hooks that gets the events. Its futures do not panic.
pub trait EventHook: Send {
    fn on_event<'a>(&'a mut self, event: &'a Event<'a>) -> LocalBoxFuture<'a, ()>;
}

pub(super) fn start(hook: Box<dyn EventHook>, backlog: Arc<Backlog>) -> anyhow::Result<Buffer> {
    let options = Options {
        owner: "on_event".to_owned(),
        receiver: "the hook",
        threads: ["hook-buffer", "hook-events"],
        file: PathBuf::new(),
        needs_format_2: true,
        limits: LIMITS,
        writes: Writes::Never,
        queues: None,
        shards: Vec::new(),
    };
    let metrics = Arc::new(Metrics {
        backlog,
        ..Metrics::default()
    });
    Buffer::start(options, metrics, async move |readers: Vec<Reader>| {
        let reader = &readers[0];
        reader.feed(HookSink { hook, reader }).await;
    })
}

struct HookSink<'a> {
    hook: Box<dyn EventHook>,
    reader: &'a Reader,
}

impl Sink for HookSink<'_> {
    fn loan_bytes(&self) -> usize {
        LOAN_BYTES
    }

    async fn deliver(&mut self, loan: &Loan) {
        for event in self.reader.decode(loan, |_, event, _| event) {
            self.hook.on_event(&event).await;
        }
    }
}
