//! The memory of the machine, of enclosing cgroups and of this process.

use std::fs;

/// The default `maxmemory`, as a share of available memory. The rest is left for socket buffers and
/// page tables.
const DEFAULT_SHARE_PERCENT: u64 = 80;

/// The default `maxmemory`: a share of [`available_bytes`].
pub fn default_bytes_max() -> u64 {
    available_bytes() / 100 * DEFAULT_SHARE_PERCENT
}

/// The machine's memory, or the tightest enclosing cgroup limit if that is lower.
pub fn available_bytes() -> u64 {
    let machine = total_bytes(&fs::read_to_string("/proc/meminfo").unwrap_or_default());
    let group = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let mut limits: Vec<u64> = group_limit_paths(&group)
        .iter()
        .filter_map(|path| parse_limit(&fs::read_to_string(path).ok()?))
        .collect();
    limits.extend(machine);
    limits.into_iter().min().unwrap_or(1 << 30)
}

/// Memory that can be allocated now: the minimum of the machine's available memory and the headroom
/// of each enclosing cgroup.
pub fn free_bytes() -> u64 {
    let group = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let left = |path: &String| {
        let limit = parse_limit(&fs::read_to_string(path).ok()?)?;
        let used = path
            .replace("memory.max", "memory.current")
            .replace("memory.limit_in_bytes", "memory.usage_in_bytes");
        let stat = fs::read_to_string(used.rsplit_once('/')?.0.to_owned() + "/memory.stat");
        let used: u64 = fs::read_to_string(used).ok()?.trim().parse().ok()?;
        let unused_cache = inactive_file_bytes(&stat.unwrap_or_default());
        Some(limit.saturating_sub(used.saturating_sub(unused_cache)))
    };
    let machine = line_bytes(
        &fs::read_to_string("/proc/meminfo").unwrap_or_default(),
        "MemAvailable:",
    );
    group_limit_paths(&group)
        .iter()
        .filter_map(left)
        .chain(machine)
        .min()
        .unwrap_or(u64::MAX)
}

/// The page cache that a cgroup reclaims first, from its `memory.stat`.
fn inactive_file_bytes(stat: &str) -> u64 {
    let value_of = |name: &str| {
        stat.lines()
            .find_map(|line| line.strip_prefix(name)?.parse().ok())
    };
    // Version 1 includes the descendants only in the first of these.
    value_of("total_inactive_file ")
        .or_else(|| value_of("inactive_file "))
        .unwrap_or(0)
}

/// Resident bytes of this process.
pub fn resident_bytes() -> u64 {
    let pages: Option<u64> = fs::read_to_string("/proc/self/statm")
        .ok()
        .and_then(|text| text.split_ascii_whitespace().nth(1)?.parse().ok());
    pages.unwrap_or(0) * 4096
}

/// The machine's memory.
pub fn machine_bytes() -> u64 {
    total_bytes(&fs::read_to_string("/proc/meminfo").unwrap_or_default()).unwrap_or(0)
}

fn total_bytes(meminfo: &str) -> Option<u64> {
    line_bytes(meminfo, "MemTotal:")
}

fn line_bytes(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.trim().trim_end_matches(" kB").parse::<u64>().ok()? * 1024)
}

/// The limit files of every cgroup from ours up to the root, for cgroup v1 and v2.
fn group_limit_paths(proc_self_cgroup: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for line in proc_self_cgroup.lines() {
        let mut fields = line.splitn(3, ':');
        let (Some(_), Some(controllers), Some(group)) =
            (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            "memory" => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => continue,
        };
        let mut group = group.trim_end_matches('/');
        loop {
            paths.push(format!("{root}{group}/{file}"));
            match group.rfind('/') {
                Some(end) => group = &group[..end],
                None => break,
            }
        }
    }
    paths
}

fn parse_limit(text: &str) -> Option<u64> {
    // "No limit" is "max" in v2 and a number near 2^63 in v1, which the minimum with the machine's
    // memory discards.
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_limits_of_all_enclosing_cgroups() {
        assert_eq!(
            group_limit_paths("0::/system.slice/a.service\n"),
            [
                "/sys/fs/cgroup/system.slice/a.service/memory.max",
                "/sys/fs/cgroup/system.slice/memory.max",
                "/sys/fs/cgroup/memory.max"
            ]
        );
        assert_eq!(
            group_limit_paths("4:memory:/\n3:cpu:/x\n"),
            ["/sys/fs/cgroup/memory/memory.limit_in_bytes"]
        );
        assert_eq!(parse_limit("max\n"), None);
        assert_eq!(parse_limit("1048576\n"), Some(1 << 20));
        assert_eq!(
            total_bytes("MemTotal:       16000 kB\nMemFree: 1 kB"),
            Some(16_384_000)
        );
    }
}
