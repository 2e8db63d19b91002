//! `corewheel status`: a one-screen summary of a server, with an exit status that indicates its
//! health.

use crate::format::{bytes, count, micros, percent, span, strip};
use crate::health::{Problem, load_problems, problems};
use crate::histogram::Histogram;
use crate::info::Info;
use crate::link::{Link, WaitPolicy};
use crate::region::link_problems;
use crate::{EXIT_FAILED, Output, ToolError, ended, reply, use_color};
use clap::Args;
use client::target::TargetOptions;
use serde::Serialize;
use std::fmt::Write as _;
use std::process::ExitCode;

/// Show a summary of server health.
#[derive(Args)]
#[command(disable_help_flag = true, after_help = EXAMPLES)]
pub struct StatusOptions {
    #[command(flatten)]
    target: TargetOptions,
    /// Output format
    #[arg(long, short, value_enum, default_value_t = Output::Text)]
    output: Output,
}

const EXAMPLES: &str = "Examples:
  corewheel status
  corewheel status -h cache-1.example -p 6380 --user ops --password-file /run/secrets/ops
  corewheel status -o json | jq .latency_us.p99

Exit status: 0 healthy, 1 unhealthy, 2 usage error, 6 connection failed.
Also works with Redis and Valkey, which report fewer fields.";

/// A server's status. Values that the server does not report are omitted.
#[derive(Debug, Serialize)]
struct Status {
    address: String,
    healthy: bool,
    problems: Vec<Problem>,
    server: String,
    version: String,
    role: String,
    io_backend: String,
    system: String,
    uptime_s: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cores: Vec<CoreStatus>,
    memory: MemoryStatus,
    keys: u64,
    /// For reads since startup.
    hit_ratio: Option<f64>,
    ops_per_second: u64,
    latency_us: Option<Latency>,
    clients: ClientStatus,
    durability: Durability,
    replicas: Vec<Replica>,
    /// A summary of this node's role in its replica set.
    #[serde(skip_serializing_if = "Option::is_none")]
    replica_set: Option<String>,
}

#[derive(Debug, Serialize)]
struct CoreStatus {
    core: u32,
    utilisation: f64,
    clients: u64,
    keys: u64,
}

#[derive(Debug, Serialize)]
struct MemoryStatus {
    used_bytes: u64,
    /// The part of `used_bytes` that counts toward the limit.
    counted_bytes: u64,
    /// None if there is no limit.
    max_bytes: Option<u64>,
    resident_bytes: u64,
    policy: String,
    /// `None` if memory is not forecast to fill, or the server reports no forecast.
    full_in_s: Option<u64>,
}

/// Server-side command latency since startup, excluding the network. Values are bucket bounds of a
/// power-of-two histogram.
#[derive(Debug, Serialize)]
struct Latency {
    p50: u64,
    p99: u64,
    #[serde(rename = "p99.9")]
    p999: u64,
}

#[derive(Debug, Serialize)]
struct ClientStatus {
    connected: u64,
    max: Option<u64>,
    blocked: u64,
}

#[derive(Debug, Serialize)]
struct Durability {
    promise: String,
    log_bytes: Option<u64>,
    /// Replies awaiting fsync.
    waiting_replies: Option<u64>,
    last_snapshot_s_ago: Option<u64>,
    disk_free_bytes: Option<u64>,
    /// `None` if the disk is not forecast to fill, or the server reports no forecast.
    disk_full_in_s: Option<u64>,
}

#[derive(Debug, Serialize)]
struct Replica {
    address: String,
    state: String,
    lag_s: f64,
}

/// Runs `corewheel status`.
pub fn run(options: StatusOptions) -> ExitCode {
    ended(execute(&options))
}

/// The problems that `status` reports for this reply to `INFO`, each with its fix.
pub fn check_health(info: &str) -> Vec<(String, String)> {
    problems(&Info::parse(info))
        .into_iter()
        .map(|Problem { what, fix }| (what, fix))
        .collect()
}

fn execute(options: &StatusOptions) -> Result<u8, ToolError> {
    let (endpoint, login) = options.target.resolve()?;
    let mut link = Link::connect(&endpoint, &login, "corewheel-status", WaitPolicy::short())?;
    let info = Info::parse(&reply::text(&link.ask("INFO everything")?).unwrap_or_default());
    // Optional: Redis added it in 7.0, and the user may lack permission.
    let latency = link.ask("LATENCY HISTOGRAM").ok();
    let mut status = Status::read(
        &info,
        latency.as_ref().and_then(latency_of),
        link.endpoint().to_string(),
    );
    if info.get("corewheel_version").is_some() {
        // The other problems are still worth showing if a leader does not answer.
        let _ = add_leader_problems(&mut link, &mut status);
        status.healthy = status.problems.is_empty();
    }
    let text = match options.output {
        Output::Text => status.text(use_color()),
        Output::Json => serde_json::to_string_pretty(&status).expect("plain fields") + "\n",
    };
    print!("{text}");
    Ok(if status.healthy { 0 } else { EXIT_FAILED })
}

