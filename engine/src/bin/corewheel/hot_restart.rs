//! Hot restart on `SIGUSR2`: the installed binary replaces this process without refusing clients.
//! This module is the handshake between the two processes; [`engine::net::hot_restart`] is the
//! workers' side.
//!
//! The new process gets the same arguments. If it fails to start, the old one continues. Only one
//! process can lock a data directory, so the new one loads it after the old one releases it, while
//! clients wait. Without a directory, the data is replicated while the old process still serves,
//! into memory if there is room and else into a [`spool`].
//!
//! An intermediate process reparents the new server to the service manager. Otherwise systemd would
//! kill it on stop instead of waiting for a graceful shutdown.

mod settings;
mod spool;

use crate::gateway_process::GatewayProcess;
use crate::{EXIT_FAILED, complain, sd_notify};
use base::host_memory::free_bytes;
use config::args::ServerConfig;
use config::baseline::{RuntimeChange, SettingsBaseline};
use config::settings::{Origin, Settings};
use engine::net::hot_restart::{RestartMessage, TransferredClient};
use engine::runtime::server::Server;
use engine::shared_state::SharedState;
use netio::{FdChannel, Listen, Process, inherited_listeners};
use persistence::data_dir::DataDir;
use persistence::snapshot::AfterSave;
use spool::Spool;
use std::ffi::OsString;
use std::io::{self, PipeReader, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// Marks the new process.
const FLAG: &str = "--take-over";

/// How long clients are held during loading before they start to receive `-LOADING`.
const LOADING_HOLD_MAX: Duration = Duration::from_secs(10);

/// A second copy needs this fraction of its size in addition.
const COPY_MARGIN_DIVISOR: u64 = 4;

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Hands the server over to a new process. On failure, logs the reason and keeps serving.
pub(crate) fn hand_over(shared: &Arc<SharedState>, settings: &Arc<Settings>) {
    match try_hand_over(shared, &shared.settings.get(settings)) {
        Ok(()) => tracing::info!("hot restart: the new process is ready; transferring clients"),
        Err(why) => tracing::error!("hot restart failed; this process continues: {why}"),
    }
}

fn try_hand_over(shared: &Arc<SharedState>, settings: &Arc<Settings>) -> Result<(), String> {
    check_preconditions(shared, settings)?;
    let spool_file = spool_if_needed(shared, settings)?;
    // Wait until all listeners are open, or some would not be transferred.
    while settings.stands_aside
        && !shared.succession.is_settled(settings.cpus.len())
        && !shared.is_stopping()
    {
        thread::sleep(POLL_INTERVAL);
    }
    let (channel, theirs) =
        FdChannel::open().map_err(|error| format!("cannot open a socket: {error}"))?;
    let program =
        installed_program().map_err(|error| format!("cannot locate the executable: {error}"))?;
    let (pid, child) = spawn_detached(&program, &channel, theirs)
        .map_err(|why| format!("cannot start {}: {why}", program.display()))?;
    tracing::info!(
        "hot restart: started process {pid} from {}",
        program.display()
    );
    // The server's role may have changed while the new process was getting ready.
    let prepared = prepare(shared, settings, &channel, spool_file)
        .and_then(|()| check_role(shared, &shared.settings.get(settings)));
    if let Err(why) = prepared.and_then(|()| save(shared, settings)) {
        if let Some(child) = child {
            child.kill();
        }
        return Err(why);
    }
    inherited_listeners::leave();
    shared.succession.pass_on_to(channel);
    shared.stop();
    Ok(())
}

/// Starts the binary through [`launch`]. Returns its PID, and a handle unless it has already
/// exited.
fn spawn_detached(
    program: &Path,
    channel: &FdChannel,
    theirs: FdChannel,
) -> Result<(u32, Option<Process>), String> {
    let arguments = std::env::args_os()
        .skip(1)
        .filter(|argument| argument != FLAG);
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0("corewheel")
        .arg("launch")
        .arg(program)
        .args(arguments)
        .arg(FLAG)
        .stdin(OwnedFd::from(theirs));
    let mut launcher = command.spawn().map_err(|error| error.to_string())?;
    // Close our copy of the child's socket, so that its exit is seen as EOF.
    drop(command);
    let message = RestartMessage::receive(channel);
    let _ = launcher.wait();
    match message {
        Ok(Some((RestartMessage::Launched { pid }, _))) => Ok((pid, Process::find(pid).ok())),
        Ok(Some((RestartMessage::NotLaunched { why }, _))) => Err(why),
        _ => Err("the launcher exited".to_owned()),
    }
}

/// Entry point of `corewheel launch PROGRAM ARGUMENT...`. It exits at once, so the service manager
/// adopts its child.
pub(crate) fn launch(command: &[OsString]) -> ExitCode {
    let channel = io::stdin()
        .as_fd()
        .try_clone_to_owned()
        .map(FdChannel::inherited);
    let (Some((program, arguments)), Ok(channel)) = (command.split_first(), channel) else {
        return ExitCode::from(EXIT_FAILED);
    };
    let message = match Command::new(program).args(arguments).spawn() {
        Ok(child) => RestartMessage::Launched { pid: child.id() },
        Err(error) => RestartMessage::NotLaunched {
            why: error.to_string(),
        },
    };
    match message.send(&channel, None) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => complain(
            EXIT_FAILED,
            &"this is an internal command; send SIGUSR2 to restart a server",
        ),
    }
}

