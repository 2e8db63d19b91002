//! The background task that advances the continuous views of one database.
//!
//! A process runs one for each database in which it has seen such a view. A lock on the view's
//! position lets one process work at a time, and the others skip the view. Each pins the history
//! that the views still need, so any of them can continue when another fails.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use sql_planner::schema::{Database, Oid};
use sql_storage::{Isolation, LockMode, LockWait, Transaction, User, View};
use sql_types::{Error, Result, sqlstate};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Definition, Groups, Position, position_key, positions};
use crate::catalog::Catalog;
use crate::evaluation::scope::SessionState;
use crate::evaluation::{Context, Instance};
use crate::foundation::layout::{self, record};
use crate::foundation::lock;
use crate::foundation::offload::{leave_io_thread, return_to_io_thread, with_offloading};
use crate::sessions::{Login, Session};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after a failure doubles up to this. A view that has failed for so long no longer pins
/// history.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// How often a position follows the changes of other tables, so that their history can be
/// compacted.
const ADVANCE_INTERVAL_MICROS: u64 = 5_000_000;
/// How long a new view's history stays pinned for a maintainer to take over.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

type HistoryPin = Box<dyn Send + Sync>;
/// The result of [`attempt`] for some views.
type Attempts = Vec<(Oid, Result<Option<HistoryPin>>)>;

/// By the start time of the instance, and the database.
static REGISTRATIONS: Mutex<BTreeMap<(i64, Oid), Registration>> = Mutex::new(BTreeMap::new());

/// The maintainers of the process.
pub(crate) struct Maintainers;

#[derive(Default)]
struct Registration {
    /// The catalog version for which a maintainer was last started.
    version: Option<u64>,
    is_running: bool,
    /// The catalog has changed since the maintainer last listed the views, so it must not end yet.
    is_requested: bool,
    /// For each view, the last time at which it was known to be current.
    current_at: HashMap<Oid, i64>,
    /// For each view, the time of the position from which an attempt last failed, and the cause.
    failures: HashMap<Oid, (i64, String)>,
    /// The open transactions that have populated a view, by session and start time.
    awaited: HashSet<(i32, i64)>,
}

impl Maintainers {
    /// Makes sure that a maintainer runs, if the catalog is new and can have continuous views. It
    /// ends when it finds none.
    pub(crate) fn start(session: &SessionState, catalog: &Catalog) {
        if catalog.objects().count() > 0 {
            Self::request(
                &session.instance,
                &session.database.store,
                catalog.database(),
                catalog.version,
            );
        }
    }

    fn request(
        instance: &Arc<Instance>,
        store: &sql_storage::Database,
        database: &Database,
        version: Option<u64>,
    ) {
        let mut all = lock(&REGISTRATIONS);
        let own = all.entry((instance.start_time, database.oid)).or_default();
        if version.is_some() && version <= own.version {
            return;
        }
        (own.version, own.is_requested) = (version, true);
        if !std::mem::replace(&mut own.is_running, true) {
            let (instance, database, store) =
                (Arc::downgrade(instance), database.clone(), store.clone());
            let (views, running) = Default::default();
            tokio::spawn(with_offloading(
                Maintainer {
                    instance,
                    database,
                    store,
                    views,
                    running,
                    settled_at: None,
                }
                .run(),
            ));
        }
    }

