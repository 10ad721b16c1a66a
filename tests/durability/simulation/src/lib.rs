// SPDX-License-Identifier: Apache-2.0
//! Simulates a cluster in one thread. Shards, cluster thread, frames and links are the shipped code.
//! Sockets, clocks, gossip, disks and the Raft log are simulated, and one seed drives them all.
//!
//! ```text
//!  World ─ one step ─► Network  delays, drops and duplicates datagrams; cuts links
//!                      Log      elects leaders, commits entries, lets followers lag
//!                      Gossip   reports nodes as alive or gone
//!                      Node ... clocks, shards' turns, the cluster's tasks; killed, paused, restarted
//!                      clients  connect, subscribe, publish, disconnect ─► History ─► invariants
//! ```
//!
//! A run injects faults, heals them all, and expects the cluster to settle. A failure names its seed, which repeats the
//! run with the nodes' logs.
//!
//! With `--keeping`, stores outlive their nodes and clients have persistent sessions: see `durability/`. With `--copies`, those
//! stores are replicated by the shipped code, on the disks of `disk.rs`. With `--room`, queues and tenants have small limits: see
//! `room/`. With `--workers`, shared groups are work queues: see `workers/`.
#![cfg(feature = "doubles")]

mod absence;
mod broken_links;
mod client;
mod clock;
mod consensus;
mod copies;
mod coverage;
mod damage;
mod delays;
mod devices;
mod disk;
mod drive;
mod durability;
mod faults;
mod held_wills;
mod history;
mod invariants;
mod loading;
mod network;
mod node;
mod overload;
mod overtaking;
mod paths;
mod placement;
mod presence;
mod process;
mod room;
mod script;
mod starts;
mod surroundings;
mod tenants;
mod threads;
mod trouble;
mod workers;
mod world;

use std::cell::Cell;
use std::io::Write;
use std::pin::Pin;
use std::process::{Command, ExitCode, Output};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use argh::FromArgs;
use corqtt_cluster::ProtocolLevel;
use corqtt_store::simulated::lock;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use absence::Absence;
use coverage::Coverage;
use durability::Durability;
use paths::Paths;
use trouble::Trouble;
use world::{NODES, Size, World};

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// The CPU time for each node after which a seed counts as hung and is killed.
const CPU_SECS_PER_NODE_MAX: u64 = 20;

/// Simulates clusters, one per seed, and says what went wrong.
#[derive(Debug, FromArgs)]
struct Options {
    /// how many seeds (default: 100)
    #[argh(option, default = "100")]
    seeds: u64,
    /// the first of them (default: 1)
    #[argh(option, default = "1")]
    first: u64,
    /// this seed alone, with what its nodes log
    #[argh(option)]
    seed: Option<u64>,
    /// how many nodes, 3 to 32 (default: 3; with --copies the seed draws 3 to 5); not with --placement, --absence, --overtaking, --starts or --held-wills
    #[argh(option)]
    nodes: Option<usize>,
    /// how many shards each node has (default: the seed draws 1 or 2)
    #[argh(option)]
    shards: Option<u8>,
    /// nothing goes wrong, and every placement of publishers and subscribers is tried
    #[argh(switch)]
    placement: bool,
    /// one node is killed and stays away, while a shared group works on and retained messages are removed
    #[argh(switch)]
    absence: bool,
    /// a session moves while its publisher's node is cut off, and that node reaches the new holder first
    #[argh(switch)]
    overtaking: bool,
    /// a node is killed, and its next start is slow, hangs, loops or never ends
    #[argh(switch)]
    starts: bool,
    /// a node is killed or cut off, and some of its devices return to other nodes with new client ids
    #[argh(switch)]
    held_wills: bool,
    /// stores outlive their nodes, sessions their connections, and nothing acknowledged may be lost; the seed draws what the options below leave open
    #[argh(switch)]
    keeping: bool,
    /// as --keeping, with three copies of each store on disks that fail
    #[argh(switch)]
    copies: bool,
    /// queues have small limits and tenants small quotas, while sessions move and nodes fail; alone, or with --copies
    #[argh(switch)]
    room: bool,
    /// shared groups are work queues, whose members come, go, hang and crash while nodes fail; alone, or with --copies
    #[argh(switch)]
    workers: bool,
    /// with --workers: all groups keep order, and nodes' streams are also delayed by 5 s
    #[argh(switch)]
    ordered: bool,
    /// the clients are in a tenant, and clients of another use the same ids and topics; alone, or with --keeping or --copies
    #[argh(switch)]
    tenants: bool,
    /// two nodes lose each other, and the healing does not end that; alone, or with --keeping or --copies
    #[argh(switch)]
    broken_link: bool,
    /// true or false: clients go from node to node
    #[argh(option)]
    hops: Option<bool>,
    /// true or false: a client may send two CONNECTs at once
    #[argh(option)]
    races: Option<bool>,
    /// true or false: nodes are stopped, ways cut and datagrams lost
    #[argh(option)]
    faults: Option<bool>,
    /// true or false: nodes are killed
    #[argh(option)]
    kills: Option<bool>,
    /// true or false: holder-timeout is shorter than a fault may be
    #[argh(option)]
    short_timeout: Option<bool>,
    /// true or false: clients have wills
    #[argh(option)]
    wills: Option<bool>,
    /// true or false: a node is away for longer than all short timeouts
    #[argh(option)]
    outage: Option<bool>,
    /// true or false: nodes can open each other's stores, as in redis
    #[argh(option)]
    shared: Option<bool>,
    /// true or false: a node is cut off just long enough that sessions move without it
    #[argh(option)]
    bypass: Option<bool>,
    /// begin no further seed after one has failed
    #[argh(switch)]
    fail_fast: bool,
    /// log nothing
    #[argh(switch)]
    quiet: bool,
    /// run each seed twice, and compare
    #[argh(switch)]
    twice: bool,
}

