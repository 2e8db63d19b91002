//! Questions that every core answers: clients, counts, settings. Control rate; never on the way of a key.

use crate::config::settings::Settings;
use crate::exec::blocking::{BlockedStats, UnblockReason};
use crate::memory::MemoryUsage;
use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::CoreId;
use crate::migration::Packed;
use crate::namespaces::sweep::Erased;
use crate::persistence::wal::LogCounts;
use crate::psync::primary::PrimaryStatus;
use crate::pubsub::ChannelKind;
use crate::pubsub::tracking::TrackingClient;
use crate::telemetry::hotkeys::{BigKey, HotKey};
use crate::telemetry::latency::Event;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::request_trace::Trace;
use crate::telemetry::slowlog::SlowRequest;
use crate::txn::locks::DbKey;
use crate::txn::watch::Watched;
use netio::{ConnId, MonotonicNs};
use shards::Slot;
use shards::shard::{Counts, Cursor, Memory};
use std::sync::Arc;

/// What a core is asked.
#[derive(Clone, Debug)]
pub enum ShardQuery {
    /// Run this request, which has no key, on the shard.
    Run(crate::txn::locks::Request, u64),
    /// What have you counted?
    Stats,
    /// Start counting again.
    ResetStats,
    /// These keys of yours are watched from now on.
    Watch(Vec<DbKey>),
    /// Pack those of these keys that are yours, and watch them.
    Pack {
        /// Which.
        keys: Vec<DbKey>,
        /// Hold them for as long as they are watched.
        holds: bool,
    },
    /// Remove those of these keys that are yours and still as they were. They are watched no longer.
    LetGo(Vec<Watched>),
    /// What do the identifiers of this `XREAD` mean now, as far as its keys are yours?
    Pin(crate::txn::locks::Request),
    /// Change the node's libraries of functions like this. Asked of the core that keeps them.
    ChangeLibraries(crate::txn::locks::Request),
    /// End the script that takes long on you.
    KillScript {
        /// It is a function that is meant.
        functions: bool,
    },
    /// Which script takes long.
    RunningScript,
    /// Is everything durable that you have done? Answered when it is.
    Sync,
    /// Which of your clients match?
    Clients(ClientFilter),
    /// Close those of your clients that match and were connected by that moment: one that was closed may be back on another core.
    Kill(ClientFilter, MonotonicNs),
    /// End the wait of your client of this number, or say where it waits.
    Unblock(u64, UnblockReason),
    /// End the wait of a client for your keys.
    EndWait {
        /// Whose client it is.
        home: CoreId,
        /// Which reply it waits for.
        ticket: ReplyHandle,
        /// Why.
        ending: UnblockReason,
    },
    /// Your newest slow requests.
    Slowlog {
        /// At most so many.
        count_max: usize,
    },
    /// Which of your keys are asked for most?
    HotKeys {
        /// At most so many.
        count_max: usize,
    },
    /// Which of your keys take most memory?
    BigKeys {
        /// At most so many.
        count_max: usize,
    },
    /// Which traces have you finished?
    Traces,
    /// How many do you keep?
    SlowlogLen,
    /// Forget them.
    SlowlogReset,
    /// Listen where these settings say as well, if that is possible everywhere.
    OpenListeners(Arc<Settings>),
    /// It was not: listen only where the settings in force say.
    CloseListeners,
    /// These settings hold from now on.
    Settings(Arc<Settings>),
    /// The users have changed: look again.
    Users,
    /// Run no command (or no writing command) of clients until this monotonic moment.
    Pause {
        /// Nanoseconds.
        until_ns: u64,
        /// Reads go on.
        writes_only: bool,
    },
    /// Your slow moments.
    Latency,
    /// Forget those of these names, or all.
    LatencyReset(Vec<String>),
    /// Somebody watches all commands. That nobody does any more is found out in the next round.
    Monitored,
    /// Which keys of this slot do you have, in database 0?
    KeysInSlot {
        /// The slot; a core that does not own it has none.
        slot: Slot,
        /// At most so many.
        count_max: usize,
    },
    /// How many keys of this slot do you have, in database 0?
    CountInSlot(Slot),
    /// `DEBUG OBJECT`, asked of the core that has the key.
    DebugObject(crate::txn::locks::Request, u64),
    /// Stop everything for so long.
    Sleep {
        /// Nanoseconds.
        ns: u64,
    },
    /// Whether to remove keys when their time comes.
    ActiveExpire(bool),
    /// Whether scripts may use `DEBUG`.
    DebugInScripts(bool),
    /// A number that says what your databases hold.
    Digest,
    /// The same for the values of some keys, of which you may have none.
    DigestValues(shards::Db, Vec<Vec<u8>>),
    /// Write every value in the format of files, and take it from there.
    Reload,
    /// Make those of many keys that are yours and not there yet.
    Populate(Arc<Population>),
    /// How does replication stand? Asked of core 0.
    Standing,
    /// What do your clients listen to, of what matches?
    Listened {
        /// Channels, patterns or shard channels.
        space: ChannelKind,
        /// Everything, if there is none.
        pattern: Option<Vec<u8>>,
    },
    /// Which connection has this number?
    FindClient(u64),
    /// Remove the next keys of this database that begin like this. Each core has a place to go on from.
    Erase {
        /// Where.
        db: shards::Db,
        /// How they begin.
        prefix: Arc<[u8]>,
        /// How far each core is.
        places: Arc<[(CoreId, Cursor)]>,
    },
    /// From now on this client wants to hear of all keys that begin in one of these ways.
    Listen(TrackingClient, Vec<Box<[u8]>>),
    /// How many of your clients listen to each of these?
    Listeners {
        /// See above.
        space: ChannelKind,
        /// Exact names.
        names: Vec<Vec<u8>>,
    },
}

