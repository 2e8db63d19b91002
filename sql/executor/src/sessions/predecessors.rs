//! When a session retires the [predecessor](crate::evaluation::Context::has_predecessor) of a user
//! outside of DDL.

use std::time::Duration;

use sql_storage::Isolation;
use sql_types::{Result, sqlstate};

use super::Session;
use crate::statements::outcome::Outcome;
use crate::statements::utility::run_utility;
use crate::syntax::{Ddl, Utility};

/// How long a new user's first connection waits for each table of its predecessor.
const OWN_LOCK_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for other users' connections. They only help to keep the system catalogs current, and
/// writers queue behind them.
const HELPER_LOCK_TIMEOUT: Duration = Duration::from_millis(50);
/// The tables are locked in the order of their creation, which can deadlock with their writers.
const DEADLOCKS_MAX: usize = 10;

impl Session {
    /// Runs when the session starts. It must succeed for the session's own user.
    pub(super) async fn retire_predecessors(&mut self) -> Result<()> {
        let session = self.scope.session.clone();
        let names = session.instance.storage.recreated_users();
        if names.is_empty() {
            return Ok(());
        }
        self.scope = self.scope.with_latest_catalog().await?;
        for name in names {
            if !self.environment().has_predecessor(&name) {
                continue;
            }
            if name == session.user.name {
                self.retire_own_predecessor(&name).await?;
            } else if self.scope.catalog.mentions_role(&name) {
                _ = self.retire_and_commit(&name, HELPER_LOCK_TIMEOUT).await;
            }
            self.scope = self.scope.with_latest_catalog().await?;
        }
        Ok(())
    }

    async fn retire_own_predecessor(&mut self, name: &str) -> Result<()> {
        let mut deadlocks = 0;
        loop {
            match self.retire_and_commit(name, OWN_LOCK_TIMEOUT).await {
                Ok(()) => return Ok(()),
                Err(error)
                    if error.code == sqlstate::DEADLOCK_DETECTED && deadlocks < DEADLOCKS_MAX =>
                {
                    deadlocks += 1
                }
                Err(mut error) => {
                    error.message = format!(
                        "cannot remove the privileges of the deleted user \"{name}\": {}",
                        error.message
                    );
                    return Err(error);
                }
            }
        }
    }

    async fn retire_and_commit(&mut self, name: &str, lock_timeout: Duration) -> Result<()> {
        self.open();
        self.scope
            .transaction
            .set_isolation(Isolation::ReadCommitted)?;
        self.scope.transaction.set_lock_timeout(Some(lock_timeout));
        let result = self
            .run_internal(Ddl::RetirePredecessor(name.to_owned()))
            .await;
        if result.is_err() {
            self.close().await;
            return result;
        }
        self.sync().await
    }

    /// Runs `SET`. If it names a role that has a predecessor, the current transaction retires that
    /// first.
    pub(super) async fn run_set(&mut self, statement: &Utility) -> Result<Outcome> {
        let result = run_utility(&mut self.scope, statement).await;
        let Some(name) = self.scope.session.variables().predecessors.pop_first() else {
            return result;
        };
        Box::pin(self.run_internal(Ddl::RetirePredecessor(name))).await?;
        run_utility(&mut self.scope, statement).await
    }
}
