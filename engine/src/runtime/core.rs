//! One core: everything its thread owns, and the turn that drives it.

use crate::auth::Users;
use crate::auth::audit::events::PendingEvent;
use crate::clock::entry::EntryClock;
use crate::commands::{CommandHandler, Gather, Logins, NEVER};
use crate::config::settings::Settings;
use crate::exec::blocking::{Blocked, UnblockReason};
use crate::exec::executor::{Executor, TimingBatch};
use crate::exec::pipeline::Batch;
use crate::memory::MemoryBudget;
use crate::memory::clients::ClientMemory;
use crate::mesh::channels::Mesh;
use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::{CoreId, SlotMap};
use crate::migration::Migration;
use crate::namespaces::quota::Quotas;
use crate::namespaces::sweep::RetentionScan;
use crate::net::connection::{Connection, Modes, Stalls};
use crate::net::hot_restart::AcceptState;
use crate::net::listeners::Listener;
use crate::persistence::recovery::Recovery;
use crate::persistence::scan_lock::ScanLock;
use crate::persistence::snapshot::Snapshotter;
use crate::persistence::wal::barrier::Barriers;
use crate::persistence::wal::buffer::WalBuffer;
use crate::persistence::wal::commit_wait::CommitQueue;
use crate::persistence::wal::{DeferredResponse, Writer};
use crate::psync::primary::{Effects, Replication};
use crate::psync::replica::Release;
use crate::pubsub::Pubsub;
use crate::pubsub::keyspace_events::KeyspaceEvents;
use crate::pubsub::tracking::{TrackingClient, TrackingTable};
pub use crate::runtime::fatal::FatalError;
use crate::scripting::functions::FunctionRegistry;
use crate::scripting::host::LocalScripts;
use crate::shared_state::SharedState;
use crate::telemetry::hotkeys::KeyStats;
use crate::telemetry::latency::{LatencyEventKind, LatencyMonitor};
use crate::telemetry::logging;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::request_trace::{ActiveTraces, Arrival, Tracer};
use crate::telemetry::slowlog::Slowlog;
use crate::txn::coordinator::CrossShardOp;
use crate::txn::locks::{KeyLocks, TxnId};
use crate::txn::multi::Suspended;
use crate::txn::scratch_shard::ScratchShard;
use crate::txn::shard_transfer::ShardTransfer;
use crate::txn::watch::Watches;
use netio::{ConnId, Event, Kernel, MonotonicNs, Now, Wait};
use shards::wal::Lsn;
use shards::wire::Proto;
use shards::{KeySeed, Lfu, Prefaulter, Shard, ShardConfig};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// Records the wheel may remove in one turn. At about 100 ns each this is a tenth of a millisecond.
const WHEEL_BUDGET: usize = 1024;

/// How often a core looks whether a thread has compared a password or sent keys away, while somebody waits for it.
const THREAD_POLL_NS: u64 = 1_000_000;

/// How often a core looks after what has no event of its own: rates, idle clients, the memory budget.
const PERIODIC_TICK_NS: u64 = 100_000_000;

