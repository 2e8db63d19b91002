//! The `MEMORY` commands, except `MEMORY USAGE`, which runs on a shard.

use crate::commands::CommandContext;
use crate::memory::MemoryUsage;
use crate::memory::transient::MemoryAccounts;
use crate::mesh::scatter_gather::{CoreQuery, CoreStats, DbStats};
use base::host_memory::resident_bytes;
use base::request::Request;
use netio::Kernel;
use shards::shard::Memory;
use wire::Reply;

/// Totals for `MEMORY` and `INFO memory`.
pub(super) struct Usage {
    /// The shards' memory breakdown.
    pub(super) memory: Memory,
    /// Total shard memory.
    pub(super) shard_bytes: u64,
    /// Memory used outside the shards.
    pub(super) held: MemoryUsage,
    /// The part of `held` that counts toward `maxmemory`.
    fixed_bytes: u64,
    /// The largest input buffer of any client.
    pub(super) client_input_max: u64,
    /// The largest output buffer of any client.
    pub(super) client_output_max: u64,
    /// Keys of all databases.
    pub(super) keys: u64,
    /// The process's resident set size.
    pub(super) resident_bytes: u64,
}

impl Usage {
    /// Aggregates the statistics of all cores.
    pub(super) fn of(cores: &[CoreStats], accounts: &MemoryAccounts) -> Usage {
        let sum = |field: fn(&CoreStats) -> u64| cores.iter().map(field).sum();
        let max = |field: fn(&CoreStats) -> u64| cores.iter().map(field).max().unwrap_or(0);
        let mut memory = Memory::default();
        let mut held = MemoryUsage::default();
        for core in cores {
            held.merge(&core.held);
            memory.records += core.memory.records;
            memory.dead += core.memory.dead;
            memory.buckets += core.memory.buckets;
            memory.directories += core.memory.directories;
            memory.wheel += core.memory.wheel;
            memory.resident += core.memory.resident;
        }
        Usage {
            memory,
            shard_bytes: memory.used() as u64,
            held,
            // The accounts may be one tick older.
            fixed_bytes: held.without_replicas().min(accounts.fixed_bytes() as u64),
            client_input_max: max(|core| core.client_input_max),
            client_output_max: max(|core| core.client_output_max),
            keys: sum(|core| core.dbs.iter().map(|db| db.keys).sum()),
            resident_bytes: resident_bytes(),
        }
    }

    /// Total used memory.
    pub(super) fn used_bytes(&self) -> u64 {
        self.shard_bytes + self.overhead_bytes()
    }

    /// Memory that counts toward `maxmemory`.
    pub(super) fn limited_bytes(&self) -> u64 {
        self.shard_bytes + self.fixed_bytes
    }

    /// Memory other than the dataset.
    pub(super) fn overhead_bytes(&self) -> u64 {
        self.held.without_replicas() + self.held.replicas
    }

    /// The ratio of resident to used memory.
    pub(super) fn fragmentation(&self) -> f64 {
        self.resident_bytes as f64 / self.used_bytes().max(1) as f64
    }
}

