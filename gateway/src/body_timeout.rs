//! Enforces a minimum transfer rate on request bodies, so that slow senders cannot hold resources
//! indefinitely.

use axum::body::{Body, HttpBody};
use axum::http::Request;
use hyper::body::{Bytes, Frame, SizeHint};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep};

/// How far a sender may fall behind.
const BEHIND_MAX: Duration = Duration::from_secs(10);

/// Minimum average transfer rate.
const BYTES_PER_SECOND_MIN: u32 = 16 * 1024;

/// A body with a deadline for its next frame.
struct Paced {
    body: Body,
    /// Armed by the first pending read, so that the gateway's own queueing does not count against
    /// the client.
    due: Option<Pin<Box<Sleep>>>,
    is_late: Late,
}

/// Set when a body times out.
#[derive(Clone, Debug, Default)]
pub(crate) struct Late(Arc<AtomicBool>);

impl Late {
    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Relaxed)
    }
}

/// Applies the minimum rate to the request's body.
pub(crate) fn pace(request: Request<Body>) -> (Request<Body>, Late) {
    let late = Late::default();
    let is_late = late.clone();
    (
        request.map(|body| {
            if body.is_end_stream() {
                body
            } else {
                Body::new(Paced {
                    body,
                    due: None,
                    is_late,
                })
            }
        }),
        late,
    )
}

impl HttpBody for Paced {
    type Data = Bytes;
    type Error = axum::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::BoxError>>> {
        let Paced { body, due, is_late } = &mut *self;
        if let Poll::Ready(frame) = Pin::new(body).poll_frame(context) {
            let bytes = frame
                .as_ref()
                .and_then(|frame| frame.as_ref().ok()?.data_ref())
                .map_or(0, Bytes::len);
            if let Some(due) = due {
                let earned = Duration::from_secs(bytes as u64) / BYTES_PER_SECOND_MIN;
                let next = (due.deadline() + earned).min(Instant::now() + BEHIND_MAX);
                due.as_mut().reset(next);
            }
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        }
        ready!(
            due.get_or_insert_with(|| Box::pin(sleep(BEHIND_MAX)))
                .as_mut()
                .poll(context)
        );
        is_late.0.store(true, Relaxed);
        Poll::Ready(Some(Err("timed out receiving the request body".into())))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::to_bytes;
    use tokio::sync::mpsc;
    use tokio_stream::StreamExt;
    use tokio_stream::wrappers::ReceiverStream;

    /// What becomes of a body that comes in so many pieces of so many bytes, with so many seconds
    /// before each, and how long that takes.
    async fn send(pieces: usize, bytes: usize, seconds: u64) -> (bool, bool, u64) {
        let (sender, receiver) = mpsc::channel::<Bytes>(1);
        let body =
            Body::from_stream(ReceiverStream::new(receiver).map(Ok::<_, std::convert::Infallible>));
        let (request, late) = pace(Request::new(body));
        tokio::spawn(async move {
            for _ in 0..pieces {
                if seconds > 0 {
                    sleep(Duration::from_secs(seconds)).await;
                }
                if sender.send(vec![0; bytes].into()).await.is_err() {
                    return;
                }
            }
        });
        let begun = Instant::now();
        let is_complete = to_bytes(request.into_body(), usize::MAX)
            .await
            .is_ok_and(|all| all.len() == pieces * bytes);
        (is_complete, late.is_set(), begun.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_must_arrive_at_the_minimum_rate() {
        assert_eq!(send(1000, 1, 0).await, (true, false, 0), "small pieces");
        assert_eq!(
            send(60, 32 * 1024, 2).await,
            (true, false, 120),
            "slowly, for long"
        );
        assert_eq!(send(1, 1, 9).await, (true, false, 9), "after a while");
        assert_eq!(send(1000, 1, 1).await, (false, true, 10), "for ever");
        assert_eq!(
            send(1000, 8 * 1024, 1).await,
            (false, true, 19),
            "at half the pace"
        );
        assert_eq!(send(1, 0, 100).await, (false, true, 10), "never");
    }
}
