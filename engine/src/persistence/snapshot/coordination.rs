//! Snapshot state shared by all cores: requests, progress and the last result.

use super::final_save::FinalSave;
use super::writer::Written;
use crate::config::settings::Settings;
use crate::mesh::slot_map::SlotMap;
use shards::wal::{Generation, Lsn, Manifest, StreamId};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// Snapshot state shared by all cores.
#[derive(Default)]
pub struct Snapshots {
    /// The number of snapshots started. Every core takes part in each.
    begun: AtomicU64,
    /// The number of snapshots finished or failed.
    ended: AtomicU64,
    /// Mirrors `Progress::failure`, so that the request path needs no lock.
    failed: AtomicBool,
    cancelled: AtomicBool,
    wanted: AtomicBool,
    /// The requested snapshot is a WAL rewrite.
    rewrites: AtomicBool,
    /// The base snapshot needed after logging was enabled on existing data: its number, `u64::MAX` until it is requested, or 0 if
    /// none is needed.
    base: AtomicU64,
    /// The replication shard has asked for a snapshot.
    compaction: AtomicBool,
    meeting: Mutex<Coordination>,
}

/// The results that the cores exchange.
#[derive(Default)]
struct Coordination {
    /// The data directory has been recovered.
    open: bool,
    making: Option<InProgress>,
    /// Retained snapshots, oldest first.
    kept: Vec<Arc<RetainedSnapshot>>,
    id_next: u64,
    progress: Progress,
}

/// The snapshot that is being made.
#[derive(Default)]
struct InProgress {
    id: u64,
    /// The snapshot is a WAL rewrite.
    rewrites: bool,
    prepared: Vec<(StreamId, Lsn)>,
    written: Vec<Written>,
    failure: Option<String>,
    /// Cores whose part failed or was cancelled.
    given_up: u16,
    /// The oldest retained snapshot, set when this one commits.
    floor: Option<Arc<RetainedSnapshot>>,
    /// Cores that have removed their obsolete WAL segments.
    compacted: u16,
    /// The Raft log refers to the snapshot.
    is_recorded: bool,
}

/// The output of all cores.
pub(crate) struct Together {
    pub(crate) files: Vec<Written>,
    /// The LSN at which each WAL continues the snapshot.
    pub(crate) log_start: Vec<(StreamId, Lsn)>,
}

/// The metadata of a retained snapshot that compaction needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RetainedSnapshot {
    pub(crate) id: u64,
    pub(crate) generation: Generation,
    pub(crate) log_start: Vec<(StreamId, Lsn)>,
}

/// Snapshot status for `INFO`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The time of the last successful snapshot in Unix milliseconds, or 0.
    pub saved_ms: u64,
    /// The start of the snapshot in progress, on the entry clock.
    pub begun_ms: Option<u64>,
    /// How long the last one took.
    pub took_ms: Option<u64>,
    /// Why the last one failed, if it did.
    pub failure: Option<String>,
    /// Snapshots completed since startup.
    pub count: u64,
}

impl RetainedSnapshot {
    /// What a manifest says of itself.
    pub(crate) fn of(manifest: &Manifest) -> RetainedSnapshot {
        RetainedSnapshot {
            id: manifest.id,
            generation: crate::persistence::recovery::generation_of(manifest),
            log_start: manifest.log_start.clone(),
        }
    }
}

impl Snapshots {
    fn meeting(&self) -> MutexGuard<'_, Coordination> {
        self.meeting.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Recovery is over: these are kept, newest first, and the next has this number.
    pub(crate) fn open(&self, found: &[Manifest], id_next: u64) {
        let mut meeting = self.meeting();
        meeting.open = true;
        meeting.kept = found.iter().rev().map(|manifest| Arc::new(RetainedSnapshot::of(manifest))).collect();
        meeting.id_next = id_next;
        meeting.progress.saved_ms = found.first().map_or(0, |newest| newest.created_ms);
    }

    /// Asks for a snapshot. Its number, counted from 1 since the start; `None` if one is asked for or being made, or there is no
    /// directory.
    pub(crate) fn want(&self, rewrites: bool) -> Option<u64> {
        let meeting = self.meeting();
        if !meeting.open || meeting.making.is_some() || self.wanted.load(Ordering::Acquire) {
            return None;
        }
        self.rewrites.store(rewrites, Ordering::Release);
        self.wanted.store(true, Ordering::Release);
        Some(self.begun() + 1)
    }

