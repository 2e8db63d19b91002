//! Tasks and timers, multiplexed onto one future and one platform timer.
//!
//! The order in which tasks run is therefore the same on every executor, and dropping that future
//! cancels all of them. openraft spawns tasks and reads the clock without a context argument, so
//! the runtime is in a thread-local while it is polled.

mod signal;
mod time;

pub(crate) use signal::Signal;
pub(crate) use time::{Instant, Sleep, now, sleep, sleep_until, timeout};

use crate::platform::Platform;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;

struct Runtime {
    platform: Rc<dyn Platform>,
    spawned: RefCell<Vec<LocalBoxFuture<'static, ()>>>,
    timers: Rc<time::Timers>,
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<Runtime>>> = const { RefCell::new(None) };
}

fn with_current<T>(action: impl FnOnce(&Runtime) -> T) -> T {
    CURRENT.with_borrow(|current| {
        action(
            current
                .as_ref()
                .expect("called by a task of the replication shard"),
        )
    })
}

/// Runs `main` and the tasks that it spawns, until `main` returns.
pub(crate) async fn run<T: 'static>(
    platform: Rc<dyn Platform>,
    main: impl Future<Output = T> + 'static,
) -> T {
    let runtime = Rc::new(Runtime {
        platform,
        spawned: RefCell::default(),
        timers: Rc::default(),
    });
    let result = Rc::new(RefCell::new(None));
    let slot = result.clone();
    let mut tasks = FuturesUnordered::<LocalBoxFuture<()>>::new();
    tasks.push(Box::pin(
        async move { drop(slot.replace(Some(main.await))) },
    ));
    let mut alarm = None;
    let all = poll_fn(|cx| {
        CURRENT.set(Some(runtime.clone()));
        runtime.timers.fire();
        while result.borrow().is_none() {
            tasks.extend(runtime.spawned.take());
            if tasks.poll_next_unpin(cx).is_pending() && runtime.spawned.borrow().is_empty() {
                break;
            }
        }
        runtime.timers.arm(&mut alarm, &*runtime.platform, cx);
        CURRENT.set(None);
        result.take().map_or(Poll::Pending, Poll::Ready)
    });
    // tokio's cooperative budget would reorder the first polls of pipelined requests.
    tokio::task::unconstrained(all).await
}

pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) {
    with_current(|runtime| runtime.spawned.borrow_mut().push(Box::pin(task)));
}

pub(crate) fn random() -> u64 {
    with_current(|runtime| runtime.platform.random())
}

pub(crate) fn random_bytes(random: impl Fn() -> u64) -> [u8; 32] {
    let words = [(); 4].map(|()| random().to_le_bytes());
    std::array::from_fn(|at| words[at / 8][at % 8])
}

/// The output of whichever future finishes first, preferring `first`.
pub(crate) async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    futures_util::future::select(pin!(first), pin!(second))
        .await
        .factor_first()
        .0
}

/// Lets the other tasks run.
pub(crate) async fn yield_now() {
    let mut yielded = false;
    let once = poll_fn(|cx| {
        if std::mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    });
    once.await;
}
