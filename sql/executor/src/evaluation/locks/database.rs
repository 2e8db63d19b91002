//! Shows `DROP DATABASE` the sessions of all nodes.
//!
//! A process holds one shared lock in the list of databases for all its sessions in a database, and
//! `DROP DATABASE` takes it exclusively. `FORCE` does not wait for it, and a failover or an expired
//! lease loses it. So the process also checks each second that the database exists, ends its
//! sessions if it does not, and takes the lock again.
//!
//! For example, node A has a session when the leader changes, and node B drops the database before
//! A has its lock back. A's next check finds no record and disconnects the session. Until then the
//! session can use only the dropped store, because a new database of that name gets another.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use sql_planner::metadata::{Database, Oid};
use sql_storage::{LockMode, LockWait, Transaction};
use sql_types::{Result, sqlstate};

use crate::evaluation::Instance;
use crate::evaluation::databases::{DEFAULT_DATABASE_OID, unknown_database};
use crate::evaluation::instance::OpenDatabase;
use crate::foundation::layout::{self, record};
use crate::foundation::lock;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Dropping it releases the lock.
pub(crate) struct DatabaseLock {
    database: Database,
    /// A transaction in the list of databases that does nothing but hold the lock.
    holder: Mutex<Transaction>,
}

impl DatabaseLock {
    /// The lock of this process, for a new session. `None` for the database that cannot be dropped.
    pub(crate) async fn share(
        instance: &Arc<Instance>,
        open: &OpenDatabase,
    ) -> Result<Option<Arc<Self>>> {
        let database = lock(&open.catalog).database().clone();
        if database.oid == DEFAULT_DATABASE_OID {
            return Ok(None);
        }
        // Held across the requests, so that sessions that connect together send them only once.
        let mut current = open.lock.lock().await;
        if let Some(held) = current.upgrade() {
            return Ok(Some(held));
        }

        let holder = instance.directory();
        lock_shared(&holder, database.oid).await?;
        // The lock may have waited for `DROP DATABASE`.
        if !instance.exists(&database).await? {
            return Err(unknown_database(&database.name));
        }
        let held = Arc::new(Self {
            database,
            holder: Mutex::new(holder),
        });
        *current = Arc::downgrade(&held);
        tokio::spawn(keep_renewing(
            Arc::downgrade(instance),
            Arc::downgrade(&held),
        ));
        Ok(Some(held))
    }

    async fn renew(&self, instance: &Instance) -> Result<()> {
        if !instance.exists(&self.database).await? {
            instance.end_sessions(self.database.oid);
            return Ok(());
        }
        // Asking for a lock that it has shows whether the store still knows the transaction. One
        // that the store has forgotten can never lock again, so it is replaced.
        let holder = lock(&self.holder).clone();
        if lock_shared(&holder, self.database.oid).await.is_err() {
            let replacement = instance.directory();
            lock_shared(&replacement, self.database.oid).await?;
            *lock(&self.holder) = replacement;
        }
        Ok(())
    }
}

/// Waits until no process has a session in a database, and keeps new ones out until `transaction`
/// ends. Returns false after `timeout`.
pub(crate) async fn exclude_sessions(
    transaction: &Transaction,
    database: Oid,
    timeout: Duration,
) -> Result<bool> {
    transaction.set_lock_timeout(Some(timeout));
    match lock_sessions_key(transaction, database, LockMode::Update).await {
        Ok(()) => Ok(true),
        Err(error) if error.code == sqlstate::LOCK_NOT_AVAILABLE => Ok(false),
        Err(error) => Err(error),
    }
}

/// Runs until the process has no session in the database.
async fn keep_renewing(instance: Weak<Instance>, held: Weak<DatabaseLock>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some((instance, held)) = instance.upgrade().zip(held.upgrade()) else {
            return;
        };
        // Without a leader nothing can be dropped either, and the next attempt follows.
        _ = held.renew(&instance).await;
    }
}

async fn lock_shared(holder: &Transaction, database: Oid) -> Result<()> {
    lock_sessions_key(holder, database, LockMode::KeyShare).await?;
    // The request took a snapshot, which would stop compaction for as long as the lock is held.
    holder.release_snapshot();
    Ok(())
}

async fn lock_sessions_key(transaction: &Transaction, database: Oid, mode: LockMode) -> Result<()> {
    let key = layout::catalog_key(record::SESSIONS, database);
    transaction.lock_keys(&[key], mode, LockWait::Block).await?;
    Ok(())
}
