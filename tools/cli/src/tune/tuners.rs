//! The tuners: each inspects one aspect of the host and recommends kernel settings. `tune` applies
//! the recommendations and `doctor` reports them.

use crate::host::{Host, last_number, mask_of};
use serde::Serialize;

/// A proposed change to a kernel setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Setting {
    /// The setting's file.
    pub(crate) path: String,
    pub(crate) now: String,
    pub(crate) wanted: String,
}

/// A tuner's assessment of the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Assessment {
    /// No change is needed. Holds the current value.
    Good(String),
    /// A change is recommended.
    Wanting {
        /// The current value.
        found: String,
        settings: Vec<Setting>,
    },
    /// Nothing can be changed here. Holds the reason.
    Skipped(String),
}

/// Properties of the server to tune for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ServerProfile {
    /// A server that forks to save, as Redis and Valkey do.
    pub(crate) forks: bool,
}

/// A named check of related kernel settings.
pub(crate) struct Tuner {
    pub(crate) name: &'static str,
    /// Why the setting matters, shown if it needs a change.
    pub(crate) reason: &'static str,
    pub(crate) inspect: fn(&Host, ServerProfile) -> Assessment,
}

/// All tuners.
pub(crate) const TUNERS: [Tuner; 9] = [
    Tuner {
        name: "huge-pages",
        reason: "Enabling huge pages only on request speeds up lookups and limits copy-on-write \
            after a fork.",
        inspect: huge_pages,
    },
    Tuner {
        name: "overcommit",
        reason: "Without overcommit, the fork for a background save can fail once half of the \
            memory is in use.",
        inspect: overcommit,
    },
    Tuner {
        name: "swapping",
        reason: "Accessing a swapped-out key stalls its core for milliseconds.",
        inspect: swapping,
    },
    Tuner {
        name: "accept-queue",
        reason: "A short listen backlog drops connection attempts during bursts, delaying clients \
            by a second.",
        inspect: accept_queue,
    },
    Tuner {
        name: "files",
        reason: "The service cannot start if its file descriptor limit exceeds the kernel maximum.",
        inspect: files,
    },
    Tuner {
        name: "clock",
        reason: "This clock source costs a system call in every event-loop iteration.",
        inspect: clock,
    },
    Tuner {
        name: "frequency",
        reason: "CPU frequency scaling adds latency after idle periods.",
        inspect: frequency,
    },
    Tuner {
        name: "interrupts",
        reason: "NIC interrupts concentrated on one CPU slow down the worker that runs there.",
        inspect: interrupts,
    },
    Tuner {
        name: "packets",
        reason: "With fewer NIC queues than CPUs, packet processing is distributed unevenly.",
        inspect: packets,
    },
];

/// Checks a numeric sysctl, and proposes `wanted` if it fails `is_good`.
fn sysctl(host: &Host, name: &str, is_good: impl Fn(u64) -> bool, wanted: u64) -> Assessment {
    let path = format!("/proc/sys/{}", name.replace('.', "/"));
    let Some(now) = host.number(&path) else {
        return Assessment::Skipped(format!("this kernel has no {name}"));
    };
    let found = format!("{name} is {now}");
    if is_good(now) {
        return Assessment::Good(found);
    }
    Assessment::Wanting {
        found,
        settings: vec![Setting {
            path,
            now: now.to_string(),
            wanted: wanted.to_string(),
        }],
    }
}

fn huge_pages(host: &Host, profile: ServerProfile) -> Assessment {
    let path = "/sys/kernel/mm/transparent_hugepage/enabled".to_owned();
    let Some(now) = host.value(&path) else {
        return Assessment::Skipped("not supported by this kernel".to_owned());
    };
    match (now.as_str(), profile.forks) {
        ("never", false) | ("always", true) => Assessment::Wanting {
            found: now.clone(),
            settings: vec![Setting {
                path,
                now,
                wanted: "madvise".to_owned(),
            }],
        },
        _ => Assessment::Good(now),
    }
}

fn overcommit(host: &Host, profile: ServerProfile) -> Assessment {
    sysctl(
        host,
        "vm.overcommit_memory",
        |mode| mode == 1 || !profile.forks,
        1,
    )
}

