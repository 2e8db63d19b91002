//! Shows `DROP DATABASE` the sessions of all nodes.
//!
//! A process holds one shared lock in the list of databases for all its sessions in a database, and
//! `DROP DATABASE` takes it exclusively. `FORCE` does not wait for it, and a failover or an expired
//! lease loses it. So the process also checks each second that the database exists, ends its
//! sessions if it does not, and takes the lock again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use sql_planner::schema::{Database, Oid};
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
    holder: std::sync::Mutex<Transaction>,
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
        let mut shared = open.lock.lock().await;
        if let Some(held) = shared.upgrade() {
            return Ok(Some(held));
        }
        let holder = instance.directory();
        hold(&holder, database.oid).await?;
        // The lock may have waited for `DROP DATABASE`.
        if !instance.exists(&database).await? {
            return Err(unknown_database(&database.name));
        }
        let held = Arc::new(Self {
            database,
            holder: holder.into(),
        });
        *shared = Arc::downgrade(&held);
        tokio::spawn(watch(Arc::downgrade(instance), Arc::downgrade(&held)));
        Ok(Some(held))
    }

    async fn renew(&self, instance: &Instance) -> Result<()> {
        if !instance.exists(&self.database).await? {
            instance.end_sessions(self.database.oid);
            return Ok(());
        }
        // Asking for a lock that it has shows whether the transaction is still known.
        let holder = lock(&self.holder).clone();
        if hold(&holder, self.database.oid).await.is_err() {
            let successor = instance.directory();
            hold(&successor, self.database.oid).await?;
            *lock(&self.holder) = successor;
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
    match transaction
        .lock_keys(
            &[layout::catalog_key(record::SESSIONS, database)],
            LockMode::Update,
            LockWait::Block,
        )
        .await
    {
        Err(error) if error.code == sqlstate::LOCK_NOT_AVAILABLE => Ok(false),
        locked => locked.map(|_| true),
    }
}

async fn hold(holder: &Transaction, database: Oid) -> Result<()> {
    holder
        .lock_keys(
            &[layout::catalog_key(record::SESSIONS, database)],
            LockMode::KeyShare,
            LockWait::Block,
        )
        .await?;
    holder.release_snapshot();
    Ok(())
}

async fn watch(instance: Weak<Instance>, held: Weak<DatabaseLock>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some((instance, held)) = instance.upgrade().zip(held.upgrade()) else {
            return;
        };
        // Without a leader nothing can be dropped either, and the next attempt follows.
        _ = held.renew(&instance).await;
    }
}
