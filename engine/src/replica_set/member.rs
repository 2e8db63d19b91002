//! One core's state as a member of a replica set.

use super::health::Obstacle;
use super::wait::WaitTarget;
use base::request::ReplyHandle;
use config::settings::Settings;
use netio::MonotonicNs;
use persistence::asynchronous::{Pending, SectionLoader, SectionScanner};
use persistence::raft_log::Changed;
use persistence::recovery::RecoveryError;
use persistence::task::{Outcome, Rest, Task};
use replication::{CoreInput, Definitions, Snapshot};
use shards::wal::Manifest;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The polling interval while waiting for other cores, the lease or followers.
const POLL_NS: u64 = 500_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Standalone,
    /// The shard is empty, partly loaded, or has uncommitted changes.
    Unloaded,
    /// Replaying the log that makes the snapshot consistent.
    CatchingUp,
    Follower,
    /// The term has begun on this core, but perhaps not on the others.
    Promoting,
    Leader,
    /// A leader that admits no commands, for a transfer or a digest.
    Draining,
    /// The term is over, and commands in progress are finishing.
    Demoting,
}

/// An event whose handling takes several event-loop iterations. Later events wait for it.
pub(super) enum Transition {
    Promote,
    Drain,
    Demote,
    /// Ending all use of the shard, before loading this snapshot.
    Unload(Option<Snapshot>),
    Load(Task<Result<Option<Manifest>, RecoveryError>>),
    /// Waiting to start the digest for this log index and leader time, and on a leader for the
    /// other cores to start theirs.
    Digest(u64, u64),
}

/// What happens to commands on replicated data during this iteration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Gate {
    #[default]
    Open,
    /// They run, and their replies wait until a quorum confirms this leader.
    Confirm,
    /// Reads run and the others wait.
    HoldWrites,
    Hold,
    /// They fail, except for reads of clients that accept stale data.
    Follower,
}

/// Leadership confirmations by a quorum (ReadIndex).
#[derive(Default)]
pub(super) struct Confirmations {
    pub(super) sent: u64,
    pub(super) received: u64,
    pub(super) received_at: Option<MonotonicNs>,
    /// Empty replies that hold back a connection's later ones until the confirmation with this ID.
    pub(super) placeholders: VecDeque<(u64, ReplyHandle)>,
}

/// One core's replica set state.
#[derive(Default)]
pub(crate) struct Member {
    pub(super) role: Role,
    pub(super) gate: Gate,
    /// The term of the last promotion.
    pub(super) term: u64,
    /// Events that must be handled in order. The replication shard bounds the batches among them.
    pub(super) events: VecDeque<CoreInput>,
    pub(super) transition: Option<Transition>,
    /// Counts transitions. All cores get the same events, so they agree on it.
    pub(super) transitions: u64,
    /// How many rendezvous of the transition this core has reached.
    pub(super) round: u8,
    /// How many batches this core has replayed since it started, and how many it has reported as
    /// ready. Of a stream's cuts, only those that all cores get count.
    pub(super) batches_applied: u64,
    pub(super) batches_offered: u64,
    /// A replay of inputs that concern only this core waits for its turn.
    pub(super) is_replay_scheduled: bool,
    /// The next batch waits for cold values or for spilling.
    pub(super) awaits_disk: bool,
    /// The log index at which the loaded data is consistent.
    pub(super) ready_index: u64,
    /// When a snapshot was last loaded or a batch applied.
    pub(super) progress_at: MonotonicNs,
    /// Until then, a former leader holds commands while it knows no successor.
    pub(super) handover_until: MonotonicNs,
    /// Until then, commands wait for the end of a demotion.
    pub(super) demotion_holds_until: MonotonicNs,
    /// What the core was busy with at the last periodic tick.
    pub(super) obstacle: Option<Obstacle>,
    pub(super) changed: Changed,
    pub(super) definitions_version: u64,
    /// The shard's count of expired keys and fields at the last periodic tick.
    pub(super) expired: u64,
    pub(super) has_expiry_work: bool,
    pub(super) has_digest_work: bool,
    pub(super) has_held_clients: bool,
    pub(super) has_loaded: bool,
    pub(super) confirmations: Confirmations,
    /// Waiting clients, with the log index that covers their writes.
    pub(super) waits: Vec<(ReplyHandle, u64, WaitTarget)>,
    pub(super) resigning_since: Option<MonotonicNs>,
    pub(super) startup_settings: Option<Arc<Settings>>,
    pub(super) follower_reads: bool,
    pub(super) uses_read_index: bool,

    // The rest is for asynchronous groups.
    pub(super) is_async: bool,
    pub(super) is_witness: bool,
    /// Present from a load until the copy is whole.
    pub(super) full_sync: Option<SectionLoader>,
    pub(super) sections: SectionScanner,
    /// The shard's definitions may differ from the committed ones.
    pub(super) has_new_definitions: bool,
    /// Those of the requested digests, by log index.
    pub(super) digest_definitions: BTreeMap<u64, Arc<Definitions>>,
    /// During a promotion, the committed definitions.
    pub(super) term_definitions: Option<Arc<Definitions>>,
}

