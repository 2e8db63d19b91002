//! Holds back the first replies to a pipeline until other cores have answered the rest, because a
//! send costs as much as several requests. Only requests that arrived together wait for each other.

use crate::net::clients::Clients;
use crate::net::connection::{Connection, Stalls};
use netio::{ConnId, MonotonicNs};
use std::collections::VecDeque;

/// The longest that a reply is held back.
const CORK_NS: u64 = 5_000_000;
/// Output of this size is sent anyway.
const CORK_BYTES_MAX: usize = 16 * 1024;

/// The corked connections, each with its deadline and [`Connection::corked_until`], oldest first.
#[derive(Default)]
pub(crate) struct Corks(VecDeque<(MonotonicNs, ConnId, u32)>);

impl Corks {
    /// Holds back the connection's output until its pending replies are complete.
    pub(crate) fn cork(&mut self, conn: &mut Connection, now: MonotonicNs) {
        if conn.ear.is_none() && !conn.stalls.has(Stalls::WAIT) {
            conn.corked_until = Some(conn.sequence_next());
            self.0
                .push_back((MonotonicNs(now.0 + CORK_NS), conn.id, conn.sequence_next()));
        }
    }

    /// Schedules the output that has waited too long, and forgets connections that are no longer
    /// corked.
    pub(crate) fn expire(&mut self, clients: &mut Clients, now: MonotonicNs) {
        while let Some(&(deadline, id, until)) = self.0.front() {
            if let Some(conn) = clients
                .get_mut(id)
                .filter(|conn| conn.corked_until == Some(until) && conn.in_flight > 0)
            {
                if deadline > now {
                    return;
                }
                conn.corked_until = None;
                clients.mark_dirty(id);
            }
            self.0.pop_front();
        }
    }

    pub(crate) fn due(&self) -> Option<MonotonicNs> {
        self.0.front().map(|(deadline, ..)| *deadline)
    }
}

impl Connection {
    /// Whether the output, with `more_bytes` added, should wait.
    #[inline]
    pub(crate) fn is_corked(&mut self, more_bytes: usize) -> bool {
        let Some(until) = self.corked_until else {
            return false;
        };
        if self.in_flight == 0
            || until.wrapping_sub(self.sequence_front) as i32 <= 0
            || self.output.len() + more_bytes >= CORK_BYTES_MAX
        {
            self.corked_until = None;
        }
        self.corked_until.is_some()
    }
}
