//! What the sessions of this process are doing, and the signals that reach one from outside.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use sql_planner::metadata::Oid;
use sql_types::{Error, Result};
use tokio::sync::Notify;

use super::{SessionState, Status};
use crate::evaluation::Context;
use crate::evaluation::instance::DatabaseCounters;
use crate::evaluation::notifications::Notification;
use crate::foundation::names::{READ_ALL_STATS, SIGNAL_BACKEND};
use crate::foundation::{layout, lock};

/// A session that lets more notifications than this wait is ended.
const QUEUED_BYTES_MAX: usize = 32 << 20;
const QUERY_BYTES_MAX: usize = 1023;

/// A row of `pg_stat_activity`.
#[derive(Clone, Default)]
#[allow(missing_docs, reason = "the fields are those of the view")]
pub struct Activity {
    pub process_id: i32,
    pub database: (Oid, String),
    pub user: String,
    pub application: String,
    pub client: Option<SocketAddr>,
    /// The address to which the client has connected.
    pub server: Option<std::net::IpAddr>,
    pub is_tls: bool,
    pub backend_start: i64,
    pub transaction_start: Option<i64>,
    pub query_start: Option<i64>,
    pub state_change: i64,
    /// `None` while a statement runs.
    pub idle: Option<Status>,
    pub query: String,
    pub is_waiting_for_lock: bool,
    pub locks: Vec<HeldLock>,
    pub(crate) transaction: Option<sql_storage::Transaction>,
}

/// A row of `pg_prepared_statements`.
#[derive(Clone)]
#[allow(missing_docs, reason = "the fields are those of the view")]
pub struct NamedStatement {
    pub name: String,
    pub sql: Arc<str>,
    pub prepared_at: i64,
    pub parameter_types: Vec<Oid>,
    pub is_from_sql: bool,
}

/// A row of `pg_locks`.
#[derive(Clone, PartialEq)]
pub enum HeldLock {
    /// A table to which the transaction has written.
    Relation(Oid),
    /// `classid`, `objid` and `objsubid`, whether it is exclusive, and whether it is granted.
    Advisory([u32; 3], bool, bool),
}

impl Activity {
    pub(crate) fn start(&mut self, sql: &str, statement_time: i64, transaction_time: i64) {
        sql[..sql.floor_char_boundary(QUERY_BYTES_MAX)].clone_into(&mut self.query);
        self.query_start = Some(statement_time);
        self.transaction_start = Some(transaction_time);
        self.state_change = statement_time;
        self.idle = None;
    }
}

/// What a session must send to its client while it is idle.
#[derive(Clone, Default)]
pub struct Events(Arc<(Mutex<Queue>, Notify)>);

#[derive(Default)]
struct Queue {
    notifications: Vec<Arc<Notification>>,
    bytes: usize,
    /// Why the session must end.
    fatal: Option<Error>,
}

impl Events {
    /// Returns when there may be something to [take](Self::take).
    pub async fn changed(&self) {
        self.0.1.notified().await;
    }

    /// The notifications to send, which wait while a transaction is open. An error ends the
    /// session.
    pub fn take(&self, status: Status) -> Result<Vec<Arc<Notification>>> {
        let mut queue = lock(&self.0.0);
        match &queue.fatal {
            Some(error) => Err(error.clone()),
            None if status == Status::Idle => Ok(std::mem::take(&mut *queue).notifications),
            None => Ok(Vec::new()),
        }
    }

    pub(crate) fn push(&self, notification: Arc<Notification>) {
        let mut queue = lock(&self.0.0);
        queue.bytes +=
            size_of::<Notification>() + notification.channel.len() + notification.payload.len();
        if queue.bytes > QUEUED_BYTES_MAX {
            drop(queue);
            return self.end(&format!(
                "more than {} MiB of notifications are waiting for it",
                QUEUED_BYTES_MAX >> 20
            ));
        }
        queue.notifications.push(notification);
        self.0.1.notify_one();
    }

    pub(crate) fn end(&self, cause: &str) {
        lock(&self.0.0).fatal.get_or_insert_with(|| {
            error!(ADMIN_SHUTDOWN, "terminating connection because {cause}")
        });
        self.0.1.notify_one();
    }
}

impl Context {
    pub(crate) fn sessions(&self) -> Vec<Arc<SessionState>> {
        lock(&self.session().instance.sessions)
            .values()
            .filter_map(Weak::upgrade)
            .collect()
    }

