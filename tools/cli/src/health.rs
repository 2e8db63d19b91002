//! Detects server problems from `INFO` and suggests a fix for each. `status`, `doctor` and the
//! console all report these.

use crate::cluster::{cell, items};
use crate::format::{bytes, percent, span};
use crate::info::Info;
use crate::reply::harmless;
use serde::Serialize;
use std::collections::BTreeMap;

/// Above this usage, keys are about to be evicted or rejected, or connections to be rejected.
const FULL: f64 = 0.9;
/// Above this utilization, a core delays its clients.
const SATURATED: f64 = 0.95;
/// A replica that has not responded for this long is lagging.
const REPLICA_LAG_S_MAX: f64 = 10.0;
/// A replica set member that is missing more log entries than this is lagging.
const MEMBER_LAG_ENTRIES_MAX: f64 = 10_000.0;
/// A gap in the archive is a problem until a new backup closes it, and at least for this long. It
/// cannot be repaired, but must be noticed.
const ARCHIVE_GAP_REPORTED_S: u64 = 86_400;

/// A health problem.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Problem {
    /// What was measured.
    pub(crate) what: String,
    /// What to do about it.
    pub(crate) fix: String,
}

pub(crate) const LOADS_FIX: &str = "start its connector, or check its log and its database; \
    `corewheel region status` shows whether the sink is suspended";

/// Whether this element of `CONNECTOR STATUS` is a read-through sink whose misses fail.
pub(crate) fn fails_loads(connector: &serde_json::Value) -> bool {
    connector["read_through"]["serves_loads"] == false
}

/// The read-through sinks in a reply to `CONNECTOR STATUS` whose misses fail.
pub(crate) fn load_problems(connectors: &serde_json::Value) -> Vec<Problem> {
    let failing = items(connectors).iter().filter(|each| fails_loads(each));
    let problem = |sink: &serde_json::Value| Problem {
        what: harmless(&format!(
            "read-through sink {} of namespace {} cannot load the keys that are not in memory",
            cell(&sink["name"]),
            cell(&sink["namespace"])
        )),
        fix: LOADS_FIX.into(),
    };
    failing.map(problem).collect()
}

pub(crate) fn problems(info: &Info) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut report = |what: String, fix: &str| {
        found.push(Problem {
            what,
            fix: fix.to_owned(),
        })
    };
    if info.is("loading", "1") {
        let done = info.get("loading_loaded_perc").unwrap_or("some");
        report(
            format!("loading data: {done} % done"),
            "wait for loading to finish; clients receive LOADING errors until then",
        );
    }
    if info.is("log_refuses_writes", "1") || info.is("aof_last_write_status", "err") {
        report(
            "writes are rejected because the WAL cannot be written".to_owned(),
            "free disk space on the data volume",
        );
    } else if info.is("log_disk_low", "1") {
        report(
            "the disk is nearly full".to_owned(),
            "free disk space on the data volume",
        );
    }
    if info.is("rdb_last_bgsave_status", "err") {
        report(
            "the last snapshot failed".to_owned(),
            "check the server log, then run BGSAVE",
        );
    }
    if info.is("archive_last_status", "err") {
        report(
            "the last archive run failed".to_owned(),
            "check the server log",
        );
    }
    if info.is("spill_status", "failing") {
        let what = "spill files cannot be written, so maxmemory-policy applies";
        report(
            what.to_owned(),
            "free disk space or replace the disk; see the server log",
        );
    }
    found.extend(archive_gap(info));
    if let Some(problem) = memory(info) {
        found.push(problem);
    }
    memory_pressure(info, &mut found);
    connections(info, &mut found);
    found.extend(configuration_problems(info));
    if info.get("replica_set_role").is_some() {
        replica_set(info, &mut found);
    } else {
        replication(info, &mut found);
    }
    found
}

/// What would fail at the next restart or change of leader. It needs the `server` and `replication`
/// sections.
pub(crate) fn configuration_problems(info: &Info) -> Vec<Problem> {
    let mut found = Vec::new();
    expired_certificates(info, &mut found);
    differing_settings(info, &mut found);
    found
}

