//! SQL cursors. `DECLARE` computes the whole result, and it counts toward the session's memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use sql_planner::Budget;
use sql_types::{Error, Result};

use crate::syntax::Direction;
use crate::{Field, Row};

const CURSORS_MAX: usize = 1000;

#[derive(Default)]
pub(crate) struct Cursors {
    open: BTreeMap<String, Cursor>,
    declared: u64,
}

struct Cursor {
    number: u64,
    hold: bool,
    columns: Arc<[Field]>,
    rows: Vec<Row>,
    _budget: Budget,
    /// The current row, from 1. Zero is before the first row, and `rows.len() + 1` after the last.
    position: i64,
}

impl Cursors {
    pub(crate) fn declare(&mut self, name: &str, hold: bool, columns: Arc<[Field]>, rows: Vec<Row>, mut budget: Budget) -> Result<()> {
        ensure!(!self.open.contains_key(name), DUPLICATE_CURSOR, "cursor \"{name}\" already exists");
        ensure!(self.open.len() < CURSORS_MAX, PROGRAM_LIMIT_EXCEEDED, "a session can have at most {CURSORS_MAX} cursors");
        rows.iter().try_for_each(|row| budget.charge(row))?;
        self.open.insert(name.to_owned(), Cursor { number: self.declared, hold, columns, rows, _budget: budget, position: 0 });
        self.declared += 1;
        Ok(())
    }

    pub(crate) fn columns(&self, name: &str) -> Option<Arc<[Field]>> {
        self.open.get(name).map(|cursor| cursor.columns.clone())
    }

    pub(crate) fn fetch(&mut self, name: &str, direction: Direction) -> Result<(Arc<[Field]>, Vec<Row>)> {
        let cursor = self.open.get_mut(name).ok_or_else(|| unknown(name))?;
        let (from, end) = (cursor.position, cursor.rows.len() as i64 + 1);
        let target = match direction {
            Direction::Count(offset) | Direction::Relative(offset) => from.saturating_add(offset),
            Direction::Absolute(position @ 0..) => position,
            Direction::Absolute(from_end) => end + from_end,
        };
        cursor.position = target.clamp(0, end);
        let row = |position: i64| cursor.rows.get(usize::try_from(position - 1).ok()?).cloned();
        let rows = match direction {
            Direction::Count(1..) => (from + 1..=cursor.position).filter_map(row).collect(),
            Direction::Count(..=-1) => (cursor.position..from).rev().filter_map(row).collect(),
            _ => row(cursor.position).into_iter().collect(),
        };
        Ok((cursor.columns.clone(), rows))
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
