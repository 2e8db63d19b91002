//! One core's connection table, and the queues of connections that the event loop has to visit.

use crate::exec::context::WorkerContext;
use crate::net::census::{Census, Totals};
use crate::net::connection::{AHEAD_BYTES_MAX, Connection, Modes, Stalls};
use crate::net::large_buffers::LargeBuffers;
use base::slot_map::CoreId;
use config::settings::ClientClass;
use netio::{ConnId, Kernel, MonotonicNs};
use shards::Db;
use shards::share::Limit;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

/// How long a send must be stalled before the client enters [`Modes::AHEAD`].
const AHEAD_AFTER_NS: u64 = 50_000_000;

/// Such clients may buffer `maxmemory / AHEAD_SHARE` in total, but each core allows a user at least
/// `AHEAD_CLIENTS_MIN`.
const AHEAD_SHARE: u64 = 16;
const AHEAD_CLIENTS_MIN: usize = 2;

/// The most connections that a periodic tick closes for idleness, and for an expired login.
const CLOSED_PER_TICK_MAX: usize = 1024;

/// Which commands a pause holds back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) writes_only: bool,
}

/// The connections of one core.
#[derive(Default)]
pub(crate) struct Clients {
    /// Indexed by [`ConnId::index`].
    slots: Vec<Option<Box<Connection>>>,
    count: usize,
    /// How many client IDs this core has assigned.
    ids_assigned: u64,
    /// Connections that are no longer stalled and may have input to run.
    ready: Vec<ConnId>,
    /// Connections with output to send.
    dirty: Vec<ConnId>,
    /// Connections stalled by backpressure from their reply window or the WAL.
    backpressured: Vec<ConnId>,
    /// Connections stalled by backpressure from the mesh, by the core that they need.
    awaiting_cores: BTreeMap<CoreId, Vec<ConnId>>,
    /// The pause in force, for either of the next two reasons.
    pause: Option<Pause>,
    /// The end of the pause that `CLIENT PAUSE` or a final save has requested.
    paused_until: Option<MonotonicNs>,
    /// `FAILOVER` pauses writes until it ends.
    is_failing_over: bool,
    /// The active connections, and some that were closed since the last periodic tick. The census
    /// has all others.
    active: Vec<ConnId>,
    pub(super) census: Census,
    pub(super) large_buffers: LargeBuffers,
    /// The databases that a connection's [`Connection::dropped_db`] may name.
    pub(super) dropped_dbs: BTreeSet<Db>,
    /// The connections that all scans so far could have visited.
    visits: Cell<u64>,
}

#[cold]
fn activate(conn: &mut Connection, census: &mut Census, active: &mut Vec<ConnId>) {
    census.activate(conn);
    active.push(conn.id);
}

impl Clients {
    pub(crate) fn new(core_count: u16) -> Clients {
        Clients {
            census: Census {
                core_count,
                ..Census::default()
            },
            ..Clients::default()
        }
    }

    /// The connection `id`, unless it was closed.
    #[inline]
    pub(crate) fn get(&self, id: ConnId) -> Option<&Connection> {
        self.slots
            .get(id.index as usize)?
            .as_deref()
            .filter(|conn| conn.id.generation == id.generation)
    }

    /// See [`Clients::get`].
    #[inline]
    pub(crate) fn get_mut(&mut self, id: ConnId) -> Option<&mut Connection> {
        let conn = self
            .slots
            .get_mut(id.index as usize)?
            .as_deref_mut()
            .filter(|conn| conn.id.generation == id.generation)?;
        if !conn.is_active {
            activate(conn, &mut self.census, &mut self.active);
        }
        Some(conn)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.count_visits(self.count);
        self.slots.iter().filter_map(Option::as_deref)
    }

