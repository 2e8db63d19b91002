//! Runs an aggregation that has too many rows or groups for one result.
//!
//! It takes several passes over the matches. Each collects a *window*: the rows or groups that
//! follow the previous one in the order of their keys, as many as fit. So the shards keep no state
//! between passes, and a cursor survives a failover or a move in another group.

use super::output::{Page, run_steps};
use super::partial::check_size;
use super::plan::{Collector, Form, Step};
use super::row::{Budget, Row};
use super::summary::Origin;
use crate::args::at_most;
use crate::limits::ROWS_MAX;
use crate::{Partial, Plan, Verb};
use store::{Error, Result};

/// An aggregation between two passes.
#[derive(Debug)]
pub struct Stream {
    /// The plan of the next pass.
    plan: Plan,
    /// The steps that each window passes on its own. Their limits count down.
    leading: Vec<Step>,
    /// The steps from the first that needs all rows.
    trailing: Vec<Step>,
    /// The rows so far, unless `trailing` starts with a `GROUPBY`.
    rows: Vec<Row>,
    /// The groups of that `GROUPBY`, and the number of rows in them.
    groups: Partial,
    grouped: usize,
    /// Groups so far, or the matches.
    collected: u64,
    /// Those that a `FILTER` among the leading steps has removed.
    rejected: u64,
    is_done: bool,
}

impl Plan {
    /// Whether a [`Stream`] can run this plan.
    pub fn can_stream(&self) -> bool {
        (self.verb, self.form) == (Verb::Aggregate, Form::Rows)
            && self.query.knn.is_none()
            && !self.is_profiled
            && !matches!(self.collector, Collector::Corpus)
    }

    pub(super) fn enter_window(&mut self, start: Vec<u8>) -> Result<()> {
        if !self.can_stream() {
            return Err(Error::syntax("this query has no windows"));
        }
        match &mut self.collector {
            Collector::Groups(by) => by.summarize(),
            // The window and the `LIMIT` step take the place of the count.
            Collector::Top(_, count @ 1..) => *count = usize::MAX,
            Collector::Top(..) | Collector::Corpus => {}
        }
        self.window = Some(start);
        Ok(())
    }
}

impl Stream {
    /// # Errors
    /// Unless the plan [can stream](Plan::can_stream).
    pub fn new(mut plan: Plan) -> Result<Stream> {
        plan.enter_window(Vec::new())?;
        let mut leading = plan.steps.clone();
        let needs_all_rows = |step: &Step| matches!(step, Step::Sort(_) | Step::Group(_));
        let barrier = leading.iter().position(needs_all_rows);
        let mut trailing = leading.split_off(barrier.unwrap_or(leading.len()));
        if let Some(Step::Group(by)) = trailing.first_mut() {
            by.summarize();
        }
        Ok(Stream {
            plan,
            leading,
            trailing,
            rows: Vec::new(),
            groups: Partial::default(),
            grouped: 0,
            collected: 0,
            rejected: 0,
            is_done: false,
        })
    }

    /// What the shards must run next.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Whether the last rows have been returned.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// Takes the merged result of [`Stream::plan`]. Returns the whole result after the last pass,
    /// or for a cursor the next rows as soon as there are some.
    pub fn absorb(&mut self, mut merged: Partial) -> Result<Option<Page>> {
        let next_start = merged.window.take().and_then(|window| window.end);
        self.is_done = next_start.is_none();
        self.plan.window = next_start;
        let budget = &mut Budget::default();
        let rows = match &self.plan.collector {
            Collector::Groups(by) => {
                let groups = by.reduce(merged, budget)?;
                self.collected += groups.len() as u64;
                groups
            }
            _ => {
                self.collected = merged.total;
                merged.rows.into_values().collect()
            }
        };
        let rows = self.run_leading(rows, budget)?;
        self.keep(rows, budget)?;
        let is_paged = self.plan.paging.is_some() && self.trailing.is_empty();
        if !self.is_done && (!is_paged || self.rows.is_empty()) {
            return Ok(None);
        }
        let mut total = self.collected.saturating_sub(self.rejected);
        let mut rows = std::mem::take(&mut self.rows);
        let mut steps = &self.trailing[..];
        if let [Step::Group(by), rest @ ..] = steps {
            rows = by.reduce(std::mem::take(&mut self.groups), budget)?;
            total = rows.len() as u64;
            steps = rest;
        }
        let (total, rows) = run_steps(&self.plan, steps, (total, rows), budget)?;
        Page::of(&self.plan, total, rows).map(Some)
    }

    fn run_leading(&mut self, mut rows: Vec<Row>, budget: &mut Budget) -> Result<Vec<Row>> {
        for step in &mut self.leading {
            let before = rows.len();
            let steps = std::slice::from_ref(&*step);
            (_, rows) = run_steps(&self.plan, steps, (before as u64, rows), budget)?;
            match step {
                Step::Limit { offset, count } => {
                    *offset = offset.saturating_sub(before);
                    *count -= rows.len();
                    // Groups are counted to the end, for the total.
                    let knows_total = matches!(self.plan.collector, Collector::Top(..));
                    self.is_done |= *count == 0 && knows_total;
                }
                _ => self.rejected += (before - rows.len()) as u64,
            }
        }
        Ok(rows)
    }

    /// Keeps what the trailing steps need of a window's rows.
    fn keep(&mut self, rows: Vec<Row>, budget: &mut Budget) -> Result<()> {
        if let Some(Step::Group(by)) = self.trailing.first() {
            for row in &rows {
                let origin = Origin {
                    position: self.grouped,
                    key: &row.key,
                };
                let cell = |column: usize| Ok(row.cells[column].map(|bytes| bytes));
                by.accumulate(&mut self.groups, cell, origin, budget)?;
                self.grouped += 1;
            }
            return Ok(());
        }
        self.rows.extend(rows);
        if let [sort @ Step::Sort(_), Step::Limit { offset, count }, ..] = &self.trailing[..] {
            let all = (0, std::mem::take(&mut self.rows));
            (_, self.rows) = run_steps(&self.plan, std::slice::from_ref(sort), all, budget)?;
            self.rows.truncate(offset.saturating_add(*count));
        }
        at_most(
            self.rows.len(),
            ROWS_MAX,
            "rows in a result; add a LIMIT, or read them with WITHCURSOR",
        )?;
        check_size(self.rows.iter().map(Row::bytes).sum())
    }
}
