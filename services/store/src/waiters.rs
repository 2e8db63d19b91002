//! Decides which blocked commands to rerun.
//!
//! Writers do not notify waiters. [`Waiters::poll`] reads each store's new changes once per
//! event-loop iteration, so it batches wake-ups and treats replicated changes like local ones.

use crate::context::Condition;
use crate::limits::SCAN_KEYS_MAX;
use crate::signals::{Signal, Signals};
use crate::{KeyRange, Revision, Store, StoreId, Stores, Wait, Wake};
use std::collections::{BTreeMap, BTreeSet};

/// Differs from every version, so it forces another poll.
const UNSEEN: u64 = u64::MAX;
/// The [`crate::Context::quiet_through`] of a command that waited for a signal, not for keys.
const NEVER_QUIET: Revision = 0;

/// The blocked commands of one shard. The caller numbers them in arrival order.
#[derive(Default)]
pub struct Waiters {
    groups: BTreeMap<StoreId, Group>,
    /// Woken waiters, each with its [`crate::Context::quiet_through`].
    ready: BTreeMap<u64, Revision>,
    /// [`Stores::version`] at the last poll.
    version: u64,
}

/// The sleeping waiters of one store.
struct Group {
    /// The store's version and revision at the last poll.
    version: u64,
    revision: Revision,
    /// Each waiter's condition, and the revision at which it blocked.
    waiters: BTreeMap<u64, (Wait, Revision)>,
    /// The same for [`Wake::RowAvailable`]. They are kept apart so that a poll visits only those
    /// that it wakes.
    consumers: BTreeMap<u64, (Wait, Revision)>,
    signal_waiters: SignalWaiters,
}

/// The waiters for signals, indexed so that a poll visits only those that it wakes.
#[derive(Default)]
struct SignalWaiters {
    by_number: BTreeMap<u64, Signal>,
    by_signal: BTreeSet<(Signal, u64)>,
    /// [`Signals::end`] at the last poll.
    position: u64,
}

impl SignalWaiters {
    fn insert(&mut self, number: u64, signal: Signal, signals: Option<&Signals>) {
        if self.by_number.is_empty() {
            self.position = signals.map_or(0, Signals::end);
        }
        self.by_number.insert(number, signal);
        self.by_signal.insert((signal, number));
    }

    fn remove(&mut self, number: u64) -> bool {
        let signal = self.by_number.remove(&number);
        signal.is_some_and(|signal| self.by_signal.remove(&(signal, number)))
    }

    /// Removes the waiters whose signals were raised since the last poll.
    fn take_woken(&mut self, signals: Option<&Signals>) -> Vec<u64> {
        let raised = signals.and_then(|signals| signals.raised_since(self.position));
        self.position = signals.map_or(0, Signals::end);
        let Some(raised) = raised else {
            self.by_signal.clear();
            return std::mem::take(&mut self.by_number).into_keys().collect();
        };
        let mut woken = Vec::new();
        for signal in raised {
            let waiting = (signal, 0)..=(signal, u64::MAX);
            for (_, number) in self.by_signal.extract_if(waiting, |_| true) {
                self.by_number.remove(&number);
                woken.push(number);
            }
        }
        woken
    }
}

impl Group {
    fn is_empty(&self) -> bool {
        self.waiters.is_empty()
            && self.consumers.is_empty()
            && self.signal_waiters.by_number.is_empty()
    }

    fn available_rows(&self, store: Option<&Store>) -> usize {
        match (self.consumers.values().next(), store) {
            (
                Some((
                    Wait {
                        condition: Condition::Change(Wake::RowAvailable(range)),
                        ..
                    },
                    _,
                )),
                Some(store),
            ) => store.rows(range).len(),
            _ => 0,
        }
    }
}

impl Waiters {
    /// Adds a command that has just asked to wait.
    pub fn insert(&mut self, stores: &Stores, number: u64, id: StoreId, wait: Wait) {
        let version = stores.version_of(&id);
        let revision = stores.revision_of(&id);
        let signals = stores.signals_of(&id);
        let group = self.groups.entry(id).or_insert_with(|| Group {
            version,
            revision,
            waiters: BTreeMap::new(),
            consumers: BTreeMap::new(),
            signal_waiters: SignalWaiters::default(),
        });
        let waiters = match wait.condition {
            Condition::Signal(signal) => {
                return group.signal_waiters.insert(number, signal, signals);
            }
            Condition::Change(Wake::RowAvailable(_)) => &mut group.consumers,
            Condition::Change(_) => &mut group.waiters,
        };
        waiters.insert(number, (wait, revision));
    }

