//! Collects the values for `GET /metrics` from per-core statistics. The metrics are defined in
//! [`catalog`].

use crate::commands::info::{cpu_times, utilisation};
use crate::commands::memory::Usage;
use crate::commands::{CommandContext, merged_dbs};
use crate::mesh::scatter_gather::{CoreStats, DbStats};
use crate::psync::primary::ReplicaStatus;
use crate::shares::ShareReport;
use config::namespaces::Namespace;
use netio::Kernel;
use persistence::spill::SpillReport;
use persistence::wal::LogStats;
use shards::Db;
use shards::command::COMMANDS_BY_NUMBER;
use shards::evict::Eviction;
use std::cmp::Reverse;
use std::fs;
use telemetry::metrics::{Latency, Metrics};
use telemetry::prometheus::{Format, Sample, Scrape, catalog};

/// A capacity forecast, which is infinite if usage is not growing.
fn forecast(seconds: Option<u64>) -> Sample {
    seconds.map_or(Sample::Float(f64::INFINITY), Sample::Integer)
}

/// Encodes all metrics.
pub(super) fn exposition<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    cores: &[CoreStats],
    gateway: Vec<ShareReport>,
    format: Format,
) -> String {
    let mut out = Scrape::default();
    let mut metrics = Metrics::default();
    cores.iter().for_each(|stats| metrics.merge(&stats.metrics));
    collect_process(ctx, &mut out);
    collect_cores(cores, &mut out);
    collect_commands(&metrics, &mut out);
    collect_clients(ctx, cores, &metrics, &mut out);
    collect_memory(ctx, cores, &mut out);
    collect_keyspace(ctx, cores, &mut out);
    collect_durability(ctx, cores, &mut out);
    collect_replication(ctx, cores, &mut out);
    if let Some(status) = ctx.shared().cluster_status() {
        crate::cluster::report::metrics(&status, &mut out);
        crate::groups::report::metrics(ctx.shared(), &mut out);
    }
    ctx.shared().region_reports.collect(
        ctx.shared().catalog.get().changes(),
        ctx.settings(),
        &mut out,
    );
    if super::connector::receives_reports(ctx) {
        crate::connectors::collect(&super::connector::list(ctx), &mut out);
        let catalog = ctx.shared().catalog.get();
        (ctx.shared().loads).collect(catalog.changes(), ctx.settings(), &mut out);
    }
    ctx.shared().sql.collect(&mut out);
    ctx.shared().custom_metrics.collect(&mut out);
    ctx.shared().shares.collect(gateway, &mut out);
    out.into_text(format)
}

fn collect_process<K: Kernel>(ctx: &CommandContext<'_, K>, out: &mut Scrape) {
    let facts = ctx.kernel().facts();
    let labels = vec![
        env!("CARGO_PKG_VERSION").to_owned(),
        facts.backend.to_string(),
        facts.release.to_string(),
    ];
    out.add_series(catalog::BUILD_INFO, vec![(labels, Sample::Integer(1))]);
    let started = ctx.shared().started_wall.0 as f64 / 1000.0;
    out.add(catalog::PROCESS_START_TIME_SECONDS, Sample::Float(started));
    let times = fs::read_to_string("/proc/self/stat")
        .ok()
        .and_then(|stat| cpu_times(&stat))
        .unwrap_or([0.0; 4]);
    out.add(
        catalog::PROCESS_CPU_SECONDS_TOTAL,
        Sample::Float(times[0] + times[1]),
    );
    out.add(
        catalog::PROCESS_RESIDENT_MEMORY_BYTES,
        base::host_memory::resident_bytes(),
    );
    out.add(catalog::LOADING, u8::from(ctx.is_loading()));
    let expiries = ctx.shared().certificates.get().into_iter();
    out.add_each(
        catalog::CERTIFICATE_EXPIRY_TIME_SECONDS,
        expiries.map(|(setting, expiry_s)| (setting, Sample::Float(expiry_s as f64))),
    );
}

