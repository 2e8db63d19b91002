//! Socket I/O: receiving, sending and closing.
//!
//! A stalled connection buffers input up to a limit, and is scheduled again when its last stall
//! reason clears. Connections that stop reading or stay idle for too long are closed.

use crate::exec::blocking::UnblockReason;
use crate::exec::pipeline::Batch;
use crate::net::connection::{AHEAD_BYTES_MAX, Connection, Modes, Stalls};
use crate::net::large_buffers::LARGE_BYTES_MIN;
use crate::net::read_buffer::ReadBuffer;
use crate::net::shared_output::Flushed;
use crate::net::tls::Opened;
use crate::runtime::core::{Core, context};
use netio::{BufferId, ConnId, Event, Kernel, ListenerId};

/// Capacity reserved for TLS record overhead.
const TLS_OVERHEAD_BYTES: usize = 64;

/// The most that one connection may read straight from its socket per iteration.
const DIRECT_BYTES_MAX: usize = 1 << 20;
/// The largest send buffer kept for reuse.
const OUTPUT_BYTES_RETAINED: usize = 64 * 1024;

impl<K: Kernel> Core<K> {
    /// Handles I/O completions.
    #[inline]
    pub(crate) fn on_io_events(&mut self, events: &mut Vec<Event>) {
        let mut rest = &mut events[..];
        while let Some((event, later)) = rest.split_first_mut() {
            match *event {
                Event::Received { conn, buffer } => self.receive(conn, buffer, later),
                Event::Woken
                    if !self.commands.delegated.is_ready()
                        && !self.connection_migration.has_arrivals() => {}
                _ => self.on_rare_event(std::mem::replace(event, Event::Woken)),
            }
            rest = later;
        }
        // What is left owns nothing, and is not worth a destructor call.
        while let Some(event) = events.pop() {
            std::mem::forget(event);
        }
    }

    #[inline(never)]
    fn on_rare_event(&mut self, event: Event) {
        self.timers.end_quiet();
        match event {
            Event::Accepted { listener, conn } => self.accept(listener, conn),
            Event::Ended { conn, error } => self.end(conn, error.is_some()),
            Event::SentRest {
                conn,
                bytes,
                result,
            } => self.sent_rest(conn, bytes, result.is_ok()),
            Event::File { token, outcome } => self.on_file_done(token, outcome),
            Event::Woken => {
                for (to, reply) in self.commands.delegated.take() {
                    self.on_delegated_reply(to, reply);
                }
                if self.connection_migration.has_arrivals() {
                    self.adopt_arrivals();
                }
            }
            Event::Received { .. } => unreachable!("the caller handles it"),
        }
    }

    #[inline(never)]
    fn accept(&mut self, listener: ListenerId, id: ConnId) {
        let Some(modes) = self.listeners.modes_from(listener) else {
            return self.kernel.close(id);
        };
        let is_stopping = self.is_draining();
        if let Some(id) = self.sessions().accept(listener, modes, id, is_stopping) {
            self.close(id);
        }
    }

    /// `later` holds the remaining events of this iteration.
    fn receive(&mut self, id: ConnId, buffer: BufferId, later: &[Event]) {
        let continuation = |event: &Event| match event {
            Event::Received { conn, buffer } if *conn == id => Some(*buffer),
            _ => None,
        };
        let now = self.now.monotonic;
        let Some(conn) = self.clients.get_mut(id) else {
            self.kernel.release(buffer);
            return;
        };
        let bytes = self.kernel.bytes(buffer);
        conn.active = now;
        conn.totals.bytes_in += bytes.len() as u64;
        self.executor.metrics.bytes_in += bytes.len() as u64;
        self.executor.metrics.reads_total += 1;
        if conn.detect_tls(bytes) {
            self.receive_tls(id, buffer);
        } else if conn.modes.has(Modes::CLOSE_AFTER_REPLY) {
            self.kernel.release(buffer);
        } else if conn.input.is_empty()
            && !conn.queued
            && !conn.stalls.any()
            && later.first().and_then(continuation).is_none()
        {
            conn.queued = true;
            self.batch
                .take_buffer(id, conn.db, buffer, self.iteration_start_ns);
        } else {
            conn.input.note_arrival(self.iteration_start_ns);
            // A large request arrives in many buffers at once. Allocate for all of them, and check
            // the limits after the last.
            if conn.input.spare_capacity() < bytes.len() {
                let later_bytes: usize = later
                    .iter()
                    .map_while(continuation)
                    .map(|buffer| self.kernel.bytes(buffer).len())
                    .sum();
                if conn.awaits_large_argument() {
                    conn.input
                        .reserve_towards(conn.input_bytes_wanted, bytes.len() + later_bytes);
                } else {
                    conn.input
                        .grow_towards(conn.input_bytes_wanted, bytes.len() + later_bytes);
                }
            }
            conn.input.extend(bytes);
            self.kernel.release(buffer);
            if later.first().and_then(continuation).is_none() {
                self.input_grew(id);
            }
        }
    }