    /// Starts a maintainer when the transaction that has populated a view ends, even if its session
    /// then leaves.
    pub(super) fn start_after(context: &Context, view: Oid, pin: HistoryPin) {
        let (instance, store) = (
            context.session().instance.clone(),
            context.session().database.store.clone(),
        );
        let database = context.catalog().database().clone();
        let (key, transaction) = (
            (instance.start_time, database.oid),
            (context.session().process_id, context.scope.transaction_time),
        );
        // The transaction's first lock is the last to be released, and its first pin is the oldest.
        if !lock(&REGISTRATIONS)
            .entry(key)
            .or_default()
            .awaited
            .insert(transaction)
        {
            return;
        }
        tokio::spawn(async move {
            let waiter = store.begin(Isolation::ReadCommitted);
            _ = waiter
                .lock_keys(
                    &[layout::catalog_key(record::TABLE, view)],
                    LockMode::KeyShare,
                    LockWait::Block,
                )
                .await;
            lock(&REGISTRATIONS)
                .entry(key)
                .or_default()
                .awaited
                .remove(&transaction);
            waiter.rollback().await;
            Self::request(&instance, &store, &database, None);
            tokio::time::sleep(HANDOVER_TIME).await;
            drop(pin);
        });
    }

    pub(super) fn current_at(instance: &Instance, database: Oid, view: Oid) -> Option<i64> {
        lock(&REGISTRATIONS)
            .get(&(instance.start_time, database))?
            .current_at
            .get(&view)
            .copied()
    }

    pub(super) fn failure_at(
        instance: &Instance,
        database: Oid,
        position: &Position,
    ) -> Option<String> {
        let all = lock(&REGISTRATIONS);
        let (time, cause) = all
            .get(&(instance.start_time, database))?
            .failures
            .get(&position.view)?;
        (*time == position.time).then(|| cause.clone())
    }

    /// Returns the cause as it is stored, unless the error is transient.
    fn note_failure(
        instance: &Instance,
        database: Oid,
        position: &Position,
        error: &Error,
    ) -> Option<String> {
        if is_transient(error) {
            return None;
        }
        let cause = format!("{}: {}", error.code, error.message);
        let mut all = lock(&REGISTRATIONS);
        all.entry((instance.start_time, database))
            .or_default()
            .failures
            .insert(position.view, (position.time, cause.clone()));
        Some(cause)
    }
}

struct Maintainer {
    instance: Weak<Instance>,
    database: Database,
    store: sql_storage::Database,
    views: HashMap<Oid, Progress>,
    /// One task for each owner, so that a slow view delays only its owner's others.
    running: HashMap<String, JoinHandle<Attempts>>,
    /// A revision of the database at which no view needed anything.
    settled_at: Option<u64>,
}

#[derive(Default)]
struct Progress {
    pin: Option<HistoryPin>,
    current_at: i64,
    /// The time of the first of the failures in a row, and of the next attempt.
    failure: Option<(Instant, Instant)>,
}

impl Maintainer {
    async fn run(mut self) {
        while let Some(instance) = self.instance.upgrade() {
            let (transaction, key) = (
                self.store.begin(Isolation::RepeatableRead),
                (instance.start_time, self.database.oid),
            );
            lock(&REGISTRATIONS).entry(key).or_default().is_requested = false;
            let result = self.poll(&instance, &transaction).await;
            transaction.rollback().await;
            {
                let mut all = lock(&REGISTRATIONS);
                let own = all.entry(key).or_default();
                own.current_at = self
                    .views
                    .iter()
                    .map(|(view, progress)| (*view, progress.current_at))
                    .collect();
                own.failures.retain(|view, _| self.views.contains_key(view));
                if result.is_ok() && self.views.is_empty() && !own.is_requested {
                    own.is_running = false;
                    return;
                }
            }
            drop(instance);
            return_to_io_thread();
            tokio::time::sleep(if result.is_ok() {
                POLL_INTERVAL
            } else {
                10 * POLL_INTERVAL
            })
            .await;
        }
    }

