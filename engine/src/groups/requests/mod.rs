//! Queues the requests of control tasks on one core, and answers them once what they reveal is
//! committed.

mod definitions;
mod operations;

use super::control::{self, Control, Usage};
use super::upgrade::{self, Support, Upgrade};
use super::{Node, replace};
use base::slot_map::{CoreId, SlotMap};
use config::settings::Settings;
use netio::{Kernel, Now};
use persistence::commit::CommitLog;
use persistence::records::cluster_map::{ClusterMap, View};
use persistence::wal::buffer::WalBuffer;
use replication::{CallError, Encoding, GroupId, GroupRequest, REGISTRATION_SERVICE, Responder};
use shards::key::PARTITION_COUNT;
use shards::wal::{FeatureLevel, Lsn};
use shards::{PartitionId, Shard};
use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;

/// The polling interval while a request waits for the shard or the lease.
const POLL_NS: u64 = 500_000;

/// An encoded reply.
pub(crate) type Outcome = Result<Vec<u8>, CallError>;

/// One core's requests from control tasks. The replication shard limits the calls in flight.
#[derive(Default)]
pub(crate) struct GroupRequests {
    queued: VecDeque<GroupRequest>,
    /// In LSN order.
    uncommitted: VecDeque<(Lsn, Effect)>,
    /// The version of the shared view that this core has seen.
    view_version: u64,
    joins_cluster: bool,
    /// Whether that view may be wrong about this group: it is from a backup, or the group may have
    /// been removed since.
    is_view_unconfirmed: bool,
    /// On core 0, whether the other groups were asked about that.
    has_queried_groups: bool,
    /// On core 0, the last term whose tasks were started.
    tasks_term: u64,
    /// On core 0, the last term in which it began to raise an outdated feature level.
    upgrade_term: u64,
    copies: definitions::Copies,
}

enum Effect {
    Respond(Responder, Outcome),
    Publish(View),
    UseLevel(FeatureLevel),
}

/// What the event loop lends to the control plane for one call.
pub(crate) struct Context<'a, K> {
    pub(crate) state: &'a mut GroupRequests,
    pub(crate) node: &'a dyn Node,
    pub(crate) id: CoreId,
    pub(crate) placement: SlotMap,
    pub(crate) kernel: &'a mut K,
    pub(crate) shard: &'a mut Shard,
    pub(crate) journal: &'a mut WalBuffer,
    pub(crate) settings: &'a Settings,
    pub(crate) now: Now,
    pub(crate) term: u64,
    pub(crate) library_version: u64,
    pub(crate) is_following: bool,
    pub(crate) owns_system_records: bool,
    /// Whether this node's ownership records give the group the same partitions as the map.
    pub(crate) ownership_agrees: &'a dyn Fn(&ClusterMap, GroupId) -> bool,
}

/// The part of a request that involves other subsystems. The event loop carries it out, and then
/// responds.
pub(crate) enum Action {
    /// Reply with this core's [`Profile`](super::Profile), without waiting for a commit.
    Profile,
    /// Make this core's ownership records agree with `owners`.
    Assign { epoch: u64, owners: Vec<GroupId> },
    /// Reply with this core's [`Holdings`](super::replace_first::Holdings).
    Holdings,
    /// Log this feature level, and call [`Context::finish_upgrade`].
    LogLevel(FeatureLevel),
    /// Put the copied map in force, with the definitions that have changed.
    PublishCopied {
        system_records: bool,
        libraries: bool,
    },
}

/// When a request is answered.
enum Response {
    AfterCommit(Vec<u8>),
    After(Action),
    /// The handler has kept or used the responder.
    Handled,
}

impl GroupRequests {
    pub(crate) fn new(settings: &Settings) -> GroupRequests {
        GroupRequests {
            joins_cluster: settings.joins_cluster(),
            ..GroupRequests::default()
        }
    }

    pub(crate) fn push(&mut self, request: GroupRequest) {
        self.queued
            .retain(|queued| !queued.responder.is_abandoned());
        self.queued.push_back(request);
    }

    /// How long the event loop may sleep. A durability barrier can advance `committed` late in an
    /// iteration.
    pub(crate) fn wait_ns(&self, committed: Lsn) -> u64 {
        match self.uncommitted.front() {
            Some((lsn, _)) if *lsn <= committed => 0,
            _ if self.queued.is_empty() => u64::MAX,
            _ => POLL_NS,
        }
    }