/// Only leaders know the state of connectors and links, so it is not in `INFO`. These requests are
/// the last ones, because they time out while a group has no leader.
fn add_leader_problems(link: &mut Link, status: &mut Status) -> Result<(), ToolError> {
    let connectors = json_status(link, "CONNECTOR")?;
    status.problems.extend(load_problems(&connectors));
    if status.replica_set.is_some() {
        let namespaces = json_status(link, "REGION")?;
        status.problems.extend(link_problems(&namespaces));
    }
    Ok(())
}

/// Null if the user lacks the permission, or the server the command.
fn json_status(link: &mut Link, command: &str) -> Result<serde_json::Value, ToolError> {
    let text = reply::text(&link.call(&[command, "STATUS", "ALL"])?);
    Ok(serde_json::from_str(&text.unwrap_or_default()).unwrap_or_default())
}

fn latency_of(reply: &wire::Value) -> Option<Latency> {
    let mut all = Histogram::default();
    Histogram::read_all(reply)
        .values()
        .for_each(|each| all.add(each));
    Some(Latency {
        p50: all.quantile(0.5)?,
        p99: all.quantile(0.99)?,
        p999: all.quantile(0.999)?,
    })
}

impl Status {
    fn read(info: &Info, latency_us: Option<Latency>, address: String) -> Status {
        let (server, version) = info.server();
        let problems = problems(info);
        let get = |name: &str| info.get(name).unwrap_or("unknown").to_owned();
        let counted = |name: &str| info.count(name).unwrap_or(0);
        let hits = counted("keyspace_hits");
        let misses = counted("keyspace_misses");
        let row_count =
            |row: crate::info::Row<'_>, name: &str| row.number(name).unwrap_or(0.0) as u64;
        Status {
            address,
            healthy: problems.is_empty(),
            problems,
            server,
            version,
            role: get("role").replace("slave", "replica"),
            io_backend: info
                .get("io_backend")
                .map_or_else(|| get("multiplexing_api"), str::to_owned),
            system: get("os"),
            uptime_s: counted("uptime_in_seconds"),
            cores: info
                .numbered("core")
                .map(|(core, row)| CoreStatus {
                    core,
                    utilisation: row.number("utilisation").unwrap_or(0.0),
                    clients: row_count(row, "clients"),
                    keys: row_count(row, "keys"),
                })
                .collect(),
            memory: MemoryStatus {
                used_bytes: counted("used_memory"),
                counted_bytes: info.counted_memory_bytes().unwrap_or(0),
                max_bytes: info.count("maxmemory").filter(|max| *max > 0),
                resident_bytes: counted("used_memory_rss"),
                policy: get("maxmemory_policy"),
                full_in_s: info.count("memory_full_in_s"),
            },
            keys: info
                .numbered("db")
                .map(|(_, row)| row_count(row, "keys"))
                .sum(),
            hit_ratio: (hits + misses > 0).then(|| hits as f64 / (hits + misses) as f64),
            ops_per_second: counted("instantaneous_ops_per_sec"),
            latency_us,
            clients: ClientStatus {
                connected: counted("connected_clients"),
                max: info.count("maxclients"),
                blocked: counted("blocked_clients"),
            },
            durability: Durability::read(info),
            replica_set: info.get("replica_set_role").map(|role| {
                let term = get("replica_set_term");
                let alive = get("replica_set_voters_alive");
                let voters = get("replica_set_voters");
                format!("{role} in term {term}; {alive} of {voters} voters alive")
            }),
            replicas: info
                .numbered("slave")
                .map(|(_, row)| Replica {
                    address: format!(
                        "{}:{}",
                        row.get("ip").unwrap_or("?"),
                        row.get("port").unwrap_or("?")
                    ),
                    state: row.get("state").unwrap_or("unknown").to_owned(),
                    lag_s: row.number("lag").unwrap_or(0.0),
                })
                .collect(),
        }
    }

