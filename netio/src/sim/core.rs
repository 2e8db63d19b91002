//! The simulated backend for one worker.

use super::disk::{Completion, Handle, Job, Performed};
use super::net::{Deadline, Endpoint, Net};
use super::rng::Rng;
use crate::clock::Now;
use crate::facts::Facts;
use crate::file::{
    FILE_REQUESTS_MAX, FileDone, FileFailure, FileId, FileOperation, FileRequest,
    returned_buffer_bytes,
};
use crate::kernel::{
    BufferId, ConnId, Event, Kernel, Listen, ListenError, ListenerId, Sent, Wait, Wake,
};
use crate::options::Options;
use crate::slab::Slab;
use crate::socket::{SharedSocket, Target};
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Simulated duration of an iteration that did work.
const ITERATION_NS: u64 = 1_000;

/// One worker's backend in a simulation; see [`super::SimNet::kernel`].
pub struct Sim {
    net: Rc<RefCell<Net>>,
    core: usize,
    options: Options,
    wake_flag: Arc<AtomicBool>,
    rng: Rng,
    conns: Slab<Conn>,
    conns_count: usize,
    listeners: Vec<Option<Endpoint>>,
    /// Per buffer: its contents while lent.
    lent: Vec<Option<Vec<u8>>>,
    free: Vec<u32>,
    ready: Vec<Event>,
    pending_send_bytes: usize,
    files: Slab<Handle, FileId>,
    files_in_flight: usize,
    file_buffer_bytes: usize,
    now: Now,
    facts: Facts,
}

struct Conn {
    link: usize,
    pending_send: Option<PendingSend>,
    receive_wanted: bool,
    ended: bool,
}

struct PendingSend {
    bytes: Vec<u8>,
    sent: usize,
}

/// Wakes a simulated worker.
#[derive(Clone, Debug)]
pub struct SimWaker(pub(super) Arc<AtomicBool>);

impl Sim {
    pub(super) fn open(net: Rc<RefCell<Net>>, process: u32, options: Options) -> Sim {
        options.assert_valid();
        let (core, wake_flag, rng) = net.borrow_mut().open_core(process);
        let now = net.borrow().now();
        let buffers = u32::from(options.receive_buffers);
        Sim {
            net,
            core,
            wake_flag,
            rng,
            conns: Slab::new(),
            conns_count: 0,
            listeners: Vec::new(),
            lent: (0..buffers).map(|_| None).collect(),
            free: (0..buffers).rev().collect(),
            ready: Vec::new(),
            pending_send_bytes: 0,
            files: Slab::new(),
            files_in_flight: 0,
            file_buffer_bytes: 0,
            now,
            facts: Facts {
                backend: "sim",
                release: String::from("simulated"),
                stepped_down: None,
                features: Vec::new(),
            },
            options,
        }
    }

    fn accept(&mut self, events: &mut Vec<Event>, events_max: usize) {
        let mut net = self.net.borrow_mut();
        while events.len() < events_max && self.conns_count < net.options.conns_per_core_max {
            let Some((listener, link)) = net.next_in_backlog(self.core) else {
                return;
            };
            let conn = self.conns.insert(Conn {
                link,
                pending_send: None,
                receive_wanted: true,
                ended: false,
            });
            self.conns_count += 1;
            net.accepted(self.core, link, conn);
            events.push(Event::Accepted { listener, conn });
        }
    }

    fn take_performed(&mut self, events: &mut Vec<Event>, events_max: usize) {
        while events.len() < events_max {
            let Some(Performed { token, outcome }) =
                self.net.borrow_mut().next_performed(self.core)
            else {
                return;
            };
            let outcome = outcome.map(|completion| match completion {
                Completion::Done(done) => done,
                Completion::Opened(handle) => {
                    let traits = handle.traits();
                    FileDone::Opened {
                        file: self.files.insert(handle),
                        traits,
                    }
                }
            });
            self.files_in_flight -= 1;
            self.file_buffer_bytes -= returned_buffer_bytes(&outcome);
            events.push(Event::File { token, outcome });
        }
    }

