//! SQL cursors. Rows are computed as they are fetched. Those that a cursor holds count toward the session's memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures::StreamExt;
use sql_planner::{Budget, Memory};
use sql_types::{Error, Result};

use crate::plan::Plan;
use crate::scope::Scope;
use crate::syntax::Direction;
use crate::{Context, Field, Outcome, Row, Rows};

const CURSORS_MAX: usize = 1000;
/// Reserved for the pages that a suspended query has read and not yet used.
const READ_AHEAD_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct Cursors {
    open: BTreeMap<String, Cursor>,
    declared: u64,
}

struct Cursor {
    number: u64,
    hold: bool,
    columns: Arc<[Field]>,
    /// `None` during a fetch, and after one has failed.
    window: Option<Window>,
}

/// The part of a cursor's result that has been computed and not discarded.
pub(crate) struct Window {
    rest: Option<Rows>,
    rows: VecDeque<Row>,
    discarded: i64,
    /// The current row, from 1. Zero is before the first row, and one more than their number is after the last.
    position: i64,
    /// Whether passed rows are kept. With `None`, they are until memory is short.
    scroll: Option<bool>,
    memory: Memory,
    budget: Budget,
}

/// The result of `FETCH` or `MOVE`.
pub(crate) struct Fetched {
    pub(crate) columns: Arc<[Field]>,
    pub(crate) count: u64,
    pub(crate) rows: Vec<Row>,
}

/// Runs a plan so that its rows can be read after later statements. If they cannot be computed that late, they are computed now.
pub(super) async fn run_suspendable(plan: &Plan, context: &Context) -> Result<Outcome> {
    // A reader copies the transaction's writes, and costs a point query a second request.
    if !plan.can_suspend() || plan.is_self_contained || context.transaction().is_large() {
        return run_to_end(plan, context).await;
    }
    let (own, reader) = (context.transaction().clone(), context.transaction().reader().await?);
    let mut scope = Scope { transaction: reader.clone(), ..context.scope.clone() };
    scope.interrupt.is_resumed = true;
    let outcome = plan.run(&Context::new(scope, context.parameters().to_vec())).await;
    own.adopt_reads(&reader);
    Ok(match outcome? {
        Outcome::Rows { columns, rows: Rows::Stream(mut batches), command } => {
            let mut read_ahead = context.budget();
            read_ahead.charge_bytes(READ_AHEAD_BYTES.min(context.memory().limit() / 16))?;
            let batches = futures::stream::poll_fn(move |task| {
                let _reserved = &read_ahead;
                let batch = batches.poll_next_unpin(task);
                own.adopt_reads(&reader);
                batch
            });
            Outcome::Rows { columns, rows: Rows::Stream(batches.boxed()), command }
        }
        complete => complete,
    })
}

pub(super) async fn run_to_end(plan: &Plan, context: &Context) -> Result<Outcome> {
    Ok(match plan.run(context).await? {
        Outcome::Rows { columns, rows, command } => Outcome::Rows { columns, rows: Rows::Ready(rows.collect(context).await?), command },
        other => other,
    })
}

impl Scope {
    /// Moves a cursor. Without `returns_rows`, it only counts them.
    pub(crate) async fn fetch(&self, name: &str, direction: Direction, returns_rows: bool) -> Result<Fetched> {
        let take = |cursor: &mut Cursor| (cursor.number, cursor.columns.clone(), cursor.window.take());
        let (number, columns, window) = self.session.variables().cursors.open.get_mut(name).map(take).ok_or_else(|| unknown(name))?;
        let mut window = window.ok_or_else(|| error!(OBJECT_NOT_IN_PREREQUISITE_STATE, "portal \"{name}\" cannot be run"))?;
        let (mut fetched, mut budget) = (Fetched { columns, count: 0, rows: Vec::new() }, self.memory.budget());
        let visit = |row: &Row| {
            fetched.count += 1;
            if returns_rows { budget.charge(row).map(|()| fetched.rows.push(row.clone())) } else { Ok(()) }
        };
        window.fetch(direction, visit).await?;
        if let Some(cursor) = self.session.variables().cursors.open.get_mut(name).filter(|cursor| cursor.number == number) {
            cursor.window = Some(window);
        }
        Ok(fetched)
    }
}

