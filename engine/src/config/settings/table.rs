//! Every setting that can be looked at or changed while the server runs: its name, what it is for, what it may be, how it is read and kept.

use super::kind::{ENDLESS, I32_MAX, U32_MAX, put};
use super::persistence::{appendfsync_of, set_appendfsync, set_appendonly, set_ladder, set_save};
use super::{
    ClientClass, HIDDEN, Kind, LOG_SEGMENT_BYTES_MAX, LOG_SEGMENT_BYTES_MIN, Origin, OutputLimit, Secret, Setting, Settings, bind_words,
    number, parse_bytes, read_keys,
};
use crate::auth::audit::key_filter::KeyFilter;
use crate::net::tls::ClientCertificates;
use netio::Listen;
use shards::events::Classes;
use shards::evict::Eviction;
use std::path::PathBuf;

use Kind::{Bytes, Count, Switch, Text, Word};

/// Every setting, in alphabetical order. The inert parameters come on top, see [`Settings::inert`].
pub static SETTINGS: &[Setting] = &[
    Setting {
        name: "access-log-prefixes",
        summary: "How the names of keys begin whose use --access-log records, with spaces between.",
        kind: Text("beginnings of names, with spaces between"),
        get: |s| s.access_prefixes.to_string(),
        set: Some(|s, text| keep(&mut s.access_prefixes, KeyFilter::of(text))),
    },
    Setting {
        name: "acl-password-hash",
        summary: "How passwords are kept that are set from now on: sha256, as Redis does, or argon2id, which is hard to guess from.",
        kind: Word(&["sha256", "argon2id"]),
        get: |s| (if s.user_defaults.slow_passwords { "argon2id" } else { "sha256" }).to_owned(),
        set: Some(|s, text| keep(&mut s.user_defaults.slow_passwords, text == "argon2id")),
    },
    Setting {
        name: "acl-pubsub-default",
        summary: "Which channels new users may use: resetchannels for none, allchannels for all.",
        kind: Word(&["allchannels", "resetchannels"]),
        get: |s| (if s.user_defaults.all_channels { "allchannels" } else { "resetchannels" }).to_owned(),
        set: Some(|s, text| keep(&mut s.user_defaults.all_channels, text == "allchannels")),
    },
    Setting {
        name: "aclfile",
        summary: "File of users that ACL LOAD reads and ACL SAVE writes.",
        kind: Text("a path"),
        get: |s| s.acl_file.as_ref().map_or_else(String::new, |path| path.display().to_string()),
        set: None,
    },
    Setting {
        name: "acllog-max-len",
        summary: "Refusals that ACL LOG keeps.",
        kind: Count(0, 100_000, "refusals"),
        get: |s| s.refusals_max.to_string(),
        set: Some(|s, text| put(&mut s.refusals_max, text)),
    },
    Setting {
        name: "appendfsync",
        summary: "Redis' word for durability where anything is logged: always is batch, everysec is periodic:1000, no is periodic:30000.",
        kind: Word(&["everysec", "always", "no"]),
        get: |s| appendfsync_of(if s.ladder().logs() { s.ladder().default_level() } else { s.level_logged }).to_owned(),
        set: Some(set_appendfsync),
    },
    Setting {
        name: "appendonly",
        summary: "Whether anything is logged: yes takes durability from none to what appendfsync says, no to none.",
        kind: Switch,
        get: |s| yes(s.ladder().logs()),
        set: Some(set_appendonly),
    },
    Setting {
        name: "bind",
        summary: "Addresses the main port listens on: * for all of IPv4, ::* for all of IPv6, - in front of one that may be missing.",
        kind: Text("addresses, with spaces between"),
        get: |s| s.bind.join(" "),
        set: Some(|s, text| {
            if s.port == 0 && s.listens.iter().any(|at| matches!(at, Listen::Tcp(_))) {
                return Err("Failed to bind to specified addresses: the port was picked at the start; set port first".into());
            }
            s.listen_at(bind_words(text)?, s.port)
        }),
    },
    Setting {
        name: "bind-source-addr",
        summary: "The address of this machine from which another server is followed; empty for any.",
        kind: Text("an address"),
        get: |s| s.origin_from.map_or_else(String::new, |addr| addr.to_string()),
        set: Some(|s, text| {
            let addr = if text.is_empty() { Ok(None) } else { text.parse().map(Some) };
            addr.map(|addr| s.origin_from = addr).map_err(|_| "it is no address".to_owned())
        }),
    },
    Setting {
        name: "busy-reply-threshold",
        summary: "Milliseconds after which whoever waits for a script is told that the server is busy.",
        kind: Count(0, U32_MAX, "milliseconds"),
        get: |s| s.busy_ms.to_string(),
        set: Some(|s, text| put(&mut s.busy_ms, text)),
    },
    Setting {
        name: "client-output-buffer-limit",
        summary: "By class: bytes at which a client that does not read is closed, bytes and seconds for the soft limit.",
        kind: Text("normal, replica or pubsub, then bytes, bytes and seconds; several behind one another"),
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
        summary: "Bytes of input one client may have waiting.",
        kind: Bytes(1 << 20, ENDLESS as u64),
        get: |s| s.query_bytes_max.to_string(),
        set: Some(|s, text| put(&mut s.query_bytes_max, text)),
    },
    Setting {
        name: "cluster-enabled",
        summary: "Whether cores show themselves as cluster nodes: see cluster-ports.",
        kind: Switch,
        get: |s| yes(s.cluster_port_first.is_some()),
        set: None,
    },
    Setting {
        name: "databases",
        summary: "How many numbered databases there are.",
        kind: Word(&["16"]),
        get: |s| s.db_count.to_string(),
        set: None,
    },
    Setting {
        name: "dir",
        summary: "Where the log and the snapshots are kept.",
        kind: Text("a path"),
        get: |s| s.dir.clone().map_or_else(std::env::current_dir, Ok).map_or_else(|_| String::new(), |dir| dir.display().to_string()),
        set: None,
    },
    Setting {
        name: "drain-delay-s",
        summary: "Seconds for which clients are served after SIGTERM, while /readyz already says that the server stops.",
        kind: Count(0, 3600, "seconds"),
        get: |s| s.drain_delay_s.to_string(),
        set: Some(|s, text| put(&mut s.drain_delay_s, text)),
    },
    Setting {
        name: "durability",
        summary: "What a crash may take back: none, periodic:MS, every:WRITES or batch; NUMBER=LEVEL for namespaces that differ.",
        kind: Text("none, periodic:MS, every:WRITES or batch, and NUMBER=LEVEL"),
        get: |s| s.ladder_said().to_string(),
        set: Some(|s, text| set_ladder(s, text.parse()?)),
    },
    Setting {
        name: "enable-debug-command",
        summary: "Who may use DEBUG: those on this machine.",
        kind: Word(&["local"]),
        get: |s| s.debug_command.clone(),
        set: None,
    },
    Setting {
        name: "encryption-key-file",
        summary: "Where the keys are read from that files are encrypted with.",
        kind: Text("a path"),
        get: |s| s.encryption_key_file.as_ref().map_or_else(String::new, |path| path.display().to_string()),
        set: None,
    },
    Setting {
        name: "encryption-reload",
        summary: "Set to yes, it reads the file of keys again; files begun from then on are encrypted with the newest.",
        kind: Switch,
        get: |_| yes(false),
        set: Some(|s, text| if text == "yes" { reload_keys(s) } else { Ok(()) }),
    },
    Setting {
        name: "hash-max-listpack-entries",
        summary: "Fields up to which a hash is packed in its record.",
        kind: Count(0, ENDLESS, "fields"),
        get: |s| s.pack_limits.hash.0.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.hash.0, text)),
    },
    Setting {
        name: "hash-max-listpack-value",
        summary: "Bytes of a field or a value up to which a hash is packed in its record.",
        kind: Count(0, ENDLESS, "bytes"),
        get: |s| s.pack_limits.hash.1.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.hash.1, text)),
    },
    Setting {
        name: "hello-server",
        summary: "What HELLO says this server is; some clients refuse anything but redis.",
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
        name: "hll-sparse-max-bytes",
        summary: "Bytes up to which a HyperLogLog names only the registers that are not zero.",
        kind: Count(0, ENDLESS, "bytes"),
        get: |s| s.pack_limits.hyperloglog.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.hyperloglog, text)),
    },
    Setting {
        name: "hotkeys-sample",
        summary: "One request in so many is looked at for HOTKEYS, BIGKEYS and traces; 0 for none.",
        kind: Count(0, 1_000_000, "requests"),
        get: |s| s.heat_sample.to_string(),
        set: Some(|s, text| put(&mut s.heat_sample, text)),
    },
    Setting {
        name: "io-threads",
        summary: "One thread a core: see cores.",
        kind: Text("the number of the cores"),
        get: |s| s.cpus.len().to_string(),
        set: None,
    },
    Setting {
        name: "jwt-audience",
        summary: "What this server is called in signed tokens that are meant for it; several with spaces between them.",
        kind: Text("names, with spaces between"),
        get: |s| s.jwt.audiences.join(" "),
        set: Some(|s, text| keep(&mut s.jwt.audiences, text.split_ascii_whitespace().map(str::to_owned).collect())),
    },
    Setting {
        name: "jwt-issuer",
        summary: "Who must have issued signed tokens; several with spaces between them, none for whoever has the keys.",
        kind: Text("names, with spaces between"),
        get: |s| s.jwt.issuers.join(" "),
        set: Some(|s, text| keep(&mut s.jwt.issuers, text.split_ascii_whitespace().map(str::to_owned).collect())),
    },
    Setting {
        name: "jwt-keys-file",
        summary: "Keys whose signature makes a token a login, as a JWK Set. Set again, the file is read again.",
        kind: Text("a path"),
        get: |s| shown_path(s.jwt.keys_file.as_ref()),
        set: Some(|s, text| keep(&mut s.jwt.keys_file, path_of(text))),
    },
    Setting {
        name: "jwt-user-claim",
        summary: "The claim in signed tokens that names the user.",
        kind: Text("the name of a claim"),
        get: |s| s.jwt.user_claim.clone(),
        set: Some(|s, text| put(&mut s.jwt.user_claim, text)),
    },
    Setting {
        name: "latency-monitor-threshold",
        summary: "Milliseconds from which events are kept for LATENCY; 0 keeps none.",
        kind: Count(0, ENDLESS, "milliseconds"),
        get: |s| s.latency_threshold_ms.to_string(),
        set: Some(|s, text| put(&mut s.latency_threshold_ms, text)),
    },
    Setting {
        name: "latency-tracking",
        summary: "Whether a latency histogram is kept for every command.",
        kind: Switch,
        get: |s| yes(s.latency_tracking),
        set: Some(|s, text| keep(&mut s.latency_tracking, text == "yes")),
    },
    Setting {
        name: "latency-tracking-info-percentiles",
        summary: "Which percentiles INFO latencystats tells.",
        kind: Text("numbers from 0 to 100, with spaces between"),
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
        summary: "Minutes until an LFU counter loses one.",
        kind: Count(0, u16::MAX as i64, "minutes"),
        get: |s| s.lfu_decay_minutes.to_string(),
        set: Some(|s, text| put(&mut s.lfu_decay_minutes, text)),
    },
    Setting {
        name: "lfu-log-factor",
        summary: "How much harder each step of the LFU counter is.",
        kind: Count(0, u8::MAX as i64, ""),
        get: |s| s.lfu_log_factor.to_string(),
        set: Some(|s, text| put(&mut s.lfu_log_factor, text)),
    },
    Setting {
        name: "list-max-listpack-size",
        summary: "Elements up to which a list is packed in its record; -1 to -5 for 4, 8, 16, 32 or 64 KiB instead, and less for as much as -5.",
        kind: Count(i32::MIN as i64, I32_MAX, "elements"),
        get: |s| s.pack_limits.list.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.list, text)),
    },
    Setting {
        name: "log-compression",
        summary: "How frames of the log are compressed: none, lz4, zstd. What is there stays as it is.",
        kind: Word(&["none", "lz4", "zstd"]),
        get: |s| s.log_compression.to_string(),
        set: Some(|s, text| put(&mut s.log_compression, text)),
    },
    Setting {
        name: "log-format",
        summary: "How the server says what happens: text or json, a line each.",
        kind: Word(&["text", "json"]),
        get: |s| (if s.logging.is_json { "json" } else { "text" }).to_owned(),
        set: Some(|s, text| keep(&mut s.logging.is_json, text == "json")),
    },
    Setting {
        name: "log-levels",
        summary: "What the server says: from which level on (trace, debug, info, warn, error, off), and MODULE=LEVEL for modules that differ.",
        kind: Text("a level, and MODULE=LEVEL, with commas between"),
        get: |s| s.logging.levels.to_string(),
        set: Some(|s, text| put(&mut s.logging.levels, text)),
    },
    Setting {
        name: "log-segment-bytes",
        summary: "Bytes of one file of the log.",
        kind: Bytes(LOG_SEGMENT_BYTES_MIN, LOG_SEGMENT_BYTES_MAX),
        get: |s| s.log_segment_bytes.to_string(),
        set: Some(|s, text| put(&mut s.log_segment_bytes, text)),
    },
    Setting {
        name: "login-failures-max",
        summary: "Logins that may fail in a row, of one user from one address, before they have to wait; 0 for no bound.",
        kind: Count(0, 1_000_000, "logins"),
        get: |s| s.login_limits.failures_max.to_string(),
        set: Some(|s, text| put(&mut s.login_limits.failures_max, text)),
    },
    Setting {
        name: "login-lockout",
        summary: "Seconds for which they have to wait then.",
        kind: Count(1, 86_400, "seconds"),
        get: |s| s.login_limits.lockout_s.to_string(),
        set: Some(|s, text| put(&mut s.login_limits.lockout_s, text)),
    },
    Setting {
        name: "loglevel",
        summary: "Redis' word for log-levels: verbose and notice are info, warning is warn, nothing is off.",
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
        summary: "The password for the server that this one follows; empty for none.",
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
        summary: "As whom it is followed; empty for its default user.",
        kind: Text("the name of a user"),
        get: |s| s.origin_user.clone(),
        set: Some(|s, text| put(&mut s.origin_user, text)),
    },
    Setting {
        name: "maxclients",
        summary: "Connections over all cores.",
        kind: Count(1, U32_MAX, "connections"),
        get: |s| s.clients_max.to_string(),
        set: Some(|s, text| put(&mut s.clients_max, text)),
    },
    Setting {
        name: "maxmemory",
        summary: "Bytes that everything together may take; 0 takes the default from the machine or the container.",
        kind: Bytes(0, u64::MAX),
        // Tools and tests set back what they read, and expect the default of Redis; INFO tells the true limit.
        get: |s| s.memory_bytes_asked.to_string(),
        set: Some(|s, text| {
            put(&mut s.memory_bytes_asked, text)?;
            s.memory_bytes_max = if s.memory_bytes_asked == 0 { crate::memory::default_bytes_max() } else { s.memory_bytes_asked };
            Ok(())
        }),
    },
    Setting {
        name: "maxmemory-clients",
        summary: "Bytes, or percent of maxmemory, that all clients may hold together; above it the largest are closed. 0 for no limit.",
        kind: Text("bytes, or a percentage such as 5%"),
        get: |s| s.client_share.to_string(),
        set: Some(|s, text| put(&mut s.client_share, text)),
    },
    Setting {
        name: "maxmemory-policy",
        summary: "What to remove when memory is full.",
        kind: Word(&Eviction::NAMES),
        get: |s| s.policy.name().to_owned(),
        set: Some(|s, text| keep(&mut s.policy, Eviction::named(text).expect("it is one of their names"))),
    },
    Setting {
        name: "maxmemory-samples",
        summary: "Kept for tools; an eviction here looks at whole buckets.",
        kind: Count(1, 64, ""),
        get: |s| s.maxmemory_samples.to_string(),
        set: Some(|s, text| put(&mut s.maxmemory_samples, text)),
    },
    Setting {
        name: "min-replicas-max-lag",
        summary: "Seconds after whose last word a replica does not count for min-replicas-to-write.",
        kind: Count(0, I32_MAX, "seconds"),
        get: |s| s.replicas_lag_max_s.to_string(),
        set: Some(|s, text| put(&mut s.replicas_lag_max_s, text)),
    },
    Setting {
        name: "min-replicas-to-write",
        summary: "With fewer replicas nothing is written; 0 for no such bound.",
        kind: Count(0, I32_MAX, "replicas"),
        get: |s| s.replicas_min.to_string(),
        set: Some(|s, text| put(&mut s.replicas_min, text)),
    },
    Setting {
        name: "namespaces",
        summary: "What is said of namespaces, one behind the other with ; between: NUMBER name=WORD max-keys=COUNT and so on; see NAMESPACE.",
        kind: Text("numbers and fields, as they are shown here"),
        get: |s| s.namespaces.to_string(),
        set: Some(|s, text| s.set_namespaces(text.parse()?)),
    },
    Setting {
        name: "notify-keyspace-events",
        summary: "Which events of keys are published, by letter: K and E for the channels, g$lshzxetnm for the classes, A for most of them.",
        kind: Text("letters"),
        get: |s| s.notices.to_string(),
        set: Some(|s, text| keep(&mut s.notices, Classes::parse(text).ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")?)),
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
        summary: "Whether clients of other machines are turned away for as long as the default user needs no password.",
        kind: Switch,
        get: |s| yes(s.protected_mode),
        set: Some(|s, text| keep(&mut s.protected_mode, text == "yes")),
    },
    Setting {
        name: "proto-max-bulk-len",
        summary: "Bytes one argument, and so one string, may have.",
        kind: Bytes(1 << 20, 512 << 20),
        get: |s| s.bulk_bytes_max.to_string(),
        set: Some(|s, text| put(&mut s.bulk_bytes_max, text)),
    },
    Setting {
        name: "repl-backlog-size",
        summary: "Bytes of what was written last that are kept for replicas whose connection broke.",
        kind: Bytes(16 << 10, 64 << 30),
        get: |s| s.backlog_bytes.to_string(),
        set: Some(|s, text| put(&mut s.backlog_bytes, text)),
    },
    Setting {
        name: "repl-backlog-ttl",
        summary: "Seconds that they are kept, and collected, when no replica is left; 0 for ever.",
        kind: Count(0, U32_MAX, "seconds"),
        get: |s| s.backlog_ttl_s.to_string(),
        set: Some(|s, text| put(&mut s.backlog_ttl_s, text)),
    },
    Setting {
        name: "repl-ping-replica-period",
        summary: "Seconds between two signs of life to replicas.",
        kind: Count(1, U32_MAX, "seconds"),
        get: |s| s.replica_ping_s.to_string(),
        set: Some(|s, text| put(&mut s.replica_ping_s, text)),
    },
    Setting {
        name: "repl-timeout",
        summary: "Seconds without a word after which a replica is let go.",
        kind: Count(1, U32_MAX, "seconds"),
        get: |s| s.replica_timeout_s.to_string(),
        set: Some(|s, text| put(&mut s.replica_timeout_s, text)),
    },
    Setting {
        name: "replica-priority",
        summary: "How good a leader it would be, for Sentinel: the lowest is taken first, 0 never.",
        kind: Count(0, I32_MAX, ""),
        get: |s| s.replica_priority.to_string(),
        set: Some(|s, text| put(&mut s.replica_priority, text)),
    },
    Setting {
        name: "replica-read-only",
        summary: "Whether writes of clients are refused while this server follows another.",
        kind: Switch,
        get: |s| yes(s.replica_read_only),
        set: Some(|s, text| keep(&mut s.replica_read_only, text == "yes")),
    },
    Setting {
        name: "replica-serve-stale-data",
        summary: "Whether clients are answered while the link to that server is down.",
        kind: Switch,
        get: |s| yes(s.replica_serves_stale),
        set: Some(|s, text| keep(&mut s.replica_serves_stale, text == "yes")),
    },
    Setting {
        name: "replicaof",
        summary: "Host and port of the server that this one follows. While it runs REPLICAOF changes it.",
        kind: Text("a host and a port, with a space between"),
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
        // Redis shows it to whoever may run CONFIG; we show only that there is one.
        get: |s| if s.password.is_some() { HIDDEN.into() } else { String::new() },
        set: Some(|s, text| {
            // Who sets what was read has changed nothing.
            if text != HIDDEN || s.password.is_none() {
                s.password = (!text.is_empty()).then(|| Secret::new(text.as_bytes()));
            }
            Ok(())
        }),
    },
    Setting {
        name: "save",
        summary: "Seconds and changes after which there is a snapshot, as Redis is told it: sets snapshot-interval-s to the time of the fewest changes.",
        kind: Text("seconds and changes, with spaces between; several behind one another"),
        get: |s| s.save.clone(),
        set: Some(set_save),
    },
    Setting {
        name: "sentinel-master-name",
        summary: "What this server is called by clients that ask it for a leader with SENTINEL; without a name it does not answer them.",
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
        summary: "Members up to which a set of whole numbers is packed in its record.",
        kind: Count(0, ENDLESS, "members"),
        get: |s| s.pack_limits.int_set.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.int_set, text)),
    },
    Setting {
        name: "set-max-listpack-entries",
        summary: "Members up to which a set is packed in its record.",
        kind: Count(0, ENDLESS, "members"),
        get: |s| s.pack_limits.set.0.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.set.0, text)),
    },
    Setting {
        name: "set-max-listpack-value",
        summary: "Bytes of a member up to which a set is packed in its record.",
        kind: Count(0, ENDLESS, "bytes"),
        get: |s| s.pack_limits.set.1.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.set.1, text)),
    },
    Setting {
        name: "slowlog-log-slower-than",
        summary: "Microseconds from which a command is kept in the slow log; negative keeps none.",
        kind: Count(-1, ENDLESS, "microseconds"),
        get: |s| s.slowlog_slower_than_us.to_string(),
        set: Some(|s, text| put(&mut s.slowlog_slower_than_us, text)),
    },
    Setting {
        name: "slowlog-max-len",
        summary: "Entries the slow log keeps.",
        kind: Count(0, 1_000_000, "entries"),
        get: |s| s.slowlog_entries_max.to_string(),
        set: Some(|s, text| put(&mut s.slowlog_entries_max, text)),
    },
    Setting {
        name: "snapshot-interval-s",
        summary: "Seconds after which a snapshot is made if something was written; 0 for never.",
        kind: Count(0, U32_MAX, "seconds"),
        get: |s| s.snapshot_interval_s.to_string(),
        set: Some(|s, text| put(&mut s.snapshot_interval_s, text)),
    },
    Setting {
        name: "snapshot-keep",
        summary: "Snapshots that are kept.",
        kind: Count(1, 1000, "snapshots"),
        get: |s| s.snapshot_keep.to_string(),
        set: Some(|s, text| put(&mut s.snapshot_keep, text)),
    },
    Setting {
        name: "snapshot-log-bytes",
        summary: "Bytes of log after which a snapshot is made; 0 for never.",
        kind: Bytes(0, u64::MAX),
        get: |s| s.snapshot_log_bytes.to_string(),
        set: Some(|s, text| put(&mut s.snapshot_log_bytes, text)),
    },
    Setting {
        name: "spin-us",
        summary: "Microseconds a core looks for work before it sleeps; lower latency for more processor time.",
        kind: Count(0, 1_000_000, "microseconds"),
        get: |s| s.spin_us.to_string(),
        set: Some(|s, text| put(&mut s.spin_us, text)),
    },
    Setting {
        name: "stream-node-max-bytes",
        summary: "Bytes of entries in a node of a stream, which is trimmed roughly node by node; 0 for no limit.",
        kind: Bytes(0, u64::MAX),
        get: |s| s.pack_limits.stream.bytes.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.stream.bytes, text)),
    },
    Setting {
        name: "stream-node-max-entries",
        summary: "Entries in a node of a stream; 0 for no limit.",
        kind: Count(0, ENDLESS, "entries"),
        get: |s| s.pack_limits.stream.entries.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.stream.entries, text)),
    },
    Setting {
        name: "stuck-client-timeout",
        summary: "Seconds a client may leave its output untouched before it is closed; 0 for never.",
        kind: Count(0, U32_MAX, "seconds"),
        get: |s| s.stuck_timeout_s.to_string(),
        set: Some(|s, text| put(&mut s.stuck_timeout_s, text)),
    },
    Setting {
        name: "tcp-keepalive",
        summary: "Seconds between keep-alive probes.",
        kind: Count(0, I32_MAX, "seconds"),
        get: |s| s.tcp_keepalive_s.to_string(),
        set: Some(|s, text| put(&mut s.tcp_keepalive_s, text)),
    },
    Setting {
        name: "timeout",
        summary: "Seconds after which an idle client is closed; 0 for never.",
        kind: Count(0, I32_MAX, "seconds"),
        get: |s| s.idle_timeout_s.to_string(),
        set: Some(|s, text| put(&mut s.idle_timeout_s, text)),
    },
    Setting {
        name: "tls-auth-clients",
        summary: "Whether TLS clients show a certificate: no, optional or yes. Without a word, yes as soon as tls-ca-cert-file is set.",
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
        summary: "With CN, a client is the user whose name stands in its certificate as the common name, and needs no password; or off.",
        kind: Word(&["off", "CN"]),
        get: |s| (if s.tls.names_user { "CN" } else { "off" }).to_owned(),
        set: Some(|s, text| keep(&mut s.tls.names_user, text == "CN")),
    },
    Setting {
        name: "tls-ca-cert-file",
        summary: "Authorities whose certificates TLS clients show, in PEM. Set again, files are read again.",
        kind: Text("a path"),
        get: |s| shown_path(s.tls.ca_file.as_ref()),
        set: Some(|s, text| keep(&mut s.tls.ca_file, path_of(text))),
    },
    Setting {
        name: "tls-cert-file",
        summary: "This server's certificate, in PEM. Set again, files are read again, and nobody is disconnected.",
        kind: Text("a path"),
        get: |s| shown_path(s.tls.cert_file.as_ref()),
        set: Some(|s, text| keep(&mut s.tls.cert_file, path_of(text))),
    },
    Setting {
        name: "tls-key-file",
        summary: "The key of that certificate, in PEM.",
        kind: Text("a path"),
        get: |s| shown_path(s.tls.key_file.as_ref()),
        set: Some(|s, text| keep(&mut s.tls.key_file, path_of(text))),
    },
    Setting {
        name: "tls-port",
        summary: "Port for clients that speak TLS; 0 for none.",
        kind: Count(0, u16::MAX as i64, ""),
        get: |s| s.tls.port.unwrap_or(0).to_string(),
        set: None,
    },
    Setting {
        name: "tls-protocols",
        summary: "Versions of TLS that are spoken: TLSv1.3, or TLSv1.2 and TLSv1.3.",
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
        name: "trace-sample",
        summary: "One request in about so many is traced for --otlp-endpoint; 0 for none but those that come with a traceparent.",
        kind: Count(0, U32_MAX, "requests"),
        get: |s| s.trace_sample.to_string(),
        set: Some(|s, text| put(&mut s.trace_sample, text)),
    },
    Setting {
        name: "tracking-table-max-keys",
        summary: "Keys of which clients may have copies and be told when they change; 0 for no bound.",
        kind: Count(0, ENDLESS, "keys"),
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
        summary: "Permission bits of the Unix socket, in octal; 0 as the umask says.",
        kind: Text("permission bits, in octal"),
        get: |s| format!("{:o}", s.unix_socket_mode.unwrap_or(0)),
        set: None,
    },
    Setting {
        name: "zset-max-listpack-entries",
        summary: "Members up to which a sorted set is packed in its record.",
        kind: Count(0, ENDLESS, "members"),
        get: |s| s.pack_limits.sorted_set.0.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.sorted_set.0, text)),
    },
    Setting {
        name: "zset-max-listpack-value",
        summary: "Bytes of a member up to which a sorted set is packed in its record.",
        kind: Count(0, ENDLESS, "bytes"),
        get: |s| s.pack_limits.sorted_set.1.to_string(),
        set: Some(|s, text| put(&mut s.pack_limits.sorted_set.1, text)),
    },
];

