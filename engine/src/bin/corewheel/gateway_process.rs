//! Supervises the gateway and SQL processes: starts them, restarts them if they exit, and stops
//! them with the server.
//!
//! The gateway is this same binary. Each reads its configuration, and later any logging changes,
//! from a pipe, and exits when the pipe closes.

use crate::sql_process::SqlProgram;
use crate::{EXIT_FAILED, complain};
use base::coordinator::{COORDINATOR, Job};
use base::slot_map::SlotMap;
use config::gateway_socket::{GatewayConfig, GatewaySocket};
use config::replica_set::ReplicaSetConfig;
use config::settings::{Settings, addresses};
use config::tls::common_name;
use engine::runtime::server::Server;
use gateway::backups::Source;
use gateway::{Bound, Collector, Config, Protocol, Setup, Tls};
use netio::Listen;
use ring::hmac;
use std::io::{BufRead, BufReader, PipeWriter, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, ExitCode, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;
use telemetry::logging;
use telemetry::logging::{FORMAT_VARIABLE, LEVELS_VARIABLE, LogConfig};

/// How long the startup banner waits for a program that is slow to start. With port 0, only the
/// banner shows the address.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(20);

/// If a program fails, for example because its port is taken, the banner waits only for the retries
/// up to this backoff.
const STARTUP_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Initial and maximum restart backoff.
const BACKOFF: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Grace period before the process is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A supervised front end.
pub(crate) trait Program: Send + 'static {
    /// For log messages.
    const NAME: &str;
    const OUTAGE: &str;

    fn command(&self) -> Command;

    /// The first line of its input.
    fn setup(&self) -> serde_json::Result<String>;

    /// Parses the first line of its output, and keeps the ports for a restart. `None` if the line
    /// is an error message.
    fn started(&mut self, report: &str) -> Option<Bound>;
}

impl Program for Setup {
    const NAME: &str = "gateway";
    const OUTAGE: &str = "HTTP and gRPC are unavailable";

    fn command(&self) -> Command {
        let mut command = Command::new("/proc/self/exe");
        command.arg0("corewheel").arg("gateway");
        command
    }

    fn setup(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn started(&mut self, report: &str) -> Option<Bound> {
        let bound: Bound = serde_json::from_str(report).ok()?;
        self.config.http.clone_from(&bound.standard.http);
        self.config.grpc.clone_from(&bound.standard.grpc);
        self.optional.clone_from(&bound.optional);
        self.config.takes_over = false;
        Some(bound)
    }
}

/// The supervisor threads, each with the channel whose closing stops it.
pub(crate) struct GatewayProcess {
    supervisors: Vec<(Sender<()>, JoinHandle<()>)>,
}

impl GatewayProcess {
    /// Starts the gateway and returns its addresses if it reports them in time. With `takes_over`,
    /// it briefly shares its ports with the previous server's gateway.
    pub(crate) fn begin(
        config: &GatewayConfig,
        gateway_socket: &GatewaySocket,
        settings: &Settings,
        source_of: impl Fn(&str) -> Option<String>,
        takes_over: bool,
    ) -> std::io::Result<(GatewayProcess, Option<Bound>)> {
        let GatewayConfig {
            http,
            grpc,
            only_tls,
            otlp_endpoint,
            backup_to,
        } = config.clone();
        let server = settings.listens.iter().find_map(|at| {
            if let Listen::Tcp(address) = at {
                Some(*address)
            } else {
                None
            }
        });
        let collector = otlp_endpoint.map(|endpoint| Collector { endpoint, server });
        let secret = gateway_socket.secret().to_owned();
        let gateway_socket = gateway_socket.socket.display().to_string();
        let backups = backup_to
            .zip(settings.dir.as_ref())
            .map(|(store, dir)| Source {
                dir: dir.display().to_string(),
                store,
            });
        let mut plan = Setup::from(Config {
            door: gateway_socket,
            secret,
            http,
            grpc,
            only_tls,
            collector,
            backups,
            takes_over,
        });
        let startup = &settings.startup;
        plan.threads = startup
            .gateway_threads
            .map_or(settings.cpus.len().div_ceil(4), |count| count.get().into());
        if let Some(replica_set) =
            ReplicaSetConfig::from_settings(settings).map_err(std::io::Error::other)?
        {
            plan.is_replica_set = true;
            if let Some(secrets) = replica_set.raft.secrets {
                let primary = &secrets.current()[0];
                let derived = hmac::sign(
                    &hmac::Key::new(hmac::HMAC_SHA256, primary),
                    b"corewheel gateway tokens",
                );
                plan.token_secret = Some(derived.as_ref().to_vec());
            }
        }
        let slots = SlotMap::new(settings.cpus.len() as u16);
        [plan.store_core, plan.rcp.core] =
            [b"kv", b"sm"].map(|store| slots.core_of(shards::Slot::of(store)).0);
        if let Some(name) = startup
            .rcp_namespace
            .clone()
            .filter(|name| !name.is_empty())
        {
            plan.rcp.namespace = name;
        }
        plan.rcp.connections_max = startup
            .rcp_max_connections
            .map_or(plan.rcp.connections_max, u16::from);
        plan.rcp.idle_timeout_s = startup.rcp_idle_timeout.unwrap_or(plan.rcp.idle_timeout_s);
        plan.settings = crate::config_command::annotated(settings, source_of);
        for protocol in Protocol::ALL {
            let port = match protocol {
                Protocol::Etcd => startup.etcd_port,
                Protocol::Rcp => startup.rcp_port,
            };
            if let Some(port) = port.and_then(|port| port.number()) {
                plan.optional.insert(
                    *protocol,
                    addresses(&settings.bind)
                        .into_iter()
                        .map(|ip| (ip, port).into())
                        .collect(),
                );
            }
        }
        let mut processes = GatewayProcess {
            supervisors: Vec::new(),
        };
        let sql = SqlProgram::new(settings, &plan)
            .map(|program| processes.supervise(program, settings))
            .transpose()?;
        let mut bound = processes
            .supervise(plan, settings)?
            .recv_timeout(STARTUP_TIMEOUT)
            .ok();
        if let Some(report) = sql.and_then(|reports| reports.recv_timeout(STARTUP_TIMEOUT).ok()) {
            bound.get_or_insert_default().sql = report.sql;
        }
        Ok((processes, bound))
    }

