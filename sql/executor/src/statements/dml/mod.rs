//! Statements that change rows.
//!
//! A [`Target`] fires triggers and routes rows to partitions. Every change then goes through a
//! [`Writer`], which maintains indexes and enforces constraints.

mod compound;
mod copy;
mod deferred;
mod derived;
mod exclusion;
mod foreign_keys;
mod handoff;
mod index_entries;
mod insert;
mod interleaving;
mod large_values;
mod merge;
mod modify;
mod routing;
mod row_checks;
mod target;
mod triggers;
mod upsert;
mod writer;

use sql_planner::{Assignment, Expr};
use sql_types::{Datum, Error, Result};

pub use self::copy::CopyIn;
pub(crate) use self::copy::copied_columns;
pub(crate) use self::deferred::{verify_deferred, verify_rows};
pub(crate) use self::handoff::Handoff;
pub(crate) use self::insert::{Insert, Queueable};
pub(crate) use self::interleaving::must_interleave;
pub(crate) use self::merge::Merge;
pub(crate) use self::modify::Modify;
pub(crate) use self::row_checks::format_values;
use self::target::Target;
pub(crate) use self::triggers::TriggerEvent;
pub(crate) use self::writer::{Writer, default_values};
use crate::catalog::rules::Rules;
use crate::evaluation::Context;
use crate::evaluation::row_store::RowStore;
use crate::foundation::Row;

/// Counts affected rows and evaluates `RETURNING` on them.
struct Returning<'a> {
    exprs: &'a [Expr],
    /// A shorter row is filled up with NULLs. After `ON CONFLICT DO UPDATE`, only an updated row is
    /// followed by the proposed one, from which `xmax` is computed.
    width: usize,
    count: u64,
    rows: RowStore,
    /// Takes each row instead of `rows`.
    handoff: Option<Handoff>,
}

impl<'a> Returning<'a> {
    fn new(context: &Context, exprs: &'a [Expr]) -> Self {
        Self {
            exprs,
            width: 0,
            count: 0,
            rows: RowStore::new(context),
            handoff: None,
        }
    }

    async fn add(&mut self, context: &Context, row: &[Datum]) -> Result<()> {
        self.count += 1;
        if !self.exprs.is_empty() {
            let mut row = std::borrow::Cow::Borrowed(row);
            if row.len() < self.width {
                row.to_mut().resize(self.width, Datum::Null);
            }
            let values = context.values(self.exprs, &row).await?;
            if let Some(handoff) = &self.handoff {
                handoff.send(values).await;
            } else {
                self.rows.push(values, context)?;
            }
        }
        Ok(())
    }
}

/// Applies a `SET` list. All of its expressions read the old row.
async fn assign(
    context: &Context,
    rules: &Rules,
    assignments: &[Assignment],
    old: &[Datum],
) -> Result<Row> {
    let mut new = old.to_vec();
    for Assignment { column, value } in assignments {
        new[*column] = match value {
            Some(expr) => context.value(expr, old).await?,
            None => Box::pin(default_values(context, rules, *column, 1))
                .await?
                .remove(0),
        };
    }
    Ok(new)
}

fn assigned_columns(assignments: &[Assignment]) -> Vec<usize> {
    assignments
        .iter()
        .map(|assignment| assignment.column)
        .collect()
}

fn concurrent_update() -> Error {
    error!(
        SERIALIZATION_FAILURE,
        "could not serialize access due to concurrent update"
    )
}
