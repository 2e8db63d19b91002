//! Redis parameters that `CONFIG` accepts but the workers do not use, and legacy aliases.
//!
//! Defaults describe this server's actual behavior. Values are validated as in Redis and stored.
//! Where accepting a value would be misleading, only the actual one is accepted.

use super::Kind;
use super::kind::{I32_MAX, UNBOUNDED};
use crate::SettingError;
use Kind::{Bytes, Count, Switch, Word};

/// Name, default and accepted values of a parameter. `None` means immutable.
pub(crate) struct Inert(
    pub(crate) &'static str,
    pub(super) &'static str,
    pub(super) Option<Kind>,
);

impl Inert {
    pub(crate) fn is_default(&self, value: &str) -> bool {
        self.1 == value
    }

    /// Validates and normalizes a value.
    pub(super) fn check(&self, text: &str) -> Result<String, SettingError> {
        let Inert(_, actual, kind) = self;
        match kind {
            Some(Word([only])) if !only.eq_ignore_ascii_case(text) => Err(SettingError::Invalid(
                format!("only '{actual}' is supported"),
            )),
            Some(kind) => kind.check(text).map_err(SettingError::Invalid),
            None => Err(SettingError::Immutable),
        }
    }
}

/// In alphabetical order.
pub(crate) const INERT: &[Inert] = &[
    Inert("active-expire-effort", "1", Some(Count(1, 10, ""))),
    Inert("activerehashing", "yes", Some(Switch)),
    Inert("always-show-logo", "no", None),
    Inert("aof-disable-auto-gc", "no", Some(Switch)),
    Inert("aof-load-truncated", "yes", Some(Switch)),
    Inert("aof-rewrite-incremental-fsync", "yes", Some(Switch)),
    Inert("aof-timestamp-enabled", "no", Some(Switch)),
    Inert("aof-use-rdb-preamble", "yes", Some(Switch)),
    Inert("appenddirname", "", None),
    Inert("appendfilename", "", None),
    Inert(
        "auto-aof-rewrite-min-size",
        "67108864",
        Some(Bytes(0, u64::MAX)),
    ),
    Inert(
        "auto-aof-rewrite-percentage",
        "100",
        Some(Count(0, I32_MAX, "")),
    ),
    Inert("close-on-oom", "no", Some(Switch)),
    Inert("cluster-allow-pubsubshard-when-down", "yes", Some(Switch)),
    Inert("cluster-allow-reads-when-down", "no", Some(Switch)),
    Inert("cluster-allow-replica-migration", "yes", Some(Switch)),
    Inert("cluster-link-sendbuf-limit", "0", Some(Bytes(0, u64::MAX))),
    Inert(
        "cluster-migration-barrier",
        "1",
        Some(Count(0, I32_MAX, "")),
    ),
    Inert(
        "cluster-node-timeout",
        "15000",
        Some(Count(0, UNBOUNDED, "")),
    ),
    Inert("cluster-replica-no-failover", "no", Some(Switch)),
    Inert(
        "cluster-replica-validity-factor",
        "10",
        Some(Count(0, I32_MAX, "")),
    ),
    Inert("cluster-require-full-coverage", "yes", Some(Switch)),
    Inert("crash-log-enabled", "no", Some(Word(&["no"]))),
    Inert("crash-memcheck-enabled", "no", Some(Word(&["no"]))),
    Inert("dbfilename", "", None),
    Inert("dynamic-hz", "yes", Some(Switch)),
    Inert("enable-module-command", "no", None),
    Inert("enable-protected-configs", "no", None),
    Inert("hz", "10", Some(Count(0, I32_MAX, ""))),
    Inert("io-threads-do-reads", "no", None),
    Inert("jemalloc-bg-thread", "no", Some(Word(&["no"]))),
    Inert("lazyfree-lazy-eviction", "no", Some(Switch)),
    Inert("lazyfree-lazy-expire", "no", Some(Switch)),
    Inert("lazyfree-lazy-server-del", "no", Some(Switch)),
    Inert("lazyfree-lazy-user-del", "no", Some(Switch)),
    Inert("lazyfree-lazy-user-flush", "no", Some(Switch)),
    Inert("list-compress-depth", "0", Some(Count(0, I32_MAX, ""))),
    Inert("maxmemory-eviction-tenacity", "10", Some(Count(0, 100, ""))),
    Inert("no-appendfsync-on-rewrite", "no", Some(Switch)),
    Inert("oom-score-adj", "no", Some(Word(&["no"]))),
    Inert("rdb-del-sync-files", "no", Some(Switch)),
    Inert("rdb-save-incremental-fsync", "yes", Some(Switch)),
    Inert("rdbchecksum", "yes", None),
    Inert("rdbcompression", "yes", Some(Switch)),
    Inert("repl-disable-tcp-nodelay", "no", Some(Switch)),
    Inert(
        "repl-diskless-load",
        "disabled",
        Some(Word(&["disabled", "on-empty-db", "swapdb"])),
    ),
    Inert("repl-diskless-sync", "yes", Some(Switch)),
    Inert("repl-diskless-sync-delay", "5", Some(Count(0, I32_MAX, ""))),
    Inert(
        "repl-diskless-sync-max-replicas",
        "0",
        Some(Count(0, I32_MAX, "")),
    ),
    Inert("replica-ignore-maxmemory", "yes", Some(Word(&["yes"]))),
    Inert("replica-lazy-flush", "no", Some(Switch)),
    Inert(
        "sanitize-dump-payload",
        "yes",
        Some(Word(&["no", "yes", "clients"])),
    ),
    Inert("set-proc-title", "no", None),
    Inert("shutdown-on-sigint", "default", Some(Word(&["default"]))),
    Inert("shutdown-on-sigterm", "default", Some(Word(&["default"]))),
    Inert("shutdown-timeout", "10", Some(Count(0, I32_MAX, ""))),
    Inert("supervised", "no", None),
    Inert("syslog-enabled", "no", None),
];

/// Legacy or Valkey names of parameters, and their names here. Both are accepted and reported.
pub const OLD_NAMES: &[(&str, &str)] = &[
    (
        "commandlog-execution-slower-than",
        "slowlog-log-slower-than",
    ),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"),
    ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"),
    ("lua-time-limit", "busy-reply-threshold"),
    ("min-slaves-max-lag", "min-replicas-max-lag"),
    ("min-slaves-to-write", "min-replicas-to-write"),
    ("repl-ping-slave-period", "repl-ping-replica-period"),
    ("slave-announce-ip", "replica-announce-ip"),
    ("slave-announce-port", "replica-announce-port"),
    ("slave-ignore-maxmemory", "replica-ignore-maxmemory"),
    ("slave-lazy-flush", "replica-lazy-flush"),
    ("slave-priority", "replica-priority"),
    ("slave-read-only", "replica-read-only"),
    ("slave-serve-stale-data", "replica-serve-stale-data"),
    ("slaveof", "replicaof"),
    ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

/// Resolves a legacy alias.
pub(crate) fn resolve_alias(name: &str) -> &str {
    OLD_NAMES
        .iter()
        .find(|(old, _)| *old == name)
        .map_or(name, |(_, now)| now)
}