impl Options {
    fn size(&self) -> Result<Size, String> {
        let (nodes, shards) = (self.nodes.unwrap_or(NODES), self.shards);
        let most = ProtocolLevel::SUPPORTED.members_max();
        if !(NODES..=most).contains(&nodes) {
            Err(format!("--nodes must be from {NODES} to {most}"))
        } else if nodes != NODES
            && (self.placement || self.absence || self.overtaking || self.starts || self.held_wills)
        {
            Err(format!(
                "this scenario is written for {NODES} nodes; drop --nodes"
            ))
        } else {
            Ok(Size {
                nodes,
                shards,
                has_tenants: self.tenants,
                has_broken_link: self.broken_link,
            })
        }
    }

    /// False if the flags ask for runs that may have no fault.
    fn expects_faults(&self) -> bool {
        self.faults != Some(false) || self.kills == Some(true) || self.outage == Some(true)
    }

    /// The command line that repeats one seed with the same flags.
    fn arguments(&self, seed: u64) -> Vec<String> {
        let mut words = Vec::new();
        words.extend(self.placement.then(|| "--placement".to_owned()));
        words.extend(self.absence.then(|| "--absence".to_owned()));
        words.extend(self.overtaking.then(|| "--overtaking".to_owned()));
        words.extend(self.starts.then(|| "--starts".to_owned()));
        words.extend(self.held_wills.then(|| "--held-wills".to_owned()));
        words.extend(self.keeping.then(|| "--keeping".to_owned()));
        words.extend(self.copies.then(|| "--copies".to_owned()));
        words.extend(self.room.then(|| "--room".to_owned()));
        words.extend(self.workers.then(|| "--workers".to_owned()));
        words.extend(self.ordered.then(|| "--ordered".to_owned()));
        words.extend(self.tenants.then(|| "--tenants".to_owned()));
        words.extend(self.broken_link.then(|| "--broken-link".to_owned()));
        if let Some(nodes) = self.nodes {
            words.extend(["--nodes".to_owned(), nodes.to_string()]);
        }
        if let Some(shards) = self.shards {
            words.extend(["--shards".to_owned(), shards.to_string()]);
        }
        for (flag, forced) in [
            ("--hops", self.hops),
            ("--races", self.races),
            ("--faults", self.faults),
            ("--kills", self.kills),
            ("--short-timeout", self.short_timeout),
            ("--wills", self.wills),
            ("--outage", self.outage),
            ("--shared", self.shared),
            ("--bypass", self.bypass),
        ] {
            if let Some(forced) = forced {
                words.extend([flag.to_owned(), forced.to_string()]);
            }
        }
        words.extend(["--seed".to_owned(), seed.to_string()]);
        words
    }
}

/// The command's main function; fails if any seed did, if no fault fired, or if nothing was acknowledged.
///
/// # Panics
/// When this program cannot be started again.
pub fn main() -> ExitCode {
    let options: Options = argh::from_env();
    match (options.size(), options.seed) {
        (Err(error), _) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
        (Ok(size), Some(seed)) => one(seed, size, &options),
        (Ok(_), None) => all(&options),
    }
}

fn one(seed: u64, mut size: Size, options: &Options) -> ExitCode {
    if options.copies && options.nodes.is_none() {
        size.nodes = copies::draw_nodes(seed);
    }
    size.has_tenants |= (options.room || options.workers) && room::has_tenants(seed);
    // Tokio would catch the panic of a task, where the broker's own hook ends the process
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        let (node, now_ms) = LOG_SOURCE.get();
        let why = panic
            .payload_as_str()
            .unwrap_or("a fatal error, which the log names");
        println!("seed {seed}:\n  panic: n{node} at {now_ms} ms: {why}");
        let _ = std::fs::remove_dir_all(world::directory(seed));
        std::process::exit(1);
    }));
    let limit = Rlimit {
        current: Some(CPU_SECS_PER_NODE_MAX * size.nodes as u64),
        ..getrlimit(Resource::Cpu)
    };
    // best effort: the limit only ends seeds that hang
    let _ = setrlimit(Resource::Cpu, limit);
    if !options.quiet {
        log::set_logger(&Log).expect("there is no other one");
        log::set_max_level(log::LevelFilter::Debug);
    }
    let ended = World::new(seed, size).and_then(|world| match options.placement {
        true => world.place(),
        false if options.absence => Absence::new(world).run(),
        false if options.overtaking => overtaking::run(world),
        false if options.starts => starts::run(world),
        false if options.held_wills => held_wills::run(world),
        false if options.room => room::run(world, options.copies),
        false if options.workers => workers::run(world, options),
        false if options.keeping || options.copies => Durability::new(world, options).run(),
        false => Trouble::new(world).run(),
    });
    let (summary, mut broken) = match ended {
        Ok(ended) => ended,
        Err(error) => (String::new(), vec![format!("{error:#}")]),
    };
    let paths = Paths::take();
    broken.extend(paths.violations());
    print!("{paths}");
    println!("seed {seed}: {summary}");
    for each in &broken {
        println!("  {each}");
    }
    if broken.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs each seed in a process of its own, so that no state leaks from one seed to the next.
