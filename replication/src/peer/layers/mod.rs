//! The layers of a peer connection. Raft, lanes, groups and regions all use this stack:
//!
//! | Layer | Present |
//! | --- | --- |
//! | [`compression`] | Between regions |
//! | [`bandwidth`] | On the sender of a full sync, if a limit is set |
//! | [`authentication`], or else [`checksum`] | With a shared secret, or without |
//! | [`transport`], over [`tls`] if that is configured | Always |
//!
//! The simulator injects its faults below these, in the socket.

pub(super) mod authentication;
pub(crate) mod bandwidth;
pub(super) mod checksum;
pub(super) mod compression;
pub(super) mod tls;
pub(super) mod transport;

use super::PeerError;
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;

pub(super) type Transfer<'a, T> = LocalBoxFuture<'a, Result<T, PeerError>>;

/// A layer, with all those below it.
pub(super) type Stack = Rc<dyn Layer>;

/// Carries frames in both directions. One send and one receive may be in progress at a time.
pub(super) trait Layer {
    fn send<'a>(&'a self, frame: Frame<'a>) -> Transfer<'a, ()>;

    /// The next frame. It is refused if it takes more than `bytes_max` on the wire.
    fn receive(&self, bytes_max: usize) -> Transfer<'_, Vec<u8>>;
}

/// An outgoing frame: `shared`, followed by `owned`. Only a layer that changes the bytes copies
/// the shared ones.
#[derive(Default)]
pub(super) struct Frame<'a> {
    pub(super) shared: &'a [u8],
    /// The CRC-32C of `shared`, if it is known.
    pub(super) shared_checksum: Option<u32>,
    pub(super) owned: Vec<u8>,
    /// It may hold passwords beside clients' data, so its compressed length could reveal one.
    pub(super) has_credentials: bool,
}

/// The body of a frame that is sent on several connections.
pub(super) struct Checksummed {
    pub(super) bytes: Vec<u8>,
    pub(super) checksum: u32,
}

impl Checksummed {
    pub(super) fn new(bytes: Vec<u8>) -> Checksummed {
        Checksummed {
            checksum: checksum::of(&bytes),
            bytes,
        }
    }
}

impl Frame<'_> {
    /// The most that the layers append.
    const TRAILER_BYTES: usize = 32;

    pub(super) fn of(owned: Vec<u8>) -> Frame<'static> {
        Frame {
            owned,
            ..Frame::default()
        }
    }

    pub(super) fn len(&self) -> usize {
        self.shared.len() + self.owned.len()
    }

    pub(super) fn into_bytes(self) -> Vec<u8> {
        if self.shared.is_empty() {
            return self.owned;
        }
        let mut bytes = Vec::with_capacity(self.len() + Self::TRAILER_BYTES);
        bytes.extend_from_slice(self.shared);
        bytes.extend_from_slice(&self.owned);
        bytes
    }
}
