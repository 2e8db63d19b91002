//! The fast path: parses, routes and executes the input of one event-loop iteration.
//!
//! All input is parsed first, and keys are hashed while parsing. During execution, the buckets and then the records of upcoming
//! requests are prefetched across all connections, so that cache misses overlap.

use crate::mesh::channels::Channel;
use crate::net::connection::{Modes, OUTPUT_BURST_BYTES, Stalls};
use crate::net::read_buffer::ReadBuffer;
use crate::runtime::core::Core;
use crate::txn::multi::session::script_owner;
use base::request::{ForwardedRequest, Job, ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::{BufferId, ConnId, Kernel};
use prefetch::{PrefetchedKey, Prefetcher};
use router::{RoutePrefix, Router};
use shards::command::COMMANDS_BY_NUMBER;
use shards::wal::Lsn;
use shards::wire::{Args, Limits, Malformed, Parsed, Partial, Span, parse, parse_rest};
use shards::{Db, Key, Shard, Slot};
use std::ops::Range;
use tenants::Tenants;

mod order;
mod partitions;
mod prefetch;
mod router;
mod tenants;

/// Maximum requests parsed per connection and iteration, so that one pipeline cannot starve other clients.
const REQUESTS_PER_RUN_MAX: usize = 1024;

/// Maximum requests in a timing batch.
const TIMING_BATCH_MAX: usize = 8;

/// The input of one iteration.
#[derive(Default)]
pub(crate) struct Batch {
    runs: Vec<Run>,
    requests: Vec<ParsedRequest>,
    spans: Vec<Span>,
    /// Lookups to prefetch.
    ahead: Prefetcher,
    /// The namespaces with input in this batch.
    tenants: Tenants,
}

/// Consecutive bytes of one connection.
struct Run {
    conn: ConnId,
    /// Arrival time of the oldest byte, on the request timing clock.
    came_ns: u64,
    source: Source,
    requests: Range<usize>,
    /// The length of the complete requests.
    whole_bytes: usize,
    /// A protocol error after the complete requests.
    malformed: Option<Malformed>,
    /// The input ends in an incomplete request.
    incomplete: bool,
    /// Parser state of the incomplete request.
    partial: Option<Box<Partial>>,
}

enum Source {
    Buffer(BufferId),
    Input(ReadBuffer),
}

/// One parsed request.
struct ParsedRequest {
    /// Its first byte in the run.
    start: usize,
    end: usize,
    spans: Range<usize>,
    route: Route,
    command: u16,
    /// Which argument is the first key, 0 if none is.
    key_index: u8,
    /// The request has more than one key.
    has_more_keys: bool,
    slot: Slot,
    hash: u32,
    /// The connection's database at parse time, used for prefetching.
    db: Db,
    /// The next request is in the same timing batch.
    continues_timing_batch: bool,
}

/// Where a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// To this core's shard.
    Own,
    /// To one other core.
    Hop(CoreId),
    /// To a cross-shard operation, see [`crate::txn`].
    CrossShard,
    /// A blocking command: to the core that owns its keys, or `None` for several.
    Wait(Option<CoreId>),
    /// To every core.
    Everywhere,
    /// To the engine itself.
    Engine,
    /// Rejected with `MOVED`.
    Moved,
    /// Rejected with `CROSSSLOT`, on a per-core port.
    CrossSlot,
    /// Rejected: unknown command or wrong arity.
    Unresolved,
}

/// Why the fast loop returns to its caller, which has access to the whole core.
enum Pause {
    /// All requests ran.
    Done,
    /// Output should be sent first.
    Output,
    /// Key hooks must run. Afterwards the connection stalls for the given reason, if any.
    Touched(Option<Stalls>),
    /// The next request needs the general path.
    Engine,
    /// The next request must wait.
    Stall(Stalls),
}

impl Batch {
    /// Whether nothing has arrived.
    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Adds a receive buffer of a connection that has no buffered input.
    pub(crate) fn take_buffer(&mut self, conn: ConnId, db: Db, buffer: BufferId, came_ns: u64) {
        self.tenants.note(db);
        self.runs.push(Run::new(conn, came_ns, Source::Buffer(buffer)));
    }