fn differing_settings(info: &Info, found: &mut Vec<Problem>) {
    let mut settings = BTreeMap::<&str, Vec<String>>::new();
    for (_, row) in info.numbered("replica_set_difference") {
        let [setting, peer, value] =
            ["setting", "peer", "value"].map(|name| row.get(name).unwrap_or("?"));
        settings
            .entry(setting)
            .or_default()
            .push(format!("{value} at {peer}"));
    }
    for (setting, values) in settings {
        let what = format!(
            "{setting} differs between the members: {}",
            values.join(", ")
        );
        found.push(Problem {
            what,
            fix: format!(
                "give every member the same {setting}, and remove members that are gone for good"
            ),
        });
    }
    for (_, row) in info.numbered("replica_set_undersized") {
        let what = format!(
            "the member at {} cannot hold the data within its limits",
            row.get("peer").unwrap_or("?")
        );
        found.push(Problem {
            what,
            fix: "raise its maxmemory or disk-limit; until then it leads only as a last resort"
                .to_owned(),
        });
    }
}

fn archive_gap(info: &Info) -> Option<Problem> {
    let gap_ms = info
        .count("archive_last_gap_ms")
        .filter(|gap_ms| *gap_ms > 0)?;
    let now_ms = info.count("server_time_usec")? / 1000;
    let age_s = now_ms.saturating_sub(gap_ms) / 1000;
    (info.is("archive_gap_open", "1") || age_s < ARCHIVE_GAP_REPORTED_S).then(|| Problem {
        what: format!(
            "the archive has a gap: unarchived WAL was deleted {} ago",
            span(age_s)
        ),
        fix: "make the archive available; to outlast longer outages, enlarge the data volume or \
            --archive-kept-bytes"
            .to_owned(),
    })
}

/// High memory usage is a problem only if neither eviction nor spilling can free space.
fn memory(info: &Info) -> Option<Problem> {
    let used = info.counted_memory_bytes()?;
    let max = info.count("maxmemory")?;
    let share = used as f64 / max as f64;
    let limit = if info.is("spill_status", "full") {
        "--disk-limit"
    } else {
        "maxmemory"
    };
    if info.is("memory_full", "1") {
        let what = format!(
            "memory is full ({} of {}), so writes are rejected",
            bytes(used),
            bytes(max)
        );
        let policy = info.get("maxmemory_policy").unwrap_or_default();
        let fix = if policy.starts_with("allkeys-") {
            format!("raise {limit}; no key is left that {policy} can evict")
        } else {
            format!("raise {limit}, delete data, or choose a maxmemory-policy that can evict")
        };
        return Some(Problem { what, fix });
    }
    // Compression holds memory at 15/16 of the limit for as long as it finds values.
    let is_compressing = info
        .count("compressed_values")
        .is_some_and(|count| count > 0);
    let share_max = if is_compressing { 0.96 } else { FULL };
    if max == 0
        || share < share_max
        || !info.is("maxmemory_policy", "noeviction")
        || info.is("spill_status", "ok")
    {
        return None;
    }
    let what = format!(
        "memory is {} full ({} of {}) and eviction is disabled",
        percent(share),
        bytes(used),
        bytes(max)
    );
    Some(Problem {
        what,
        fix: format!("raise {limit}, set TTLs, or CONFIG SET maxmemory-policy allkeys-adaptive"),
    })
}

fn memory_pressure(info: &Info, found: &mut Vec<Problem>) {
    if let Some(count) = info
        .count("memory_full_namespaces")
        .filter(|count| *count > 0)
    {
        let what = format!("{count} namespace(s) reject writes at their memory quota");
        found.push(Problem {
            what,
            fix: "find them with NAMESPACE LIST, then raise max-memory or delete data".to_owned(),
        });
    }
    if let Some(count) = info.count("timers_deferred").filter(|count| *count > 0) {
        let what = format!("{count} state machine timeout(s) or cron schedule(s) wait for memory");
        found.push(Problem {
            what,
            fix: "raise the memory limit, drain job queues, or compact history".to_owned(),
        });
    }
}

fn connections(info: &Info, found: &mut Vec<Problem>) {
    if let (Some(clients), Some(max)) =
        (info.number("connected_clients"), info.number("maxclients"))
        && clients >= max * FULL
    {
        let what = format!("{clients} of {max} client connections are in use");
        found.push(Problem {
            what,
            fix: "check CLIENT LIST for leaked connections, or raise maxclients".to_owned(),
        });
    }
    let saturated: Vec<String> = info
        .numbered("core")
        .filter(|(_, row)| {
            row.number("utilisation")
                .is_some_and(|busy| busy >= SATURATED)
        })
        .map(|(core, _)| core.to_string())
        .collect();
    if !saturated.is_empty() {
        let what = format!("CPU is saturated on core {}", saturated.join(", "));
        let fix =
            "find expensive commands with `corewheel top`; add cores if all are busy".to_owned();
        found.push(Problem { what, fix });
    }
}

