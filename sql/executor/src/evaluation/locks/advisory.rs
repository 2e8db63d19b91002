//! Advisory locks, which are locks on keys of the database's store and therefore hold across nodes.
//!
//! A transaction's lock belongs to that transaction. A session's lock belongs to a transaction of
//! its own, which does nothing else.

use std::collections::BTreeMap;

use bytes::Bytes;
use sql_storage::{Isolation, LockMode, LockWait, Transaction};
use sql_types::{Datum, Error, Result};

use crate::evaluation::Context;
use crate::evaluation::session_state::activity::HeldLock;
use crate::foundation::layout::{self, record};

const LOCKS_MAX: usize = 1000;

/// The two halves of the key, and how many arguments gave it.
type Key = [u32; 3];

#[derive(Default)]
pub(crate) struct SessionLocks {
    /// With how often each is held shared and exclusively. It keeps its strongest mode until both
    /// are zero.
    of_session: BTreeMap<Key, (Transaction, [usize; 2])>,
    /// With whether each is exclusive.
    pub(crate) of_transaction: Vec<(Key, bool)>,
    awaited: Option<(Key, bool)>,
}

/// How often the session held each of its locks at some moment, shared and exclusively.
pub(crate) struct LockCounts(BTreeMap<Key, [usize; 2]>);

impl SessionLocks {
    pub(crate) fn counts(&self) -> LockCounts {
        LockCounts(
            self.of_session
                .iter()
                .map(|(key, (_, counts))| (*key, *counts))
                .collect(),
        )
    }

    pub(crate) fn still_holds(&self, earlier: &LockCounts) -> bool {
        earlier.0.iter().all(|(key, before)| {
            let counts = self
                .of_session
                .get(key)
                .map_or([0; 2], |(_, counts)| *counts);
            counts[0] >= before[0] && counts[1] >= before[1]
        })
    }

    /// Gives up what a statement that is about to run again has locked. Its client will unlock each
    /// key only once.
    pub(crate) fn release_down_to(&mut self, earlier: &LockCounts) {
        for (key, (_, counts)) in &mut self.of_session {
            let before = earlier.0.get(key).copied().unwrap_or_default();
            *counts = [counts[0].min(before[0]), counts[1].min(before[1])];
        }
    }

    pub(crate) fn describe(&self) -> Vec<HeldLock> {
        let session = self.of_session.iter().flat_map(|(key, (_, counts))| {
            [false, true]
                .into_iter()
                .filter(|mode| counts[usize::from(*mode)] > 0)
                .map(|mode| (*key, mode))
        });
        let held = session
            .chain(self.of_transaction.iter().copied())
            .map(|(key, mode)| HeldLock::Advisory(key, mode, true));
        held.chain(
            self.awaited
                .map(|(key, mode)| HeldLock::Advisory(key, mode, false)),
        )
        .collect()
    }

    pub(crate) fn are_lost(&self) -> bool {
        self.of_session
            .values()
            .any(|(holder, _)| holder.has_lost_locks())
    }

    /// Removes the locks that neither the session nor its transaction holds any more. The caller
    /// must roll them back.
    pub(crate) fn take_released(&mut self) -> Vec<Transaction> {
        let is_free = |key: &Key, (_, counts): &mut (Transaction, [usize; 2])| {
            *counts == [0; 2] && !self.of_transaction.iter().any(|(own, _)| own == key)
        };
        self.of_session
            .extract_if(.., is_free)
            .map(|(_, (holder, _))| holder)
            .collect()
    }

    pub(crate) fn unlock_all(&mut self) {
        self.of_session
            .values_mut()
            .for_each(|(_, counts)| *counts = [0; 2]);
    }
}