    async fn poll(&mut self, instance: &Arc<Instance>, transaction: &Transaction) -> Result<()> {
        self.collect_attempts().await;
        let (now, revision) = (sql_types::now(), transaction.revision().await?);
        if self.settled_at == Some(revision) {
            self.views
                .values_mut()
                .for_each(|progress| progress.current_at = now);
            return Ok(());
        }
        let all = positions(transaction, View::Statement).await?;
        self.views
            .retain(|view, _| all.iter().any(|position| position.view == *view));
        if all.is_empty() {
            return Ok(());
        }
        for position in &all {
            let progress = self.views.entry(position.view).or_default();
            let has_given_up = progress
                .failure
                .is_some_and(|(first, _)| first.elapsed() >= RETRY_DELAY_MAX);
            progress.pin = (!has_given_up)
                .then(|| transaction.pin_history(position.source_storage, position.revision));
        }
        let (catalog, mut is_settled) = (
            instance
                .catalog(&instance.open_known(self.database.clone()), transaction)
                .await?,
            true,
        );
        let mut due = HashMap::<_, Vec<_>>::new();
        for position in &all {
            let (revision, keys) = position.changes(&catalog, transaction, 0).await?;
            let progress = self.views.entry(position.view).or_default();
            // Storing a position takes a revision, so that many are not worth following.
            let trails = revision > position.revision + all.len() as u64;
            let is_current = keys.is_some() && position.error.is_none();
            is_settled &= is_current && !trails;
            if is_current {
                (progress.current_at, progress.failure) = (now, None);
            }
            let is_due =
                !is_current || (trails && now.abs_diff(position.time) >= ADVANCE_INTERVAL_MICROS);
            if is_due
                && progress
                    .failure
                    .is_none_or(|(_, next)| next <= Instant::now())
            {
                due.entry(catalog.require(position.view)?.owner.clone())
                    .or_default()
                    .push(position.view);
            }
        }
        for (owner, views) in due {
            let work = || attempt_all(instance.clone(), self.store.clone(), catalog.clone(), views);
            self.running
                .entry(owner)
                .or_insert_with(|| tokio::spawn(with_offloading(work())));
        }
        self.settled_at = is_settled.then_some(revision);
        Ok(())
    }

    async fn collect_attempts(&mut self) {
        let finished = Vec::from_iter(
            self.running
                .extract_if(|_, task| task.is_finished())
                .map(|(_, task)| task),
        );
        for (view, result) in futures::future::join_all(finished)
            .await
            .into_iter()
            .flatten()
            .flatten()
        {
            let Some(progress) = self.views.get_mut(&view) else {
                continue;
            };
            match result {
                Ok(pin) => (progress.pin, progress.failure) = (pin.or(progress.pin.take()), None),
                Err(_) => {
                    let first = progress
                        .failure
                        .map_or_else(Instant::now, |(first, _)| first);
                    progress.failure =
                        Some((first, Instant::now() + first.elapsed().min(RETRY_DELAY_MAX)));
                }
            }
        }
    }
}

async fn attempt_all(
    instance: Arc<Instance>,
    store: sql_storage::Database,
    catalog: Arc<Catalog>,
    views: Vec<Oid>,
) -> Attempts {
    leave_io_thread().await;
    let mut results = Vec::new();
    for view in views {
        results.push((view, attempt(&instance, &store, &catalog, view).await));
    }
    results
}

