//! FIFO queues of the clients that are blocked on this core's keys.
//!
//! A changed key becomes ready, and its waiters are retried in arrival order until no data is left.
//! If all of a client's keys are local, a retry reruns its command. Otherwise it is an offer to the
//! connection's core, which suspends the queue until answered.
//!
//! This module touches no shard or connection; [`super`] does. Its size is bounded because a
//! connection blocks on one request at a time.

use base::hashing::HashMap;
use base::request::{DbKey, ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::MonotonicNs;
use shards::command::blocking::Patience;
use shards::shard::Kind;
use shards::{Db, Slot};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How far a timeout moves while its command still waits for a first attempt.
const TIMEOUT_EXTENSION_NS: u64 = 1_000_000;

/// A connection, and the reply that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Client {
    /// The core that owns the connection.
    pub(crate) conn_core: CoreId,
    /// The reserved reply slot.
    pub(crate) handle: ReplyHandle,
}

/// A blocked client and how to retry it.
#[derive(Clone, Debug)]
pub(crate) struct Waiter {
    pub(crate) client: Client,
    pub(crate) db: Db,
    /// Distinct keys.
    pub(crate) keys: Vec<Box<[u8]>>,
    pub(crate) wait_spec: Patience,
    pub(crate) scope: WaitScope,
    /// Can become ready through elapsed time alone.
    pub(crate) is_time_dependent: bool,
    /// The timeout. Set only if all keys are local.
    pub(crate) until: Option<MonotonicNs>,
    /// It queued behind a pending retry or offer, and its command has not run yet.
    pub(crate) is_unattempted: bool,
}

/// How many of a client's keys are here.
#[derive(Clone, Debug)]
pub(crate) enum WaitScope {
    /// All: this request is run again. With its first key's hash and slot.
    Whole(Request, u32, Slot),
    /// Some: the connection's core makes the attempt.
    Part,
}

/// All waiters on one core's keys.
#[derive(Default)]
pub(crate) struct Waitlist {
    waiters: HashMap<u64, Waiter>,
    numbers: HashMap<Client, u64>,
    next: u64,
    /// One queue per database, key and awaited value type.
    queues: BTreeMap<Db, HashMap<Box<[u8]>, Vec<Queue>>>,
    due: BTreeSet<(MonotonicNs, u64)>,
    /// Waiters that can become ready through elapsed time alone.
    time_dependent: BTreeSet<u64>,
    /// Changed keys with waiters still to retry.
    ready: VecDeque<DbKey>,
    /// Ready keys that are postponed by a key lock.
    held: Vec<DbKey>,
}

struct Queue {
    kind: Kind,
    waiting: BTreeSet<u64>,
    /// The number of waiters that unblock when the key is deleted.
    removal_waiters: usize,
    /// Waiters with lower numbers have been retried since the key last changed.
    next_waiter: u64,
    /// The waiter with an outstanding offer.
    offered: Option<u64>,
    /// The key changed and some waiters have not been retried yet.
    is_moving: bool,
}

impl Waitlist {
    /// The number of waiters.
    pub(crate) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// The number of waiters with a timeout.
    pub(crate) fn timed(&self) -> usize {
        self.due.len()
    }

    /// The number of awaited keys, and of those whose deletion unblocks a waiter.
    pub(crate) fn key_counts(&self) -> (u64, u64) {
        let queues = || self.queues.values().flat_map(HashMap::values);
        (
            queues().count() as u64,
            queues()
                .filter(|queues| queues.iter().any(|queue| queue.removal_waiters > 0))
                .count() as u64,
        )
    }

    /// Whether any key has waiters to retry.
    #[inline]
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Whether any of these keys has a retry or offer pending, so that a new client must queue.
    pub(crate) fn has_pending_retry(&self, db: Db, keys: &[&[u8]]) -> bool {
        let Some(queues) = self.queues.get(&db) else {
            return false;
        };
        keys.iter().any(|key| {
            queues
                .get(*key)
                .into_iter()
                .flatten()
                .any(|queue| queue.is_moving || queue.offered.is_some())
        })
    }

