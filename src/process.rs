// SPDX-License-Identifier: Apache-2.0
//! The process's `main`: runs a subcommand, or starts the broker and handles signals until it stops.

use std::fmt::Display;
use std::io::Write;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::SystemTime;

use corqtt_auth as auth;
use corqtt_cli::start_check::{LastRead, StartCheck};
use corqtt_cli::{backup, check, crash, ctl, health, import, init, outcome, recover, restore};
use corqtt_embedded::wiring::{Broker, Edges, Form, Process, Watcher};
use corqtt_embedded::{Builder, Hooks};
use corqtt_platform::notify::{Notifier, SERVING};
use corqtt_platform::signals::Signals;
use corqtt_platform::{ending, logging, memory, signals};
use corqtt_settings::args::{self, Args, ClusterCommand, HelpForm};
use corqtt_settings::reload::{self, Outcome, watch};
use corqtt_settings::{self as settings, Program, Settings};
use corqtt_store as store;

use nix::sys::signal::Signal;

/// The `main` of a binary of your own: corqtt with all its flags, commands and exit codes, and with these hooks.
///
/// Call it first, before any other thread starts. It takes the process's signals, its logger and its panic hook.
pub fn main_with(hooks: impl Hooks) -> ExitCode {
    main_of(Builder::new().hooks(hooks), Edges::Real)
}

/// Runs the broker until a signal stops it. The exit code is 0 after a drain or a signal during the start, 1 if the start or
/// the drain failed, and 2 for an invalid command line.
pub fn main_of(builder: Builder, edges: Edges) -> ExitCode {
    let mut words = std::env::args_os().skip(1);
    match words.next() {
        Some(word) if word == "passwd" => return auth::passwd::main(words),
        Some(word) if word == "init" => return init::main(words),
        Some(word) if word == "ctl" => return ctl::main(words),
        Some(word) if word == "health" => return health::main(words),
        Some(word) if word == "backup" => return backup::main(words),
        Some(word) if word == "restore" => return restore::main(words),
        Some(word) if word == "import" => return import::main(words),
        Some(word) if word == "dashboard" => return corqtt_admin::http::dashboard_command(words),
        _ => {}
    }
    let args = match args::parse(std::env::args_os().skip(1)) {
        Ok(args) => args,
        Err(error) => {
            logging::write_stderr(&error.to_string());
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
        let text = match args.help_form {
            HelpForm::Flags => settings::help(),
            HelpForm::Yaml => settings::reference(),
            HelpForm::Markdown => settings::manual(),
        };
        return print(&text, 0);
    }
    if args.version {
        return print(&version(), 0);
    }
    let read = builder.load(&args);
    if args.check {
        let (text, code) = check::report(&read);
        return print(&text, code);
    }
    let settings = match read {
        Ok(settings) => settings,
        Err(error) => {
            for problem in error.problems() {
                logging::write_stderr(&problem.to_string());
            }
            return ExitCode::from(error.exit_code());
        }
    };
    if let Some(command) = &args.store {
        return with_store(command, &settings);
    }
    if let Some(command) = args.cluster {
        let done = match command {
            ClusterCommand::Recover { is_confirmed } => {
                recover::run(is_confirmed, &settings, &mut std::io::stdout())
            }
            ClusterCommand::AnnounceCrash => crash::run(&settings),
        };
        return done.map_or_else(fail, |()| ExitCode::SUCCESS);
    }
    serve(builder, edges, &args, &settings)
}

/// Takes over the process's signals and log, and runs the broker until it stops.
fn serve(builder: Builder, edges: Edges, args: &Args, settings: &Settings) -> ExitCode {
    memory::set_up_allocator();
    memory::set_process_limit(settings.limits.memory_bytes);
    // block the signals before any other thread starts: threads inherit the mask, so only the signal thread receives them
    let signals = signals::handled();
    if let Err(error) = signals.thread_block() {
        return fail(format_args!("signals cannot be blocked: {error}"));
    }
    let log = match logging::start(&settings.log) {
        Ok(log) => log,
        Err(error) => return fail(error),
    };
    logging::log_panics(&log);
    ending::set_log(&log);
    // half a broker is worse than none: whichever thread panics, the process ends, unless a hook's panic is caught
    let log_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if !corqtt_shards::hooks::is_in_hook() {
            log_panic(panic);
            std::process::abort();
        }
    }));
    log::info!(version = env!("CARGO_PKG_VERSION"), node = settings.node_name; "server initializing");
    settings.log_notices();
    if !settings.log.console || settings.log.level < settings::Level::Warn {
        for warning in &settings.access_warnings {
            logging::write_stderr_at(log::Level::Warn, &format!("WARNING: {warning}"));
        }
    }
    let notifier = Arc::new(Notifier::from_environment());
    let signals = match Signals::take(signals, &log) {
        Ok(signals) => signals,
        Err(error) => {
            log::error!("cannot start the thread that receives signals: {error}");
            log.shutdown();
            return ExitCode::FAILURE;
        }
    };
    let started = SystemTime::now();
    let program = builder.program().clone();
    let process = Process {
        notifier: &notifier,
        signals: &signals,
        log: &log,
    };
    let code = match builder.launch(settings, Form::Whole, edges, Some(process)) {
        Ok(broker) => {
            keep_name(settings);
            let context = Context {
                program: &program,
                args,
                settings,
                notifier: &notifier,
                log: &log,
            };
            run(broker, started, &signals, &context)
        }
        Err(error) => {
            log::error!("{error:#}");
            // a failed start must show on the console, even if the log goes elsewhere or is off
            if !settings.log.console || settings.log.level == settings::Level::Off {
                logging::write_stderr(&format!("{error:#}"));
            }
            ExitCode::FAILURE
        }
    };
    log.shutdown();
    code
}