fn keep<T>(place: &mut T, value: T) -> Result<(), String> {
    *place = value;
    Ok(())
}

fn reload_keys(settings: &mut Settings) -> Result<(), String> {
    let Some(path) = &settings.encryption_key_file else {
        return Err("the server was started without --encryption-key-file, and only that can be read again".into());
    };
    settings.keys = read_keys(path)?.follow(&settings.keys).map_err(|why| format!("{}: {why}", path.display()))?;
    Ok(())
}

fn shown_path(path: Option<&PathBuf>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

fn path_of(text: &str) -> Option<PathBuf> {
    (!text.is_empty()).then(|| text.into())
}

fn yes(value: bool) -> String {
    (if value { "yes" } else { "no" }).to_owned()
}

fn parse_output_limits(current: &[OutputLimit; 3], text: &str) -> Result<[OutputLimit; 3], String> {
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    if words.is_empty() || !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    }
    let mut limits = *current;
    for group in words.chunks_exact(4) {
        let class = match group[0].to_ascii_lowercase().as_str() {
            "normal" => 0,
            "slave" | "replica" => 1,
            "pubsub" => 2,
            _ => return Err("Invalid client class specified in buffer limit configuration.".into()),
        };
        let wrong = |_| "Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned();
        limits[class] = OutputLimit {
            hard_bytes: parse_bytes(group[1]).map_err(wrong)? as usize,
            soft_bytes: parse_bytes(group[2]).map_err(wrong)? as usize,
            soft_s: group[3].parse().map_err(|_| wrong(String::new()))?,
        };
    }
    Ok(limits)
}
