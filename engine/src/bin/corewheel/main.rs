//! The `corewheel` program: reads what is wanted, starts it, says what happened.

mod admin_client;
mod config;
mod demo;
mod gateway_process;
mod healthcheck;
mod hot_restart;
mod sd_notify;
mod tools;

use clap::{CommandFactory, Parser, Subcommand};
use engine::config::args::{IoChoice, ServerConfig, ServerOptions};
use engine::config::settings::{Settings, addresses};
use engine::mesh::slot_map::CoreId;
use engine::runtime::banner::banner;
use engine::runtime::server::{Server, ServerError};
use engine::shared_state::SharedState;
use engine::telemetry::capacity_forecast;
use engine::telemetry::logging;
use gateway_process::GatewayProcess;
use netio::signals::{Signal, Signals};
use netio::{Backend, Choice, Epoll, Options, Uring};
use std::io::{ErrorKind, Write};
use std::net::{SocketAddr, TcpListener};
use std::process::ExitCode;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tools::backup::archive::Archiver;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Exit codes: a wrong command line, and a server that could not start or failed.
const EXIT_USAGE: u8 = 2;
const EXIT_FAILED: u8 = 1;

/// A thread-per-core data engine that any Redis client can use.
#[derive(Parser)]
#[command(name = "corewheel", version, arg_required_else_help = true, after_help = EXAMPLES)]
struct Program {
    #[command(subcommand)]
    what: Command,
}

const EXAMPLES: &str = "Examples:
  corewheel server                         serve port 6379 on every core
  corewheel server --cores 0-3 --maxmemory 4gb --maxmemory-policy allkeys-lfu
  corewheel demo                           try it: a free port, sample data, a gentle load
  corewheel cli SET greeting hello         talk to it; without a command, a conversation
  corewheel status                         how is it, and is anything wrong
  corewheel doctor                         what would make it better, and what to type
  corewheel tune                           what this machine could do better; changes nothing yet
  corewheel bench --rate 50k --duration 10s    how fast is it, told truthfully
  corewheel import dump.rdb --to 127.0.0.1:6379    move here from Redis
  corewheel export rdb dump.rdb --from 127.0.0.1:6379    and away
  corewheel backup create --dir /var/lib/corewheel --to /mnt/backups
  corewheel completions bash > /etc/bash_completion.d/corewheel";

#[derive(Subcommand)]
enum Command {
    /// Serve Redis clients until stopped.
    #[command(after_help = SERVER_EXAMPLES)]
    Server(Box<ServerOptions>),
    /// Check, show and compare settings.
    Config(config::ConfigOptions),
    /// Try it: an in-memory server on a free port with sample data and a gentle load.
    Demo(demo::DemoOptions),
    /// Talk to a server: one command, commands from the standard input, or a conversation.
    Cli(Box<terminal::cli::CliOptions>),
    /// Say how a server is, on one screen.
    Status(Box<terminal::status::StatusOptions>),
    /// Watch a server live: cores, commands, slow requests, clients, memory.
    Top(Box<terminal::top::TopOptions>),
    /// Examine a server and the machine below it: what is wrong, why it matters, what to type.
    Doctor(Box<terminal::doctor::DoctorOptions>),
    /// Make this machine as a server wants it: shows what would change, changes it, takes it back.
    Tune(terminal::tune::TuneOptions),
    /// Measure a server: this one, Redis, Valkey or memcached.
    Bench(Box<loadgen::Options>),
    /// Bring the data of a Redis or Valkey server into this one.
    Import(Box<tools::import::ImportOptions>),
    /// Look through a server's directory: what is whole, what a crash tore, what is damaged. Changes nothing.
    #[command(after_help = CHECK_HELP)]
    Check(tools::integrity::CheckOptions),
    /// Decide about a damaged directory, so that a server starts on it again.
    #[command(after_help = REPAIR_HELP)]
    Repair(tools::integrity::RepairOptions),
    /// Write what a running server holds into a file.
    Export(Box<tools::export::ExportOptions>),
    /// Take, list, verify and prune backups of a server's directory.
    Backup(tools::backup::BackupOptions),
    /// Make a directory from a backup, as it was at any moment.
    Restore(tools::backup::restore::RestoreOptions),
    /// Say by the exit status whether a server serves clients: for containers.
    Healthcheck(healthcheck::HealthcheckOptions),
    /// What a server starts beside itself.
    #[command(hide = true)]
    Gateway,
    /// What a server starts to be replaced.
    #[command(hide = true)]
    Launch {
        /// The program and its arguments.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        command: Vec<std::ffi::OsString>,
    },
    /// Print completions for a shell.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages into a directory.
    Man {
        /// The directory; it must exist.
        directory: std::path::PathBuf,
    },
}