impl ShardQuery {
    /// Whether nothing but the answer is lost if it is not answered.
    pub(crate) fn only_looks(&self) -> bool {
        matches!(
            self,
            ShardQuery::Run(..)
                | ShardQuery::Stats
                | ShardQuery::Watch(_)
                | ShardQuery::Pack { .. }
                | ShardQuery::Pin(_)
                | ShardQuery::Clients(_)
                | ShardQuery::KeysInSlot { .. }
                | ShardQuery::CountInSlot(_)
                | ShardQuery::DebugObject(..)
                | ShardQuery::Digest
                | ShardQuery::DigestValues(..)
        )
    }
}

/// Keys of `DEBUG POPULATE`.
#[derive(Clone, Debug)]
pub struct Population {
    /// Where.
    pub db: shards::Db,
    /// How many.
    pub count: u64,
    /// What they are called, in front of `:` and a number.
    pub prefix: Vec<u8>,
    /// How long their values are; as long as their text if zero.
    pub value_bytes: usize,
}

/// Which clients are meant; all conditions must hold.
#[derive(Clone, Debug, Default)]
pub struct ClientFilter {
    /// One of these ids, if any are given.
    pub ids: Vec<u64>,
    /// With this peer address.
    pub addr: Option<String>,
    /// Having dialled this address.
    pub laddr: Option<String>,
    /// Of this type.
    pub kind: Option<ClientKind>,
    /// Logged in as this user.
    pub user: Option<Vec<u8>>,
    /// Older than this many seconds.
    pub age_s_min: Option<u64>,
    /// Not this one.
    pub skip: Option<u64>,
}

/// Types of clients as `CLIENT LIST` knows them. There are normal ones and replicas so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// Anybody, those in `MONITOR` included.
    Normal,
    /// A server this one follows.
    Master,
    /// A server that follows this one.
    Replica,
    /// A subscriber.
    Pubsub,
}

impl ClientKind {
    /// The type of this name, in any case.
    pub fn named(name: &[u8]) -> Option<ClientKind> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Some(ClientKind::Normal),
            b"master" => Some(ClientKind::Master),
            b"slave" | b"replica" => Some(ClientKind::Replica),
            b"pubsub" => Some(ClientKind::Pubsub),
            _ => None,
        }
    }
}

/// What a core answers.
#[derive(Clone, Debug)]
pub enum ShardResponse {
    /// The request's reply.
    Reply {
        /// In the asking connection's dialect.
        bytes: Vec<u8>,
        /// How many keys this core has in the request's database.
        keys: u64,
    },
    /// Counts.
    Stats(Box<CoreStats>),
    /// Lines of `CLIENT LIST`, by client id.
    Clients(Vec<(u64, String)>),
    /// A client waits for keys of that core.
    Waits(CoreId, ReplyHandle),
    /// How many were closed.
    Killed(u64),
    /// Slow requests, the newest first.
    Slowlog(Vec<SlowRequest>),
    /// Keys that are asked for most.
    HotKeys(Vec<HotKey>),
    /// Keys that take most memory.
    BigKeys(Vec<BigKey>),
    /// Requests that were traced.
    Traces(Vec<Trace>),
    /// Slow moments.
    Latency(Vec<Event>),
    /// Keys.
    Keys(Vec<Vec<u8>>),
    /// The words of a request, as this core understands them.
    Pinned(CoreId, Vec<Vec<u8>>),
    /// The command of a script that takes long, and for how many milliseconds it has run.
    Running(Option<Box<(crate::txn::locks::Request, u64)>>),
    /// What came of [`ShardQuery::KillScript`].
    Killing(Killed),
    /// Packed keys, and keys that somebody holds.
    Packed(Vec<Packed>, Vec<DbKey>),
    /// Keys that were changed, and so were not removed.
    Stayed(Vec<DbKey>),
    /// What is known of watched keys.
    Watched(Vec<Watched>),
    /// A number.
    Count(u64),
    /// Keys that were removed by the way they begin.
    Erased(Box<Erased>),
    /// A connection, if there is one.
    Client(Option<ConnId>),
    /// Numbers, in the order in which they were asked for.
    Counts(Vec<u64>),
    /// It failed, and why.
    Failed(String),
    /// How replication stands, if this core knows.
    Standing(Option<Box<PrimaryStatus>>),
    /// A script has the shard that would have to be looked at, and takes long.
    Busy,
    /// Done.
    Done,
}

