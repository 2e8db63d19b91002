//! Where and when a statement runs, and the state that the statements of a session share.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use sql_planner::Memory;
use sql_planner::schema::Oid;
use sql_storage::{Isolation, Transaction, User, is_stale_catalog};
use sql_types::{Error, Result, sqlstate};

use super::activity::{Activity, Events};
use super::context::is_restart;
use super::instance::OpenDatabase;
use super::locks::advisory::SessionLocks;
use super::notifications::Signal;
use super::{Context, Instance};
use crate::catalog::Catalog;
use crate::foundation::interrupt::{Canceller, Interrupt};
use crate::foundation::lock;
use crate::foundation::settings::{Settings, Values};
use crate::sessions::{Cursors, ModeLimits, Status};
use crate::statements::dml::continuous::Maintainers;
use crate::statements::dml::{DeferredChecks, DeferredMark};
use crate::statements::outcome::Notice;
use crate::statements::routines::{Bindings, RoutineCache, wasm};

pub(crate) const RESTARTS_MAX: usize = 1000;
/// Per statement. They are sent when it ends.
const NOTICES_MAX: usize = 10_000;
const NOTICE_BYTES_MAX: usize = 8 << 10;

pub(crate) struct SessionState {
    pub(crate) instance: Arc<Instance>,
    pub(crate) database: Arc<OpenDatabase>,
    /// Who logged in.
    pub(crate) user: User,
    pub(crate) process_id: i32,
    /// Counts the session's parsed statements and messages.
    pub(crate) memory: Memory,
    pub(crate) variables: Mutex<Variables>,
    pub(crate) canceller: Canceller,
    pub(crate) events: Events,
    pub(crate) activity: Mutex<Activity>,
    pub(crate) routines: RoutineCache,
    pub(crate) wasm_instances: wasm::Instances,
    pub(crate) temporary_schema: OnceLock<TemporarySchema>,
    /// The statement that is reading from a [suspended](crate::statements::suspended) query.
    pub(crate) fetcher: Mutex<Weak<Context>>,
}

/// It is in the catalog only once a transaction that used it has committed.
pub(crate) struct TemporarySchema {
    pub(crate) oid: Oid,
    pub(crate) name: String,
    /// Holds the lock that shows other sessions that the schema is in use.
    pub(crate) holder: Transaction,
}

/// Session state that statements change.
pub(crate) struct Variables {
    pub(crate) settings: Settings,
    pub(crate) mode_limits: ModeLimits,
    pub(crate) notices: Vec<Notice>,
    pub(crate) deferred: DeferredChecks,
    /// The results of `currval`.
    pub(crate) sequence_values: Arc<HashMap<Oid, i64>>,
    pub(crate) last_sequence: Option<Oid>,
    pub(crate) cursors: Cursors,
    /// The transaction's `NOTIFY`, `LISTEN` and `UNLISTEN` commands.
    pub(crate) signals: Vec<Signal>,
    pub(crate) locks: SessionLocks,
    /// How often the session has cancelled or terminated another.
    pub(crate) signalled_sessions: u64,
    /// The transaction's catalog, if a routine has changed it during the running statement.
    pub(crate) changed_catalog: Option<Arc<Catalog>>,
    /// The text of the DDL that routines have run, for the audit log.
    pub(crate) nested_changes: Vec<String>,
    /// Assigned by the first call of `txid_current` in the transaction.
    pub(crate) transaction_id: Option<i64>,
    /// The tables to which running statements write.
    pub(crate) writing: Vec<Oid>,
    /// The kinds of change that the transaction has made outside its database, which a rollback
    /// must report.
    pub(crate) lasting_changes: BTreeSet<&'static str>,
    /// The names that the statement has used whose [predecessors](Context::has_predecessor) must be
    /// retired first.
    pub(crate) predecessors: BTreeSet<String>,
}

/// The state of [`Variables`] to which a rollback returns.
#[derive(Clone)]
pub(crate) struct Mark {
    pub(crate) settings: Settings,
    deferred: DeferredMark,
    cursors: u64,
    signals: usize,
    locks: usize,
    changed_catalog: Option<Arc<Catalog>>,
}

impl Variables {
    pub(crate) fn new(settings: Settings) -> Self {
        let (
            notices,
            deferred,
            sequence_values,
            last_sequence,
            cursors,
            signals,
            locks,
            changed_catalog,
            nested_changes,
            writing,
        ) = Default::default();
        Self {
            settings,
            mode_limits: ModeLimits::default(),
            notices,
            deferred,
            sequence_values,
            last_sequence,
            cursors,
            signals,
            locks,
            signalled_sessions: 0,
            changed_catalog,
            nested_changes,
            transaction_id: None,
            writing,
            lasting_changes: BTreeSet::new(),
            predecessors: BTreeSet::new(),
        }
    }

    pub(crate) fn start_statement(&mut self) {
        self.writing.clear();
        self.predecessors.clear();
    }

    pub(crate) fn mark(&self) -> Mark {
        Mark {
            settings: self.settings.clone(),
            deferred: self.deferred.mark(),
            cursors: self.cursors.mark(),
            signals: self.signals.len(),
            locks: self.locks.of_transaction.len(),
            changed_catalog: self.changed_catalog.clone(),
        }
    }

    pub(crate) fn restore(&mut self, mark: Mark) {
        self.settings.roll_back(mark.settings);
        self.changed_catalog = mark.changed_catalog;
        self.deferred.restore(mark.deferred);
        self.cursors.close_since(mark.cursors);
        self.signals.truncate(mark.signals);
        self.locks.of_transaction.truncate(mark.locks);
    }
}