impl Window {
    /// Takes the first batch, which may have been computed already.
    pub(crate) async fn new(mut rows: Rows, scroll: Option<bool>, memory: &Memory) -> Result<Self> {
        let (first, memory, budget) = (rows.next_batch().await?, memory.clone(), memory.budget());
        let rest = first.is_some().then_some(rows);
        let mut window = Self { rest, rows: VecDeque::new(), discarded: 0, position: 0, scroll, memory, budget };
        window.append(first.unwrap_or_default()).map(|()| window)
    }

    async fn fetch(&mut self, direction: Direction, mut visit: impl FnMut(&Row) -> Result<()>) -> Result<()> {
        let target = match direction {
            Direction::Count(count) if count != 0 => {
                for _ in 0..count.unsigned_abs() {
                    let Some(row) = self.seek(self.position + count.signum()).await? else { break };
                    visit(row)?;
                }
                return Ok(());
            }
            Direction::Count(offset) | Direction::Relative(offset) => self.position.saturating_add(offset),
            Direction::Absolute(position @ 0..) => position,
            Direction::Absolute(from_end) => {
                self.seek(i64::MAX).await?;
                self.position + from_end
            }
        };
        self.seek(target).await?.map_or(Ok(()), visit)
    }

    async fn seek(&mut self, target: i64) -> Result<Option<&Row>> {
        while self.computed() < target
            && let Some(rest) = &mut self.rest
        {
            match rest.next_batch().await? {
                Some(batch) => self.append(batch)?,
                None => self.rest = None,
            }
        }
        if self.scroll == Some(false) && target < self.position {
            return Err(error!(OBJECT_NOT_IN_PREREQUISITE_STATE, "cursor can only scan forward").with_hint("Declare it with SCROLL."));
        }
        self.position = target.clamp(0, self.computed() + 1);
        Ok(usize::try_from(self.position - self.discarded - 1).ok().and_then(|index| self.rows.get(index)))
    }

    fn computed(&self) -> i64 {
        self.discarded + self.rows.len() as i64
    }

    /// The cursor has passed all earlier rows.
    fn append(&mut self, batch: Vec<Row>) -> Result<()> {
        let bytes: usize = batch.iter().map(|row| sql_types::row_size(row)).sum();
        // The margin lets the session go on preparing statements.
        if self.scroll.is_none() && !self.rows.is_empty() && self.memory.check(bytes + self.budget.bytes() / 16).is_err() {
            self.scroll = Some(false);
        }
        if self.scroll == Some(false) {
            (self.discarded, self.rows) = (self.computed(), VecDeque::new());
            self.budget.clear();
        }
        self.budget.charge_bytes(bytes).map(|()| self.rows.extend(batch))
    }
}

impl Cursors {
    pub(crate) fn declare(&mut self, name: &str, hold: bool, columns: Arc<[Field]>, window: Window) -> Result<()> {
        ensure!(!self.open.contains_key(name), DUPLICATE_CURSOR, "cursor \"{name}\" already exists");
        ensure!(self.open.len() < CURSORS_MAX, PROGRAM_LIMIT_EXCEEDED, "a session can have at most {CURSORS_MAX} cursors");
        self.open.insert(name.to_owned(), Cursor { number: self.declared, hold, columns, window: Some(window) });
        self.declared += 1;
        Ok(())
    }

    pub(crate) fn columns(&self, name: &str) -> Option<Arc<[Field]>> {
        self.open.get(name).map(|cursor| cursor.columns.clone())
    }

    pub(crate) fn close(&mut self, name: &str) -> Result<()> {
        self.open.remove(name).map(drop).ok_or_else(|| unknown(name))
    }

    pub(crate) fn mark(&self) -> u64 {
        self.declared
    }

    pub(crate) fn close_since(&mut self, mark: u64) {
        self.open.retain(|_, cursor| cursor.number < mark);
    }

    pub(crate) fn end_transaction(&mut self) {
        self.open.retain(|_, cursor| cursor.hold);
    }
}

fn unknown(name: &str) -> Error {
    error!(INVALID_CURSOR_NAME, "cursor \"{name}\" does not exist")
}
