//! The asynchronous I/O of one spill log: reads, block writes, compaction, and creating and
//! deleting segments.
//!
//! A failed write loses nothing, because its block stays in memory until a retry succeeds. The log
//! refuses appends meanwhile. A failed read is noted as [damage](super::damage).

use super::SpillLog;
use super::compaction::{Compaction, Need};
use super::log::{Stage, State};
use super::reads::ReadId;
use super::segment::{Segment, SegmentFile, buffer_for, file_name};
use crate::task::Outcome;
use crate::wal::FileOwner;

use base::fault_injection::{SpillBug, spill_bug};
use base::slot_map::CoreId;
use netio::file::Space;
use netio::{Aligned, FileDone, FileRequest, Kernel, MonotonicNs};
use shards::cold::Location;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// File requests in flight above which none of each kind is started. Together they leave the WAL
/// and snapshots over a quarter of [`netio::file::FILE_REQUESTS_MAX`].
const REQUESTS_FOR_READS_MAX: usize = 160;
const REQUESTS_MAX: usize = 176;
const RETRY_NS: u64 = 1_000_000_000;
/// Segments leave this fraction of the file system free for the WAL, within the limit.
const HEADROOM_DIVISOR: u64 = 20;
const HEADROOM_BYTES_MAX: u64 = 1 << 30;

/// Drives a [`SpillLog`] from its core's event loop.
pub struct SpillDriver {
    log: Arc<SpillLog>,
    io: Io,
    /// Write each block at once, so that tests read from the disk.
    writes_eagerly: bool,
}

struct Io {
    core: CoreId,
    folder: PathBuf,
    requests: BTreeMap<u64, Pending>,
    request_next: u64,
    is_creating: bool,
    /// Segments whose files are being deleted.
    deletions: usize,
    compaction: Option<Compaction>,
    /// When to try again, if the last write or creation failed.
    write_retry: Option<MonotonicNs>,
    create_retry: Option<MonotonicNs>,
}

/// A file request in flight.
enum Pending {
    Read {
        id: ReadId,
        location: Location,
        file: Arc<SegmentFile>,
        began_ns: u64,
    },
    Write {
        segment: u32,
        offset: u32,
    },
    Chunk,
    MakeFolder,
    CheckSpace,
    Create(u32, PathBuf),
    Unlink {
        file_bytes: u32,
    },
    Close,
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
            request_next: 0,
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

    /// Whether the log takes appends now, or will once its I/O has caught up.
    pub fn has_capacity(&self) -> bool {
        let state = &mut *self.log.lock();
        state.others_live_bytes = state
            .space
            .exchange_live_bytes(self.io.core.0.into(), state.stats.live_bytes);
        !state.stats.is_failing
            && !state.is_full()
            && (!state.space.is_in_reserve() || state.space.is_any_compacting())
    }

    /// Whether a file could not be created or written, and no retry has succeeded.
    pub fn is_failing(&self) -> bool {
        self.log.lock().stats.is_failing
    }

    /// Whether blocks are on their way to the disk, which will free their memory.
    pub fn is_writing(&self) -> bool {
        self.log
            .lock()
            .blocks
            .front()
            .is_some_and(|block| block.stage != Stage::Open)
    }

    /// Starts the I/O that is due and advances compaction. `has_waiters` if a request may wait for
    /// a read. Returns whether such requests should ask again.
    pub fn poll(&mut self, kernel: &mut impl Kernel, has_waiters: bool) -> bool {
        let state = &mut *self.log.lock();
        let io = &mut self.io;
        if !has_waiters {
            state.reads.drop_unclaimed();
        }
        io.start_reads(state, kernel);
        let is_compacting = io.compact(state, kernel);
        if state.needs_review || (io.compaction.is_none() && state.space.is_in_reserve()) {
            io.review_segments(state, kernel);
        }
        if self.writes_eagerly && io.compaction.is_none() {
            state.close_block();
        }
        io.start_writes(state, kernel);
        let can_create = io.start_creation(state, kernel);
        let is_stuck = state.stats.is_failing
            || state.cannot_grow
            || (state.lacks_segment && !can_create)
            || !state.damaged.is_empty();
        state.space.set_compacting(
            io.core.0.into(),
            io.deletions > 0 || (io.compaction.is_some() && !is_stuck),
        );
        self.log.has_work.store(
            is_compacting || io.compaction.as_ref().is_some_and(Compaction::is_new),
            Relaxed,
        );
        state.reads.take_news()
    }

