// SPDX-License-Identifier: Apache-2.0
//! The broker's process: reads settings, starts logging, then everything else, and takes every signal.

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, mpsc};
use std::time::{Duration, Instant};

use nix::sys::signal::{SigSet, Signal};

use crate::args::Args;
use crate::notify::{Notifier, SERVING};
use crate::settings::Settings;
use crate::wiring::{Broker, Edges};
use crate::{args, auth, check, logging, memory, recover, reload, settings, store};

/// Runs the broker until a signal ends it. The exit code is 0 after a drain, and where it had not started yet; 1 if it could
/// not start or drain, 2 for a wrong command line.
pub fn main(edges: Edges) -> ExitCode {
    let mut words = std::env::args_os().skip(1);
    if words.next().is_some_and(|word| word == "passwd") {
        return auth::passwd::main(words);
    }
    let args = match args::parse(std::env::args_os().skip(1)) {
        Ok(args) => args,
        Err(error) => {
            eprintln!("corqtt: {error}");
            return ExitCode::from(2);
        }
    };
    if args.help_on_store {
        return print(args::STORE_HELP, 0);
    }
    if args.help && args.cluster.is_some() {
        return print(recover::HELP, 0);
    }
    if args.help {
        return print(&settings::help(), 0);
    }
    if args.version {
        return print(concat!("corqtt ", env!("CARGO_PKG_VERSION"), "\n"), 0);
    }
    let read = Settings::load(&args, std::env::vars_os());
    if args.check {
        let (text, code) = check::report(&read);
        return print(&text, code);
    }
    let settings = match read {
        Ok(settings) => settings,
        Err(error) => {
            for problem in error.problems() {
                eprintln!("corqtt: {problem}");
            }
            return ExitCode::from(error.exit_code());
        }
    };
    if let Some(command) = &args.store {
        return with_store(command, &settings);
    }
    if let Some(command) = args.cluster {
        return match recover::run(command, &settings, &mut std::io::stdout()) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("corqtt: {error:#}");
                ExitCode::FAILURE
            }
        };
    }
    memory::set_up_allocator();
    // before any other thread starts, so that all of them inherit it and signals come to the one that waits for them
    let signals = signals();
    if let Err(error) = signals.thread_block() {
        eprintln!("corqtt: signals cannot be blocked: {error}");
        return ExitCode::FAILURE;
    }
    let log = match logging::start(&settings.log) {
        Ok(log) => log,
        Err(error) => {
            eprintln!("corqtt: {error}");
            return ExitCode::FAILURE;
        }
    };
    logging::log_panics(&log);
    LOG.get_or_init(|| log.clone());
    // half a broker is worse than none: whichever thread panics, the process ends
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        tell(panic);
        std::process::abort();
    }));
    log::info!(version = env!("CARGO_PKG_VERSION"), node = settings.node_name; "server initializing");
    settings.log_notices();
    let notifier = Arc::new(Notifier::from_environment());
    let signals = match Signals::take(signals, &log) {
        Ok(signals) => signals,
        Err(error) => {
            log::error!("no thread to take signals: {error}");
            log.shutdown();
            return ExitCode::FAILURE;
        }
    };
    let code = match Broker::start(&settings, edges, &notifier, &signals, &log) {
        Ok(broker) => {
            let around = Around {
                args: &args,
                settings: &settings,
                notifier: &notifier,
                log: &log,
            };
            run(broker, &signals, &around)
        }
        Err(error) => {
            log::error!("{error:#}");
            // whoever starts it looks there, wherever its lines go
            if !settings.log.console || settings.log.level == settings::Level::Off {
                logging::tell_console(&format!("{error:#}"));
            }
            ExitCode::FAILURE
        }
    };
    log.shutdown();
    code
}

/// For whichever thread has the process begin anew.
static LOG: OnceLock<logging::LogHandle> = OnceLock::new();

/// Runs this program again in this process, as after a crash: for a node whose memory is of no use any more. Returns only if
/// that fails.
pub(crate) fn begin_anew() -> std::io::Error {
    if let Some(log) = LOG.get() {
        // a log that hangs holds nothing up
        let _ = log.flush(Duration::from_secs(1));
    }
    // the file may have been replaced since
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut again = std::process::Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut words = std::env::args_os();
    again
        .arg0(words.next().unwrap_or_default())
        .args(words)
        .exec()
}