/// One core. Lives on its own thread, or, in the simulator, with all others on one.
pub struct Core<K: Kernel> {
    pub(crate) id: CoreId,
    pub(crate) placement: SlotMap,
    pub(crate) kernel: K,
    pub(crate) executor: Executor,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) peers: Mesh<K::Waker>,
    pub(crate) serves: Vec<Option<CommandHandler<K>>>,

    /// Logins that wait for their passwords to be compared.
    pub(crate) logins: Logins,
    /// What the audit log is to be told when it is known what came of it.
    pub(crate) trail: Vec<PendingEvent>,
    /// Keys of clients of this core that are on their way to other servers.
    pub(crate) departures: Vec<Migration>,
    /// Clients that have said `REPLICAOF NO ONE`, until nothing of the followed server can come any more.
    pub(crate) promotions: Vec<(ReplyHandle, Release)>,
    /// Who may log in, and as what.
    pub(crate) users: Arc<Users>,
    pub(crate) connections: Vec<Option<Box<Connection>>>,
    pub(crate) connection_count: usize,
    pub(crate) client_id_next: u64,
    /// What clients hold, where there is a limit for all of them together.
    pub(crate) client_memory: ClientMemory,
    pub(crate) share: MemoryBudget,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) entrance: AcceptState,
    /// Connections whose stall ended: run what they sent meanwhile.
    pub(crate) ready: Vec<ConnId>,
    /// Connections with replies to send.
    pub(crate) dirty: Vec<ConnId>,
    /// Connections waiting for room on a lane or for other cores' replies.
    pub(crate) lane_stalled: Vec<ConnId>,
    pub(crate) monitors: Vec<ConnId>,
    /// Some core has a client in `MONITOR`.
    pub(crate) monitored: bool,
    /// What this turn has shown to those who watch.
    pub(crate) feed: Vec<u8>,
    /// Lines that were not shown because there were too many.
    pub(crate) monitor_lines_dropped: u64,
    /// Who listens here, and what they have still to be sent.
    pub(crate) pubsub: Pubsub,
    /// Who keeps copies of keys that are here.
    pub(crate) copies: TrackingTable,
    /// Whose command touched the keys that are about to be told of.
    pub(crate) author: Option<TrackingClient>,
    /// Keys are removed when their time comes, not only hidden; `DEBUG SET-ACTIVE-EXPIRE` turns it off.
    pub(crate) active_expire: bool,
    /// `DEBUG SET-DISABLE-DENY-SCRIPTS`, for tests of what scripts make of replies.
    pub(crate) scripts_may_debug: bool,
    /// What a script is being told, where every core would be asked for it. See [`Core::serve_script`].
    pub(crate) script_reply: Option<(Proto, Vec<u8>)>,
    pub(crate) pause: Option<Pause>,

    /// Who waits for keys.
    pub(crate) blocked: Blocked,
    /// Keys of this core that clients watch.
    pub(crate) watches: Watches,
    /// Scripts, as far as this core has met them.
    pub(crate) script_shelf: LocalScripts,
    /// Who changes the libraries of functions, on the core that does.
    pub(crate) librarian: FunctionRegistry,
    /// Transactions whose script takes long.
    pub(crate) suspended: Vec<Suspended>,
    /// What this core keeps while its shard is lent.
    pub(crate) lending: ShardTransfer,
    pub(crate) joints: HashMap<u64, CrossShardOp>,
    pub(crate) joint_next: u64,
    pub(crate) surveys: HashMap<ReplyHandle, Gather<K>>,
    /// When the first of those who wait for a survey will have waited long enough.
    pub(crate) patience_next: MonotonicNs,
    /// Parts of commands over several cores that this core has logged, while others may not have: each with its last entry.
    pub(crate) open_parts: HashMap<TxnId, Lsn>,
    /// Answers that have seen such parts.
    pub(crate) findings_behind_parts: Vec<DeferredResponse>,
    /// Who writes the log, if there is one.
    pub(crate) writer: Option<Writer>,
    /// What waits for the log.
    pub(crate) parking: CommitQueue,
    /// Which lines no command over several cores crosses.
    pub(crate) lines: Barriers,
    /// How many keys had expired when the log last said how late it was.
    pub(crate) expired_logged: u64,
    /// Why the log cannot go on.
    pub(crate) log_broken: Option<String>,
    /// Where commands on several cores' keys run.
    pub(crate) scratch: ScratchShard,

    /// Recovery, while it is under way: nobody is served.
    pub(crate) loading: Option<Recovery>,
    /// This core's part in snapshots, where there is a directory.
    pub(crate) saving: Option<Snapshotter>,
    /// This core's part in replicas.
    pub(crate) replication: Replication,
    /// What makes entries' clocks out of the machine's.
    pub(crate) entry_clock: EntryClock,
    /// The machine's time this turn, with the entry clock's wall time.
    pub(crate) now: Now,
    /// When this turn began, by the clock that times requests.
    pub(crate) turn_ns: u64,
    /// When what is being run arrived.
    pub(crate) arrival: Arrival,
    /// Requests of clients of this core whose way is followed.
    pub(crate) journeys: ActiveTraces,
    pub(crate) started: MonotonicNs,
    round_next: MonotonicNs,
    round_last: MonotonicNs,
    /// How far the walk is that retention makes.
    pub(crate) retaining: RetentionScan,
    /// When what is known of hot keys fades next.
    cools_next: MonotonicNs,
    /// Where the sweep over connections goes on.
    pub(crate) sweep_at: usize,
    /// Bytes of all connections as of the last whole sweep, and of the one under way.
    pub(crate) connection_bytes: usize,
    pub(crate) connection_bytes_swept: usize,
    /// When there was last something to do; a core spins for `spin-us` after it.
    worked_at: MonotonicNs,
    pub(crate) stop: Stop,

    events: Vec<Event>,
    pub(crate) batch: Batch,
    pub(crate) output: Vec<u8>,
    /// Where what TLS clients say is opened.
    pub(crate) opened: Vec<u8>,
}