    fn supervise<P: Program>(
        &mut self,
        program: P,
        settings: &Settings,
    ) -> std::io::Result<Receiver<Bound>> {
        let log = crate::daemon::logfile(settings)
            .map(|_| relay_log())
            .transpose()?;
        let (stop, stopped) = channel();
        let (notify, reports) = channel();
        let task = std::thread::Builder::new()
            .name(P::NAME.to_owned())
            .spawn(move || monitor(program, log.as_ref(), &stopped, &notify))?;
        self.supervisors.push((stop, task));
        Ok(reports)
    }

    /// Stops the processes and waits for them.
    pub(crate) fn end(self) {
        for (stop, thread) in self.supervisors {
            drop(stop);
            let _ = thread.join();
        }
    }
}

/// Starts the one part of the gateway that runs in the server's process.
pub(crate) fn start_coordinator(settings: &Settings) -> std::io::Result<()> {
    let Some(socket) = &settings.door else {
        return Ok(());
    };
    let coordinator =
        gateway::Coordinator::start(socket.name(), socket.secret(), settings.is_replica_set())?;
    _ = COORDINATOR.set(Box::new(
        move |Job {
                  request,
                  user,
                  address,
                  stores,
                  respond,
              }| {
            Box::new(coordinator.submit(
                user,
                &address,
                request.db.0,
                stores,
                request.args(),
                respond,
            ))
        },
    ));
    Ok(())
}

/// The startup banner with the gateway's addresses.
pub(crate) fn banner(server: &Server, bound: &Bound) -> String {
    let optional = bound
        .optional
        .iter()
        .map(|(protocol, at)| (protocol.name(), at))
        .chain([("sql", &bound.sql)]);
    let optional =
        optional.filter_map(|(name, at)| Some(format!("  {name:<11} {}\n", at.first()?)));
    let mut text =
        engine::runtime::banner::banner(server, &bound.standard.http, &bound.standard.grpc);
    // The list of listeners ends before the memory line.
    text.insert_str(
        text.find("  memory ").unwrap_or(text.len()),
        &optional.collect::<String>(),
    );
    text
}

/// Returns a pipe whose lines are copied to standard error. An inherited descriptor would keep
/// pointing at a rotated log file.
fn relay_log() -> std::io::Result<PipeWriter> {
    let (reader, writer) = std::io::pipe()?;
    std::thread::Builder::new()
        .name("gateway-log".to_owned())
        .spawn(move || {
            for mut line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
                line.push(b'\n');
                // Keep draining if the log is unwritable, so that the gateway does not block.
                let _ = std::io::stderr().write_all(&line);
            }
        })?;
    Ok(writer)
}

