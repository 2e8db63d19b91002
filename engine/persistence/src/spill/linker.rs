//! Hard-links a log's finished segments into the snapshot that is being written.
//!
//! The snapshot refers to a segment only once it is linked, synced and read back. It copies the
//! values of any other segment, so a failure here costs only time, and compaction never waits for a
//! snapshot.
//!
//! Requests and compaction go on at every `await`. Suppose that segment 3 is linked, and compaction
//! then moves its entries to segment 9 and deletes it. Entries that the snapshot has already
//! written refer to its own link, which keeps the file. Later ones are found in segment 9, and are
//! copied unless that is linked too.

use super::SpillLog;
use super::segment::{SegmentFile, stored_bytes};
use crate::recovery::Chunks;
use crate::task::TaskContext;
use base::fault_injection::{Bug, is_injected};
use netio::{FileFailure, FileRequest};
use shards::snapshot::SnapshotItem;
use shards::snapshot::incremental::{Item, SegmentItem};
use shards::wal::{LinkedSegment, Links};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bytes checksummed per event-loop iteration.
const VERIFY_BYTES: usize = 128 << 10;

/// The links of one core's snapshot file.
pub(crate) struct Linker {
    task: TaskContext,
    log: Arc<SpillLog>,
    folder: PathBuf,
    /// Read back even the segments that an earlier snapshot has verified.
    verifies_all: bool,
    /// The numbers of the segments that have been queued.
    tried: BTreeSet<u32>,
    /// Those that have yet to be linked.
    queue: Vec<u32>,
    has_warned: bool,
    /// The links that exist in `folder`, by segment number.
    linked: BTreeMap<u32, LinkedSegment>,
    /// The bytes that the current section refers to, by segment.
    section: BTreeMap<u32, u64>,
    /// What the finished sections refer to.
    used: Links,
}

impl Linker {
    /// `ends_segment` makes the active segment eligible too, for tests.
    pub(crate) fn new(
        task: TaskContext,
        log: Arc<SpillLog>,
        folder: PathBuf,
        verifies_all: bool,
        ends_segment: bool,
    ) -> Linker {
        log.lock().is_linking = true;
        if ends_segment {
            log.lock_for_work().end_segment();
        }

        Linker {
            task,
            log,
            folder,
            verifies_all,
            tried: BTreeSet::new(),
            queue: Vec::new(),
            has_warned: false,
            linked: BTreeMap::new(),
            section: BTreeMap::new(),
            used: Links::default(),
        }
    }

    /// Tries to link one more segment, and appends its item to `out`. Returns `false` once, when it
    /// has tried all that were finished at its first call, so that a busy log cannot hold up the
    /// snapshot.
    pub(crate) async fn link_next(&mut self, out: &mut Vec<u8>) -> bool {
        if self.queue.is_empty() {
            self.queue_untried();
        }
        if let Some(number) = self.queue.pop() {
            self.link(number, out).await;
        }
        !self.queue.is_empty()
    }

    fn queue_untried(&mut self) {
        let state = self.log.lock();
        let eligible = state
            .finished_segments()
            .filter(|(_, segment)| segment.live_bytes > 0 && state.may_share(segment))
            .map(|(number, _)| number);
        let unfinished = state.active.filter(|_| is_injected(Bug::OpenSegmentLinked));
        for number in eligible.chain(unfinished) {
            if self.tried.insert(number) {
                self.queue.push(number);
            }
        }
    }

