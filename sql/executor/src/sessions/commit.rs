//! What a session does to commit.
//!
//! Everything that can still write comes first: deferred checks and triggers, cursors `WITH HOLD`,
//! the `ON COMMIT` actions of temporary tables, and notifications. Then
//! [`sql_storage::Transaction::commit_unless`] sends all writes to their stores. A failure at any
//! step rolls the transaction back, except SQLSTATE 08007, after which it may have committed.

use std::sync::atomic::Ordering;

use sql_types::Result;

use super::Session;
use crate::foundation::offload::leave_io_thread;
use crate::statements::dml::verify_deferred;

impl Session {
    pub(super) async fn commit(&mut self) -> Result<()> {
        let result = self.verify_and_commit().await;
        match result {
            Ok(()) => {
                self.scope
                    .session
                    .database
                    .counters
                    .commits
                    .fetch_add(1, Ordering::Relaxed);
                self.end_transaction().await
            }
            // If the outcome is unknown, this resets only the session. The stores decide the rest.
            Err(_) => Box::pin(self.close()).await,
        }
        result
    }

    /// Whether a commit would only send the transaction's writes.
    pub(super) fn has_plain_commit(&self) -> bool {
        let session = &self.scope.session;
        let variables = session.variables();
        session.temporary_schema.get().is_none()
            && variables.deferred.is_empty()
            && variables.cursors.next_incomplete().is_none()
            && variables.signals.is_empty()
            && variables.shared_changes.is_empty()
    }

    async fn verify_and_commit(&mut self) -> Result<()> {
        if self.scope.transaction.is_committed() {
            return Ok(());
        }
        if self.scope.transaction.is_large() {
            leave_io_thread().await;
        }
        self.finish_deferred_work().await?;
        if self.scope.session.temporary_schema.get().is_some() {
            Box::pin(self.apply_commit_actions()).await?;
        }

        // Notifications are rows of a log, so they commit with the other writes.
        let signals = std::mem::take(&mut self.scope.session.variables().signals);
        let mut new_channels = None;
        if !signals.is_empty() {
            let context = self.environment();
            let writing = Box::pin(context.write_signals(&signals));
            new_channels = Some(self.scope.interrupt.run(writing).await?);
        }

        if self.scope.session.settings().allows_non_atomic_commits {
            self.scope.transaction.allow_non_atomic_commit();
        }
        // This is not under `Interrupt::run`, which would drop it midway and leave the outcome
        // unknown. It looks for a cancellation itself, for as long as it can still roll back.
        let check_cancelled = || self.scope.interrupt.check_cancelled();
        self.scope
            .transaction
            .commit_unless(&check_cancelled)
            .await?;

        if let Some(channels) = new_channels {
            Box::pin(self.scope.session.listen_on(channels)).await;
        }
        let shared_changes = std::mem::take(&mut self.scope.session.variables().shared_changes);
        if !shared_changes.is_empty() {
            let committing = Box::pin(self.scope.session.instance.commit_shared(&shared_changes));
            committing.await.map_err(|error| {
                error.with_detail(
                    "The transaction has committed, except its settings of databases and roles.",
                )
            })?;
        }
        Ok(())
    }

    /// Runs the deferred checks and completes the cursors `WITH HOLD`, whose side effects can defer
    /// further checks.
    async fn finish_deferred_work(&mut self) -> Result<()> {
        loop {
            let has_checks = !self.scope.session.variables().deferred.is_empty();
            if has_checks {
                leave_io_thread().await;
                self.scope.transaction.start_statement();
                // Like `SET CONSTRAINTS ALL IMMEDIATE`, this makes every check due.
                self.scope
                    .session
                    .variables()
                    .deferred
                    .set_timing(None, false);
                let context = self.environment();
                self.scope
                    .interrupt
                    .run(Box::pin(verify_deferred(&context)))
                    .await?;
            }
            self.adopt_changes();

            let Some(cursor) = self.scope.session.variables().cursors.next_incomplete() else {
                return Ok(());
            };
            leave_io_thread().await;
            self.scope.transaction.start_statement();
            let completing = Box::pin(self.scope.complete_cursor(&cursor));
            self.scope.interrupt.run(completing).await?;
        }
    }
}
