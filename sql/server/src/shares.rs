//! Keeps one user or address from using up a limit that others need.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A tenant may hold this many units for each that stays free.
const HELD_PER_FREE: usize = 15;

/// Whether a tenant that holds `held` units may take one more, after which `free` of `total`
/// remain. Its first is always granted.
pub(crate) fn is_within_share(held: usize, free: usize, total: usize) -> bool {
    held == 0 || held < HELD_PER_FREE * free || total <= HELD_PER_FREE
}

/// The sockets that have not logged in yet, by IPv4 address or IPv6 /64 network.
#[derive(Clone, Default)]
pub(crate) struct Handshakes(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// Counts a socket until it is dropped.
pub(crate) struct Handshake(Handshakes, IpAddr);

impl Handshakes {
    /// Counts a new socket, unless its address has used up its share. `free` of `total` sockets
    /// remain.
    pub(crate) fn begin(&self, ip: IpAddr, free: usize, total: usize) -> Option<Handshake> {
        let network = match ip.to_canonical() {
            IpAddr::V6(ip) => IpAddr::V6((u128::from(ip) >> 64 << 64).into()),
            ip => ip,
        };
        let mut counts = self.counts();
        let held = counts.entry(network).or_default();
        is_within_share(*held, free, total).then(|| {
            *held += 1;
            Handshake(self.clone(), network)
        })
    }

    fn counts(&self) -> MutexGuard<'_, HashMap<IpAddr, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        let mut counts = self.0.counts();
        match counts.get_mut(&self.1) {
            Some(held @ 2..) => *held -= 1,
            _ => drop(counts.remove(&self.1)),
        }
    }
}