    /// Asks for one more after the one under way, if that is for the other purpose. Whether it is. One that has not begun yet is enough
    /// for both.
    pub(crate) fn want_next(&self, rewrites: bool) -> bool {
        let meeting = self.meeting();
        let purpose = match &meeting.making {
            Some(making) => making.rewrites,
            None if self.wanted.load(Ordering::Acquire) => self.rewrites.load(Ordering::Acquire),
            None => return false,
        };
        if purpose == rewrites {
            return false;
        }
        if meeting.making.is_some() {
            self.rewrites.store(rewrites, Ordering::Release);
            self.wanted.store(true, Ordering::Release);
        }
        true
    }

    /// From now on something is logged, and what was there before is in no log: what is durable counts once a snapshot has that.
    pub(crate) fn need_base(&self) {
        self.base.store(u64::MAX, Ordering::Release);
    }

    /// Whether that is so, and there is no such snapshot yet.
    pub(crate) fn needs_base(&self) -> bool {
        self.base.load(Ordering::Acquire) != 0
    }

    /// Whether nobody has asked for it yet.
    pub(crate) fn has_no_base(&self) -> bool {
        self.base.load(Ordering::Acquire) == u64::MAX
    }

    /// Asks for it: every core logs by now. One that is being made was begun before.
    pub(crate) fn want_base(&self) {
        let meeting = self.meeting();
        let is_unannounced = meeting.making.is_some() && self.begun() == self.ended();
        self.base.store(self.begun() + 1 + u64::from(is_unannounced), Ordering::Release);
        self.rewrites.store(true, Ordering::Release);
        self.wanted.store(true, Ordering::Release);
    }

    /// How many were begun.
    pub(crate) fn begun(&self) -> u64 {
        self.begun.load(Ordering::Acquire)
    }

    /// How many have ended.
    pub(crate) fn ended(&self) -> u64 {
        self.ended.load(Ordering::Acquire)
    }

    /// Fails the snapshot in progress, unless all its files are complete.
    pub(crate) fn cancel(&self, why: &str) {
        if let Some(making) = &mut self.meeting().making {
            making.failure.get_or_insert_with(|| why.to_owned());
            self.cancelled.store(true, Ordering::Release);
        }
    }

    /// Asks for a snapshot so that the Raft log can be purged.
    pub(crate) fn request_compaction(&self) {
        self.compaction.store(!self.is_making(), Ordering::Release);
    }

    pub(super) fn take_compaction_request(&self) -> bool {
        self.compaction.swap(false, Ordering::AcqRel)
    }

    /// Notes that the Raft log refers to the snapshot in progress.
    pub(crate) fn set_recorded(&self) {
        if let Some(making) = &mut self.meeting().making {
            making.is_recorded = true;
        }
    }

    pub(super) fn is_recorded(&self) -> bool {
        self.meeting().making.as_ref().is_some_and(|making| making.is_recorded)
    }

    /// Notes that a member has loaded the snapshot at a log index. IDs continue after the index, so that backups do not see one
    /// reused after an installed snapshot has replaced all local ones.
    pub(crate) fn note_loaded(&self, index: u64, created_ms: u64) {
        let mut meeting = self.meeting();
        meeting.id_next = meeting.id_next.max(index + 1);
        meeting.progress.saved_ms = created_ms;
    }