/// `CLIENT PAUSE`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) until: MonotonicNs,
    pub(crate) writes_only: bool,
}

/// How far a core is with ending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Not at all.
    Running,
    /// Takes no clients; answers what it has, until this moment at most.
    Draining(MonotonicNs),
    /// The turn loop may end.
    Stopped,
}

/// How long clients that do not read may hold up the end.
const DRAIN_NS_MAX: u64 = 1_000_000_000;

impl<K: Kernel> Core<K> {
    /// A core with an empty shard. It listens after [`Core::listen`].
    pub fn new(
        id: CoreId,
        placement: SlotMap,
        mut kernel: K,
        settings: Arc<Settings>,
        shared: Arc<SharedState>,
        peers: Mesh<K::Waker>,
    ) -> Core<K> {
        let config = ShardConfig { key_seed: KeySeed::new(shared.key_seed), chance_seed: kernel.entropy(), db_count: settings.db_count };
        let now = kernel.now();
        let stream_id = shared.run_id.clone();
        let users = shared.access.users(&settings);
        let mut core = Core {
            id,
            placement,
            kernel,
            executor: Executor {
                shard: Shard::new(config),
                journal: WalBuffer::default(),
                effects: Effects::default(),
                turnstile: ScanLock::default(),
                depends: Lsn(0),
                holds: KeyLocks::default(),
                granted: false,
                may_wait: false,
                streak: TimingBatch::default(),
                metrics: Metrics::default(),
                slowlog: Slowlog::new(id, shared.slow_ids.clone()),
                latency: LatencyMonitor::default(),
                heat: KeyStats::default(),
                tracer: Tracer::default(),
                noticed: None,
                notices_next: false,
                times_requests: false,
                slow_ns: u64::MAX,
                notices: KeyspaceEvents::default(),
                settings: settings.clone(),
                quotas: Quotas::new(shared.uses.clone(), id, placement.core_count()),
            },
            shared,
            peers,
            serves: crate::commands::table(),
            logins: Logins::default(),
            trail: Vec::new(),
            departures: Vec::new(),
            promotions: Vec::new(),
            users,
            connections: Vec::new(),
            connection_count: 0,
            client_id_next: u64::from(id.0) + 1,
            client_memory: ClientMemory::default(),
            share: MemoryBudget::default(),
            listeners: Vec::new(),
            entrance: if settings.stands_aside { AcceptState::Aside } else { AcceptState::Open },
            ready: Vec::new(),
            dirty: Vec::new(),
            lane_stalled: Vec::new(),
            monitors: Vec::new(),
            monitored: false,
            feed: Vec::new(),
            monitor_lines_dropped: 0,
            pubsub: Pubsub::default(),
            copies: TrackingTable::default(),
            author: None,
            active_expire: true,
            scripts_may_debug: false,
            script_reply: None,
            pause: None,
            blocked: Blocked::default(),
            watches: Watches::default(),
            script_shelf: LocalScripts::default(),
            librarian: FunctionRegistry::default(),
            suspended: Vec::new(),
            lending: ShardTransfer::default(),
            joints: HashMap::new(),
            joint_next: 0,
            surveys: HashMap::new(),
            patience_next: NEVER,
            open_parts: HashMap::new(),
            findings_behind_parts: Vec::new(),
            writer: None,
            parking: CommitQueue::default(),
            lines: Barriers::default(),
            expired_logged: 0,
            log_broken: None,
            scratch: ScratchShard::default(),
            loading: None,
            saving: None,
            replication: Replication::new(id, placement.core_count(), stream_id, now.monotonic, &settings),
            entry_clock: EntryClock::new(now),
            now,
            turn_ns: 0,
            arrival: Arrival::default(),
            journeys: ActiveTraces::default(),
            started: now.monotonic,
            round_next: now.monotonic,
            round_last: now.monotonic,
            retaining: RetentionScan::default(),
            cools_next: now.monotonic,
            sweep_at: 0,
            connection_bytes: 0,
            connection_bytes_swept: 0,
            worked_at: now.monotonic,
            stop: Stop::Running,
            events: Vec::new(),
            batch: Batch::default(),
            output: Vec::new(),
            opened: Vec::new(),
        };
        core.begin_recovery(&settings);
        core.apply_settings(settings);
        core
    }

    /// The memory this core's shard will use next.
    pub fn ground(&self) -> Prefaulter {
        self.executor.shard.ground()
    }

