//! Executes a connection's parsed requests, sends the replies and saves what is left of its input.

use super::single_shard::Pause;
use super::{ParsedRequest, Requests, Route, Run, Source};
use crate::net::connection::{Modes, OUTPUT_BURST_BYTES, Stalls};
use crate::net::read_buffer::ReadBuffer;
use crate::runtime::core::Core;
use crate::txn::multi::session::is_script_on;
use base::request::Request;
use netio::{ConnId, Kernel};
use shards::Db;
use shards::command::COMMANDS_BY_NUMBER;
use shards::stores::ServiceCommand;
use wire::put_request;

/// The largest buffer that is kept for the next `MGET` that spans shards.
const SPLIT_BYTES_RETAINED: usize = 16 * 1024;

/// Less output than this is sent after the other connections' requests have run, because sends cost
/// less back to back. Fused requests are too quick for that to outweigh the copy.
const DEFERRED_BYTES_MAX: usize = 4096;

impl Requests {
    /// Runs the requests of one run, starting at the time `stamp_ns`.
    #[inline(never)]
    pub(super) fn run_one<K: Kernel>(
        &self,
        core: &mut Core<K>,
        run: &mut Run,
        is_one_of_many: bool,
        mut stamp_ns: u64,
    ) {
        let id = run.conn;
        let mut blocked = true;
        let mut was_idle = false;
        if let Some(conn) = core.connection(id) {
            conn.queued = false;
            conn.catch_up();
            blocked = conn.stalls.any();
            was_idle = conn.pending.is_empty();
        }
        let mut output = std::mem::take(&mut core.reply_buffer);
        let mut next = run.requests.start;
        core.arrival.came_ns = run.came_ns;
        if core.executor.settings.latency_tracking {
            core.executor
                .metrics
                .queue
                .record(stamp_ns.saturating_sub(run.came_ns));
        }
        while !blocked {
            let pause = self.run_single_shard(core, run, &mut next, &mut output, &mut stamp_ns);
            if matches!(pause, Pause::Done) {
                break;
            }
            blocked = !self.resolve_pause(core, pause, run, &mut next, &mut output);
            stamp_ns = core.kernel.stamp_ns();
        }
        let all_ran = next == run.requests.end;
        if let Some(reason) = run.malformed
            && all_ran
            && !blocked
            && let Some(conn) = core.clients.get_mut(id)
        {
            conn.hang_up(reason, &mut output, &mut core.executor.metrics);
        }
        if !all_ran
            && core.executor.quotas.are_metered()
            && core.connection(id).is_some_and(|conn| conn.is_tenant())
        {
            core.executor
                .quotas
                .give_back(self.requests[next].db, run.requests.end - next);
        }
        let Some(conn) = core.clients.get_mut(id) else {
            output.clear();
            core.reply_buffer = output;
            return run.release(&mut core.kernel);
        };
        let mut wants_sample = false;
        if conn.in_flight > 0 {
            if was_idle && next > run.requests.start + 1 {
                core.corks.cork(conn, core.now.monotonic);
            }
            wants_sample = conn.affinity.wants_sample();
        }
        let is_closing = conn.ended || conn.modes.has(Modes::CLOSE_AFTER_REPLY);
        if all_ran && run.is_whole && conn.input.is_empty() && !conn.paused {
            conn.input_bytes_wanted = 0;
        } else {
            self.save_remaining_input(core, run, next);
        }
        if wants_sample {
            sample_affinity(core, id, &self.requests[run.requests.start..next]);
        }
        run.release(&mut core.kernel);
        if is_one_of_many
            && (1..DEFERRED_BYTES_MAX).contains(&output.len())
            && !core.timers.is_quiet(core.now.monotonic)
            && let Some(conn) = core.clients.get_mut(id)
        {
            conn.output.extend_from_slice(&output);
            core.clients.mark_dirty(id);
        } else {
            core.flush(id, &mut output);
            if is_closing {
                core.close_if_finished(id);
            }
        }
        output.clear();
        // What it replaces is empty, and not worth a destructor call.
        debug_assert!(core.reply_buffer.capacity() == 0);
        std::mem::forget(std::mem::replace(&mut core.reply_buffer, output));
    }

