//! Waits for the requests that a core admitted before it saw that a partition is draining.
//!
//! A request may take several round trips between cores, so the core waits for its reply. Those of closed connections have no reply
//! to wait for, but the fence follows them in the request order.

use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::moves::MoveMessage;
use crate::net::connection::{Connection, Stalls};
use crate::runtime::core::Core;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::Kernel;
use shards::command::properties::{Action, NamespaceAction, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Handler, Keys};

pub(super) struct Drain {
    owner: CoreId,
    token: u64,
    /// `None` until the gate holds new requests.
    unfinished: Option<Vec<ReplyHandle>>,
}

impl Drain {
    pub(super) fn new(owner: CoreId, token: u64) -> Drain {
        Drain { owner, token, unfinished: None }
    }
}

impl<K: Kernel> Core<K> {
    /// The gate must be up to date.
    pub(super) fn poll_drain(&mut self) {
        let Some(mut drain) = self.moves.drain.take() else { return };
        let unfinished = drain
            .unfinished
            .get_or_insert_with(|| self.clients.iter().flat_map(pending_replies).chain(self.txn.operation_handles()).collect());
        unfinished.retain(|handle| {
            self.clients.get(handle.conn).is_some_and(|conn| conn.owes(handle.sequence) && !is_idle_wait(conn, handle.sequence))
                || self.txn.operation_handles().any(|other| other == *handle)
        });
        if unfinished.is_empty() && !self.retry_unserved_waits() {
            self.mesh.put(drain.owner, Channel::Ask, MeshMessage::Move(MoveMessage::Fence(drain.token)));
        } else {
            self.moves.drain = Some(drain);
        }
    }
}

fn pending_replies(conn: &Connection) -> impl Iterator<Item = ReplyHandle> {
    (0..conn.pending.len() as u32).map(|offset| ReplyHandle { conn: conn.id, sequence: conn.sequence_front.wrapping_add(offset) })
}

/// Whether a reply may take indefinitely: that of a blocked client, or of a command without keys such as `WAIT`.
fn is_idle_wait(conn: &Connection, sequence: u32) -> bool {
    let uses_no_keys = |number: u16| {
        let command = COMMANDS_BY_NUMBER[usize::from(number)];
        let has_indirect_keys = matches!(properties_of(number).action, Action::Exec | Action::Namespace(NamespaceAction::Erase));
        !matches!(command.handler, Handler::Shard(_)) && command.keys == Keys::None && !has_indirect_keys
    };
    // Such a command stalls its connection, so no reply is reserved after it.
    (conn.stalls.has(Stalls::WAIT) || (conn.stalls.has(Stalls::JOINT) && conn.last_command.is_some_and(uses_no_keys)))
        && !conn.is_owed_since(sequence.wrapping_add(1))
}