fn collect_cores(cores: &[CoreStats], out: &mut Scrape) {
    let mut each = |metric, sample: fn(&CoreStats) -> Sample| {
        out.add_each(
            metric,
            cores.iter().map(|stats| (stats.core.0, sample(stats))),
        )
    };
    each(catalog::CORE_BUSY_SECONDS_TOTAL, |stats| {
        Sample::seconds(stats.metrics.busy_ns)
    });
    each(catalog::CORE_UTILIZATION_RATIO, |stats| {
        Sample::Float(utilisation(stats))
    });
    each(catalog::CORE_TURNS_TOTAL, |stats| {
        stats.metrics.turns.into()
    });
    each(catalog::CORE_TURN_SECONDS_MAX, |stats| {
        Sample::seconds(stats.metrics.turn_ns_max)
    });
    each(catalog::CORE_COMMANDS_TOTAL, |stats| {
        stats.metrics.commands_total.into()
    });
    each(catalog::CORE_HOPS_TOTAL, |stats| stats.metrics.hops.into());
    each(catalog::CORE_CLIENTS, |stats| stats.clients.into());
    each(catalog::CORE_KEYS, |stats| {
        Sample::Integer(stats.dbs.iter().map(|db| db.keys).sum())
    });
    each(catalog::CORE_MEMORY_BYTES, |stats| {
        (stats.memory.used() as u64 + stats.held.without_replicas() + stats.held.replicas).into()
    });
    each(catalog::CORE_WHEEL_BACKLOG, |stats| {
        stats.metrics.wheel_backlog.into()
    });
    each(catalog::CORE_QUEUE_SECONDS, |stats| {
        Sample::histogram(&stats.metrics.queue, stats.metrics.queue.sum_ns_about())
    });
    each(catalog::CORE_LANE_SECONDS, |stats| {
        Sample::histogram(&stats.metrics.lane, stats.metrics.lane.sum_ns_about())
    });
    each(catalog::CORE_APPLY_SECONDS, |stats| {
        let mut all = Latency::default();
        stats
            .metrics
            .commands
            .iter()
            .filter_map(|count| count.latency.as_ref())
            .for_each(|latency| all.merge(latency));
        Sample::histogram(&all, all.sum_ns_about())
    });
}

fn collect_spill(report: &SpillReport, out: &mut Scrape) {
    let logs = &report.logs;
    out.add(catalog::SPILL_CAPACITY_BYTES, report.live_bytes_max);
    out.add(catalog::SPILL_LIVE_BYTES, logs.live_bytes);
    out.add(catalog::SPILL_FILE_BYTES, logs.file_bytes);
    out.add(catalog::SPILL_SNAPSHOT_BYTES, report.snapshot_bytes);
    out.add(catalog::SPILL_MEMORY_BYTES, logs.memory_bytes);
    out.add(catalog::SPILL_ENTRIES, logs.entries);
    out.add(catalog::SPILL_FAILING, u8::from(logs.is_failing));
    out.add(
        catalog::SPILL_READ_SECONDS,
        Sample::histogram(&logs.read_latency, logs.read_latency.sum_ns_about()),
    );
    out.add(catalog::SPILL_BLOCKING_READS_TOTAL, logs.blocking_reads);
    out.add(catalog::SPILL_PROMOTIONS_TOTAL, report.promotions);
    out.add(catalog::SPILL_SPILLED_BYTES_TOTAL, logs.spilled_bytes);
    out.add(catalog::SPILL_WRITTEN_BYTES_TOTAL, logs.written_bytes);
    out.add(catalog::SPILL_WRITE_STALLS_TOTAL, report.write_stalls);
    out.add(catalog::SPILL_WRITE_ERRORS_TOTAL, logs.write_errors);
    out.add(catalog::SPILL_DAMAGED_KEYS_TOTAL, report.damage_evictions);
}

fn collect_commands(metrics: &Metrics, out: &mut Scrape) {
    let called = || {
        COMMANDS_BY_NUMBER
            .iter()
            .zip(&metrics.commands)
            .filter(|(_, count)| count.calls > 0 || count.rejected > 0)
    };
    out.add_each(
        catalog::COMMANDS_TOTAL,
        called().map(|(command, count)| (command.full_name, count.calls)),
    );
    out.add_each(
        catalog::COMMANDS_FAILED_TOTAL,
        called().map(|(command, count)| (command.full_name, count.failed)),
    );
    out.add_each(
        catalog::COMMANDS_REJECTED_TOTAL,
        called().map(|(command, count)| (command.full_name, count.rejected)),
    );
    let durations = called().filter_map(|(command, count)| {
        Some((
            command.full_name,
            Sample::histogram(count.latency.as_ref()?, count.ns),
        ))
    });
    out.add_each(catalog::COMMAND_DURATION_SECONDS, durations);
    let errors = metrics
        .errors
        .iter()
        .map(|(error, count)| (String::from_utf8_lossy(error), *count));
    out.add_each(catalog::ERRORS_TOTAL, errors);
}