fn prepare(
    shared: &SharedState,
    settings: &Settings,
    channel: &FdChannel,
    spool_file: Option<OwnedFd>,
) -> Result<(), String> {
    let failed = |error: io::Error| format!("cannot communicate with the new process: {error}");
    let gateway_socket = settings
        .door
        .as_ref()
        .map(|gateway_socket| gateway_socket.socket.as_path());
    for socket in inherited_listeners::listening(gateway_socket).map_err(failed)? {
        RestartMessage::Listener
            .send(channel, Some(socket.as_fd()))
            .map_err(failed)?;
    }
    if let Some(file) = spool_file {
        RestartMessage::Spool
            .send(channel, Some(file.as_fd()))
            .map_err(failed)?;
    }
    let keys = if settings.dir.is_none() {
        Some(shared.succession.call().map_err(failed)?)
    } else {
        None
    };
    RestartMessage::Begin
        .send(channel, keys.as_ref().map(AsFd::as_fd))
        .map_err(failed)?;
    drop(keys);
    match RestartMessage::receive(channel).map_err(failed)? {
        Some((RestartMessage::Ready, _)) if shared.is_shutting_down() => {
            Err("the server is shutting down".to_owned())
        }
        Some((RestartMessage::Ready, _)) => Ok(()),
        _ => Err("the new process exited; see its log output".to_owned()),
    }
}

/// Checks the preconditions of a hot restart.
fn check_preconditions(shared: &SharedState, settings: &Settings) -> Result<(), String> {
    let is_any_port = |at: &Listen| matches!(at, Listen::Tcp(addr) if addr.port() == 0);
    if shared.replica_set.is_member() {
        return Err(
            "the server belongs to a replica set; restart its nodes one at a time instead"
                .to_owned(),
        );
    }
    if std::process::id() == 1 {
        return Err(
            "the server is PID 1, so its container would exit; start a new container instead"
                .to_owned(),
        );
    }
    if shared.is_shutting_down() || !shared.loading.is_over() {
        return Err("the server is loading or shutting down".to_owned());
    }
    if settings.listens.iter().any(is_any_port) {
        return Err(
            "the server was started with --port 0, so the new process would use a different port"
                .to_owned(),
        );
    }
    settings::check_size(shared, settings)?;
    check_role(shared, settings)?;
    if settings.dir.is_some() {
        return Ok(());
    }
    // Only a data directory would remember that.
    if shared.importers.status().is_abandoned {
        return Err(
            "the server is restoring the expiry times of an unfinished import; try again when the \
             log reports the end"
                .to_owned(),
        );
    }
    Ok(())
}

