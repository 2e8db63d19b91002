//! The asynchronous I/O of one spill log: reads, block writes, compaction, and creating and
//! deleting [segments].
//!
//! [`SpillDriver::poll`] submits the file requests that the log's state calls for, and
//! [`SpillDriver::take_file`] applies their completions. Both run on the log's own core.
//!
//! | If this fails | Then |
//! | --- | --- |
//! | A block's write | The block stays in memory, and the write is retried. |
//! | Creating a segment | That is retried. |
//! | A read | The entry is noted as [damaged](super::damage). |
//! | Deleting a segment | The next start deletes it. |
//!
//! While a retry is pending, the log refuses appends, and `maxmemory-policy` applies.

mod segments;

use super::SpillLog;
use super::blocks::Stage;
use super::compaction::{Compaction, Need};
use super::reads::ReadId;
use super::segment::SegmentFile;
use super::state::State;
use crate::task::Outcome;
use crate::wal::FileOwner;
use base::fault_injection::{Bug, is_injected};
use base::slot_map::CoreId;
use netio::{Aligned, FileDone, FileRequest, Kernel, MonotonicNs};
use shards::cold::Location;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// File requests in flight at which no read of an entry is started.
const REQUESTS_FOR_READS_MAX: usize = 160;
/// File requests in flight at which no write or deletion is started. It is higher, so that reads
/// cannot starve those. It leaves the WAL and snapshots over a quarter of
/// [`netio::file::FILE_REQUESTS_MAX`].
const REQUESTS_MAX: usize = 176;
/// The delay before a failed write or creation is tried again.
const RETRY_NS: u64 = 1_000_000_000;

/// Drives a [`SpillLog`] from its core's event loop.
pub struct SpillDriver {
    log: Arc<SpillLog>,
    io: Io,
    /// Write each block at once, so that tests read from the disk.
    writes_eagerly: bool,
}

/// The work in progress. Only the log's own core uses it, so it is outside the lock.
struct Io {
    core: CoreId,
    folder: PathBuf,
    /// The file requests in flight, by the number in their token.
    requests: BTreeMap<u64, Pending>,
    request_last: u64,
    /// The spare segment is being created, and has taken its space of the disk limit.
    is_creating: bool,
    /// Segments whose files are being deleted.
    deletions: usize,
    compaction: Option<Compaction>,
    /// When to try again, if the last write failed.
    write_retry: Option<MonotonicNs>,
    /// When to try again, if the last creation failed.
    create_retry: Option<MonotonicNs>,
}

/// A file request in flight.
enum Pending {
    Read(EntryRead),
    /// The block at this place.
    Write {
        segment: u32,
        offset: u32,
    },
    /// A part of the segment that is being compacted.
    Chunk,
    /// The three steps that create a segment.
    MakeFolder,
    CheckSpace,
    Create(u32, PathBuf),
    /// The two steps that delete one.
    Close,
    Unlink {
        file_bytes: u32,
    },
}

/// The read of a prefetched entry.
struct EntryRead {
    id: ReadId,
    /// Where the entry was at the submission. If compaction has moved it since, this copy is still
    /// valid, because entries never change and the request keeps the file open.
    location: Location,
    file: Arc<SegmentFile>,
    began_ns: u64,
}

impl SpillDriver {
    /// A driver that keeps the files of `log` in `folder`.
    pub fn new(
        log: Arc<SpillLog>,
        core: CoreId,
        folder: PathBuf,
        writes_eagerly: bool,
    ) -> SpillDriver {
        let io = Io {
            core,
            folder,
            requests: BTreeMap::new(),
            request_last: 0,
            is_creating: false,
            deletions: 0,
            compaction: None,
            write_retry: None,
            create_retry: None,
        };
        SpillDriver {
            log,
            io,
            writes_eagerly,
        }
    }

    pub fn log(&self) -> &Arc<SpillLog> {
        &self.log
    }

    /// Whether [`SpillDriver::poll`] has anything to do.
    #[inline]
    pub fn has_work(&self) -> bool {
        self.log.has_work.load(Relaxed)
    }

    /// Whether the log takes appends now, or will once its I/O has caught up. Also exchanges the
    /// size of the live entries with the other cores.
    pub fn has_capacity(&self) -> bool {
        let state = &mut *self.log.lock();
        let core = usize::from(self.io.core.0);
        state.others_live_bytes = state
            .space
            .exchange_live_bytes(core, state.stats.live_bytes);
        if state.stats.is_failing || state.is_full() {
            return false;
        }
        // The limit is shared, so any core's compaction ends the wait.
        !state.space.is_in_reserve() || state.space.is_any_compacting()
    }

    /// Whether a file could not be created or written, and no retry has succeeded.
    pub fn is_failing(&self) -> bool {
        self.log.lock().stats.is_failing
    }

