//! Starts one worker thread per core, connects them, and waits for them to stop.

use crate::memory;
use crate::memory::prefault;
use crate::mesh::channels::Mesh;
use crate::psync::replica;
use crate::runtime::core::{Core, FatalError};
use crate::runtime::replication_shard::{MemberSetup, ShardThread, refused};
use crate::shared_state::SharedState;
use base::host_memory::default_bytes_max;
use base::slot_map::{CoreId, SlotMap};
use config::placement::{CountCause, Layout};
use config::settings::Settings;
use netio::native::Native;
use netio::topology::Topology;
use netio::{Backend, Facts, Kernel, Listen, Options};
use persistence::data_dir::DataDir;
use persistence::recovery::RecoveryError;
use persistence::replica_state::StateFile;
use persistence::snapshot::AfterSave;
use persistence::timeline::Timeline;
use shards::Prefaulter;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fmt, io, thread};

/// A running server.
pub struct Server {
    /// State shared by all cores.
    pub shared: Arc<SharedState>,
    /// The I/O backend's capabilities, as reported by core 0.
    pub facts: Facts,
    /// The settings it was started with, ports filled in.
    pub settings: Arc<Settings>,
    /// What determined the number of workers.
    pub(super) count_cause: CountCause,
    threads: Vec<thread::JoinHandle<Result<(), FatalError>>>,
    replication_shard: Option<ShardThread>,
}

/// The role in which a server starts.
enum Mode {
    Standalone,
    Member(Box<MemberSetup>),
    /// Standalone and without listeners.
    Offline,
    /// Standalone, for a task of this process before the real server starts. It leaves no
    /// background thread behind.
    Private,
}

/// Runs when every core is listening, before the first request. An error ends the start.
type BeforeServing<'a> = &'a dyn Fn(&SharedState) -> Result<(), String>;

/// Why the server failed to start or stopped unexpectedly.
#[derive(Debug)]
pub enum ServerError {
    /// A core could not open its ring or its epoll instance.
    Open(CoreId, String),
    /// An address could not be listened on.
    Listen(netio::ListenError),
    /// A per-core port could not be bound.
    ListenAsNode(CoreId, netio::ListenError),
    /// A thread could not be started.
    Thread(io::Error),
    /// The replica state file could not be read.
    Note(io::Error),
    /// A worker hit a fatal error.
    Turn(CoreId, FatalError),
    /// A worker thread exited without reporting a result.
    Lost(CoreId),
    /// Recovery failed.
    Refused(RecoveryError),
}

impl fmt::Display for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ServerError::Open(core, why) => write!(f, "core {}: {why}", core.0),
            ServerError::Listen(error) => {
                write!(f, "{error}")?;
                if error.cause.kind() == io::ErrorKind::AddrInUse {
                    write!(
                        f,
                        "\n  The address is in use. Stop the other server, or choose another \
                         --port, --tls-port or --memcached-port."
                    )?;
                }
                Ok(())
            }
            ServerError::ListenAsNode(core, error) => {
                write!(
                    f,
                    "{error}\n  This is the cluster port of core {}. ",
                    core.0
                )?;
                write!(
                    f,
                    "Move the per-core ports with --cluster-port-first, or disable them with \
                     --cluster-ports off."
                )
            }
            ServerError::Thread(error) => write!(f, "cannot start a thread: {error}"),
            ServerError::Note(error) => write!(
                f,
                "cannot read the file `following` in the directory: {error}"
            ),
            ServerError::Turn(core, fatal) => write!(f, "core {}: {fatal}", core.0),
            ServerError::Lost(core) => write!(f, "core {}: its thread ended unexpectedly", core.0),
            ServerError::Refused(refusal) => write!(f, "{refusal}"),
        }
    }
}

impl std::error::Error for ServerError {}

/// A startup command to a worker. Closing the channel aborts startup.
enum WorkerCommand<W> {
    Start { wakers: Vec<W>, listens: bool },
    Serve,
}

/// A worker's startup progress.
enum WorkerEvent<W> {
    Open(CoreId, W, Facts),
    Listening(CoreId, Option<u16>, Prefaulter),
    Failed(ServerError),
}

