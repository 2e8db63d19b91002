//! The results of statements.

use std::fmt;
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use sql_types::{Datum, Error, Result};

use super::dml::CopyIn;
use crate::evaluation::Context;

/// The values of one row.
pub type Row = Vec<Datum>;

/// Batches of rows.
pub type RowStream = BoxStream<'static, Result<Vec<Row>>>;

/// A column of a result.
pub type Field = sql_planner::OutputColumn;

/// Lower-case option names, each with no value, one value or a list of columns.
pub type CopyOptions = Vec<(String, Vec<String>)>;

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

/// A message that does not fail the statement.
pub struct Notice {
    /// `NOTICE` or `WARNING`.
    pub severity: &'static str,
    /// The code and text.
    pub error: Error,
}

/// The rows of a result.
pub enum Rows {
    /// Already computed.
    Ready(Vec<Row>),
    /// Computed on demand. Finish or drop the stream before the session's next statement.
    Stream(RowStream),
}

impl Rows {
    /// Takes the next rows, or `None` at the end.
    pub async fn next_batch(&mut self) -> Result<Option<Vec<Row>>> {
        match self {
            Self::Ready(rows) => Ok((!rows.is_empty()).then(|| std::mem::take(rows))),
            Self::Stream(stream) => stream.try_next().await,
        }
    }

    pub(crate) fn preceded_by(first: Vec<Row>, rest: RowStream) -> Self {
        Self::Stream(stream::iter([Ok(first)]).chain(rest).boxed())
    }

    pub(crate) fn into_stream(self) -> RowStream {
        match self {
            Self::Ready(rows) => stream::iter([Ok(rows)]).boxed(),
            Self::Stream(stream) => stream,
        }
    }

    pub(crate) async fn collect(mut self, context: &Context) -> Result<Vec<Row>> {
        self.take_at_least(usize::MAX, context).await
    }

    /// Takes whole batches until it has `count` rows. It returns fewer only at the end.
    pub(crate) async fn take_at_least(
        &mut self,
        count: usize,
        context: &Context,
    ) -> Result<Vec<Row>> {
        let (mut rows, mut budget) = (Vec::new(), context.budget());
        while rows.len() < count
            && let Some(batch) = self.next_batch().await?
        {
            batch.iter().try_for_each(|row| budget.charge(row))?;
            rows.extend(batch);
        }
        Ok(rows)
    }
}