/// Keys of one database, on one core or on all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DbStats {
    /// Keys.
    pub keys: u64,
    /// Of those, keys with a deadline.
    pub timed: u64,
    /// Hashes with fields that have deadlines.
    pub hashes_timed: u64,
    /// The mean time that keys with a deadline have left.
    pub ttl_ms_mean: u64,
    /// Memory of keys and their values.
    pub bytes: u64,
    /// Connections that have selected it.
    pub clients: u64,
    /// Requests that these and others have sent for it.
    pub commands: u64,
    /// Times that its clients waited because of its rate.
    pub waits: u64,
    /// Writes and connections that its limits refused.
    pub refusals: u64,
}

impl DbStats {
    /// Adds another core's keys.
    pub fn merge(&mut self, other: &DbStats) {
        let ttl_ms = self.ttl_ms_mean * self.timed + other.ttl_ms_mean * other.timed;
        self.keys += other.keys;
        self.timed += other.timed;
        self.hashes_timed += other.hashes_timed;
        self.ttl_ms_mean = ttl_ms / self.timed.max(1);
        self.bytes += other.bytes;
        self.clients += other.clients;
        self.commands += other.commands;
        self.waits += other.waits;
        self.refusals += other.refusals;
    }
}

/// Names of which a core tells the hashes, so that one that is listened to on several cores is counted once. With more, sums are told.
pub const LISTENED_MAX: usize = 4096;

/// What one core has counted and holds.
#[derive(Clone, Debug)]
pub struct CoreStats {
    /// Who answers.
    pub core: CoreId,
    /// Counts of requests.
    pub metrics: Metrics,
    /// Counts of the shard.
    pub counts: Counts,
    /// By database.
    pub dbs: Vec<DbStats>,
    /// Connections now.
    pub clients: u64,
    /// Of those, through the core's own port.
    pub cluster_clients: u64,
    /// Connections in `MONITOR`.
    pub monitors: u64,
    /// Connections that listen to anything.
    pub listeners: u64,
    /// What they listen to: channels, patterns, shard channels. At most [`LISTENED_MAX`] hashes of names each, and how many there are.
    pub listened: [(Vec<u32>, u64); 3],
    /// Connections that track keys.
    pub trackers: u64,
    /// Keys of this core of which clients have copies, and how many copies that makes.
    pub copies: (u64, u64),
    /// Ways in which keys begin that somebody tracks; the same on every core.
    pub prefixes: u64,
    /// Clients that watch at least one key.
    pub watchers: u64,
    /// Keys of this shard that are watched.
    pub watched_keys: u64,
    /// Memory of the Lua VM that runs scripts and functions.
    pub script_vm_bytes: u64,
    /// Memory of the function registry's Lua VM. Zero except on the core that owns the registry.
    pub function_vm_bytes: u64,
    /// Functions in that registry.
    pub functions: u64,
    /// Messages that this core dropped because another did not keep up.
    pub messages_dropped: u64,
    /// Connections whose requests wait.
    pub stalled: u64,
    /// Who waits for a key.
    pub blocked: BlockedStats,
    /// Connections that `CLIENT PAUSE` makes wait.
    pub paused: u64,
    /// Requests waiting for held keys.
    pub waiting: u64,
    /// Where the shard's memory is.
    pub memory: Memory,
    /// Large values that are being taken apart.
    pub removed_large: u64,
    /// What it holds beside its shard.
    pub held: MemoryUsage,
    /// The largest input buffer and the largest output buffer of a client.
    pub client_input_max: u64,
    /// See above.
    pub client_output_max: u64,
    /// Lines not shown to those in `MONITOR` because there were too many.
    pub monitor_lines_dropped: u64,
    /// What was logged; none without a directory.
    pub log: Option<LogStats>,
    /// How replication stands, if this core knows.
    pub replication: Option<Box<PrimaryStatus>>,
    /// Changes of the shard that no snapshot shows.
    pub changes_unsaved: u64,
    /// By how many milliseconds the entry clock is ahead of the machine's.
    pub clock_ahead_ms: u64,
    /// Nanoseconds this core has run.
    pub age_ns: u64,
}

/// One core's log.
#[derive(Clone, Copy, Debug)]
pub struct LogStats {
    /// What its writer has done.
    pub counts: LogCounts,
    /// Number of the newest entry.
    pub lsn: u64,
    /// Up to where it is durable.
    pub synced_lsn: u64,
    /// Bytes of entries that wait to be written.
    pub waiting_bytes: u64,
    /// Replies and other things that wait for it; a connection counts once.
    pub parked: u64,
    /// The disk's next file could not be made.
    pub is_low: bool,
    /// Writes are refused, because the disk is full.
    pub refuses: bool,
}

/// What a core can say of `SCRIPT KILL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Killed {
    /// It has no script that takes long.
    None,
    /// What takes long is a function, and a script was meant, or the other way round.
    Other,
    /// That has written already.
    HasWritten,
    /// It ends now.
    Yes,
}