/// `MEMORY STATS`
pub(super) fn stats<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    gather_stats(ctx, |ctx, cores, reply| {
        let usage = Usage::of(&cores, &ctx.shared().memory_accounts);
        let dbs = super::merged_dbs(&cores);
        let shown: Vec<(usize, &DbStats)> = dbs
            .iter()
            .enumerate()
            .filter(|(_, db)| db.keys > 0)
            .collect();
        let used = usage.used_bytes();
        let share = cores.len() as f64 / f64::from(ctx.slot_map().core_count());
        let peak = ((ctx.shared().memory_bytes_peak() as f64 * share) as u64).max(used);
        let memory = usage.memory;
        let numbers: [(&str, u64); 16] = [
            ("peak.allocated", peak),
            ("total.allocated", used),
            ("startup.allocated", usage.held.kernel),
            ("replication.backlog", usage.held.backlog),
            ("clients.slaves", usage.held.replicas),
            ("clients.normal", usage.held.connections),
            ("cluster.links", 0),
            ("aof.buffer", usage.held.log),
            ("lua.caches", 0),
            ("functions.caches", 0),
            ("kernel.buffers", usage.held.kernel),
            ("lanes", usage.held.lanes),
            ("records", memory.records as u64),
            ("records.dead", memory.dead as u64),
            ("tables", (memory.buckets + memory.directories) as u64),
            ("wheel", memory.wheel as u64),
        ];
        let share = |part: u64, whole: u64| 100.0 * part as f64 / whole.max(1) as f64;
        reply.map(numbers.len() + shown.len() + 17);
        for (name, bytes) in numbers {
            reply.bulk(name.as_bytes());
            reply.integer(bytes as i64);
        }
        for (db, DbStats { keys, timed, .. }) in &shown {
            reply.bulk(format!("db.{db}").as_bytes());
            reply.map(2);
            reply.bulk(b"keys");
            reply.integer(*keys as i64);
            reply.bulk(b"keys.with.expiry");
            reply.integer(*timed as i64);
        }
        for (name, bytes) in [
            ("overhead.total", usage.overhead_bytes()),
            ("keys.count", usage.keys),
            ("keys.bytes-per-key", usage.shard_bytes / usage.keys.max(1)),
            ("dataset.bytes", usage.shard_bytes),
            ("allocator.allocated", used),
            ("allocator.active", usage.resident_bytes),
            ("allocator.resident", usage.resident_bytes),
            (
                "allocator-fragmentation.bytes",
                usage.resident_bytes.saturating_sub(used),
            ),
            ("allocator-rss.bytes", 0),
            ("rss-overhead.bytes", 0),
            (
                "fragmentation.bytes",
                usage.resident_bytes.saturating_sub(used),
            ),
        ] {
            reply.bulk(name.as_bytes());
            reply.integer(bytes as i64);
        }
        for (name, value) in [
            ("dataset.percentage", share(usage.shard_bytes, used)),
            ("peak.percentage", share(used, peak)),
            // The allocator reports only resident memory, so all of the excess counts as
            // fragmentation, as in INFO.
            ("allocator-fragmentation.ratio", usage.fragmentation()),
            ("allocator-rss.ratio", 1.0),
            ("rss-overhead.ratio", 1.0),
            ("fragmentation", usage.fragmentation()),
        ] {
            reply.bulk(name.as_bytes());
            reply.double(value);
        }
    });
}

/// `MEMORY DOCTOR`
pub(super) fn doctor<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    gather_stats(ctx, |ctx, cores, reply| {
        let settings = ctx.settings();
        let machine = base::host_memory::available_bytes();
        let evicted = cores.iter().map(|core| core.counts.evicted).sum();
        let max = settings.memory_bytes_max;
        let policy = settings.policy.name();
        let can_spill = ctx.shared().spill.can_spill();
        reply.verbatim(
            advice(
                &Usage::of(&cores, &ctx.shared().memory_accounts),
                max,
                machine,
                policy,
                evicted,
                can_spill,
            )
            .as_bytes(),
        );
    });
}

fn advice(
    usage: &Usage,
    max: u64,
    machine: u64,
    policy: &str,
    evicted: u64,
    can_spill: bool,
) -> String {
    const MIB: u64 = 1024 * 1024;
    let used = usage.used_bytes();
    let limited = usage.limited_bytes();
    let mut found = Vec::new();
    if limited > max / 100 * 90 && !can_spill {
        found.push(if policy == "noeviction" {
            format!(
                "Memory is {} % full and eviction is disabled, so writes will soon fail with OOM. \
                 Raise maxmemory, let keys expire, or choose a maxmemory-policy that evicts.",
                100 * limited / max.max(1)
            )
        } else {
            format!(
                "Memory is {} % full; {evicted} keys were evicted by {policy}. This is normal for \
                 a cache. If the hit rate drops (keyspace_misses in INFO stats), raise maxmemory.",
                100 * limited / max.max(1)
            )
        });
    }
    if max > machine / 100 * 95 {
        found.push(format!(
            "maxmemory is {} MiB, but this machine or container has {} MiB. The OOM killer may \
             stop the server before it evicts; leave 10 % for socket buffers and page tables.",
            max / MIB,
            machine / MIB
        ));
    }
    if usage.held.connections > (used / 2).max(64 * MIB) {
        found.push(format!(
            "Client buffers use {} MiB, more than the dataset. Check qbuf and omem in CLIENT LIST, \
             and set client-output-buffer-limit to close slow readers earlier.",
            usage.held.connections / MIB
        ));
    }
    if usage.client_output_max > 32 * MIB {
        found.push(format!(
            "One client has {} MiB of unread replies. Use smaller pipelines or smaller values.",
            usage.client_output_max / MIB
        ));
    }
    if usage.resident_bytes > used.saturating_add(256 * MIB) && usage.fragmentation() > 1.5 {
        found.push(format!(
            "Resident memory exceeds used memory by {} MiB, because freed memory has not been \
             returned to the OS. Run MEMORY PURGE, or restart the server if that does not help.",
            (usage.resident_bytes - used) / MIB
        ));
    }
    if found.is_empty() {
        return "No memory problems detected.\n".to_owned();
    }
    let mut text = String::new();
    for (number, line) in found.iter().enumerate() {
        text += &format!("{}. {line}\n", number + 1);
    }
    text
}

