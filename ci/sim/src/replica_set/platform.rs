//! The replication shard's platform on a simulated machine. It shares the disk with that machine's
//! cores.

use super::network::Network;
use super::tunnel::Tunnel;
use config::gateway_socket::GatewaySocket;
use netio::sim::{Sim, SimNet};
use netio::{Aligned, Event, FileDone, FileId, FileRequest, FileTraits, Kernel, Wait};
use replication::platform::{Disk, File, Pending, Platform, Socket};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

const NODES_MAX: usize = 256;

pub(super) fn peer_address(node: usize) -> String {
    format!("node{node}:7379")
}

/// Relates a process's monotonic clock to true time.
#[derive(Clone, Copy)]
pub(super) struct Clock {
    pub(super) started_ns: u64,
    /// What the clock read when the process started.
    pub(super) offset_ns: u64,
    pub(super) rate_percent: u64,
}

impl Clock {
    pub(super) fn local_ns(self, true_ns: u64) -> u64 {
        self.offset_ns + (true_ns - self.started_ns) * self.rate_percent / 100
    }

    pub(super) fn true_ns(self, local_ns: u64) -> u64 {
        self.started_ns
            + (local_ns - self.offset_ns)
                .saturating_mul(100)
                .div_ceil(self.rate_percent)
    }
}

pub(super) struct SimPlatform {
    pub(super) node: usize,
    pub(super) network: Rc<Network>,
    pub(super) machine: SimNet,
    pub(super) clock: Clock,
    pub(super) files: Files,
    pub(super) gateway: Option<GatewaySocket>,
}

impl Platform for SimPlatform {
    fn now_ns(&self) -> u64 {
        self.clock.local_ns(self.network.now_ns())
    }

    fn wall_ms(&self) -> u64 {
        self.machine.now().wall.0
    }

    fn random(&self) -> u64 {
        self.network.random()
    }

    fn sleep(&self, duration: Duration) -> Pin<Box<dyn Future<Output = ()>>> {
        let network = self.network.clone();
        let at_ns = self
            .clock
            .true_ns(self.now_ns() + duration.as_nanos() as u64);
        Box::pin(poll_fn(move |cx| network.poll_time(at_ns, cx)))
    }

    fn resolve<'a>(&'a self, address: &'a str) -> Pending<'a, Vec<String>> {
        Box::pin(async { Ok(vec![address.to_owned()]) })
    }

    fn connect<'a>(&'a self, address: &'a str) -> Pending<'a, Box<dyn Socket>> {
        Box::pin(async move {
            let to = (0..NODES_MAX)
                .find(|&node| peer_address(node) == address)
                .ok_or(ErrorKind::HostUnreachable)?;
            Ok(Box::new(self.network.connect(self.node, to).await?) as _)
        })
    }

    fn accept(&self) -> Pending<'_, (Box<dyn Socket>, String)> {
        Box::pin(async {
            let socket = poll_fn(|cx| self.network.poll_accept(self.node, cx)).await;
            let address = peer_address(socket.remote);
            Ok((Box::new(socket) as _, address))
        })
    }

    fn adopt(&self, _: UnixStream) -> io::Result<Box<dyn Socket>> {
        let gateway = self.gateway.as_ref().ok_or(ErrorKind::Unsupported)?;
        let tunnel = Tunnel::open(&self.machine, gateway, self.network.clone());
        Ok(Box::new(tunnel))
    }

    fn disk(&self) -> Rc<dyn Disk> {
        Rc::new(self.files.clone())
    }
}

#[derive(Default)]
struct Completion {
    outcome: Cell<Option<io::Result<FileDone>>>,
    waker: Cell<Option<Waker>>,
}

struct Requests {
    kernel: Sim,
    next_token: u64,
    waiting: BTreeMap<u64, Rc<Completion>>,
}

/// File operations through a kernel of their own.
#[derive(Clone)]
pub(super) struct Files(Rc<RefCell<Requests>>);

impl Files {
    pub(super) fn new(kernel: Sim) -> Files {
        Files(Rc::new(RefCell::new(Requests {
            kernel,
            next_token: 0,
            waiting: BTreeMap::new(),
        })))
    }

    /// Delivers completed operations.
    pub(super) fn poll(&self) {
        let mut requests = self.0.borrow_mut();
        let mut events = Vec::new();
        requests
            .kernel
            .turn(Wait::Forever, &mut events)
            .expect("a simulated kernel does not fail");
        for event in events {
            if let Event::File { token, outcome } = event
                && let Some(completion) = requests.waiting.remove(&token)
            {
                completion
                    .outcome
                    .set(Some(outcome.map_err(|failure| failure.cause)));
                completion.waker.take().into_iter().for_each(Waker::wake);
            }
        }
    }

