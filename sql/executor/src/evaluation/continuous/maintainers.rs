//! Which databases have a running maintainer in this process, and what each has last reported.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sql_planner::metadata::{Database, Oid};
use sql_storage::{Isolation, LockMode, LockWait};
use sql_types::{Error, sqlstate};

use super::Position;
use crate::catalog::Catalog;
use crate::evaluation::session_state::SessionState;
use crate::evaluation::{Context, Instance};
use crate::foundation::layout::{self, record};
use crate::foundation::lock;

/// How long a new view's history stays pinned for a maintainer to take over.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

pub(crate) type HistoryPin = Box<dyn Send + Sync>;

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
        own.version = version;
        own.is_requested = true;
        if !std::mem::replace(&mut own.is_running, true) {
            (instance.callbacks.spawn_maintainer)(instance, store, database);
        }
    }

    /// Starts a maintainer when the transaction that has populated a view ends, even if its session
    /// then leaves.
    pub(crate) fn start_after(context: &Context, view: Oid, pin: HistoryPin) {
        let instance = context.session().instance.clone();
        let store = context.session().database.store.clone();
        let database = context.catalog().database().clone();
        let key = (instance.start_time, database.oid);
        let transaction = (context.session().process_id, context.scope.transaction_time);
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

    /// The maintainer is about to list the views, which satisfies all earlier requests.
    pub(crate) fn begin_poll(instance: &Instance, database: Oid) {
        let mut all = lock(&REGISTRATIONS);
        let own = all.entry((instance.start_time, database)).or_default();
        own.is_requested = false;
    }

    /// Records when each of the database's views was last current. Returns whether the maintainer
    /// must end, which it does if it `is_idle` and has not been requested again meanwhile.
    pub(crate) fn end_poll(
        instance: &Instance,
        database: Oid,
        current_at: HashMap<Oid, i64>,
        is_idle: bool,
    ) -> bool {
        let mut all = lock(&REGISTRATIONS);
        let own = all.entry((instance.start_time, database)).or_default();
        own.failures.retain(|view, _| current_at.contains_key(view));
        own.current_at = current_at;
        let must_end = is_idle && !own.is_requested;
        if must_end {
            own.is_running = false;
        }
        must_end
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
    pub(crate) fn note_failure(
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

fn is_transient(error: &Error) -> bool {
    matches!(&error.code[..2], "08" | "40")
        || matches!(
            error.code,
            sqlstate::CANNOT_CONNECT_NOW | sqlstate::LOCK_NOT_AVAILABLE
        )
}