    /// Call about ten times per second, and when another core is short of space.
    pub fn review(&mut self) {
        self.log.lock().needs_review = true;
        self.log.has_work.store(true, Relaxed);
    }

    /// Call about ten times per second.
    pub fn tick(&mut self) {
        self.log.lock().reads.tick();
        self.review();
    }

    /// Takes the completion of a file request. Returns whether requests that wait for a read should
    /// ask again.
    pub fn take_file(&mut self, kernel: &mut impl Kernel, number: u64, outcome: Outcome) -> bool {
        let state = &mut *self.log.lock();
        let io = &mut self.io;
        self.log.has_work.store(true, Relaxed);
        match (
            io.requests
                .remove(&number)
                .expect("each request completes once"),
            outcome,
        ) {
            (Pending::Read { id, .. }, _) if !state.reads.is_wanted(id) => {}
            (
                Pending::Read {
                    id,
                    location,
                    file,
                    began_ns,
                },
                Ok(FileDone::Read { buffer }),
            ) => {
                state.stats.reads += 1;
                state
                    .stats
                    .read_latency
                    .record(kernel.stamp_ns().saturating_sub(began_ns));
                match file.decode(location, &buffer, file.extent(location).start) {
                    Ok(value) => state.reads.complete(id, value),
                    Err(why) => state.note_damage(id.entry, why),
                }
            }
            (Pending::Read { id, .. }, Err(failure)) => {
                state.note_damage(id.entry, failure.to_string())
            }
            (Pending::Chunk, Ok(FileDone::Read { buffer })) => io.take_chunk(Ok(buffer)),
            (Pending::Chunk, Err(failure)) => io.take_chunk(Err(failure.to_string())),
            (Pending::Write { segment, offset }, outcome) => {
                io.end_write(state, (segment, offset), outcome, kernel.now().monotonic)
            }
            (Pending::MakeFolder, Ok(_)) => io.submit(
                kernel,
                Pending::CheckSpace,
                FileRequest::Space {
                    path: io.folder.clone(),
                },
            ),
            (Pending::CheckSpace, Ok(FileDone::Space(space))) => {
                io.create_file(state, kernel, space)
            }
            (Pending::Create(number, path), Ok(FileDone::Opened { file, traits })) => {
                let key = [(); 4].map(|()| kernel.entropy().to_le_bytes());
                let blocking = kernel.blocking_file(file).expect("the file is open");
                let key = key.as_flattened().try_into();
                let file = Arc::new(SegmentFile::new(
                    file,
                    path,
                    traits.align_bytes,
                    blocking,
                    key.expect("four words"),
                ));
                io.add_segment(
                    state,
                    number,
                    Segment::new(file, kernel.entropy(), state.space.segment_bytes),
                );
            }
            (Pending::MakeFolder | Pending::CheckSpace | Pending::Create(..), Err(failure)) => {
                io.fail_creation(state, &failure.to_string(), kernel.now().monotonic);
            }
            (Pending::Unlink { file_bytes }, outcome) => {
                if let Err(failure) = outcome {
                    tracing::warn!("{failure}; the next start deletes it");
                }
                state.space.give_back(file_bytes);
                state.stats.file_bytes -= u64::from(file_bytes);
                io.deletions -= 1;
                state.needs_review = true;
            }
            (Pending::Close, _) => {}
            (_, Ok(done)) => unreachable!("unexpected completion: {done:?}"),
        }
        state.reads.take_news()
    }
}

impl Io {
    fn submit(&mut self, kernel: &mut impl Kernel, pending: Pending, request: FileRequest) {
        self.request_next += 1;
        self.requests.insert(self.request_next, pending);
        kernel.file(FileOwner::Spill.token(self.request_next), request);
    }

