//! SQL cursors. Rows are computed as they are fetched. Those that a cursor holds count toward the
//! session's memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use sql_types::{Budget, Error, Memory, Result, TypeArena};

use crate::evaluation::restart::without_restart;
use crate::evaluation::{Context, Rows, Scope};
use crate::foundation::{Field, Row};
use crate::syntax::Direction;

const CURSORS_MAX: usize = 1000;

#[derive(Default)]
pub(crate) struct Cursors {
    open: BTreeMap<String, Cursor>,
    activity: CursorActivity,
}

/// How many cursors a session has declared, and how many fetches it has run.
#[derive(Clone, Copy, Default)]
pub(crate) struct CursorActivity {
    declared: u64,
    fetches: u64,
}

struct Cursor {
    number: u64,
    /// The session's count of fetches after this cursor's last one.
    last_fetch: u64,
    hold: bool,
    columns: Arc<[Field]>,
    /// Keeps the types of its columns and rows. It is the session's arena while the transaction
    /// lasts, because a fetch may run routines that define more.
    types: TypeArena,
    /// `None` during a fetch, and after one has failed.
    window: Option<Window>,
}

/// The part of a cursor's result that has been computed and not discarded.
pub(crate) struct Window {
    rest: Option<Rows>,
    /// Whether `rest` has been computed, and only waits in a temporary file.
    is_complete: bool,
    rows: VecDeque<Row>,
    discarded: i64,
    /// The current row, from 1. Zero is before the first row, and one more than their number is
    /// after the last.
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

impl Scope {
    /// Moves a cursor. Without `returns_rows`, it only counts them.
    pub(crate) async fn fetch(
        &self,
        name: &str,
        direction: Direction,
        returns_rows: bool,
    ) -> Result<Fetched> {
        let (number, columns, mut window) = self
            .session
            .variables()
            .cursors
            .take_window(name, &self.types)?;
        let mut fetched = Fetched {
            columns,
            count: 0,
            rows: Vec::new(),
        };
        let mut budget = self.memory.budget();
        let visit = |row: &Row| {
            fetched.count += 1;
            if returns_rows {
                budget
                    .charge_row(row)
                    .map(|()| fetched.rows.push(row.clone()))
            } else {
                Ok(())
            }
        };
        let _fetching = self.begin_fetch();
        window
            .fetch(direction, visit)
            .await
            .map_err(without_restart)?;
        self.session
            .variables()
            .cursors
            .return_window(name, number, window);
        Ok(fetched)
    }

    /// Computes the remaining rows of a cursor that outlives its transaction.
    pub(crate) async fn complete_cursor(&self, name: &str) -> Result<()> {
        let (number, _, mut window) = self
            .session
            .variables()
            .cursors
            .take_window(name, &self.types)?;
        let _fetching = self.begin_fetch();
        // The rows count toward the session's memory, because they outlive the statement.
        let holding = Scope {
            memory: self.session.memory.clone(),
            ..self.clone()
        };
        window
            .complete(&holding.context())
            .await
            .map_err(without_restart)?;
        self.session
            .variables()
            .cursors
            .return_window(name, number, window);
        Ok(())
    }
}

impl Window {
    /// Takes the first batch, which may have been computed already.
    pub(crate) async fn new(mut rows: Rows, scroll: Option<bool>, memory: &Memory) -> Result<Self> {
        let first = rows.next_batch().await?;
        let rest = first.is_some().then_some(rows);
        let mut window = Self {
            rest,
            is_complete: false,
            rows: VecDeque::new(),
            discarded: 0,
            position: 0,
            scroll,
            memory: memory.clone(),
            budget: memory.budget(),
        };
        window.append(first.unwrap_or_default()).map(|()| window)
    }

    async fn fetch(
        &mut self,
        direction: Direction,
        mut visit: impl FnMut(&Row) -> Result<()>,
    ) -> Result<()> {
        let target = match direction {
            Direction::Count(count) if count != 0 => {
                for _ in 0..count.unsigned_abs() {
                    let Some(row) = self.seek(self.position + count.signum()).await? else {
                        break;
                    };
                    visit(row)?;
                }
                return Ok(());
            }
            Direction::Count(offset) | Direction::Relative(offset) => {
                self.position.saturating_add(offset)
            }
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
            return Err(error!(
                OBJECT_NOT_IN_PREREQUISITE_STATE,
                "cursor can only scan forward"
            )
            .with_hint("Declare it with SCROLL."));
        }
        self.position = target.clamp(0, self.computed() + 1);
        Ok(usize::try_from(self.position - self.discarded - 1)
            .ok()
            .and_then(|index| self.rows.get(index)))
    }

    async fn complete(&mut self, context: &Context) -> Result<()> {
        self.is_complete = true;
        let Some(rest) = self.rest.take() else {
            return Ok(());
        };
        match rest.complete(context).await? {
            Rows::Ready(rows) => {
                rows.iter()
                    .try_for_each(|row| self.budget.charge_row(row))?;
                self.rows.extend(rows);
            }
            spilled => self.rest = Some(spilled),
        }
        Ok(())
    }

