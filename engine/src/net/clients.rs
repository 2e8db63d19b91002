//! One core's connection table, and the queues of connections that the event loop has to visit.

use crate::exec::context::WorkerContext;
use crate::net::connection::{AHEAD_BYTES_MAX, Connection, Modes, Stalls};
use base::slot_map::CoreId;
use config::settings::ClientClass;
use netio::{ConnId, Kernel, MonotonicNs};
use shards::share::Limit;
use std::collections::BTreeMap;

/// How long a send must be stalled before the client enters [`Modes::AHEAD`].
const AHEAD_AFTER_NS: u64 = 50_000_000;

/// Such clients may buffer `maxmemory / AHEAD_SHARE` in total, but each core allows a user at least `AHEAD_CLIENTS_MIN`.
const AHEAD_SHARE: u64 = 16;
const AHEAD_CLIENTS_MIN: usize = 2;

/// `CLIENT PAUSE`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pause {
    pub(crate) until: MonotonicNs,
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
    /// Connections stalled by backpressure from the mesh or the WAL.
    backpressured: Vec<ConnId>,
    pause: Option<Pause>,
    /// The slot at which [`Clients::sweep`] continues.
    sweep_at: usize,
}

impl Clients {
    /// The connection `id`, unless it was closed.
    #[inline]
    pub(crate) fn get(&self, id: ConnId) -> Option<&Connection> {
        self.slots.get(id.index as usize)?.as_deref().filter(|conn| conn.id == id)
    }

    /// See [`Clients::get`].
    #[inline]
    pub(crate) fn get_mut(&mut self, id: ConnId) -> Option<&mut Connection> {
        self.slots.get_mut(id.index as usize)?.as_deref_mut().filter(|conn| conn.id == id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.slots.iter().filter_map(Option::as_deref)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.slots.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// The connections that `select` accepts, for a caller that goes on to change or close them.
    pub(crate) fn ids_where(&self, select: impl Fn(&Connection) -> bool) -> Vec<ConnId> {
        self.iter().filter(|conn| select(conn)).map(|conn| conn.id).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Memory of the table itself, without the connections.
    pub(crate) fn table_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<usize>()
    }

    /// Assigns a `CLIENT ID`. IDs are interleaved across cores, so an ID identifies its core.
    pub(crate) fn next_id(&mut self, core: CoreId, core_count: u16) -> u64 {
        self.ids_assigned += 1;
        (self.ids_assigned - 1) * u64::from(core_count) + u64::from(core.0) + 1
    }

    pub(crate) fn insert(&mut self, conn: Connection) {
        let index = conn.id.index as usize;
        if index >= self.slots.len() {
            self.slots.resize_with(index + 1, || None);
        }
        self.slots[index] = Some(Box::new(conn));
        self.count += 1;
    }

    pub(crate) fn remove(&mut self, id: ConnId) -> Option<Box<Connection>> {
        let conn = self.slots.get_mut(id.index as usize)?.take_if(|conn| conn.id == id)?;
        self.count -= 1;
        Some(conn)
    }

    /// Stops running a connection's requests until `reason`, and every other reason, is cleared.
    pub(crate) fn stall(&mut self, id: ConnId, reason: Stalls) {
        let Some(conn) = self.get_mut(id).filter(|conn| !conn.stalls.has(reason)) else { return };
        conn.stalls.set(reason, true);
        if reason == Stalls::LANE {
            self.backpressured.push(id);
        }
    }

    /// Whether any connection is stalled by backpressure.
    #[inline]
    pub(crate) fn has_backpressured(&self) -> bool {
        !self.backpressured.is_empty()
    }

    /// Call when backpressure has ended. Resumes the connections that have capacity for more pending replies.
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
        let before = self.pause.unwrap_or(Pause { until, writes_only });
        self.pause = Some(Pause { until: until.max(before.until), writes_only: writes_only && before.writes_only });
    }

    /// Ends the pause and resumes the connections that waited for it.
    pub(crate) fn end_pause(&mut self) {
        self.pause = None;
        self.ids_where(|conn| conn.stalls.has(Stalls::PAUSE)).into_iter().for_each(|id| self.unstall(id, Stalls::PAUSE));
    }

    /// Checks a tenth of the connections, and returns those to close: stuck, idle, over the soft output limit, or with an expired token.
    pub(crate) fn sweep<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>) -> Vec<ConnId> {
        let idle_ns = u64::from(cx.executor.settings.idle_timeout_s) * 1_000_000_000;
        let stuck_ns = u64::from(cx.executor.settings.stuck_timeout_s) * 1_000_000_000;
        let now = cx.now.monotonic;
        let step = self.slots.len().div_ceil(10);
        let from = if self.sweep_at >= self.slots.len() { 0 } else { self.sweep_at };
        let to = (from + step).min(self.slots.len());
        self.sweep_at = to;

        let mut idle = Vec::new();
        let mut stuck = Vec::new();
        let mut over = Vec::new();
        let (mut outdated, now_s) = (Vec::new(), cx.now.wall.0 / 1000);
        for conn in self.slots[from..to].iter_mut().flatten() {
            if !conn.modes.has(Modes::UNWEIGHED) && conn.is_over_soft_limit(cx.executor.settings.output_limit(conn.class()), now) {
                over.push(conn.id);
                continue;
            }
            if conn.is_over(now_s) {
                outdated.push(conn.id);
            } else if stuck_ns > 0 && conn.sending && now.since(conn.progress) > stuck_ns {
                stuck.push(conn.id);
            } else if idle_ns > 0
                && now.since(conn.active) > idle_ns
                && !conn.modes.has(Modes::LISTENS)
                && !conn.is_gateway()
                && !conn.modes.has(Modes::SOURCE)
                && conn.pending.is_empty()
                && !conn.sending
            {
                idle.push(conn.id);
            }
        }
        cx.executor.metrics.closed_stuck += stuck.len() as u64;
        cx.executor.metrics.closed_idle += idle.len() as u64;
        cx.executor.metrics.closed_output_over_limit += over.len() as u64;
        [stuck, idle, over, outdated].concat()
    }

    /// Resumes clients that have not read their replies for a while, within a memory budget. Many clients write a whole pipeline
    /// before reading, and would otherwise deadlock.
    pub(crate) fn resume_stalled_writers<K: Kernel>(&mut self, cx: &mut WorkerContext<'_, K>) {
        let share_bytes = cx.executor.settings.memory_bytes_max / AHEAD_SHARE / u64::from(cx.placement.core_count());
        let limit = Limit::per_tenant((share_bytes as usize / (2 * AHEAD_BYTES_MAX)).max(AHEAD_CLIENTS_MIN));
        let (mut ahead, mut waiting) = (BTreeMap::<Vec<u8>, usize>::new(), Vec::new());
        for conn in self.iter_mut() {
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
            let Some(conn) = self.get_mut(id) else { continue };
            let held = ahead.entry(conn.user_name().into()).or_default();
            if !limit.admits(*held, used, 1) {
                continue;
            }
            (*held, used) = (*held + 1, used + 1);
            conn.modes.set(Modes::AHEAD, true);
            let (has_room, resumes_input) =
                (conn.output_bytes() < AHEAD_BYTES_MAX, conn.paused && conn.input.len() <= conn.input_bytes_piled_max());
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
