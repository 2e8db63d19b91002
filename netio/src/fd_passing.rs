//! An ordered message channel between two processes. Each message can carry a socket descriptor.
//!
//! The creator passes the other end to a child process. A reader detects when the peer has exited.

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
    sockopt,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

/// Maximum message size.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// How long a send may block when the peer does not read.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// One end of a descriptor-passing channel.
#[derive(Debug)]
pub struct FdChannel(OwnedFd);

impl FdChannel {
    /// Creates a connected pair.
    pub fn open() -> io::Result<(FdChannel, FdChannel)> {
        let (one, other) = socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC,
            None,
        )?;
        for end in [&one, &other] {
            sockopt::set_socket_timeout(end, sockopt::Timeout::Send, Some(SEND_TIMEOUT))?;
        }
        Ok((FdChannel(one), FdChannel(other)))
    }

    /// Wraps the end that this process inherited at startup.
    pub fn inherited(socket: OwnedFd) -> FdChannel {
        FdChannel(socket)
    }

    /// Sends a message, optionally with a duplicate of a socket. Blocks for up to two seconds if
    /// the peer's queue is full.
    ///
    /// # Errors
    /// If the peer has closed or does not read, or the message is longer than
    /// [`MESSAGE_BYTES_MAX`].
    pub fn send(&self, payload: &[u8], socket: Option<BorrowedFd<'_>>) -> io::Result<()> {
        if payload.is_empty() || payload.len() > MESSAGE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let sockets: Vec<BorrowedFd<'_>> = socket.into_iter().collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        if !sockets.is_empty() {
            assert!(
                ancillary.push(SendAncillaryMessage::ScmRights(&sockets)),
                "the buffer fits one descriptor"
            );
        }
        sendmsg(
            &self.0,
            &[IoSlice::new(payload)],
            &mut ancillary,
            SendFlags::NOSIGNAL,
        )?;
        Ok(())
    }

    /// Waits for the next message. Returns `None` once the peer has closed.
    ///
    /// # Errors
    /// If `recvmsg` fails. If this process is out of descriptors, the message arrives without its
    /// socket.
    pub fn receive(&self) -> io::Result<Option<(Vec<u8>, Option<OwnedFd>)>> {
        let mut payload = vec![0; MESSAGE_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let length = loop {
            match recvmsg(
                &self.0,
                &mut [IoSliceMut::new(&mut payload)],
                &mut ancillary,
                RecvFlags::CMSG_CLOEXEC,
            ) {
                Ok(result) => break result.bytes,
                Err(rustix::io::Errno::INTR) => {}
                // The peer closed with messages unread.
                Err(rustix::io::Errno::CONNRESET) => break 0,
                Err(error) => return Err(error.into()),
            }
        };
        if length == 0 {
            return Ok(None);
        }
        payload.truncate(length);
        let socket = ancillary.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
            _ => None,
        });
        Ok(Some((payload, socket)))
    }
}

impl AsFd for FdChannel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<FdChannel> for OwnedFd {
    fn from(channel: FdChannel) -> OwnedFd {
        channel.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    #[test]
    fn messages_and_sockets_arrive_in_order() {
        let (one, other) = FdChannel::open().unwrap();
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        one.send(b"take this", Some(theirs.as_fd())).unwrap();
        drop(theirs);
        one.send(&[7; MESSAGE_BYTES_MAX], None).unwrap();
        assert_eq!(
            one.send(&[7; MESSAGE_BYTES_MAX + 1], None)
                .unwrap_err()
                .kind(),
            io::ErrorKind::InvalidInput
        );
        drop(one);
        let (payload, socket) = other.receive().unwrap().unwrap();
        assert_eq!(payload, b"take this");
        UnixStream::from(socket.unwrap())
            .write_all(b"hello")
            .unwrap();
        let mut received = String::new();
        ours.read_to_string(&mut received).unwrap();
        assert_eq!(
            received, "hello",
            "EOF shows that the passed descriptor was the last copy"
        );
        let (payload, socket) = other.receive().unwrap().unwrap();
        assert!(payload == [7; MESSAGE_BYTES_MAX] && socket.is_none());
        assert!(other.receive().unwrap().is_none());
        assert!(other.send(b"too late", None).is_err());
    }
}
