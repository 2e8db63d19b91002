//! Sends a large value straight from its record.
//!
//! Whenever the socket is full, the next small piece is copied and sent asynchronously. Its completion signals that there is space again.

use crate::net::connection::Connection;
use netio::{Kernel, Sent};
use shards::command::fused::SharedBytes;

/// The size of a copied piece.
const PIECE_BYTES: usize = 4096;

/// A value, and the output that precedes it.
pub(crate) struct SharedOutput {
    before: Vec<u8>,
    value: SharedBytes,
    /// How much of the two has been sent.
    sent_bytes: usize,
}

impl SharedOutput {
    fn unsent(&self) -> [&[u8]; 2] {
        let before = &self.before[self.sent_bytes.min(self.before.len())..];
        [before, &self.value[self.sent_bytes.saturating_sub(self.before.len())..]]
    }
}

/// The outcome of [`Connection::flush_shared`].
pub(super) enum Flushed {
    /// The value was sent. Some of the output after it may be left.
    Value,
    /// The socket is full, and these bytes come next.
    Until(Vec<u8>),
    Gone,
}

impl Connection {
    /// Whether [`Connection::send_shared`] may be called. TLS copies anyway, and push messages have their own order.
    pub(crate) fn may_send_shared(&self) -> bool {
        self.shared_output.is_none() && self.tls.is_none() && self.ear.is_none()
    }

    /// Appends `more` and then `value` to the output. The caller must append at least a line ending, so that `output` is not empty while
    /// any of the value is unsent.
    pub(crate) fn send_shared(&mut self, more: &mut Vec<u8>, value: SharedBytes) {
        self.output.append(more);
        self.shared_output = Some(Box::new(SharedOutput { before: std::mem::take(&mut self.output), value, sent_bytes: 0 }));
        self.corked_until = None;
    }

    /// The unsent part of the shared output.
    #[inline]
    pub(super) fn shared_output_bytes(&self) -> usize {
        self.shared_output.as_ref().map_or(0, |shared| shared.before.len() + shared.value.len() - shared.sent_bytes)
    }

    /// Sends the shared output and what follows it. Also returns the number of bytes that the caller should count as sent.
    #[cold]
    pub(super) fn flush_shared(&mut self, kernel: &mut impl Kernel) -> (Flushed, usize) {
        let unsent_bytes = self.shared_output_bytes();
        let Some(shared) = self.shared_output.as_deref_mut() else { return (Flushed::Value, 0) };
        let [before, value] = shared.unsent();
        let taken_bytes = match kernel.send_parts(self.id, [before, value, &self.output]) {
            Sent::All => unsent_bytes + self.output.len(),
            Sent::Part { taken_bytes } => taken_bytes,
            Sent::Gone => return (Flushed::Gone, 0),
        };
        if let Some(output_bytes) = taken_bytes.checked_sub(unsent_bytes) {
            self.shared_output = None;
            self.output = self.output[output_bytes..].to_vec();
            return (Flushed::Value, taken_bytes);
        }
        shared.sent_bytes += taken_bytes;
        let [before, value] = shared.unsent();
        let piece = [before, &value[..value.len().min(PIECE_BYTES)]].concat();
        shared.sent_bytes += piece.len();
        let counted_bytes = taken_bytes + piece.len();
        (Flushed::Until(piece), counted_bytes)
    }
}
