//! Public paths of earlier releases, re-exported so that code written against them still compiles.
//! Do not use them in new code.

#![allow(missing_docs)]

mod fatal_error;
mod file_owner;
pub(crate) mod in_capacity_forecast;
pub(crate) mod in_forward;
pub(crate) mod in_psync_primary;
mod key_locks;
pub(crate) mod messages;
pub(crate) mod moved;
pub(crate) mod outcome;
mod renamed;

pub use moved::{auth, clock, config, fault_injection, persistence, telemetry};

pub mod access {
    pub use ::auth::{
        Access, AclDenial as Refusal, AclLog as Refusals, Caller, Context, DEFAULT_USER, Defaults,
        JwtSettings, Lockout, LoginLimits, Origin, Password, Roles, Token, User, Users, Verdict,
        VerifiedIdentity as Proven, Verifier,
    };
}

pub mod archive {
    pub use ::config::archive::{ArchiveConfig, ArchiveOptions};
    pub use ::persistence::archive::{Archive, ArchiveStats};
}

pub mod audit {
    pub use ::auth::audit::{Audit, Entry, FILE_BYTES_MAX};
}

pub mod banner {
    pub use crate::runtime::banner::{VERSION, banner};
}

pub mod board {
    pub use crate::shared_state::SharedState as Board;
}

pub mod connection {
    pub use crate::net::connection::{
        AHEAD_BYTES_MAX, Connection, Modes, Names, OUTPUT_BURST_BYTES, Pending, Stalls, Totals,
    };
}

pub mod core {
    pub use crate::runtime::core::{Core, FatalError as Halt, Stop};
}

pub mod directory {
    pub use ::persistence::data_dir::{
        DataDir as Directory, KEPT, UNFINISHED, kept, replace, unfinished,
    };
}

pub mod durability {
    pub use ::config::durability::{DurabilityPolicy as Ladder, Level};
}

pub mod entry_clock {
    pub use ::base::clock::entry::EntryClock;
}

pub mod executor {
    pub use crate::exec::executor::{
        Executor, OUT_OF_MEMORY, TOO_FEW_REPLICAS, TimingBatch as Streak,
    };
    pub use ::base::request::Job;
}

pub mod follow {
    pub use crate::psync::replica::{ReplicaControl as Following, Report, Stage};
    pub use ::persistence::replica_state::{SavedState as Remembered, StateFile as Note};
}

pub mod gateway {
    pub use ::config::gateway_socket::{
        GatewayConfig, GatewayPort as FacePort, GatewaySocket as Door,
    };
}

pub mod heat {
    pub use ::telemetry::hotkeys::{BigKey, HotKey, KeyStats as Heat};
}

pub mod hold {
    pub use crate::txn::locks::{
        Busy, Commit as Settle, KeyLocks as Holds, KeyView as Sight, LockOutcome as HoldOutcome,
        LockReply as Held, LockRequest as Hold, LockScope as Extent, ReadKind as Look, Replacement,
        Waiter, Work,
    };
    pub use ::base::request::{DbKey, Request, TxnId as JointId};
}

pub mod input {
    pub use crate::net::read_buffer::ReadBuffer as Input;
}

pub mod journal {
    pub use ::persistence::wal::buffer::{
        DISK_FULL, FRAME_BYTES_TARGET, PartTag, Payload, WalBuffer as Journal,
    };
}

pub mod journey {
    pub use ::base::request::{Arrival, Departure};
    pub use ::telemetry::request_trace::{
        Times, Trace, TraceCompletion as Fate, TraceSample as Noticed, Tracer,
    };
}

pub mod keys {
    pub use ::config::keyring::Keyring as Keys;
}

pub mod lane {
    pub use ::base::mesh::spsc::{Receiver, Sender, queue as lane};
}

pub mod latency {
    pub use ::telemetry::latency::{
        Event, LatencyEventKind as Moment, LatencyMonitor, SAMPLES_MAX, Sample,
    };
}

pub mod line {
    pub use ::persistence::wal::barrier::BarrierStep as LineStep;
}

pub mod load {
    pub use ::persistence::recovery::{
        Damage, History, Loss, Missing, NodeIdentity as Birth, RecoveryError as Refusal,
        RecoveryState as Loading, RequiredStream as Needed, cut_text, generation_of,
    };
}

pub mod loan {
    pub use crate::txn::shard_transfer::TransferredShard as Lent;
}

pub mod log {
    pub use crate::compat::file_owner::FileOwner;
    pub use ::persistence::wal::LogCounts;
}

pub mod logging {
    pub use ::telemetry::logging::{
        FORMAT_VARIABLE, LEVELS_VARIABLE, Levels, LogConfig as Manner, begin, switch,
    };
}

