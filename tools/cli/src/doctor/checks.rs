//! The diagnostic checks. Each maps collected facts to a finding with the measured value, the
//! reason it matters and a fix.

use super::facts::{Disk, Facts, Machine};
use crate::format::{bytes, percent, span};
use crate::health::{RENEW_CERTIFICATE, certificate_lifetimes, problems};
use crate::tune::{State, TunerResult};
use serde::Serialize;

/// Severity of a finding, in ascending order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Good,
    /// The server works, but could be improved.
    Advice,
    /// The server is failing, or will fail.
    Bad,
}

/// The result of one check.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) check: &'static str,
    pub(super) verdict: Verdict,
    pub(super) measured: String,
    /// Why it matters; empty if the verdict is good.
    pub(super) reason: String,
    /// The command to run or the setting to change.
    pub(super) fix: String,
}

pub(super) fn good(check: &'static str, measured: impl Into<String>) -> Option<Finding> {
    Some(Finding {
        check,
        verdict: Verdict::Good,
        measured: measured.into(),
        reason: String::new(),
        fix: String::new(),
    })
}

pub(super) fn finding(
    check: &'static str,
    verdict: Verdict,
    measured: impl Into<String>,
    reason: &str,
    fix: impl Into<String>,
) -> Option<Finding> {
    Some(Finding {
        check,
        verdict,
        measured: measured.into(),
        reason: reason.to_owned(),
        fix: fix.into(),
    })
}

/// Runs all checks, skipping those whose inputs are unavailable.
pub(super) fn examine(facts: &Facts) -> Vec<Finding> {
    let checks = [
        backend,
        memory_limit,
        cold_data,
        super::compression::examine,
        access,
        certificates,
        durability,
        files,
    ];
    let now = problems(&facts.info).into_iter().map(|problem| Finding {
        check: "health",
        verdict: Verdict::Bad,
        measured: problem.what,
        reason: "This is affecting the server now.".to_owned(),
        fix: problem.fix,
    });
    now.chain(checks.iter().filter_map(|check| check(facts)))
        .chain(super::regions::examine(facts))
        .chain(super::connectors::examine(facts))
        .chain(machine(facts))
        .collect()
}

/// Redis and its derivatives fork to save, so they need different host settings.
fn is_corewheel(facts: &Facts) -> bool {
    facts.info.get("corewheel_version").is_some()
}

fn backend(facts: &Facts) -> Option<Finding> {
    let backend = facts.info.get("io_backend")?;
    match facts.info.get("io_stepped_down") {
        Some(why) if why != "none" => {
            let fix = "resolve the cause above, then restart the server";
            finding(
                "io backend",
                Verdict::Advice,
                backend,
                &format!("{why}."),
                fix,
            )
        }
        _ if backend == "epoll" => {
            let reason = "epoll was selected explicitly; io_uring needs fewer system calls.";
            finding(
                "io backend",
                Verdict::Advice,
                backend,
                reason,
                "start the server without `--io epoll`",
            )
        }
        _ => good("io backend", backend),
    }
}

fn memory_limit(facts: &Facts) -> Option<Finding> {
    /// Leaves headroom for kernel buffers and page tables.
    const SHARE_MAX: f64 = 0.9;
    const CHECK: &str = "memory limit";
    let max = facts.info.count("maxmemory")?;
    let group = facts
        .machine
        .as_ref()
        .and_then(|machine| machine.memory_bytes_max);
    let limits = [
        facts.info.count("available_memory"),
        facts.info.count("total_system_memory"),
        group,
    ];
    let available = limits
        .into_iter()
        .flatten()
        .filter(|bytes| *bytes > 0)
        .min()?;
    let wanted = available / 10 * 8;
    let fix = format!("CONFIG SET maxmemory {wanted}, and update the configuration file");
    if max == 0 {
        let reason =
            "Without maxmemory, the server never evicts keys and the OOM killer may terminate it.";
        return finding(
            CHECK,
            Verdict::Advice,
            format!("no limit, {} available", bytes(available)),
            reason,
            fix,
        );
    }
    let measured = format!(
        "maxmemory {} of {} ({})",
        bytes(max),
        bytes(available),
        percent(max as f64 / available as f64)
    );
    if max as f64 > available as f64 * SHARE_MAX {
        return finding(
            CHECK,
            Verdict::Bad,
            measured,
            "The OOM killer may terminate the server before it reaches maxmemory.",
            fix,
        );
    }
    good(CHECK, measured)
}