/// The remedy for a certificate that expires.
pub(crate) const RENEW_CERTIFICATE: &str =
    "replace its files with renewed ones; the server reloads them";

/// The setting of each certificate, and the seconds until it expires by the server's clock.
pub(crate) fn certificate_lifetimes(info: &Info) -> impl Iterator<Item = (&str, f64)> {
    let now_s = info.number("server_time_usec").map(|now_us| now_us / 1e6);
    info.numbered("certificate")
        .filter_map(move |(_, row)| Some((row.get("setting")?, row.number("expires_at")? - now_s?)))
}

fn expired_certificates(info: &Info, found: &mut Vec<Problem>) {
    for (setting, _) in certificate_lifetimes(info).filter(|(_, left_s)| *left_s <= 0.0) {
        let what = format!("the certificate in {setting} has expired, so new TLS connections fail");
        found.push(Problem {
            what,
            fix: RENEW_CERTIFICATE.to_owned(),
        });
    }
    for (_, row) in info.numbered("replica_set_expired_certificate") {
        let what = format!(
            "a certificate of the member at {} has expired",
            row.get("peer").unwrap_or("?")
        );
        found.push(Problem {
            what,
            fix: RENEW_CERTIFICATE.to_owned(),
        });
    }
}

fn replication(info: &Info, found: &mut Vec<Problem>) {
    if info.is("master_link_status", "down") {
        let leader = format!(
            "{}:{}",
            info.get("master_host").unwrap_or("?"),
            info.get("master_port").unwrap_or("?")
        );
        found.push(Problem {
            what: format!("the link to the primary at {leader} is down"),
            fix: "check that the primary is reachable and that the credentials and TLS settings \
                match"
                .to_owned(),
        });
    }
    let skipped = info.get("replica_skipped_writes");
    if let Some(count) = skipped.filter(|count| *count != "0") {
        found.push(Problem {
            what: format!("this replica differs from its primary: skipped writes: {count}"),
            fix: "do not promote it before you have read the log, which names each kind of \
                command or key that was skipped"
                .to_owned(),
        });
    }
    for (_, row) in info.numbered("slave") {
        let name = format!(
            "{}:{}",
            row.get("ip").unwrap_or("?"),
            row.get("port").unwrap_or("?")
        );
        let lag = row.number("lag").unwrap_or(0.0);
        if row.get("state").is_some_and(|state| state == "online") && lag > REPLICA_LAG_S_MAX {
            found.push(Problem {
                what: format!("the replica at {name} has not responded for {lag} s"),
                fix:
                    "check that the replica is running and that the network can sustain the write \
                     rate"
                        .to_owned(),
            });
        }
    }
}

