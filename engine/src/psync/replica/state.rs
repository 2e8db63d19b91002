//! A core's behavior as a replica: restrictions on clients, and pending promotions.

use super::{Release, ReplicaControl};
use base::request::ReplyHandle;
use config::settings::Settings;
use shards::command::properties::Action;
use shards::command::{Command, Flags};
use std::collections::VecDeque;

/// The error for a write on a read-only replica.
pub(crate) const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

/// Why reads are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadRestriction {
    /// A full sync is incomplete.
    Half,
    /// The link is down and `replica-serve-stale-data` is `no`.
    Stale,
    /// None is rejected outright, but a replica set member checks each against its role.
    Gated,
}

impl ReadRestriction {
    /// Why client reads are restricted, if they are. `is_gated` means that a replica set member
    /// checks each read.
    #[inline]
    pub(crate) fn of(
        settings: &Settings,
        link: &ReplicaControl,
        is_gated: bool,
    ) -> Option<ReadRestriction> {
        if settings.origin.is_none() {
            is_gated.then_some(ReadRestriction::Gated)
        } else if link.is_half() {
            Some(ReadRestriction::Half)
        } else {
            (!settings.replica_serves_stale && !link.is_up()).then_some(ReadRestriction::Stale)
        }
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            ReadRestriction::Half | ReadRestriction::Gated => {
                "LOADING Corewheel is loading the dataset in memory"
            }
            ReadRestriction::Stale => {
                "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."
            }
        }
    }

    /// Whether the restriction rejects a command. `REPLICAOF` stays available, so that the operator
    /// can lift it.
    pub(crate) fn hides(self, command: &Command) -> bool {
        match self {
            ReadRestriction::Half => {
                !command.flags.has(Flags::LOADING) && command.properties.action != Action::ReplicaOf
            }
            ReadRestriction::Stale => !command.flags.has(Flags::STALE),
            ReadRestriction::Gated => false,
        }
    }
}

/// What has asked for a promotion.
pub(crate) enum Requester {
    /// `REPLICAOF NO ONE`.
    Operator(ReplyHandle),
    /// `PSYNC ... FAILOVER`, with the former primary's replication ID and offset.
    FormerPrimary(ReplyHandle, Option<(String, u64)>),
    /// This server's own failover, which was aborted.
    Failover,
}

impl Requester {
    pub(crate) fn handle(&self) -> Option<ReplyHandle> {
        match self {
            Requester::Operator(handle) | Requester::FormerPrimary(handle, _) => Some(*handle),
            Requester::Failover => None,
        }
    }
}

/// Promotions in progress.
#[derive(Default)]
pub(crate) struct Promotions {
    /// They wait until nothing more can arrive from the former primary.
    releasing: Vec<(Requester, Release)>,
    /// They then wait for the coordinator, which answers in order.
    released: VecDeque<Requester>,
}

impl Promotions {
    pub(crate) fn add(&mut self, requester: Requester, release: Release) {
        self.releasing.push((requester, release));
    }

    pub(crate) fn take_releasing(&mut self) -> Vec<(Requester, Release)> {
        std::mem::take(&mut self.releasing)
    }

    pub(crate) fn push_released(&mut self, requester: Requester) {
        self.released.push_back(requester);
    }

    pub(crate) fn pop_released(&mut self) -> Option<Requester> {
        self.released.pop_front()
    }

    /// Whether none waits for the link thread.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.releasing.is_empty()
    }
}
