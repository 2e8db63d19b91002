//! The table of settings.

use super::accessors::{keep, parse_output_limits, path_of, reload_keys, shown_path, yes};
use super::extended::{KEYSPACE_SCOPE, RESTORE_POINT_EVERY_S};
use super::kind::{I32_MAX, U32_MAX, UNBOUNDED, put};
use super::persistence::{appendfsync_of, set_appendfsync, set_appendonly, set_ladder, set_save};
use super::{
    ClientClass, HIDDEN, Kind, LOG_SEGMENT_BYTES_MAX, LOG_SEGMENT_BYTES_MIN, Origin, OutputLimit, Secret, Setting, bind_words, defrag,
    number,
};
use crate::settings::extended::HISTORY_PERCENT_MAX;
use crate::tls::ClientCertificates;
use auth::audit::key_filter::KeyFilter;
use netio::Listen;
use shards::events::Classes;
use shards::evict::Eviction;

use Kind::{Bytes, Count, Switch, Text, Word};

pub(super) const DATABASES: Kind = Count(1, 1024, "");
pub(super) const DEBUG_ACCESS: Kind = Word(&["no", "local", "yes"]);

/// Every setting, in alphabetical order, except the inert parameters; see [`Settings::inert`](super::Settings::inert).
pub static SETTINGS: &[Setting] = &[
    Setting {
        name: "access-log-prefixes",
        summary: "Key prefixes whose reads and writes are recorded by --access-log.",
        kind: Text("space-separated prefixes"),
        get: |s| s.access_prefixes.to_string(),
        set: Some(|s, text| keep(&mut s.access_prefixes, KeyFilter::of(text))),
    },
    Setting {
        name: "acl-password-hash",
        summary: "Hash for new passwords: sha256, as in Redis, or argon2id, which resists brute-force attacks.",
        kind: Word(&["sha256", "argon2id"]),
        get: |s| (if s.user_defaults.slow_passwords { "argon2id" } else { "sha256" }).to_owned(),
        set: Some(|s, text| keep(&mut s.user_defaults.slow_passwords, text == "argon2id")),
    },
    Setting {
        name: "acl-pubsub-default",
        summary: "Default channel permissions of new users: none (resetchannels) or all (allchannels).",
        kind: Word(&["allchannels", "resetchannels"]),
        get: |s| (if s.user_defaults.all_channels { "allchannels" } else { "resetchannels" }).to_owned(),
        set: Some(|s, text| keep(&mut s.user_defaults.all_channels, text == "allchannels")),
    },
    Setting {
        name: "aclfile",
        summary: "ACL file used by ACL LOAD and ACL SAVE.",
        kind: Text("a path"),
        get: |s| s.acl_file.as_ref().map_or_else(String::new, |path| path.display().to_string()),
        set: None,
    },
    Setting {
        name: "acllog-max-len",
        summary: "Maximum length of ACL LOG.",
        kind: Count(0, 100_000, "entries"),
        get: |s| s.refusals_max.to_string(),
        set: Some(|s, text| put(&mut s.refusals_max, text)),
    },
    defrag::CYCLE_MAX,
    defrag::CYCLE_MIN,
    defrag::IGNORE_BYTES,
    defrag::MAX_SCAN_FIELDS,
    defrag::THRESHOLD_LOWER,
    defrag::THRESHOLD_UPPER,
    defrag::ENABLED,
    Setting {
        name: "appendfsync",
        summary: "Redis alias for the durability level: always is batch, everysec is periodic:1000, no is periodic:30000.",
        kind: Word(&["everysec", "always", "no"]),
        get: |s| appendfsync_of(if s.ladder().logs() { s.ladder().default_level() } else { s.level_logged }).to_owned(),
        set: Some(set_appendfsync),
    },
    Setting {
        name: "appendonly",
        summary: "Enables the WAL at the level given by appendfsync; no sets durability to none.",
        kind: Switch,
        get: |s| yes(s.ladder().logs()),
        set: Some(set_appendonly),
    },
    Setting {
        name: "bind",
        summary: "Listen addresses: * for all IPv4, ::* for all IPv6. A - prefix marks an address as optional.",
        kind: Text("space-separated addresses"),
        get: |s| s.bind.join(" "),
        set: Some(|s, text| {
            if s.port == 0 && s.listens.iter().any(|at| matches!(at, Listen::Tcp(_))) {
                return Err("Failed to bind to specified addresses: the server was started with port 0; set port first".into());
            }
            s.listen_at(bind_words(text)?, s.port)
        }),
    },
    Setting {
        name: "bind-source-addr",
        summary: "Source address for connections to the primary; empty for any.",
        kind: Text("an address"),
        get: |s| s.origin_from.map_or_else(String::new, |addr| addr.to_string()),
        set: Some(|s, text| {
            let addr = if text.is_empty() { Ok(None) } else { text.parse().map(Some) };
            addr.map(|addr| s.origin_from = addr).map_err(|_| "argument must be an IP address".to_owned())
        }),
    },
    Setting {
        name: "busy-reply-threshold",
        summary: "Script run time after which waiting clients receive a BUSY error.",
        kind: Count(0, U32_MAX, "milliseconds"),
        get: |s| s.busy_ms.to_string(),
        set: Some(|s, text| put(&mut s.busy_ms, text)),
    },
    Setting {
        name: "client-output-buffer-limit",
        summary: "Output buffer limits at which a client is disconnected, for the classes normal, replica and pubsub.",
        kind: Text("one or more groups of CLASS HARD-BYTES SOFT-BYTES SOFT-SECONDS"),
        get: |s| {
            let limit = |class: usize| {
                let OutputLimit { hard_bytes, soft_bytes, soft_s } = s.output_limits[class];
                format!("{} {hard_bytes} {soft_bytes} {soft_s}", ClientClass::NAMES[class])
            };
            [limit(0), limit(1), limit(2)].join(" ")
        },
        set: Some(|s, text| parse_output_limits(&s.output_limits, text).map(|limits| s.output_limits = limits)),
    },
    Setting {
        name: "client-query-buffer-limit",
        summary: "Maximum unprocessed input per client.",
        kind: Bytes(1 << 20, UNBOUNDED as u64),
        get: |s| s.query_bytes_max.to_string(),
        set: Some(|s, text| put(&mut s.query_bytes_max, text)),
    },
    Setting {
        name: "cluster-enabled",
        summary: "Reports whether the cores appear as cluster nodes; set with cluster-ports.",
        kind: Switch,
        get: |s| yes(s.cluster_port_first.is_some()),
        set: None,
    },
    Setting { name: "databases", summary: "Number of databases.", kind: DATABASES, get: |s| s.db_count.to_string(), set: None },
    Setting {
        name: "dir",
        summary: "Data directory for the WAL and snapshots. Without it, nothing is persisted.",
        kind: Text("a path"),
        get: |s| s.dir.clone().map_or_else(std::env::current_dir, Ok).map_or_else(|_| String::new(), |dir| dir.display().to_string()),
        set: None,
    },
    Setting {
        name: "drain-delay-s",
        summary: "How long to keep serving after SIGTERM while /readyz reports the shutdown.",
        kind: Count(0, 3600, "seconds"),
        get: |s| s.drain_delay_s.to_string(),
        set: Some(|s, text| put(&mut s.drain_delay_s, text)),
    },
    Setting {
        name: "durability",
        summary: "When the WAL is synced. The level batch syncs before replying. NUMBER=LEVEL overrides a namespace.",
        kind: Text("none, periodic:MS, every:WRITES or batch, and NUMBER=LEVEL"),
        get: |s| s.ladder_said().to_string(),
        set: Some(|s, text| set_ladder(s, text.parse()?)),
    },
    Setting {
        name: "enable-debug-command",
        summary: "Which clients may run DEBUG: none, local ones or all.",
        kind: DEBUG_ACCESS,
        get: |s| s.debug_command.clone(),
        set: None,
    },
    Setting {
        name: "encryption-key-file",
        summary: "Key file for encryption at rest.",
        kind: Text("a path"),
        get: |s| s.encryption_key_file.as_ref().map_or_else(String::new, |path| path.display().to_string()),
        set: None,
    },
    Setting {
        name: "encryption-reload",
        summary: "Set to yes to reload the key file. New files use the newest key.",
        kind: Switch,
        get: |_| yes(false),
        set: Some(|s, text| if text == "yes" { reload_keys(s) } else { Ok(()) }),
    },
    Setting {
        name: "hash-max-listpack-entries",
        summary: "Maximum number of fields in a compactly encoded hash.",
        kind: Count(0, UNBOUNDED, "fields"),
        get: |s| s.pack_limits.hash.0.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.hash.0, text)),
    },
    Setting {
        name: "hash-max-listpack-value",
        summary: "Maximum field or value size in a compactly encoded hash.",
        kind: Count(0, UNBOUNDED, "bytes"),
        get: |s| s.pack_limits.hash.1.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.hash.1, text)),
    },
    Setting {
        name: "hello-server",
        summary: "Server name in the HELLO reply. Some clients accept only redis.",
        kind: Text("a word of at most 64 characters"),
        get: |s| s.hello_server.clone(),
        set: Some(|s, text| {
            if text.is_empty() || text.len() > 64 || !text.bytes().all(|b| b.is_ascii_graphic()) {
                Err("argument must be a word of at most 64 characters".into())
            } else {
                s.hello_server = text.to_owned();
                Ok(())
            }
        }),
    },
    Setting {
        name: "hide-user-data-from-log",
        summary: "Redact keys and values from the server log.",
        kind: Switch,
        get: |s| yes(s.hides_user_data),
        set: Some(|s, text| keep(&mut s.hides_user_data, text == "yes")),
    },
    Setting {
        name: "history-max-percent",
        summary: "Share of maxmemory, or of a namespace's quota, that the history of versioned keys and state machines may take.",
        kind: Count(1, 90, "percent"),
        get: |s| HISTORY_PERCENT_MAX.text(s).to_owned(),
        set: Some(|s, text| HISTORY_PERCENT_MAX.store(s, text)),
    },
    Setting {
        name: "hll-sparse-max-bytes",
        summary: "Maximum size of a sparse HyperLogLog.",
        kind: Count(0, UNBOUNDED, "bytes"),
        get: |s| s.pack_limits.hyperloglog.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.hyperloglog, text)),
    },
    Setting {
        name: "hotkeys-sample",
        summary: "Sample one in this many requests for HOTKEYS, BIGKEYS and traces; 0 disables.",
        kind: Count(0, 1_000_000, "requests"),
        get: |s| s.heat_sample.to_string(),
        set: Some(|s, text| put(&mut s.heat_sample, text)),
    },
    Setting {
        name: "io-threads",
        summary: "Reports the number of worker threads; set with cores.",
        kind: Text("the number of cores"),
        get: |s| s.cpus.len().to_string(),
        set: None,
    },
    Setting {
        name: "jwt-audience",
        summary: "Accepted JWT audiences (aud claim).",
        kind: Text("space-separated names"),
        get: |s| s.jwt.audiences.join(" "),
        set: Some(|s, text| keep(&mut s.jwt.audiences, text.split_ascii_whitespace().map(str::to_owned).collect())),
    },
    Setting {
        name: "jwt-issuer",
        summary: "Accepted JWT issuers (iss claim); empty accepts any.",
        kind: Text("space-separated names"),
        get: |s| s.jwt.issuers.join(" "),
        set: Some(|s, text| keep(&mut s.jwt.issuers, text.split_ascii_whitespace().map(str::to_owned).collect())),
    },
    Setting {
        name: "jwt-keys-file",
        summary: "JWK Set used to verify JWTs. Setting it again reloads the file.",
        kind: Text("a path"),
        get: |s| shown_path(s.jwt.keys_file.as_ref()),
        set: Some(|s, text| keep(&mut s.jwt.keys_file, path_of(text))),
    },
    Setting {
        name: "jwt-user-claim",
        summary: "The JWT claim that holds the username.",
        kind: Text("the name of a claim"),
        get: |s| s.jwt.user_claim.clone(),
        set: Some(|s, text| put(&mut s.jwt.user_claim, text)),
    },
    Setting {
        name: "latency-monitor-threshold",
        summary: "Minimum duration of events recorded for LATENCY; 0 disables.",
        kind: Count(0, UNBOUNDED, "milliseconds"),
        get: |s| s.latency_threshold_ms.to_string(),
        set: Some(|s, text| put(&mut s.latency_threshold_ms, text)),
    },
    Setting {
        name: "latency-tracking",
        summary: "Enables per-command latency histograms.",
        kind: Switch,
        get: |s| yes(s.latency_tracking),
        set: Some(|s, text| keep(&mut s.latency_tracking, text == "yes")),
    },
    Setting {
        name: "latency-tracking-info-percentiles",
        summary: "Percentiles reported by INFO latencystats.",
        kind: Text("space-separated numbers from 0 to 100"),
        get: |s| s.latency_percentiles.iter().map(f64::to_string).collect::<Vec<_>>().join(" "),
        set: Some(|s, text| {
            let percentile = |word: &str| match word.parse::<f64>() {
                Err(_) => Err("Invalid latency-tracking-info-percentiles parameters".to_owned()),
                Ok(value) if (0.0..=100.0).contains(&value) => Ok(value),
                Ok(_) => Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]".to_owned()),
            };
            s.latency_percentiles = text.split_ascii_whitespace().map(percentile).collect::<Result<_, _>>()?;
            Ok(())
        }),
    },
    Setting {
        name: "lfu-decay-time",
        summary: "Idle time per decrement of a key's LFU counter.",
        kind: Count(0, u16::MAX as i64, "minutes"),
        get: |s| s.lfu_decay_minutes.to_string(),
        set: Some(|s, text| put(&mut s.lfu_decay_minutes, text)),
    },
    Setting {
        name: "lfu-log-factor",
        summary: "Logarithmic factor of the LFU counter. Higher values need more accesses per increment.",
        kind: Count(0, u8::MAX as i64, ""),
        get: |s| s.lfu_log_factor.to_string(),
        set: Some(|s, text| put(&mut s.lfu_log_factor, text)),
    },
    Setting {
        name: "list-max-listpack-size",
        summary: "Maximum length of a compactly encoded list. -1 to -5 limit its size to 4, 8, 16, 32 or 64 KiB; lower values act as -5.",
        kind: Count(i32::MIN as i64, I32_MAX, "elements"),
        get: |s| s.pack_limits.list.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.list, text)),
    },
    Setting {
        name: "log-compression",
        summary: "Compression of new WAL and snapshot data. Existing files are unchanged.",
        kind: Word(&["none", "lz4", "zstd"]),
        get: |s| s.log_compression.to_string(),
        set: Some(|s, text| put(&mut s.log_compression, text)),
    },
    Setting {
        name: "log-format",
        summary: "Format of the server log.",
        kind: Word(&["text", "json"]),
        get: |s| (if s.logging.is_json { "json" } else { "text" }).to_owned(),
        set: Some(|s, text| keep(&mut s.logging.is_json, text == "json")),
    },
    Setting {
        name: "log-levels",
        summary: "Log level (trace, debug, info, warn, error or off), with optional per-module overrides.",
        kind: Text("LEVEL[,MODULE=LEVEL...]"),
        get: |s| s.logging.levels.to_string(),
        set: Some(|s, text| put(&mut s.logging.levels, text)),
    },
    Setting {
        name: "log-segment-bytes",
        summary: "WAL segment size.",
        kind: Bytes(LOG_SEGMENT_BYTES_MIN, LOG_SEGMENT_BYTES_MAX),
        get: |s| s.log_segment_bytes.to_string(),
        set: Some(|s, text| put(&mut s.log_segment_bytes, text)),
    },
    Setting {
        name: "login-failures-max",
        summary: "Consecutive failed logins per user and address before a lockout; 0 disables.",
        kind: Count(0, 1_000_000, "logins"),
        get: |s| s.login_limits.failures_max.to_string(),
        set: Some(|s, text| put(&mut s.login_limits.failures_max, text)),
    },
    Setting {
        name: "login-lockout",
        summary: "Duration of a login lockout.",
        kind: Count(1, 86_400, "seconds"),
        get: |s| s.login_limits.lockout_s.to_string(),
        set: Some(|s, text| put(&mut s.login_limits.lockout_s, text)),
    },
    Setting {
        name: "loglevel",
        summary: "Redis alias for log-levels: verbose and notice are info, warning is warn, nothing is off.",
        kind: Word(&["debug", "verbose", "notice", "warning", "nothing"]),
        get: |s| s.logging.levels.redis_word().to_owned(),
        set: Some(|s, text| {
            let level = match text {
                "verbose" | "notice" => "info",
                "warning" => "warn",
                "nothing" => "off",
                other => other,
            };
            if s.logging.levels.redis_word() != text {
                put(&mut s.logging.levels, level)?;
            }
            Ok(())
        }),
    },
    Setting {
        name: "masterauth",
        summary: "Password for authenticating to the primary.",
        kind: Text("a password"),
        get: |s| if s.origin_password.is_some() { HIDDEN.into() } else { String::new() },
        set: Some(|s, text| {
            if text != HIDDEN || s.origin_password.is_none() {
                s.origin_password = (!text.is_empty()).then(|| Secret::new(text.as_bytes()));
            }
            Ok(())
        }),
    },
    Setting {
        name: "masteruser",
        summary: "Username for authenticating to the primary; empty for the default user.",
        kind: Text("a username"),
        get: |s| s.origin_user.clone(),
        set: Some(|s, text| put(&mut s.origin_user, text)),
    },
    Setting {
        name: "maxclients",
        summary: "Maximum number of client connections across all cores.",
        kind: Count(1, U32_MAX, "connections"),
        get: |s| s.clients_max.to_string(),
        set: Some(|s, text| put(&mut s.clients_max, text)),
    },
    Setting {
        name: "maxmemory",
        summary: "Memory limit for data, buffers and connections; 0 means 80% of the machine's or container's memory.",
        kind: Bytes(0, u64::MAX),
        // Tools and tests write back what they read, and expect Redis's default. INFO reports the effective limit.
        get: |s| s.memory_bytes_asked.to_string(),
        set: Some(|s, text| {
            put(&mut s.memory_bytes_asked, text)?;
            s.memory_bytes_max = if s.memory_bytes_asked == 0 { base::host_memory::default_bytes_max() } else { s.memory_bytes_asked };
            Ok(())
        }),
    },
    Setting {
        name: "maxmemory-clients",
        summary: "Memory limit for all client buffers. Above it, the largest clients are disconnected; 0 disables.",
        kind: Text("bytes, or a percentage of maxmemory such as 5%"),
        get: |s| s.client_share.to_string(),
        set: Some(|s, text| put(&mut s.client_share, text)),
    },
    Setting {
        name: "maxmemory-policy",
        summary: "Eviction policy when maxmemory is reached.",
        kind: Word(&Eviction::NAMES),
        get: |s| s.policy.name().to_owned(),
        set: Some(|s, text| keep(&mut s.policy, Eviction::named(text).expect("the name was validated"))),
    },
    Setting {
        name: "maxmemory-samples",
        summary: "No effect: eviction samples whole buckets.",
        kind: Count(1, 64, ""),
        get: |s| s.maxmemory_samples.to_string(),
        set: Some(|s, text| put(&mut s.maxmemory_samples, text)),
    },
    Setting {
        name: "min-replicas-max-lag",
        summary: "Maximum time since a replica's last acknowledgment for it to count toward min-replicas-to-write.",
        kind: Count(0, I32_MAX, "seconds"),
        get: |s| s.replicas_lag_max_s.to_string(),
        set: Some(|s, text| put(&mut s.replicas_lag_max_s, text)),
    },
    Setting {
        name: "min-replicas-to-write",
        summary: "Reject writes when fewer replicas are connected; 0 disables.",
        kind: Count(0, I32_MAX, "replicas"),
        get: |s| s.replicas_min.to_string(),
        set: Some(|s, text| put(&mut s.replicas_min, text)),
    },
    Setting {
        name: "namespaces",
        summary: "Namespace definitions, such as 1 name=shop max-keys=1000; see NAMESPACE.",
        kind: Text("semicolon-separated groups of NUMBER FIELD=VALUE..."),
        get: |s| s.namespaces.to_string(),
        set: Some(|s, text| s.set_namespaces(text.parse()?)),
    },
    Setting {
        name: "notify-keyspace-events",
        summary: "Keyspace notifications to publish: K and E select channels, g$lshzxetnm select event classes, A selects most classes.",
        kind: Text("letters"),
        get: |s| s.notices.to_string(),
        set: Some(|s, text| keep(&mut s.notices, Classes::parse(text).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?)),
    },
    Setting {
        name: "notify-keyspace-scope",
        summary: "With primary, a subscriber gets only the events of keys that its port serves, as in Redis Cluster.",
        kind: Word(&["cluster", "primary"]),
        get: |s| KEYSPACE_SCOPE.text(s).to_owned(),
        set: Some(|s, text| KEYSPACE_SCOPE.store(s, text)),
    },
    Setting {
        name: "pipeline-order",
        summary: "With relaxed, a pipelined read may run before the connection's earlier requests for other shards.",
        kind: Word(&["strict", "relaxed"]),
        get: |s| (if s.strict_pipeline_order { "strict" } else { "relaxed" }).to_owned(),
        set: Some(|s, text| keep(&mut s.strict_pipeline_order, text == "strict")),
    },
    Setting {
        name: "port",
        summary: "The main TCP port.",
        kind: Count(0, u16::MAX as i64, ""),
        get: |s| s.port.to_string(),
        set: Some(|s, text| s.listen_at(s.bind.clone(), number(text, 0, u16::MAX)?)),
    },
    Setting {
        name: "protected-mode",
        summary: "Reject remote clients while the default user has no password.",
        kind: Switch,
        get: |s| yes(s.protected_mode),
        set: Some(|s, text| keep(&mut s.protected_mode, text == "yes")),
    },
    Setting {
        name: "proto-max-bulk-len",
        summary: "Maximum size of an argument, and therefore of a string value.",
        kind: Bytes(1 << 20, 512 << 20),
        get: |s| s.bulk_bytes_max.to_string(),
        set: Some(|s, text| put(&mut s.bulk_bytes_max, text)),
    },
    Setting {
        name: "repl-backlog-size",
        summary: "Size of the replication backlog used for partial resynchronization. At least 16kb is kept.",
        kind: Bytes(1, 64 << 30),
        get: |s| s.backlog_bytes.to_string(),
        set: Some(|s, text| put(&mut s.backlog_bytes, text)),
    },
    Setting {
        name: "repl-backlog-ttl",
        summary: "How long the backlog is retained after the last replica disconnects; 0 for no limit.",
        kind: Count(0, U32_MAX, "seconds"),
        get: |s| s.backlog_ttl_s.to_string(),
        set: Some(|s, text| put(&mut s.backlog_ttl_s, text)),
    },
    Setting {
        name: "repl-ping-replica-period",
        summary: "Interval between pings to replicas.",
        kind: Count(1, U32_MAX, "seconds"),
        get: |s| s.replica_ping_s.to_string(),
        set: Some(|s, text| put(&mut s.replica_ping_s, text)),
    },
    Setting {
        name: "repl-timeout",
        summary: "Disconnect a replica that has been silent for this long.",
        kind: Count(1, U32_MAX, "seconds"),
        get: |s| s.replica_timeout_s.to_string(),
        set: Some(|s, text| put(&mut s.replica_timeout_s, text)),
    },
    Setting {
        name: "replica-priority",
        summary: "Sentinel promotion priority. Lower values are preferred; 0 prevents promotion.",
        kind: Count(0, I32_MAX, ""),
        get: |s| s.replica_priority.to_string(),
        set: Some(|s, text| put(&mut s.replica_priority, text)),
    },
    Setting {
        name: "replica-read-only",
        summary: "Reject client writes on a replica.",
        kind: Switch,
        get: |s| yes(s.replica_read_only),
        set: Some(|s, text| keep(&mut s.replica_read_only, text == "yes")),
    },
    Setting {
        name: "replica-serve-stale-data",
        summary: "Keep serving clients while the link to the primary is down.",
        kind: Switch,
        get: |s| yes(s.replica_serves_stale),
        set: Some(|s, text| keep(&mut s.replica_serves_stale, text == "yes")),
    },
    Setting {
        name: "replicaof",
        summary: "The primary to replicate from. At runtime, use the REPLICAOF command.",
        kind: Text("HOST PORT"),
        get: |s| s.origin.as_ref().map_or_else(String::new, Origin::to_string),
        set: Some(|s, text| {
            s.origin = if text.is_empty() { None } else { Some(text.parse()?) };
            Ok(())
        }),
    },
    Setting {
        name: "requirepass",
        summary: "The default user's password; empty for none.",
        kind: Text("a password"),
        // Redis reveals the password to anyone who may run CONFIG. This shows only that one is set.
        get: |s| if s.password.is_some() { HIDDEN.into() } else { String::new() },
        set: Some(|s, text| {
            // Writing back the placeholder leaves the password unchanged.
            if text != HIDDEN || s.password.is_none() {
                s.password = (!text.is_empty()).then(|| Secret::new(text.as_bytes()));
            }
            Ok(())
        }),
    },
    Setting {
        name: "restore-point-every-s",
        summary: "Interval between the restore points of a sharded cluster that is backed up or archived; 0 disables them.",
        kind: Count(0, 86_400, "seconds"),
        get: |s| RESTORE_POINT_EVERY_S.text(s).to_owned(),
        set: Some(|s, text| RESTORE_POINT_EVERY_S.store(s, text)),
    },
    Setting {
        name: "save",
        summary: "Redis snapshot rules. Sets snapshot-interval-s to the interval of the rule with the fewest changes.",
        kind: Text("pairs of SECONDS CHANGES"),
        get: |s| s.save.clone(),
        set: Some(set_save),
    },
    Setting {
        name: "sentinel-master-name",
        summary: "Primary name reported to Sentinel clients; empty disables SENTINEL.",
        kind: Text("a word"),
        get: |s| s.sentinel_master_name.clone(),
        set: Some(|s, text| {
            if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err("argument must be a word".into());
            }
            s.sentinel_master_name = text.to_owned();
            Ok(())
        }),
    },
    Setting {
        name: "set-max-intset-entries",
        summary: "Maximum number of members in a compactly encoded set of integers.",
        kind: Count(0, UNBOUNDED, "members"),
        get: |s| s.pack_limits.int_set.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.int_set, text)),
    },
    Setting {
        name: "set-max-listpack-entries",
        summary: "Maximum number of members in a compactly encoded set.",
        kind: Count(0, UNBOUNDED, "members"),
        get: |s| s.pack_limits.set.0.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.set.0, text)),
    },
    Setting {
        name: "set-max-listpack-value",
        summary: "Maximum member size in a compactly encoded set.",
        kind: Count(0, UNBOUNDED, "bytes"),
        get: |s| s.pack_limits.set.1.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.set.1, text)),
    },
    Setting {
        name: "slowlog-log-slower-than",
        summary: "Minimum execution time of commands recorded in the slow log; -1 disables.",
        kind: Count(-1, UNBOUNDED, "microseconds"),
        get: |s| s.slowlog_slower_than_us.to_string(),
        set: Some(|s, text| put(&mut s.slowlog_slower_than_us, text)),
    },
    Setting {
        name: "slowlog-max-len",
        summary: "Maximum length of the slow log.",
        kind: Count(0, 1_000_000, "entries"),
        get: |s| s.slowlog_entries_max.to_string(),
        set: Some(|s, text| put(&mut s.slowlog_entries_max, text)),
    },
    Setting {
        name: "snapshot-interval-s",
        summary: "Take a snapshot at this interval if data has changed; 0 disables.",
        kind: Count(0, U32_MAX, "seconds"),
        get: |s| s.snapshot_interval_s.to_string(),
        set: Some(|s, text| put(&mut s.snapshot_interval_s, text)),
    },
    Setting {
        name: "snapshot-keep",
        summary: "Number of snapshots to retain.",
        kind: Count(1, 1000, "snapshots"),
        get: |s| s.snapshot_keep.to_string(),
        set: Some(|s, text| put(&mut s.snapshot_keep, text)),
    },
    Setting {
        name: "snapshot-log-bytes",
        summary: "Take a snapshot after this much WAL growth; 0 disables.",
        kind: Bytes(0, u64::MAX),
        get: |s| s.snapshot_log_bytes.to_string(),
        set: Some(|s, text| put(&mut s.snapshot_log_bytes, text)),
    },
    Setting {
        name: "spin-us",
        summary: "How long an idle worker busy-polls before it sleeps. Trades CPU time for latency.",
        kind: Count(0, 1_000_000, "microseconds"),
        get: |s| s.spin_us.to_string(),
        set: Some(|s, text| put(&mut s.spin_us, text)),
    },
    Setting {
        name: "stop-writes-on-bgsave-error",
        summary: "Reject writes after a failed snapshot, if the data depends on snapshots. Defaults to yes with a redis.conf.",
        kind: Switch,
        get: |s| yes(s.stops_writes_on_save_error),
        set: Some(|s, text| keep(&mut s.stops_writes_on_save_error, text == "yes")),
    },
    Setting {
        name: "stream-node-max-bytes",
        summary: "Maximum size of a stream node, the unit of approximate trimming; 0 for no limit.",
        kind: Bytes(0, u64::MAX),
        get: |s| s.pack_limits.stream.bytes.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.stream.bytes, text)),
    },
    Setting {
        name: "stream-node-max-entries",
        summary: "Maximum number of entries in a stream node; 0 for no limit.",
        kind: Count(0, UNBOUNDED, "entries"),
        get: |s| s.pack_limits.stream.entries.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.stream.entries, text)),
    },
    Setting {
        name: "stuck-client-timeout",
        summary: "Disconnect a client that reads none of its pending output for this long; 0 disables.",
        kind: Count(0, U32_MAX, "seconds"),
        get: |s| s.stuck_timeout_s.to_string(),
        set: Some(|s, text| put(&mut s.stuck_timeout_s, text)),
    },
    Setting {
        name: "tcp-keepalive",
        summary: "No effect: the TCP keepalive interval is always 300 seconds.",
        kind: Count(0, I32_MAX, "seconds"),
        get: |s| s.tcp_keepalive_s.to_string(),
        set: Some(|s, text| put(&mut s.tcp_keepalive_s, text)),
    },
    Setting {
        name: "timeout",
        summary: "Disconnect a client that is idle for this long; 0 disables.",
        kind: Count(0, I32_MAX, "seconds"),
        get: |s| s.idle_timeout_s.to_string(),
        set: Some(|s, text| put(&mut s.idle_timeout_s, text)),
    },
    Setting {
        name: "tls-auth-clients",
        summary: "Whether TLS clients must present a certificate. Defaults to yes when tls-ca-cert-file is set.",
        kind: Word(&["no", "optional", "yes"]),
        get: |s| match s.tls.clients() {
            ClientCertificates::No => "no".to_owned(),
            ClientCertificates::Optional => "optional".to_owned(),
            ClientCertificates::Yes => "yes".to_owned(),
        },
        set: Some(|s, text| {
            s.tls.clients_said = Some(match text {
                "no" => ClientCertificates::No,
                "optional" => ClientCertificates::Optional,
                _ => ClientCertificates::Yes,
            });
            Ok(())
        }),
    },
    Setting {
        name: "tls-auth-clients-user",
        summary: "With CN, authenticate a client as the user named by its certificate's common name.",
        kind: Word(&["off", "CN"]),
        get: |s| (if s.tls.names_user { "CN" } else { "off" }).to_owned(),
        set: Some(|s, text| keep(&mut s.tls.names_user, text == "CN")),
    },
    Setting {
        name: "tls-ca-cert-file",
        summary: "Trusted CA certificates (PEM). Setting it again reloads the TLS files.",
        kind: Text("a path"),
        get: |s| shown_path(s.tls.ca_file.as_ref()),
        set: Some(|s, text| keep(&mut s.tls.ca_file, path_of(text))),
    },
    Setting {
        name: "tls-cert-file",
        summary: "Server certificate chain (PEM). Setting it again reloads the TLS files without disconnecting clients.",
        kind: Text("a path"),
        get: |s| shown_path(s.tls.cert_file.as_ref()),
        set: Some(|s, text| keep(&mut s.tls.cert_file, path_of(text))),
    },
    Setting {
        name: "tls-client-cert-file",
        summary: "Certificate chain for outgoing connections (PEM). Default: tls-cert-file.",
        kind: Text("a path"),
        get: |s| shown_path(s.tls.client_cert_file.as_ref()),
        set: Some(|s, text| keep(&mut s.tls.client_cert_file, path_of(text))),
    },
    Setting {
        name: "tls-client-key-file",
        summary: "Private key of tls-client-cert-file (PEM).",
        kind: Text("a path"),
        get: |s| shown_path(s.tls.client_key_file.as_ref()),
        set: Some(|s, text| keep(&mut s.tls.client_key_file, path_of(text))),
    },
    Setting {
        name: "tls-cluster",
        summary: "Use TLS for MIGRATE.",
        kind: Switch,
        get: |s| yes(s.tls.cluster),
        set: Some(|s, text| keep(&mut s.tls.cluster, text == "yes")),
    },
    Setting {
        name: "tls-key-file",
        summary: "Private key of the server certificate (PEM).",
        kind: Text("a path"),
        get: |s| shown_path(s.tls.key_file.as_ref()),
        set: Some(|s, text| keep(&mut s.tls.key_file, path_of(text))),
    },
    Setting {
        name: "tls-port",
        summary: "TLS port; 0 disables.",
        kind: Count(0, u16::MAX as i64, ""),
        get: |s| s.tls.port.unwrap_or(0).to_string(),
        set: None,
    },
    Setting {
        name: "tls-protocols",
        summary: "Enabled TLS versions.",
        kind: Text("TLSv1.3, or TLSv1.2 TLSv1.3"),
        get: |s| (if s.tls.only_newest { "TLSv1.3" } else { "TLSv1.2 TLSv1.3" }).to_owned(),
        set: Some(|s, text| {
            let words: Vec<String> = text.split_ascii_whitespace().map(str::to_ascii_lowercase).collect();
            match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                [] | ["tlsv1.2", "tlsv1.3"] | ["tlsv1.3", "tlsv1.2"] => s.tls.only_newest = false,
                ["tlsv1.3"] => s.tls.only_newest = true,
                _ => return Err("argument must be 'TLSv1.3' or 'TLSv1.2 TLSv1.3'".into()),
            }
            Ok(())
        }),
    },
    Setting {
        name: "tls-replication",
        summary: "Use TLS to connect to the primary.",
        kind: Switch,
        get: |s| yes(s.tls.replication),
        set: Some(|s, text| keep(&mut s.tls.replication, text == "yes")),
    },
    Setting {
        name: "tls-verify-hostname",
        summary: "On outgoing connections, require the server's certificate to match its hostname.",
        kind: Switch,
        get: |s| yes(!s.tls.skips_hostname),
        set: Some(|s, text| keep(&mut s.tls.skips_hostname, text == "no")),
    },
    Setting {
        name: "trace-sample",
        summary: "Trace about one in this many requests for --otlp-endpoint; 0 traces only requests with a traceparent header.",
        kind: Count(0, U32_MAX, "requests"),
        get: |s| s.trace_sample.to_string(),
        set: Some(|s, text| put(&mut s.trace_sample, text)),
    },
    Setting {
        name: "tracking-table-max-keys",
        summary: "Maximum number of keys tracked for client-side caching; 0 for no limit.",
        kind: Count(0, UNBOUNDED, "keys"),
        get: |s| s.tracked_keys_max.to_string(),
        set: Some(|s, text| put(&mut s.tracked_keys_max, text)),
    },
    Setting {
        name: "unixsocket",
        summary: "Path of the Unix socket.",
        kind: Text("a path"),
        get: |s| s.unix_socket.as_ref().map_or_else(String::new, |p| p.display().to_string()),
        set: None,
    },
    Setting {
        name: "unixsocketperm",
        summary: "Unix socket permissions; 0 uses the umask.",
        kind: Text("permission bits, in octal"),
        get: |s| format!("{:o}", s.unix_socket_mode.unwrap_or(0)),
        set: None,
    },
    Setting {
        name: "zset-max-listpack-entries",
        summary: "Maximum number of members in a compactly encoded sorted set.",
        kind: Count(0, UNBOUNDED, "members"),
        get: |s| s.pack_limits.sorted_set.0.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.sorted_set.0, text)),
    },
    Setting {
        name: "zset-max-listpack-value",
        summary: "Maximum member size in a compactly encoded sorted set.",
        kind: Count(0, UNBOUNDED, "bytes"),
        get: |s| s.pack_limits.sorted_set.1.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.sorted_set.1, text)),
    },
];
