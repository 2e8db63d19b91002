//! The simulation's state: time, the event queue, listeners and bidirectional links.

use super::disk::{DiskOptions, Job, Performed, SimDisk};
use super::rng::{Rng, mixed};
use super::{ClientView, SimOptions};
use crate::clock::{MonotonicNs, Now, WallMs};
use crate::kernel::{ConnId, ListenerId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The state behind a [`super::SimNet`].
pub(super) struct Net {
    seed: u64,
    now_ns: u64,
    pub(super) options: SimOptions,
    rng: Rng,
    cores: Vec<Core>,
    listeners: BTreeMap<Endpoint, Vec<Listening>>,
    links: Vec<Link>,
    /// Scheduled events, earliest first. Ties run in the order they were scheduled.
    event_queue: BinaryHeap<Reverse<(u64, u64, SimEvent)>>,
    scheduled_count: u64,
    digest: u64,
    pub(super) drift_ms: u64,
    port_next: u16,
    /// Each process's disk.
    disks: BTreeMap<u32, SimDisk>,
}

/// A listening address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Endpoint {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

struct Listening {
    core: usize,
    listener: ListenerId,
}

/// The state of one simulated worker.
struct Core {
    process: u32,
    /// Slab indices of the connections that may have events.
    ready_conns: BTreeSet<u32>,
    /// Links that wait to be accepted.
    backlog: VecDeque<(ListenerId, usize)>,
    woken: bool,
    /// A wakeup is already scheduled, so further ones are coalesced.
    wake_scheduled: bool,
    /// Set by wakers, which have no access to the simulation.
    wake_flag: Arc<AtomicBool>,
    /// When the worker must next run.
    deadline: Option<Deadline>,
    /// Its wait has timed out.
    timed_out: bool,
    /// In-flight file requests, in submission order.
    jobs: BTreeMap<u64, Job>,
    /// Completed file requests not yet collected.
    performed: VecDeque<Performed>,
}

/// The latest time at which a worker must run again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Deadline {
    pub(super) at_ns: u64,
    /// True if the worker is blocked in a wait until then, false if it is busy until then.
    pub(super) waits: bool,
}

/// An entry in the event queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SimEvent {
    Connect { link: usize },
    Deliver { link: usize, direction: Direction },
    Wake { core: usize },
    File { core: usize, job: u64 },
}

/// A direction of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    ToServer,
    ToClient,
}

/// One connection.
struct Link {
    to: Endpoint,
    client_addr: SocketAddr,
    server: ServerEnd,
    client_open: bool,
    reset: bool,
    to_server: Pipe,
    to_client: Pipe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerEnd {
    /// The client's first packet is in flight.
    Expected,
    /// In a worker's backlog.
    Waiting,
    Open {
        core: usize,
        conn: ConnId,
    },
    Closed,
}

/// One direction of a link: the sender's and the receiver's socket buffers.
#[derive(Default)]
struct Pipe {
    sending: VecDeque<u8>,
    arrived: VecDeque<u8>,
    /// The sender will not send any more.
    finished: bool,
    end_arrived: bool,
    /// A delivery is scheduled.
    delivery_scheduled: bool,
}

impl Net {
    pub(super) fn new(seed: u64, options: SimOptions) -> Net {
        Net {
            // Nonzero, so that an uninitialized timestamp stands out.
            now_ns: 1_000_000_000,
            seed,
            options,
            rng: Rng::new(seed),
            cores: Vec::new(),
            listeners: BTreeMap::new(),
            links: Vec::new(),
            event_queue: BinaryHeap::new(),
            scheduled_count: 0,
            drift_ms: 0,
            digest: mixed(seed),
            port_next: 20_000,
            disks: BTreeMap::new(),
        }
    }

    pub(super) fn now(&self) -> Now {
        Now {
            monotonic: MonotonicNs(self.now_ns),
            wall: WallMs(self.options.wall_start_ms + self.now_ns / 1_000_000),
            wall_us_part: (self.now_ns / 1_000 % 1_000) as u16,
        }
    }