    fn start_reads(&mut self, state: &mut State, kernel: &mut impl Kernel) {
        while self.requests.len() < REQUESTS_FOR_READS_MAX
            && let Some(id) = state.reads.next_queued()
        {
            // Compaction may have moved the entry since the request.
            if let Some(value) = state.read_unwritten(id.entry) {
                state.reads.complete(id, value);
                continue;
            }
            let location = state.location(id.entry);
            let file = state.file_of(location);
            let extent = file.extent(location);
            let request = FileRequest::Read {
                file: file.id,
                at: extent.start.into(),
                buffer: buffer_for(&extent),
            };
            self.submit(
                kernel,
                Pending::Read {
                    id,
                    location,
                    file,
                    began_ns: kernel.stamp_ns(),
                },
                request,
            );
        }
    }

    fn start_writes(&mut self, state: &mut State, kernel: &mut impl Kernel) {
        if self
            .write_retry
            .is_some_and(|at| kernel.now().monotonic < at)
        {
            return;
        }
        let free_requests = REQUESTS_MAX.saturating_sub(self.requests.len());
        for block in state
            .blocks
            .iter_mut()
            .filter(|block| block.stage == Stage::Closed)
            .take(free_requests)
        {
            let mut buffer = Aligned::with_capacity(block.bytes.len());
            buffer.extend_from_slice(&block.bytes);
            block.stage = Stage::Writing;
            let request = FileRequest::Write {
                file: state.segments[&block.segment].file.id,
                at: block.offset.into(),
                buffer,
                sync: false,
            };
            self.submit(
                kernel,
                Pending::Write {
                    segment: block.segment,
                    offset: block.offset,
                },
                request,
            );
        }
    }

    fn end_write(
        &mut self,
        state: &mut State,
        place: (u32, u32),
        outcome: Outcome,
        now: MonotonicNs,
    ) {
        let index = state
            .blocks
            .iter()
            .position(|block| (block.segment, block.offset) == place)
            .expect("the block waits for its write");
        match outcome {
            Err(failure) if !spill_bug(SpillBug::FailedWriteForgotten) => {
                state.blocks[index].stage = Stage::Closed;
                self.write_retry = Some(MonotonicNs(now.0 + RETRY_NS));
                note_failure(state, &failure.to_string());
            }
            _ => {
                state.stats.written_bytes += state
                    .blocks
                    .remove(index)
                    .map_or(0, |block| block.bytes.len() as u64);
                state.needs_review |= state.active != Some(place.0);
                self.write_retry
                    .take_if(|_| state.blocks.iter().all(|block| block.stage == Stage::Open));
                self.note_success(state);
            }
        }
    }

    /// Begins to create the spare segment if it is due. Returns `false` if the disk limit prevents
    /// that.
    fn start_creation(&mut self, state: &mut State, kernel: &mut impl Kernel) -> bool {
        let segment_bytes = state.space.segment_bytes;
        let is_needed = state.lacks_segment
            || state
                .active
                .is_some_and(|active| state.segments[&active].end > segment_bytes / 2);
        let is_due = self
            .create_retry
            .map_or(is_needed && state.spare.is_none(), |at| {
                kernel.now().monotonic >= at
            });
        if self.is_creating || !is_due {
            return true;
        }
        self.is_creating = (self.compaction.is_some() || !state.space.is_in_reserve())
            && state.space.take(
                segment_bytes,
                self.compaction.is_some() && state.has_adopted,
            );
        if self.is_creating {
            self.submit(
                kernel,
                Pending::MakeFolder,
                FileRequest::MakeDirectory {
                    path: self.folder.clone(),
                },
            );
        }
        self.is_creating
    }

    fn create_file(
        &mut self,
        state: &mut State,
        kernel: &mut impl Kernel,
        Space {
            free_bytes,
            total_bytes,
        }: Space,
    ) {
        let bytes = u64::from(state.space.segment_bytes);
        // Compaction frees a segment for each that it needs.
        if self.compaction.is_none()
            && free_bytes < bytes + (total_bytes / HEADROOM_DIVISOR).min(HEADROOM_BYTES_MAX)
        {
            return self.fail_creation(
                state,
                &format!(
                    "the file system of {} is almost full",
                    self.folder.display()
                ),
                kernel.now().monotonic,
            );
        }
        let number = state.next_segment_number();
        let path = self.folder.join(file_name(self.core.0, number));
        self.submit(
            kernel,
            Pending::Create(number, path.clone()),
            FileRequest::Create { path, bytes },
        );
    }