impl Member {
    pub(crate) fn new(is_member: bool, settings: &Arc<Settings>) -> Member {
        if !is_member {
            return Member::default();
        }
        Member {
            role: Role::Unloaded,
            gate: Gate::Follower,
            startup_settings: Some(settings.clone()),
            follower_reads: settings.follower_reads(),
            uses_read_index: settings.uses_read_index(),
            is_async: settings.is_async_group(),
            is_witness: settings.is_witness(),
            ..Member::default()
        }
    }

    #[inline]
    pub(crate) fn is_member(&self) -> bool {
        self.role != Role::Standalone
    }

    pub(crate) fn is_async(&self) -> bool {
        self.is_async
    }

    /// Whether background work may change data: on a standalone server, or on a leader that is not
    /// draining.
    #[inline]
    pub(crate) fn is_leading(&self) -> bool {
        matches!(self.role, Role::Standalone | Role::Leader)
    }

    /// Whether every core has begun the term, and this one has not seen its end. Also true for a
    /// standalone server.
    pub(crate) fn leads_on_all_cores(&self) -> bool {
        matches!(self.role, Role::Standalone | Role::Leader | Role::Draining)
    }

    /// Whether another server decides which keys exist, so that this one must neither evict nor
    /// enforce quotas.
    pub(crate) fn is_replica(&self, settings: &Settings) -> bool {
        settings.origin.is_some() || self.is_following()
    }

    /// Whether the shard is passive: it follows the log, and no command of an earlier term is still
    /// finishing.
    pub(crate) fn is_passive(&self) -> bool {
        matches!(
            self.role,
            Role::Unloaded | Role::CatchingUp | Role::Follower
        )
    }

    /// Whether only the log may change the shard.
    #[inline]
    pub(crate) fn is_following(&self) -> bool {
        matches!(
            self.role,
            Role::Unloaded | Role::CatchingUp | Role::Follower | Role::Demoting
        )
    }

    #[inline]
    pub(crate) fn is_loading(&self) -> bool {
        matches!(self.role, Role::Unloaded | Role::CatchingUp)
    }

    /// The term of the last promotion.
    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    /// The settings with which this node started.
    pub(crate) fn startup_settings(&self) -> &Arc<Settings> {
        self.startup_settings.as_ref().expect("a member keeps them")
    }

    /// Takes the replayed changes that have yet to be put in force.
    pub(crate) fn take_changes(&mut self) -> Changed {
        std::mem::take(&mut self.changed)
    }

    pub(crate) fn is_demoting(&self) -> bool {
        self.role == Role::Demoting
    }

    /// Whether requests must take the general path, which checks each against the role.
    #[inline]
    pub(crate) fn is_gated(&self) -> bool {
        self.gate != Gate::Open
    }

    /// Whether background work such as a snapshot may run. In the other states, it could capture
    /// uncommitted data or log after a drain.
    pub(crate) fn is_steady(&self) -> bool {
        matches!(self.role, Role::Standalone | Role::Follower | Role::Leader)
    }

    /// Whether a reload waits for the snapshot in progress to be cancelled.
    pub(crate) fn cancels_snapshots(&self) -> bool {
        matches!(self.transition, Some(Transition::Unload(_)))
    }

    /// Takes the completion of a file request of the snapshot loader.
    pub(crate) fn take_file(&mut self, number: u64, outcome: Outcome) {
        if let Some(Transition::Load(task)) = &mut self.transition {
            task.take(number, outcome);
        }
    }

    /// How long the event loop may sleep.
    pub(crate) fn wait_ns(&self, has_shard: bool) -> u64 {
        let sections_ns = match self.sections.pending() {
            Pending::Nothing => u64::MAX,
            Pending::Work if has_shard => 0,
            Pending::Work | Pending::Others => POLL_NS,
        };
        self.role_wait_ns(has_shard).min(sections_ns)
    }

    fn role_wait_ns(&self, has_shard: bool) -> u64 {
        let has_unoffered_input = !self.events.is_empty()
            && self.batches_offered == self.batches_applied
            && !self.is_replay_scheduled;
        match &self.transition {
            Some(Transition::Load(task)) if task.rest() == Rest::Turn => 0,
            _ if has_shard && self.has_digest_work => 0,
            Some(_) => POLL_NS,
            None if has_unoffered_input => {
                if self.awaits_disk {
                    POLL_NS
                } else {
                    0
                }
            }
            None if has_shard && self.has_expiry_work => 0,
            None if self.has_held_clients
                || !self.waits.is_empty()
                || self.role == Role::CatchingUp =>
            {
                POLL_NS
            }
            None => u64::MAX,
        }
    }
}