fn cold_data(facts: &Facts) -> Option<Finding> {
    /// About twenty times the latency of a local SSD.
    const SLOW_READ_US: u64 = 5000;
    /// Fewer reads are not representative of the disk or the workload.
    const READS_MIN: u64 = 1000;
    const CHECK: &str = "cold data";
    let status = facts.info.get("spill_status")?;
    let count = |name| facts.info.count(name).unwrap_or(0);
    let live = count("spill_live_bytes");
    let capacity = count("spill_capacity_bytes");
    let reads = count("spill_reads");
    let measured = format!(
        "{} of {} on disk, {} in memory; read p50 {} µs, p99 {} µs; write amplification {}",
        bytes(live),
        bytes(capacity),
        bytes(count("used_memory")),
        count("spill_read_p50_usec"),
        count("spill_read_p99_usec"),
        facts.info.get("spill_write_amplification")?
    );
    if status == "failing" {
        // That is a health problem.
        return None;
    }
    let (verdict, reason, fix) = if count("spill_damaged_keys") > 0 {
        (
            Verdict::Bad,
            "Cold values were unreadable, so their keys were evicted.",
            "check or replace the disk; see the server log",
        )
    } else if live >= capacity / 10 * 9 {
        (
            Verdict::Advice,
            "When this space is used up, maxmemory-policy applies.",
            "restart with a higher --disk-limit",
        )
    } else if status == "ok" && facts.info.is("memory_full", "1") {
        (
            Verdict::Advice,
            "Memory is full of data that cannot move to disk, such as keys, small values, streams \
             and collections above 4 MiB.",
            "split the collections that `corewheel cli --memkeys` finds, or raise maxmemory",
        )
    } else if reads >= READS_MIN && count("spill_read_p50_usec") > SLOW_READ_US {
        (
            Verdict::Advice,
            "Reads of cold data are slow.",
            "put the data directory on a local SSD, or raise maxmemory",
        )
    } else if count("spill_blocking_reads") >= READS_MIN.max(reads) {
        (
            Verdict::Advice,
            "Most reads of cold data stop their core.",
            "declare the keys of scripts, or raise maxmemory",
        )
    } else {
        return good(CHECK, measured);
    };
    finding(CHECK, verdict, measured, reason, fix)
}

/// The certificate that expires next. Those that have expired are health problems.
fn certificates(facts: &Facts) -> Option<Finding> {
    const WARNING_S: f64 = 7.0 * 86_400.0;
    const CHECK: &str = "certificates";
    let valid = certificate_lifetimes(&facts.info).filter(|(_, left_s)| *left_s > 0.0);
    let (setting, left_s) = valid.min_by(|(_, one), (_, other)| one.total_cmp(other))?;
    let measured = format!(
        "the certificate in {setting} expires in {}",
        span(left_s as u64)
    );
    if left_s < WARNING_S {
        return finding(
            CHECK,
            Verdict::Advice,
            measured,
            "New TLS connections will then fail.",
            RENEW_CERTIFICATE,
        );
    }
    good(CHECK, measured)
}

/// Whether every TCP port requires a client certificate. Only Corewheel has `http-plain`.
fn requires_certificates(facts: &Facts) -> bool {
    let [port, tls_port, clients, http_plain] =
        ["port", "tls-port", "tls-auth-clients", "http-plain"]
            .map(|name| facts.config.get(name).map(String::as_str));
    port == Some("0")
        && tls_port.is_some_and(|port| port != "0")
        && clients == Some("yes")
        && http_plain.is_none_or(|value| value == "off")
}

