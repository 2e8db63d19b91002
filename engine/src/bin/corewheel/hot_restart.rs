//! `SIGUSR2`: the program, as it is installed now, takes this server's place without a client being refused. What the cores do for that is in
//! [`engine::net::hot_restart`]; here is how the two processes come to know each other, and what they say.
//!
//! The new process is started with the same arguments and reads the same settings. If it cannot, or the program is broken, it ends, and the old one
//! goes on as if nothing had been. A directory can be served by one process only: the new one opens it when the old one has let go of it,
//! and loads it while clients wait. Keys that are in no directory it is given while the old one serves.
//!
//! It is started so that it is no child of the old one but of the service manager: systemd kills a main process that is another's as soon as it is
//! to stop, instead of waiting until it has ended by itself.

use crate::gateway_process::GatewayProcess;
use crate::{EXIT_FAILED, complain, sd_notify};
use engine::config::args::ServerConfig;
use engine::config::settings::{Origin, Settings};
use engine::memory;
use engine::net::hot_restart::{RestartMessage, TransferredClient};
use engine::runtime::server::Server;
use engine::shared_state::SharedState;
use netio::{FdChannel, Listen, Process, inherited_listeners};
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

/// What the new process is told by its command line.
const FLAG: &str = "--take-over";

/// How long clients wait for a directory to be loaded before they are let in, and told that it is being loaded.
const LOADING_UNSAID_MAX: Duration = Duration::from_secs(10);

/// Between two looks at how far loading is.
const LOOK: Duration = Duration::from_millis(5);

/// Starts the program again and leaves it this server's place. If it cannot take it, says why, and nothing has changed.
pub(crate) fn give(board: &Arc<SharedState>, settings: &Arc<Settings>) {
    match try_to_give(board, &board.settings.get(settings)) {
        Ok(()) => tracing::info!("the new process is ready: it takes the clients, and this one ends"),
        Err(why) => tracing::error!("no other process takes over, and this one goes on: {why}"),
    }
}

fn try_to_give(board: &Arc<SharedState>, settings: &Settings) -> Result<(), String> {
    may_give(board, settings)?;
    // Sockets that a core opened later would be nobody's.
    while settings.stands_aside && !board.succession.is_settled(settings.cpus.len()) && !board.is_stopping() {
        thread::sleep(LOOK);
    }
    let (passage, theirs) = FdChannel::open().map_err(|error| format!("cannot open a socket: {error}"))?;
    let program = installed_program().map_err(|error| format!("cannot tell which program this is: {error}"))?;
    let (pid, heir) = start_apart(&program, &passage, theirs).map_err(|why| format!("cannot start {}: {why}", program.display()))?;
    tracing::info!("process {pid} of {} is to take over", program.display());
    if let Err(why) = prepare(board, settings, &passage) {
        if let Some(heir) = heir {
            heir.kill();
        }
        return Err(why);
    }
    inherited_listeners::leave();
    board.succession.pass_on_to(passage);
    board.stop();
    Ok(())
}

/// Starts the program by way of a process that ends at once, see [`launch`]. Its number, and the process unless it has ended by now.
fn start_apart(program: &Path, passage: &FdChannel, theirs: FdChannel) -> Result<(u32, Option<Process>), String> {
    let arguments = std::env::args_os().skip(1).filter(|argument| argument != FLAG);
    let mut command = Command::new("/proc/self/exe");
    command.arg0("corewheel").arg("launch").arg(program).args(arguments).arg(FLAG).stdin(OwnedFd::from(theirs));
    let mut between = command.spawn().map_err(|error| error.to_string())?;
    // With it goes our copy of their end: only so does the silence tell that they are gone.
    drop(command);
    let told = RestartMessage::hear(passage);
    let _ = between.wait();
    match told {
        Ok(Some((RestartMessage::Launched { pid }, _))) => Ok((pid, Process::find(pid).ok())),
        Ok(Some((RestartMessage::NotLaunched { why }, _))) => Err(why),
        _ => Err("the process that was to start it has ended".to_owned()),
    }
}

