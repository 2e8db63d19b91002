//! Plans for described machines.

use super::*;
use crate::args::ranges;
use base::slot_map::SlotMap;

const MIB: u64 = 1 << 20;
const AMPLE_MEMORY: Request<'_> = Request::Automatic {
    memory_bytes: 1 << 40,
};

/// Numbers the CPUs as Linux does on x86: all physical cores, socket by socket, then their
/// siblings.
fn machine(sockets: usize, cores_per_socket: usize, threads_per_core: usize) -> Topology {
    let core_count = sockets * cores_per_socket;
    let cpu = |id| Cpu {
        id,
        node: id % core_count / cores_per_socket,
        physical_core: id % core_count,
    };
    Topology {
        cpus: (0..core_count * threads_per_core).map(cpu).collect(),
        quota: None,
        memory_nodes: (0..sockets).collect(),
        has_memory_policy: false,
    }
}

fn plan(topology: &Topology, request: Request<'_>) -> (Workers, Layout) {
    let workers = Workers::plan(topology, request);
    let layout = Layout::plan(topology, &workers.cpus, workers.is_pinned);
    (workers, layout)
}

#[test]
fn the_default_is_the_fewest_shards_with_the_same_largest_shard() {
    let largest_shard = |count: usize| {
        let slots = SlotMap::new(count.min(CORE_COUNT_MAX.into()) as u16);
        let sizes = slots.cores().map(|core| slots.partitions_of(core).len());
        sizes.max().unwrap()
    };
    for cpu_count in 1..=300 {
        let workers = Workers::plan(&machine(1, cpu_count, 1), AMPLE_MEMORY);
        let count = workers.cpus.len();
        assert!(workers.is_pinned && count <= cpu_count);
        assert_eq!(largest_shard(count), largest_shard(cpu_count));
        assert!(count == 1 || largest_shard(count - 1) > largest_shard(count));
        assert_eq!(workers.cause == CountCause::Cpus, count == cpu_count);
    }
}

#[test]
fn one_socket_leaves_siblings_to_other_threads() {
    let (workers, layout) = plan(&machine(1, 24, 2), AMPLE_MEMORY);
    assert_eq!(ranges(&workers.cpus), "0-42");
    assert_eq!(workers.cause, CountCause::Partitions);
    assert_eq!(ranges(&layout.helper_cpus), "43-47");
    assert_eq!(layout.nodes, [None; 43]);
}

#[test]
fn two_sockets_get_equal_numbers_of_shards() {
    let topology = machine(2, 24, 2);
    let (workers, layout) = plan(&topology, AMPLE_MEMORY);
    assert_eq!(ranges(&workers.cpus), "0-66,72-90");
    assert_eq!(ranges(&layout.helper_cpus), "67-71,91-95");
    for node in [Some(0), Some(1)] {
        assert_eq!(layout.nodes.iter().filter(|own| **own == node).count(), 43);
    }

    let (workers, layout) = plan(&topology, Request::Count(4));
    assert_eq!(workers.cpus, [0, 1, 24, 25]);
    assert_eq!(layout.nodes, [0, 0, 1, 1].map(Some));
}

#[test]
fn adjacent_siblings_are_used_last() {
    let mut topology = machine(1, 8, 1);
    for cpu in &mut topology.cpus {
        cpu.physical_core = cpu.id / 2 * 2;
    }
    let workers = Workers::plan(&topology, Request::Count(5));
    assert_eq!(workers.cpus, [0, 1, 2, 4, 6]);
}

#[test]
fn a_sparse_mask_is_never_left() {
    let mut topology = machine(2, 4, 2);
    topology.cpus.retain(|cpu| [1, 9, 10, 15].contains(&cpu.id));
    let (workers, layout) = plan(&topology, Request::Count(3));
    assert_eq!(workers.cpus, [1, 10, 15]);
    assert_eq!(layout.nodes, [0, 0, 1].map(Some));
    assert_eq!(layout.helper_cpus, [9]);

    let (workers, layout) = plan(&topology, AMPLE_MEMORY);
    assert_eq!(workers.cpus, [1, 9, 10, 15]);
    assert_eq!(layout.helper_cpus, workers.cpus);
    assert!(!layout.has_spare_cpu);
}

