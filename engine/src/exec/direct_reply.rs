//! The connection's side of [direct replies](base::mesh::direct_reply).
//!
//! A core offers a socket only when a forwarded request is all that an iteration has received,
//! because with more traffic one wakeup serves many replies. The core then sleeps without waiting
//! for the reply, and finds the offer answered when it next wakes.

use crate::exec::executor::Executor;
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
    /// Offers the socket of `conn`, whose only request has just been queued for the core `to`, if
    /// nothing else may write to it.
    #[inline(never)]
    pub(crate) fn offer<W: Wake>(
        &mut self,
        conn: &Connection,
        to: CoreId,
        mesh: &mut Mesh<W>,
        kernel: &mut impl Kernel,
        settings: &Settings,
    ) {
        let handle = ReplyHandle {
            conn: conn.id,
            sequence: conn.sequence_front,
        };
        let is_plain = conn.tls.is_none()
            && conn.ear.is_none()
            && conn.output_bytes() == 0
            && conn.output_bytes_max(settings) == usize::MAX;
        if self.0.is_none()
            && is_plain
            && conn.is_next_reply(handle.sequence)
            && conn.waits_for_one_reply()
            && let batch = mesh.outbox(to, Channel::REQUESTS)
            && batch.len() == 1
            && let Some(socket) = kernel.share_socket(conn.id)
        {
            batch.offer_socket(
                self.0
                    .insert(Arc::new(SocketOffer::new(handle, socket)))
                    .clone(),
            );
        }
    }

    #[inline]
    fn is_offered(&self) -> bool {
        self.0.is_some()
    }

    /// Ends the offer once its reply has arrived in either way. Returns a reply that was sent while
    /// other work waited for it; the caller completes it with no bytes.
    #[inline(never)]
    fn poll(&mut self, clients: &mut Clients, executor: &mut Executor) -> Option<ReplyHandle> {
        let offer = self.0.take()?;
        let handle = offer.handle;
        let is_answered = offer.is_answered();
        let conn = clients.get_mut(handle.conn)?;
        if !is_answered && conn.is_next_reply(handle.sequence) {
            self.0 = Some(offer);
            return None;
        }
        let sent_bytes = offer.sent_bytes() as u64;
        conn.totals.bytes_out += sent_bytes;
        executor.metrics.bytes_out += sent_bytes;
        executor.metrics.sends_total += u64::from(sent_bytes > 0);
        if is_answered && conn.waits_for_one_reply() {
            conn.settle_reply(handle.sequence, b"", executor.journal.committed());
            return None;
        }
        is_answered.then_some(handle)
    }

    /// Withdraws the offer unless this core may sleep through the reply, and then polls it, because
    /// the owner may just have answered. Anything but a quiet iteration may have begun to wait for
    /// the reply.
    #[inline]
    fn withdraw_if_awaited(
        &mut self,
        clients: &mut Clients,
        executor: &mut Executor,
        is_quiet: bool,
    ) -> Option<ReplyHandle> {
        let offer = self.0.as_ref()?;
        if is_quiet
            && clients
                .get(offer.handle.conn)
                .is_some_and(Connection::waits_for_one_reply)
        {
            return None;
        }
        offer.withdraw();
        self.poll(clients, executor)
    }
}

impl Connection {
    /// Whether one reply is pending, and nothing waits for it.
    #[inline]
    fn waits_for_one_reply(&self) -> bool {
        self.pending.len() == 1
            && !(self.stalls.any() || self.ended || self.modes.has(Modes::CLOSE_AFTER_REPLY))
    }
}

impl<K: Kernel> Core<K> {
    /// Ends the open offer, if there is one and its reply has arrived.
    #[inline(always)]
    pub(crate) fn poll_direct_reply(&mut self) {
        if self.direct_reply.is_offered()
            && let Some(handle) = self
                .direct_reply
                .poll(&mut self.clients, &mut self.executor)
        {
            self.complete_reply(handle, b"");
        }
    }

    /// Call at the end of an iteration; see [`DirectReply::withdraw_if_awaited`].
    #[inline(always)]
    pub(crate) fn withdraw_awaited_offer(&mut self) {
        let is_quiet = self.timers.is_quiet(self.now.monotonic);
        let answered =
            self.direct_reply
                .withdraw_if_awaited(&mut self.clients, &mut self.executor, is_quiet);
        if let Some(handle) = answered {
            self.complete_reply(handle, b"");
        }
    }
}
