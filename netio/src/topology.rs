//! The CPUs and NUMA nodes that this process may use, as sysfs describes them.
//!
//! A container may hide sysfs. What cannot be read counts as one node without hyperthreads.

use crate::placement::{allowed_cpus, usable_cpu_count};
use std::path::Path;
use std::{fs, io};

/// The part of the machine that this process may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The CPUs of the affinity mask, in ascending order. Never empty.
    pub cpus: Vec<Cpu>,
    /// The cgroup CPU quota in whole CPUs, if it is less than the number of `cpus`. Never zero.
    pub quota: Option<usize>,
    /// The NUMA nodes that have memory.
    pub memory_nodes: Vec<usize>,
    /// Whether the process inherited a NUMA memory policy, as from `numactl`. It is only read if
    /// the CPUs span several nodes.
    pub has_memory_policy: bool,
}

/// A logical CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cpu {
    /// Its number in an affinity mask.
    pub id: usize,
    /// Its NUMA node.
    pub node: usize,
    /// The lowest number among its hyperthread siblings and itself.
    pub physical_core: usize,
}

impl Topology {
    /// Reads the topology for the calling thread, which must not be a pinned worker.
    pub fn read() -> io::Result<Topology> {
        let allowed = allowed_cpus()?;
        let usable_count = usable_cpu_count().unwrap_or(allowed.len());
        let mut topology = Topology::from_sysfs(Path::new("/sys/devices/system"), &allowed);
        if usable_count < allowed.len() {
            topology.quota = Some(usable_count);
        }
        topology.has_memory_policy = topology.spans_nodes() && has_memory_policy();
        Ok(topology)
    }

    fn from_sysfs(root: &Path, allowed: &[usize]) -> Topology {
        let list = |path: &str| read_list(&root.join(path)).unwrap_or_default();
        let mut cpus = Vec::new();
        for &id in allowed {
            let siblings = list(&format!("cpu/cpu{id}/topology/thread_siblings_list"));
            cpus.push(Cpu {
                id,
                node: 0,
                physical_core: siblings.first().copied().unwrap_or(id),
            });
        }
        for node in list("node/online") {
            let members = list(&format!("node/node{node}/cpulist"));
            for cpu in cpus.iter_mut().filter(|cpu| members.contains(&cpu.id)) {
                cpu.node = node;
            }
        }
        Topology {
            cpus,
            quota: None,
            memory_nodes: list("node/has_memory"),
            has_memory_policy: false,
        }
    }

    /// The numbers of the CPUs.
    pub fn cpu_ids(&self) -> Vec<usize> {
        self.cpus.iter().map(|cpu| cpu.id).collect()
    }

    /// Whether the CPUs are on more than one NUMA node.
    pub fn spans_nodes(&self) -> bool {
        self.cpus.iter().any(|cpu| cpu.node != self.cpus[0].node)
    }
}

/// Whether the calling thread has a memory policy other than the default. Where the call is
/// forbidden or unknown, so are those that set a policy.
fn has_memory_policy() -> bool {
    let mut mode: libc::c_int = libc::MPOL_DEFAULT;
    let no_nodes = std::ptr::null_mut::<libc::c_ulong>();
    let no_address = std::ptr::null_mut::<libc::c_void>();
    // SAFETY: without a node mask, the kernel writes only `mode`, which outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_get_mempolicy,
            &raw mut mode,
            no_nodes,
            0usize,
            no_address,
            0usize,
        )
    };
    result == 0 && mode != libc::MPOL_DEFAULT
}

/// Reads a list such as `0-3,8`. `None` if the file is missing, empty or malformed.
fn read_list(path: &Path) -> Option<Vec<usize>> {
    let text = fs::read_to_string(path).ok()?;
    let mut numbers = Vec::new();
    for range in text.trim().split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: u16 = first.parse().ok()?;
        let last: u16 = last.parse().ok()?;
        numbers.extend((first..=last).map(usize::from));
    }
    Some(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(name: &str, files: &[(&str, &str)], allowed: &[usize]) -> Topology {
        let folder = format!("corewheel-sysfs-{name}-{}", std::process::id());
        let root = std::env::temp_dir().join(folder);
        for (path, text) in files {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        }
        let topology = Topology::from_sysfs(&root, allowed);
        fs::remove_dir_all(root).unwrap();
        topology
    }

    fn rows(topology: &Topology) -> Vec<[usize; 3]> {
        let row = |cpu: &Cpu| [cpu.id, cpu.node, cpu.physical_core];
        topology.cpus.iter().map(row).collect()
    }

    #[test]
    fn sysfs_gives_nodes_and_siblings() {
        let files = [
            ("node/online", "0,2-3"),
            ("node/has_memory", "0,3"),
            ("node/node0/cpulist", "0-1,4-5"),
            ("node/node2/cpulist", "2-3,6-7"),
            ("node/node3/cpulist", ""),
            ("cpu/cpu1/topology/thread_siblings_list", "1,5"),
            ("cpu/cpu5/topology/thread_siblings_list", "1,5"),
            ("cpu/cpu7/topology/thread_siblings_list", "3,7"),
        ];
        let topology = described("sparse", &files, &[1, 5, 7]);
        assert_eq!(rows(&topology), [[1, 0, 1], [5, 0, 1], [7, 2, 3]]);
        assert_eq!(topology.memory_nodes, [0, 3]);
        assert!(topology.spans_nodes());
    }

    #[test]
    fn unreadable_sysfs_is_one_node_without_hyperthreads() {
        let files = [
            ("node/online", "0-99999999999"),
            ("cpu/cpu3/topology/thread_siblings_list", "two"),
        ];
        let topology = described("unreadable", &files, &[2, 3]);
        assert_eq!(rows(&topology), [[2, 0, 2], [3, 0, 3]]);
        assert!(!topology.spans_nodes());
    }
}
