//! A transaction's state, statements and writes.
//!
//! Writes stay in this process until the [`commit`]. A store knows a transaction only by its
//! [`locks`], and its snapshot only from the process's lease. Every future may be dropped, except
//! that of [`Transaction::commit`].
//!
//! A statement is planned with a cached catalog, and [names](Transaction::expect_catalog) its
//! version. Every reply has the version in the snapshot, and the request fails if they differ. The
//! caller then [undoes](Transaction::undo_statement) the statement and plans it again.

mod changes;
mod commit;
mod locks;
mod nested;
mod own_writes;
mod program;
mod read_ahead;
mod reader;
mod reads;
mod requests;
mod savepoints;
mod sequences;

pub use changes::RangeVersion;
pub(crate) use locks::Readers;
pub use locks::{Family, LockMode, LockWait, Locked, LockedRow};
pub use nested::Nested;
pub use program::assumptions::Assuming;
pub use program::find::{Found, Search};
pub use read_ahead::ReadingAhead;
pub(crate) use reads::unpack;
pub use reads::{Scan, ScanOptions, View};
pub use requests::Blocking;
pub use savepoints::Savepoint;
pub use sequences::SequenceOptions;

use crate::range::ReadSet;
use crate::store::{Position, TIMESTAMP_MIN};
use crate::write_buffer::{Operation, WriteBuffer};
use crate::{Database, KeyRange, Place, SortedRows, lock};
use bytes::Bytes;
use futures::future::BoxFuture;
use program::assumptions::{Assumptions, Drawn};
use sql_types::{Error, Memory, Restart, Result, sqlstate};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// The engine's limit on the keys of a request.
pub(crate) const BATCH_KEYS_MAX: usize = 512;
/// A larger page or lock request would delay the point reads of other sessions on the shared
/// connection.
const PIPELINED_KEYS_MAX: usize = 64;

/// Whether a table, given by its descriptor's key, can be used as the snapshot defines it.
type GuardCheck = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Result<bool>> + Send + Sync>;

/// An isolation level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// One snapshot per statement.
    #[default]
    ReadCommitted,
    /// Snapshot isolation.
    RepeatableRead,
    /// Snapshot isolation, and a commit fails if it could close a cycle of dependencies.
    Serializable,
}

/// Whether the statement must be planned again; see [`Transaction::expect_catalog`].
pub fn is_stale_catalog(error: &Error) -> bool {
    error.restart() == Some(Restart::StaleCatalog)
}

fn stale_catalog() -> Error {
    Restart::StaleCatalog.error()
}

/// How many keys a transaction has read or locked in the engine, and how many it has written.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs, reason = "the fields are described above")]
pub struct KeyCounts {
    pub read: u64,
    pub written: u64,
}

/// A transaction. Dropping its last clone rolls it back.
#[derive(Clone)]
pub struct Transaction(Arc<Shared>);

