// SPDX-License-Identifier: Apache-2.0
//! Frees a large commit's messages on another thread. That would take the store thread a tenth of its time.

use std::thread::JoinHandle;

/// Fewer operations than this are not worth a thread.
const OPERATIONS_MIN: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Dropper {
    thread: Option<JoinHandle<()>>,
}

impl Dropper {
    /// Drops `batches` here if they are small or the previous ones are not freed yet, so that memory does not pile up.
    pub(super) fn free(&mut self, batches: impl Send + 'static, operations: usize) {
        if operations >= OPERATIONS_MIN && self.thread.as_ref().is_none_or(JoinHandle::is_finished)
        {
            // a failed spawn drops the batches too
            self.thread = corqtt_port::threads::spawn("store-free", move || drop(batches)).ok();
        }
    }
}
