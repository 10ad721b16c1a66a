// SPDX-License-Identifier: Apache-2.0

//! A steady load from one node to persistent subscribers on another node, which is paused once. An unrelated pair of
//! clients measures the delay.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use super::client::Client;
use super::{joined, milliseconds};
use crate::args::Args;
use crate::clock::{self, SECOND_NS};
use crate::load::{self, Load, Pace, Shape};
use crate::scenario::{Figures, parse_protocol, positive, rate, seconds_ns};
use crate::stats;
use crate::target::Endpoint;
use crate::transport::{Dialer, Transport};
use crate::wire::{Protocol, Template};

const PAYLOAD_BYTES: usize = 256;
/// How long the load runs before the pause.
const BEFORE_NS: u64 = 5 * SECOND_NS;
/// The pair's delays before the pause and at the end are medians over this span.
const LAST_NS: u64 = 3 * SECOND_NS;
/// The pair's delay has recovered when the median of a second is at most twice the former one, plus this.
const SLACK_MS: f64 = 10.0;
const PAIR_PAUSE: Duration = Duration::from_millis(20);
const LOOK_PAUSE: Duration = Duration::from_millis(200);
const HTTP_PATIENCE: Duration = Duration::from_secs(10);

/// When the pair's messages were sent, and how long each took (ns).
struct Delays(Vec<(u64, u64)>);

impl Delays {
    /// The median delay of the messages that were in flight at some time within `span`.
    fn median_ms(&self, span: Range<u64>) -> f64 {
        let within = |(sent, delay): &&(u64, u64)| *sent < span.end && sent + delay >= span.start;
        let delays = self.0.iter().filter(within);
        let delays: Vec<_> = delays.map(|(_, delay)| milliseconds(*delay)).collect();
        stats::median(&delays).unwrap_or(f64::INFINITY)
    }
}

/// The times of the pause (ns), and what the outbox did afterwards.
struct Watched {
    paused_at: u64,
    resumed_at: u64,
    outbox_max: u64,
    /// The first poll from which on the outbox stayed empty.
    emptied_at: Option<u64>,
}

/// Stops a process with SIGSTOP, and continues it on drop.
struct Paused(Pid);

impl Paused {
    fn new(pid: Pid) -> Result<Self> {
        kill_process(pid, Signal::STOP)
            .context("cannot stop the process that --pause-pid names")?;
        Ok(Self(pid))
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        // fails only if the process has ended, which its clients report
        let _ = kill_process(self.0, Signal::CONT);
    }
}

pub(super) fn run(args: &Args, endpoint: &Endpoint, run: u32) -> Result<Figures> {
    let http = args.text("http").context("--http is missing")?;
    let pid = i32::try_from(positive(args, "pause-pid")?).ok();
    let pid = pid
        .and_then(Pid::from_raw)
        .context("--pause-pid is no pid")?;
    let (pause_ns, after_ns) = (seconds_ns(args, "pause")?, seconds_ns(args, "after")?);
    ensure!(after_ns >= LAST_NS, "--after is 3 seconds or more");
    let load = Load {
        dialer: Dialer::tcp(),
        shape: Shape::Pairs {
            pairs: positive(args, "pairs")?,
            one_client: false,
        },
        pace: Pace::Rate(rate(args, "rate")?.context("--rate is missing")?),
        protocol: parse_protocol(args)?,
        publish_qos: 1,
        subscribe_qos: 1,
        persistent: true,
        away: false,
        payload_bytes: PAYLOAD_BYTES,
        warmup_ns: 0,
        // one extra second, because the load begins before the metrics show it
        measure_ns: BEFORE_NS + pause_ns + after_ns + SECOND_NS,
        stall_ns: pause_ns + 30 * SECOND_NS,
    };
    let received = || metric(http, "corqtt_messages_received_total");
    let (idle, is_over) = (received()?, AtomicBool::new(false));
    let (outcome, delays, watched) = std::thread::scope(|scope| {
        let loading = scope.spawn(|| load::run(endpoint, &load));
        while !loading.is_finished() && received()? == idle {
            std::thread::sleep(LOOK_PAUSE);
        }
        let pair = scope.spawn(|| run_pair(endpoint, load.protocol, run, &is_over));
        let watched = watch(http, pid, pause_ns, after_ns);
        is_over.store(true, Ordering::Relaxed);
        anyhow::Ok((joined(loading)?, joined(pair)?, watched?))
    })?;

    let (paused_at, resumed_at) = (watched.paused_at, watched.resumed_at);
    let since_pause = |at_ns: u64| clock::seconds(at_ns - resumed_at);
    let before_ms = delays.median_ms(paused_at - LAST_NS..paused_at);
    let end = resumed_at + after_ns;
    let is_back = |at: &u64| delays.median_ms(*at..at + SECOND_NS) <= 2.0 * before_ms + SLACK_MS;
    let back_at = (resumed_at..end).step_by(SECOND_NS as usize).find(is_back);
    let longest = delays.0.iter().map(|(_, delay)| *delay).max();

    let mut figures = Figures::default();
    figures.put("published", outcome.published as f64);
    figures.put("unsent", outcome.unsent as f64);
    figures.put("outbox_max", watched.outbox_max as f64);
    // NaN, for something that never happened, is printed as null
    figures.put(
        "outbox_empty_s",
        watched.emptied_at.map_or(f64::NAN, since_pause),
    );
    figures.put("pair_back_s", back_at.map_or(f64::NAN, since_pause));
    figures.put("pair_before_ms", before_ms);
    figures.put("pair_max_ms", milliseconds(longest.unwrap_or(0)));
    figures.put("pair_after_ms", delays.median_ms(end - LAST_NS..end));
    figures.failures = outcome.faults.verdict(1);
    Ok(figures)
}

