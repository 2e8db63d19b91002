//! Turns a statement with `RETURNING` into a stream, which changes each row only when its reader
//! asks for it.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures::{StreamExt, stream};
use sql_types::Result;

use crate::foundation::{Row, RowStream, lock};

/// Holds the row that the statement has returned and the reader has not taken.
#[derive(Clone, Default)]
pub(crate) struct Handoff(Arc<Mutex<Option<Row>>>);

impl Handoff {
    /// The rows that `statement` sends to a clone of this handoff.
    pub(crate) fn into_stream(
        self,
        statement: impl Future<Output = Result<()>> + Send + 'static,
    ) -> RowStream {
        let mut running = Some(Box::pin(statement));
        let batches = stream::poll_fn(move |task| {
            let Some(statement) = &mut running else {
                return Poll::Ready(None);
            };
            if let Poll::Ready(result) = statement.as_mut().poll(task) {
                running = None;
                return Poll::Ready(result.err().map(Err));
            }
            lock(&self.0)
                .take()
                .map_or(Poll::Pending, |row| Poll::Ready(Some(Ok(vec![row]))))
        });
        batches.boxed()
    }

    /// Returns when the reader asks for the next row. That polls the statement, so no waker is
    /// needed.
    pub(super) async fn send(&self, row: Row) {
        let unread = lock(&self.0).replace(row);
        assert!(unread.is_none(), "a statement sends one row at a time");
        poll_fn(|_| {
            if lock(&self.0).is_some() {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }
}