fn access(facts: &Facts) -> Option<Finding> {
    const CHECK: &str = "access";
    let has_password = facts.requires_password?;
    let bind = facts.config.get("bind").map_or("", String::as_str);
    let is_loopback = |address: &str| {
        matches!(address.trim_start_matches('-'), "::1" | "localhost")
            || address.trim_start_matches('-').starts_with("127.")
    };
    let is_open = if bind.is_empty() {
        !facts.is_local
    } else {
        !bind.split_whitespace().all(is_loopback)
    };
    let is_protected = facts
        .config
        .get("protected-mode")
        .is_some_and(|mode| mode == "yes")
        && facts.is_local;
    let listening = if bind.is_empty() {
        "unknown addresses".to_owned()
    } else {
        bind.to_owned()
    };
    match (has_password, is_open) {
        _ if requires_certificates(facts) && (!has_password || !facts.open_users.is_empty()) => {
            good(CHECK, format!("client certificate required on {listening}"))
        }
        (true, _) if !facts.open_users.is_empty() => {
            let found = format!(
                "password required on {listening}, except for {}",
                facts.open_users.join(", ")
            );
            let reason = "Anyone who can connect can log in as a `nopass` user.";
            let fix = "run `ACL SETUSER NAME >PASSWORD`";
            if is_open {
                finding(CHECK, Verdict::Bad, found, reason, fix)
            } else {
                good(CHECK, found)
            }
        }
        (true, _) => good(CHECK, format!("password required on {listening}")),
        (false, true) if !is_protected => {
            let reason = "Anyone who can connect can read, modify and delete all data.";
            let fix = if is_corewheel(facts) {
                "start the server with `--requirepass-file FILE`, or with `--bind 127.0.0.1`"
            } else {
                "set requirepass, or bind 127.0.0.1"
            };
            finding(
                CHECK,
                Verdict::Bad,
                format!("no password on {listening}"),
                reason,
                fix,
            )
        }
        (false, _) => good(
            CHECK,
            format!("no password, local connections only on {listening}"),
        ),
    }
}

fn durability(facts: &Facts) -> Option<Finding> {
    const CHECK: &str = "durability";
    let policy = facts.info.get("durability").or_else(|| {
        facts
            .info
            .is("aof_enabled", "1")
            .then_some("append-only file")
    })?;
    if policy == "none" {
        return good(CHECK, "none: data is lost on restart");
    }
    let Some(Disk {
        filesystem,
        is_rotational,
    }) = facts
        .machine
        .as_ref()
        .and_then(|machine| machine.disk.as_ref())
    else {
        return good(CHECK, policy);
    };
    let measured = format!("{policy} on {filesystem}");
    let dir = facts
        .config
        .get("dir")
        .map_or("the data directory", String::as_str);
    match filesystem.as_str() {
        "tmpfs" | "ramfs" => {
            let reason = "This file system is in memory, so data is lost on reboot.";
            finding(
                CHECK,
                Verdict::Bad,
                measured,
                reason,
                format!(
                    "stop the server, copy {dir} to persistent storage, and restart with the new \
                     `--dir`"
                ),
            )
        }
        "overlay" => {
            let reason = "This is the container's writable layer, so data is lost when the \
                container is replaced.";
            finding(
                CHECK,
                Verdict::Bad,
                measured,
                reason,
                format!("mount a volume at {dir}"),
            )
        }
        _ if *is_rotational == Some(true) && policy.contains("batch") => {
            let reason = "Each write waits several milliseconds for fsync on a rotational disk.";
            finding(
                CHECK,
                Verdict::Advice,
                measured,
                reason,
                "use a solid-state disk, or CONFIG SET durability periodic:1000",
            )
        }
        _ => good(CHECK, measured),
    }
}