impl Server {
    /// Starts a server on io_uring or epoll. Unlike [`Server::start`], this does not compile the
    /// event loop into the caller's crate.
    #[inline(never)]
    pub fn start_native(
        settings: Settings,
        backend: Backend,
        before_serving: BeforeServing<'_>,
    ) -> Result<Server, ServerError> {
        let opener = native_opener(backend, &settings);
        Server::start_with(settings, opener, before_serving)
    }

    /// Starts a standalone server that is meant to end with [`Server::save_and_stop`] before
    /// another one starts in this process.
    #[inline(never)]
    pub fn start_private(settings: Settings, backend: Backend) -> Result<Server, ServerError> {
        let opener = native_opener(backend, &settings);
        let settings = Arc::new(settings);
        Server::launch(&settings, &opener, Mode::Private, false, &|_| Ok(()))
    }

    /// Starts a server. Each worker calls `open` on its own thread to create its I/O backend.
    pub fn start<K, F>(settings: Settings, open: F) -> Result<Server, ServerError>
    where
        K: Kernel + 'static,
        F: Fn(CoreId) -> Result<K, String> + Clone + Send + 'static,
    {
        Server::start_with(settings, open, &|_| Ok(()))
    }

    fn start_with<K, F>(
        settings: Settings,
        open: F,
        before_serving: BeforeServing<'_>,
    ) -> Result<Server, ServerError>
    where
        K: Kernel + 'static,
        F: Fn(CoreId) -> Result<K, String> + Clone + Send + 'static,
    {
        let mut settings = settings;
        if let Some(dir) = &settings.dir
            && let Err(error) = DataDir::new(dir).release_unused_wal_space()
        {
            // Recovery reports whatever is wrong with the directory.
            tracing::debug!(%error, "no unused WAL space was released");
        }
        let remembered = match settings.dir.as_deref().map(StateFile::load).transpose() {
            Ok(remembered) => remembered.flatten(),
            Err(error) => return Err(ServerError::Note(error)),
        };
        if let Some(note) = &remembered {
            settings.origin.get_or_insert_with(|| note.origin.clone());
        }
        if settings.memory_bytes_max == 0 {
            settings.memory_bytes_max = default_bytes_max();
        }
        let is_half = remembered.as_ref().is_some_and(|note| note.is_half);
        let settings = Arc::new(settings);
        let save_standalone =
            || Server::launch(&settings, &open, Mode::Offline, false, &|_| Ok(()))?.save_and_stop();
        let mode = MemberSetup::new(&settings, save_standalone)?
            .map_or(Mode::Standalone, |setup| Mode::Member(Box::new(setup)));
        let before_serving = |shared: &SharedState| {
            if remembered.as_ref().is_some_and(|note| note.has_skipped) {
                shared.following.skipped().count();
            }
            before_serving(shared)
        };
        let server = Server::launch(&settings, &open, mode, is_half, &before_serving)?;
        replica::start(&server.shared, server.settings.port, settings.dir.clone())
            .map_err(ServerError::Thread)?;
        Ok(server)
    }

