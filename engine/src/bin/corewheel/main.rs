//! The `corewheel` binary: subcommand dispatch, and the server's startup, signal handling and
//! shutdown.

// Replaces the print macros with versions that tolerate a closed pipe.
#[macro_use]
extern crate client;

mod access_edits;
mod admin_client;
mod certificates;
mod cluster_backups;
mod config_command;
mod connect;
mod daemon;
mod data_directory;
mod demo;
mod force_recover;
mod gateway_process;
mod healthcheck;
mod help;
mod hot_restart;
mod import_expiry;
mod redis_files;
mod reload;
mod replay_server;
mod request_logs;
mod sd_notify;
mod sql_process;
mod timeline;

use base::slot_map::CoreId;
use clap::{CommandFactory, Parser, Subcommand};
use config::args::{IoChoice, LoadedConfig, ServerArgs, ServerConfig};
use config::baseline::SettingsBaseline;
use config::settings::{Settings, addresses};
use daemon::Daemon;
use engine::memory::capacity_forecast;
use engine::runtime::server::{Server, ServerError};
use engine::shared_state::SharedState;
use gateway_process::GatewayProcess;
use netio::signals::{Signal, Signals};
use netio::{Backend, Choice};
use persistence::snapshot::AfterSave;
use persistence::spill::SpillSpace;
use reload::Reloader;
use std::io::{ErrorKind, Write};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use telemetry::logging;
use tools::backup::archive::Archiver;
use tools::{EXIT_FAILED, EXIT_USAGE, complain};

#[global_allocator]
static ALLOCATOR: engine::memory::Allocator = engine::memory::Allocator;

/// A thread-per-core, Redis-compatible data engine.
#[derive(Parser)]
#[command(name = "corewheel", version, arg_required_else_help = true, after_help = EXAMPLES)]
struct Program {
    #[command(subcommand)]
    what: Command,
}

const EXAMPLES: &str = "Examples:
  corewheel server                       Serve on port 6379 using all cores
  corewheel server --cache               The same, evicting keys when memory is full
  corewheel server redis.conf            Start from a Redis configuration file and its data
  corewheel demo                         Try it with sample data
  corewheel cli SET greeting hello       Run a command; omit it for a prompt
  corewheel status                       Show the server's status
  corewheel cluster status               Show the members of a replica set
  corewheel doctor                       Diagnose problems
  corewheel tune                         Preview kernel tuning
  corewheel bench --rate 50k --duration 10s
  corewheel import dump.rdb -p 6379
  corewheel export rdb dump.rdb -p 6379
  corewheel backup create --dir /var/lib/corewheel --to /mnt/backups
  corewheel completions bash > /etc/bash_completion.d/corewheel";

