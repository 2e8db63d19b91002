//! Messages on a stack of [layers](super::layers).

use super::PeerError;
use super::layers::bandwidth::{self, Budget};
use super::layers::{Checksummed, Frame, Stack, compression};
use crate::encoding::Encoding;
use crate::log::record::ClusterId;
use crate::{BROADCAST_BYTES_MAX, CALL_BYTES_MAX, MemberId};
use std::sync::Arc;

/// The limit until a peer has sent one valid frame.
const FIRST_FRAME_BYTES_MAX: usize = 64 << 10;
const FRAME_BYTES_MAX: usize = BROADCAST_BYTES_MAX + (4 << 20);
/// Enough for most messages other than log entries.
const MESSAGE_CAPACITY: usize = 256;

pub(crate) struct Reader {
    stack: Stack,
    bytes_max: usize,
}

impl Reader {
    pub(crate) async fn receive_bytes(&mut self) -> Result<Vec<u8>, PeerError> {
        let frame = self.stack.receive(self.bytes_max).await?;
        self.bytes_max = self.bytes_max.max(FRAME_BYTES_MAX);
        Ok(frame)
    }

    pub(crate) async fn receive<T: Encoding>(&mut self) -> Result<T, PeerError> {
        T::decode(&self.receive_bytes().await?).ok_or(PeerError::Malformed("invalid message"))
    }
}

pub(crate) struct Writer {
    stack: Stack,
    /// A tunnel's requests hold passwords beside clients' data.
    pub(crate) sends_credentials: bool,
}

impl Writer {
    /// Sends both parts as one frame. `shared` is copied only to encrypt or compress it.
    pub(crate) async fn send_parts(
        &mut self,
        shared: &[u8],
        owned: Vec<u8>,
    ) -> Result<(), PeerError> {
        let frame = Frame {
            shared,
            shared_checksum: None,
            owned,
            has_credentials: self.sends_credentials,
        };
        self.stack.send(frame).await
    }

    pub(super) async fn send_checksummed(&mut self, body: &Checksummed) -> Result<(), PeerError> {
        let frame = Frame {
            shared: &body.bytes,
            shared_checksum: Some(body.checksum),
            owned: Vec::new(),
            has_credentials: self.sends_credentials,
        };
        self.stack.send(frame).await
    }

    pub(crate) async fn send_bytes(&mut self, body: &[u8]) -> Result<(), PeerError> {
        self.send_parts(body, Vec::new()).await
    }

    pub(crate) async fn send(&mut self, message: &impl Encoding) -> Result<(), PeerError> {
        let encoded = message.encode(Vec::with_capacity(MESSAGE_CAPACITY));
        self.send_parts(&[], encoded).await
    }
}

pub(crate) struct Connection {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
    /// The replica set and ID of the node that was dialed, if it stated both.
    pub(crate) peer: Option<(ClusterId, MemberId)>,
    /// That node had yet to found or join a replica set, so only a later handshake can state it.
    pub(crate) is_peer_joining: bool,
}

impl Connection {
    pub(super) fn new(stack: Stack) -> Connection {
        Connection {
            reader: Reader {
                stack: stack.clone(),
                bytes_max: FIRST_FRAME_BYTES_MAX,
            },
            writer: Writer {
                stack,
                sends_credentials: false,
            },
            peer: None,
            is_peer_joining: false,
        }
    }

    /// Adds the layers that follow a handshake. The budget counts bytes after compression.
    pub(crate) fn add_layers(&mut self, budget: Option<Arc<Budget>>, compresses: bool) {
        let mut stack = self.reader.stack.clone();
        if let Some(budget) = budget {
            stack = bandwidth::over(stack, budget);
        }
        if compresses {
            stack = compression::over(stack);
        }
        self.reader.stack = stack.clone();
        self.writer.stack = stack;
    }

    /// Raises the frame limit of an authenticated connection to that of calls between groups.
    pub(crate) fn between_groups(mut self) -> Connection {
        self.reader.bytes_max = CALL_BYTES_MAX + FIRST_FRAME_BYTES_MAX;
        self
    }

    pub(crate) async fn call<T: Encoding>(
        &mut self,
        message: &impl Encoding,
    ) -> Result<T, PeerError> {
        self.writer.send(message).await?;
        self.reader.receive().await
    }
}
