//! The table of settings.

use super::accessors::{
    field, keep, optional_path, parse_output_limits, path_of, reload_keys, shown_path, switch, yes,
};
use super::kind::{I32_MAX, U32_MAX, UNBOUNDED, put};
use super::persistence::{
    appendfsync_of, set_appendfsync, set_appendonly, set_durability_policy, set_save,
};
use super::{
    ClientClass, HIDDEN, Kind, LOG_SEGMENT_BYTES_MAX, LOG_SEGMENT_BYTES_MIN, Origin, OutputLimit,
    Secret, Setting, bind_words, defrag, number,
};
use crate::tls::ClientCertificates;
use auth::audit::key_filter::KeyFilter;
use base::slot_map::CORE_COUNT_MAX;
use netio::Listen;
use shards::Eviction;
use shards::IdmpWindow;
use shards::events::Classes;

use Kind::{Bytes, Count, Switch, Text, Word};

const HOST_BYTES_MAX: usize = 255;

pub(super) const OTLP_INTERVAL: Kind = Count(0, 86_400, "seconds");
pub(super) const HTTP_CONNECTIONS: Kind = Count(1, 1_000_000, "connections");
pub(super) const DISK_BYTES: Kind = Bytes(0, 1 << 50);
pub(super) const MEMCACHED_PORT: Kind = Count(0, u16::MAX as i64, "");
pub(super) const SQL_MEMORY: Kind = Count(0, 16_777_216, "MiB");
pub(super) const TCP_BACKLOG: Kind = Count(0, I32_MAX, "connections");
pub(super) const THREADS: Kind = Count(0, CORE_COUNT_MAX as i64, "");
pub(super) const DATABASES: Kind = Count(1, 1024, "");
pub(super) const REDIS_DATA_MODES: Kind = Word(&["yes", "partial", "no"]);
pub(super) const DEBUG_ACCESS: Kind = Word(&["no", "local", "yes"]);

