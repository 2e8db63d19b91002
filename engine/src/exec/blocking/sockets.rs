//! The sockets of clients that are blocked on other cores' keys.
//!
//! Only the home core sees a disconnect. Until it reports that, the key's owner could pop an element for the client and lose it,
//! even one pushed after the disconnect. The owner therefore checks the socket before popping.

use super::waitlist::Client;
use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::CoreId;
use netio::ConnId;
use std::collections::HashMap;
use std::os::fd::RawFd;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Sockets by home core and connection, shared by all cores. The home core removes a socket before closing it.
#[derive(Debug, Default)]
pub(crate) struct Sockets(Mutex<HashMap<(CoreId, ConnId), RawFd>>);

impl Sockets {
    fn lock(&self) -> MutexGuard<'_, HashMap<(CoreId, ConnId), RawFd>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers the socket of a client that blocks.
    pub(super) fn put(&self, home: CoreId, conn: ConnId, socket: RawFd) {
        self.lock().insert((home, conn), socket);
    }

    /// Removes the socket of an unblocked or closing client.
    pub(super) fn take_away(&self, home: CoreId, conn: ConnId) {
        self.lock().remove(&(home, conn));
    }

    /// Whether the client has disconnected. Holds the lock during the system call, so that the descriptor cannot be reused.
    pub(super) fn has_left(&self, Client { home, ticket: ReplyHandle { conn, .. } }: Client) -> bool {
        self.lock().get(&(home, conn)).is_some_and(|socket| netio::has_ended(*socket))
    }
}