    /// `is_half` means that a full sync from a primary was interrupted.
    fn launch<K, F>(
        settings: &Arc<Settings>,
        open: &F,
        mode: Mode,
        is_half: bool,
        before_serving: BeforeServing<'_>,
    ) -> Result<Server, ServerError>
    where
        K: Kernel + 'static,
        F: Fn(CoreId) -> Result<K, String> + Clone + Send + 'static,
    {
        let placement = SlotMap::new(settings.cpus.len() as u16);
        let now = base::clock::boot::now();
        let shared = Arc::new(SharedState::new(
            placement,
            now.wall,
            now.monotonic,
            base::clock::boot::entropy,
        ));
        // The offline run only saves the data. The member that follows it adopts the timeline.
        if let Some(dir) = settings
            .dir
            .as_ref()
            .filter(|_| !matches!(mode, Mode::Offline))
        {
            shared.adopt_timeline(Timeline::open(dir).map_err(|error| refused(error.to_string()))?);
        }
        if settings.stands_aside {
            shared.succession.hold_new_clients();
        }
        shared.following.remember(is_half);
        let listens = !matches!(mode, Mode::Offline);
        let has_background_threads = listens && !matches!(mode, Mode::Private);
        let idle_shard = if let Mode::Member(setup) = mode {
            Some(setup.attach(&shared)?)
        } else {
            None
        };
        let topology = Topology::read().map_err(ServerError::Thread)?;
        let layout = Layout::plan(&topology, &settings.cpus, settings.pins_workers);
        let (events, event_receiver) = mpsc::channel();
        let mut command_senders = Vec::new();
        let mut threads = Vec::new();
        for (core, peers) in placement.cores().zip(Mesh::<K::Waker>::all(placement)) {
            let (sender, commands) = mpsc::channel();
            command_senders.push(sender);
            let events = events.clone();
            let settings = settings.clone();
            let shared = shared.clone();
            let open = open.clone();
            let helper_cpus = layout.helper_cpus.clone();
            let thread = thread::Builder::new()
                .name(format!("core-{}", core.0))
                .spawn(move || {
                    if settings.pins_workers {
                        pin(settings.cpus[usize::from(core.0)], &helper_cpus);
                    }
                    run_core(
                        core, placement, settings, shared, peers, open, &events, &commands,
                    )
                })
                .map_err(ServerError::Thread)?;
            threads.push(thread);
        }
        drop(events);
        let mut wakers: Vec<Option<K::Waker>> = placement.cores().map(|_| None).collect();
        let mut facts = None;
        for _ in placement.cores() {
            match event_receiver.recv() {
                Ok(WorkerEvent::Open(core, waker, reported)) => {
                    wakers[usize::from(core.0)] = Some(waker);
                    if core.0 == 0 {
                        facts = Some(reported);
                    }
                }
                Ok(WorkerEvent::Failed(failure)) => return Err(failure),
                Ok(WorkerEvent::Listening(..)) | Err(_) => {
                    return Err(ServerError::Lost(CoreId(0)));
                }
            }
        }
        let wakers: Vec<K::Waker> = wakers.into_iter().flatten().collect();
        let mut port = settings.port;
        let mut prefaulters = Vec::new();
        // Bind sequentially, so that the first core detects another process on the port.
        for sender in &command_senders {
            let _ = sender.send(WorkerCommand::Start {
                wakers: wakers.clone(),
                listens,
            });
            match event_receiver.recv() {
                Ok(WorkerEvent::Listening(core, bound, prefaulter)) => {
                    prefaulters.push(prefaulter);
                    if core.0 == 0 {
                        port = bound.unwrap_or(port);
                    }
                }
                Ok(WorkerEvent::Failed(failure)) => return Err(failure),
                Ok(WorkerEvent::Open(..)) | Err(_) => return Err(ServerError::Lost(CoreId(0))),
            }
        }
        before_serving(&shared).map_err(refused)?;
        if has_background_threads {
            prefault::start(prefaulters, layout).map_err(ServerError::Thread)?;
            memory::allocator::start(&shared).map_err(ServerError::Thread)?;
        }
        // Serve only after every core is listening.
        for sender in &command_senders {
            let _ = sender.send(WorkerCommand::Serve);
        }
        let settings = Arc::new(Settings {
            port,
            ..Settings::clone(settings)
        });
        let mut server = Server {
            shared,
            facts: facts.expect("core 0 opened"),
            count_cause: CountCause::of(&topology, &settings),
            settings,
            threads,
            replication_shard: None,
        };
        if let Some(shard) = idle_shard {
            server.replication_shard = Some(
                shard
                    .spawn(&server.facts, wakers)
                    .inspect_err(|_| server.shared.fail())?,
            );
        }
        Ok(server)
    }

    /// Takes a snapshot as soon as recovery has finished, then stops.
    pub fn save_and_stop(self) -> Result<(), ServerError> {
        while !self.shared.loading.is_over()
            && !self.threads.iter().any(thread::JoinHandle::is_finished)
        {
            thread::sleep(Duration::from_millis(10));
        }
        let outcome = self
            .shared
            .loading
            .is_over()
            .then(|| self.shared.final_save.request(AfterSave::ForceStop));
        self.join()?;
        let saved = outcome
            .and_then(|outcome| outcome.get().cloned())
            .unwrap_or_else(|| Err("the server stopped".to_owned()));
        saved.map_err(|why| refused(format!("cannot save the standalone data: {why}")))
    }