    /// Whether the group must not serve yet, because it does not know the cluster's users, or who
    /// owns the keys.
    pub(crate) fn awaits_map(&self) -> bool {
        (self.joins_cluster && self.view_version == 0) || self.is_view_unconfirmed
    }

    /// Whether this group is in a sharded cluster, or waits to join one.
    pub(crate) fn is_in_cluster(&self) -> bool {
        self.view_version > 0 || self.joins_cluster
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    pub(crate) fn take_queued(&mut self) -> VecDeque<GroupRequest> {
        std::mem::take(&mut self.queued)
    }

    /// Returns whether the tasks of `term` must be started.
    pub(crate) fn begin_term(&mut self, term: u64) -> bool {
        std::mem::replace(&mut self.tasks_term, term) != term
    }

    /// Returns whether the task that raises an outdated feature level must be started in `term`.
    /// A group without the map has yet to copy its cluster's level, and cannot reach the first
    /// group.
    pub(crate) fn begin_upgrade(&mut self, term: u64) -> bool {
        !self.awaits_map() && std::mem::replace(&mut self.upgrade_term, term) != term
    }

    /// Gives up all requests, because the node does not lead.
    pub(crate) fn abandon(&mut self) {
        self.uncommitted.clear();
        self.copies.abandon();
        for request in self.queued.drain(..) {
            request.responder.send(Err(CallError::Unavailable(
                "the node no longer leads its group".to_owned(),
            )));
        }
    }

    /// Carries out the effects whose LSN is committed.
    pub(crate) fn release(&mut self, journal: &WalBuffer, node: &dyn Node, placement: SlotMap) {
        while self
            .uncommitted
            .front()
            .is_some_and(|(lsn, _)| *lsn <= journal.committed())
            && let Some((_, effect)) = self.uncommitted.pop_front()
        {
            match effect {
                Effect::Respond(responder, outcome) => responder.send(outcome),
                Effect::Publish(view) => publish_view(node, placement, view),
                Effect::UseLevel(level) => node.handle().feature_level().set(level),
            }
        }
    }

    /// Catches up with the shared view. Returns whether it has changed.
    #[inline]
    pub(crate) fn adopt_view(
        &mut self,
        node: &(impl Node + Clone),
        owns_system_records: bool,
    ) -> bool {
        let version = node.groups().version.load(SeqCst);
        let has_changed = version != self.view_version;
        if has_changed {
            self.view_version = version;
            self.on_view_changed(node.clone(), owns_system_records);
        }
        has_changed
    }

    #[cold]
    fn on_view_changed(&mut self, node: impl Node + Clone, owns_system_records: bool) {
        let Some(view) = node.groups().view() else {
            return;
        };
        let needs_check = view.map.id != 0 && !node.groups().is_checked.load(SeqCst);
        self.is_view_unconfirmed = needs_check || (self.joins_cluster && view.map.id == 0);
        if needs_check
            && owns_system_records
            && !std::mem::replace(&mut self.has_queried_groups, true)
        {
            node.clone()
                .handle()
                .spawn(move |network| replace::check_membership(network, node, view));
        }
    }
}

impl<K: Kernel> Context<'_, K> {
    /// Handles a request, and returns what remains to be done for it. `capacity` is the bytes in
    /// use on all cores, and their limit.
    pub(crate) fn on_request(
        &mut self,
        request: GroupRequest,
        capacity: (u64, u64),
    ) -> Option<(Action, Responder)> {
        let body = &request.body;
        let response = match request.service {
            control::SERVICE => control::decode(body)
                .and_then(|control| self.on_control(control, &request, capacity)),
            super::operations::SERVICE => {
                super::operations::decode(body).and_then(|operation| self.on_operation(operation))
            }
            upgrade::SERVICE => control::decode(body).and_then(|upgrade| self.on_upgrade(upgrade)),
            REGISTRATION_SERVICE => encoded(
                control::decode(body).and_then(|registration| self.register_node(&registration)),
            )
            .map(Response::AfterCommit),
            unknown => {
                let error = format!("unknown service {unknown}");
                request.responder.send(Err(CallError::Refused(error)));
                return None;
            }
        };
        match response {
            Ok(Response::AfterCommit(reply)) => {
                self.respond_when_committed(request.responder, Ok(reply))
            }
            Ok(Response::After(action)) => return Some((action, request.responder)),
            Ok(Response::Handled) => {}
            Err(error) => self.respond_when_committed(request.responder, Err(error)),
        }
        None
    }

