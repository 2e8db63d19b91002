//! Opens the segments of a snapshot file that is being loaded, and makes them part of the core's
//! log where possible.
//!
//! The entries of an *adopted* segment stay on disk: it is linked into the spill folder, and each
//! entry gets a new ID. Those of any other segment must be read. That is the case if the server has
//! no log or too small a one, if several cores divide the file, or if the link fails.
//!
//! An adopted segment starts without live entries, and gains them as the snapshot's items arrive.
//! Until the adopter is dropped it is marked as *loading*, so that it is not deleted as empty.

use super::linker::is_intact;
use super::segment::{Segment, SegmentFile, file_name, stored_bytes};
use super::{SpillLog, SpillSpace};
use crate::data_dir::DataDir;
use crate::recovery::{DamageKind, RecoveryError, RecoveryState};
use crate::task::{Open, TaskContext};
use base::fault_injection::{Bug, is_injected};
use netio::{FileDone, FileFailure};
use shards::Shard;
use shards::cold::{Location, SpillId, SpillOptions};
use shards::snapshot::incremental::SegmentItem;
use shards::wal::Links;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

/// Above the largest segment with the largest last entry.
const FILE_BYTES_MAX: u64 = 128 << 20;
/// The snapshot of a full server can be slightly above its capacity. It is still adopted if the
/// excess is within this fraction of the disk limit.
const EXCESS_DIVISOR: u64 = 32;
/// The memory for cold values during a dry run.
const DRY_RUN_BUFFER_BYTES: usize = 1 << 20;

/// The segments of one snapshot file, by their numbers in it.
pub(crate) struct Adopter {
    task: TaskContext,
    directory: DataDir,
    folder: PathBuf,
    links: Links,
    /// `None` if nothing is adopted.
    log: Option<Arc<SpillLog>>,
    /// Their numbers in the log.
    adopted: BTreeMap<u32, u32>,
    /// The segments that are not adopted.
    others: BTreeMap<u32, (Arc<SegmentFile>, Open)>,
}

impl Adopter {
    /// `is_only_reader` if no other core loads a part of the file. A segment belongs to one log.
    pub(crate) async fn new(
        task: &TaskContext,
        directory: &DataDir,
        folder: &Path,
        links: Links,
        is_only_reader: bool,
    ) -> Adopter {
        let is_dry_run = task.is_read_only();
        let log = task.with_shard(move |state| {
            if is_dry_run && !state.shard.spills() {
                attach_dry_run_log(state.shard);
            }
            (SpillLog::of(state.shard), state.settings.memory_bytes_max)
        });
        let (log, memory_bytes_max) = log.await;
        let fits = |space: &SpillSpace| {
            links.live_bytes <= space.live_bytes_max() + space.limit_bytes / EXCESS_DIVISOR
        };
        let log = log.filter(|log| is_dry_run || fits(&log.lock().space));
        if log.is_none() && links.live_bytes > 0 && memory_bytes_max > 0 {
            // Every core reads the same manifest, once for each of its files.
            static WARNING: Once = Once::new();
            let mib = links.live_bytes.div_ceil(1 << 20);
            WARNING.call_once(|| {
                tracing::warn!(
                    "disk-limit is missing or too small for the snapshot's {mib} MiB of cold data; \
                     maxmemory-policy evicts keys or rejects writes if the rest exceeds maxmemory"
                );
            });
        }
        let log = log.filter(|_| is_dry_run || is_only_reader);

        Adopter {
            task: task.clone(),
            directory: directory.clone(),
            folder: folder.to_owned(),
            links,
            log,
            adopted: BTreeMap::new(),
            others: BTreeMap::new(),
        }
    }

    /// Opens a segment, unless the manifest omits it because no item uses it.
    pub(crate) async fn open(
        &mut self,
        item: SegmentItem<'_>,
        progress: &RecoveryState,
    ) -> Result<(), RecoveryError> {
        if self.adopted.contains_key(&item.number) || !self.links.segments.contains(&item.file) {
            return Ok(());
        }
        let path = self.folder.join(item.file.name());
        let (open, blocking) = match self.task.open_blocking(&path).await {
            Err(failure) if failure.cause.kind() == ErrorKind::NotFound => {
                return Err(self.damage(&path, 0, "the file is missing"));
            }
            opened => opened?,
        };
        let bytes = open.traits.bytes;
        let expected = u64::from(item.file.bytes);
        // A file is preallocated, so it may be longer than its contents.
        let has_valid_size = (expected.max(1)..=FILE_BYTES_MAX).contains(&bytes);
        if !has_valid_size && !is_injected(Bug::TruncatedSegmentAdopted) {
            let why = format!("it has {bytes} bytes instead of {expected}");
            return Err(self.damage(&path, bytes.min(expected), &why));
        }
        // A dry run reads the values of a damaged segment, to find those that are lost.
        let is_usable = !self.task.is_read_only()
            || progress
                .verify_once(&path, is_intact(&self.task, &path, item.file))
                .await?;
        let file = |path| {
            Arc::new(SegmentFile::new(
                open.file,
                path,
                open.traits.align_bytes,
                blocking,
                item.key,
            ))
        };
        if is_usable
            && let Some(log) = &self.log
            && let Ok((number, link)) = self.link(log, &path).await
        {
            let segment = Segment {
                end: item.file.bytes,
                crc32c: item.file.crc32c,
                entry_bytes: item.entry_bytes,
                is_durable: true,
                is_loading: true,
                ..Segment::new(file(link), item.file.id, bytes as u32)
            };
            log.lock().segments.insert(number, segment);
            self.adopted.insert(item.number, number);
            // A dry run has no driver to close the file, and uses only the blocking handle.
            if !self.task.is_read_only() {
                open.release();
            }
        } else {
            self.others.insert(item.number, (file(path), open));
        }
        Ok(())
    }

