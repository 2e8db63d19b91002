//! Connections to other servers that `MIGRATE` has used, for the next one: tools that move many keys send a few at a time.

use super::Target;
use netio::MonotonicNs;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::sync::{Mutex, MutexGuard};

/// How long one is kept that nobody uses.
const IDLE_NS_MAX: u64 = 10_000_000_000;
const CONNECTIONS_MAX: usize = 64;

/// See the head of this file. For the threads that send, and for core 0, which lets old ones go.
#[derive(Debug, Default)]
pub struct Idle(Mutex<Vec<Connection>>);

#[derive(Debug)]
struct Connection {
    host: String,
    port: u16,
    stream: TcpStream,
    /// When core 0 first saw it here.
    since: Option<MonotonicNs>,
}

impl Idle {
    fn lock(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.0.lock().expect("nobody panics with it")
    }

    /// One to this server that the other side has not closed.
    pub(super) fn take(&self, target: &Target) -> Option<TcpStream> {
        let is_same = |kept: &Connection| (&kept.host, kept.port) == (&target.host, target.port);
        loop {
            let mut kept = self.lock();
            let place = kept.iter().rposition(is_same)?;
            let stream = kept.swap_remove(place).stream;
            drop(kept);
            if is_open(&stream).unwrap_or(false) {
                return Some(stream);
            }
        }
    }

    /// Keeps one that has answered everything, and has not said who it is: the next to use it may be somebody else.
    pub(super) fn keep(&self, target: &Target, stream: TcpStream) {
        let mut kept = self.lock();
        if target.login.is_empty() && kept.len() < CONNECTIONS_MAX {
            kept.push(Connection { host: target.host.clone(), port: target.port, stream, since: None });
        }
    }

    /// Closes those that nobody has used for long.
    pub(crate) fn let_go(&self, now: MonotonicNs) {
        self.lock().retain_mut(|kept| now.since(*kept.since.get_or_insert(now)) < IDLE_NS_MAX);
    }

    /// How many there are.
    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }
}

/// Whether nothing has come on it, not even its end.
fn is_open(stream: &TcpStream) -> std::io::Result<bool> {
    stream.set_nonblocking(true)?;
    let found = stream.peek(&mut [0]);
    stream.set_nonblocking(false)?;
    Ok(found.is_err_and(|error| error.kind() == ErrorKind::WouldBlock))
}