/// `corqtt store`, on a store that no broker uses.
fn with_store(command: &args::StoreCommand, settings: &Settings) -> ExitCode {
    // a store may say what it had to do when it was opened
    let warnings = env_logger::Builder::new()
        .filter_level(log::LevelFilter::Warn)
        .format(|out, record| {
            let place = record.key_values().get("path".into());
            let place = place.map_or_else(String::new, |path| format!("{path}: "));
            writeln!(out, "corqtt: {place}{}", record.args())
        })
        .try_init();
    debug_assert!(warnings.is_ok(), "nobody logs yet");
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let done = store::offline::run(command, settings.into(), &mut out)
        .and_then(|code| Ok(out.flush().map(|()| code)?));
    match done {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("corqtt: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// So long after the first signal SIGINT ends the process at once, as a crash would: somebody presses Ctrl-C once more.
const INSIST: Duration = Duration::from_secs(1);

/// The signals of the process. While the broker reads its store, which may take long, SIGTERM and SIGINT end the process at
/// once: the store is as it was, or as after a crash.
#[derive(Debug)]
pub struct Signals {
    came: mpsc::Receiver<Signal>,
    wait: Arc<Mutex<bool>>,
}

impl Signals {
    /// From now on they wait for the broker, which drains. Does not return if one has ended the process already.
    pub(crate) fn wait_for_broker(&self) {
        *self.wait.lock().unwrap_or_else(PoisonError::into_inner) = true;
    }

    fn take(all: SigSet, log: &logging::LogHandle) -> std::io::Result<Self> {
        let (to, came) = mpsc::channel();
        let wait = Arc::new(Mutex::new(false));
        let (waits, log) = (wait.clone(), log.clone());
        let take = move || {
            let mut draining: Option<Instant> = None;
            loop {
                let signal = match all.wait() {
                    Ok(signal) => signal,
                    Err(nix::errno::Errno::EINTR) => continue,
                    Err(error) => {
                        log::error!("waiting for signals failed: {error}");
                        Signal::SIGTERM
                    }
                };
                if let Some(since) = draining {
                    // whoever sends two at once means one, and a service manager may send SIGTERM as often as it likes
                    if signal == Signal::SIGINT && since.elapsed() >= INSIST {
                        log::warn!(signal = signal.as_str(); "server stopped before it had drained");
                        log.shutdown();
                        std::process::exit(1);
                    }
                    continue;
                }
                // held to the end: no client gets in any more
                let waits = waits.lock().unwrap_or_else(PoisonError::into_inner);
                if signal != Signal::SIGHUP && !*waits {
                    log::info!(signal = signal.as_str(); "server stopped before it had started");
                    log.shutdown();
                    std::process::exit(0);
                }
                drop(waits);
                if to.send(signal).is_err() {
                    return;
                }
                draining = (signal != Signal::SIGHUP).then(Instant::now);
            }
        };
        std::thread::Builder::new()
            .name("signals".to_owned())
            .spawn(take)?;
        Ok(Self { came, wait })
    }
}

fn signals() -> SigSet {
    [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]
        .into_iter()
        .collect()
}

/// What a running broker is surrounded by.
struct Around<'a> {
    args: &'a Args,
    settings: &'a Settings,
    notifier: &'a Notifier,
    log: &'a logging::LogHandle,
}

fn run(broker: Broker, signals: &Signals, around: &Around<'_>) -> ExitCode {
    while let Ok(signal) = signals.came.recv() {
        if signal != Signal::SIGHUP {
            log::info!(signal = signal.as_str(); "server draining");
            break;
        }
        reload(&broker, around);
    }
    let drain_max = around.settings.limits.drain_timeout;
    around.notifier.stopping(drain_max);
    match broker.drain(drain_max) {
        Ok(()) => {
            log::info!("server stopped");
            ExitCode::SUCCESS
        }
        Err(why) => {
            log::error!("server stopped {why}");
            ExitCode::FAILURE
        }
    }
}

/// SIGHUP: every file that may change under a running broker is read again, and what cannot be used changes nothing.
fn reload(broker: &Broker, around: &Around<'_>) {
    // to the service manager a node that waits for its cluster is still starting
    let is_serving = broker.is_serving();
    if is_serving {
        around.notifier.reloading();
    }
    log::info!("reading files again (SIGHUP)");
    around.log.reopen();
    let outcomes = broker.reload();
    let of_settings = reload::settings(around.args, around.settings);
    for outcome in outcomes.iter().chain(&of_settings) {
        outcome.log();
    }
    if is_serving {
        around.notifier.ready(SERVING);
    }
}

/// Writes to standard output; that nobody reads it is no error.
fn print(text: &str, code: u8) -> ExitCode {
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
    ExitCode::from(code)
}