    /// Polls one connection, producing at most two events. Returns true if it must be polled again.
    fn poll_conn(&mut self, id: ConnId, events: &mut Vec<Event>) -> bool {
        let before = events.len();
        self.send_more(id, events);
        let has_more = self.receive(id, events);
        // A real kernel may report the final data and the end of the stream in the same iteration
        // or in separate ones.
        let report_both = has_more
            && events.len() == before + 1
            && self.only_end_remains(id)
            && self.rng.one_in(2);
        if report_both {
            self.receive(id, events)
        } else {
            has_more
        }
    }

    /// Whether the end of the stream is the only thing left to report.
    fn only_end_remains(&self, id: ConnId) -> bool {
        let link = self
            .conns
            .get(id)
            .expect("the caller looked up the connection")
            .link;
        let net = self.net.borrow();
        !net.has_arrived(link) && (net.end_has_arrived(link) || net.is_reset(link))
    }

    fn send_more(&mut self, id: ConnId, events: &mut Vec<Event>) {
        let conn = self
            .conns
            .get_mut(id)
            .expect("the caller looked up the connection");
        let Some(pending_send) = &mut conn.pending_send else {
            return;
        };
        let mut net = self.net.borrow_mut();
        let result = if net.is_reset(conn.link) {
            Err(io::ErrorKind::ConnectionReset)
        } else {
            pending_send.sent +=
                net.server_send(conn.link, &pending_send.bytes[pending_send.sent..]);
            if pending_send.sent < pending_send.bytes.len() {
                // Delivering the buffered data marks the connection ready again.
                return;
            }
            Ok(())
        };
        let PendingSend { bytes, .. } = conn.pending_send.take().expect("checked above");
        self.pending_send_bytes -= bytes.capacity();
        events.push(Event::SentRest {
            conn: id,
            bytes,
            result,
        });
    }

    fn receive(&mut self, id: ConnId, events: &mut Vec<Event>) -> bool {
        let conn = self
            .conns
            .get_mut(id)
            .expect("the caller looked up the connection");
        if !conn.receive_wanted || conn.ended {
            return false;
        }
        let mut net = self.net.borrow_mut();
        if net.has_arrived(conn.link) {
            if let Some(slot) = self.free.pop() {
                let bytes =
                    net.server_receive(conn.link, self.options.receive_buffer_bytes as usize);
                self.lent[slot as usize] = Some(bytes);
                events.push(Event::Received {
                    conn: id,
                    buffer: BufferId(slot),
                });
            }
            return true;
        }
        let error = match (net.end_has_arrived(conn.link), net.is_reset(conn.link)) {
            (true, _) => None,
            (false, true) => Some(io::ErrorKind::ConnectionReset),
            (false, false) => return false,
        };
        conn.ended = true;
        events.push(Event::Ended { conn: id, error });
        false
    }
}

impl Kernel for Sim {
    type Waker = SimWaker;

    fn listen(&mut self, at: &Listen) -> Result<ListenerId, ListenError> {
        let endpoint = match at {
            Listen::Tcp(addr) => Endpoint::Tcp(*addr),
            Listen::Unix { path, .. } => Endpoint::Unix(path.clone()),
        };
        let listener = ListenerId(self.listeners.len() as u32);
        let listening = self.net.borrow_mut().listen(self.core, listener, endpoint);
        let endpoint = listening.map_err(|cause| ListenError {
            at: at.clone(),
            step: "bind",
            cause,
        })?;
        self.listeners.push(Some(endpoint));
        Ok(listener)
    }

    fn listener_addr(&self, listener: ListenerId) -> Option<SocketAddr> {
        match self.listeners.get(listener.0 as usize)? {
            Some(Endpoint::Tcp(addr)) => Some(*addr),
            _ => None,
        }
    }

    fn adopt(&mut self, _socket: OwnedFd) -> Option<ConnId> {
        None
    }

    fn detach(&mut self, _conn: ConnId) -> Option<OwnedFd> {
        None
    }

    fn close_listener(&mut self, listener: ListenerId) {
        self.listeners[listener.0 as usize] = None;
        self.net.borrow_mut().close_listener(self.core, listener);
    }

    fn stop_listening(&mut self) {
        self.listeners.fill(None);
        self.net.borrow_mut().stop_listening(self.core);
    }