fn collect_clients<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    cores: &[CoreStats],
    metrics: &Metrics,
    out: &mut Scrape,
) {
    let sum = |field: fn(&CoreStats) -> u64| cores.iter().map(field).sum::<u64>();
    out.add(catalog::CLIENTS, sum(|stats| stats.clients));
    out.add(catalog::CLIENTS_MAX, ctx.settings().clients_max);
    out.add(catalog::CLIENTS_BLOCKED, sum(|stats| stats.blocked.clients));
    out.add(catalog::CLIENTS_LISTENING, sum(|stats| stats.listeners));
    out.add(catalog::CONNECTIONS_TOTAL, metrics.connections_total);
    out.add(
        catalog::CONNECTIONS_REJECTED_TOTAL,
        metrics.connections_rejected,
    );
    let series = [
        ("idle", metrics.closed_idle),
        ("stuck", metrics.closed_stuck),
        ("input over limit", metrics.closed_input_over_limit),
        ("output over limit", metrics.closed_output_over_limit),
        ("all clients over limit", metrics.closed_for_memory),
    ];
    out.add_each(catalog::CLIENTS_CLOSED_TOTAL, series);
    out.add(catalog::RECEIVED_BYTES_TOTAL, metrics.bytes_in);
    out.add(catalog::SENT_BYTES_TOTAL, metrics.bytes_out);
    let series = [
        ("login", metrics.auth_failures),
        ("database", metrics.denied_databases),
        ("command", metrics.denied_commands),
        ("key", metrics.denied_keys),
        ("channel", metrics.denied_channels),
    ];
    out.add_each(catalog::ACCESS_DENIED_TOTAL, series);
}

fn collect_memory<K: Kernel>(ctx: &CommandContext<'_, K>, cores: &[CoreStats], out: &mut Scrape) {
    let usage = Usage::of(cores, &ctx.shared().memory_accounts);
    out.add(catalog::MEMORY_MAX_BYTES, ctx.settings().memory_bytes_max);
    out.add(catalog::MEMORY_USED_BYTES, usage.limited_bytes());
    let available = ctx
        .shared()
        .spill
        .available_bytes((usage.limited_bytes(), ctx.settings().memory_bytes_max));
    out.add(
        catalog::MEMORY_FULL_IN_SECONDS,
        forecast(ctx.shared().outlook.memory_full_in_s(available)),
    );
    let evicts = ctx.settings().policy != Eviction::NoEviction;
    out.add(catalog::MEMORY_EVICTS, u8::from(evicts));
    out.add(catalog::MEMORY_FULL, u8::from(ctx.is_memory_full(None)));
    out.add(
        catalog::MEMORY_FULL_NAMESPACES,
        ctx.full_namespaces().count() as u64,
    );
    let pressure = ctx.shared().memory_pressure.stats();
    out.add(catalog::HISTORY_BYTES, pressure.history_bytes as u64);
    out.add(
        catalog::HISTORY_MEMORY_COMPACTIONS_TOTAL,
        pressure.history_compactions,
    );
    out.add(catalog::TIMERS_DEFERRED, pressure.deferred_timers as u64);
    ctx.shared()
        .spill
        .report()
        .iter()
        .for_each(|report| collect_spill(report, out));
    super::compression::collect(ctx, usage.shard_bytes, out);
    let series = [
        ("records", usage.memory.records as u64),
        (
            "tables",
            (usage.memory.buckets + usage.memory.directories) as u64,
        ),
        ("wheel", usage.memory.wheel as u64),
        ("connections", usage.held.connections),
        ("kernel buffers", usage.held.kernel),
        ("lanes", usage.held.lanes),
        ("log", usage.held.log),
        ("backlog", usage.held.backlog),
        ("replicas", usage.held.replicas),
    ];
    out.add_each(catalog::MEMORY_BYTES, series);
}

/// Bounds label cardinality. Configured namespaces take priority, then those with the most keys.
const NAMESPACES_MAX: usize = 100;

