//! Per-connection state: identity, modes, buffers, reply ordering and stall reasons.

use crate::net::memcached;
use crate::net::migration::Affinity;
use crate::net::read_buffer::ReadBuffer;
use crate::net::shared_output::{EarlyValues, SharedOutput};
use crate::net::tls::Session;
use crate::pubsub::tracking::TrackingOptions;
use crate::pubsub::{Message, Subscriber};
use crate::txn::multi::session::Multi;
use auth::{LoginToken, User};
use config::settings::{ClientClass, OutputLimit, Settings};
use netio::{ConnId, Kernel, ListenerId, MonotonicNs};
use shards::Db;
use shards::command::fused::SHARED_BYTES_MIN;
use shards::memcached::is_resp;
use shards::share::Permit;
use shards::wal::Lsn;
use std::collections::VecDeque;
use std::sync::Arc;
use wire::{Partial, Proto};

/// One accepted connection. An idle one owns no buffer.
pub struct Connection {
    /// The I/O backend's handle.
    pub id: ConnId,
    /// The `CLIENT ID`, unique in this process.
    pub client_id: u64,
    /// The listener that accepted the connection.
    pub listener: ListenerId,
    /// The selected database.
    pub db: Db,
    /// The protocol version.
    pub proto: Proto,
    /// Whether it may run commands.
    pub authenticated: bool,
    /// The authenticated user, initially the default user.
    pub user: Option<Arc<User>>,
    /// The token that authenticated it, if any.
    pub(crate) token: Option<Box<LoginToken>>,
    /// A namespace that was dropped while it was selected.
    pub(crate) dropped_db: Option<Db>,
    /// The TLS session, if any.
    pub(crate) tls: Option<Box<Session>>,
    /// Mode flags.
    pub modes: Modes,
    /// Transaction state.
    pub multi: Option<Box<Multi>>,
    /// Client metadata, allocated on demand to keep idle connections small.
    pub names: Option<Box<Names>>,
    /// It has sent `CLIENT CAPA redirect`.
    pub(crate) accepts_redirects: bool,
    /// The time of connection.
    pub since: MonotonicNs,
    /// The time of the last input.
    pub active: MonotonicNs,
    /// Its last command's number, for `CLIENT LIST`.
    pub last_command: Option<u16>,

    /// Unexecuted input: an incomplete request, or the backlog of a stalled client.
    pub input: ReadBuffer,
    /// The minimum length of the incomplete request. Reading is never paused below it.
    pub input_bytes_wanted: usize,
    /// Earlier input is in the current batch, so new input must queue behind it.
    pub queued: bool,
    /// Parser state for the incomplete request at the start of `input`.
    pub partial: Option<Box<Partial>>,
    /// Replies that are complete and wait for the socket.
    pub output: Vec<u8>,
    /// Large values, and the replies between them, that are sent before `output`.
    pub(crate) shared_output: Option<Box<SharedOutput>>,
    /// Large values of the replies in `pending`. Boxed to keep idle connections small.
    pub(super) early_values: Option<Box<EarlyValues>>,
    /// It is in the list of [active connections](crate::net::census).
    pub(super) is_active: bool,
    /// An asynchronous send is in flight.
    pub sending: bool,
    /// When an asynchronous send last made progress.
    pub progress: MonotonicNs,
    /// The size of the in-flight send buffer.
    pub sending_bytes: usize,
    /// When a sweep first saw the output above the soft limit.
    pub over_soft_since: Option<MonotonicNs>,
    /// Why execution is stalled.
    pub stalls: Stalls,
    /// Receiving is paused.
    pub paused: bool,
    /// The connection is in the commit queue, because its first pending reply awaits a commit.
    pub parked: bool,
    /// The peer has finished sending: close once everything has been answered.
    pub ended: bool,
    /// Replies that cannot be sent yet, in request order.
    pub pending: VecDeque<Pending>,
    /// Number of the reply at the front of `pending`.
    pub sequence_front: u32,
    /// The limit on outstanding replies from other cores. See [`Connection::adapt_window`].
    pub window: u16,
    /// Reserved reply slots whose requests may not have executed yet.
    pub(crate) in_flight: u32,
    /// One of those requests may be queued for this core's shard.
    pub(crate) has_queued_locally: bool,
    /// Output is held back until the replies before this sequence number are complete. See
    /// `exec::cork`.
    pub(crate) corked_until: Option<u32>,
    /// Bytes of completed replies in `pending`.
    pub pending_bytes: usize,
    /// Commands run, bytes in and out; shown by `CLIENT LIST`.
    pub totals: Totals,
    /// Subscriptions and queued push messages.
    pub ear: Option<Box<Subscriber>>,
    /// `CLIENT TRACKING` options.
    pub caching: Option<Box<TrackingOptions>>,
    /// Its part of a tenant's share of `maxclients`.
    pub(crate) share: Option<Box<Permit>>,
    /// Set if it speaks the protocols of memcached.
    pub(crate) memcached: Option<Box<memcached::Session>>,
    /// Which core its requests go to.
    pub(crate) affinity: Affinity,
}