    /// Does what the request loop has paused for. Returns whether it may continue.
    #[inline(never)]
    fn resolve_pause<K: Kernel>(
        &self,
        core: &mut Core<K>,
        pause: Pause,
        run: &Run,
        next: &mut usize,
        output: &mut Vec<u8>,
    ) -> bool {
        let id = run.conn;
        match pause {
            Pause::Done => {}
            Pause::Output => core.flush(id, output),
            Pause::Stall(reason) => core.clients.stall(id, reason),
            Pause::Congested => {
                let to = self.requests[*next].destination(core.id);
                core.clients.stall_for_core(id, to);
            }
            Pause::Touched(reason) => {
                // Notifications for this client must follow its reply.
                if let Some(conn) = core.connection(id) {
                    conn.output.append(output);
                }
                core.run_key_hooks_for(core.id, id);
                if let Some(conn) = core.connection(id) {
                    conn.catch_up();
                }
                if let Some(reason) = reason {
                    core.clients.stall(id, reason);
                }
                if core
                    .connection(id)
                    .is_some_and(|conn| conn.output.len() >= OUTPUT_BURST_BYTES)
                {
                    core.flush(id, output);
                }
            }
            Pause::Split if self.split(core, run, *next) => *next += 1,
            Pause::Engine | Pause::Split => {
                let request = self.request(core, run, *next);
                let ParsedRequest {
                    route, hash, slot, ..
                } = self.requests[*next];
                let logged_before = core.executor.journal.last();
                let is_memcached = core
                    .connection(id)
                    .is_some_and(|conn| conn.memcached.is_some());
                let wait_reason = if is_memcached {
                    core.dispatch_memcached(id, route, request, (hash, slot), output)
                } else {
                    core.dispatch(id, route, request, (hash, slot), output)
                };
                if let Some(reason) = wait_reason {
                    core.clients.stall(id, reason);
                    return false;
                }
                *next += 1;
                self.pipeline_scripts(core, run, next, output);
                if core.executor.journal.is_full() && core.executor.journal.last() > logged_before {
                    core.clients.stall(id, Stalls::LANE);
                }
                if let Some(conn) = core
                    .connection(id)
                    .filter(|conn| conn.queued_push_bytes() > 0)
                {
                    // Messages that the command sent to its own client go between this reply and
                    // the next.
                    conn.output.append(output);
                    conn.catch_up();
                }
                if core
                    .connection(id)
                    .is_some_and(|conn| conn.output.len() + output.len() >= OUTPUT_BURST_BYTES)
                {
                    core.flush(id, output);
                }
                if route == Route::Engine
                    && core
                        .connection(id)
                        .is_some_and(|conn| self.has_stale_route(run, *next, conn.db))
                {
                    return false;
                }
            }
        }
        core.connection(id)
            .is_some_and(|conn| !conn.stalls.any() && !conn.modes.has(Modes::CLOSE_AFTER_REPLY))
    }

    /// Whether a request up to the next engine command was routed by the stores of another
    /// namespace, and must be parsed again.
    fn has_stale_route(&self, run: &Run, next: usize, db: Db) -> bool {
        let service = |request: &ParsedRequest| {
            ServiceCommand::of(COMMANDS_BY_NUMBER[usize::from(request.command)])
        };
        let uses_layout = |request: &ParsedRequest| {
            service(request).is_some_and(ServiceCommand::depends_on_layout)
        };
        let mut stale = self.requests[next..run.requests.end]
            .iter()
            .take_while(|request| request.db != db);
        stale
            .find(|request| request.route == Route::Engine || uses_layout(request))
            .is_some_and(uses_layout)
    }

    /// Sends an `MGET` to its shards, with the hashes from parsing. Returns `false` if it needs the
    /// general path.
    fn split<K: Kernel>(&self, core: &mut Core<K>, run: &Run, index: usize) -> bool {
        let parsed = &self.requests[index];
        let is_restricted = core.moves.is_restricted();
        let Some(conn) = core
            .clients
            .get_mut(run.conn)
            .filter(|conn| conn.db == parsed.db && !is_restricted)
        else {
            return false;
        };
        let command = parsed.command;
        let db = conn.db;
        let proto = conn.proto;
        let no_touch = conn.modes.has(Modes::NO_TOUCH);
        let (mut bytes, mut spans) = self
            .split_request
            .take()
            .map(|request| (request.bytes, request.spans))
            .unwrap_or_default();
        run.source.bytes(&core.kernel)[parsed.start..parsed.end].clone_into(&mut bytes);
        self.spans[parsed.spans.clone()].clone_into(&mut spans);
        let request = Request {
            command,
            db,
            proto,
            no_touch,
            bytes,
            spans,
        };
        let keys = &self.split_keys[parsed.first_key as usize..][..parsed.spans.len() - 1];
        let is_sent = core.try_one_hop(run.conn, std::slice::from_ref(&request), keys, false);
        self.split_request
            .set(Some(request).filter(|request| request.bytes.capacity() <= SPLIT_BYTES_RETAINED));
        if let Some(conn) = core.clients.get_mut(run.conn).filter(|_| is_sent) {
            conn.totals.commands += 1;
            conn.last_command = Some(command);
            core.executor.metrics.count_requests(db, 1);
        }
        is_sent
    }

