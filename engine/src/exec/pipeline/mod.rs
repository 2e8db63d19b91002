//! The fast path: parses, routes and executes the input of one event-loop iteration.
//!
//! All input is parsed first, and keys are hashed while parsing. Their buckets and records are then
//! prefetched across all connections, so that cache misses overlap.

use crate::net::read_buffer::ReadBuffer;
use crate::runtime::core::Core;
use base::request::{Arrival, Request};
use base::slot_map::CoreId;
use netio::{BufferId, ConnId, Kernel};
use prefetch::Prefetcher;
use shards::command::fused::{BufferOffer, Fused, Head, SharedBytes};
use shards::command::properties::{Action, properties_of};
use shards::shard::HashedKey;
use shards::{Db, Slot};
use std::cell::Cell;
use std::ops::Range;
use tenants::Tenants;
use wire::{Args, Malformed, Partial, Span};

mod fused;
mod memcached;
mod order;
mod parse;
mod partitions;
mod prefetch;
mod router;
mod run;
mod single_shard;
mod tenants;

/// Maximum requests parsed per connection and iteration, so that one pipeline cannot starve other
/// clients.
const REQUESTS_PER_RUN_MAX: usize = 1024;

/// The input of one iteration.
pub(crate) struct Batch {
    /// The namespaces with input in this batch.
    tenants: Tenants,
    /// Reused between batches, and absent while one runs.
    input: Option<Box<Input>>,
}

impl Default for Batch {
    fn default() -> Batch {
        Batch {
            tenants: Tenants::default(),
            input: Some(Box::default()),
        }
    }
}

/// Boxed, so that lending it to the request loop moves one pointer.
#[derive(Default)]
struct Input {
    runs: Vec<Run>,
    parsed: Requests,
}

/// The parsed requests of all runs.
#[derive(Default)]
struct Requests {
    requests: Vec<ParsedRequest>,
    spans: Vec<Span>,
    /// The head of the last fused request of any connection.
    head: Option<Head>,
    /// Lookups to prefetch.
    ahead: Prefetcher,
    /// The keys of `MGET` requests that span shards.
    split_keys: Vec<HashedKey>,
    /// Such a request while it is planned.
    split_request: Cell<Option<Request>>,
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
    /// Nothing follows them.
    is_whole: bool,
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
    /// One request with a large value, rearranged so that its buffer can become the record.
    Large(Box<(SharedBytes, Cell<Option<BufferOffer>>)>),
}

/// One parsed request.
struct ParsedRequest {
    /// Its first byte in the run.
    start: usize,
    end: usize,
    spans: Range<usize>,
    route: Route,
    command: u16,
    fused: Option<&'static Fused>,
    /// Which argument is the first key, 0 if none is.
    key_index: u8,
    /// The request has more than one key.
    has_more_keys: bool,
    slot: Slot,
    hash: u32,
    /// The connection's database at parse time, used for prefetching.
    db: Db,
    /// Its index in the batch.
    index: u32,
    /// Where its keys start in [`Prefetcher::keys`] or, for an `MGET` that spans shards, in
    /// [`Requests::split_keys`].
    first_key: u32,
    /// The next request is in the same timing batch.
    continues_timing_batch: bool,
}

/// Where a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// To this core's shard.
    Own,
    /// Through the mesh to one core, which may be this one.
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
    /// Rejected: unknown command or wrong arity. On the memcached port, any request that is for no
    /// shard.
    Unresolved,
}

impl Route {
    /// Whether a command on this route uses shards by itself. The commands of a transaction have
    /// their own routes, so `EXEC` does not.
    pub(crate) fn uses_shards(self, command: u16) -> bool {
        match self {
            Route::Engine => matches!(properties_of(command).action, Action::RunScript(_)),
            route => route != Route::Unresolved,
        }
    }
}

impl Batch {
    /// Adds a receive buffer of a connection that has no buffered input.
    #[inline]
    pub(crate) fn take_buffer(&mut self, conn: ConnId, db: Db, buffer: BufferId, came_ns: u64) {
        self.add(db, Run::new(conn, came_ns, Source::Buffer(buffer)));
    }

