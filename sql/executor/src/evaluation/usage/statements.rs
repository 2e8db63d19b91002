//! The totals behind `pg_stat_statements`.
//!
//! A parsed statement remembers its entry, so running it again takes neither the table's lock nor a
//! look at its text.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use futures::{StreamExt, stream};
use sql_planner::metadata::Oid;
use sql_storage::{KeyCounts, Transaction};
use sql_types::Result;

use super::normalize::normalize;
use super::{EXTENSION, evict};
use crate::evaluation::{Context, Rows, Scope};
use crate::foundation::{Row, lock};

const ENTRIES_MAX: usize = 5000;

/// Identifies a row of the view.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct StatementKey {
    /// Whose privileges applied.
    pub role: Arc<str>,
    /// Where it ran.
    pub database: Oid,
    /// The same for statements that differ only in their constants.
    pub query: i64,
}

/// Chooses the statements to forget.
pub type StatementFilter<'a> = &'a dyn Fn(&StatementKey) -> bool;

/// The successful executions of one statement. Times are in milliseconds.
#[derive(Clone, Copy, Default)]
#[allow(missing_docs, reason = "the fields are those of the view")]
pub struct StatementTotals {
    pub calls: u64,
    pub total_time: f64,
    pub min_time: f64,
    pub max_time: f64,
    pub mean_time: f64,
    /// The sum of the squared differences from the mean.
    pub squared_error: f64,
    pub rows: u64,
    pub keys_read: u64,
    pub keys_written: u64,
    last_end: i64,
}

struct Entry {
    key: StatementKey,
    /// The user whose share it counts toward. One user may have several roles.
    login: String,
    text: Arc<str>,
    totals: Mutex<StatementTotals>,
}

/// The statements of all databases.
#[derive(Default)]
pub(crate) struct Statements {
    entries: HashMap<StatementKey, Arc<Entry>>,
    evictions: u64,
    reset_time: Option<i64>,
}

/// The entry that a parsed statement was last counted in.
#[derive(Default)]
pub(crate) struct CachedEntry(Mutex<Weak<Entry>>);

impl CachedEntry {
    fn get(&self, scope: &Scope, sql: &str) -> Arc<Entry> {
        let role = scope
            .session
            .variables()
            .settings
            .current
            .identity
            .role
            .clone();
        if let Some(entry) = lock(&self.0)
            .upgrade()
            .filter(|entry| entry.key.role == role)
        {
            return entry;
        }
        let (query, text) = normalize(sql);
        let key = StatementKey {
            role,
            database: scope.catalog.database().oid,
            query,
        };
        let statements = &mut *lock(&scope.session.instance.statements);
        if statements.entries.len() >= ENTRIES_MAX && !statements.entries.contains_key(&key) {
            let use_of = |entry: &Arc<Entry>| {
                Some(lock(&entry.totals)).map(|totals| (totals.calls, totals.last_end))
            };
            evict(&mut statements.entries, |entry| &entry.login, use_of);
            statements.evictions += 1;
        }
        let new = || {
            Arc::new(Entry {
                key: key.clone(),
                login: scope.session.user.name.clone(),
                text: text.into(),
                totals: Mutex::default(),
            })
        };
        let entry = statements
            .entries
            .entry(key.clone())
            .or_insert_with(new)
            .clone();
        *lock(&self.0) = Arc::downgrade(&entry);
        entry
    }
}

/// An execution that has not been counted yet.
pub(crate) struct Execution {
    entry: Arc<Entry>,
    start: i64,
    transaction: Transaction,
    /// Those of the transaction before the statement.
    keys: KeyCounts,
}

impl Execution {
    /// `None` unless the database has the extension.
    pub(crate) fn new(
        scope: &Scope,
        cached: &CachedEntry,
        sql: &str,
        keys: KeyCounts,
    ) -> Option<Self> {
        scope.catalog.objects().extension(EXTENSION)?;
        Some(Self {
            entry: cached.get(scope, sql),
            start: scope.statement_time,
            transaction: scope.transaction.clone(),
            keys,
        })
    }

    /// Counts the execution when its rows have been read.
    pub(crate) fn finish_after(self, rows: &mut Rows) {
        let batches = match rows {
            Rows::Ready(rows) => return self.finish(rows.len() as u64),
            Rows::Stream(batches) => std::mem::replace(batches, stream::empty().boxed()),
        };
        let mut counter = RowCounter {
            execution: Some(self),
            rows: 0,
        };
        *rows = Rows::Stream(batches.inspect(move |batch| counter.add(batch)).boxed());
    }

    pub(crate) fn finish(self, rows: u64) {
        let now = sql_types::now();
        let keys = self.transaction.key_counts();
        let totals = &mut *lock(&self.entry.totals);
        let time = (now - self.start).max(0) as f64 / 1000.0;
        totals.calls += 1;
        totals.total_time += time;
        totals.min_time = if totals.calls == 1 {
            time
        } else {
            totals.min_time.min(time)
        };
        totals.max_time = totals.max_time.max(time);
        // Welford's method.
        let deviation = time - totals.mean_time;
        totals.mean_time += deviation / totals.calls as f64;
        totals.squared_error += deviation * (time - totals.mean_time);
        totals.rows += rows;
        // A procedure may have started another transaction.
        totals.keys_read += keys.read.saturating_sub(self.keys.read);
        totals.keys_written += keys.written.saturating_sub(self.keys.written);
        totals.last_end = now;
    }
}

/// Counts an execution when its stream is dropped, because a client need not read a portal to its
/// end.
struct RowCounter {
    execution: Option<Execution>,
    rows: u64,
}

impl RowCounter {
    fn add(&mut self, batch: &Result<Vec<Row>>) {
        match batch {
            Ok(rows) => self.rows += rows.len() as u64,
            Err(_) => self.execution = None,
        }
    }
}

impl Drop for RowCounter {
    fn drop(&mut self) {
        self.execution
            .take()
            .into_iter()
            .for_each(|execution| execution.finish(self.rows));
    }
}

impl Context {
    /// The statements that this process has run. Those of other roles have no text, unless the user
    /// may monitor them.
    pub fn statement_totals(&self) -> Vec<(StatementKey, Option<Arc<str>>, StatementTotals)> {
        let entries: Vec<_> = lock(&self.session().instance.statements)
            .entries
            .values()
            .cloned()
            .collect();
        let is_monitor = self.is_monitor();
        let text = |entry: &Entry| {
            (is_monitor || *entry.key.role == *self.user()).then(|| entry.text.clone())
        };
        entries
            .iter()
            .map(|entry| (entry.key.clone(), text(entry), *lock(&entry.totals)))
            .filter(|(.., totals)| totals.calls > 0)
            .collect()
    }

    /// How often statements have been evicted, and since when.
    pub fn statement_evictions(&self) -> (u64, i64) {
        let instance = &self.session().instance;
        let statements = lock(&instance.statements);
        (
            statements.evictions,
            statements.reset_time.unwrap_or(instance.start_time),
        )
    }

    /// Forgets some statements, or all.
    pub fn reset_statements(&self, filter: Option<StatementFilter>) -> Result<()> {
        ensure!(
            self.is_superuser(),
            INSUFFICIENT_PRIVILEGE,
            "permission denied for function pg_stat_statements_reset"
        );
        let mut statements = lock(&self.session().instance.statements);
        match filter {
            Some(is_chosen) => statements.entries.retain(|key, _| !is_chosen(key)),
            None => {
                *statements = Statements {
                    reset_time: Some(sql_types::now()),
                    ..Statements::default()
                }
            }
        }
        Ok(())
    }
}
