//! Lets a key's owner write its reply straight to the client's socket, which saves waking the
//! connection's core.
//!
//! The connection's core *offers* the socket with a forwarded request, and sends nothing on it
//! until that request is answered. The reply reaches it in exactly one way: the owner marks the
//! offer as *answered*, or sends what it has not written in an ordinary message. A core that must
//! be woken for the reply *withdraws* its offer, which forces the second way.
//!
//! The two race on one atomic state. Suppose that the owner has written the whole reply, and the
//! offer is withdrawn just before it is marked as answered. The owner then sends a message with no
//! bytes: the client gets its reply once, and the connection's core is woken.

use crate::request::ReplyHandle;
use netio::{Kernel, SharedSocket};
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};

const OPEN: u8 = 0;
const ANSWERED: u8 = 1;
const WITHDRAWN: u8 = 2;

/// The socket for one reply, shared by the two cores.
pub struct SocketOffer {
    pub handle: ReplyHandle,
    socket: SharedSocket,
    state: AtomicU8,
    /// Written before the reply is announced in either way.
    sent_bytes: AtomicUsize,
}

impl SocketOffer {
    #[inline]
    pub fn new(handle: ReplyHandle, socket: SharedSocket) -> SocketOffer {
        SocketOffer {
            handle,
            socket,
            state: AtomicU8::new(OPEN),
            sent_bytes: AtomicUsize::new(0),
        }
    }

    /// Tries to send the reply. Unless that answers the offer, returns the rest for a message,
    /// which is needed even if it is empty.
    #[inline]
    pub fn send<'r>(&self, kernel: &mut impl Kernel, reply: &'r [u8]) -> Option<&'r [u8]> {
        if self.state.load(Ordering::Relaxed) != OPEN {
            return Some(reply);
        }
        let sent_bytes = kernel.send_shared(&self.socket, reply);
        self.sent_bytes.store(sent_bytes, Ordering::Relaxed);
        let rest = &reply[sent_bytes..];
        if rest.is_empty() && self.close_as(ANSWERED) {
            None
        } else {
            Some(rest)
        }
    }

    /// Makes the owner send a message, unless it has answered already.
    pub fn withdraw(&self) {
        self.close_as(WITHDRAWN);
    }

    /// Whether the whole reply is sent, and no message will follow.
    #[inline]
    pub fn is_answered(&self) -> bool {
        self.state.load(Ordering::Acquire) == ANSWERED
    }

    /// The bytes that the owner has written. Final once the reply has arrived.
    #[inline]
    pub fn sent_bytes(&self) -> usize {
        self.sent_bytes.load(Ordering::Relaxed)
    }

    /// Returns `false` if the other core has closed the offer first.
    #[inline]
    fn close_as(&self, state: u8) -> bool {
        self.state
            .compare_exchange(OPEN, state, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}
