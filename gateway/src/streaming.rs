//! Response bodies that a task produces.

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use hyper::body::Frame;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

/// The producer's end of a body. It buffers one frame, so a slow client applies backpressure.
pub(crate) struct BodySender(mpsc::Sender<Frame<Bytes>>);

impl BodySender {
    pub(crate) async fn send(&self, frame: Frame<Bytes>) {
        self.send_with(|| frame).await;
    }

    /// Sends a server-sent event. Compact JSON has no line breaks, so keys and values cannot forge
    /// one.
    pub(crate) async fn send_event(&self, name: &str, id: Option<i64>, data: serde_json::Value) {
        let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
        self.send(Frame::data(
            format!("event: {name}\n{id}data: {data}\n\n").into(),
        ))
        .await;
    }

    /// Makes the frame once there is space for it, so that nothing is lost if the call is
    /// cancelled.
    pub(crate) async fn send_with(&self, frame: impl FnOnce() -> Frame<Bytes>) {
        // If the body is gone, this task is about to be aborted.
        if let Ok(space) = self.0.reserve().await {
            space.send(frame());
        }
    }
}

/// Runs `produce` until it returns or the client goes away.
pub(crate) fn spawn<F: Future<Output = ()> + Send + 'static>(
    produce: impl FnOnce(BodySender) -> F,
) -> Body {
    let (sender, frames) = mpsc::channel(1);
    Body::new(TaskBody {
        frames,
        task: tokio::spawn(produce(BodySender(sender))).abort_handle(),
    })
}

struct TaskBody {
    frames: mpsc::Receiver<Frame<Bytes>>,
    task: AbortHandle,
}

impl HttpBody for TaskBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.frames.poll_recv(context).map(|frame| frame.map(Ok))
    }
}

impl Drop for TaskBody {
    fn drop(&mut self) {
        self.task.abort();
    }
}