    /// Appends a waiter.
    ///
    /// # Panics
    /// If the client is already blocked.
    pub(crate) fn join(&mut self, waiter: Waiter) {
        let number = self.next;
        self.next += 1;
        let queues = self.queues.entry(waiter.db).or_default();
        for key in &waiter.keys {
            let queues = queues.entry(key.clone()).or_default();
            let place = queues
                .iter()
                .position(|queue| queue.kind == waiter.wait_spec.kind)
                .unwrap_or_else(|| {
                    queues.push(Queue {
                        kind: waiter.wait_spec.kind,
                        waiting: BTreeSet::new(),
                        removal_waiters: 0,
                        next_waiter: 0,
                        offered: None,
                        is_moving: false,
                    });
                    queues.len() - 1
                });
            queues[place].waiting.insert(number);
            queues[place].removal_waiters += usize::from(waiter.wait_spec.minds_removal);
        }
        if let Some(until) = waiter.until {
            self.due.insert((until, number));
        }
        if waiter.is_time_dependent {
            self.time_dependent.insert(number);
        }
        // Its other keys may already have data, which no later change would reveal.
        for key in waiter.keys.iter().filter(|_| waiter.is_unattempted) {
            if !self.has_pending_retry(waiter.db, &[key]) {
                self.note_key(waiter.db, key);
            }
        }
        let before = self.numbers.insert(waiter.client, number);
        assert!(before.is_none(), "a connection waits once");
        self.waiters.insert(number, waiter);
    }

    /// Removes a waiter, if present.
    pub(crate) fn leave(&mut self, client: Client) -> Option<Waiter> {
        let number = self.numbers.remove(&client)?;
        let waiter = self
            .waiters
            .remove(&number)
            .expect("whoever has a number waits");
        self.time_dependent.remove(&number);
        if let Some(until) = waiter.until {
            self.due.remove(&(until, number));
        }
        let queues = self
            .queues
            .get_mut(&waiter.db)
            .expect("it waits for keys of this database");
        for key in &waiter.keys {
            let of_key = queues.get_mut(key).expect("it waits for this key");
            let place = of_key
                .iter()
                .position(|queue| queue.kind == waiter.wait_spec.kind)
                .expect("and for this kind");
            let queue = &mut of_key[place];
            queue.waiting.remove(&number);
            queue.removal_waiters -= usize::from(waiter.wait_spec.minds_removal);
            if queue
                .offered
                .take_if(|offered| *offered == number)
                .is_some()
            {
                queue.is_moving = true;
                self.ready.push_back((waiter.db, key.clone()));
            }
            if queue.waiting.is_empty() {
                of_key.swap_remove(place);
            }
            if of_key.is_empty() {
                queues.remove(key);
            }
        }
        if queues.is_empty() {
            self.queues.remove(&waiter.db);
        }
        Some(waiter)
    }

    /// Marks a changed key ready and restarts its queues.
    pub(crate) fn note_key(&mut self, db: Db, key: &[u8]) {
        let Some(queues) = self
            .queues
            .get_mut(&db)
            .and_then(|queues| queues.get_mut(key))
        else {
            return;
        };
        queues.iter_mut().for_each(Queue::restart);
        self.ready.push_back((db, key.into()));
    }

    /// Marks the keys of time-dependent waiters ready.
    pub(crate) fn note_time(&mut self) {
        let keys: BTreeSet<DbKey> = self
            .time_dependent
            .iter()
            .map(|number| &self.waiters[number])
            .flat_map(|waiter| waiter.keys.iter().map(|key| (waiter.db, key.clone())))
            .collect();
        keys.iter().for_each(|(db, key)| self.note_key(*db, key));
    }

