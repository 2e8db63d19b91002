//! The rows of a query, computed already or on demand.

use futures::{StreamExt, TryStreamExt, stream};
use sql_types::Result;

use super::Context;
use crate::foundation::{Row, RowStream};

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
        let mut rows = Vec::new();
        let mut budget = context.budget();
        while rows.len() < count
            && let Some(batch) = self.next_batch().await?
        {
            batch.iter().try_for_each(|row| budget.charge_row(row))?;
            rows.extend(batch);
        }
        Ok(rows)
    }
}
