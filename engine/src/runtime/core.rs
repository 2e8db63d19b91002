//! A worker's state, construction and shutdown.

use super::event_loop::Timers;
use crate::exec::audit::AuditEvents;
use crate::exec::blocking::{Blocked, UnblockReason};
use crate::exec::commit_queue::CommitQueue;
use crate::exec::cork::Corks;
use crate::exec::direct_reply::DirectReply;
use crate::exec::engine_commands::EngineCommands;
use crate::exec::executor::Executor;
use crate::exec::forwarded::ForwardingBuffers;
use crate::exec::long_replies::LongReads;
use crate::exec::monitor::Monitors;
use crate::exec::pipeline::Batch;
use crate::exec::script::LocalScripts;
use crate::exec::traces::ActiveTraces;
use crate::groups::GroupRequests;
use crate::indexes::Indexes;
use crate::item_flush::ItemFlush;
use crate::memory::MemoryBudget;
use crate::mesh::channels::Mesh;
use crate::migration::Migrations;
use crate::moves::Moves;
use crate::namespaces::sweep::RetentionScan;
use crate::net::client_list::Listings;
use crate::net::clients::Clients;
use crate::net::connection::{Connection, Modes};
use crate::net::eviction::ClientMemory;
use crate::net::listeners::Listeners;
use crate::net::login::Auth;
use crate::net::migration::ConnectionMigration;
use crate::net::sessions::Sessions;
use crate::psync::primary::Replication;
use crate::psync::replica::state::Promotions;
use crate::pubsub::Pubsub;
use crate::pubsub::tracking::TrackingTable;
use crate::replica_set::Member;
pub use crate::runtime::fatal::FatalError;
use crate::runtime::long_iterations::LongIterations;
use crate::scripting::functions::FunctionRegistry;
use crate::shared_state::SharedState;
use crate::txn::Transactions;
use crate::txn::shard_transfer::ShardTransfer;
use crate::watches::Watches;
use base::clock::entry::{EntryClock, offset_ms};
use base::coordinator::COORDINATOR;
use base::request::Arrival;
use base::slot_map::{CoreId, SlotMap};
use config::settings::Settings;
use netio::{ConnId, Event, Kernel, ListenError, MonotonicNs, Now};
use persistence::recovery::Recovery;
use persistence::snapshot::Snapshotter;
use persistence::spill::policy::Spiller;
use persistence::wal::Wal;
use shards::stores::Layouts;
use shards::{Lfu, Prefaulter, Shard};
use std::sync::Arc;
use telemetry::logging;

