//! A condition variable for tasks on one thread.

use std::cell::RefCell;
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};

#[derive(Default)]
pub(crate) struct Signal(RefCell<Vec<Waker>>);

impl Signal {
    pub(crate) fn notify(&self) {
        self.0.borrow_mut().drain(..).for_each(Waker::wake);
    }

    /// Wakes the current task at the next notification.
    pub(crate) fn register(&self, cx: &Context<'_>) {
        let mut waiting = self.0.borrow_mut();
        // `Waker::will_wake` also compares vtable addresses, which differ between codegen units.
        if !waiting
            .iter()
            .any(|waker| waker.data() == cx.waker().data())
        {
            waiting.push(cx.waker().clone());
        }
    }

    pub(crate) async fn wait_for<T>(&self, mut value: impl FnMut() -> Option<T>) -> T {
        poll_fn(|cx| match value() {
            Some(value) => Poll::Ready(value),
            None => {
                self.register(cx);
                Poll::Pending
            }
        })
        .await
    }

    pub(crate) async fn wait_until(&self, mut condition: impl FnMut() -> bool) {
        self.wait_for(|| condition().then_some(())).await;
    }
}