/// Every setting, in alphabetical order, except the inert parameters; see
/// [`Settings::inert`](super::Settings::inert).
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
        summary: "Hash for new passwords: sha256, as in Redis, or argon2id, which resists \
            brute-force attacks.",
        kind: Word(&["sha256", "argon2id"]),
        get: |s| {
            (if s.user_defaults.slow_passwords {
                "argon2id"
            } else {
                "sha256"
            })
            .to_owned()
        },
        set: Some(|s, text| keep(&mut s.user_defaults.slow_passwords, text == "argon2id")),
    },
    Setting {
        name: "acl-pubsub-default",
        summary: "Default channel permissions of new users: none (resetchannels) or all \
            (allchannels).",
        kind: Word(&["allchannels", "resetchannels"]),
        get: |s| {
            (if s.user_defaults.all_channels {
                "allchannels"
            } else {
                "resetchannels"
            })
            .to_owned()
        },
        set: Some(|s, text| keep(&mut s.user_defaults.all_channels, text == "allchannels")),
    },
    Setting {
        name: "aclfile",
        summary: "ACL file used by ACL LOAD and ACL SAVE.",
        kind: Text("a path"),
        get: |s| shown_path(s.acl_file.as_ref()),
        set: None,
    },
    field!("acllog-max-len", refusals_max, Count(0, 100_000, "entries"))
        .summary("Maximum length of ACL LOG."),
    defrag::CYCLE_MAX,
    defrag::CYCLE_MIN,
    defrag::IGNORE_BYTES,
    defrag::MAX_SCAN_FIELDS,
    defrag::THRESHOLD_LOWER,
    defrag::THRESHOLD_UPPER,
    defrag::ENABLED,
    Setting {
        name: "appendfsync",
        summary: "Redis alias for the durability level: always is batch, everysec is \
            periodic:1000, no is periodic:30000.",
        kind: Word(&["everysec", "always", "no"]),
        get: |s| {
            appendfsync_of(if s.durability_policy().logs() {
                s.durability_policy().default_level()
            } else {
                s.level_logged
            })
            .to_owned()
        },
        set: Some(set_appendfsync),
    },
    Setting {
        name: "appendonly",
        summary: "Enables the WAL at the level given by appendfsync; no sets durability to none.",
        kind: Switch,
        get: |s| yes(s.durability_policy().logs()),
        set: Some(set_appendonly),
    },
    Setting {
        name: "availability-zone",
        summary: "The zone that INFO and HELLO report, so that clients can prefer a near replica.",
        kind: Text("a zone name"),
        get: |s| s.availability_zone.clone(),
        set: Some(|s, text| {
            if text.len() > HOST_BYTES_MAX || text.chars().any(char::is_control) {
                return Err(format!("expected a line of at most {HOST_BYTES_MAX} bytes"));
            }
            put(&mut s.availability_zone, text)
        }),
    },
    Setting {
        name: "bind",
        summary: "Listen addresses: * for all IPv4, ::* for all IPv6. A - prefix marks an address \
            as optional.",
        kind: Text("space-separated addresses"),
        get: |s| s.bind.join(" "),
        set: Some(|s, text| {
            if s.port == 0 && s.listens.iter().any(|at| matches!(at, Listen::Tcp(_))) {
                return Err(
                    "Failed to bind to specified addresses: the server was started with port 0; \
                     set port first"
                        .into(),
                );
            }
            s.listen_at(bind_words(text)?, s.port)
        }),
    },
    Setting {
        name: "bind-source-addr",
        summary: "Source address for connections to the primary; empty for any.",
        kind: Text("an address"),
        get: |s| {
            s.origin_from
                .map_or_else(String::new, |addr| addr.to_string())
        },
        set: Some(|s, text| {
            let addr = if text.is_empty() {
                Ok(None)
            } else {
                text.parse().map(Some)
            };
            addr.map(|addr| s.origin_from = addr)
                .map_err(|_| "argument must be an IP address".to_owned())
        }),
    },
    field!(
        "busy-reply-threshold",
        busy_ms,
        Count(0, U32_MAX, "milliseconds")
    )
    .summary("Script run time after which waiting clients receive a BUSY error."),
    Setting {
        name: "cache",
        summary: "Selects the defaults for a cache: maxmemory-policy allkeys-adaptive and \
            stop-writes-on-bgsave-error no.",
        kind: Kind::Switch,
        get: |s| yes(s.is_cache),
        set: None,
    },
    Setting {
        name: "client-output-buffer-limit",
        summary: "Output buffer limits at which a client is disconnected, for the classes normal, \
            replica and pubsub.",
        kind: Text("one or more groups of CLASS HARD-BYTES SOFT-BYTES SOFT-SECONDS"),
        get: |s| {
            let limit = |class: usize| {
                let OutputLimit {
                    hard_bytes,
                    soft_bytes,
                    soft_s,
                } = s.output_limits[class];
                format!(
                    "{} {hard_bytes} {soft_bytes} {soft_s}",
                    ClientClass::NAMES[class]
                )
            };
            [limit(0), limit(1), limit(2)].join(" ")
        },
        set: Some(|s, text| {
            parse_output_limits(&s.output_limits, text).map(|limits| s.output_limits = limits)
        }),
    },
    field!(
        "client-query-buffer-limit",
        query_bytes_max,
        Bytes(1 << 20, UNBOUNDED as u64)
    )
    .summary("Maximum unprocessed input per client."),
    Setting {
        name: "cluster-enabled",
        summary: "Reports whether the cores appear as cluster nodes; set with cluster-ports.",
        kind: Switch,
        get: |s| yes(s.cluster_port_first.is_some()),
        set: None,
    },
    Setting {
        name: "commandlog-large-reply-max-len",
        summary: "Number of large replies that COMMANDLOG retains.",
        kind: Count(0, I32_MAX, "entries"),
        get: |s| s.large_replies.entries_max.to_string(),
        set: Some(|s, text| put(&mut s.large_replies.entries_max, text)),
    },
    Setting {
        name: "commandlog-large-request-max-len",
        summary: "Number of large requests that COMMANDLOG retains.",
        kind: Count(0, I32_MAX, "entries"),
        get: |s| s.large_requests.entries_max.to_string(),
        set: Some(|s, text| put(&mut s.large_requests.entries_max, text)),
    },
    Setting {
        name: "commandlog-reply-larger-than",
        summary: "Size from which COMMANDLOG records a reply; -1 disables.",
        kind: Count(-1, UNBOUNDED, "bytes"),
        get: |s| s.large_replies.bytes_min.to_string(),
        set: Some(|s, text| put(&mut s.large_replies.bytes_min, text)),
    },
    Setting {
        name: "commandlog-request-larger-than",
        summary: "Size from which COMMANDLOG records a request; -1 disables.",
        kind: Count(-1, UNBOUNDED, "bytes"),
        get: |s| s.large_requests.bytes_min.to_string(),
        set: Some(|s, text| put(&mut s.large_requests.bytes_min, text)),
    },
    Setting {
        name: "connection-migration",
        summary: "Move a connection to the core that owns nearly all of the keys that it uses.",
        kind: Switch,
        get: |s| yes(s.migrates_connections),
        set: Some(|s, text| keep(&mut s.migrates_connections, text == "yes")),
    },
    Setting {
        name: "daemonize",
        summary: "Run in the background, unless started by systemd with Type=notify or as PID 1.",
        kind: Switch,
        get: |s| yes(s.daemonize),
        set: None,
    },
    Setting {
        name: "databases",
        summary: "Number of databases.",
        kind: DATABASES,
        get: |s| s.db_count.to_string(),
        set: None,
    },
    Setting {
        name: "dir",
        summary: "Data directory for the WAL and snapshots. Without it or a redis.conf, nothing \
            is persisted.",
        kind: Text("a path"),
        get: |s| {
            s.dir
                .clone()
                .map_or_else(std::env::current_dir, Ok)
                .map_or_else(|_| String::new(), |dir| dir.display().to_string())
        },
        set: None,
    },
    Setting {
        name: "disk-limit",
        summary: "Disk space in the data directory for data that does not fit in maxmemory, as a \
            size or a percentage of the file system, or 0. The directory remembers it.",
        kind: DISK_BYTES,
        get: |s| s.disk_limit_bytes().to_string(),
        set: None,
    },
    Setting {
        name: "disk-spill-all",
        summary: "With disk-limit, move every value to disk at once, however small or hot. For \
            tests.",
        kind: Kind::Switch,
        get: |s| yes(s.spills_all),
        set: None,
    },
    field!("drain-delay-s", drain_delay_s, Count(0, 3600, "seconds"))
        .summary("How long to keep serving after SIGTERM while /readyz reports the shutdown."),
    Setting {
        name: "durability",
        summary: "When the WAL is synced. The level batch syncs before replying. NUMBER=LEVEL \
            overrides a namespace.",
        kind: Text("none, periodic:MS, every:WRITES or batch, and NUMBER=LEVEL"),
        get: |s| s.configured_durability().to_string(),
        set: Some(|s, text| set_durability_policy(s, text.parse()?)),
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
        get: |s| shown_path(s.encryption_key_file.as_ref()),
        set: None,
    },
    Setting {
        name: "encryption-reload",
        summary: "Set to yes to reload the key file. New files use the newest key.",
        kind: Switch,
        get: |_| yes(false),
        set: Some(|s, text| {
            if text == "yes" {
                reload_keys(s)
            } else {
                Ok(())
            }
        }),
    },
    field!(
        "hash-max-listpack-entries",
        pack_limits.hash.0,
        Count(0, UNBOUNDED, "fields")
    )
    .summary("Maximum number of fields in a compactly encoded hash."),
    field!(
        "hash-max-listpack-value",
        pack_limits.hash.1,
        Count(0, UNBOUNDED, "bytes")
    )
    .summary("Maximum field or value size in a compactly encoded hash."),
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
    switch!("hide-user-data-from-log", hides_user_data)
        .summary("Redact keys and values from the server log."),
    Setting {
        name: "history-max-percent",
        summary: "Share of maxmemory, or of a namespace's quota, that the history of versioned \
            keys and state machines may take.",
        kind: Count(1, 90, "percent"),
        get: |s| s.history_percent_max.to_string(),
        set: Some(|s, text| put(&mut s.history_percent_max, text)),
    },
    field!(
        "hll-sparse-max-bytes",
        pack_limits.hyperloglog,
        Count(0, UNBOUNDED, "bytes")
    )
    .summary("Maximum size of a sparse HyperLogLog."),
    field!(
        "hotkeys-sample",
        heat_sample,
        Count(0, 1_000_000, "requests")
    )
    .summary("Sample one in this many requests for HOTKEYS, BIGKEYS and traces; 0 disables."),
    Setting {
        name: "http-hosts",
        summary: "Public host names under which plaintext HTTP serves users without a password.",
        kind: Text("a list of names"),
        get: |s| s.http_hosts.clone(),
        set: None,
    },
    Setting {
        name: "http-max-connections",
        summary: "Connections per user that the HTTP port serves at once, and likewise the gRPC \
            port. Further ones wait.",
        kind: HTTP_CONNECTIONS,
        get: |s| s.http_connections_max.to_string(),
        set: None,
    },
    Setting {
        name: "io-threads",
        summary: "Reports the number of worker threads; set with threads or cores.",
        kind: Text("the number of cores"),
        get: |s| s.cpus.len().to_string(),
        set: None,
    },
    Setting {
        name: "jwt-audience",
        summary: "Accepted JWT audiences (aud claim).",
        kind: Text("space-separated names"),
        get: |s| s.jwt.audiences.join(" "),
        set: Some(|s, text| {
            keep(
                &mut s.jwt.audiences,
                text.split_ascii_whitespace().map(str::to_owned).collect(),
            )
        }),
    },
    Setting {
        name: "jwt-issuer",
        summary: "Accepted JWT issuers (iss claim); empty accepts any.",
        kind: Text("space-separated names"),
        get: |s| s.jwt.issuers.join(" "),
        set: Some(|s, text| {
            keep(
                &mut s.jwt.issuers,
                text.split_ascii_whitespace().map(str::to_owned).collect(),
            )
        }),
    },
    optional_path!("jwt-keys-file", jwt.keys_file)
        .summary("JWK Set used to verify JWTs. Setting it again reloads the file."),
    field!(
        "jwt-user-claim",
        jwt.user_claim,
        Text("the name of a claim")
    )
    .summary("The JWT claim that holds the username."),
    field!(
        "latency-monitor-threshold",
        latency_threshold_ms,
        Count(0, UNBOUNDED, "milliseconds")
    )
    .summary("Minimum duration of events recorded for LATENCY; 0 disables."),
    switch!("latency-tracking", latency_tracking)
        .summary("Enables per-command latency histograms."),
    Setting {
        name: "latency-tracking-info-percentiles",
        summary: "Percentiles reported by INFO latencystats.",
        kind: Text("space-separated numbers from 0 to 100"),
        get: |s| {
            s.latency_percentiles
                .iter()
                .map(f64::to_string)
                .collect::<Vec<_>>()
                .join(" ")
        },
        set: Some(|s, text| {
            let percentile = |word: &str| match word.parse::<f64>() {
                Err(_) => Err("Invalid latency-tracking-info-percentiles parameters".to_owned()),
                Ok(value) if (0.0..=100.0).contains(&value) => Ok(value),
                Ok(_) => Err(
                    "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]"
                        .to_owned(),
                ),
            };
            s.latency_percentiles = text
                .split_ascii_whitespace()
                .map(percentile)
                .collect::<Result<_, _>>()?;
            Ok(())
        }),
    },
    field!(
        "lfu-decay-time",
        lfu_decay_minutes,
        Count(0, u16::MAX as i64, "minutes")
    )
    .summary("Idle time per decrement of a key's LFU counter."),
    field!(
        "lfu-log-factor",
        lfu_log_factor,
        Count(0, u8::MAX as i64, "")
    )
    .summary(
        "Logarithmic factor of the LFU counter. Higher values need more accesses per increment.",
    ),
    field!(
        "list-max-listpack-size",
        pack_limits.list,
        Count(i32::MIN as i64, I32_MAX, "elements")
    )
    .summary(
        "Maximum length of a compactly encoded list. -1 to -5 limit its size to 4, 8, 16, 32 or 64 \
         KiB; lower values act as -5.",
    ),
    Setting {
        name: "load-redis-data",
        summary: "Whether a first start loads the RDB or AOF in its directory. With partial, it \
            skips what is not supported.",
        kind: REDIS_DATA_MODES,
        get: |s| s.load_redis_data.to_string(),
        set: None,
    },
    field!(
        "log-compression",
        log_compression,
        Word(&["none", "lz4", "zstd"])
    )
    .summary("Compression of new WAL and snapshot data. Existing files are unchanged."),
    Setting {
        name: "log-format",
        summary: "Format of the server log.",
        kind: Word(&["text", "json"]),
        get: |s| (if s.logging.is_json { "json" } else { "text" }).to_owned(),
        set: Some(|s, text| keep(&mut s.logging.is_json, text == "json")),
    },
    field!(
        "log-levels",
        logging.levels,
        Text("LEVEL[,MODULE=LEVEL...]")
    )
    .summary(
        "Log level (trace, debug, info, warn, error or off), with optional per-module overrides.",
    ),
    field!(
        "log-segment-bytes",
        log_segment_bytes,
        Bytes(LOG_SEGMENT_BYTES_MIN, LOG_SEGMENT_BYTES_MAX)
    )
    .summary("WAL segment size."),
    Setting {
        name: "logfile",
        summary: "Append the log to this file instead of standard error.",
        kind: Text("a path"),
        get: |s| s.logfile.clone(),
        set: None,
    },
    field!(
        "login-failures-max",
        login_limits.failures_max,
        Count(0, 1_000_000, "logins")
    )
    .summary("Consecutive failed logins per user and address before a lockout; 0 disables."),
    field!(
        "login-lockout",
        login_limits.lockout_s,
        Count(1, 86_400, "seconds")
    )
    .summary("Duration of a login lockout."),
    Setting {
        name: "loglevel",
        summary: "Redis alias for log-levels: verbose and notice are info, warning is warn, \
            nothing is off.",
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
        get: |s| {
            if s.origin_password.is_some() {
                HIDDEN.into()
            } else {
                String::new()
            }
        },
        set: Some(|s, text| {
            if text != HIDDEN || s.origin_password.is_none() {
                s.origin_password = (!text.is_empty()).then(|| Secret::new(text.as_bytes()));
            }
            Ok(())
        }),
    },
    field!("masteruser", origin_user, Text("a username"))
        .summary("Username for authenticating to the primary; empty for the default user."),
    field!("maxclients", clients_max, Count(1, U32_MAX, "connections"))
        .summary("Maximum number of client connections across all cores."),
    Setting {
        name: "maxmemory",
        summary: "Memory limit for data, as a size or a percentage of the machine's or \
            container's memory; 0 means 80%. Buffers have limits of their own.",
        kind: Bytes(0, u64::MAX),
        // Tools and tests write back what they read, and expect Redis's default. INFO reports the
        // effective limit.
        get: |s| s.memory_bytes_asked.to_string(),
        set: Some(|s, text| {
            put(&mut s.memory_bytes_asked, text)?;
            s.memory_bytes_max = if s.memory_bytes_asked == 0 {
                base::host_memory::default_bytes_max()
            } else {
                s.memory_bytes_asked
            };
            Ok(())
        }),
    },
    field!(
        "maxmemory-clients",
        client_share,
        Text("bytes, or a percentage of maxmemory such as 5%")
    )
    .summary(
        "Memory limit for all client buffers. Above it, the largest clients are disconnected; 0 \
         selects a budget that closes only stalled ones.",
    ),
    Setting {
        name: "maxmemory-policy",
        summary: "Eviction policy when maxmemory is reached.",
        kind: Word(&Eviction::NAMES),
        get: |s| s.policy.name().to_owned(),
        set: Some(|s, text| {
            let policy = Eviction::named(text).expect("the name was checked");
            keep(&mut s.policy, policy)
        }),
    },
    field!("maxmemory-samples", maxmemory_samples, Count(1, 64, ""))
        .summary("No effect: eviction samples whole buckets."),
    Setting {
        name: "memcached-max-value-size",
        summary: "The largest value that the memcached port accepts.",
        kind: Bytes(1 << 10, 512 << 20),
        get: |s| s.memcached.value_bytes_max.to_string(),
        set: Some(|s, text| put(&mut s.memcached.value_bytes_max, text)),
    },
    Setting {
        name: "memcached-namespace",
        summary: "The namespace of memcached clients.",
        kind: Text("a name or a number"),
        get: |s| s.memcached.namespace.clone(),
        set: None,
    },
    Setting {
        name: "memcached-port",
        summary: "Port of the memcached protocols, usually 11211; 0 disables. Without dir, it \
            makes allkeys-adaptive the default of maxmemory-policy.",
        kind: MEMCACHED_PORT,
        get: |s| s.memcached.port.to_string(),
        set: None,
    },
    Setting {
        name: "memcached-tls",
        summary: "Require TLS on the memcached port.",
        kind: Switch,
        get: |s| yes(s.memcached.uses_tls),
        set: None,
    },
    Setting {
        name: "memcached-user",
        summary: "Treat every client of the memcached port as this user, without a password.",
        kind: Text("a user name"),
        get: |s| s.memcached.user.clone(),
        set: None,
    },
    field!(
        "min-replicas-max-lag",
        replicas_lag_max_s,
        Count(0, I32_MAX, "seconds")
    )
    .summary(
        "Maximum time since a replica's last acknowledgment for it to count toward \
         min-replicas-to-write.",
    ),
    field!(
        "min-replicas-to-write",
        replicas_min,
        Count(0, I32_MAX, "replicas")
    )
    .summary("Reject writes when fewer replicas are connected; 0 disables."),
    Setting {
        name: "namespaces",
        summary: "Namespace definitions, such as 1 name=shop max-keys=1000; see NAMESPACE.",
        kind: Text("semicolon-separated groups of NUMBER FIELD=VALUE..."),
        get: |s| s.namespaces.to_string(),
        set: Some(|s, text| s.set_namespaces(text.parse()?)),
    },
    Setting {
        name: "notify-keyspace-events",
        summary: "Keyspace notifications to publish: K and E select channels, g$lshzxetnm select \
            event classes, A selects most classes.",
        kind: Text("letters"),
        get: |s| s.notices.to_string(),
        set: Some(|s, text| {
            keep(
                &mut s.notices,
                Classes::parse(text)
                    .ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdnocSTIV'.")?,
            )
        }),
    },
    Setting {
        name: "notify-keyspace-scope",
        summary: "Which ports deliver only the events of their own keys, as in Redis Cluster: \
            per-core ports (core), all (primary) or none (cluster).",
        kind: Word(&["cluster", "core", "primary"]),
        get: |s| s.keyspace_scope.to_string(),
        set: Some(|s, text| put(&mut s.keyspace_scope, text)),
    },
    Setting {
        name: "otlp-metrics-every-s",
        summary: "Interval at which all metrics are sent to --otlp-endpoint; 0 sends none.",
        kind: OTLP_INTERVAL,
        get: |s| s.otlp_metrics_every_s.to_string(),
        set: None,
    },
    Setting {
        name: "pidfile",
        summary: "File that holds the process ID while the server runs.",
        kind: Text("a path"),
        get: |s| s.pidfile.clone(),
        set: None,
    },
    Setting {
        name: "pipeline-order",
        summary: "With relaxed, a pipelined read may run before the connection's earlier requests \
            for other shards.",
        kind: Word(&["strict", "relaxed"]),
        get: |s| {
            (if s.strict_pipeline_order {
                "strict"
            } else {
                "relaxed"
            })
            .to_owned()
        },
        set: Some(|s, text| keep(&mut s.strict_pipeline_order, text == "strict")),
    },
    Setting {
        name: "port",
        summary: "The main TCP port.",
        kind: Count(0, u16::MAX as i64, ""),
        get: |s| s.port.to_string(),
        set: Some(|s, text| s.listen_at(s.bind.clone(), number(text, 0, u16::MAX)?)),
    },
    switch!("protected-mode", protected_mode)
        .summary("Reject remote clients while the default user has no password."),
    field!(
        "proto-max-bulk-len",
        bulk_bytes_max,
        Bytes(1 << 20, 512 << 20)
    )
    .summary("Maximum size of an argument, and therefore of a string value."),
    Setting {
        name: "read-through-prefixes",
        summary: "Key prefixes whose commands fail until they have a read-through sink.",
        kind: Text("PREFIX or NAMESPACE=PREFIX, separated by spaces"),
        get: |s| s.read_through_prefixes.to_string(),
        set: Some(|s, text| {
            let prefixes = text.parse()?;
            s.read_through_prefixes = prefixes;
            Ok(())
        }),
    },
    field!("repl-backlog-size", backlog_bytes, Bytes(1, 64 << 30)).summary(
        "Size of the replication backlog used for partial resynchronization. At least 16kb is \
         kept.",
    ),
    field!(
        "repl-backlog-ttl",
        backlog_ttl_s,
        Count(0, U32_MAX, "seconds")
    )
    .summary(
        "How long the backlog is retained after the last replica disconnects; 0 for no limit.",
    ),
    field!(
        "repl-ping-replica-period",
        replica_ping_s,
        Count(1, U32_MAX, "seconds")
    )
    .summary("Interval between pings to replicas."),
    field!(
        "repl-timeout",
        replica_timeout_s,
        Count(1, U32_MAX, "seconds")
    )
    .summary("Disconnect a replica that has been silent for this long."),
    Setting {
        name: "replica-announce-ip",
        summary: "The address that a replica gives its primary and Sentinel, as behind NAT; empty \
            for the one that it connects from. Applies from the next connection.",
        kind: Text("a host name or IP address"),
        get: |s| s.announced_host.clone(),
        set: Some(|s, text| {
            // It becomes a value in a comma-separated line of the primary's INFO.
            let is_plain = |byte: u8| byte.is_ascii_graphic() && !b",=".contains(&byte);
            if text.len() > HOST_BYTES_MAX || !text.bytes().all(is_plain) {
                return Err("expected a host name or IP address".into());
            }
            put(&mut s.announced_host, text)
        }),
    },
    Setting {
        name: "replica-announce-port",
        summary: "The port that goes with replica-announce-ip; 0 for the listening port.",
        kind: Count(0, 65_535, ""),
        get: |s| s.announced_port.to_string(),
        set: Some(|s, text| put(&mut s.announced_port, text)),
    },
    Setting {
        name: "replica-announced",
        summary: "Let Sentinel list this replica to clients. It can be promoted either way.",
        kind: Switch,
        get: |s| yes(s.is_announced),
        set: Some(|s, text| keep(&mut s.is_announced, text == "yes")),
    },
    field!("replica-priority", replica_priority, Count(0, I32_MAX, ""))
        .summary("Sentinel promotion priority. Lower values are preferred; 0 prevents promotion."),
    switch!("replica-read-only", replica_read_only).summary("Reject client writes on a replica."),
    switch!("replica-serve-stale-data", replica_serves_stale)
        .summary("Keep serving clients while the link to the primary is down."),
    Setting {
        name: "replicaof",
        summary: "The primary to replicate from. At runtime, use the REPLICAOF command.",
        kind: Text("HOST PORT"),
        get: |s| {
            s.origin
                .as_ref()
                .map_or_else(String::new, Origin::to_string)
        },
        set: Some(|s, text| {
            s.origin = if text.is_empty() {
                None
            } else {
                Some(text.parse()?)
            };
            Ok(())
        }),
    },
    Setting {
        name: "requirepass",
        summary: "The default user's password; empty for none.",
        kind: Text("a password"),
        // Redis reveals the password to anyone who may run CONFIG. This shows only that one is set.
        get: |s| {
            if s.password.is_some() {
                HIDDEN.into()
            } else {
                String::new()
            }
        },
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
        summary: "Interval between the restore points of a sharded cluster that is backed up or \
            archived; 0 disables them.",
        kind: Count(0, 86_400, "seconds"),
        get: |s| s.restore_point_every_s.to_string(),
        set: Some(|s, text| put(&mut s.restore_point_every_s, text)),
    },
    Setting {
        name: "save",
        summary: "Redis snapshot rules. Sets snapshot-interval-s to the interval of the rule with \
            the fewest changes.",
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
    field!(
        "set-max-intset-entries",
        pack_limits.int_set,
        Count(0, UNBOUNDED, "members")
    )
    .summary("Maximum number of members in a compactly encoded set of integers."),
    field!(
        "set-max-listpack-entries",
        pack_limits.set.0,
        Count(0, UNBOUNDED, "members")
    )
    .summary("Maximum number of members in a compactly encoded set."),
    field!(
        "set-max-listpack-value",
        pack_limits.set.1,
        Count(0, UNBOUNDED, "bytes")
    )
    .summary("Maximum member size in a compactly encoded set."),
    field!(
        "slowlog-log-slower-than",
        slowlog_slower_than_us,
        Count(-1, UNBOUNDED, "microseconds")
    )
    .summary("Minimum execution time of commands recorded in the slow log; -1 disables."),
    field!(
        "slowlog-max-len",
        slowlog_entries_max,
        Count(0, 1_000_000, "entries")
    )
    .summary("Maximum length of the slow log."),
    field!(
        "snapshot-interval-s",
        snapshot_interval_s,
        Count(0, U32_MAX, "seconds")
    )
    .summary("Take a snapshot at this interval if data has changed; 0 disables."),
    field!("snapshot-keep", snapshot_keep, Count(1, 1000, "snapshots"))
        .summary("Number of snapshots to retain."),
    field!("snapshot-log-bytes", snapshot_log_bytes, Bytes(0, u64::MAX))
        .summary("Take a snapshot after this much WAL growth; 0 disables."),
    field!("spin-us", spin_us, Count(0, 1_000_000, "microseconds")).summary(
        "How long an idle worker busy-polls before it sleeps. Trades CPU time for latency.",
    ),
    Setting {
        name: "sql-locale",
        summary: "Locale of new SQL databases. Without one, text sorts by code point.",
        kind: Text("a locale, such as en_US.UTF-8"),
        get: |s| s.sql_locale.clone(),
        set: None,
    },
    Setting {
        name: "sql-memory-mb",
        summary: "Memory of all SQL statements, cursors and uncommitted writes together; 0 for \
            half of the available memory.",
        kind: SQL_MEMORY,
        get: |s| s.sql_memory_mib.to_string(),
        set: None,
    },
    switch!("stop-writes-on-bgsave-error", stops_writes_on_save_error).summary(
        "Reject writes after a failed snapshot, if the data depends on snapshots. Defaults to yes \
         with a redis.conf, --save or --appendonly.",
    ),
    Setting {
        name: "stream-idmp-duration",
        summary: "How long a stream recognizes retries of XADD IDMP, unless XCFGSET sets it.",
        kind: Count(1, *IdmpWindow::SECONDS.end() as i64, "seconds"),
        get: |s| s.idmp_window.seconds.to_string(),
        set: Some(|s, text| put(&mut s.idmp_window.seconds, text)),
    },
    Setting {
        name: "stream-idmp-maxsize",
        summary: "How many messages of each producer a stream remembers, unless XCFGSET sets it.",
        kind: Count(1, *IdmpWindow::LEN.end() as i64, "entries"),
        get: |s| s.idmp_window.len.to_string(),
        set: Some(|s, text| put(&mut s.idmp_window.len, text)),
    },
    field!(
        "stream-node-max-bytes",
        pack_limits.stream.bytes,
        Bytes(0, u64::MAX)
    )
    .summary("Maximum size of a stream node, the unit of approximate trimming; 0 for no limit."),
    field!(
        "stream-node-max-entries",
        pack_limits.stream.entries,
        Count(0, UNBOUNDED, "entries")
    )
    .summary("Maximum number of entries in a stream node; 0 for no limit."),
    field!(
        "stuck-client-timeout",
        stuck_timeout_s,
        Count(0, U32_MAX, "seconds")
    )
    .summary(
        "Disconnect a client that reads none of its pending output for this long; 0 disables.",
    ),
    Setting {
        name: "tcp-backlog",
        summary: "Connections that may wait to be accepted, per listener; the kernel caps it at \
            net.core.somaxconn.",
        kind: TCP_BACKLOG,
        get: |s| s.tcp_backlog.to_string(),
        set: None,
    },
    field!(
        "tcp-keepalive",
        tcp_keepalive_s,
        Count(0, I32_MAX, "seconds")
    )
    .summary(
        "Idle time before the kernel probes a client's connection, capped at 32767; 0 disables. \
        Applies to new connections.",
    ),
    Setting {
        name: "threads",
        summary: "Worker threads, one shard each; 0 chooses by the available CPUs and maxmemory. \
            Cannot be combined with cores.",
        kind: THREADS,
        get: |s| s.threads.to_string(),
        set: None,
    },
    field!("timeout", idle_timeout_s, Count(0, I32_MAX, "seconds"))
        .summary("Disconnect a client that is idle for this long; 0 disables."),
    Setting {
        name: "tls-auth-clients",
        summary: "Whether TLS clients must present a certificate. Defaults to yes when \
            tls-ca-cert-file is set.",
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
        summary: "With CN, authenticate a client as the user named by its certificate's common \
            name.",
        kind: Word(&["off", "CN"]),
        get: |s| (if s.tls.names_user { "CN" } else { "off" }).to_owned(),
        set: Some(|s, text| keep(&mut s.tls.names_user, text == "CN")),
    },
    optional_path!("tls-ca-cert-file", tls.ca_file)
        .summary("Trusted CA certificates (PEM). Setting it again reloads the TLS files."),
    optional_path!("tls-cert-file", tls.cert_file).summary(
        "Server certificate chain (PEM). Setting it again reloads the TLS files without \
         disconnecting clients.",
    ),
    optional_path!("tls-client-cert-file", tls.client_cert_file)
        .summary("Certificate chain for outgoing connections (PEM). Default: tls-cert-file."),
    optional_path!("tls-client-key-file", tls.client_key_file)
        .summary("Private key of tls-client-cert-file (PEM)."),
    switch!("tls-cluster", tls.cluster).summary("Use TLS for MIGRATE."),
    optional_path!("tls-key-file", tls.key_file)
        .summary("Private key of the server certificate (PEM)."),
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
        get: |s| {
            (if s.tls.only_newest {
                "TLSv1.3"
            } else {
                "TLSv1.2 TLSv1.3"
            })
            .to_owned()
        },
        set: Some(|s, text| {
            let words: Vec<String> = text
                .split_ascii_whitespace()
                .map(str::to_ascii_lowercase)
                .collect();
            match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                [] | ["tlsv1.2", "tlsv1.3"] | ["tlsv1.3", "tlsv1.2"] => s.tls.only_newest = false,
                ["tlsv1.3"] => s.tls.only_newest = true,
                _ => return Err("argument must be 'TLSv1.3' or 'TLSv1.2 TLSv1.3'".into()),
            }
            Ok(())
        }),
    },
    switch!("tls-replication", tls.replication).summary("Use TLS to connect to the primary."),
    Setting {
        name: "tls-verify-hostname",
        summary: "On outgoing connections, require the server's certificate to match its hostname.",
        kind: Switch,
        get: |s| yes(!s.tls.skips_hostname),
        set: Some(|s, text| keep(&mut s.tls.skips_hostname, text == "no")),
    },
    field!("trace-sample", trace_sample, Count(0, U32_MAX, "requests")).summary(
        "Trace about one in this many requests for --otlp-endpoint; 0 traces only requests with a \
         traceparent header.",
    ),
    field!(
        "tracking-table-max-keys",
        tracked_keys_max,
        Count(0, UNBOUNDED, "keys")
    )
    .summary("Maximum number of keys tracked for client-side caching; 0 for no limit."),
    Setting {
        name: "unixsocket",
        summary: "Path of the Unix socket.",
        kind: Text("a path"),
        get: |s| shown_path(s.unix_socket.as_ref()),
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
        name: "value-compression",
        summary: "With auto, the least used values are compressed when memory is short. \
            NAMESPACE=MODE overrides a namespace.",
        kind: Text(crate::value_compression::FORM),
        get: |s| s.value_compression.clone().unwrap_or_default().to_string(),
        set: Some(|s, text| put(s.value_compression.insert(Default::default()), text)),
    },
    field!(
        "zset-max-listpack-entries",
        pack_limits.sorted_set.0,
        Count(0, UNBOUNDED, "members")
    )
    .summary("Maximum number of members in a compactly encoded sorted set."),
    field!(
        "zset-max-listpack-value",
        pack_limits.sorted_set.1,
        Count(0, UNBOUNDED, "bytes")
    )
    .summary("Maximum member size in a compactly encoded sorted set."),
];
