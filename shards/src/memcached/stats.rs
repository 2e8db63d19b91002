//! Answers `stats` from the reply to `INFO`. A statistic that `INFO` lacks is left out.

use super::binary::{Body, Status};
use super::translation::{Framing, Purpose};
use super::{Action, ReplyTo, Then, VERSION};

/// The statistics that are fields of `INFO`, with their names there.
const GENERAL: &[(&str, &str)] = &[
    ("pid", "process_id"),
    ("uptime", "uptime_in_seconds"),
    ("corewheel_version", "corewheel_version"),
    ("pointer_size", "arch_bits"),
    ("rusage_user", "used_cpu_user"),
    ("rusage_system", "used_cpu_sys"),
    ("max_connections", "maxclients"),
    ("curr_connections", "connected_clients"),
    ("total_connections", "total_connections_received"),
    ("rejected_connections", "rejected_connections"),
    ("get_hits", "keyspace_hits"),
    ("get_misses", "keyspace_misses"),
    ("auth_errors", "acl_access_denied_auth"),
    ("bytes_read", "total_net_input_bytes"),
    ("bytes_written", "total_net_output_bytes"),
    ("limit_maxbytes", "maxmemory"),
    ("threads", "cores"),
    ("bytes", "used_memory"),
    ("evictions", "evicted_keys"),
    ("reclaimed", "expired_keys"),
];
const SETTINGS: &[(&str, &str)] = &[
    ("maxbytes", "maxmemory"),
    ("maxconns", "maxclients"),
    ("num_threads", "cores"),
];
/// The statistics that count the calls of a command.
const CALLS: &[(&str, &str)] = &[
    ("cmd_set", "cmdstat_memcached.set"),
    ("cmd_touch", "cmdstat_memcached.touch"),
    ("cmd_flush", "cmdstat_flushdb"),
    ("auth_cmds", "cmdstat_auth"),
];

/// What `stats` asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Report {
    General,
    Settings,
    Reset,
    /// A report on slabs, of which there are none.
    Empty,
}

/// The text of an `INFO` reply.
#[derive(Clone, Copy)]
struct Info<'a>(&'a str);

impl<'a> Info<'a> {
    fn field(self, name: &str) -> Option<&'a str> {
        let mut lines = self.0.lines();
        lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    /// The first number of a field such as `db0:keys=1,expires=0`. Such a field is absent while
    /// that number is zero.
    fn first_count(self, name: &str) -> &'a str {
        let count = self
            .field(name)
            .and_then(|field| field.split(['=', ',']).nth(1));
        count.unwrap_or("0")
    }

    fn number(self, name: &str) -> Option<u64> {
        self.field(name)?.parse().ok()
    }
}

impl Report {
    pub(super) fn named(name: &[u8]) -> Option<Report> {
        Some(match name {
            b"" => Report::General,
            b"settings" => Report::Settings,
            b"reset" => Report::Reset,
            b"items" | b"slabs" | b"sizes" => Report::Empty,
            _ => return None,
        })
    }

    pub(super) fn action(self, framing: Framing) -> Action {
        let reply_to = ReplyTo::new(framing, Purpose::Stats(self));
        match self {
            Report::General | Report::Settings => {
                Action::command(&[b"INFO", b"default", b"commandstats"], reply_to)
            }
            Report::Reset => Action::command(&[b"CONFIG", b"RESETSTAT"], reply_to),
            Report::Empty => Action::Answer {
                reply: self.write(framing, b"", 0),
                then: Then::Continue,
            },
        }
    }

    /// The whole reply, given that of the report's command.
    pub(super) fn write(self, framing: Framing, reply: &[u8], db: u16) -> Vec<u8> {
        let text = String::from_utf8_lossy(reply);
        let statistics = self.statistics(Info(&text), db);
        let mut out = Vec::new();
        let Framing::Binary(header) = framing else {
            for (name, value) in statistics {
                out.extend(format!("STAT {name} {value}\r\n").bytes());
            }
            let last_line = match self {
                Report::Reset => "RESET\r\n",
                _ => "END\r\n",
            };
            out.extend(last_line.bytes());
            return out;
        };
        // A response without a key ends the list.
        for (name, value) in statistics.into_iter().chain([("", String::new())]) {
            let body = Body {
                key: name.as_bytes(),
                value: value.as_bytes(),
                ..Body::default()
            };
            header.respond(Status::Success, body, |part| out.extend_from_slice(part));
        }
        out
    }

    fn statistics(self, info: Info<'_>, db: u16) -> Vec<(&'static str, String)> {
        let copied = |fields: &[(&'static str, &str)]| -> Vec<(&'static str, String)> {
            let fields = fields.iter();
            fields
                .filter_map(|(name, field)| Some((*name, info.field(field)?.to_owned())))
                .collect()
        };
        match self {
            Report::Reset | Report::Empty => Vec::new(),
            Report::Settings => {
                let mut all = copied(SETTINGS);
                all.push(("cas_enabled", "yes".to_owned()));
                all
            }
            Report::General => {
                let mut all = copied(GENERAL);
                all.push(("version", VERSION.to_owned()));
                let seconds = info.number("server_time_usec").map(|us| us / 1_000_000);
                all.extend(seconds.map(|seconds| ("time", seconds.to_string())));
                let lookups = (info.number("keyspace_hits")).zip(info.number("keyspace_misses"));
                all.extend(lookups.map(|(hits, misses)| ("cmd_get", (hits + misses).to_string())));
                for (name, field) in CALLS {
                    all.push((name, info.first_count(field).to_owned()));
                }
                let keys = info.first_count(&format!("db{db}"));
                all.push(("curr_items", keys.to_owned()));
                all
            }
        }
    }
}