    fn turn(&mut self, wait: Wait, events: &mut Vec<Event>) -> io::Result<()> {
        let events_before = events.len();
        let events_max = events_before + self.options.events_per_turn_max;
        events.append(&mut self.ready);
        self.now = self.net.borrow().now_of(self.core);
        if self.net.borrow_mut().take_woken(self.core) {
            events.push(Event::Woken);
        }
        self.take_performed(events, events_max);
        self.accept(events, events_max);
        let ready_conns = self.net.borrow_mut().take_ready_conns(self.core);
        for index in ready_conns {
            let Some(id) = self.conns.id_at(index) else {
                continue;
            };
            if events.len() + 2 > events_max || self.poll_conn(id, events) {
                self.net.borrow_mut().mark_conn_ready(self.core, id);
            }
        }
        let mut net = self.net.borrow_mut();
        // A real backend would have blocked until now.
        let waited = net.take_timed_out(self.core) || events.len() > events_before;
        let now_ns = self.now.monotonic.0;
        let deadline = match wait {
            Wait::AtMost(bound) if !waited => Some(Deadline {
                at_ns: now_ns.saturating_add(bound.as_nanos() as u64),
                waits: true,
            }),
            Wait::Forever if !waited => None,
            // The worker passes its next timeout after handling these events, which on a real
            // system is soon.
            _ => Some(Deadline {
                at_ns: now_ns + ITERATION_NS,
                waits: false,
            }),
        };
        net.set_deadline(self.core, deadline);
        Ok(())
    }

    fn bytes(&self, buffer: BufferId) -> &[u8] {
        self.lent[buffer.0 as usize]
            .as_deref()
            .expect("the buffer is lent")
    }

    fn release(&mut self, buffer: BufferId) {
        let lent = self.lent[buffer.0 as usize].take();
        assert!(lent.is_some(), "buffer {} was released twice", buffer.0);
        self.free.push(buffer.0);
    }

    fn send(&mut self, conn: ConnId, bytes: &[u8]) -> Sent {
        let Some(open) = self.conns.get(conn) else {
            return Sent::Gone;
        };
        assert!(
            open.pending_send.is_none(),
            "direct send while a send is pending"
        );
        let mut net = self.net.borrow_mut();
        if net.is_reset(open.link) {
            return Sent::Gone;
        }
        match net.server_send(open.link, bytes) {
            taken if taken == bytes.len() => Sent::All,
            taken_bytes => Sent::Part { taken_bytes },
        }
    }

    fn share_socket(&mut self, conn: ConnId) -> Option<SharedSocket> {
        Some(SharedSocket(Target::SimulatedLink(
            self.conns.get(conn)?.link,
        )))
    }

    fn send_shared(&mut self, socket: &SharedSocket, bytes: &[u8]) -> usize {
        let mut net = self.net.borrow_mut();
        match socket.0 {
            Target::SimulatedLink(link)
                if !net.is_reset(link) && !net.is_closed_by_server(link) =>
            {
                net.server_send(link, bytes)
            }
            _ => 0,
        }
    }

    fn receive_into(&mut self, conn: ConnId, into: &mut Vec<u8>, bytes_max: usize) -> usize {
        let mut net = self.net.borrow_mut();
        let bytes_max = bytes_max.min(into.capacity() - into.len());
        let Some(open) = self
            .conns
            .get(conn)
            .filter(|open| !open.ended && bytes_max > 0 && net.has_arrived(open.link))
        else {
            return 0;
        };
        let bytes = net.server_receive(open.link, bytes_max);
        into.extend_from_slice(&bytes);
        bytes.len()
    }

    fn send_rest(&mut self, conn: ConnId, bytes: Vec<u8>, from: usize) {
        assert!(from <= bytes.len());
        let (Some(open), true) = (self.conns.get_mut(conn), from < bytes.len()) else {
            let result = if from == bytes.len() {
                Ok(())
            } else {
                Err(io::ErrorKind::NotConnected)
            };
            return self.ready.push(Event::SentRest {
                conn,
                bytes,
                result,
            });
        };
        assert!(open.pending_send.is_none(), "a send is already pending");
        self.pending_send_bytes += bytes.capacity();
        open.pending_send = Some(PendingSend { bytes, sent: from });
        self.net.borrow_mut().mark_conn_ready(self.core, conn);
    }

    fn pause_receive(&mut self, conn: ConnId) {
        if let Some(open) = self.conns.get_mut(conn) {
            open.receive_wanted = false;
        }
    }