    /// Adds a connection's buffered input.
    pub(crate) fn take_input(&mut self, conn: ConnId, db: Db, input: ReadBuffer) {
        self.tenants.note(db);
        self.runs.push(Run::new(conn, input.came_ns, Source::Input(input)));
    }

    /// Parses all input in the batch.
    pub(crate) fn parse<K: Kernel>(&mut self, core: &mut Core<K>) {
        for index in 0..self.runs.len() {
            let mut run = std::mem::replace(
                &mut self.runs[index],
                Run::new(ConnId { index: 0, generation: 0 }, 0, Source::Input(ReadBuffer::default())),
            );
            self.parse_run(core, &mut run);
            self.runs[index] = run;
        }
        self.tenants.clear();
    }

    fn parse_run<K: Kernel>(&mut self, core: &mut Core<K>, run: &mut Run) {
        run.requests = self.requests.len()..self.requests.len();
        let now = core.now.monotonic;
        let Core { clients, kernel, executor, placement, id, moves, .. } = core;
        let Some(conn) = clients.get_mut(run.conn) else {
            return;
        };
        let mut limits = if conn.is_known() { Limits::OPEN } else { Limits::UNAUTHENTICATED };
        if !conn.modes.has(Modes::SOURCE) {
            limits.bulk_bytes_max = limits.bulk_bytes_max.min(executor.settings.bulk_bytes_max);
        }
        let mut router = Router::new(*placement, *id, conn.modes.has(Modes::CLUSTER_PORT));
        let mut partial = conn.partial.take();
        // Parse one request at a time until authenticated, because `AUTH` changes the limits for the next.
        let mut requests_max = if conn.is_known() { self.tenants.requests_max(conn.db) } else { 1 };
        let is_metered = executor.quotas.are_metered() && conn.is_tenant();
        if is_metered {
            requests_max = requests_max.min(executor.quotas.allowance(conn.db, now));
            if requests_max == 0 {
                run.partial = partial;
                conn.stalls.set(Stalls::RATE, true);
                return executor.quotas.wait(conn.db, conn.id);
            }
        }
        if let Source::Buffer(buffer) = run.source
            && let Some((bytes, requests)) = Run::inline_requests(kernel.bytes(buffer), &limits, requests_max)
        {
            let mut rest = ReadBuffer::of(kernel.bytes(buffer)[bytes..].to_vec());
            rest.extend(conn.input.as_slice());
            conn.input = rest;
            kernel.release(buffer);
            run.source = Source::Input(ReadBuffer::of(requests));
        } else if partial.is_none()
            && let Source::Input(input) = &mut run.source
            && let Some((bytes, requests)) = Run::inline_requests(input.as_slice(), &limits, requests_max)
        {
            input.consume(bytes);
            conn.input = std::mem::take(input);
            run.source = Source::Input(ReadBuffer::of(requests));
        }
        let bytes: &[u8] = match &run.source {
            Source::Buffer(buffer) => kernel.bytes(*buffer),
            Source::Input(input) => input.as_slice(),
        };
        let mut at = 0;
        while at < bytes.len() && self.requests.len() - run.requests.start < requests_max {
            if let Some(route_prefix) = router.route_prefix()
                && let Some(length) = self.parse_with_prefix(&bytes[at..], at, &route_prefix, &limits, &executor.shard)
            {
                at += length;
                continue;
            }
            let spans_from = self.spans.len();
            let parsed = match &mut partial {
                Some(begun) => {
                    let parsed = begun.advance(bytes, &limits);
                    if matches!(parsed, Parsed::Request { .. }) {
                        self.spans.extend_from_slice(&begun.spans);
                    }
                    parsed
                }
                None => parse(&bytes[at..], &limits, &mut self.spans),
            };
            match parsed {
                Parsed::Request { bytes: length } => {
                    partial = None;
                    // Filled in place: moving it afterwards would stall on reading back the pending stores.
                    let place = self.requests.len();
                    self.requests.push(ParsedRequest::new(at, length, spans_from..self.spans.len(), conn.db));
                    let parsed_request = self.requests.last_mut().expect("just pushed");
                    let (request, spans) = (&bytes[at..at + length], &self.spans[spans_from..]);
                    router.route(request, spans, &executor.shard, parsed_request);
                    if parsed_request.route == Route::Own && parsed_request.key_index != 0 {
                        let key = parsed_request.sought_key(place);
                        if !router.repeats_key() {
                            self.ahead.seek(key);
                        }
                        let element = usize::from(COMMANDS_BY_NUMBER[usize::from(parsed_request.command)].element);
                        if element != 0 {
                            self.ahead.seek_element(key, executor.shard.hash_element(Args::new(request, spans).get(element)));
                        }
                    }
                    at += length;
                }
                Parsed::Nothing { bytes: length } => {
                    partial = None;
                    at += length;
                }
                Parsed::Inline { .. } => break,
                Parsed::Incomplete => {
                    run.incomplete = true;
                    if partial.is_none() && bytes[at] == b'*' {
                        let mut begun = Box::<Partial>::default();
                        // Save the parser state, so that a long request is not parsed repeatedly.
                        let _ = begun.advance(&bytes[at..], &limits);
                        partial = Some(begun);
                    }
                    break;
                }
                Parsed::Malformed(reason) => {
                    run.malformed = Some(reason);
                    break;
                }
            }
        }
        run.requests.end = self.requests.len();
        if moves.is_restricted() {
            partitions::divert_unserved(&mut self.requests[run.requests.clone()], bytes, &self.spans, moves);
        }
        run.whole_bytes = at;
        run.partial = partial;
        if is_metered {
            executor.quotas.spend(conn.db, run.requests.len(), requests_max, now);
        }
    }