const SERVER_EXAMPLES: &str = "Examples:
  corewheel server --port 6380 --bind 0.0.0.0 --requirepass-file /etc/corewheel/password
  corewheel server --unixsocket /run/corewheel.sock --io epoll
  corewheel server --config /etc/corewheel/corewheel.toml --set timeout=300

Every setting of CONFIG GET may be given by --set or in the file. SIGTERM and SIGINT stop gracefully; a second one at once.
SIGHUP reads the settings again. SIGUSR2 starts the program that is installed now in this one's place; clients stay connected.";

const CHECK_HELP: &str = "No server may use the directory meanwhile.
Exit status: 0 whole, 1 a crash tore a write that nobody was promised, 3 damaged, 2 cannot tell.";

const REPAIR_HELP: &str =
    "Copy the directory first. Nothing is deleted: files that are replaced stay, with .damaged behind their names. Says what is lost.
Where a server starts by itself, nothing is changed.";

fn main() -> ExitCode {
    let program = Program::parse();
    logging::begin();
    match program.what {
        Command::Server(options) => match options.clone().into_config() {
            Ok(config) => serve(config, *options),
            Err(unusable) => complain(EXIT_USAGE, &unusable),
        },
        Command::Config(options) => config::run(options),
        Command::Demo(options) => demo::run(options),
        Command::Cli(options) => terminal::cli::run(*options),
        Command::Status(options) => terminal::status::run(*options),
        Command::Top(options) => terminal::top::run(*options),
        Command::Doctor(options) => terminal::doctor::run(*options),
        Command::Tune(options) => terminal::tune::run(options),
        Command::Bench(options) => loadgen::run(*options),
        Command::Import(options) => tools::import::run(*options),
        Command::Gateway => {
            // It was started as /proc/self/exe, and `ps` and `top` would call it "exe".
            let _ = std::fs::write("/proc/self/comm", "corewheel-http");
            gateway_process::serve()
        }
        Command::Launch { command } => hot_restart::launch(&command),
        Command::Healthcheck(options) => healthcheck::run(&options),
        Command::Check(options) => tools::integrity::check(options),
        Command::Repair(options) => tools::integrity::repair(options),
        Command::Export(options) => tools::export::run(*options),
        Command::Backup(options) => tools::backup::run(options),
        Command::Restore(options) => tools::backup::restore::run(options),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Program::command(), "corewheel", &mut script);
            print_out(&script, ExitCode::SUCCESS)
        }
        Command::Man { directory } => match clap_mangen::generate_to(Program::command(), &directory) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => complain(EXIT_FAILED, &format!("cannot write into {}: {error}", directory.display())),
        },
    }
}