fn check_role(shared: &SharedState, settings: &Settings) -> Result<(), String> {
    if shared.is_failing_over() {
        return Err("a FAILOVER is in progress; wait for its end, or abort it".to_owned());
    }
    if let Some(origin) = settings.origin.as_ref().filter(|_| settings.dir.is_none()) {
        return Err(format!(
            "the server is an in-memory replica of {origin}; restart it normally to resynchronize"
        ));
    }
    Ok(())
}

/// Creates the file of a [`spool`], if the new process would have no room for its copy of the data.
fn spool_if_needed(shared: &SharedState, settings: &Settings) -> Result<Option<OwnedFd>, String> {
    let wanted = shared.memory_bytes();
    let free = free_bytes();
    // Tables that grow and buffers take more while the copy is made.
    let has_room = wanted + wanted / COPY_MARGIN_DIVISOR <= free;
    if settings.dir.is_some() || has_room {
        return Ok(None);
    }
    spool::create(wanted, settings.cpus.len())
        .map(Some)
        .map_err(|why| {
            let [wanted, free] = [wanted, free].map(config::args::human_bytes);
            format!(
                "not enough memory for a second copy of the data ({wanted}, with {free} free), and \
             {why}"
            )
        })
}

/// The path of the executable, which may have been upgraded since startup.
fn installed_program() -> io::Result<PathBuf> {
    const REPLACED: &str = " (deleted)";
    let path = std::fs::read_link("/proc/self/exe")?;
    let replaced = path
        .to_str()
        .and_then(|path| path.strip_suffix(REPLACED))
        .map(PathBuf::from);
    Ok(replaced.unwrap_or(path))
}

/// Sends `Ended`. Without a data directory, the system records and versioned stores follow through
/// an attached pipe.
fn send_ended(shared: &SharedState, settings: &Settings, successor: &FdChannel) -> io::Result<()> {
    let ended = settings::encode_ended(shared, settings);
    let Some(records) = shared.export_system_records() else {
        return successor.send(&ended, None);
    };
    let (reader, mut writer) = io::pipe()?;
    successor.send(&ended, Some(reader.as_fd()))?;
    drop(reader);
    if let Err(error) = writer
        .write_all(&records)
        .and_then(|()| shared.export_stores(&mut writer))
    {
        tracing::warn!(
            %error,
            "the new process did not take over the users, namespaces and versioned stores"
        );
    }
    Ok(())
}

/// Completes the handover after the workers have stopped. The gateway runs until its replacement is
/// up.
pub(crate) fn end(
    shared: &SharedState,
    settings: &Settings,
    successor: &FdChannel,
    gateway_process: Option<GatewayProcess>,
) -> ExitCode {
    // The new process may need that memory before this one exits.
    engine::memory::Allocator::purge();
    for (text, stays) in shared.scripts.all() {
        // Clients must reload oversized or non-UTF-8 scripts, as after any restart.
        let _ = RestartMessage::Script {
            text: String::from_utf8_lossy(&text).into_owned(),
            stays,
        }
        .send(successor, None);
    }
    let message =
        send_ended(shared, settings, successor).and_then(|()| RestartMessage::receive(successor));
    if let Some(gateway_process) = gateway_process {
        gateway_process.end();
    }
    match message {
        Ok(Some((RestartMessage::Serving { pid }, _))) => {
            sd_notify::notify(&format!("MAINPID={pid}"));
            ExitCode::SUCCESS
        }
        _ => complain(
            EXIT_FAILED,
            &"the new process exited before it was serving; see its log output",
        ),
    }
}

