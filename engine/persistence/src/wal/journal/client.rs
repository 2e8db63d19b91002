//! One core's part in the journal: its submissions, and the file while it is the owner.

use super::contents::{RECORD_HEADER_BYTES, put_record};
use super::file::JournalFile;
use super::queue::{Admission, JournalQueue, OWN_SYNCS_MAX, Submission};
use crate::server::ShardState;
use crate::task::{Outcome, Task};
use crate::wal::FileOwner;
use crate::wal::disk_space::is_full;
use crate::wal::writer::{Identity, WriteError};
use base::fault_injection::{Bug, is_injected};
use base::mesh::core_set::CoreSet;
use base::slot_map::CoreId;
use netio::{FileFailure, FileRequest, Kernel, MonotonicNs, Now};
use shards::wal::{Lsn, SegmentHeader, SegmentKind};
use std::io::ErrorKind;
use std::sync::Arc;

/// A core with more than this to make durable syncs its own segment. Copying the frames would cost
/// about as much as the sync.
const COPY_BYTES_MAX: usize = 128 * 1024;

/// The journal is as large as a segment, but at most this. Recovery reads it into memory.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Request numbers, above those of the WAL writer.
const BATCH: u64 = 1 << 32;
const DELETE: u64 = BATCH + 1;
const CLOSE: u64 = BATCH + 2;
/// The first number of the task that creates the file.
const CREATE: u64 = BATCH + 3;

/// A submission that is not durable yet.
#[derive(Clone, Copy)]
struct Waiting {
    batch: u64,
    /// The last LSN that it makes durable.
    last: Lsn,
    deadline: MonotonicNs,
}

/// The file, as seen by one core.
enum Ownership {
    None,
    Creating(Task<Result<JournalFile, FileFailure>>),
    /// The next batch is written at `due`, if one is filling.
    Idle {
        file: JournalFile,
        due: Option<MonotonicNs>,
    },
    Writing(JournalFile),
}

/// One core's access to the journal.
pub(in crate::wal) struct JournalClient {
    queue: Arc<JournalQueue>,
    identity: Identity,
    file_bytes: u64,
    /// The records of all frames since the last submission or sync. `None` if there were too many.
    copies: Option<Vec<u8>>,
    waiting: Option<Waiting>,
    /// The journal has frames that are not durable in this core's segment.
    is_user: bool,
    /// The journal cannot be deleted until this core has synced its segment.
    is_retiring: bool,
    has_own_sync: bool,
    /// The last deadline of a periodic level, and the time that it was moved forward to.
    aligned_sync: (MonotonicNs, MonotonicNs),
    ownership: Ownership,
    is_deleting: bool,
    /// The cores that must call [`JournalClient::poll`].
    signals: CoreSet,
    /// The batches that this core has written and synced.
    pub(in crate::wal) syncs: u64,
}

impl JournalClient {
    /// `None` on a server with too few cores to ever share a sync.
    pub(in crate::wal) fn new(queue: &Arc<JournalQueue>, identity: &Identity) -> Option<Self> {
        (identity.core_count > OWN_SYNCS_MAX).then(|| JournalClient {
            queue: queue.clone(),
            identity: identity.clone(),
            file_bytes: FILE_BYTES_MAX,
            copies: Some(Vec::new()),
            waiting: None,
            is_user: false,
            is_retiring: false,
            has_own_sync: false,
            aligned_sync: (MonotonicNs(0), MonotonicNs(0)),
            ownership: Ownership::None,
            is_deleting: false,
            signals: CoreSet::default(),
            syncs: 0,
        })
    }

    fn core(&self) -> CoreId {
        CoreId(self.identity.stream.core)
    }

    /// Sizes the next journal that this core creates.
    pub(in crate::wal) fn set_segment_bytes(&mut self, bytes: u64) {
        self.file_bytes = bytes.min(FILE_BYTES_MAX);
    }

    pub(in crate::wal) fn memory_bytes(&self) -> usize {
        self.copies.as_ref().map_or(0, Vec::capacity)
    }

    /// Keeps a copy of an unpadded frame, which belongs at offset `at` of segment `seq`.
    pub(in crate::wal) fn copy_frame(&mut self, seq: u64, at: u64, frame: &[u8]) {
        let record_bytes = RECORD_HEADER_BYTES + frame.len();
        self.copies
            .take_if(|copies| copies.len() + record_bytes > COPY_BYTES_MAX);
        if let Some(copies) = &mut self.copies {
            put_record(copies, self.identity.stream.core, seq, at, frame);
        }
    }

