//! Runs subquery expressions, once for each combination of outer values.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sql_types::encoding::encode_row;
use sql_types::{Datum, Error, Result, sqlstate};

use crate::eval::any;
use crate::{Context, Runtime, Subquery, SubqueryKind};

/// Results of correlated subqueries are no longer cached once they take this much memory.
const MAX_CORRELATED_BYTES: usize = 16 << 20;
/// The approximate size of a cache entry without its key and rows.
const ENTRY_BYTES: usize = 128;

type Rows = Arc<Vec<Vec<Datum>>>;

/// The subquery results of one statement execution.
#[derive(Default)]
pub struct SubqueryCache(Mutex<Entries>);

#[derive(Default)]
struct Entries {
    /// Keyed by the subquery's address and its encoded outer values. Holding the subquery keeps its address from being reused.
    results: HashMap<(usize, Vec<u8>), (Arc<Subquery>, Rows)>,
    correlated_bytes: usize,
    bytes: usize,
}

impl SubqueryCache {
    /// Sets the result of an uncorrelated subquery, whose own query then never runs.
    pub fn provide(&self, subquery: &Arc<Subquery>, rows: Vec<Vec<Datum>>) {
        let mut entries = self.entries();
        entries.bytes += rows.iter().flatten().map(Datum::memory_size).sum::<usize>();
        entries.results.insert((Arc::as_ptr(subquery).addr(), Vec::new()), (subquery.clone(), Arc::new(rows)));
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The memory that the cached results take.
    pub fn memory_size(&self) -> usize {
        self.entries().bytes
    }
}

fn has_null(row: &[Datum]) -> bool {
    row.iter().any(Datum::is_null)
}

impl Subquery {
    /// The rows for the given values of the outer columns.
    pub async fn rows(self: &Arc<Self>, outer: &[Datum], runtime: &dyn Runtime) -> Result<Rows> {
        // Equal values such as 1.0 and 1.00 can give different results, so the key is their exact encoding.
        let mut key = (Arc::as_ptr(self).addr(), Vec::new());
        encode_row(outer, &mut key.1);
        if let Some((_, rows)) = runtime.subqueries().entries().results.get(&key) {
            return Ok(rows.clone());
        }
        let mut rows = runtime.query(&self.query.instantiate(&self.outer, outer)).await?;
        if self.kind == SubqueryKind::In {
            rows.sort_unstable_by(|left, right| (has_null(left), left).cmp(&(has_null(right), right)));
            rows.dedup();
        }
        let bytes = ENTRY_BYTES + key.1.len() + size_of_val(&rows[..]) + rows.iter().flatten().map(Datum::memory_size).sum::<usize>();
        let mut entries = runtime.subqueries().entries();
        if !outer.is_empty() {
            if self.is_volatile() || entries.correlated_bytes + bytes > MAX_CORRELATED_BYTES {
                return Ok(Arc::new(rows));
            }
            entries.correlated_bytes += bytes;
        }
        entries.bytes += bytes;
        Ok(entries.results.entry(key).or_insert((self.clone(), Arc::new(rows))).1.clone())
    }

    pub(crate) async fn eval(self: &Arc<Self>, args: &[Datum], context: &Context<'_>, runtime: &dyn Runtime) -> Result<Datum> {
        let (operands, outer) = args.split_at(args.len() - self.outer.len());
        let rows = self.rows(outer, runtime).await?;
        match &self.kind {
            SubqueryKind::Scalar if rows.len() > 1 => {
                Err(Error::new(sqlstate::CARDINALITY_VIOLATION, "more than one row returned by a subquery used as an expression"))
            }
            SubqueryKind::Scalar => Ok(rows.first().map_or(Datum::Null, |row| row[0].clone())),
            SubqueryKind::Exists => Ok(Datum::Bool(!rows.is_empty())),
            SubqueryKind::Array => Ok(Datum::Array(rows.iter().map(|row| row[0].clone()).collect())),
            SubqueryKind::In => Ok(membership(operands, &rows)),
            SubqueryKind::Any(test) => any(rows.iter().map(|row| test.eval(&[operands, row].concat(), context))),
            SubqueryKind::Rows => Err(Error::internal("a relation was evaluated as a value")),
        }
    }
}

/// Three-valued `IN`. The rows are sorted, and those that contain NULL come last.
fn membership(wanted: &[Datum], rows: &[Vec<Datum>]) -> Datum {
    let searchable = if has_null(wanted) { 0 } else { rows.partition_point(|row| !has_null(row)) };
    if rows[..searchable].binary_search_by(|row| row[..].cmp(wanted)).is_ok() {
        return Datum::Bool(true);
    }
    let may_match = |row: &Vec<Datum>| row.iter().zip(wanted).all(|(left, right)| left.is_null() || right.is_null() || left == right);
    if rows[searchable..].iter().any(may_match) { Datum::Null } else { Datum::Bool(false) }
}
