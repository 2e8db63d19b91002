//! Sends the pushes of one cross-shard transaction in the order that a single shard would.
//!
//! Each participant deposits its pushes in a shared [`PushGroup`] before it replies, and the last one sends them all, sorted. Nobody
//! waits: a core that changes a key again while its pushes are held sends the deposits so far, which keeps each key's pushes in order.

mod driver;

use super::tracking::{PrefixMatch, TrackingClient};
use super::{Name, Publication};
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::MonotonicNs;
use shards::modified_keys::Rank;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};

/// The longest that pushes wait for a participant, which may be behind a long script.
const HOLD_NS_MAX: u64 = 1_000_000_000;

/// The position of each key among the writes of a dependent command.
pub(crate) type WriteOrder = HashMap<Box<[u8]>, u32>;

/// The pushes of one transaction, shared by its participants.
#[derive(Debug)]
pub struct PushGroup {
    /// The reply that pushes to the transaction's own client follow, if it is pipelined.
    cause: Option<(CoreId, ReplyHandle)>,
    pub(crate) write_order: WriteOrder,
    /// Indexed by [`Stage`].
    deposits: [Mutex<Deposits>; 2],
}

/// Every participant deposits once per stage.
#[derive(Clone, Copy)]
pub(crate) enum Stage {
    /// Invalidations, and notifications that need no commit.
    Applied,
    /// The other notifications.
    Committed,
}

#[derive(Debug)]
struct Deposits {
    /// Participants that have yet to deposit.
    pending: usize,
    pushes: Vec<KeyPush>,
}

/// A push about one key.
#[derive(Debug)]
pub(crate) struct KeyPush {
    pub(super) key: Name,
    pub(super) rank: Rank,
    pub(super) content: Content,
}

#[derive(Debug)]
pub(super) enum Content {
    Invalidation { client: TrackingClient, is_own: bool },
    Notification(Publication),
    Broadcast(PrefixMatch),
}

/// This core's keys whose pushes a group may still hold, and since when. Pruned on every periodic tick.
pub(super) type HeldKeys = BTreeMap<Name, (Arc<PushGroup>, MonotonicNs)>;

impl PushGroup {
    pub(crate) fn new(participants: usize, cause: Option<(CoreId, ReplyHandle)>, write_order: WriteOrder) -> Arc<PushGroup> {
        let deposits = [(); 2].map(|()| Mutex::new(Deposits { pending: participants, pushes: Vec::new() }));
        Arc::new(PushGroup { cause, write_order, deposits })
    }

    fn lock(&self, stage: Stage) -> MutexGuard<'_, Deposits> {
        self.deposits[stage as usize].lock().expect("a panic stops the server")
    }

    fn is_empty(&self) -> bool {
        [Stage::Applied, Stage::Committed].into_iter().all(|stage| self.lock(stage).pushes.is_empty())
    }
}