struct Shared {
    database: Database,
    state: Mutex<State>,
    /// Held by the request that takes the snapshot, so that parallel scans share one.
    taking_snapshot: tokio::sync::Mutex<()>,
    /// The engine tracks one lock wait per transaction.
    locking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    isolation: Isolation,
    /// With the ID of the process, it identifies the transaction in all stores.
    number: u64,
    /// A timestamp, a revision of the home store, or zero before the first request.
    snapshot: u64,
    home: Branch,
    others: BTreeMap<Place, Branch>,
    /// See [`Transaction::expect_point_access`].
    is_point_access: bool,
    /// A store has confirmed `expected_catalog`, although the statement has no snapshot.
    is_catalog_checked: bool,
    is_finished: bool,
    /// See [`Transaction::reader`].
    is_reader: bool,
    /// As of the last snapshot.
    catalog_version: Option<u64>,
    /// The version with which the statement was planned.
    expected_catalog: Option<u64>,
    writes: WriteBuffer,
    /// What a serializable commit validates.
    reads: ReadSet,
    observations: commit::Observations,
    /// See [`Transaction::assume_empty`].
    empty_ranges: Vec<KeyRange>,
    /// The number of the newest savepoint.
    savepoints: u64,
    lock_timeout: Option<Duration>,
    /// The [guards](Transaction::guard) that the next lock request must carry.
    pending_guards: Vec<(Place, Bytes)>,
    /// Each with the savepoint after which it was taken.
    held_guards: BTreeMap<Bytes, u64>,
    /// It has noted a reader's lock under a permit, which protects it only in the home store's
    /// present epoch.
    uses_permit: bool,
    /// That epoch is only the permit's. No reply has confirmed it, and no result depends on it.
    assumes_epoch: bool,
    /// The pending or held guards that only allow locking rows, each with its store.
    locker_guards: BTreeMap<Bytes, Place>,
    /// See [`Transaction::check_changed_guards_with`].
    guard_check: Option<GuardCheck>,
    /// Rollbacks to a savepoint that got no reply. Such a request may still arrive and release
    /// locks that were taken after it, so the transaction must not commit writes.
    unanswered_releases: u32,
    /// The commit must wait until the sequence values are durable.
    used_sequence: bool,
    /// See [`Transaction::allow_non_atomic_commit`].
    allows_non_atomic_commit: bool,
    keys: KeyCounts,
    /// See [`Transaction::block_thread`].
    blocks_thread: bool,
    /// See [`Transaction::set_programs`].
    avoids_programs: bool,
    /// Set while the statement is [`Assuming`].
    assumptions: Option<Box<Assumptions>>,
    /// What such a statement has taken from sequences, for its second run.
    unused_values: Vec<Drawn>,
    read_ahead: read_ahead::ReadAhead,
    /// See [`Transaction::is_committed`].
    is_committed: bool,
}

/// What a transaction has in one store.
#[derive(Default)]
struct Branch {
    /// Identifies the lock table that has answered so far, or is zero. A request that names an
    /// older one fails, because its locks are gone and its snapshot may mean something else.
    epoch: u64,
    /// The store may know the transaction, so it must learn of its end.
    needs_release: bool,
    /// The store has granted locks, so the transaction must fail if the store forgets it.
    is_registered: bool,
    /// Some of them are not guards, so a commit must confirm them. A guard matters only beside
    /// writes, which check their own store.
    has_locks: bool,
}

impl State {
    fn branch(&mut self, place: Place) -> &mut Branch {
        if place == Place::HOME {
            &mut self.home
        } else {
            self.others.entry(place).or_default()
        }
    }

    fn places(&self, select: fn(&Branch) -> bool) -> impl Iterator<Item = Place> {
        [(&Place::HOME, &self.home)]
            .into_iter()
            .chain(&self.others)
            .filter(move |(_, branch)| select(branch))
            .map(|(place, _)| *place)
    }

    /// A snapshot that is a revision predates the other stores, so it has only the transaction's
    /// own tables there.
    fn position_in(&self, place: Place) -> Position {
        let branch = if place == Place::HOME {
            Some(&self.home)
        } else {
            self.others.get(&place)
        };
        let snapshot = if place == Place::HOME || self.snapshot >= TIMESTAMP_MIN {
            self.snapshot
        } else {
            0
        };
        Position {
            transaction: self.number,
            epoch: branch.map_or(0, |branch| branch.epoch),
            snapshot,
        }
    }

    fn unreleased(&self) -> Vec<(Place, Position)> {
        self.places(|branch| branch.needs_release)
            .map(|place| (place, self.position_in(place)))
            .collect()
    }

    fn check_catalog(&self) -> Result<()> {
        if self.expected_catalog.is_none() || self.expected_catalog == self.catalog_version {
            Ok(())
        } else {
            Err(stale_catalog())
        }
    }

    fn is_known_empty(&self, key: &[u8]) -> bool {
        self.empty_ranges.iter().any(|range| range.contains(key))
    }

    fn note_read(&mut self, view: View, range: impl FnOnce() -> KeyRange) {
        if self.isolation == Isolation::Serializable {
            match view {
                View::Statement => self.reads.add(&range()),
                View::Latest => self.observations.latest_reads.add(&range()),
            }
        }
    }

