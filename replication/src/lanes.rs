//! Lanes are the threads that move payload bytes, one for a few cores. They carry an asynchronous
//! group's stream, and a replica set's large appends and log frames.
//!
//! A platform without threads, such as the simulator, runs their tasks on the replication shard.

use crate::Config;
use crate::encoding::Encoding;
use crate::peer::greeting::{Credentials, Destination, Magic, read_magic};
use crate::peer::{Connection, PeerError, within};
use crate::platform::{Platform, Socket};
use crate::runtime::{self, race, spawn};
use futures_util::FutureExt;
use futures_util::future::{Either, LocalBoxFuture, select};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;

/// A lane's connection starts with this and the lane's number, so that the other node can pass the
/// socket to that lane before TLS begins.
pub(crate) const LANE_MAGIC: Magic = *b"CWLANE";

/// Enough for the most cores that a node can have.
pub(crate) const LANES_MAX: usize = 128;

const CORES_PER_LANE: u16 = 3;
/// See [`Lanes::offloads`]: 32 KiB by default.
const OFFLOADED_FRAGMENT_DIVISOR: usize = 16;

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

/// How a lane reaches another member.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) address: String,
    pub(crate) credentials: Credentials,
    pub(crate) is_in_other_region: bool,
    pub(crate) connect_timeout: Duration,
}

impl Route {
    /// Connects to the member's lane with this number. `hello` must hold a ticket from that member.
    pub(crate) async fn dial(
        &self,
        lane: &Lane,
        number: u8,
        hello: &impl Encoding,
    ) -> Result<Connection, PeerError> {
        let destination = Destination {
            address: &self.address,
            name: &self.address,
            preface: &[&LANE_MAGIC[..], &[number]].concat(),
        };
        let encoded = || hello.encode(Vec::new());
        let dialed = self.credentials.dial(&*lane.platform, destination, encoded);
        let (mut connection, answer) = within(self.connect_timeout, Box::pin(dialed)).await?;
        if bool::decode(&answer) != Some(true) {
            return Err(PeerError::Closed);
        }
        connection.add_layers(None, self.is_in_other_region);
        Ok(connection)
    }
}

/// Until it is answered, a lane's connection counts as a handshake, and has that time limit.
pub(crate) struct Admission(oneshot::Sender<()>);

impl Admission {
    /// Answers the first message. `found` is what its ticket stands for.
    pub(crate) async fn answer<T>(
        self,
        connection: &mut Connection,
        found: Option<T>,
    ) -> Result<T, PeerError> {
        connection.writer.send(&found.is_some()).await?;
        let found = found.ok_or(PeerError::Closed)?;
        let _ = self.0.send(());
        Ok(found)
    }
}

pub(crate) struct Lanes {
    threads: Vec<flume::Sender<Job>>,
    /// The replication shard's own thread.
    pub(crate) own: Lane,
    count: usize,
    /// From this size, a replica set's bytes are worth passing to another thread.
    offloaded_bytes_min: usize,
}

impl Lanes {
    pub(crate) fn new(threads: Vec<flume::Sender<Job>>, own: Lane, config: &Config) -> Lanes {
        Lanes {
            threads,
            own,
            count: lane_count(config.cores),
            offloaded_bytes_min: config.limits.fragment_bytes / OFFLOADED_FRAGMENT_DIVISOR,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Whether the Raft thread passes work on this many bytes to a lane. It keeps up with the few
    /// cores of one lane by itself.
    pub(crate) fn offloads(&self, bytes: usize) -> bool {
        self.count > 1 && bytes >= self.offloaded_bytes_min
    }

    pub(crate) fn has_threads(&self) -> bool {
        !self.threads.is_empty()
    }

    /// Passes a connection that began with [`LANE_MAGIC`] to its lane, which runs `serve`. Once
    /// that has admitted the peer, returns the future for the rest. `descriptor` duplicates
    /// `socket`.
    pub(crate) async fn accept<F>(
        &self,
        credentials: Credentials,
        mut socket: Box<dyn Socket>,
        descriptor: Option<OwnedFd>,
        serve: impl FnOnce(Lane, Connection, Admission) -> F + Send + 'static,
    ) -> Result<LocalBoxFuture<'static, Result<(), PeerError>>, PeerError>
    where
        F: Future<Output = Result<(), PeerError>> + 'static,
    {
        let number = socket.read_u8().await?;
        let (admitted, admission) = oneshot::channel();
        let greet_and_serve = async move |lane, mut socket: Box<dyn Socket>| {
            let magic = read_magic(&mut socket).await?;
            let connection = credentials.accept(socket, magic).await?;
            serve(lane, connection, Admission(admitted)).await
        };
        let serving = match descriptor {
            Some(descriptor) => self.run(number.into(), |lane| async move {
                // The platform only reads and writes, which works for a TCP socket too.
                let socket = lane.platform.adopt(descriptor.into())?;
                greet_and_serve(lane, socket).await
            }),
            None => Box::pin(greet_and_serve(self.own.clone(), socket)),
        };
        match select(admission, serving).await {
            Either::Left((Ok(()), serving)) => Ok(serving),
            Either::Left((Err(_), serving)) => serving.await.and(Err(PeerError::Closed)),
            Either::Right((outcome, _)) => outcome.and(Err(PeerError::Closed)),
        }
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