    /// The connections whose [`ConnId::index`] is at least `index`, in its order.
    pub(super) fn iter_from(&self, index: usize) -> impl Iterator<Item = &Connection> {
        self.slots.iter().skip(index).filter_map(Option::as_deref)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.count_visits(self.count);
        self.slots
            .iter_mut()
            .flatten()
            .filter(|conn| !conn.is_active)
            .for_each(|conn| activate(conn, &mut self.census, &mut self.active));
        self.slots.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// The connections that have changed lately, or have output to send.
    pub(super) fn active(&self) -> impl Iterator<Item = &Connection> {
        self.count_visits(self.active.len());
        self.active.iter().filter_map(|id| self.get(*id))
    }

    fn count_visits(&self, count: usize) {
        self.visits.set(self.visits.get() + count as u64);
    }

    pub(crate) fn visits(&self) -> u64 {
        self.visits.get()
    }

    /// Sums over all connections. Visits only the active ones.
    pub(crate) fn totals(&self) -> Totals {
        let mut totals = self.census.totals.clone();
        self.active().for_each(|conn| totals.count(conn, 1));
        totals
    }

    /// The connections that `select` accepts, for a caller that goes on to change or close them.
    pub(crate) fn ids_where(&self, select: impl Fn(&Connection) -> bool) -> Vec<ConnId> {
        self.iter()
            .filter(|conn| select(conn))
            .map(|conn| conn.id)
            .collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Memory of the table itself, without the connections.
    pub(crate) fn table_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<usize>()
    }

    /// Assigns a `CLIENT ID`. IDs are interleaved across cores, so an ID identifies the core that
    /// accepted the connection.
    pub(crate) fn next_id(&mut self, core: CoreId, core_count: u16) -> u64 {
        self.ids_assigned += 1;
        (self.ids_assigned - 1) * u64::from(core_count) + u64::from(core.0) + 1
    }

    pub(crate) fn insert(&mut self, mut conn: Connection) {
        conn.is_active = true;
        self.active.push(conn.id);
        let index = conn.id.index as usize;
        if index >= self.slots.len() {
            self.slots.resize_with(index + 1, || None);
        }
        self.slots[index] = Some(Box::new(conn));
        self.count += 1;
    }

    pub(crate) fn remove(&mut self, id: ConnId) -> Option<Box<Connection>> {
        // Takes it out of the census.
        self.get_mut(id)?;
        let conn = self.slots[id.index as usize].take()?;
        self.count -= 1;
        Some(conn)
    }

    /// Stops running a connection's requests until `reason`, and every other reason, is cleared.
    pub(crate) fn stall(&mut self, id: ConnId, reason: Stalls) {
        let Some(conn) = self.get_mut(id).filter(|conn| !conn.stalls.has(reason)) else {
            return;
        };
        conn.stalls.set(reason, true);
        if reason == Stalls::LANE {
            self.backpressured.push(id);
        }
    }

    /// Stalls a connection until `core` has caught up with the messages for it.
    pub(crate) fn stall_for_core(&mut self, id: ConnId, core: CoreId) {
        let is_running = |conn: &&mut Connection| !conn.stalls.has(Stalls::LANE);
        if let Some(conn) = self.get_mut(id).filter(is_running) {
            conn.stalls.set(Stalls::LANE, true);
            self.awaiting_cores.entry(core).or_default().push(id);
        }
    }

    #[inline]
    pub(crate) fn awaits_any_core(&self) -> bool {
        !self.awaiting_cores.is_empty()
    }

    /// Ends the wait for each core that has caught up. Its connections remain stalled until
    /// [`Clients::resume_backpressured`].
    #[cold]
    pub(crate) fn review_awaited_cores(&mut self, mut is_backlogged: impl FnMut(CoreId) -> bool) {
        self.awaiting_cores.retain(|core, waiting| {
            let must_wait = is_backlogged(*core);
            if !must_wait {
                self.backpressured.append(waiting);
            }
            must_wait
        });
    }

    /// Whether any connection is stalled by its reply window or the WAL.
    #[inline]
    pub(crate) fn has_backpressured(&self) -> bool {
        !self.backpressured.is_empty()
    }

    /// Call when the WAL has capacity. Resumes the connections that have capacity for more
    /// pending replies.
    pub(crate) fn resume_backpressured(&mut self) {
        for id in std::mem::take(&mut self.backpressured) {
            if self.get(id).is_some_and(|conn| !conn.window_is_open()) {
                self.backpressured.push(id);
            } else {
                self.unstall(id, Stalls::LANE);
            }
        }
    }

    /// Clears one stall reason, and schedules the connection if it was the last.
    pub(super) fn unstall(&mut self, id: ConnId, reason: Stalls) {
        let Some(conn) = self.get_mut(id) else { return };
        conn.stalls.set(reason, false);
        if !conn.stalls.any() {
            self.ready.push(id);
        }
    }

    /// Schedules a connection's buffered input to run.
    #[inline]
    pub(crate) fn mark_ready(&mut self, id: ConnId) {
        self.ready.push(id);
    }

    pub(super) fn is_ready(&self, id: ConnId) -> bool {
        self.ready.contains(&id)
    }

    #[inline]
    pub(super) fn take_ready(&mut self) -> Vec<ConnId> {
        std::mem::take(&mut self.ready)
    }

    /// Schedules a connection's output to be sent.
    #[inline]
    pub(crate) fn mark_dirty(&mut self, id: ConnId) {
        self.dirty.push(id);
    }

    #[inline]
    pub(super) fn take_dirty(&mut self) -> Vec<ConnId> {
        std::mem::take(&mut self.dirty)
    }

    /// Keeps the allocation that [`Clients::take_dirty`] returned.
    pub(super) fn recycle_dirty(&mut self, mut dirty: Vec<ConnId>) {
        if self.dirty.is_empty() {
            dirty.clear();
            self.dirty = dirty;
        }
    }

    #[inline]
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    #[inline]
    pub(crate) fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Whether any input or output is scheduled.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.ready.is_empty() || !self.dirty.is_empty()
    }