#[derive(Subcommand)]
enum Command {
    /// Run the server.
    #[command(
        after_help = help::SERVER_SHORT,
        after_long_help = help::SERVER_LONG,
        mut_args = help::shorten_server_flag
    )]
    Server {
        #[command(flatten)]
        args: Box<ServerArgs>,
        /// Marks the background process started by `daemonize yes`.
        #[arg(long, hide = true)]
        daemon_child: bool,
        /// Marks a node of `demo --nodes`, which must not outlive the demo.
        #[arg(long, hide = true)]
        exit_with_parent: bool,
    },
    /// Check, show and compare settings.
    Config(config_command::ConfigOptions),
    /// Run a demo server or replica set with sample data and a light load.
    Demo(demo::DemoOptions),
    /// Send commands to a server, interactively or from arguments or standard input.
    Cli(Box<terminal::cli::CliOptions>),
    /// Run SQL, interactively or from arguments, files or standard input.
    Sql(Box<terminal::sql::SqlOptions>),
    /// Show a summary of a server's status.
    Status(Box<terminal::status::StatusOptions>),
    /// Inspect and change a replica set or sharded cluster.
    Cluster(Box<terminal::cluster::ClusterOptions>),
    /// Link a namespace with clusters in other regions, so that all of them accept writes.
    Region(Box<terminal::region::RegionOptions>),
    /// Monitor cores, commands, slow requests, clients and memory.
    Top(Box<terminal::top::TopOptions>),
    /// Diagnose a server and its host, and suggest fixes.
    Doctor(Box<terminal::doctor::DoctorOptions>),
    /// Print the versioned keys under a prefix, then every change.
    Watch(Box<terminal::coordination::watch::WatchOptions>),
    /// Run a command while holding a distributed lock.
    Lock(Box<terminal::coordination::lock::LockOptions>),
    /// Define, run and inspect state machines.
    Machine(Box<terminal::machine::MachineOptions>),
    /// Add, schedule, inspect and run jobs.
    Job(Box<terminal::job::JobOptions>),
    /// Preview, apply or revert kernel tuning.
    Tune(terminal::tune::TuneOptions),
    /// Benchmark Corewheel, Redis, Valkey or memcached.
    Bench(Box<loadgen::Options>),
    /// Import data from a file or from a Redis, Valkey or etcd server.
    Import(Box<tools::import::ImportOptions>),
    /// Check a data directory for corruption without modifying it.
    #[command(after_help = CHECK_HELP)]
    Check(tools::integrity::CheckOptions),
    /// Repair a corrupt data directory.
    #[command(after_help = REPAIR_HELP)]
    Repair(tools::integrity::RepairOptions),
    /// Export a running server's data to a file.
    Export(Box<tools::export::ExportOptions>),
    /// Mirror PostgreSQL tables into a server, or write its keys to PostgreSQL or SQLite.
    #[command(disable_help_flag = true)]
    Connect {
        /// The arguments of corewheel-connect; --help lists them.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<std::ffi::OsString>,
    },
    /// Create, list, verify, copy and prune backups.
    Backup(tools::backup::BackupOptions),
    /// Restore a data directory from a backup, optionally to a point in time.
    Restore(tools::backup::restore::RestoreOptions),
    /// Exit with status 0 if the server is ready, for container health checks.
    Healthcheck(healthcheck::HealthcheckOptions),
    /// Internal: the HTTP and gRPC gateway process.
    #[command(hide = true)]
    Gateway,
    /// Internal: starts the new process during a hot restart.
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

const CHECK_HELP: &str = "The directory must not be in use by a server.
Exit status: 0 intact, 1 an unacknowledged write was torn by a crash, 2 the check could not run, 3 \
    corrupt.";

const REPAIR_HELP: &str = "Copy the directory first. Replaced files are kept with the suffix \
    .damaged, and any data loss is reported.
A directory that the server can already open is left unchanged.";

fn main() -> ExitCode {
    // Builds for tests unwind, which would hide a panic on a background thread. Release builds
    // abort.
    #[cfg(panic = "unwind")]
    {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            report(panic);
            std::process::abort();
        }));
    }
    let program = parse_command_line();
    // The server starts logging once it has opened its log file.
    if !matches!(program.what, Command::Server { .. }) {
        logging::begin();
    }
    match program.what {
        Command::Server {
            args,
            daemon_child,
            exit_with_parent,
        } => {
            if exit_with_parent
                && let Err(error) = rustix::process::set_parent_process_death_signal(Some(
                    rustix::process::Signal::KILL,
                ))
            {
                return complain(
                    EXIT_FAILED,
                    &format!("cannot watch the parent process: {error}"),
                );
            }
            run_server(*args, daemon_child)
        }
        Command::Cluster(options) => terminal::cluster::run(*options),
        Command::Region(options) => terminal::region::run(*options),
        Command::Config(options) => config_command::run(options),
        Command::Demo(options) => demo::run(options),
        Command::Cli(options) => terminal::cli::run(*options),
        Command::Sql(options) => terminal::sql::run(*options),
        Command::Status(options) => terminal::status::run(*options),
        Command::Top(options) => terminal::top::run(*options),
        Command::Doctor(options) => terminal::doctor::run(*options),
        Command::Watch(options) => terminal::coordination::watch::run(&options),
        Command::Lock(options) => terminal::coordination::lock::run(&options),
        Command::Machine(options) => terminal::machine::run(*options),
        Command::Job(options) => terminal::job::run(*options),
        Command::Tune(options) => terminal::tune::run(options),
        Command::Bench(options) => loadgen::run(*options),
        Command::Import(options) => tools::import::run(*options, replay_server::with_server),
        Command::Gateway => {
            // The process was started as /proc/self/exe, so `ps` and `top` would show it as "exe".
            let _ = std::fs::write("/proc/self/comm", "corewheel-http");
            gateway_process::serve()
        }
        Command::Launch { command } => hot_restart::launch(&command),
        Command::Healthcheck(options) => healthcheck::run(&options),
        Command::Check(options) => tools::integrity::check(options),
        Command::Repair(options) => tools::integrity::repair(options),
        Command::Export(options) => tools::export::run(*options),
        Command::Connect { arguments } => connect::run(&arguments),
        Command::Backup(options) => tools::backup::run(options),
        Command::Restore(options) => tools::backup::restore::run(options),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Program::command(), "corewheel", &mut script);
            print_out(&script, ExitCode::SUCCESS)
        }
        Command::Man { directory } => {
            match clap_mangen::generate_to(Program::command(), &directory) {
                Ok(()) => ExitCode::SUCCESS,
                Err(error) => complain(
                    EXIT_FAILED,
                    &format!("cannot write into {}: {error}", directory.display()),
                ),
            }
        }
    }
}