fn replica_set(info: &Info, found: &mut Vec<Problem>) {
    let mut report = |what: String, fix: &str| {
        found.push(Problem {
            what,
            fix: fix.to_owned(),
        })
    };
    let field = |name: &str| info.get(&format!("replica_set_{name}")).unwrap_or_default();
    if field("role") == "removed" {
        return report(
            "this node was removed from its replica set".to_owned(),
            "stop it; to rejoin, start it with an empty directory",
        );
    }
    if info.is("sharding_own_group_removed", "1") {
        return report(
            "this node's group was removed from the cluster".to_owned(),
            "stop it; to rejoin, start it with an empty directory",
        );
    }
    let members = || {
        info.numbered("replica_set_member")
            .map(|(_, member)| member)
    };
    let is_listed = members().any(|member| {
        member.get("id") == Some(field("node_id"))
            && member.get("problem").is_some_and(|code| code != "none")
    });
    if !field("problem").is_empty() && !is_listed {
        report(
            format!("replication is blocked: {}", field("problem")),
            "check the server log",
        );
    }
    if field("leader").is_empty() {
        report(
            format!(
                "there is no leader: {} of {} voters are reachable",
                field("voters_alive"),
                field("voters")
            ),
            "restore a majority; if it is permanently lost, see `corewheel cluster force-recover`",
        );
    }
    if field("voters") == "2" {
        report(
            "with two voters, the failure of either stops the replica set".to_owned(),
            "add a third node with --join",
        );
    }
    let witnesses = members()
        .filter(|member| member.get("copy") == Some("witness"))
        .count();
    if witnesses > 0 && members().count() == witnesses + 1 {
        report(
            "only one member holds data, so its restart loses all values".to_owned(),
            "add a member without --witness",
        );
    }
    for (_, group) in info.numbered("sharding_group") {
        if group.get("up") == Some("0") {
            report(
                format!(
                    "group {} has no reachable leader",
                    group.get("name").unwrap_or("?")
                ),
                "run `corewheel cluster status` on its nodes",
            );
        }
    }
    for member in members() {
        let peer = member.get("peer").unwrap_or("?");
        let lag = member.number("lag_entries").unwrap_or(0.0);
        if let Some(health) = member.get("health").filter(|health| *health != "alive") {
            report(
                format!("the member at {peer} is {health}"),
                "restart it, or replace it and run `corewheel cluster remove`",
            );
        } else if let Some((what, fix)) = member.get("problem").and_then(member_problem) {
            report(format!("the member at {peer} {what}"), fix);
        } else if matches!(member.get("copy"), Some("empty" | "syncing")) {
            report(
                format!("the member at {peer} has no whole copy of the data yet"),
                "wait for its full sync before you restart another member",
            );
        } else if lag > MEMBER_LAG_ENTRIES_MAX {
            report(
                format!("the member at {peer} is {lag} log entries behind"),
                "check its disk and its network",
            );
        }
    }
}