/// Sends one message at a time to a persistent subscriber, between the same nodes as the load.
fn run_pair(
    endpoint: &Endpoint,
    protocol: Protocol,
    run: u32,
    is_over: &AtomicBool,
) -> Result<Delays> {
    let (from, to) = (endpoint.addr(Transport::Tcp)?, endpoint.of_subscribers());
    let (to, name) = (to.addr(Transport::Tcp)?, format!("b{run:08x}u"));
    let topic = format!("pair/{run:08x}");
    let template = Template::new(protocol, &topic, 1, run, 0, PAYLOAD_BYTES);
    let mut subscriber = Client::open(to, protocol, name.clone(), false)?;
    subscriber.subscribe(topic)?;
    let mut publisher = Client::open(from, protocol, format!("b{run:08x}v"), true)?;
    let mut delays = Vec::new();
    while !is_over.load(Ordering::Relaxed) {
        let sequence = delays.len() as u64;
        publisher.publish(&template, sequence)?;
        // QoS 1 may come twice
        let sent_ns = loop {
            let stamp = subscriber.receive()?;
            if stamp.sequence == sequence {
                break stamp.intended_ns;
            }
        };
        delays.push((sent_ns, clock::now_ns() - sent_ns));
        publisher.await_puback()?;
        std::thread::sleep(PAIR_PAUSE);
    }
    subscriber.close()?;
    // a clean connection ends the subscriber's session
    Client::open(to, protocol, name, true)?.close()?;
    Ok(Delays(delays))
}

/// Pauses the subscribers' node, and then watches the outbox of the publishers' node.
fn watch(http: &str, pid: Pid, pause_ns: u64, after_ns: u64) -> Result<Watched> {
    let outbox = || metric(http, "corqtt_outbox_messages");
    std::thread::sleep(Duration::from_nanos(BEFORE_NS));
    let (paused_at, paused) = (clock::now_ns(), Paused::new(pid)?);
    std::thread::sleep(Duration::from_nanos(pause_ns));
    drop(paused);
    let mut watched = Watched {
        paused_at,
        resumed_at: clock::now_ns(),
        outbox_max: 0,
        emptied_at: None,
    };
    while clock::now_ns() < watched.resumed_at + after_ns {
        let messages = outbox()?;
        watched.outbox_max = watched.outbox_max.max(messages);
        if messages > 0 {
            watched.emptied_at = None;
        } else {
            watched.emptied_at.get_or_insert_with(clock::now_ns);
        }
        std::thread::sleep(LOOK_PAUSE);
    }
    Ok(watched)
}

/// The sum of all series of a metric.
fn metric(http: &str, name: &str) -> Result<u64> {
    let fetch = || {
        let mut stream = TcpStream::connect(http)?;
        stream.set_read_timeout(Some(HTTP_PATIENCE))?;
        let request = format!("GET /metrics HTTP/1.0\r\nHost: {http}\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).map(|_| answer)
    };
    let answer = fetch().with_context(|| format!("cannot read the metrics at --http={http}"))?;
    let series = answer.lines().filter_map(|line| {
        let (series, value) = line.rsplit_once(' ')?;
        let is_named = series.split('{').next() == Some(name);
        is_named.then(|| value.parse::<u64>().ok())?
    });
    let sum = series.reduce(|sum, value| sum + value);
    sum.with_context(|| format!("the metrics at --http={http} have no {name}"))
}