fn parse_command_line() -> Program {
    let args: Vec<_> = std::env::args_os().collect();
    let takes_server_args = args
        .get(1)
        .is_some_and(|command| command == "server" || command == "config");
    if takes_server_args {
        return Program::parse_from(ServerArgs::normalize(args));
    }
    Program::try_parse_from(&args).unwrap_or_else(|error| {
        let lacks_value = error.kind() == clap::error::ErrorKind::InvalidValue;
        match help::for_bare_host_flag(&args).filter(|_| lacks_value) {
            Some(args) => Program::parse_from(args),
            None => error.exit(),
        }
    })
}

/// Loads the configuration, sets up the process and serves.
fn run_server(args: ServerArgs, is_daemon_child: bool) -> ExitCode {
    let LoadedConfig {
        mut config,
        sources,
        warnings,
    } = match args.load() {
        Ok(loaded) => loaded,
        Err(error) => return complain(EXIT_USAGE, &error),
    };
    let take_over = args.options.take_over;
    let daemon = Daemon::new(&config.settings, is_daemon_child, take_over);
    if let Some(status) = daemon.enter() {
        return status;
    }
    logging::begin();
    logging::switch(config.settings.logging.clone());
    logging::hide_user_data(config.settings.hides_user_data);
    warnings
        .iter()
        .for_each(|warning| tracing::warn!("{warning}"));
    // In a hot restart, the previous process has prepared the directory and still uses it.
    let is_dir_named = args.source_of("dir", &sources).is_some();
    if !take_over && let Err(why) = data_directory::prepare(&config, &sources, is_dir_named) {
        return complain(EXIT_FAILED, &why);
    }
    if let Err(why) = request_logs::check(&config) {
        return complain(EXIT_USAGE, &why);
    }
    // This may lower `maxclients`, which is not a run-time change. A hot restart also needs a
    // descriptor for each transferred client.
    fit_descriptors(&mut config.settings);
    let baseline = SettingsBaseline::new(args.clone(), &sources, &config.settings);
    let reloader = Reloader::new(args, sources, &config.settings);
    serve(config, take_over, &daemon, reloader, baseline)
}

