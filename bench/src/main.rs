// SPDX-License-Identifier: Apache-2.0

//! A load generator for MQTT brokers that verifies every message, and a bare relay that shows the lowest possible cost.
//!
//! ```text
//! args -> compare / suite: targets x scenarios x rounds -> report (table, JSON)
//!             |                |
//!          target           scenario: load (p2p, fan-out, fan-in, shared), connect, idle, retained, stresser
//!       (starts, pins)         |
//!                     link, wire, verify, cost           relay: the floor, a target itself
//!                       |
//!           transport: nothing, tls, websocket           disturb -> probe, a load beside it
//!
//! overload: hiccup, burst, broadcast, each measured at unrelated clients
//! disk-stall: how soon PUBACK recovers from a stall of the disk
//! storm: a fleet connects to a cluster
//! backlog: fills and drains the queues of offline sessions
//! fsync: the disk's sync rate, without a broker
//! hops: the cost of a request's wake-ups, datagrams and syncs, without a broker
//! quic-stream: the cost of a QUIC stream, without a broker
//! kafka: the cost of a Kafka producer, without a broker
//! quic-tunnel: carries the TCP connections of any scenario over QUIC
//! ```
//!
//! The generator is one thread on one CPU and shares no code with the broker.

#![forbid(unsafe_code)]

mod args;
mod backlog;
mod certificates;
mod clock;
mod compare;
mod connect;
mod cost;
mod credentials;
mod disturb;
mod fsync;
mod hops;
mod idle;
mod kafka;
mod link;
mod load;
mod opening;
mod overload;
mod paho;
mod probe;
mod quic_stream;
mod quic_tunnel;
mod relay;
mod report;
mod retained;
mod scenario;
mod stats;
mod storm;
mod stresser;
mod suite;
mod target;
#[cfg(test)]
mod tests;
mod timeline;
mod tls;
mod transport;
mod verify;
mod websocket;
mod wire;

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use args::{Args, Parsed};
use compare::{Plan, ScenarioRuns, Testbed};
use disturb::Disturbance;
use probe::Probe;
use scenario::{Figures, Scenario};
use transport::Dialer;

