//! Collects facts about a server and its host. Collection is read-only, and anything unreadable is
//! left unknown.
//!
//! Only host details that affect the server are collected. A remote server is described only by its
//! own replies.

use crate::ToolError;
use crate::host::Host;
use crate::info::Info;
use crate::link::{Link, WaitPolicy};
use crate::reply::{pairs, parts, text};
use crate::tune::{self, ServerProfile, TunerResult};
use client::Endpoint;
use client::target::Login;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs;
use wire::{Code, Value};

const NAME: &str = "corewheel-doctor";

/// The input to the checks.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) info: Info,
    /// `CONFIG GET *`, secrets hidden.
    pub(super) config: BTreeMap<String, String>,
    /// Whether the server rejects unauthenticated clients.
    pub(super) requires_password: Option<bool>,
    /// Enabled users that accept any password. Empty if `ACL LIST` is not permitted.
    pub(super) open_users: Vec<String>,
    /// The reply to `REGION STATUS ALL`; null if it is unavailable.
    pub(super) namespaces: serde_json::Value,
    /// The reply to `CONNECTOR STATUS ALL`; null if it is unavailable.
    pub(super) connectors: serde_json::Value,
    pub(super) compression: Option<super::compression::Estimate>,
    /// Whether the server runs on this host.
    pub(super) is_local: bool,
    pub(super) machine: Option<Machine>,
}

/// The machine that the server runs on.
#[derive(Debug, Default, Serialize)]
pub(super) struct Machine {
    pub(super) kernel: Option<String>,
    pub(super) processors: usize,
    /// The server process's open file limit.
    pub(super) files_max: Option<u64>,
    /// The hard limit, up to which the server raises it.
    pub(super) files_hard_max: Option<u64>,
    pub(super) files_open: Option<u64>,
    /// The lowest memory limit of the server's cgroup and its ancestors.
    pub(super) memory_bytes_max: Option<u64>,
    /// Whether this is a container, which shares the host's kernel.
    pub(super) is_container: bool,
    /// Kernel settings, as evaluated by `tune`.
    pub(super) matters: Vec<TunerResult>,
    /// The disk that holds the data directory.
    pub(super) disk: Option<Disk>,
}

/// A file system and its block device.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Disk {
    pub(super) filesystem: String,
    /// Whether the device is a spinning disk.
    pub(super) is_rotational: Option<bool>,
}

impl Facts {
    pub(super) fn gather(
        link: &mut Link,
        endpoint: &Endpoint,
        login: &Login,
    ) -> Result<Facts, ToolError> {
        let info = link.ask("INFO everything")?;
        // The user may lack permission for these commands, or a hosting provider may have disabled
        // them.
        let config = link.ask("CONFIG GET *").unwrap_or(Value::Null);
        let acl = link.ask("ACL LIST").unwrap_or(Value::Null);
        let facts = Facts::from_replies(&info, &config, &acl, endpoint.is_local());
        let is_corewheel = facts.info.get("corewheel_version").is_some();
        let status = |request| {
            let reply = is_corewheel.then(|| json_status(endpoint, login, request));
            reply.flatten().unwrap_or_default()
        };
        Ok(Facts {
            requires_password: requires_password(endpoint, login),
            compression: super::compression::estimate(link, &facts.info),
            namespaces: status("REGION STATUS ALL"),
            connectors: status("CONNECTOR STATUS ALL"),
            ..facts
        })
    }

    /// Parses the server's replies, and inspects the host if the server is local.
    pub(super) fn from_replies(info: &Value, config: &Value, acl: &Value, is_local: bool) -> Facts {
        let info = Info::parse(&text(info).unwrap_or_default());
        let config = pairs(config).map(|(name, value)| {
            let value = super::redaction::redact(&name, &text(value).unwrap_or_default());
            (name, value)
        });
        let config: BTreeMap<String, String> = config.collect();
        let machine = is_local.then(|| Machine::read(&info, config.get("dir").map(String::as_str)));
        let open_users: Vec<String> = parts(acl)
            .iter()
            .filter_map(|line| open_user(&text(line)?))
            .collect();
        let requires_password =
            (!parts(acl).is_empty()).then(|| open_users.iter().all(|name| name != "default"));
        Facts {
            info,
            config,
            requires_password,
            open_users,
            is_local,
            machine,
            ..Facts::default()
        }
    }
}

/// Uses its own connection, because the request times out while a group has no leader.
fn json_status(endpoint: &Endpoint, login: &Login, request: &str) -> Option<serde_json::Value> {
    let mut link = Link::connect(endpoint, login, NAME, WaitPolicy::short()).ok()?;
    serde_json::from_str(&text(&link.ask(request).ok()?)?).ok()
}

/// Tests with an unauthenticated connection, because ACL users, files and settings all affect the
/// answer.
fn requires_password(endpoint: &Endpoint, login: &Login) -> Option<bool> {
    let anonymous = Login {
        tls: login.tls.clone(),
        ..Login::default()
    };
    let mut link = Link::connect(endpoint, &anonymous, NAME, WaitPolicy::short()).ok()?;
    match link.call(&["PING"]).ok()? {
        Value::Error(text) if Code::of(&text) == Code::NoAuth => Some(true),
        Value::Error(text) if Code::of(&text) == Code::NoPerm => Some(false),
        Value::Error(text) if Code::of(&text) == Code::Loading => None,
        // An error unrelated to a missing password.
        Value::Error(_) => login.password.is_some().then_some(true),
        _ => Some(false),
    }
}

/// The name in an `ACL LIST` line, if that user can log in without a password.
fn open_user(line: &str) -> Option<String> {
    let words: Vec<&str> = line.split(' ').collect();
    let ["user", name, rules @ ..] = words.as_slice() else {
        return None;
    };
    (rules.contains(&"on") && rules.contains(&"nopass")).then(|| name.escape_debug().to_string())
}