/// Runs the server from startup to shutdown.
fn serve(
    config: ServerConfig,
    take_over: bool,
    daemon: &Daemon,
    reloader: Reloader,
    baseline: SettingsBaseline,
) -> ExitCode {
    let signals = match Signals::block() {
        Ok(signals) => signals,
        Err(error) => return complain(EXIT_FAILED, &format!("cannot block signals: {error}")),
    };
    let peer_buckets = match tools::discovery::PeerBuckets::open(&config.settings) {
        Ok(buckets) => buckets,
        Err(why) => return complain(EXIT_USAGE, &why),
    };
    let archive = config.archive.clone();
    let gateway = config.gateway.clone();
    let started = if take_over {
        hot_restart::start(config, &baseline)
            .map(|(server, predecessor)| (server, Some(predecessor)))
    } else {
        start(config)
            .map(|server| (server, None))
            .map_err(|failure| failure.to_string())
    };
    let (server, predecessor) = match started {
        Ok(started) => started,
        Err(why) => return complain(EXIT_FAILED, &why),
    };
    let shared = server.shared.clone();
    shared.set_arguments(reloader.args().clone());
    let carried = shared
        .settings_baseline
        .get_or_init(|| baseline)
        .changes_in(&server.settings);
    import_expiry::watch(&server);
    if let Err(error) = capacity_forecast::start(server.shared.clone(), &server.settings) {
        tracing::warn!(%error, "cannot start the capacity forecast thread");
    }
    if let Err(error) = certificates::watch(server.shared.clone(), server.settings.clone()) {
        tracing::warn!(
            %error,
            "cannot start the certificate thread; reload renewed certificates with SIGHUP"
        );
    }
    if let Some(Err(error)) = server
        .settings
        .dir
        .clone()
        .map(|dir| timeline::watch(server.shared.clone(), dir))
    {
        tracing::warn!(
            %error,
            "cannot start the timeline thread; a copy of the data directory may not be recognized"
        );
    }
    let archiver = match archive
        .map(|archive| Archiver::begin(archive, server.shared.clone()))
        .transpose()
    {
        Ok(archiver) => archiver,
        Err(why) => {
            server.shared.stop();
            let _ = server.join();
            return complain(EXIT_USAGE, &why);
        }
    };
    if let Some(Err(error)) = shared
        .replica_set
        .handle()
        .map(|handle| peer_buckets.start(handle))
    {
        tracing::error!(%error, "cannot start the discovery thread");
    }
    cluster_backups::enable(&shared, &server.settings);
    daemon.started();
    if let (Some(_), Some(socket)) = (shared.replica_set.handle(), &server.settings.door)
        && let Err(error) = engine::cluster::forward::start(shared.clone(), socket)
    {
        tracing::warn!(
            %error,
            "cannot route to the leader; HTTP and gRPC requests for data will fail"
        );
    }
    if let Err(error) = access_edits::watch(shared.clone(), server.settings.clone()) {
        server.shared.stop();
        let _ = server.join();
        return complain(
            EXIT_FAILED,
            &format!("cannot start the access thread: {error}"),
        );
    }
    let source_of = |name: &str| {
        let is_carried = predecessor.is_some() && carried.iter().any(|change| change.name == name);
        if is_carried {
            Some("runtime".to_owned())
        } else {
            reloader.source_of(name)
        }
    };
    let begin = |(config, socket)| {
        GatewayProcess::begin(
            config,
            socket,
            &server.settings,
            source_of,
            predecessor.is_some(),
        )
    };
    let gateway_process = gateway
        .as_ref()
        .zip(server.settings.door.as_ref())
        .map(begin)
        .transpose();
    let (gateway_process, listening) = match gateway_process {
        Ok(begun) => begun.unzip(),
        Err(error) => {
            tracing::warn!(
                %error,
                "cannot start the gateway supervisor; HTTP and gRPC are unavailable"
            );
            (None, None)
        }
    };
    let listening = listening.flatten().unwrap_or_default();
    if let Some(predecessor) = predecessor {
        predecessor.release_predecessor();
    }
    print!("{}", gateway_process::banner(&server, &listening));
    sd_notify::notify_when_ready(server.shared.clone());
    handle_signals(&server, signals, Some(reloader));
    let settings = server.settings.clone();
    let ended = server.join();
    shared.audit.end();
    if let Some(dir) = &settings.dir {
        timeline::create_if_missing(&shared, dir);
    }
    if let Some(archiver) = archiver {
        archiver.end(ended.is_ok());
    }
    if let (Ok(()), Some(successor)) = (&ended, shared.succession.successor()) {
        return hot_restart::end(
            &shared,
            &shared.settings.get(&settings),
            successor,
            gateway_process,
        );
    }
    if let Some(gateway_process) = gateway_process {
        gateway_process.end();
    }
    match ended {
        Ok(()) if shared.cluster.is_recovery_requested() => {
            let Err(error) = force_recover::restart_alone(&shared, &settings);
            complain(EXIT_FAILED, &format!("forced recovery failed: {error}"))
        }
        Ok(()) => {
            // Scripts search for this Redis log message.
            tracing::info!("the server is now ready to exit, bye bye");
            ExitCode::SUCCESS
        }
        Err(failure) => complain(EXIT_FAILED, &failure),
    }
}

/// Starts the workers on the selected I/O backend.
pub(crate) fn start(config: ServerConfig) -> Result<Server, ServerError> {
    let logs = request_logs::paths(&config);
    let ServerConfig {
        mut settings,
        io,
        may_lack_ports,
        ..
    } = config;
    check_spill_resources(&settings).map_err(|why| ServerError::Open(CoreId(0), why))?;
    fit_descriptors(&mut settings);
    gateway_process::start_coordinator(&settings).map_err(ServerError::Thread)?;
    if may_lack_ports {
        fit_ports(&mut settings);
    }
    let open_logs = |shared: &SharedState| request_logs::open(&logs, shared);
    Server::start_native(settings, choose_backend(io)?, &open_logs)
}

