// SPDX-License-Identifier: Apache-2.0
//! Work that would block a Tokio runtime's only thread.

/// Runs `job` on a thread of the runtime's blocking pool. The job finishes even if this future is dropped.
pub async fn blocking<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(job).await {
        Ok(done) => done,
        // a panic has ended the process; otherwise the runtime is shutting down, and this task with it
        Err(_) => std::future::pending().await,
    }
}
