//! Connects partition moves to the event loop.

use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::moves::{self, Context, MoveMessage, Session, Sessions};
use crate::net::clients::Clients;
use crate::net::connection::{Connection, Modes, Stalls};
use crate::runtime::core::Core;
use crate::txn::Transactions;
use crate::txn::task::ShardTask;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use replication::GroupRequest;
use shards::command::properties::{Action, NamespaceAction, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Handler, Keys};
use shards::{Eviction, PartitionId, Slot};

/// Each evicts up to 128 keys, so these free memory for a chunk of the smallest records.
const EVICTION_SLICES_MAX: usize = 64;

impl<K: Kernel> Core<K> {
    /// Lends the steps of a move their context, and carries out their actions.
    #[inline(never)]
    pub(crate) fn with_moves<R>(&mut self, step: impl FnOnce(&mut Context<'_, K>) -> R) -> R {
        let mut context = Context {
            is_following: self.member.is_following(),
            is_stopping: self.is_draining(),
            may_log: self.member.is_leading() && !self.is_draining() && !self.wal.is_closing(),
            state: &mut self.moves,
            shared: &self.shared.moves,
            groups: &self.shared.groups,
            id: self.id,
            placement: self.placement,
            kernel: &mut self.kernel,
            shard: &mut self.executor.shard,
            journal: &mut self.executor.journal,
            scan_lock: &mut self.executor.turnstile,
            wal: &mut self.wal,
            now: self.now,
            actions: Vec::new(),
        };
        let result = step(&mut context);
        for action in context.actions {
            match action {
                moves::Action::RespondWhenCommitted(responder, reply) => {
                    self.with_groups(|groups| groups.respond_when_committed(responder, Ok(reply)));
                }
                moves::Action::Invalidate(partition) => {
                    let is_affected = |key: &[u8]| PartitionId::of(Slot::of(key)) == partition;
                    self.watches.invalidate(is_affected);
                    self.with_pubsub(|pubsub| pubsub.invalidate_matching(is_affected));
                    self.with_pubsub(|pubsub| pubsub.invalidate_broadcast_clients());
                }
                moves::Action::Broadcast(message) => {
                    self.placement.cores().for_each(|core| {
                        self.mesh
                            .send(core, Channel::REQUESTS, CoreMessage::Move(message))
                    });
                }
                moves::Action::Spawn(sender) => {
                    let shared = self.shared.clone();
                    self.raft().spawn(move |network| async move {
                        sender.run(network, &shared.groups).await
                    });
                }
            }
        }
        result
    }

    /// Runs on members in each iteration, before new requests are parsed.
    #[inline(never)]
    pub(crate) fn poll_moves(&mut self) {
        // Sends the blocked clients that the gate would not admit through it again. Returns whether
        // there were any.
        let retry_unserved_waits = |core: &mut Self| {
            let unserved = core
                .blocked
                .clients_where(|request| !core.moves.admits(request));
            unserved
                .iter()
                .for_each(|id| core.with_waits(|waits| waits.retry(*id)));
            !unserved.is_empty()
        };
        if self.transfer.is_available() && self.moves.has_work(&self.executor.shard) {
            self.with_moves(|moves| moves.advance());
        }
        if let Some(change) =
            self.moves
                .poll_gate(&self.shared.moves, &self.shared.groups, self.now.monotonic)
        {
            if change.is_newly_fenced {
                self.with_pubsub(|pubsub| pubsub.invalidate_all());
            }
            if change.affects_admission {
                retry_unserved_waits(self);
                // The PSYNC stream cannot express a move, so its replicas need a full sync.
                self.replication.invalidate_backlog();
                let replicas: Vec<ConnId> = self
                    .clients
                    .iter()
                    .filter(|conn| conn.modes.has(Modes::REPLICA))
                    .map(|conn| conn.id)
                    .collect();
                replicas.into_iter().for_each(|id| self.close(id));
            }
            self.moves
                .take_held_clients()
                .into_iter()
                .for_each(|id| self.unstall(id, Stalls::PAUSE));
        }
        let admitted = || admitted_requests(&self.clients, &self.txn);
        let is_running = |handle: &_| is_request_running(&self.clients, &self.txn, handle);
        if self.moves.is_drained(admitted, is_running)
            && !retry_unserved_waits(self)
            && let Some((owner, fence)) = self.moves.end_drain()
        {
            self.mesh
                .send(owner, Channel::REQUESTS, CoreMessage::Move(fence));
        }
    }

    /// Handles a call of the coordinator or a sender. Evicts keys if it brings data that does not
    /// fit.
    pub(super) fn on_move_request(
        &mut self,
        GroupRequest {
            partition,
            body,
            responder,
            ..
        }: GroupRequest,
    ) {
        let Some(import) =
            self.with_moves(|moves| moves.on_call(PartitionId(partition), &body, &responder))
        else {
            return;
        };
        let max = self.executor.settings.memory_bytes_max;
        let now = self.now_ms();
        let mut can_evict =
            self.executor.shard.eviction() != Eviction::NoEviction && import.bytes <= max;
        for _ in 0..EVICTION_SLICES_MAX {
            if can_evict && self.executor.shard.is_over_budget() {
                can_evict = self.executor.ensure_capacity(now);
                self.run_key_hooks();
            }
        }
        let memory = (self.publish_charged_memory(), max);
        let (used, max) = if self.shared.spill.can_spill() {
            self.shared.spill.add_to(memory)
        } else {
            memory
        };
        let fits = import.check_memory(used, max, can_evict);
        if let Some(clock_ms) = import.clock_ms.filter(|_| fits.is_ok()) {
            self.raise_clock(clock_ms);
        }
        let version = self.executor.shard.partitions().version();
        self.with_moves(|moves| moves.import(import, fits, responder));
        if self.executor.shard.partitions().version() != version {
            // The partition may bring a link or sink that this group has yet to copy.
            self.limit_namespaces();
        }
    }

    /// Whether this core admits requests for a partition while its node leads.
    pub fn serves_partition(&self, partition: PartitionId) -> bool {
        !self.groups.awaits_map() && self.moves.serves_partition(partition)
    }

    pub(crate) fn on_move_message(&mut self, from: CoreId, message: MoveMessage) {
        match message {
            MoveMessage::Wake => {}
            MoveMessage::Drain(token) => self.moves.begin_drain(from, token),
            MoveMessage::Fence(token) => self.schedule(ShardTask::Fence(token)),
        }
    }
}

impl Sessions for Clients {
    fn session(&self, id: ConnId) -> Option<Session<'_, impl Iterator<Item = Slot>>> {
        let conn = self.get(id)?;
        let multi = conn.multi.as_ref().filter(|multi| multi.may_execute());
        Some(Session {
            is_authenticated: conn.authenticated,
            is_gateway: conn.is_gateway(),
            uses_per_core_port: conn.modes.has(Modes::CLUSTER_PORT),
            is_tls: conn.tls.is_some(),
            transaction: multi.map(|multi| {
                (
                    multi.queued(),
                    multi
                        .watched()
                        .iter()
                        .map(|watched| Slot::of(&watched.key.1)),
                )
            }),
        })
    }
}