fn choose_backend(io: IoChoice) -> Result<Backend, ServerError> {
    let choice = match io {
        IoChoice::Auto => Choice::Auto,
        IoChoice::Uring => Choice::Uring,
        IoChoice::Epoll => Choice::Epoll,
    };
    netio::choose(choice).map_err(|refused| ServerError::Open(CoreId(0), refused.to_string()))
}

/// Disables or moves the per-core ports if one is in use, as happens when two servers have adjacent
/// main ports.
fn fit_ports(settings: &mut Settings) {
    let Some(first) = settings.cluster_port_first else {
        return;
    };
    let last = first + settings.cpus.len() as u16 - 1;
    let is_taken = |address| {
        let is_ours = netio::inherited_listeners::is_left(&netio::Listen::Tcp(address));
        !is_ours && listening::is_in_use(address)
    };
    let addresses = addresses(&settings.bind);
    let wanted = || {
        (first..=last).flat_map(|port| addresses.iter().map(move |ip| SocketAddr::new(*ip, port)))
    };
    // The sockets of a killed server stay open briefly after it exits.
    let is_free = |attempt: u32| {
        std::thread::sleep(Duration::from_millis(if attempt == 0 { 0 } else { 25 }));
        !wanted().any(is_taken)
    };
    if !(0..=20).any(is_free) {
        // Cluster clients need these ports to fail over, and learn their numbers from the main
        // port.
        let is_usable = |port| {
            addresses
                .iter()
                .all(|ip| !is_taken(SocketAddr::new(*ip, port)))
        };
        let mut alternatives = (first.saturating_add(300)..u16::MAX - (last - first))
            .take(if settings.is_replica_set() { 500 } else { 0 });
        settings.cluster_port_first =
            alternatives.find(|start| (*start..=start + (last - first)).all(is_usable));
    }
    if settings.cluster_port_first.is_none() {
        tracing::warn!(
            "per-core ports are disabled because one of {first} to {last} is in use; choose others \
             with --cluster-port-first"
        );
    }
}

/// Fails if the spill files would leave no descriptors for clients, and warns if they cannot fit in
/// their file system.
fn check_spill_resources(settings: &Settings) -> Result<(), String> {
    const CLIENTS_MIN: u64 = 32;
    let limit_bytes = settings.disk_limit_bytes();
    let needed = own_descriptors(settings) + CLIENTS_MIN;
    let Some(dir) = settings.dir.as_ref().filter(|_| limit_bytes > 0) else {
        return Ok(());
    };
    let space = std::path::absolute(dir)
        .ok()
        .and_then(|dir| dir.ancestors().find_map(|dir| netio::disk_space(dir).ok()));
    if space.is_some_and(|space| space.total_bytes < limit_bytes) {
        tracing::warn!(
            "disk-limit exceeds the size of the file system of {}; maxmemory-policy applies when \
             that is full",
            dir.display()
        );
    }
    match netio::placement::raise_descriptor_limit(needed) {
        Ok(limit) if limit < needed => Err(format!(
            "this disk-limit needs {needed} open files, but `ulimit -n` allows {limit}"
        )),
        _ => Ok(()),
    }
}

/// The descriptors that the server needs apart from those of its clients.
fn own_descriptors(settings: &Settings) -> u64 {
    /// Descriptors per core for listeners, io_uring rings and eventfds.
    const RESERVED_PER_CORE: u64 = 32;
    let spill_files =
        SpillSpace::new(settings.disk_limit_bytes(), settings.cpus.len() as u16).segments_max();
    RESERVED_PER_CORE * (settings.cpus.len() as u64 + 1) + spill_files
}

/// Raises the open file limit to fit `maxclients`, or lowers `maxclients` to fit the limit.
fn fit_descriptors(settings: &mut Settings) {
    let own = own_descriptors(settings);
    let wanted = u64::from(settings.clients_max) + own;
    match netio::placement::raise_descriptor_limit(wanted) {
        Ok(limit) if limit < wanted => {
            settings.clients_max = u32::try_from(limit.saturating_sub(own))
                .unwrap_or(u32::MAX)
                .max(1);
            tracing::warn!(
                "the open file limit is {limit}, so maxclients is reduced to {}; raise `ulimit -n` \
                 to {wanted}",
                settings.clients_max
            );
        }
        Ok(_) => {}
        Err(error) => tracing::warn!(%error, "cannot read the open file limit"),
    }
}

