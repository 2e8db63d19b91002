//! Makes the parts of a cross-shard write adjacent, so that a command which divides the transaction
//! of their [interval](super::interval) does not come between them.
//!
//! A part waits at the front of its inbox until the others are at theirs. Two writes on different
//! keys may have run in opposite orders on two shards, so that each waits for the other. They then
//! form one transaction, with everything between them.

use super::Coordinator;
use super::interval::{CommandKind, commands};
use crate::psync::primary::effects::{Chunk, Piece};
use base::request::TxnId;
use base::slot_map::CoreId;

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
                    rests.push((core, chunk));
                    continue;
                }
                let (body, rest) = split(chunk);
                bodies.push((core, body));
                has_rest = rest.is_some();
                rests.extend(rest.map(|rest| (core, rest)));
            }
        }
        self.interval.begin_transaction();
        bodies
            .iter()
            .for_each(|(core, body)| self.hold(*core, body));
        self.interval.end_transaction();
        rests.iter().for_each(|(core, rest)| self.hold(*core, rest));
    }
}

fn is_part_of(piece: &Piece, txn: TxnId) -> bool {
    matches!(piece, Piece::Part(of, ..) if *of == txn)
}

/// Splits a chunk before the first command that must not be in a transaction.
fn split(mut chunk: Chunk) -> (Chunk, Option<Chunk>) {
    let mut db = chunk.first;
    let mut at = 0;
    for (command, kind) in commands(&chunk.bytes) {
        match kind {
            CommandKind::StandsAlone => break,
            CommandKind::Select(selected) => db = selected,
            _ => {}
        }
        at += command.len();
    }
    let rest = (at < chunk.bytes.len()).then(|| Chunk {
        first: db,
        last: std::mem::replace(&mut chunk.last, db),
        bytes: chunk.bytes.split_off(at),
    });
    (chunk, rest)
}