/// The life of a server: start, banner, wait for a signal, drain, end.
fn serve(config: ServerConfig, options: ServerOptions) -> ExitCode {
    let signals = match Signals::block() {
        Ok(signals) => signals,
        Err(error) => return complain(EXIT_FAILED, &format!("cannot block signals: {error}")),
    };
    logging::switch(config.settings.logging.clone());
    let (archive, gateway) = (config.archive.clone(), config.gateway.clone());
    let records = [("--audit-log", config.audit_log.clone()), ("--access-log", config.access_log.clone())];
    let started = if options.take_over {
        hot_restart::start(config).map(|(machine, predecessor)| (machine, Some(predecessor)))
    } else {
        start(config).map(|machine| (machine, None)).map_err(|failure| failure.to_string())
    };
    let (machine, predecessor) = match started {
        Ok(started) => started,
        Err(why) => return complain(EXIT_FAILED, &why),
    };
    let shared = machine.shared.clone();
    for ((flag, path), record) in records.into_iter().zip([&shared.audit, &shared.accesses]) {
        if let Some(path) = path
            && let Err(error) = record.begin(&path)
        {
            shared.stop();
            let _ = machine.join();
            return complain(EXIT_USAGE, &format!("{flag}: cannot write {}: {error}", path.display()));
        }
    }
    if let Err(error) = capacity_forecast::watch(machine.shared.clone(), &machine.settings) {
        tracing::warn!(%error, "no thread that foretells when memory and the disk will be full");
    }
    let archiver = match archive.map(|archive| Archiver::begin(archive, machine.shared.clone())).transpose() {
        Ok(archiver) => archiver,
        Err(why) => {
            machine.shared.stop();
            let _ = machine.join();
            return complain(EXIT_USAGE, &why);
        }
    };
    let begin = |(config, door)| GatewayProcess::begin(config, door, &machine.settings, predecessor.is_some());
    let beside = gateway.as_ref().zip(machine.settings.door.as_ref()).map(begin).transpose();
    let (beside, listening) = match beside {
        Ok(begun) => begun.unzip(),
        Err(error) => {
            tracing::warn!(%error, "no thread for the gateway: there is no HTTP and no gRPC");
            (None, None)
        }
    };
    let listening = listening.flatten().unwrap_or_default();
    if let Some(predecessor) = predecessor {
        predecessor.dismiss();
    }
    print!("{}", banner(&machine, &listening.http, &listening.grpc));
    sd_notify::tell_when_ready(machine.shared.clone());
    heed_signals(&machine, signals, Some(options));
    let ended = machine.join();
    shared.audit.end();
    if let Some(archiver) = archiver {
        archiver.end(ended.is_ok());
    }
    if let (Ok(()), Some(heir)) = (&ended, shared.succession.heir()) {
        return hot_restart::end(&shared, heir, beside);
    }
    if let Some(beside) = beside {
        beside.end();
    }
    match ended {
        Ok(()) => {
            // The words that people look for in the logs of Redis.
            tracing::info!("the server is now ready to exit, bye bye");
            ExitCode::SUCCESS
        }
        Err(failure) => complain(EXIT_FAILED, &failure),
    }
}

/// Starts the server on the kernel interface asked for, or on the best there is.
pub(crate) fn start(config: ServerConfig) -> Result<Server, ServerError> {
    let ServerConfig { mut settings, io, may_lack_ports, .. } = config;
    fit_descriptors(&mut settings);
    if may_lack_ports {
        fit_ports(&mut settings);
    }
    let choice = match io {
        IoChoice::Auto => Choice::Auto,
        IoChoice::Uring => Choice::Uring,
        IoChoice::Epoll => Choice::Epoll,
    };
    match netio::choose(choice).map_err(|refused| ServerError::Open(CoreId(0), refused.to_string()))? {
        Backend::Uring => Server::start(settings, |_| Uring::open(Options::default()).map_err(|refused| refused.to_string())),
        Backend::Epoll { stepped_down } => {
            Server::start(settings, move |_| Epoll::open(Options::default(), stepped_down.clone()).map_err(|error| error.to_string()))
        }
    }
}

/// Lets the cores do without ports of their own where another program has one: a second server on the next port would want some of the first one's.
fn fit_ports(settings: &mut Settings) {
    let Some(first) = settings.cluster_port_first else { return };
    let last = first + settings.cpus.len() as u16 - 1;
    let is_taken = |address| {
        let is_ours = netio::inherited_listeners::is_left(&netio::Listen::Tcp(address));
        !is_ours && TcpListener::bind(address).is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
    };
    let addresses = addresses(&settings.bind);
    let wanted = || (first..=last).flat_map(|port| addresses.iter().map(move |ip| SocketAddr::new(*ip, port)));
    // The sockets of a server that was killed close a moment after it.
    let is_free = |attempt: u32| {
        std::thread::sleep(Duration::from_millis(if attempt == 0 { 0 } else { 25 }));
        !wanted().any(is_taken)
    };
    if !(0..=20).any(is_free) {
        settings.cluster_port_first = None;
        tracing::warn!(
            "another program has one of the ports {first} to {last}: cores have none of their own; --cluster-port-first gives them others"
        );
    }
}

/// Sees to it that every client can have a descriptor, or lowers the number of clients to what there are.
fn fit_descriptors(settings: &mut Settings) {
    /// For listeners, rings and eventfds: a few of each core.
    const OWN_EACH_CORE: u64 = 32;
    let own = OWN_EACH_CORE * (settings.cpus.len() as u64 + 1);
    let wanted = u64::from(settings.clients_max) + own;
    match netio::placement::raise_descriptor_limit(wanted) {
        Ok(limit) if limit < wanted => {
            settings.clients_max = u32::try_from(limit.saturating_sub(own)).unwrap_or(u32::MAX).max(1);
            tracing::warn!(
                "this process may have {limit} descriptors, which is enough for {} clients; raise `ulimit -n` to {wanted} for all",
                settings.clients_max
            );
        }
        Ok(_) => {}
        Err(error) => tracing::warn!(%error, "cannot tell how many descriptors there may be"),
    }
}