/// One worker: a shard and the subsystems around it. It runs on its own thread, or in the simulator
/// with all others on one.
///
/// Each subsystem keeps its state private; `Core` only owns them and passes control between them.
pub struct Core<K: Kernel> {
    // The worker itself.
    pub(crate) id: CoreId,
    pub(crate) placement: SlotMap,
    pub(crate) kernel: K,
    pub(crate) executor: Executor,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) mesh: Mesh<K::Waker>,
    pub(crate) stop: Stop,

    // Time.
    pub(super) entry_clock: EntryClock,
    /// The time of this iteration, with the entry clock as its wall time.
    pub(crate) now: Now,
    /// The entry clock's [`offset_ms`] that the leases' deadlines allow for.
    pub(crate) lease_clock_offset_ms: i64,
    /// The start of this iteration, on the clock that times requests.
    pub(crate) iteration_start_ns: u64,
    /// When the request being executed arrived.
    pub(crate) arrival: Arrival,
    pub(crate) started: MonotonicNs,
    pub(crate) timers: Timers,
    /// Whether the timing wheel removes expired keys; `DEBUG SET-ACTIVE-EXPIRE` turns it off.
    pub(super) active_expire: bool,

    // Clients.
    pub(crate) listeners: Listeners,
    pub(crate) clients: Clients,
    pub(crate) listings: Listings,
    pub(crate) connection_migration: ConnectionMigration,
    pub(crate) auth: Auth,
    pub(crate) blocked: Blocked,
    pub(crate) pubsub: Pubsub,
    pub(crate) tracking: TrackingTable,

    // Execution.
    pub(crate) batch: Batch,
    pub(crate) commands: EngineCommands<K>,
    pub(crate) txn: Transactions,
    pub(crate) corks: Corks,
    pub(crate) transfer: ShardTransfer,
    pub(crate) watches: Watches,
    pub(crate) indexes: Indexes,
    pub(crate) scripts: LocalScripts,
    pub(crate) functions: FunctionRegistry,

    // Persistence and replication.
    pub(crate) wal: Wal,
    pub(crate) commit_queue: CommitQueue,
    /// Present until every core has recovered.
    pub(crate) recovery: Option<Recovery>,
    /// Present after recovery, if there is a data directory.
    pub(super) snapshotter: Option<Box<Snapshotter>>,
    pub(crate) member: Member,
    pub(crate) groups: GroupRequests,
    pub(crate) regions: regions::Worker,
    pub(crate) replication: Replication,
    pub(crate) promotions: Promotions,
    pub(crate) migrations: Migrations,
    pub(crate) moves: Moves,

    // Limits.
    pub(crate) memory: MemoryBudget,
    /// Present with `disk-limit`.
    pub(crate) spiller: Option<Box<Spiller>>,
    pub(crate) client_memory: ClientMemory,
    pub(crate) retention: RetentionScan,
    pub(crate) item_flush: ItemFlush,
    /// Since when the save that a stop signal has started is running.
    pub(crate) final_save_since: Option<MonotonicNs>,
    pub(crate) loads: crate::loads::Pending,

    // Telemetry.
    pub(crate) audit: AuditEvents,
    pub(crate) monitors: Monitors,
    pub(crate) traces: ActiveTraces,

    // Buffers that are reused between iterations.
    pub(super) events: Vec<Event>,
    pub(crate) reply_buffer: Vec<u8>,
    pub(crate) tls_buffer: Vec<u8>,
    pub(crate) forwarding: ForwardingBuffers,
    pub(crate) long_reads: LongReads,
    pub(super) long_iterations: LongIterations,
    pub(crate) direct_reply: DirectReply,
}

/// Borrows the `WorkerContext` of a [`Core`]. This is a macro so that the subsystem fields can be
/// borrowed at the same time.
macro_rules! context {
    ($core:expr) => {
        $crate::exec::context::WorkerContext {
            id: $core.id,
            placement: $core.placement,
            kernel: &mut $core.kernel,
            executor: &mut $core.executor,
            shared: &$core.shared,
            now: $core.now,
        }
    };
}
pub(crate) use context;

/// A worker's shutdown phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Not shutting down.
    Running,
    /// Accepts no clients, and finishes pending replies until this deadline.
    Draining(MonotonicNs),
    /// The event loop may exit.
    Stopped,
}

/// How long clients that do not read can delay shutdown.
const DRAIN_NS_MAX: u64 = 1_000_000_000;
/// How much longer a lagging replica can delay it. The sum is Redis's `shutdown-timeout`.
const REPLICA_DRAIN_NS_MAX: u64 = 9_000_000_000;

/// Counters with which tests check how work was done.
pub struct WorkCounts {
    /// Requests that took the fused path.
    pub fused_requests: u64,
    /// Connections that scans visited.
    pub connection_visits: u64,
}