impl Context {
    /// Evaluates `pg_advisory_lock` or one of its relatives.
    pub(crate) fn advisory_lock(&self, function: &str, args: &[Datum]) -> Result<Datum> {
        let key = match *args {
            [Datum::Int(key)] => [(key >> 32) as u32, key as u32, 1],
            [Datum::Int(high), Datum::Int(low)] => [high as u32, low as u32, 2],
            _ => {
                self.session().variables().locks.unlock_all();
                return self.wait(self.release_unused_locks()).map(|()| "".into());
            }
        };
        let is_exclusive = !function.ends_with("_shared");
        if function.contains("unlock") {
            return self.unlock(key, is_exclusive).map(Datum::Bool);
        }
        let wait = if function.contains("try") {
            LockWait::SkipLocked
        } else {
            LockWait::Block
        };
        self.session().variables().locks.awaited = Some((key, is_exclusive));
        let is_granted =
            self.wait(self.take_lock(key, is_exclusive, function.contains("xact"), wait));
        self.session().variables().locks.awaited = None;
        is_granted.map(|is_granted| {
            if wait == LockWait::Block {
                "".into()
            } else {
                is_granted.into()
            }
        })
    }

    async fn take_lock(
        &self,
        key: Key,
        is_exclusive: bool,
        ends_with_transaction: bool,
        wait: LockWait,
    ) -> Result<bool> {
        let holder = {
            let locks = &self.session().variables().locks;
            ensure!(
                locks.of_session.len() + locks.of_transaction.len() < LOCKS_MAX,
                PROGRAM_LIMIT_EXCEEDED,
                "a session can hold at most {LOCKS_MAX} advisory locks"
            );
            match locks.of_session.get(&key) {
                Some((holder, _)) => holder.clone(),
                None if ends_with_transaction => self.transaction().clone(),
                None if locks.of_transaction.iter().any(|(own, _)| *own == key) => {
                    return Err(Error::unsupported(
                        "a session's lock on a key that its transaction has locked",
                    ));
                }
                None => self
                    .session()
                    .database
                    .store
                    .begin(Isolation::ReadCommitted),
            }
        };
        let stored: Bytes = [
            &layout::catalog_key(record::ADVISORY_LOCK, key[0])[..],
            &key[1].to_be_bytes(),
            &[key[2] as u8],
        ]
        .concat()
        .into();
        holder.set_lock_timeout(self.settings.lock_timeout);
        if holder
            .lock_keys(
                &[stored],
                if is_exclusive {
                    LockMode::Update
                } else {
                    LockMode::Share
                },
                wait,
            )
            .await?[0]
            .skipped
        {
            return Ok(false);
        }
        let locks = &mut self.session().variables().locks;
        if !ends_with_transaction {
            let (_, counts) = locks.of_session.entry(key).or_insert((holder, [0; 2]));
            counts[usize::from(is_exclusive)] += 1;
        } else if !locks.of_transaction.contains(&(key, is_exclusive)) {
            locks.of_transaction.push((key, is_exclusive));
        }
        locks
            .of_session
            .get(&key)
            .iter()
            .for_each(|(holder, _)| holder.release_snapshot());
        Ok(true)
    }

    fn unlock(&self, key: Key, is_exclusive: bool) -> Result<bool> {
        let was_held = {
            let locks = &mut self.session().variables().locks;
            let count = locks
                .of_session
                .get_mut(&key)
                .map(|(_, counts)| &mut counts[usize::from(is_exclusive)]);
            count
                .filter(|count| **count > 0)
                .map(|count| *count -= 1)
                .is_some()
        };
        if !was_held {
            self.session().notify(
                "WARNING",
                error!(
                    WARNING,
                    "you don't own a lock of type {}Lock",
                    if is_exclusive { "Exclusive" } else { "Share" }
                ),
            );
        }
        self.wait(self.release_unused_locks()).map(|()| was_held)
    }

    pub(crate) async fn release_unused_locks(&self) -> Result<()> {
        let holders = self.session().variables().locks.take_released();
        futures::future::join_all(holders.iter().map(Transaction::rollback)).await;
        Ok(())
    }
}
