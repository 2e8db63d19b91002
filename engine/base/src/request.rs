//! The forms of a request on its way to a shard, and the handles that identify it.

use crate::slot_map::CoreId;
use netio::ConnId;
use shards::command::{COMMANDS_BY_NUMBER, Flags, Spread, sort};
use shards::{Db, Key, Slot};
use std::ops::Range;
use wire::{Args, Proto, Span};

/// The initial capacity of a request that is built, which saves a short one its reallocations.
const BYTES_TYPICAL: usize = 64;

/// A request that owns its bytes.
#[derive(Clone, Debug)]
pub struct Request {
    /// The command's number.
    pub command: u16,
    /// The connection's database.
    pub db: Db,
    /// The protocol version.
    pub proto: Proto,
    /// The connection has set `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// The request in its array form.
    pub bytes: Vec<u8>,
    /// Its arguments.
    pub spans: Vec<Span>,
}

impl Request {
    /// Builds a request from these arguments, without `CLIENT NO-TOUCH`.
    pub fn of<'a>(
        command: u16,
        db: Db,
        proto: Proto,
        args: impl Iterator<Item = &'a [u8]>,
    ) -> Request {
        let mut request = Request {
            command,
            db,
            proto,
            no_touch: false,
            bytes: Vec::with_capacity(BYTES_TYPICAL),
            spans: Vec::new(),
        };
        for arg in args {
            request.spans.push(Span {
                start: request.bytes.len() as u32,
                len: arg.len() as u32,
            });
            request.bytes.extend_from_slice(arg);
        }
        request
    }

    /// Its arguments.
    #[inline]
    pub fn args(&self) -> Args<'_> {
        Args::new(&self.bytes, &self.spans)
    }

    /// Whether it replaces the contents of whole databases.
    pub fn empties(&self) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(self.command)];
        command.spread == Spread::Everywhere && command.flags.has(Flags::WRITE)
    }

    /// Whether it may read keys that it does not name, on any core.
    #[inline]
    pub fn may_read_undeclared_keys(&self) -> bool {
        may_read_undeclared_keys(self.command, self.args())
    }

    /// Replaces the arguments.
    pub fn fill(&mut self, arguments: &[&[u8]]) {
        self.bytes.clear();
        self.spans.clear();
        for argument in arguments {
            self.spans.push(Span {
                start: self.bytes.len() as u32,
                len: argument.len() as u32,
            });
            self.bytes.extend_from_slice(argument);
        }
    }
}

/// See [`Request::may_read_undeclared_keys`].
#[inline]
pub fn may_read_undeclared_keys(command: u16, args: Args<'_>) -> bool {
    COMMANDS_BY_NUMBER[usize::from(command)]
        .flags
        .has(Flags::TOUCHES_ARBITRARY_KEYS)
        && sort::names_by_pattern(args)
}

/// A request ready to execute.
pub struct Job<'a> {
    /// The command's number.
    pub command: u16,
    /// Its arguments.
    pub args: Args<'a>,
    /// Its first key.
    pub key: Key<'a>,
    /// The connection's database.
    pub db: Db,
    /// The connection's protocol version.
    pub proto: Proto,
    /// The entry clock, in Unix milliseconds.
    pub now: u64,
    /// The connection asked for `CLIENT NO-TOUCH`.
    pub no_touch: bool,
}

/// A request forwarded to another core.
pub struct ForwardedRequest {
    /// The reply slot.
    pub ticket: ReplyHandle,
    /// The command's number.
    pub command: u16,
    /// The connection's protocol version.
    pub proto: Proto,
    /// The connection's database.
    pub db: Db,
    /// The connection asked for `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// The first key's hash.
    pub hash: u32,
    /// The first key's slot.
    pub slot: Slot,
    /// The request's range in the batch's bytes.
    pub request: Range<u32>,
    /// The range of its arguments in the batch's spans. Span offsets are relative to the request.
    pub spans: Range<u32>,
}

impl ForwardedRequest {
    /// Copies the request out of its batch.
    pub fn to_request(&self, args: Args<'_>) -> Request {
        Request {
            no_touch: self.no_touch,
            ..Request::of(self.command, self.db, self.proto, args.iter_from(0))
        }
    }
}

/// Identifies a reserved reply slot of a connection on the requesting core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplyHandle {
    /// The connection.
    pub conn: ConnId,
    /// The reply's sequence number.
    pub sequence: u32,
}

/// Identifies a cross-shard operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TxnId {
    /// The coordinating core.
    pub core: CoreId,
    /// A sequence number on that core.
    pub number: u64,
}

/// A key of a database.
pub type DbKey = (Db, Box<[u8]>);

/// A batch's arrival and parse time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Arrival {
    /// The start of the iteration that received it.
    pub came_ns: u64,
    /// The time spent parsing the batch.
    pub parse_ns: u64,
}

/// When requests left for another core.
#[derive(Clone, Copy, Debug, Default)]
pub struct Departure {
    /// When the requests arrived.
    pub arrival: Arrival,
    /// When they were put on the mesh queue.
    pub sent_ns: u64,
}