    fn computed(&self) -> i64 {
        self.discarded + self.rows.len() as i64
    }

    /// The cursor has passed all earlier rows.
    fn append(&mut self, batch: Vec<Row>) -> Result<()> {
        let bytes: usize = batch.iter().map(|row| sql_types::row_size(row)).sum();
        // The margin lets the session go on preparing statements.
        if self.scroll.is_none()
            && !self.rows.is_empty()
            && self.memory.check(bytes + self.budget.bytes() / 16).is_err()
        {
            self.scroll = Some(false);
        }
        if self.scroll == Some(false) {
            self.discarded = self.computed();
            self.rows = VecDeque::new();
            self.budget.clear();
        }
        self.budget
            .charge_bytes(bytes)
            .map(|()| self.rows.extend(batch))
    }
}

impl Cursors {
    pub(crate) fn list(&self) -> Vec<(String, bool)> {
        self.open
            .iter()
            .map(|(name, cursor)| (name.clone(), cursor.hold))
            .collect()
    }
    pub(crate) fn declare(
        &mut self,
        name: &str,
        hold: bool,
        columns: Arc<[Field]>,
        window: Window,
        types: &TypeArena,
    ) -> Result<()> {
        ensure!(
            !self.open.contains_key(name),
            DUPLICATE_CURSOR,
            "cursor \"{name}\" already exists"
        );
        ensure!(
            self.open.len() < CURSORS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "a session can have at most {CURSORS_MAX} cursors"
        );
        self.open.insert(
            name.to_owned(),
            Cursor {
                number: self.activity.declared,
                last_fetch: 0,
                hold,
                columns,
                types: types.clone(),
                window: Some(window),
            },
        );
        self.activity.declared += 1;
        Ok(())
    }

    /// Also returns the cursor's number and columns. `types` keeps what the rows need, in case they
    /// outlive the cursor.
    fn take_window(
        &mut self,
        name: &str,
        types: &TypeArena,
    ) -> Result<(u64, Arc<[Field]>, Window)> {
        let cursor = self.open.get_mut(name).ok_or_else(|| unknown(name))?;
        let window = cursor.window.take().ok_or_else(|| {
            error!(
                OBJECT_NOT_IN_PREREQUISITE_STATE,
                "portal \"{name}\" cannot be run"
            )
        })?;
        types.keep_all_of(&cursor.types);
        self.activity.fetches += 1;
        cursor.last_fetch = self.activity.fetches;
        Ok((cursor.number, cursor.columns.clone(), window))
    }

    /// The cursor's own query may have closed it, or declared another of its name.
    fn return_window(&mut self, name: &str, number: u64, window: Window) {
        if let Some(cursor) = self
            .open
            .get_mut(name)
            .filter(|cursor| cursor.number == number)
        {
            cursor.window = Some(window);
        }
    }

    /// The oldest cursor `WITH HOLD` whose query has not ended.
    pub(crate) fn next_incomplete(&self) -> Option<String> {
        let is_running = |cursor: &Cursor| {
            cursor
                .window
                .as_ref()
                .is_some_and(|window| window.rest.is_some() && !window.is_complete)
        };
        let incomplete = self
            .open
            .iter()
            .filter(|(_, cursor)| cursor.hold && is_running(cursor));
        incomplete
            .min_by_key(|(_, cursor)| cursor.number)
            .map(|(name, _)| name.clone())
    }

    pub(crate) fn columns(&self, name: &str) -> Option<Arc<[Field]>> {
        self.open.get(name).map(|cursor| cursor.columns.clone())
    }

    pub(crate) fn close(&mut self, name: &str) -> Result<()> {
        self.open
            .remove(name)
            .map(drop)
            .ok_or_else(|| unknown(name))
    }

    pub(crate) fn mark(&self) -> u64 {
        self.activity.declared
    }

    pub(crate) fn activity(&self) -> CursorActivity {
        self.activity
    }

    /// Whether a cursor that was open at that point has been fetched from since.
    pub(crate) fn has_moved_since(&self, point: CursorActivity) -> bool {
        self.open
            .values()
            .any(|cursor| cursor.number < point.declared && cursor.last_fetch > point.fetches)
    }

    pub(crate) fn close_since(&mut self, mark: u64) {
        self.open.retain(|_, cursor| cursor.number < mark);
    }

    pub(crate) fn end_transaction(&mut self) {
        self.open.retain(|_, cursor| cursor.hold);
        // These have all their rows now, and must not keep the types of later statements.
        for cursor in self.open.values_mut() {
            cursor.types.unshare();
        }
    }
}

fn unknown(name: &str) -> Error {
    error!(INVALID_CURSOR_NAME, "cursor \"{name}\" does not exist")
}