    /// The error for an unusable segment.
    pub(crate) fn damage(&self, path: &Path, at: u64, why: &str) -> RecoveryError {
        let is_only_copy =
            self.links.has_unlogged_data && !is_injected(Bug::FallbackLosesUnloggedData);
        let kind = if is_only_copy {
            DamageKind::UnloggedData
        } else {
            DamageKind::Other
        };
        RecoveryError::damaged(self.directory.root(), path.to_owned(), at, why).with_kind(kind)
    }

    /// Gives a segment a number and a name in the log.
    async fn link(&self, log: &SpillLog, path: &Path) -> Result<(u32, PathBuf), FileFailure> {
        let number = log.lock().next_segment_number();
        let name = file_name(log.lock().core, number);
        let link = self.directory.spill().join(name);
        if self.adopted.is_empty() {
            self.task.make_directory(&self.directory.spill()).await?;
        }
        self.task.link(path, &link).await?;
        Ok((number, link))
    }

    /// Adds an entry to the log. `None` unless it is within an adopted segment.
    pub(crate) fn adopt(&self, location: Location) -> Option<SpillId> {
        let number = *self.adopted.get(&location.segment)?;
        let state = &mut *self.log.as_ref()?.lock();
        let segment = state.segments.get_mut(&number)?;
        // The location comes from the disk, so it is checked, not asserted.
        if end_of(location) > segment.end.into() {
            return None;
        }
        let stored = stored_bytes(location.len);
        // More live bytes than the segment holds would mean that entries overlap.
        if segment.live_bytes + stored > segment.end {
            return None;
        }
        let id = state.slots.next_id()?;
        segment.add(id, stored);
        state.stats.live_bytes += u64::from(stored);
        Some(state.slots.insert(Location {
            segment: number,
            ..location
        }))
    }

    /// Starts to read an entry, if it is within a segment that was not adopted. A damaged one
    /// yields the path of its file.
    pub(crate) fn read(
        &self,
        location: Location,
    ) -> Option<impl Future<Output = Result<Result<Vec<u8>, PathBuf>, FileFailure>> + use<>> {
        let (file, open) = self.others.get(&location.segment)?;
        if end_of(location) > open.traits.bytes {
            return None;
        }
        let file = file.clone();
        let extent = file.extent(location);
        let completion = self.task.begin(file.read_request(&extent));
        Some(async move {
            let FileDone::Read { buffer } = completion.await? else {
                unreachable!("the request was a read")
            };
            Ok(file
                .decode(location, &buffer, extent.start)
                .map_err(|_| file.path.clone()))
        })
    }
}

impl Drop for Adopter {
    /// Hands the segments to the log's driver, whether or not the load succeeded.
    fn drop(&mut self) {
        let Some(log) = &self.log else { return };
        let state = &mut *log.lock_for_work();
        for segment in state
            .segments
            .values_mut()
            .filter(|segment| segment.is_loading)
        {
            // The files exist already, so they count even beyond the limit.
            state.space.take(segment.file_bytes, true);
            state.stats.file_bytes += u64::from(segment.file_bytes);
            segment.is_loading = false;
            state.has_adopted = true;
            state.needs_review = true;
        }
    }
}

/// Gives a dry run's shard a log without a limit or a driver, so that cold data need not fit in
/// memory.
fn attach_dry_run_log(shard: &mut Shard) {
    let space = Arc::new(SpillSpace::new(u64::MAX, 1));
    let log = SpillLog::new(space, 0, DRY_RUN_BUFFER_BYTES);
    let options = SpillOptions {
        spills_all: false,
        copies_bytes_max: DRY_RUN_BUFFER_BYTES,
    };
    shard.residency_mut().attach(Arc::new(log), options);
}

/// The end of an entry whose location has not been validated.
fn end_of(Location { offset, len, .. }: Location) -> u64 {
    u64::from(offset) + u64::from(len) + u64::from(stored_bytes(0))
}
