//! The writes between two cuts of the request order.
//!
//! Suppose that a client writes `data` on core 0 and then `flag` on core 1. The coordinator may get
//! `flag` first, and nothing tells it the true order. Only the states at a cut are known to be ones
//! that clients could have seen. So an interval in which several cores wrote enters the stream as
//! one transaction.

use crate::psync::notes::Note;
use crate::psync::primary::effects::put_array;
use base::slot_map::CoreId;
use shards::command::find;
use shards::command::properties::{Action, Attribute, Form};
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
    /// Where the commands of [`CommandKind::StandsAlone`] are.
    alone: Vec<Range<usize>>,
    first_writer: Option<CoreId>,
    /// It has the writes of several cores, or a transaction.
    is_atomic: bool,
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
            let start = self.bytes.len();
            match kind {
                CommandKind::Delimiter => {
                    self.is_atomic = true;
                    continue;
                }
                CommandKind::StandsAlone => self.alone.push(start..start + command.len()),
                CommandKind::Select(_) | CommandKind::Other => {}
            }
            self.bytes.extend_from_slice(command);
        }
    }

    /// Keeps the commands together even if one core wrote them all.
    pub(super) fn make_atomic(&mut self) {
        self.is_atomic = true;
    }

    /// Appends the commands to the stream. Those that stand alone divide the transaction, and
    /// `has_notes` lets a Corewheel replica join it again.
    pub(super) fn close(self, has_notes: bool, stream: &mut Vec<u8>) {
        if !self.is_atomic {
            return stream.extend_from_slice(&self.bytes);
        }
        let is_joined = has_notes && !self.alone.is_empty();
        if is_joined {
            Note::GroupBegins.put(stream);
        }
        let mut start = 0;
        for alone in self.alone {
            put_transaction(&self.bytes[start..alone.start], stream);
            start = alone.end;
            stream.extend_from_slice(&self.bytes[alone]);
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
    /// `MULTI` or `EXEC`.
    Delimiter,
    /// An older replica does not know it, and would discard the whole transaction.
    StandsAlone,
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
    let properties = &command.properties;
    match properties.action {
        Action::Multi | Action::Exec => CommandKind::Delimiter,
        Action::Select => {
            let db = number::parse_u64(args.get(1)).expect("a chunk selects by number");
            CommandKind::Select(Db(db as u16))
        }
        _ if matches!(properties.form, Form::Fields | Form::Dispensable)
            || properties.has(Attribute::SetsFieldExpiry)
            || command.name.eq_ignore_ascii_case("function") =>
        {
            CommandKind::StandsAlone
        }
        _ => CommandKind::Other,
    }
}
