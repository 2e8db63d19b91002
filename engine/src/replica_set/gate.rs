//! Admits, delays or refuses commands on replicated data, according to the role and the leader lease.
//!
//! The lease is checked once per iteration, after its input has arrived. No other leader existed at that moment, so this node then
//! had every write that was acknowledged before any of those requests was sent.

use crate::net::connection::{Modes, Stalls};
use crate::psync::replica::state::READ_ONLY;
use crate::replica_set::access::Access;
use crate::replica_set::member::{Gate, Role, Transition};
use crate::runtime::core::Core;
use base::request::{ReplyHandle, Request};
use config::replica_set::topology::moved_address;
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::properties::{Action, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, keys_of};
use std::borrow::Cow;

/// Without a lease, commands run only this long after a confirmation. Otherwise they wait, so that a leader that has lost its
/// quorum can refuse them instead of leaving their outcome unknown.
const CONFIRMED_NS: u64 = 200_000_000;

const NO_LEADER: &str = "CLUSTERDOWN no leader: an election is in progress, or this node cannot reach a majority of the replica set";
const FOLLOWER: &str = "READONLY this node is a follower: use the leader, or send READONLY to accept stale reads";
const LOADING: &str = "LOADING Corewheel is loading the dataset in memory";
const NO_REPLICAOF: &str = "ERR REPLICAOF is not allowed in a replica set; copy data into it with `corewheel import`";

impl<K: Kernel> Core<K> {
    pub(super) fn update_gate(&mut self) {
        let (member, now) = (&self.member, self.now.monotonic);
        let gate = match member.role {
            _ if matches!(member.transition, Some(Transition::Promote)) => Gate::Hold,
            Role::Leader if self.groups.awaits_map() => Gate::Hold,
            Role::Leader => match (self.has_lease(), member.uses_read_index) {
                (true, false) => Gate::Open,
                (true, true) => Gate::Confirm,
                _ if member.confirmations.received_at.is_some_and(|at| now.since(at) < CONFIRMED_NS) => Gate::Confirm,
                _ => Gate::Hold,
            },
            Role::Draining if matches!(member.transition, Some(Transition::Digest(..))) && !member.uses_read_index && self.has_lease() => {
                Gate::HoldWrites
            }
            // A demotion waits for every core, and one may be stuck.
            Role::Demoting if now >= member.demotion_holds_until => Gate::Follower,
            Role::Draining | Role::Demoting => Gate::Hold,
            _ if now < member.handover_until && !self.knows_other_leader() => Gate::Hold,
            _ => Gate::Follower,
        };
        if std::mem::replace(&mut self.member.gate, gate) != gate && std::mem::take(&mut self.member.has_held_clients) {
            // Those that wait for another reason stall again.
            let held: Vec<ConnId> = self.clients.iter().filter(|conn| conn.stalls.has(Stalls::PAUSE)).map(|conn| conn.id).collect();
            held.into_iter().for_each(|id| self.unstall(id, Stalls::PAUSE));
        }
    }

    pub(crate) fn has_lease(&self) -> bool {
        self.shared
            .replica_set
            .link
            .get()
            .is_some_and(|(handle, clock)| handle.lease_is_valid(self.member.term, clock.map_or(self.now.monotonic.0, |now_ns| now_ns())))
    }

    fn knows_other_leader(&self) -> bool {
        let status = self.raft().status();
        status.leader.is_some_and(|leader| leader != status.id)
    }

    /// Whether a request must wait for the gate to change. If only its reply must wait, this arranges that.
    pub(crate) fn waits_for_leadership(&mut self, id: ConnId, request: &Request) -> bool {
        if matches!(self.member.gate, Gate::Open | Gate::Follower) || self.connection(id).is_none_or(|conn| !conn.authenticated) {
            return false;
        }
        match (self.member.gate, self.access_of(id, request)) {
            (_, Access::Local) | (Gate::HoldWrites, Access::Read) => false,
            (Gate::Confirm, _) => {
                if properties_of(request.command).action != Action::Sync {
                    self.hold_replies(id);
                }
                false
            }
            _ => {
                self.member.has_held_clients = true;
                true
            }
        }
    }