/// Advances a view as its owner, or records why that failed. Returns a pin for the new position,
/// unless another process is at work.
async fn attempt(
    instance: &Arc<Instance>,
    store: &sql_storage::Database,
    catalog: &Catalog,
    view: Oid,
) -> Result<Option<HistoryPin>> {
    let transaction = store.begin(Isolation::RepeatableRead);
    let Some(position) = claim(&transaction, catalog, view).await? else {
        return Ok(None);
    };
    let result = async {
        let (database, name) = (catalog.database(), catalog.require(view)?.owner.clone());
        let is_superuser = instance
            .storage
            .users()
            .await?
            .iter()
            .any(|user| user.name == name && user.is_superuser);
        // No client has a negative process ID.
        static SESSIONS: AtomicU32 = AtomicU32::new(0);
        let process_id =
            i32::MIN.wrapping_add_unsigned(SESSIONS.fetch_add(1, Ordering::Relaxed) % (1 << 30));
        let user = User {
            name,
            is_superuser,
            can_write: true,
        };
        let options = vec![(
            "application_name".to_owned(),
            "continuous materialized view".to_owned(),
        )];
        let login = Login {
            user,
            database: database.name.clone(),
            process_id,
            options,
        };
        let session = Session::connect_in_background(instance, database.clone(), login).await?;
        let context = session.background_context(transaction.clone()).await?;
        context
            .scope
            .interrupt
            .run(Box::pin(advance(&context, position.clone())))
            .await
    };
    let note_failure = |error: &Error| {
        Maintainers::note_failure(instance, catalog.database().oid, &position, error)
    };
    let error = match result.await {
        Ok(pin) => {
            return transaction
                .commit()
                .await
                .map(|()| pin)
                .inspect_err(|error| _ = note_failure(error));
        }
        Err(error) => error,
    };
    let message = note_failure(&error);
    if message.is_some() && position.error != message {
        transaction.undo_statement();
        transaction.put(
            position_key(catalog.require(view)?),
            layout::encode_record(&Position {
                error: message,
                ..position
            })?,
        )?;
        transaction.commit().await?;
    }
    Err(error)
}

fn is_transient(error: &Error) -> bool {
    matches!(&error.code[..2], "08" | "40")
        || matches!(
            error.code,
            sqlstate::CANNOT_CONNECT_NOW | sqlstate::LOCK_NOT_AVAILABLE
        )
}

/// Locks a view against DDL and other maintainers, and returns its position. `None` if another
/// process has it or has just advanced it.
async fn claim(
    transaction: &Transaction,
    catalog: &Catalog,
    view: Oid,
) -> Result<Option<Position>> {
    let position: Bytes = position_key(catalog.require(view)?);
    transaction.set_lock_timeout(Some(10 * POLL_INTERVAL));
    transaction.expect_catalog(catalog.version.unwrap_or_default());
    transaction.guard(layout::catalog_key(record::TABLE, view));
    let locked = transaction
        .lock_keys(&[position], LockMode::Update, LockWait::SkipLocked)
        .await?
        .pop();
    locked
        .filter(|locked| !locked.skipped && !locked.changed)
        .and_then(|locked| locked.value)
        .map(|value| layout::decode_record(&value))
        .transpose()
}

/// Does nothing if the snapshot is at no revision of the table, which the next one may be.
async fn advance(context: &Context, old: Position) -> Result<Option<HistoryPin>> {
    let (definition, transaction, time) = (
        Definition::new(context.catalog(), old.view)?,
        context.transaction(),
        sql_types::now(),
    );
    context.authorize(&definition.accesses).await?;
    // Beyond this, computing the view again takes less memory.
    let (bytes_max, mut budget) = (context.memory().limit() / 8, context.budget());
    let (revision, keys) = old
        .changes(context.catalog(), transaction, bytes_max)
        .await?;
    if revision == 0 {
        return Ok(None);
    }
    budget.charge_bytes(
        keys.iter()
            .flatten()
            .map(|key| size_of::<Bytes>() + key.len())
            .sum(),
    )?;
    let changes = match &keys {
        Some(keys) => {
            match Groups::of_changes(context, &definition, keys, [old.revision, revision]).await {
                // The store still lists the changes of its oldest revision, but no longer has the
                // rows that they replaced.
                Err(error) if error.code == sqlstate::SERIALIZATION_FAILURE => None,
                result => Some(result?),
            }
        }
        None => None,
    };
    let recomputes = changes.is_none();
    let groups = if let Some(changes) = changes {
        changes
    } else {
        Groups::of_table(context, &definition).await?
    };
    groups.store(recomputes).await?;
    let recomputations = old.recomputations + u64::from(recomputes);
    let new = Position {
        source_storage: definition.source.storage,
        revision,
        time,
        recomputations,
        error: None,
        ..old
    };
    transaction.put(position_key(&definition.view), layout::encode_record(&new)?)?;
    Ok(Some(transaction.pin_history(new.source_storage, revision)))
}
