//! An ordered message channel between two processes. Each message can carry a socket descriptor.
//!
//! The creator passes the other end to a child process. A reader detects when the peer has exited.

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags,
    SocketType, recvmsg, sendmsg, socketpair, sockopt,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

/// The longest message.
pub const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// How long the other end may leave what it is told unread.
const PATIENCE: Duration = Duration::from_secs(2);

/// One end of a descriptor-passing channel.
#[derive(Debug)]
pub struct FdChannel(OwnedFd);

impl FdChannel {
    /// Both ends.
    pub fn open() -> io::Result<(FdChannel, FdChannel)> {
        let (one, other) = socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        for end in [&one, &other] {
            sockopt::set_socket_timeout(end, sockopt::Timeout::Send, Some(PATIENCE))?;
        }
        Ok((FdChannel(one), FdChannel(other)))
    }

    /// The end that this process was given when it was started.
    pub fn inherited(socket: OwnedFd) -> FdChannel {
        FdChannel(socket)
    }

    /// Says something, and passes on a copy of a socket. Blocks while the other end has much to read, for at most two seconds.
    ///
    /// # Errors
    /// If the other end is gone or does not read, or the message is longer than [`MESSAGE_BYTES_MAX`].
    pub fn say(&self, words: &[u8], socket: Option<BorrowedFd<'_>>) -> io::Result<()> {
        if words.is_empty() || words.len() > MESSAGE_BYTES_MAX {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let sockets: Vec<BorrowedFd<'_>> = socket.into_iter().collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut beside = SendAncillaryBuffer::new(&mut space);
        if !sockets.is_empty() {
            assert!(beside.push(SendAncillaryMessage::ScmRights(&sockets)), "there is room for one");
        }
        sendmsg(&self.0, &[IoSlice::new(words)], &mut beside, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    /// Waits for the next message. `None` when the other end is gone.
    ///
    /// # Errors
    /// If the system cannot give it. A socket for which this process has no descriptor left is missing from its message.
    pub fn hear(&self) -> io::Result<Option<(Vec<u8>, Option<OwnedFd>)>> {
        let mut words = vec![0; MESSAGE_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut beside = RecvAncillaryBuffer::new(&mut space);
        let length = loop {
            match recvmsg(&self.0, &mut [IoSliceMut::new(&mut words)], &mut beside, RecvFlags::CMSG_CLOEXEC) {
                Ok(told) => break told.bytes,
                Err(rustix::io::Errno::INTR) => {}
                // It went without reading all that it was told.
                Err(rustix::io::Errno::CONNRESET) => break 0,
                Err(error) => return Err(error.into()),
            }
        };
        if length == 0 {
            return Ok(None);
        }
        words.truncate(length);
        let socket = beside.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
            _ => None,
        });
        Ok(Some((words, socket)))
    }
}

impl AsFd for FdChannel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<FdChannel> for OwnedFd {
    fn from(passage: FdChannel) -> OwnedFd {
        passage.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixStream;

    #[test]
    fn messages_arrive_whole_and_in_order_with_their_sockets() {
        let (one, other) = FdChannel::open().unwrap();
        let (mut ours, theirs) = UnixStream::pair().unwrap();
        one.say(b"take this", Some(theirs.as_fd())).unwrap();
        drop(theirs);
        one.say(&[7; MESSAGE_BYTES_MAX], None).unwrap();
        assert_eq!(one.say(&[7; MESSAGE_BYTES_MAX + 1], None).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        drop(one);
        let (words, socket) = other.hear().unwrap().unwrap();
        assert_eq!(words, b"take this");
        UnixStream::from(socket.unwrap()).write_all(b"hello").unwrap();
        let mut heard = String::new();
        ours.read_to_string(&mut heard).unwrap();
        assert_eq!(heard, "hello", "the copy that was passed on was the last one");
        let (words, socket) = other.hear().unwrap().unwrap();
        assert!(words == [7; MESSAGE_BYTES_MAX] && socket.is_none());
        assert!(other.hear().unwrap().is_none());
        assert!(other.say(b"too late", None).is_err());
    }
}
