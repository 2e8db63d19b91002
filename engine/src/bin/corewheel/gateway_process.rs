//! The gateway's process: started beside the server, again whenever it ends by itself, and ended with it.
//!
//! It is this same program, and learns what to do from a pipe that stays open for as long as the server lives: first what to serve, then each
//! time how it is to log from now on.

use crate::{EXIT_FAILED, complain};
use engine::config::settings::Settings;
use engine::net::gateway_socket::{GatewayConfig, GatewaySocket};
use engine::net::tls::common_name;
use engine::telemetry::logging::{self, FORMAT_VARIABLE, LEVELS_VARIABLE, LogConfig};
use gateway::backups::Source;
use gateway::{Collector, Config, Listening, Tls};
use netio::Listen;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdin, Command, ExitCode, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// How long a server waits to say in its banner where the gateway is.
const FIRST_WORD_WITHIN: Duration = Duration::from_secs(3);

/// Between the end of one process and the start of the next; doubled each time, up to the second.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// How long it may take to end when its pipe is closed.
const END_WITHIN: Duration = Duration::from_secs(1);

/// The keeper of that process.
pub(crate) struct GatewayProcess {
    stop: Sender<()>,
    keeper: JoinHandle<()>,
}

impl GatewayProcess {
    /// Starts it. Where it listens, if it says so soon; if not, the log tells why. If it `takes_over`, the gateway of another server listens there
    /// as well for a moment.
    pub(crate) fn begin(
        config: &GatewayConfig,
        door: &GatewaySocket,
        settings: &Settings,
        takes_over: bool,
    ) -> std::io::Result<(GatewayProcess, Option<Listening>)> {
        let GatewayConfig { http, grpc, only_tls, otlp_endpoint, backup_to } = config.clone();
        let server = settings.listens.iter().find_map(|at| if let Listen::Tcp(address) = at { Some(*address) } else { None });
        let collector = otlp_endpoint.map(|endpoint| Collector { endpoint, server });
        let (door, secret) = (door.socket.display().to_string(), door.secret().to_owned());
        let backups = backup_to.zip(settings.dir.as_ref()).map(|(store, dir)| Source { dir: dir.display().to_string(), store });
        let plan = Config { door, secret, http, grpc, only_tls, collector, backups, takes_over };
        let (stop, stopped) = channel();
        let (tell, told) = channel();
        let keeper = std::thread::Builder::new().name("gateway".to_owned()).spawn(move || keep(plan, &stopped, &tell))?;
        let listening = told.recv_timeout(FIRST_WORD_WITHIN).ok();
        Ok((GatewayProcess { stop, keeper }, listening))
    }

    /// Ends it.
    pub(crate) fn end(self) {
        drop(self.stop);
        let _ = self.keeper.join();
    }
}

/// Starts one process after another until told to stop.
fn keep(mut plan: Config, stopped: &Receiver<()>, tell: &Sender<Listening>) {
    let mut pause = PAUSE;
    loop {
        // It shares the standard error, and is to look the same there.
        let manner = LogConfig::now();
        match start(&plan, &manner) {
            Ok((mut child, mut pipe, Ok(listening))) => {
                // Whoever comes back finds it where it was.
                plan.http.clone_from(&listening.http);
                plan.grpc.clone_from(&listening.grpc);
                plan.takes_over = false;
                let _ = tell.send(listening);
                pause = PAUSE;
                if is_ended_by_stop(&mut child, &mut pipe, manner, stopped) {
                    drop(pipe);
                    return end(child);
                }
                tracing::warn!("the gateway has ended by itself and is started again; the cores were not touched");
            }
            Ok((child, pipe, Err(why))) => {
                drop(pipe);
                end(child);
                tracing::warn!("no HTTP and no gRPC: the gateway {why}; it is tried again in {} s", pause.as_secs_f32());
            }
            Err(error) => tracing::warn!(%error, "no HTTP and no gRPC: the gateway's process cannot be started"),
        }
        if stopped.recv_timeout(pause) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

type Started = (Child, ChildStdin, Result<Listening, String>);

fn start(plan: &Config, manner: &LogConfig) -> std::io::Result<Started> {
    // In a group of its own, so that whoever interrupts the server in a terminal does not end it first.
    let mut command = Command::new("/proc/self/exe");
    command.env(LEVELS_VARIABLE, manner.levels.to_string()).env(FORMAT_VARIABLE, if manner.is_json { "json" } else { "text" });
    let mut child = command.arg0("corewheel").arg("gateway").process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut pipe = child.stdin.take().expect("it was asked for");
    writeln!(pipe, "{}", serde_json::to_string(plan)?)?;
    let mut word = String::new();
    BufReader::new(child.stdout.take().expect("it was asked for")).read_line(&mut word)?;
    let listening =
        serde_json::from_str(&word).map_err(|_| if word.is_empty() { "ended at once".to_owned() } else { word.trim_end().to_owned() });
    Ok((child, pipe, listening))
}

/// Waits until the server stops, or the process ends by itself. Whether it was the first. Meanwhile it is told when the server begins to log in
/// another `manner`.
fn is_ended_by_stop(child: &mut Child, pipe: &mut ChildStdin, mut manner: LogConfig, stopped: &Receiver<()>) -> bool {
    loop {
        if stopped.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
            return true;
        }
        let now = LogConfig::now();
        if now != manner && writeln!(pipe, "{now}").is_ok() {
            manner = now;
        }
        if !matches!(child.try_wait(), Ok(None)) {
            return false;
        }
    }
}

/// Its pipe is closed: it ends by itself, or is ended.
fn end(mut child: Child) {
    let patience = END_WITHIN.as_millis() / 10;
    for _ in 0..patience {
        if !matches!(child.try_wait(), Ok(None)) {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    let _ = child.kill();
    let _ = child.wait();
}

/// What the server's settings make of connections that speak TLS: the same as on the cores.
fn certify(settings: &[(String, String)]) -> Result<Option<Tls>, String> {
    let tls = Settings::default().changed_now(settings)?.tls;
    Ok(tls.config().map(|config| Tls { config: config.clone(), user_of: tls.names_user.then_some(common_name) }))
}

/// What that process does: `corewheel gateway`.
pub(crate) fn serve() -> ExitCode {
    let mut parent = BufReader::new(std::io::stdin());
    let mut word = String::new();
    let read = parent.read_line(&mut word).map_err(|error| error.to_string());
    let plan = read.and_then(|_| serde_json::from_str::<Config>(&word).map_err(|error| error.to_string()));
    let plan = match plan {
        Ok(plan) => plan,
        Err(_) => return complain(EXIT_FAILED, &"a server starts its gateway itself: see corewheel server --http-port"),
    };
    let tell = |listening: &Listening| println!("{}", serde_json::to_string(listening).expect("addresses can be written"));
    let until_orphaned = move || {
        for line in parent.lines().map_while(Result::ok) {
            match line.parse() {
                Ok(manner) => {
                    logging::switch(manner);
                    tracing::debug!("the gateway logs from here on as the server does");
                }
                Err(why) => tracing::warn!("how to log was not understood: {why}"),
            }
        }
    };
    match gateway::run(plan, until_orphaned, certify, tell) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            println!("{failure}");
            ExitCode::from(EXIT_FAILED)
        }
    }
}
