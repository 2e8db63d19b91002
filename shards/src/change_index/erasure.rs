//! What a [read-through](crate::read_through) sink needs of the index: what is still to
//! happen to a row, and the erasure of rows whose keys are not in memory.
//!
//! An erasure has a sequence, like a change. The sink gets it after all that precedes it, and at
//! the start of a page, because a connector applies a page's erasures before its entries.

use super::codec::{put_numbers, take_numbers};
use super::rows::{ERASURE, number_of, row_key};
use super::{Partition, Sink};
use crate::read_through::Unsent;
use wire::{Proto, Reply};

/// The erasures that a sink may have yet to acknowledge.
const ERASURES_MAX: usize = 256;

/// An order to delete a sink's rows under a prefix.
pub(super) struct Erasure<'a> {
    pub(super) sequence: u64,
    sink: u64,
    pub(super) prefix: &'a [u8],
}

impl Partition<'_> {
    /// For a key that is neither in memory nor changed.
    pub(crate) fn unsent_for(&self, sink: &Sink, key: &[u8]) -> Unsent {
        let acknowledged = self.progress(sink.id).acknowledged.sequence;
        let erasures = self.erasures_after(sink, acknowledged);
        let erasure = erasures
            .filter(|erasure| key.starts_with(erasure.prefix))
            .last();
        let erased_at = erasure.map(|erasure| erasure.sequence);
        let saved = self
            .saved_after(erased_at.unwrap_or(acknowledged))
            .filter(|saved| saved.key == key && saved.is_for(sink))
            .last();

        let mut entry = Vec::new();
        if let Some(saved) = saved {
            self.write_saved(&saved, &mut entry);
        } else if erased_at.is_some() {
            let mut deletion = Reply::new(&mut entry, Proto::Resp2);
            deletion.array(1);
            deletion.bulk(key);
        }
        Unsent {
            after: self.required_position(sink),
            is_flushed: acknowledged < self.flushed_at(),
            entry: (!entry.is_empty()).then(|| entry.into()),
        }
    }

    /// Whether the sink may lack a key that is in memory, although it has no change.
    pub(crate) fn is_uncopied(&self, sink: &Sink) -> bool {
        let acknowledged = self.progress(sink.id).acknowledged;
        !acknowledged.copy.is_done() || acknowledged.sequence < self.flushed_at()
    }

    /// Returns `false`, and changes nothing, if the sink is too far behind.
    pub(crate) fn record_erasure(&mut self, sink: &Sink, prefix: &[u8]) -> bool {
        self.store_definition();
        let repeated = self
            .erasures_after(sink, 0)
            .find(|erasure| erasure.prefix == prefix)
            .map(|erasure| erasure.sequence);
        match repeated {
            Some(sequence) => self.rows.set(&row_key(ERASURE, sequence), None),
            None if self.erasures_after(sink, 0).count() >= ERASURES_MAX => return false,
            None => {}
        }
        let sequence = self.next_sequence();
        let mut row = Vec::new();
        put_numbers(&mut row, [sink.id]);
        row.extend_from_slice(prefix);
        self.rows.set(&row_key(ERASURE, sequence), Some(&row));
        // The clock is not derived from these rows.
        self.store_header();
        self.events.note();
        true
    }

    /// Whether the sink has yet to acknowledge an erasure of this prefix.
    pub(crate) fn is_erasing(&self, sink: &Sink, prefix: &[u8]) -> bool {
        let acknowledged = self.progress(sink.id).acknowledged.sequence;
        self.erasures_after(sink, acknowledged)
            .any(|erasure| erasure.prefix == prefix)
    }

    /// The sink's erasures after a sequence, in order.
    pub(super) fn erasures_after(
        &self,
        sink: &Sink,
        sequence: u64,
    ) -> impl Iterator<Item = Erasure<'_>> {
        let id = sink.id;
        self.erasures()
            .filter(move |erasure| erasure.sink == id && erasure.sequence > sequence)
    }

    /// Removes the erasures that their sink has acknowledged, or whose sink is gone.
    pub(super) fn collect_erasures(&mut self) {
        let is_done = |erasure: &Erasure<'_>| {
            !self.definition.has_consumer(erasure.sink)
                || self.progress(erasure.sink).stable >= erasure.sequence
        };
        let done = self.erasures().filter(is_done);
        let sequences: Vec<u64> = done.map(|erasure| erasure.sequence).collect();
        for sequence in sequences {
            self.rows.set(&row_key(ERASURE, sequence), None);
        }
    }

    fn erasures(&self) -> impl Iterator<Item = Erasure<'_>> {
        self.rows
            .rows_from(&[ERASURE])
            .take_while(|(name, _)| name[0] == ERASURE)
            .filter_map(|(name, mut row)| {
                let [sink] = take_numbers(&mut row)?;
                Some(Erasure {
                    sequence: number_of(name)?,
                    sink,
                    prefix: row,
                })
            })
    }
}
