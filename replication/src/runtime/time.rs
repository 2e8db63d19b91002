//! Instants and timers on the platform's monotonic clock.

use super::{race, with_current};
use crate::platform::Platform;
use futures_util::future::{FutureExt, LocalBoxFuture};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// While the log is being written, some timer is always due within this time.
const BUSY_HORIZON: Duration = Duration::from_millis(50);

/// Nanoseconds on [`Platform::now_ns`]. Arithmetic saturates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Instant(pub(crate) u64);

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

impl Add<Duration> for Instant {
    type Output = Instant;

    fn add(self, duration: Duration) -> Instant {
        Instant(self.0.saturating_add(nanoseconds(duration)))
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;

    fn sub(self, duration: Duration) -> Instant {
        Instant(self.0.saturating_sub(nanoseconds(duration)))
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

#[derive(Default)]
pub(super) struct Timers {
    waiting: RefCell<BTreeMap<(Instant, u64), Waker>>,
    next_id: Cell<u64>,
}

impl Timers {
    pub(super) fn fire(&self) {
        let now = now();
        let mut waiting = self.waiting.borrow_mut();
        while let Some(timer) = waiting.first_entry().filter(|timer| timer.key().0 <= now) {
            timer.remove().wake();
        }
    }

    /// Makes the platform wake `cx` no later than the earliest deadline.
    pub(super) fn arm(
        &self,
        alarm: &mut Option<(Instant, LocalBoxFuture<'static, ()>)>,
        platform: &dyn Platform,
        cx: &mut Context<'_>,
    ) {
        let Some(&(earliest, _)) = self.waiting.borrow().keys().next() else {
            return;
        };
        // The alarm of a cancelled timer would wake an idle thread for nothing. A busy one wakes
        // sooner anyway, and keeps it.
        let is_adequate = |deadline: Instant| {
            deadline == earliest || deadline < earliest && earliest - now() <= BUSY_HORIZON
        };
        if alarm.as_mut().is_some_and(|(deadline, sleep)| {
            is_adequate(*deadline) && sleep.poll_unpin(cx).is_pending()
        }) {
            return;
        }
        let mut sleep = platform.sleep(earliest - now());
        *alarm = sleep
            .poll_unpin(cx)
            .is_pending()
            .then_some((earliest, sleep));
        if alarm.is_none() {
            cx.waker().wake_by_ref();
        }
    }
}

pub(crate) struct Sleep {
    timers: Rc<Timers>,
    key: (Instant, u64),
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if now() >= self.key.0 {
            return Poll::Ready(());
        }
        self.timers
            .waiting
            .borrow_mut()
            .insert(self.key, cx.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.timers.waiting.borrow_mut().remove(&self.key);
    }
}

pub(crate) fn now() -> Instant {
    Instant(with_current(|runtime| runtime.platform.now_ns()))
}

pub(crate) fn sleep_until(deadline: Instant) -> Sleep {
    let timers = with_current(|runtime| runtime.timers.clone());
    let id = timers.next_id.replace(timers.next_id.get() + 1);
    Sleep {
        timers,
        key: (deadline, id),
    }
}

pub(crate) fn sleep(duration: Duration) -> Sleep {
    sleep_until(now() + duration)
}

pub(crate) fn timeout<T>(
    limit: Duration,
    future: impl Future<Output = T>,
) -> impl Future<Output = Option<T>> {
    race(future.map(Some), sleep(limit).map(|()| None))
}
