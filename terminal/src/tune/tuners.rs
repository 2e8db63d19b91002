//! What a machine should be like for a server, and how it is: one function for each matter, from the machine to an outlook. `tune` makes it so, `doctor`
//! tells of it.

use crate::host::{Host, last_number, mask_of};
use serde::Serialize;

/// One setting of the kernel, to be changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Knob {
    /// The file that it is.
    pub(crate) path: String,
    pub(crate) now: String,
    pub(crate) wanted: String,
}

/// How one matter stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outlook {
    /// As it should be: what was found.
    Good(String),
    /// Better is to be had.
    Wanting {
        /// What was found.
        found: String,
        knobs: Vec<Knob>,
    },
    /// There is nothing to be set here, and why.
    Skipped(String),
}

/// For whom the machine is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Needs {
    /// A server that forks to save, as Redis and Valkey do.
    pub(crate) forks: bool,
}

/// One matter.
pub(crate) struct Tuner {
    pub(crate) name: &'static str,
    /// Why it matters, when it is not as it should be.
    pub(crate) reason: &'static str,
    pub(crate) look: fn(&Host, Needs) -> Outlook,
}

/// All of them.
pub(crate) const TUNERS: [Tuner; 9] = [
    Tuner {
        name: "huge-pages",
        reason: "Enabling huge pages only on request speeds up lookups and limits copy-on-write after a fork.",
        look: huge_pages,
    },
    Tuner {
        name: "overcommit",
        reason: "Without overcommit, the fork for a background save can fail once half of the memory is in use.",
        look: overcommit,
    },
    Tuner { name: "swapping", reason: "Accessing a swapped-out key stalls its core for milliseconds.", look: swapping },
    Tuner {
        name: "accept-queue",
        reason: "A short listen backlog drops connection attempts during bursts, delaying clients by a second.",
        look: accept_queue,
    },
    Tuner { name: "files", reason: "The service cannot start if its file descriptor limit exceeds the kernel maximum.", look: files },
    Tuner { name: "clock", reason: "This clock source costs a system call in every event-loop iteration.", look: clock },
    Tuner { name: "frequency", reason: "CPU frequency scaling adds latency after idle periods.", look: frequency },
    Tuner { name: "interrupts", reason: "NIC interrupts concentrated on one CPU slow down the worker that runs there.", look: interrupts },
    Tuner { name: "packets", reason: "With fewer NIC queues than CPUs, packet processing is distributed unevenly.", look: packets },
];

/// A number that has to be within bounds, else it becomes `wanted`. Named as `sysctl` does.
fn sysctl(host: &Host, name: &str, is_good: impl Fn(u64) -> bool, wanted: u64) -> Outlook {
    let path = format!("/proc/sys/{}", name.replace('.', "/"));
    let Some(now) = host.number(&path) else { return Outlook::Skipped(format!("this kernel has no {name}")) };
    let found = format!("{name} is {now}");
    if is_good(now) {
        return Outlook::Good(found);
    }
    Outlook::Wanting { found, knobs: vec![Knob { path, now: now.to_string(), wanted: wanted.to_string() }] }
}

fn huge_pages(host: &Host, needs: Needs) -> Outlook {
    let path = "/sys/kernel/mm/transparent_hugepage/enabled".to_owned();
    let Some(now) = host.value(&path) else { return Outlook::Skipped("not supported by this kernel".to_owned()) };
    match (now.as_str(), needs.forks) {
        ("never", false) | ("always", true) => {
            Outlook::Wanting { found: now.clone(), knobs: vec![Knob { path, now, wanted: "madvise".to_owned() }] }
        }
        _ => Outlook::Good(now),
    }
}

fn overcommit(host: &Host, needs: Needs) -> Outlook {
    sysctl(host, "vm.overcommit_memory", |mode| mode == 1 || !needs.forks, 1)
}

fn swapping(host: &Host, _: Needs) -> Outlook {
    /// Above it the kernel prefers to swap what was not used lately, which is most of a cache.
    const SWAPPINESS_MAX: u64 = 10;
    if host.text("/proc/swaps").is_none_or(|swaps| swaps.lines().count() <= 1) {
        return Outlook::Good("no swap".to_owned());
    }
    sysctl(host, "vm.swappiness", |swappiness| swappiness <= SWAPPINESS_MAX, 1)
}

fn accept_queue(host: &Host, needs: Needs) -> Outlook {
    /// What servers ask for when they listen: ours, and Redis.
    const WANTED: [u64; 2] = [4096, 511];
    sysctl(host, "net.core.somaxconn", |max| max >= WANTED[usize::from(needs.forks)], WANTED[0])
}

fn files(host: &Host, _: Needs) -> Outlook {
    /// `LimitNOFILE` of the service.
    const WANTED: u64 = 1_048_576;
    sysctl(host, "fs.nr_open", |max| max >= WANTED, WANTED)
}

fn clock(host: &Host, _: Needs) -> Outlook {
    /// Read without asking the kernel.
    const FAST: [&str; 4] = ["tsc", "kvm-clock", "arch_sys_counter", "hyperv_clocksource_tsc_page"];
    const FOLDER: &str = "/sys/devices/system/clocksource/clocksource0";
    let path = format!("{FOLDER}/current_clocksource");
    let Some(now) = host.value(&path) else { return Outlook::Skipped("not reported by this kernel".to_owned()) };
    if FAST.contains(&now.as_str()) {
        return Outlook::Good(now);
    }
    let has = host.text(&format!("{FOLDER}/available_clocksource")).unwrap_or_default();
    match FAST.iter().find(|fast| has.split_whitespace().any(|source| source == **fast)) {
        Some(fast) => Outlook::Wanting { found: now.clone(), knobs: vec![Knob { path, now, wanted: (*fast).to_owned() }] },
        None => Outlook::Skipped(format!("{now}; the hardware or hypervisor provides no stable TSC")),
    }
}