    fn submit(&self, request: FileRequest) -> impl Future<Output = io::Result<FileDone>> + use<> {
        let requests = &mut *self.0.borrow_mut();
        let completion = Rc::<Completion>::default();
        requests.next_token += 1;
        requests
            .waiting
            .insert(requests.next_token, completion.clone());
        requests.kernel.file(requests.next_token, request);
        poll_fn(move |cx| {
            completion.waker.set(Some(cx.waker().clone()));
            completion.outcome.take().map_or(Poll::Pending, Poll::Ready)
        })
    }

    fn perform(&self, request: FileRequest) -> Pending<'_, ()> {
        Box::pin(async { self.submit(request).await.map(drop) })
    }

    async fn open_with(
        &self,
        request: FileRequest,
        syncs_writes: bool,
    ) -> io::Result<(Box<dyn File>, u64)> {
        let FileDone::Opened { file, traits } = self.submit(request).await? else {
            unreachable!("the answer to an open")
        };
        Ok((
            Box::new(SimFile {
                files: self.clone(),
                file,
                traits,
                syncs_writes,
            }),
            traits.bytes,
        ))
    }
}

impl Disk for Files {
    fn open<'a>(&'a self, path: &'a Path) -> Pending<'a, (Box<dyn File>, u64)> {
        Box::pin(self.open_with(
            FileRequest::OpenRead {
                path: path.into(),
                direct: false,
            },
            false,
        ))
    }

    fn create<'a>(&'a self, path: &'a Path, bytes: u64) -> Pending<'a, Box<dyn File>> {
        Box::pin(async move {
            Ok(self
                .open_with(
                    FileRequest::Create {
                        path: path.into(),
                        bytes,
                    },
                    bytes > 0,
                )
                .await?
                .0)
        })
    }

    /// The simulated kernel truncates only files that are open for writing.
    fn trim<'a>(&'a self, _: &'a Path, _: u64) -> Pending<'a, ()> {
        Box::pin(async { Err(ErrorKind::Unsupported.into()) })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> Pending<'a, ()> {
        self.perform(FileRequest::Rename {
            from: from.into(),
            to: to.into(),
        })
    }

    fn remove<'a>(&'a self, path: &'a Path) -> Pending<'a, ()> {
        self.perform(FileRequest::Unlink { path: path.into() })
    }

    fn create_dir<'a>(&'a self, path: &'a Path) -> Pending<'a, ()> {
        self.perform(FileRequest::MakeDirectory { path: path.into() })
    }

    fn sync_dir<'a>(&'a self, path: &'a Path) -> Pending<'a, ()> {
        self.perform(FileRequest::SyncDirectory { path: path.into() })
    }

    fn list<'a>(&'a self, path: &'a Path) -> Pending<'a, Vec<String>> {
        Box::pin(async {
            let FileDone::Listed(names) =
                self.submit(FileRequest::List { path: path.into() }).await?
            else {
                unreachable!("a listing")
            };
            Ok(names.into_iter().map(|listed| listed.name).collect())
        })
    }
}

struct SimFile {
    files: Files,
    file: FileId,
    traits: FileTraits,
    syncs_writes: bool,
}

impl Drop for SimFile {
    fn drop(&mut self) {
        drop(self.files.submit(FileRequest::Close { file: self.file }));
    }
}

impl File for SimFile {
    fn alignment(&self) -> u32 {
        self.traits.align_bytes
    }

    fn read(&self, at: u64, length: usize) -> Pending<'_, Vec<u8>> {
        Box::pin(async move {
            let mut buffer = Aligned::with_capacity(length);
            buffer.resize(length.max(1).next_multiple_of(self.alignment() as usize));
            let read = self
                .files
                .submit(FileRequest::Read {
                    file: self.file,
                    at,
                    buffer,
                })
                .await?;
            let FileDone::Read { buffer } = read else {
                unreachable!("the answer to a read")
            };
            Ok(buffer[..length.min(buffer.len())].to_vec())
        })
    }

    fn write(&self, at: u64, bytes: Vec<u8>) -> Pending<'_, ()> {
        let mut buffer = Aligned::with_capacity(bytes.len());
        buffer.extend_from_slice(&bytes);
        self.files.perform(FileRequest::Write {
            file: self.file,
            at,
            buffer,
            sync: self.syncs_writes,
        })
    }

    fn sync(&self) -> Pending<'_, ()> {
        self.files.perform(FileRequest::Sync { file: self.file })
    }
}