    /// What this core owns, to look at.
    pub fn shard(&self) -> &Shard {
        &self.executor.shard
    }

    /// Milliseconds since 1970 by the clock that decides what has expired.
    pub fn clock_ms(&self) -> u64 {
        self.now_ms()
    }

    /// Whether clients are served.
    pub fn is_serving(&self) -> bool {
        !self.is_loading() && self.stop == Stop::Running
    }

    /// Whether this core takes no more clients, and ends what is under way.
    pub(crate) fn is_draining(&self) -> bool {
        self.stop != Stop::Running
    }

    /// Whether the turn loop may end.
    pub fn is_stopped(&self) -> bool {
        self.stop == Stop::Stopped
    }

    /// Turns until told to stop.
    pub fn run(&mut self) -> Result<(), FatalError> {
        while self.stop != Stop::Stopped {
            let wait = self.wait();
            self.turn(wait)?;
        }
        Ok(())
    }

    /// One turn. Each stage drains a queue and fills the next; only the first may wait.
    pub fn turn(&mut self, wait: Wait) -> Result<(), FatalError> {
        let mut events = std::mem::take(&mut self.events);
        self.kernel.turn(wait, &mut events)?;
        self.peers.awake();
        self.now = self.entry_clock.advance(self.kernel.now());
        self.executor.journal.begin_turn(self.now.monotonic);
        self.blocked.begin_turn();
        let worked = !events.is_empty();
        self.turn_ns = self.kernel.stamp_ns();
        self.arrival = Arrival { came_ns: self.turn_ns, parse_ns: 0 };

        self.on_io_events(&mut events); // completions -> runs of received bytes
        self.events = events;
        self.poll_recovery(); //                   files -> this shard, until there is nothing left to recover
        if let Some(why) = self.log_broken.take() {
            return Err(FatalError::Log(why));
        }
        self.check_memory();
        self.poll_responses(); //           other cores' answers -> replies in order
        self.poll_requests(); //              other cores' requests -> this shard -> answers
        self.run_batch(); //              runs -> requests -> this shard, or a lane
        self.run_ready(); //              connections whose stall ended -> as above
        self.resume_scripts(); //     scripts that take long, a slice each
        self.retry_stalled();
        self.resume_throttled();
        if self.now.monotonic >= self.blocked.due() {
            self.expire_waits();
        }
        if self.now.monotonic >= self.patience_next {
            self.expire_gathers();
        }
        self.poll_logins(); //             passwords that were compared -> replies
        self.poll_migrations(); //         keys that were sent away -> removed here
        self.poll_promotions(); //         a followed server that was let go of -> this one leads
        self.flush_monitor_feed(); //              what was shown -> those who watch
        if self.lending.is_out() {
            self.lending.fall_behind();
        } else {
            self.replicate(); //          what was changed -> replicas
            self.poll_snapshot(); //           this shard -> a file, a little at a time
        }
        self.flush_wal(); //               what was logged -> one write
        self.evict_tracked_keys(); //         keys with copies that are too many -> those who have them
        self.broadcast_invalidations(); //              keys that have changed -> those who listen to all that begin like them
        self.flush_dirty(); //            replies -> one send per connection
        self.flush_subscribers(); //              what was published -> some of those who listen
        self.evict_clients(); //                those who hold too much are closed
        let arrival = self.executor.times_requests.then_some(Arrival { came_ns: self.turn_ns, ..self.arrival });
        self.peers.publish(&mut self.kernel, arrival); // a turn's messages -> one publish, one wake per core
        self.tick(); //                   what is due
        if worked {
            self.worked_at = self.now.monotonic;
            self.count_iteration();
        }
        Ok(())
    }