    /// The time as one worker reads it. Under drift, each worker's wall clock advances in steps,
    /// out of phase with the others.
    pub(super) fn now_of(&self, core: usize) -> Now {
        let now = self.now();
        let Some(lag_ms) =
            (now.wall.0 + core as u64 * self.drift_ms * 3 / 8).checked_rem(self.drift_ms)
        else {
            return now;
        };
        Now {
            wall: WallMs(now.wall.0.saturating_sub(lag_ms)),
            wall_us_part: 0,
            ..now
        }
    }

    pub(super) fn move_wall_clock(&mut self, by_ms: i64) {
        self.options.wall_start_ms = self.options.wall_start_ms.saturating_add_signed(by_ms);
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    /// Mixes an event into the digest.
    fn record(&mut self, fields: &[u64]) {
        for part in fields {
            self.digest = mixed(self.digest.rotate_left(1) ^ *part);
        }
    }

    pub(super) fn next_event_ns(&self) -> Option<u64> {
        let scheduled_ns = self.event_queue.peek().map(|Reverse((at_ns, ..))| *at_ns);
        let deadline_ns = self
            .cores
            .iter()
            .filter_map(|core| Some(core.deadline?.at_ns))
            .min();
        scheduled_ns.into_iter().chain(deadline_ns).min()
    }

    pub(super) fn has_input(&self, wake_flag: &Arc<AtomicBool>) -> bool {
        self.cores
            .iter()
            .any(|core| Arc::ptr_eq(&core.wake_flag, wake_flag) && core.has_events())
    }

    pub(super) fn advance_to_next_event(&mut self) -> bool {
        let Some(next_ns) = self.next_event_ns() else {
            return false;
        };
        self.advance_until(next_ns.max(self.now_ns));
        true
    }

    pub(super) fn advance_until(&mut self, until_ns: u64) {
        while let Some(&Reverse((at_ns, _, event))) = self.event_queue.peek()
            && at_ns <= until_ns
        {
            self.event_queue.pop();
            self.now_ns = self.now_ns.max(at_ns);
            match event {
                SimEvent::Connect { link } => self.arrive(link),
                SimEvent::Deliver { link, direction } => self.deliver(link, direction),
                SimEvent::Wake { core } => {
                    self.cores[core].wake_scheduled = false;
                    self.cores[core].woken = true;
                }
                SimEvent::File { core, job } => self.perform(core, job),
            }
        }
        self.now_ns = self.now_ns.max(until_ns);
        for core in &mut self.cores {
            // A deadline fires once. The worker sets a new one when it runs.
            if let Some(deadline) = core
                .deadline
                .take_if(|deadline| deadline.at_ns <= self.now_ns)
            {
                core.timed_out |= deadline.waits;
            }
        }
    }

    pub(super) fn busy(&self) -> bool {
        self.cores.iter().any(|core| core.has_events())
    }

    fn schedule(&mut self, delay_ns: RangeInclusive<u64>, event: SimEvent) {
        let at_ns = self.now_ns + self.rng.within(&delay_ns);
        self.scheduled_count += 1;
        self.event_queue
            .push(Reverse((at_ns, self.scheduled_count, event)));
    }

    /// Returns `bytes`, or occasionally less to simulate a short transfer.
    fn shortened(&mut self, bytes: usize) -> usize {
        if bytes > 1 && self.rng.one_in(self.options.short_one_in) {
            1 + self.rng.below(bytes as u64 - 1) as usize
        } else {
            bytes
        }
    }

    // Clients.

    pub(super) fn connect(&mut self, to: Endpoint) -> usize {
        let link = self.links.len();
        self.links.push(Link {
            to,
            client_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 30_000 + (link % 30_000) as u16)),
            server: ServerEnd::Expected,
            client_open: true,
            reset: false,
            to_server: Pipe::default(),
            to_client: Pipe::default(),
        });
        self.schedule(self.options.delay_ns.clone(), SimEvent::Connect { link });
        link
    }

