//! Startup-only options that the workers do not need. They are recorded for `CONFIG GET`.

use super::{CpuList, ServerOptions, ranges};
use crate::settings::{HIDDEN, Kind};
use clap::ValueEnum;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;

/// The options with which a server started, from all sources. Read only those in [`FIXED`] here:
/// the others are settings, which may have changed since.
#[derive(Clone, Default)]
pub struct StartupOptions(Arc<ServerOptions>);

impl From<ServerOptions> for StartupOptions {
    fn from(options: ServerOptions) -> StartupOptions {
        StartupOptions(Arc::new(options))
    }
}

impl Deref for StartupOptions {
    type Target = ServerOptions;

    fn deref(&self) -> &ServerOptions {
        &self.0
    }
}

impl fmt::Debug for StartupOptions {
    /// Leaves out the credentials that ACL rules and URLs can contain.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fixed().fmt(f)
    }
}

/// A startup-only option. Its description is the help text of its flag.
pub struct Fixed {
    /// Its name, as a flag and in files.
    pub name: &'static str,
    /// Accepted values.
    pub kind: Kind,
    get: fn(&ServerOptions) -> String,
}

/// All startup-only options, in alphabetical order.
pub static FIXED: &[Fixed] = &[
    Fixed {
        name: "access-log",
        kind: Kind::Text("a path"),
        get: |o| path(o.access_log.as_ref()),
    },
    Fixed {
        name: "archive",
        kind: STORE,
        get: |o| text(o.archive.store.as_ref()),
    },
    Fixed {
        name: "archive-every-s",
        kind: Kind::Count(1, 86_400, "seconds"),
        get: |o| text(o.archive.every_s.as_ref()),
    },
    Fixed {
        name: "archive-kept-bytes",
        kind: Kind::Bytes(0, u64::MAX),
        get: |o| text(o.archive.kept_bytes.as_ref()),
    },
    Fixed {
        name: "audit-log",
        kind: Kind::Text("a path"),
        get: |o| path(o.audit_log.as_ref()),
    },
    Fixed {
        name: "backup-to",
        kind: STORE,
        get: |o| text(o.backup_to.as_ref()),
    },
    Fixed {
        name: "cluster-port-first",
        kind: PORT,
        get: |o| text(o.cluster_port_first.as_ref()),
    },
    Fixed {
        name: "cluster-ports",
        kind: ON_OR_OFF,
        get: |o| word(o.cluster_ports.as_ref()),
    },
    Fixed {
        name: "cores",
        kind: Kind::Text("a CPU list, such as 0-3 or 0,2,4"),
        get: |o| {
            o.cores
                .as_ref()
                .map_or_else(String::new, |CpuList(cpus)| ranges(cpus))
        },
    },
    Fixed {
        name: "etcd-port",
        kind: PORT_OR_OFF,
        get: |o| text(o.etcd_port.as_ref()),
    },
    Fixed {
        name: "gateway-threads",
        kind: Kind::Count(1, 255, ""),
        get: |o| text(o.gateway_threads.as_ref()),
    },
    Fixed {
        name: "grpc-port",
        kind: PORT_OR_OFF,
        get: |o| text(o.grpc_port.as_ref()),
    },
    Fixed {
        name: "http-plain",
        kind: ON_OR_OFF,
        get: |o| word(o.http_plain.as_ref()),
    },
    Fixed {
        name: "http-port",
        kind: PORT_OR_OFF,
        get: |o| text(o.http_port.as_ref()),
    },
    Fixed {
        name: "io",
        kind: Kind::Word(&["auto", "uring", "epoll"]),
        get: |o| word(o.io.as_ref()),
    },
    Fixed {
        name: "masterauth-file",
        kind: Kind::Text("a path"),
        get: |o| path(o.masterauth_file.as_ref()),
    },
    Fixed {
        name: "otlp-endpoint",
        kind: Kind::Text("an http:// or https:// URL"),
        // The URL may contain credentials.
        get: |o| {
            let shown = |url: &String| {
                url.rsplit_once('@')
                    .map_or(url.clone(), |(_, host)| format!("{HIDDEN}@{host}"))
            };
            o.otlp_endpoint.as_ref().map_or_else(String::new, shown)
        },
    },
    Fixed {
        name: "rcp-idle-timeout",
        kind: Kind::Count(0, 65_535, "seconds"),
        get: |o| text(o.rcp_idle_timeout.as_ref()),
    },
    Fixed {
        name: "rcp-max-connections",
        kind: Kind::Count(1, 65_535, ""),
        get: |o| text(o.rcp_max_connections.as_ref()),
    },
    Fixed {
        name: "rcp-namespace",
        kind: Kind::Text("a name or number"),
        get: |o| text(o.rcp_namespace.as_ref()),
    },
    Fixed {
        name: "rcp-port",
        kind: PORT_OR_OFF,
        get: |o| text(o.rcp_port.as_ref()),
    },
    Fixed {
        name: "requirepass-file",
        kind: Kind::Text("a path"),
        get: |o| path(o.requirepass_file.as_ref()),
    },
    Fixed {
        name: "sql-max-connections",
        kind: Kind::Count(1, 65_535, ""),
        get: |o| text(o.sql_max_connections.as_ref()),
    },
    Fixed {
        name: "sql-port",
        kind: PORT_OR_OFF,
        get: |o| text(o.sql_port.as_ref()),
    },
    Fixed {
        name: "sql-query-memory-mb",
        kind: Kind::Count(1, 65_535, "MiB"),
        get: |o| text(o.sql_query_memory_mb.as_ref()),
    },
    Fixed {
        name: "sql-statement-timeout",
        kind: Kind::Count(0, 65_535, "seconds"),
        get: |o| text(o.sql_statement_timeout.as_ref()),
    },
];

