//! Advisory locks, which are locks on keys of the database's store and therefore hold across nodes.
//!
//! A lock that ends with the transaction belongs to that transaction. A session's lock must outlive
//! it and be released alone, so each gets a *holder*: a transaction that does nothing else.
//! Unlocking rolls the holder back.
//!
//! A failover loses these locks, and another session may then take them. Nothing would fail, since
//! a holder never commits. So the session [checks](SessionLocks::are_lost) before it waits for its
//! client again, and disconnects a client that would otherwise rely on them.

use std::collections::BTreeMap;

use bytes::Bytes;
use sql_storage::{Isolation, LockMode, LockWait, Transaction};
use sql_types::{Datum, Error, Result};

use crate::evaluation::Context;
use crate::evaluation::session_state::activity::HeldLock;
use crate::foundation::layout::{self, record};

/// Per session.
const LOCKS_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    high: u32,
    low: u32,
    /// One `bigint` and two `integer`s with the same bits are different keys.
    arguments: u8,
}

#[derive(Clone, Copy, PartialEq)]
struct Lock {
    key: Key,
    is_exclusive: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Lifetime {
    Session,
    Transaction,
}

/// How often a session has taken a lock without releasing it.
#[derive(Clone, Copy, Default, PartialEq)]
struct Counts {
    shared: usize,
    exclusive: usize,
}

struct SessionLock {
    /// It keeps its strongest mode until both counts are zero.
    holder: Transaction,
    counts: Counts,
}

/// The advisory locks of a session.
#[derive(Default)]
pub(crate) struct SessionLocks {
    of_session: BTreeMap<Key, SessionLock>,
    /// In the order in which they were taken, so a savepoint is a position in the list.
    of_transaction: Vec<Lock>,
    awaited: Option<Lock>,
}

/// The counts of a session's locks at the start of a statement.
pub(crate) struct LockCounts(BTreeMap<Key, Counts>);

impl Context {
    /// Evaluates `pg_advisory_lock` or one of its relatives.
    pub(crate) fn advisory_lock(&self, function: &str, args: &[Datum]) -> Result<Datum> {
        let void = || Datum::from("");
        let Some(key) = Key::from_arguments(args) else {
            // Only `pg_advisory_unlock_all` has no key.
            self.session().variables().locks.unlock_all();
            self.wait(self.release_unused_locks())?;
            return Ok(void());
        };
        let is_exclusive = !function.ends_with("_shared");
        let lock = Lock { key, is_exclusive };
        if function.contains("unlock") {
            return self.unlock(lock).map(Datum::Bool);
        }
        let lifetime = if function.contains("xact") {
            Lifetime::Transaction
        } else {
            Lifetime::Session
        };
        let is_try = function.contains("try");
        let wait = if is_try {
            LockWait::SkipLocked
        } else {
            LockWait::Block
        };

        self.session().variables().locks.awaited = Some(lock);
        let result = self.wait(self.take_lock(lock, lifetime, wait));
        self.session().variables().locks.awaited = None;
        let is_granted = result?;
        Ok(if is_try { is_granted.into() } else { void() })
    }

    async fn take_lock(&self, lock: Lock, lifetime: Lifetime, wait: LockWait) -> Result<bool> {
        let owner = self.owner_for(lock.key, lifetime)?;
        let mode = if lock.is_exclusive {
            LockMode::Update
        } else {
            LockMode::Share
        };
        owner.set_lock_timeout(self.settings.lock_timeout);
        let locked = owner.lock_keys(&[lock.key.encode()], mode, wait).await?;
        if locked[0].skipped {
            return Ok(false);
        }
        self.session()
            .variables()
            .locks
            .record(lock, lifetime, owner);
        Ok(true)
    }

    /// The transaction that must request a lock. A key has one owner in a session, because two
    /// would wait for each other.
    fn owner_for(&self, key: Key, lifetime: Lifetime) -> Result<Transaction> {
        let locks = &self.session().variables().locks;
        ensure!(
            locks.of_session.len() + locks.of_transaction.len() < LOCKS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "a session can hold at most {LOCKS_MAX} advisory locks"
        );
        // This holder can serve the transaction too: it stays until neither needs it.
        if let Some(existing) = locks.of_session.get(&key) {
            return Ok(existing.holder.clone());
        }
        if lifetime == Lifetime::Transaction {
            return Ok(self.transaction().clone());
        }
        // The transaction cannot hand its lock to a holder without letting another session in.
        if locks.of_transaction.iter().any(|lock| lock.key == key) {
            return Err(Error::unsupported(
                "a session's lock on a key that its transaction has locked",
            ));
        }
        Ok(self
            .session()
            .database
            .store
            .begin(Isolation::ReadCommitted))
    }

    /// Returns whether the session had the lock.
    fn unlock(&self, lock: Lock) -> Result<bool> {
        let was_held = self.session().variables().locks.unlock(lock);
        if !was_held {
            let mode = if lock.is_exclusive {
                "Exclusive"
            } else {
                "Share"
            };
            let warning = error!(WARNING, "you don't own a lock of type {mode}Lock");
            self.session().notify("WARNING", warning);
        }
        self.wait(self.release_unused_locks())?;
        Ok(was_held)
    }

