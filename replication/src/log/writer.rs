//! The task that writes queued records, one synced frame at a time.

use super::frame_lanes::FrameLanes;
use super::record::Record;
use super::segment::{NewSegment, SegmentWriter, file_name};
use super::space::{Resumed, is_disk_full};
use super::{Log, Queued};
use crate::Error;
use crate::lanes::Lanes;
use crate::runtime::{Signal, spawn, timeout};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

/// How long an idle log waits before it persists the commit index. That frame also proves that the
/// one before it was synced, so later damage to entries is not mistaken for a torn write.
const IDLE_DELAY: Duration = Duration::from_millis(50);
/// The initial size of the segment that a start on a full disk creates.
const SMALL_SEGMENT_BYTES: u64 = 16 << 10;

/// Where writing continues.
#[derive(Clone, Copy)]
pub(crate) struct NextSegment {
    pub(super) number: u64,
    pub(super) first_frame: u64,
}

impl Log {
    fn frame_bytes_max(&self) -> usize {
        (self.limits.fragment_bytes * 2).max(4096)
    }

    async fn create_segment(
        &self,
        next: NextSegment,
        preallocate: u64,
        preamble: &[Record],
    ) -> Result<SegmentWriter, Error> {
        let NextSegment {
            number,
            first_frame,
        } = next;
        let id = self.state().hard.id;
        let time_ms = self.platform.wall_ms();
        let random = self.platform.random();
        let new = NewSegment {
            id,
            number,
            first_frame,
            preallocate,
            time_ms,
            random,
        };
        let writer = SegmentWriter::create(
            &*self.platform.disk(),
            &*self.codec,
            &self.dir,
            new,
            preamble,
        )
        .await?;
        self.index
            .borrow_mut()
            .add_segment(writer.segment.clone(), writer.offset);
        Ok(writer)
    }