/// Starts the signal thread. Successive stop signals begin the drain delay, begin shutdown, and
/// exit immediately. With a `reloader`, `SIGHUP` reloads the configuration and `SIGUSR2` starts a
/// hot restart.
pub(crate) fn handle_signals(server: &Server, signals: Signals, mut reloader: Option<Reloader>) {
    let shared = server.shared.clone();
    let settings = server.settings.clone();
    let socket = server.settings.door.clone();
    let waiter = std::thread::Builder::new().name("signals".into());
    let spawned = waiter.spawn(move || {
        let mut restart: Option<JoinHandle<()>> = None;
        while let Ok(signal) = signals.wait() {
            match (signal, reloader.as_mut().zip(socket.as_ref())) {
                (Signal::Stop(name), _) if !shared.is_shutting_down() => {
                    drain_and_stop(name, &shared, &settings)
                }
                (Signal::Stop(name), _) if !shared.is_stopping() => stop(name, &shared, &settings),
                (Signal::Stop(_), _) => std::process::exit(i32::from(EXIT_FAILED)),
                (Signal::GiveWay, None) => {
                    tracing::info!("SIGUSR2: hot restart is not available in this mode")
                }
                (Signal::GiveWay, Some(_))
                    if restart
                        .as_ref()
                        .is_some_and(|restart| !restart.is_finished()) =>
                {
                    tracing::info!("SIGUSR2: a hot restart is already in progress");
                }
                (Signal::GiveWay, Some(_)) => {
                    // Use another thread, so that this one still handles stop signals.
                    let shared = shared.clone();
                    let settings = settings.clone();
                    let spawned = std::thread::Builder::new()
                        .name("handover".into())
                        .spawn(move || hot_restart::hand_over(&shared, &settings));
                    restart = spawned
                        .inspect_err(|error| {
                            tracing::error!(
                                %error, "SIGUSR2: cannot start the hot restart thread"
                            )
                        })
                        .ok();
                }
                (Signal::Reload, None) => tracing::info!("SIGHUP: no configuration to reload"),
                (Signal::Reload, Some((reloader, socket))) => {
                    // Supports external log rotation.
                    daemon::reopen_log(&settings);
                    [&shared.audit, &shared.accesses]
                        .iter()
                        .for_each(|log| log.reopen());
                    match reloader.reload(&shared, &settings, socket) {
                        Ok(messages) if messages.is_empty() => {
                            tracing::info!("SIGHUP: configuration reloaded; no changes")
                        }
                        Ok(messages) => messages
                            .iter()
                            .for_each(|what| tracing::info!("SIGHUP: {what}")),
                        Err(why) => tracing::error!("SIGHUP: nothing was changed: {why}"),
                    }
                }
            }
        }
    });
    if let Err(error) = spawned {
        tracing::warn!(%error, "cannot start the signal thread; stop the server with SHUTDOWN");
    }
}

/// Fails the readiness probe, keeps serving for `drain-delay-s`, then stops.
fn drain_and_stop(signal: &'static str, shared: &Arc<SharedState>, settings: &Arc<Settings>) {
    let delay_s = shared.settings.get(settings).drain_delay_s;
    sd_notify::notify("STOPPING=1");
    if delay_s == 0 {
        return stop(signal, shared, settings);
    }
    tracing::info!(
        "{signal}: draining; /readyz now fails, and shutdown begins in {delay_s} s or at the next \
         signal"
    );
    shared.drain();
    let state = shared.clone();
    let initial = settings.clone();
    let wait = move || {
        std::thread::sleep(Duration::from_secs(delay_s.into()));
        if !state.is_stopping() {
            stop("drain-delay-s elapsed", &state, &initial);
        }
    };
    if let Err(error) = std::thread::Builder::new().name("drain".into()).spawn(wait) {
        tracing::warn!(%error, "cannot start the drain timer; stopping now");
        stop(signal, shared, settings);
    }
}

fn stop(why: &str, shared: &SharedState, settings: &Arc<Settings>) {
    shared.drain();
    if shared
        .save_if_needed(&shared.settings.get(settings), AfterSave::Stop)
        .is_some()
    {
        return;
    }
    tracing::info!("{why}: shutting down after in-flight requests complete");
    shared.stop();
}

/// Prints `text` and returns `status`. A closed pipe is not an error.
pub(crate) fn print_out(text: &[u8], status: ExitCode) -> ExitCode {
    match std::io::stdout().write_all(text) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => complain(
            EXIT_FAILED,
            &format!("cannot write to the standard output: {error}"),
        ),
        _ => status,
    }
}