pub mod machine {
    pub use crate::runtime::server::{Server as Machine, ServerError as Failure};
}

pub mod metrics {
    pub use ::telemetry::metrics::{CommandCount, LATENCY_BUCKETS, Latency, Metrics, Rate};
}

pub mod moment {
    pub use ::base::clock::timestamp::{name, parse, parse_span, show};
}

pub mod notices {
    pub use crate::pubsub::keyspace_events::KeyspaceEvents as Notices;
}

pub mod options {
    pub use ::config::args::{
        ConfigError as Unusable, ConfigSources as Said, CpuList, FIXED, Fixed, IoChoice,
        ServerConfig, ServerOptions, Source as Place, Switch, check_bytes, human_bytes, ranges,
        read_given_keys,
    };
}

pub mod outlook {
    pub use crate::memory::capacity_forecast::{CapacityForecast as Outlook, watch};
}

pub mod parcel {
    pub use crate::mesh::message::{MeshMessage as Item, MessageBatch as Parcel};
    pub use ::base::mesh::batch::{
        BATCH_BYTES_TARGET as PARCEL_BYTES_TARGET, BATCHES_IN_FLIGHT_MAX as PARCELS_IN_FLIGHT_MAX,
    };
    pub use ::base::request::{ForwardedRequest as Ask, ReplyHandle as Ticket};
}

pub mod peers {
    pub use crate::mesh::channels::{Channel as Way, Mesh as Peers};
}

pub mod placement {
    pub use ::base::slot_map::{CORE_COUNT_MAX, CoreId, SlotMap as Placement};
}

pub mod planted {
    pub use ::base::fault_injection::{is_injected as planted, *};
}

pub mod prefixes {
    pub use ::auth::audit::key_filter::KeyFilter as Prefixes;
}

pub mod remote {
    pub use ::upstream::{
        Address, Answer, CommandClass as Meaning, Next, Password, Requests,
        UpstreamError as Trouble, put_store,
    };
    pub type Peer<S = std::net::TcpStream> = upstream::Peer<S>;
}

pub mod replica {
    pub use crate::psync::primary::{
        Chunk, Effects, Piece, PrimaryStatus as Standing, PsyncMessage as Note, ReplicaId,
        ReplicaStatus as Follower, Stage, SyncCounts, SyncRequest as Wish,
    };
}

pub mod seal {
    pub use ::config::compression::Compression;
    pub use ::persistence::codec::{DecodeError as Unopened, Decoder as Unseal};
}

pub mod settings {
    pub use ::config::settings::{
        Change, ClientClass, ClientShare, ConfiguredPasswords as SaidPasswords, HIDDEN, Kind,
        LOG_SEGMENT_BYTES_MAX, LOG_SEGMENT_BYTES_MIN, LatestSettings as Newest, Origin,
        OutputLimit, SETTINGS, Secret, Setting, Settings, addresses, bind_word, bind_words,
        parse_bytes, read_keys,
    };
}

pub mod slowlog {
    pub use ::telemetry::slowlog::{SlowRequest, Slowlog, SlowlogRef as Kept};
}

pub mod snapshot {
    pub use ::persistence::snapshot::{Progress, Snapshots};
}

pub mod succession {
    pub use crate::net::hot_restart::{
        HotRestart as Succession, RestartMessage as Word, TransferredClient as Guest,
    };
}

pub mod survey {
    pub use crate::mesh::scatter_gather::{
        ClientFilter, ClientKind, CoreStats, DbStats, LISTENED_MAX, Population,
        ShardQuery as Question, ShardResponse as Finding,
    };
    pub use ::persistence::wal::LogStats;
}

pub mod tls {
    pub use ::config::tls::{ClientCertificates, TlsSettings, common_name};
}

pub mod tracking {
    pub use crate::pubsub::tracking::{
        Concern, Invalidation as Stale, KeysRead, TrackingClient as Cacher,
        TrackingOptions as Caching,
    };
}

pub mod transaction {
    pub use crate::txn::multi::{Outcome, Replies, Transaction};
}

pub mod turnstile {
    pub use ::persistence::scan_lock::{ScanLock as Turnstile, Scanner as Walker};
}

pub mod watch {
    pub use crate::txn::watch::Watched;
}

/// Re-exported by [`crate::namespaces`].
pub(crate) mod in_namespaces {
    pub use ::config::namespaces::file as kept;
}

/// Re-exported by [`crate::pubsub`].
pub(crate) mod in_pubsub {
    pub use crate::pubsub::Subscriber as Ear;
}

/// Re-exported by [`crate::memory`].
pub(crate) mod in_memory {
    pub use crate::memory::MemoryUsage as Holdings;
}
