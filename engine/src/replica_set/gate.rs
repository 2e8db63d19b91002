//! Admits, delays or refuses commands on replicated data, according to the role and the leader
//! lease.
//!
//! The lease is checked once per iteration, after its input has arrived. No other leader existed at
//! that moment, so this node then had every write that was acknowledged before any of those
//! requests was sent.

use super::access::Access;
use super::member::{Gate, Role, Transition};
use super::{Member, ReplicaSet};
use base::request::{ReplyHandle, Request};
use base::slot_map::CoreId;
use config::replica_set::topology::moved_address;
use netio::{ConnId, MonotonicNs};
use shards::Slot;
use shards::command::properties::{Action, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, keys_of};
use shards::wal::FeatureLevel;
use std::borrow::Cow;
use wire::Redirect;

/// Without a lease, commands run only this long after a confirmation. Otherwise they wait, so that
/// a leader that has lost its quorum can refuse them instead of leaving their outcome unknown.
const CONFIRMED_NS: u64 = 200_000_000;

/// Why a member serves nothing while it [has an outdated level](ReplicaSet::has_outdated_level).
pub(crate) const OUTDATED_LEVEL: &str = "the feature level is too low for this release; if that \
    lasts, run `corewheel cluster finalize-upgrade`";
const NO_LEADER: &str = "CLUSTERDOWN no leader: an election is in progress, or this node cannot \
    reach a majority of the replica set";
const FOLLOWER: &str =
    "READONLY this node is a follower: use the leader, or send READONLY to accept stale reads";
const WITNESS: &str = "READONLY this node is a witness and holds no data: use the leader";
const READ_ONLY: &str = "READONLY You can't write against a read only replica.";
const LOADING: &str = "LOADING Corewheel is loading the dataset in memory";
const STALE: &str = "MASTERDOWN this follower may be further behind than follower-staleness-ms \
    allows; read from the leader";
const NO_REPLICAOF: &str =
    "ERR REPLICAOF is not allowed in a replica set; copy data into it with `corewheel import`";

/// What the gate needs to know about the connection that sent a request.
pub(crate) struct Client {
    pub(crate) id: ConnId,
    /// It has sent `READONLY`.
    pub(crate) is_read_only: bool,
    pub(crate) is_gateway: bool,
    pub(crate) uses_cluster_port: bool,
    pub(crate) watches_keys: bool,
    /// The commands that the request runs, if it is `EXEC`.
    pub(crate) queued: Vec<Request>,
}

impl Client {
    fn access(&self, request: &Request) -> Access {
        if properties_of(request.command).action != Action::Exec {
            return Access::of(request);
        }
        self.queued.iter().map(Access::of).fold(
            if self.watches_keys {
                Access::Read
            } else {
                Access::Local
            },
            Access::max,
        )
    }
}