    /// Marks all awaited keys of a database ready, oldest waiter first.
    pub(crate) fn note_database(&mut self, db: Db) {
        let Some(queues) = self.queues.get_mut(&db) else {
            return;
        };
        let mut keys: Vec<(u64, Box<[u8]>)> = Vec::new();
        for (key, queues) in queues {
            queues.iter_mut().for_each(Queue::restart);
            let first = queues
                .iter()
                .filter_map(|queue| queue.waiting.first())
                .min();
            keys.push((*first.expect("a queue has somebody in it"), key.clone()));
        }
        keys.sort_unstable();
        self.ready
            .extend(keys.into_iter().map(|(_, key)| (db, key)));
    }

    /// Takes the next ready key.
    pub(crate) fn next_ready(&mut self) -> Option<DbKey> {
        self.ready.pop_front()
    }

    /// Call when all of the key's waiters were retried or its queue is suspended.
    pub(crate) fn end_retries(&mut self, db: Db, key: &[u8]) {
        let queues = self
            .queues
            .get_mut(&db)
            .and_then(|queues| queues.get_mut(key));
        queues
            .into_iter()
            .flatten()
            .for_each(|queue| queue.is_moving = false);
    }

    /// Postpones a ready key until a key lock is released.
    pub(crate) fn postpone(&mut self, key: DbKey) {
        self.held.push(key);
    }

    /// Requeues a key whose retries did not fit into this iteration.
    pub(crate) fn requeue(&mut self, key: DbKey) {
        self.ready.push_front(key);
    }

    /// Makes postponed keys ready again after a lock release.
    pub(crate) fn resume_held(&mut self) {
        self.ready.extend(self.held.drain(..));
    }

    /// The next waiter to retry, given the key's current type. `None` if all were retried or the
    /// queue is suspended.
    pub(crate) fn next_waiter(&self, db: Db, key: &[u8], kind: Option<Kind>) -> Option<&Waiter> {
        self.queues
            .get(&db)?
            .get(key)?
            .iter()
            .filter(|queue| queue.offered.is_none())
            .find_map(|queue| {
                // A value of another type counts as a missing key.
                let is_there = kind == Some(queue.kind);
                let mut waiters = queue
                    .waiting
                    .range(queue.next_waiter..)
                    .map(|number| &self.waiters[number]);
                if is_there || queue.removal_waiters > 0 {
                    waiters.find(|waiter| is_there || waiter.wait_spec.minds_removal)
                } else {
                    None
                }
            })
    }

    /// Records a retry that left the client blocked.
    pub(crate) fn record_retry(&mut self, client: Client, key: &[u8]) {
        self.with_queue(client, key, |queue, number| queue.next_waiter = number + 1);
        if let Some(waiter) = self
            .numbers
            .get(&client)
            .and_then(|number| self.waiters.get_mut(number))
        {
            waiter.is_unattempted = false;
        }
    }

    /// Records an offer to the connection's core and suspends the queue.
    pub(crate) fn offer(&mut self, client: Client, key: &[u8]) {
        self.with_queue(client, key, |queue, number| {
            queue.next_waiter = number + 1;
            queue.offered = Some(number);
        });
    }

    fn with_queue(&mut self, client: Client, key: &[u8], change: impl FnOnce(&mut Queue, u64)) {
        let Some(number) = self.numbers.get(&client) else {
            return;
        };
        let waiter = &self.waiters[number];
        let queues = self
            .queues
            .get_mut(&waiter.db)
            .and_then(|queues| queues.get_mut(key))
            .expect("it waits for this key");
        change(
            queues
                .iter_mut()
                .find(|queue| queue.kind == waiter.wait_spec.kind)
                .expect("and for this kind"),
            *number,
        );
    }

