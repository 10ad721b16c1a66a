// SPDX-License-Identifier: Apache-2.0
//! Low-priority threads for password hashes and signatures, so that a storm of logins leaves the CPUs to connected clients.

use std::io;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::refusal::Refusal;

/// Each thread may hold the memory of one Argon2 hash.
const THREADS_MAX: usize = 8;
/// Jobs that may wait for a thread.
const QUEUE_MAX: usize = 4096;
/// Beside a busy shard, a thread gets a tenth of the CPU: logins slow down but do not starve.
const NICENESS: i32 = 10;

type Job = Box<dyn FnOnce() + Send>;

/// The queue of the threads. They end when its last clone is dropped.
#[derive(Clone)]
pub(super) struct Pool(SyncSender<Job>);

impl Pool {
    pub(super) fn start() -> io::Result<Self> {
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        Self::with_threads(cpus.min(THREADS_MAX))
    }

    fn with_threads(threads: usize) -> io::Result<Self> {
        let (queue, jobs) = mpsc::sync_channel(QUEUE_MAX);
        let jobs = Arc::new(Mutex::new(jobs));
        for _ in 0..threads {
            let jobs = jobs.clone();
            std::thread::Builder::new()
                .name("auth-hash".to_owned())
                .spawn(move || work(&jobs))?;
        }
        Ok(Self(queue))
    }

    /// Runs `job` on a thread of the pool.
    ///
    /// # Errors
    /// 0x89 if the queue is full, or the result is not there within `timeout`.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        timeout: Duration,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let (reply, result) = oneshot::channel();
        // under lasting overload the oldest job is always about to time out: begun then, every hash would be wasted
        let begin_by = Instant::now() + timeout / 4 * 3;
        let job = Box::new(move || {
            if Instant::now() < begin_by {
                let _ = reply.send(job());
            }
        });
        if self.0.try_send(job).is_ok()
            && let Ok(Ok(value)) = tokio::time::timeout(timeout, result).await
        {
            return Ok(value);
        }
        Err(Refusal::busy(
            "too many passwords are waiting to be checked",
        ))
    }
}

fn work(jobs: &Mutex<Receiver<Job>>) {
    // on Linux this changes the calling thread only
    if let Err(error) = rustix::process::nice(NICENESS) {
        log::warn!(error:% = error; "cannot lower the priority of a thread that hashes passwords");
    }
    loop {
        let next = jobs.lock().unwrap_or_else(PoisonError::into_inner).recv();
        match next {
            Ok(job) => job(),
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn a_job_that_cannot_run_in_time_is_refused_and_never_runs() {
        let pool = Pool::with_threads(1).expect("a thread");
        let (release, released) = mpsc::channel::<()>();
        let (ran, has_run) = mpsc::channel();
        let blocking = pool.run(LONG, move || released.recv().is_err());
        let late = async {
            let late = pool
                .run(Duration::from_millis(1), move || ran.send(()))
                .await;
            drop(release);
            late
        };
        let (blocking, late) = tokio::join!(biased; blocking, late);
        assert_eq!(blocking, Ok(true));
        assert!(late.is_err());
        assert_eq!(has_run.recv(), Err(mpsc::RecvError));
    }

    #[tokio::test]
    async fn a_full_queue_refuses_at_once() {
        let (queue, _jobs) = mpsc::sync_channel(0);
        let forever = Duration::from_secs(u32::MAX.into());
        assert!(Pool(queue).run(forever, || ()).await.is_err());
    }
}
