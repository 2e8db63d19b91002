//! Reads changes for a sink. The sink stores its cursor with what it has written, and acknowledges
//! by passing it back.
//!
//! A partition returns, in this order: the entries that were [saved](super::saved) before its last
//! flush with the earlier flushes between them, the last flush, its changes, and the rest of the
//! initial copy. An [erasure](super::erasure) can come at any point, and ends a page.

use super::copy::{BUCKET_COST, CopyCursor, check_length};
use super::history::{NO_HISTORY, Verdict};
use super::partition::{COLLECTED_MAX, FIRST_SEQUENCE};
use super::rows::{Progress, Reach};
use super::{Partition, Position, Sink, SinkKeys, SinkPage};
use std::collections::BTreeSet;

/// One shard's work for a reply, in bytes. A single value may exceed it.
const REPLY_BYTES: usize = if cfg!(test) { 1024 } else { 512 << 10 };
/// What comparing a key with the sink's prefix costs, in bytes of a reply.
const KEY_COST: usize = 16;
/// The end of a page that no erasure follows.
const NO_END: u64 = u64::MAX;

/// Fills one shard's page from its partitions.
#[derive(Default)]
pub(crate) struct SinkPageBuilder {
    page: SinkPage,
    /// The work besides writing the entries, in bytes.
    read_cost: usize,
}

impl SinkPageBuilder {
    pub(crate) fn finish(self) -> SinkPage {
        self.page
    }

    fn is_full(&self) -> bool {
        self.read_cost + self.page.entries.len() >= REPLY_BYTES
    }
}