impl SessionState {
    pub(crate) fn variables(&self) -> MutexGuard<'_, Variables> {
        lock(&self.variables)
    }

    pub(crate) fn settings(&self) -> Arc<Values> {
        self.variables().settings.current.clone()
    }

    pub(crate) fn notify(&self, severity: &'static str, mut error: Error) {
        let rank = |level: &str| {
            ["debug", "log", "notice", "warning", "error", "info"]
                .iter()
                .position(|known| level.to_lowercase().starts_with(known))
        };
        if rank(severity)
            < self
                .settings()
                .get("client_min_messages")
                .ok()
                .and_then(rank)
        {
            return;
        }
        let fields = &mut *error;
        for text in [&mut fields.detail, &mut fields.hint]
            .into_iter()
            .flatten()
            .chain([&mut fields.message])
        {
            *text = text[..text.floor_char_boundary(NOTICE_BYTES_MAX)].to_owned();
        }
        let notices = &mut self.variables().notices;
        match notices.len() {
            ..NOTICES_MAX => notices.push(Notice { severity, error }),
            NOTICES_MAX => notices.push(Notice {
                severity: "WARNING",
                error: error!(
                    WARNING,
                    "notices after the first {NOTICES_MAX} are not sent"
                ),
            }),
            _ => {}
        }
    }
}

#[derive(Clone)]
pub(crate) struct Scope {
    pub(crate) session: Arc<SessionState>,
    pub(crate) transaction: Transaction,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) interrupt: Interrupt,
    pub(crate) memory: Memory,
    pub(crate) transaction_time: i64,
    pub(crate) statement_time: i64,
    /// How many routines are running, and how many of those are triggers.
    pub(crate) depth: (u16, u16),
    /// Set while a routine's statement is bound.
    pub(crate) bindings: Option<Arc<Bindings>>,
}

impl Scope {
    pub(crate) fn of_new_session(
        instance: &Arc<Instance>,
        database: Arc<OpenDatabase>,
        (user, process_id): (User, i32),
        settings: Settings,
        transaction: Transaction,
    ) -> Self {
        let memory = instance
            .pool
            .memory(&user.name, instance.limits.memory_bytes);
        let catalog = lock(&database.catalog).clone();
        let (canceller, now, name) = (
            Canceller::default(),
            sql_types::now(),
            (catalog.database().oid, catalog.database().name.clone()),
        );
        let activity = Activity {
            process_id,
            database: name,
            user: user.name.clone(),
            backend_start: now,
            state_change: now,
            idle: Some(Status::Idle),
            ..Activity::default()
        };
        let (interrupt, (events, routines, wasm_instances, temporary_schema)) =
            (canceller.start_statement(None), Default::default());
        let session = Arc::new(SessionState {
            instance: instance.clone(),
            database,
            user,
            process_id,
            memory: memory.clone(),
            variables: Mutex::new(Variables::new(settings)),
            canceller,
            events,
            activity: Mutex::new(activity),
            routines,
            wasm_instances,
            temporary_schema,
            fetcher: Mutex::default(),
        });
        Self {
            session,
            transaction,
            catalog,
            interrupt,
            memory,
            transaction_time: now,
            statement_time: now,
            depth: (0, 0),
            bindings: None,
        }
    }

    pub(crate) fn context(&self) -> Arc<Context> {
        Context::new(self.clone(), Vec::new())
    }

    /// Changes a run-time parameter; `None` restores its default.
    pub(crate) fn set(&self, name: &str, value: Option<&str>, local: bool) -> Result<()> {
        let context = self.context();
        let lower_name = name.to_ascii_lowercase();
        match lower_name.as_str() {
            "role" => return context.set_role(value, local),
            "session_authorization" => return context.set_session_user(value, local),
            "session_replication_role" => {
                ensure!(
                    context.is_superuser(),
                    INSUFFICIENT_PRIVILEGE,
                    "permission denied to set parameter \"{name}\""
                )
            }
            _ => {}
        }
        // PostgreSQL 15 does not check `RESET`.
        if let Some(value) = value {
            self.session
                .variables()
                .mode_limits
                .check(&lower_name, value, &context.settings)?;
        }
        self.session.variables().settings.set(name, value, local)?;
        self.transaction
            .set_isolation(self.session.settings().isolation)
    }

    /// Makes the catalog that of the statement's snapshot.
    pub(crate) async fn refresh_catalog(&mut self) -> Result<()> {
        let committed = Box::pin(
            self.session
                .instance
                .catalog(&self.session.database, &self.transaction),
        )
        .await?;
        Maintainers::start(&self.session, &committed);
        self.catalog = self.catalog.rebase(committed);
        Ok(())
    }

    /// This scope with the newest catalog, which is read without giving the transaction a snapshot.
    pub(crate) async fn with_latest_catalog(&self) -> Result<Self> {
        let lookup = self.session.database.store.begin(Isolation::ReadCommitted);
        let committed = Box::pin(
            self.session
                .instance
                .catalog(&self.session.database, &lookup),
        )
        .await?;
        Maintainers::start(&self.session, &committed);
        Ok(Self {
            catalog: self.catalog.rebase(committed),
            ..self.clone()
        })
    }

    /// Whether the statement that failed should run again on a new snapshot and catalog.
    pub(crate) async fn should_restart(&self, error: &Error) -> bool {
        // An error found before any request, such as an unknown column, may be due to the cached
        // catalog.
        let may_be_stale = !matches!(
            error.code,
            sqlstate::QUERY_CANCELED | sqlstate::LOCK_NOT_AVAILABLE
        ) && !matches!(&error.code[..2], "08" | "40" | "57");
        is_restart(error)
            || is_stale_catalog(error)
            || (may_be_stale
                && self
                    .transaction
                    .finish_statement()
                    .await
                    .is_err_and(|error| is_stale_catalog(&error)))
    }
}
