//! Public paths of release 0.1.0, re-exported so that code written against it still compiles. Do not use them in new code.

#![allow(missing_docs)]

pub mod access {
    pub use crate::auth::{
        Access, Caller, Context, DEFAULT_USER, Defaults, JwtSettings, Lockout, LoginLimits, Origin, Password, Proven, Refusal, Refusals,
        Roles, Token, User, Users, Verdict, Verifier,
    };
}

pub mod archive {
    pub use crate::persistence::archive::{Archive, ArchiveConfig, ArchiveOptions, ArchiveStats};
}

pub mod audit {
    pub use crate::auth::audit::{Audit, Entry, FILE_BYTES_MAX};
}

pub mod banner {
    pub use crate::runtime::banner::{VERSION, banner};
}

pub mod board {
    pub use crate::shared_state::Board;
}

pub mod connection {
    pub use crate::net::connection::{AHEAD_BYTES_MAX, Connection, Modes, Names, OUTPUT_BURST_BYTES, Pending, Stalls, Totals};
}

pub mod core {
    pub use crate::runtime::core::{Core, Halt, Stop};
}

pub mod directory {
    pub use crate::persistence::data_dir::{Directory, KEPT, UNFINISHED, kept, replace, unfinished};
}

pub mod durability {
    pub use crate::persistence::wal::policy::{Ladder, Level};
}

pub mod entry_clock {
    pub use crate::clock::entry::EntryClock;
}

pub mod executor {
    pub use crate::exec::executor::{Executor, Job, OUT_OF_MEMORY, Streak, TOO_FEW_REPLICAS};
}

pub mod follow {
    pub use crate::psync::replica::{Following, Note, Remembered, Report, Stage};
}

pub mod gateway {
    pub use crate::net::gateway_socket::{Door, FacePort, GatewayConfig};
}

pub mod heat {
    pub use crate::telemetry::hotkeys::{BigKey, Heat, HotKey};
}

pub mod hold {
    pub use crate::txn::locks::{
        Busy, DbKey, Extent, Held, Hold, HoldOutcome, Holds, JointId, Look, Replacement, Request, Settle, Sight, Waiter, Work,
    };
}

pub mod input {
    pub use crate::net::read_buffer::Input;
}

pub mod journal {
    pub use crate::persistence::wal::buffer::{DISK_FULL, FRAME_BYTES_TARGET, Journal, PartTag, Payload};
}

pub mod journey {
    pub use crate::telemetry::request_trace::{Arrival, Departure, Fate, Noticed, Times, Trace, Tracer};
}

pub mod keys {
    pub use crate::persistence::keyring::Keys;
}

pub mod lane {
    pub use crate::mesh::spsc::{Receiver, Sender, lane};
}

pub mod latency {
    pub use crate::telemetry::latency::{Event, LatencyMonitor, Moment, SAMPLES_MAX, Sample};
}

pub mod line {
    pub use crate::persistence::wal::barrier::LineStep;
}

pub mod load {
    pub use crate::persistence::recovery::{Birth, Damage, History, Loading, Loss, Missing, Needed, Refusal, cut_text, generation_of};
}

pub mod loan {
    pub use crate::txn::shard_transfer::Lent;
}

pub mod log {
    pub use crate::persistence::wal::{FileOwner, LogCounts};
}

pub mod logging {
    pub use crate::telemetry::logging::{FORMAT_VARIABLE, LEVELS_VARIABLE, Levels, Manner, begin, switch};
}

pub mod machine {
    pub use crate::runtime::server::{Failure, Machine};
}

pub mod metrics {
    pub use crate::telemetry::metrics::{CommandCount, LATENCY_BUCKETS, Latency, Metrics, Rate};
}

pub mod moment {
    pub use crate::clock::timestamp::{name, parse, parse_span, show};
}

pub mod notices {
    pub use crate::pubsub::keyspace_events::Notices;
}

pub mod options {
    pub use crate::config::args::{
        CpuList, FIXED, Fixed, IoChoice, Place, Said, ServerConfig, ServerOptions, Switch, Unusable, check_bytes, human_bytes, ranges,
        read_given_keys,
    };
}

pub mod outlook {
    pub use crate::telemetry::capacity_forecast::{Outlook, watch};
}

pub mod parcel {
    pub use crate::mesh::message::{Ask, Item, PARCEL_BYTES_TARGET, PARCELS_IN_FLIGHT_MAX, Parcel, Ticket};
}

pub mod peers {
    pub use crate::mesh::channels::{Peers, Way};
}

pub mod placement {
    pub use crate::mesh::slot_map::{CORE_COUNT_MAX, CoreId, Placement};
}

pub mod planted {
    pub use crate::fault_injection::*;
}

pub mod prefixes {
    pub use crate::auth::audit::key_filter::Prefixes;
}

pub mod remote {
    pub use crate::psync::upstream::{Address, Answer, Meaning, Next, Password, Peer, Requests, Trouble, put_store};
}

pub mod replica {
    pub use crate::psync::primary::{Chunk, Effects, Follower, Note, Piece, ReplicaId, Stage, Standing, SyncCounts, Wish};
}

pub mod seal {
    pub use crate::persistence::codec::{Compression, Unopened, Unseal};
}

pub mod settings {
    pub use crate::config::settings::{
        Change, ClientClass, ClientShare, HIDDEN, Kind, LOG_SEGMENT_BYTES_MAX, LOG_SEGMENT_BYTES_MIN, Newest, Origin, OutputLimit,
        SETTINGS, SaidPasswords, Secret, Setting, Settings, addresses, bind_word, bind_words, parse_bytes, read_keys,
    };
}

pub mod slowlog {
    pub use crate::telemetry::slowlog::{Kept, SlowRequest, Slowlog};
}

pub mod snapshot {
    pub use crate::persistence::snapshot::{Progress, Snapshots};
}

pub mod succession {
    pub use crate::net::hot_restart::{Guest, Succession, Word};
}

pub mod survey {
    pub use crate::mesh::scatter_gather::{
        ClientFilter, ClientKind, CoreStats, DbStats, Finding, LISTENED_MAX, LogStats, Population, Question,
    };
}

pub mod tls {
    pub use crate::net::tls::{ClientCertificates, TlsSettings, common_name};
}

pub mod tracking {
    pub use crate::pubsub::tracking::{Cacher, Caching, Concern, KeysRead, Stale};
}

pub mod transaction {
    pub use crate::txn::multi::{Outcome, Replies, Transaction};
}

pub mod turnstile {
    pub use crate::persistence::scan_lock::{Turnstile, Walker};
}

pub mod watch {
    pub use crate::txn::watch::Watched;
}

/// Re-exported by [`crate::namespaces`].
pub(crate) mod in_namespaces {
    pub use crate::namespaces::file as kept;
}
