//! The state that the statements of a session share.

pub(crate) mod activity;
pub(crate) mod cursors;
pub(crate) mod deferred;
pub(crate) mod fetcher;
pub(crate) mod modes;

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};

use sql_planner::metadata::Oid;
use sql_storage::{Transaction, User};
use sql_types::{Error, Memory};

use self::activity::{Activity, Events};
use self::cursors::Cursors;
use self::deferred::{DeferredChecks, DeferredMark};
use self::modes::ModeLimits;
use super::callbacks::RoutineRunner;
use super::instance::OpenDatabase;
use super::locks::advisory::SessionLocks;
use super::notifications::Signal;
use super::{Context, Instance, wasm};
use crate::catalog::Catalog;
use crate::foundation::interrupt::Canceller;
use crate::foundation::lock;
use crate::foundation::settings::{Settings, Values};
use crate::foundation::spillable::BatchFile;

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
    pub(crate) routines: Box<dyn RoutineRunner>,
    pub(crate) wasm_instances: wasm::Instances,
    pub(crate) temporary_schema: OnceLock<TemporarySchema>,
    /// The statement that is reading from a suspended query.
    pub(crate) fetcher: Mutex<Weak<Context>>,
    pub(crate) batch_file: BatchFile,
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
    /// Set by `setseed`.
    pub(super) random: Option<super::random::SeededRandom>,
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
    pub(crate) irreversible_changes: BTreeSet<&'static str>,
    /// The names that the statement has used whose [predecessors](Context::has_predecessor) must be
    /// retired first.
    pub(crate) predecessors: BTreeSet<String>,
    /// What the transaction changes outside its database when it commits.
    pub(crate) shared_changes: Vec<super::defaults::SharedChange>,
    /// The identifiers that `pg_export_snapshot` has returned, each with a reader that keeps the
    /// snapshot.
    pub(crate) exported_snapshots: Vec<(String, Transaction)>,
    /// By whether `PREPARE` has made it rather than the protocol, and by name.
    pub(crate) named_statements: HashMap<(bool, String), activity::NamedStatement>,
}

/// The state of [`Variables`] to which a rollback returns.
#[derive(Clone)]
pub(crate) struct Mark {
    pub(crate) settings: Settings,
    deferred: DeferredMark,
    cursors: u64,
    signals: usize,
    shared_changes: usize,
    locks: usize,
    changed_catalog: Option<Arc<Catalog>>,
}

/// A message that does not fail the statement.
pub struct Notice {
    /// `NOTICE` or `WARNING`.
    pub severity: &'static str,
    /// The code and text.
    pub error: Error,
}

/// The transaction status that `ReadyForQuery` reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// Outside a transaction block.
    Idle,
    /// In a transaction block.
    InTransaction,
    /// In a block that rejects statements until it is rolled back.
    Failed,
}

impl Variables {
    pub(crate) fn new(settings: Settings) -> Self {
        Self {
            settings,
            mode_limits: ModeLimits::default(),
            notices: Default::default(),
            deferred: Default::default(),
            sequence_values: Default::default(),
            last_sequence: Default::default(),
            random: None,
            cursors: Default::default(),
            signals: Default::default(),
            locks: Default::default(),
            signalled_sessions: 0,
            changed_catalog: Default::default(),
            nested_changes: Default::default(),
            transaction_id: None,
            writing: Default::default(),
            irreversible_changes: BTreeSet::new(),
            predecessors: BTreeSet::new(),
            shared_changes: Vec::new(),
            exported_snapshots: Vec::new(),
            named_statements: HashMap::new(),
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
            shared_changes: self.shared_changes.len(),
            locks: self.locks.mark(),
            changed_catalog: self.changed_catalog.clone(),
        }
    }

    pub(crate) fn restore(&mut self, mark: Mark) {
        self.settings.roll_back(mark.settings);
        self.changed_catalog = mark.changed_catalog;
        self.deferred.restore(mark.deferred);
        self.cursors.close_since(mark.cursors);
        self.signals.truncate(mark.signals);
        self.shared_changes.truncate(mark.shared_changes);
        self.locks.roll_back_to(mark.locks);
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
