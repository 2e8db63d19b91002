//! Connection pool for `MIGRATE`. Resharding tools issue many small migrations to the same target.

use super::Target;
use client::{Stream, TlsConfig};
use netio::MonotonicNs;
use std::sync::{Mutex, MutexGuard};

/// Idle connections are closed after this time.
const IDLE_NS_MAX: u64 = 10_000_000_000;
const CONNECTIONS_MAX: usize = 64;

/// Idle connections, shared by the sender threads. Core 0 expires them.
#[derive(Debug, Default)]
pub struct Idle(Mutex<Vec<Connection>>);

#[derive(Debug)]
struct Connection {
    host: String,
    port: u16,
    tls: Option<TlsConfig>,
    stream: Stream,
    /// When core 0 first saw the connection in the pool.
    since: Option<MonotonicNs>,
}

impl Idle {
    fn lock(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.0.lock().expect("the pool lock is not poisoned")
    }

    /// Takes a connection to the same server with the same TLS configuration. It may have been
    /// closed by the server.
    pub(super) fn take(&self, target: &Target) -> Option<Stream> {
        let mut pool = self.lock();
        let index = pool.iter().rposition(|idle| {
            (&idle.host, idle.port, &idle.tls) == (&target.host, target.port, &target.tls)
        })?;
        Some(pool.swap_remove(index).stream)
    }

    /// Returns a connection to the pool. Authenticated ones are dropped, because the next user may
    /// have other credentials.
    pub(super) fn keep(&self, target: &Target, stream: Stream) {
        let mut kept = self.lock();
        if target.login.is_empty() && kept.len() < CONNECTIONS_MAX {
            kept.push(Connection {
                host: target.host.clone(),
                port: target.port,
                tls: target.tls.clone(),
                stream,
                since: None,
            });
        }
    }

    /// Closes connections that have been idle too long.
    pub(crate) fn close_idle(&self, now: MonotonicNs) {
        self.lock()
            .retain_mut(|kept| now.since(*kept.since.get_or_insert(now)) < IDLE_NS_MAX);
    }

    /// The number of pooled connections.
    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }
}
