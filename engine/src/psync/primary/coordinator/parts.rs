//! Joins the parts of a cross-shard write into one transaction of the stream.
//!
//! A part waits at the front of its inbox until the others are at theirs. Two writes on different
//! keys may have run in opposite orders on two shards, so that each waits for the other. They then
//! form one transaction, with everything between them.

use super::Coordinator;
use crate::psync::primary::effects::{Chunk, Piece, put_array};
use base::request::TxnId;
use base::slot_map::CoreId;
use shards::command::find;
use shards::command::properties::{Action, Attribute, Form, Properties};
use shards::{Db, number};
use wire::{Args, Limits, Parsed};

/// A stored value may be longer than any request's argument.
const UNLIMITED: Limits = Limits {
    args_max: u32::MAX as _,
    bulk_bytes_max: u32::MAX as _,
    ..Limits::OPEN
};

impl Coordinator {
    /// Appends the write whose part is first in this inbox, if its other parts are first in theirs.
    pub(super) fn append_first_parts(&mut self, index: usize) -> bool {
        let Some(&Piece::Part(txn, cores, _)) = self.inboxes[index].pieces.front() else {
            return false;
        };
        let is_first = |core: CoreId| {
            let inbox = &self.inboxes[usize::from(core.0)];
            inbox.behind.is_none()
                && inbox
                    .pieces
                    .front()
                    .is_some_and(|piece| is_part_of(piece, txn))
        };
        let is_complete = cores.iter().all(is_first);
        if is_complete {
            self.append_together(cores.iter().map(|core| (core, 1)));
        }
        is_complete
    }

    /// Appends writes that wait for each other. Returns whether there were any.
    pub(super) fn append_entangled_parts(&mut self) -> bool {
        let Some(counts) = (0..self.inboxes.len()).find_map(|index| self.entangled_with(index))
        else {
            return false;
        };
        self.append_together((0..).map(CoreId).zip(counts));
        true
    }

    /// How many pieces of each inbox must be appended with the part that is first in this one.
    /// `None` if there is no such part, or another has yet to arrive.
    fn entangled_with(&self, index: usize) -> Option<Vec<usize>> {
        let Some(Piece::Part(..)) = self.inboxes[index].pieces.front() else {
            return None;
        };
        let mut counts = vec![0; self.inboxes.len()];
        let mut unchecked = vec![(index, 0)];
        while let Some((index, at)) = unchecked.pop() {
            let Piece::Part(txn, cores, _) = &self.inboxes[index].pieces[at] else {
                continue;
            };
            for peer in cores.iter().map(|core| usize::from(core.0)) {
                let inbox = Some(&self.inboxes[peer]).filter(|inbox| inbox.behind.is_none())?;
                let at = inbox
                    .pieces
                    .iter()
                    .position(|piece| is_part_of(piece, *txn))?;
                unchecked.extend((counts[peer]..=at).map(|at| (peer, at)));
                counts[peer] = counts[peer].max(at + 1);
            }
        }
        Some(counts)
    }

    /// Appends the writes among this many first pieces of each inbox as one transaction. Other
    /// pieces stay, since they only have to follow the writes before them.
    fn append_together(&mut self, counts: impl Iterator<Item = (CoreId, usize)>) {
        let mut bodies = Vec::new();
        let mut rests = Vec::new();
        for (core, count) in counts {
            let inbox = &mut self.inboxes[usize::from(core.0)];
            let mut chunks = Vec::new();
            let mut others = Vec::new();
            for piece in inbox.pieces.drain(..count) {
                match piece {
                    Piece::Commands(chunk) | Piece::Part(.., chunk) => chunks.push(chunk),
                    other => others.push(other),
                }
            }
            others
                .into_iter()
                .rev()
                .for_each(|piece| inbox.pieces.push_front(piece));
            inbox.bytes -= chunks.iter().map(|chunk| chunk.bytes.len()).sum::<usize>();
            let mut has_rest = false;
            for chunk in chunks
                .into_iter()
                .filter(|chunk| self.on && !chunk.bytes.is_empty())
                .collect::<Vec<_>>()
            {
                // The replica of a per-core port has only this part.
                self.append_to_nodes(Some(core), &chunk);
                if has_rest {
                    rests.push(chunk);
                    continue;
                }
                let (body, rest) = split(&chunk);
                bodies.push(body);
                has_rest = rest.is_some();
                rests.extend(rest);
            }
        }
        bodies.retain(|body| !body.bytes.is_empty());
        if !bodies.is_empty() {
            put_array(&[b"MULTI"], &mut self.unflushed);
            bodies
                .iter()
                .for_each(|body| super::put_chunk(body, &mut self.db, &mut self.unflushed));
            put_array(&[b"EXEC"], &mut self.unflushed);
        }
        rests
            .iter()
            .for_each(|rest| super::put_chunk(rest, &mut self.db, &mut self.unflushed));
    }
}

fn is_part_of(piece: &Piece, txn: TxnId) -> bool {
    matches!(piece, Piece::Part(of, ..) if *of == txn)
}

/// Splits a chunk before the first command that must not be in a transaction. The first half loses
/// its own `MULTI` and `EXEC`.
fn split(chunk: &Chunk) -> (Chunk, Option<Chunk>) {
    let mut body = Chunk {
        first: chunk.first,
        last: chunk.first,
        bytes: Vec::with_capacity(chunk.bytes.len()),
    };
    let mut spans = Vec::new();
    let mut left = &chunk.bytes[..];
    while !left.is_empty() {
        spans.clear();
        let Parsed::Request { bytes } = wire::parse(left, &UNLIMITED, &mut spans) else {
            unreachable!("a chunk has whole commands")
        };
        let args = Args::new(left, &spans);
        let properties = find(args.get(0)).map(|(_, command)| command.properties);
        match properties.map(|properties| properties.action) {
            Some(Action::Multi | Action::Exec) => {}
            _ if properties.is_some_and(|properties| stands_alone(&properties)) => {
                let rest = Chunk {
                    first: body.last,
                    last: chunk.last,
                    bytes: left.to_vec(),
                };
                return (body, Some(rest));
            }
            action => {
                if action == Some(Action::Select) {
                    body.last = Db(number::parse_u64(args.get(1))
                        .expect("a chunk selects by number")
                        as u16);
                }
                body.bytes.extend_from_slice(&left[..bytes]);
            }
        }
        left = &left[bytes..];
    }
    (body, None)
}

/// Whether an older replica would discard a whole transaction because of this command.
fn stands_alone(properties: &Properties) -> bool {
    matches!(properties.form, Form::Fields | Form::Dispensable)
        || properties.has(Attribute::SetsFieldExpiry)
}