    /// Holds back the connection's further replies until the next confirmation.
    fn hold_replies(&mut self, id: ConnId) {
        let confirmations = &mut self.member.confirmations;
        let next = confirmations.sent + 1;
        if confirmations.placeholders.back().is_none_or(|(awaited, handle)| (*awaited, handle.conn) != (next, id))
            && let Some(conn) = self.clients.get_mut(id)
        {
            confirmations.placeholders.push_back((next, ReplyHandle { conn: id, sequence: conn.reserve_reply() }));
        }
    }

    /// Asks for a confirmation if a client needs one and none is outstanding. Runs after this iteration's requests.
    pub(crate) fn request_confirmation(&mut self) {
        let is_probing = self.member.role == Role::Leader && self.member.has_held_clients;
        let confirmations = &mut self.member.confirmations;
        if (is_probing || !confirmations.placeholders.is_empty()) && confirmations.received == confirmations.sent {
            confirmations.sent += 1;
            let id = confirmations.sent;
            self.send_to_raft(replication::Request::ReadIndex { term: self.member.term, id });
        }
    }

    pub(super) fn on_read_confirmed(&mut self, id: u64) {
        let confirmations = &mut self.member.confirmations;
        (confirmations.received, confirmations.received_at) = (confirmations.received.max(id), Some(self.now.monotonic));
        while let Some(&(_, handle)) = self.member.confirmations.placeholders.front().filter(|(awaited, _)| *awaited <= id) {
            self.member.confirmations.placeholders.pop_front();
            self.complete_reply(handle, b"");
        }
    }

    /// The error for a request that this member may not run.
    pub(crate) fn member_error(&mut self, id: ConnId, request: &Request) -> Option<Cow<'static, str>> {
        if properties_of(request.command).action == Action::ReplicaOf {
            return Some(NO_REPLICAOF.into());
        }
        if self.member.gate != Gate::Follower {
            return None;
        }
        let access = Some(self.access_of(id, request)).filter(|access| *access != Access::Local)?;
        let conn = self.clients.get(id)?;
        let is_cluster_client = conn.modes.has(Modes::CLUSTER_PORT);
        let accepts_stale = conn.modes.has(Modes::READONLY) || (self.member.follower_reads && !conn.is_gateway() && !is_cluster_client);
        // A cluster client sends only read-only scripts to replicas on purpose.
        if accepts_stale && access <= if is_cluster_client { Access::Read } else { Access::MayWrite } {
            // A new member shows nothing before it has the replica set's users.
            let is_unusable = self.member.is_loading() || self.member.is_demoting() || self.member.definitions_version == 0;
            return is_unusable.then_some(LOADING.into());
        }
        if !self.knows_other_leader() {
            self.disconnect_if_isolated(id);
            return Some(if self.member.is_loading() { LOADING } else { NO_LEADER }.into());
        }
        if is_cluster_client
            && let Some(slot) = first_slot(request).or_else(|| self.queued_by(id, request).iter().find_map(first_slot))
            && let Some((host, port)) = moved_address(&self.raft().status(), slot)
        {
            return Some(format!("MOVED {} {host}:{port}", slot.0).into());
        }
        self.leader_redirect(id, request).or(Some(if access == Access::Read { FOLLOWER } else { READ_ONLY }.into()))
    }

    fn access_of(&mut self, id: ConnId, request: &Request) -> Access {
        if properties_of(request.command).action != Action::Exec {
            return Access::of(request);
        }
        let watches = self.connection(id).and_then(|conn| conn.multi.as_ref()).is_some_and(|multi| multi.watched_count() > 0);
        self.queued_by(id, request).iter().map(Access::of).fold(if watches { Access::Read } else { Access::Local }, Access::max)
    }
}

fn first_slot(request: &Request) -> Option<Slot> {
    let args = request.args();
    keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args).next().map(|index| Slot::of(args.get(index)))
}
