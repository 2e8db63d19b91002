//! Bounds the buffers of active clients where they grow, unless `maxmemory-clients` is set.
//!
//! Above the [budget](crate::memory::transient), each core receives one large request at a time,
//! and the others wait. A reply cannot wait, because its size is unknown until it exists. Above the
//! ceiling, a client whose output or transaction grows is therefore closed.
//!
//! The largest request or reply of each core does not count, so that one of any valid size works.

use crate::net::connection::{Connection, OUTPUT_BURST_BYTES, Stalls};
use crate::net::sessions::Sessions;
use netio::{ConnId, MonotonicNs};
use std::collections::{BTreeMap, VecDeque};

/// A connection that holds no more is not counted. Backpressure keeps a pipeline of small requests
/// and replies below it.
pub(super) const LARGE_BYTES_MIN: usize = 4 * OUTPUT_BURST_BYTES;

/// The large buffers of one core's clients.
#[derive(Default)]
pub(super) struct LargeBuffers {
    held: BTreeMap<ConnId, Held>,
    /// The request that is received although the budget is exceeded.
    upload: Option<Upload>,
    /// The connections with [`Stalls::MEMORY`], in order of arrival. Some may be closed.
    waiting: VecDeque<ConnId>,
}

#[derive(Clone, Copy, Default)]
struct Held {
    bytes: usize,
    /// The part that may be a single request or reply.
    single_bytes: usize,
    /// Unused output capacity, in addition to `bytes`.
    spare_bytes: usize,
    /// It has grown since it was last compared with the ceiling.
    is_unchecked: bool,
}

struct Upload {
    conn: ConnId,
    /// The connection's command count, which advances when the request has run.
    commands: u64,
    since: MonotonicNs,
}

impl LargeBuffers {
    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    fn counted_bytes(&self) -> usize {
        let exempt_bytes = self
            .held
            .values()
            .map(|held| held.single_bytes)
            .max()
            .unwrap_or(0);
        self.held
            .values()
            .map(|held| held.bytes + held.spare_bytes)
            .sum::<usize>()
            - exempt_bytes
    }
}

impl Held {
    /// The next measurement of a connection that is about to get `more_bytes` of output. `None` if
    /// it holds little.
    fn measure(self, conn: &Connection, more_bytes: usize) -> Option<Held> {
        let spare_bytes = conn.output.capacity() - conn.output.len();
        let bytes = conn.memory_bytes() - conn.borrowed_bytes() - spare_bytes + more_bytes;
        let request_bytes =
            conn.input.capacity() + conn.multi.as_ref().map_or(0, |multi| multi.memory_bytes());
        let single_bytes = self
            .single_bytes
            .max(bytes.saturating_sub(self.bytes))
            .max(request_bytes)
            .min(bytes);
        // Any reply that follows a large one doubles its buffer, which must not close the client.
        let spare_bytes = spare_bytes.saturating_sub(single_bytes);
        (bytes > LARGE_BYTES_MIN && conn.may_be_evicted()).then_some(Held {
            bytes,
            single_bytes,
            spare_bytes,
            is_unchecked: self.is_unchecked,
        })
    }
}