    /// Adds a connection's buffered input.
    #[inline]
    pub(crate) fn take_input(&mut self, conn: ConnId, db: Db, input: ReadBuffer) {
        self.add(db, Run::new(conn, input.came_ns, Source::Input(input)));
    }

    #[inline(always)]
    fn add(&mut self, db: Db, run: Run) {
        self.tenants.note(db);
        let input = self
            .input
            .as_mut()
            .expect("no input arrives during a batch");
        input.runs.push(run);
    }

    /// Parses and runs the core's batch.
    #[inline(never)]
    pub(crate) fn run<K: Kernel>(core: &mut Core<K>) {
        let Some(mut input) = core.batch.input.take_if(|input| !input.runs.is_empty()) else {
            return;
        };
        let Input { runs, parsed } = &mut *input;
        let began_ns = if core.executor.times_requests {
            core.kernel.stamp_ns()
        } else {
            0
        };
        runs.iter_mut().for_each(|run| parsed.parse_run(core, run));
        core.batch.tenants.clear();
        parsed.ahead.start();
        let mut stamp_ns = Some(core.kernel.stamp_ns());
        let parse_ns = stamp_ns
            .filter(|_| core.executor.times_requests)
            .map_or(0, |stamp_ns| stamp_ns.saturating_sub(began_ns));
        core.arrival = Arrival {
            came_ns: core.iteration_start_ns,
            parse_ns,
        };
        let is_one_of_many = runs.len() > 1;
        for run in runs.iter_mut() {
            parsed.run_one(
                core,
                run,
                is_one_of_many,
                stamp_ns.take().unwrap_or_else(|| core.kernel.stamp_ns()),
            );
        }
        if let (
            [run],
            [
                ParsedRequest {
                    route: Route::Hop(to),
                    ..
                },
            ],
        ) = (&runs[..], &parsed.requests[..])
            && core.timers.is_quiet(core.now.monotonic)
            && let Some(conn) = core.clients.get(run.conn)
        {
            core.direct_reply.offer(
                conn,
                *to,
                &mut core.mesh,
                &mut core.kernel,
                &core.executor.settings,
            );
        }
        runs.clear();
        parsed.requests.clear();
        parsed.spans.clear();
        parsed.ahead.clear();
        parsed.split_keys.clear();
        // What it replaces is empty, and not worth a destructor call.
        debug_assert!(core.batch.input.is_none());
        std::mem::forget(core.batch.input.replace(input));
    }
}

impl Requests {
    /// The arguments of a request in the run with these bytes.
    #[inline(always)]
    fn args<'a>(&'a self, bytes: &'a [u8], request: &ParsedRequest) -> Args<'a> {
        Args::new(
            &bytes[request.start..request.end],
            &self.spans[request.spans.clone()],
        )
    }
}

impl ParsedRequest {
    /// A request with these bytes and spans, before it is routed and put into a batch.
    #[inline(always)]
    fn unresolved(bytes: Range<usize>, spans: Range<usize>, db: Db) -> ParsedRequest {
        ParsedRequest {
            start: bytes.start,
            end: bytes.end,
            spans,
            route: Route::Unresolved,
            command: 0,
            fused: None,
            key_index: 0,
            has_more_keys: false,
            slot: Slot(0),
            hash: 0,
            db,
            index: 0,
            first_key: 0,
            continues_timing_batch: false,
        }
    }

    /// The key to prefetch.
    #[inline]
    fn sought_key(&self) -> HashedKey {
        HashedKey {
            db: self.db,
            slot: self.slot,
            hash: self.hash,
        }
    }
}

impl Run {
    #[inline]
    fn new(conn: ConnId, came_ns: u64, source: Source) -> Run {
        Run {
            conn,
            came_ns,
            source,
            requests: 0..0,
            whole_bytes: 0,
            is_whole: false,
            malformed: None,
            incomplete: false,
            partial: None,
        }
    }
}

impl Source {
    #[inline(always)]
    fn bytes<'a>(&'a self, kernel: &'a impl Kernel) -> &'a [u8] {
        match self {
            Source::Buffer(buffer) => kernel.bytes(*buffer),
            Source::Input(input) => input.as_slice(),
            Source::Large(large) => &large.0,
        }
    }
}
