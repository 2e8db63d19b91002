//! Lanes are the threads that send and receive the stream. Each serves a few cores.
//!
//! A platform without threads, such as the simulator, runs their tasks on the replication shard.

use crate::peer::PeerError;
use crate::platform::Platform;
use crate::runtime::{self, race, spawn};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use std::rc::Rc;
use tokio::sync::oneshot;

const CORES_PER_LANE: u16 = 4;

pub(crate) fn lane_count(core_count: u16) -> usize {
    core_count.div_ceil(CORES_PER_LANE).into()
}

pub(crate) fn lane_of(core: u16) -> usize {
    (core / CORES_PER_LANE).into()
}

/// What a task gets from the thread that runs it.
#[derive(Clone)]
pub(crate) struct Lane {
    pub(crate) platform: Rc<dyn Platform>,
    /// Wakes the core with this number.
    pub(crate) wake: Rc<dyn Fn(u16)>,
}

pub(crate) type Job = Box<dyn FnOnce(Lane) -> LocalBoxFuture<'static, ()> + Send>;

impl Lane {
    /// The main task of a lane's thread. It ends when the [`Lanes`] are dropped.
    pub(crate) async fn run(self, jobs: flume::Receiver<Job>) {
        let platform = self.platform.clone();
        let main = async move {
            while let Ok(job) = jobs.recv_async().await {
                spawn(job(self.clone()));
            }
        };
        runtime::run(platform, main).await;
    }
}

pub(crate) struct Lanes {
    threads: Vec<flume::Sender<Job>>,
    /// The replication shard's own thread.
    pub(super) own: Lane,
}

impl Lanes {
    pub(crate) fn new(threads: Vec<flume::Sender<Job>>, own: Lane) -> Lanes {
        Lanes { threads, own }
    }

    /// Starts a task on a lane. Dropping the returned future cancels it.
    pub(crate) fn run<T, F>(
        &self,
        lane: usize,
        task: impl FnOnce(Lane) -> F + Send + 'static,
    ) -> LocalBoxFuture<'static, Result<T, PeerError>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, PeerError>> + 'static,
    {
        let (mut responder, outcome) = oneshot::channel();
        let job: Job = Box::new(|lane| {
            Box::pin(async move {
                let cancelled = responder.closed().map(|()| Err(PeerError::Closed));
                let outcome = race(cancelled, task(lane)).await;
                let _ = responder.send(outcome);
            })
        });
        match self.threads.len() {
            0 => spawn(job(self.own.clone())),
            count => drop(self.threads[lane % count].send(job)),
        }
        Box::pin(async { outcome.await.unwrap_or(Err(PeerError::Closed)) })
    }
}
