// SPDX-License-Identifier: Apache-2.0

//! A steady durable load during which the broker's disk stalls once, and how soon the PUBACK latency recovers.
//!
//! The disk stalls while `--stall-file` exists: the broker preloads `tests/harness/faults/slow_disk.c`, which looks for that file.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{joined, milliseconds};
use crate::args::Args;
use crate::clock::{self, SECOND_NS};
use crate::load::{self, Pace};
use crate::scenario::{Figures, Scenario, seconds_ns};
use crate::stats;
use crate::target::Endpoint;
use crate::timeline::{INTERVAL_NS, Timeline};

/// The latency has recovered when its p99 is at most twice the former one, plus this.
const SLACK_MS: f64 = 10.0;
const INTERVALS_PER_SECOND: usize = (SECOND_NS / INTERVAL_NS) as usize;

pub(super) fn run(args: &Args, endpoint: &Endpoint) -> Result<Figures> {
    let Scenario::Load(mut load) = Scenario::parse("p2p", args)? else {
        bail!("p2p is a load of messages");
    };
    ensure!(matches!(load.pace, Pace::Rate(_)), "--rate is missing");
    ensure!(
        load.persistent && load.delivery_qos() > 0,
        "a load reaches the disk only with --qos=1 or 2, and --persistent or --away"
    );
    let file = Path::new(args.text("stall-file").context("--stall-file is missing")?);
    let (before_ns, pause_ns) = (load.measure_ns, seconds_ns(args, "pause")?);
    let after_ns = seconds_ns(args, "after")?;
    ensure!(
        before_ns >= SECOND_NS && after_ns >= SECOND_NS,
        "--duration and --after are 1 second or more"
    );

    // the clients connect within the warm-up, so the load lasts a little longer than the timeline
    let from_ns = clock::now_ns() + load.warmup_ns;
    load.measure_ns = before_ns + pause_ns + after_ns;
    load.stall_ns += pause_ns;
    let mut timeline = Timeline::new(from_ns..from_ns + load.measure_ns)?;
    let outcome = std::thread::scope(|scope| {
        let stalling = scope.spawn(|| stall(file, from_ns + before_ns, pause_ns));
        let outcome = load::run_with(endpoint, &load, Some(&mut timeline));
        joined(stalling).and(outcome)
    })?;

    let p99s_ms = timeline.p99s_ns();
    let p99s_ms: Vec<f64> = p99s_ms
        .map(|p99| p99.map_or(f64::INFINITY, milliseconds))
        .collect();
    let interval_at = |ns: u64| (ns / INTERVAL_NS) as usize;
    let (before, since) = p99s_ms.split_at(interval_at(before_ns));
    let after = &p99s_ms[interval_at(before_ns + pause_ns)..];
    let before_ms = stats::median(before).unwrap_or(f64::INFINITY);
    let last = &after[after.len() - INTERVALS_PER_SECOND..];

    // NaN, for something that never happened, is printed as null
    let mut figures = Figures::default();
    figures.put("published", outcome.published as f64);
    figures.put("unsent", outcome.unsent as f64);
    figures.put("p99_before_ms", before_ms);
    figures.put("p99_max_ms", since.iter().copied().fold(0.0, f64::max));
    figures.put("p99_after_ms", stats::median(last).unwrap_or(f64::NAN));
    figures.put("back_s", back_s(after, before_ms).unwrap_or(f64::NAN));
    figures.failures = outcome.faults.verdict(load.delivery_qos());
    Ok(figures)
}

fn stall(file: &Path, at_ns: u64, pause_ns: u64) -> Result<()> {
    std::thread::sleep(Duration::from_nanos(at_ns.saturating_sub(clock::now_ns())));
    File::create_new(file).with_context(|| format!("cannot create {}", file.display()))?;
    std::thread::sleep(Duration::from_nanos(pause_ns));
    fs::remove_file(file).with_context(|| format!("cannot remove {}", file.display()))
}

/// The start of the first whole second in which the p99 of every interval has recovered.
fn back_s(p99s_ms: &[f64], before_ms: f64) -> Option<f64> {
    let is_back = |p99: &f64| p99.is_finite() && *p99 <= 2.0 * before_ms + SLACK_MS;
    let mut seconds = p99s_ms.windows(INTERVALS_PER_SECOND);
    let first = seconds.position(|second| second.iter().all(is_back))?;
    Some(clock::seconds(first as u64 * INTERVAL_NS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latency_is_back_with_the_first_whole_second_near_its_former_value() {
        let p99s_ms = [400.0, 3.0, 400.0, 14.0, 2.0, 2.0, 2.0];
        assert_eq!(back_s(&p99s_ms, 2.0), Some(0.75));
        assert_eq!(back_s(&p99s_ms[..6], 2.0), None);
        assert_eq!(back_s(&[f64::INFINITY; 4], f64::INFINITY), None);
    }
}
