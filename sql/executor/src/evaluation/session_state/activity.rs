//! What the sessions of this process are doing, and the signals that reach one from outside.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use sql_planner::metadata::Oid;
use sql_types::{Error, Result};
use tokio::sync::Notify;

use super::{SessionState, Status};
use crate::evaluation::Context;
use crate::evaluation::notifications::Notification;
use crate::foundation::names::MONITOR;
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
    fn sessions(&self) -> Vec<Arc<SessionState>> {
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
            if !self.may_signal(&session) && !self.inherits(self.user(), MONITOR) {
                activity.query = "<insufficient privilege>".to_owned();
                activity.client = None;
            }
            activity
        };
        self.sessions().into_iter().map(describe).collect()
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
        ensure!(
            self.may_signal(&session),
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