    /// How long the next turn may wait.
    pub fn wait(&mut self) -> Wait {
        if !self.ready.is_empty()
            || !self.dirty.is_empty()
            || self.pubsub.has_work()
            || self.copies.has_news()
            || (self.may_expire_keys() && self.executor.metrics.wheel_backlog > 0)
            || self.peers.has_work()
            || self.has_replica_work()
            || !self.suspended.is_empty()
            || (self.is_draining() && self.executor.effects.is_heard())
        {
            return Wait::Poll;
        }
        let mut until_ns = self.round_next.min(self.patience_next).min(self.blocked.due()).since(self.now.monotonic);
        if let Some(ns) = self.wait_loading_ns() {
            until_ns = until_ns.min(ns);
        } else if self.may_expire_keys()
            && let Some(deadline) = self.executor.shard.next_deadline()
        {
            // One past the deadline's millisecond, else the turn would find nothing due and come back at once.
            let ms = deadline.0.saturating_sub(self.now.wall.0);
            until_ns = until_ns.min(ms.saturating_mul(1_000_000).saturating_sub(u64::from(self.now.wall_us_part) * 1000));
        }
        if !self.logins.is_empty() || !self.departures.is_empty() || !self.promotions.is_empty() {
            until_ns = until_ns.min(THREAD_POLL_NS);
        }
        if let Some(ns) = self.wait_saving_ns() {
            until_ns = until_ns.min(ns);
        }
        if let Some(due) = self.log_due().into_iter().chain(self.executor.quotas.due()).min() {
            until_ns = until_ns.min(due.since(self.now.monotonic));
        }
        let spin_ns = u64::from(self.executor.settings.spin_us) * 1000;
        let spins = spin_ns > 0 && self.now.monotonic.since(self.worked_at) < spin_ns;
        if until_ns == 0 || spins || !self.peers.may_sleep() {
            return Wait::Poll;
        }
        Wait::AtMost(Duration::from_nanos(until_ns))
    }

    /// Milliseconds since 1970: the clock of every entry this turn.
    #[inline]
    pub(crate) fn now_ms(&self) -> u64 {
        self.now.wall.0
    }

    /// The connection of this name, if it still exists.
    #[inline]
    pub(crate) fn connection(&mut self, id: ConnId) -> Option<&mut Connection> {
        self.connections.get_mut(id.index as usize)?.as_deref_mut().filter(|conn| conn.id == id)
    }

    pub(crate) fn run_batch(&mut self) {
        if self.batch.is_empty() {
            return;
        }
        let mut batch = std::mem::take(&mut self.batch);
        let began_ns = self.executor.times_requests.then(|| self.kernel.stamp_ns());
        batch.parse(self);
        let parse_ns = began_ns.map_or(0, |began_ns| self.kernel.stamp_ns().saturating_sub(began_ns));
        self.arrival = Arrival { came_ns: self.turn_ns, parse_ns };
        batch.run(self);
        self.batch = batch;
    }

    /// What every turn does with the shard, for turns that ended without it.
    pub(crate) fn use_shard(&mut self) {
        self.replicate();
        self.poll_snapshot();
        if self.may_expire_keys() {
            self.expire();
        }
    }

    fn tick(&mut self) {
        if self.may_expire_keys() {
            self.expire();
        }
        if self.now.monotonic >= self.round_next {
            self.periodic_tick();
        }
        if let Stop::Draining(until) = self.stop {
            self.drain(until);
        }
    }

    /// Whether keys go by themselves: not any more when the log is ending, else they would be back after the next start; nor in the moment
    /// in which a replica begins to listen, because a long hash would have to be said anew with every slice of its fields that goes.
    fn may_expire_keys(&self) -> bool {
        self.active_expire
            && self.pause.is_none()
            && !self.executor.effects.awaits_listener()
            && self.lending.is_at_hand()
            && self.loading.is_none()
            && !self.writer.as_ref().is_some_and(Writer::is_ending)
    }

    /// Removes what is due.
    fn expire(&mut self) {
        let watched = self.executor.latency.is_on();
        let started_ns = if watched { self.kernel.stamp_ns() } else { 0 };
        self.executor.metrics.wheel_backlog = self.executor.shard.tick(self.now_ms(), WHEEL_BUDGET) as u64;
        if watched {
            let ns = self.kernel.stamp_ns().saturating_sub(started_ns);
            let now = self.now_ms();
            self.executor.latency.note(LatencyEventKind::ExpireCycle, ns, now);
        }
        let now = self.now_ms();
        self.executor.tell_removed(now);
        self.log_expiry();
        self.run_key_hooks();
    }

