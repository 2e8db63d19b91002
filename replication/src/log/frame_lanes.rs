//! Large frames are encoded and written on lanes, so that their bytes stay off the Raft thread.
//!
//! There is still one frame in flight, at the offset that the log's writer has chosen, so the file
//! is the same as without lanes.

use super::record::{Entry, Record};
use super::segment::{FramePlace, Segment, SegmentWriter};
use crate::lanes::{Lane, Lanes};
use crate::peer::PeerError;
use crate::{Codec, Error};
use futures_util::future::LocalBoxFuture;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Covers a frame's header, padding, and the growth of data that does not compress.
const OVERHEAD_BYTES: usize = 64 << 10;

/// The records of a frame, as far as another thread may have them.
struct Job {
    entries: Vec<Entry>,
    commit: Option<u64>,
    place: FramePlace,
    /// Gets the frame's length in the file.
    done: oneshot::Sender<io::Result<usize>>,
}

struct Worker {
    jobs: mpsc::Sender<Job>,
    /// Dropping it stops the worker.
    _task: LocalBoxFuture<'static, Result<(), PeerError>>,
}

/// The lanes that can write one segment.
pub(super) struct FrameLanes {
    workers: Vec<Worker>,
    next: usize,
}

impl FrameLanes {
    /// Leaves out the lanes that cannot open the segment as its creator has.
    pub(super) async fn open(lanes: &Lanes, codec: &Arc<dyn Codec>, segment: &Segment) -> Self {
        let mut workers = Vec::new();
        for number in 0..lanes.count() {
            let (jobs, queue) = mpsc::channel(1);
            let (ready, is_ready) = oneshot::channel();
            let segment = segment.clone();
            let codec = codec.clone();
            let task = lanes.run(number, |lane| {
                write_frames(lane, segment, codec, ready, queue)
            });
            if is_ready.await.is_ok() {
                workers.push(Worker { jobs, _task: task });
            }
        }
        FrameLanes { workers, next: 0 }
    }

    /// Like [`SegmentWriter::append`]. `None` if the frame is one that the caller must write.
    pub(super) async fn append(
        &mut self,
        writer: &mut SegmentWriter,
        records: &[Record],
        time_ms: u64,
    ) -> Option<Result<Range<u64>, Error>> {
        let bytes: usize = records.iter().map(Record::bytes).sum();
        let end_max = writer.offset + (bytes + OVERHEAD_BYTES) as u64;
        if self.workers.is_empty() || end_max > writer.segment.header.room_bytes {
            return None;
        }
        let (entries, commit) = match records {
            [entries @ .., Record::Commit(index)] => (entries, Some(*index)),
            entries => (entries, None),
        };
        let entries = entries.iter().map(|record| match record {
            Record::Entry(entry) => Some(entry.clone()),
            _ => None,
        });
        let (done, outcome) = oneshot::channel();
        let job = Job {
            entries: entries.collect::<Option<_>>()?,
            commit,
            place: writer.next_place(time_ms),
            done,
        };
        self.next = (self.next + 1) % self.workers.len();
        // If the lane has ended, the job is dropped, which the outcome shows.
        let _ = self.workers[self.next].jobs.send(job).await;
        let stopped = |_| Err(io::Error::other("a lane has stopped"));
        Some(match outcome.await.unwrap_or_else(stopped) {
            Ok(length) => Ok(writer.advance(length)),
            Err(error) => Err(Error::io("write", &writer.segment.path)(error)),
        })
    }
}

async fn write_frames(
    lane: Lane,
    segment: Segment,
    codec: Arc<dyn Codec>,
    ready: oneshot::Sender<()>,
    mut jobs: mpsc::Receiver<Job>,
) -> Result<(), PeerError> {
    let disk = lane.platform.disk();
    let file = disk
        .reopen(&segment.path, segment.header.align_bytes)
        .await?;
    let mut encoder = codec.encoder(&segment.header).map_err(PeerError::Io)?;
    let _ = ready.send(());
    while let Some(job) = jobs.recv().await {
        let entries = job.entries.into_iter().map(Record::Entry);
        let records = entries.chain(job.commit.map(Record::Commit)).collect();
        let frame = segment.encode_frame(&mut *encoder, &records, job.place);
        let length = frame.len();
        let written = file.write(job.place.offset, frame).await;
        let _ = job.done.send(written.map(|()| length));
    }
    Ok(())
}
