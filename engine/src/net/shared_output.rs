//! Sends a large reply from where it is: a value from its record, or a long listing from the pieces in which it was built.
//!
//! Whenever the socket is full, the next few bytes are copied and sent asynchronously. Their completion signals that there is space again.

use crate::net::connection::Connection;
use netio::{Kernel, Sent};
use shards::command::fused::SharedBytes;
use std::collections::VecDeque;

/// How much is copied to wait for the socket.
const COPIED_BYTES: usize = 4096;
/// One flush sends no further pieces after this much, so that a fast reader does not delay other clients.
const FLUSH_BYTES: usize = 1 << 20;

/// Part of a reply.
pub(crate) enum Piece {
    Owned(Vec<u8>),
    Shared(SharedBytes),
}

impl Piece {
    fn bytes(&self) -> &[u8] {
        match self {
            Piece::Owned(bytes) => bytes,
            Piece::Shared(bytes) => bytes,
        }
    }
}

/// Output that precedes [`Connection::output`].
pub(crate) struct SharedOutput {
    pieces: VecDeque<Piece>,
    /// How much of the first piece has been sent.
    sent_bytes: usize,
    unsent_bytes: usize,
}

impl SharedOutput {
    /// The unsent bytes of the first two pieces.
    fn front(&self) -> [&[u8]; 2] {
        let piece = |index| self.pieces.get(index).map_or(&[][..], Piece::bytes);
        [&piece(0)[self.sent_bytes..], piece(1)]
    }

    fn advance(&mut self, bytes: usize) {
        self.unsent_bytes -= bytes;
        self.sent_bytes += bytes;
        while let Some(rest) = self.pieces.front().and_then(|piece| self.sent_bytes.checked_sub(piece.bytes().len())) {
            self.sent_bytes = rest;
            self.pieces.pop_front();
        }
    }
}

/// The outcome of [`Connection::flush_shared`].
pub(super) enum Flushed {
    /// All pieces were sent. Some of the output after them may be left.
    All,
    /// These bytes come next, and must be sent asynchronously.
    Until(Vec<u8>),
    Gone,
}

impl Connection {
    /// Whether [`Connection::send_shared`] may be called. TLS copies anyway, and push messages have their own order.
    pub(crate) fn may_send_shared(&self) -> bool {
        self.shared_output.is_none() && self.tls.is_none() && self.ear.is_none()
    }

    /// Appends `more` and then `pieces` to the output. The caller must append the end of the reply as usual, so that `output` is not empty
    /// while any piece is unsent.
    pub(crate) fn send_shared(&mut self, more: &mut Vec<u8>, pieces: impl IntoIterator<Item = Piece>) {
        self.output.append(more);
        let pieces: VecDeque<Piece> = [Piece::Owned(std::mem::take(&mut self.output))].into_iter().chain(pieces).collect();
        let unsent_bytes = pieces.iter().map(|piece| piece.bytes().len()).sum();
        self.shared_output = Some(Box::new(SharedOutput { pieces, sent_bytes: 0, unsent_bytes }));
        self.corked_until = None;
    }

    /// The unsent part of the shared output.
    #[inline]
    pub(super) fn shared_output_bytes(&self) -> usize {
        self.shared_output.as_ref().map_or(0, |shared| shared.unsent_bytes)
    }

    /// Sends the shared output and what follows it. Also returns the number of bytes that the caller should count as sent.
    #[cold]
    pub(super) fn flush_shared(&mut self, kernel: &mut impl Kernel) -> (Flushed, usize) {
        let Some(shared) = self.shared_output.as_deref_mut() else { return (Flushed::All, 0) };
        let unsent_before = shared.unsent_bytes;
        loop {
            let [first, second] = shared.front();
            let parts = [first, second, if shared.pieces.len() <= 2 { &self.output } else { &[] }];
            let (taken_bytes, is_full) = match kernel.send_parts(self.id, parts) {
                Sent::All => (parts.iter().map(|part| part.len()).sum(), false),
                Sent::Part { taken_bytes } => (taken_bytes, true),
                Sent::Gone => return (Flushed::Gone, 0),
            };
            if let Some(output_bytes) = taken_bytes.checked_sub(shared.unsent_bytes) {
                self.shared_output = None;
                self.output = self.output[output_bytes..].to_vec();
                return (Flushed::All, unsent_before + output_bytes);
            }
            shared.advance(taken_bytes);
            if is_full || unsent_before - shared.unsent_bytes >= FLUSH_BYTES {
                let [next, _] = shared.front();
                let copy = next[..next.len().min(COPIED_BYTES)].to_vec();
                shared.advance(copy.len());
                return (Flushed::Until(copy), unsent_before - shared.unsent_bytes);
            }
        }
    }
}
