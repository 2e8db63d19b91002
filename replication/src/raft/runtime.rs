//! openraft's `AsyncRuntime` on [`crate::runtime`].
//!
//! tokio's channels need no tokio runtime. Its watch channel is not used, because it wakes
//! receivers in random order.

use crate::runtime::{self, Instant, Signal, Sleep};
use futures_util::future::{self, Either, FutureExt};
use openraft::rt;
use std::cell::{Cell, Ref, RefCell};
use std::convert::Infallible;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

#[derive(Debug)]
pub(super) struct Runtime;

/// Implements openraft's traits for tokio's types.
pub(super) struct Adapter<T>(T);

impl<T: Clone> Clone for Adapter<T> {
    fn clone(&self) -> Self {
        Adapter(self.0.clone())
    }
}

impl rt::Instant for Instant {
    fn now() -> Instant {
        runtime::now()
    }

    fn checked_add(&self, duration: Duration) -> Option<Instant> {
        let duration_ns = u64::try_from(duration.as_nanos()).ok()?;
        self.0.checked_add(duration_ns).map(Instant)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Instant> {
        let duration_ns = u64::try_from(duration.as_nanos()).ok()?;
        self.0.checked_sub(duration_ns).map(Instant)
    }
}

type Raced<F> = future::Select<Pin<Box<F>>, Sleep>;

impl rt::AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: 'static> = oneshot::Receiver<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = &'static str;
    type Timeout<R, F: Future<Output = R>> =
        future::Map<Raced<F>, fn(<Raced<F> as Future>::Output) -> Result<R, &'static str>>;
    type ThreadLocalRng = Runtime;
    type Mpsc = Runtime;
    type Watch = Runtime;
    type Oneshot = Runtime;
    type Mutex<T: 'static> = Adapter<tokio::sync::Mutex<T>>;

    fn spawn<F: Future + 'static>(future: F) -> oneshot::Receiver<F::Output> {
        let (sender, receiver) = oneshot::channel();
        runtime::spawn(future.map(|output| drop(sender.send(output))));
        receiver
    }

    fn sleep(duration: Duration) -> Sleep {
        runtime::sleep(duration)
    }

    fn sleep_until(deadline: Instant) -> Sleep {
        runtime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R>>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Self::timeout_at(runtime::now() + duration, future)
    }

    fn timeout_at<R, F: Future<Output = R>>(deadline: Instant, future: F) -> Self::Timeout<R, F> {
        future::select(Box::pin(future), runtime::sleep_until(deadline)).map(|first| match first {
            Either::Left((output, _)) => Ok(output),
            Either::Right(_) => Err("timed out"),
        })
    }

    /// A panic unwinds the whole runtime, so no task can observe it.
    fn is_panic(_: &Self::JoinError) -> bool {
        false
    }

    fn thread_rng() -> Runtime {
        Runtime
    }

    fn new(_: usize) -> Runtime {
        Runtime
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _: F) -> T {
        unreachable!("only openraft's own tests call this")
    }
}

impl rand_core::TryRng for Runtime {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(runtime::random() as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(runtime::random())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        bytes.fill_with(|| runtime::random() as u8);
        Ok(())
    }
}

impl rt::Mpsc for Runtime {
    type Sender<T> = Adapter<mpsc::Sender<T>>;
    type Receiver<T> = Adapter<mpsc::Receiver<T>>;
    type WeakSender<T> = Adapter<mpsc::WeakSender<T>>;

    fn channel<T>(capacity: usize) -> (Self::Sender<T>, Self::Receiver<T>) {
        let (sender, receiver) = mpsc::channel(capacity);
        (Adapter(sender), Adapter(receiver))
    }
}

impl<T> rt::MpscSender<Runtime, T> for Adapter<mpsc::Sender<T>> {
    async fn send(&self, message: T) -> Result<(), rt::SendError<T>> {
        self.0
            .send(message)
            .await
            .map_err(|error| rt::SendError(error.0))
    }

    fn downgrade(&self) -> Adapter<mpsc::WeakSender<T>> {
        Adapter(self.0.downgrade())
    }
}

impl<T> rt::MpscWeakSender<Runtime, T> for Adapter<mpsc::WeakSender<T>> {
    fn upgrade(&self) -> Option<Adapter<mpsc::Sender<T>>> {
        self.0.upgrade().map(Adapter)
    }
}