    pub(super) fn client_send(&mut self, link: usize, bytes: &[u8]) -> usize {
        let state = &mut self.links[link];
        if state.reset || !state.client_open || state.to_server.finished {
            return 0;
        }
        let taken = bytes
            .len()
            .min(self.options.socket_bytes_max - state.to_server.sending.len());
        state.to_server.sending.extend(&bytes[..taken]);
        self.schedule_delivery(link, Direction::ToServer);
        taken
    }

    pub(super) fn client_received(&mut self, link: usize, bytes_max: usize) -> Vec<u8> {
        let arrived = &mut self.links[link].to_client.arrived;
        let count = arrived.len().min(bytes_max);
        let bytes = take_front(arrived, count);
        self.schedule_delivery(link, Direction::ToClient);
        bytes
    }

    pub(super) fn client_view(&self, link: usize) -> ClientView {
        let state = &self.links[link];
        match (
            state.to_client.arrived.is_empty(),
            state.to_client.end_arrived,
            state.reset,
        ) {
            (true, true, _) => ClientView::Ended,
            (true, false, true) => ClientView::Reset,
            _ => ClientView::Open,
        }
    }

    pub(super) fn client_finish(&mut self, link: usize) {
        self.links[link].to_server.finished = true;
        self.schedule_delivery(link, Direction::ToServer);
    }

    pub(super) fn client_close(&mut self, link: usize) {
        let state = &mut self.links[link];
        state.client_open = false;
        if state.to_client.arrived.is_empty() {
            self.client_finish(link);
        } else {
            self.reset(link);
        }
    }

    // The network.

    /// The client's first packet arrives.
    fn arrive(&mut self, link: usize) {
        let listening = self.listeners.get(&self.links[link].to).map_or(0, Vec::len);
        if self.links[link].reset || listening == 0 {
            return self.reset(link);
        }
        // Pick a random listener, like `SO_REUSEPORT`.
        let chosen = self.rng.below(listening as u64) as usize;
        let Listening { core, listener } = self.listeners[&self.links[link].to][chosen];
        if self.cores[core].backlog.len() >= self.options.backlog_max {
            return self.reset(link);
        }
        self.record(&[1, self.now_ns, link as u64, core as u64]);
        self.links[link].server = ServerEnd::Waiting;
        self.cores[core].backlog.push_back((listener, link));
        self.schedule_delivery(link, Direction::ToServer);
    }

    /// Moves some data from the sender's buffer to the receiver's.
    fn deliver(&mut self, link: usize, direction: Direction) {
        self.links[link].pipe(direction).delivery_scheduled = false;
        if self.links[link].reset {
            return;
        }
        if self.rng.one_in(self.options.reset_one_in) {
            return self.reset(link);
        }
        let movable = self.links[link].pipe(direction).movable(&self.options);
        let bytes = self.shortened(movable);
        self.record(&[2, self.now_ns, link as u64, direction as u64, bytes as u64]);
        let state = &mut self.links[link];
        let receiver_gone = match direction {
            Direction::ToServer => state.server == ServerEnd::Closed,
            Direction::ToClient => !state.client_open,
        };
        if bytes > 0 && receiver_gone {
            return self.reset(link);
        }
        let pipe = state.pipe(direction);
        pipe.arrived.extend(take_front(&mut pipe.sending, bytes));
        pipe.end_arrived |= pipe.finished && pipe.sending.is_empty();
        // Both directions concern the server: it has data to receive, or space for a pending send.
        self.mark_ready(link);
        self.schedule_delivery(link, direction);
    }

    pub(super) fn reset(&mut self, link: usize) {
        self.record(&[3, self.now_ns, link as u64]);
        let state = &mut self.links[link];
        state.reset = true;
        // Delivered data stays readable. In-flight data is lost.
        state.to_server.sending.clear();
        state.to_client.sending.clear();
        self.mark_ready(link);
    }