/// Starts the replacement server. The caller must start the gateway and then call
/// [`Predecessor::release_predecessor`].
pub(crate) fn start(
    mut config: ServerConfig,
    baseline: &SettingsBaseline,
) -> Result<(Server, Predecessor), String> {
    let mut predecessor = Predecessor::inherit_listeners(&mut config)?;
    check_directory(&config.settings, predecessor.keys.is_none())?;
    let start = |config| crate::start(config).map_err(|failure| failure.to_string());
    let Some(keys) = predecessor.keys.take() else {
        let handover = predecessor.take_over()?;
        settings::apply_before_start(baseline, &handover.settings, &mut config.settings);
        let server = start(config)?;
        handover.admit_clients(&server.shared)?;
        return Ok((server, predecessor));
    };
    let configured_limits = config.settings.pack_limits;
    config.settings.pack_limits = settings::running_pack_limits(&keys, &config.settings)?;
    let mut server = start(config)?;
    let handover = match predecessor.spool_file.take() {
        Some(file) => predecessor.take_over_through(file, keys, &server.shared)?,
        None => {
            server.shared.receive_keys(keys)?;
            predecessor.take_over()?
        }
    };
    settings::apply_before_promotion(baseline, &handover.settings, configured_limits, &mut server);
    if let Some(mut pipe) = handover.system_records.as_ref() {
        let mut records = Vec::new();
        pipe.read_to_end(&mut records)
            .map_err(|error| format!("cannot receive the users and namespaces: {error}"))?;
        server
            .shared
            .import_stores(&records)
            .map_err(|error| format!("cannot receive the versioned stores: {error}"))?;
        // The promotion below makes every worker adopt them.
        server
            .shared
            .import_system_records(&records, &server.settings)
            .map_err(|error| error.to_string())?;
    }
    server.shared.lead_after(handover.final_offset)?;
    if server.settings.dir.is_some()
        && let Err(why) = save_received(&server.shared)
    {
        tracing::error!("hot restart: cannot save the received data; run SAVE: {why}");
    }
    handover.admit_clients(&server.shared)?;
    Ok((server, predecessor))
}

/// Fails if this process would drop the stored data, or replace another server's.
fn check_directory(settings: &Settings, predecessor_has_dir: bool) -> Result<(), String> {
    match &settings.dir {
        None if predecessor_has_dir => {
            Err("the configuration no longer has the data directory; set dir".to_owned())
        }
        Some(dir) if !predecessor_has_dir && DataDir::new(dir).is_used() => Err(format!(
            "{} has the data of another server; set dir to an empty directory",
            dir.display()
        )),
        _ => Ok(()),
    }
}

/// Takes a snapshot, because the versioned stores of an in-memory predecessor are not in the WAL.
fn save_received(shared: &SharedState) -> Result<(), String> {
    let snapshots = &shared.snapshots;
    let mut number: Option<u64> = None;
    while number.is_none_or(|number| snapshots.ended() < number) && !shared.is_stopping() {
        number = number.or_else(|| snapshots.want(false));
        thread::sleep(POLL_INTERVAL);
    }
    snapshots.progress().failure.map_or(Ok(()), Err)
}

/// The process being replaced.
pub(crate) struct Predecessor {
    channel: FdChannel,
    /// Replication connection, used when there is no data directory.
    keys: Option<OwnedFd>,
    /// Present if the keys must pass through a [`spool`].
    spool_file: Option<OwnedFd>,
}

/// State transferred when the old process stops.
struct Handover {
    clients: Vec<(TransferredClient, OwnedFd)>,
    scripts: Vec<(String, bool)>,
    final_offset: u64,
    settings: Vec<RuntimeChange>,
    system_records: Option<PipeReader>,
}

impl Predecessor {
    /// Inherits the listening sockets and adjusts `config`. The old process keeps serving.
    fn inherit_listeners(config: &mut ServerConfig) -> Result<Predecessor, String> {
        let socket = io::stdin()
            .as_fd()
            .try_clone_to_owned()
            .map_err(|error| error.to_string())?;
        let channel = FdChannel::inherited(socket);
        let misused = || format!("{FLAG} is internal; send SIGUSR2 to restart a server");
        let mut spool_file = None;
        let keys = loop {
            let (bytes, descriptor) = channel.receive().ok().flatten().ok_or_else(misused)?;
            match (serde_json::from_slice(&bytes), descriptor) {
                (Ok(RestartMessage::Spool), file) => spool_file = file,
                (Ok(RestartMessage::Listener), Some(socket)) => {
                    inherited_listeners::inherit(socket)
                }
                (Ok(RestartMessage::Begin), keys) => break keys,
                _ => return Err(misused()),
            }
        };
        config.settings.stands_aside = true;
        if keys.is_some() {
            config.settings.origin = Some(Origin::before());
        }
        Ok(Predecessor {
            channel,
            keys,
            spool_file,
        })
    }

