//! What a member borrows from its core, and the events that involve nothing else.

use super::member::Role;
use super::{Member, ReplicaSet};
use base::slot_map::{CoreId, SlotMap};
use config::settings::Settings;
use netio::Now;
use persistence::recovery::RecoveryState;
use persistence::server::ShardState;
use persistence::snapshot::Snapshots;
use persistence::wal::Wal;
use replication::{CoreInput, Event, Request};
use std::sync::atomic::Ordering::SeqCst;

/// What the event loop lends to a member for one call. No such call runs another subsystem.
pub(crate) struct Context<'a> {
    pub(crate) member: &'a mut Member,
    pub(crate) set: &'a ReplicaSet,
    pub(crate) snapshots: &'a Snapshots,
    pub(crate) loading: &'a RecoveryState,
    pub(crate) wal: &'a mut Wal,
    pub(crate) state: ShardState<'a>,
    pub(crate) id: CoreId,
    pub(crate) placement: SlotMap,
    pub(crate) now: Now,
    /// False while a transaction has transferred the shard to another core.
    pub(crate) has_shard: bool,
    /// Whether shutdown has begun.
    pub(crate) is_stopping: bool,
}

impl Context<'_> {
    /// Handles an event that cannot wait behind a transition, or queues an ordered one.
    pub(crate) fn receive(&mut self, input: CoreInput) {
        match input {
            CoreInput::Event(Event::Commit { index, lsn }) => {
                self.wal
                    .replicated_mut()
                    .commit(index, lsn, self.state.wal_buffer)
            }
            CoreInput::Event(Event::SnapshotWanted) => self.snapshots.request_compaction(),
            CoreInput::Event(Event::SnapshotRecorded(_)) => self.snapshots.set_recorded(),
            CoreInput::Event(Event::Failed(why)) => self.wal.fail(why),
            CoreInput::DefinitionsChanged => self.member.has_new_definitions = true,
            CoreInput::DefinitionsOfDigest(index, definitions) => {
                self.member.digest_definitions.insert(index, definitions);
            }
            CoreInput::Scan(request) => self.member.sections.push(request),
            ordered => self.member.events.push_back(ordered),
        }
    }

    /// Applies the settings that depend on the role.
    pub(crate) fn configure(&mut self, settings: &Settings) {
        if !self.member.is_member() {
            return;
        }
        self.state.shard.set_passive(self.member.is_following());
        if self.member.is_async {
            self.state.shard.refuse_services();
        }
        if self.id == CoreId(0) {
            self.set
                .codec
                .configure(settings.keys.clone(), settings.log_compression);
        }
    }

    /// Shows the other cores how much of the log this shard contains.
    pub(crate) fn publish_index(&mut self) {
        self.set
            .progress(self.id)
            .next_index
            .store(self.wal.replicated_mut().index + 1, SeqCst);
    }

    pub(crate) fn send(&self, request: Request) {
        self.set.raft().send(self.id.0, request);
    }

    pub(super) fn set_role(&mut self, role: Role) {
        self.member.role = role;
        let progress = self.set.progress(self.id);
        progress
            .is_leading
            .store(matches!(role, Role::Leader | Role::Draining), SeqCst);
        if role == Role::Unloaded {
            progress.next_index.store(0, SeqCst);
        }
    }

    /// How many keys and fields have expired in the shard.
    pub(super) fn expired_count(&self) -> u64 {
        let counts = self.state.shard.counts();
        counts.expired + counts.expired_fields
    }
}
