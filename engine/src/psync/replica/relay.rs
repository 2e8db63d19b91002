//! Batches the primary's stream for this server's backlog and for chained replicas.

use std::sync::Arc;

/// The size at which received commands are passed to the coordinator.
const RELAY_BYTES: usize = 64 * 1024;

/// Received bytes that the coordinator does not have yet.
pub(super) struct Relay {
    /// The offset at which they start.
    offset: u64,
    bytes: Vec<u8>,
    /// How many of them precede an open transaction.
    complete: usize,
}

impl Relay {
    pub(super) fn new(offset: u64) -> Relay {
        Relay {
            offset,
            bytes: Vec::new(),
            complete: 0,
        }
    }

    /// Adds a command that ends at offset `end`. `applied` is the position after it.
    pub(super) fn push(&mut self, command: &[u8], end: u64, applied: u64) {
        // The parser skips keepalive newlines, but they count in the offset.
        let start = (end - self.offset) as usize - command.len();
        self.bytes.resize(start, b'\n');
        self.bytes.extend_from_slice(command);
        self.complete = (applied - self.offset) as usize;
    }

    pub(super) fn is_full(&self) -> bool {
        self.complete >= RELAY_BYTES
    }

    pub(super) fn take(&mut self) -> Option<Arc<[u8]>> {
        let complete = std::mem::take(&mut self.complete);
        if complete == 0 {
            return None;
        }
        let taken = self.bytes[..complete].into();
        self.offset += complete as u64;
        self.bytes.drain(..complete);
        self.bytes.shrink_to(2 * RELAY_BYTES);
        Some(taken)
    }
}