impl Machine {
    fn read(info: &Info, directory: Option<&str>) -> Machine {
        let number = |path: &str| fs::read_to_string(path).ok()?.trim().parse().ok();
        let line = |path: &str| Some(fs::read_to_string(path).ok()?.trim().to_owned());
        let process = process_folder(info);
        let of_process =
            |name: &str| fs::read_to_string(format!("{}/{name}", process.as_ref()?)).ok();
        let host = Host::local();
        Machine {
            kernel: line("/proc/sys/kernel/osrelease"),
            processors: std::thread::available_parallelism().map_or(0, usize::from),
            files_max: of_process("limits")
                .and_then(|limits| file_limits(&limits))
                .map(|(soft, _)| soft),
            files_hard_max: of_process("limits")
                .and_then(|limits| file_limits(&limits))
                .map(|(_, hard)| hard),
            files_open: process.as_ref().and_then(|process| {
                Some(fs::read_dir(format!("{process}/fd")).ok()?.count() as u64)
            }),
            memory_bytes_max: of_process("cgroup").and_then(|groups| {
                cgroup_limit_paths(&groups)
                    .iter()
                    .filter_map(|path| number(path))
                    .min()
            }),
            is_container: host.is_container(),
            matters: tune::inspect_all(
                &host,
                ServerProfile {
                    forks: info.get("corewheel_version").is_none(),
                },
            ),
            // A containerized process has its own mount namespace.
            disk: process.as_ref().and_then(|process| {
                disk(
                    &fs::read_to_string(format!("{process}/mountinfo")).ok()?,
                    directory?,
                )
            }),
        }
    }
}

/// Returns the server's `/proc/PID` if that process has the server's name. A containerized server
/// reports a PID from another namespace.
fn process_folder(info: &Info) -> Option<String> {
    /// The kernel truncates longer names.
    const NAME_BYTES: usize = 15;
    let folder = format!("/proc/{}", info.count("process_id")?);
    let name = fs::read_to_string(format!("{folder}/comm")).ok()?;
    let program = info.get("executable")?.rsplit('/').next()?;
    program
        .starts_with(name.trim().get(..name.trim().len().min(NAME_BYTES))?)
        .then_some(folder)
}

/// Parses the soft and the hard open file limit from `/proc/PID/limits`.
fn file_limits(limits: &str) -> Option<(u64, u64)> {
    let mut words = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max open files"))?
        .split_whitespace();
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

/// Paths of the memory limits of the process's cgroup and its ancestors.
fn cgroup_limit_paths(groups: &str) -> Vec<String> {
    let Some(mut group) = groups
        .lines()
        .find_map(|line| line.strip_prefix("0::"))
        .map(|group| group.trim_end_matches('/'))
    else {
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

/// Finds the disk that holds `directory`, using the server process's mounts.
fn disk(mounts: &str, directory: &str) -> Option<Disk> {
    let (device, filesystem) = mount_of(mounts, directory)?;
    // A partition has no `queue` directory, so fall back to its parent device.
    let queue = |path: &str| {
        fs::read_to_string(format!("/sys/dev/block/{device}/{path}queue/rotational")).ok()
    };
    let is_rotational = queue("")
        .or_else(|| queue("../"))
        .map(|text| text.trim() == "1");
    Some(Disk {
        filesystem: filesystem.to_owned(),
        is_rotational,
    })
}

/// Device number and file system type of the innermost mount that contains `path`.
fn mount_of<'a>(mounts: &'a str, path: &str) -> Option<(&'a str, &'a str)> {
    let contains_path = |point: &str| {
        point == "/"
            || path == point
            || path
                .strip_prefix(point)
                .is_some_and(|rest| rest.starts_with('/'))
    };
    mounts
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ');
            let device = fields.nth(2)?;
            let point = fields.nth(1)?;
            let filesystem = line.split_once(" - ")?.1.split(' ').next()?;
            contains_path(point).then_some((point.len(), device, filesystem))
        })
        // Of two mounts at the same point, the later one is visible.
        .max_by_key(|(length, ..)| *length)
        .map(|(_, device, filesystem)| (device, filesystem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_and_cgroup_limits() {
        let limits = "Limit                     Soft Limit           Hard Limit           Units\n\
            Max processes             1                    2                    processes\n\
            Max open files            1024                 524288               files\n";
        assert_eq!(file_limits(limits), Some((1024, 524_288)));
        assert_eq!(
            cgroup_limit_paths("0::/system.slice/a.service\n"),
            [
                "/sys/fs/cgroup/system.slice/a.service/memory.max",
                "/sys/fs/cgroup/system.slice/memory.max",
                "/sys/fs/cgroup/memory.max"
            ]
        );
        assert_eq!(cgroup_limit_paths("0::/\n"), ["/sys/fs/cgroup/memory.max"]);
        assert_eq!(cgroup_limit_paths("4:memory:/x\n"), Vec::<String>::new());
    }

    #[test]
    fn selects_innermost_mount() {
        let mounts = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
            2 1 0:5 / /var/lib rw,relatime shared:3 - tmpfs tmpfs rw\n\
            3 1 8:2 / /var/lib/x rw - xfs /dev/b rw\n";
        assert_eq!(
            mount_of(mounts, "/var/lib/corewheel"),
            Some(("0:5", "tmpfs"))
        );
        assert_eq!(mount_of(mounts, "/var/lib/x"), Some(("8:2", "xfs")));
        assert_eq!(mount_of(mounts, "/var/library"), Some(("8:1", "ext4")));
    }
}