fn files(facts: &Facts) -> Option<Finding> {
    /// Descriptors per core for listeners, rings and files.
    const RESERVED_PER_CORE: u64 = 32;
    /// The default of `maxclients`, before a server lowered it.
    const MAXCLIENTS_DEFAULT: u64 = 10_000;
    const CHECK: &str = "file descriptors";
    let Machine {
        files_max,
        files_hard_max,
        files_open,
        ..
    } = facts.machine.as_ref()?;
    let max = (*files_max)?;
    let clients = facts.info.count("maxclients")?;
    let reserved = RESERVED_PER_CORE * (facts.info.count("cores").unwrap_or(1) + 1);
    let measured = format!(
        "limit {max}{}, maxclients {clients}",
        files_open.map_or_else(String::new, |open| format!(", {open} open"))
    );
    // A server raises its soft limit only as far as it needs, and reduces maxclients only at the
    // hard limit.
    let was_raised_enough = max > clients && files_hard_max.is_some_and(|hard_max| hard_max > max);
    if was_raised_enough || max > clients + reserved {
        return good(CHECK, measured);
    }
    let wanted = clients.max(MAXCLIENTS_DEFAULT) + reserved;
    let reason =
        "Each client needs a file descriptor; the server reduced maxclients to fit the limit.";
    finding(
        CHECK,
        Verdict::Advice,
        measured,
        reason,
        format!(
            "run `ulimit -n {wanted}` before starting, or set LimitNOFILE={wanted} in the systemd \
             unit"
        ),
    )
}

