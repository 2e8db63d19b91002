//! Polls a future again at once if it has woken itself.
//!
//! The replication shard's tasks are all inside one future, and constantly wake each other. glommio
//! would go through its reactor for each of those wakeups, which takes two system calls.

use futures_util::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Wake, Waker};

/// After this many polls in a row, the executor gets to look for I/O.
const POLLS_MAX: usize = 8;

const IDLE: u8 = 0;
const POLLING: u8 = 1;
/// Woken since the last poll began.
const WOKEN: u8 = 2;

#[derive(Default)]
struct Wakeups {
    state: AtomicU8,
    executor: AtomicWaker,
}

impl Wake for Wakeups {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.state.swap(WOKEN, SeqCst) == IDLE {
            self.executor.wake();
        }
    }
}

pub(super) async fn settling<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    let wakeups = Arc::new(Wakeups::default());
    let waker = Waker::from(wakeups.clone());
    let poll = |executor: &mut Context<'_>| {
        wakeups.executor.register(executor.waker());
        for _ in 0..POLLS_MAX {
            wakeups.state.store(POLLING, SeqCst);
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            let has_settled = || {
                wakeups
                    .state
                    .compare_exchange(POLLING, IDLE, SeqCst, SeqCst)
                    .is_ok()
            };
            if polled.is_ready() || has_settled() {
                return polled;
            }
        }
        executor.waker().wake_by_ref();
        Poll::Pending
    };
    poll_fn(poll).await
}