    /// Makes a segment usable by the snapshot, and appends its item to `out`. Returns `None` if its
    /// values must be copied instead.
    async fn link(&mut self, number: u32, out: &mut Vec<u8>) -> Option<()> {
        let (source, file, is_durable) = {
            let state = self.log.lock();
            // It may have been deleted since it was queued.
            let segment = state.segments.get(&number)?;
            (
                segment.file.clone(),
                segment.as_linked(),
                segment.is_durable,
            )
        };
        let path = self.folder.join(file.name());
        self.create_link(&source, &path).await?;
        // From here on, `finish` removes the link unless an item uses it.
        self.linked.insert(number, file);
        let is_trusted = (is_durable && !self.verifies_all) || is_injected(Bug::OpenSegmentLinked);
        let is_sound = is_trusted
            || match self.make_durable(&path, file).await {
                Ok(is_intact) => is_intact,
                Err(failure) => {
                    tracing::warn!("{failure}");
                    false
                }
            };

        let state = &mut *self.log.lock_for_work();
        // Or it may have been deleted while it was verified.
        let segment = state.segments.get_mut(&number)?;
        if !is_sound {
            tracing::warn!(
                "{} is damaged or cannot be synced; copying its values",
                source.path.display()
            );
            // A second sync could succeed without writing what the first one lost.
            segment.must_compact = true;
            state.needs_review = true;
            return None;
        }
        assert!(
            segment.as_linked() == file || is_injected(Bug::OpenSegmentLinked),
            "a linked segment never changes"
        );
        segment.is_durable = true;
        segment.is_linked = true;
        let file_bytes = u64::from(segment.file_bytes);
        state.space.retained.lock().insert(file.id, file_bytes);
        let item = SegmentItem {
            number,
            entry_bytes: segment.entry_bytes,
            file,
            key: &source.key,
        };
        Item::Segment(item).encode(out);
        Some(())
    }

    async fn create_link(&mut self, source: &SegmentFile, path: &Path) -> Option<()> {
        let Err(failure) = self.task.link(&source.path, path).await else {
            return Some(());
        };
        // Compaction may have deleted it, and a reload may have adopted it twice.
        let is_expected = matches!(
            failure.cause.kind(),
            ErrorKind::NotFound | ErrorKind::AlreadyExists
        );
        if !is_expected && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!("the snapshot copies cold data: {failure}");
        }
        is_injected(Bug::LinkFailureIgnored).then_some(())
    }

    /// Returns whether the file has the expected contents.
    async fn make_durable(&self, path: &Path, file: LinkedSegment) -> Result<bool, FileFailure> {
        if !is_injected(Bug::SegmentNotSynced) {
            let open = self.task.open(path, true).await?;
            self.task.ask(FileRequest::Sync { file: open.file }).await?;
        }
        Ok(is_injected(Bug::SegmentNotVerified) || is_intact(&self.task, path, file).await?)
    }

    /// Counts the next item of the finished file.
    pub(crate) fn count(&mut self, item: &Item<'_>) {
        match item {
            Item::Cold(location, _) => {
                *self.section.entry(location.segment).or_default() +=
                    u64::from(stored_bytes(location.len))
            }
            Item::Plain(SnapshotItem::SectionStart { .. }) => self.section.clear(),
            Item::Plain(SnapshotItem::SectionEnd { .. }) => {
                self.used
                    .segments
                    .extend(self.section.keys().map(|number| self.linked[number]));
                self.used.live_bytes += self.section.values().sum::<u64>();
            }
            _ => {}
        }
    }

    /// Removes the links that no counted item uses, and makes the others durable.
    pub(crate) async fn finish(&mut self) -> Result<Links, FileFailure> {
        for file in self.linked.values() {
            if !self.used.segments.contains(file) {
                self.task.unlink(&self.folder.join(file.name())).await?;
            }
        }
        self.task.sync_directory(&self.folder).await?;
        Ok(std::mem::take(&mut self.used))
    }
}

impl Drop for Linker {
    fn drop(&mut self) {
        let mut state = self.log.lock();
        state.is_linking = false;
        for segment in state.segments.values_mut() {
            segment.is_linked = false;
        }
    }
}

/// Reads a whole segment, bypassing the page cache if possible, and compares its checksum.
pub(super) async fn is_intact(
    task: &TaskContext,
    path: &Path,
    expected: LinkedSegment,
) -> Result<bool, FileFailure> {
    let mut chunks = Chunks::open(task, path, 0, true).await?;
    let mut found = expected.emptied();
    while let Some(chunk) = chunks.next().await? {
        for slice in chunk.chunks(VERIFY_BYTES) {
            found.extend(slice, expected);
            task.yield_now().await;
        }
        chunks.recycle(chunk);
    }
    Ok(found == expected)
}
