//! The sockets of clients that are blocked on other cores' keys.
//!
//! Only the connection's core sees a disconnect. Until it reports that, the key's owner could pop
//! an element for the client and lose it, even one pushed after the disconnect. The owner therefore
//! checks the socket before popping.

use super::waitlist::Client;
use base::slot_map::{CoreId, SlotMap};
use netio::ConnId;
use std::os::fd::RawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// A slot without a socket. No descriptor has this number.
const VACANT: u64 = 1 << 31;

/// One core's slots by connection index. Chunk `n` has 2^n slots, so the table grows without moving
/// any.
type Table = [OnceLock<Box<[AtomicU64]>>; 32];

/// A slot per connection, holding its generation and descriptor. Only the connection's core writes
/// it, and vacates it before closing.
#[derive(Debug)]
pub(crate) struct Sockets(Box<[Table]>);

impl Sockets {
    pub(crate) fn new(placement: SlotMap) -> Sockets {
        Sockets(placement.cores().map(|_| Table::default()).collect())
    }

    /// Registers the socket of a client that blocks.
    pub(super) fn put(&self, conn_core: CoreId, conn: ConnId, socket: RawFd) {
        self.slot(conn_core, conn).store(
            (u64::from(conn.generation) << 32) | u64::from(socket as u32),
            Ordering::SeqCst,
        );
    }

    /// Removes the socket of an unblocked or closing client.
    pub(super) fn unregister(&self, conn_core: CoreId, conn: ConnId) {
        self.slot(conn_core, conn).store(VACANT, Ordering::SeqCst);
    }

    /// Whether a client that was registered has disconnected.
    pub(super) fn has_left(&self, Client { conn_core, handle }: Client) -> bool {
        let slot = self.slot(conn_core, handle.conn);
        let entry = slot.load(Ordering::SeqCst);
        let is_registered = entry != VACANT && entry >> 32 == u64::from(handle.conn.generation);
        // The descriptor may be closed and reused meanwhile. Polling another file has no effect,
        // and the second load detects it.
        !is_registered || netio::has_ended(entry as RawFd) || slot.load(Ordering::SeqCst) != entry
    }

    fn slot(&self, conn_core: CoreId, conn: ConnId) -> &AtomicU64 {
        let position = conn.index as usize + 1;
        let chunk = position.ilog2() as usize;
        let slots = self.0[usize::from(conn_core.0)][chunk].get_or_init(|| {
            (0..1_usize << chunk)
                .map(|_| AtomicU64::new(VACANT))
                .collect()
        });
        &slots[position - slots.len()]
    }
}
