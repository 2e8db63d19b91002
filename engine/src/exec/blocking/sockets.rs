//! Sockets of clients that wait for keys of other cores.
//!
//! Only a client's home core is told that the client has gone, and the core that has the key may give it something in the meantime: it would
//! be lost, although whoever put it there did so after the client had closed its connection. So who gives looks at the socket first.

use super::waitlist::Client;
use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::CoreId;
use netio::ConnId;
use std::collections::HashMap;
use std::os::fd::RawFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// By the home core and the connection: on the board. A home core takes a socket away before it closes it.
#[derive(Debug, Default)]
pub(crate) struct Sockets(Mutex<HashMap<(CoreId, ConnId), RawFd>>);

impl Sockets {
    fn lock(&self) -> MutexGuard<'_, HashMap<(CoreId, ConnId), RawFd>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A client begins to wait.
    pub(super) fn put(&self, home: CoreId, conn: ConnId, socket: RawFd) {
        self.lock().insert((home, conn), socket);
    }

    /// It does not wait any more, or is about to be closed.
    pub(super) fn take_away(&self, home: CoreId, conn: ConnId) {
        self.lock().remove(&(home, conn));
    }

    /// Whether a client that waits has ended its connection. A system call, with the lock held: so the socket is not another's yet.
    pub(super) fn has_left(&self, Client { home, ticket: ReplyHandle { conn, .. } }: Client) -> bool {
        self.lock().get(&(home, conn)).is_some_and(|socket| netio::has_ended(*socket))
    }
}
