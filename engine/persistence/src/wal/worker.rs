//! One core's WAL as the event loop sees it.

use super::disk_space::DiskSpace;
use super::journal::JournalClient;
use super::replicated::{ReplicatedLog, send_age_ns};
use super::writer::{Identity, LogCounts, Writer};
use crate::commit::CommitLog;
use crate::data_dir::DataDir;
use crate::server::{Context, Server, ShardState};
use crate::wal::LogStats;
use crate::wal::buffer::WalBuffer;
use base::mesh::core_set::CoreSet;
use config::settings::Settings;
use netio::{FileDone, FileFailure, Kernel, MonotonicNs};
use replication::BarrierScope;
use shards::wal::{Generation, Lsn, NodeId, StreamId};
use shards::{Db, Shard};

/// One core's WAL. It does nothing until [`Wal::open`], which a server without a data directory
/// never calls.
#[derive(Default)]
pub struct Wal {
    writer: Option<Writer>,
    /// Takes the place of the writer in a replica set.
    replicated: Option<ReplicatedLog>,
    /// The shard's expiry count when the clock was last logged.
    expired_logged: u64,
    /// Why the WAL cannot continue.
    failure: Option<String>,
}

#[inline]
fn expired_count(shard: &Shard) -> u64 {
    shard.counts().expired + shard.counts().expired_fields
}

impl Wal {
    /// Starts this core's WAL for a new generation. No entry gets a clock below `clock_floor_ms`.
    pub fn open<K: Kernel>(
        &mut self,
        cx: &mut Context<'_, K, impl Server>,
        node: NodeId,
        generation: Generation,
        clock_floor_ms: u64,
    ) {
        let ShardState {
            shard,
            wal_buffer,
            settings,
            ..
        } = &mut cx.state;
        shard.note_victims(true);
        shard.note_expired(true);
        wal_buffer.open(clock_floor_ms);
        if let Some(handle) = cx.server.raft() {
            wal_buffer.set_barrier_framing(send_age_ns(handle.stream().is_some()));
            wal_buffer.set_follower(true);
            self.replicated = Some(ReplicatedLog::new(
                handle.clone(),
                cx.id.0,
                cx.placement.slots_of(cx.id),
            ));
            return;
        }
        let identity = Identity {
            directory: DataDir::new(settings.dir.as_ref().expect("a WAL needs a directory")),
            node,
            stream: StreamId {
                generation,
                core: cx.id.0,
            },
            core_count: cx.placement.core_count(),
            partitions: cx.placement.partitions_of(cx.id),
        };
        let journal = JournalClient::new(cx.server.journal_queue(), &identity);
        let mut writer = Writer::new(identity, journal);
        writer.set_segment_bytes(settings.log_segment_bytes);
        writer.set_frame_encoding(settings.log_compression, &settings.keys);
        self.writer = Some(writer);
    }

    /// The Raft log, in a replica set.
    pub(crate) fn replicated(&self) -> Option<&ReplicatedLog> {
        self.replicated.as_ref()
    }

    /// The Raft log of a member whose WAL is open.
    pub fn replicated_mut(&mut self) -> &mut ReplicatedLog {
        self.replicated
            .as_mut()
            .expect("only members use the Raft log")
    }

    /// Stops the worker before it executes another command.
    pub fn fail(&mut self, why: String) {
        self.failure.get_or_insert(why);
    }

    /// Whether [`Wal::open`] was called.
    #[inline]
    pub fn exists(&self) -> bool {
        self.writer.is_some() || self.replicated.is_some()
    }

    /// Whether the first segment is ready for writes.
    pub fn is_open(&self) -> bool {
        self.writer.as_ref().is_some_and(Writer::is_open) || self.replicated.is_some()
    }

    /// Whether [`Wal::close`] was called.
    #[inline]
    pub fn is_closing(&self) -> bool {
        self.writer.as_ref().is_some_and(Writer::is_ending)
            || self.replicated.as_ref().is_some_and(|log| log.is_closing)
    }

