// SPDX-License-Identifier: Apache-2.0
//! A thread with a Tokio runtime of its own.

use corqtt_port::threads;

/// Runs `work` until it ends, or the broker halts.
pub(crate) fn spawn(
    name: &'static str,
    work: impl AsyncFnOnce() + Send + 'static,
) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let (halt, halted) = tokio::sync::oneshot::channel();
    threads::at_halt(move || _ = halt.send(()));
    let run = async move || {
        tokio::select! {
            () = work() => {}
            Ok(()) = halted => {}
        }
    };
    threads::spawn(name, move || runtime.block_on(run())).map(drop)
}