    /// Decrypts TLS input and buffers the plaintext.
    #[inline(never)]
    fn receive_tls(&mut self, id: ConnId, buffer: BufferId) {
        let mut plain = std::mem::take(&mut self.tls_buffer);
        let Core {
            clients, kernel, ..
        } = self;
        let conn = clients
            .get_mut(id)
            .expect("the caller found the connection");
        let tls = conn.tls.as_deref_mut().expect("the connection uses TLS");
        let opened = tls.open(kernel.bytes(buffer), &mut plain);
        if opened == Opened::Broken {
            tls.log_failure(kernel.peer_addr(id), kernel.stamp_ns());
        }
        kernel.release(buffer);
        let has_output = tls.wants_write();
        let accepts_input = !conn.modes.has(Modes::CLOSE_AFTER_REPLY);
        if accepts_input && !plain.is_empty() {
            conn.input.note_arrival(self.iteration_start_ns);
            if conn.awaits_large_argument() {
                conn.input
                    .reserve_towards(conn.input_bytes_wanted, plain.len());
            }
            conn.input.extend(&plain);
        }
        if has_output {
            clients.mark_dirty(id);
        }
        let has_arrived = accepts_input && !plain.is_empty();
        plain.clear();
        plain.shrink_to(OUTPUT_BYTES_RETAINED);
        self.tls_buffer = plain;
        if self.knows_users() {
            self.sessions().log_in_by_certificate(id);
        }
        match opened {
            Opened::Broken => {
                // Send the TLS alert, unless an earlier send is still in flight.
                if self.connection(id).is_some_and(|conn| !conn.sending) {
                    self.flush_tls(id, &mut Vec::new());
                }
                self.close(id);
            }
            Opened::Open if has_arrived => self.input_grew(id),
            Opened::Open => {}
            Opened::Ended => {
                if has_arrived {
                    self.input_grew(id);
                }
                self.end(id, false);
            }
        }
    }

    /// [`Core::flush`] for TLS clients: encrypts all output into one buffer.
    #[inline(never)]
    fn flush_tls(&mut self, id: ConnId, more: &mut Vec<u8>) {
        let Core {
            clients,
            kernel,
            executor,
            ..
        } = self;
        let Some(conn) = clients.get_mut(id) else {
            return more.clear();
        };
        conn.output.append(more);
        conn.catch_up();
        let plain = std::mem::take(&mut conn.output);
        let Some(tls) = conn
            .tls
            .as_deref_mut()
            .filter(|tls| !plain.is_empty() || tls.wants_write())
        else {
            if conn.stalls.has(Stalls::OUTPUT) {
                self.unstall(id, Stalls::OUTPUT);
            }
            return;
        };
        let mut encrypted = Vec::with_capacity(plain.len() + TLS_OVERHEAD_BYTES);
        tls.seal(&plain, &mut encrypted);
        conn.totals.bytes_out += plain.len() as u64;
        executor.metrics.bytes_out += plain.len() as u64;
        executor.metrics.sends_total += 1;
        match kernel.send(id, &encrypted) {
            netio::Sent::All if conn.stalls.has(Stalls::OUTPUT) => self.unstall(id, Stalls::OUTPUT),
            netio::Sent::All => {}
            netio::Sent::Part { taken_bytes } => self.send_rest(id, encrypted, taken_bytes),
            netio::Sent::Gone => self.close(id),
        }
    }

