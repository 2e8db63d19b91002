//! The connection's side of [direct replies](base::mesh::direct_reply).
//!
//! A core offers a socket only when a forwarded request is all that an iteration has received. With more traffic, one wakeup serves many
//! replies. It then sleeps without waiting for the reply, and finds the offer answered when it next wakes.

use crate::mesh::channels::{Channel, Mesh};
use crate::net::clients::Clients;
use crate::net::connection::{Connection, Modes};
use crate::runtime::core::Core;
use base::mesh::direct_reply::SocketOffer;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use config::settings::Settings;
use netio::{Kernel, Wake};
use persistence::commit::CommitLog;
use std::sync::Arc;

/// A core's one outstanding offer.
#[derive(Default)]
pub(crate) struct DirectReply(Option<Arc<SocketOffer>>);

impl DirectReply {
    /// Offers the socket of `conn`, whose only request has just been queued for the core `to`, if nothing else may write to it.
    #[inline(never)]
    pub(crate) fn offer<W: Wake>(
        &mut self,
        conn: &Connection,
        to: CoreId,
        mesh: &mut Mesh<W>,
        kernel: &mut impl Kernel,
        settings: &Settings,
    ) {
        let handle = ReplyHandle { conn: conn.id, sequence: conn.sequence_front };
        let is_plain =
            conn.tls.is_none() && conn.ear.is_none() && conn.output_bytes() == 0 && conn.output_bytes_max(settings) == usize::MAX;
        if self.0.is_none()
            && is_plain
            && conn.is_next_reply(handle.sequence)
            && conn.waits_for_one_reply()
            && let batch = mesh.outbox(to, Channel::Ask)
            && batch.len() == 1
            && let Some(socket) = kernel.share_socket(conn.id)
        {
            batch.offer_socket(self.0.insert(Arc::new(SocketOffer::new(handle, socket))).clone());
        }
    }

    #[inline]
    pub(crate) fn is_offered(&self) -> bool {
        self.0.is_some()
    }

    /// Withdraws the offer unless this core may sleep through the reply. Returns whether it tried to, which fails if the owner has just
    /// answered. Anything but a quiet iteration may have begun to wait for the reply.
    #[inline]
    pub(crate) fn withdraw_if_awaited(&self, clients: &Clients, is_quiet: bool) -> bool {
        let may_sleep = |offer: &SocketOffer| is_quiet && clients.get(offer.handle.conn).is_some_and(Connection::waits_for_one_reply);
        self.0.as_deref().filter(|offer| !may_sleep(offer)).map(SocketOffer::withdraw).is_some()
    }
}

impl Connection {
    /// Whether one reply is pending, and nothing waits for it.
    #[inline]
    fn waits_for_one_reply(&self) -> bool {
        self.pending.len() == 1 && !(self.stalls.any() || self.ended || self.modes.has(Modes::CLOSE_AFTER_REPLY))
    }
}

impl<K: Kernel> Core<K> {
    /// Ends the offer once its reply has arrived in either way.
    #[inline(never)]
    pub(crate) fn poll_direct_reply(&mut self) {
        let Some(offer) = &self.direct_reply.0 else { return };
        let (handle, is_answered) = (offer.handle, offer.is_answered());
        let Some(conn) = self.clients.get_mut(handle.conn) else { return self.direct_reply.0 = None };
        if !is_answered && conn.is_next_reply(handle.sequence) {
            return;
        }
        let (sent_bytes, metrics) = (offer.sent_bytes() as u64, &mut self.executor.metrics);
        conn.totals.bytes_out += sent_bytes;
        metrics.bytes_out += sent_bytes;
        metrics.sends_total += u64::from(sent_bytes > 0);
        self.direct_reply.0 = None;
        if is_answered && conn.waits_for_one_reply() {
            conn.settle_reply(handle.sequence, b"", self.executor.journal.committed());
        } else if is_answered {
            self.complete_reply(handle, b"");
        }
    }
}
