//! Queues the requests of control tasks on one core, and answers them once what they reveal is committed.

mod definitions;
mod operations;

use super::control::{self, Control, Usage};
use super::upgrade::{self, Support, Upgrade};
use super::{replace, tasks};
use crate::runtime::core::Core;
use config::settings::Settings;
use netio::Kernel;
use persistence::commit::CommitLog;
use persistence::records::cluster_map::View;
use replication::{CallError, Encoding, GroupRequest, REGISTRATION_SERVICE, Responder};
use shards::PartitionId;
use shards::key::PARTITION_COUNT;
use shards::wal::{FeatureLevel, Lsn};
use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;

/// The polling interval while a request waits for the shard or the lease.
const POLL_NS: u64 = 500_000;

type Outcome = Result<Vec<u8>, CallError>;

/// One core's requests from control tasks. The replication shard limits the calls in flight.
#[derive(Default)]
pub(crate) struct GroupRequests {
    queued: VecDeque<GroupRequest>,
    /// In LSN order.
    uncommitted: VecDeque<(Lsn, Effect)>,
    /// The version of the shared view that this core has seen.
    view_version: u64,
    joins_cluster: bool,
    /// Whether that view may be wrong about this group: it is from a backup, or the group may have been removed since.
    is_view_unconfirmed: bool,
    /// On core 0, whether the other groups were asked about that.
    has_queried_groups: bool,
    /// On core 0, the last term whose tasks were started.
    tasks_term: u64,
    copies: definitions::Copies,
}

enum Effect {
    Respond(Responder, Outcome),
    Publish(View),
    UseLevel(FeatureLevel),
}

impl GroupRequests {
    pub(crate) fn new(settings: &Settings) -> GroupRequests {
        GroupRequests { joins_cluster: settings.joins_cluster(), ..GroupRequests::default() }
    }

    pub(crate) fn push(&mut self, request: GroupRequest) {
        self.queued.retain(|queued| !queued.responder.is_abandoned());
        self.queued.push_back(request);
    }

    /// How long the event loop may sleep. A durability barrier can advance `committed` late in an iteration.
    pub(crate) fn wait_ns(&self, committed: Lsn) -> u64 {
        match self.uncommitted.front() {
            Some((lsn, _)) if *lsn <= committed => 0,
            _ if self.queued.is_empty() => u64::MAX,
            _ => POLL_NS,
        }
    }

    /// Whether the group must not serve yet, because it does not know the cluster's users, or who owns the keys.
    pub(crate) fn awaits_map(&self) -> bool {
        (self.joins_cluster && self.view_version == 0) || self.is_view_unconfirmed
    }
}

impl<K: Kernel> Core<K> {
    /// Runs on a member before each iteration's commands.
    pub(crate) fn poll_groups(&mut self) {
        if self.member.is_following() {
            self.groups.uncommitted.clear();
            self.groups.copies.abandon();
            for request in self.groups.queued.drain(..) {
                request.responder.send(Err(CallError::Unavailable("the node no longer leads its group".to_owned())));
            }
        }
        self.release_group_effects();
        self.adopt_view();
        if self.is_leading() && self.transfer.is_available() && !self.is_loading() && !self.wal.is_closing() {
            if !self.groups.queued.is_empty() && self.has_lease() {
                std::mem::take(&mut self.groups.queued).into_iter().for_each(|request| self.on_group_request(request));
                self.adopt_view();
            }
            if (self.groups.view_version > 0 || self.groups.joins_cluster) && self.owns_system_records() {
                self.start_group_tasks();
                self.serve_copies();
            }
        }
    }

    fn adopt_view(&mut self) {
        let version = self.shared.groups.version.load(SeqCst);
        if version != self.groups.view_version {
            self.on_view_changed(version);
        }
    }

    fn on_view_changed(&mut self, version: u64) {
        self.groups.view_version = version;
        self.moves.on_map_changed();
        let Some(view) = self.shared.groups.view() else { return };
        let needs_check = view.map.id != 0 && !self.shared.groups.is_checked.load(SeqCst);
        self.groups.is_view_unconfirmed = needs_check || (self.groups.joins_cluster && view.map.id == 0);
        if needs_check && self.owns_system_records() && !std::mem::replace(&mut self.groups.has_queried_groups, true) {
            let shared = self.shared.clone();
            self.raft().spawn(move |network| replace::check_membership(network, shared, view));
        }
    }

    fn start_group_tasks(&mut self) {
        let term = self.member.term();
        if std::mem::replace(&mut self.groups.tasks_term, term) != term {
            let (shared, settings) = (self.shared.clone(), self.executor.settings.clone());
            self.raft().spawn(move |network| tasks::start(network, shared, settings, term));
        }
    }