    fn add_segment(&mut self, state: &mut State, number: u32, segment: Segment) {
        state.stats.file_bytes += u64::from(segment.file_bytes);
        state.segments.insert(number, segment);
        state.spare = Some(number);
        state.lacks_segment = false;
        self.is_creating = false;
        self.create_retry = None;
        self.note_success(state);
    }

    fn fail_creation(&mut self, state: &mut State, why: &str, now: MonotonicNs) {
        state.space.give_back(state.space.segment_bytes);
        self.is_creating = false;
        self.create_retry = Some(MonotonicNs(now.0 + RETRY_NS));
        note_failure(state, why);
    }

    fn note_success(&self, state: &mut State) {
        if self.write_retry.is_none()
            && self.create_retry.is_none()
            && std::mem::take(&mut state.stats.is_failing)
        {
            tracing::info!("data moves to the disk again");
        }
    }

    /// Deletes empty segments, and starts a compaction if one is due.
    fn review_segments(&mut self, state: &mut State, kernel: &mut impl Kernel) {
        state.needs_review = false;
        if state.active.is_some_and(|active| {
            state.slots.len() == 0 && state.segments[&active].end > state.space.segment_bytes / 2
        }) {
            state.end_segment();
        }
        let compacted = self
            .compaction
            .as_ref()
            .map(|compaction| compaction.segment);
        let empty = state
            .finished_segments()
            .filter(|(number, segment)| segment.live_bytes == 0 && Some(*number) != compacted);
        let empty: Vec<u32> = empty
            .map(|(number, _)| number)
            .take(REQUESTS_MAX.saturating_sub(self.requests.len()).min(8) / 2)
            .collect();
        for number in empty {
            let Segment {
                file,
                file_bytes,
                is_loading,
                ..
            } = state.segments.remove(&number).expect("it was just listed");
            assert!(!is_loading, "a segment is deleted while it is loading");
            self.deletions += 1;
            self.submit(kernel, Pending::Close, FileRequest::Close { file: file.id });
            let path = file.path.clone();
            // An open file would keep its space after the unlink.
            drop(file);
            self.submit(
                kernel,
                Pending::Unlink { file_bytes },
                FileRequest::Unlink { path },
            );
        }
        if self.compaction.is_none() {
            let is_urgent = self.deletions == 0
                && (state.space.needs_compaction() || self.create_retry.is_some());
            self.compaction = Compaction::begin(state, is_urgent);
        }
    }

    fn take_chunk(&mut self, chunk: Result<Aligned, String>) {
        self.compaction
            .as_mut()
            .expect("it waits for its read")
            .take_chunk(chunk);
    }

    /// Returns whether compaction can continue without waiting for I/O.
    fn compact(&mut self, state: &mut State, kernel: &mut impl Kernel) -> bool {
        let Some(compaction) = &mut self.compaction else {
            return false;
        };
        match compaction.step(state) {
            Need::Step => return true,
            Need::Read(extent) => {
                let file = state.segments[&compaction.segment].file.id;
                self.submit(
                    kernel,
                    Pending::Chunk,
                    FileRequest::Read {
                        file,
                        at: extent.start.into(),
                        buffer: buffer_for(&extent),
                    },
                );
            }
            Need::Wait => {}
            Need::Nothing => {
                state.stats.compactions += 1;
                self.compaction = None;
                state.needs_review = true;
            }
        }
        false
    }
}

fn note_failure(state: &mut State, why: &str) {
    state.stats.write_errors += 1;
    if !std::mem::replace(&mut state.stats.is_failing, true) {
        tracing::warn!(
            "no more data can move to the disk: {why}; maxmemory-policy applies until a retry \
             succeeds"
        );
    }
}