#[test]
fn a_node_without_cpus_changes_nothing() {
    let mut topology = machine(1, 4, 1);
    let without = plan(&topology, AMPLE_MEMORY);
    topology.memory_nodes.push(1);
    assert_eq!(plan(&topology, AMPLE_MEMORY), without);
}

#[test]
fn a_node_without_memory_is_used_last_and_never_preferred() {
    let mut topology = machine(2, 2, 1);
    topology.memory_nodes = vec![1];
    let (workers, layout) = plan(&topology, Request::Count(3));
    assert_eq!(workers.cpus, [0, 2, 3]);
    assert_eq!(layout.nodes, [None, Some(1), Some(1)]);
}

#[test]
fn an_inherited_memory_policy_is_not_overridden() {
    let mut topology = machine(2, 2, 1);
    topology.has_memory_policy = true;
    let (_, layout) = plan(&topology, AMPLE_MEMORY);
    assert_eq!(layout.nodes, [None; 4]);
}

#[test]
fn unreadable_sysfs_gives_the_first_cpus() {
    let mut topology = machine(1, 4, 1);
    topology.memory_nodes.clear();
    let (workers, layout) = plan(&topology, Request::Count(2));
    assert_eq!(workers.cpus, [0, 1]);
    assert_eq!(layout.nodes, [None; 2]);
}

#[test]
fn little_memory_lowers_the_default() {
    for (memory_mib, count, cause, is_pinned) in [
        (1, 1, CountCause::Memory, false),
        (127, 1, CountCause::Memory, false),
        (128, 2, CountCause::Memory, false),
        (17 * 64, 16, CountCause::Memory, false),
        (32 * 64, 32, CountCause::Memory, true),
        (45 * 64, 43, CountCause::Partitions, true),
    ] {
        let request = Request::Automatic {
            memory_bytes: memory_mib * MIB,
        };
        let workers = Workers::plan(&machine(1, 48, 1), request);
        assert_eq!(
            (workers.cpus.len(), workers.cause, workers.is_pinned),
            (count, cause, is_pinned),
            "{memory_mib} MiB"
        );
    }
}

#[test]
fn the_cause_of_the_count_follows_from_the_settings() {
    let topology = machine(1, 8, 1);
    let mut settings = Settings {
        memory_bytes_max: 100 * MIB,
        ..Settings::default()
    };
    assert_eq!(CountCause::of(&topology, &settings), CountCause::Memory);
    settings.threads = 3;
    assert_eq!(CountCause::of(&topology, &settings), CountCause::Threads);
    settings.threads = 0;
    settings.startup = crate::args::ServerOptions {
        cores: "0".parse().ok(),
        ..Default::default()
    }
    .into();
    assert_eq!(CountCause::of(&topology, &settings), CountCause::Cpus);
}

#[test]
fn a_quota_pins_only_listed_cpus() {
    let mut topology = machine(2, 4, 1);
    topology.quota = Some(3);
    let (workers, layout) = plan(&topology, AMPLE_MEMORY);
    assert_eq!(workers.cause, CountCause::Quota);
    assert_eq!(layout.nodes, [None; 3]);
    assert_eq!(ranges(&layout.helper_cpus), "0-7");
    assert!(!Workers::plan(&topology, Request::Count(2)).is_pinned);

    let (workers, layout) = plan(&topology, Request::Cpus(&[7, 0, 0]));
    assert_eq!(workers.cpus, [7, 0, 0]);
    assert_eq!(layout.nodes, [1, 0, 0].map(Some));
    assert_eq!(ranges(&layout.helper_cpus), "1-6");
}

#[test]
fn more_threads_than_cpus_are_not_pinned() {
    let workers = Workers::plan(&machine(1, 2, 1), Request::Count(96));
    assert_eq!(workers.cpus.len(), 96);
    assert!(!workers.is_pinned);
}