fn main() -> ExitCode {
    match run() {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("corqtt-bench: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// False when a run failed its checks or a limit does not hold.
fn run() -> Result<bool> {
    let args = match args::parse(std::env::args().skip(1))? {
        Parsed::Run(args) => args,
        Parsed::Help(help) => {
            print!("{help}");
            return Ok(true);
        }
    };
    target::raise_file_limit()?;
    match args.command.name {
        "relay" => run_relay(&args),
        "quic-tunnel" => quic_tunnel::run(&args),
        "suite" => run_suite(&args),
        "probe" => run_probe(&args),
        "disturb" => run_disturb(&args),
        "hiccup" | "burst" | "broadcast" | "disk-stall" => {
            Ok(print_figures(&overload::run(&args)?))
        }
        "storm" => storm::run(&args),
        "backlog" => backlog::run(&args),
        "fsync" => run_fsync(&args),
        "hops" => run_hops(&args),
        "quic-stream" => run_quic_stream(&args),
        "kafka" => run_kafka(&args),
        "certificates" => make_certificates(&args),
        _ => run_compare(&args),
    }
}

fn run_relay(args: &Args) -> Result<bool> {
    let listen = |name: &str| -> Result<Option<SocketAddr>> {
        let Some(listen) = args.text(name) else {
            return Ok(None);
        };
        let addr = listen.to_socket_addrs()?.next();
        Ok(Some(
            addr.with_context(|| format!("{listen} has no address"))?,
        ))
    };
    let addr = listen("listen")?.context("--listen is missing")?;
    let mut relay = relay::Relay::bind(addr)?;
    if let Some(addr) = listen("tls")? {
        let path = |name: &str| {
            let path = args.text(name).map(Path::new);
            path.with_context(|| format!("--tls wants --{name}=FILE as well"))
        };
        let config = tls::server_config(path("server-cert")?, path("server-key")?)?;
        relay.bind_tls(addr, config)?;
    }
    target::pin(&args.cpus("cpu")?)?;
    if addr.port() == 0 {
        let addrs = relay.addrs()?;
        let addrs: Vec<String> = addrs.iter().map(SocketAddr::to_string).collect();
        eprintln!("relay at {}", addrs.join(", "));
    }
    relay.run(None::<std::os::fd::OwnedFd>)?;
    Ok(true)
}

fn make_certificates(args: &Args) -> Result<bool> {
    let [dir] = args.positional.as_slice() else {
        anyhow::bail!("certificates wants one directory");
    };
    certificates::write(Path::new(dir))?;
    Ok(true)
}

/// The figures of the disk as one line of JSON.
fn run_fsync(args: &Args) -> Result<bool> {
    let [dir] = args.positional.as_slice() else {
        anyhow::bail!("fsync wants one directory");
    };
    let for_ns = scenario::seconds_ns(args, "seconds")?;
    let outcome = fsync::run(Path::new(dir), args.number("bytes")?, for_ns)?;
    let micros = |quantile| outcome.latency.value_at_quantile(quantile) as f64 / 1000.0;
    let figures = json!({
        "per_s": outcome.per_s,
        "p50_us": micros(0.5),
        "p99_us": micros(0.99),
        "max_us": outcome.latency.max() as f64 / 1000.0,
    });
    println!("{figures}");
    Ok(true)
}

/// The figures of a request's bare system calls as one line of JSON.
fn run_hops(args: &Args) -> Result<bool> {
    let [dir, paths @ ..] = args.positional.as_slice() else {
        anyhow::bail!("hops wants a directory and paths");
    };
    let rate = scenario::rate(args, "rate")?.context("--rate is missing")?;
    let clients = args.optional("clients")?;
    let load = clients.map_or(hops::Load::Rate(rate), hops::Load::Clients);
    let for_ns = scenario::seconds_ns(args, "seconds")?;
    let hops = hops::Hops::parse(paths, args.optional("needed")?)?;
    let outcome = hops.run(Path::new(dir), load, for_ns, &args.cpus("cpu")?)?;
    let figures = json!({
        "cpu_us": outcome.cpu_ns_per_request / 1000.0,
        "p50_us": outcome.latency.value_at_quantile(0.5) as f64 / 1000.0,
    });
    println!("{figures}");
    Ok(true)
}

/// The figures of a bare QUIC stream as one line of JSON.
fn run_quic_stream(args: &Args) -> Result<bool> {
    let bytes = scenario::positive(args, "bytes")? as usize;
    let outcome = quic_stream::run(bytes, scenario::seconds_ns(args, "seconds")?)?;
    let figures = json!({"per_s": outcome.per_s, "cpu_ns_per_message": outcome.cpu_ns_per_message});
    println!("{figures}");
    Ok(true)
}

/// The figures of a bare Kafka producer as one line of JSON.
fn run_kafka(args: &Args) -> Result<bool> {
    let [broker, topic] = args.positional.as_slice() else {
        anyhow::bail!("kafka wants a broker's HOST:PORT and a topic");
    };
    let for_ns = scenario::seconds_ns(args, "seconds")?;
    let outcome = kafka::run(broker, topic, args.number("bytes")?, for_ns)?;
    let figures = json!({"per_s": outcome.per_s, "cpu_ns_per_record": outcome.cpu_ns_per_record});
    println!("{figures}");
    Ok(true)
}

/// The figures of one probe as one line of JSON.
fn run_probe(args: &Args) -> Result<bool> {
    let probe = Probe {
        dialer: Dialer::parse(args)?,
        protocol: scenario::parse_protocol(args)?,
        rate: scenario::rate(args, "probe-rate")?.context("--probe-rate is missing")?,
        duration_ns: scenario::seconds_ns(args, "seconds")?,
        attended: args.switch("attended"),
        nice: args.number("nice")?,
    };
    let testbed = Testbed::parse(args)?;
    let broker = testbed.start_one()?;
    Ok(print_figures(&probe::run(&broker.endpoint, &probe)?))
}

/// Prints one line of JSON; true when the run had no failures.
fn print_figures(figures: &Figures) -> bool {
    let mut values: serde_json::Map<String, Value> = figures
        .values
        .iter()
        .map(|&(name, value)| (name.to_owned(), json!(value)))
        .collect();
    values.insert("failures".into(), json!(figures.failures));
    println!("{}", Value::Object(values));
    figures.failures.is_empty()
}

fn run_disturb(args: &Args) -> Result<bool> {
    let seconds = |name: &str| {
        Ok::<_, anyhow::Error>(Duration::from_nanos(scenario::seconds_ns(args, name)?))
    };
    let load = args.text("load").context("--load is missing")?;
    let testbed = Testbed::parse(args)?;
    begin(args, &testbed)?;
    let broker = testbed.start_one()?;
    let endpoint = &broker.endpoint;
    let mut probe = vec![
        std::env::current_exe()?.to_string_lossy().into_owned(),
        "probe".into(),
        "--attended".into(),
        format!("--target={}", endpoint.describe("broker")),
    ];
    // fail now for a bad transport or CA, not in the first probe
    Dialer::parse(args)?.to(endpoint)?;
    for name in [
        "probe-rate",
        "nice",
        "protocol",
        "transport",
        "user",
        "password",
        "ca",
        "cpu",
    ] {
        if let Some(value) = args.text(name) {
            probe.push(format!("--{name}={value}"));
        }
    }
    let disturbance = Disturbance {
        load: endpoint.fill(load)?,
        from: args.text("from").map(Into::into),
        until: args.text("until").map(Into::into),
        at_most: seconds("at-most")?,
        quiet: seconds("seconds")?,
        rounds: args.number("rounds")?,
        probe,
    };
    println!("load: {}\n", disturbance.load);
    let findings = disturbance.run(endpoint);
    println!("{}", findings.table());
    for failure in findings.failures() {
        eprintln!("{failure}");
    }
    if let Some(path) = args.text("json") {
        let all = json!({
            "machine": report::Machine::read().json(),
            "arguments": std::env::args().skip(1).collect::<Vec<_>>(),
            "findings": findings.json(),
        });
        std::fs::write(path, format!("{all:#}\n"))
            .with_context(|| format!("cannot write {path}"))?;
    }
    Ok(findings.holds())
}

/// Runs the scenario that the command names, or those that `compare` lists.
fn run_compare(args: &Args) -> Result<bool> {
    let names = match args.command.name {
        "compare" => args.positional.clone(),
        name => vec![name.to_owned()],
    };
    ensure!(
        !names.is_empty(),
        "compare wants scenarios: p2p, fan-out, fan-in, shared, connect, idle, retained, stresser"
    );
    let testbed = Testbed::parse(args)?;
    let baseline = args
        .text("baseline")
        .map_or(Ok(0), |name| testbed.position(name))?;
    let mut plans = Vec::new();
    for name in names {
        let scenario = Scenario::parse(&name, args)?;
        let scenarios = testbed
            .targets
            .iter()
            .map(|_| Some(scenario.clone()))
            .collect();
        plans.push(Plan {
            command: name.clone(),
            name,
            rounds: args.number("rounds")?,
            scenarios,
        });
    }
    begin(args, &testbed)?;
    let groups = testbed.run(plans);
    let names = testbed.names();
    for group in &groups {
        for (name, cell) in names.iter().zip(&group.cells) {
            for report in cell.runs.iter().filter_map(|run| run.report.as_ref()) {
                println!("## {name}\n\n{report}");
            }
        }
        println!("{}", report::scenario_table(group, &names, baseline));
    }
    write_json(args, &groups, &names, Value::Null)?;
    Ok(print_failures(&groups, &names))
}

fn run_suite(args: &Args) -> Result<bool> {
    if args.switch("list") {
        print!("{}", suite::list());
        return Ok(true);
    }
    let testbed = Testbed::parse(args)?;
    begin(args, &testbed)?;
    let suite = suite::run(args, &testbed)?;
    for group in &suite.groups {
        println!(
            "{}",
            report::scenario_table(group, suite.names(), suite.baseline())
        );
    }
    println!("{}", suite.table());
    write_json(args, &suite.groups, suite.names(), suite.verdicts_json())?;
    let passed = print_failures(&suite.groups, suite.names());
    Ok(passed && suite.holds())
}

/// Prints the machine and the targets, and checks before a long run that the JSON file can be written.
fn begin(args: &Args, testbed: &Testbed) -> Result<()> {
    println!("{}", report::Machine::read());
    for line in testbed.describe() {
        println!("{line}");
    }
    println!();
    match args.text("json") {
        Some(path) => std::fs::write(path, "").with_context(|| format!("cannot write {path}")),
        None => Ok(()),
    }
}

/// Prints the failures of all runs. Returns true if there are none.
fn print_failures(groups: &[ScenarioRuns], names: &[String]) -> bool {
    let mut passed = true;
    for group in groups {
        for (name, cell) in names.iter().zip(&group.cells) {
            for failure in &cell.failures {
                eprintln!("{} {name}: {failure}", group.name);
                passed = false;
            }
        }
    }
    passed
}

fn write_json(
    args: &Args,
    groups: &[ScenarioRuns],
    names: &[String],
    verdicts: Value,
) -> Result<()> {
    let Some(path) = args.text("json") else {
        return Ok(());
    };
    let scenarios: Vec<Value> = groups
        .iter()
        .map(|group| report::group_json(group, names))
        .collect();
    let all = json!({
        "machine": report::Machine::read().json(),
        "arguments": std::env::args().skip(1).collect::<Vec<_>>(),
        "scenarios": scenarios,
        "verdicts": verdicts,
    });
    std::fs::write(path, format!("{all:#}\n")).with_context(|| format!("cannot write {path}"))
}
