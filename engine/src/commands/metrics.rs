//! Everything that is counted, in the text format of Prometheus: what `GET /metrics` of the gateway shows.
//!
//! Nothing is counted for this: cores add up what they have when they are asked. Durations are in seconds, sizes in bytes. Counts begin again
//! with the process and with `CONFIG RESETSTAT`, which whoever reads them takes for a restart.

use crate::commands::CommandContext;
use crate::commands::info::{cpu_times, utilisation};
use crate::commands::memory::Usage;
use crate::commands::merged_dbs;
use crate::mesh::scatter_gather::{CoreStats, DbStats, LogStats};
use crate::namespaces::Namespace;
use crate::psync::primary::ReplicaStatus;
use crate::telemetry::metrics::{Latency, Metrics};
use netio::Kernel;
use shards::Db;
use shards::command::COMMANDS_BY_NUMBER;
use shards::evict::Eviction;
use std::cmp::Reverse;
use std::fmt::{Display, Write};
use std::fs;

/// What a family of metrics is to whoever reads it.
#[derive(Clone, Copy)]
enum Kind {
    Counter,
    Gauge,
    Histogram,
}

/// The text as it grows.
#[derive(Default)]
struct Exposition {
    text: String,
    /// The family that is being told.
    name: &'static str,
}

impl Exposition {
    /// Begins a family. All of its samples follow, before the next begins.
    fn family(&mut self, name: &'static str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
        self.name = name;
    }

    /// A family that differs in one label.
    fn each<L: Display, V: Display>(
        &mut self,
        name: &'static str,
        kind: Kind,
        help: &str,
        label: &str,
        all: impl IntoIterator<Item = (L, V)>,
    ) {
        self.family(name, kind, help);
        all.into_iter().for_each(|(told, value)| self.put("", &[(label, &told)], value));
    }

    fn put(&mut self, suffix: &str, labels: &[(&str, &dyn Display)], value: impl Display) {
        let _ = write!(self.text, "{}{suffix}", self.name);
        for (index, (label, told)) in labels.iter().enumerate() {
            let told = told.to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            let _ = write!(self.text, "{}{label}=\"{told}\"", if index == 0 { '{' } else { ',' });
        }
        let _ = writeln!(self.text, "{} {value}", if labels.is_empty() { "" } else { "}" });
    }

    /// One sample without labels.
    fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, Kind::Gauge, help);
        self.put("", &[], value);
    }

    fn counter(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, Kind::Counter, help);
        self.put("", &[], value);
    }

    /// The buckets, sum and count of one histogram. `label` tells it from others of its family.
    fn histogram(&mut self, label: (&str, &dyn Display), latency: &Latency, sum_ns: u64) {
        let mut below = 0;
        for (bound_ns, count) in latency.counted() {
            below += count;
            self.put("_bucket", &[label, ("le", &seconds(bound_ns))], below);
        }
        self.put("_bucket", &[label, ("le", &"+Inf")], below);
        self.put("_sum", &[label], seconds(sum_ns));
        self.put("_count", &[label], below);
    }
}