    /// Enforces the input limits, and schedules the connection unless it is stalled.
    fn input_grew(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else {
            return;
        };
        let is_backlogged = conn.input.len() > conn.input_bytes_piled_max() && !conn.paused;
        conn.paused |= is_backlogged;
        if is_backlogged {
            conn.input.shrink();
        }
        if !conn.stalls.any() && !conn.queued {
            self.clients.mark_ready(id);
        }
        if is_backlogged {
            self.kernel.pause_receive(id);
        }
        self.check_input_size(id);
    }

    /// Closes a connection whose input exceeds `client-query-buffer-limit`.
    fn check_input_size(&mut self, id: ConnId) {
        let is_over = |conn: &Connection| {
            conn.input.len() > self.executor.settings.query_bytes_max
                && !conn.modes.has(Modes::SOURCE)
        };
        if self.clients.get(id).is_some_and(is_over) {
            self.executor.metrics.closed_input_over_limit += 1;
            return self.close(id);
        }
        if self
            .clients
            .get(id)
            .is_some_and(|conn| conn.input.len() > LARGE_BYTES_MIN && conn.partial.is_some())
        {
            self.sessions().admit_input(id);
        }
        self.account_client(id);
    }

    fn end(&mut self, id: ConnId, failed: bool) {
        if failed {
            self.close(id);
            return;
        }
        let Some(conn) = self.connection(id) else {
            return;
        };
        conn.ended = true;
        let has_runs = conn.queued;
        self.with_waits(|waits| waits.leave(id, UnblockReason::Gone));
        // Requests already received, including those in this batch, still get replies.
        self.clients.mark_dirty(id);
        if !has_runs {
            // Close an idle connection now, so that `CLIENT LIST` in this iteration omits it.
            self.flush(id, &mut Vec::new());
            self.close_if_finished(id);
        }
    }

    fn sent_rest(&mut self, id: ConnId, mut bytes: Vec<u8>, sent: bool) {
        let now = self.now.monotonic;
        let Some(conn) = self.connection(id) else {
            return;
        };
        conn.sending = false;
        conn.sending_bytes = 0;
        conn.progress = now;
        if !sent {
            self.close(id);
            return;
        }
        if conn.output.capacity() == 0 && bytes.capacity() <= OUTPUT_BYTES_RETAINED {
            bytes.clear();
            conn.output = bytes;
        }
        self.sessions().release_buffers(id);
        self.clients.mark_dirty(id);
    }

    /// Runs the buffered input of the connections that are no longer stalled.
    #[inline(never)]
    pub(crate) fn run_ready(&mut self) {
        // Connections that become ready meanwhile wait for the next iteration, so that I/O is not
        // starved.
        let ready = self.clients.take_ready();
        for id in &ready {
            let Some(conn) = self.clients.get_mut(*id).filter(|conn| {
                conn.awaits_large_argument()
                    && conn.tls.is_none()
                    && !conn.stalls.has(Stalls::MEMORY)
            }) else {
                continue;
            };
            let received =
                conn.input
                    .fill(conn.input_bytes_wanted, DIRECT_BYTES_MAX, |into, max| {
                        self.kernel.receive_into(*id, into, max)
                    });
            conn.totals.bytes_in += received as u64;
            self.executor.metrics.bytes_in += received as u64;
            self.executor.metrics.reads_total += u64::from(received > 0);
            self.check_input_size(*id);
        }
        // Before a buffered request runs, which would free its buffer.
        self.evict_clients();
        for id in ready {
            let Some(conn) = self.clients.get_mut(id) else {
                continue;
            };
            // A connection can be listed twice. The second time, its input is in the batch and only
            // looks empty.
            if conn.stalls.any() || conn.queued {
                continue;
            }
            if conn.input.is_empty() && conn.paused {
                conn.paused = false;
                self.kernel.resume_receive(id);
            }
            if conn.modes.has(Modes::CLOSE_AFTER_REPLY) {
                // Discard earlier input: an unblocked client would mistake the next reply for the
                // one it never got.
                conn.input = ReadBuffer::default();
            }
            if !conn.input.is_empty() {
                let input = std::mem::take(&mut conn.input);
                conn.queued = true;
                let db = conn.db;
                self.batch.take_input(id, db, input);
            } else {
                self.clients.mark_dirty(id);
            }
        }
        Batch::run(self);
    }