    /// Parses a request with the same command and key as the previous one, reusing its route. Returns its length, or `None` if
    /// the prefix differs or the request is incomplete.
    #[inline]
    fn parse_with_prefix(
        &mut self,
        bytes: &[u8],
        at: usize,
        route_prefix: &RoutePrefix<'_>,
        limits: &Limits,
        shard: &Shard,
    ) -> Option<usize> {
        if !bytes.starts_with(route_prefix.bytes) {
            return None;
        }
        let last = self.requests.last().expect("its beginning was noted");
        let spans_from = self.spans.len();
        let known = last.spans.start;
        let parsed_request = ParsedRequest { start: at, spans: spans_from..spans_from, continues_timing_batch: false, ..*last };
        for index in known..known + RoutePrefix::ARGS {
            self.spans.push(self.spans[index]);
        }
        let Parsed::Request { bytes: length } =
            parse_rest(bytes, route_prefix.bytes.len(), route_prefix.args_behind, limits, &mut self.spans)
        else {
            self.spans.truncate(spans_from);
            return None;
        };
        let spans = spans_from..self.spans.len();
        if route_prefix.element != 0 && parsed_request.route == Route::Own {
            let element = Args::new(bytes, &self.spans[spans.clone()]).get(route_prefix.element);
            self.ahead.seek_element(parsed_request.sought_key(self.requests.len()), shard.hash_element(element));
        }
        let place = self.requests.len();
        self.requests[place - 1].continues_timing_batch = route_prefix.is_fast && !place.is_multiple_of(TIMING_BATCH_MAX);
        self.requests.push(ParsedRequest { end: at + length, spans, ..parsed_request });
        Some(length)
    }

    /// Runs everything parsed.
    pub(crate) fn run<K: Kernel>(&mut self, core: &mut Core<K>) {
        let mut runs = std::mem::take(&mut self.runs);
        for run in runs.drain(..) {
            self.run_one(core, run);
        }
        self.runs = runs;
        self.requests.clear();
        self.spans.clear();
        self.ahead.clear();
    }