fn frequency(host: &Host, _: Needs) -> Outlook {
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
        let who = if host.is_virtual() { "controlled by the hypervisor" } else { "not configurable on this system" };
        return Outlook::Skipped(who.to_owned());
    }
    let mut kinds: Vec<&str> = governors.iter().map(|(now, _)| now.as_str()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let found = kinds.join(", ");
    let knobs: Vec<Knob> =
        governors.into_iter().filter(|(now, _)| now != WANTED).map(|(now, path)| Knob { path, now, wanted: WANTED.to_owned() }).collect();
    let has = host.processors().first().and_then(|cpu| host.text(&format!("{}/scaling_available_governors", folder(cpu))));
    match (knobs.is_empty(), has) {
        (true, _) => Outlook::Good(found),
        (_, Some(has)) if !has.split_whitespace().any(|governor| governor == WANTED) => {
            Outlook::Skipped(format!("{found}, and this kernel has no {WANTED}"))
        }
        _ => Outlook::Wanting { found, knobs },
    }
}

/// Network cards: what is there and has a device.
fn cards(host: &Host) -> Vec<String> {
    host.names("/sys/class/net").into_iter().filter(|card| host.path(&format!("/sys/class/net/{card}/device")).exists()).collect()
}

fn interrupts(host: &Host, _: Needs) -> Outlook {
    let processors = host.processors();
    if processors.len() < 2 {
        return Outlook::Good("only one CPU".to_owned());
    }
    let told = host.text("/proc/interrupts").unwrap_or_default();
    let name_of = |number: &str| {
        let line = told.lines().find_map(|line| line.trim_start().strip_prefix(number)?.strip_prefix(':'));
        line.and_then(|line| line.split_whitespace().last()).unwrap_or("").split('@').next().unwrap_or("").to_owned()
    };
    let (mut knobs, mut count) = (Vec::new(), 0);
    for card in cards(host) {
        // Behind a virtual bus they belong to the device that the card's device is on.
        let folders = ["device/msi_irqs", "device/../msi_irqs"].map(|folder| format!("/sys/class/net/{card}/{folder}"));
        let numbers = folders.iter().map(|folder| host.names(folder)).find(|numbers| !numbers.is_empty()).unwrap_or_default();
        for (position, number) in numbers.iter().enumerate() {
            let path = format!("/proc/irq/{number}/smp_affinity_list");
            let Some(now) = host.value(&path).filter(|_| host.is_settable(&path)) else { continue };
            // What comes and what goes of one queue belongs together.
            let queue = last_number(&name_of(number)).map_or(position, |queue| queue as usize);
            let wanted = processors[queue % processors.len()].to_string();
            count += 1;
            if now != wanted {
                knobs.push(Knob { path, now, wanted });
            }
        }
    }
    if count == 0 {
        return Outlook::Skipped("no dedicated NIC interrupts".to_owned());
    }
    if knobs.is_empty() {
        return Outlook::Good(format!("{count} NIC interrupts, each pinned to one CPU"));
    }
    if host.runs("irqbalance") {
        return Outlook::Skipped("managed by irqbalance; run `systemctl disable --now irqbalance` to allow pinning".to_owned());
    }
    Outlook::Wanting { found: format!("{} of {count} NIC interrupts are not pinned to their own CPU", knobs.len()), knobs }
}

fn packets(host: &Host, _: Needs) -> Outlook {
    /// Flows that are remembered, of the machine and of one queue: to each the processor where its reader runs.
    const FLOWS: u64 = 32_768;
    const FLOWS_PATH: &str = "/proc/sys/net/core/rps_sock_flow_entries";
    let processors = host.processors();
    let every = mask_of(&processors);
    let (mut knobs, mut found) = (Vec::new(), Vec::new());
    for card in cards(host) {
        let folder = format!("/sys/class/net/{card}/queues");
        let queues: Vec<String> = host.names(&folder).into_iter().filter(|queue| queue.starts_with("rx-")).collect();
        found.push(format!("{card} has {}", queues.len()));
        if queues.is_empty() || queues.len() >= processors.len() {
            continue;
        }
        for queue in &queues {
            // The kernel takes powers of two only, and makes one of others.
            let flows = (FLOWS / (queues.len() as u64).next_power_of_two()).max(1).to_string();
            for (file, wanted) in [("rps_cpus", &every), ("rps_flow_cnt", &flows)] {
                let path = format!("{folder}/{queue}/{file}");
                let Some(now) = host.value(&path).filter(|now| now != wanted) else { continue };
                knobs.push(Knob { path, now, wanted: wanted.clone() });
            }
        }
    }
    if found.is_empty() {
        return Outlook::Skipped("no network interface found".to_owned());
    }
    let found = format!("{} processors; queues: {}", processors.len(), found.join(", "));
    if knobs.is_empty() {
        return Outlook::Good(found);
    }
    if let Some(now) = host.number(FLOWS_PATH).filter(|now| *now < FLOWS) {
        knobs.push(Knob { path: FLOWS_PATH.to_owned(), now: now.to_string(), wanted: FLOWS.to_string() });
    }
    Outlook::Wanting { found, knobs }
}
