//! Connects the control plane of a sharded cluster to the event loop.

use crate::groups::{self, Action, Context, CoreReply, Groups, Node, Profile, encoded, tasks};
use crate::moves::{self, coordinator};
use crate::net::connection::{Connection, Modes};
use crate::replica_set::ReplicaSet;
use crate::runtime::core::Core;
use crate::shared_state::SharedState;
use config::settings::Settings;
use netio::Kernel;
use persistence::raft_log::Changed;
use persistence::records::cluster_map::View;
use replication::{GroupId, GroupRequest, Topology};
use shards::command::COMMANDS_BY_NUMBER;
use shards::command::properties::Attribute;
use shards::stores::ServiceCommand;
use shards::{Eviction, Slot};
use std::sync::Arc;

/// The client addresses that one core reports in its [`Profile`].
const ADDRESSES_MAX: usize = 3;

impl<K: Kernel> Core<K> {
    /// Publishes the map in the shard's system records, which the first group must have committed.
    pub(crate) fn publish_stored_view(&mut self) {
        match View::read(self.executor.shard.system_records()) {
            Ok(Some(view)) => groups::publish_view(&self.shared, self.placement, view),
            Ok(None) => {}
            Err(error) => self.wal.fail(error.to_string()),
        }
    }

    /// Lends the control plane its context.
    pub(super) fn with_groups<R>(&mut self, step: impl FnOnce(&mut Context<'_, K>) -> R) -> R {
        step(&mut Context {
            owns_system_records: self.owns_system_records(),
            is_following: self.member.is_following(),
            term: self.member.term(),
            library_version: self.functions.library_version(),
            state: &mut self.groups,
            node: &self.shared,
            id: self.id,
            placement: self.placement,
            kernel: &mut self.kernel,
            shard: &mut self.executor.shard,
            journal: &mut self.executor.journal,
            settings: &self.executor.settings,
            now: self.now,
            ownership_agrees: &|map, own| self.shared.moves.agrees_with(map, own),
        })
    }

    /// Runs on a member before each iteration's commands.
    pub(crate) fn poll_groups(&mut self) {
        let owns_system_records = self.owns_system_records();
        let adopt_view = |core: &mut Self| {
            if core.groups.adopt_view(&core.shared, owns_system_records) {
                core.moves.on_map_changed();
            }
        };
        if owns_system_records && self.regions.must_listen() {
            regions::accept(self.shared.clone(), self.placement);
        }
        if self.member.is_following() {
            self.groups.abandon();
        }
        self.groups
            .release(&self.executor.journal, &self.shared, self.placement);
        adopt_view(self);
        if !self.member.is_leading()
            || !self.transfer.is_available()
            || self.is_loading()
            || self.wal.is_closing()
        {
            return;
        }
        if self.groups.has_queued()
            && self
                .member
                .has_lease(&self.shared.replica_set, self.now.monotonic)
        {
            self.groups
                .take_queued()
                .into_iter()
                .for_each(|request| self.on_group_request(request));
            adopt_view(self);
        }
        if self.regions.has_readers() {
            self.with_regions(|regions| regions.send());
        }
        if owns_system_records && self.shared.replica_set.has_outdated_level() {
            self.raise_outdated_level();
        }
        if owns_system_records && self.groups.is_in_cluster() {
            let term = self.member.term();
            if self.groups.begin_term(term) {
                let shared = self.shared.clone();
                let settings = self.executor.settings.clone();
                self.raft().spawn(move |network| async move {
                    tasks::run(
                        &network,
                        &shared,
                        settings,
                        term,
                        coordinator::run(&network, &shared.groups),
                    )
                    .await;
                });
            }
            self.with_groups(|groups| groups.serve_copies());
        }
    }

    #[cold]
    fn raise_outdated_level(&mut self) {
        let term = self.member.term();
        if self.groups.begin_upgrade(term) {
            let shared = self.shared.clone();
            self.raft().spawn(move |network| async move {
                let raise = groups::upgrade::raise_to_oldest(&network, &shared);
                network.during_term(term, raise).await;
            });
        }
    }

    #[inline(never)]
    fn on_group_request(&mut self, request: GroupRequest) {
        if request.responder.is_abandoned() {
            return;
        }
        if request.service == moves::SERVICE {
            return self.on_move_request(request);
        }
        if request.service == regions::SERVICE {
            return self.with_regions(|regions| regions.answer(request));
        }
        let capacity = self.shared.spill.add_to((
            self.shared.memory_accounts.charged_bytes() as u64,
            self.executor.settings.memory_bytes_max,
        ));
        let next = self.placement.partitions_of(self.id).end;
        let Some((action, responder)) =
            self.with_groups(|groups| groups.on_request(request, capacity))
        else {
            return;
        };
        let outcome = match action {
            Action::Profile => {
                let plain = || {
                    self.clients
                        .iter()
                        .filter(|conn| may_ignore_redirects(conn))
                };
                let addresses = plain()
                    .filter_map(|conn| self.kernel.peer_addr(conn.id))
                    .take(ADDRESSES_MAX)
                    .map(|at| at.to_string());
                let (loads, samples) = self.executor.heat.partition_loads();
                let evicts = self.executor.shard.eviction() != Eviction::NoEviction;
                let profile = Profile {
                    evicts,
                    loads,
                    samples,
                    plain_clients: plain().count() as u64,
                    addresses: addresses.collect(),
                };
                return responder.send(Ok(CoreReply::encode(next, profile)));
            }
            Action::Assign { epoch, owners } => self
                .with_moves(|moves| moves.assign(epoch, &owners))
                .map(|()| CoreReply::encode(next, ())),
            Action::Holdings => self
                .with_moves(|moves| moves.holdings())
                .map(|holdings| CoreReply::encode(next, holdings)),
            Action::LogLevel(level) => {
                let is_logged = self.owns_system_records()
                    && self.with_system(|system| system.log_feature_level(level));
                self.with_groups(|groups| groups.finish_upgrade(level, is_logged))
            }
            Action::PublishCopied {
                system_records,
                libraries,
            } => {
                self.publish_changes(Changed {
                    system_records,
                    cluster_map: true,
                    libraries,
                    ..Changed::default()
                });
                encoded(Ok(()))
            }
        };
        self.with_groups(|groups| groups.respond_when_committed(responder, outcome));
    }
}

/// Whether a client has used the main port for something other than discovery, administration or an
/// SDK's services. A cluster client sends its data commands to the per-core ports.
fn may_ignore_redirects(conn: &Connection) -> bool {
    let is_exempt = [
        Modes::CLUSTER_PORT,
        Modes::DOOR,
        Modes::REPLICA,
        Modes::LISTENER,
    ]
    .into_iter()
    .any(|mode| conn.modes.has(mode));
    conn.last_command
        .map(|number| COMMANDS_BY_NUMBER[usize::from(number)])
        .is_some_and(|command| {
            !is_exempt
                && !command.properties.has(Attribute::Discovery)
                && ServiceCommand::of(command).is_none()
        })
}

impl Node for Arc<SharedState> {
    fn groups(&self) -> &Groups {
        &self.groups
    }

    fn replica_set(&self) -> &ReplicaSet {
        &self.replica_set
    }

    fn latest_settings(&self, known: &Arc<Settings>) -> Arc<Settings> {
        self.settings.get(known)
    }

    fn forked_ms(&self) -> u64 {
        self.catalog.get().fork().time_ms()
    }

    fn is_archiving(&self) -> bool {
        self.archive.stats().is_some()
    }
}

impl SharedState {
    /// The host and port at which the last known leader of `group` serves `slot`.
    pub fn group_address(
        &self,
        group: GroupId,
        slot: Slot,
        per_core_port: bool,
        is_tls: bool,
    ) -> Option<(String, u16)> {
        groups::leader_address(&self.group_topology(group), slot, per_core_port, is_tls)
    }

    pub(crate) fn group_topology(&self, group: GroupId) -> Arc<Topology> {
        self.groups.topology(&self.replica_set, group)
    }
}