    /// Not inlined, so that the request loop has more registers available.
    #[inline(never)]
    fn run_one<K: Kernel>(&self, core: &mut Core<K>, mut run: Run) {
        let id = run.conn;
        if let Some(conn) = core.connection(id) {
            conn.queued = false;
            conn.catch_up();
        }
        let mut output = std::mem::take(&mut core.reply_buffer);
        let mut next = run.requests.start;
        let mut stamp_ns = core.kernel.stamp_ns();
        core.arrival.came_ns = run.came_ns;
        if core.executor.settings.latency_tracking {
            core.executor.metrics.queue.record(stamp_ns.saturating_sub(run.came_ns));
        }
        let mut blocked = core.connection(id).is_none_or(|conn| conn.stalls.any());
        let was_idle = core.connection(id).is_some_and(|conn| conn.pending.is_empty());
        while !blocked {
            match self.run_single_shard(core, &run, &mut next, &mut output, &mut stamp_ns) {
                Pause::Done => break,
                Pause::Output => core.flush(id, &mut output),
                Pause::Stall(reason) => core.clients.stall(id, reason),
                Pause::Touched(reason) => {
                    // Notifications for this client must follow its reply.
                    if let Some(conn) = core.connection(id) {
                        conn.output.append(&mut output);
                    }
                    core.run_key_hooks_for(core.id, id);
                    if let Some(conn) = core.connection(id) {
                        conn.catch_up();
                    }
                    if let Some(reason) = reason {
                        core.clients.stall(id, reason);
                    }
                    if core.connection(id).is_some_and(|conn| conn.output.len() >= OUTPUT_BURST_BYTES) {
                        core.flush(id, &mut output);
                    }
                    stamp_ns = core.kernel.stamp_ns();
                }
                Pause::Engine => {
                    let request = self.request(core, &run, next);
                    let ParsedRequest { route, hash, slot, .. } = self.requests[next];
                    if let Some(reason) = core.dispatch(id, route, request, (hash, slot), &mut output) {
                        core.clients.stall(id, reason);
                        break;
                    }
                    next += 1;
                    self.pipeline_scripts(core, &run, &mut next, &mut output);
                    if let Some(conn) = core.connection(id).filter(|conn| conn.told_bytes() > 0) {
                        // Messages that the command sent to its own client go between this reply and the next.
                        conn.output.append(&mut output);
                        conn.catch_up();
                    }
                    if core.connection(id).is_some_and(|conn| conn.output.len() + output.len() >= OUTPUT_BURST_BYTES) {
                        core.flush(id, &mut output);
                    }
                    stamp_ns = core.kernel.stamp_ns();
                }
            }
            blocked = core.connection(id).is_none_or(|conn| conn.stalls.any() || conn.modes.has(Modes::CLOSE_AFTER_REPLY));
        }
        if next == run.requests.end
            && !blocked
            && let Some(reason) = run.malformed
            && let Some(conn) = core.clients.get_mut(id)
        {
            conn.hang_up(reason, &mut output, &mut core.executor.metrics);
        }
        let from = if next == run.requests.end { run.whole_bytes } else { self.requests[next].start };
        let all_ran = next == run.requests.end;
        if !all_ran && core.executor.quotas.are_metered() && core.connection(id).is_some_and(|conn| conn.is_tenant()) {
            core.executor.quotas.give_back(self.requests[next].db, run.requests.end - next);
        }
        self.save_remaining_input(core, &mut run, from, all_ran);
        if let Some(conn) = core.clients.get_mut(id).filter(|conn| conn.in_flight > 0 && was_idle && next > run.requests.start + 1) {
            core.corks.cork(conn, core.now.monotonic);
        }
        core.flush(id, &mut output);
        core.close_if_finished(id);
        output.clear();
        core.reply_buffer = output;
    }

    /// After a script was forwarded, also forwards the scripts for the same shard that directly follow it.
    fn pipeline_scripts<K: Kernel>(&self, core: &mut Core<K>, run: &Run, next: &mut usize, output: &mut Vec<u8>) {
        while *next < run.requests.end
            && let ParsedRequest { route: Route::Engine, hash, slot, .. } = self.requests[*next]
            && let Some(owner) = core.clients.script_pipeline(run.conn)
            && let request = self.request(core, run, *next)
            && script_owner(&request, core.placement) == Some(owner)
            && core.moves.admits(&request)
            && core.dispatch(run.conn, Route::Engine, request, (hash, slot), output).is_none()
        {
            *next += 1;
        }
    }