/// What the process between the two does: `corewheel launch PROGRAM ARGUMENT...`. It ends at once, and the service manager adopts what it has started.
pub(crate) fn launch(command: &[OsString]) -> ExitCode {
    let passage = io::stdin().as_fd().try_clone_to_owned().map(FdChannel::inherited);
    let (Some((program, arguments)), Ok(passage)) = (command.split_first(), passage) else { return ExitCode::from(EXIT_FAILED) };
    let word = match Command::new(program).args(arguments).spawn() {
        Ok(child) => RestartMessage::Launched { pid: child.id() },
        Err(error) => RestartMessage::NotLaunched { why: error.to_string() },
    };
    match word.say(&passage, None) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => complain(EXIT_FAILED, &"a server starts this itself, when it is sent SIGUSR2"),
    }
}

fn prepare(board: &SharedState, settings: &Settings, passage: &FdChannel) -> Result<(), String> {
    let failed = |error: io::Error| format!("the new process does not listen: {error}");
    let door = settings.door.as_ref().map(|door| door.socket.as_path());
    for socket in inherited_listeners::listening(door).map_err(failed)? {
        RestartMessage::Listener.say(passage, Some(socket.as_fd())).map_err(failed)?;
    }
    let keys = if settings.dir.is_none() { Some(board.succession.call().map_err(failed)?) } else { None };
    RestartMessage::Begin.say(passage, keys.as_ref().map(AsFd::as_fd)).map_err(failed)?;
    drop(keys);
    match RestartMessage::hear(passage).map_err(failed)? {
        Some((RestartMessage::Ready, _)) if board.is_leaving() => Err("this server was told to stop".to_owned()),
        Some((RestartMessage::Ready, _)) => Ok(()),
        _ => Err("the new process has ended; it has said why".to_owned()),
    }
}

/// Whether another process could do what this one does.
fn may_give(board: &SharedState, settings: &Settings) -> Result<(), String> {
    let is_any_port = |at: &Listen| matches!(at, Listen::Tcp(addr) if addr.port() == 0);
    if std::process::id() == 1 {
        return Err("this is the first process of its container, which ends with it; start a new container".to_owned());
    }
    if board.is_leaving() || !board.loading.is_over() {
        return Err("it is loading, or stops".to_owned());
    }
    if settings.listens.iter().any(is_any_port) {
        return Err("it was started with --port 0, and another process would take another port".to_owned());
    }
    if settings.dir.is_some() {
        return Ok(());
    }
    if let Some(origin) = &settings.origin {
        return Err(format!("its keys are those of {origin}; stop it and start it again, and it is given them anew"));
    }
    let (wanted, free) = (board.memory_bytes(), memory::free_bytes());
    if wanted > free {
        let [wanted, free] = [wanted, free].map(engine::config::args::human_bytes);
        return Err(format!("its keys are in memory only, and there is no room for them twice: they take {wanted}, and {free} are free"));
    }
    Ok(())
}

/// Where the program was started from. Another version may lie there by now.
fn installed_program() -> io::Result<PathBuf> {
    const REPLACED: &str = " (deleted)";
    let path = std::fs::read_link("/proc/self/exe")?;
    let replaced = path.to_str().and_then(|path| path.strip_suffix(REPLACED)).map(PathBuf::from);
    Ok(replaced.unwrap_or(path))
}

/// The end of a server whose cores have ended, and whose place another process takes. The gateway ends when there is another.
pub(crate) fn end(board: &SharedState, heir: &FdChannel, beside: Option<GatewayProcess>) -> ExitCode {
    for (text, stays) in board.scripts.all() {
        // One that is too long, or no text, has to be said again, as after any restart.
        let _ = RestartMessage::Script { text: String::from_utf8_lossy(&text).into_owned(), stays }.say(heir, None);
    }
    let told = RestartMessage::Ended { said: board.succession.said() }.say(heir, None).and_then(|()| RestartMessage::hear(heir));
    if let Some(beside) = beside {
        beside.end();
    }
    match told {
        Ok(Some((RestartMessage::Serving { pid }, _))) => {
            sd_notify::tell(&format!("MAINPID={pid}"));
            ExitCode::SUCCESS
        }
        _ => complain(EXIT_FAILED, &"the new process has ended before it served; it has said why"),
    }
}