/// Restarts the program until the server stops.
fn monitor<P: Program>(
    mut program: P,
    log: Option<&PipeWriter>,
    stopped: &Receiver<()>,
    notify: &Sender<Bound>,
) {
    let mut backoff = BACKOFF;
    let name = P::NAME;
    let outage = P::OUTAGE;
    loop {
        // The gateway shares standard error, so it must use the same log format.
        let log_config = LogConfig::now();
        match start(&mut program, log, &log_config) {
            Ok((mut child, mut pipe, Ok(listening))) => {
                let _ = notify.send(listening);
                backoff = BACKOFF;
                if is_ended_by_stop(&mut child, &mut pipe, log_config, stopped) {
                    drop(pipe);
                    return end(child);
                }
                tracing::warn!("the {name} exited unexpectedly; restarting it");
            }
            Ok((child, pipe, Err(why))) => {
                drop(pipe);
                end(child);
                tracing::warn!(
                    "{outage}: the {name} {why}; retrying in {} s",
                    backoff.as_secs_f32()
                );
            }
            Err(error) => tracing::warn!(%error, "{outage}: cannot start the {name} process"),
        }
        if backoff > STARTUP_BACKOFF_MAX {
            // The banner goes ahead without this program's addresses.
            let _ = notify.send(Bound::default());
        }
        if stopped.recv_timeout(backoff) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

type Started = (Child, ChildStdin, Result<Bound, String>);

fn start(
    program: &mut impl Program,
    log: Option<&PipeWriter>,
    log_config: &LogConfig,
) -> std::io::Result<Started> {
    // A separate process group keeps Ctrl-C from stopping the gateway before the server.
    let mut command = program.command();
    command
        .env(LEVELS_VARIABLE, log_config.levels.to_string())
        .env(
            FORMAT_VARIABLE,
            if log_config.is_json { "json" } else { "text" },
        );
    if let Some(log) = log {
        command.stderr(log.try_clone()?);
    }
    let mut child = command
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut pipe = child.stdin.take().expect("stdin is piped");
    writeln!(pipe, "{}", program.setup()?)?;
    let mut line = String::new();
    BufReader::new(child.stdout.take().expect("stdout is piped")).read_line(&mut line)?;
    let listening = program.started(&line).ok_or_else(|| {
        if line.is_empty() {
            "exited during startup".to_owned()
        } else {
            line.trim_end().to_owned()
        }
    });
    Ok((child, pipe, listening))
}

/// Forwards logging changes until the server stops (true) or the gateway exits (false).
fn is_ended_by_stop(
    child: &mut Child,
    pipe: &mut ChildStdin,
    mut log_config: LogConfig,
    stopped: &Receiver<()>,
) -> bool {
    loop {
        if stopped.recv_timeout(BACKOFF) != Err(RecvTimeoutError::Timeout) {
            return true;
        }
        let now = LogConfig::now();
        if now != log_config && writeln!(pipe, "{now}").is_ok() {
            log_config = now;
        }
        if !matches!(child.try_wait(), Ok(None)) {
            return false;
        }
    }
}

/// Waits for the process to exit after its pipe was closed, and kills it on timeout.
fn end(mut child: Child) {
    let attempts = STOP_TIMEOUT.as_millis() / 10;
    for _ in 0..attempts {
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let _ = child.kill();
    let _ = child.wait();
}

/// Builds the gateway's TLS configuration from the server's settings.
fn tls_config(settings: &[(String, String)]) -> Result<Option<Tls>, String> {
    let tls = Settings::default().changed_now(settings)?.tls;
    Ok(tls.config().map(|config| Tls {
        config: config.clone(),
        user_of: tls.names_user.then_some(common_name),
    }))
}

/// Entry point of `corewheel gateway`.
pub(crate) fn serve() -> ExitCode {
    let mut parent = BufReader::new(std::io::stdin());
    let mut line = String::new();
    let read = parent
        .read_line(&mut line)
        .map_err(|error| error.to_string());
    let plan =
        read.and_then(|_| serde_json::from_str::<Setup>(&line).map_err(|error| error.to_string()));
    let plan = match plan {
        Ok(plan) => Setup {
            diagnose: Some(terminal::doctor::diagnose),
            ..plan
        },
        Err(_) => {
            return complain(
                EXIT_FAILED,
                &"this is an internal command; use corewheel server --http-port",
            );
        }
    };
    let notify = |listening: &Bound| {
        // An idle gateway would keep what its startup has freed.
        engine::memory::Allocator::purge();
        println!(
            "{}",
            serde_json::to_string(listening).expect("addresses are serializable")
        )
    };
    let until_orphaned = move || {
        for line in parent.lines().map_while(Result::ok) {
            match line.parse() {
                Ok(log_config) => {
                    logging::switch(log_config);
                    tracing::debug!("gateway log settings updated");
                }
                Err(why) => tracing::warn!("invalid log settings from the server: {why}"),
            }
        }
    };
    match gateway::serve_with_checks(
        &plan,
        Some(terminal::status::check_health),
        until_orphaned,
        tls_config,
        notify,
    ) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            println!("{failure}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}
