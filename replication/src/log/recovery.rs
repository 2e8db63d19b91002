//! Rebuilds the log's metadata and index from its segments. It changes no file.

use super::index::Index;
use super::record::{Body, Command, Entry, Record, StoredSnapshot};
use super::segment::Segment;
use super::state::LogState;
use crate::platform::Disk;
use crate::{Codec, Error};
use shards::wal::SEGMENT_HEADER_BYTES;
use std::path::PathBuf;

#[derive(Default)]
pub(crate) struct Recovered {
    pub(crate) state: LogState,
    pub(crate) index: Index,
    pub(crate) next_frame: u64,
    /// Whether the last segment ends with an incomplete write.
    pub(crate) torn: bool,
    /// Every snapshot that the segments mention, oldest first.
    pub(crate) snapshots: Vec<StoredSnapshot>,
    /// When the last fragment was proposed.
    pub(crate) last_time_ms: u64,
}

impl Recovered {
    pub(crate) fn next_segment(&self) -> u64 {
        self.index
            .segments
            .back()
            .map_or(1, |last| last.segment.header.seq + 1)
    }

    /// Reads the next segment.
    pub(crate) async fn scan(
        &mut self,
        disk: &dyn Disk,
        codec: &dyn Codec,
        path: PathBuf,
    ) -> Result<(), Error> {
        let (segment, bytes) = Segment::load(disk, path).await?;
        let mut end = SEGMENT_HEADER_BYTES as u64;
        let mut frames = segment
            .frames(&bytes[SEGMENT_HEADER_BYTES..], end)
            .peekable();
        if let (Some(previous), Some(first)) = (self.index.segments.back(), frames.peek()) {
            if segment.header.node != previous.segment.header.node
                || segment.header.seq != self.next_segment()
            {
                return Err(Error::unreadable(
                    &segment.path,
                    0,
                    "the previous segment is missing or belongs to another node",
                ));
            }
            if first.header.first_lsn.0 != self.next_frame {
                return Err(previous.segment.damaged(previous.bytes));
            }
        }
        self.index.add_segment(segment.clone(), end);
        let mut decoder = segment.decoder(codec)?;
        for frame in frames {
            let records = segment.records(&mut *decoder, &frame)?;
            for record in &records {
                self.state
                    .apply(record)
                    .map_err(|reason| Error::unreadable(&segment.path, end, reason))?;
                match record {
                    Record::State(hard) if self.snapshots.last() != Some(&hard.snapshot) => {
                        self.snapshots.push(hard.snapshot.clone())
                    }
                    Record::Entry(Entry {
                        body: Body::Command(Command::Fragment(fragment)),
                        ..
                    }) => self.last_time_ms = fragment.time_ms,
                    _ => {}
                }
            }
            end = frame.range.end;
            self.next_frame = frame.header.first_lsn.0 + 1;
            self.index.add_frame(frame.range, &records);
        }
        self.torn = segment.check_tail(&bytes, end)?;
        Ok(())
    }

    /// Checks that the log reaches back to its snapshot.
    pub(crate) fn check_start(&self) -> Result<(), Error> {
        match self.index.segments.front() {
            Some(first)
                if !self
                    .state
                    .contains(self.state.hard.snapshot.checkpoint.position) =>
            {
                Err(Error::unreadable(
                    &first.segment.path,
                    0,
                    "an earlier segment is missing",
                ))
            }
            _ => Ok(()),
        }
    }
}