    /// The `CLIENT PAUSE` in force.
    #[inline]
    pub(crate) fn pause(&self) -> Option<Pause> {
        self.pause
    }

    /// Starts a pause. As in Redis, a second pause can only make the first longer and stricter.
    pub(crate) fn extend_pause(&mut self, until: MonotonicNs, writes_only: bool) {
        self.paused_until = self.paused_until.max(Some(until));
        self.pause = Some(Pause {
            writes_only: writes_only && self.pause.is_none_or(|before| before.writes_only),
        });
    }

    /// Whether it is time for [`Clients::end_pause`].
    pub(crate) fn is_pause_over(&self, now: MonotonicNs) -> bool {
        self.paused_until.is_some_and(|until| until <= now)
    }

    pub(crate) fn is_failing_over(&self) -> bool {
        self.is_failing_over
    }

    /// Starts or ends the write pause of a failover, which is independent of any other.
    pub(crate) fn set_failing_over(&mut self, is_failing_over: bool) {
        self.is_failing_over = is_failing_over;
        if self.paused_until.is_none() {
            self.end_pause();
        }
    }

    /// Ends the pause, unless a failover needs it, and retries the connections that waited for it.
    pub(crate) fn end_pause(&mut self) {
        self.paused_until = None;
        self.pause = self.is_failing_over.then_some(Pause { writes_only: true });
        self.ids_where(|conn| conn.stalls.has(Stalls::PAUSE))
            .into_iter()
            .for_each(|id| self.unstall(id, Stalls::PAUSE));
    }