impl Partition<'_> {
    /// Acknowledges the position that the sink has `given`, and adds what follows it.
    pub(crate) fn read_sink(
        &mut self,
        keys: &mut impl SinkKeys,
        sink: &Sink,
        given: Position,
        builder: &mut SinkPageBuilder,
    ) {
        self.store_definition();
        let required = self.required_position(sink);
        if required.is_some_and(|required| given.milestone() < required.milestone()) {
            builder.page.is_table_behind = true;
            return;
        }
        // A partition that has lost its whole index has no older values of the sink's rows, so it
        // starts a new copy.
        let has_history = self.ceiling(sink.id) != NO_HISTORY;
        let acknowledged = if has_history { given.sequence } else { 0 };
        if self.verify(sink.id, acknowledged) == Verdict::RolledBack {
            builder.page.is_rolled_back = true;
            self.events.note();
            return;
        }
        if self.is_rewound(sink, given) {
            builder.page.rewound.push(self.scope.id.0);
        }
        let mut position = self.acknowledge_sink(sink, given);
        builder.page.served += 1;
        if let Err(error) = self.check_audit(keys, &sink.prefix) {
            builder.page.error = Some(error);
            return;
        }

        let end = self.read_erasures(sink, &mut position, builder);
        // A page's flushes precede its entries, so what was saved before a flush needs an earlier
        // page.
        let (has_saved, follows_flush) = self.read_saved(sink, &mut position, end, builder);
        if has_saved && follows_flush && given.sequence >= FIRST_SEQUENCE {
            builder.page.flushed.push(self.scope.id.0);
        }
        let flushed_at = self.flushed_at();
        if !has_saved && flushed_at > end {
            position.sequence = end - 1;
        } else if !has_saved {
            position.sequence = position.sequence.max(flushed_at);
            // A new sink has nothing to delete. Any other copies again, since a swap brings keys
            // that have no changes.
            if (FIRST_SEQUENCE..flushed_at).contains(&given.sequence) {
                position.copy = CopyCursor::START;
                builder.page.flushed.push(self.scope.id.0);
            }
            // Reading changes would move the position past the entries that a failed flush saved.
            let next_saved = self.saved_after(position.sequence).next();
            if next_saved.is_none_or(|saved| saved.sequence > end) {
                self.read_keys(keys, sink, &mut position, end, builder);
            }
        }
        builder.page.push_position(self.scope.id, position);
    }

    /// The position that a read-through sink's table must have reached. In an earlier one, evicted
    /// keys have old rows or none, and a new copy would not repair them.
    pub(super) fn required_position(&self, sink: &Sink) -> Option<Position> {
        let acknowledged = self.progress(sink.id).acknowledged;
        // A new sink starts at the partition's clock, without having acknowledged that.
        let has_read = acknowledged.copy != CopyCursor::START;
        (sink.read_through.is_some() && has_read).then_some(acknowledged)
    }

    /// Whether the sink has lost changes that it has acknowledged, so that its rows of missing keys
    /// are those of deleted ones. After a flush, they may be the only copy of their values.
    fn is_rewound(&self, sink: &Sink, given: Position) -> bool {
        let first = self.flushed_at().max(FIRST_SEQUENCE);
        let acknowledged = self.progress(sink.id).acknowledged.sequence;
        sink.read_through.is_none() && (first..acknowledged).contains(&given.sequence)
    }

    /// Returns the position from which to read.
    fn acknowledge_sink(&mut self, sink: &Sink, given: Position) -> Position {
        let known = self.progress(sink.id).acknowledged;
        let first_readable = known.sequence.max(FIRST_SEQUENCE);
        if !(first_readable..=self.clock()).contains(&given.sequence) {
            // The sink is new, or one side has lost data.
            return Position {
                sequence: first_readable,
                copy: CopyCursor::START,
            };
        }
        if given != known {
            // A sink sends nothing back, so what it acknowledges is stable at once.
            let progress = Progress {
                acknowledged: given,
                stable: given.sequence,
                ..Progress::default()
            };
            self.set_progress(sink.id, progress);
            self.collect(COLLECTED_MAX);
            self.collect_saved(COLLECTED_MAX);
            self.collect_erasures();
            self.events.note();
        }
        Position {
            sequence: given.sequence,
            copy: self.resume_copy(given.copy),
        }
    }

    /// Adds the erasures that directly follow the position. Returns the sequence of the next one,
    /// before which the page must end.
    fn read_erasures(
        &self,
        sink: &Sink,
        position: &mut Position,
        builder: &mut SinkPageBuilder,
    ) -> u64 {
        for erasure in self.erasures_after(sink, position.sequence) {
            if erasure.sequence > position.sequence + 1 {
                return erasure.sequence;
            }
            let erased = (erasure.prefix.to_vec(), self.scope.id.0);
            builder.page.erased.push(erased);
            position.sequence = erasure.sequence;
        }
        NO_END
    }

    /// Returns whether the sink had saved entries before `end` left to read, and whether they
    /// follow a flush that it has not read.
    fn read_saved(
        &self,
        sink: &Sink,
        position: &mut Position,
        end: u64,
        builder: &mut SinkPageBuilder,
    ) -> (bool, bool) {
        // Entries can also follow the last flush, if a later one has failed. The sink must learn of
        // the flush before it passes it.
        let flushed_at = self.flushed_at();
        let end = if position.sequence < flushed_at {
            flushed_at.min(end)
        } else {
            end
        };
        let mut has_any = false;
        let mut follows_flush = false;
        for saved in self
            .saved_after(position.sequence)
            .take_while(|saved| saved.sequence < end)
        {
            let flush = self.flush_before(&saved);
            if position.sequence < flush {
                if has_any {
                    break;
                }
                follows_flush = true;
                position.sequence = flush;
            }
            if saved.is_for(sink) {
                has_any = true;
                if builder.is_full() {
                    break;
                }
                builder.page.count += 1;
                self.write_saved(&saved, &mut builder.page.entries);
            }
            position.sequence = saved.sequence;
        }
        (has_any, follows_flush)
    }

    /// Reads the changes before `end`, and then continues the copy.
    fn read_keys(
        &self,
        keys: &mut impl SinkKeys,
        sink: &Sink,
        position: &mut Position,
        end: u64,
        builder: &mut SinkPageBuilder,
    ) {
        let mut edited_keys = BTreeSet::new();
        loop {
            let next_change = self.changes_after(position.sequence).next();
            if end != NO_END && next_change.is_none_or(|(change, _)| change.sequence > end) {
                position.sequence = end - 1;
                return;
            }
            if next_change.is_none() && position.copy.is_done() {
                builder.page.complete += 1;
                return;
            }
            if builder.is_full() {
                return;
            }
            let names = match next_change {
                Some((change, key)) => {
                    position.sequence = change.sequence;
                    // A key can have many parts, and its first entry in a page has them all.
                    let is_needed = match change.reach {
                        Reach::Whole => true,
                        Reach::Part => edited_keys.insert(key),
                        Reach::LinksOnly => false,
                    };
                    Vec::from_iter(is_needed.then(|| key.into()))
                }
                None => self.copy_next(keys, &mut position.copy),
            };
            builder.read_cost += BUCKET_COST + KEY_COST * names.len();
            for name in names.iter().filter(|name| name.starts_with(&sink.prefix)) {
                let key = self.key(name);
                if let Err(error) = check_length(keys, &key) {
                    builder.page.error = Some(error);
                    return;
                }
                builder.read_cost += keys.read_cost(&key);
                builder.page.count += 1;
                keys.write_entry(key, &mut builder.page.entries);
            }
        }
    }
}
