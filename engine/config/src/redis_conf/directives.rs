//! Classifies Redis and Valkey directives that are not Corewheel settings. A directive that is
//! listed nowhere is an error.

use crate::settings::{INERT, resolve_alias};

/// A directive that affects security, durability or topology and is not implemented.
pub struct Unsupported {
    /// The directive.
    pub name: &'static str,
    /// Redis's default, which is accepted. Any other value prevents startup.
    pub default: &'static str,
    /// What to do instead.
    pub advice: &'static str,
}

const fn unsupported(
    name: &'static str,
    default: &'static str,
    advice: &'static str,
) -> Unsupported {
    Unsupported {
        name,
        default,
        advice,
    }
}

const FIXED_CIPHERS: &str =
    "cipher suites are fixed (AEAD with forward secrecy); restrict versions with tls-protocols";
const PLAIN_KEY: &str = "decrypt the key with `openssl pkey` and restrict its file permissions";

/// Directives that prevent startup rather than being ignored.
pub const UNSUPPORTED: &[Unsupported] = &[
    unsupported(
        "aof-load-truncated",
        "yes",
        "remove it: missing synced data always prevents startup, and only unsynced writes are \
         discarded",
    ),
    unsupported(
        "cluster-enabled",
        "no",
        "this server cannot join a Redis Cluster; for cluster clients, use cluster-ports",
    ),
    unsupported("import-mode", "no", "use `corewheel import`"),
    unsupported("loadmodule", "", "modules cannot be loaded"),
    unsupported(
        "propagation-error-behavior",
        "ignore",
        "monitor the replica's log",
    ),
    unsupported("rdma-port", "0", "use TCP or a Unix socket"),
    unsupported(
        "rename-command",
        "",
        "deny the command with an ACL rule such as -flushall",
    ),
    unsupported(
        "replica-ignore-disk-write-errors",
        "no",
        "disk errors are never ignored",
    ),
    unsupported("sentinel", "", "this server cannot run as a Sentinel"),
    unsupported("socket-mark-id", "0", "match traffic by port or cgroup"),
    unsupported(
        "tls-auto-reload-interval",
        "0",
        "certificates reload when their files change",
    ),
    unsupported(
        "tls-ca-cert-dir",
        "",
        "concatenate the certificates into tls-ca-cert-file",
    ),
    unsupported("tls-ciphers", "", FIXED_CIPHERS),
    unsupported("tls-ciphersuites", "", FIXED_CIPHERS),
    unsupported("tls-client-key-file-pass", "", PLAIN_KEY),
    unsupported("tls-key-file-pass", "", PLAIN_KEY),
    unsupported("tls-prefer-server-ciphers", "no", FIXED_CIPHERS),
    unsupported(
        "tls-session-caching",
        "yes",
        "session resumption is not configurable",
    ),
    unsupported(
        "unixsocketgroup",
        "",
        "put the socket in a setgid directory owned by that group",
    ),
];

/// Directives that are accepted at startup with any value, and not stored in the settings.
pub(crate) const DISCARDED: &[&str] = &[
    "active-defrag-cycle-us",
    "always-show-logo",
    "aof-load-corrupt-tail-max-size",
    "aof-rewrite-cpulist",
    "appenddirname",
    "appendfilename",
    "array-slice-size",
    "array-sparse-kmax",
    "array-sparse-kmin",
    "bgsave-cpulist",
    "bio-cpulist",
    "cluster-announce-bus-port",
    "cluster-announce-client-ipv4",
    "cluster-announce-client-ipv6",
    "cluster-announce-client-port",
    "cluster-announce-client-tls-port",
    "cluster-announce-hostname",
    "cluster-announce-human-nodename",
    "cluster-announce-ip",
    "cluster-announce-port",
    "cluster-announce-tls-port",
    "cluster-blacklist-ttl",
    "cluster-compatibility-sample-ratio",
    "cluster-config-file",
    "cluster-config-save-behavior",
    "cluster-databases",
    "cluster-manual-failover-timeout",
    "cluster-port",
    "cluster-preferred-endpoint-type",
    "cluster-slot-migration-handoff-max-lag-bytes",
    "cluster-slot-migration-log-max-len",
    "cluster-slot-migration-write-pause-timeout",
    "cluster-slot-stats-enabled",
    "crash-log-enabled",
    "crash-memcheck-enabled",
    "dbfilename",
    "disable-thp",
    "dual-channel-replication-enabled",
    "enable-module-command",
    "enable-protected-configs",
    "extended-redis-compatibility",
    "hash-seed",
    "ignore-warnings",
    "io-threads",
    "io-threads-do-reads",
    "jemalloc-bg-thread",
    "key-memory-histograms",
    "locale-collate",
    "log-timestamp-format",
    "lookahead",
    "max-new-connections-per-cycle",
    "max-new-tls-connections-per-cycle",
    "mptcp",
    "oom-score-adj",
    "oom-score-adj-values",
    "prefetch-batch-max-size",
    "proc-title-template",
    "rdb-version-check",
    "rdbchecksum",
    "rdma-bind",
    "rdma-completion-vector",
    "rdma-rx-size",
    "repl-mptcp",
    "replica-full-sync-buffer-limit",
    "server-cpulist",
    "set-proc-title",
    "slot-migration-max-failover-repl-bytes",
    "slowlog-entry-max-argc",
    "slowlog-entry-max-string-len",
    "supervised",
    "syslog-enabled",
    "syslog-facility",
    "syslog-ident",
    "tls-dh-params-file",
    "tls-session-cache-size",
    "tls-session-cache-timeout",
    "vset-force-single-threaded-execution",
];

/// Directives that name Redis's data files. Only a first start reads them, to load that data.
pub(crate) const DATA_FILES: [&str; 3] = ["appenddirname", "appendfilename", "dbfilename"];

/// Directives that take more than one argument.
pub(super) const VARIADIC: &[&str] = &[
    "access-log-prefixes",
    "bind",
    "client-output-buffer-limit",
    "durability",
    "ignore-warnings",
    "jwt-audience",
    "jwt-issuer",
    "latency-tracking-info-percentiles",
    "loadmodule",
    "oom-score-adj-values",
    "rdma-bind",
    "rename-command",
    "replicaof",
    "role",
    "save",
    "sentinel",
    "shutdown-on-sigint",
    "shutdown-on-sigterm",
    "user",
];

/// All directives that are accepted and have no effect. A name may occur twice.
pub fn without_effect() -> impl Iterator<Item = &'static str> {
    let inert = INERT
        .iter()
        .map(|inert| inert.0)
        .filter(|name| UNSUPPORTED.iter().all(|directive| directive.name != *name));
    inert
        .chain(DISCARDED.iter().copied())
        .chain(["maxmemory-samples"])
        .filter(|name| !DATA_FILES.contains(name))
}

/// Whether the value is a path that Redis would resolve relative to `dir`.
pub(crate) fn is_path(name: &str) -> bool {
    name.ends_with("file") || ["unixsocket", "audit-log", "access-log"].contains(&name)
}

/// Normalizes case and underscores, and resolves legacy and Valkey aliases.
pub(crate) fn canonical_name(name: &str) -> String {
    match resolve_alias(&name.to_ascii_lowercase().replace('_', "-")) {
        "primaryauth" => "masterauth".to_owned(),
        "primaryuser" => "masteruser".to_owned(),
        name => name.replace("slave-", "replica-"),
    }
}