    /// Settles the active connections, and returns those to close: stuck, idle, over the soft
    /// output limit, or with an expired token.
    pub(crate) fn sweep<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>) -> Vec<ConnId> {
        let settings = &cx.executor.settings;
        let metrics = &mut cx.executor.metrics;
        let now = cx.now.monotonic;
        let [idle_ns, stuck_ns] = [settings.idle_timeout_s, settings.stuck_timeout_s]
            .map(|seconds| u64::from(seconds) * 1_000_000_000);
        if self.census.by_last_input.is_some() != (idle_ns > 0) {
            let settled = self
                .slots
                .iter()
                .flatten()
                .filter(|conn| !conn.is_active && conn.may_time_out());
            self.census.by_last_input = (idle_ns > 0).then(|| {
                settled
                    .map(|conn| (conn.active, conn.id))
                    .collect::<BTreeSet<_>>()
            });
        }
        let mut closing = Vec::new();
        self.count_visits(self.active.len());
        self.active.retain(|id| {
            let Some(conn) = self.slots[id.index as usize]
                .as_deref_mut()
                .filter(|conn| conn.id == *id)
            else {
                return false;
            };
            if !conn.modes.has(Modes::UNWEIGHED)
                && conn.is_over_soft_limit(settings.output_limit(conn.class()), now)
            {
                metrics.closed_output_over_limit += 1;
                closing.push(*id);
            } else if conn
                .login_expiry_s()
                .is_some_and(|until_s| until_s <= cx.now.wall.0 / 1000)
            {
                closing.push(*id);
            } else if stuck_ns > 0
                && conn.sending
                && now.since(conn.progress) > stuck_ns
                && !conn.modes.has(Modes::REPLICA)
            {
                // A replica has `repl-timeout` and its output limit instead.
                metrics.closed_stuck += 1;
                closing.push(*id);
            } else if !conn.needs_watching() {
                self.census.settle(conn);
            }
            conn.is_active
        });
        let expired = self
            .census
            .by_login_expiry
            .iter()
            .take_while(|(until_s, _)| *until_s <= cx.now.wall.0 / 1000);
        closing.extend(expired.take(CLOSED_PER_TICK_MAX).map(|(_, id)| *id));
        let idle = self
            .census
            .by_last_input
            .iter()
            .flatten()
            .take_while(|(at, _)| now.since(*at) > idle_ns);
        let others = closing.len();
        closing.extend(idle.take(CLOSED_PER_TICK_MAX).map(|(_, id)| *id));
        metrics.closed_idle += (closing.len() - others) as u64;
        closing
    }

    /// Resumes clients that have not read their replies for a while, within a memory budget. Many
    /// clients write a whole pipeline before reading, and would otherwise deadlock.
    pub(crate) fn resume_stalled_writers<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>) {
        let share_bytes = cx.executor.settings.memory_bytes_max
            / AHEAD_SHARE
            / u64::from(cx.placement.core_count());
        let limit = Limit::per_tenant(
            (share_bytes as usize / (2 * AHEAD_BYTES_MAX)).max(AHEAD_CLIENTS_MIN),
        );
        let mut ahead = BTreeMap::<Vec<u8>, usize>::new();
        let mut waiting = Vec::new();
        for id in &self.active {
            let Some(conn) = self.slots[id.index as usize]
                .as_deref_mut()
                .filter(|conn| conn.id == *id)
            else {
                continue;
            };
            if conn.modes.has(Modes::AHEAD) {
                let is_done = !conn.sending && conn.output.is_empty();
                conn.modes.set(Modes::AHEAD, !is_done);
                *ahead.entry(conn.user_name().into()).or_default() += usize::from(!is_done);
            } else if conn.stalls.has(Stalls::OUTPUT)
                && cx.now.monotonic.since(conn.progress) > AHEAD_AFTER_NS
                && conn.is_known()
                && conn.class() == ClientClass::Normal
            {
                waiting.push(conn.id);
            }
        }
        let mut used = ahead.values().sum();
        for id in waiting {
            let Some(conn) = self.get_mut(id) else {
                continue;
            };
            let held = ahead.entry(conn.user_name().into()).or_default();
            if !limit.admits(*held, used, 1) {
                continue;
            }
            *held += 1;
            used += 1;
            conn.modes.set(Modes::AHEAD, true);
            let has_room = conn.output_bytes() < AHEAD_BYTES_MAX;
            let resumes_input = conn.paused && conn.input.len() <= conn.input_bytes_piled_max();
            conn.paused &= !resumes_input;
            if resumes_input {
                cx.kernel.resume_receive(id);
            }
            if has_room {
                self.unstall(id, Stalls::OUTPUT);
            }
        }
    }
}
