//! The loops and cursors of PL/pgSQL.
//!
//! A query without side effects is read to its end before its first row is used. Any other is read
//! as in PostgreSQL.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use sql_storage::Nested;
use sql_types::{Budget, Datum, Result, Type};

use super::interpreter::{Flow, Interpreter};
use super::program::{Loop, Path, Source, Sql, Steps};
use super::runner::Consumer;
use crate::evaluation::restart::without_restart;
use crate::evaluation::session_state::cursors::{Fetched, Window};
use crate::evaluation::{Context, Rows};
use crate::foundation::Row;
use crate::syntax::Direction;

/// How many rows PostgreSQL fetches ahead for a loop, at first and then each time.
const FIRST_PREFETCH_ROWS: usize = 10;
const PREFETCH_ROWS: usize = 50;

/// The rows of a `FOR` loop that its body has not seen yet.
pub(super) struct LoopRows {
    fetched: VecDeque<Row>,
    rest: Option<Rows>,
    /// Whether `rest` has been computed, so that it needs no transaction.
    is_complete: bool,
    /// The query's statement, until the query has ended.
    running: Option<Nested>,
    budget: Budget,
}

impl LoopRows {
    fn next(&mut self, prefetch_rows: usize, context: &Context) -> Result<Option<Row>> {
        if self.fetched.is_empty() {
            self.budget.clear();
            self.fetch(prefetch_rows, context)?;
        }
        Ok(self.fetched.pop_front())
    }

    /// Whether the next row has yet to be computed, which may have side effects.
    fn must_run_query(&self) -> bool {
        self.fetched.is_empty() && self.rest.is_some() && !self.is_complete
    }

    fn fetch(&mut self, count: usize, context: &Context) -> Result<()> {
        let Some(rest) = &mut self.rest else {
            return Ok(());
        };
        let rows = context
            .wait(rest.take_at_least(count, context))
            .map_err(without_restart)?;
        if rows.len() < count {
            self.end_query();
        }
        rows.iter()
            .try_for_each(|row| self.budget.charge_row(row))?;
        self.fetched.extend(rows);
        Ok(())
    }

    fn complete(&mut self, context: &Context) -> Result<()> {
        if let Some(rest) = self.rest.take_if(|_| !self.is_complete) {
            let rest = context
                .wait(rest.complete(context))
                .map_err(without_restart)?;
            self.end_query();
            self.rest = Some(rest);
            self.is_complete = true;
        }
        Ok(())
    }

    /// Keeps what the query and the loop's body have written.
    fn end_query(&mut self) {
        self.rest = None;
        if let Some(statement) = self.running.take() {
            statement.finish();
        }
    }
}