impl<K: Kernel> Core<K> {
    /// A core with an empty shard. It listens after [`Core::listen`].
    pub fn new(
        id: CoreId,
        placement: SlotMap,
        mut kernel: K,
        settings: Arc<Settings>,
        shared: Arc<SharedState>,
        mesh: Mesh<K::Waker>,
    ) -> Core<K> {
        let mut executor = Executor::new(id, placement, &settings, &shared, kernel.entropy());
        executor.shard.change_stores(|stores| {
            stores.share_level(shared.definitions().shared_level().clone())
        });
        executor
            .shard
            .change_stores(|stores| stores.share_counter_floor(shared.counter_floor.clone()));
        let layouts = Layouts::new(shared.catalog.store_counts(), COORDINATOR.get().is_some());
        executor.shard.share_layouts(&layouts);
        let spiller = Spiller::attach(
            id,
            placement.core_count(),
            &settings,
            &shared.spill,
            &mut executor.shard,
        );
        let now = kernel.now();
        let pubsub = Pubsub::new(id, &shared.interest);
        let stream_id = shared.run_id.clone();
        let users = shared.access.users(&settings);
        let groups = GroupRequests::new(&settings);
        let member = Member::new(shared.replica_set.is_member(), &settings);
        let connection_migration = ConnectionMigration::new(id, &shared.connection_migration);
        let mut core = Core {
            id,
            placement,
            kernel,
            executor,
            shared,
            mesh,
            stop: Stop::Running,
            entry_clock: EntryClock::new(now),
            now,
            lease_clock_offset_ms: offset_ms(now.wall, now.monotonic),
            iteration_start_ns: 0,
            arrival: Arrival::default(),
            started: now.monotonic,
            timers: Timers::new(now.monotonic),
            active_expire: true,
            listeners: Listeners::new(&settings),
            clients: Clients::new(placement.core_count()),
            listings: Listings::default(),
            connection_migration,
            auth: Auth::new(users),
            blocked: Blocked::default(),
            pubsub,
            tracking: TrackingTable::default(),
            batch: Batch::default(),
            commands: EngineCommands::new(),
            txn: Transactions::default(),
            corks: Corks::default(),
            transfer: ShardTransfer::default(),
            watches: Watches::default(),
            scripts: LocalScripts::default(),
            functions: FunctionRegistry::default(),
            wal: Wal::default(),
            commit_queue: CommitQueue::default(),
            recovery: None,
            snapshotter: None,
            member,
            groups,
            regions: Default::default(),
            replication: Replication::new(
                id,
                placement.core_count(),
                stream_id,
                now.monotonic,
                &settings,
            ),
            promotions: Promotions::default(),
            migrations: Migrations::default(),
            moves: Moves::default(),
            memory: MemoryBudget::default(),
            spiller,
            client_memory: ClientMemory::default(),
            retention: RetentionScan::default(),
            item_flush: ItemFlush::default(),
            final_save_since: None,
            loads: Default::default(),
            indexes: Indexes::default(),
            audit: AuditEvents::default(),
            monitors: Monitors::default(),
            traces: ActiveTraces::default(),
            events: Vec::new(),
            reply_buffer: Vec::new(),
            tls_buffer: Vec::new(),
            forwarding: ForwardingBuffers::default(),
            long_reads: LongReads::default(),
            long_iterations: LongIterations::default(),
            direct_reply: DirectReply::default(),
        };
        core.moves.share_layouts(layouts);
        core.begin_recovery(&settings);
        core.apply_settings(settings);
        core
    }

    /// Opens the listeners that the settings name.
    pub fn listen(&mut self) -> Result<(), ListenError> {
        let settings = self.executor.settings.clone();
        self.listeners.open_all(&mut context!(self), &settings)
    }

    /// The handle for prefaulting this shard's memory.
    pub fn prefaulter(&self) -> Prefaulter {
        self.executor.shard.prefaulter()
    }

    /// This core's shard.
    pub fn shard(&self) -> &Shard {
        &self.executor.shard
    }

    /// The entry clock, which decides expiry, in Unix milliseconds.
    pub fn clock_ms(&self) -> u64 {
        self.now_ms()
    }

    pub fn work_counts(&self) -> WorkCounts {
        WorkCounts {
            fused_requests: self.executor.fused_total(),
            connection_visits: self.clients.visits(),
        }
    }

    /// Lets a test reach mesh backpressure with little data.
    pub fn set_mesh_credit_bytes(&mut self, bytes: u64) {
        self.mesh.set_credit_bytes(bytes);
    }

    /// Whether clients are served.
    pub fn is_serving(&self) -> bool {
        !self.is_loading() && self.stop == Stop::Running
    }

    /// Whether shutdown has begun.
    pub(crate) fn is_draining(&self) -> bool {
        self.stop != Stop::Running
    }

    /// Whether the event loop may exit.
    pub fn is_stopped(&self) -> bool {
        self.stop == Stop::Stopped
    }

    /// This iteration's entry clock, in Unix milliseconds.
    #[inline]
    pub(crate) fn now_ms(&self) -> u64 {
        self.now.wall.0
    }

    /// The connection `id`, unless it was closed.
    #[inline]
    pub(crate) fn connection(&mut self, id: ConnId) -> Option<&mut Connection> {
        self.clients.get_mut(id)
    }

