//! Tracks this core's blocked connections, and retries those whose keys span several cores.

#[path = "lifecycle.rs"]
mod driver;

use super::{Blocked, UnblockReason};
use base::request::{ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::{ConnId, MonotonicNs};

/// A blocked connection.
pub(crate) struct BlockedClient {
    handle: ReplyHandle,
    place: WaitLocation,
    /// The error that the client gets instead of data, because it has lost a permission.
    denial: Option<Box<[u8]>>,
    /// Retained if it can block, since permissions may change, and always in a replica set, where its partition may move.
    request: Option<Request>,
    /// The wait is being cancelled, and the request then starts again.
    is_retrying: bool,
}

impl Blocked {
    /// In a replica set, the connections that are blocked in a selected request.
    pub(crate) fn clients_where(&self, select: impl Fn(&Request) -> bool) -> Vec<ConnId> {
        let selected = self.connections.iter().filter(|(_, blocked)| blocked.request.as_ref().is_some_and(&select));
        let mut clients: Vec<ConnId> = selected.map(|(id, _)| *id).collect();
        clients.sort_unstable();
        clients
    }
}

enum WaitLocation {
    /// That core owns all the keys and decides how the wait ends.
    Core(CoreId),
    /// The keys span several cores, and this core coordinates.
    Here(Box<Search>),
}

struct Search {
    request: Request,
    /// The cores on which the client is registered.
    cores: Vec<CoreId>,
    until: Option<MonotonicNs>,
    /// An attempt is under way.
    is_attempting: bool,
    /// The cores that await the outcome of their offer.
    offers: Vec<CoreId>,
    /// At least one attempt has found no data.
    has_attempted: bool,
    /// An offer arrived during the attempt, which may have missed that key.
    needs_retry: bool,
    /// Unblocks the client if the current attempt finds no data.
    ending: Option<UnblockReason>,
}

/// The result of trying to unblock a client.
pub(crate) enum Ended {
    /// Decided locally; `true` if the client was blocked.
    Decided(bool),
    /// That core decides.
    DelegatedTo(CoreId, ReplyHandle),
}