    /// Offers the copies, which end with entry `last`. If this returns false, the caller must sync
    /// its segment.
    pub(in crate::wal) fn submit(&mut self, last: Lsn, clock_ms: u64, now: MonotonicNs) -> bool {
        assert!(self.waiting.is_none() && !self.has_own_sync);
        let core = self.core();
        let Some(copies) = &mut self.copies else {
            return false;
        };
        let frames = Submission {
            core,
            records: copies,
            clock_ms,
            file_bytes: self.file_bytes,
        };
        match self.queue.lock().submit(&frames, now, &mut self.signals) {
            Admission::OwnSync => self.has_own_sync = true,
            Admission::Queued { batch, deadline } => {
                copies.clear();
                self.is_user = true;
                self.waiting = Some(Waiting {
                    batch,
                    last,
                    deadline,
                });
            }
        }
        self.waiting.is_some()
    }

    /// When a submission that is not durable yet times out.
    pub(in crate::wal) fn deadline(&self) -> Option<MonotonicNs> {
        self.waiting.map(|waiting| waiting.deadline)
    }

    /// Whether the file is waiting for this core to sync its segment.
    pub(in crate::wal) fn is_retiring(&self) -> bool {
        self.is_retiring
    }

    /// Whether the core must sync its segment now, even if no reply waits.
    pub(in crate::wal) fn needs_own_sync(&self, now: MonotonicNs) -> bool {
        self.is_retiring || self.deadline().is_some_and(|deadline| deadline <= now)
    }

    /// Call when every frame is durable in the segment.
    pub(in crate::wal) fn note_own_sync<K: Kernel>(&mut self, kernel: &mut K) {
        self.copies.get_or_insert_default().clear();
        self.waiting = None;
        self.is_retiring = false;
        let mut queue = self.queue.lock();
        if std::mem::take(&mut self.has_own_sync) {
            queue.end_own_sync();
        }
        if std::mem::take(&mut self.is_user) {
            queue.remove_user(self.core());
            drop(queue);
            self.delete_if_unused(kernel);
        }
    }

    /// The time for a sync that the durability policy needs by `due`.
    pub(in crate::wal) fn align_sync(&mut self, due: MonotonicNs, now: MonotonicNs) -> MonotonicNs {
        if due <= now {
            return due;
        }
        if self.aligned_sync.0 != due {
            self.aligned_sync = (due, self.queue.lock().align_periodic_sync(due, now));
        }
        self.aligned_sync.1
    }

    /// Has the file deleted, if there is one.
    pub(in crate::wal) fn retire(&mut self) {
        self.queue.lock().retire(&mut self.signals);
    }

    /// Whether the core neither has the file open nor is deleting it.
    pub(in crate::wal) fn is_closed(&self) -> bool {
        matches!(self.ownership, Ownership::None) && !self.is_deleting
    }

    /// Whether this core owns the file, or is about to create it.
    pub(in crate::wal) fn is_owner(&self) -> bool {
        self.queue.lock().is_owner(self.core())
    }

    /// The cores that must call [`JournalClient::poll`], which may include this one.
    #[inline]
    pub(in crate::wal) fn take_signals(&mut self, now: MonotonicNs) -> CoreSet {
        if self.batch_due().is_some_and(|due| due <= now) {
            self.signals.insert(self.core());
        }
        std::mem::take(&mut self.signals)
    }

    /// When [`JournalClient::take_signals`] next returns some.
    #[inline]
    pub(in crate::wal) fn due(&self) -> Option<MonotonicNs> {
        if self.signals.is_empty() {
            self.batch_due()
        } else {
            Some(MonotonicNs(0))
        }
    }

    fn batch_due(&self) -> Option<MonotonicNs> {
        match self.ownership {
            Ownership::Idle { due, .. } => due,
            _ => None,
        }
    }

    /// Acts on the shared state. Returns the LSN that has become durable, if any.
    pub(in crate::wal) fn poll<K: Kernel>(
        &mut self,
        kernel: &mut K,
        state: &mut ShardState<'_>,
        now: Now,
    ) -> Result<Option<Lsn>, WriteError> {
        self.advance_creation(kernel, state, now)?;
        self.advance_batches(kernel, now.monotonic);
        self.signals.remove(self.core());
        let queue = self.queue.lock();
        self.is_retiring = self.is_user && queue.is_retiring();
        let durable = self
            .waiting
            .take_if(|waiting| queue.is_durable(waiting.batch));
        Ok(durable.map(|waiting| waiting.last))
    }

