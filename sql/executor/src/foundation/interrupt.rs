//! Cancellation and the statement timeout.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt};
use sql_types::Result;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::offload::{block_on, share_cpu};
use super::{RowStream, lock};

/// Cancels the statement that a session is running.
#[derive(Clone, Default)]
pub struct Canceller(Arc<Signal>);

#[derive(Default)]
struct Signal {
    cancelled: AtomicBool,
    wake: Notify,
    /// That of the newest statement.
    deadline: Mutex<Option<Instant>>,
}

impl Canceller {
    /// Has no effect on an idle session.
    pub fn cancel(&self) {
        self.0.cancelled.store(true, Ordering::SeqCst);
        self.0.wake.notify_waiters();
    }

    pub(crate) fn start_statement(&self, timeout: Option<Duration>) -> Interrupt {
        self.0.cancelled.store(false, Ordering::SeqCst);
        let deadline = timeout.map(|timeout| Instant::now() + timeout);
        *lock(&self.0.deadline) = deadline;
        self.interrupt(deadline)
    }

    pub(crate) fn interrupt(&self, deadline: Option<Instant>) -> Interrupt {
        Interrupt {
            signal: self.0.clone(),
            deadline,
            is_resumed: false,
        }
    }
}

/// The conditions that end one statement early.
#[derive(Clone)]
pub(crate) struct Interrupt {
    signal: Arc<Signal>,
    deadline: Option<Instant>,
    /// Later statements resume the work, each with its own timeout.
    pub(crate) is_resumed: bool,
}

impl Interrupt {
    fn deadline(&self) -> Option<Instant> {
        if self.is_resumed {
            *lock(&self.signal.deadline)
        } else {
            self.deadline
        }
    }

    /// The timeout does not apply to a commit.
    pub(crate) fn check_cancelled(&self) -> Result<()> {
        ensure!(
            !self.signal.cancelled.load(Ordering::SeqCst),
            QUERY_CANCELED,
            "canceling statement due to user request"
        );
        Ok(())
    }

    /// Long computations call this often, so it is also where they share their CPU.
    pub(crate) fn check(&self) -> Result<()> {
        let now = Instant::now();
        share_cpu(now.into_std());
        self.check_at(now)
    }

    fn check_at(&self, now: Instant) -> Result<()> {
        self.check_cancelled()?;
        ensure!(
            self.deadline().is_none_or(|at| now < at),
            QUERY_CANCELED,
            "canceling statement due to statement timeout"
        );
        Ok(())
    }

    /// Runs `work`, and drops it if the statement is interrupted.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = Result<T>> + Unpin) -> Result<T> {
        let interrupted = async {
            loop {
                let woken = self.signal.wake.notified();
                self.check_at(Instant::now())?;
                match self.deadline() {
                    Some(deadline) => _ = tokio::time::timeout_at(deadline, woken).await,
                    None => woken.await,
                }
            }
        };
        tokio::select! {
            biased;
            result = work => result,
            error = interrupted => error,
        }
    }

    /// Like [`Self::run`], for synchronous code. It blocks a thread that serves no other session.
    pub(crate) fn wait<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        block_on(self.run(Box::pin(work)))
    }

    pub(crate) fn stream(&self, rows: RowStream) -> RowStream {
        let batches =
            futures::stream::try_unfold((self.clone(), rows), |(interrupt, mut rows)| async move {
                interrupt.check()?;
                Ok(interrupt
                    .run(rows.try_next())
                    .await?
                    .map(|batch| (batch, (interrupt, rows))))
            });
        batches.boxed()
    }
}