/// Findings for the kernel settings that `tune` would change.
fn machine(facts: &Facts) -> Vec<Finding> {
    let Some(Machine {
        matters,
        is_container,
        ..
    }) = &facts.machine
    else {
        return Vec::new();
    };
    let findings = matters.iter().map(
        |TunerResult {
             name,
             state,
             found,
             reason,
             ..
         }| {
            if *state != State::Wanting {
                return good(name, found);
            }
            let place = if *is_container {
                "on the container host: "
            } else {
                ""
            };
            let flag = if is_corewheel(facts) {
                ""
            } else {
                " --for-redis"
            };
            finding(
                name,
                Verdict::Advice,
                found,
                reason,
                format!("{place}corewheel tune apply --only {name}{flag}"),
            )
        },
    );
    findings.flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::Info;

    fn tuner_result(name: &'static str, state: State) -> TunerResult {
        TunerResult {
            name,
            state,
            found: "as it is".to_owned(),
            reason: "It matters.",
            changes: Vec::new(),
        }
    }

    /// Facts for a server with these `INFO` fields and settings, on a well-configured host.
    fn facts(info: &str, config: &[(&str, &str)]) -> Facts {
        let machine = Machine {
            files_max: Some(100_000),
            matters: vec![
                tuner_result("clock", State::Good),
                tuner_result("frequency", State::Skipped),
            ],
            ..Machine::default()
        };
        Facts {
            info: Info::parse(&info.replace(' ', "\n")),
            config: config
                .iter()
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            requires_password: Some(true),
            is_local: true,
            machine: Some(machine),
            ..Facts::default()
        }
    }

    const COREWHEEL_INFO: &str = "corewheel_version:1 io_backend:io_uring maxclients:10000 cores:2 \
        maxmemory:70 total_system_memory:100 durability:batch";

    /// The findings that are not good, with their verdict.
    #[track_caller]
    fn check(facts: &Facts, expected: &[(&str, Verdict)]) {
        let findings = examine(facts);
        let found: Vec<_> = findings
            .iter()
            .filter(|found| found.verdict > Verdict::Good)
            .collect();
        assert!(
            found
                .iter()
                .all(|found| !found.reason.is_empty() && !found.fix.is_empty()),
            "{found:?}"
        );
        assert_eq!(
            found
                .iter()
                .map(|found| (found.check, found.verdict))
                .collect::<Vec<_>>(),
            expected
        );
    }

    fn changed(change: impl FnOnce(&mut Facts, &mut Machine)) -> Facts {
        let mut facts = facts(COREWHEEL_INFO, &[]);
        let mut machine = facts.machine.take().unwrap();
        change(&mut facts, &mut machine);
        facts.machine = Some(machine);
        facts
    }

    #[test]
    fn healthy_server_passes_all_checks() {
        let facts = facts(COREWHEEL_INFO, &[("bind", "0.0.0.0")]);
        check(&facts, &[]);
        assert_eq!(examine(&facts).len(), 7);
    }

    #[test]
    fn each_fault_is_found_by_its_check() {
        use Verdict::{Advice, Bad};
        let disk = |filesystem: &str, is_rotational| {
            Some(Disk {
                filesystem: filesystem.to_owned(),
                is_rotational,
            })
        };
        check(
            &changed(|_, machine| machine.files_max = Some(1024)),
            &[("file descriptors", Advice)],
        );
        check(
            &changed(|_, machine| machine.disk = disk("tmpfs", None)),
            &[("durability", Bad)],
        );
        check(
            &changed(|_, machine| machine.disk = disk("ext4", Some(true))),
            &[("durability", Advice)],
        );
        check(
            &changed(|_, machine| machine.disk = disk("ext4", Some(false))),
            &[],
        );
        check(
            &changed(|_, machine| machine.memory_bytes_max = Some(75)),
            &[("memory limit", Bad)],
        );
        check(
            &facts(
                "corewheel_version:1 io_backend:epoll io_stepped_down:forbidden",
                &[],
            ),
            &[("io backend", Advice)],
        );
        check(&facts("log_disk_low:1", &[]), &[("health", Bad)]);
    }

    #[test]
    fn only_the_hard_file_limit_reduces_maxclients() {
        let with_limits = |clients: u64, soft, hard| {
            let mut facts = facts(&COREWHEEL_INFO.replace("10000", &clients.to_string()), &[]);
            facts.machine = Some(Machine {
                files_max: Some(soft),
                files_hard_max: Some(hard),
                ..Machine::default()
            });
            facts
        };
        check(&with_limits(10_000, 10_096, 524_288), &[]);
        check(&with_limits(5000, 5096, 524_288), &[]);
        check(
            &with_limits(928, 1024, 1024),
            &[("file descriptors", Verdict::Advice)],
        );
    }

    #[test]
    fn untuned_settings_suggest_tune_command() {
        for (info, is_container, expected) in [
            (
                COREWHEEL_INFO,
                false,
                "corewheel tune apply --only swapping",
            ),
            (
                "redis_version:7",
                false,
                "corewheel tune apply --only swapping --for-redis",
            ),
            (
                COREWHEEL_INFO,
                true,
                "on the container host: corewheel tune apply --only swapping",
            ),
        ] {
            let mut facts = facts(info, &[]);
            facts.machine = Some(Machine {
                matters: vec![tuner_result("swapping", State::Wanting)],
                is_container,
                ..Machine::default()
            });
            let found = examine(&facts).pop().unwrap();
            assert_eq!(
                (found.check, found.verdict, found.fix.as_str()),
                ("swapping", Verdict::Advice, expected)
            );
        }
    }

    #[test]
    fn client_certificates_replace_password_only_if_tls_only() {
        let with = |change| {
            let config = [
                ("bind", "*"),
                ("port", "0"),
                ("tls-port", "7000"),
                ("tls-auth-clients", "yes"),
                change,
            ];
            let mut facts = Facts {
                requires_password: Some(false),
                ..facts(COREWHEEL_INFO, &config)
            };
            facts
                .config
                .iter_mut()
                .for_each(|(name, value)| *value = crate::doctor::redaction::redact(name, value));
            facts
        };
        check(&with(("http-plain", "off")), &[]);
        for gap in [
            ("port", "7001"),
            ("tls-port", "0"),
            ("tls-auth-clients", "optional"),
            ("http-plain", "on"),
            ("http-plain", ""),
        ] {
            check(&with(gap), &[("access", Verdict::Bad)]);
        }
    }

    #[test]
    fn missing_password_is_bad_if_remotely_reachable() {
        let open = |bind: &str, protected: &str| Facts {
            requires_password: Some(false),
            ..facts(
                COREWHEEL_INFO,
                &[("bind", bind), ("protected-mode", protected)],
            )
        };
        check(&open("127.0.0.1 -::1", "no"), &[]);
        check(&open("* -::*", "yes"), &[]);
        check(&open("0.0.0.0", "no"), &[("access", Verdict::Bad)]);
        let with_open_user = |bind| Facts {
            requires_password: Some(true),
            open_users: vec!["app".into()],
            ..open(bind, "yes")
        };
        check(&with_open_user("0.0.0.0"), &[("access", Verdict::Bad)]);
        check(&with_open_user("127.0.0.1"), &[]);
        check(
            &Facts {
                is_local: false,
                machine: None,
                config: Default::default(),
                ..open("", "")
            },
            &[("access", Verdict::Bad)],
        );
    }
}