/// The symptom and the remedy for a member's `problem` field.
fn member_problem(code: &str) -> Option<(&'static str, &'static str)> {
    Some(match code {
        "none" => return None,
        "second_set" => (
            "has founded a second replica set",
            "stop it, empty its data directory and start it with --join",
        ),
        "disk_full" => ("has a full disk", "free space on its data volume"),
        "disk_stalled" => (
            "has a disk that does not complete writes",
            "check its data volume, or replace the node",
        ),
        "core_stalled" => (
            "has a core that is stuck or busy with one command",
            "run SCRIPT KILL on it, or restart it",
        ),
        "replay_stalled" => (
            "does not replay the log",
            "run SCRIPT KILL on it, or restart it",
        ),
        "commit_stalled" => (
            "leads but does not commit writes",
            "check the other members and the network between them",
        ),
        "wrong_clock" => (
            "has a clock that is far from the others",
            "correct its system clock; it cannot lead until then",
        ),
        "shifted_clock" => (
            "expires keys by a clock that is ahead",
            "correct all system clocks, then run `corewheel cluster reset-clock`",
        ),
        "damaged_snapshot" => (
            "has a damaged snapshot",
            "check its disk, and its log for why no new snapshot was written",
        ),
        "lagging" => (
            "is catching up with the leader",
            "wait; if it lasts, check its disk, its CPU and its network",
        ),
        "learner" => (
            "is not a voter yet",
            "wait until it has caught up before you restart another node",
        ),
        _ => ("cannot serve", "check its log"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(fields: &str, expected: &[&str]) {
        let found = problems(&Info::parse(&fields.replace(' ', "\n")));
        let found: Vec<&str> = found.iter().map(|problem| problem.what.as_str()).collect();
        assert_eq!(found, expected, "{fields}");
    }

    #[test]
    fn replica_set_problems() {
        let healthy = "replica_set_role:follower replica_set_leader:1";
        check(
            &format!(
                "{healthy} replica_set_voters:3 replica_set_member0:peer=a:1,health=alive,\
                 lag_entries=9"
            ),
            &[],
        );
        check(
            &format!("{healthy} replica_set_voters:2"),
            &["with two voters, the failure of either stops the replica set"],
        );
        check(
            &format!(
                "{healthy} replica_set_member0:peer=a:1,copy=whole \
                 replica_set_member1:peer=b:1,copy=witness"
            ),
            &["only one member holds data, so its restart loses all values"],
        );
        check(
            &format!("{healthy} replica_set_member0:peer=a:1,health=alive,problem=none"),
            &[],
        );
        check(
            &format!(
                "{healthy} replica_set_node_id:7 replica_set_problem:full \
                 replica_set_member0:id=7,peer=a:1,problem=disk_full"
            ),
            &["the member at a:1 has a full disk"],
        );
        check(
            &format!("{healthy} replica_set_member0:peer=a:1,problem=from_a_later_release"),
            &["the member at a:1 cannot serve"],
        );
        check(
            &format!("{healthy} replica_set_member0:peer=a:1,health=dead"),
            &["the member at a:1 is dead"],
        );
        check(
            &format!("{healthy} replica_set_member0:peer=a:1,lag_entries=10001"),
            &["the member at a:1 is 10001 log entries behind"],
        );
        check(
            "replica_set_role:follower replica_set_voters:3 replica_set_voters_alive:1 \
             master_link_status:down",
            &["there is no leader: 1 of 3 voters are reachable"],
        );
    }

    #[test]
    fn an_archive_gap_is_reported_for_a_day_and_while_it_is_open() {
        check(
            "archive_last_gap_ms:1000 archive_gap_open:1 server_time_usec:86401000000",
            &["the archive has a gap: unarchived WAL was deleted 1 day ago"],
        );
        check(
            "archive_last_gap_ms:1000 server_time_usec:61000000",
            &["the archive has a gap: unarchived WAL was deleted 1 minute ago"],
        );
        check("archive_last_gap_ms:1000 server_time_usec:86401000000", &[]);
        check("archive_last_gap_ms:0 server_time_usec:61000000", &[]);
    }

    #[test]
    fn healthy_server_has_no_problems() {
        check(
            "loading:0 used_memory:10 maxmemory:100 maxmemory_policy:noeviction \
             core0:utilisation=0.9 slave0:state=online,lag=1",
            &[],
        );
        check(
            "used_memory:99 maxmemory:100 maxmemory_policy:allkeys-lru",
            &[],
        );
        check(
            "used_memory:99 mem_not_counted_for_evict:50 maxmemory:100 maxmemory_policy:noeviction",
            &[],
        );
        check(
            "used_memory:99 maxmemory:0 maxmemory_policy:noeviction",
            &[],
        );
        check(
            "used_memory:99 maxmemory:100 maxmemory_policy:noeviction spill_status:ok",
            &[],
        );
        check(
            "used_memory:94 maxmemory:100 maxmemory_policy:noeviction compressed_values:1",
            &[],
        );
        check("", &[]);
    }

    #[test]
    fn problems_include_measured_values() {
        check(
            "loading:1 loading_loaded_perc:42.00",
            &["loading data: 42.00 % done"],
        );
        check(
            "log_refuses_writes:1 log_disk_low:1",
            &["writes are rejected because the WAL cannot be written"],
        );
        check(
            "spill_status:failing",
            &["spill files cannot be written, so maxmemory-policy applies"],
        );
        check("log_disk_low:1", &["the disk is nearly full"]);
        check("rdb_last_bgsave_status:err", &["the last snapshot failed"]);
        check("archive_last_status:err", &["the last archive run failed"]);
        check(
            "used_memory:95 maxmemory:100 maxmemory_policy:noeviction",
            &["memory is 95 % full (95 B of 100 B) and eviction is disabled"],
        );
        check(
            "used_memory:101 maxmemory:100 maxmemory_policy:allkeys-lru memory_full:1",
            &["memory is full (101 B of 100 B), so writes are rejected"],
        );
        check(
            "memory_full_namespaces:2 timers_deferred:7",
            &[
                "2 namespace(s) reject writes at their memory quota",
                "7 state machine timeout(s) or cron schedule(s) wait for memory",
            ],
        );
        check(
            "connected_clients:9 maxclients:10",
            &["9 of 10 client connections are in use"],
        );
        check(
            "core0:utilisation=0.99 core1:utilisation=0.1 core2:utilisation=1.0",
            &["CPU is saturated on core 0, 2"],
        );
        check(
            "master_link_status:down master_host:h master_port:1",
            &["the link to the primary at h:1 is down"],
        );
        check(
            "replica_skipped_writes:3",
            &["this replica differs from its primary: skipped writes: 3"],
        );
        check(
            "slave0:ip=r,port=2,state=online,lag=11",
            &["the replica at r:2 has not responded for 11 s"],
        );
        check("slave0:ip=r,port=2,state=send_bulk,lag=11", &[]);
    }
}