    /// Wakes a waiter without a change, such as at its timeout.
    pub fn wake(&mut self, number: u64, id: &StoreId) {
        let Some(group) = self.groups.get_mut(id) else {
            return;
        };
        let waiter = group
            .waiters
            .remove(&number)
            .or_else(|| group.consumers.remove(&number));
        self.ready.extend(
            waiter.map(|(wait, since)| (number, since.max(group.revision).min(wait.quiet_max))),
        );
        if group.signal_waiters.remove(number) {
            self.ready.insert(number, NEVER_QUIET);
        }
        if group.is_empty() {
            self.groups.remove(id);
        }
    }

    /// Whether a waiter is ready, or a poll could find one.
    pub fn has_work(&self, stores: &Stores) -> bool {
        !self.ready.is_empty() || (!self.groups.is_empty() && self.version != stores.version())
    }

    /// Wakes the waiters affected by the changes since the last poll. It waits for earlier wake-ups
    /// to be taken, so that none starves.
    pub fn poll(&mut self, stores: &Stores) {
        if !self.ready.is_empty()
            || std::mem::replace(&mut self.version, stores.version()) == stores.version()
        {
            return;
        }
        self.groups.retain(|id, group| {
            if std::mem::replace(&mut group.version, stores.version_of(id)) == group.version {
                return true;
            }
            let store = stores.get(id);
            let seen = std::mem::replace(&mut group.revision, stores.revision_of(id));
            for number in group.signal_waiters.take_woken(stores.signals_of(id)) {
                self.ready.insert(number, NEVER_QUIET);
            }
            let changed = store
                .filter(|_| !group.waiters.is_empty())
                .and_then(|store| changed_keys(store, seen));
            let woken =
                group
                    .waiters
                    .extract_if(.., |_, (wait, _)| match (&wait.condition, &changed) {
                        (Condition::Change(Wake::Keys(ranges)), Some(keys)) => {
                            ranges.iter().any(|range| contains_any(range, keys))
                        }
                        (Condition::Change(Wake::RowDeleted(key)), _) => {
                            store.is_none_or(|store| store.row(key).is_none())
                        }
                        _ => true,
                    });
            self.ready.extend(
                woken.map(|(number, (wait, since))| (number, since.max(seen).min(wait.quiet_max))),
            );
            let available = group.available_rows(store);
            for (number, (_, since)) in
                std::iter::from_fn(|| group.consumers.pop_first()).take(available)
            {
                self.ready.insert(number, since);
                // The consumer may have disconnected, and then leaves its row to the next one
                // without changing the store.
                self.version = UNSEEN;
                group.version = UNSEEN;
            }
            !group.is_empty()
        });
    }

    /// Removes the oldest woken waiter. Returns its number and its
    /// [`crate::Context::quiet_through`].
    pub fn pop_ready(&mut self) -> Option<(u64, Revision)> {
        self.ready.pop_first()
    }

    /// Puts back a result of [`Waiters::pop_ready`] that could not run yet.
    pub fn push_ready(&mut self, (number, quiet_through): (u64, Revision)) {
        self.ready.insert(number, quiet_through);
    }
}

/// The sorted keys that changed after revision `seen`. `None` if they are unknown or too many, or a
/// large delete is yet to add some.
fn changed_keys(store: &Store, seen: Revision) -> Option<Vec<&[u8]>> {
    // A watcher that waited before the store was raised may be at a lost revision.
    if store.gap_after(seen).is_some() {
        return None;
    }
    let changes = store
        .changes(seen + 1)
        .ok()
        .filter(|changes| seen <= store.revision() && changes.len() <= SCAN_KEYS_MAX)?;
    let mut keys: Vec<&[u8]> = changes
        .map(|change| (!change.is_deferred()).then_some(change.key))
        .collect::<Option<_>>()?;
    keys.sort_unstable();
    Some(keys)
}

fn contains_any(range: &KeyRange, sorted_keys: &[&[u8]]) -> bool {
    sorted_keys
        .get(sorted_keys.partition_point(|key| **key < *range.start))
        .is_some_and(|key| range.contains(key))
}
