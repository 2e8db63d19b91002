//! Keeps statements off the threads that serve sockets.
//!
//! A connection's task starts each message on such a thread, because handing over costs as much as
//! a point query. Before any work whose time is not known to be short, it calls
//! [`leave_io_thread`]. Each further poll then first passes the thread's other tasks to a new
//! thread, so that it delays them no more than the operating system's scheduler does.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

/// How often a computation offers its CPU to other threads.
const YIELD_INTERVAL: Duration = Duration::from_micros(20);
/// A thread that keeps the CPU for longer is another computation.
const REQUEST_TIME: Duration = Duration::from_micros(300);

thread_local! {
    /// Whether the task that is being polled has asked to leave. `None` outside
    /// [`with_offloading`].
    static HAS_LEFT: Cell<Option<bool>> = const { Cell::new(None) };
    static NEXT_YIELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Runs a task within which [`leave_io_thread`] has an effect. It needs a multi-threaded runtime.
pub async fn with_offloading<T>(task: impl Future<Output = T>) -> T {
    let mut task = pin!(task);
    let mut has_left = false;
    poll_fn(|context| {
        let mut poll = || {
            HAS_LEFT.set(Some(has_left));
            (task.as_mut().poll(context), HAS_LEFT.take() == Some(true))
        };
        let result;
        (result, has_left) = if has_left {
            tokio::task::block_in_place(poll)
        } else {
            poll()
        };
        result
    })
    .await
}

/// Moves the task off the I/O threads, until it calls [`return_to_io_thread`].
pub async fn leave_io_thread() {
    poll_fn(|context| {
        if HAS_LEFT.get() != Some(false) {
            return Poll::Ready(());
        }
        HAS_LEFT.set(Some(true));
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Lets a waiting thread run, such as a core of the engine with a cache request. Linux would make
/// it wait for the rest of a time slice, which takes milliseconds. A lower priority would starve
/// the statement while it holds locks.
pub(crate) fn share_cpu(now: Instant) {
    if HAS_LEFT.get() == Some(true) && NEXT_YIELD.get().is_none_or(|next| next <= now) {
        std::thread::yield_now();
        // After giving way to another computation, this one runs as long.
        let resumed = Instant::now();
        NEXT_YIELD.set(Some(
            resumed + YIELD_INTERVAL + (resumed - now).saturating_sub(REQUEST_TIME),
        ));
    }
}

/// Runs a future from synchronous code. The thread's other tasks move to another first.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(work))
}

/// Takes effect when the task next waits.
pub fn return_to_io_thread() {
    HAS_LEFT.set(HAS_LEFT.get().map(|_| false));
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Barrier};

    use super::*;

    #[test]
    fn more_tasks_than_threads_can_block_at_once() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .build()
            .unwrap();
        let barrier = Arc::new(Barrier::new(8));
        let tasks = (0..8).map(|_| {
            let barrier = barrier.clone();
            runtime.spawn(with_offloading(async move {
                leave_io_thread().await;
                barrier.wait().is_leader()
            }))
        });
        let leaders = runtime
            .block_on(futures::future::try_join_all(tasks))
            .unwrap();
        assert_eq!(
            leaders.into_iter().filter(|is_leader| *is_leader).count(),
            1
        );
    }
}
