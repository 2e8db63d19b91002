//! Admits, delays or redirects requests according to the partitions that they use.
//!
//! Each core has a table of the partitions that it may admit requests for. The table changes only between batches, and is empty while
//! the group serves everything.

use super::Moves;
use crate::moves::Status;
use crate::net::connection::{Modes, Stalls};
use crate::runtime::core::Core;
use crate::txn::multi::may_read_undeclared_keys;
use crate::txn::scheduler::named_keys;
use base::request::Request;
use netio::{ConnId, Kernel, MonotonicNs};
use replication::GroupId;
use shards::command::properties::{Action, NamespaceAction, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Spread, sort};
use shards::key::PARTITION_COUNT;
use shards::stores::ServiceCommand;
use shards::wire::Args;
use shards::{PartitionId, Slot};
use std::borrow::Cow;
use std::sync::atomic::Ordering::SeqCst;

/// After a partition has been held for this long, its requests fail instead of waiting.
const HOLD_NS_MAX: u64 = 5_000_000_000;

const CROSS_GROUP: &str = "CROSSSLOT Keys in request don't hash to the same slot";
const TRY_AGAIN: &str = "TRYAGAIN the partition is moving to another group";
const NO_ADDRESS: &str = "CLUSTERDOWN the leader of the group that serves this slot is unknown";
const SORT_PATTERN: &str = "CROSSSLOT SORT with BY or GET patterns is not allowed in a sharded cluster";
const FOREIGN_KEY: &str = "ERR Script attempted to access a non local key in a cluster node";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Admission {
    Serve,
    Hold,
    Redirect(GroupId),
}

#[derive(Default)]
pub(super) struct Gate {
    /// Indexed by partition.
    table: Vec<Admission>,
    /// The version of the shared statuses that the table reflects. `None` after the cluster map has changed.
    version: Option<u64>,
    is_first_group: bool,
    /// The ownership records do not count: the group has left the cluster, or they may be from a backup.
    is_fenced: bool,
    /// While some partition is held, when its requests stop waiting.
    hold_until: Option<MonotonicNs>,
    held_clients: Vec<ConnId>,
}

impl Gate {
    #[inline]
    fn admission(&self, slot: Slot) -> Admission {
        self.table.get(usize::from(PartitionId::of(slot).0)).copied().unwrap_or(Admission::Serve)
    }

    /// Checks a command that uses keys which it does not name.
    fn check_reach(&self, number: u16, args: Args<'_>) -> Result<(), &'static str> {
        let command = COMMANDS_BY_NUMBER[usize::from(number)];
        if command.flags.has(Flags::TOUCHES_ARBITRARY_KEYS) && sort::names_by_pattern(args) {
            return Err(SORT_PATTERN);
        }
        let writes_everywhere = (command.spread == Spread::Everywhere && command.flags.has(Flags::WRITE))
            || matches!(properties_of(number).action, Action::Namespace(NamespaceAction::Drop | NamespaceAction::Erase));
        if writes_everywhere && self.table.contains(&Admission::Hold) { Err(TRY_AGAIN) } else { Ok(()) }
    }
}

impl Moves {
    /// Whether some partition is not served here.
    #[inline]
    pub(crate) fn is_restricted(&self) -> bool {
        !self.gate.table.is_empty()
    }

    #[inline]
    pub(crate) fn serves(&self, slot: Slot) -> bool {
        self.gate.admission(slot) == Admission::Serve
    }

    /// Whether a request can run now, apart from any commands that it has queued.
    pub(crate) fn admits(&self, request: &Request) -> bool {
        !self.is_restricted() || self.admits_command(request.command, request.args())
    }

    /// Like [`Moves::admits`], while [`Moves::is_restricted`].
    pub(crate) fn admits_command(&self, number: u16, args: Args<'_>) -> bool {
        self.gate.check_reach(number, args).is_ok() && slots(number, args).all(|slot| self.serves(slot))
    }

