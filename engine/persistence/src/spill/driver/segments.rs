//! Creates and deletes segment files, and decides when to compact one.
//!
//! A creation takes its space of the disk limit first, and a deletion gives it back last, so
//! that the accounting is never below the size of the files.

use super::{Io, Pending, RETRY_NS, note_failure};
use crate::spill::compaction::Compaction;
use crate::spill::segment::{KEY_BYTES, Segment, SegmentFile, file_name};
use crate::spill::state::State;
use netio::file::Space;
use netio::{FileId, FileRequest, Kernel, MonotonicNs};
use std::path::PathBuf;
use std::sync::Arc;

/// Segments leave this fraction of the file system free for the WAL, within the limit.
const HEADROOM_DIVISOR: u64 = 20;
const HEADROOM_BYTES_MAX: u64 = 1 << 30;
/// Deletions that one review starts.
const DELETIONS_PER_REVIEW_MAX: usize = 4;
/// A close and an unlink.
const REQUESTS_PER_DELETION: usize = 2;

impl Io {
    /// Begins to create the spare segment if it is due. Returns `false` if the disk limit prevents
    /// that.
    pub(super) fn start_creation(&mut self, state: &mut State, kernel: &mut impl Kernel) -> bool {
        let is_due = match self.create_retry {
            // The log refuses appends until a retry succeeds, so none would ask for a segment.
            Some(at) => kernel.now().monotonic >= at,
            None => state.spare.is_none() && (state.lacks_segment || is_active_half_full(state)),
        };
        if self.is_creating || !is_due {
            return true;
        }
        let is_compacting = self.compaction.is_some();
        // Only compaction may use the reserve.
        if !is_compacting && state.space.is_in_reserve() {
            return false;
        }
        let may_exceed_limit = is_compacting && state.has_adopted;
        if !state
            .space
            .take(state.space.segment_bytes, may_exceed_limit)
        {
            return false;
        }
        self.is_creating = true;
        let path = self.folder.clone();
        self.submit(
            kernel,
            Pending::MakeFolder,
            FileRequest::MakeDirectory { path },
        );
        true
    }

    /// The second step of a creation.
    pub(super) fn check_space(&mut self, kernel: &mut impl Kernel) {
        let path = self.folder.clone();
        self.submit(kernel, Pending::CheckSpace, FileRequest::Space { path });
    }

    /// The third step. `space` is that of the file system.
    pub(super) fn create_file(
        &mut self,
        state: &mut State,
        kernel: &mut impl Kernel,
        space: Space,
    ) {
        let bytes = u64::from(state.space.segment_bytes);
        let headroom_bytes = (space.total_bytes / HEADROOM_DIVISOR).min(HEADROOM_BYTES_MAX);
        // Compaction may use the headroom, because it frees a segment for each that it needs.
        if self.compaction.is_none() && space.free_bytes < bytes + headroom_bytes {
            let why = format!(
                "the file system of {} is almost full",
                self.folder.display()
            );
            return self.fail_creation(state, &why, kernel.now().monotonic);
        }
        let number = state.next_segment_number();
        let path = self.folder.join(file_name(self.core.0, number));
        let pending = Pending::Create(number, path.clone());
        self.submit(kernel, pending, FileRequest::Create { path, bytes });
    }

    pub(super) fn end_creation(&mut self, state: &mut State, number: u32, segment: Segment) {
        assert!(
            self.is_creating && state.spare.is_none(),
            "a log has one spare segment"
        );
        state.stats.file_bytes += u64::from(segment.file_bytes);
        state.segments.insert(number, segment);
        state.spare = Some(number);
        state.lacks_segment = false;
        self.is_creating = false;
        self.create_retry = None;
        self.note_success(state);
    }

    pub(super) fn fail_creation(&mut self, state: &mut State, why: &str, now: MonotonicNs) {
        assert!(
            self.is_creating,
            "only a creation in progress has taken space"
        );
        state.space.give_back(state.space.segment_bytes);
        self.is_creating = false;
        self.create_retry = Some(MonotonicNs(now.0 + RETRY_NS));
        note_failure(state, why);
    }

    /// Deletes empty segments, and starts a compaction if one is due.
    pub(super) fn review_segments(&mut self, state: &mut State, kernel: &mut impl Kernel) {
        state.needs_review = false;
        // All entries are gone. Ending the segment lets it be deleted too.
        if state.slots.len() == 0 && is_active_half_full(state) {
            state.end_segment();
        }
        // A compaction still refers to its segment, even an empty one, until its last step.
        let compacted = self
            .compaction
            .as_ref()
            .map(|compaction| compaction.segment);
        let deletions_max =
            (self.free_requests() / REQUESTS_PER_DELETION).min(DELETIONS_PER_REVIEW_MAX);
        let empty: Vec<u32> = state
            .finished_segments()
            .filter(|(number, segment)| segment.live_bytes == 0 && Some(*number) != compacted)
            .map(|(number, _)| number)
            .take(deletions_max)
            .collect();
        for number in empty {
            self.start_deletion(state, kernel, number);
        }
        if self.compaction.is_none() {
            let is_short_of_space = state.space.needs_compaction() || self.create_retry.is_some();
            // A deletion in progress may free enough without copying anything.
            let is_urgent = is_short_of_space && self.deletions == 0;
            self.compaction = Compaction::begin(state, is_urgent);
        }
    }

    /// A snapshot that uses the segment has a link of its own, and is not affected.
    fn start_deletion(&mut self, state: &mut State, kernel: &mut impl Kernel, number: u32) {
        let segment = state.segments.remove(&number).expect("it was just listed");
        assert!(
            !segment.is_loading,
            "a segment is deleted while it is loading"
        );
        assert_eq!(segment.live_bytes, 0, "only an empty segment is deleted");
        let Segment {
            file, file_bytes, ..
        } = segment;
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

    pub(super) fn end_deletion(&mut self, state: &mut State, file_bytes: u32) {
        state.space.give_back(file_bytes);
        state.stats.file_bytes -= u64::from(file_bytes);
        self.deletions -= 1;
        state.needs_review = true;
    }
}

fn is_active_half_full(state: &State) -> bool {
    let half_bytes = state.space.segment_bytes / 2;
    state
        .active_segment()
        .is_some_and(|active| active.end > half_bytes)
}

/// An empty segment for a file that was just created, with a random key and ID.
pub(super) fn new_segment(
    state: &State,
    kernel: &mut impl Kernel,
    file: FileId,
    path: PathBuf,
    align_bytes: u32,
) -> Segment {
    let mut key = [0; KEY_BYTES];
    for part in key.as_chunks_mut().0 {
        *part = kernel.entropy().to_le_bytes();
    }
    let blocking = kernel.blocking_file(file).expect("the file is open");
    let file = SegmentFile::new(file, path, align_bytes, blocking, &key);
    Segment::new(Arc::new(file), kernel.entropy(), state.space.segment_bytes)
}
