//! Sends the pushes of one cross-shard transaction in the order that a single shard would.
//!
//! Each participant deposits its pushes in a shared [`PushGroup`] before it replies, and the last
//! one sends them all, sorted. No core waits: a core that changes a key again while its pushes are
//! held sends the deposits so far, which keeps each key's pushes in order.

use super::tracking::{Broadcasts, Concern, PrefixMatch, TrackingClient};
use super::{Action, Context, Envelope, Name, Publication};
use base::request::{DbKey, ReplyHandle};
use base::slot_map::CoreId;
use netio::{Kernel, MonotonicNs};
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
    Invalidation {
        client: TrackingClient,
        is_own: bool,
    },
    Notification(Publication),
    Broadcast(PrefixMatch),
}

/// This core's keys whose pushes a group may still hold, and since when. Pruned on every periodic
/// tick.
pub(super) type HeldKeys = BTreeMap<Name, (Arc<PushGroup>, MonotonicNs)>;

impl PushGroup {
    pub(crate) fn new(
        participants: usize,
        cause: Option<(CoreId, ReplyHandle)>,
        write_order: WriteOrder,
    ) -> Arc<PushGroup> {
        let deposits = [(); 2].map(|()| {
            Mutex::new(Deposits {
                pending: participants,
                pushes: Vec::new(),
            })
        });
        Arc::new(PushGroup {
            cause,
            write_order,
            deposits,
        })
    }

    fn lock(&self, stage: Stage) -> MutexGuard<'_, Deposits> {
        self.deposits[stage as usize]
            .lock()
            .expect("a panic stops the server")
    }

    fn is_empty(&self) -> bool {
        [Stage::Applied, Stage::Committed]
            .into_iter()
            .all(|stage| self.lock(stage).pushes.is_empty())
    }
}

impl<K: Kernel, M: Envelope> Context<'_, K, M> {
    /// Adds this core's pushes, and sends all of them if it is the last participant.
    pub(crate) fn deposit_pushes(
        &mut self,
        group: &Arc<PushGroup>,
        stage: Stage,
        pushes: Vec<KeyPush>,
    ) {
        for push in &pushes {
            let earlier = self
                .state
                .held
                .insert(push.key.clone(), (group.clone(), self.now.monotonic));
            if let Some((earlier, _)) = earlier.filter(|(earlier, _)| !Arc::ptr_eq(earlier, group))
            {
                self.flush_group(&earlier);
            }
        }
        let mut deposits = group.lock(stage);
        deposits.pushes.extend(pushes);
        deposits.pending -= 1;
        if deposits.pending == 0 {
            self.send_deposits(group, deposits);
        }
    }

    /// Sends the held pushes about `key`. Call before causing another.
    pub(crate) fn flush_held_pushes(&mut self, key: &[u8]) {
        if let Some((group, _)) = self.state.held.remove(key) {
            self.flush_group(&group);
        }
    }

    /// [`Context::flush_held_pushes`] for the keys of a lock. No keys mean the whole shard.
    pub(crate) fn flush_pushes_of(&mut self, keys: &[DbKey]) {
        keys.iter().for_each(|(_, key)| self.flush_held_pushes(key));
        if keys.is_empty() {
            std::mem::take(&mut self.state.held)
                .into_values()
                .for_each(|(group, _)| self.flush_group(&group));
        }
    }

    /// Forgets the groups that have been sent, and sends those that have waited too long.
    pub(crate) fn expire_held_pushes(&mut self) {
        let now = self.now.monotonic;
        let mut overdue = Vec::new();
        self.state.held.retain(|_, (group, since)| {
            overdue.extend((now.since(*since) >= HOLD_NS_MAX).then(|| group.clone()));
            !group.is_empty()
        });
        overdue.iter().for_each(|group| self.flush_group(group));
        self.actions.push(Action::UpdateKeyHooks);
    }

    fn flush_group(&mut self, group: &PushGroup) {
        [Stage::Applied, Stage::Committed]
            .into_iter()
            .for_each(|stage| self.send_deposits(group, group.lock(stage)));
        self.actions.push(Action::UpdateKeyHooks);
    }

    /// Queues the pushes under the lock, so that a core that finds none cannot overtake them. Local
    /// delivery can run key hooks, and therefore goes through this core's own push queue. The rest
    /// of the step must not deliver directly, which would overtake them.
    fn send_deposits(&mut self, group: &PushGroup, mut deposits: MutexGuard<'_, Deposits>) {
        let mut pushes = std::mem::take(&mut deposits.pushes);
        pushes.sort_by_key(|push| (matches!(push.content, Content::Notification(_)), push.rank));
        let outer = self.state.replace_cause(group.cause);
        self.state.queues_local_pushes = true;
        self.send_key_pushes(pushes);
        self.state.queues_local_pushes = false;
        self.state.replace_cause(outer);
        drop(deposits);
        self.actions.push(Action::DeliverPushes);
    }

    /// Sends notifications that belong to no group.
    pub(crate) fn send_notifications(&mut self, pushes: Vec<KeyPush>) {
        pushes
            .iter()
            .for_each(|push| self.flush_held_pushes(&push.key));
        // Held pushes that were just sent are still in this core's push queue.
        if self.actions.is_empty() {
            self.send_key_pushes(pushes)
        } else {
            self.actions.push(Action::SendKeyPushes(pushes))
        }
    }

    /// Sends pushes in the given order, with the broadcast invalidations last.
    pub(crate) fn send_key_pushes(&mut self, pushes: Vec<KeyPush>) {
        let mut broadcasts = Broadcasts::default();
        for KeyPush { key, content, .. } in pushes {
            match content {
                Content::Invalidation { client, is_own } => {
                    self.send_invalidation(client, Some(Arc::new([key])), Concern::Read { is_own })
                }
                Content::Notification(publication) => _ = self.publish(publication, None),
                Content::Broadcast(matched) => broadcasts.add(matched, &key),
            }
        }
        self.send_broadcasts(broadcasts);
    }
}
