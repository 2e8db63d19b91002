//! What a server and the machine below it say of themselves. Reading changes nothing; what cannot be read is not known.
//!
//! Of the machine only what concerns the server: a remote one is known by its own words alone.

use crate::ToolError;
use crate::host::Host;
use crate::info::Info;
use crate::link::{Link, WaitPolicy};
use crate::reply::{pairs, parts, text};
use crate::target::Login;
use crate::tune::{self, Matter, Needs};
use client::Endpoint;
use serde::Serialize;
use shards::wire::Value;
use std::collections::BTreeMap;
use std::fs;

const NAME: &str = "corewheel-doctor";

/// Everything that is judged.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) info: Info,
    /// `CONFIG GET *`, secrets hidden.
    pub(super) config: BTreeMap<String, String>,
    /// Whether somebody without a password is refused.
    pub(super) asks_for_password: Option<bool>,
    /// Enabled users that accept any password. Empty if `ACL LIST` is not permitted.
    pub(super) open_users: Vec<String>,
    /// Whether we came from this machine.
    pub(super) is_local: bool,
    pub(super) machine: Option<Machine>,
}

/// The machine that the server runs on.
#[derive(Debug, Default, Serialize)]
pub(super) struct Machine {
    pub(super) kernel: Option<String>,
    pub(super) processors: usize,
    /// Of the server's process.
    pub(super) files_max: Option<u64>,
    pub(super) files_open: Option<u64>,
    /// Of the control groups around the server, the tightest.
    pub(super) memory_bytes_max: Option<u64>,
    /// Whether its kernel belongs to another.
    pub(super) is_container: bool,
    /// Settings of the kernel, as `tune` sees them.
    pub(super) matters: Vec<Matter>,
    /// Below the server's directory.
    pub(super) disk: Option<Disk>,
}

/// Where files lie.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Disk {
    pub(super) filesystem: String,
    /// Whether a sync waits for a platter.
    pub(super) is_rotational: Option<bool>,
}

impl Facts {
    pub(super) fn gather(link: &mut Link, endpoint: &Endpoint, login: &Login) -> Result<Facts, ToolError> {
        let info = link.ask("INFO everything")?;
        // A user may have no right to it, and a provider may have taken it away.
        let config = link.ask("CONFIG GET *").unwrap_or(Value::Null);
        let acl = link.ask("ACL LIST").unwrap_or(Value::Null);
        Ok(Facts {
            asks_for_password: asks_for_password(endpoint, login),
            ..Facts::from_replies(&info, &config, &acl, endpoint.is_local())
        })
    }

    /// Parses the server's replies, and inspects the host if the server is local.
    pub(super) fn from_replies(info: &Value, config: &Value, acl: &Value, is_local: bool) -> Facts {
        let info = Info::parse(&text(info).unwrap_or_default());
        let config = pairs(config).map(|(name, value)| {
            let value = super::redaction::shown(&name, &text(value).unwrap_or_default());
            (name, value)
        });
        let config: BTreeMap<String, String> = config.collect();
        let machine = is_local.then(|| Machine::read(&info, config.get("dir").map(String::as_str)));
        let open_users: Vec<String> = parts(acl).iter().filter_map(|line| open_user(&text(line)?)).collect();
        let asks_for_password = (!parts(acl).is_empty()).then(|| open_users.iter().all(|name| name != "default"));
        Facts { info, config, asks_for_password, open_users, is_local, machine }
    }
}

/// Tried rather than read: users, files and settings all have a say in it.
fn asks_for_password(endpoint: &Endpoint, login: &Login) -> Option<bool> {
    let nobody = Login { user: None, password: None, tls: login.tls.clone(), db: 0 };
    let mut link = Link::connect(endpoint, &nobody, NAME, WaitPolicy::short()).ok()?;
    match link.call(&["PING"]).ok()? {
        Value::Error(text) if text.starts_with("NOAUTH") => Some(true),
        Value::Error(text) if text.starts_with("NOPERM") => Some(false),
        Value::Error(text) if text.starts_with("LOADING") => None,
        // Another reason than a missing password.
        Value::Error(_) => login.password.is_some().then_some(true),
        _ => Some(false),
    }
}

/// The name in an `ACL LIST` line, if that user can log in without a password.
fn open_user(line: &str) -> Option<String> {
    let words: Vec<&str> = line.split(' ').collect();
    let ["user", name, rules @ ..] = words.as_slice() else { return None };
    (rules.contains(&"on") && rules.contains(&"nopass")).then(|| name.escape_debug().to_string())
}