    fn write(&mut self, key: Bytes, value: Option<Bytes>) -> Result<()> {
        if self.is_reader {
            return Err(Error::unsupported(
                "a write by a stable function of a cursor's query",
            ));
        }
        self.keys.written += 1;
        self.writes.write(key, value)
    }

    fn forget_checks(&mut self) {
        self.expected_catalog = None;
        self.pending_guards.clear();
    }
}

impl Transaction {
    pub(crate) fn new(database: Database, number: u64, isolation: Isolation) -> Transaction {
        let state = State {
            isolation,
            number,
            ..State::default()
        };
        Transaction(Arc::new(Shared {
            database,
            state: state.into(),
            taking_snapshot: ().into(),
            locking: ().into(),
        }))
    }

    /// The isolation level.
    pub fn isolation(&self) -> Isolation {
        self.state().isolation
    }

    /// Whether it has a snapshot that its further statements will use too.
    pub fn keeps_snapshot(&self) -> bool {
        let state = self.state();
        state.isolation != Isolation::ReadCommitted && state.catalog_version.is_some()
    }

    /// Changes the level, before the first snapshot.
    pub fn set_isolation(&self, isolation: Isolation) -> Result<()> {
        let mut state = self.state();
        if state.catalog_version.is_some() && state.isolation != isolation {
            return Err(Error::new(
                sqlstate::ACTIVE_SQL_TRANSACTION,
                "SET TRANSACTION ISOLATION LEVEL must be called before any query",
            ));
        }
        state.isolation = isolation;
        Ok(())
    }

    /// Publishes earlier writes. At READ COMMITTED, the next request takes a new snapshot.
    pub fn start_statement(&self) {
        let mut state = self.state();
        state.writes.publish();
        state.expected_catalog = None;
        state.is_point_access = false;
        state.assumes_epoch = false;
        if state.isolation == Isolation::ReadCommitted {
            state.snapshot = 0;
            // Forgetting an epoch lets a transaction continue after a failover. That is safe where
            // it has no lock or sequence value to lose.
            state.others.retain(|_, branch| branch.needs_release);
            if !state.home.is_registered && !state.uses_permit && !state.used_sequence {
                state.home.epoch = 0;
            }
        }
    }

    /// At READ COMMITTED, lets compaction pass the last statement's snapshot. Its rows must all
    /// have been read.
    pub fn release_snapshot(&self) {
        let mut state = self.state();
        if state.isolation == Isolation::ReadCommitted {
            state.snapshot = 0;
            state.expected_catalog = None;
            self.0.database.unpin(state.number);
        }
    }

    /// Makes the writes so far visible to [`View::Statement`].
    pub fn publish_writes(&self) {
        self.state().writes.publish();
    }

    /// Discards the unpublished writes. Locks stay.
    pub fn undo_statement(&self) {
        let mut state = self.state();
        state.writes.undo_statement();
        state.forget_checks();
    }

    /// Takes the guards and checks the catalog version, unless a request has already done so.
    pub async fn finish_statement(&self) -> Result<()> {
        self.take_guards().await?;
        let needs_check = {
            let state = self.state();
            // A point access has no snapshot, but any store's reply can confirm its catalog.
            let is_confirmed = state.is_point_access && state.is_catalog_checked;
            state.expected_catalog.is_some() && !is_confirmed
        };
        if needs_check {
            self.take_snapshot().await?;
        }
        self.state().check_catalog()
    }

    /// Whether [`Transaction::finish_statement`] would succeed without a request.
    pub fn is_statement_finished(&self) -> bool {
        let state = self.state();
        let is_checked = state.snapshot != 0 && state.check_catalog().is_ok();
        state.pending_guards.is_empty() && (state.expected_catalog.is_none() || is_checked)
    }

    /// Makes the statement's requests fail, as [`is_stale_catalog`] recognizes, unless the snapshot
    /// has this catalog version.
    pub fn expect_catalog(&self, version: u64) {
        let mut state = self.state();
        state.expected_catalog = Some(version);
        state.is_catalog_checked = false;
    }