    /// The sessions of this process. The statements of other users are hidden.
    pub fn activity(&self) -> Vec<Activity> {
        let describe = |session: Arc<SessionState>| {
            let mut activity = lock(&session.activity).clone();
            session
                .settings()
                .get("application_name")
                .unwrap_or_default()
                .clone_into(&mut activity.application);
            activity.locks.extend(session.variables().locks.describe());
            if let Some(transaction) = activity.transaction.take() {
                let tables = transaction
                    .guarded_keys()
                    .into_iter()
                    .filter_map(|key| layout::split_catalog_key(&key));
                activity
                    .locks
                    .extend(tables.map(|(_, oid)| HeldLock::Relation(oid)));
                activity.is_waiting_for_lock = transaction.is_waiting_for_lock();
            }
            activity.is_waiting_for_lock |= activity
                .locks
                .iter()
                .any(|held| matches!(held, HeldLock::Advisory(.., false)));
            if !self.may_signal(&session) && !self.inherits(self.user(), READ_ALL_STATS) {
                activity.query = "<insufficient privilege>".to_owned();
                activity.client = None;
            }
            activity
        };
        self.sessions().into_iter().map(describe).collect()
    }

    /// The sessions for whose locks one of this process is waiting. Zero stands for those of other
    /// processes.
    pub(crate) async fn blocking_sessions(&self, process_id: i64) -> Result<BTreeSet<i32>> {
        let sessions = self.sessions();
        let Some(waiter) = sessions
            .iter()
            .find(|own| i64::from(own.process_id) == process_id)
        else {
            return Ok(BTreeSet::new());
        };
        let transaction_of = |session: &SessionState| lock(&session.activity).transaction.clone();
        let mut blockers = BTreeSet::new();
        if let Some(transaction) = transaction_of(waiter).filter(|own| own.is_waiting_for_lock()) {
            let others: Vec<_> = sessions
                .iter()
                .filter_map(|own| Some((own.process_id, transaction_of(own)?)))
                .collect();
            for holder in transaction.blockers(&others).await {
                blockers.insert(holder.unwrap_or(0));
            }
        }
        // Advisory locks belong to transactions of their own.
        let advisory_locks =
            |session: &SessionState| Vec::from_iter(session.variables().locks.describe());
        for wanted in advisory_locks(waiter) {
            let HeldLock::Advisory(key, is_exclusive, false) = wanted else {
                continue;
            };
            let conflicts = |held: &HeldLock| {
                matches!(*held, HeldLock::Advisory(own, excludes, true)
                    if own == key && (excludes || is_exclusive))
            };
            let neighbors = sessions.iter().filter(|own| {
                own.process_id != waiter.process_id && Arc::ptr_eq(&own.database, &waiter.database)
            });
            blockers.extend(
                neighbors
                    .filter(|own| advisory_locks(own).iter().any(conflicts))
                    .map(|own| own.process_id),
            );
        }
        Ok(blockers)
    }

    /// Those of this session.
    pub fn prepared_statements(&self) -> Vec<NamedStatement> {
        self.session()
            .variables()
            .named_statements
            .values()
            .cloned()
            .collect()
    }

    /// The names of this session's cursors, each with whether it is held.
    pub fn open_cursors(&self) -> Vec<(String, bool)> {
        self.session().variables().cursors.list()
    }

    /// What the sessions of this process have done in a database.
    pub fn database_counters(&self, database: Oid) -> Arc<DatabaseCounters> {
        lock(&self.session().instance.counters)
            .get(&database)
            .cloned()
            .unwrap_or_default()
    }

    fn may_signal(&self, other: &SessionState) -> bool {
        self.is_superuser() || self.user() == other.user.name
    }

    /// Returns false if this process has no such session.
    pub(crate) fn signal(&self, process_id: i64, terminates: bool) -> Result<bool> {
        let Some(session) = self
            .sessions()
            .into_iter()
            .find(|session| i64::from(session.process_id) == process_id)
        else {
            self.session().notify(
                "WARNING",
                error!(WARNING, "PID {process_id} is not a session of this node"),
            );
            return Ok(false);
        };
        let is_delegated = !session.user.is_superuser && self.inherits(self.user(), SIGNAL_BACKEND);
        ensure!(
            self.may_signal(&session) || is_delegated,
            INSUFFICIENT_PRIVILEGE,
            "must be a superuser or the user whose session it is"
        );
        if terminates {
            session.events.end("of an administrator command");
        }
        session.canceller.cancel();
        Ok(true)
    }
}