impl Machine {
    fn read(info: &Info, directory: Option<&str>) -> Machine {
        let number = |path: &str| fs::read_to_string(path).ok()?.trim().parse().ok();
        let line = |path: &str| Some(fs::read_to_string(path).ok()?.trim().to_owned());
        let process = process_folder(info);
        let of_process = |name: &str| fs::read_to_string(format!("{}/{name}", process.as_ref()?)).ok();
        let host = Host::here();
        Machine {
            kernel: line("/proc/sys/kernel/osrelease"),
            processors: std::thread::available_parallelism().map_or(0, usize::from),
            files_max: of_process("limits").and_then(|limits| files_max(&limits)),
            files_open: process.as_ref().and_then(|process| Some(fs::read_dir(format!("{process}/fd")).ok()?.count() as u64)),
            memory_bytes_max: of_process("cgroup").and_then(|groups| group_limits(&groups).iter().filter_map(|path| number(path)).min()),
            is_container: host.is_container(),
            matters: tune::matters(&host, Needs { forks: info.get("corewheel_version").is_none() }),
            // A process in a container has folders of its own.
            disk: process.as_ref().and_then(|process| disk(&fs::read_to_string(format!("{process}/mountinfo")).ok()?, directory?)),
        }
    }
}

/// `/proc/PID` of the server, if a process of that number has the server's name: one in a container has another number here.
fn process_folder(info: &Info) -> Option<String> {
    /// Longer names are cut by the kernel.
    const NAME_BYTES: usize = 15;
    let folder = format!("/proc/{}", info.count("process_id")?);
    let name = fs::read_to_string(format!("{folder}/comm")).ok()?;
    let program = info.get("executable")?.rsplit('/').next()?;
    program.starts_with(name.trim().get(..name.trim().len().min(NAME_BYTES))?).then_some(folder)
}

/// The limit that holds, out of `/proc/PID/limits`.
fn files_max(limits: &str) -> Option<u64> {
    limits.lines().find_map(|line| line.strip_prefix("Max open files"))?.split_whitespace().next()?.parse().ok()
}

/// Where limits of memory may stand: in the process's control group and all around it.
fn group_limits(groups: &str) -> Vec<String> {
    let Some(mut group) = groups.lines().find_map(|line| line.strip_prefix("0::")).map(|group| group.trim_end_matches('/')) else {
        return Vec::new();
    };
    let mut paths = Vec::new();
    while !group.is_empty() {
        paths.push(format!("/sys/fs/cgroup{group}/memory.max"));
        group = group.rsplit_once('/').map_or("", |(outer, _)| outer);
    }
    paths.push("/sys/fs/cgroup/memory.max".to_owned());
    paths
}

/// The disk below `directory`, by the mounts that its process sees.
fn disk(mounts: &str, directory: &str) -> Option<Disk> {
    let (device, filesystem) = mount_of(mounts, directory)?;
    // A partition has no queue of its own.
    let queue = |path: &str| fs::read_to_string(format!("/sys/dev/block/{device}/{path}queue/rotational")).ok();
    let is_rotational = queue("").or_else(|| queue("../")).map(|text| text.trim() == "1");
    Some(Disk { filesystem: filesystem.to_owned(), is_rotational })
}

/// Device number and kind of the innermost mount around a path.
fn mount_of<'a>(mounts: &'a str, path: &str) -> Option<(&'a str, &'a str)> {
    let around = |point: &str| point == "/" || path == point || path.strip_prefix(point).is_some_and(|rest| rest.starts_with('/'));
    mounts
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ');
            let (device, point) = (fields.nth(2)?, fields.nth(1)?);
            let filesystem = line.split_once(" - ")?.1.split(' ').next()?;
            around(point).then_some((point.len(), device, filesystem))
        })
        // Of two at the same place, the later one is seen.
        .max_by_key(|(length, ..)| *length)
        .map(|(_, device, filesystem)| (device, filesystem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_read_as_the_kernel_writes_them() {
        let limits = "Limit                     Soft Limit           Hard Limit           Units\n\
                      Max processes             1                    2                    processes\n\
                      Max open files            1024                 524288               files\n";
        assert_eq!(files_max(limits), Some(1024));
        assert_eq!(
            group_limits("0::/system.slice/a.service\n"),
            ["/sys/fs/cgroup/system.slice/a.service/memory.max", "/sys/fs/cgroup/system.slice/memory.max", "/sys/fs/cgroup/memory.max"]
        );
        assert_eq!(group_limits("0::/\n"), ["/sys/fs/cgroup/memory.max"]);
        assert_eq!(group_limits("4:memory:/x\n"), Vec::<String>::new());
    }

    #[test]
    fn the_innermost_mount_counts() {
        let mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:5 / /var/lib rw,relatime shared:3 - tmpfs tmpfs rw\n3 1 8:2 / /var/lib/x rw - xfs /dev/b rw\n";
        assert_eq!(mount_of(mounts, "/var/lib/corewheel"), Some(("0:5", "tmpfs")));
        assert_eq!(mount_of(mounts, "/var/lib/x"), Some(("8:2", "xfs")));
        assert_eq!(mount_of(mounts, "/var/library"), Some(("8:1", "ext4")));
    }
}
