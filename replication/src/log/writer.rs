//! The task that writes queued records, one synced frame at a time.

use super::record::Record;
use super::segment::{NewSegment, SegmentWriter};
use super::{Log, Queued, WriterStats};
use crate::Error;
use crate::runtime::{Signal, sleep, spawn, timeout};
use std::io::ErrorKind;
use std::time::Duration;

/// How long an idle log waits before it persists the commit index. That frame also proves that the one before it was synced, so
/// later damage to entries is not mistaken for a torn write.
const IDLE_DELAY: Duration = Duration::from_millis(50);
const DISK_FULL_RETRY: Duration = Duration::from_millis(250);

/// Where writing continues after recovery.
pub(crate) struct NextSegment {
    pub(super) number: u64,
    pub(super) first_frame: u64,
}

impl Log {
    fn frame_bytes_max(&self) -> usize {
        (self.limits.fragment_bytes * 2).max(4096)
    }

    async fn create_segment(&self, number: u64, first_frame: u64, preamble: &[Record]) -> Result<SegmentWriter, Error> {
        // The margin holds the records that are already queued when the segment reaches its size.
        let preallocate = (self.limits.segment_bytes * 5 / 4).next_multiple_of(4096);
        let (id, time_ms, random) = (self.state().hard.id, self.platform.wall_ms(), self.platform.random());
        let new = NewSegment { id, number, first_frame, preallocate, time_ms, random };
        let writer = SegmentWriter::create(&*self.platform.disk(), &*self.codec, &self.dir, new, preamble).await?;
        self.index.borrow_mut().add_segment(writer.segment.clone(), writer.offset);
        Ok(writer)
    }

    async fn rotate(&self, full: SegmentWriter, preamble: &[Record]) -> Result<SegmentWriter, Error> {
        loop {
            let created = self.create_segment(full.segment.header.seq + 1, full.next_frame, preamble).await;
            let is_full = |kind| matches!(kind, ErrorKind::StorageFull | ErrorKind::QuotaExceeded);
            let disk_full = matches!(&created, Err(Error::Io { source, .. }) if is_full(source.kind()));
            self.stats.update(|stats| WriterStats { disk_full, ..stats });
            if !disk_full {
                let disk = self.platform.disk();
                spawn(async move { disk.trim(&full.segment.path, full.offset).await.unwrap_or_default() });
                return created;
            }
            sleep(DISK_FULL_RETRY).await;
        }
    }

    /// Runs until a write fails. A failed write is never retried, because the kernel may have dropped its pages.
    ///
    /// No entry may be pushed before this starts.
    pub(crate) async fn write(&self, next: NextSegment, synced: &Signal) -> Result<(), Error> {
        let preamble = self.state().preamble();
        let mut writer = self.create_segment(next.number, next.first_frame, &preamble).await?;
        let (mut written_commit, mut sealed, mut rotating) = (self.state().commit, true, false);
        let has_work = || !self.queue.borrow().is_empty();
        loop {
            self.work.wait_until(|| has_work() || !sealed || self.state().commit > written_commit).await;
            timeout(IDLE_DELAY, self.work.wait_until(has_work)).await;
            let (mut records, mut callbacks, mut preamble, mut bytes) = (Vec::new(), Vec::new(), None, 0);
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
                    Some(Queued::Rotate(first)) => preamble = Some(first),
                    // While records are queued, the commit index may refer to entries that are not in this frame.
                    None => {
                        written_commit = self.state().commit;
                        records.push(Record::Commit(written_commit));
                        break;
                    }
                }
            }
            if !records.is_empty() {
                self.write_frame(&mut writer, &records).await?;
            }
            sealed = bytes == 0;
            self.unsynced_bytes.update(|unsynced| unsynced - bytes);
            self.trim_cache();
            callbacks.into_iter().for_each(|callback| callback());
            synced.notify();
            if let Some(preamble) = preamble {
                (writer, rotating) = (self.rotate(writer, &preamble).await?, false);
            } else if !rotating && self.should_rotate(&writer) {
                self.enqueue(Queued::Rotate(self.state().preamble()));
                rotating = true;
            }
        }
    }

    fn should_rotate(&self, writer: &SegmentWriter) -> bool {
        let is_full = writer.offset + self.unsynced_bytes() as u64 >= self.limits.segment_bytes;
        is_full || writer.segment.header.key_number != self.codec.key_number()
    }

    async fn write_frame(&self, writer: &mut SegmentWriter, records: &Vec<Record>) -> Result<(), Error> {
        let range = writer.append(records, self.platform.wall_ms()).await?;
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
        Ok(())
    }
}
