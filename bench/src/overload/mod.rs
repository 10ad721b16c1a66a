// SPDX-License-Identifier: Apache-2.0

//! Overload scenarios, which measure the effect on unrelated clients.
//!
//! Each scenario prints its figures as one line of JSON. It fails when a message is lost or a client is refused or
//! disconnected. The caller judges the times.

mod broadcast;
mod burst;
mod client;
mod disk_stall;
mod hiccup;

use std::thread::ScopedJoinHandle;

use anyhow::Result;

use crate::args::Args;
use crate::clock;
use crate::compare::Testbed;
use crate::scenario::Figures;

/// Runs the scenario that the command names.
pub(crate) fn run(args: &Args) -> Result<Figures> {
    let broker = Testbed::parse(args)?.start_one()?;
    // makes client ids and topics differ from those of earlier runs on the same broker
    let run = std::process::id() ^ clock::now_ns() as u32;
    match args.command.name {
        "hiccup" => hiccup::run(args, &broker.endpoint, run),
        "burst" => burst::run(args, &broker.endpoint, run),
        "disk-stall" => disk_stall::run(args, &broker.endpoint),
        _ => broadcast::run(args, &broker.endpoint, run),
    }
}

/// Joins a client's thread, and resumes its panic if it had one.
fn joined<T>(thread: ScopedJoinHandle<'_, T>) -> T {
    let result = thread.join();
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn milliseconds(ns: u64) -> f64 {
    clock::seconds(ns) * 1000.0
}