    pub(crate) fn on_map_changed(&mut self) {
        self.gate.version = None;
    }
}

/// The slots of a command's keys, or of its store.
fn slots(number: u16, args: Args<'_>) -> impl Iterator<Item = Slot> {
    let command = COMMANDS_BY_NUMBER[usize::from(number)];
    let store = ServiceCommand::of(command).filter(|_| command.spread != Spread::Everywhere).map(|service| service.slot(args));
    named_keys(number, args).map(Slot::of).chain(store)
}

impl<K: Kernel> Core<K> {
    /// Whether this core admits requests for a partition while its node leads.
    pub fn serves_partition(&self, partition: PartitionId) -> bool {
        let gate = &self.moves.gate;
        let is_current = !self.groups.awaits_map() && gate.version.is_some();
        is_current && gate.table.get(usize::from(partition.0)).is_none_or(|admission| *admission == Admission::Serve)
    }

    pub(super) fn poll_partition_gate(&mut self) {
        let version = Some(self.shared.moves.version.load(SeqCst));
        if std::mem::replace(&mut self.moves.gate.version, version) != version {
            self.rebuild_partition_gate();
        } else if self.moves.gate.hold_until.take_if(|until| *until <= self.now.monotonic).is_none() {
            return;
        }
        std::mem::take(&mut self.moves.gate.held_clients).into_iter().for_each(|id| self.unstall(id, Stalls::PAUSE));
    }

    #[cold]
    fn rebuild_partition_gate(&mut self) {
        let Some(view) = self.shared.groups.view() else { return };
        let gate = &mut self.moves.gate;
        gate.is_first_group = view.own == GroupId::FIRST;
        let has_left = self.shared.groups.has_left(&view);
        let was_fenced = std::mem::replace(&mut gate.is_fenced, has_left || view.map.is_joining(view.own));
        let is_newly_fenced = gate.is_fenced && !was_fenced;
        gate.table.resize(usize::from(PARTITION_COUNT), Admission::Serve);
        let mut has_changed = false;
        for (admission, partition) in gate.table.iter_mut().zip((0..).map(PartitionId)) {
            let mapped = view.map.owners[usize::from(partition.0)];
            let new = match self.shared.moves.status(partition) {
                _ if gate.is_fenced && mapped != view.own => Admission::Redirect(mapped),
                // The view is outdated, and the first group knows the new owner.
                _ if has_left => Admission::Redirect(GroupId::FIRST),
                _ if gate.is_fenced => Admission::Hold,
                Status::Initial if gate.is_first_group => Admission::Serve,
                Status::Owned => Admission::Serve,
                Status::Draining | Status::Frozen => Admission::Hold,
                status @ (Status::Initial | Status::Moved { .. }) => Admission::Redirect(status.owner(&view, partition)),
            };
            let old = std::mem::replace(admission, new);
            if new == Admission::Hold && old != new {
                gate.hold_until = Some(MonotonicNs(self.now.monotonic.0 + HOLD_NS_MAX));
            }
            has_changed |= old != new && !matches!((old, new), (Admission::Redirect(_), Admission::Redirect(_)));
        }
        if gate.table.iter().all(|admission| *admission == Admission::Serve) {
            gate.table.clear();
        }
        if is_newly_fenced {
            self.invalidate_all();
        }
        if has_changed {
            self.retry_unserved_waits();
            // The PSYNC stream cannot express a move, so its replicas need a full sync.
            self.replication.invalidate_backlog();
            let replicas: Vec<ConnId> = self.clients.iter().filter(|conn| conn.modes.has(Modes::REPLICA)).map(|conn| conn.id).collect();
            replicas.into_iter().for_each(|id| self.close(id));
        }
    }

    /// Sends the blocked clients that the gate would not admit through it again. Returns whether there were any.
    pub(super) fn retry_unserved_waits(&mut self) -> bool {
        let unserved = self.blocked.clients_where(|request| !self.moves.admits(request));
        unserved.iter().for_each(|id| self.retry_wait(*id));
        !unserved.is_empty()
    }