impl<K: netio::Kernel> Sessions<'_, K> {
    /// Call when a connection's output or transaction may have grown. Returns `false` if the
    /// connection must be closed.
    #[cold]
    pub(super) fn admit_output(&mut self, id: ConnId, more_bytes: usize) -> bool {
        let limit_bytes = self.cx.executor.settings.memory_bytes_max;
        let has_grown = self.measure_growth(id, more_bytes);
        let held = self.clients.large_buffers.held.get_mut(&id);
        let was_unchecked = held.is_some_and(|held| std::mem::take(&mut held.is_unchecked));
        if !has_grown && !was_unchecked {
            return true;
        }
        let bytes_max = self
            .cx
            .shared
            .memory_accounts
            .client_ceiling_bytes(limit_bytes);
        if self.publish_large_buffers() <= bytes_max {
            return true;
        }
        // A request that has run frees its input unnoticed.
        self.release_all_buffers(Some(id));
        if self.publish_large_buffers() <= bytes_max {
            return true;
        }
        self.cx.executor.metrics.closed_for_memory += 1;
        tracing::warn!(
            bytes_max,
            "client buffers exceed their limit; closing a client that adds to them (see \
             maxmemory-clients)"
        );
        false
    }

    /// Call after each large reply that fills a reserved slot. Several may do so before the next
    /// admission, and must not then pass for a single one.
    #[cold]
    pub(crate) fn measure_deferred_reply(&mut self, id: ConnId) {
        if self.measure_growth(id, 0)
            && let Some(held) = self.clients.large_buffers.held.get_mut(&id)
        {
            held.is_unchecked = true;
        }
    }

    /// Call when an incomplete request has grown. Makes its connection wait if necessary.
    #[cold]
    pub(super) fn admit_input(&mut self, id: ConnId) {
        if !self.measure_growth(id, 0) || !self.exceeds_budget() || self.uploader() == Some(id) {
            return;
        }
        let Some(conn) = self
            .clients
            .get_mut(id)
            .filter(|conn| !conn.stalls.has(Stalls::MEMORY))
        else {
            return;
        };
        conn.stalls.set(Stalls::MEMORY, true);
        if !std::mem::replace(&mut conn.paused, true) {
            self.cx.kernel.pause_receive(id);
        }
        self.clients.large_buffers.waiting.push_back(id);
    }

    /// Resumes the next waiting request once the previous one has arrived.
    #[cold]
    pub(super) fn resume_next_upload(&mut self) {
        while self.uploader().is_none()
            && let Some(id) = self.clients.large_buffers.waiting.pop_front()
        {
            let since = self.cx.now.monotonic;
            self.clients.large_buffers.upload = self.clients.get(id).map(|conn| Upload {
                conn: id,
                commands: conn.totals.commands,
                since,
            });
            self.resume_upload(id);
        }
    }

    /// Call on the periodic tick. Counts and returns the connection to close, if its request has
    /// kept others waiting for too long.
    pub(crate) fn review_large_buffers(&mut self) -> Option<ConnId> {
        self.release_all_buffers(None);
        if !self.exceeds_budget() {
            self.clients.large_buffers.upload = None;
            std::mem::take(&mut self.clients.large_buffers.waiting)
                .into_iter()
                .for_each(|id| self.resume_upload(id));
        }
        let id = self.uploader()?;
        let buffers = &mut self.clients.large_buffers;
        let upload = buffers.upload.as_mut()?;
        if buffers.waiting.is_empty() {
            upload.since = self.cx.now.monotonic;
        }
        let timeout_ns = u64::from(self.cx.executor.settings.stuck_timeout_s) * 1_000_000_000;
        let is_late = timeout_ns > 0 && self.cx.now.monotonic.since(upload.since) > timeout_ns;
        self.cx.executor.metrics.closed_for_memory += u64::from(is_late);
        is_late.then_some(id)
    }

    /// Call when a connection has freed a buffer, or is closed.
    pub(super) fn release_buffers(&mut self, id: ConnId) {
        if self.clients.large_buffers.held.contains_key(&id) {
            self.measure_release(id);
            self.publish_large_buffers();
        }
    }

    fn release_all_buffers(&mut self, except: Option<ConnId>) {
        let ids: Vec<ConnId> = self
            .clients
            .large_buffers
            .held
            .keys()
            .copied()
            .filter(|id| Some(*id) != except)
            .collect();
        ids.into_iter().for_each(|id| self.measure_release(id));
    }

    fn measure_release(&mut self, id: ConnId) {
        let held = self.clients.large_buffers.held[&id];
        // Growth is left for the next admission to notice. The input of a queued connection is in
        // the batch, and only looks empty.
        if self.measure_growth(id, 0) || self.clients.get(id).is_some_and(|conn| conn.queued) {
            self.clients.large_buffers.held.insert(id, held);
        }
    }

    fn resume_upload(&mut self, id: ConnId) {
        if let Some(conn) = self.clients.get_mut(id) {
            // The wait was not the client's doing, and must not make it look stalled.
            conn.active = self.cx.now.monotonic;
        }
        self.clients.unstall(id, Stalls::MEMORY);
    }

    /// The connection whose request is still being received beyond the budget.
    fn uploader(&self) -> Option<ConnId> {
        let upload = self.clients.large_buffers.upload.as_ref()?;
        let conn = self.clients.get(upload.conn)?;
        let has_input = conn.queued || !conn.input.is_empty();
        (has_input && conn.totals.commands == upload.commands).then_some(conn.id)
    }

    /// Returns whether the connection's buffers are large and have grown.
    fn measure_growth(&mut self, id: ConnId, more_bytes: usize) -> bool {
        let before = self
            .clients
            .large_buffers
            .held
            .remove(&id)
            .unwrap_or_default();
        let is_limited = self.cx.executor.settings.client_bytes_max() == 0;
        let Some(held) = self
            .clients
            .get(id)
            .filter(|_| is_limited)
            .and_then(|conn| before.measure(conn, more_bytes))
        else {
            return false;
        };
        self.clients.large_buffers.held.insert(id, held);
        held.bytes > before.bytes
    }

    fn exceeds_budget(&self) -> bool {
        self.publish_large_buffers()
            > self
                .cx
                .shared
                .memory_accounts
                .client_budget_bytes(self.cx.executor.settings.memory_bytes_max)
    }

    /// Returns the total of all cores.
    fn publish_large_buffers(&self) -> usize {
        self.cx
            .shared
            .memory_accounts
            .exchange_large_buffers(self.cx.id, self.clients.large_buffers.counted_bytes())
    }
}
