//! A connection's socket, which its worker can share with others for sending.

use crate::stream::try_send;
use std::ops::Deref;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

/// Exactly one of the fields is set. Only a socket that has been shared costs an allocation.
pub(crate) struct Socket {
    sole: Option<OwnedFd>,
    shared: Option<Arc<OwnedFd>>,
}

/// Another worker's reference to a socket. It keeps the socket open only during a send, and never
/// reaches a reused descriptor.
#[derive(Debug)]
pub struct SharedSocket(pub(crate) Target);

#[derive(Debug)]
pub(crate) enum Target {
    Descriptor(Weak<OwnedFd>),
    SimulatedLink(usize),
}

impl Socket {
    pub(crate) fn new(fd: OwnedFd) -> Socket {
        Socket {
            sole: Some(fd),
            shared: None,
        }
    }

    #[inline]
    pub(crate) fn share(&mut self) -> SharedSocket {
        let shared = self
            .shared
            .get_or_insert_with(|| Arc::new(self.sole.take().expect("one field is set")));
        SharedSocket(Target::Descriptor(Arc::downgrade(shared)))
    }

    /// Invalidates every [`SharedSocket`]. Returns `false`, and changes nothing, while another
    /// worker is sending.
    pub(crate) fn unshare(&mut self) -> bool {
        match self.shared.take().map(Arc::try_unwrap) {
            Some(Ok(fd)) => self.sole = Some(fd),
            Some(Err(shared)) => self.shared = Some(shared),
            None => {}
        }
        self.sole.is_some()
    }

    /// The descriptor, unless the socket is shared.
    pub(crate) fn into_fd(self) -> Option<OwnedFd> {
        self.sole
    }
}

impl Deref for Socket {
    type Target = OwnedFd;

    #[inline]
    fn deref(&self) -> &OwnedFd {
        self.sole
            .as_ref()
            .unwrap_or_else(|| self.shared.as_deref().expect("one field is set"))
    }
}

impl SharedSocket {
    /// See [`crate::Kernel::send_shared`].
    pub(crate) fn send(&self, bytes: &[u8]) -> usize {
        let Target::Descriptor(fd) = &self.0 else {
            return 0;
        };
        fd.upgrade()
            .and_then(|fd| try_send(&fd, bytes).ok())
            .unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_shared_socket_sends_until_its_owner_closes_or_unshares_it() {
        let (ours, mut theirs) = UnixStream::pair().expect("a socket pair");
        let mut socket = Socket::new(ours.into());
        let first = socket.share();
        assert_eq!(first.send(b"one"), 3);
        let sending = socket.shared.clone();
        assert!(!socket.unshare());
        drop(sending);
        assert!(socket.unshare());
        let second = socket.share();
        assert_eq!((first.send(b"lost"), second.send(b"two")), (0, 3));
        drop(socket);
        assert_eq!(second.send(b"lost"), 0);
        let mut received = String::new();
        theirs
            .read_to_string(&mut received)
            .expect("the stream has ended");
        assert_eq!(received, "onetwo");
    }
}
