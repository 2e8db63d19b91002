//! The results of statements.

use std::fmt;
use std::sync::Arc;

use sql_types::{Result, Type};

use super::dml::CopyIn;
use super::plan::Plan;
use crate::evaluation::{Context, Rows};
use crate::foundation::Field;
use crate::syntax::{CopyOptions, ExplainOptions};

/// What the client receives for a statement.
pub enum Outcome {
    /// The statement was empty.
    Empty,
    /// The statement returns no rows.
    Done(Tag),
    /// A result set.
    Rows {
        /// Its columns.
        columns: Arc<[Field]>,
        /// Its rows.
        rows: Rows,
        /// The command tag without the row count.
        command: &'static str,
    },
    /// The client now sends rows.
    CopyIn {
        /// Where the rows go.
        target: CopyIn,
        /// Their format.
        options: CopyOptions,
    },
    /// Rows to send in a `COPY` format.
    CopyOut {
        /// The columns.
        columns: Arc<[Field]>,
        /// The rows.
        rows: Rows,
        /// Their format.
        options: CopyOptions,
    },
    /// The caller must drop the named protocol-level statement, or all of them.
    Deallocate(Option<String>, Tag),
}

impl Outcome {
    /// The result of `EXPLAIN`.
    pub(crate) async fn explained(
        plan: &Plan,
        context: &Context,
        options: ExplainOptions,
    ) -> Result<Self> {
        let lines = plan.explain(context, options).await?;
        Ok(Self::Rows {
            columns: explain_columns(options.json),
            rows: Rows::Ready(lines.into_iter().map(|line| vec![line.into()]).collect()),
            command: "EXPLAIN",
        })
    }

    pub(crate) fn done(command: &'static str) -> Self {
        Self::Done(Tag {
            command,
            rows: None,
        })
    }
}

/// A command completion tag.
#[derive(Clone, Copy, Debug)]
pub struct Tag {
    /// For example `CREATE TABLE` or `INSERT 0`.
    pub command: &'static str,
    /// The number of rows affected.
    pub rows: Option<u64>,
}

impl fmt::Display for Tag {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.command)?;
        self.rows
            .map_or(Ok(()), |rows| write!(formatter, " {rows}"))
    }
}

pub(crate) fn explain_columns(is_json: bool) -> Arc<[Field]> {
    Arc::new([Field::new(
        0,
        "QUERY PLAN",
        if is_json { Type::Json } else { Type::Text },
    )])
}
