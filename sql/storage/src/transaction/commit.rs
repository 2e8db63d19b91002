//! Savepoints, commit and rollback.

use super::Transaction;
use crate::database::Position;
use crate::link::{Delivery, serialization_failure};
use crate::moves::{Move, compose};
use crate::resp::Args;
use crate::write_buffer::{CommitHook, Mark, Operation, WriteBuffer};
use sql_types::{Error, Result, sqlstate};
use std::mem::take;
use std::time::Duration;

/// Without a leader a rollback does not wait longer, because the lease releases its locks anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a commit that waits in its hook looks for a cancellation.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A point to roll back to, any number of times.
#[derive(Clone, Copy, Debug)]
pub struct Savepoint {
    number: u64,
    writes: Mark,
}

impl Transaction {
    /// Publishes the writes so far and marks this point.
    pub fn savepoint(&self) -> Savepoint {
        let mut state = self.state();
        state.savepoints += 1;
        Savepoint { number: state.savepoints, writes: state.writes.savepoint() }
    }

    /// Discards the later writes and releases the later locks.
    pub async fn rollback_to(&self, savepoint: &Savepoint) -> Result<()> {
        self.state().writes.roll_back(savepoint.writes);
        self.state().forget_checks();
        self.release_since(savepoint.number).await
    }

    pub(super) async fn release_since(&self, savepoint: u64) -> Result<()> {
        let position = {
            let mut state = self.state();
            state.held_guards.retain(|_, taken| *taken < savepoint);
            if !state.needs_release {
                return Ok(());
            }
            state.unanswered_releases += 1;
            state.position
        };
        let released = self.0.database.release(position, savepoint).await;
        released.map_err(|error| if error.code == sqlstate::TRANSACTION_RESOLUTION_UNKNOWN { locks_in_doubt() } else { error })?;
        self.state().unanswered_releases -= 1;
        Ok(())
    }

    /// Commits atomically. The transaction ends even on failure, unless [`Transaction::finish_statement`] fails.
    /// With SQLSTATE 08007 the outcome is unknown; any other error means that nothing was written.
    pub async fn commit(&self) -> Result<()> {
        self.commit_unless(&|| Ok(())).await
    }

    /// Like [`Transaction::commit`], but rolls back if `check` fails while a large transaction is still being sent.
    #[doc(hidden)]
    pub async fn commit_unless(&self, check: &(dyn Fn() -> Result<()> + Sync)) -> Result<()> {
        self.finish_statement().await?;
        let hook = self.open_state()?.writes.take_hook();
        if let Some(hook) = hook
            && let Err(error) = Box::pin(self.run_hook(hook, check)).await
        {
            self.rollback().await;
            return Err(error);
        }
        let writes = take(&mut self.open_state()?.writes);
        let result = if !writes.is_empty() {
            Box::pin(self.write(writes, check)).await
        } else if self.state().used_sequence {
            let position = self.state().position;
            self.sync(position).await
        } else {
            Ok(())
        };
        self.rollback().await;
        result
    }

    /// Like [`Transaction::change_catalog`]. The commit first runs `hook`, which may read, lock and write.
    #[doc(hidden)]
    pub fn change_catalog_with(&self, hook: CommitHook) {
        self.change_catalog();
        self.state().writes.change_schema(Operation::BeforeCommit(hook));
    }

    async fn run_hook(&self, hook: CommitHook, check: &(dyn Fn() -> Result<()> + Sync)) -> Result<()> {
        let mut running = hook(self);
        loop {
            match tokio::time::timeout(CHECK_INTERVAL, &mut running).await {
                Ok(result) => return result,
                Err(_) => check()?,
            }
        }
    }

    /// Ends the transaction and releases its locks.
    pub async fn rollback(&self) {
        let needs_release = {
            let mut state = self.state();
            state.writes = WriteBuffer::default();
            self.0.database.end(state.position.transaction);
            !std::mem::replace(&mut state.is_finished, true) && state.needs_release
        };
        if needs_release {
            let position = self.state().position;
            _ = Box::pin(tokio::time::timeout(RELEASE_TIMEOUT, self.0.database.release(position, 0))).await;
        }
    }

    async fn write(&self, mut writes: WriteBuffer, check: &(dyn Fn() -> Result<()> + Sync)) -> Result<()> {
        let database = &self.0.database;
        let (stage, commit) = if writes.frees_memory() { ("SQL.FORCESTAGE", "SQL.FORCECOMMIT") } else { ("SQL.STAGE", "SQL.COMMIT") };
        let (mut position, is_registered, reads) = {
            let mut state = self.state();
            if state.unanswered_releases > 0 {
                return Err(locks_in_doubt());
            }
            state.needs_release = true;
            (state.position, state.is_registered, state.reads.take())
        };
        let is_level_4 = database.is_level_4();
        let tables = if is_level_4 && writes.is_large() { writes.tables(&reads) } else { Vec::new() };
        let moves = writes.take_moves();
        let (mut parts, mut staged) = (writes.parts(is_level_4), 0);
        let mut last = parts.next().unwrap_or_default();
        for next in parts {
            check()?;
            let args = Args::default().flag(is_registered).number(staged).append(&last);
            database.call(stage, position, &args, Delivery::Exclusive).await?;
            (last, staged) = (next, staged + 1);
        }
        let args = Args::default().flag(is_registered).number(staged).append(&last);
        let args = reads.iter().fold(args, |args, range| args.arg("READ").arg(&range.start).arg(&range.end));
        let args = tables.iter().filter(|_| staged > 0).fold(args, |args, range| args.arg("HOLD").arg(&range.start).arg(&range.end));
        // The engine does not follow the rows of a large commit, and restarts the statements that waited for them.
        let is_tracked = is_level_4 && (staged == 0 || moves.is_empty());
        let report = |args: Args, (from, to): Move| args.arg("MOVE").arg(from).arg(to.unwrap_or_default());
        let args = if is_tracked { compose(moves).fold(args, report).arg("TRACKED") } else { args };
        while let validated @ 1.. = database.call(commit, position, &args, Delivery::AtMostOnce).await?.result.unsigned()? {
            position.snapshot = validated;
        }
        self.state().needs_release = false;
        if staged > 0 {
            // It is committed, and whichever node leads next finishes applying it. The client's next statement must see it.
            while let Err(error) = self.sync(Position { epoch: 0, ..position }).await {
                tracing::warn!(%error, "waiting for a large commit to become visible");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
        Ok(())
    }

    async fn sync(&self, position: Position) -> Result<()> {
        let position = Position { snapshot: 0, ..position };
        Box::pin(self.0.database.call("SQL.SYNC", position, &Args::default(), Delivery::Exclusive)).await.map(drop)
    }
}

fn locks_in_doubt() -> Error {
    serialization_failure("a rollback to a savepoint was interrupted")
}