    #[inline]
    pub(crate) fn retry_stalled(&mut self) {
        if self.clients.large_buffers.has_waiting() {
            self.sessions().resume_next_upload();
        }
        if self.clients.awaits_any_core() {
            // A blocking command for this core's own shard waits for the requests before it.
            self.clients.review_awaited_cores(|core| {
                self.mesh.is_backlogged(core) || (core == self.id && self.mesh.has_backlog())
            });
        }
        if self.clients.has_backpressured() && !self.has_wal_backpressure() {
            self.clients.resume_backpressured();
        }
    }

    /// Clears one stall reason, and schedules the connection if it was the last.
    pub(crate) fn unstall(&mut self, id: ConnId, reason: Stalls) {
        if reason == Stalls::JOINT && self.resume_exec(id) {
            return;
        }
        self.clients.unstall(id, reason);
    }

    #[inline(never)]
    pub(crate) fn flush_dirty(&mut self) {
        let dirty = self.clients.take_dirty();
        for id in &dirty {
            self.flush(*id, &mut Vec::new());
            self.close_if_finished(*id);
        }
        self.clients.recycle_dirty(dirty);
    }

    /// Sends the connection's output followed by `more`, and buffers what the socket does not
    /// accept.
    pub(crate) fn flush(&mut self, id: ConnId, more: &mut Vec<u8>) {
        // Invalidations must be on their way before the write is acknowledged.
        self.broadcast_invalidations();
        self.send_output(id, more);
        if !self.traces.is_empty() {
            self.finish_traces(id);
        }
        self.account_client(id);
    }

    fn send_output(&mut self, id: ConnId, more: &mut Vec<u8>) {
        let Some(mut conn) = self.clients.get_mut(id) else {
            more.clear();
            return;
        };
        if conn.sending || conn.pending_bytes > LARGE_BYTES_MIN || conn.modes.has(Modes::MULTI) {
            if !self.sessions().admit_output(id, more.len()) {
                more.clear();
                return self.close(id);
            }
            conn = self.clients.get_mut(id).expect("it is still open");
        }
        if conn.is_corked(more.len()) {
            return conn.output.append(more);
        }
        let output_bytes = conn.output_bytes() + more.len();
        if output_bytes == 0
            && conn.shared_output.is_none()
            && conn.tls.is_none()
            && !conn.stalls.any()
        {
            return;
        }
        if conn.sending || !conn.output.is_empty() || conn.shared_output.is_some() {
            conn.output.append(more);
        }
        // Check first, so that no part of an oversized reply is sent.
        if output_bytes > conn.output_bytes_max(&self.executor.settings) {
            more.clear();
            self.executor.metrics.closed_output_over_limit += 1;
            return self.close(id);
        }
        if conn.sending {
            if conn.modes.has(Modes::AHEAD) && conn.output_bytes() >= AHEAD_BYTES_MAX {
                self.clients.stall(id, Stalls::OUTPUT);
            }
            return;
        }
        if conn.tls.is_some() {
            return self.flush_tls(id, more);
        }
        if conn.shared_output.is_some() {
            let (flushed, bytes) = conn.flush_shared(&mut self.kernel);
            conn.totals.bytes_out += bytes as u64;
            self.executor.metrics.bytes_out += bytes as u64;
            self.executor.metrics.sends_total += 1;
            match flushed {
                Flushed::All => {}
                Flushed::Until(piece) => return self.send_rest(id, piece, 0),
                Flushed::Gone => return self.close(id),
            }
        }
        let own = !conn.output.is_empty();
        let bytes: &mut Vec<u8> = if own { &mut conn.output } else { more };
        if !bytes.is_empty() {
            self.executor.metrics.sends_total += 1;
            match self.kernel.send(id, bytes) {
                netio::Sent::All => {
                    conn.totals.bytes_out += bytes.len() as u64;
                    self.executor.metrics.bytes_out += bytes.len() as u64;
                    bytes.clear();
                    if own {
                        // An idle connection owns no buffer.
                        conn.output = Vec::new();
                    }
                }
                netio::Sent::Part { taken_bytes } => {
                    conn.totals.bytes_out += bytes.len() as u64;
                    self.executor.metrics.bytes_out += bytes.len() as u64;
                    let rest = if own {
                        std::mem::take(bytes)
                    } else {
                        bytes.split_off(0)
                    };
                    return self.send_rest(id, rest, taken_bytes);
                }
                netio::Sent::Gone => {
                    more.clear();
                    self.close(id);
                    return;
                }
            }
        }
        if conn.accepts_pushes() {
            self.with_pubsub(|pubsub| pubsub.flush_subscriber(id));
        } else if !conn.stalls.has(Stalls::OUTPUT) {
            return;
        }
        if self
            .connection(id)
            .is_some_and(|conn| !conn.sending && conn.stalls.has(Stalls::OUTPUT))
        {
            self.unstall(id, Stalls::OUTPUT);
        }
    }