    fn on_control(
        &mut self,
        control: Control,
        request: &GroupRequest,
        capacity: (u64, u64),
    ) -> Result<Response, CallError> {
        let responder = request.responder.clone();
        match control {
            Control::Usage => {
                responder.send(encoded(Ok(self.usage_from(request.partition, capacity))))
            }
            _ if !self.owns_system_records => {
                return Err(CallError::Refused("this request is for core 0".to_owned()));
            }
            Control::ReadMap => {
                return encoded(self.authoritative_map()).map(Response::AfterCommit);
            }
            Control::SwapMap(map) => return encoded(self.swap_map(map)).map(Response::AfterCommit),
            Control::Fetch { group, known } => self.queue_fetch(group, known, responder),
            Control::AwaitCopies => self.await_copies(responder),
            Control::Install {
                term,
                group,
                update,
            } => {
                return self
                    .install_update(term, group, update)
                    .map(Response::After);
            }
        }
        Ok(Response::Handled)
    }

    fn on_upgrade(&self, request: Upgrade) -> Result<Response, CallError> {
        let support = Support::of(self.node.handle());
        let Upgrade::Raise(level) = request else {
            return encoded(Ok(support)).map(Response::AfterCommit);
        };
        let level = FeatureLevel(level).max(self.node.feature_level());
        support
            .obstacles(level)
            .next()
            .map_or(Ok(Response::After(Action::LogLevel(level))), |obstacle| {
                Err(CallError::Refused(obstacle))
            })
    }

    /// Puts `level` in force once it is committed, if it was logged.
    pub(crate) fn finish_upgrade(&mut self, level: FeatureLevel, is_logged: bool) -> Outcome {
        if !is_logged {
            return Err(CallError::Unavailable(
                "the leader cannot log the feature level now".to_owned(),
            ));
        }
        tracing::info!("raising the feature level to {level}");
        self.when_committed(Effect::UseLevel(level));
        encoded(Ok(()))
    }

    fn usage_from(&self, first: u16, (used_bytes, bytes_max): (u64, u64)) -> Usage {
        let usages = (first..self.placement.partitions_of(self.id).end)
            .map(|each| self.shard.partition_usage(PartitionId(each)));
        let partitions = usages.map(|usage| (usage.keys, usage.bytes)).collect();
        Usage {
            used_bytes,
            bytes_max,
            partitions,
        }
    }

    /// Responds once everything that this core has logged is committed. After a demotion, the
    /// outcome is reported as unknown.
    pub(crate) fn respond_when_committed(&mut self, responder: Responder, outcome: Outcome) {
        self.when_committed(Effect::Respond(responder, outcome));
    }

    fn when_committed(&mut self, effect: Effect) {
        if !self.is_following {
            let lsn = self.journal.last();
            self.journal.request_commit(lsn);
            self.state.uncommitted.push_back((lsn, effect));
            self.state.release(self.journal, self.node, self.placement);
        }
    }
}

/// Puts a map in force on all cores and the replication shard. The first group must have committed
/// it.
pub(crate) fn publish_view(node: &dyn Node, placement: SlotMap, view: View) {
    let directory = view.map.directory(view.own);
    let previous = node
        .groups()
        .publish(view)
        .map(|view| view.map.directory(view.own));
    if directory.cluster != 0 && previous.as_ref() != Some(&directory) {
        if directory
            .groups
            .iter()
            .all(|group| group.id != directory.own)
        {
            tracing::warn!("this group was removed from the cluster; its nodes can be stopped");
        }
        let cores = (0..PARTITION_COUNT)
            .map(|partition| placement.core_of_partition(PartitionId(partition)).0);
        node.handle().set_directory(directory, cores.collect());
    }
}

pub(crate) fn encoded(result: Result<impl Encoding, CallError>) -> Outcome {
    result.map(|reply| reply.encode(Vec::new()))
}
