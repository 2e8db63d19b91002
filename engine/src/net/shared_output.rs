//! Sends a large reply from where it is: a value from its record, or a long listing from the pieces
//! in which it was built.
//!
//! Whenever the socket is full, the next few bytes are copied and sent asynchronously. Their
//! completion signals that there is space again.

use crate::net::connection::{Connection, Pending};
use netio::{Kernel, Sent};
use shards::command::fused::SharedBytes;
use std::collections::{BTreeMap, VecDeque};
use std::io::IoSlice;

/// How much is copied to wait for the socket.
const COPIED_BYTES: usize = 4096;
/// One flush sends no further pieces after this much, so that a fast reader does not delay other
/// clients.
const FLUSH_BYTES: usize = 1 << 20;
/// An output buffer of this size is kept for the line ending of the next value.
const OUTPUT_BYTES_RETAINED: usize = 8;
/// A header and a value.
const USUAL_PIECES: usize = 2;
/// The most parts of one system call.
const SEND_PARTS_MAX: usize = 16;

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
    fn new() -> SharedOutput {
        SharedOutput {
            pieces: VecDeque::with_capacity(USUAL_PIECES),
            sent_bytes: 0,
            unsent_bytes: 0,
        }
    }

    #[inline]
    fn push(&mut self, piece: Piece) {
        self.unsent_bytes += piece.bytes().len();
        self.pieces.push_back(piece);
    }

    /// The unsent bytes of the first piece. `None` if the last one was copied to be sent.
    fn front(&self) -> Option<&[u8]> {
        Some(&self.pieces.front()?.bytes()[self.sent_bytes..])
    }

    /// Fills `parts` with the unsent bytes of the first pieces, followed by `output` if no other
    /// piece is left. Returns how many it has used.
    fn gather<'a>(&'a self, output: &'a [u8], parts: &mut [IoSlice<'a>; SEND_PARTS_MAX]) -> usize {
        let count = SEND_PARTS_MAX.min(self.pieces.len() + 1);
        parts[0] = IoSlice::new(self.front().unwrap_or(output));
        for (index, part) in parts[..count].iter_mut().enumerate().skip(1) {
            *part = IoSlice::new(self.pieces.get(index).map_or(output, Piece::bytes));
        }
        count
    }

    fn advance(&mut self, bytes: usize) {
        self.unsent_bytes -= bytes;
        self.sent_bytes += bytes;
        while let Some(rest) = self
            .pieces
            .front()
            .and_then(|piece| self.sent_bytes.checked_sub(piece.bytes().len()))
        {
            self.sent_bytes = rest;
            self.pieces.pop_front();
        }
    }
}

/// Large values that arrived before an earlier reply, each with its header, by sequence number.
/// Their reply slots hold only the line ending.
pub(crate) type EarlyValues = BTreeMap<u32, (Vec<u8>, SharedBytes)>;

/// The outcome of [`Connection::flush_shared`].
pub(super) enum Flushed {
    /// All pieces were sent. Some of the output after them may be left.
    All,
    /// These bytes come next, and must be sent asynchronously.
    Until(Vec<u8>),
    Gone,
}

impl Connection {
    /// Whether [`Connection::send_shared`] may be called. TLS copies anyway, and push messages have
    /// their own order.
    pub(crate) fn may_send_shared(&self) -> bool {
        self.tls.is_none() && self.ear.is_none()
    }

    /// Appends `more` and then `pieces` to the output. The caller must append the end of the reply
    /// as usual, so that `output` is not empty while any piece is unsent.
    pub(crate) fn send_shared(
        &mut self,
        more: &mut Vec<u8>,
        pieces: impl IntoIterator<Item = Piece>,
    ) {
        // Usually `more` is just a header, and copying it costs less than growing a buffer.
        let earlier = if self.output.is_empty() {
            more.clone()
        } else {
            self.output.extend_from_slice(more);
            std::mem::take(&mut self.output)
        };
        more.clear();
        let shared = self
            .shared_output
            .get_or_insert_with(|| Box::new(SharedOutput::new()));
        shared.push(Piece::Owned(earlier));
        pieces.into_iter().for_each(|piece| shared.push(piece));
        self.corked_until = None;
    }

    /// Whether [`Connection::begin_shared_reply`] may be called for a reply slot.
    pub(crate) fn may_share_reply(&self, sequence: u32) -> bool {
        let slot = self
            .pending
            .get(sequence.wrapping_sub(self.sequence_front) as usize);
        self.may_send_shared() && matches!(slot, Some(Pending::Owed))
    }

