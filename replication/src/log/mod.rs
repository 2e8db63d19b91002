//! The Raft log: append-only segment files, a cache of recent entries, and a group-commit writer.
//!
//! A record takes effect in memory when it is pushed, and becomes durable later, in order. An entry
//! stays in the cache at least until it is synced, so every entry is either cached or in the index.

pub(crate) mod batch;
mod frame_lanes;
mod index;
pub(crate) mod record;
pub(crate) mod recovery;
pub(crate) mod segment;
mod space;
mod state;
#[cfg(test)]
mod tests;
mod writer;

use crate::platform::Platform;
use crate::runtime::Signal;
use crate::{Codec, Config, Error, Limits, MemberId};
use index::Index;
use record::{Entry, HardState, Record};
use recovery::Recovered;
use state::LogState;
use std::cell::{Cell, Ref, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use writer::NextSegment;

/// The subdirectory of the data directory that holds the Raft log and received snapshots.
pub const LOG_DIR: &str = "raft";

/// Work for the writer.
enum Queued {
    Record(Record),
    /// Runs once all earlier records are durable.
    Callback(Box<dyn FnOnce()>),
    /// Ends a [`Log::sync`]. The records before it are written even on a full disk.
    Sync(tokio::sync::oneshot::Sender<()>),
    /// Starts a segment with these records.
    Rotate(Vec<Record>),
}

#[derive(Clone, Copy, Default)]
pub(crate) struct WriterStats {
    pub(crate) syncs: u64,
    pub(crate) written_bytes: u64,
    pub(crate) synced_index: u64,
    /// The index of the newest snapshot whose record is durable.
    pub(crate) snapshot_index: u64,
    /// There is no space for a new segment.
    pub(crate) disk_full: bool,
}

/// The newest entries, without gaps.
#[derive(Default)]
struct Cache {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl Cache {
    /// Removes entries outside `indexes`, and the oldest ones while at least `bytes` remain.
    fn retain(&mut self, indexes: Range<u64>, bytes: usize) {
        while let Some(last) = self
            .entries
            .back()
            .filter(|last| last.position.index >= indexes.end)
        {
            self.bytes -= last.bytes();
            self.entries.pop_back();
        }
        while let Some(first) = self.entries.front().filter(|first| {
            first.position.index < indexes.start || self.bytes - first.bytes() >= bytes
        }) {
            self.bytes -= first.bytes();
            self.entries.pop_front();
        }
    }
}

pub(crate) struct Log {
    platform: Rc<dyn Platform>,
    codec: Arc<dyn Codec>,
    dir: PathBuf,
    limits: Limits,
    state: RefCell<LogState>,
    index: RefCell<Index>,
    cache: RefCell<Cache>,
    queue: RefCell<VecDeque<Queued>>,
    unsynced_bytes: Cell<usize>,
    stats: Cell<WriterStats>,
    space: space::Space,
    work: Signal,
}

impl Log {
    /// Recovers the log, or chooses a new identity. No segment is created until [`Log::write`]
    /// runs.
    pub(crate) async fn open(
        platform: Rc<dyn Platform>,
        config: &Config,
    ) -> Result<(Log, NextSegment), Error> {
        let disk = platform.disk();
        let dir = config.dir.join(LOG_DIR);
        disk.create_dir(&dir)
            .await
            .map_err(Error::io("create", &dir))?;
        disk.sync_dir(&config.dir)
            .await
            .map_err(Error::io("sync", &config.dir))?;
        let names = disk.list(&dir).await.map_err(Error::io("list", &dir))?;
        let mut numbers: Vec<u64> = names
            .iter()
            .filter_map(|name| segment::number_of(name))
            .collect();
        numbers.sort_unstable();
        let mut recovered = Recovered::default();
        for number in numbers {
            recovered
                .scan(&*disk, &*config.codec, dir.join(segment::file_name(number)))
                .await?;
        }
        recovered.check_start()?;
        let number = recovered.next_segment();
        let Recovered {
            mut state,
            index,
            next_frame,
            torn,
            ..
        } = recovered;
        let previous = index
            .segments
            .back()
            .map(|last| (last.segment.path.clone(), last.bytes));
        if let Some((path, bytes)) = &previous {
            // The previous process may have been killed before its last write or rename was synced.
            let (file, _) = disk.open(path).await.map_err(Error::io("open", path))?;
            file.sync().await.map_err(Error::io("sync", path))?;
            disk.sync_dir(&dir).await.map_err(Error::io("sync", &dir))?;
            if !torn {
                let _ = disk.trim(path, *bytes).await;
            }
        } else {
            state.hard.id = MemberId(platform.random().max(1));
        }
        let stats = WriterStats {
            synced_index: state.last_index(),
            snapshot_index: state.hard.snapshot.index(),
            ..Default::default()
        };
        let log = Log {
            platform,
            codec: config.codec.clone(),
            dir,
            limits: config.limits,
            state: RefCell::new(state),
            index: RefCell::new(index),
            cache: RefCell::default(),
            queue: RefCell::default(),
            unsynced_bytes: Cell::new(0),
            stats: Cell::new(stats),
            space: space::Space::default(),
            work: Signal::default(),
        };
        Ok((
            log,
            NextSegment {
                number,
                first_frame: next_frame,
            },
        ))
    }

    pub(crate) fn state(&self) -> Ref<'_, LogState> {
        self.state.borrow()
    }

    pub(crate) fn stats(&self) -> WriterStats {
        self.stats.get()
    }

    pub(crate) fn unsynced_bytes(&self) -> usize {
        self.unsynced_bytes.get()
    }

    pub(crate) fn disk_bytes(&self) -> u64 {
        self.index
            .borrow()
            .segments
            .iter()
            .map(|segment| segment.bytes)
            .sum()
    }

    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        self.index.borrow().bytes_after(index)
    }

    /// The size of the segments that a purge up to `index` would make obsolete.
    pub(crate) fn obsolete_bytes(&self, index: u64) -> u64 {
        self.index.borrow().obsolete_bytes(index)
    }

    /// Whether a vote, the record of a snapshot, startup or shutdown waits for the writer.
    fn has_awaited_records(&self) -> bool {
        self.queue
            .borrow()
            .iter()
            .any(|item| matches!(item, Queued::Sync(_)))
    }

    fn enqueue(&self, item: Queued) {
        self.queue.borrow_mut().push_back(item);
        self.work.notify();
    }

    fn trim_cache(&self) {
        let state = self.state();
        let bytes = self.limits.cache_bytes.max(self.unsynced_bytes());
        self.cache
            .borrow_mut()
            .retain(state.base().index + 1..state.last_index() + 1, bytes);
    }

    pub(crate) fn push(&self, record: Record) -> Result<(), &'static str> {
        self.state.borrow_mut().apply(&record)?;
        self.unsynced_bytes.update(|bytes| bytes + record.bytes());
        if let Record::Entry(entry) = &record {
            let mut cache = self.cache.borrow_mut();
            cache.bytes += entry.bytes();
            cache.entries.push_back(entry.clone());
        }
        self.trim_cache();
        self.enqueue(Queued::Record(record));
        Ok(())
    }

    /// Advances the commit index. The writer persists it with the next frame.
    pub(crate) fn commit(&self, index: u64) -> Result<(), &'static str> {
        self.work.notify();
        self.state.borrow_mut().apply(&Record::Commit(index))
    }

    pub(crate) fn on_synced(&self, callback: impl FnOnce() + 'static) {
        self.enqueue(Queued::Callback(Box::new(callback)));
    }

    /// Waits until all records and the commit index are durable.
    pub(crate) async fn sync(&self) {
        let commit = self.state().commit;
        self.push(Record::Commit(commit))
            .expect("the log covers its commit index");
        let (sender, receiver) = tokio::sync::oneshot::channel();
        self.enqueue(Queued::Sync(sender));
        if receiver.await.is_err() {
            // The writer failed, which stops the shard.
            std::future::pending::<()>().await;
        }
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut HardState)) {
        let mut hard = Box::new(self.state().hard.clone());
        change(&mut hard);
        self.push(Record::State(hard))
            .expect("a state record always applies");
    }

    /// Forgets the entries up to `index`, which a snapshot must cover.
    pub(crate) fn purge(&self, index: u64) {
        self.state.borrow_mut().purge(index);
        self.trim_cache();
    }

    /// Deletes or archives the segments that hold only purged entries.
    pub(crate) async fn remove_obsolete_segments(&self, archive: bool) -> Result<(), Error> {
        let disk = self.platform.disk();
        loop {
            let purged = self.state().base().index.min(self.stats().snapshot_index);
            let Some(segment) = self.index.borrow_mut().pop_obsolete(purged) else {
                return Ok(());
            };
            let path = &segment.path;
            let removed = if archive {
                disk.rename(path, &path.with_extension("log.kept")).await
            } else {
                disk.remove(path).await
            };
            removed.map_err(Error::io("remove", path))?;
            // Syncing each removal prevents a gap after a power loss.
            disk.sync_dir(&self.dir)
                .await
                .map_err(Error::io("sync", &self.dir))?;
        }
    }

    /// Reads a prefix of `wanted` of bounded size. It is empty only if the first entry was purged
    /// or truncated.
    pub(crate) async fn read(&self, wanted: Range<u64>) -> Result<Vec<Entry>, Error> {
        let is_present =
            || (self.state().base().index + 1..=self.state().last_index()).contains(&wanted.start);
        if wanted.is_empty() || !is_present() {
            return Ok(Vec::new());
        }
        let first_cached = self.state().last_index() + 1 - self.cache.borrow().entries.len() as u64;
        if let Some(skipped) = wanted.start.checked_sub(first_cached) {
            let mut bytes = 0;
            let fits = |entry: &&Entry| {
                let has_capacity = bytes < self.limits.fragment_bytes;
                bytes += entry.bytes();
                has_capacity && entry.position.index < wanted.end
            };
            return Ok(self
                .cache
                .borrow()
                .entries
                .range(skipped as usize..)
                .take_while(fits)
                .cloned()
                .collect());
        }
        let extent = self
            .index
            .borrow()
            .find(wanted.start)
            .expect("an entry that is not cached is indexed");
        let entries = extent
            .read(
                &*self.platform.disk(),
                &*self.codec,
                wanted.start..wanted.end.min(first_cached),
            )
            .await;
        if is_present() {
            entries
        } else {
            Ok(Vec::new())
        }
    }
}