    pub(crate) async fn release_unused_locks(&self) -> Result<()> {
        let holders = self.session().variables().locks.take_released();
        futures::future::join_all(holders.iter().map(Transaction::rollback)).await;
        Ok(())
    }
}

impl SessionLocks {
    fn record(&mut self, lock: Lock, lifetime: Lifetime, owner: Transaction) {
        if lifetime == Lifetime::Session {
            let held = self.of_session.entry(lock.key).or_insert(SessionLock {
                holder: owner,
                counts: Counts::default(),
            });
            *held.counts.of_mode(lock.is_exclusive) += 1;
        } else if !self.of_transaction.contains(&lock) {
            self.of_transaction.push(lock);
        }
        // The request took a snapshot, which would stop compaction for as long as the lock is held.
        if let Some(held) = self.of_session.get(&lock.key) {
            held.holder.release_snapshot();
        }
    }

    fn unlock(&mut self, lock: Lock) -> bool {
        let Some(held) = self.of_session.get_mut(&lock.key) else {
            return false;
        };
        let count = held.counts.of_mode(lock.is_exclusive);
        if *count == 0 {
            return false;
        }
        *count -= 1;
        true
    }

    pub(crate) fn unlock_all(&mut self) {
        for held in self.of_session.values_mut() {
            held.counts = Counts::default();
        }
    }

    /// Removes the holders that neither the session nor its transaction needs any more. The caller
    /// must roll them back.
    pub(crate) fn take_released(&mut self) -> Vec<Transaction> {
        let is_released = |key: &Key, held: &mut SessionLock| {
            held.counts == Counts::default()
                && !self.of_transaction.iter().any(|lock| lock.key == *key)
        };
        let released = self.of_session.extract_if(.., is_released);
        released.map(|(_, held)| held.holder).collect()
    }

    /// The point to which [`Self::roll_back_to`] returns.
    pub(crate) fn mark(&self) -> usize {
        self.of_transaction.len()
    }

    /// Forgets the transaction's later locks. As in PostgreSQL, the session's own stay.
    pub(crate) fn roll_back_to(&mut self, mark: usize) {
        self.of_transaction.truncate(mark);
    }

    pub(crate) fn end_transaction(&mut self) {
        self.of_transaction.clear();
    }

    pub(crate) fn counts(&self) -> LockCounts {
        let counts = self
            .of_session
            .iter()
            .map(|(key, held)| (*key, held.counts));
        LockCounts(counts.collect())
    }

    /// False if the session has unlocked anything that it held at that time.
    pub(crate) fn still_holds(&self, earlier: &LockCounts) -> bool {
        earlier.0.iter().all(|(key, before)| {
            let now = self
                .of_session
                .get(key)
                .map_or(Counts::default(), |held| held.counts);
            now.shared >= before.shared && now.exclusive >= before.exclusive
        })
    }

    /// Uncounts what a statement that is about to run again has locked, because its client will
    /// unlock each key only once. The holders stay, so the next attempt does not have to wait.
    pub(crate) fn release_down_to(&mut self, earlier: &LockCounts) {
        for (key, SessionLock { counts, .. }) in &mut self.of_session {
            let before = earlier.0.get(key).copied().unwrap_or_default();
            counts.shared = counts.shared.min(before.shared);
            counts.exclusive = counts.exclusive.min(before.exclusive);
        }
    }

    /// Whether this process has seen a failover or restart since one of the session's locks was
    /// granted.
    pub(crate) fn are_lost(&self) -> bool {
        self.of_session
            .values()
            .any(|held| held.holder.has_lost_locks())
    }

    /// The rows of `pg_locks`.
    pub(crate) fn describe(&self) -> Vec<HeldLock> {
        let mut granted = Vec::new();
        for (&key, SessionLock { counts, .. }) in &self.of_session {
            for (is_exclusive, count) in [(false, counts.shared), (true, counts.exclusive)] {
                if count > 0 {
                    granted.push(Lock { key, is_exclusive });
                }
            }
        }
        granted.extend(&self.of_transaction);
        let mut rows = Vec::from_iter(granted.iter().map(|lock| lock.describe(true)));
        rows.extend(self.awaited.map(|lock| lock.describe(false)));
        rows
    }
}

impl Key {
    fn from_arguments(args: &[Datum]) -> Option<Self> {
        match *args {
            [Datum::Int(key)] => Some(Self {
                high: (key >> 32) as u32,
                low: key as u32,
                arguments: 1,
            }),
            [Datum::Int(high), Datum::Int(low)] => Some(Self {
                high: high as u32,
                low: low as u32,
                arguments: 2,
            }),
            _ => None,
        }
    }

    /// The key in the store. Nothing is ever written under it.
    fn encode(self) -> Bytes {
        let prefix = layout::catalog_key(record::ADVISORY_LOCK, self.high);
        [&prefix[..], &self.low.to_be_bytes(), &[self.arguments]]
            .concat()
            .into()
    }
}

impl Lock {
    fn describe(self, is_granted: bool) -> HeldLock {
        let columns = [self.key.high, self.key.low, self.key.arguments.into()];
        HeldLock::Advisory(columns, self.is_exclusive, is_granted)
    }
}

impl Counts {
    fn of_mode(&mut self, is_exclusive: bool) -> &mut usize {
        if is_exclusive {
            &mut self.exclusive
        } else {
            &mut self.shared
        }
    }
}
