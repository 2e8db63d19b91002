//! openraft's log store and state machine.
//!
//! The state machine has no state: `node::replay` feeds the cores from the log at its own pace, so
//! a reload never blocks Raft.

use super::Types;
use super::convert::{
    self, LogId, RaftEntry, RaftSnapshot, RaftVote, log_id, position, raft_entry,
};
use crate::log::record::{Body, Entry, Record, StoredSnapshot};
use crate::node::Node;
use futures_util::stream::{self, Stream, TryStreamExt};
use openraft::storage::{EntryResponder, IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{SnapshotMetaOf, StoredMembershipOf};
use openraft::{LogState, RaftLogReader, RaftSnapshotBuilder};
use std::io;
use std::ops::{Bound, RangeBounds};
use std::rc::Rc;

#[derive(Clone)]
pub(super) struct Storage(pub(super) Rc<Node>);

impl Storage {
    /// Entries with blanks in place of commands, from memory. Except for replication, openraft
    /// needs only IDs and memberships.
    fn outlines<R: RangeBounds<u64>>(&self, range: R) -> impl Iterator<Item = RaftEntry> {
        let start = match range.start_bound() {
            Bound::Included(&start) => start,
            Bound::Excluded(&start) => start + 1,
            Bound::Unbounded => self.0.log.state().base().index + 1,
        };
        let checkpoints = (start..)
            .take_while(move |index| range.contains(index))
            .map_while(|index| self.0.log.state().checkpoint(index));
        checkpoints.map(|checkpoint| {
            let is_change = checkpoint.membership_position == checkpoint.position;
            let body = if is_change {
                Body::Membership((*checkpoint.membership).clone())
            } else {
                Body::Blank
            };
            raft_entry(Entry {
                position: checkpoint.position,
                body,
            })
        })
    }
}

impl RaftLogReader<Types> for Storage {
    async fn try_get_log_entries<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<RaftEntry>> {
        Ok(self.outlines(range).collect())
    }

    async fn entries_stream<R: RangeBounds<u64>>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<RaftEntry>> {
        stream::iter(self.outlines(range).map(Ok))
    }

    /// Replication reads only through this method.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        let entries = self
            .0
            .log
            .read(start..end)
            .await
            .map_err(io::Error::other)?;
        Ok(entries.into_iter().map(raft_entry).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(Some(self.0.vote())
            .filter(|vote| vote.term > 0)
            .map(Into::into))
    }
}

impl RaftLogStorage<Types> for Storage {
    type LogReader = Storage;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.0.log.state();
        Ok(LogState {
            last_purged_log_id: log_id(state.base()),
            last_log_id: log_id(state.tail.position),
        })
    }

    async fn get_log_reader(&mut self) -> Storage {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        self.0.save_vote((*vote).into()).await;
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.0.changed.notify();
        self.0
            .log
            .commit(position(committed).index)
            .map_err(io::Error::other)
    }

    async fn append<I: IntoIterator<Item = RaftEntry>>(
        &mut self,
        entries: I,
        callback: IOFlushed<Types>,
    ) -> io::Result<()> {
        for entry in entries {
            self.0
                .log
                .push(Record::Entry(convert::entry(entry)))
                .map_err(io::Error::other)?;
        }
        self.0.log.on_synced(move || callback.io_completed(Ok(())));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let tail = self
            .0
            .log
            .state()
            .checkpoint(position(last).index)
            .ok_or("truncation outside the log");
        tail.and_then(|tail| self.0.log.push(Record::Truncate(Box::new(tail))))
            .map_err(io::Error::other)
    }

    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.0.log.purge(last.index);
        Ok(())
    }
}

impl RaftStateMachine<Types> for Storage {
    type SnapshotData = StoredSnapshot;
    type SnapshotBuilder = StoredSnapshot;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembershipOf<Types>)> {
        let committed = self.0.log.state().committed();
        Ok((log_id(committed.position), convert::membership(&committed)))
    }

    async fn apply<S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin>(
        &mut self,
        mut entries: S,
    ) -> io::Result<()> {
        while let Some((_, responder)) = entries.try_next().await? {
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> StoredSnapshot {
        self.0.snapshot()
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        snapshot: StoredSnapshot,
    ) -> io::Result<()> {
        self.0.replace_snapshot(snapshot).await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        Ok(Some(self.0.snapshot())
            .filter(|snapshot| snapshot.index() > 0)
            .map(convert::snapshot))
    }
}

/// The engine has already written the files.
impl RaftSnapshotBuilder<Types> for StoredSnapshot {
    type SnapshotData = StoredSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        Ok(convert::snapshot(self.clone()))
    }
}
