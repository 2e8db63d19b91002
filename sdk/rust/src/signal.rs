//! A flag that is set once and can be awaited.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use tokio::sync::watch;

/// Reports a lost lease, or asks a worker to stop. Clones share the flag.
#[derive(Clone, Debug, Default)]
pub struct Signal(watch::Sender<bool>);

impl Signal {
    /// Sets the signal.
    pub fn set(&self) {
        self.0.send_replace(true);
    }

    /// Whether the signal is set.
    pub fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    /// Waits until the signal is set.
    pub async fn wait(&self) {
        self.0
            .subscribe()
            .wait_for(|set| *set)
            .await
            .expect("this signal keeps the channel open");
    }

    /// Runs `work`, or drops it and returns `None` once the signal is set.
    pub async fn unless_set<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut set = pin!(self.wait());
        let mut work = pin!(work);
        poll_fn(|context| {
            if set.as_mut().poll(context).is_ready() {
                Poll::Ready(None)
            } else {
                work.as_mut().poll(context).map(Some)
            }
        })
        .await
    }
}

/// Sets a signal when it is dropped.
#[derive(Debug)]
pub(crate) struct SetOnDrop(pub(crate) Signal);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.set();
    }
}