    /// What has no event of its own, ten times a second.
    fn periodic_tick(&mut self) {
        let elapsed_ns = self.now.monotonic.since(self.round_last);
        self.round_last = self.now.monotonic;
        self.round_next = MonotonicNs(self.now.monotonic.0 + PERIODIC_TICK_NS);
        let metrics = &mut self.executor.metrics;
        metrics.rate.sample(metrics.commands_total, elapsed_ns);
        metrics.rate_in.sample(metrics.bytes_in, elapsed_ns);
        metrics.rate_out.sample(metrics.bytes_out, elapsed_ns);
        metrics.rate_busy.sample(metrics.busy_ns, elapsed_ns);
        self.monitored = self.shared.monitor_count() > 0;
        self.let_ahead();
        self.sweep_connections();
        self.blocked.note_time();
        self.wal_tick();
        self.expire_gathers();
        self.look_at_loan();
        if self.lending.is_at_hand() {
            self.share_memory();
            self.share_quotas(elapsed_ns);
            self.key_stats_tick();
            self.snapshot_tick();
            self.replica_tick();
        }
        if self.may_expire_keys() {
            self.retain_some();
        }
        if let Some(pause) = self.pause
            && pause.until <= self.now.monotonic
        {
            self.end_pause();
        }
        if self.id == CoreId(0) && self.loading.is_none() && self.stop == Stop::Running {
            self.adopt_source();
            self.take_callers();
            self.shared.migrations.let_go(self.now.monotonic);
        }
        if self.stop == Stop::Running {
            self.poll_hot_restart();
            if self.shared.is_stopping() {
                self.begin_stop();
            }
        }
    }

    /// Looks a little further for keys that are large, and lets those cool that were hot.
    fn key_stats_tick(&mut self) {
        let now = self.now_ms();
        let Executor { heat, shard, .. } = &mut self.executor;
        heat.stroll(shard, now);
        if self.now.monotonic >= self.cools_next {
            heat.cool();
            self.cools_next = MonotonicNs(self.now.monotonic.0 + 1_000_000_000);
        }
    }

    /// Lets everybody go on whom `CLIENT PAUSE` made wait.
    pub(crate) fn end_pause(&mut self) {
        self.pause = None;
        let waiting: Vec<ConnId> =
            self.connections.iter().flatten().filter(|conn| conn.stalls.has(Stalls::PAUSE)).map(|conn| conn.id).collect();
        for id in waiting {
            self.unstall(id, Stalls::PAUSE);
        }
    }

    /// Takes new settings.
    pub(crate) fn apply_settings(&mut self, settings: Arc<Settings>) {
        self.executor.watch_slow(&settings);
        let lfu = Lfu { log_factor: settings.lfu_log_factor.into(), decay_minutes: settings.lfu_decay_minutes.into() };
        self.executor.shard.set_eviction(settings.policy, lfu);
        self.executor.shard.set_pack_limits(settings.pack_limits);
        self.apply_durability(&settings);
        self.replication.apply(&settings);
        self.executor.notices.set_classes(settings.notices);
        self.update_key_hooks();
        self.follow(&settings);
        if self.id == CoreId(0) && self.executor.settings.logging != settings.logging {
            logging::switch(settings.logging.clone());
        }
        self.executor.settings = settings;
        self.refresh_users();
        self.share_memory();
        self.limit_namespaces();
    }

    /// Takes no more clients; what is under way is still answered.
    pub(crate) fn begin_stop(&mut self) {
        self.kernel.stop_listening();
        self.stop = Stop::Draining(MonotonicNs(self.now.monotonic.0 + DRAIN_NS_MAX));
        self.leave_all_waits(UnblockReason::Gone);
    }

    fn drain(&mut self, until: MonotonicNs) {
        let is_passing_on = self.transfer_clients();
        let is_busy = |conn: &Connection| conn.sending || !conn.output.is_empty() || !conn.pending.is_empty();
        let is_client = |conn: &&Connection| !conn.modes.has(Modes::REPLICA);
        let conns = || self.connections.iter().flatten().map(|conn| &**conn);
        if (is_passing_on || conns().filter(is_client).any(is_busy)) && self.now.monotonic < until {
            return;
        }
        let clients: Vec<ConnId> = conns().filter(is_client).map(|conn| conn.id).collect();
        clients.into_iter().for_each(|id| self.close(id));
        // They were answered; now replicas are told the last of it.
        if self.owes_replicas() && self.now.monotonic < until {
            return;
        }
        let replicas: Vec<ConnId> = self.connections.iter().flatten().map(|conn| conn.id).collect();
        replicas.into_iter().for_each(|id| self.close(id));
        // What was begun has no bound, because it is in the log of other cores; a core that failed can promise nothing any more.
        if self.shared.has_failed() || self.end_log() {
            self.stop = Stop::Stopped;
        }
    }

    fn count_iteration(&mut self) {
        let ns = self.kernel.stamp_ns().saturating_sub(self.turn_ns);
        let metrics = &mut self.executor.metrics;
        metrics.turns += 1;
        metrics.busy_ns += ns;
        metrics.turn_ns_max = metrics.turn_ns_max.max(ns);
    }
}
