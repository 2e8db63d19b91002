//! The tracking state that all cores share.

use super::{Filter, TrackingClient};
use crate::condition::Condition;
use base::slot_map::CoreId;
use netio::ConnId;
use std::collections::HashMap;
use std::sync::RwLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A `REDIRECT` target, and the invalidations that it gets.
type Redirect = (TrackingClient, Filter);

pub(crate) struct TrackingRegistry {
    /// Held by every tracking client.
    pub(crate) in_use: Condition,
    /// Keys in the tables of all cores, as of the end of their last iterations.
    pub(super) keys: Box<AtomicUsize>,
    cores: Box<[CoreTracking]>,
}

#[derive(Default)]
#[repr(align(128))]
struct CoreTracking {
    keys: AtomicUsize,
    /// Lets a key's owner reach the target directly, and so before the write is acknowledged.
    redirects: RwLock<HashMap<ConnId, Redirect>>,
}

impl TrackingRegistry {
    pub(crate) fn new(core_count: usize) -> TrackingRegistry {
        TrackingRegistry {
            in_use: Condition::default(),
            keys: Box::default(),
            cores: (0..core_count).map(|_| CoreTracking::default()).collect(),
        }
    }

    pub(super) fn redirect_of(&self, client: TrackingClient) -> Option<Redirect> {
        self.core(client.core)
            .redirects
            .read()
            .expect("a panic stops the server")
            .get(&client.conn)
            .copied()
    }

    pub(super) fn set_redirect(&self, client: TrackingClient, redirect: Option<Redirect>) {
        let mut redirects = self
            .core(client.core)
            .redirects
            .write()
            .expect("a panic stops the server");
        redirects.remove(&client.conn);
        redirects.extend(redirect.map(|redirect| (client.conn, redirect)));
    }

    /// Publishes a table's size. If it changed and the server is over `keys_max`, returns the core
    /// with the largest table.
    #[inline]
    pub(super) fn publish_len(&self, core: CoreId, len: usize, keys_max: usize) -> Option<CoreId> {
        if self.core(core).keys.load(Ordering::Relaxed) == len {
            return None;
        }
        self.core(core).keys.store(len, Ordering::Relaxed);
        if keys_max == 0 || self.keys.load(Ordering::Relaxed) <= keys_max {
            return None;
        }
        (0..self.cores.len() as u16)
            .map(CoreId)
            .max_by_key(|core| self.core(*core).keys.load(Ordering::Relaxed))
    }

    fn core(&self, core: CoreId) -> &CoreTracking {
        &self.cores[usize::from(core.0)]
    }
}
