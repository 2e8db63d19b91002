//! True time, and the network between nodes. As with TCP, a partition delays bytes and never drops
//! or reorders them.

use netio::sim::Rng;
use replication::platform::{AsyncRead, AsyncWrite, ReadBuf};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker, ready};

const PIPE_BYTES_MAX: usize = 16 << 10;

/// One direction of a connection.
#[derive(Default)]
struct Pipe {
    /// Each with its arrival time. An empty one ends the stream.
    packets: VecDeque<(u64, Vec<u8>)>,
    bytes: usize,
    is_reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

#[derive(Default)]
struct Listener {
    backlog: VecDeque<Socket>,
    waker: Option<Waker>,
}

pub(super) struct Network {
    now_ns: Cell<u64>,
    rng: RefCell<Rng>,
    timers: RefCell<BTreeMap<u64, Vec<Waker>>>,
    /// Directions, as (from, to), in which nothing arrives.
    blocked: RefCell<BTreeSet<(usize, usize)>>,
    waiting_for_route: RefCell<Vec<Waker>>,
    listeners: RefCell<BTreeMap<usize, Listener>>,
    pipes: RefCell<Vec<Weak<RefCell<Pipe>>>>,
    pub(super) delay_ns_max: Cell<u64>,
    /// Completed socket writes, by (from, to).
    pub(super) writes: RefCell<BTreeMap<(usize, usize), u64>>,
}

impl Network {
    pub(super) fn new(rng: Rng, delay_ns_max: u64) -> Network {
        Network {
            now_ns: Default::default(),
            rng: RefCell::new(rng),
            timers: Default::default(),
            blocked: Default::default(),
            waiting_for_route: Default::default(),
            listeners: Default::default(),
            pipes: Default::default(),
            delay_ns_max: Cell::new(delay_ns_max),
            writes: RefCell::default(),
        }
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.now_ns.get()
    }

    pub(super) fn random(&self) -> u64 {
        self.rng.borrow_mut().bits()
    }

    pub(super) fn next_event_ns(&self) -> u64 {
        self.timers
            .borrow()
            .keys()
            .next()
            .copied()
            .unwrap_or(u64::MAX)
    }

    pub(super) fn advance_to(&self, now_ns: u64) {
        self.now_ns.set(now_ns);
        while let Some(due) = self
            .timers
            .borrow_mut()
            .first_entry()
            .filter(|due| *due.key() <= now_ns)
        {
            due.remove().into_iter().for_each(Waker::wake);
        }
    }

    fn wake_at(&self, at_ns: u64, waker: Waker) {
        self.timers
            .borrow_mut()
            .entry(at_ns)
            .or_default()
            .push(waker);
    }

    pub(super) fn poll_time(&self, at_ns: u64, cx: &Context<'_>) -> Poll<()> {
        if self.now_ns() >= at_ns {
            return Poll::Ready(());
        }
        self.wake_at(at_ns, cx.waker().clone());
        Poll::Pending
    }

    fn poll_route(&self, from: usize, to: usize, cx: &Context<'_>) -> Poll<()> {
        if !self.blocked.borrow().contains(&(from, to)) {
            return Poll::Ready(());
        }
        self.waiting_for_route.borrow_mut().push(cx.waker().clone());
        Poll::Pending
    }

    fn arrival_ns(&self) -> u64 {
        self.now_ns() + 20_000 + self.random() % self.delay_ns_max.get()
    }

    /// Replaces the set of blocked directions.
    pub(super) fn partition(&self, blocked: BTreeSet<(usize, usize)>) {
        self.blocked.replace(blocked);
        self.waiting_for_route
            .take()
            .into_iter()
            .for_each(|waker| self.wake_at(self.arrival_ns(), waker));
    }

    pub(super) fn reset_some_connections(&self) {
        for pipe in self
            .pipes
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|_| self.random().is_multiple_of(3))
        {
            let mut pipe = pipe.borrow_mut();
            pipe.is_reset = true;
            [pipe.reader.take(), pipe.writer.take()]
                .into_iter()
                .flatten()
                .for_each(Waker::wake);
        }
    }

    pub(super) fn set_listening(&self, node: usize, listening: bool) {
        let mut listeners = self.listeners.borrow_mut();
        listeners.remove(&node);
        listeners.extend(listening.then(|| (node, Listener::default())));
    }

    pub(super) async fn connect(self: &Rc<Self>, from: usize, to: usize) -> io::Result<Socket> {
        let arrival_ns = self.arrival_ns();
        poll_fn(|cx| self.poll_time(arrival_ns, cx)).await;
        poll_fn(|cx| self.poll_route(from, to, cx)).await;
        let mut listeners = self.listeners.borrow_mut();
        let listener = listeners.get_mut(&to).ok_or(ErrorKind::ConnectionRefused)?;
        let [up, down]: [Rc<RefCell<Pipe>>; 2] = Default::default();
        self.pipes
            .borrow_mut()
            .extend([&up, &down].map(Rc::downgrade));
        listener.backlog.push_back(Socket {
            network: self.clone(),
            local: to,
            remote: from,
            incoming: up.clone(),
            outgoing: down.clone(),
        });
        listener.waker.take().into_iter().for_each(Waker::wake);
        Ok(Socket {
            network: self.clone(),
            local: from,
            remote: to,
            incoming: down,
            outgoing: up,
        })
    }

    pub(super) fn poll_accept(&self, node: usize, cx: &Context<'_>) -> Poll<Socket> {
        let mut listeners = self.listeners.borrow_mut();
        let listener = listeners.get_mut(&node).expect("a running node listens");
        listener.waker = Some(cx.waker().clone());
        listener
            .backlog
            .pop_front()
            .map_or(Poll::Pending, Poll::Ready)
    }
}

pub(super) struct Socket {
    network: Rc<Network>,
    local: usize,
    pub(super) remote: usize,
    incoming: Rc<RefCell<Pipe>>,
    outgoing: Rc<RefCell<Pipe>>,
}

impl Socket {
    fn send(&self, bytes: &[u8]) {
        let mut pipe = self.outgoing.borrow_mut();
        let arrival_ns = self.network.arrival_ns();
        pipe.bytes += bytes.len();
        pipe.packets.push_back((arrival_ns, bytes.to_vec()));
        if let Some(reader) = pipe.reader.take() {
            self.network.wake_at(arrival_ns, reader);
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.send(&[]);
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let pipe = &mut *self.incoming.borrow_mut();
        if pipe.is_reset {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        let Some((arrival_ns, packet)) = pipe.packets.front_mut() else {
            pipe.reader = Some(cx.waker().clone());
            return Poll::Pending;
        };
        ready!(self.network.poll_time(*arrival_ns, cx));
        ready!(self.network.poll_route(self.remote, self.local, cx));
        let length = packet.len().min(buffer.remaining());
        buffer.put_slice(packet.drain(..length).as_slice());
        if length > 0 && packet.is_empty() {
            pipe.packets.pop_front();
        }
        pipe.bytes -= length;
        pipe.writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.outgoing.borrow().is_reset {
            return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
        }
        let mut length = bytes
            .len()
            .min(PIPE_BYTES_MAX - self.outgoing.borrow().bytes);
        if length == 0 {
            self.outgoing.borrow_mut().writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        if self.network.random().is_multiple_of(16) {
            length = 1 + self.network.random() as usize % length;
        }
        *self
            .network
            .writes
            .borrow_mut()
            .entry((self.local, self.remote))
            .or_default() += u64::from(length == bytes.len());
        self.send(&bytes[..length]);
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.send(&[]);
        Poll::Ready(Ok(()))
    }
}
