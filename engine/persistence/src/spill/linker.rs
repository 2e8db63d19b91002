//! Hard-links a log's finished segments into the snapshot that is being written.
//!
//! The snapshot refers to a segment only once it is linked, synced and read back. It copies the
//! values of any other segment, so a failure here costs only time, and compaction never waits for a
//! snapshot.

use super::SpillLog;
use super::segment::{SegmentFile, stored_bytes};
use crate::recovery::Chunks;
use crate::task::TaskContext;
use base::fault_injection::{SpillBug, spill_bug};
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
    /// The numbers of the segments that were tried, and of those that remain of the last listing.
    tried: BTreeSet<u32>,
    queue: Vec<u32>,
    has_warned: bool,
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
        let (tried, queue, linked, section, used) = Default::default();
        Linker {
            task,
            log,
            folder,
            verifies_all,
            tried,
            queue,
            has_warned: false,
            linked,
            section,
            used,
        }
    }

    /// Tries to link one more segment, and appends its item to `out`. Returns `false` once, when it
    /// has tried all that were finished at its first call, so that a busy log cannot hold up the
    /// snapshot.
    pub(crate) async fn link_next(&mut self, out: &mut Vec<u8>) -> bool {
        if self.queue.is_empty() {
            let state = self.log.lock();
            let eligible = state
                .finished_segments()
                .filter(|(_, segment)| segment.live_bytes > 0 && state.may_share(segment));
            let numbers = eligible.map(|(number, _)| number).chain(
                state
                    .active
                    .filter(|_| spill_bug(SpillBug::OpenSegmentLinked)),
            );
            self.queue
                .extend(numbers.filter(|number| self.tried.insert(*number)));
        }
        if let Some(number) = self.queue.pop() {
            self.link(number, out).await;
        }
        !self.queue.is_empty()
    }

    async fn link(&mut self, number: u32, out: &mut Vec<u8>) -> Option<()> {
        let (source, file, is_durable) = self
            .log
            .lock()
            .segments
            .get(&number)
            .map(|found| (found.file.clone(), found.as_linked(), found.is_durable))?;
        let path = self.folder.join(file.name());
        self.create_link(&source, &path).await?;
        self.linked.insert(number, file);
        let is_trusted =
            (is_durable && !self.verifies_all) || spill_bug(SpillBug::OpenSegmentLinked);
        let is_sound = is_trusted
            || self
                .make_durable(&path, file)
                .await
                .inspect_err(|failure| tracing::warn!("{failure}"))
                .unwrap_or(false);
        let state = &mut *self.log.lock_for_work();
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
        segment.is_durable = true;
        segment.is_linked = true;
        state
            .space
            .retained
            .lock()
            .insert(file.id, segment.file_bytes.into());
        Item::Segment(SegmentItem {
            number,
            entry_bytes: segment.entry_bytes,
            file,
            key: &source.key,
        })
        .encode(out);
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
        spill_bug(SpillBug::LinkFailureIgnored).then_some(())
    }

    /// Returns whether the file has the expected contents.
    async fn make_durable(&self, path: &Path, file: LinkedSegment) -> Result<bool, FileFailure> {
        if !spill_bug(SpillBug::SegmentNotSynced) {
            let open = self.task.open(path, true).await?;
            self.task.ask(FileRequest::Sync { file: open.file }).await?;
        }
        Ok(spill_bug(SpillBug::SegmentNotVerified) || is_intact(&self.task, path, file).await?)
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
        for unused in self
            .linked
            .values()
            .filter(|file| !self.used.segments.contains(file))
        {
            self.task.unlink(&self.folder.join(unused.name())).await?;
        }
        self.task.sync_directory(&self.folder).await?;
        Ok(std::mem::take(&mut self.used))
    }
}

impl Drop for Linker {
    fn drop(&mut self) {
        let mut state = self.log.lock();
        state.is_linking = false;
        state
            .segments
            .values_mut()
            .for_each(|segment| segment.is_linked = false);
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