    /// Resumes the queues whose offer the client declined.
    pub(crate) fn pass(&mut self, client: Client) {
        let Some(number) = self.numbers.get(&client) else {
            return;
        };
        let waiter = &self.waiters[number];
        let Some(queues) = self.queues.get_mut(&waiter.db) else {
            return;
        };
        for key in &waiter.keys {
            for queue in queues.get_mut(key).into_iter().flatten() {
                if queue.offered.take_if(|offered| offered == number).is_some() {
                    queue.is_moving = true;
                    self.ready.push_back((waiter.db, key.clone()));
                }
            }
        }
    }

    /// The earliest timeout.
    pub(crate) fn due(&self) -> Option<MonotonicNs> {
        self.due.first().map(|(due, _)| *due)
    }

    /// A client whose timeout has expired. One that still awaits its first attempt keeps waiting,
    /// since there may be data for it.
    pub(crate) fn overdue(&mut self, now: MonotonicNs) -> Option<Client> {
        loop {
            let (_, number) = *self.due.first().filter(|(due, _)| *due <= now)?;
            let waiter = &self.waiters[&number];
            if !waiter.is_unattempted
                || !waiter
                    .keys
                    .iter()
                    .any(|key| self.has_pending_retry(waiter.db, &[key]))
            {
                return Some(waiter.client);
            }
            let until = MonotonicNs(now.0 + TIMEOUT_EXTENSION_NS);
            self.due.pop_first();
            self.due.insert((until, number));
            self.waiters
                .entry(number)
                .and_modify(|waiter| waiter.until = Some(until));
        }
    }
}