/// Why a member does not run a request.
pub(crate) enum Refusal {
    Error(Cow<'static, str>),
    /// No leader is known, so this node may be isolated.
    NoLeader(&'static str),
    /// Another node leads. A sharded cluster redirects the client to it, instead of this error.
    NotLeader(&'static str),
}

impl ReplicaSet {
    /// Whether the data is at a lower feature level than this build serves. A leader of this build
    /// raises it, but one of the previous release waits for `finalize-upgrade`.
    pub(crate) fn has_outdated_level(&self) -> bool {
        self.raft().feature_level().get() < FeatureLevel::OLDEST
    }
}

impl Member {
    /// Sets the gate for this iteration. Returns whether the clients that it has held must try
    /// again.
    pub(crate) fn update_gate(
        &mut self,
        set: &ReplicaSet,
        now: MonotonicNs,
        awaits_map: bool,
    ) -> bool {
        let gate = match self.role {
            _ if matches!(self.transition, Some(Transition::Promote)) => Gate::Hold,
            Role::Leader if awaits_map || set.has_outdated_level() => Gate::Hold,
            Role::Leader => match (self.has_lease(set, now), self.uses_read_index) {
                (true, false) => Gate::Open,
                (true, true) => Gate::Confirm,
                _ if self
                    .confirmations
                    .received_at
                    .is_some_and(|at| now.since(at) < CONFIRMED_NS) =>
                {
                    Gate::Confirm
                }
                _ => Gate::Hold,
            },
            Role::Draining
                if matches!(self.transition, Some(Transition::Digest(..)))
                    && !set.has_outdated_level()
                    && !self.uses_read_index
                    && self.has_lease(set, now) =>
            {
                Gate::HoldWrites
            }
            // A demotion waits for every core, and one may be stuck.
            Role::Demoting if now >= self.demotion_holds_until => Gate::Follower,
            Role::Draining | Role::Demoting => Gate::Hold,
            _ if now < self.handover_until && !set.knows_other_leader() => Gate::Hold,
            _ => Gate::Follower,
        };
        std::mem::replace(&mut self.gate, gate) != gate
            && std::mem::take(&mut self.has_held_clients)
    }

    pub(crate) fn has_lease(&self, set: &ReplicaSet, now: MonotonicNs) -> bool {
        set.link.get().is_some_and(|(handle, clock)| {
            handle.lease_is_valid(self.term, clock.map_or(now.0, |now_ns| now_ns()))
        })
    }

    /// Whether [`Member::holds`] applies to this iteration's requests.
    #[inline]
    pub(crate) fn may_hold(&self) -> bool {
        !matches!(self.gate, Gate::Open | Gate::Follower)
    }

    /// Whether a request must wait for the gate to change. If only its reply must wait, this
    /// reserves an empty reply that holds back the connection's further ones until the next
    /// confirmation.
    pub(crate) fn holds(
        &mut self,
        client: &Client,
        request: &Request,
        reserve_reply: impl FnOnce() -> u32,
    ) -> bool {
        match (self.gate, client.access(request)) {
            (_, Access::Local) | (Gate::HoldWrites, Access::Read) => false,
            (Gate::Confirm, _) => {
                let next = self.confirmations.sent + 1;
                let placeholders = &mut self.confirmations.placeholders;
                if properties_of(request.command).action != Action::Sync
                    && placeholders.back().is_none_or(|(awaited, handle)| {
                        (*awaited, handle.conn) != (next, client.id)
                    })
                {
                    placeholders.push_back((
                        next,
                        ReplyHandle {
                            conn: client.id,
                            sequence: reserve_reply(),
                        },
                    ));
                }
                false
            }
            _ => {
                self.has_held_clients = true;
                true
            }
        }
    }

    /// Asks for a confirmation if a client needs one and none is outstanding. Runs after this
    /// iteration's requests.
    pub(crate) fn request_confirmation(&mut self, set: &ReplicaSet, core: CoreId) {
        let is_probing = self.role == Role::Leader && self.has_held_clients;
        let confirmations = &mut self.confirmations;
        if (is_probing || !confirmations.placeholders.is_empty())
            && confirmations.received == confirmations.sent
        {
            confirmations.sent += 1;
            set.raft().send(
                core.0,
                replication::Request::ReadIndex {
                    term: self.term,
                    id: confirmations.sent,
                },
            );
        }
    }

    /// Notes the arrival of confirmation `id`.
    pub(crate) fn confirm(&mut self, id: u64, now: MonotonicNs) {
        self.confirmations.received = self.confirmations.received.max(id);
        self.confirmations.received_at = Some(now);
    }

    /// Takes the next empty reply that confirmation `id` completes.
    pub(crate) fn pop_confirmed(&mut self, id: u64) -> Option<ReplyHandle> {
        self.confirmations
            .placeholders
            .front()
            .filter(|(awaited, _)| *awaited <= id)?;
        self.confirmations
            .placeholders
            .pop_front()
            .map(|(_, handle)| handle)
    }

    /// Stops waiting for the outstanding confirmation, and stops relying on the last one.
    pub(crate) fn reset_confirmations(&mut self) {
        self.confirmations.received = self.confirmations.sent;
        self.confirmations.received_at = None;
    }

    /// Takes the connections that wait for a confirmation, which will not come.
    pub(crate) fn take_unconfirmed(&mut self) -> impl Iterator<Item = ConnId> + use<> {
        std::mem::take(&mut self.confirmations.placeholders)
            .into_iter()
            .map(|(_, handle)| handle.conn)
    }

    /// Why this member may not run a request. `client` returns `None` if the request has no
    /// connection.
    pub(crate) fn refusal(
        &self,
        set: &ReplicaSet,
        request: &Request,
        client: impl FnOnce() -> Option<Client>,
    ) -> Option<Refusal> {
        if properties_of(request.command).action == Action::ReplicaOf {
            return Some(Refusal::Error(NO_REPLICAOF.into()));
        }
        if self.gate != Gate::Follower {
            return None;
        }
        let client = client()?;
        let access = Some(client.access(request)).filter(|access| *access != Access::Local)?;
        let accepts_stale = !self.is_witness
            && (client.is_read_only
                || (self.follower_reads && !client.is_gateway && !client.uses_cluster_port));
        // A cluster client sends only read-only scripts to replicas on purpose.
        if accepts_stale
            && access
                <= if client.uses_cluster_port {
                    Access::Read
                } else {
                    Access::MayWrite
                }
        {
            // A new member shows nothing before it has the replica set's users.
            let is_unusable =
                self.is_loading() || self.is_demoting() || self.definitions_version == 0;
            if !is_unusable && set.has_outdated_level() {
                return Some(Refusal::Error(format!("LOADING {OUTDATED_LEVEL}").into()));
            }
            if is_unusable
                || !set.link.get().is_some_and(|(handle, clock)| {
                    clock.is_some_and(|now_ns| handle.is_stale(now_ns))
                })
            {
                return is_unusable.then_some(Refusal::Error(LOADING.into()));
            } else if !client.uses_cluster_port {
                return Some(Refusal::Error(STALE.into()));
            }
        }
        if !set.knows_other_leader() {
            return Some(Refusal::NoLeader(if self.is_loading() {
                LOADING
            } else {
                NO_LEADER
            }));
        }
        if client.uses_cluster_port
            && let Some(slot) =
                first_slot(request).or_else(|| client.queued.iter().find_map(first_slot))
            && let Some((host, port)) = moved_address(&set.raft().status(), slot)
        {
            return Some(Refusal::Error(
                Redirect::moved(slot, &host, port).to_string().into(),
            ));
        }
        Some(Refusal::NotLeader(match access {
            _ if self.is_witness => WITNESS,
            Access::Read => FOLLOWER,
            _ => READ_ONLY,
        }))
    }
}

fn first_slot(request: &Request) -> Option<Slot> {
    let args = request.args();
    keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args)
        .next()
        .map(|index| Slot::of(args.get(index)))
}