    /// Renders one screen. Cores, the longest list, take one character each.
    fn text(&self, colored: bool) -> String {
        let paint = |code: &str, text: &str| {
            if colored {
                format!("\x1b[{code}m{text}\x1b[0m")
            } else {
                text.to_owned()
            }
        };
        let verdict = if self.healthy {
            paint("32", "healthy")
        } else {
            paint("31", "unhealthy")
        };
        let mut text = format!(
            "{} {} at {}: {verdict}\n\n",
            self.server, self.version, self.address
        );
        let mut line = |name: &str, value: String| {
            let _ = writeln!(text, "  {} {value}", paint("2", &format!("{name:<11}")));
        };
        line(
            "role",
            self.replica_set.clone().unwrap_or_else(|| self.role_text()),
        );
        line(
            "up",
            format!(
                "{}, {} on {}",
                span(self.uptime_s),
                self.io_backend,
                self.system
            ),
        );
        if !self.cores.is_empty() {
            let mean = self.cores.iter().map(|core| core.utilisation).sum::<f64>()
                / self.cores.len() as f64;
            line(
                "cores",
                format!(
                    "{}, {} busy  {}",
                    self.cores.len(),
                    percent(mean),
                    strip(self.cores.iter().map(|core| core.utilisation))
                ),
            );
        }
        line("memory", self.memory.text());
        let hits = self.hit_ratio.map_or_else(String::new, |ratio| {
            format!("; {:.1} % hit ratio", ratio * 100.0)
        });
        line("keys", format!("{}{hits}", count(self.keys as f64)));
        line(
            "requests",
            format!("{}/s", count(self.ops_per_second as f64)),
        );
        if let Some(Latency { p50, p99, p999 }) = &self.latency_us {
            let [p50, p99, p999] = [p50, p99, p999].map(|us| micros(*us as f64));
            line(
                "latency",
                format!("p50 {p50}, p99 {p99}, p99.9 {p999} (server-side, since startup)"),
            );
        }
        let ClientStatus {
            connected,
            max,
            blocked,
        } = &self.clients;
        line(
            "clients",
            format!(
                "{connected}{}; {blocked} blocked",
                max.map_or_else(String::new, |max| format!(" of {max}"))
            ),
        );
        line("durability", self.durability.text());
        for Problem { what, fix } in &self.problems {
            text += &format!("\n  {} {what}\n    {fix}\n", paint("31", "!"));
        }
        text
    }

    fn role_text(&self) -> String {
        if self.replicas.is_empty() {
            return format!("{}, no replicas", self.role);
        }
        let replicas: Vec<String> = self
            .replicas
            .iter()
            .map(|each| format!("{} {} ({} s)", each.address, each.state, each.lag_s))
            .collect();
        format!("{} of {}", self.role, replicas.join(", "))
    }
}

impl MemoryStatus {
    fn text(&self) -> String {
        let limit = match self.max_bytes {
            Some(max) => format!(
                "{} of {} ({})",
                bytes(self.counted_bytes),
                bytes(max),
                percent(self.counted_bytes as f64 / max as f64)
            ),
            None => format!("{}, no limit", bytes(self.used_bytes)),
        };
        let forecast_s = self.full_in_s.filter(|seconds| *seconds > 0);
        let full = forecast_s.map_or_else(String::new, |seconds| {
            format!("; full in {}", span(seconds))
        });
        format!(
            "{limit}, policy {}; {} resident{full}",
            self.policy,
            bytes(self.resident_bytes)
        )
    }
}

impl Durability {
    fn read(info: &Info) -> Durability {
        let promise = match info.get("durability") {
            Some(promise) => promise.to_owned(),
            None if info.is("aof_enabled", "1") => "append-only file".to_owned(),
            None => "snapshots only".to_owned(),
        };
        let now_s = info.count("server_time_usec").map(|us| us / 1_000_000);
        let saved = info.count("rdb_saves") != Some(0);
        Durability {
            promise,
            log_bytes: info
                .count("log_bytes")
                .or_else(|| info.count("aof_current_size")),
            waiting_replies: info.count("replies_awaiting_sync"),
            last_snapshot_s_ago: info
                .count("rdb_last_save_time")
                .filter(|_| saved)
                .and_then(|saved| Some(now_s?.saturating_sub(saved))),
            disk_free_bytes: info.count("disk_free_bytes").filter(|free| *free > 0),
            disk_full_in_s: info.count("disk_full_in_s"),
        }
    }

