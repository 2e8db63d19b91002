//! Deposits and sends the pushes of cross-shard transactions.

use super::{Content, Deposits, HOLD_NS_MAX, KeyPush, PushGroup, Stage};
use crate::pubsub::tracking::{Broadcasts, Concern};
use crate::runtime::core::Core;
use base::request::DbKey;
use netio::Kernel;
use std::sync::{Arc, MutexGuard};

impl<K: Kernel> Core<K> {
    /// Whether a transaction can cause pushes on any core.
    #[inline]
    pub(crate) fn may_cause_pushes(&self, writes: impl FnOnce() -> bool) -> bool {
        self.executor.notices.is_on() || (self.shared.interest.tracking.in_use.is_held() && writes())
    }

    /// Adds this core's pushes, and sends all of them if it is the last participant.
    pub(crate) fn deposit_pushes(&mut self, group: &Arc<PushGroup>, stage: Stage, pushes: Vec<KeyPush>) {
        for push in &pushes {
            let earlier = self.pubsub.held.insert(push.key.clone(), (group.clone(), self.now.monotonic));
            if let Some((earlier, _)) = earlier.filter(|(earlier, _)| !Arc::ptr_eq(earlier, group)) {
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
    #[inline]
    pub(crate) fn flush_held_pushes(&mut self, key: &[u8]) {
        if let Some((group, _)) = self.pubsub.held.remove(key) {
            self.flush_group(&group);
        }
    }

    /// [`Core::flush_held_pushes`] for the keys of a lock. No keys mean the whole shard.
    pub(crate) fn flush_pushes_of(&mut self, keys: &[DbKey]) {
        keys.iter().for_each(|(_, key)| self.flush_held_pushes(key));
        if keys.is_empty() {
            std::mem::take(&mut self.pubsub.held).into_values().for_each(|(group, _)| self.flush_group(&group));
        }
    }

    /// Forgets the groups that have been sent, and sends those that have waited too long.
    pub(crate) fn expire_held_pushes(&mut self) {
        if self.pubsub.held.is_empty() {
            return;
        }
        let (now, mut overdue) = (self.now.monotonic, Vec::new());
        self.pubsub.held.retain(|_, (group, since)| {
            overdue.extend((now.since(*since) >= HOLD_NS_MAX).then(|| group.clone()));
            !group.is_empty()
        });
        overdue.iter().for_each(|group| self.flush_group(group));
        self.update_key_hooks();
    }

    fn flush_group(&mut self, group: &PushGroup) {
        [Stage::Applied, Stage::Committed].into_iter().for_each(|stage| self.send_deposits(group, group.lock(stage)));
        self.update_key_hooks();
    }

    /// Queues the pushes under the lock, so that a core that finds none cannot overtake them. Local delivery can run key hooks, and
    /// therefore goes through this core's own push queue.
    fn send_deposits(&mut self, group: &PushGroup, mut deposits: MutexGuard<'_, Deposits>) {
        let mut pushes = std::mem::take(&mut deposits.pushes);
        pushes.sort_by_key(|push| (matches!(push.content, Content::Notification(_)), push.rank));
        let outer = self.pubsub.replace_cause(group.cause);
        self.pubsub.queues_local_pushes = true;
        self.send_key_pushes(pushes);
        self.pubsub.queues_local_pushes = false;
        self.pubsub.replace_cause(outer);
        drop(deposits);
        self.poll_pushes();
    }

    /// Sends notifications that belong to no group.
    pub(crate) fn send_notifications(&mut self, pushes: Vec<KeyPush>) {
        pushes.iter().for_each(|push| self.flush_held_pushes(&push.key));
        self.send_key_pushes(pushes);
    }

    fn send_key_pushes(&mut self, pushes: Vec<KeyPush>) {
        let mut broadcasts = Broadcasts::default();
        for KeyPush { key, content, .. } in pushes {
            match content {
                Content::Invalidation { client, is_own } => self.send_invalidation(client, Some(Arc::new([key])), Concern::Read { is_own }),
                Content::Notification(publication) => _ = self.publish(publication, None),
                Content::Broadcast(matched) => broadcasts.add(matched, &key),
            }
        }
        self.send_broadcasts(broadcasts);
    }
}
