//! The writes between two cuts of the request order.
//!
//! Suppose that a client writes `data` on core 0 and then `flag` on core 1. The coordinator may get
//! `flag` first, and nothing tells it the true order. Only the states at a cut are known to be ones
//! that clients could have seen. So an interval in which several cores wrote enters the stream as
//! one transaction.

use crate::psync::notes::Note;
use crate::psync::primary::effects::put_array;
use base::slot_map::CoreId;
use shards::command::properties::{Action, Attribute, Form};
use shards::command::{Category, Command, find};
use shards::{Db, number};
use std::ops::Range;
use wire::{Args, Limits, Parsed};

/// A stored value may be longer than any request's argument.
const UNLIMITED: Limits = Limits {
    args_max: u32::MAX as _,
    bulk_bytes_max: u32::MAX as _,
    ..Limits::OPEN
};

/// The writes since the last cut.
#[derive(Debug, Default)]
pub(super) struct Interval {
    /// The commands, without `MULTI` and `EXEC`.
    bytes: Vec<u8>,
    /// What must stay out of the interval's transaction, in order.
    isolated: Vec<Isolated>,
    open: Option<OpenTransaction>,
    first_writer: Option<CoreId>,
    /// It has the writes of several cores, or a transaction.
    is_atomic: bool,
}

/// Commands that a replica may reject. It must not discard other clients' writes with them.
#[derive(Debug)]
struct Isolated {
    range: Range<usize>,
    is_transaction: bool,
}

/// A transaction among the writes, whose end has yet to be added.
#[derive(Debug)]
struct OpenTransaction {
    start: usize,
    /// The parts of a cross-shard write may be transactions themselves.
    depth: u32,
    may_be_rejected: bool,
}

impl Interval {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// It adds at least this many bytes to the stream.
    pub(super) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Adds encoded commands of this core.
    pub(super) fn push(&mut self, writer: CoreId, encoded: &[u8]) {
        self.is_atomic |= *self.first_writer.get_or_insert(writer) != writer;
        for (command, kind) in commands(encoded) {
            match kind {
                CommandKind::Multi => self.begin_transaction(),
                CommandKind::Exec => self.end_transaction(),
                _ => self.push_command(command, kind),
            }
        }
    }

    fn push_command(&mut self, command: &[u8], kind: CommandKind) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(command);
        if matches!(kind, CommandKind::StandsAlone | CommandKind::NeedsModule) {
            match &mut self.open {
                Some(open) => open.may_be_rejected = true,
                None => self.isolate(start, false),
            }
        }
    }

    /// Keeps the commands together until [`Interval::end_transaction`].
    pub(super) fn begin_transaction(&mut self) {
        let open = self.open.get_or_insert(OpenTransaction {
            start: self.bytes.len(),
            depth: 0,
            may_be_rejected: false,
        });
        open.depth += 1;
    }

    pub(super) fn end_transaction(&mut self) {
        self.open.as_mut().expect("a transaction is open").depth -= 1;
        if let Some(ended) = self.open.take_if(|open| open.depth == 0) {
            self.is_atomic |= ended.start < self.bytes.len();
            if ended.may_be_rejected {
                self.isolate(ended.start, true);
            }
        }
    }

    fn isolate(&mut self, start: usize, is_transaction: bool) {
        self.isolated.push(Isolated {
            range: start..self.bytes.len(),
            is_transaction,
        });
    }

    /// Appends the commands to the stream. The isolated ones divide the transaction, and
    /// `has_notes` lets a Corewheel replica join it again.
    pub(super) fn close(self, has_notes: bool, stream: &mut Vec<u8>) {
        debug_assert!(self.open.is_none(), "no transaction spans a cut");
        if !self.is_atomic {
            return stream.extend_from_slice(&self.bytes);
        }
        let is_joined = has_notes && !self.isolated.is_empty();
        if is_joined {
            Note::GroupBegins.put(stream);
        }
        let mut start = 0;
        for Isolated {
            range,
            is_transaction,
        } in self.isolated
        {
            put_transaction(&self.bytes[start..range.start], stream);
            start = range.end;
            if is_transaction {
                put_transaction(&self.bytes[range], stream);
            } else {
                stream.extend_from_slice(&self.bytes[range]);
            }
        }
        put_transaction(&self.bytes[start..], stream);
        if is_joined {
            Note::GroupEnds.put(stream);
        }
    }
}

fn put_transaction(commands: &[u8], stream: &mut Vec<u8>) {
    if !commands.is_empty() {
        put_array(&[b"MULTI"], stream);
        stream.extend_from_slice(commands);
        put_array(&[b"EXEC"], stream);
    }
}

/// What a recorded command means for a transaction around it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandKind {
    Multi,
    Exec,
    /// An older replica does not know it, and would discard a whole transaction, so it is in none.
    StandsAlone,
    /// The same holds for a replica without its module, but it stays in its client's transaction.
    NeedsModule,
    Select(Db),
    Other,
}

/// Each of these recorded commands, as it is encoded.
pub(super) fn commands(mut encoded: &[u8]) -> impl Iterator<Item = (&[u8], CommandKind)> {
    let mut spans = Vec::new();
    std::iter::from_fn(move || {
        if encoded.is_empty() {
            return None;
        }
        spans.clear();
        let Parsed::Request { bytes } = wire::parse(encoded, &UNLIMITED, &mut spans) else {
            unreachable!("a chunk has whole commands")
        };
        let kind = kind_of(Args::new(encoded, &spans));
        let command;
        (command, encoded) = encoded.split_at(bytes);
        Some((command, kind))
    })
}

fn kind_of(args: Args<'_>) -> CommandKind {
    let Some((_, command)) = find(args.get(0)) else {
        return CommandKind::Other;
    };
    let (properties, categories) = (&command.properties, command.categories_all());
    let changes_libraries = |of: &Command| matches!(of.properties.action, Action::Library(_));
    match properties.action {
        Action::Multi => CommandKind::Multi,
        Action::Exec => CommandKind::Exec,
        Action::Select => {
            let db = number::parse_u64(args.get(1)).expect("a chunk selects by number");
            CommandKind::Select(Db(db as u16))
        }
        _ if matches!(properties.form, Form::Fields | Form::Dispensable)
            || properties.has(Attribute::SetsFieldExpiry)
            || command.subcommands.iter().any(changes_libraries) =>
        {
            CommandKind::StandsAlone
        }
        _ if categories.has(Category::Json) || categories.has(Category::Bloom) => {
            CommandKind::NeedsModule
        }
        _ => CommandKind::Other,
    }
}
