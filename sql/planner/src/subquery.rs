//! Runs subquery expressions, once for each combination of outer values.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sql_types::codec::encode_row;
use sql_types::{Budget, Datum, Error, Memory, Result, row_size, sqlstate};

use crate::eval::any;
use crate::{Context, Runtime, Subquery, SubqueryKind};

/// Results of correlated subqueries are no longer cached once they take this much memory, or an
/// eighth of the statement's limit.
const MAX_CORRELATED_BYTES: usize = 16 << 20;
/// The approximate size of a cache entry without its key and rows.
const ENTRY_BYTES: usize = 128;

type Rows = Arc<SubqueryRows>;

/// The result of a subquery. It counts against the statement's memory limit until it is dropped.
pub struct SubqueryRows {
    rows: Vec<Vec<Datum>>,
    _budget: Budget,
}

impl Deref for SubqueryRows {
    type Target = [Vec<Datum>];

    fn deref(&self) -> &Self::Target {
        &self.rows
    }
}

/// The subquery results of one statement execution.
pub struct SubqueryCache {
    entries: Mutex<Entries>,
    memory: Memory,
}

#[derive(Default)]
struct Entries {
    /// Keyed by the subquery's address and its encoded outer values. Holding the subquery keeps its
    /// address from being reused.
    results: HashMap<(usize, Vec<u8>), (Arc<Subquery>, Rows)>,
    correlated_bytes: usize,
}

impl SubqueryCache {
    /// An empty cache, whose results are charged to `memory`.
    pub fn new(memory: Memory) -> Self {
        Self {
            entries: Mutex::default(),
            memory,
        }
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves memory for a result, and also returns its size.
    fn charge(&self, key: &[u8], rows: Vec<Vec<Datum>>) -> Result<(Rows, usize)> {
        let mut budget = self.memory.budget();
        let bytes = ENTRY_BYTES + key.len() + rows.iter().map(|row| row_size(row)).sum::<usize>();
        budget.charge_bytes(bytes)?;
        Ok((
            Arc::new(SubqueryRows {
                rows,
                _budget: budget,
            }),
            bytes,
        ))
    }
}

fn has_null(row: &[Datum]) -> bool {
    row.iter().any(Datum::is_null)
}

impl Subquery {
    /// The rows for the given values of the outer columns.
    pub async fn rows(self: &Arc<Self>, outer: &[Datum], runtime: &dyn Runtime) -> Result<Rows> {
        // Equal values such as 1.0 and 1.00 can give different results, so the key is their exact
        // encoding.
        let mut key = (Arc::as_ptr(self).addr(), Vec::new());
        encode_row(outer, &mut key.1);
        if let Some((_, rows)) = runtime.subqueries().entries().results.get(&key) {
            return Ok(rows.clone());
        }
        let mut rows = runtime
            .query(&self.query.instantiate(&self.outer, outer))
            .await?;
        if self.kind == SubqueryKind::In {
            rows.sort_unstable_by(|left, right| {
                (has_null(left), left).cmp(&(has_null(right), right))
            });
            rows.dedup();
        }
        let cache = runtime.subqueries();
        let (rows, bytes) = cache.charge(&key.1, rows)?;
        let mut entries = cache.entries();
        if !outer.is_empty() {
            if self.is_volatile()
                || entries.correlated_bytes + bytes
                    > MAX_CORRELATED_BYTES.min(cache.memory.limit() / 8)
            {
                return Ok(rows);
            }
            entries.correlated_bytes += bytes;
        }
        Ok(entries
            .results
            .entry(key)
            .or_insert((self.clone(), rows))
            .1
            .clone())
    }

    pub(crate) async fn eval(
        self: &Arc<Self>,
        args: &[Datum],
        context: &Context<'_>,
        runtime: &dyn Runtime,
    ) -> Result<Datum> {
        let (operands, outer) = args.split_at(args.len() - self.outer.len());
        if self.side_effects().any() && self.stops_at_first_match() {
            return self.find_match(operands, outer, context, runtime).await;
        }
        let rows = self.rows(outer, runtime).await?;
        match &self.kind {
            SubqueryKind::Scalar if rows.len() > 1 => Err(Error::new(
                sqlstate::CARDINALITY_VIOLATION,
                "more than one row returned by a subquery used as an expression",
            )),
            SubqueryKind::Scalar => Ok(rows.first().map_or(Datum::Null, |row| row[0].clone())),
            SubqueryKind::Exists => Ok(Datum::Bool(!rows.is_empty())),
            SubqueryKind::Array
                if matches!(self.query.columns[0].ty, sql_types::Type::Array(_)) =>
            {
                Datum::stack(&rows.concat())
            }
            SubqueryKind::Array => Ok(Datum::Array(
                rows.iter().map(|row| row[0].clone()).collect(),
            )),
            SubqueryKind::In => Ok(membership(operands, &rows)),
            SubqueryKind::Any(test) => any(rows
                .iter()
                .map(|row| test.eval(&[operands, row].concat(), context))),
            SubqueryKind::Rows => Err(Error::internal("a relation was evaluated as a value")),
        }
    }

    /// Evaluates `IN` or `ANY` without the side effects of the rows after the first match.
    async fn find_match(
        self: &Arc<Self>,
        operands: &[Datum],
        outer: &[Datum],
        context: &Context<'_>,
        runtime: &dyn Runtime,
    ) -> Result<Datum> {
        let mut outcome = Datum::Bool(false);
        let mut visit = |row: &[Datum]| {
            let result = match &self.kind {
                SubqueryKind::Any(test) => test.eval(&[operands, row].concat(), context)?,
                _ => membership(operands, &[row.to_vec()]),
            };
            let is_match = result.as_bool();
            if is_match != Some(false) {
                outcome = result;
            }
            Ok(is_match == Some(true))
        };
        runtime.visit_rows(self, outer, &mut visit).await?;
        Ok(outcome)
    }
}

/// Three-valued `IN`. The rows are sorted, and those that contain NULL come last.
fn membership(wanted: &[Datum], rows: &[Vec<Datum>]) -> Datum {
    let searchable = if has_null(wanted) {
        0
    } else {
        rows.partition_point(|row| !has_null(row))
    };
    if rows[..searchable]
        .binary_search_by(|row| row[..].cmp(wanted))
        .is_ok()
    {
        return Datum::Bool(true);
    }
    let may_match = |row: &Vec<Datum>| {
        row.iter()
            .zip(wanted)
            .all(|(left, right)| left.is_null() || right.is_null() || left == right)
    };
    if rows[searchable..].iter().any(may_match) {
        Datum::Null
    } else {
        Datum::Bool(false)
    }
}