/// Lets the next start find the data under another host name.
fn keep_name(settings: &Settings) {
    let (own, here) = (std::env::var_os("STATE_DIRECTORY"), std::env::current_dir());
    let mut own = own.iter().flat_map(std::env::split_paths);
    // systemd has given the working directory to this service
    let owns_directory =
        here.is_ok_and(|here| own.any(|folder| folder.canonicalize().is_ok_and(|it| it == here)));
    if let Err(error) = settings::kept_name::write_kept_name(settings, owns_directory) {
        log::warn!(error:% = error; "cannot write data/.node-name, so under another host name the broker has to search for its data; set cluster.node-name");
    }
}

/// Runs `corqtt store`. No broker may be using the store.
fn with_store(command: &args::StoreCommand, settings: &Settings) -> ExitCode {
    outcome::print_warnings();
    let mut out = std::io::BufWriter::new(std::io::stdout().lock());
    let done = store::offline::run(command, settings.into(), &mut out)
        .and_then(|code| Ok(out.flush().map(|()| code)?));
    done.map_or_else(fail, ExitCode::from)
}

fn fail(error: impl Display) -> ExitCode {
    logging::write_stderr(&format!("{error:#}"));
    ExitCode::FAILURE
}

/// What the main loop needs besides the broker.
struct Context<'a> {
    program: &'a Program,
    args: &'a Args,
    settings: &'a Settings,
    notifier: &'a Notifier,
    log: &'a logging::LogHandle,
}

fn run(broker: Broker, started: SystemTime, signals: &Signals, context: &Context<'_>) -> ExitCode {
    let mut watcher = Watcher::new(&broker, started);
    let (program, args) = (context.program.clone(), context.args.clone());
    let mut check = StartCheck::new(program, args, context.settings, watcher.paths(), started);
    let last_read = check.last_read();
    let requests = broker
        .files()
        .map(|files| files.attach(Box::new(move || check.run())));
    let reload = |watcher: &mut Watcher<'_>| reload(&broker, watcher, &last_read, context);
    let tick = |watcher: &mut Watcher<'_>| {
        watcher.poll();
        if let Some(request) = requests.as_ref().and_then(|all| all.try_recv().ok()) {
            log::info!("reading files again (API)");
            // the caller may have stopped waiting
            let _ = request.send(reload(watcher));
        }
    };
    while let Some(signal) = signals.next(watch::POLL_INTERVAL, || tick(&mut watcher)) {
        if signal != Signal::SIGHUP {
            // a node that its cluster has excluded sends SIGTERM to itself
            match broker.exclusion() {
                Some(cause) => log::info!(cause = cause; "server draining"),
                None => log::info!(signal = signal.as_str(); "server draining"),
            }
            break;
        }
        log::info!("reading files again (SIGHUP)");
        let outcomes = reload(&mut watcher);
        let refused = outcomes.iter().filter_map(Outcome::cause);
        let errors = refused.filter(|(_, awaits_restart)| !awaits_restart);
        let errors = String::from_iter(errors.map(|(why, _)| format!("{why}\n")));
        context.notifier.write_reload_errors(&errors);
    }
    drop(requests);
    let drain_max = context.settings.limits.drain_timeout;
    context.notifier.stopping(drain_max);
    match broker.drain_with(drain_max, &|| signals.is_repeated()) {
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

/// Reads every reloadable file again. If a file is invalid, its previous contents stay in force.
fn reload(
    broker: &Broker,
    watcher: &mut Watcher<'_>,
    last_read: &LastRead,
    context: &Context<'_>,
) -> Vec<Outcome> {
    // the status of a node that waits for its cluster must not become "serving"
    let is_serving = broker.is_serving();
    if is_serving {
        context.notifier.reloading();
    }
    context.log.reopen();
    let mut outcomes = watcher.reload_all();
    outcomes.extend(reload::settings(
        context.program,
        context.args,
        context.settings,
        |now| {
            last_read.set_settings(now);
            broker.apply_settings(now)
        },
    ));
    last_read.note_reload(&outcomes);
    if let Some(files) = broker.files() {
        files.record_reload(&outcomes, true);
    }
    outcomes.iter().for_each(Outcome::log);
    if is_serving {
        context.notifier.ready(SERVING);
    }
    outcomes
}

/// What `--version` prints. scripts/package.sh or build.rs names the commit; a build in a working tree has none.
fn version() -> String {
    let release = env!("CARGO_PKG_VERSION");
    match option_env!("CORQTT_BUILD_COMMIT") {
        None | Some("") => format!("corqtt {release}\n"),
        Some(commit) => format!("corqtt {release} ({commit})\n"),
    }
}

/// Writes to standard output, and ignores errors such as a closed pipe.
fn print(text: &str, code: u8) -> ExitCode {
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
    ExitCode::from(code)
}