    /// Whether blocks are on their way to the disk, which will free their memory.
    pub fn is_writing(&self) -> bool {
        let state = self.log.lock();
        state
            .blocks
            .front()
            .is_some_and(|block| block.stage != Stage::Open)
    }

    /// Starts the I/O that is due and advances compaction. `has_waiters` if a request may wait for
    /// a read. Returns whether such requests should be retried.
    pub fn poll(&mut self, kernel: &mut impl Kernel, has_waiters: bool) -> bool {
        let state = &mut *self.log.lock();
        let io = &mut self.io;
        if !has_waiters {
            state.reads.drop_unclaimed();
        }
        // Clients wait for reads, so those get the free requests first.
        io.start_reads(state, kernel);
        let can_compact_more = io.compact(state, kernel);
        let is_short_of_space = io.compaction.is_none() && state.space.is_in_reserve();
        if state.needs_review || is_short_of_space {
            io.review_segments(state, kernel);
        }
        // Padding the blocks of a compaction could take more space than it frees.
        if self.writes_eagerly && io.compaction.is_none() {
            state.close_block();
        }
        io.start_writes(state, kernel);
        let can_create = io.start_creation(state, kernel);

        // Writes on all cores wait for a compaction, so one that cannot finish must not count.
        let is_stuck = state.stats.is_failing
            || state.cannot_grow
            || (state.lacks_segment && !can_create)
            || !state.damaged.is_empty();
        let will_free_space = io.deletions > 0 || (io.compaction.is_some() && !is_stuck);
        state
            .space
            .set_compacting(io.core.0.into(), will_free_space);

        // All other work continues with a completion, which sets the flag again.
        let has_work = can_compact_more || io.compaction.as_ref().is_some_and(Compaction::is_new);
        self.log.has_work.store(has_work, Relaxed);
        state.reads.take_retry()
    }

    /// Has the next poll look for segments to delete or compact.
    pub fn review(&mut self) {
        self.log.lock().needs_review = true;
        self.log.has_work.store(true, Relaxed);
    }

    /// Call about ten times per second. The poll that follows also retries failed I/O.
    pub fn tick(&mut self) {
        self.log.lock().reads.tick();
        self.review();
    }

    /// Takes the completion of a file request. Returns whether requests that wait for a read should
    /// be retried.
    pub fn take_file(&mut self, kernel: &mut impl Kernel, number: u64, outcome: Outcome) -> bool {
        let state = &mut *self.log.lock();
        let io = &mut self.io;
        self.log.has_work.store(true, Relaxed);
        let pending = io
            .requests
            .remove(&number)
            .expect("each request completes once");
        match (pending, outcome) {
            (Pending::Read(read), outcome) => end_read(state, kernel, read, outcome),
            (Pending::Chunk, outcome) => {
                let compaction = io.compaction.as_mut().expect("it waits for its read");
                compaction.take_chunk(buffer_of(outcome));
            }
            (Pending::Write { segment, offset }, outcome) => {
                io.end_write(state, segment, offset, outcome, kernel.now().monotonic)
            }
            (Pending::MakeFolder, Ok(_)) => io.check_space(kernel),
            (Pending::CheckSpace, Ok(FileDone::Space(space))) => {
                io.create_file(state, kernel, space)
            }
            (Pending::Create(number, path), Ok(FileDone::Opened { file, traits })) => {
                let segment = segments::new_segment(state, kernel, file, path, traits.align_bytes);
                io.end_creation(state, number, segment);
            }
            (Pending::MakeFolder | Pending::CheckSpace | Pending::Create(..), Err(failure)) => {
                io.fail_creation(state, &failure.to_string(), kernel.now().monotonic);
            }
            (Pending::Close, _) => {}
            (Pending::Unlink { file_bytes }, outcome) => {
                if let Err(failure) = outcome {
                    tracing::warn!("{failure}; the next start deletes it");
                }
                io.end_deletion(state, file_bytes);
            }
            (_, Ok(done)) => unreachable!("unexpected completion: {done:?}"),
        }
        state.reads.take_retry()
    }
}

impl Io {
    fn submit(&mut self, kernel: &mut impl Kernel, pending: Pending, request: FileRequest) {
        self.request_last += 1;
        self.requests.insert(self.request_last, pending);
        kernel.file(FileOwner::Spill.token(self.request_last), request);
    }

    /// How many more writes or steps of a deletion may be submitted.
    fn free_requests(&self) -> usize {
        REQUESTS_MAX.saturating_sub(self.requests.len())
    }

    fn start_reads(&mut self, state: &mut State, kernel: &mut impl Kernel) {
        while self.requests.len() < REQUESTS_FOR_READS_MAX
            && let Some(id) = state.reads.next_queued()
        {
            // Compaction may have moved the entry into a block since it was prefetched.
            if let Some(value) = state.read_unwritten(id.entry) {
                state.reads.complete(id, value);
                continue;
            }
            let location = state.location(id.entry);
            let file = state.file_of(location);
            let request = file.read_request(&file.extent(location));
            let read = EntryRead {
                id,
                location,
                file,
                began_ns: kernel.stamp_ns(),
            };
            self.submit(kernel, Pending::Read(read), request);
        }
    }