/// The requests of this core's clients that have not finished, and its cross-shard operations.
pub(super) fn admitted_requests(clients: &Clients, txn: &Transactions) -> Vec<ReplyHandle> {
    let replies = clients.iter().flat_map(pending_replies);
    replies.chain(txn.operation_handles()).collect()
}

/// Whether one of the [`admitted_requests`] may still write.
pub(super) fn is_request_running(
    clients: &Clients,
    txn: &Transactions,
    handle: &ReplyHandle,
) -> bool {
    let is_owed = clients
        .get(handle.conn)
        .is_some_and(|conn| conn.owes(handle.sequence) && !is_idle_wait(conn, handle.sequence));
    is_owed || txn.operation_handles().any(|other| other == *handle)
}

fn pending_replies(conn: &Connection) -> impl Iterator<Item = ReplyHandle> {
    (0..conn.pending.len() as u32).map(|offset| ReplyHandle {
        conn: conn.id,
        sequence: conn.sequence_front.wrapping_add(offset),
    })
}

/// Whether a reply may take indefinitely: that of a blocked client, or of a command without keys
/// such as `WAIT`.
fn is_idle_wait(conn: &Connection, sequence: u32) -> bool {
    let uses_no_keys = |number: u16| {
        let command = COMMANDS_BY_NUMBER[usize::from(number)];
        let has_indirect_keys = matches!(
            properties_of(number).action,
            Action::Exec | Action::Namespace(NamespaceAction::Erase)
        );
        // A service command stalls like this only while it waits for other requests, which are
        // drained themselves.
        (!matches!(command.handler, Handler::Shard(_)) || command.flags.has(Flags::SERVICE))
            && command.keys == Keys::None
            && !has_indirect_keys
    };
    // Such a command stalls its connection, so no reply is reserved after it.
    (conn.stalls.has(Stalls::WAIT)
        || (conn.stalls.has(Stalls::JOINT) && conn.last_command.is_some_and(uses_no_keys)))
        && !conn.is_owed_since(sequence.wrapping_add(1))
}