    fn advance_creation<K: Kernel>(
        &mut self,
        kernel: &mut K,
        state: &mut ShardState<'_>,
        now: Now,
    ) -> Result<(), WriteError> {
        if matches!(self.ownership, Ownership::None) && self.is_owner() {
            self.ownership = Ownership::Creating(self.creation(now));
        }
        let Ownership::Creating(task) = &mut self.ownership else {
            return Ok(());
        };
        match task.step(kernel, state, now.wall.0) {
            None => {}
            Some(Ok(file)) => self.ownership = Ownership::Idle { file, due: None },
            Some(Err(failure)) => {
                self.queue.lock().fail(now.monotonic, &mut self.signals);
                self.end_ownership(kernel);
                if !is_full(&failure) {
                    return Err(failure.to_string());
                }
            }
        }
        Ok(())
    }

    fn creation(&self, now: Now) -> Task<Result<JournalFile, FileFailure>> {
        let path = self.identity.directory.journal();
        let header = SegmentHeader {
            kind: SegmentKind::Log,
            node: self.identity.node,
            stream: self.identity.stream,
            core_count: self.identity.core_count,
            partitions: 0..0,
            seq: 0,
            created_ms: now.wall.0,
            align_bytes: 0,
            key_number: 0,
            nonce_prefix: 0,
            room_bytes: self.file_bytes,
        };
        let create = |ctx| async move { JournalFile::create(&ctx, &path, header).await };
        Task::new(FileOwner::Log, create).numbered_from(CREATE)
    }

    /// Writes the batch if it is due, or closes a retired file.
    fn advance_batches<K: Kernel>(&mut self, kernel: &mut K, now: MonotonicNs) {
        let Ownership::Idle { file, due } = &mut self.ownership else {
            return;
        };
        let mut queue = self.queue.lock();
        if queue.is_retiring() {
            drop(queue);
            let close = FileRequest::Close { file: file.file };
            kernel.file(FileOwner::Log.token(CLOSE), close);
            return self.end_ownership(kernel);
        }
        *due = queue.batch_due();
        if due.is_none_or(|due| due > now) {
            return;
        }
        let (number, batch) = queue.take_batch(now);
        drop(queue);
        let write = file.append(number, batch.clock_ms, &batch.records);
        kernel.file(FileOwner::Log.token(BATCH), write);
        if let Ownership::Idle { file, .. } =
            std::mem::replace(&mut self.ownership, Ownership::None)
        {
            self.ownership = Ownership::Writing(file);
        }
    }

    fn end_ownership<K: Kernel>(&mut self, kernel: &mut K) {
        self.ownership = Ownership::None;
        self.queue.lock().remove_owner();
        self.delete_if_unused(kernel);
    }

    fn delete_if_unused<K: Kernel>(&mut self, kernel: &mut K) {
        let ignores_users = is_injected(Bug::JournalDeletedEarly);
        if self.queue.lock().begin_deletion(ignores_users) {
            let path = self.identity.directory.journal();
            kernel.file(FileOwner::Log.token(DELETE), FileRequest::Unlink { path });
            self.is_deleting = true;
        }
    }

    /// Whether a request with this number is the journal's.
    pub(in crate::wal) fn made_request(number: u64) -> bool {
        number >= BATCH
    }

    /// Handles the completion of a file request. [`JournalClient::poll`] must follow.
    ///
    /// # Errors
    /// An I/O error other than a full disk, which is as fatal as one in a segment.
    pub(in crate::wal) fn take(
        &mut self,
        number: u64,
        outcome: Outcome,
        now: MonotonicNs,
    ) -> Result<(), WriteError> {
        match number {
            BATCH => return self.take_batch_result(outcome, now),
            DELETE => {
                // A leftover only repeats what the segments have, and the next journal replaces it.
                if let Err(failure) = outcome
                    && failure.cause.kind() != ErrorKind::NotFound
                {
                    tracing::warn!(%failure, "cannot delete the sync journal");
                }
                self.is_deleting = false;
                self.queue.lock().end_deletion();
            }
            CLOSE => {}
            _ => {
                if let Ownership::Creating(task) = &mut self.ownership {
                    task.take(number, outcome);
                }
            }
        }
        Ok(())
    }

    fn take_batch_result(&mut self, outcome: Outcome, now: MonotonicNs) -> Result<(), WriteError> {
        let Ownership::Writing(file) = std::mem::replace(&mut self.ownership, Ownership::None)
        else {
            unreachable!("a completion has a request in flight")
        };
        match outcome {
            Ok(_) => {
                self.syncs += 1;
                self.queue.lock().complete_batch(now, &mut self.signals);
            }
            Err(failure) if is_full(&failure) => self.queue.lock().fail(now, &mut self.signals),
            Err(failure) => {
                // Nothing may follow a failed sync, so the batch stays in flight.
                self.ownership = Ownership::Writing(file);
                return Err(failure.to_string());
            }
        }
        self.ownership = Ownership::Idle { file, due: None };
        Ok(())
    }
}
