//! Lets the iterations of a loop share requests to the engine, each of which costs as much as ten
//! short statements.
//!
//! Inserts are queued and then run together, and point reads [read
//! ahead](sql_storage::Transaction::read_ahead). The routine must not notice that, so anything
//! with an effect first *settles* the batch: the queued inserts run, and later reads get a new
//! snapshot. An insert's error comes late, which only an exception handler could see, in the
//! routine's variables. Nothing is batched under one.

use std::mem::{replace, take};
use std::sync::Arc;

use sql_types::{Datum, Result};

use super::interpreter::Interpreter;
use super::program::{CachedPlan, Sql, Step};
use super::runner::{Consumer, Executed, Shortcut};
use crate::evaluation::Context;
use crate::evaluation::restart::{RestartPoint, asks_for_restart, restart};
use crate::foundation::backoff::Backoff;
use crate::statements::plan::Plan;

/// One program confirms them all. The last insert may exceed this, within the program's limit.
const ASSUMPTIONS_MAX: usize = 128;
const QUEUED_BYTES_MAX: usize = 256 << 10;

/// The state of the innermost loop, while its own steps run.
#[derive(Default)]
pub(super) struct Batch {
    /// The inserts that have run since the batch was settled. The transaction has locked their
    /// tables, so no new trigger or default can change what they report.
    checked_plans: Vec<Arc<CachedPlan>>,
    queue: Vec<QueuedInsert>,
    assumptions: usize,
    queued_bytes: usize,
    has_read: bool,
    attempts: Backoff,
}

struct QueuedInsert {
    sql: Arc<Sql>,
    line: usize,
    cached: Arc<CachedPlan>,
    /// The values of its variables.
    parameters: Vec<Datum>,
}

impl Step {
    /// Whether it settles the batch itself when it has to, and declares no variable.
    pub(super) fn is_part_of_batch(&self) -> bool {
        matches!(
            self,
            Step::Assign(..)
                | Step::Execute { .. }
                | Step::Exit { .. }
                | Step::If { operand: None, .. }
        )
    }
}