    /// Ends the WAL cleanly. Call again until it returns true; nothing may be appended meanwhile.
    pub fn close(&mut self, buffer: &WalBuffer) -> bool {
        if let Some(log) = &mut self.replicated {
            log.is_closing = true;
            return buffer.committed() >= buffer.last();
        }
        self.writer.as_mut().is_none_or(|writer| {
            writer.end();
            writer.is_closed()
        })
    }

    /// Applies new settings. Returns the databases that were not logged before and are now (`None`:
    /// all of them).
    pub fn configure(&mut self, buffer: &mut WalBuffer, settings: &Settings) -> Vec<Option<Db>> {
        if let Some(writer) = &mut self.writer {
            writer.set_segment_bytes(settings.log_segment_bytes);
            writer.set_frame_encoding(settings.log_compression, &settings.keys);
        }
        if let Some(log) = &mut self.replicated {
            log.set_hll_sparse_bytes(settings.pack_limits.hyperloglog, buffer);
        }
        let before = buffer.durability_policy();
        let policy = settings.logging_policy();
        if policy == *before {
            return Vec::new();
        }
        let mut gaps: Vec<_> = before
            .newly_logged(&policy, settings.db_count)
            .map(Some)
            .collect();
        if !before.logs() && !gaps.is_empty() {
            gaps = vec![None];
        }
        buffer.set_durability_policy(policy);
        gaps
    }

    /// Call after [`WalBuffer::place_barrier`].
    pub fn note_barrier(&mut self, scope: BarrierScope, buffer: &mut WalBuffer) {
        if let Some(log) = &mut self.replicated {
            log.note_barrier(scope, buffer);
        }
    }

    /// Starts the write that is due, if any. Returns the cores that must then call
    /// [`Wal::poll_journal`].
    #[must_use]
    pub fn flush<K: Kernel>(&mut self, cx: &mut Context<'_, K, impl Server>) -> CoreSet {
        if let Some(writer) = &mut self.writer {
            let requested = cx.state.wal_buffer.requested();
            writer.pump(cx.kernel, cx.state.wal_buffer, requested, cx.now);
        } else if let Some(log) = &mut self.replicated {
            log.flush(cx.state.wal_buffer, cx.now.monotonic);
        }
        self.journal().map_or_else(CoreSet::default, |journal| {
            journal.take_signals(cx.now.monotonic)
        })
    }

    fn journal(&mut self) -> Option<&mut JournalClient> {
        self.writer.as_mut()?.journal.as_mut()
    }

    /// Acts on a change of the sync journal. Returns whether more entries are synced than before.
    pub fn poll_journal<K: Kernel>(&mut self, cx: &mut Context<'_, K, impl Server>) -> bool {
        let Some(journal) = self.journal() else {
            return false;
        };
        match journal.poll(cx.kernel, &mut cx.state, cx.now) {
            Ok(durable) => durable
                .inspect(|lsn| cx.state.wal_buffer.note_synced(*lsn))
                .is_some(),
            Err(why) => {
                self.fail(why);
                false
            }
        }
    }

    /// Has the sync journal deleted, so that it does not keep data that compaction removes.
    pub(crate) fn retire_journal(&mut self) {
        if let Some(journal) = self.journal() {
            journal.retire();
        }
    }

    /// When the next write is due; `None` if there is none or it waits for I/O.
    pub fn due(&self, buffer: &WalBuffer) -> Option<MonotonicNs> {
        if let Some(log) = &self.replicated {
            return log.due(buffer);
        }
        let writer = self.writer.as_ref()?;
        let journal_due = writer.journal.as_ref().and_then(JournalClient::due);
        let segment_due = writer.due(buffer, buffer.requested());
        segment_due.into_iter().chain(journal_due).min()
    }

    /// Periodic maintenance of the segment files.
    pub fn tick<K: Kernel>(&mut self, cx: &mut Context<'_, K, impl Server>) {
        if let Some(writer) = &mut self.writer {
            writer.round(cx.kernel, cx.state.wal_buffer, cx.now);
        }
    }

