// SPDX-License-Identifier: Apache-2.0
//! Work that would block a Tokio runtime's only thread.

use corqtt_port::threads::{self, Ending};

/// Runs `job` on a thread of the runtime's blocking pool. The job finishes even if this future is dropped.
pub async fn blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(job).await {
        Ok(done) => done,
        // a panic has ended the process, or ends an embedded broker now; otherwise the runtime is shutting down, and this task with it
        Err(error) => {
            let _ = error.is_panic() && threads::end(Ending::Failure(format!("its {error}")));
            std::future::pending().await
        }
    }
}