impl<T> rt::MpscReceiver<T> for Adapter<mpsc::Receiver<T>> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> {
        self.0.recv()
    }

    fn try_recv(&mut self) -> Result<T, rt::TryRecvError> {
        self.0.try_recv().map_err(|error| match error {
            mpsc::error::TryRecvError::Empty => rt::TryRecvError::Empty,
            mpsc::error::TryRecvError::Disconnected => rt::TryRecvError::Disconnected,
        })
    }
}

impl rt::Oneshot for Runtime {
    type Sender<T> = Adapter<oneshot::Sender<T>>;
    type Receiver<T> = oneshot::Receiver<T>;
    type ReceiverError = oneshot::error::RecvError;

    fn channel<T>() -> (Self::Sender<T>, Self::Receiver<T>) {
        let (sender, receiver) = oneshot::channel();
        (Adapter(sender), receiver)
    }
}

impl<T> rt::OneshotSender<T> for Adapter<oneshot::Sender<T>> {
    fn send(self, value: T) -> Result<(), T> {
        self.0.send(value)
    }
}

impl<T: 'static> rt::Mutex<T> for Adapter<tokio::sync::Mutex<T>> {
    type Guard<'a> = tokio::sync::MutexGuard<'a, T>;

    fn new(value: T) -> Self {
        Adapter(tokio::sync::Mutex::new(value))
    }

    fn lock(&self) -> impl Future<Output = Self::Guard<'_>> {
        self.0.lock()
    }
}

struct Watched<T> {
    value: RefCell<T>,
    version: Cell<u64>,
    changed: Signal,
}

/// Shared by a watch channel's senders. Dropping it closes the channel.
pub(super) struct Publisher<T>(Rc<Watched<T>>);

impl<T> Drop for Publisher<T> {
    fn drop(&mut self) {
        self.0.changed.notify();
    }
}

pub(super) struct Subscriber<T> {
    watched: Rc<Watched<T>>,
    publisher: Weak<Publisher<T>>,
    seen: u64,
}

impl<T> Clone for Subscriber<T> {
    fn clone(&self) -> Self {
        Subscriber {
            watched: self.watched.clone(),
            publisher: self.publisher.clone(),
            seen: self.seen,
        }
    }
}

impl rt::Watch for Runtime {
    type Sender<T> = Adapter<Rc<Publisher<T>>>;
    type Receiver<T> = Subscriber<T>;
    type Ref<'a, T: 'a> = Ref<'a, T>;

    fn channel<T>(value: T) -> (Self::Sender<T>, Subscriber<T>) {
        let watched = Rc::new(Watched {
            value: RefCell::new(value),
            version: Cell::new(0),
            changed: Signal::default(),
        });
        let sender = Adapter(Rc::new(Publisher(watched)));
        let receiver = rt::WatchSender::subscribe(&sender);
        (sender, receiver)
    }
}

impl<T> rt::WatchSender<Runtime, T> for Adapter<Rc<Publisher<T>>> {
    fn send(&self, value: T) -> Result<(), rt::watch::SendError<T>> {
        if Rc::strong_count(&self.0.0) == 1 {
            return Err(rt::watch::SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let watched = &self.0.0;
        let modified = modify(&mut watched.value.borrow_mut());
        if modified {
            watched.version.update(|version| version + 1);
            watched.changed.notify();
        }
        modified
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.0.0.value.borrow()
    }

    fn subscribe(&self) -> Subscriber<T> {
        Subscriber {
            watched: self.0.0.clone(),
            publisher: Rc::downgrade(&self.0),
            seen: self.0.0.version.get(),
        }
    }
}

impl<T> rt::WatchReceiver<Runtime, T> for Subscriber<T> {
    async fn changed(&mut self) -> Result<(), rt::RecvError> {
        let Watched {
            version, changed, ..
        } = &*self.watched;
        changed
            .wait_until(|| version.get() != self.seen || self.publisher.strong_count() == 0)
            .await;
        if std::mem::replace(&mut self.seen, version.get()) == version.get() {
            Err(rt::RecvError(()))
        } else {
            Ok(())
        }
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.watched.value.borrow()
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.seen = self.watched.version.get();
        self.watched.value.borrow()
    }
}