    fn start_writes(&mut self, state: &mut State, kernel: &mut impl Kernel) {
        if self
            .write_retry
            .is_some_and(|at| kernel.now().monotonic < at)
        {
            return;
        }
        let closed = state
            .blocks
            .iter_mut()
            .filter(|block| block.stage == Stage::Closed);
        for block in closed.take(self.free_requests()) {
            // The kernel gets a copy, because reads use the block until the write has succeeded.
            let mut buffer = Aligned::with_capacity(block.bytes.len());
            buffer.extend_from_slice(&block.bytes);
            block.stage = Stage::Writing;
            // No sync: the WAL has this data until a snapshot has linked and synced the segment.
            let request = FileRequest::Write {
                file: state.segments[&block.segment].file.id,
                at: block.offset.into(),
                buffer,
                sync: false,
            };
            let pending = Pending::Write {
                segment: block.segment,
                offset: block.offset,
            };
            self.submit(kernel, pending, request);
        }
    }

    fn end_write(
        &mut self,
        state: &mut State,
        segment: u32,
        offset: u32,
        outcome: Outcome,
        now: MonotonicNs,
    ) {
        let index = state
            .blocks
            .iter()
            .position(|block| block.segment == segment && block.offset == offset)
            .expect("a block stays in memory until its write has succeeded");
        assert!(
            state.blocks[index].stage == Stage::Writing,
            "a block has one write at a time"
        );
        if let Err(failure) = outcome
            && !is_injected(Bug::FailedWriteForgotten)
        {
            state.blocks[index].stage = Stage::Closed;
            self.write_retry = Some(MonotonicNs(now.0 + RETRY_NS));
            return note_failure(state, &failure.to_string());
        }
        let block = state.blocks.remove(index).expect("found above");
        state.stats.written_bytes += block.bytes.len() as u64;
        // This may have been the last block that kept an ended segment from being finished.
        state.needs_review |= state.active != Some(segment);
        // One success proves little while other blocks still await their retry.
        if state.blocks.iter().all(|block| block.stage == Stage::Open) {
            self.write_retry = None;
        }
        self.note_success(state);
    }

    /// Accepts appends again, if no retry is pending.
    fn note_success(&self, state: &mut State) {
        let is_healthy = self.write_retry.is_none() && self.create_retry.is_none();
        if is_healthy && state.stats.is_failing {
            state.stats.is_failing = false;
            tracing::info!("data moves to the disk again");
        }
    }

    /// Advances the compaction. Returns whether it can continue without waiting for I/O.
    fn compact(&mut self, state: &mut State, kernel: &mut impl Kernel) -> bool {
        let Some(compaction) = &mut self.compaction else {
            return false;
        };
        match compaction.step(state) {
            Need::Step => return true,
            Need::Read(extent) => {
                let request = state.segments[&compaction.segment]
                    .file
                    .read_request(&extent);
                self.submit(kernel, Pending::Chunk, request);
            }
            Need::Wait => {}
            Need::Nothing => {
                state.stats.compactions += 1;
                self.compaction = None;
                // The review deletes the segment.
                state.needs_review = true;
            }
        }
        false
    }
}

/// Makes a prefetched value available, or notes that its entry is damaged.
fn end_read(state: &mut State, kernel: &mut impl Kernel, read: EntryRead, outcome: Outcome) {
    let EntryRead {
        id,
        location,
        file,
        began_ns,
    } = read;
    // The entry was released or read by other means, and its ID may name another entry by now.
    if !state.reads.is_wanted(id) {
        return;
    }
    let buffer = match buffer_of(outcome) {
        Ok(buffer) => buffer,
        Err(why) => return state.note_damage(id.entry, why),
    };
    state.stats.reads += 1;
    let latency_ns = kernel.stamp_ns().saturating_sub(began_ns);
    state.stats.read_latency.record(latency_ns);
    match file.decode(location, &buffer, file.extent(location).start) {
        Ok(value) => state.reads.complete(id, value),
        Err(why) => state.note_damage(id.entry, why),
    }
}

/// The bytes of a completed read, or a message for the operator.
fn buffer_of(outcome: Outcome) -> Result<Aligned, String> {
    match outcome {
        Ok(FileDone::Read { buffer }) => Ok(buffer),
        Ok(done) => unreachable!("unexpected completion: {done:?}"),
        Err(failure) => Err(failure.to_string()),
    }
}

/// Refuses appends until a retry succeeds. Only the first failure of a series is logged.
fn note_failure(state: &mut State, why: &str) {
    state.stats.write_errors += 1;
    if !state.stats.is_failing {
        state.stats.is_failing = true;
        tracing::warn!(
            "no more data can move to the disk: {why}; maxmemory-policy applies until a retry \
             succeeds"
        );
    }
}