    fn on_group_request(&mut self, request: GroupRequest) {
        match request.service {
            _ if request.responder.is_abandoned() => {}
            control::SERVICE => self.on_control(request),
            crate::moves::SERVICE => self.on_move_request(request),
            super::operations::SERVICE => self.on_operation(request),
            upgrade::SERVICE => {
                let outcome = control::decode(&request.body).and_then(|upgrade| self.on_upgrade(upgrade));
                self.respond_when_committed(request.responder, outcome);
            }
            REGISTRATION_SERVICE => {
                let outcome = encoded(control::decode(&request.body).and_then(|registration| self.register_node(&registration)));
                self.respond_when_committed(request.responder, outcome);
            }
            unknown => request.responder.send(Err(CallError::Refused(format!("unknown service {unknown}")))),
        }
    }

    fn on_control(&mut self, GroupRequest { partition, body, responder, .. }: GroupRequest) {
        let outcome = match control::decode(&body) {
            Err(error) => Err(error),
            Ok(Control::Usage) => return responder.send(encoded(Ok(self.usage_from(partition)))),
            Ok(_) if !self.owns_system_records() => Err(CallError::Refused("this request is for core 0".to_owned())),
            Ok(Control::ReadMap) => encoded(self.authoritative_map()),
            Ok(Control::SwapMap(map)) => encoded(self.swap_map(map)),
            Ok(Control::Fetch { group, known }) => return self.queue_fetch(group, known, responder),
            Ok(Control::AwaitCopies) => return self.await_copies(responder),
            Ok(Control::Install { term, group, update }) => encoded(self.install_update(term, group, update)),
            Ok(Control::Backup { epoch, .. }) if self.shared.groups.view().is_none_or(|view| view.map.epoch != epoch) => {
                Err(CallError::Refused("the cluster map changed during the backup; try again".to_owned()))
            }
            Ok(Control::Backup { job, step, .. }) => encoded(self.shared.groups.backups.poll(job, step.into()).map_err(CallError::Refused)),
        };
        self.respond_when_committed(responder, outcome);
    }

    fn on_upgrade(&mut self, request: Upgrade) -> Outcome {
        let support = Support::of(self.raft());
        let Upgrade::Raise(level) = request else { return encoded(Ok(support)) };
        let level = FeatureLevel(level).max(self.shared.feature_level());
        if let Some(obstacle) = support.obstacles(level).next() {
            return Err(CallError::Refused(obstacle));
        }
        if !self.owns_system_records() || !self.log_feature_level(level) {
            return Err(CallError::Unavailable("the leader cannot log the feature level now".to_owned()));
        }
        tracing::info!("raising the feature level to {level}");
        self.when_committed(Effect::UseLevel(level));
        encoded(Ok(()))
    }

    fn usage_from(&self, first: u16) -> Usage {
        let usages = (first..self.placement.partitions_of(self.id).end).map(|each| self.executor.shard.partition_usage(PartitionId(each)));
        let partitions = usages.map(|usage| (usage.keys, usage.bytes)).collect();
        Usage { used_bytes: self.shared.memory_bytes(), bytes_max: self.executor.settings.memory_bytes_max, partitions }
    }

    /// Responds once everything that this core has logged is committed. After a demotion, the outcome is reported as unknown.
    pub(crate) fn respond_when_committed(&mut self, responder: Responder, outcome: Outcome) {
        self.when_committed(Effect::Respond(responder, outcome));
    }

    fn when_committed(&mut self, effect: Effect) {
        if !self.member.is_following() {
            let lsn = self.executor.journal.last();
            self.executor.journal.request_commit(lsn);
            self.groups.uncommitted.push_back((lsn, effect));
            self.release_group_effects();
        }
    }

    fn release_group_effects(&mut self) {
        while self.groups.uncommitted.front().is_some_and(|(lsn, _)| *lsn <= self.executor.journal.committed())
            && let Some((_, effect)) = self.groups.uncommitted.pop_front()
        {
            match effect {
                Effect::Respond(responder, outcome) => responder.send(outcome),
                Effect::Publish(view) => self.publish_view(view),
                Effect::UseLevel(level) => self.shared.shared_level().set(level),
            }
        }
    }

    /// Publishes the map in the shard's system records, which must be committed in the first group.
    pub(crate) fn publish_stored_view(&mut self) {
        match View::read(self.executor.shard.system_records()) {
            Ok(Some(view)) => self.publish_view(view),
            Ok(None) => {}
            Err(error) => self.wal.fail(error.to_string()),
        }
    }

    fn publish_view(&self, view: View) {
        let directory = view.map.directory(view.own);
        let previous = self.shared.groups.publish(view).map(|view| view.map.directory(view.own));
        if directory.cluster != 0 && previous.as_ref() != Some(&directory) {
            if directory.groups.iter().all(|group| group.id != directory.own) {
                tracing::warn!("this group was removed from the cluster; its nodes can be stopped");
            }
            let cores = (0..PARTITION_COUNT).map(|partition| self.placement.core_of_partition(PartitionId(partition)).0);
            self.raft().set_directory(directory, cores.collect());
        }
    }
}

fn encoded(result: Result<impl Encoding, CallError>) -> Outcome {
    result.map(|reply| reply.encode(Vec::new()))
}