impl ServerOptions {
    /// The value of each option in [`FIXED`]; empty if unset.
    pub fn fixed(&self) -> BTreeMap<&'static str, String> {
        FIXED
            .iter()
            .map(|fixed| (fixed.name, (fixed.get)(self)))
            .collect()
    }
}

const PORT: Kind = Kind::Count(0, u16::MAX as i64, "");
const PORT_OR_OFF: Kind = Kind::Text("a port below 65536, or off");
const STORE: Kind = Kind::Text("a directory, or an s3://, gs:// or az:// address");
const ON_OR_OFF: Kind = Kind::Word(&["on", "off"]);

fn text<T: ToString>(value: Option<&T>) -> String {
    value.map_or_else(String::new, T::to_string)
}

fn path(path: Option<&PathBuf>) -> String {
    path.map_or_else(String::new, |path| path.display().to_string())
}

fn word<T: ValueEnum>(value: Option<&T>) -> String {
    value
        .and_then(ValueEnum::to_possible_value)
        .map_or_else(String::new, |value| value.get_name().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command};

    /// Clap validates the flags, so its rules must match the declared kinds.
    #[test]
    fn flags_accept_exactly_their_declared_values() {
        let takes = |name: &str, value: &str| {
            let flag = format!("--{name}={value}");
            ServerOptions::augment_args(Command::new("server"))
                .try_get_matches_from(["server", &flag])
                .is_ok()
        };
        for Fixed { name, kind, .. } in FIXED {
            let (good, bad) = match *kind {
                Kind::Count(min, max, _) => (
                    vec![min.to_string(), max.to_string()],
                    vec![(min - 1).to_string(), (max + 1).to_string()],
                ),
                Kind::Word(words) => (
                    words.iter().map(ToString::to_string).collect(),
                    vec!["other".to_owned()],
                ),
                _ => continue,
            };
            assert!(
                good.iter().all(|value| takes(name, value)),
                "{name}: {good:?}"
            );
            assert!(
                !bad.iter().any(|value| takes(name, value)),
                "{name}: {bad:?}"
            );
        }
    }
}