impl Interpreter<'_> {
    /// Runs the iterations of a loop.
    pub(super) fn batched<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        debug_assert!(self.batch.is_none(), "a loop is no part of another's batch");
        self.batch = (!self.is_protected()).then(Batch::default);
        let outcome = run(self);
        // A queued insert has preceded whatever has failed.
        let settled = self.settle();
        self.batch = None;
        settled.and(outcome)
    }

    pub(super) fn unbatched<T>(&mut self, run: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        self.settle()?;
        let batch = self.batch.take();
        let outcome = run(self);
        self.batch = batch;
        outcome
    }

    pub(super) fn settle(&mut self) -> Result<()> {
        self.forget_reads();
        self.run_queue()?;
        if let Some(batch) = &mut self.batch {
            batch.checked_plans.clear();
        }
        Ok(())
    }

    /// Runs or queues a statement of a loop that has a batch.
    pub(super) fn run_batched(&mut self, sql: &Arc<Sql>, consumer: Consumer) -> Result<Executed> {
        let context = self.context();
        // The ordinary path reports a planning error, or plans again.
        let Some(cached) = self.known_plan(&context.scope, sql) else {
            return self.run_sql_statement(sql, None, consumer);
        };
        if cached.plan.can_read_ahead() {
            self.run_queue()?;
            self.batch_mut().has_read = true;
            let _reading_ahead = context.transaction().read_ahead();
            return self.run_statement(sql, None, consumer, Shortcut::Allowed);
        }
        let Some(queueable) = cached.plan.queueable else {
            return self.run_sql_statement(sql, None, consumer);
        };
        self.forget_reads();
        let checked_plans = &self.batch_mut().checked_plans;
        if !checked_plans.iter().any(|own| Arc::ptr_eq(own, &cached)) {
            self.run_queue()?;
            let executed = self.run_statement(sql, None, consumer, Shortcut::Allowed)?;
            self.batch_mut().checked_plans.push(cached);
            return Ok(executed);
        }

        let insert = QueuedInsert {
            sql: sql.clone(),
            line: self.line,
            parameters: self.parameters_of(&cached),
            cached,
        };
        let batch = self.batch_mut();
        // One that assumes nothing still takes memory.
        batch.assumptions += queueable.assumptions.max(1);
        batch.queued_bytes += insert
            .parameters
            .iter()
            .map(Datum::memory_size)
            .sum::<usize>();
        batch.queue.push(insert);
        if batch.assumptions >= ASSUMPTIONS_MAX || batch.queued_bytes >= QUEUED_BYTES_MAX {
            self.run_queue()?;
        }
        Ok(Executed::of_count(queueable.rows as u64))
    }

    fn batch_mut(&mut self) -> &mut Batch {
        self.batch.as_mut().expect("the loop has a batch")
    }

    fn forget_reads(&mut self) {
        let has_read = |batch: &mut Batch| take(&mut batch.has_read);
        if self.batch.as_mut().is_some_and(has_read) {
            self.context.transaction().forget_read_ahead();
        }
    }

    fn run_queue(&mut self) -> Result<()> {
        let Some(batch) = self.batch.as_mut().filter(|own| !own.queue.is_empty()) else {
            return Ok(());
        };
        let queue = take(&mut batch.queue);
        batch.assumptions = 0;
        batch.queued_bytes = 0;
        let mut shortcut = Shortcut::Allowed;
        if queue.len() > 1 && batch.attempts.attempt() {
            match self.insert_together(&queue) {
                Ok(()) => {
                    self.batch_mut().attempts.succeed();
                    return Ok(());
                }
                // As in any restart, this also reuses the sequence values that it has taken.
                Err(error) if asks_for_restart(&error) => shortcut = Shortcut::Failed,
                Err(error) => return Err(error),
            }
        }
        let line = self.line;
        for insert in queue {
            self.insert_alone(insert, shortcut)?;
        }
        self.line = line;
        Ok(())
    }

    /// Makes one request. Asks for a restart, with nothing written, unless every insert succeeds
    /// at once.
    fn insert_together(&mut self, queue: &[QueuedInsert]) -> Result<()> {
        let context = self.context();
        let session = context.session();
        let transaction = context.transaction();
        let start = RestartPoint::new(&session.variables());
        let outer_writes = session.variables().writing.len();
        let nested = transaction.nest(true);
        if let Some(version) = context.catalog().version {
            transaction.expect_catalog(version);
        }
        let outcome = context.wait(async {
            let _blocking = transaction.block_thread();
            let assuming = transaction.start_assuming().ok_or_else(restart)?;
            let mut previous: Option<&Plan> = None;
            for insert in queue {
                let plan: &Plan = &insert.cached.plan;
                // An earlier insert has been planned again.
                if !plan.is_valid(&context.scope) {
                    return Err(restart());
                }
                let own = Context::new(context.scope.clone(), insert.parameters.clone());
                // No statement in between can have changed the privileges.
                let is_authorized = previous.is_some_and(|other| std::ptr::eq(other, plan));
                if !is_authorized {
                    own.authorize(&plan.accesses).await.map_err(|_| restart())?;
                }
                previous = Some(plan);
                plan.run_assuming(&own).await?;
                session.variables().writing.truncate(outer_writes);
            }
            // All have run before, so the transaction has guarded the tables of the others too.
            queue[0].cached.plan.trust_catalog_after_insert(&context);
            assuming.confirm().await
        });
        session.variables().writing.truncate(outer_writes);
        match outcome {
            Ok(()) => nested.finish(),
            Err(_) => start.restore(&mut session.variables()),
        }
        outcome
    }

    /// Runs it with the variables as they were, because it may have to be planned again.
    fn insert_alone(&mut self, insert: QueuedInsert, shortcut: Shortcut) -> Result<()> {
        let mut present = Vec::new();
        for (&(position, ty), value) in insert.cached.variables.iter().zip(insert.parameters) {
            let variable = &mut self.frame.variables[position];
            let present_ty = replace(&mut variable.ty, ty);
            let present_value = replace(&mut variable.value, value.into());
            present.push((position, present_ty, present_value));
        }
        self.line = insert.line;
        let outcome = self.run_statement(&insert.sql, None, Consumer::AllRows, shortcut);
        for (position, ty, value) in present.into_iter().rev() {
            let variable = &mut self.frame.variables[position];
            variable.ty = ty;
            variable.value = value;
        }
        outcome.map(drop)
    }
}