/// Prometheus writes infinity like this.
fn foretold(seconds: Option<u64>) -> String {
    seconds.map_or_else(|| "+Inf".to_owned(), |seconds| seconds.to_string())
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// What all cores have counted.
pub(super) fn exposition<K: Kernel>(ctx: &CommandContext<'_, K>, cores: &[CoreStats]) -> String {
    let mut out = Exposition::default();
    let mut metrics = Metrics::default();
    cores.iter().for_each(|stats| metrics.merge(&stats.metrics));
    tell_process(ctx, &mut out);
    tell_cores(cores, &mut out);
    tell_commands(&metrics, &mut out);
    tell_clients(ctx, cores, &metrics, &mut out);
    tell_memory(ctx, cores, &mut out);
    tell_keyspace(ctx, cores, &mut out);
    tell_durability(ctx, cores, &mut out);
    tell_replication(ctx, cores, &mut out);
    out.text
}

fn tell_process<K: Kernel>(ctx: &CommandContext<'_, K>, out: &mut Exposition) {
    let facts = ctx.kernel().facts();
    out.family("corewheel_build_info", Kind::Gauge, "Always 1; the labels say what is running.");
    out.put("", &[("version", &env!("CARGO_PKG_VERSION")), ("io_backend", &facts.backend), ("kernel", &facts.release)], 1);
    let started = ctx.shared().started_wall.0 as f64 / 1000.0;
    out.gauge("process_start_time_seconds", "When the process started, in seconds since 1970.", started);
    let times = fs::read_to_string("/proc/self/stat").ok().and_then(|stat| cpu_times(&stat)).unwrap_or([0.0; 4]);
    out.counter("process_cpu_seconds_total", "Processor time of the process, user and system.", times[0] + times[1]);
    out.gauge("process_resident_memory_bytes", "Memory of the process that is resident.", crate::memory::resident_bytes());
    out.gauge("corewheel_loading", "Whether the data set is being loaded: nobody is served yet.", u8::from(ctx.is_loading()));
}

fn tell_cores(cores: &[CoreStats], out: &mut Exposition) {
    let mut each = |name, kind, help: &str, value: &dyn Fn(&CoreStats) -> f64| {
        out.each(name, kind, help, "core", cores.iter().map(|stats| (stats.core.0, value(stats))));
    };
    each(
        "corewheel_core_busy_seconds_total",
        Kind::Counter,
        "Time that a core worked; looking without finding anything is none.",
        &|stats| seconds(stats.metrics.busy_ns),
    );
    each("corewheel_core_utilization_ratio", Kind::Gauge, "The share of its time that a core worked, lately.", &utilisation);
    each("corewheel_core_turns_total", Kind::Counter, "Passes of a core's loop.", &|stats| stats.metrics.turns as f64);
    each("corewheel_core_turn_seconds_max", Kind::Gauge, "The longest pass of a core's loop.", &|stats| seconds(stats.metrics.turn_ns_max));
    each("corewheel_core_commands_total", Kind::Counter, "Commands run for clients of a core.", &|stats| {
        stats.metrics.commands_total as f64
    });
    each("corewheel_core_hops_total", Kind::Counter, "Of those, commands that ran on another core.", &|stats| stats.metrics.hops as f64);
    each("corewheel_core_clients", Kind::Gauge, "Connections of a core.", &|stats| stats.clients as f64);
    each("corewheel_core_keys", Kind::Gauge, "Keys of a core.", &|stats| stats.dbs.iter().map(|db| db.keys).sum::<u64>() as f64);
    each("corewheel_core_memory_bytes", Kind::Gauge, "Memory of a core's records, tables and buffers.", &|stats| {
        (stats.memory.used() as u64 + stats.held.limited() + stats.held.replicas) as f64
    });
    each("corewheel_core_wheel_backlog", Kind::Gauge, "Deadlines that have passed and that a core has not come to.", &|stats| {
        stats.metrics.wheel_backlog as f64
    });
    let mut histograms = |name, help: &str, of: &dyn Fn(&Metrics) -> Latency| {
        out.family(name, Kind::Histogram, help);
        for stats in cores {
            let latency = of(&stats.metrics);
            out.histogram(("core", &stats.core.0), &latency, latency.sum_ns_about());
        }
    };
    histograms("corewheel_core_queue_seconds", "How long what clients sent was in line before the first of it ran.", &|metrics| {
        metrics.queue.clone()
    });
    histograms("corewheel_core_lane_seconds", "How long requests of other cores were on their lane.", &|metrics| metrics.lane.clone());
    histograms("corewheel_core_apply_seconds", "How long commands took, all together, by core.", &|metrics| {
        let mut all = Latency::default();
        metrics.commands.iter().filter_map(|count| count.latency.as_ref()).for_each(|latency| all.merge(latency));
        all
    });
}

fn tell_commands(metrics: &Metrics, out: &mut Exposition) {
    let called = || COMMANDS_BY_NUMBER.iter().zip(&metrics.commands).filter(|(_, count)| count.calls > 0 || count.rejected > 0);
    out.each(
        "corewheel_commands_total",
        Kind::Counter,
        "Commands run, by name.",
        "command",
        called().map(|(command, count)| (command.full_name, count.calls)),
    );
    out.each(
        "corewheel_commands_failed_total",
        Kind::Counter,
        "Commands that ran and answered an error.",
        "command",
        called().map(|(command, count)| (command.full_name, count.failed)),
    );
    out.each(
        "corewheel_commands_rejected_total",
        Kind::Counter,
        "Commands that were refused before they ran.",
        "command",
        called().map(|(command, count)| (command.full_name, count.rejected)),
    );
    out.family("corewheel_command_duration_seconds", Kind::Histogram, "How long commands took on their core.");
    for (command, count) in called() {
        if let Some(latency) = &count.latency {
            out.histogram(("command", &command.full_name), latency, count.ns);
        }
    }
    let errors = metrics.errors.iter().map(|(error, count)| (String::from_utf8_lossy(error), count));
    out.each("corewheel_errors_total", Kind::Counter, "Error replies, by their first word.", "error", errors);
}

fn tell_clients<K: Kernel>(ctx: &CommandContext<'_, K>, cores: &[CoreStats], metrics: &Metrics, out: &mut Exposition) {
    let sum = |field: fn(&CoreStats) -> u64| cores.iter().map(field).sum::<u64>();
    out.gauge("corewheel_clients", "Connections now.", sum(|stats| stats.clients));
    out.gauge("corewheel_clients_max", "Connections that are allowed.", ctx.settings().clients_max);
    out.gauge("corewheel_clients_blocked", "Connections that wait for a key.", sum(|stats| stats.blocked.clients));
    out.gauge("corewheel_clients_listening", "Connections that listen to channels.", sum(|stats| stats.listeners));
    out.counter("corewheel_connections_total", "Connections accepted.", metrics.connections_total);
    out.counter("corewheel_connections_rejected_total", "Connections refused.", metrics.connections_rejected);
    let told = [
        ("idle", metrics.closed_idle),
        ("stuck", metrics.closed_stuck),
        ("input over limit", metrics.closed_input_over_limit),
        ("output over limit", metrics.closed_output_over_limit),
        ("all clients over limit", metrics.closed_for_memory),
    ];
    out.each("corewheel_clients_closed_total", Kind::Counter, "Connections closed by the server, by reason.", "reason", told);
    out.counter("corewheel_received_bytes_total", "Bytes received from clients.", metrics.bytes_in);
    out.counter("corewheel_sent_bytes_total", "Bytes sent to clients.", metrics.bytes_out);
    let told = [
        ("login", metrics.auth_failures),
        ("database", metrics.denied_databases),
        ("command", metrics.denied_commands),
        ("key", metrics.denied_keys),
        ("channel", metrics.denied_channels),
    ];
    out.each(
        "corewheel_access_denied_total",
        Kind::Counter,
        "Logins that failed and requests that a user had no right to.",
        "reason",
        told,
    );
}

fn tell_memory<K: Kernel>(ctx: &CommandContext<'_, K>, cores: &[CoreStats], out: &mut Exposition) {
    let usage = Usage::of(cores);
    out.gauge("corewheel_memory_max_bytes", "What everything together may take: maxmemory.", ctx.settings().memory_bytes_max);
    out.gauge("corewheel_memory_used_bytes", "What counts under it.", usage.limited_bytes());
    let room = ctx.settings().memory_bytes_max.saturating_sub(usage.limited_bytes());
    out.gauge(
        "corewheel_memory_full_in_seconds",
        "When maxmemory is reached if the data of the last hour goes on growing; infinite if it does not.",
        foretold(ctx.shared().outlook.memory_full_in_s(room)),
    );
    let evicts = ctx.settings().policy != Eviction::NoEviction;
    out.gauge("corewheel_memory_evicts", "Whether keys make room when memory is full.", u8::from(evicts));
    let told = [
        ("records", usage.memory.records as u64),
        ("tables", (usage.memory.buckets + usage.memory.directories) as u64),
        ("wheel", usage.memory.wheel as u64),
        ("connections", usage.held.connections),
        ("kernel buffers", usage.held.kernel),
        ("lanes", usage.held.lanes),
        ("log", usage.held.log),
        ("backlog", usage.held.backlog),
        ("replicas", usage.held.replicas),
    ];
    out.each("corewheel_memory_bytes", Kind::Gauge, "Where memory is.", "of", told);
}

/// Namespaces that are told of by themselves: those with limits or a name, then those with most keys. So nobody makes more series by selecting.
const NAMESPACES_MAX: usize = 100;

fn tell_keyspace<K: Kernel>(ctx: &CommandContext<'_, K>, cores: &[CoreStats], out: &mut Exposition) {
    let sum = |field: fn(&CoreStats) -> u64| cores.iter().map(field).sum::<u64>();
    let namespaces = &ctx.settings().namespaces;
    let dbs = merged_dbs(cores);
    let mut told: Vec<(Db, &DbStats)> =
        (0..).map(Db).zip(&dbs).filter(|(db, held)| held.keys > 0 || namespaces.get(*db).is_some()).collect();
    told.sort_by_key(|(db, held)| (namespaces.get(*db).is_none(), Reverse(held.keys)));
    told.truncate(NAMESPACES_MAX);
    told.sort_by_key(|(db, _)| *db);
    let mut each = |name, kind, help: &str, value: fn(&DbStats) -> u64| {
        out.each(name, kind, help, "namespace", told.iter().map(|(db, held)| (namespaces.title(*db), value(held))));
    };
    each("corewheel_keys", Kind::Gauge, "Keys, by namespace.", |held| held.keys);
    each("corewheel_keys_with_deadline", Kind::Gauge, "Of those, keys that expire.", |held| held.timed);
    each("corewheel_namespace_memory_bytes", Kind::Gauge, "Memory of a namespace's keys and values.", |held| held.bytes);
    each("corewheel_namespace_clients", Kind::Gauge, "Connections that have selected a namespace.", |held| held.clients);
    each("corewheel_namespace_commands_total", Kind::Counter, "Requests for a namespace.", |held| held.commands);
    each("corewheel_namespace_waits_total", Kind::Counter, "Times that a client waited because of its namespace's rate.", |held| {
        held.waits
    });
    each("corewheel_namespace_refusals_total", Kind::Counter, "What a namespace's limits have refused.", |held| held.refusals);
    let limits = || namespaces.iter().map(|namespace| (namespace.title(), namespace));
    let mut limit = |name, help: &str, value: fn(&Namespace) -> u64| {
        out.each(name, Kind::Gauge, help, "namespace", limits().map(|(title, set)| (title, value(set))).filter(|(_, max)| *max > 0));
    };
    limit("corewheel_namespace_memory_max_bytes", "Memory that a namespace may take, where that is limited.", |set| set.bytes_max);
    limit("corewheel_namespace_keys_max", "Keys that a namespace may have, where that is limited.", |set| set.keys_max);
    limit("corewheel_namespace_commands_max_rate", "Requests a second of a namespace, where that is limited.", |set| set.ops_max);
    out.counter("corewheel_keyspace_hits_total", "Reads that found their key.", sum(|stats| stats.counts.hits));
    out.counter("corewheel_keyspace_misses_total", "Reads that did not.", sum(|stats| stats.counts.misses));
    out.counter("corewheel_keys_expired_total", "Keys whose time was over.", sum(|stats| stats.counts.expired));
    out.counter("corewheel_keys_evicted_total", "Keys that had to make room.", sum(|stats| stats.counts.evicted));
}

fn tell_durability<K: Kernel>(ctx: &CommandContext<'_, K>, cores: &[CoreStats], out: &mut Exposition) {
    let logs = || cores.iter().filter_map(|stats| stats.log.as_ref());
    if logs().next().is_none() {
        return;
    }
    let sum = |field: fn(&LogStats) -> u64| logs().map(field).sum::<u64>();
    out.counter("corewheel_log_written_bytes_total", "Bytes of the log written.", sum(|log| log.counts.bytes));
    out.counter("corewheel_log_syncs_total", "Writes that were made durable.", sum(|log| log.counts.syncs));
    out.gauge("corewheel_log_waiting_bytes", "Bytes of entries that wait to be written.", sum(|log| log.waiting_bytes));
    out.gauge("corewheel_log_parked", "Replies that wait for the log.", sum(|log| log.parked));
    out.gauge("corewheel_disk_free_bytes", "What the disk of the log has left.", ctx.shared().outlook.disk_free_bytes());
    out.gauge(
        "corewheel_disk_full_in_seconds",
        "When it will be full if it goes on filling as in the last hour; infinite if it does not.",
        foretold(ctx.shared().outlook.disk_full_in_s()),
    );
    out.gauge(
        "corewheel_log_refuses_writes",
        "Whether writes are refused because the disk is full.",
        u8::from(logs().any(|log| log.refuses)),
    );
    let progress = ctx.shared().snapshots.progress();
    out.gauge(
        "corewheel_snapshot_last_seconds",
        "When the last snapshot was made, in seconds since 1970; 0 if there is none.",
        progress.saved_ms / 1000,
    );
    out.gauge("corewheel_snapshot_failed", "Whether the last snapshot failed.", u8::from(progress.failure.is_some()));
    out.gauge(
        "corewheel_snapshot_changes",
        "Changes that no snapshot shows.",
        cores.iter().map(|stats| stats.changes_unsaved).sum::<u64>(),
    );
    if let Some(archive) = ctx.shared().archive.stats() {
        let lag_ms = ctx.now().wall.0.saturating_sub(archive.until_ms);
        out.gauge("corewheel_archive_lag_seconds", "How far the archive is behind.", lag_ms as f64 / 1000.0);
        out.counter("corewheel_archive_failures_total", "Rounds of archiving that failed.", archive.failures);
    }
}

fn tell_replication<K: Kernel>(ctx: &CommandContext<'_, K>, cores: &[CoreStats], out: &mut Exposition) {
    let Some(standing) = cores.iter().find_map(|stats| stats.replication.as_deref()) else { return };
    out.gauge("corewheel_replicas", "Servers that follow this one.", standing.followers.len());
    out.counter("corewheel_replication_offset_bytes_total", "Bytes said to replicas.", standing.offset);
    let lag = |follower: &ReplicaStatus| seconds(ctx.now().monotonic.since(follower.acked_at));
    let lags = standing.followers.iter().map(|follower| (format!("{}:{}", follower.address, follower.port), lag(follower)));
    out.each("corewheel_replica_lag_seconds", Kind::Gauge, "Since a replica last said how far it is.", "replica", lags);
}
