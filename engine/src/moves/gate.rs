//! Admits, delays or redirects requests according to the partitions that they use.
//!
//! Each core has a table of the partitions that it may admit requests for. The table changes only
//! between batches, and is empty while the group serves everything.

use super::{Moves, SharedMoves, Status};
use crate::groups::{Groups, Node, leader_address};
use base::request::{Request, may_read_undeclared_keys};
use netio::{ConnId, MonotonicNs};
use replication::GroupId;
use shards::command::properties::{Action, NamespaceAction, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Spread, keys_of};
use shards::key::PARTITION_COUNT;
use shards::stores::{Layouts, ServiceCommand};
use shards::{Db, PartitionId, Slot};
use std::borrow::Cow;
use std::sync::atomic::Ordering::SeqCst;
use wire::{Args, Redirect};

/// After a partition has been held for this long, its requests fail instead of waiting.
const HOLD_NS_MAX: u64 = 5_000_000_000;

const CROSS_GROUP: &str = "CROSSSLOT Keys in request don't hash to the same slot";
const TRY_AGAIN: &str = "TRYAGAIN the partition is moving to another group";
const NO_ADDRESS: &str = "CLUSTERDOWN the leader of the group that serves this slot is unknown";
const SORT_PATTERN: &str =
    "CROSSSLOT SORT with BY or GET patterns is not allowed in a sharded cluster";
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
    /// The version of the shared statuses that the table reflects. `None` after the cluster map has
    /// changed.
    version: Option<u64>,
    is_first_group: bool,
    /// The ownership records do not count: the group has left the cluster, or they may be from a
    /// backup.
    is_fenced: bool,
    /// While some partition is held, when its requests stop waiting.
    hold_until: Option<MonotonicNs>,
    held_clients: Vec<ConnId>,
    layouts: Layouts,
}

/// What changed when the gate was brought up to date.
#[derive(Default)]
pub(crate) struct GateChange {
    /// The group has just stopped serving all partitions, whatever its ownership records say.
    pub(crate) is_newly_fenced: bool,
    /// Some partition went from being served, held or redirected to another of these.
    pub(crate) affects_admission: bool,
}

/// What the gate needs to know about a connection.
pub(crate) struct Session<'a, W> {
    pub(crate) is_authenticated: bool,
    pub(crate) is_gateway: bool,
    pub(crate) uses_per_core_port: bool,
    pub(crate) is_tls: bool,
    /// The queued commands of a transaction that may still execute, and the slots of its watched
    /// keys.
    pub(crate) transaction: Option<(&'a [Request], W)>,
}

/// A core's connections. Admission looks one up only while some partition is not served here.
pub(crate) trait Sessions {
    fn session(&self, id: ConnId) -> Option<Session<'_, impl Iterator<Item = Slot>>>;
}

impl Gate {
    #[inline]
    fn admission(&self, slot: Slot) -> Admission {
        self.table
            .get(usize::from(PartitionId::of(slot).0))
            .copied()
            .unwrap_or(Admission::Serve)
    }

    /// Checks a command that uses keys which it does not name.
    fn check_reach(&self, number: u16, args: Args<'_>) -> Result<(), &'static str> {
        let command = COMMANDS_BY_NUMBER[usize::from(number)];
        if may_read_undeclared_keys(number, args) {
            return Err(SORT_PATTERN);
        }
        let writes_everywhere = (command.spread == Spread::Everywhere
            && command.flags.has(Flags::WRITE))
            || matches!(
                properties_of(number).action,
                Action::Namespace(NamespaceAction::Drop | NamespaceAction::Erase)
            );
        if writes_everywhere && self.table.contains(&Admission::Hold) {
            Err(TRY_AGAIN)
        } else {
            Ok(())
        }
    }
}

impl Moves {
    pub(crate) fn share_layouts(&mut self, layouts: Layouts) {
        self.gate.layouts = layouts;
    }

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
        !self.is_restricted() || self.admits_command(request.command, request.args(), request.db)
    }

    /// Like [`Moves::admits`], while [`Moves::is_restricted`].
    pub(crate) fn admits_command(&self, number: u16, args: Args<'_>, db: Db) -> bool {
        self.gate.check_reach(number, args).is_ok()
            && slots(&self.gate.layouts, number, args, db).all(|slot| self.serves(slot))
    }

