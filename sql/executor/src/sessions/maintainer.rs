//! The background task that advances the continuous views of one database.
//!
//! A process runs one for each database in which it has seen such a view. A lock on the view's
//! position lets one process work at a time, and the others skip the view. Each pins the history
//! that the views still need, so any of them can continue when another fails.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use sql_planner::metadata::{Database, Oid};
use sql_storage::{Isolation, LockMode, LockWait, Transaction, User, View};
use sql_types::{Error, Result};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Login, Session};
use crate::catalog::Catalog;
use crate::evaluation::Instance;
use crate::evaluation::continuous::{HistoryPin, Maintainers, Position, position_key, positions};
use crate::foundation::layout::{self, record};
use crate::foundation::offload::{leave_io_thread, return_to_io_thread, with_offloading};
use crate::statements::continuous::advance;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The delay after a failure doubles up to this. A view that has failed for so long no longer pins
/// history.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// How often a position follows the changes of other tables, so that their history can be
/// compacted.
const ADVANCE_INTERVAL_MICROS: u64 = 5_000_000;

/// The result of [`attempt`] for some views.
type Attempts = Vec<(Oid, Result<Option<HistoryPin>>)>;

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

pub(super) fn spawn(instance: &Arc<Instance>, store: &sql_storage::Database, database: &Database) {
    let maintainer = Maintainer {
        instance: Arc::downgrade(instance),
        database: database.clone(),
        store: store.clone(),
        views: HashMap::new(),
        running: HashMap::new(),
        settled_at: None,
    };
    tokio::spawn(with_offloading(maintainer.run()));
}

impl Maintainer {
    async fn run(mut self) {
        while let Some(instance) = self.instance.upgrade() {
            let transaction = self.store.begin(Isolation::RepeatableRead);
            Maintainers::begin_poll(&instance, self.database.oid);
            let result = self.poll(&instance, &transaction).await;
            transaction.rollback().await;
            let views = self.views.iter();
            let current_at = views
                .map(|(view, progress)| (*view, progress.current_at))
                .collect();
            let is_idle = result.is_ok() && self.views.is_empty();
            if Maintainers::end_poll(&instance, self.database.oid, current_at, is_idle) {
                return;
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
        let now = sql_types::now();
        let revision = transaction.revision().await?;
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
        let database = instance.open_known(self.database.clone()).await?;
        let catalog = instance.catalog(&database, transaction).await?;
        let mut is_settled = true;
        let mut due = HashMap::<_, Vec<_>>::new();
        for position in &all {
            let (revision, keys) = position.changes(&catalog, transaction, 0).await?;
            let progress = self.views.entry(position.view).or_default();
            // Storing a position takes a revision, so that many are not worth following.
            let trails = revision > position.revision + all.len() as u64;
            let is_current = keys.is_some() && position.error.is_none();
            is_settled &= is_current && !trails;
            if is_current {
                progress.current_at = now;
                progress.failure = None;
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
                Ok(pin) => {
                    progress.pin = pin.or(progress.pin.take());
                    progress.failure = None;
                }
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
        let database = catalog.database();
        let name = catalog.require(view)?.owner.clone();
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