impl Queue {
    fn restart(&mut self) {
        self.next_waiter = 0;
        self.is_moving = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use netio::ConnId;
    use shards::command::blocking::Limit;

    fn client(number: u32) -> Client {
        Client {
            conn_core: CoreId(0),
            handle: ReplyHandle {
                conn: ConnId {
                    index: number,
                    generation: 0,
                },
                sequence: 0,
            },
        }
    }

    fn waiter(number: u32, keys: &[&str], kind: Kind, until: Option<u64>) -> Waiter {
        let wait_spec = Patience {
            kind,
            limit: Limit::Seconds(0),
            minds_removal: kind == Kind::Hash,
        };
        let keys = keys.iter().map(|key| key.as_bytes().into()).collect();
        Waiter {
            client: client(number),
            db: Db(0),
            keys,
            wait_spec,
            scope: WaitScope::Part,
            is_time_dependent: false,
            until: until.map(MonotonicNs),
            is_unattempted: false,
        }
    }

    fn next_waiter(list: &Waitlist, key: &str, kind: Option<Kind>) -> Option<u32> {
        list.next_waiter(Db(0), key.as_bytes(), kind)
            .map(|waiter| waiter.client.handle.conn.index)
    }

    #[test]
    fn each_waiter_is_tried_once_per_change_in_arrival_order() {
        let mut list = Waitlist::default();
        list.join(waiter(1, &["a", "b"], Kind::List, None));
        list.join(waiter(2, &["a"], Kind::SortedSet, None));
        list.join(waiter(3, &["a"], Kind::List, None));
        list.note_key(Db(0), b"other");
        list.note_key(Db(1), b"a");
        assert!(!list.has_ready(), "nobody waits for these");
        list.note_key(Db(0), b"a");
        assert_eq!(list.next_ready(), Some((Db(0), b"a".as_slice().into())));
        assert_eq!(
            (
                next_waiter(&list, "a", Some(Kind::SortedSet)),
                next_waiter(&list, "a", Some(Kind::String)),
                next_waiter(&list, "a", None)
            ),
            (Some(2), None, None)
        );
        assert_eq!(next_waiter(&list, "a", Some(Kind::List)), Some(1));
        list.record_retry(client(1), b"a");
        assert_eq!(next_waiter(&list, "a", Some(Kind::List)), Some(3));
        list.record_retry(client(3), b"a");
        assert_eq!(next_waiter(&list, "a", Some(Kind::List)), None);
        list.note_key(Db(0), b"a");
        assert_eq!(
            next_waiter(&list, "a", Some(Kind::List)),
            Some(1),
            "it changed again"
        );
    }

    #[test]
    fn a_queue_stands_still_while_its_key_is_offered() {
        let mut list = Waitlist::default();
        let keys = [&b"a"[..]];
        list.join(waiter(1, &["a", "b"], Kind::List, None));
        list.join(waiter(2, &["a"], Kind::List, None));
        assert!(!list.has_pending_retry(Db(0), &keys));
        list.offer(client(1), b"a");
        assert!(list.has_pending_retry(Db(0), &keys));
        assert_eq!(
            (
                next_waiter(&list, "a", Some(Kind::List)),
                next_waiter(&list, "b", Some(Kind::List))
            ),
            (None, Some(1))
        );
        list.pass(client(1));
        assert!(list.has_ready() && list.has_pending_retry(Db(0), &keys));
        assert_eq!(
            next_waiter(&list, "a", Some(Kind::List)),
            Some(2),
            "the first one has had its turn"
        );
        list.note_key(Db(0), b"a");
        list.offer(client(1), b"a");
        assert!(list.leave(client(1)).is_some() && list.leave(client(1)).is_none());
        assert_eq!(
            next_waiter(&list, "a", Some(Kind::List)),
            Some(2),
            "who leaves does not hold up the others"
        );
    }

    #[test]
    fn a_departing_waiter_leaves_no_state() {
        let mut list = Waitlist::default();
        for number in 0..100 {
            list.join(waiter(
                number,
                &["a", "b", "c"][..1 + number as usize % 3],
                Kind::List,
                Some(u64::from(number) % 7),
            ));
        }
        assert_eq!(
            (list.due(), list.overdue(MonotonicNs(0))),
            (Some(MonotonicNs(0)), Some(client(0)))
        );
        while let Some(client) = list.overdue(MonotonicNs(6)) {
            assert!(list.leave(client).is_some());
        }
        assert_eq!(
            (
                list.len(),
                list.numbers.len(),
                list.queues.len(),
                list.due.len()
            ),
            (0, 0, 0, 0)
        );
    }

    #[test]
    fn a_deleted_key_wakes_only_waiters_that_need_it() {
        let mut list = Waitlist::default();
        list.join(waiter(1, &["a"], Kind::List, None));
        list.join(waiter(2, &["a"], Kind::Hash, None));
        list.join(waiter(3, &["b"], Kind::Hash, None));
        list.note_database(Db(0));
        let ready: Vec<DbKey> = std::iter::from_fn(|| list.next_ready()).collect();
        assert_eq!(
            ready,
            [
                (Db(0), b"a".as_slice().into()),
                (Db(0), b"b".as_slice().into())
            ]
        );
        assert_eq!(
            (next_waiter(&list, "a", None), next_waiter(&list, "b", None)),
            (Some(2), Some(3))
        );
        // A value of another type replaced the key.
        assert_eq!(
            (
                next_waiter(&list, "b", Some(Kind::String)),
                next_waiter(&list, "a", Some(Kind::List))
            ),
            (Some(3), Some(1))
        );
    }

    #[test]
    fn a_client_behind_an_offer_neither_times_out_nor_misses_its_other_keys() {
        let mut list = Waitlist::default();
        list.join(waiter(1, &["a"], Kind::List, None));
        list.offer(client(1), b"a");
        list.join(Waiter {
            is_unattempted: true,
            ..waiter(2, &["a", "b"], Kind::List, Some(5))
        });
        assert_eq!(
            [list.next_ready(), list.next_ready()],
            [Some((Db(0), b"b"[..].into())), None]
        );
        list.end_retries(Db(0), b"b");
        assert_eq!(list.overdue(MonotonicNs(5)), None);
        list.leave(client(1));
        list.end_retries(Db(0), b"a");
        assert_eq!(
            list.overdue(MonotonicNs(5 + TIMEOUT_EXTENSION_NS)),
            Some(client(2))
        );
        list.leave(client(2));
        assert_eq!(list.due(), None);
    }
}
