//! What a service sees while one of its handlers runs.

mod discard;
mod load;
mod renewals;

pub(crate) use renewals::Renewals;

use crate::limits::{
    Headroom, KEY_BYTES_MAX, ROW_KEY_BYTES_MAX, TRANSACTION_BYTES_MAX, VALUE_BYTES_MAX,
};
use crate::signals::{Signal, Signals};
use crate::transaction::{Op, Transaction};
use crate::{Access, Error, FeatureLevel, KeyRange, Result, Retention, Revision, Store};
use std::any::Any;
use std::ops::Deref;

/// Decides whether the caller may access a key.
pub type Authorizer = Box<dyn Fn(&[u8], Access) -> bool + Send>;

pub(crate) type Cache = Option<Box<dyn Any + Send>>;

/// The parameters of one run of a command. The default is an unrestricted run that cannot block.
#[derive(Default)]
pub struct Attempt {
    /// See [`Context::can_wait`].
    pub can_wait: bool,
    /// See [`Context::quiet_through`].
    pub quiet_through: Option<Revision>,
    /// The blocked client has left, so the command's cancel handler runs instead.
    pub is_cancelled: bool,
    /// The caller's key permissions, if they are restricted.
    pub authorizer: Option<Authorizer>,
}

/// The changes that rerun a blocked command. It may also rerun without one.
#[derive(Clone, Debug)]
pub enum Wake {
    /// Any write to the store.
    AnyChange,
    /// A change to a versioned key in one of these ranges.
    Keys(Vec<KeyRange>),
    /// The absence of this unversioned row.
    RowDeleted(Vec<u8>),
    /// An unversioned row in this range. Each row wakes one waiter, oldest first, which must not
    /// wait again while a row is left. All such waiters of a store must name the same range.
    RowAvailable(KeyRange),
}

/// A handler's request to block its client.
#[derive(Clone, Debug)]
pub struct Wait {
    /// Counted from the first run. Zero means no timeout.
    pub timeout_ms: u64,
    pub(crate) condition: Condition,
    /// The most that [`Context::quiet_through`] may report in the rerun.
    pub(crate) quiet_max: Revision,
}

#[derive(Clone, Debug)]
pub(crate) enum Condition {
    Change(Wake),
    Signal(Signal),
}

/// A transaction on one store. It commits if the handler returns `Ok`, and rolls back otherwise.
///
/// Reads are those of [`Store`] and see the transaction's own writes. Writing in a read command
/// panics.
pub struct Context<'a> {
    pub(crate) transaction: Transaction<'a>,
    pub(crate) name: &'a [u8],
    pub(crate) now: u64,
    pub(crate) level: FeatureLevel,
    pub(crate) counter_floor: u64,
    pub(crate) is_writable: bool,
    pub(crate) attempt: &'a Attempt,
    pub(crate) cache: &'a mut Cache,
    pub(crate) cache_bytes_max: usize,
    pub(crate) headroom: Headroom,
    pub(crate) renewals: &'a mut Renewals,
    pub(crate) signals: &'a mut Signals,
    /// The encoded operations so far.
    pub(crate) ops: Vec<u8>,
    pub(crate) wait: Option<Wait>,
    pub(crate) destroys: bool,
    pub(crate) wakes_waiters: bool,
    pub(crate) wal_wait: WalWait,
}

/// Whether a reply waits for the WAL. A handler's strongest request applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WalWait {
    ByPolicy,
    Skipped,
    Required,
}

impl Deref for Context<'_> {
    type Target = Store;

    fn deref(&self) -> &Store {
        self.transaction.store
    }
}

impl<'a> Context<'a> {
    /// The newest format that the transaction may log.
    pub fn feature_level(&self) -> FeatureLevel {
        self.level
    }

    /// A number that IDs must exceed, because clients may remember lower ones from before a
    /// restore. Usually zero.
    pub fn counter_floor(&self) -> u64 {
        self.counter_floor
    }

