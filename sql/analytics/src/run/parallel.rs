//! Reads the streams of an operator on several threads.

use std::sync::Arc;

use futures::channel::mpsc;
use futures::{FutureExt, SinkExt, StreamExt, stream};
use tokio::task::JoinSet;

use super::Frame;
use crate::batch::{Batches, Column, produce};
use crate::error::{Failure, Result};
use crate::lock;
use crate::operator::Tree;

/// Streams that each take the next batch of `input` when they need one.
pub(super) fn share(input: Batches, count: usize) -> Vec<Batches> {
    if count == 1 {
        return vec![input];
    }
    let input = Arc::new(tokio::sync::Mutex::new(input.fuse()));
    let reader = || {
        let batches = stream::unfold(input.clone(), |input| async move {
            let next = input.lock().await.next().await?;
            Some((next, input))
        });
        batches.boxed()
    };
    std::iter::repeat_with(reader).take(count).collect()
}

/// The streams that a future returns. The first to be read runs it. Any beyond its result are
/// empty.
pub(super) fn deferred(
    count: usize,
    open: impl Future<Output = Result<Vec<Batches>>> + Send + 'static,
) -> Vec<Batches> {
    let opened = open
        .map(|streams| streams.map(|streams| Arc::new(std::sync::Mutex::new(streams))))
        .boxed()
        .shared();
    let reader = |opened| {
        produce(|sink| async move {
            let streams: Result<Arc<std::sync::Mutex<Vec<Batches>>>> = opened.await;
            let own = lock(&*streams?).pop();
            sink.send_all(own.unwrap_or_else(|| stream::empty().boxed()))
                .await
        })
    };
    std::iter::repeat_n(opened, count).map(reader).collect()
}

impl Frame {
    /// Uses the workers that are free. The statement's own thread always takes part.
    pub(super) fn gather(&self, input: &Tree, workers: usize, outputs: &[Column]) -> Batches {
        let frame = self.clone();
        let input = input.clone();
        let outputs = outputs.to_vec();
        produce(move |sink| async move {
            let free = std::iter::from_fn(|| {
                frame
                    .execution
                    .resources
                    .workers
                    .clone()
                    .try_acquire_owned()
                    .ok()
            });
            let permits: Vec<_> = free.take(workers).collect();
            let mut streams = frame
                .with_streams(permits.len() + 1)
                .start(&input, &outputs)?;
            // Dropping the set stops the workers.
            let own = streams.remove(0);
            let (sender, results) = mpsc::channel(1);
            let mut tasks = JoinSet::new();
            for ((stream, mut sender), permit) in streams
                .into_iter()
                .zip(std::iter::repeat(sender))
                .zip(permits)
            {
                tasks.spawn(sql_executor::with_offloading(async move {
                    sql_executor::leave_io_thread().await;
                    _ = sender.send_all(&mut stream.map(Ok)).await;
                    drop(permit);
                }));
            }
            sink.send_all(stream::select(own, results).boxed()).await?;
            // A worker that panicked has closed its channel too.
            while let Some(ended) = tasks.join_next().await {
                ended.map_err(Failure::internal)?;
            }
            Ok(())
        })
    }
}
