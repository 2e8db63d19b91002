//! The released names of methods that have been renamed. New code must not use them.

use crate::exec::executor::Executor;
use crate::net::connection::Connection;
use crate::net::hot_restart::HotRestart;
use crate::net::hot_restart::RestartMessage;
use crate::net::read_buffer::ReadBuffer;
use crate::shared_state::SharedState;
use ::base::slot_map::CoreId;
use netio::FdChannel;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::fd::OwnedFd;

impl RestartMessage {
    pub fn say(&self, channel: &FdChannel, socket: Option<BorrowedFd<'_>>) -> io::Result<()> {
        self.send(channel, socket)
    }

    pub fn hear(channel: &FdChannel) -> io::Result<Option<(RestartMessage, Option<OwnedFd>)>> {
        Self::receive(channel)
    }
}

impl HotRestart {
    pub fn heir(&self) -> Option<&FdChannel> {
        self.successor()
    }

    pub fn said(&self) -> u64 {
        self.final_offset()
    }
}

impl Executor {
    pub fn tell_removed(&mut self, now: u64) {
        self.report_removals(now)
    }

    pub fn notice_next(&mut self) {
        self.trace_next()
    }

    pub fn has_room(&mut self, now: u64) -> bool {
        self.ensure_capacity(now)
    }
}

impl Connection {
    pub fn may_be_told(&self) -> bool {
        self.accepts_pushes()
    }

    pub fn told_bytes(&self) -> usize {
        self.queued_push_bytes()
    }
}

impl SharedState {
    pub fn is_leaving(&self) -> bool {
        self.is_shutting_down()
    }

    pub fn publish_said(&self, core: CoreId) -> bool {
        self.report_writes_sent(core)
    }
}

impl ReadBuffer {
    pub fn came(&mut self, now_ns: u64) {
        self.note_arrival(now_ns)
    }
}