fn all(options: &Options) -> ExitCode {
    let next = AtomicU64::new(options.first);
    let end = options.first + options.seeds;
    let (seeds, failed) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    let covered = Mutex::new(Coverage::default());
    let reached = Mutex::new(Paths::default());
    let program = std::env::current_exe().expect("this program");
    let run = |seed: u64| -> Output {
        let mut command = Command::new(&program);
        command.arg("--quiet").args(options.arguments(seed));
        command.output().expect("this program runs again")
    };
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end || options.fail_fast && !lock(&failed).is_empty() {
                return;
            }
            seeds.fetch_add(1, Ordering::Relaxed);
            let ended = run(seed);
            let mut output = String::from_utf8_lossy(&ended.stdout).into_owned();
            *covered.lock().expect("nobody panics with it") += Coverage::find(&output);
            *lock(&reached) += Paths::find(&output);
            let is_other = options.twice && run(seed).stdout != ended.stdout;
            if is_other {
                output.push_str("  a second run of this seed gave another result\n");
            }
            if is_other || !ended.status.success() {
                let output = &output[output.find("seed ").unwrap_or(0)..];
                let errors = String::from_utf8_lossy(&ended.stderr);
                let again = format!("corqtt-simulation {}", options.arguments(seed).join(" "));
                println!("{output}{errors}  {}; again: {again}", ended.status);
                failed.lock().expect("nobody panics with it").push(seed);
            }
        }
    };
    let jobs = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(work);
        }
    });
    let failed = failed.into_inner().expect("nobody panics with it").len() as u64;
    let covered = covered.into_inner().expect("nobody panics with it");
    let (seeds, mut gap) = (seeds.into_inner(), None);
    // placement has no faults, and checks the delivery of each message itself
    if !options.placement {
        gap = covered.gap(options.expects_faults()).map(str::to_owned);
        if options.copies && !options.room && !options.workers {
            let reached = lock(&reached);
            print!("{}, ", reached.report());
            let thin = covered
                .is_thin(seeds)
                .then(|| "acknowledged messages were rare".to_owned());
            gap = gap
                .or(thin)
                .or_else(|| reached.gap(seeds).filter(|_| options.expects_faults()));
        }
        match &gap {
            Some(gap) => println!("{covered}: the run proves nothing, because {gap}"),
            None => println!("{covered}"),
        }
    }
    println!("{} seeds passed, {failed} failed", seeds - failed);
    if failed == 0 && gap.is_none() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

thread_local! {
    /// The node and the simulated time (ms) with which log lines are labelled.
    static LOG_SOURCE: Cell<(usize, u64)> = const { Cell::new((0, 0)) };
}

/// The log source for lines that come from no node.
const WORLD: usize = usize::MAX;

fn log_as(node: usize, now_ms: u64) {
    LOG_SOURCE.set((node, now_ms));
}

/// Prints the nodes' log lines with the simulated time.
struct Log;

impl log::Log for Log {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        metadata.target().starts_with("corqtt") || metadata.level() <= log::Level::Warn
    }

    fn log(&self, record: &log::Record<'_>) {
        struct Values(String);
        impl<'kvs> log::kv::VisitSource<'kvs> for Values {
            fn visit_pair(
                &mut self,
                key: log::kv::Key<'kvs>,
                value: log::kv::Value<'kvs>,
            ) -> Result<(), log::kv::Error> {
                self.0.push_str(&format!(" {key}={value}"));
                Ok(())
            }
        }
        if !self.enabled(record.metadata()) {
            return;
        }
        let (node, now_ms) = LOG_SOURCE.get();
        let mut values = Values(String::new());
        let _ = record.key_values().visit(&mut values);
        let (level, text) = (record.level(), record.args());
        let source = if node == WORLD {
            "--".to_owned()
        } else {
            format!("n{node}")
        };
        let mut errors = std::io::stderr().lock();
        let _ = writeln!(errors, "{now_ms:6} {source} {level:5} {text}{}", values.0);
    }

    fn flush(&self) {}
}
