//! Streams of batches, and a way to write one as an ordinary loop.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures::StreamExt;
use futures::stream::{self, BoxStream};

use super::Batch;
use crate::error::Result;
use crate::lock;

pub(crate) type Batches = BoxStream<'static, Result<Batch>>;

/// Where a producer puts its output.
pub(crate) struct Sink(Arc<Mutex<Option<Batch>>>);

impl Sink {
    /// Returns when the next batch is requested, so nothing is computed ahead. An empty batch is
    /// dropped.
    pub(crate) async fn send(&self, batch: Batch) {
        let mut batch = Some(batch).filter(|batch| batch.rows > 0);
        poll_fn(|_| match batch.take() {
            None => Poll::Ready(()),
            batch => {
                *lock(&self.0) = batch;
                Poll::Pending
            }
        })
        .await;
    }

    pub(crate) async fn send_all(&self, mut batches: Batches) -> Result<()> {
        while let Some(batch) = batches.next().await {
            self.send(batch?).await;
        }
        Ok(())
    }
}

/// The batches that a future sends. It must await each send directly.
pub(crate) fn produce<F: Future<Output = Result<()>> + Send + 'static>(
    producer: impl FnOnce(Sink) -> F,
) -> Batches {
    let slot = Arc::default();
    let mut running = Some(Box::pin(producer(Sink(Arc::clone(&slot)))));
    let batches = stream::poll_fn(move |context| {
        match running.as_mut().map(|future| future.as_mut().poll(context)) {
            None => Poll::Ready(None),
            Some(Poll::Pending) => lock(&slot)
                .take()
                .map_or(Poll::Pending, |batch| Poll::Ready(Some(Ok(batch)))),
            Some(Poll::Ready(result)) => {
                running = None;
                Poll::Ready(result.err().map(Err))
            }
        }
    });
    batches.boxed()
}