    /// Logs the clock if a key or field has expired since it was last logged.
    #[inline]
    pub fn log_expiry(&mut self, state: &mut ShardState<'_>, now_ms: u64) {
        if self.has_unlogged_expiry(state.shard)
            && (!state.wal_buffer.is_on() || state.wal_buffer.tick(now_ms))
        {
            self.expired_logged = expired_count(state.shard);
        }
    }

    /// Whether [`Wal::log_expiry`] has work.
    #[inline]
    pub fn has_unlogged_expiry(&self, shard: &Shard) -> bool {
        expired_count(shard) != self.expired_logged
    }

    /// Takes the completion of a file request. Returns whether more entries are synced than before.
    pub fn on_file_done<K: Kernel>(
        &mut self,
        cx: &mut Context<'_, K, impl Server>,
        number: u64,
        outcome: Result<FileDone, FileFailure>,
    ) -> bool {
        if JournalClient::made_request(number) {
            let journal = self
                .journal()
                .expect("only its client makes these requests");
            if let Err(why) = journal.take(number, outcome, cx.now.monotonic) {
                self.fail(why);
                return false;
            }
            return self.poll_journal(cx);
        }
        let synced = cx.state.wal_buffer.synced();
        let writer = self
            .writer
            .as_mut()
            .expect("only the writer makes these requests");
        if let Err(why) = writer.take(
            number,
            outcome,
            cx.kernel,
            cx.state.wal_buffer,
            cx.now.wall.0,
        ) {
            self.failure = Some(why);
            return false;
        }
        cx.state.wal_buffer.synced() > synced
    }

    /// The I/O error that must stop the worker, if there was one.
    #[inline]
    pub fn take_failure(&mut self) -> Option<String> {
        self.failure.take()
    }

    /// Removes and returns the segments that end before `start`. The caller deletes or archives
    /// them.
    pub(crate) fn take_segments_before(&mut self, start: Lsn) -> Vec<u64> {
        self.writer
            .as_mut()
            .map_or_else(Vec::new, |writer| writer.take_segments_before(start))
    }

    /// Bytes written in this generation.
    pub fn written_bytes(&self) -> u64 {
        self.counts().map_or(0, |counts| counts.bytes)
    }

    fn counts(&self) -> Option<LogCounts> {
        let Some(writer) = &self.writer else {
            return self.replicated.as_ref().map(|log| log.counts);
        };
        let journal_syncs = writer.journal.as_ref().map_or(0, |journal| journal.syncs);
        Some(LogCounts {
            syncs: writer.counts.syncs + journal_syncs,
            ..writer.counts
        })
    }

    /// Memory held by the writer and `buffer`.
    pub fn memory_bytes(&self, buffer: &WalBuffer) -> usize {
        let own = self
            .writer
            .as_ref()
            .map(Writer::memory_bytes)
            .or(self.replicated.as_ref().map(ReplicatedLog::memory_bytes));
        own.map_or(0, |bytes| bytes + buffer.memory_bytes())
    }

    /// The memory that will be freed when the disk or the replica set has caught up. None will
    /// while the WAL refuses writes.
    pub fn backlog_bytes(&self, buffer: &WalBuffer) -> usize {
        if buffer.refuses_all() {
            0
        } else {
            buffer.closed_bytes()
                + self
                    .replicated
                    .as_ref()
                    .map_or(0, ReplicatedLog::memory_bytes)
        }
    }

    /// Statistics for `INFO`, given the number of commit waiters.
    pub fn stats(&self, buffer: &WalBuffer, waiters: usize) -> Option<LogStats> {
        Some(LogStats {
            counts: self.counts()?,
            lsn: buffer.last().0,
            synced_lsn: buffer.committed().0,
            waiting_bytes: buffer.waiting_bytes() as u64,
            parked: waiters as u64,
            is_low: self
                .writer
                .as_ref()
                .is_some_and(|writer| writer.room() != DiskSpace::Enough),
            refuses: self.writer.is_some() && buffer.refuses_all(),
        })
    }
}
