//! The state of one spill log, behind its lock: where each entry is, and how full each segment is.

use super::blocks::Block;
use super::reads::Reads;
use super::segment::{Segment, SegmentFile, stored_bytes};
use super::slots::Slots;
use super::{SpillSpace, SpillStats};
use base::fault_injection::{Bug, is_injected};
use shards::cold::{Location, SpillId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

pub(super) struct State {
    pub(super) space: Arc<SpillSpace>,
    pub(super) core: u16,
    /// The location of each live entry.
    pub(super) slots: Slots,
    /// By number. Numbers are never reused.
    pub(super) segments: BTreeMap<u32, Segment>,
    segment_last: u32,
    /// The segment that takes appends.
    pub(super) active: Option<u32>,
    /// An empty segment to follow it. It is created early, so that appends need not wait.
    pub(super) spare: Option<u32>,
    /// An append was refused for lack of a segment.
    pub(super) lacks_segment: bool,
    /// The disk limit has kept the last entry from extending its segment.
    pub(super) cannot_grow: bool,
    /// A segment may have become empty or worth compacting.
    pub(super) needs_review: bool,
    /// An erasure waits for the entries of its data to be released.
    pub(super) is_erasing: bool,
    /// A snapshot is being written.
    pub(super) is_linking: bool,
    /// The log has taken over a snapshot's segments. They may exceed the disk limit, which must not
    /// keep compaction from shrinking them.
    pub(super) has_adopted: bool,
    /// Entries that are not known to be on disk. Only the last block can be open.
    pub(super) blocks: VecDeque<Block>,
    pub(super) reads: Reads,
    /// Live entries that could not be read; see [`damage`](super::damage).
    pub(super) damaged: BTreeSet<SpillId>,
    /// The live bytes of the other cores' logs, when the driver last looked.
    pub(super) others_live_bytes: u64,
    /// Its `live_bytes`, `file_bytes` and `is_failing` are also the log's state.
    pub(super) stats: SpillStats,
}

impl State {
    pub(super) fn new(space: Arc<SpillSpace>, core: u16) -> State {
        State {
            space,
            core,
            slots: Slots::new(),
            segments: BTreeMap::new(),
            segment_last: 0,
            active: None,
            spare: None,
            lacks_segment: false,
            cannot_grow: false,
            needs_review: false,
            is_erasing: false,
            is_linking: false,
            has_adopted: false,
            blocks: VecDeque::new(),
            reads: Reads::default(),
            damaged: BTreeSet::new(),
            others_live_bytes: 0,
            stats: SpillStats::default(),
        }
    }

    pub(super) fn location(&self, id: SpillId) -> Location {
        self.slots.get(id).expect("the entry has not been released")
    }

    pub(super) fn file_of(&self, location: Location) -> Arc<SegmentFile> {
        self.segments[&location.segment].file.clone()
    }

    pub(super) fn active_segment(&self) -> Option<&Segment> {
        self.active.map(|number| &self.segments[&number])
    }

    pub(super) fn next_segment_number(&mut self) -> u32 {
        self.segment_last += 1;
        self.segment_last
    }

    /// The segments that are complete on disk, and gain no more entries. Only these may be
    /// compacted, deleted or linked.
    pub(super) fn finished_segments(&self) -> impl Iterator<Item = (u32, &Segment)> {
        let segments = self
            .segments
            .iter()
            .map(|(number, segment)| (*number, segment));
        segments.filter(|(number, segment)| self.is_finished(*number, segment))
    }

    fn is_finished(&self, number: u32, segment: &Segment) -> bool {
        // Until its snapshot is loaded, a segment looks emptier than it is.
        if segment.is_loading && !is_injected(Bug::LoadingSegmentFreed) {
            return false;
        }
        let takes_appends = self.active == Some(number) || self.spare == Some(number);
        !takes_appends && self.blocks.iter().all(|block| block.segment != number)
    }

    /// Whether a snapshot may refer to the segment, and so keep all that is in it. While an erasure
    /// is pending, any segment may hold its data.
    pub(super) fn may_share(&self, segment: &Segment) -> bool {
        let may_hold_erased_data = segment.must_compact || self.is_erasing;
        !may_hold_erased_data || is_injected(Bug::ErasedSegmentLinked)
    }

    /// Whether live entries have all the space or all the IDs that they may take.
    pub(super) fn is_full(&self) -> bool {
        let server_live_bytes = self.stats.live_bytes + self.others_live_bytes;
        server_live_bytes >= self.space.live_bytes_max() || self.slots.next_id().is_none()
    }

    /// Accounts for an entry that was released, or moved away from `location`.
    pub(super) fn discard(&mut self, location: Location) {
        let segment = self
            .segments
            .get_mut(&location.segment)
            .expect("it holds a live entry");
        let stored = stored_bytes(location.len);
        debug_assert!(segment.live_bytes >= stored, "an entry is discarded once");
        segment.live_bytes -= stored;
        self.stats.live_bytes -= u64::from(stored);
        self.needs_review |= segment.live_bytes == 0;
    }

    /// The memory that grows with the number of entries.
    pub(super) fn table_bytes(&self) -> usize {
        let listed_ids: usize = self
            .segments
            .values()
            .map(|segment| segment.entries.capacity())
            .sum();
        listed_ids * size_of::<SpillId>() + self.slots.memory_bytes()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let block_bytes: usize = self.blocks.iter().map(|block| block.bytes.capacity()).sum();
        self.table_bytes() + self.reads.memory_bytes() + block_bytes
    }
}