    fn resume_receive(&mut self, conn: ConnId) {
        if let Some(open) = self.conns.get_mut(conn) {
            open.receive_wanted = true;
            self.net.borrow_mut().mark_conn_ready(self.core, conn);
        }
    }

    fn close(&mut self, conn: ConnId) {
        let Some(open) = self.conns.remove(conn) else {
            return;
        };
        self.conns_count -= 1;
        if let Some(PendingSend { bytes, .. }) = open.pending_send {
            self.pending_send_bytes -= bytes.capacity();
            self.ready.push(Event::SentRest {
                conn,
                bytes,
                result: Err(io::ErrorKind::ConnectionAborted),
            });
        }
        self.net.borrow_mut().server_close(open.link);
    }

    fn file(&mut self, token: u64, request: FileRequest) {
        let handle = match request.file() {
            None => None,
            Some(id) => {
                let closes = matches!(request, FileRequest::Close { .. });
                let handle = if closes {
                    self.files.remove(id)
                } else {
                    self.files.get(id).cloned()
                };
                if handle.is_none() {
                    return self.ready.push(Event::File {
                        token,
                        outcome: Err(FileFailure::not_open(request.into_buffer())),
                    });
                }
                handle
            }
        };
        request.assert_valid(
            handle
                .as_ref()
                .map_or(1, |handle| handle.traits().align_bytes),
        );
        assert!(
            self.files_in_flight < FILE_REQUESTS_MAX,
            "more than {FILE_REQUESTS_MAX} file requests in flight"
        );
        self.files_in_flight += 1;
        self.file_buffer_bytes += request.buffer_bytes();
        self.net.borrow_mut().begin_file(
            self.core,
            Job {
                core: self.core,
                token,
                begun: 0,
                operation: FileOperation::Request(request),
                handle,
            },
        );
    }

    fn link_file(&mut self, token: u64, from: std::path::PathBuf, to: std::path::PathBuf) -> bool {
        self.files_in_flight += 1;
        let job = Job {
            core: self.core,
            token,
            begun: 0,
            operation: FileOperation::Link { from, to },
            handle: None,
        };
        self.net.borrow_mut().begin_file(self.core, job);
        true
    }

    fn blocking_file(&self, file: FileId) -> Option<Arc<dyn crate::BlockingFile>> {
        Some(
            self.net
                .borrow_mut()
                .disk_of(self.core)
                .blocking_file(self.files.get(file)?.clone()),
        )
    }

    fn peer_addr(&self, conn: ConnId) -> Option<SocketAddr> {
        self.net
            .borrow()
            .addresses(self.conns.get(conn)?.link)
            .map(|(peer, _)| peer)
    }

    fn local_addr(&self, conn: ConnId) -> Option<SocketAddr> {
        self.net
            .borrow()
            .addresses(self.conns.get(conn)?.link)
            .map(|(_, local)| local)
    }

    fn descriptor(&self, _conn: ConnId) -> i32 {
        -1
    }

    fn now(&self) -> Now {
        self.now
    }

    fn precise_now(&self) -> Now {
        self.net.borrow().now()
    }

    fn entropy(&mut self) -> u64 {
        self.rng.bits()
    }

    fn waker(&self) -> SimWaker {
        SimWaker(Arc::clone(&self.wake_flag))
    }

    fn wake(&mut self, core: &SimWaker) {
        self.net.borrow_mut().wake(&core.0);
    }

    fn facts(&self) -> &Facts {
        &self.facts
    }

    fn memory_bytes(&self) -> usize {
        self.lent.len() * self.options.receive_buffer_bytes as usize
            + self.conns.memory_bytes()
            + self.pending_send_bytes
            + self.file_buffer_bytes
    }
}

impl Drop for Sim {
    /// Simulates process exit: the listeners close, and every peer sees its connection close.
    fn drop(&mut self) {
        self.stop_listening();
        let ids: Vec<ConnId> = self.conns.ids().collect();
        for id in ids {
            self.close(id);
        }
        self.net.borrow_mut().close_core(self.core);
    }
}

impl Wake for SimWaker {
    /// Takes effect immediately, because a waker has no access to the simulation's event queue.
    fn wake(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