    /// Schedules the next delivery if there is something to deliver and space for it.
    fn schedule_delivery(&mut self, link: usize, direction: Direction) {
        let state = &mut self.links[link];
        // Data stays in the sender's buffer until the connection is established.
        if state.reset || state.server == ServerEnd::Expected {
            return;
        }
        let pipe = state.pipe(direction);
        let end = pipe.finished && pipe.sending.is_empty() && !pipe.end_arrived;
        if !pipe.delivery_scheduled && (end || pipe.movable(&self.options) > 0) {
            self.links[link].pipe(direction).delivery_scheduled = true;
            self.schedule(
                self.options.delay_ns.clone(),
                SimEvent::Deliver { link, direction },
            );
        }
    }

    /// Marks a link's connection to be polled in its worker's next iteration.
    fn mark_ready(&mut self, link: usize) {
        if let ServerEnd::Open { core, conn } = self.links[link].server {
            self.cores[core].ready_conns.insert(conn.index);
        }
    }

    // Workers.

    pub(super) fn open_core(&mut self, process: u32) -> (usize, Arc<AtomicBool>, Rng) {
        let wake_flag = Arc::new(AtomicBool::new(false));
        self.cores.push(Core {
            process,
            ready_conns: BTreeSet::new(),
            backlog: VecDeque::new(),
            woken: false,
            wake_scheduled: false,
            wake_flag: Arc::clone(&wake_flag),
            deadline: None,
            timed_out: false,
            jobs: BTreeMap::new(),
            performed: VecDeque::new(),
        });
        (self.cores.len() - 1, wake_flag, self.rng.fork())
    }

    /// Shuts down a worker. Its wake flag is replaced, so that old wakers have no effect.
    pub(super) fn close_core(&mut self, core: usize) {
        let state = &mut self.cores[core];
        state.wake_flag = Arc::new(AtomicBool::new(false));
        state.ready_conns.clear();
        state.woken = false;
        state.deadline = None;
        state.timed_out = false;
        state.performed.clear();
        let process = state.process;
        let jobs = std::mem::take(&mut state.jobs);
        if let Some(disk) = self.disks.get(&process) {
            disk.abandon(jobs.into_values());
            disk.unlock(core);
        }
    }

    // Files.

    /// A process's disk, shared by all of its past and present backends.
    pub(super) fn disk(&mut self, process: u32) -> SimDisk {
        // Use a separate seed, so that creating a disk does not change the network's random
        // sequence.
        let seed = mixed(self.seed ^ (u64::from(process) << 32) ^ 0xD15C);
        self.disks
            .entry(process)
            .or_insert_with(|| SimDisk::new(seed, DiskOptions::default()))
            .clone()
    }

    pub(super) fn disk_of(&mut self, core: usize) -> SimDisk {
        self.disk(self.cores[core].process)
    }

    pub(super) fn insert_disk(&mut self, process: u32, disk: SimDisk) {
        let in_use = self
            .cores
            .iter()
            .any(|core| core.process == process && !core.jobs.is_empty());
        assert!(!in_use, "cannot replace a disk with requests in flight");
        self.disks.insert(process, disk);
    }

    pub(super) fn begin_file(&mut self, core: usize, mut job: Job) {
        let process = self.cores[core].process;
        let delay_ns = self.disk(process).begin(&mut job);
        self.scheduled_count += 1;
        let number = self.scheduled_count;
        self.event_queue.push(Reverse((
            self.now_ns + delay_ns,
            number,
            SimEvent::File { core, job: number },
        )));
        self.cores[core].jobs.insert(number, job);
    }

