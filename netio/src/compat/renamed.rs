//! The released names of methods that have been renamed. New code must not use them.

use crate::FdChannel;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

impl FdChannel {
    pub fn say(&self, payload: &[u8], socket: Option<BorrowedFd<'_>>) -> io::Result<()> {
        self.send(payload, socket)
    }

    pub fn hear(&self) -> io::Result<Option<(Vec<u8>, Option<OwnedFd>)>> {
        self.receive()
    }
}