/// Starts a server in the place of the one that started this process. It serves; its gateway is still to come, then the other can be dismissed.
pub(crate) fn start(mut config: ServerConfig) -> Result<(Server, Predecessor), String> {
    // Each client that is passed on takes one.
    crate::fit_descriptors(&mut config.settings);
    let mut predecessor = Predecessor::meet(&mut config)?;
    let start = |config| crate::start(config).map_err(|failure| failure.to_string());
    let Some(keys) = predecessor.keys.take() else {
        let legacy = predecessor.succeed()?;
        let machine = start(config)?;
        legacy.pass_to(&machine.shared)?;
        return Ok((machine, predecessor));
    };
    let machine = start(config)?;
    machine.shared.receive_keys(keys)?;
    let legacy = predecessor.succeed()?;
    machine.shared.lead_after(legacy.said)?;
    legacy.pass_to(&machine.shared)?;
    Ok((machine, predecessor))
}

/// The server before this one, whose place this process takes.
pub(crate) struct Predecessor {
    passage: FdChannel,
    /// A connection to it that gives its keys, if they are in no directory.
    keys: Option<OwnedFd>,
}

/// What it leaves in the end.
struct Legacy {
    guests: Vec<(TransferredClient, OwnedFd)>,
    scripts: Vec<(String, bool)>,
    said: u64,
}

impl Predecessor {
    /// Takes its listening sockets, and readies `config` for what comes. It goes on serving.
    fn meet(config: &mut ServerConfig) -> Result<Predecessor, String> {
        let socket = io::stdin().as_fd().try_clone_to_owned().map_err(|error| error.to_string())?;
        let passage = FdChannel::inherited(socket);
        let keys = loop {
            match RestartMessage::hear(&passage) {
                Ok(Some((RestartMessage::Listener, Some(socket)))) => inherited_listeners::inherit(socket),
                Ok(Some((RestartMessage::Begin, keys))) => break keys,
                _ => return Err(format!("{FLAG} is for a server that starts another in its place: send it SIGUSR2")),
            }
        };
        config.settings.stands_aside = true;
        if keys.is_some() {
            config.settings.origin = Some(Origin::before());
        }
        Ok(Predecessor { passage, keys })
    }

    /// Lets it end, and takes its clients as it lets go of them.
    fn succeed(&self) -> Result<Legacy, String> {
        let gone = || "the server before this one has ended by itself".to_owned();
        RestartMessage::Ready.say(&self.passage, None).map_err(|_| gone())?;
        let (mut guests, mut scripts) = (Vec::new(), Vec::new());
        loop {
            match RestartMessage::hear(&self.passage).ok().flatten().ok_or_else(gone)? {
                (RestartMessage::Guest(guest), Some(socket)) => guests.push((guest, socket)),
                (RestartMessage::Script { text, stays }, _) => scripts.push((text, stays)),
                (RestartMessage::Ended { said }, _) => return Ok(Legacy { guests, scripts, said }),
                _ => {}
            }
        }
    }

    /// Clients are served, or will be: it can go.
    pub(crate) fn dismiss(self) {
        let _ = RestartMessage::Serving { pid: std::process::id() }.say(&self.passage, None);
        // From here on the service manager takes this process for the main one.
        while let Ok(Some(_)) = RestartMessage::hear(&self.passage) {}
    }
}

impl Legacy {
    /// Lets clients in, also those that were passed on: when the data is there, or when that takes long.
    fn pass_to(self, board: &Arc<SharedState>) -> Result<(), String> {
        self.scripts.iter().for_each(|(text, stays)| board.scripts.keep(text.as_bytes(), *stays));
        self.guests.into_iter().for_each(|(guest, socket)| board.succession.welcome(guest, socket));
        let board = board.clone();
        let wait = move || {
            let began = Instant::now();
            while !board.loading.is_over() && began.elapsed() < LOADING_UNSAID_MAX && !board.is_stopping() {
                thread::sleep(LOOK);
            }
            board.succession.let_in();
        };
        let waiter = thread::Builder::new().name("succession".to_owned()).spawn(wait);
        waiter.map(drop).map_err(|error| format!("no thread could be started: {error}"))
    }
}