fn collect_keyspace<K: Kernel>(ctx: &CommandContext<'_, K>, cores: &[CoreStats], out: &mut Scrape) {
    let sum = |field: fn(&CoreStats) -> u64| cores.iter().map(field).sum::<u64>();
    let namespaces = &ctx.settings().namespaces;
    let dbs = merged_dbs(cores);
    let mut series: Vec<(Db, &DbStats)> = (0..)
        .map(Db)
        .zip(&dbs)
        .filter(|(db, held)| held.keys > 0 || namespaces.get(*db).is_some())
        .collect();
    series.sort_by_key(|(db, held)| (namespaces.get(*db).is_none(), Reverse(held.keys)));
    series.truncate(NAMESPACES_MAX);
    series.sort_by_key(|(db, _)| *db);
    let mut each = |metric, value: fn(&DbStats) -> u64| {
        out.add_each(
            metric,
            series
                .iter()
                .map(|(db, held)| (namespaces.title(*db), value(held))),
        );
    };
    each(catalog::KEYS, |held| held.keys);
    each(catalog::KEYS_WITH_DEADLINE, |held| held.timed);
    each(catalog::NAMESPACE_MEMORY_BYTES, |held| held.bytes);
    each(catalog::NAMESPACE_CLIENTS, |held| held.clients);
    each(catalog::NAMESPACE_COMMANDS_TOTAL, |held| held.commands);
    each(catalog::NAMESPACE_WAITS_TOTAL, |held| held.waits);
    each(catalog::NAMESPACE_REFUSALS_TOTAL, |held| held.refusals);
    let limits = || {
        namespaces
            .iter()
            .map(|namespace| (namespace.title(), namespace))
    };
    let mut limit = |metric, value: fn(&Namespace) -> u64| {
        out.add_each(
            metric,
            limits()
                .map(|(title, set)| (title, value(set)))
                .filter(|(_, max)| *max > 0),
        );
    };
    limit(catalog::NAMESPACE_MEMORY_MAX_BYTES, |set| set.bytes_max);
    limit(catalog::NAMESPACE_KEYS_MAX, |set| set.keys_max);
    limit(catalog::NAMESPACE_COMMANDS_MAX_RATE, |set| set.ops_max);
    out.add(catalog::KEYSPACE_HITS_TOTAL, sum(|stats| stats.counts.hits));
    out.add(
        catalog::KEYSPACE_MISSES_TOTAL,
        sum(|stats| stats.counts.misses),
    );
    out.add(
        catalog::KEYS_EXPIRED_TOTAL,
        sum(|stats| stats.counts.expired),
    );
    out.add(
        catalog::KEYS_EVICTED_TOTAL,
        sum(|stats| stats.counts.evicted),
    );
}

fn collect_durability<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    cores: &[CoreStats],
    out: &mut Scrape,
) {
    let logs = || cores.iter().filter_map(|stats| stats.log.as_ref());
    if logs().next().is_none() {
        return;
    }
    let sum = |field: fn(&LogStats) -> u64| logs().map(field).sum::<u64>();
    out.add(
        catalog::LOG_WRITTEN_BYTES_TOTAL,
        sum(|log| log.counts.bytes),
    );
    out.add(catalog::LOG_SYNCS_TOTAL, sum(|log| log.counts.syncs));
    out.add(catalog::LOG_WAITING_BYTES, sum(|log| log.waiting_bytes));
    out.add(catalog::LOG_PARKED, sum(|log| log.parked));
    out.add(
        catalog::DISK_FREE_BYTES,
        ctx.shared().outlook.disk_free_bytes(),
    );
    out.add(
        catalog::DISK_FULL_IN_SECONDS,
        forecast(ctx.shared().outlook.disk_full_in_s()),
    );
    out.add(
        catalog::LOG_REFUSES_WRITES,
        u8::from(logs().any(|log| log.refuses)),
    );
    let progress = ctx.shared().snapshots.progress();
    out.add(catalog::SNAPSHOT_LAST_SECONDS, progress.saved_ms / 1000);
    out.add(
        catalog::SNAPSHOT_FAILED,
        u8::from(progress.failure.is_some()),
    );
    out.add(
        catalog::SNAPSHOT_CHANGES,
        cores.iter().map(|stats| stats.changes_unsaved).sum::<u64>(),
    );
    if let Some(archive) = ctx.shared().archive.stats() {
        let lag_ms = ctx.now().wall.0.saturating_sub(archive.until_ms);
        out.add(
            catalog::ARCHIVE_LAG_SECONDS,
            Sample::Float(lag_ms as f64 / 1000.0),
        );
        out.add(catalog::ARCHIVE_FAILURES_TOTAL, archive.failures);
        out.add(catalog::ARCHIVE_GAPS_TOTAL, archive.gaps);
    }
}

fn collect_replication<K: Kernel>(
    ctx: &CommandContext<'_, K>,
    cores: &[CoreStats],
    out: &mut Scrape,
) {
    if ctx.settings().origin.is_some() {
        let skipped = ctx.shared().following.skipped().since_full_sync();
        out.add(catalog::REPLICA_SKIPPED_WRITES, skipped);
    }
    let Some(status) = cores.iter().find_map(|stats| stats.replication.as_deref()) else {
        return;
    };
    out.add(catalog::REPLICAS, status.followers.len() as u64);
    out.add(catalog::REPLICATION_OFFSET_BYTES_TOTAL, status.offset);
    let lag =
        |follower: &ReplicaStatus| Sample::seconds(ctx.now().monotonic.since(follower.acked_at));
    let lags = status.followers.iter().map(|follower| {
        (
            format!("{}:{}", follower.address, follower.port),
            lag(follower),
        )
    });
    out.add_each(catalog::REPLICA_LAG_SECONDS, lags);
}