    /// Saves the unexecuted input and releases the receive buffer.
    fn save_remaining_input<K: Kernel>(&self, core: &mut Core<K>, run: &mut Run, from: usize, all_ran: bool) {
        let id = run.conn;
        let Core { clients, kernel, .. } = core;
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
            };
            conn.input_bytes_wanted = conn.partial.as_ref().map_or(0, |partial| rest.len() + partial.missing_bytes_min(rest.as_slice()));
            // Input received later in this iteration goes after the unexecuted input.
            let more_came = !conn.input.is_empty();
            if !rest.is_empty() {
                rest.extend(conn.input.as_slice());
                rest.came_ns = run.came_ns;
                conn.input = rest;
            }
            if !conn.stalls.any() {
                let waits = conn.input.is_empty() || (all_ran && run.incomplete && !more_came);
                // Resume reading if more input is needed or the backlog has drained.
                if conn.paused && (waits || conn.input.len() <= conn.input_bytes_piled_max()) {
                    conn.paused = false;
                    kernel.resume_receive(id);
                }
                if !waits {
                    clients.mark_ready(id);
                }
            }
        }
        if let Source::Buffer(buffer) = run.source {
            core.kernel.release(buffer);
        }
    }

    /// Executes or forwards single-shard requests until one needs the caller.
    fn run_single_shard<K: Kernel>(
        &self,
        core: &mut Core<K>,
        run: &Run,
        next: &mut usize,
        output: &mut Vec<u8>,
        stamp_ns: &mut u64,
    ) -> Pause {
        let now = core.now.wall.0;
        let restrictions = core.restrictions(run.conn);
        let Core { clients, kernel, executor, mesh, commit_queue, traces, arrival, id, .. } = core;
        executor.noticed = None;
        let Some(conn) = clients.get_mut(run.conn) else { return Pause::Done };
        let bytes: &[u8] = match &run.source {
            Source::Buffer(buffer) => kernel.bytes(*buffer),
            Source::Input(input) => input.as_slice(),
        };
        let first = *next;
        // Whether a local request may have to queue behind other work.
        let mut may_queue = conn.in_flight > 0 || mesh.has_backlog() || !executor.holds.is_empty();
        let mut disk_is_behind = false;
        let paused = loop {
            if *next == run.requests.end {
                break Pause::Done;
            }
            self.ahead.look(&executor.shard, *next);
            let request = &self.requests[*next];
            let spans = &self.spans[request.spans.clone()];
            let args = Args::new(&bytes[request.start..request.end], spans);
            let mut route = request.route;
            if may_queue || route != Route::Own {
                may_queue = true;
                match conn.order(request, args, *id, mesh, executor) {
                    Ok(ordered) => route = ordered,
                    Err(reason) => break Pause::Stall(reason),
                }
            }
            if !matches!(route, Route::Own | Route::Hop(_)) || restrictions.apply_to(conn, request.command, args, &executor.settings) {
                break Pause::Engine;
            }
            match route {
                Route::Own => {
                    let bytes_of_key = if request.key_index == 0 { b"" } else { args.get(usize::from(request.key_index)) };
                    let key = Key { bytes: bytes_of_key, hash: request.hash, slot: request.slot };
                    let no_touch = conn.modes.has(Modes::NO_TOUCH);
                    let job = Job { command: request.command, args, key, db: conn.db, proto: conn.proto, now, no_touch };
                    let from = output.len();
                    // With key hooks active, any write can end the loop, so timing is not batched.
                    executor.streak.goes_on = request.continues_timing_batch && !executor.shard.notes_touched();
                    *stamp_ns = executor.run(&job, output, *stamp_ns, || kernel.stamp_ns());
                    let mut until = Lsn(0);
                    if executor.depends != Lsn(0) || !conn.pending.is_empty() {
                        until = executor.take_depends();
                        conn.queue_reply(until, &output[from..], executor.journal.taken());
                        output.truncate(from);
                        commit_queue.park_connection(&mut executor.journal, conn);
                        disk_is_behind = executor.journal.is_full();
                    }
                    if executor.noticed.is_some()
                        && let Some(sample) = executor.noticed.take()
                    {
                        traces.follow(conn, until, "", sample.arrived(*arrival));
                    }
                }
                Route::Hop(to) => {
                    executor.metrics.hops += u64::from(to != *id);
                    conn.has_queued_locally |= to == *id;
                    let handle = ReplyHandle { conn: conn.id, sequence: conn.reserve_reply() };
                    mesh.outbox(to, Channel::Ask).put_request(&bytes[request.start..request.end], spans, |at, spans| ForwardedRequest {
                        ticket: handle,
                        command: request.command,
                        proto: conn.proto,
                        db: conn.db,
                        no_touch: conn.modes.has(Modes::NO_TOUCH),
                        hash: request.hash,
                        slot: request.slot,
                        request: at,
                        spans,
                    });
                }
                _ => unreachable!("other routes take the general path"),
            }
            *next += 1;
            let owed = (conn.pending_bytes >= OUTPUT_BURST_BYTES || disk_is_behind).then_some(Stalls::LANE);
            if executor.shard.has_touched() {
                break Pause::Touched(owed);
            }
            if let Some(reason) = owed {
                break Pause::Stall(reason);
            }
            if output.len() >= OUTPUT_BURST_BYTES {
                break Pause::Output;
            }
        };
        executor.streak.goes_on = false;
        let ran = (*next - first) as u64;
        if ran > 0 {
            *stamp_ns = executor.end_timing_batch(self.requests[*next - 1].command, *stamp_ns, || kernel.stamp_ns());
            conn.totals.commands += ran;
            conn.last_command = Some(self.requests[*next - 1].command);
            executor.metrics.count_requests(conn.db, ran);
        }
        paused
    }

    fn request<K: Kernel>(&self, core: &Core<K>, run: &Run, index: usize) -> Request {
        let request = &self.requests[index];
        let bytes: &[u8] = match &run.source {
            Source::Buffer(buffer) => core.kernel.bytes(*buffer),
            Source::Input(input) => input.as_slice(),
        };
        let (db, proto, no_touch) =
            core.clients.get(run.conn).map_or_else(Default::default, |conn| (conn.db, conn.proto, conn.modes.has(Modes::NO_TOUCH)));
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

impl ParsedRequest {
    /// An unrouted request of `length` bytes at `start`.
    #[inline]
    fn new(start: usize, length: usize, spans: Range<usize>, db: Db) -> ParsedRequest {
        ParsedRequest {
            start,
            end: start + length,
            spans,
            route: Route::Unresolved,
            command: 0,
            key_index: 0,
            has_more_keys: false,
            slot: Slot(0),
            hash: 0,
            db,
            continues_timing_batch: false,
        }
    }

    /// The key to prefetch; `request` is the index in the batch.
    #[inline]
    fn sought_key(&self, request: usize) -> PrefetchedKey {
        PrefetchedKey { request, db: self.db, slot: self.slot, hash: self.hash }
    }
}

impl Run {
    fn new(conn: ConnId, came_ns: u64, source: Source) -> Run {
        Run { conn, came_ns, source, requests: 0..0, whole_bytes: 0, malformed: None, incomplete: false, partial: None }
    }

    /// Converts leading inline commands to RESP arrays, stopping at the first array. Returns the bytes consumed and the converted
    /// requests, or `None` if there are none.
    fn inline_requests(bytes: &[u8], limits: &Limits, requests_max: usize) -> Option<(usize, Vec<u8>)> {
        if bytes.first().is_none_or(|first| *first == b'*') {
            return None;
        }
        let (mut at, mut requests, mut spans) = (0, Vec::new(), Vec::new());
        for _ in 0..requests_max {
            match parse(&bytes[at..], limits, &mut spans) {
                Parsed::Inline { bytes: length, request } => {
                    requests.extend_from_slice(&request);
                    at += length;
                }
                Parsed::Nothing { bytes: length } => at += length,
                Parsed::Request { .. } | Parsed::Incomplete | Parsed::Malformed(_) => break,
            }
        }
        (at > 0).then_some((at, requests))
    }
}