    /// Creates a segment of the usual size beside the reserve. Returns `None` if the disk is full.
    async fn try_segment(
        &self,
        next: NextSegment,
        preamble: &[Record],
    ) -> Result<Option<SegmentWriter>, Error> {
        let create = async {
            self.hold_reserve().await?;
            self.create_segment(next, self.preallocated_bytes(), preamble)
                .await
        };
        match create.await {
            Ok(writer) => {
                self.note_disk_has_space();
                Ok(Some(writer))
            }
            // Once the new segment has its name, recovery expects the previous one to end where it
            // does now.
            Err(error) if is_disk_full(&error) && !self.has_segment_file(next.number).await => {
                self.note_disk_full().await;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    async fn has_segment_file(&self, number: u64) -> bool {
        self.platform
            .disk()
            .open(&self.dir.join(file_name(number)))
            .await
            .is_ok()
    }

    /// Returns the writer of the next segment, or on a full disk the same one.
    async fn rotate(
        &self,
        current: SegmentWriter,
        preamble: &[Record],
    ) -> Result<SegmentWriter, Error> {
        let next = NextSegment {
            number: current.segment.header.seq + 1,
            first_frame: current.next_frame,
        };
        let Some(writer) = self.try_segment(next, preamble).await? else {
            return Ok(current);
        };
        let disk = self.platform.disk();
        spawn(async move {
            disk.trim(&current.segment.path, current.offset)
                .await
                .unwrap_or_default()
        });
        Ok(writer)
    }

    /// Runs until a write fails. A failed write is never retried, because the kernel may have
    /// dropped its pages.
    ///
    /// No entry may be pushed before this starts.
    pub(crate) async fn write(
        &self,
        next: NextSegment,
        synced: &Signal,
        lanes: &Lanes,
    ) -> Result<(), Error> {
        let preamble = self.state().preamble();
        let mut writer = match self.try_segment(next, &preamble).await? {
            Some(writer) => writer,
            None => {
                self.create_segment(next, SMALL_SEGMENT_BYTES, &preamble)
                    .await?
            }
        };
        let mut written_commit = self.state().commit;
        let mut sealed = true;
        let mut frame_lanes = None;
        let mut rotating = false;
        let has_work = || !self.queue.borrow().is_empty();
        loop {
            let has_frame = || has_work() || !sealed || self.state().commit > written_commit;
            if self.stats().disk_full
                && !rotating
                && self.wait_while_full(&writer, has_frame).await == Resumed::SpaceFreed
            {
                self.enqueue(Queued::Rotate(self.state().preamble()));
                rotating = true;
            }
            self.work.wait_until(has_frame).await;
            timeout(IDLE_DELAY, self.work.wait_until(has_work)).await;
            let mut records = Vec::new();
            let mut callbacks = Vec::new();
            let mut preamble = None;
            let mut bytes = 0;
            while preamble.is_none() {
                let mut queue = self.queue.borrow_mut();
                match queue.pop_front() {
                    Some(Queued::Record(record)) if bytes >= self.frame_bytes_max() => {
                        queue.push_front(Queued::Record(record));
                        break;
                    }
                    Some(Queued::Record(record)) => {
                        bytes += record.bytes();
                        records.push(record);
                    }
                    Some(Queued::Callback(callback)) => callbacks.push(callback),
                    Some(Queued::Sync(waiter)) => {
                        callbacks.push(Box::new(move || waiter.send(()).unwrap_or_default()))
                    }
                    Some(Queued::Rotate(first)) => preamble = Some(first),
                    // While records are queued, the commit index may refer to entries that are not
                    // in this frame.
                    None => {
                        written_commit = self.state().commit;
                        records.push(Record::Commit(written_commit));
                        break;
                    }
                }
            }
            if !records.is_empty() {
                let lanes = lanes.offloads(bytes).then_some(lanes);
                let range = self
                    .write_frame(&mut writer, &records, lanes, &mut frame_lanes)
                    .await?;
                self.note_written(range, &records);
            }
            sealed = bytes == 0;
            self.unsynced_bytes.update(|unsynced| unsynced - bytes);
            self.trim_cache();
            callbacks.into_iter().for_each(|callback| callback());
            synced.notify();
            if let Some(preamble) = preamble {
                // An open file would keep its space after the segment is deleted.
                frame_lanes = None;
                writer = self.rotate(writer, &preamble).await?;
                rotating = false;
            } else if !rotating && !self.stats().disk_full && self.should_rotate(&writer) {
                self.enqueue(Queued::Rotate(self.state().preamble()));
                rotating = true;
            }
        }
    }

    fn should_rotate(&self, writer: &SegmentWriter) -> bool {
        let is_full = writer.offset + self.unsynced_bytes() as u64 >= self.limits.segment_bytes;
        is_full || writer.segment.header.key_number != self.codec.key_number()
    }

    async fn write_frame(
        &self,
        writer: &mut SegmentWriter,
        records: &Vec<Record>,
        lanes: Option<&Lanes>,
        opened: &mut Option<FrameLanes>,
    ) -> Result<Range<u64>, Error> {
        let time_ms = self.platform.wall_ms();
        if let Some(lanes) = lanes {
            let opened = match opened {
                Some(opened) => opened,
                None => opened.insert(FrameLanes::open(lanes, &self.codec, &writer.segment).await),
            };
            if let Some(written) = opened.append(writer, records, time_ms).await {
                return written;
            }
        }
        let extend = async |path: &Path, range| self.extend_segment(path, range).await;
        writer.append(records, time_ms, extend).await
    }

    fn note_written(&self, range: Range<u64>, records: &[Record]) {
        let mut stats = self.stats();
        stats.syncs += 1;
        stats.written_bytes += range.end - range.start;
        for record in records {
            match record {
                Record::Entry(entry) => stats.synced_index = entry.position.index,
                Record::Truncate(tail) => stats.synced_index = tail.position.index,
                Record::State(hard) => stats.snapshot_index = hard.snapshot.index(),
                Record::Commit(_) => {}
            }
        }
        stats.synced_index = stats.synced_index.max(stats.snapshot_index);
        self.stats.set(stats);
        self.index.borrow_mut().add_frame(range, records);
    }
}
