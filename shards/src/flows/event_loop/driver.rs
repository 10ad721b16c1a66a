// SPDX-License-Identifier: Apache-2.0
//! The drivers that wait for a shard's work: a glommio executor, or a plain thread. No other file uses glommio.

use std::os::fd::AsRawFd;
use std::sync::{Arc, mpsc};
use std::thread::JoinHandle;
use std::time::Duration;

use corqtt_port::mailbox::Receiver;
use corqtt_topics::ShardId;
use glommio::io::PollableFd;
use glommio::{LocalExecutorBuilder, Placement};
use rustix::process::{Resource, getrlimit};
use rustix::thread::CapabilitySet;

use crate::config::{Config, Runtime};
use crate::flows::observe::probing::{Probe, Probes};
use crate::shard::{Ports, Shard};

/// Registered buffers of an executor (bytes): the shard does its own I/O, and the default is 10 MiB.
const EXECUTOR_MEMORY_BYTES: usize = 64 * 1024;
const RING_DEPTH: usize = 128;
/// Measured with pages of 4 KiB: eight executors start with 2,048 KiB of locked memory, and not with 1,536.
const LOCKED_KIB_PER_SHARD: u64 = 256;
const NO_WAIT: Duration = Duration::ZERO;
/// A wait begins in `epoll_wait`, and goes on in the executor only after this time, and if the shard has no deadline. Parking
/// and waking the executor costs as much CPU as ten such waits, which a fleet that sends now and then would pay for each
/// message.
const FIRST_WAIT: Duration = Duration::from_secs(2);
/// An idle executor wakes up at least this often, in case it has parked although the shard's task is runnable.
const TICK: Duration = Duration::from_millis(250);
/// The preempt timer interrupts `epoll_wait`, and the shard has no other task to make room for. The default is 100 ms.
const PREEMPT_AFTER: Duration = Duration::from_secs(60);

/// A shard could not be started.
#[derive(Debug, thiserror::Error)]
#[error("shard {shard} cannot start: {cause}")]
pub struct StartError {
    /// The shard's number.
    pub shard: u8,
    /// The error, as text for the log.
    pub cause: String,
}

/// A shard whose thread was started.
#[derive(Debug)]
pub struct Starting {
    shard: u8,
    thread: JoinHandle<()>,
    started: mpsc::Receiver<Result<(), String>>,
}

impl Starting {
    /// Waits until the shard listens, or has restored its state from the store.
    ///
    /// # Errors
    /// When the shard cannot start, for example because its executor or its file descriptors cannot be created.
    pub fn wait(self) -> Result<Driven, StartError> {
        let cause = match self.started.recv() {
            Ok(Ok(())) => {
                return Ok(Driven {
                    thread: self.thread,
                });
            }
            Ok(Err(cause)) => cause,
            Err(_) => "its thread ended".to_owned(),
        };
        let shard = self.shard;
        Err(StartError { shard, cause })
    }
}

/// A running shard.
#[derive(Debug)]
pub struct Driven {
    thread: JoinHandle<()>,
}

impl Driven {
    /// Waits until the shard has been drained.
    ///
    /// # Errors
    /// If its thread panicked.
    pub fn join(self) -> std::thread::Result<()> {
        self.thread.join()
    }
}

/// Locked memory that `shards` executors may take (KiB): each has three io_uring rings, and glommio asks for 512 KiB at
/// least.
#[must_use]
pub fn locked_memory_kib(shards: u8) -> u64 {
    // with large pages: each ring takes two, and its buffer may reach into one more
    let ring_kib = (EXECUTOR_MEMORY_BYTES + 3 * rustix::param::page_size()) as u64 / 1024;
    LOCKED_KIB_PER_SHARD.max(3 * ring_kib) * (u64::from(shards) + 1)
}

/// Whether the kernel and its limits allow `shards` glommio executors; the reason if not.
///
/// # Errors
/// The reason, for the log.
pub fn glommio_available(shards: u8) -> Result<(), String> {
    let limit_kib = getrlimit(Resource::Memlock)
        .current
        .map(|bytes| bytes / 1024);
    // the limit does not apply to a process with CAP_IPC_LOCK
    let is_counted = || {
        let own = rustix::thread::capabilities(None);
        !own.is_ok_and(|own| own.effective.contains(CapabilitySet::IPC_LOCK))
    };
    if let Some(limit_kib) = limit_kib.filter(|limit| *limit < locked_memory_kib(shards))
        && is_counted()
    {
        return Err(format!(
            "the memlock limit is {limit_kib} KiB, and {shards} shards may take {} KiB",
            locked_memory_kib(shards)
        ));
    }
    let built = std::thread::spawn(|| {
        LocalExecutorBuilder::new(Placement::Unbound)
            .io_memory(EXECUTOR_MEMORY_BYTES)
            .ring_depth(RING_DEPTH)
            .make()
            .map(drop)
            .map_err(|error| error.to_string())
    });
    built
        .join()
        .unwrap_or_else(|_| Err("the executor cannot be built".to_owned()))
}