    /// Whether the one under way is to come to nothing.
    pub(crate) fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Acquire)
    }

    /// Whether `stop-writes-on-bgsave-error` currently rejects writes.
    #[inline]
    pub(crate) fn blocks_writes(&self, settings: &Settings) -> bool {
        settings.stops_writes_on_save_error && self.failed.load(Ordering::Acquire) && FinalSave::is_needed(settings, self)
    }

    /// Whether one is under way.
    pub(crate) fn is_making(&self) -> bool {
        self.meeting().making.is_some()
    }

    /// What is told of them.
    pub fn progress(&self) -> Progress {
        self.meeting().progress.clone()
    }

    /// Begins the one that is wanted, if one is: its number in the directory. It is announced once its folder is there.
    pub(crate) fn begin(&self, now_ms: u64) -> Option<u64> {
        if !self.wanted.load(Ordering::Acquire) {
            return None;
        }
        let mut meeting = self.meeting();
        self.wanted.store(false, Ordering::Release);
        let id = meeting.id_next;
        meeting.id_next += 1;
        meeting.making = Some(InProgress { id, rewrites: self.rewrites.load(Ordering::Acquire), ..InProgress::default() });
        meeting.progress.begun_ms = Some(now_ms);
        self.cancelled.store(false, Ordering::Release);
        Some(id)
    }

    /// Its folder is there: every core takes part from now on.
    pub(crate) fn announce(&self) {
        self.begun.fetch_add(1, Ordering::Release);
    }

    /// The number in the directory of the one under way.
    pub(crate) fn id(&self) -> Option<u64> {
        Some(self.meeting().making.as_ref()?.id)
    }

    /// One core's stream is complete before `from`: no command over several cores is under way there.
    pub(crate) fn tell_prepared(&self, stream: StreamId, from: Lsn) {
        if let Some(making) = &mut self.meeting().making {
            making.prepared.push((stream, from));
        }
    }

    /// Whether that is so on every core.
    pub(crate) fn all_prepared(&self, placement: SlotMap) -> bool {
        self.meeting().making.as_ref().is_some_and(|making| making.prepared.len() == usize::from(placement.core_count()))
    }

    /// One core's file is there, and all it shows is durable in the log.
    pub(crate) fn tell_written(&self, written: Written) {
        if let Some(making) = &mut self.meeting().making {
            making.written.push(written);
        }
    }

    /// One core's file has come to nothing, for this reason if it is the first.
    pub(crate) fn give_up(&self, why: Option<String>) {
        if let Some(making) = &mut self.meeting().making {
            making.given_up += 1;
            making.failure = making.failure.take().or(why);
        }
        self.cancelled.store(true, Ordering::Release);
    }

    /// All cores' files and where their logs go on, once all are there; or why not, once nobody works on it any more.
    pub(crate) fn take_written(&self, placement: SlotMap) -> Option<Result<Together, String>> {
        let mut meeting = self.meeting();
        let making = meeting.making.as_mut()?;
        let cores = usize::from(placement.core_count());
        if making.written.len() + usize::from(making.given_up) < cores {
            return None;
        }
        match &making.failure {
            Some(why) => Some(Err(why.clone())),
            None => Some(Ok(Together { files: std::mem::take(&mut making.written), log_start: std::mem::take(&mut making.prepared) })),
        }
    }

    /// The snapshot is durable. Keeps so many, and tells all cores which is the oldest.
    pub(crate) fn commit(&self, manifest: &Manifest, keep: usize) -> Arc<RetainedSnapshot> {
        let mut meeting = self.meeting();
        meeting.kept.push(Arc::new(RetainedSnapshot::of(manifest)));
        let over = meeting.kept.len().saturating_sub(keep.max(1));
        meeting.kept.drain(..over);
        let floor = meeting.kept.first().expect("one was just pushed").clone();
        if let Some(making) = &mut meeting.making {
            making.floor = Some(floor.clone());
        }
        meeting.progress.saved_ms = manifest.created_ms;
        meeting.progress.count += 1;
        if self.begun() >= self.base.load(Ordering::Acquire) {
            self.base.store(0, Ordering::Release);
        }
        floor
    }

    /// The oldest snapshot that is kept, once the one under way is durable.
    pub(crate) fn floor(&self) -> Option<Arc<RetainedSnapshot>> {
        self.meeting().making.as_ref()?.floor.clone()
    }

    /// One core has deleted what nobody needs any more.
    pub(crate) fn tell_compacted(&self) {
        if let Some(making) = &mut self.meeting().making {
            making.compacted += 1;
        }
    }

    /// Whether every core has.
    pub(crate) fn all_compacted(&self, placement: SlotMap) -> bool {
        self.meeting().making.as_ref().is_some_and(|making| making.compacted == placement.core_count())
    }

    /// The one under way has ended. `announced` says whether the cores knew of it.
    pub(crate) fn end(&self, failure: Option<String>, announced: bool, now_ms: u64) {
        let mut meeting = self.meeting();
        meeting.making = None;
        let begun_ms = meeting.progress.begun_ms.take().unwrap_or(now_ms);
        meeting.progress.took_ms = Some(now_ms.saturating_sub(begun_ms));
        self.failed.store(failure.is_some(), Ordering::Release);
        meeting.progress.failure = failure;
        if !announced {
            self.begun.fetch_add(1, Ordering::Release);
        }
        self.ended.fetch_add(1, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_more_is_made_only_for_another_purpose() {
        let (save, rewrite) = (false, true);
        let snapshots = Snapshots::default();
        assert!(snapshots.want(save).is_none() && !snapshots.want_next(rewrite), "there is no directory");
        snapshots.open(&[], 1);
        assert_eq!(snapshots.want(save), Some(1));
        assert!(snapshots.want_next(rewrite), "the one that will begin does for both");
        assert_eq!(snapshots.begin(0), Some(1));
        assert!(snapshots.begin(0).is_none());
        assert!(!snapshots.want_next(save) && snapshots.want(save).is_none());
        assert!(snapshots.want_next(rewrite) && snapshots.want_next(rewrite), "after the one that is being made");
        snapshots.end(None, true, 0);
        assert_eq!(snapshots.begin(0), Some(2));
        assert!(!snapshots.want_next(rewrite) && snapshots.want(rewrite).is_none(), "that is what is being done");
        assert!(snapshots.want_next(save));
    }
}