    /// Executes a file request and queues its result.
    fn perform(&mut self, core: usize, job: u64) {
        // If the worker has died, `close_core` already resolved the job.
        let Some(job) = self.cores[core].jobs.remove(&job) else {
            return;
        };
        let process = self.cores[core].process;
        self.record(&[6, self.now_ns, core as u64, job.token]);
        let performed = self.disk(process).perform(job);
        self.cores[core].performed.extend(performed);
    }

    pub(super) fn next_performed(&mut self, core: usize) -> Option<Performed> {
        self.cores[core].performed.pop_front()
    }

    pub(super) fn listen(
        &mut self,
        core: usize,
        listener: ListenerId,
        mut endpoint: Endpoint,
    ) -> io::Result<Endpoint> {
        if let Endpoint::Tcp(addr) = &mut endpoint
            && addr.port() == 0
        {
            addr.set_port(self.port_next);
            self.port_next += 1;
        }
        let process = self.cores[core].process;
        let sharers = self.listeners.entry(endpoint.clone()).or_default();
        if sharers
            .iter()
            .any(|other| self.cores[other.core].process != process)
        {
            return Err(io::Error::from_raw_os_error(libc::EADDRINUSE));
        }
        sharers.push(Listening { core, listener });
        Ok(endpoint)
    }

    /// Closes a listener. As on a real system, connections in its backlog are reset.
    pub(super) fn close_listener(&mut self, core: usize, closed: ListenerId) {
        for sharers in self.listeners.values_mut() {
            sharers.retain(|listening| (listening.core, listening.listener) != (core, closed));
        }
        self.listeners.retain(|_, sharers| !sharers.is_empty());
        let backlog = std::mem::take(&mut self.cores[core].backlog);
        let (lost, kept) = backlog
            .into_iter()
            .partition(|(listener, _)| *listener == closed);
        self.cores[core].backlog = kept;
        let lost: VecDeque<(ListenerId, usize)> = lost;
        lost.into_iter().for_each(|(_, link)| self.reset(link));
    }

    pub(super) fn stop_listening(&mut self, core: usize) {
        let own = |listening: &&Listening| listening.core == core;
        let listeners: Vec<ListenerId> = self
            .listeners
            .values()
            .flatten()
            .filter(own)
            .map(|listening| listening.listener)
            .collect();
        listeners
            .into_iter()
            .for_each(|listener| self.close_listener(core, listener));
    }

    /// The next link to accept. Pass its connection ID to [`Net::accepted`].
    pub(super) fn next_in_backlog(&mut self, core: usize) -> Option<(ListenerId, usize)> {
        self.cores[core].backlog.pop_front()
    }

    pub(super) fn accepted(&mut self, core: usize, link: usize, conn: ConnId) {
        self.links[link].server = ServerEnd::Open { core, conn };
        self.mark_ready(link);
    }

    /// Whether the worker was woken since the last call.
    pub(super) fn take_woken(&mut self, core: usize) -> bool {
        let state = &mut self.cores[core];
        let flagged = state.wake_flag.swap(false, Ordering::Relaxed);
        std::mem::take(&mut state.woken) || flagged
    }

    /// The connections to poll, in random order.
    pub(super) fn take_ready_conns(&mut self, core: usize) -> Vec<u32> {
        let mut ready_conns: Vec<u32> = std::mem::take(&mut self.cores[core].ready_conns)
            .into_iter()
            .collect();
        self.rng.shuffle(&mut ready_conns);
        ready_conns
    }

    pub(super) fn mark_conn_ready(&mut self, core: usize, conn: ConnId) {
        self.cores[core].ready_conns.insert(conn.index);
    }

    /// Whether the worker's wait has timed out since the last call.
    pub(super) fn take_timed_out(&mut self, core: usize) -> bool {
        std::mem::take(&mut self.cores[core].timed_out)
    }

    /// Sets the worker's deadline. An earlier one is kept, so that running an idle worker does not
    /// extend its wait.
    pub(super) fn set_deadline(&mut self, core: usize, deadline: Option<Deadline>) {
        let before = &mut self.cores[core].deadline;
        *before = deadline.map(|deadline| {
            before
                .filter(|before| before.at_ns < deadline.at_ns)
                .unwrap_or(deadline)
        });
    }

