//! Opens the segments of a snapshot file that is being loaded, and makes them part of the core's
//! log where possible.
//!
//! The entries of an *adopted* segment stay on disk. Those of any other segment must be read.

use super::linker::is_intact;
use super::segment::{Segment, SegmentFile, buffer_for, file_name, stored_bytes};
use super::{SpillLog, SpillSpace};
use crate::data_dir::DataDir;
use crate::recovery::{RecoveryError, RecoveryState, UNLOGGED_ADVICE};
use crate::task::{Open, TaskContext};
use base::fault_injection::{SpillBug, spill_bug};
use netio::{FileDone, FileFailure, FileRequest};
use shards::cold::{Location, SpillId, SpillOptions};
use shards::snapshot::incremental::SegmentItem;
use shards::wal::Links;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

/// Above the largest segment with the largest last entry.
const FILE_BYTES_MAX: u64 = 128 << 20;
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
                let log = SpillLog::new(
                    Arc::new(SpillSpace::new(u64::MAX, 1)),
                    0,
                    DRY_RUN_BUFFER_BYTES,
                );
                state.shard.attach_spill(
                    Arc::new(log),
                    SpillOptions {
                        spills_all: false,
                        copies_bytes_max: DRY_RUN_BUFFER_BYTES,
                    },
                );
            }
            (SpillLog::of(state.shard), state.settings.memory_bytes_max)
        });
        let (log, memory_bytes_max) = log.await;
        // The snapshot of a full server can be slightly above its capacity.
        let fits = |space: &SpillSpace| {
            links.live_bytes <= space.live_bytes_max() + space.limit_bytes / 32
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
        let (adopted, others) = Default::default();
        Adopter {
            task: task.clone(),
            directory: directory.clone(),
            folder: folder.to_owned(),
            links,
            log,
            adopted,
            others,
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
        if !(expected.max(1)..=FILE_BYTES_MAX).contains(&bytes)
            && !spill_bug(SpillBug::TruncatedSegmentAdopted)
        {
            return Err(self.damage(
                &path,
                bytes.min(expected),
                &format!("it has {bytes} bytes instead of {expected}"),
            ));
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
            let end = item.file.bytes;
            let crc32c = item.file.crc32c;
            let entry_bytes = item.entry_bytes;
            let empty = Segment::new(file(link), item.file.id, bytes as u32);
            log.lock().segments.insert(
                number,
                Segment {
                    end,
                    crc32c,
                    entry_bytes,
                    is_durable: true,
                    is_loading: true,
                    ..empty
                },
            );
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
            self.links.has_unlogged_data && !spill_bug(SpillBug::FallbackLosesUnloggedData);
        let why = if is_only_copy {
            format!("{why}; {UNLOGGED_ADVICE}")
        } else {
            why.to_owned()
        };
        RecoveryError::damaged(self.directory.root(), path.to_owned(), at, why)
    }

    /// Gives a segment a number and a name in the log.
    async fn link(&self, log: &SpillLog, path: &Path) -> Result<(u32, PathBuf), FileFailure> {
        let number = log.lock().next_segment_number();
        let link = self
            .directory
            .spill()
            .join(file_name(log.lock().core, number));
        if self.adopted.is_empty() {
            self.task.make_directory(&self.directory.spill()).await?;
        }
        self.task.link(path, &link).await.map(|()| (number, link))
    }

    /// Adds an entry to the log. `None` unless it is within an adopted segment.
    pub(crate) fn adopt(&self, location: Location) -> Option<SpillId> {
        let number = *self.adopted.get(&location.segment)?;
        let state = &mut *self.log.as_ref()?.lock();
        let segment = state
            .segments
            .get_mut(&number)
            .filter(|segment| end_of(location) <= segment.end.into())?;
        let stored = stored_bytes(location.len);
        let id = state
            .slots
            .next_id()
            .filter(|_| segment.live_bytes + stored <= segment.end)?;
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
        let (file, _) = self
            .others
            .get(&location.segment)
            .filter(|(_, open)| end_of(location) <= open.traits.bytes)?;
        let (file, extent) = (file.clone(), file.extent(location));
        let answer = self.task.begin(FileRequest::Read {
            file: file.id,
            at: extent.start.into(),
            buffer: buffer_for(&extent),
        });
        Some(async move {
            let FileDone::Read { buffer } = answer.await? else {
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
            state.space.take(segment.file_bytes, true);
            state.stats.file_bytes += u64::from(segment.file_bytes);
            segment.is_loading = false;
            state.has_adopted = true;
            state.needs_review = true;
        }
    }
}

/// The end of an entry whose location has not been validated.
fn end_of(Location { offset, len, .. }: Location) -> u64 {
    u64::from(offset) + u64::from(len) + u64::from(stored_bytes(0))
}