    /// Like [`Predecessor::take_over`], but loads the keys only after the old process has freed its
    /// own copy.
    fn take_over_through(
        &self,
        file: OwnedFd,
        keys: OwnedFd,
        shared: &SharedState,
    ) -> Result<Handover, String> {
        let failed = |error: io::Error| format!("cannot pass the data through a file: {error}");
        let (ours, link) = UnixStream::pair().map_err(failed)?;
        shared.replicate_from(link.into());
        let spool = Spool::fill(file, ours, keys).map_err(failed)?;
        let handover = self.take_over()?;
        spool.replay().map_err(failed)?;
        Ok(handover)
    }

    /// Asks the old process to stop and receives its clients.
    fn take_over(&self) -> Result<Handover, String> {
        let gone = || "the previous process exited unexpectedly".to_owned();
        RestartMessage::Ready
            .send(&self.channel, None)
            .map_err(|_| gone())?;
        let mut clients = Vec::new();
        let mut scripts = Vec::new();
        loop {
            let (bytes, descriptor) = self.channel.receive().ok().flatten().ok_or_else(gone)?;
            let invalid = |error: serde_json::Error| {
                format!(
                    "invalid message from the previous process at column {}",
                    error.column()
                )
            };
            match (
                serde_json::from_slice::<RestartMessage>(&bytes).map_err(invalid)?,
                descriptor,
            ) {
                (RestartMessage::Guest(client), Some(socket)) => clients.push((client, socket)),
                (RestartMessage::Script { text, stays }, _) => scripts.push((text, stays)),
                (
                    RestartMessage::Ended {
                        said: final_offset,
                        settings,
                    },
                    pipe,
                ) => {
                    return Ok(Handover {
                        clients,
                        scripts,
                        final_offset,
                        settings,
                        system_records: pipe.map(PipeReader::from),
                    });
                }
                _ => {}
            }
        }
    }

    /// Lets the old process exit.
    pub(crate) fn release_predecessor(self) {
        let _ = RestartMessage::Serving {
            pid: std::process::id(),
        }
        .send(&self.channel, None);
        // After EOF, the service manager treats this process as the main one.
        while let Ok(Some(_)) = RestartMessage::receive(&self.channel) {}
    }
}

impl Handover {
    /// Admits new and transferred clients once loading finishes or times out.
    fn admit_clients(self, shared: &Arc<SharedState>) -> Result<(), String> {
        self.scripts
            .iter()
            .for_each(|(text, stays)| shared.scripts.keep(text.as_bytes(), *stays));
        self.clients
            .into_iter()
            .for_each(|(client, socket)| shared.succession.welcome(client, socket));
        let shared = shared.clone();
        let wait = move || {
            let began = Instant::now();
            while !shared.loading.is_over()
                && began.elapsed() < LOADING_HOLD_MAX
                && !shared.is_stopping()
            {
                thread::sleep(POLL_INTERVAL);
            }
            shared.succession.let_in();
        };
        let waiter = thread::Builder::new()
            .name("succession".to_owned())
            .spawn(wait);
        waiter
            .map(drop)
            .map_err(|error| format!("cannot start a thread: {error}"))
    }
}

/// Saves what is not in the WAL, because the new process loads its data from the directory.
fn save(shared: &SharedState, settings: &Settings) -> Result<(), String> {
    let Some(outcome) = shared.save_if_needed(settings, AfterSave::StayPaused) else {
        return Ok(());
    };
    outcome
        .wait()
        .clone()
        .map_err(|why| format!("the final snapshot failed: {why}"))
}