fn swapping(host: &Host, _: ServerProfile) -> Assessment {
    /// Above this, the kernel prefers to swap out pages that were not used recently, which is most
    /// of a cache.
    const SWAPPINESS_MAX: u64 = 10;
    if host
        .text("/proc/swaps")
        .is_none_or(|swaps| swaps.lines().count() <= 1)
    {
        return Assessment::Good("no swap".to_owned());
    }
    sysctl(
        host,
        "vm.swappiness",
        |swappiness| swappiness <= SWAPPINESS_MAX,
        1,
    )
}

fn accept_queue(host: &Host, profile: ServerProfile) -> Assessment {
    /// The listen backlogs of Corewheel and Redis.
    const WANTED: [u64; 2] = [4096, 511];
    sysctl(
        host,
        "net.core.somaxconn",
        |max| max >= WANTED[usize::from(profile.forks)],
        WANTED[0],
    )
}

fn files(host: &Host, _: ServerProfile) -> Assessment {
    /// `LimitNOFILE` of the service.
    const WANTED: u64 = 1_048_576;
    sysctl(host, "fs.nr_open", |max| max >= WANTED, WANTED)
}

fn clock(host: &Host, _: ServerProfile) -> Assessment {
    /// Clock sources that can be read without a system call.
    const FAST: [&str; 4] = [
        "tsc",
        "kvm-clock",
        "arch_sys_counter",
        "hyperv_clocksource_tsc_page",
    ];
    const FOLDER: &str = "/sys/devices/system/clocksource/clocksource0";
    let path = format!("{FOLDER}/current_clocksource");
    let Some(now) = host.value(&path) else {
        return Assessment::Skipped("not reported by this kernel".to_owned());
    };
    if FAST.contains(&now.as_str()) {
        return Assessment::Good(now);
    }
    let available = host
        .text(&format!("{FOLDER}/available_clocksource"))
        .unwrap_or_default();
    match FAST
        .iter()
        .find(|fast| available.split_whitespace().any(|source| source == **fast))
    {
        Some(fast) => Assessment::Wanting {
            found: now.clone(),
            settings: vec![Setting {
                path,
                now,
                wanted: (*fast).to_owned(),
            }],
        },
        None => Assessment::Skipped(format!(
            "{now}; the hardware or hypervisor provides no stable TSC"
        )),
    }
}

