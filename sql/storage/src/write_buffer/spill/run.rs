//! Sorted runs of one table, and when they are merged.
//!
//! Writes in key order extend the newest run, and are never copied. Others start a new run. Merging
//! runs of similar size keeps lookups short.

use super::Write;
use super::merge::{Merge, Source, Span};
use super::segment::{Block, Segment, SegmentFile, SegmentWriter, Value};
use crate::KeyRange;
use sql_types::Result;
use std::cell::OnceCell;
use std::ops::Range;
use std::sync::Arc;

/// How many runs are merged at once, and the ratio between the sizes of two tiers.
const MERGED_RUNS: usize = if cfg!(test) { 3 } else { 8 };
/// A merge cannot be cancelled, so larger runs are left as they are.
const MERGED_RUN_BYTES_MAX: usize = 64 << 20;

/// At least one segment, each above the previous one. Clones share them.
#[derive(Clone)]
pub(crate) struct Run(Vec<Arc<Segment>>);

impl Run {
    /// There must be at least one write, and the keys must not descend.
    pub(crate) fn write<'a>(
        file: &Arc<SegmentFile>,
        writes: impl Iterator<Item = Write<'a>>,
    ) -> Result<Run> {
        let mut writer = SegmentWriter::new(file);
        for write in writes {
            writer.push(write)?;
        }
        Ok(Run(vec![Arc::new(writer.finish()?)]))
    }

    /// Adds the run to a table's, which are listed oldest first.
    pub(crate) fn add_to(mut self, runs: &mut Vec<Run>) {
        match runs.last_mut() {
            Some(newest) if newest.last_key() < self.first_key() => newest.0.append(&mut self.0),
            _ => runs.push(self),
        }
    }

    /// Merges the newest runs for as long as there are enough of one tier.
    pub(super) fn compact(runs: &mut Vec<Run>, file: &Arc<SegmentFile>) -> Result<()> {
        while let Some(start) = runs.len().checked_sub(MERGED_RUNS) {
            let newest_tier = runs[runs.len() - 1].tier();
            let is_small =
                |run: &Run| run.tier() <= newest_tier && run.bytes() <= MERGED_RUN_BYTES_MAX;
            if !runs[start..].iter().all(is_small) {
                break;
            }
            let merged = Run::merge(&runs[start..], file)?;
            runs.truncate(start);
            runs.push(merged);
        }
        Ok(())
    }

    fn merge(runs: &[Run], file: &Arc<SegmentFile>) -> Result<Run> {
        let mut merge = Merge::new(Span::ALL);
        for run in runs {
            merge.add(run.source(Span::ALL)?);
        }
        let mut writer = SegmentWriter::new(file);
        while let Some(write) = merge.current() {
            writer.push(write)?;
            merge.advance()?;
        }
        Ok(Run(vec![Arc::new(writer.finish()?)]))
    }

    /// The newest write of a key in a table's runs.
    pub(crate) fn get(runs: &[Run], key: &[u8]) -> Result<Option<Value>> {
        let hash = OnceCell::new();
        for run in runs.iter().rev() {
            if let Some(segment) = run.segments_from(key).first()
                && *segment.first_key <= *key
                && let Some(value) = segment.get(key, &hash)?
            {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Whether any key in the range lies between the first and last of a segment.
    pub(super) fn overlaps(&self, range: &KeyRange) -> bool {
        let first = self.segments_from(&range.start).first();
        first.is_some_and(|segment| *segment.first_key < *range.end)
    }

    pub(crate) fn source<'a>(&'a self, span: Span<'a>) -> Result<Source<'a>> {
        let mut segments = &self.0[..];
        if let Some(range) = span.range {
            segments = self.segments_from(&range.start);
            let count = segments.partition_point(|segment| *segment.first_key < *range.end);
            segments = &segments[..count];
        }
        let blocks = segments.iter().flat_map(move |segment| {
            let numbers = match span.range {
                Some(range) => segment.block_for(&range.start)..segment.block_for(&range.end) + 1,
                None => 0..segment.block_count(),
            };
            numbers.map(move |number| (&**segment, number))
        });
        let mut cursor = RunCursor {
            span,
            blocks: span.in_order(blocks),
            block: None,
            positions: 0..0,
        };
        cursor.find_block()?;
        Ok(Source::Run(cursor))
    }

    /// The segments that do not end before `key`.
    fn segments_from(&self, key: &[u8]) -> &[Arc<Segment>] {
        &self.0[self.0.partition_point(|segment| *segment.last_key < *key)..]
    }

    fn first_key(&self) -> &[u8] {
        &self.0[0].first_key
    }

    fn last_key(&self) -> &[u8] {
        &self.0[self.0.len() - 1].last_key
    }

    fn tier(&self) -> u32 {
        self.bytes().ilog(MERGED_RUNS)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.iter().map(|segment| segment.len).sum()
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(|segment| segment.bytes).sum()
    }

    pub(super) fn has_puts(&self) -> bool {
        self.0.iter().any(|segment| segment.has_puts)
    }
}

/// Reads a span of a run, with one block in memory.
pub(crate) struct RunCursor<'a> {
    span: Span<'a>,
    blocks: Box<dyn Iterator<Item = (&'a Segment, usize)> + Send + 'a>,
    /// `None` at the end.
    block: Option<Arc<Block>>,
    /// The writes of that block that are in the span and have not been passed.
    positions: Range<usize>,
}

impl RunCursor<'_> {
    pub(super) fn current(&self) -> Option<Write<'_>> {
        let block = self.block.as_ref()?;
        Some(if self.span.reverse {
            block.write(self.positions.end - 1)
        } else {
            block.write(self.positions.start)
        })
    }

    pub(super) fn advance(&mut self) -> Result<()> {
        if self.span.reverse {
            self.positions.next_back();
        } else {
            self.positions.next();
        }
        self.find_block()
    }

    fn find_block(&mut self) -> Result<()> {
        while self.positions.is_empty() {
            self.block = None;
            let Some((segment, number)) = self.blocks.next() else {
                break;
            };
            let block = segment.block(number)?;
            self.positions = match self.span.range {
                Some(range) => block.rank(&range.start)..block.rank(&range.end),
                None => 0..block.len(),
            };
            self.block = Some(block);
        }
        Ok(())
    }
}