    /// Borrows the connections and their logins.
    #[inline]
    pub(crate) fn sessions(&mut self) -> Sessions<'_, K> {
        Sessions {
            cx: context!(self),
            clients: &mut self.clients,
            auth: &mut self.auth,
        }
    }

    /// Applies new settings.
    pub(crate) fn apply_settings(&mut self, settings: Arc<Settings>) {
        self.pubsub.set_keyspace_scope(settings.keyspace_scope);
        self.connection_migration
            .set_enabled(settings.migrates_connections);
        let item_bytes_max = settings.memcached.value_bytes_max;
        self.executor.shard.set_item_bytes_max(item_bytes_max);
        self.executor.shard.set_disposable(settings.is_disposable());
        self.shared.memory_pressure.configure(&settings);
        self.executor.watch_slow(&settings);
        let lfu = Lfu {
            log_factor: settings.lfu_log_factor.into(),
            decay_minutes: settings.lfu_decay_minutes.into(),
        };
        self.executor.shard.set_eviction(settings.policy, lfu);
        self.executor.shard.set_pack_limits(settings.pack_limits);
        self.executor.shard.set_idmp_window(settings.idmp_window);
        self.apply_durability(&settings);
        self.replication.apply(&settings);
        self.executor.notices.set_classes(settings.notices);
        self.update_key_hooks();
        self.follow(&settings);
        if self.id == CoreId(0)
            && self.executor.settings.hides_user_data != settings.hides_user_data
        {
            logging::hide_user_data(settings.hides_user_data);
        }
        if self.id == CoreId(0) && self.executor.settings.logging != settings.logging {
            logging::switch(settings.logging.clone());
        }
        if self.id == CoreId(0)
            && let Err(error) = netio::set_keepalive(settings.tcp_keepalive_s)
        {
            tracing::warn!("cannot apply tcp-keepalive: {error}");
        }
        self.memory
            .compression
            .configure(&mut self.executor.shard, &settings);
        self.executor.settings = settings;
        self.refresh_users();
        self.share_memory();
        if self.transfer.is_available() {
            self.tick_compression();
        }
        self.limit_namespaces();
    }

    /// Stops accepting clients and starts draining.
    pub(crate) fn begin_stop(&mut self) {
        if !(self.shared.has_failed()
            || self
                .member
                .resign(&self.shared.replica_set, self.now.monotonic))
        {
            return;
        }
        self.adopt_arrivals();
        self.listeners.stop(&mut self.kernel);
        self.stop = Stop::Draining(MonotonicNs(self.now.monotonic.0 + DRAIN_NS_MAX));
        self.update_wal_order();
        self.leave_all_waits(UnblockReason::Gone);
    }

    pub(super) fn drain(&mut self, until: MonotonicNs) {
        let (transferred, is_passing_on) = self.sessions().transfer_clients();
        // Their sockets are already detached, so this only frees their state.
        transferred.into_iter().for_each(|id| self.close(id));
        let is_busy =
            |conn: &Connection| conn.sending || !conn.output.is_empty() || !conn.pending.is_empty();
        let is_client = |conn: &Connection| !conn.modes.has(Modes::REPLICA);
        if (is_passing_on
            || self
                .clients
                .iter()
                .any(|conn| is_client(conn) && is_busy(conn)))
            && self.now.monotonic < until
        {
            return;
        }
        self.clients
            .ids_where(is_client)
            .into_iter()
            .for_each(|id| self.close(id));
        // Clients are done. Now send replicas the rest of the stream.
        let until = if self.shared.awaits_replicas() {
            MonotonicNs(until.0 + REPLICA_DRAIN_NS_MAX)
        } else {
            until
        };
        if self.replication.must_flush(
            self.id,
            &self.executor.effects,
            &mut self.clients,
            &*self.shared,
        ) && self.now.monotonic < until
        {
            return;
        }
        self.clients
            .ids_where(|_| true)
            .into_iter()
            .for_each(|id| self.close(id));
        // No timeout: cross-shard writes already in other WALs must finish. After a core has
        // failed, that is impossible.
        if self.shared.has_failed() || self.end_log() {
            self.stop = Stop::Stopped;
        }
    }
}