    fn text(&self) -> String {
        let mut text = self.promise.clone();
        if let Some(log) = self.log_bytes {
            text += &format!("; {} of WAL", bytes(log));
        }
        if let Some(waiting) = self.waiting_replies {
            text += &format!(", {waiting} replies awaiting fsync");
        }
        text += &match self.last_snapshot_s_ago {
            Some(seconds) => format!("; last snapshot {} ago", span(seconds)),
            None => "; no snapshot since the start".to_owned(),
        };
        if let Some(free) = self.disk_free_bytes {
            text += &format!("; disk has {} left", bytes(free));
        }
        if let Some(seconds) = self.disk_full_in_s {
            text += &format!(", full in {}", span(seconds));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INFO: &str = "redis_version:7.4.1\nserver_name:corewheel\ncorewheel_version:0.1.0\n\
        os:Linux 6.18 x86_64\nio_backend:io_uring\nrole:master\n\
        server_time_usec:1000000000\nuptime_in_seconds:93600\nused_memory:1048576\n\
        maxmemory:4194304\nmaxmemory_policy:noeviction\nused_memory_rss:2097152\n\
        keyspace_hits:3\nkeyspace_misses:1\ninstantaneous_ops_per_sec:12345\nconnected_clients:2\n\
        maxclients:10\nblocked_clients:1\ndurability:batch\n\
        log_bytes:1024\nreplies_awaiting_sync:0\nrdb_saves:1\nrdb_last_save_time:940\n\
        core0:utilisation=0.5,clients=2,keys=5\ncore1:utilisation=0.1,clients=0,keys=2\n\
        db0:keys=4,expires=0\ndb2:keys=3,expires=0\n\
        slave0:ip=r,port=1,state=online,offset=1,lag=0\n";

    #[test]
    fn renders_full_status() {
        let latency = Some(Latency {
            p50: 8,
            p99: 64,
            p999: 2048,
        });
        let text = Status::read(&Info::parse(INFO), latency, "h:1".to_owned()).text(false);
        let expected = "corewheel 0.1.0 at h:1: healthy

  role        master of r:1 online (0 s)
  up          1 day 2 hours, io_uring on Linux 6.18 x86_64
  cores       2, 30 % busy  ▅▁
  memory      1.0 MiB of 4.0 MiB (25 %), policy noeviction; 2.0 MiB resident
  keys        7; 75.0 % hit ratio
  requests    12.3k/s
  latency     p50 8.0 us, p99 64 us, p99.9 2.0 ms (server-side, since startup)
  clients     2 of 10; 1 blocked
  durability  batch; 1.0 KiB of WAL, 0 replies awaiting fsync; last snapshot 1 minute ago
";
        assert_eq!(text, expected);
        let filling =
            format!("{INFO}memory_full_in_s:7200\ndisk_free_bytes:1048576\ndisk_full_in_s:3600\n");
        let text = Status::read(&Info::parse(&filling), None, "h:1".to_owned()).text(false);
        assert!(
            text.contains("2.0 MiB resident; full in 2 hours\n")
                && text.contains("; disk has 1.0 MiB left, full in 1 hour\n"),
            "{text}"
        );
        let steady = Status::read(
            &Info::parse("memory_full_in_s:-1\ndisk_free_bytes:0\ndisk_full_in_s:-1"),
            None,
            "h:1".to_owned(),
        );
        assert!(!steady.text(false).contains("full in"));
    }

    #[test]
    fn buffers_do_not_count_toward_the_limit() {
        let info = Info::parse(
            "used_memory:3072\nmem_not_counted_for_evict:1024\nmaxmemory:2048\nmemory_full:1\n\
             maxmemory_policy:allkeys-lru\nmemory_full_in_s:0",
        );
        let text = Status::read(&info, None, "h:1".to_owned()).text(false);
        assert!(text.contains("2.0 KiB of 2.0 KiB (100 %)"), "{text}");
        assert!(text.contains("no key is left that allkeys-lru"), "{text}");
        assert!(!text.contains("full in"), "{text}");
    }

    #[test]
    fn problems_are_listed_last_with_fixes() {
        let status = Status::read(&Info::parse("log_disk_low:1"), None, "h:1".to_owned());
        assert!(!status.healthy);
        assert!(
            status.text(false).ends_with(
                "\n  ! the disk is nearly full\n    free disk space on the data volume\n"
            )
        );
    }

    #[test]
    fn tolerates_missing_fields_of_older_servers() {
        let status = Status::read(
            &Info::parse("redis_version:6.0.16\nrole:slave\n"),
            None,
            "h:1".to_owned(),
        );
        let json = serde_json::to_value(&status).unwrap();
        assert_eq!(
            (json["server"].as_str(), json["role"].as_str()),
            (Some("redis"), Some("replica"))
        );
        assert!(json["cores"].is_null() && json["hit_ratio"].is_null() && json["healthy"] == true);
    }
}
