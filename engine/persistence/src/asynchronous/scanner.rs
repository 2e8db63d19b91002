//! The source of a full sync. It scans the requested partitions one at a time, in the format of a
//! snapshot's sections, while commands continue.

use crate::commit::CommitLog;
use crate::scan_lock::Scanner;
use crate::server::ShardState;
use crate::wal::replicated::ReplicatedLog;
use replication::SectionRequest;
use shards::snapshot::{SnapshotItem, Step};
use shards::stores::{self, partition_of};
use shards::wal::Lsn;
use shards::{Db, PartitionId};
use std::collections::VecDeque;

/// The work of one event-loop iteration: about 100 microseconds.
const STEP_RECORDS: usize = 512;
const STEP_BYTES: usize = 128 << 10;
/// Items are sent once they have this size.
const PIECE_BYTES: usize = 128 << 10;

/// What a [`SectionScanner`] has left to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pending {
    #[default]
    Nothing,
    /// It can take another step at once.
    Work,
    /// It waits for the socket, the disk, a commit or another scan.
    Others,
}

/// A section in progress.
struct Section {
    stage: Stage,
    stores: stores::Snapshot,
    /// The last entry of this core's WAL that the section includes.
    last_lsn: Lsn,
}

enum Stage {
    Records,
    Stores { count: u64, digest: u64 },
    Committing,
}

#[derive(Default)]
pub struct SectionScanner {
    /// The first is being served.
    requests: VecDeque<SectionRequest>,
    section: Option<Section>,
    items: Vec<u8>,
    pending: Pending,
}

impl SectionScanner {
    pub fn push(&mut self, request: SectionRequest) {
        self.requests.push_back(request);
        self.pending = Pending::Work;
    }

    #[inline]
    pub fn pending(&self) -> Pending {
        self.pending
    }

    /// Fails all requests.
    pub fn cancel(&mut self, state: &mut ShardState<'_>) {
        self.end_section(state);
        *self = SectionScanner::default();
    }

    /// `may_begin` is false during a role change, when the shard has no position in the stream.
    pub fn step(
        &mut self,
        state: &mut ShardState<'_>,
        log: &ReplicatedLog,
        may_begin: bool,
        now_ms: u64,
    ) {
        let Some(request) = self.requests.pop_front() else {
            self.pending = Pending::Nothing;
            return;
        };
        self.pending = Pending::Work;
        if request.is_cancelled() {
            self.items = Vec::new();
            return self.end_section(state);
        }
        let partition = PartitionId(request.partition);
        match &self.section {
            _ if !request.is_writable() => self.pending = Pending::Others,
            Some(Section {
                stage: Stage::Committing,
                last_lsn,
                ..
            }) => {
                if state.wal_buffer.committed() >= *last_lsn {
                    self.section = None;
                    return request.finish();
                }
                self.pending = Pending::Others;
            }
            Some(_) => self.scan(&request, state),
            None if may_begin => self.begin_section(partition, state, log, now_ms),
            None => self.pending = Pending::Others,
        }
        self.requests.push_front(request);
    }

    fn begin_section(
        &mut self,
        partition: PartitionId,
        state: &mut ShardState<'_>,
        log: &ReplicatedLog,
        now_ms: u64,
    ) {
        let mut importing = state.shard.partitions().importing();
        // A section cannot represent the hidden copy of a partition that is arriving.
        let is_arriving = importing.any(|other| other == partition);
        drop(importing);
        if is_arriving {
            state.scan_lock.leave(Scanner::Follower);
        }
        if is_arriving || !state.scan_lock.enter(Scanner::Follower) {
            self.pending = Pending::Others;
            return;
        }
        let positions = log.positions.borrow();
        let position = positions.begin_section(partition.0, state.wal_buffer, now_ms);
        state.shard.snapshot_begin(partition, position.clock_ms);
        SnapshotItem::SectionStart {
            partition: partition.0,
            as_of: position.next,
            clock_ms: position.clock_ms,
        }
        .encode(&mut self.items);
        if let Some(ownership) = state.shard.partitions().ownership(partition) {
            SnapshotItem::Ownership(ownership).encode(&mut self.items);
        }
        let last_lsn = state.wal_buffer.last();
        state.wal_buffer.request_commit(last_lsn);
        self.section = Some(Section {
            stage: Stage::Records,
            stores: state
                .shard
                .stores()
                .snapshot(|id| partition_of(id) == partition),
            last_lsn,
        });
    }

    fn scan(&mut self, request: &SectionRequest, state: &mut ShardState<'_>) {
        let section = self.section.as_mut().expect("the caller checked");
        let items = &mut self.items;
        match section.stage {
            Stage::Records => match state.shard.snapshot_step(STEP_RECORDS, STEP_BYTES, items) {
                Step::More if state.shard.snapshot_awaits_disk() => self.pending = Pending::Others,
                Step::More => {}
                Step::Done { count, digest } => {
                    state.scan_lock.leave(Scanner::Follower);
                    section.stage = Stage::Stores { count, digest };
                }
                // A database was flushed or swapped. The next start replaces what has been sent.
                Step::Restart => {
                    state.scan_lock.leave(Scanner::Follower);
                    self.section = None;
                    return items.clear();
                }
            },
            Stage::Stores { .. } if section.stores.awaits_disk() => self.pending = Pending::Others,
            Stage::Stores { count, digest } => match section.stores.next() {
                Some((id, chunk)) => SnapshotItem::Store {
                    db: Db(id.db),
                    name: &id.name,
                    chunk: &chunk,
                }
                .encode(items),
                None => {
                    SnapshotItem::SectionEnd {
                        partition: request.partition,
                        count,
                        digest,
                    }
                    .encode(items);
                    section.stage = Stage::Committing;
                    return request.send(std::mem::take(items));
                }
            },
            Stage::Committing => unreachable!("the scan is over"),
        }
        if items.len() >= PIECE_BYTES {
            request.send(std::mem::replace(
                items,
                Vec::with_capacity(2 * PIECE_BYTES),
            ));
        }
    }

    fn end_section(&mut self, state: &mut ShardState<'_>) {
        if let Some(Section {
            stage: Stage::Records,
            ..
        }) = self.section.take()
        {
            state.shard.snapshot_abort();
        }
        state.scan_lock.leave(Scanner::Follower);
    }
}