    pub(crate) fn on_map_changed(&mut self) {
        self.gate.version = None;
    }

    /// Whether the gate is up to date with the cluster map, and admits requests for a partition.
    pub(crate) fn serves_partition(&self, partition: PartitionId) -> bool {
        self.gate.version.is_some()
            && self
                .gate
                .table
                .get(usize::from(partition.0))
                .is_none_or(|admission| *admission == Admission::Serve)
    }

    /// Brings the gate up to date. Unless it returns `None`, the caller must resume
    /// [`Moves::take_held_clients`].
    #[inline]
    pub(crate) fn poll_gate(
        &mut self,
        shared: &SharedMoves,
        groups: &Groups,
        now: MonotonicNs,
    ) -> Option<GateChange> {
        let version = Some(shared.version.load(SeqCst));
        if std::mem::replace(&mut self.gate.version, version) != version {
            return Some(self.rebuild_gate(shared, groups, now));
        }
        self.gate
            .hold_until
            .take_if(|until| *until <= now)
            .map(|_| GateChange::default())
    }

    pub(crate) fn take_held_clients(&mut self) -> Vec<ConnId> {
        std::mem::take(&mut self.gate.held_clients)
    }

    #[cold]
    fn rebuild_gate(
        &mut self,
        shared: &SharedMoves,
        groups: &Groups,
        now: MonotonicNs,
    ) -> GateChange {
        let Some(view) = groups.view() else {
            return GateChange::default();
        };
        let gate = &mut self.gate;
        gate.is_first_group = view.own == GroupId::FIRST;
        let has_left = groups.has_left(&view);
        let was_fenced = std::mem::replace(
            &mut gate.is_fenced,
            has_left || view.map.is_joining(view.own),
        );
        let is_newly_fenced = gate.is_fenced && !was_fenced;
        gate.table
            .resize(usize::from(PARTITION_COUNT), Admission::Serve);
        let mut affects_admission = false;
        for (admission, partition) in gate.table.iter_mut().zip((0..).map(PartitionId)) {
            let mapped = view.map.owners[usize::from(partition.0)];
            let new = match shared.status(partition) {
                _ if gate.is_fenced && mapped != view.own => Admission::Redirect(mapped),
                // The view is outdated, and the first group knows the new owner.
                _ if has_left => Admission::Redirect(GroupId::FIRST),
                _ if gate.is_fenced => Admission::Hold,
                Status::Initial if gate.is_first_group => Admission::Serve,
                Status::Owned => Admission::Serve,
                Status::Draining | Status::Frozen => Admission::Hold,
                status @ (Status::Initial | Status::Moved { .. }) => {
                    Admission::Redirect(status.owner(&view, partition))
                }
            };
            let old = std::mem::replace(admission, new);
            if new == Admission::Hold && old != new {
                gate.hold_until = Some(MonotonicNs(now.0 + HOLD_NS_MAX));
            }
            affects_admission |= old != new
                && !matches!((old, new), (Admission::Redirect(_), Admission::Redirect(_)));
        }
        if gate
            .table
            .iter()
            .all(|admission| *admission == Admission::Serve)
        {
            gate.table.clear();
        }
        GateChange {
            is_newly_fenced,
            affects_admission,
        }
    }

    /// Whether a resolved request must wait for a move. The caller then stalls the connection.
    #[inline]
    pub(crate) fn holds(&mut self, clients: &impl Sessions, id: ConnId, request: &Request) -> bool {
        let waits = self.gate.hold_until.is_some()
            && self.is_restricted()
            && self.check_partitions(clients, id, request) == Err(TRY_AGAIN);
        if waits {
            self.gate.held_clients.push(id);
        }
        waits
    }