    /// After a script was forwarded, also forwards the scripts for the same shards that directly
    /// follow it.
    fn pipeline_scripts<K: Kernel>(
        &self,
        core: &mut Core<K>,
        run: &Run,
        next: &mut usize,
        output: &mut Vec<u8>,
    ) {
        while *next < run.requests.end
            && let ParsedRequest {
                route: Route::Engine,
                hash,
                slot,
                ..
            } = self.requests[*next]
            && let Some(cores) = core.clients.script_pipeline(run.conn)
            && let request = self.request(core, run, *next)
            && is_script_on(&request, cores, core.placement)
            && core.moves.admits(&request)
            && core
                .dispatch(run.conn, Route::Engine, request, (hash, slot), output)
                .is_none()
        {
            *next += 1;
        }
    }

    /// Saves the input from request `next` on.
    #[inline(never)]
    fn save_remaining_input<K: Kernel>(&self, core: &mut Core<K>, run: &mut Run, next: usize) {
        let id = run.conn;
        let all_ran = next == run.requests.end;
        let from = if all_ran {
            run.whole_bytes
        } else {
            self.requests[next].start
        };
        let Core {
            clients, kernel, ..
        } = core;
        let conn = clients.get_mut(id);
        if let Some(conn) = conn
            && !conn.modes.has(Modes::CLOSE_AFTER_REPLY)
        {
            if all_ran {
                conn.partial = run.partial.take();
            }
            let mut rest = match &mut run.source {
                Source::Buffer(buffer) => ReadBuffer::of(kernel.bytes(*buffer)[from..].to_vec()),
                Source::Input(input) => {
                    input.consume(from);
                    std::mem::take(input)
                }
                Source::Large(large) => {
                    let mut request = Vec::new();
                    if !all_ran {
                        put_request(
                            &mut request,
                            &self
                                .args(&large.0, &self.requests[next])
                                .iter_from(0)
                                .collect::<Vec<_>>(),
                        );
                    }
                    ReadBuffer::of(request)
                }
            };
            let wanted_before = conn.input_bytes_wanted;
            conn.input_bytes_wanted =
                conn.partial
                    .as_ref()
                    .map_or(0, |partial| match &conn.memcached {
                        Some(session) => session.wanted_bytes,
                        None => rest.len() + partial.missing_bytes_min(rest.as_slice()),
                    });
            // Input received later in this iteration goes after the unexecuted input.
            let has_more_input = !conn.input.is_empty();
            if !rest.is_empty() {
                rest.extend(conn.input.as_slice());
                rest.came_ns = run.came_ns;
                conn.input = rest;
            }
            if !conn.stalls.any() {
                let waits = conn.input.is_empty() || (all_ran && run.incomplete && !has_more_input);
                // Resume reading if more input is needed or the backlog has drained.
                if conn.paused && (waits || conn.input.len() <= conn.input_bytes_piled_max()) {
                    conn.paused = false;
                    kernel.resume_receive(id);
                }
                // The rest of a large argument may already be in the socket.
                if !waits
                    || (conn.awaits_large_argument() && conn.input_bytes_wanted != wanted_before)
                {
                    clients.mark_ready(id);
                }
            }
        }
    }

    fn request<K: Kernel>(&self, core: &Core<K>, run: &Run, index: usize) -> Request {
        let request = &self.requests[index];
        let bytes = run.source.bytes(&core.kernel);
        let (db, proto, no_touch) = core
            .clients
            .get(run.conn)
            .map_or_else(Default::default, |conn| {
                (conn.db, conn.proto, conn.modes.has(Modes::NO_TOUCH))
            });
        Request {
            command: request.command,
            db,
            proto,
            no_touch,
            bytes: bytes[request.start..request.end].to_vec(),
            spans: self.spans[request.spans.clone()].to_vec(),
        }
    }
}

/// Notes where one of the `executed` requests went, and moves the connection if nearly all go to
/// one other core.
#[cold]
fn sample_affinity<K: Kernel>(core: &mut Core<K>, id: ConnId, executed: &[ParsedRequest]) {
    let mut keyed = executed
        .iter()
        .filter(|request| request.route.uses_shards(request.command));
    let run_len = keyed.clone().count();
    let Some(conn) = core.clients.get_mut(id).filter(|_| run_len > 0) else {
        return;
    };
    let index = conn.affinity.sample_index(run_len);
    // Usually every request uses shards, and a second scan is not needed.
    let request = if run_len == executed.len() {
        &executed[index]
    } else {
        keyed.nth(index).expect("the index is below the length")
    };
    let destination = match request.route {
        Route::Engine => conn.multi.as_ref().and_then(|multi| multi.script_core()),
        _ => Some(request.destination(core.id)),
    };
    let other_core = destination.filter(|to| *to != core.id);
    let commands = conn.totals.commands;
    if let Some(to) = conn.affinity.add_sample(other_core, run_len, commands) {
        core.begin_departure(id, to);
    }
}

impl Run {
    /// Frees the input.
    #[inline]
    fn release(&mut self, kernel: &mut impl Kernel) {
        match self.source {
            Source::Buffer(buffer) => kernel.release(buffer),
            _ => self.source = Source::Input(ReadBuffer::default()),
        }
    }
}