    /// Declares that the statement reads at most one key in [`View::Statement`]. At READ COMMITTED
    /// it then needs no timestamp, and each request reads the newest data of its store.
    pub fn expect_point_access(&self) {
        let epoch = self.0.database.epoch();
        let mut state = self.state();
        // Only the home store refuses a transaction that has lost its readers' locks.
        let may_have_lost_locks = state.uses_permit && state.home.epoch != epoch;
        state.is_point_access = state.isolation == Isolation::ReadCommitted && !may_have_lost_locks;
    }

    /// A point access needs no request just to check the catalog, if the transaction has guarded
    /// all definitions that it uses.
    pub fn trust_catalog_if_guarded(&self, mut descriptors: impl Iterator<Item = Bytes>) {
        let state = &mut *self.state();
        state.is_catalog_checked |= state.check_catalog().is_ok()
            && descriptors.all(|key| state.held_guards.contains_key(&key));
    }

    /// The revision of the snapshot's last commit that called [`Transaction::change_catalog`], or
    /// zero. Clears the expectation.
    pub async fn catalog_version(&self) -> Result<u64> {
        self.state().expected_catalog = None;
        self.take_snapshot().await?;
        Ok(self.state().catalog_version.unwrap_or(0))
    }

    /// Lets the commit change several stores even if a crash could keep only some of them.
    pub fn allow_non_atomic_commit(&self) {
        self.state().allows_non_atomic_commit = true;
    }

    /// Advances the catalog version at commit.
    pub fn change_catalog(&self) {
        self.state().writes.change_schema(Operation::ChangeCatalog);
    }

    /// Buffers a write. The caller must hold a lock that covers the key, unless the key contains a
    /// fresh unique ID.
    pub fn put(&self, key: Bytes, value: Bytes) -> Result<()> {
        self.state().write(key, Some(value))
    }

    /// Buffers a deletion; see [`Transaction::put`].
    pub fn delete(&self, key: Bytes) -> Result<()> {
        self.state().write(key, None)
    }

    /// Announces that a row is about to be written under a new key. `from` is its old key, unless
    /// it is a new row.
    pub fn place_row(&self, from: Option<&Bytes>, to: &Bytes) {
        self.state().writes.place_row(from, to);
    }

    /// Makes further writes count toward the limits of a statement and of its process.
    pub fn limit_writes(&self, statement: &Memory) {
        self.state().writes.limit_statement(statement);
    }

    /// Whether publishing, committing or discarding the writes takes noticeable time.
    pub fn is_large(&self) -> bool {
        self.state().writes.is_large()
    }

    /// Declares a range that no other transaction can know of. Reads and locks inside it need no
    /// I/O.
    pub fn assume_empty(&self, range: KeyRange) {
        self.state().empty_ranges.push(range);
    }

    /// Deletes a range in the background after commit. It must never be used again.
    pub fn drop_range(&self, range: KeyRange) {
        self.state()
            .writes
            .change_schema(Operation::DropRange(range));
    }

    /// Gives a range its first contents. It must have been [assumed
    /// empty](Transaction::assume_empty), and have no writes.
    pub fn load(&self, range: KeyRange, rows: SortedRows) -> Result<()> {
        self.state().keys.written += rows.len() as u64;
        self.state().writes.load(range, rows)
    }

    /// The work so far, including what was rolled back.
    pub fn key_counts(&self) -> KeyCounts {
        self.state().keys
    }

    /// Adds to the keys read. A cache calls this for the rows that it supplies instead of the
    /// engine.
    pub fn count_reads(&self, keys: usize) {
        self.state().keys.read += keys as u64;
    }

    /// Changes when the engine restarts or fails over. It is known once the transaction has a
    /// snapshot.
    pub fn epoch(&self) -> u64 {
        self.state().home.epoch
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    fn position_in(&self, place: Place) -> Position {
        self.state().position_in(place)
    }

    fn open_state(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.state();
        if state.is_finished {
            return Err(Error::internal("the transaction has ended"));
        }
        Ok(state)
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        let state = lock(&self.state);
        if state.is_finished {
            return;
        }
        self.database.end(state.number);
        let unreleased = state.unreleased();
        // Without a runtime, the next lease renewal releases the locks.
        if !unreleased.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let database = self.database.clone();
            runtime.spawn(async move { database.release_all(unreleased).await });
        }
    }
}