impl Interpreter<'_> {
    pub(super) fn repeat(&mut self, label: &str, kind: &Loop, steps: &Steps) -> Result<Flow> {
        match kind {
            Loop::While(condition) => self.batched(|own| {
                while condition
                    .as_ref()
                    .map_or(Ok(true), |condition| own.is_true(condition))?
                {
                    if let ControlFlow::Break(flow) = own.iterate(label, steps)? {
                        return Ok(flow);
                    }
                }
                Ok(Flow::Next)
            }),
            Loop::Integers {
                name,
                is_reverse,
                bounds,
                step,
            } => {
                let mut integer = |expr| {
                    self.evaluate_as(expr, Type::Int4)?.as_int().ok_or_else(|| {
                        error!(
                            NULL_VALUE_NOT_ALLOWED,
                            "a bound or step of a FOR loop cannot be null"
                        )
                    })
                };
                let first = integer(&bounds[0])?;
                let last = integer(&bounds[1])?;
                let step = step.as_ref().map_or(Ok(1), integer)?;
                ensure!(
                    step > 0,
                    INVALID_PARAMETER_VALUE,
                    "BY value of FOR loop must be greater than zero"
                );
                let position = self.frame.declare(name, Type::Int4, Datum::Null);
                let sign = if *is_reverse { -1 } else { 1 };
                let values = (0..=(last - first) * sign)
                    .step_by(step as usize)
                    .map(|distance| first + distance * sign);
                self.for_each(label, steps, values, |own, value| {
                    own.frame
                        .store(&own.context, position, value.into(), Type::Int4)
                })
            }
            Loop::Rows(targets, source) => self.for_each_row(label, steps, targets, source),
            Loop::Elements {
                targets,
                slice,
                array,
            } => {
                let (array, ty) = self.evaluate(array)?;
                ensure!(
                    !array.is_null(),
                    NULL_VALUE_NOT_ALLOWED,
                    "FOREACH expression must not be null"
                );
                let element = ty.element().ok_or_else(|| {
                    error!(
                        DATATYPE_MISMATCH,
                        "FOREACH expression must yield an array, not type {ty}"
                    )
                })?;
                let (items, ty) = if *slice == 0 {
                    (array.as_array().unwrap_or_default().to_vec(), element)
                } else {
                    (array.slices(*slice)?, ty)
                };
                self.for_each(
                    label,
                    steps,
                    items.into_iter(),
                    |own, item| match &targets[..] {
                        [only] => own.frame.assign(&own.context, only, item, ty),
                        _ => targets
                            .iter()
                            .zip(item.fields())
                            .try_for_each(|(target, field)| {
                                own.frame.assign(
                                    &own.context,
                                    target,
                                    field.value.clone(),
                                    field.ty,
                                )
                            }),
                    },
                )
            }
        }
    }

    fn for_each_row(
        &mut self,
        label: &str,
        steps: &Steps,
        targets: &[Path],
        source: &Source,
    ) -> Result<Flow> {
        let is_cursor = matches!(source, Source::Cursor(..));
        let prefetches = self.is_atomic() && !is_cursor;
        let (first_rows, later_rows) = if prefetches {
            (FIRST_PREFETCH_ROWS, PREFETCH_ROWS)
        } else {
            (1, 1)
        };
        let mut executed = self.query(source, Consumer::Loop(first_rows))?;
        let columns = executed.columns.take().unwrap_or_default();
        if is_cursor {
            self.frame
                .declare(&targets[0][0], Type::Record, Datum::Null);
        }
        let position = self.loops.len();
        self.loops.push(LoopRows {
            fetched: std::mem::take(&mut executed.rows).into(),
            rest: executed.rest.take(),
            is_complete: executed.is_complete,
            running: executed.running.take(),
            budget: self.scope.memory.budget(),
        });
        let mut packed = None;
        let outcome = self.repeat_while(label, steps, |own| {
            if own.loops[position].must_run_query() {
                own.settle()?;
            }
            match own.loops[position].next(later_rows, &own.context)? {
                Some(row) => own
                    .assign_row(targets, &columns, &mut packed, row)
                    .map(|()| true),
                None => Ok(false),
            }
        });
        if outcome.is_ok() {
            self.loops[position].end_query();
        }
        self.loops.truncate(position);
        outcome
    }

    /// Computes the remaining rows of the enclosing loops, whose queries cannot outlive the
    /// transaction.
    pub(super) fn complete_loop_queries(&mut self) -> Result<()> {
        self.loops
            .iter_mut()
            .rev()
            .try_for_each(|rows| rows.complete(&self.context))
    }

    fn for_each<T>(
        &mut self,
        label: &str,
        steps: &Steps,
        mut items: impl Iterator<Item = T>,
        mut assign: impl FnMut(&mut Self, T) -> Result<()>,
    ) -> Result<Flow> {
        self.repeat_while(label, steps, |own| {
            items
                .next()
                .map_or(Ok(false), |item| assign(own, item).map(|()| true))
        })
    }

    /// `advance` assigns the loop's variables, or returns false at the end.
    fn repeat_while(
        &mut self,
        label: &str,
        steps: &Steps,
        mut advance: impl FnMut(&mut Self) -> Result<bool>,
    ) -> Result<Flow> {
        let mut is_found = false;
        let outcome = self.batched(|own| {
            while advance(own)? {
                is_found = true;
                if let ControlFlow::Break(flow) = own.iterate(label, steps)? {
                    return Ok(flow);
                }
            }
            Ok(Flow::Next)
        })?;
        self.frame.set_found(is_found);
        Ok(outcome)
    }

    fn iterate(&mut self, label: &str, steps: &Steps) -> Result<ControlFlow<Flow>> {
        Ok(match self.steps(steps)? {
            Flow::Next => ControlFlow::Continue(()),
            Flow::Exit(continues, target)
                if target.as_ref().is_none_or(|target| target == label) =>
            {
                if continues {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(Flow::Next)
                }
            }
            flow => ControlFlow::Break(flow),
        })
    }

    pub(super) fn cursor_name(&self, cursor: &Path) -> Result<String> {
        let name = self.frame.variables[self.frame.require(cursor)?.0]
            .value
            .get()
            .as_str();
        name.map(str::to_owned).ok_or_else(|| {
            error!(
                NULL_VALUE_NOT_ALLOWED,
                "cursor variable \"{}\" is null",
                cursor.join(".")
            )
        })
    }

    pub(super) fn open(&mut self, cursor: &Path, source: &Source) -> Result<()> {
        let mut executed = self.query(source, Consumer::Cursor)?;
        let session = self.scope.session.clone();
        let name = self.cursor_name(cursor).unwrap_or_else(|_| {
            format!(
                "<unnamed portal {}>",
                session.variables().cursors.mark() + 1
            )
        });
        let columns = executed.columns.take().unwrap_or_default();
        let rows = executed
            .rest
            .take()
            .unwrap_or_else(|| Rows::Ready(std::mem::take(&mut executed.rows)));
        let window = self
            .context
            .wait(Window::new(rows, None, &session.memory))?;
        session
            .variables()
            .cursors
            .declare(&name, false, columns, window, &self.scope.types)?;
        self.frame
            .assign(&self.context, cursor, name.into(), Type::RefCursor)
    }

    pub(super) fn fetch(
        &mut self,
        cursor: &Path,
        direction: fn(i64) -> Direction,
        count: &Sql,
        into: &[Path],
    ) -> Result<()> {
        let count = self
            .evaluate_as(count, Type::Int8)?
            .as_int()
            .ok_or_else(|| {
                error!(
                    NULL_VALUE_NOT_ALLOWED,
                    "relative or absolute cursor position is null"
                )
            })?;
        let name = self.cursor_name(cursor)?;
        let Fetched {
            columns,
            count,
            mut rows,
        } = self
            .context
            .wait(self.scope.fetch(&name, direction(count), !into.is_empty()))?;
        self.count(count);
        ensure!(
            into.is_empty() || rows.len() <= 1,
            FEATURE_NOT_SUPPORTED,
            "FETCH statement cannot return multiple rows"
        );
        self.assign_row(into, &columns, &mut None, rows.pop().unwrap_or_default())
    }
}
