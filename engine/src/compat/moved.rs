//! The released paths of modules that are now in other crates.

pub mod auth {
    pub use ::auth::{
        Access, AclDenial, AclLog, Caller, Context, DEFAULT_USER, Defaults, JwtSettings, Lockout,
        LoginLimits, Origin, Password, Roles, Token, User, Users, Verdict, VerifiedIdentity,
        Verifier,
    };
    pub use ::config::protection::Protection;

    pub mod audit {
        pub use ::auth::audit::{Audit, Entry, FILE_BYTES_MAX};

        pub mod key_filter {
            pub use ::auth::audit::key_filter::KeyFilter;
        }
    }
}

pub mod clock {
    pub mod entry {
        pub use ::base::clock::entry::EntryClock;
    }

    pub mod timestamp {
        pub use ::base::clock::timestamp::{name, parse, parse_span, show};
    }
}

pub mod config {
    pub use ::config::{ConfigError, SettingError};

    pub mod args {
        pub use ::config::args::{
            ConfigError, ConfigSources, CpuList, FIXED, Fixed, IoChoice, LoadedConfig, ServerArgs,
            ServerConfig, ServerOptions, Source, Switch, check_bytes, human_bytes, ranges,
            read_given_keys,
        };
    }

    pub mod catalog {
        pub use ::config::catalog::{Description, default_values, descriptions};
    }

    pub mod redis_conf {
        pub mod directives {
            pub use ::config::redis_conf::directives::{
                PROCESS, UNSUPPORTED, Unsupported, without_effect,
            };
        }
    }

    pub mod replica_set {
        pub use ::config::replica_set::ReplicaSetConfig;
    }

    pub mod settings {
        pub use ::config::settings::{
            Change, ClientClass, ClientShare, ConfiguredPasswords, DefragSettings, HIDDEN, Kind,
            LOG_SEGMENT_BYTES_MAX, LOG_SEGMENT_BYTES_MIN, LatestSettings, Origin, OutputLimit,
            SETTINGS, Secret, Setting, Settings, addresses, bind_word, bind_words, parse_bytes,
            read_keys,
        };
    }
}

pub mod fault_injection {
    #[cfg(feature = "planted")]
    pub use ::base::fault_injection::with;
    pub use ::base::fault_injection::{Bug, is_injected as planted};
}

pub mod persistence {
    pub mod archive {
        pub use ::config::archive::{ArchiveConfig, ArchiveOptions};
        pub use ::persistence::archive::{Archive, ArchiveStats};
    }

    pub mod codec {
        pub use ::config::compression::Compression;
        pub use ::persistence::codec::{DecodeError, Decoder};
    }

    pub mod data_dir {
        pub use ::persistence::data_dir::{
            DataDir, KEPT, UNFINISHED, create_private, create_private_dir, kept, replace,
            unfinished,
        };
    }

    pub mod keyring {
        pub use ::config::keyring::Keyring;
    }

    pub mod recovery {
        pub use ::persistence::recovery::{
            Damage, FAILED_ENTRY_ADVICE, History, Loss, Missing, NodeIdentity, RecoveryError,
            RecoveryState, ReplayReport, RequiredStream, cut_text, generation_of, repair_marker,
        };
    }

    pub mod scan_lock {
        pub use ::persistence::scan_lock::{ScanLock, Scanner};
    }

    pub mod snapshot {
        pub use ::persistence::snapshot::{
            AfterSave, FinalSave, Progress, SaveOutcome, Snapshots, Unlogged,
        };
    }

    pub mod wal {
        pub use crate::compat::file_owner::FileOwner;
        pub use ::persistence::wal::LogCounts;

        pub mod barrier {
            pub use ::persistence::wal::barrier::BarrierStep;
        }

        pub mod buffer {
            pub use ::persistence::wal::buffer::{
                DISK_FULL, FRAME_BYTES_TARGET, PartTag, Payload, WalBuffer,
            };
        }

        pub mod policy {
            pub use ::config::durability::{DurabilityPolicy, Level};
        }
    }
}

pub mod telemetry {
    pub mod capacity_forecast {
        pub use crate::memory::capacity_forecast::{CapacityForecast, watch};
    }

    pub mod hotkeys {
        pub use ::telemetry::hotkeys::{BigKey, HotKey, KeyStats};
    }

    pub mod latency {
        pub use ::telemetry::latency::{
            Event, LatencyEventKind, LatencyMonitor, SAMPLES_MAX, Sample,
        };
    }

    pub mod logging {
        pub use ::telemetry::logging::{
            FORMAT_VARIABLE, LEVELS_VARIABLE, Levels, LogConfig, begin, hide_user_data, switch,
        };
    }

    pub mod metrics {
        pub use ::telemetry::metrics::{CommandCount, LATENCY_BUCKETS, Latency, Metrics, Rate};
    }

    pub mod prometheus {
        pub mod catalog {
            pub use ::telemetry::prometheus::catalog::{ALL, Metric};
        }
    }

    pub mod request_trace {
        pub use ::base::request::{Arrival, Departure};
        pub use ::telemetry::request_trace::{Times, Trace, TraceCompletion, TraceSample, Tracer};
    }

    pub mod slowlog {
        pub use ::telemetry::slowlog::{SlowRequest, Slowlog, SlowlogRef};
    }
}

/// Re-exported by [`crate::cluster`].
pub(crate) mod in_cluster {
    pub mod topology {
        pub use ::config::replica_set::topology::moved_address;
    }
}

/// Re-exported by [`crate::groups`].
pub(crate) mod in_groups {
    pub mod map {
        pub use ::config::replica_set::group_name::check_name;
        pub use ::persistence::records::cluster_map::{
            ClusterMap, GROUPS_MAX, Group, GroupState, Move, Planned, View,
        };
    }
}

/// Re-exported by [`crate::mesh`].
pub(crate) mod in_mesh {
    pub mod slot_map {
        pub use ::base::slot_map::{CORE_COUNT_MAX, CoreId, SlotMap};
    }

    pub mod spsc {
        pub use ::base::mesh::spsc::{Receiver, Sender, queue as lane};
    }
}

/// Re-exported by [`crate::namespaces`].
pub(crate) mod in_namespaces {
    pub mod file {
        pub use ::config::namespaces::file::load;
    }
}

/// Re-exported by [`crate::net`].
pub(crate) mod in_net {
    pub mod driver {}

    pub mod gateway_socket {
        pub use ::config::gateway_socket::{GatewayConfig, GatewayPort, GatewaySocket};
    }
}

/// Re-exported by [`crate::psync`].
pub(crate) mod in_psync {
    pub mod upstream {
        pub use ::upstream::{
            Address, Answer, CommandClass, Next, Password, Peer, Requests, UpstreamError,
            announce_capabilities, put_store, replay_arguments, stream_database,
        };
    }
}

/// Re-exported by [`crate::runtime`].
pub(crate) mod in_runtime {
    pub mod dry_run {
        pub use ::persistence::recovery::{dry_run, dry_run_member};
    }
}
