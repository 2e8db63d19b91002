//! A sparse index from log indexes to ranges of segment files.

use super::record::{Entry, Record};
use super::segment::Segment;
use crate::platform::Disk;
use crate::{Codec, Error};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

/// An extent stops growing at this size, on disk or decoded.
const EXTENT_BYTES: u64 = 256 << 10;

/// Consecutive frames of one segment.
#[derive(Clone)]
pub(crate) struct Extent {
    segment: Rc<Segment>,
    range: Range<u64>,
    decoded_bytes: u64,
    /// The entries in it that no later extent supersedes.
    indexes: Range<u64>,
}

impl Extent {
    /// Reads the entries from `wanted.start`, which it must contain.
    pub(crate) async fn read(
        &self,
        disk: &dyn Disk,
        codec: &dyn Codec,
        wanted: Range<u64>,
    ) -> Result<Vec<Entry>, Error> {
        let Extent { segment, range, .. } = self;
        let (file, _) = disk
            .open(&segment.path)
            .await
            .map_err(Error::io("open", &segment.path))?;
        let bytes = file
            .read(range.start, (range.end - range.start) as usize)
            .await
            .map_err(Error::io("read", &segment.path))?;
        let mut decoder = segment.decoder(codec)?;
        let mut entries = Vec::<Entry>::new();
        let mut end = range.start;
        for frame in segment.frames(&bytes, range.start) {
            for record in segment.records(&mut *decoder, &frame)? {
                if let Record::Entry(entry) = record {
                    entries.truncate(
                        entries.partition_point(|earlier| {
                            earlier.position.index < entry.position.index
                        }),
                    );
                    entries.push(entry);
                }
            }
            end = frame.range.end;
        }
        entries.retain(|entry| {
            wanted.contains(&entry.position.index) && self.indexes.contains(&entry.position.index)
        });
        if end != range.end
            || entries
                .first()
                .is_none_or(|first| first.position.index != wanted.start)
        {
            return Err(segment.damaged(end));
        }
        Ok(entries)
    }
}

pub(crate) struct IndexedSegment {
    pub(crate) segment: Rc<Segment>,
    /// Where its valid frames end.
    pub(crate) bytes: u64,
    /// The highest index written to it, even if superseded.
    pub(crate) highest_index: u64,
}

#[derive(Default)]
pub(crate) struct Index {
    pub(crate) segments: VecDeque<IndexedSegment>,
    extents: VecDeque<Extent>,
}

impl Index {
    pub(crate) fn add_segment(&mut self, segment: Rc<Segment>, bytes: u64) {
        self.segments.push_back(IndexedSegment {
            segment,
            bytes,
            highest_index: 0,
        });
    }

    /// Adds the next frame of the last segment.
    pub(crate) fn add_frame(&mut self, range: Range<u64>, records: &[Record]) {
        let last = self.segments.back_mut().expect("a frame is in a segment");
        last.bytes = range.end;
        for record in records {
            let Record::Entry(entry) = record else {
                continue;
            };
            let index = entry.position.index;
            let decoded_bytes = entry.bytes() as u64;
            last.highest_index = last.highest_index.max(index);
            self.extents.truncate(
                self.extents
                    .partition_point(|extent| extent.indexes.start < index),
            );
            if let Some(extent) = self.extents.back_mut() {
                extent.indexes.end = extent.indexes.end.min(index);
                let is_adjacent =
                    Rc::ptr_eq(&extent.segment, &last.segment) && extent.indexes.end == index;
                if is_adjacent
                    && (extent.range.end == range.end
                        || extent.decoded_bytes.max(range.end - extent.range.start) < EXTENT_BYTES)
                {
                    extent.range.end = range.end;
                    extent.indexes.end = index + 1;
                    extent.decoded_bytes += decoded_bytes;
                    continue;
                }
            }
            self.extents.push_back(Extent {
                segment: last.segment.clone(),
                range: range.clone(),
                decoded_bytes,
                indexes: index..index + 1,
            });
        }
    }

    pub(crate) fn find(&self, index: u64) -> Option<Extent> {
        let at = self
            .extents
            .partition_point(|extent| extent.indexes.end <= index);
        self.extents
            .get(at)
            .filter(|extent| extent.indexes.contains(&index))
            .cloned()
    }

    /// Removes the oldest segment if it is closed and has no entry after `purged`.
    pub(crate) fn pop_obsolete(&mut self, purged: u64) -> Option<Rc<Segment>> {
        if self.segments.len() < 2 || self.segments[0].highest_index > purged {
            return None;
        }
        let segment = self.segments.pop_front()?.segment;
        self.extents.drain(
            ..self
                .extents
                .partition_point(|extent| Rc::ptr_eq(&extent.segment, &segment)),
        );
        Some(segment)
    }

    /// The size of all that [`Index::pop_obsolete`] would remove.
    pub(crate) fn obsolete_bytes(&self, purged: u64) -> u64 {
        let closed = self
            .segments
            .iter()
            .take(self.segments.len().saturating_sub(1));
        closed
            .take_while(|indexed| indexed.highest_index <= purged)
            .map(|indexed| indexed.bytes)
            .sum()
    }

    /// Approximately the disk space of the entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let Some(first) = self.find(index + 1) else {
            return 0;
        };
        let later = self
            .segments
            .iter()
            .filter(|indexed| indexed.segment.header.seq >= first.segment.header.seq);
        later.map(|indexed| indexed.bytes).sum::<u64>() - first.range.start
    }
}
