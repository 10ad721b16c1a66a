// SPDX-License-Identifier: Apache-2.0

//! Fills the queues of offline sessions and drains them, and checks that each acknowledged message arrives in order.
//!
//! The caller kills and starts brokers between the steps, so each step is a line on stdin that names its broker. The
//! answer is a line of JSON.
//!
//! ```text
//! subscribe HOST:PORT          creates the sessions, and leaves them offline
//! fill HOST:PORT               publishes all messages
//! resume HOST:PORT SECONDS     connects all sessions at once, for that long and until each has a message
//! drain HOST:PORT [COUNT]      receives the remaining messages, of all sessions or of the first COUNT
//! ```
//!
//! `subscribe` and `drain` also take several addresses with commas between them, which the sessions use in turn.

mod ledger;
mod publishers;
mod subscribers;

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::args::Args;
use crate::clock::{self, SECOND_NS};
use crate::opening::SCRATCH_BYTES;
use crate::scenario::{Figures, positive, seconds_ns};
use crate::storm::{Bystanders, dial};
use crate::transport::Dial;
use crate::wire::Protocol;
use ledger::{HEADER_BYTES, Ledger, Plan};
use subscribers::Goal;

const PROTOCOL: Protocol = Protocol::V5;
/// The longest wait for an event, after which a loop looks at its timers.
const POLL_NS: u64 = SECOND_NS / 100;
const PAYLOAD_MAX_BYTES: usize = SCRATCH_BYTES / 2;

/// Runs steps until stdin ends. False if a step had failures.
pub(crate) fn run(args: &Args) -> Result<bool> {
    let payload_bytes = args.number("payload")?;
    ensure!(
        (HEADER_BYTES..=PAYLOAD_MAX_BYTES).contains(&payload_bytes),
        "--payload is from {HEADER_BYTES} to {PAYLOAD_MAX_BYTES} bytes"
    );
    let sessions = positive(args, "sessions")? as usize;
    let is_group = args.switch("group");
    let plan = Plan {
        sessions,
        is_group,
        topics: if is_group || args.switch("broadcast") {
            1
        } else {
            sessions
        },
        publishers: positive(args, "publishers")? as usize,
        messages: positive(args, "messages")?,
        payload_bytes,
    };
    let window = positive(args, "window")?.into();
    let connections = positive(args, "connections")? as usize;
    let stall_ns = seconds_ns(args, "stall")?;
    let mut ledger = Ledger::new(plan, clock::now_ns());
    let mut passed = true;
    for line in std::io::stdin().lines() {
        let line = line?;
        let ledger = &mut ledger;
        let figures = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["subscribe", nodes] => subscribers::run(
                &dials(nodes)?,
                ledger,
                Goal::Subscribe,
                connections,
                stall_ns,
            ),
            ["fill", node] => publishers::run(&dial(node)?, ledger, window, stall_ns),
            ["resume", node, seconds] => {
                let seconds: u32 = seconds.parse().context("resume wants whole seconds")?;
                let for_ns = u64::from(seconds) * SECOND_NS;
                resume(&dial(node)?, ledger, for_ns, stall_ns)
            }
            ["drain", nodes] => {
                subscribers::run(&dials(nodes)?, ledger, Goal::Drain, connections, stall_ns)
            }
            ["drain", nodes, count] => {
                let goal = Goal::DrainFirst(count.parse().context("drain wants a count")?);
                subscribers::run(&dials(nodes)?, ledger, goal, connections, stall_ns)
            }
            _ => bail!("there is no step {line:?}; see backlog --help"),
        };
        passed &= crate::print_figures(&figures.context(line)?);
    }
    Ok(passed)
}

fn dials(addresses: &str) -> Result<Vec<Dial>> {
    addresses.split(',').map(dial).collect()
}

/// Connects all sessions at once, beside an unrelated pair of clients.
fn resume(node: &Dial, ledger: &mut Ledger, for_ns: u64, stall_ns: u64) -> Result<Figures> {
    let nodes = std::slice::from_ref(node);
    let pair = Bystanders::connect(nodes)?;
    let is_over = AtomicBool::new(false);
    let (figures, latencies) = std::thread::scope(|scope| {
        // the pair needs its own thread, or the subscribers' work would count as its latency
        let publishing = scope.spawn(|| pair.publish(&is_over));
        let figures =
            subscribers::run(nodes, ledger, Goal::Resume { for_ns }, usize::MAX, stall_ns);
        is_over.store(true, Ordering::Relaxed);
        (figures, publishing.join())
    });
    let mut figures = figures?;
    match latencies.map_err(|_| anyhow!("the thread of the unrelated pair panicked"))? {
        Ok(latencies) => {
            for (name, histogram) in [
                ("pair_puback_p99_s", &latencies.puback),
                ("pair_delivery_p99_s", &latencies.delivery),
            ] {
                figures.put(name, clock::seconds(histogram.value_at_quantile(0.99)));
            }
        }
        Err(error) => {
            let failure = format!("the unrelated pair failed: {error:#}");
            figures.failures.push(failure);
        }
    }
    Ok(figures)
}