    /// Sends the remainder asynchronously. The connection stalls until that completes or
    /// `Clients::resume_stalled_writers` resumes it.
    pub(crate) fn send_rest(&mut self, id: ConnId, rest: Vec<u8>, from: usize) {
        let now = self.now.monotonic;
        let Some(conn) = self.connection(id) else {
            return;
        };
        conn.sending = true;
        conn.sending_bytes = rest.capacity();
        conn.progress = now;
        let may_continue = conn.modes.has(Modes::AHEAD) && conn.output_bytes() < AHEAD_BYTES_MAX;
        if !may_continue && !conn.stalls.has(Stalls::OUTPUT) {
            conn.stalls.set(Stalls::OUTPUT, true);
            self.executor.metrics.pauses += 1;
        }
        if self.sessions().admit_output(id, 0) {
            self.kernel.send_rest(id, rest, from)
        } else {
            self.close(id)
        }
    }

    /// Closes a connection that either side has ended, once all replies are sent.
    #[inline]
    pub(crate) fn close_if_finished(&mut self, id: ConnId) {
        let Some(conn) = self
            .clients
            .get(id)
            .filter(|conn| conn.ended || conn.modes.has(Modes::CLOSE_AFTER_REPLY))
        else {
            return;
        };
        let answered = !conn.sending && conn.output.is_empty() && conn.pending.is_empty();
        let waiting = conn.stalls.any() || (!conn.input.is_empty() && self.clients.is_ready(id));
        if answered && (conn.modes.has(Modes::CLOSE_AFTER_REPLY) || (conn.ended && !waiting)) {
            self.close(id);
        }
    }

    /// Closes a connection now.
    #[inline(never)]
    pub(crate) fn close(&mut self, id: ConnId) {
        self.timers.end_quiet();
        self.end_exec(id);
        if self.connection(id).is_none() {
            return;
        }
        self.audit.abandon(&context!(self), id);
        self.with_pubsub(|pubsub| pubsub.deregister(id));
        if !self.traces.is_empty() {
            self.traces.forget(id);
        }
        let mut closed = self.clients.remove(id);
        if let Some(conn) = &mut closed
            && !conn.sending
            && let Some(tls) = &mut conn.tls
        {
            // Best-effort close_notify, so that the client can distinguish a close from truncation.
            let mut close_notify = Vec::new();
            tls.close(&mut close_notify);
            let _ = self.kernel.send(id, &close_notify);
        }
        if let Some(conn) = closed.as_ref().filter(|conn| conn.is_tenant()) {
            self.executor.quotas.leave(conn.db);
        }
        if closed
            .as_ref()
            .is_some_and(|conn| conn.modes.has(Modes::IMPORTER))
        {
            self.shared.importers.abandon();
        }
        if let Some(conn) = &closed {
            self.shared
                .connection_migration
                .forget(conn.client_id, self.id);
        }
        self.shared.publish_clients(self.id, self.clients.count());
        self.account_client(id);
        self.sessions().release_buffers(id);
        // Deregister before the descriptor can be reused.
        self.with_waits(|waits| waits.forget(id, true));
        self.kernel.close(id);
        self.monitors.remove(id, self.id, &self.shared);
        self.with_psync(|psync| psync.forget(id));
        if let Some(multi) = closed.and_then(|conn| conn.multi) {
            self.drop_multi(*multi);
        }
    }
}