    /// Begins a reply with a header and a value that is not copied. The caller must then fill its
    /// slot with the line ending.
    pub(crate) fn begin_shared_reply(
        &mut self,
        sequence: u32,
        mut header: Vec<u8>,
        value: SharedBytes,
    ) {
        self.adapt_window(value.len());
        if self.is_next_reply(sequence) {
            return self.send_shared(&mut header, [Piece::Shared(value)]);
        }
        self.pending_bytes += header.len() + value.len();
        self.early_values
            .get_or_insert_default()
            .insert(sequence, (header, value));
    }

    /// Outputs the early value of the reply at [`Connection::sequence_front`], if it has one.
    #[cold]
    pub(super) fn release_early_value(&mut self) {
        let Some((mut header, value)) = self
            .early_values
            .as_mut()
            .and_then(|values| values.remove(&self.sequence_front))
        else {
            return;
        };
        self.early_values.take_if(|values| values.is_empty());
        self.pending_bytes -= header.len() + value.len();
        // The client may have subscribed meanwhile.
        if self.may_send_shared() {
            self.send_shared(&mut header, [Piece::Shared(value)]);
        } else {
            self.output.extend_from_slice(&header);
            self.output.extend_from_slice(&value);
        }
    }

    /// The unsent part of the shared output.
    #[inline]
    pub(crate) fn shared_output_bytes(&self) -> usize {
        self.shared_output
            .as_ref()
            .map_or(0, |shared| shared.unsent_bytes)
    }

    /// The part of [`Connection::memory_bytes`] that refers to stored values. O(n) in their number.
    pub(super) fn borrowed_bytes(&self) -> usize {
        let early_bytes: usize = self
            .early_values
            .iter()
            .flat_map(|values| values.values())
            .map(|(_, value)| value.len())
            .sum();
        let pieces = self.shared_output.iter().flat_map(|shared| &shared.pieces);
        let owned_bytes: usize = pieces
            .filter(|piece| matches!(piece, Piece::Owned(_)))
            .map(|piece| piece.bytes().len())
            .sum();
        early_bytes + self.shared_output_bytes().saturating_sub(owned_bytes)
    }

    /// Sends the shared output and what follows it. Also returns the number of bytes that the
    /// caller should count as sent.
    #[cold]
    pub(super) fn flush_shared(&mut self, kernel: &mut impl Kernel) -> (Flushed, usize) {
        let Some(shared) = self.shared_output.as_deref_mut() else {
            return (Flushed::All, 0);
        };
        let unsent_before = shared.unsent_bytes;
        loop {
            let mut parts = [IoSlice::new(&[]); SEND_PARTS_MAX];
            let count = shared.gather(&self.output, &mut parts);
            let parts = &parts[..count];
            let (taken_bytes, is_full) = match kernel.send_parts(self.id, parts) {
                Sent::All => (parts.iter().map(|part| part.len()).sum(), false),
                Sent::Part { taken_bytes } => (taken_bytes, true),
                Sent::Gone => return (Flushed::Gone, 0),
            };
            if let Some(output_bytes) = taken_bytes.checked_sub(shared.unsent_bytes) {
                self.shared_output = None;
                self.output.drain(..output_bytes);
                self.output.shrink_to(OUTPUT_BYTES_RETAINED);
                return (Flushed::All, unsent_before + output_bytes);
            }
            shared.advance(taken_bytes);
            if is_full || unsent_before - shared.unsent_bytes >= FLUSH_BYTES {
                let next = shared.front().expect("some bytes are unsent");
                let copy = next[..next.len().min(COPIED_BYTES)].to_vec();
                shared.advance(copy.len());
                return (Flushed::Until(copy), unsent_before - shared.unsent_bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_follows_the_last_piece_from_any_offset() {
        let bytes: Vec<u8> = (0..60).collect();
        for sent_bytes in 0..=bytes.len() {
            let mut shared = SharedOutput::new();
            for chunk in bytes.chunks(3) {
                shared.push(Piece::Owned(chunk.to_vec()));
            }
            shared.advance(sent_bytes);
            let mut parts = [IoSlice::new(&[]); SEND_PARTS_MAX];
            let count = shared.gather(b"output", &mut parts);
            let gathered = Vec::from_iter(parts[..count].iter().flat_map(|part| part.to_vec()));
            let unsent = [&bytes[sent_bytes..], b"output"].concat();
            assert!(unsent.starts_with(&gathered));
            assert_eq!(gathered == unsent, shared.pieces.len() < SEND_PARTS_MAX);
        }
    }
}