    /// The error for a request that uses a partition which is not served here.
    #[inline]
    pub(crate) fn partition_error(
        &self,
        node: &dyn Node,
        clients: &impl Sessions,
        id: ConnId,
        request: &Request,
    ) -> Option<Cow<'static, str>> {
        if !self.is_restricted() {
            return None;
        }
        match self.check_partitions(clients, id, request).transpose()? {
            Ok((group, slot)) => Some(moved_error(node, &clients.session(id)?, group, slot)),
            Err(error) => Some(error.into()),
        }
    }

    /// In a sharded cluster, a follower's redirection to its leader. The gateway finds the leader
    /// by itself.
    pub(crate) fn leader_redirect(
        &self,
        node: &dyn Node,
        clients: &impl Sessions,
        id: ConnId,
        request: &Request,
    ) -> Option<Cow<'static, str>> {
        let session = self
            .is_restricted()
            .then(|| clients.session(id))?
            .filter(|session| !session.is_gateway)?;
        Some(moved_error(
            node,
            &session,
            node.groups().view()?.own,
            self.slots_of(request).next()?,
        ))
    }

    fn slots_of(&self, request: &Request) -> impl Iterator<Item = Slot> {
        slots(
            &self.gate.layouts,
            request.command,
            request.args(),
            request.db,
        )
    }

    /// Returns the group to redirect to, with the request's first slot.
    #[inline(never)]
    fn check_partitions(
        &self,
        clients: &impl Sessions,
        id: ConnId,
        request: &Request,
    ) -> Result<Option<(GroupId, Slot)>, &'static str> {
        let gate = &self.gate;
        let Some(session) = clients
            .session(id)
            .filter(|session| session.is_authenticated)
        else {
            return Ok(None);
        };
        // Queued commands also count for one that cannot be queued, to tell CROSSSLOT from MOVED.
        let is_exec = properties_of(request.command).action == Action::Exec;
        let (queued, watched) = session
            .transaction
            .filter(|_| is_exec || !self.admits(request))
            .unzip();
        let requests = || queued.unwrap_or_default().iter().chain([request]);
        requests().try_for_each(|request| gate.check_reach(request.command, request.args()))?;
        let mut first = None;
        let mut is_mixed = false;
        for slot in requests()
            .flat_map(|request| self.slots_of(request))
            .chain(watched.into_iter().flatten())
        {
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

    /// The error for a script's command. Its keys may be undeclared, so this checks their current
    /// status. The script has their shard when the command runs, which keeps them from being frozen
    /// before it ends.
    #[inline]
    pub(crate) fn script_error(
        &self,
        shared: &SharedMoves,
        request: &Request,
    ) -> Option<&'static str> {
        (self.is_restricted() && self.uses_foreign_keys(shared, request)).then_some(FOREIGN_KEY)
    }

    #[inline(never)]
    fn uses_foreign_keys(&self, shared: &SharedMoves, request: &Request) -> bool {
        let status = |partition| shared.status(partition);
        let is_foreign = |slot| match status(PartitionId::of(slot)) {
            _ if self.gate.is_fenced => true,
            Status::Initial => !self.gate.is_first_group,
            Status::Owned | Status::Draining => false,
            Status::Frozen | Status::Moved { .. } => true,
        };
        let misses_frozen = request.empties()
            && (0..PARTITION_COUNT)
                .any(|partition| status(PartitionId(partition)) == Status::Frozen);
        misses_frozen
            || request.may_read_undeclared_keys()
            || self.slots_of(request).any(is_foreign)
    }
}

/// The slots of a command's keys, or of its store.
fn slots(layouts: &Layouts, number: u16, args: Args<'_>, db: Db) -> impl Iterator<Item = Slot> {
    let command = COMMANDS_BY_NUMBER[usize::from(number)];
    let store = ServiceCommand::of(command).filter(|_| command.spread != Spread::Everywhere);
    keys_of(command, args)
        .map(move |index| Slot::of(args.get(index)))
        .chain(store.and_then(|service| layouts.slot(service, args, db)))
}

#[inline(never)]
fn moved_error<W>(
    node: &dyn Node,
    session: &Session<'_, W>,
    group: GroupId,
    slot: Slot,
) -> Cow<'static, str> {
    let address = leader_address(
        &node.topology(group),
        slot,
        session.uses_per_core_port,
        session.is_tls,
    );
    address.map_or(NO_ADDRESS.into(), |(host, port)| {
        Redirect::moved(slot, &host, port).to_string().into()
    })
}