/// `MEMORY MALLOC-STATS`
pub(super) fn malloc_stats<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    gather_stats(ctx, |ctx, cores, reply| {
        let usage = Usage::of(&cores, &ctx.shared().memory_accounts);
        let mut text = format!(
            "allocator: mimalloc for buffers, each core's own arenas for records\nresident: {}\n",
            usage.resident_bytes
        );
        for core in &cores {
            text += &format!(
                "core {}: records and tables {}, connections {}, kernel buffers {}, cross-core \
                 queues {}\n",
                core.core.0,
                core.memory.resident,
                core.held.connections,
                core.held.kernel,
                core.held.lanes
            );
        }
        reply.verbatim(text.as_bytes());
    });
}

/// `MEMORY PURGE`: starts a defragmentation cycle on every core, without waiting for it to finish.
pub(super) fn purge<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    ctx.shared().defrag.request_cycle();
    ctx.scatter(
        CoreQuery::Settings(ctx.settings().clone()),
        Box::new(|_, _, reply| reply.ok()),
    );
}

fn gather_stats<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    then: impl FnOnce(&mut CommandContext<'_, K>, Vec<CoreStats>, &mut Reply<'_>) + Send + 'static,
) {
    ctx.scatter_in_node(
        CoreQuery::Stats,
        Box::new(move |ctx, responses, reply| then(ctx, super::stats_of(responses), reply)),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn usage(shard_bytes: u64, connection_bytes: u64) -> Usage {
        Usage {
            memory: Memory::default(),
            shard_bytes,
            held: MemoryUsage {
                connections: connection_bytes,
                ..MemoryUsage::default()
            },
            fixed_bytes: 0,
            client_input_max: 0,
            client_output_max: 0,
            keys: 1,
            resident_bytes: shard_bytes + connection_bytes,
        }
    }

    #[test]
    fn doctor_reports_each_memory_problem() {
        assert!(
            advice(&usage(GIB / 2, 0), GIB, 4 * GIB, "noeviction", 0, false)
                .starts_with("No memory problems")
        );
        assert!(advice(&usage(GIB, 0), GIB, 4 * GIB, "noeviction", 0, false).contains("OOM"));
        assert!(
            advice(&usage(GIB, 0), GIB, 4 * GIB, "allkeys-lru", 7, false)
                .contains("7 keys were evicted")
        );
        assert!(
            advice(&usage(GIB / 4, 0), GIB, GIB, "noeviction", 0, false).contains("OOM killer")
        );
        assert!(
            advice(
                &usage(GIB / 8, GIB / 4),
                GIB,
                4 * GIB,
                "noeviction",
                0,
                false
            )
            .contains("Client buffers use")
        );
        let mut bloated = usage(GIB / 2, 0);
        bloated.resident_bytes = 2 * GIB;
        assert!(advice(&bloated, GIB, 4 * GIB, "noeviction", 0, false).contains("MEMORY PURGE"));
        let mut slow = usage(GIB / 2, 0);
        slow.client_output_max = 33 << 20;
        assert!(
            advice(&slow, GIB, 4 * GIB, "noeviction", 0, false)
                .contains("33 MiB of unread replies")
        );
    }
}