/// Optional client metadata.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// By `CLIENT SETNAME` or `HELLO … SETNAME`.
    pub name: String,
    /// By `CLIENT SETINFO LIB-NAME`.
    pub lib_name: String,
    /// By `CLIENT SETINFO LIB-VER`.
    pub lib_version: String,
    /// The address of the client that the gateway is proxying.
    pub origin: String,
    /// When the login token expires, in Unix seconds.
    pub until_s: Option<u64>,
    /// The proxied client's W3C `traceparent`.
    pub trace: String,
}

/// Per-connection counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Commands run.
    pub commands: u64,
    /// Bytes received.
    pub bytes_in: u64,
    /// Bytes sent.
    pub bytes_out: u64,
}

/// A connection's mode flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Modes(u32);

macro_rules! modes {
    ($($(#[$doc:meta])* $name:ident = $bit:literal;)*) => {
        impl Modes { $($(#[$doc])* pub const $name: Modes = Modes(1 << $bit);)* }

        const _: () = {
            let mut taken = 0u32;
            let bits = [$($bit),*];
            let mut next = 0;
            while next < bits.len() {
                assert!(taken & (1 << bits[next]) == 0, "two modes share a bit");
                taken |= 1 << bits[next];
                next += 1;
            }
        };
    };
}

modes! {
    /// Run no more requests, and close once the output is sent.
    CLOSE_AFTER_REPLY = 0;
    /// `CLIENT REPLY OFF`.
    REPLY_OFF = 1;
    /// `CLIENT REPLY SKIP`: the next reply is not sent.
    REPLY_SKIP_NEXT = 2;
    /// The current command's reply is not sent.
    REPLY_SKIP = 3;
    /// `MONITOR`.
    MONITOR = 4;
    /// `CLIENT NO-EVICT ON`.
    NO_EVICT = 5;
    /// `CLIENT NO-TOUCH ON`.
    NO_TOUCH = 6;
    /// `READONLY`.
    READONLY = 7;
    /// `ASKING`: the next command may touch a slot under migration.
    ASKING = 8;
    /// Came through a core's own port: keys of other cores are answered with `MOVED`.
    CLUSTER_PORT = 9;
    /// Came through a Unix socket.
    UNIX = 10;
    /// A replica, which receives the replication stream and acknowledges offsets.
    REPLICA = 11;
    /// `MULTI`: commands are queued.
    MULTI = 12;
    /// Uses TLS.
    TLS = 15;
    /// Connected through the gateway socket. May run nothing until it presents the secret.
    DOOR = 13;
    /// The authenticated gateway, acting for its clients.
    GATEWAY = 14;
    /// Carries the replication stream from this server's primary.
    SOURCE = 19;
    /// Not reading replies, but still served up to [`AHEAD_BYTES_MAX`], since it may write a whole
    /// pipeline before reading.
    AHEAD = 20;
    /// Has subscriptions.
    LISTENER = 16;
    /// A RESP2 subscriber. Only a few commands are allowed, because replies could be mistaken for
    /// messages.
    CONFINED = 17;
    /// `CLIENT TRACKING ON`.
    CACHES = 18;
    /// Requests are traced; see `GATEWAY TRACE`.
    TRACED = 21;
    /// A reply is being built. Push messages are held back, so that they cannot split a multi-part
    /// `EXEC` reply.
    ANSWERING = 22;
    /// `CLIENT RESTORE-EXPIRY ON`.
    IMPORTER = 23;
    /// Came through the memcached port.
    MEMCACHED = 24;
    /// Not charged to the selected namespace, because the client is not authenticated or may not
    /// use it.
    UNCOUNTED = 28;
    /// The user is restricted, so every request needs an ACL check.
    CHECKED = 30;
    /// Authenticated only because the default user needs no password. Revoked when that changes.
    GUEST = 31;
}

impl Modes {
    /// Modes that force the general request path.
    pub const PER_REQUEST: Modes = Modes(
        Self::REPLY_OFF.0
            | Self::REPLY_SKIP_NEXT.0
            | Self::REPLY_SKIP.0
            | Self::ASKING.0
            | Self::REPLICA.0
            | Self::MULTI.0
            | Self::CONFINED.0
            | Self::CACHES.0
            | Self::TRACED.0,
    );
    /// Exempt from client limits: replicas have their own, the primary must not be dropped, and the
    /// gateway serves many clients.
    pub const UNWEIGHED: Modes = Modes(Self::REPLICA.0 | Self::SOURCE.0 | Self::GATEWAY.0);
    /// Clients that mostly receive, and are exempt from the idle timeout.
    pub const LISTENS: Modes = Modes(Self::MONITOR.0 | Self::REPLICA.0 | Self::LISTENER.0);

    /// Modes that survive a hot restart: they are either transferred or derived from the user.
    pub const PASSED_ON: Modes = Modes(
        Self::UNIX.0
            | Self::CLUSTER_PORT.0
            | Self::READONLY.0
            | Self::CHECKED.0
            | Self::GUEST.0
            | Self::UNCOUNTED.0
            | Self::MEMCACHED.0
            | Self::IMPORTER.0,
    );

    /// Modes that a connection takes along when it moves to another core.
    pub(crate) const MOVABLE: Modes = Modes(
        Self::UNIX.0
            | Self::TLS.0
            | Self::READONLY.0
            | Self::NO_EVICT.0
            | Self::NO_TOUCH.0
            | Self::CHECKED.0
            | Self::GUEST.0
            | Self::MEMCACHED.0
            | Self::UNCOUNTED.0,
    );
    /// The other modes that last, so that waiting for the connection to move would be in vain.
    pub(crate) const TIED_TO_CORE: Modes = Modes(
        Self::LISTENS.0
            | Self::CACHES.0
            | Self::CLUSTER_PORT.0
            | Self::DOOR.0
            | Self::GATEWAY.0
            | Self::SOURCE.0
            | Self::IMPORTER.0
            | Self::REPLY_OFF.0,
    );

    /// Whether these flags are a subset of `modes`.
    pub fn is_within(self, modes: Modes) -> bool {
        self.0 & !modes.0 == 0
    }

    /// Whether `mode` is on; for several, whether any is.
    pub fn has(self, mode: Modes) -> bool {
        self.0 & mode.0 != 0
    }

    /// Turns `mode` on or off.
    pub fn set(&mut self, mode: Modes, on: bool) {
        if on {
            self.0 |= mode.0
        } else {
            self.0 &= !mode.0
        }
    }
}

/// The set of reasons why a connection's requests are not being executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stalls(u8);

impl Stalls {
    /// The client reads slowly, so output is waiting for the socket.
    pub const OUTPUT: Stalls = Stalls(1 << 0);
    /// A cross-shard operation or scatter-gather query is in progress, and later requests must see
    /// its effects.
    pub const JOINT: Stalls = Stalls(1 << 1);
    /// Backpressure: a mesh queue or the WAL buffer is full, or too many replies are pending.
    pub const LANE: Stalls = Stalls(1 << 2);
    /// `CLIENT PAUSE`, or `DEBUG SLEEP` elsewhere.
    pub const PAUSE: Stalls = Stalls(1 << 3);
    /// Blocked on a key; see [`crate::exec::blocking`].
    pub const WAIT: Stalls = Stalls(1 << 4);
    /// The namespace has reached its rate limit.
    pub const RATE: Stalls = Stalls(1 << 5);
    /// The next request needs the client's earlier requests to have taken effect.
    pub const ORDER: Stalls = Stalls(1 << 6);
    /// Client buffers exceed their budget, and another large request is being received.
    pub(crate) const MEMORY: Stalls = Stalls(1 << 7);

    /// Whether any reason is set.
    pub fn any(self) -> bool {
        self.0 != 0
    }

    /// Whether this reason is set.
    pub fn has(self, reason: Stalls) -> bool {
        self.0 & reason.0 != 0
    }

    /// Adds or removes a reason.
    pub fn set(&mut self, reason: Stalls, on: bool) {
        if on {
            self.0 |= reason.0
        } else {
            self.0 &= !reason.0
        }
    }
}

/// A reply that cannot be sent yet.
pub enum Pending {
    /// Reserved, but not yet received.
    Owed,
    /// Complete, but behind an earlier pending reply.
    Ready(Vec<u8>),
    /// Complete, but waiting for this LSN to be durable.
    Parked(Lsn, Vec<u8>),
    /// Reserved, and suppressed by `CLIENT REPLY`.
    OwedSilently,
    /// Awaits the receiver count of a message that was already published.
    OwedCount {
        /// Suppressed by `CLIENT REPLY`.
        silent: bool,
    },
}

/// Approximate memory of an idle TLS session.
const TLS_BYTES: usize = 4 * 1024;

/// Input that may pile up before receiving is paused, unless it is one large request.
const INPUT_BACKLOG_BYTES: usize = 256 * 1024;
/// The input limit for unauthenticated clients. It fits one request, and is small because there may
/// be thousands of them.
const UNAUTHENTICATED_BACKLOG_BYTES: usize = 32 * 1024;
const _: () =
    assert!(UNAUTHENTICATED_BACKLOG_BYTES >= wire::Limits::UNAUTHENTICATED.bulk_bytes_max);

/// The largest single reply: a string of the largest size with its header.
const REPLY_BYTES_MAX: usize = 512 * 1024 * 1024 + 64;

/// The input and output limit for a client in [`Modes::AHEAD`].
pub const AHEAD_BYTES_MAX: usize = 12 * 1024 * 1024;

/// Output is flushed at this size within an iteration. Larger bursts overrun socket buffers and add
/// latency.
pub const OUTPUT_BURST_BYTES: usize = 256 * 1024;

/// The initial and maximum reply window. The initial value bounds memory use before reply sizes are
/// known.
const WINDOW_START: u16 = 32;
const WINDOW_MAX: u16 = 1024;
/// The most output capacity that is reserved for replies that have yet to arrive: for this many,
/// but within this range.
const RESERVED_REPLIES: usize = 8;
const OUTPUT_RESERVED_BYTES: std::ops::RangeInclusive<usize> = 4096..=64 * 1024;
/// A reply larger than this shrinks the window.
pub(crate) const LARGE_REPLY_BYTES: usize = 16 * 1024;

impl Connection {
    /// Whether the input is TLS. On a port that also accepts plaintext, the first byte decides.
    #[inline]
    pub(crate) fn detect_tls(&mut self, received: &[u8]) -> bool {
        let Some(tls) = &mut self.tls else {
            return false;
        };
        if tls.is_plain(received) {
            self.tls = None;
        }
        self.tls.is_some()
    }

    /// A connection that has just been accepted.
    pub fn new(id: ConnId, client_id: u64, listener: ListenerId, now: MonotonicNs) -> Connection {
        Connection {
            id,
            client_id,
            listener,
            db: Db(0),
            proto: Proto::Resp2,
            authenticated: false,
            user: None,
            tls: None,
            modes: Modes::default(),
            multi: None,
            names: None,
            accepts_redirects: false,
            since: now,
            active: now,
            last_command: None,
            input: ReadBuffer::default(),
            input_bytes_wanted: 0,
            queued: false,
            partial: None,
            output: Vec::new(),
            shared_output: None,
            early_values: None,
            is_active: false,
            sending: false,
            progress: now,
            sending_bytes: 0,
            over_soft_since: None,
            stalls: Stalls::default(),
            paused: false,
            parked: false,
            ended: false,
            pending: VecDeque::new(),
            sequence_front: 0,
            window: WINDOW_START,
            in_flight: 0,
            has_queued_locally: false,
            corked_until: None,
            token: None,
            dropped_db: None,
            pending_bytes: 0,
            totals: Totals::default(),
            ear: None,
            caching: None,
            share: None,
            memcached: None,
            affinity: Affinity::default(),
        }
    }

    /// The input size at which reading pauses: the limit for this kind of client, or the size of
    /// the incomplete request if larger.
    pub fn input_bytes_piled_max(&self) -> usize {
        let backlog_max = match self.is_known() {
            true if self.modes.has(Modes::AHEAD) => AHEAD_BYTES_MAX,
            true => INPUT_BACKLOG_BYTES,
            false => UNAUTHENTICATED_BACKLOG_BYTES,
        };
        // Only the next argument's size is known. An extra eighth avoids pausing, and so copying
        // the buffer, for each argument.
        backlog_max.max(self.input_bytes_wanted + self.input_bytes_wanted / 8)
    }

    /// Whether the input ends in an argument that is large enough to be read straight from the
    /// socket.
    #[inline]
    pub(crate) fn awaits_large_argument(&self) -> bool {
        self.input_bytes_wanted >= SHARED_BYTES_MIN
            && self.input_bytes_wanted > self.input.len() + 1
            && self.partial.is_some()
    }

    /// The client's output buffer limit class.
    #[inline]
    pub fn class(&self) -> ClientClass {
        if self.modes.has(Modes::MONITOR) || self.modes.has(Modes::REPLICA) {
            ClientClass::Replica
        } else if self.modes.has(Modes::LISTENER) {
            ClientClass::Pubsub
        } else {
            ClientClass::Normal
        }
    }

    /// Bytes of output that the socket has not taken.
    #[inline]
    pub fn output_bytes(&self) -> usize {
        self.output.len()
            + self.shared_output_bytes()
            + self.sending_bytes
            + self.queued_push_bytes()
    }

    /// The output size above which the connection is closed. For normal clients and monitors, the
    /// configured limit applies exactly. For subscribers and replicas, it is raised to fit the
    /// largest single reply.
    #[inline]
    pub fn output_bytes_max(&self, settings: &Settings) -> usize {
        if self.is_gateway() {
            return usize::MAX;
        }
        let class = self.class();
        let is_exact = class == ClientClass::Normal || self.modes.has(Modes::MONITOR);
        match settings.output_limit(class).hard_bytes {
            0 => usize::MAX,
            hard_bytes if is_exact => hard_bytes,
            hard_bytes => hard_bytes.max(REPLY_BYTES_MAX),
        }
    }

    /// Bytes of queued push messages, which are shared with other subscribers.
    #[inline]
    pub fn queued_push_bytes(&self) -> usize {
        self.ear
            .as_ref()
            .map_or(0, |subscriber| subscriber.queued_push_bytes())
    }

    /// Queues a push message after earlier replies. Returns the unsent bytes and whether the caller
    /// must schedule a flush.
    pub(crate) fn queue_push(&mut self, message: &Arc<Message>) -> (usize, bool) {
        let is_answering = self.modes.has(Modes::ANSWERING);
        let is_free = self.can_push_directly();
        let subscriber = self.ear.get_or_insert_default();
        if is_answering {
            subscriber.queue_push(message);
            return (subscriber.queued_push_bytes(), false);
        }
        if is_free {
            subscriber.queue_push(message);
            return (
                subscriber.queued_push_bytes(),
                !std::mem::replace(&mut subscriber.is_queued, true),
            );
        }
        self.catch_up();
        self.queue_ready(message.bytes());
        (self.pending_bytes, false)
    }

    /// Whether no reply must precede a new push message. A blocked command does not count, since it
    /// may never complete.
    fn can_push_directly(&self) -> bool {
        self.pending.is_empty() || (self.stalls.has(Stalls::WAIT) && self.pending.len() == 1)
    }

    /// Moves queued push messages to the output, so that later replies follow them. Does nothing
    /// while a reply is being built.
    #[inline]
    pub fn catch_up(&mut self) {
        if self.accepts_pushes() {
            self.ear
                .as_deref_mut()
                .expect("a push message is queued")
                .move_to(&mut self.output);
        }
    }

    /// Whether queued push messages can be sent after the current output.
    #[inline]
    pub fn accepts_pushes(&self) -> bool {
        self.queued_push_bytes() > 0 && !self.modes.has(Modes::ANSWERING)
    }

    /// Ends a reply. Push messages received meanwhile follow it directly.
    pub(crate) fn end_reply(&mut self) {
        self.modes.set(Modes::ANSWERING, false);
        if self.queued_push_bytes() > 0 && !self.can_push_directly() {
            let mut pushes = Vec::new();
            self.ear
                .as_deref_mut()
                .expect("a push message is queued")
                .move_to(&mut pushes);
            self.queue_ready(&pushes);
        }
    }

    /// Updates the subscriber flags after a change of subscriptions or protocol.
    pub fn mark_listener(&mut self) {
        let listens = self
            .ear
            .as_ref()
            .is_some_and(|subscriber| subscriber.listens());
        self.modes.set(Modes::LISTENER, listens);
        self.modes
            .set(Modes::CONFINED, listens && self.proto == Proto::Resp2);
    }

    /// Whether the output has exceeded the soft limit for too long. Sampled, so dips between calls
    /// go unnoticed.
    pub fn is_over_soft_limit(&mut self, limit: OutputLimit, now: MonotonicNs) -> bool {
        if limit.soft_bytes == 0 || self.output_bytes() <= limit.soft_bytes {
            self.over_soft_since = None;
            return false;
        }
        let since = *self.over_soft_since.get_or_insert(now);
        now.since(since) > u64::from(limit.soft_s) * 1_000_000_000
    }

    /// The sequence number of the next reply slot.
    #[inline]
    pub fn sequence_next(&self) -> u32 {
        self.sequence_front.wrapping_add(self.pending.len() as u32)
    }

    /// Whether a reply at or after `sequence` is outstanding. Receiver counts are ignored.
    pub fn is_owed_since(&self, sequence: u32) -> bool {
        // Negative if that reply was already sent.
        let first = sequence.wrapping_sub(self.sequence_front) as i32;
        self.pending
            .iter()
            .skip(first.max(0) as usize)
            .any(|pending| matches!(pending, Pending::Owed | Pending::OwedSilently))
    }

    /// Reserves the next reply slot and returns its sequence number.
    #[inline]
    pub fn reserve_reply(&mut self) -> u32 {
        let sequence = self.sequence_next();
        let silent = self.modes.has(Modes::REPLY_OFF) || self.modes.has(Modes::REPLY_SKIP);
        self.in_flight += 1;
        self.pending.push_back(if silent {
            Pending::OwedSilently
        } else {
            Pending::Owed
        });
        sequence
    }

    /// Reserves a slot for a publish's receiver count. Later requests need not wait for it.
    pub fn reserve_count(&mut self) -> u32 {
        let sequence = self.reserve_reply();
        self.in_flight -= 1;
        let last = self.pending.back_mut().expect("just pushed");
        *last = Pending::OwedCount {
            silent: matches!(last, Pending::OwedSilently),
        };
        sequence
    }

    /// The number of the newest reply that is pending, if any is.
    pub fn newest_reply(&self) -> Option<u32> {
        self.pending
            .len()
            .checked_sub(1)
            .map(|last| self.sequence_front.wrapping_add(last as u32))
    }

    /// Whether this reply is outstanding.
    pub fn owes(&self, sequence: u32) -> bool {
        let pending = self
            .pending
            .get(sequence.wrapping_sub(self.sequence_front) as usize);
        matches!(
            pending,
            Some(Pending::Owed | Pending::OwedSilently | Pending::OwedCount { .. })
        )
    }

    /// Whether an earlier request may be unexecuted or not yet durable.
    pub fn awaits_effects(&self) -> bool {
        self.pending.iter().any(|pending| {
            matches!(
                pending,
                Pending::Owed | Pending::OwedSilently | Pending::Parked(..)
            )
        })
    }

    /// Whether a reply of this core's shard waits for a commit.
    pub(crate) fn has_uncommitted_reply(&self) -> bool {
        let mut pending = self.pending.iter();
        pending.any(|pending| matches!(pending, Pending::Parked(..)))
    }

    /// Whether the reply window allows forwarding another request.
    #[inline]
    pub fn window_is_open(&self) -> bool {
        self.pending.len() < usize::from(self.window) && self.pending_bytes < OUTPUT_BURST_BYTES
    }

    /// Adapts the reply window. Small replies grow it, like TCP slow start. A large one halves it,
    /// which limits the memory that one client can occupy on other cores.
    #[inline]
    pub(crate) fn adapt_window(&mut self, bytes: usize) {
        self.window = if bytes > LARGE_REPLY_BYTES {
            (self.window / 2).max(2)
        } else {
            (self.window + 1).min(WINDOW_MAX)
        };
    }

    /// Fills a reserved slot and moves the replies that are now sendable to `output`. `synced` is
    /// the durable LSN.
    ///
    /// # Panics
    /// If the slot does not exist. Each handle must be completed exactly once.
    #[inline(always)]
    pub fn settle_reply(&mut self, sequence: u32, reply: &[u8], synced: Lsn) {
        self.adapt_window(reply.len());
        let needs_translation = || self.memcached.is_some() && is_resp(reply);
        if !self.is_next_reply(sequence) || self.ear.is_some() || needs_translation() {
            return self.settle_any_reply(sequence, reply, synced);
        }
        self.in_flight -= 1;
        self.has_queued_locally &= self.in_flight > 0;
        if self.output.capacity() == 0 {
            // One allocation for a pipeline of similar replies.
            let reserved_bytes_max = (reply.len() * RESERVED_REPLIES)
                .clamp(*OUTPUT_RESERVED_BYTES.start(), *OUTPUT_RESERVED_BYTES.end());
            let expected_bytes = (reply.len() * self.pending.len()).min(reserved_bytes_max);
            self.output.reserve(reply.len().max(expected_bytes));
        }
        self.output.extend_from_slice(reply);
        // `Pending::Owed` has nothing to drop.
        std::mem::forget(self.pending.pop_front());
        self.sequence_front = self.sequence_front.wrapping_add(1);
        if !matches!(self.pending.front(), None | Some(Pending::Owed)) {
            self.release_ready(synced);
        }
    }

    /// [`Connection::settle_reply`] for as many of the leading `replies` as are small and can go
    /// straight to `output`. Each comes with its slot. Returns their number.
    #[inline(always)]
    pub(crate) fn settle_in_order<'a>(
        &mut self,
        replies: impl Iterator<Item = (u32, &'a [u8])>,
        synced: Lsn,
    ) -> usize {
        if self.ear.is_some() {
            return 0;
        }
        let is_memcached = self.memcached.is_some();
        let mut next = self.sequence_front;
        for ((sequence, reply), slot) in replies.zip(&self.pending) {
            let is_next = sequence == next && matches!(slot, Pending::Owed);
            if !is_next || reply.len() > LARGE_REPLY_BYTES || (is_memcached && is_resp(reply)) {
                break;
            }
            self.output.extend_from_slice(reply);
            next = next.wrapping_add(1);
        }
        let count = next.wrapping_sub(self.sequence_front);
        if count > 0 {
            self.pending.drain(..count as usize);
            self.sequence_front = next;
            self.in_flight -= count;
            self.has_queued_locally &= self.in_flight > 0;
            self.window = (u32::from(self.window) + count).min(WINDOW_MAX.into()) as u16;
            self.release_ready(synced);
        }
        count as usize
    }

    /// Whether this reply is the first that is pending, and the client wants it.
    #[inline]
    pub(crate) fn is_next_reply(&self, sequence: u32) -> bool {
        sequence == self.sequence_front && matches!(self.pending.front(), Some(Pending::Owed))
    }

    fn settle_any_reply(&mut self, sequence: u32, reply: &[u8], synced: Lsn) {
        let position = sequence.wrapping_sub(self.sequence_front) as usize;
        assert!(
            position < self.pending.len(),
            "the reply slot is not reserved"
        );
        self.in_flight -= u32::from(!matches!(self.pending[position], Pending::OwedCount { .. }));
        self.has_queued_locally &= self.in_flight > 0;
        let silent = matches!(
            self.pending[position],
            Pending::OwedSilently | Pending::OwedCount { silent: true }
        );
        let mut reply = if silent { &[][..] } else { reply };
        let translated;
        if self.memcached.is_some() && is_resp(reply) {
            translated = self.translate_for_memcached(Some(sequence), reply);
            reply = &translated;
        }
        let joined;
        if let Some(pushes) = self
            .ear
            .as_deref_mut()
            .and_then(|subscriber| subscriber.attached.take(sequence))
        {
            joined = [reply, &pushes].concat();
            reply = &joined;
        }
        if position == 0 {
            // Push messages received while blocked precede the reply.
            self.catch_up();
            self.output.extend_from_slice(reply);
            self.pending.pop_front();
            self.sequence_front = self.sequence_front.wrapping_add(1);
            self.release_ready(synced);
        } else {
            self.pending_bytes += reply.len();
            self.pending[position] = Pending::Ready(reply.to_vec());
        }
    }

    /// Queues a local reply behind the pending ones. Call only if some are pending.
    pub fn queue_ready(&mut self, reply: &[u8]) {
        self.queue_reply(Lsn(0), reply, Lsn(u64::MAX));
    }

    /// Queues a local reply that must wait for the LSN `until`. Entries after `taken` usually
    /// become durable together, so their replies are merged.
    pub fn queue_reply(&mut self, until: Lsn, reply: &[u8], taken: Lsn) {
        self.pending_bytes += reply.len();
        // Merging is safe because only reserved slots are looked up by sequence number.
        match self.pending.back_mut() {
            Some(Pending::Ready(last)) if until == Lsn(0) => last.extend_from_slice(reply),
            Some(Pending::Parked(last_until, last))
                if until <= *last_until || *last_until > taken =>
            {
                *last_until = until.max(*last_until);
                last.extend_from_slice(reply);
            }
            _ if until == Lsn(0) => self.pending.push_back(Pending::Ready(reply.to_vec())),
            _ => self
                .pending
                .push_back(Pending::Parked(until, reply.to_vec())),
        }
    }

    /// The LSN that the first pending reply waits for, if any.
    #[inline]
    pub fn waits_until(&self) -> Option<Lsn> {
        if let Some(Pending::Parked(until, _)) = self.pending.front() {
            Some(*until)
        } else {
            None
        }
    }

    /// Moves the leading sendable replies to `output`. `synced` is the durable LSN.
    pub fn release_ready(&mut self, synced: Lsn) {
        loop {
            let reply = match self.pending.front_mut() {
                Some(Pending::Ready(reply)) => std::mem::take(reply),
                Some(Pending::Parked(until, reply)) if *until <= synced => std::mem::take(reply),
                _ => return,
            };
            self.pending.pop_front();
            self.pending_bytes -= reply.len();
            if self.early_values.is_some() {
                self.release_early_value();
            }
            self.output.extend_from_slice(&reply);
            self.sequence_front = self.sequence_front.wrapping_add(1);
        }
    }

    /// Memory charged to this client, including shared push messages.
    pub fn weight_bytes(&self) -> usize {
        self.memory_bytes() + self.queued_push_bytes()
    }

    /// The part of [`Connection::memory_bytes`] that does not depend on what the client does.
    pub(crate) fn fixed_bytes(&self) -> usize {
        size_of::<Connection>() + self.tls.as_ref().map_or(0, |_| TLS_BYTES)
    }

    /// Bytes of memory this connection holds.
    pub fn memory_bytes(&self) -> usize {
        self.fixed_bytes()
            + self.input.capacity()
            + self.output.capacity()
            + self.shared_output_bytes()
            + self.sending_bytes
            + self.pending_bytes
            + self.pending.capacity() * size_of::<Pending>()
            + self
                .partial
                .as_ref()
                .map_or(0, |partial| partial.spans.capacity() * 8)
            + self
                .ear
                .as_ref()
                .map_or(0, |subscriber| subscriber.memory_bytes())
            + self.multi.as_ref().map_or(0, |multi| multi.memory_bytes())
            + self
                .caching
                .as_ref()
                .map_or(0, |caching| caching.memory_bytes())
            + self
                .memcached
                .as_ref()
                .map_or(0, |session| session.memory_bytes())
    }
}
const _: () = assert!(
    size_of::<Connection>() <= 384,
    "ten thousand idle connections must fit in little memory"
);

impl Connection {
    /// The client's address as Redis writes it.
    pub(crate) fn peer_text(&self, kernel: &impl Kernel, settings: &Settings) -> String {
        match self.origin() {
            Some(origin) => origin.to_owned(),
            None => kernel
                .peer_addr(self.id)
                .map_or_else(|| self.unix_text(settings), |addr| addr.to_string()),
        }
    }

    /// The server's address on this connection.
    pub(crate) fn local_text(&self, kernel: &impl Kernel, settings: &Settings) -> String {
        kernel
            .local_addr(self.id)
            .map_or_else(|| self.unix_text(settings), |addr| addr.to_string())
    }

    fn unix_text(&self, settings: &Settings) -> String {
        match &settings.unix_socket {
            _ if self.modes.has(Modes::SOURCE) => {
                settings.origin.as_ref().map_or_else(String::new, |origin| {
                    format!("{}:{}", origin.host, origin.port)
                })
            }
            Some(path) if self.modes.has(Modes::UNIX) => format!("{}:0", path.display()),
            _ => "?:0".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection() -> Connection {
        Connection::new(
            ConnId {
                index: 0,
                generation: 0,
            },
            1,
            ListenerId(0),
            MonotonicNs(0),
        )
    }

    #[test]
    fn replies_are_sent_in_request_order() {
        let mut conn = connection();
        let first = conn.reserve_reply();
        let second = conn.reserve_reply();
        conn.queue_ready(b"c");
        conn.queue_ready(b"d");
        let fifth = conn.reserve_reply();
        conn.settle_reply(second, b"b", Lsn(0));
        assert_eq!(conn.output, b"");
        conn.settle_reply(first, b"a", Lsn(0));
        assert_eq!(conn.output, b"abcd");
        conn.settle_reply(fifth, b"e", Lsn(0));
        assert_eq!(conn.output, b"abcde");
        assert!(conn.pending.is_empty());
        assert_eq!(conn.pending_bytes, 0);
    }

    #[test]
    fn a_run_of_replies_ends_at_a_slot_that_is_not_next() {
        let mut conn = connection();
        let first = conn.reserve_reply();
        let second = conn.reserve_reply();
        conn.queue_ready(b"c");
        let fourth = conn.reserve_reply();
        let fifth = conn.reserve_reply();
        let early = [(second, &b"b"[..])];
        assert_eq!(conn.settle_in_order(early.into_iter(), Lsn(0)), 0);

        let run = [(first, &b"a"[..]), (second, b"b"), (fourth, b"d")];
        assert_eq!(conn.settle_in_order(run.into_iter(), Lsn(0)), 2);
        assert_eq!(conn.output, b"abc");
        assert_eq!(conn.in_flight, 2);

        let large = vec![b'x'; LARGE_REPLY_BYTES + 1];
        let run = [(fourth, &b"d"[..]), (fifth, &large)];
        assert_eq!(conn.settle_in_order(run.into_iter(), Lsn(0)), 1);
        assert_eq!(conn.output, b"abcd");
        assert!(conn.is_next_reply(fifth));
    }

    #[test]
    fn replies_that_wait_for_the_log_keep_the_order() {
        let mut conn = connection();
        let taken = Lsn(10);
        conn.queue_reply(Lsn(9), b"a", taken);
        conn.queue_reply(Lsn(0), b"b", taken);
        conn.queue_reply(Lsn(12), b"c", taken);
        conn.queue_reply(Lsn(14), b"d", taken);
        assert_eq!(
            conn.pending.len(),
            2,
            "replies that become durable together are merged"
        );
        let owed = conn.reserve_reply();
        conn.queue_reply(Lsn(20), b"f", Lsn(15));
        assert_eq!(conn.waits_until(), Some(Lsn(9)));
        conn.release_ready(Lsn(13));
        assert_eq!(
            (&conn.output[..], conn.waits_until()),
            (&b"ab"[..], Some(Lsn(14)))
        );
        conn.release_ready(Lsn(14));
        assert_eq!((&conn.output[..], conn.waits_until()), (&b"abcd"[..], None));
        conn.settle_reply(owed, b"e", Lsn(19));
        assert_eq!(
            (&conn.output[..], conn.waits_until()),
            (&b"abcde"[..], Some(Lsn(20)))
        );
        conn.release_ready(Lsn(20));
        assert_eq!(conn.output, b"abcdef");
        assert!(conn.pending.is_empty() && conn.pending_bytes == 0);
    }

    #[test]
    fn suppressed_reply_keeps_its_slot_and_sends_nothing() {
        let mut conn = connection();
        conn.modes.set(Modes::REPLY_OFF, true);
        let silent = conn.reserve_reply();
        conn.modes.set(Modes::REPLY_OFF, false);
        let loud = conn.reserve_reply();
        conn.settle_reply(loud, b"x", Lsn(0));
        conn.settle_reply(silent, b"y", Lsn(0));
        assert_eq!(conn.output, b"x");
    }

    #[test]
    fn large_replies_close_the_window_and_small_ones_open_it() {
        let mut conn = connection();
        for _ in 0..10 {
            let sequence = conn.reserve_reply();
            conn.settle_reply(sequence, &vec![0; LARGE_REPLY_BYTES + 1], Lsn(0));
        }
        assert_eq!(conn.window, 2);
        for _ in 0..2000 {
            let sequence = conn.reserve_reply();
            conn.settle_reply(sequence, b":1\r\n", Lsn(0));
        }
        assert_eq!(conn.window, WINDOW_MAX);
    }
}