fn frequency(host: &Host, _: ServerProfile) -> Assessment {
    const WANTED: &str = "performance";
    let folder = |cpu: &usize| format!("/sys/devices/system/cpu/cpu{cpu}/cpufreq");
    let governors: Vec<(String, String)> = host
        .processors()
        .iter()
        .filter_map(|cpu| {
            let path = format!("{}/scaling_governor", folder(cpu));
            Some((host.value(&path)?, path))
        })
        .collect();
    if governors.is_empty() {
        let reason = if host.is_virtual() {
            "controlled by the hypervisor"
        } else {
            "not configurable on this system"
        };
        return Assessment::Skipped(reason.to_owned());
    }
    let mut kinds: Vec<&str> = governors.iter().map(|(now, _)| now.as_str()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let found = kinds.join(", ");
    let settings: Vec<Setting> = governors
        .into_iter()
        .filter(|(now, _)| now != WANTED)
        .map(|(now, path)| Setting {
            path,
            now,
            wanted: WANTED.to_owned(),
        })
        .collect();
    let available = host
        .processors()
        .first()
        .and_then(|cpu| host.text(&format!("{}/scaling_available_governors", folder(cpu))));
    match (settings.is_empty(), available) {
        (true, _) => Assessment::Good(found),
        (_, Some(available))
            if !available
                .split_whitespace()
                .any(|governor| governor == WANTED) =>
        {
            Assessment::Skipped(format!("{found}, and this kernel has no {WANTED}"))
        }
        _ => Assessment::Wanting { found, settings },
    }
}

/// Network interfaces that are backed by a device.
fn nics(host: &Host) -> Vec<String> {
    host.names("/sys/class/net")
        .into_iter()
        .filter(|nic| host.path(&format!("/sys/class/net/{nic}/device")).exists())
        .collect()
}

fn interrupts(host: &Host, _: ServerProfile) -> Assessment {
    let processors = host.processors();
    if processors.len() < 2 {
        return Assessment::Good("only one CPU".to_owned());
    }
    let table = host.text("/proc/interrupts").unwrap_or_default();
    let name_of = |number: &str| {
        let line = table
            .lines()
            .find_map(|line| line.trim_start().strip_prefix(number)?.strip_prefix(':'));
        line.and_then(|line| line.split_whitespace().last())
            .unwrap_or("")
            .split('@')
            .next()
            .unwrap_or("")
            .to_owned()
    };
    let mut settings = Vec::new();
    let mut count = 0;
    for nic in nics(host) {
        // On a virtual bus, the interrupts belong to the parent of the NIC's device.
        let folders = ["device/msi_irqs", "device/../msi_irqs"]
            .map(|folder| format!("/sys/class/net/{nic}/{folder}"));
        let numbers = folders
            .iter()
            .map(|folder| host.names(folder))
            .find(|numbers| !numbers.is_empty())
            .unwrap_or_default();
        for (position, number) in numbers.iter().enumerate() {
            let path = format!("/proc/irq/{number}/smp_affinity_list");
            let Some(now) = host.value(&path).filter(|_| host.is_settable(&path)) else {
                continue;
            };
            // Keep a queue's receive and transmit interrupts on the same CPU.
            let queue = last_number(&name_of(number)).map_or(position, |queue| queue as usize);
            let wanted = processors[queue % processors.len()].to_string();
            count += 1;
            if now != wanted {
                settings.push(Setting { path, now, wanted });
            }
        }
    }
    if count == 0 {
        return Assessment::Skipped("no dedicated NIC interrupts".to_owned());
    }
    if settings.is_empty() {
        return Assessment::Good(format!("{count} NIC interrupts, each pinned to one CPU"));
    }
    if host.is_running("irqbalance") {
        return Assessment::Skipped(
            "managed by irqbalance; run `systemctl disable --now irqbalance` to allow pinning"
                .to_owned(),
        );
    }
    Assessment::Wanting {
        found: format!(
            "{} of {count} NIC interrupts are not pinned to their own CPU",
            settings.len()
        ),
        settings,
    }
}

fn packets(host: &Host, _: ServerProfile) -> Assessment {
    /// Size of the flow tables, globally and across a NIC's queues. They map each flow to the CPU
    /// of its reader.
    const FLOWS: u64 = 32_768;
    const FLOWS_PATH: &str = "/proc/sys/net/core/rps_sock_flow_entries";
    let processors = host.processors();
    let all_cpus = mask_of(&processors);
    let mut settings = Vec::new();
    let mut found = Vec::new();
    for nic in nics(host) {
        let folder = format!("/sys/class/net/{nic}/queues");
        let queues: Vec<String> = host
            .names(&folder)
            .into_iter()
            .filter(|queue| queue.starts_with("rx-"))
            .collect();
        found.push(format!("{nic} has {}", queues.len()));
        if queues.is_empty() || queues.len() >= processors.len() {
            continue;
        }
        for queue in &queues {
            // The kernel rounds this value to a power of two.
            let flows = (FLOWS / (queues.len() as u64).next_power_of_two())
                .max(1)
                .to_string();
            for (file, wanted) in [("rps_cpus", &all_cpus), ("rps_flow_cnt", &flows)] {
                let path = format!("{folder}/{queue}/{file}");
                let Some(now) = host.value(&path).filter(|now| now != wanted) else {
                    continue;
                };
                settings.push(Setting {
                    path,
                    now,
                    wanted: wanted.clone(),
                });
            }
        }
    }
    if found.is_empty() {
        return Assessment::Skipped("no network interface found".to_owned());
    }
    let found = format!(
        "{} processors; queues: {}",
        processors.len(),
        found.join(", ")
    );
    if settings.is_empty() {
        return Assessment::Good(found);
    }
    if let Some(now) = host.number(FLOWS_PATH).filter(|now| *now < FLOWS) {
        settings.push(Setting {
            path: FLOWS_PATH.to_owned(),
            now: now.to_string(),
            wanted: FLOWS.to_string(),
        });
    }
    Assessment::Wanting { found, settings }
}