    /// Waits for all workers to stop. Returns the first error.
    pub fn join(self) -> Result<(), ServerError> {
        let mut failure = None;
        for (index, thread) in self.threads.into_iter().enumerate() {
            let core = CoreId(index as u16);
            match thread.join() {
                Ok(Ok(())) => {}
                Ok(Err(fatal)) => {
                    failure.get_or_insert(ServerError::Turn(core, fatal));
                }
                Err(_) => {
                    self.shared.fail();
                    failure.get_or_insert(ServerError::Lost(core));
                }
            }
        }
        if let Some((thread, handle)) = self.replication_shard.zip(self.shared.replica_set.handle())
        {
            handle.stop();
            match thread.join() {
                Ok(Ok(())) => {}
                Ok(Err(error)) => failure = Some(refused(error)),
                Err(_) => failure = Some(refused("the replication thread ended unexpectedly")),
            }
        }
        let refused = self.shared.loading.refusal().map(ServerError::Refused);
        refused.or(failure).map_or(Ok(()), Err)
    }
}

fn native_opener(
    backend: Backend,
    settings: &Settings,
) -> impl Fn(CoreId) -> Result<Native, String> + Clone + Send + use<> {
    let options = Options {
        accept_backlog: settings.tcp_backlog.max(1),
        ..Options::default()
    };
    move |_| Native::open(&backend, options.clone()).map_err(|error| error.to_string())
}

#[expect(
    clippy::too_many_arguments,
    reason = "the worker thread's startup inputs"
)]
fn run_core<K: Kernel>(
    id: CoreId,
    placement: SlotMap,
    settings: Arc<Settings>,
    shared: Arc<SharedState>,
    mut peers: Mesh<K::Waker>,
    open: impl Fn(CoreId) -> Result<K, String>,
    events: &mpsc::Sender<WorkerEvent<K::Waker>>,
    commands: &mpsc::Receiver<WorkerCommand<K::Waker>>,
) -> Result<(), FatalError> {
    // A ring may only be used by the thread that created it, so open it here.
    let kernel = match open(id) {
        Ok(kernel) => kernel,
        Err(why) => {
            let _ = events.send(WorkerEvent::Failed(ServerError::Open(id, why)));
            return Ok(());
        }
    };
    let _ = events.send(WorkerEvent::Open(
        id,
        kernel.waker(),
        kernel.facts().clone(),
    ));
    let Ok(WorkerCommand::Start { wakers, listens }) = commands.recv() else {
        return Ok(());
    };
    peers.set_wakers(&wakers);
    let own_port = settings.cluster_port_first.map(|first| first + id.0);
    let mut core = Core::new(id, placement, kernel, settings, shared, peers);
    match if listens { core.listen() } else { Ok(()) } {
        Ok(()) => {
            let _ = events.send(WorkerEvent::Listening(
                id,
                core.listeners.main_port(&core.kernel),
                core.prefaulter(),
            ));
        }
        Err(error) => {
            let is_own = matches!(&error.at, Listen::Tcp(addr) if Some(addr.port()) == own_port);
            let failure = if is_own {
                ServerError::ListenAsNode(id, error)
            } else {
                ServerError::Listen(error)
            };
            let _ = events.send(WorkerEvent::Failed(failure));
            return Ok(());
        }
    }
    let Ok(WorkerCommand::Serve) = commands.recv() else {
        return Ok(());
    };
    let ended = core.run();
    if let Err(fatal) = &ended {
        // One shard is unavailable, so the other cores must stop too.
        tracing::error!(core = id.0, "{fatal}");
        core.shared.fail();
    }
    ended
}

/// Pins this thread to a CPU. Some containers forbid this, which only costs performance.
fn pin(cpu: usize, helper_cpus: &[usize]) {
    if let Err(error) = netio::placement::pin_worker(cpu, helper_cpus) {
        tracing::warn!(cpu, %error, "cannot pin a worker thread to its CPU; continuing unpinned");
    }
}