    pub(super) fn wake(&mut self, wake_flag: &Arc<AtomicBool>) {
        let Some(core) = self
            .cores
            .iter()
            .position(|core| Arc::ptr_eq(&core.wake_flag, wake_flag))
        else {
            return;
        };
        if !std::mem::replace(&mut self.cores[core].wake_scheduled, true) {
            self.schedule(self.options.wake_delay_ns.clone(), SimEvent::Wake { core });
        }
    }

    pub(super) fn is_reset(&self, link: usize) -> bool {
        self.links[link].reset
    }

    /// Writes to the server's socket. Returns how many bytes it accepted.
    pub(super) fn server_send(&mut self, link: usize, bytes: &[u8]) -> usize {
        let space = self.options.socket_bytes_max - self.links[link].to_client.sending.len();
        let taken = self.shortened(bytes.len().min(space));
        self.links[link].to_client.sending.extend(&bytes[..taken]);
        self.schedule_delivery(link, Direction::ToClient);
        taken
    }

    pub(super) fn is_closed_by_server(&self, link: usize) -> bool {
        self.links[link].server == ServerEnd::Closed
    }

    /// Reads at most `bytes_max` bytes from the server's socket. The result is empty if nothing has
    /// arrived.
    pub(super) fn server_receive(&mut self, link: usize, bytes_max: usize) -> Vec<u8> {
        let count = self.links[link].to_server.arrived.len().min(bytes_max);
        let count = self.shortened(count);
        let bytes = take_front(&mut self.links[link].to_server.arrived, count);
        self.record(&[4, self.now_ns, link as u64, count as u64]);
        self.schedule_delivery(link, Direction::ToServer);
        bytes
    }

    pub(super) fn has_arrived(&self, link: usize) -> bool {
        !self.links[link].to_server.arrived.is_empty()
    }

    pub(super) fn end_has_arrived(&self, link: usize) -> bool {
        self.links[link].to_server.end_arrived
    }

    pub(super) fn server_close(&mut self, link: usize) {
        self.record(&[5, self.now_ns, link as u64]);
        let state = &mut self.links[link];
        state.server = ServerEnd::Closed;
        if state.to_server.arrived.is_empty() {
            state.to_client.finished = true;
            self.schedule_delivery(link, Direction::ToClient);
        } else {
            // As on a real system, unread data turns a close into a reset.
            self.reset(link);
        }
    }

    /// The client's address and the address it connected to.
    pub(super) fn addresses(&self, link: usize) -> Option<(SocketAddr, SocketAddr)> {
        let state = &self.links[link];
        match (&state.to, state.reset) {
            (Endpoint::Tcp(local), false) => Some((state.client_addr, *local)),
            _ => None,
        }
    }
}

impl Core {
    /// Whether the worker has pending events.
    fn has_events(&self) -> bool {
        self.woken
            || self.wake_flag.load(Ordering::Relaxed)
            || !self.ready_conns.is_empty()
            || !self.backlog.is_empty()
            || !self.performed.is_empty()
    }
}

impl Link {
    fn pipe(&mut self, direction: Direction) -> &mut Pipe {
        match direction {
            Direction::ToServer => &mut self.to_server,
            Direction::ToClient => &mut self.to_client,
        }
    }
}

impl Pipe {
    /// How many bytes the next delivery can move.
    fn movable(&self, options: &SimOptions) -> usize {
        let space = options.socket_bytes_max - self.arrived.len();
        self.sending.len().min(space).min(options.segment_bytes_max)
    }
}

/// Removes the first `count` bytes. This copies whole slices, where `drain` would copy byte by
/// byte.
fn take_front(queue: &mut VecDeque<u8>, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    queue
        .read_exact(&mut bytes)
        .expect("the queue has that many bytes");
    bytes
}