/// Starts a shard on its thread. Start all shards before waiting for one, because the store restores all of them at once.
/// `probes` must be a [polled](corqtt_port::mailbox::polled) mailbox.
///
/// # Errors
/// When the thread cannot be started.
pub fn start(
    me: ShardId,
    config: &Arc<Config>,
    ports: Ports,
    probes: Receiver<Probe>,
) -> Result<Starting, StartError> {
    let error = |cause: String| StartError { shard: me.0, cause };
    let cpu = config.cpus.get(usize::from(me.0)).copied();
    let (ready, started) = mpsc::sync_channel(1);
    let config = config.clone();
    let runtime = config.runtime;
    let new = move || {
        let mut shard = Shard::new(me, config, ports)?;
        let probes = shard.take_probes_from(probes)?;
        Ok((shard, probes))
    };
    let run = move || match runtime {
        Runtime::Epoll => run_epoll(new, cpu, &ready),
        Runtime::Glommio => run_glommio(new, cpu, &ready),
    };
    let thread = corqtt_port::threads::spawn(&format!("shard-{}", me.0), run)
        .map_err(|cause| error(cause.to_string()))?;
    Ok(Starting {
        shard: me.0,
        thread,
        started,
    })
}

type Ready = mpsc::SyncSender<Result<(), String>>;
type Built = rustix::io::Result<(Shard, Probes)>;

fn build(new: impl FnOnce() -> Built, ready: &Ready) -> Option<(Shard, Probes)> {
    let (shard, result) = match new() {
        Ok(shard) => (Some(shard), Ok(())),
        Err(errno) => (None, Err(errno.to_string())),
    };
    // main waits for this result
    drop(ready.send(result));
    shard
}

fn run_epoll(new: impl FnOnce() -> Built, cpu: Option<usize>, ready: &Ready) {
    if let Some(cpu) = cpu {
        let mut set = rustix::thread::CpuSet::new();
        set.set(cpu);
        if let Err(errno) = rustix::thread::sched_setaffinity(None, &set) {
            return drop(ready.send(Err(format!("it cannot be pinned to CPU {cpu}: {errno}"))));
        }
    }
    let Some((mut shard, mut probes)) = build(new, ready) else {
        return;
    };
    while !shard.is_finished() {
        let wait = if shard.arm() { None } else { Some(NO_WAIT) };
        shard
            .poll_kernel(wait)
            .expect("the shard's own epoll descriptor is open");
        shard.turn(&mut probes);
    }
}

fn run_glommio(new: impl FnOnce() -> Built, cpu: Option<usize>, ready: &Ready) {
    let placement = cpu.map_or(Placement::Unbound, Placement::Fixed);
    let executor = LocalExecutorBuilder::new(placement)
        .io_memory(EXECUTOR_MEMORY_BYTES)
        .ring_depth(RING_DEPTH)
        .preempt_timer(PREEMPT_AFTER)
        .make();
    let executor = match executor {
        Ok(executor) => executor,
        Err(cause) => {
            // the memlock limit is per user, so other processes may have used it up
            let text = format!(
                "{cause}; raise the memlock limit (ulimit -l, LimitMEMLOCK), or use --runtime=epoll"
            );
            return drop(ready.send(Err(text)));
        }
    };
    executor.run(async {
        let Some((mut shard, mut probes)) = build(new, ready) else {
            return;
        };
        // the descriptor stays open for as long as the shard lives
        let epoll =
            PollableFd::new(shard.epoll_fd().as_raw_fd()).expect("this runs in an executor");
        // if the executor parks although the shard's task is runnable, this timer wakes it within a tick
        let ticker = glommio::spawn_local(async {
            loop {
                glommio::timer::sleep(TICK).await;
            }
        })
        .detach();
        while !shard.is_finished() {
            let wait = shard.arm();
            shard
                .poll_kernel(Some(if wait { FIRST_WAIT } else { NO_WAIT }))
                .expect("the shard's own epoll descriptor is open");
            if wait && !shard.has_events() && shard.poller.deadline_ms().is_none() {
                epoll
                    .readable()
                    .await
                    .expect("the shard's own epoll descriptor is open");
                shard
                    .poll_kernel(Some(NO_WAIT))
                    .expect("the shard's own epoll descriptor is open");
            } else {
                glommio::yield_if_needed().await;
            }
            shard.turn(&mut probes);
        }
        ticker.cancel();
    });
}