    /// The Unix time in milliseconds, rounded down.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// The store's name, which is empty for a namespace's single store.
    pub fn name(&self) -> &'a [u8] {
        self.name
    }

    /// The revision that this transaction's versioned writes get.
    pub fn next_revision(&self) -> Revision {
        self.transaction.next_revision()
    }

    /// Gives later versioned writes a new revision. All revisions of a transaction commit or roll
    /// back together.
    pub fn end_revision(&mut self) {
        self.apply_if(self.revision() == self.next_revision(), Op::EndRevision);
    }

    /// The number of keys in a range at a retained revision, if it can be had without scanning the
    /// range.
    pub fn count_at(&self, range: &KeyRange, revision: Revision) -> Option<usize> {
        if revision == self.revision() {
            return Some(self.count(range));
        }
        // This transaction's own changes are not in the history yet.
        if self.revision() > self.transaction.base.revision {
            None
        } else {
            self.count_by_changes(range, revision)
        }
    }

    /// Writes a versioned key.
    pub fn put(&mut self, key: &[u8], value: &[u8], tag: i64) -> Result<()> {
        self.check_size(key, KEY_BYTES_MAX, value)
            .map(|()| self.apply(Op::Put { key, value, tag }))
    }

    /// Writes versioned keys without a tag. It is faster than [`Context::put`] for new keys in
    /// ascending order. A new key that ends with its value joins a posting list. The handler must
    /// pass an error on.
    pub fn put_all<'p>(&mut self, pairs: impl Iterator<Item = (&'p [u8], &'p [u8])>) -> Result<()> {
        let mut ops = Vec::with_capacity(pairs.size_hint().1.unwrap_or(0));
        for (key, value) in pairs {
            self.check_size(key, KEY_BYTES_MAX, value)?;
            let posting = Op::post(key, value);
            ops.push(self.log(posting.unwrap_or(Op::Put { key, value, tag: 0 })));
        }
        self.transaction.apply_all(&ops);
        Ok(())
    }

    /// Deletes a versioned key. Returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        self.apply_if(self.get(key).is_some(), Op::Delete(key))
    }

    /// Writes an unversioned row.
    pub fn put_row(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        self.check_size(key, ROW_KEY_BYTES_MAX, value)
            .map(|()| self.apply(Op::PutRow(key, value)))
    }

    /// Deletes an unversioned row. Returns whether it existed.
    pub fn delete_row(&mut self, key: &[u8]) -> bool {
        self.apply_if(self.row(key).is_some(), Op::DeleteRow(key))
    }

    /// Sets or moves a deadline. The service's deadline hook runs once [`Context::now`] reaches
    /// `at_ms`.
    pub fn set_deadline(&mut self, id: &[u8], at_ms: u64) -> Result<()> {
        self.check_size(id, ROW_KEY_BYTES_MAX, &[])
            .map(|()| self.apply(Op::SetDeadline(id, at_ms)))
    }

    /// Cancels a deadline. Returns whether it existed.
    pub fn clear_deadline(&mut self, id: &[u8]) -> bool {
        self.apply_if(self.deadline(id).is_some(), Op::ClearDeadline(id))
    }

    /// Makes the revisions before `revision` unreadable. Their memory is freed in the background.
    pub fn compact(&mut self, revision: Revision) -> Result<()> {
        // Nothing between a lost revision and the floor is readable either.
        let revision = self.gap_at(revision).map_or(revision, |gap| gap.floor);
        if revision == self.compacted() {
            return Err(self.compacted_error());
        }
        self.check_revision(revision)
            .map(|()| self.apply(Op::Compact(revision)))
    }

    /// Sets the automatic compaction policy.
    pub fn set_retention(&mut self, retention: Retention) {
        self.apply(Op::SetRetention(retention));
    }

    /// Removes the whole store when the transaction commits.
    pub fn destroy(&mut self) {
        self.destroys = true;
        self.apply(Op::Destroy);
    }

    /// Whether [`Context::wait`] would block. False in the last run, after the timeout.
    pub fn can_wait(&self) -> bool {
        self.attempt.can_wait
    }

    /// Blocks the client instead of sending the handler's reply, if [`Context::can_wait`]. The
    /// transaction still commits.
    pub fn wait(&mut self, timeout_ms: u64, wake: Wake) {
        self.wait = self.can_wait().then_some(Wait {
            timeout_ms,
            condition: Condition::Change(wake),
            quiet_max: Revision::MAX,
        });
    }

    /// Like [`Context::wait`], for a handler that has not seen the changes of `revision` and later.
    pub fn wait_before(&mut self, revision: Revision, timeout_ms: u64, wake: Wake) {
        self.wait = self.can_wait().then_some(Wait {
            timeout_ms,
            condition: Condition::Change(wake),
            quiet_max: revision - 1,
        });
    }

    /// Like [`Context::wait`], until a handler [raises](Context::raise) the signal or the
    /// [`Context::cache`] is reset. No write wakes it.
    pub fn wait_for_signal(&mut self, timeout_ms: u64, signal: Signal) {
        if self.can_wait() {
            self.signals.expect(signal);
            self.wait = Some(Wait {
                timeout_ms,
                condition: Condition::Signal(signal),
                quiet_max: 0,
            });
        }
    }

    /// Reruns the commands that wait for a signal, even if this transaction fails.
    pub fn raise(&mut self, signal: Signal) {
        self.signals.raise(signal);
    }

    /// Reruns the commands that wait for [`Wake::AnyChange`] or for any signal, after a change to
    /// the [`Context::cache`] alone.
    pub fn wake_waiters(&mut self) {
        self.signals.raise_all();
        self.wakes_waiters = true;
    }

    /// Lets the reply leave before the WAL is durable. The handler must know that it acknowledges
    /// and reveals nothing that may be lost.
    pub fn skip_wal_wait(&mut self) {
        self.wal_wait = self.wal_wait.max(WalWait::Skipped);
    }

    /// Makes the reply wait until the transaction is durable, at every durability level that has a
    /// WAL. The handler must write.
    pub fn require_wal_wait(&mut self) {
        self.wal_wait = WalWait::Required;
    }

    /// In a rerun, a revision up to which no awaited key has changed since the previous run.
    pub fn quiet_through(&self) -> Option<Revision> {
        self.attempt.quiet_through
    }

    /// Whether [`Context::authorize`] can fail.
    pub fn is_restricted(&self) -> bool {
        self.attempt.authorizer.is_some()
    }

    /// Checks the caller's ACL for a key that the arguments do not name. The command must declare
    /// [`crate::Command::checks_keys`].
    pub fn authorize(&self, key: &[u8], access: Access) -> Result<()> {
        let is_allowed = self
            .attempt
            .authorizer
            .as_ref()
            .is_none_or(|allows| allows(key, access));
        if is_allowed {
            Ok(())
        } else {
            Err(Error::new("NOPERM", "No permissions to access a key"))
        }
    }

    /// Data derived from the store. It is reset by a rollback of writes, by replay, and by asking
    /// for another type.
    /// The service must bound its size.
    pub fn cache<T: Any + Default + Send>(&mut self) -> &mut T {
        self.cache.take_if(|cache| !cache.is::<T>());
        self.cache
            .get_or_insert_with(|| Box::new(T::default()))
            .downcast_mut()
            .expect("the type was checked")
    }

    /// The most that the memory limits allow [`Context::cache`] to hold. It differs between nodes,
    /// so no logged result may depend on it.
    pub fn cache_bytes_max(&self) -> usize {
        self.cache_bytes_max
    }

    /// What is left of the budgets of a service that [serves
    /// snapshots](crate::Service::serves_snapshots).
    pub fn headroom(&self) -> Headroom {
        self.headroom
    }

    fn check_size(&self, key: &[u8], key_bytes_max: usize, value: &[u8]) -> Result<()> {
        let total = self.ops.len() + key.len() + value.len();
        let sizes = [
            ("key", key.len(), key_bytes_max),
            ("value", value.len(), VALUE_BYTES_MAX),
            ("transaction", total, TRANSACTION_BYTES_MAX),
        ];
        match sizes.into_iter().find(|(_, size, limit)| size > limit) {
            Some((what, _, limit)) => Err(Error::too_large(format!(
                "the {what} exceeds {limit} bytes"
            ))),
            None => Ok(()),
        }
    }

    fn apply_if(&mut self, condition: bool, op: Op<'_>) -> bool {
        if condition {
            self.apply(op);
        }
        condition
    }

    pub(crate) fn apply(&mut self, op: Op<'_>) {
        self.log(op);
        self.transaction.apply(op);
    }

    fn log<'o>(&mut self, op: Op<'o>) -> Op<'o> {
        assert!(self.is_writable, "a read command wrote to its store");
        op.encode(&mut self.ops);
        op
    }
}
