// SPDX-License-Identifier: Apache-2.0
//! What a simulation replaces to run the replicated stores: files, threads and the restart. Without the feature `doubles`,
//! [`process`] is always `None`, and all that depends on it compiles to nothing.

use std::cell::Cell;
use std::pin::Pin;
use std::time::Duration;

use crate::files::FileSystem;

/// One run of a simulated node. All its threads take turns on the simulation's one thread.
pub trait Process {
    fn files(&self) -> &dyn FileSystem;

    /// Starts a thread that may [`park`].
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);

    /// Starts a thread that runs a task, and waits for nothing else but the disk.
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>);

    /// Ends the turn of a thread from [`Self::spawn_blocking`].
    fn park(&self);

    /// Replaces the process by a new one, from a thread that may park.
    fn restart(&self) -> !;

    /// See [`scaled`].
    fn scaled(&self, bytes: u64) -> u64;

    /// The size of a page of a stored queue.
    fn page_bytes(&self) -> usize;

    /// See [`reached`].
    fn reached(&self, path: &'static str);
}

thread_local! {
    static PROCESS: Cell<Option<&'static dyn Process>> = const { Cell::new(None) };
}

/// Makes this thread run on behalf of `process`.
#[cfg(feature = "doubles")]
pub fn enter(process: Option<&'static dyn Process>) {
    PROCESS.set(process);
    crate::files::simulate(process.map(Process::files));
}

/// The simulated process that is running; `None` in a real one.
#[inline]
#[must_use]
pub fn process() -> Option<&'static dyn Process> {
    cfg!(feature = "doubles").then(|| PROCESS.get()).flatten()
}

/// As [`std::thread::park_timeout`], which may return early too.
pub fn park(limit: Duration) {
    match process() {
        Some(process) => process.park(),
        None => std::thread::park_timeout(limit),
    }
}

/// A size that a simulation shrinks, so that a few messages fill a segment or a page.
#[inline]
#[must_use]
pub fn scaled(bytes: u64) -> u64 {
    process().map_or(bytes, |process| process.scaled(bytes))
}

/// Marks a rare path. A simulation counts how often it gets there, and aims faults at it.
#[inline]
pub fn reached(path: &'static str) {
    if let Some(process) = process() {
        process.reached(path);
    }
}
