//! Plans how many shards a server has, and where its threads and their memory go.
//!
//! Both steps are pure functions of a [`Topology`]. The configuration chooses the [`Workers`], and
//! the server derives their [`Layout`] when it starts.

use crate::settings::Settings;
use base::slot_map::CORE_COUNT_MAX;
use netio::topology::{Cpu, Topology};
use shards::key::PARTITION_COUNT;
use std::collections::BTreeMap;

/// By default, each shard gets at least this much of `maxmemory`. A shard's buffers and partly used
/// pages take a few MiB beyond the limit.
pub const SHARD_BYTES_MIN: u64 = 64 << 20;

/// What the configuration asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Request<'a> {
    /// `cores`: one worker on each of these CPUs.
    Cpus(&'a [usize]),
    /// `threads`: this many workers, from 1 to [`CORE_COUNT_MAX`].
    Count(usize),
    /// Neither, with this memory limit.
    Automatic { memory_bytes: u64 },
}

impl Request<'_> {
    /// What the settings ask for if `cores` is not configured.
    pub(crate) fn without_cpu_list(settings: &Settings) -> Request<'static> {
        let threads = settings.threads;
        if threads > 0 {
            return Request::Count(threads.into());
        }
        if settings.is_witness() {
            return Request::Count(1);
        }
        let memory_bytes = match settings.memory_bytes_max {
            0 => base::host_memory::default_bytes_max(),
            bytes => bytes,
        };
        Request::Automatic { memory_bytes }
    }
}

/// What determined the number of shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CountCause {
    /// There is one for each available or listed CPU.
    Cpus,
    /// The `threads` setting.
    Threads,
    /// The cgroup CPU quota.
    Quota,
    /// More shards would leave the largest one with as many partitions.
    Partitions,
    /// More shards would each get less than [`SHARD_BYTES_MIN`].
    Memory,
}

impl CountCause {
    /// Why the configuration has chosen the number of [`Settings::cpus`] on this machine.
    pub fn of(topology: &Topology, settings: &Settings) -> CountCause {
        if settings.startup.cores.is_some() {
            return CountCause::Cpus;
        }
        Workers::plan(topology, Request::without_cpu_list(settings)).cause
    }
}

/// The worker threads, one for each shard.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Workers {
    pub(crate) cpus: Vec<usize>,
    /// If not, only the number of `cpus` matters.
    pub(crate) is_pinned: bool,
    pub(crate) cause: CountCause,
}

impl Workers {
    pub(crate) fn plan(topology: &Topology, request: Request<'_>) -> Workers {
        let (count, cause) = match request {
            Request::Cpus(cpus) => {
                return Workers {
                    cpus: cpus.iter().copied().take(CORE_COUNT_MAX.into()).collect(),
                    is_pinned: true,
                    cause: CountCause::Cpus,
                };
            }
            Request::Count(count) => (count, CountCause::Threads),
            Request::Automatic { memory_bytes } => default_count(topology, memory_bytes),
        };
        let cpu_count = topology.cpus.len();
        // A quota reserves no particular CPUs, and a small cache is often one of several on its
        // host. If their workers were pinned, all of these servers would share the first few CPUs.
        let is_small_cache = cause == CountCause::Memory && 2 * count <= cpu_count;
        let may_share_host = topology.quota.is_some() || is_small_cache;
        let preferred = cpus_by_preference(topology);
        let mut cpus: Vec<usize> = preferred.into_iter().cycle().take(count).collect();
        cpus.sort_unstable();
        Workers {
            cpus,
            is_pinned: count <= cpu_count && !may_share_host,
            cause,
        }
    }
}

fn default_count(topology: &Topology, memory_bytes: u64) -> (usize, CountCause) {
    let cpu_count = topology.cpus.len();
    let count_by_cpus = fewest_equivalent(topology.quota.unwrap_or(cpu_count));
    let count_by_memory = fewest_equivalent((memory_bytes / SHARD_BYTES_MIN).max(1) as usize);
    if count_by_memory < count_by_cpus {
        (count_by_memory, CountCause::Memory)
    } else if topology.quota.is_some() {
        (count_by_cpus, CountCause::Quota)
    } else if count_by_cpus < cpu_count {
        (count_by_cpus, CountCause::Partitions)
    } else {
        (count_by_cpus, CountCause::Cpus)
    }
}

/// The fewest shards of which the largest has no more partitions than among `count` shards. That
/// shard limits the throughput, so the further CPUs are of more use to other threads.
fn fewest_equivalent(count: usize) -> usize {
    let partitions = usize::from(PARTITION_COUNT);
    let largest_shard = partitions.div_ceil(count);
    partitions.div_ceil(largest_shard)
}

/// The CPUs in the order in which workers get them: one of each physical core before any
/// hyperthread sibling, and those with local memory first. The nodes alternate, because shards are
/// about equally large and `maxmemory` may need the memory of all nodes.
fn cpus_by_preference(topology: &Topology) -> Vec<usize> {
    let mut seen_by_core = BTreeMap::new();
    let mut seen_by_node = BTreeMap::new();
    let mut ranked = Vec::new();
    for cpu in &topology.cpus {
        let sibling_index = next_index(&mut seen_by_core, cpu.physical_core);
        let index_in_node = next_index(&mut seen_by_node, (cpu.node, sibling_index));
        let lacks_memory = !topology.memory_nodes.contains(&cpu.node);
        ranked.push(((sibling_index, lacks_memory, index_in_node), cpu.id));
    }
    ranked.sort_unstable();
    ranked.into_iter().map(|(_, id)| id).collect()
}

/// How often `key` has occurred before.
fn next_index<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) -> usize {
    let count = counts.entry(key).or_default();
    *count += 1;
    *count - 1
}

/// Where the workers' memory and the other threads go.
#[derive(Debug, PartialEq, Eq)]
pub struct Layout {
    /// The NUMA node for each shard's memory. `None` leaves the choice to the kernel.
    pub nodes: Vec<Option<usize>>,
    /// The CPUs for the threads that work for the workers: the spare ones, or else all.
    pub helper_cpus: Vec<usize>,
    /// Whether some CPU has no pinned worker.
    pub has_spare_cpu: bool,
}

impl Layout {
    /// For one worker on each of `worker_cpus`.
    pub fn plan(topology: &Topology, worker_cpus: &[usize], is_pinned: bool) -> Layout {
        let allowed = topology.cpu_ids();
        let mut spare = allowed.clone();
        if is_pinned {
            spare.retain(|cpu| !worker_cpus.contains(cpu));
        }
        let has_spare_cpu = !spare.is_empty();
        // An unpinned worker has no node. On one node, every thread's first touch is local anyway.
        // The policy of a range would override one that the user has set for the process.
        let chooses_nodes = is_pinned && topology.spans_nodes() && !topology.has_memory_policy;
        let node_of = |id: &usize| {
            let Cpu { node, .. } = topology.cpus.iter().find(|cpu| cpu.id == *id)?;
            (chooses_nodes && topology.memory_nodes.contains(node)).then_some(*node)
        };
        Layout {
            nodes: worker_cpus.iter().map(node_of).collect(),
            helper_cpus: if has_spare_cpu { spare } else { allowed },
            has_spare_cpu,
        }
    }
}

#[cfg(test)]
mod tests;