/// The first signal to stop asks the cores to, after `drain-delay-s`; the next ends that delay, or does not wait for them. `SIGHUP` takes what
/// `options` name as it is now, `SIGUSR2` lets another process of the same options take over.
pub(crate) fn heed_signals(machine: &Server, signals: Signals, options: Option<ServerOptions>) {
    let (shared, settings, door) = (machine.shared.clone(), machine.settings.clone(), machine.settings.door.clone());
    let waiter = std::thread::Builder::new().name("signals".into());
    let spawned = waiter.spawn(move || {
        let mut giver: Option<JoinHandle<()>> = None;
        let mut passwords = settings.said_passwords.clone();
        while let Ok(signal) = signals.wait() {
            match (signal, options.as_ref().zip(door.as_ref())) {
                (Signal::Stop(name), _) if !shared.is_leaving() => leave(name, &shared, shared.settings.get(&settings).drain_delay_s),
                (Signal::Stop(name), _) if !shared.is_stopping() => stop(name, &shared),
                (Signal::Stop(_), _) => std::process::exit(i32::from(EXIT_FAILED)),
                (Signal::GiveWay, None) => tracing::info!("SIGUSR2: no other process can take over from this one"),
                (Signal::GiveWay, Some(_)) if giver.as_ref().is_some_and(|giver| !giver.is_finished()) => {
                    tracing::info!("SIGUSR2: another process is about to take over already");
                }
                (Signal::GiveWay, Some(_)) => {
                    // On a thread of its own, because this one must hear whoever wants the server to stop.
                    let (shared, settings) = (shared.clone(), settings.clone());
                    let spawned = std::thread::Builder::new().name("handover".into()).spawn(move || hot_restart::give(&shared, &settings));
                    giver = spawned.inspect_err(|error| tracing::error!(%error, "SIGUSR2: no thread could be started")).ok();
                }
                (Signal::Reload, None) => tracing::info!("SIGHUP: there are no settings to read again"),
                (Signal::Reload, Some((options, door))) => {
                    // Whoever has moved them away waits for new ones.
                    [&shared.audit, &shared.accesses].iter().for_each(|log| log.reopen());
                    match config::reload(options, door, &mut passwords) {
                        Ok(told) if told.is_empty() => tracing::info!("SIGHUP: settings were read again, and are as before"),
                        Ok(told) => told.iter().for_each(|what| tracing::info!("SIGHUP: {what}")),
                        Err(why) => tracing::error!("SIGHUP: nothing was changed: {why}"),
                    }
                }
            }
        }
    });
    if let Err(error) = spawned {
        tracing::warn!(%error, "no thread for signals; stop the server with SHUTDOWN");
    }
}

/// Stops the server after `delay_s`. Until then it serves, and says to load balancers that it will not for long.
fn leave(signal: &'static str, shared: &Arc<SharedState>, delay_s: u32) {
    sd_notify::tell("STOPPING=1");
    if delay_s == 0 {
        return stop(signal, shared);
    }
    tracing::info!("{signal}: /readyz says so; clients are served for another {delay_s} s, or until the next signal");
    shared.drain();
    let board = shared.clone();
    let wait = move || {
        std::thread::sleep(Duration::from_secs(delay_s.into()));
        if !board.is_stopping() {
            stop("drain-delay-s is over", &board);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("drain".into()).spawn(wait) {
        tracing::warn!(%error, "no thread that waits for load balancers");
        stop(signal, shared);
    }
}

fn stop(why: &str, shared: &SharedState) {
    tracing::info!("{why}: taking no more clients, answering what is under way");
    shared.stop();
}

/// Prints all of `text`, or as much as somebody reads, and gives the exit status back.
pub(crate) fn print_out(text: &[u8], status: ExitCode) -> ExitCode {
    match std::io::stdout().write_all(text) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            complain(EXIT_FAILED, &format!("cannot write to the standard output: {error}"))
        }
        _ => status,
    }
}

pub(crate) fn complain(code: u8, what: &dyn std::fmt::Display) -> ExitCode {
    eprintln!("corewheel: {what}");
    ExitCode::from(code)
}