    /// Whether a resolved request must wait for a move. The caller then stalls the connection.
    pub(crate) fn waits_for_move(&mut self, id: ConnId, request: &Request) -> bool {
        let waits = self.moves.gate.hold_until.is_some() && self.check_partitions(id, request) == Err(TRY_AGAIN);
        self.moves.gate.held_clients.extend(waits.then_some(id));
        waits
    }

    /// The error for a request that uses a partition which is not served here.
    pub(crate) fn partition_error(&self, id: ConnId, request: &Request) -> Option<Cow<'static, str>> {
        match self.check_partitions(id, request) {
            Ok(redirect) => redirect.map(|(group, slot)| self.moved_error(id, group, slot)),
            Err(error) => Some(error.into()),
        }
    }

    /// In a sharded cluster, a follower's redirection to its leader. The gateway finds the leader by itself.
    pub(crate) fn leader_redirect(&self, id: ConnId, request: &Request) -> Option<Cow<'static, str>> {
        self.clients.get(id).filter(|conn| self.moves.is_restricted() && !conn.is_gateway())?;
        Some(self.moved_error(id, self.shared.groups.view()?.own, slots(request.command, request.args()).next()?))
    }

    fn moved_error(&self, id: ConnId, group: GroupId, slot: Slot) -> Cow<'static, str> {
        let conn = self.clients.get(id);
        let (is_per_core, is_tls) = conn.map(|conn| (conn.modes.has(Modes::CLUSTER_PORT), conn.tls.is_some())).unwrap_or_default();
        let address = self.shared.group_address(group, slot, is_per_core, is_tls);
        address.map_or(NO_ADDRESS.into(), |(host, port)| format!("MOVED {} {host}:{port}", slot.0).into())
    }

    /// Returns the group to redirect to, with the request's first slot.
    fn check_partitions(&self, id: ConnId, request: &Request) -> Result<Option<(GroupId, Slot)>, &'static str> {
        let gate = &self.moves.gate;
        let Some(conn) = self.clients.get(id).filter(|conn| self.moves.is_restricted() && conn.authenticated) else { return Ok(None) };
        // Queued commands also count for one that cannot be queued, to tell CROSSSLOT from MOVED.
        let is_exec = properties_of(request.command).action == Action::Exec;
        let multi = conn.multi.as_ref().filter(|multi| multi.may_execute() && (is_exec || !self.moves.admits(request)));
        let requests = || multi.iter().flat_map(|multi| multi.queued()).chain([request]);
        requests().try_for_each(|request| gate.check_reach(request.command, request.args()))?;
        let watched = multi.iter().flat_map(|multi| multi.watched()).map(|watched| Slot::of(&watched.key.1));
        let (mut first, mut is_mixed) = (None, false);
        for slot in requests().flat_map(|request| slots(request.command, request.args())).chain(watched) {
            match gate.admission(slot) {
                Admission::Hold => return Err(TRY_AGAIN),
                admission => is_mixed |= first.get_or_insert((admission, slot)).0 != admission,
            }
        }
        match first {
            _ if is_mixed => Err(CROSS_GROUP),
            Some((Admission::Redirect(group), slot)) => Ok(Some((group, slot))),
            _ => Ok(None),
        }
    }

    /// The error for a script's command. Its keys may be undeclared, so this checks their current status. The script has their shard
    /// when the command runs, which keeps them from being frozen before it ends.
    pub(crate) fn script_partition_error(&self, request: &Request) -> Option<&'static str> {
        if !self.moves.is_restricted() {
            return None;
        }
        let status = |partition| self.shared.moves.status(partition);
        let is_foreign = |slot| match status(PartitionId::of(slot)) {
            _ if self.moves.gate.is_fenced => true,
            Status::Initial => !self.moves.gate.is_first_group,
            Status::Owned | Status::Draining => false,
            Status::Frozen | Status::Moved { .. } => true,
        };
        let misses_frozen = request.empties() && (0..PARTITION_COUNT).any(|partition| status(PartitionId(partition)) == Status::Frozen);
        (misses_frozen || may_read_undeclared_keys(request) || slots(request.command, request.args()).any(is_foreign))
            .then_some(FOREIGN_KEY)
    }
}
