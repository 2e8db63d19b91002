//! The crash scenario that a seed generates: disk faults, durability policy, and the server's lives
//! and how they end.

use crate::model::DBS_EACH;
use config::durability::{DurabilityPolicy, Level};
use netio::sim::{DiskOptions, Rng};
use shards::Db;
use std::fmt;

/// A server configuration and the sequence of crashes to apply to it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed that generated the other fields.
    pub seed: u64,
    /// The durability policy at startup.
    pub ladder: DurabilityPolicy,
    /// The number of writing clients. Each has [`DBS_EACH`] databases to itself.
    pub clients: u16,
    /// The maximum number of requests in flight per client.
    pub open_max: u64,
    /// The disk fault to inject.
    pub fault: Fault,
    /// WAL bytes that trigger a snapshot, or 0 for never.
    pub snapshot_log_bytes: u64,
    /// The number of snapshots to retain.
    pub snapshot_keep: u32,
    /// Whether an operator takes snapshots and changes the durability policy during the workload.
    pub operated: bool,
    /// Whether files are encrypted. Each life adds a key.
    pub encrypted: bool,
    /// The frame compression: `none`, `lz4` or `zstd`.
    pub compression: &'static str,
    /// Free bytes below `maxmemory` when clients connect, to force evictions. With `None`, all keys
    /// fit.
    pub room_bytes: Option<u64>,
    /// The eviction policy.
    pub policy: &'static str,
    /// Whether clients use collections as well as strings.
    pub collections: bool,
    /// The server's lives, in order.
    pub lives: Vec<Life>,
}

/// A disk fault, in addition to the loss of unsynced data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// No fault.
    Nothing,
    /// Some requests are extremely slow.
    Slow,
    /// Syncs and writes fail occasionally.
    Fails,
    /// The disk is occasionally full.
    Full,
    /// A bit flips between two lives. The server may refuse to start.
    Rots,
    /// Writes occasionally land at the wrong offset of their file. The server may refuse to start.
    Misdirects,
    /// Syncs have no effect. Such a disk permits no guarantees, so no seed selects it.
    Lies,
}

impl Fault {
    /// The simulated disk's options for this fault.
    pub fn options(self) -> DiskOptions {
        let good = DiskOptions {
            latency_ns: 10_000..=200_000,
            ..DiskOptions::default()
        };
        match self {
            Fault::Nothing | Fault::Rots => good,
            Fault::Slow => DiskOptions {
                slow_one_in: 20,
                slow_ns: 1_000_000..=300_000_000,
                ..good
            },
            Fault::Fails => DiskOptions {
                sync_error_one_in: 150,
                write_error_one_in: 150,
                ..good
            },
            Fault::Full => DiskOptions {
                full_one_in: 6,
                ..good
            },
            Fault::Misdirects => DiskOptions {
                misdirect_one_in: 100,
                ..good
            },
            Fault::Lies => DiskOptions { lies: true, ..good },
        }
    }

    /// Whether this fault can corrupt files.
    pub fn may_damage(self) -> bool {
        matches!(self, Fault::Rots | Fault::Misdirects)
    }
}

/// One run of the server, from startup to the crash.
#[derive(Clone, Debug)]
pub struct Life {
    /// The number of cores.
    pub cores: u16,
    /// How far the wall clock moves before startup, in milliseconds.
    pub wall_jump_ms: i64,
    /// The file operation at which to crash during startup.
    pub crash_in_loading: Option<u64>,
    /// How far the wall clock moves while clients are served, in milliseconds.
    pub wall_jump_within_ms: i64,
    /// The number of commands that clients send.
    pub commands: u64,
    /// The file operation to crash at, counted from when clients are served. With `None`, the crash
    /// follows the last reply.
    pub crash_at: Option<u64>,
    /// How it ends.
    pub end: End,
}

/// How a life ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The process is killed. Written data survives, synced or not.
    Kill,
    /// The machine loses power. Synced data survives, along with an arbitrary part of the rest.
    PowerLoss,
    /// A clean shutdown, which loses nothing unless a crash comes first.
    Shutdown,
}

/// The largest wall-clock jump: one hour.
const JUMP_MS_MAX: u64 = 3_600_000;

impl Plan {
    /// Generates the plan for a seed, with `crashes` lives.
    pub fn of(seed: u64, crashes: usize) -> Plan {
        Plan::on(seed, crashes, None)
    }

    /// Like [`Plan::of`], but optionally forces a disk fault.
    pub fn on(seed: u64, crashes: usize, forced_fault: Option<Fault>) -> Plan {
        let mut rng = Rng::new(seed ^ 0xC4A5_0001);
        let clients = 1 + rng.below(3) as u16;
        let fault = match rng.below(16) {
            0 | 1 => Fault::Slow,
            2 | 3 => Fault::Fails,
            4 => Fault::Full,
            5 => Fault::Rots,
            6 => Fault::Misdirects,
            _ => Fault::Nothing,
        };
        let fault = forced_fault.unwrap_or(fault);
        // Falling back to an older snapshot reverts unlogged namespaces, which is indistinguishable
        // from corruption.
        let durability_policy = random_policy(&mut rng, clients, !fault.may_damage());
        let open_max = 1 + rng.below(4);
        let snapshot_log_bytes = if rng.one_in(3) {
            0
        } else {
            2_000 + rng.below(10_000)
        };
        let lives = (0..crashes).map(|_| life(&mut rng, fault)).collect();
        let snapshot_keep = 1 + rng.below(3) as u32;
        let operated = rng.one_in(3);
        let encrypted = rng.one_in(4);
        let compression = ["none", "none", "lz4", "zstd"][rng.below(4) as usize];
        let room_bytes = rng.one_in(8).then(|| rng.below(40_000));
        let policy = [
            "allkeys-lru",
            "allkeys-lfu",
            "allkeys-random",
            "volatile-ttl",
            "allkeys-adaptive",
        ][rng.below(5) as usize];
        let collections = rng.one_in(2);
        Plan {
            seed,
            ladder: durability_policy,
            clients,
            open_max,
            fault,
            snapshot_log_bytes,
            snapshot_keep,
            room_bytes,
            policy,
            operated,
            encrypted,
            compression,
            collections,
            lives,
        }
    }

    /// How many databases the server needs.
    pub fn db_count(&self) -> u16 {
        self.clients * DBS_EACH
    }
}

/// Generates a durability policy, favoring `batch`, on which most users rely.
fn random_policy(rng: &mut Rng, clients: u16, allow_unlogged: bool) -> DurabilityPolicy {
    let default = level(rng);
    if level(rng) == Level::Batch {
        return DurabilityPolicy::of(default);
    }
    // Each client gets its own level. Client 0 is always logged, so that there is something to
    // check.
    let is_unlogged = |rng: &mut Rng, client: u16| allow_unlogged && client > 0 && rng.one_in(4);
    per_client_policy(
        default,
        (0..clients).map(|client| {
            if is_unlogged(rng, client) {
                Level::None
            } else {
                level(rng)
            }
        }),
    )
}

/// Generates a policy to switch to at runtime. A namespace that was logged `at_start` stays logged.
/// For the others, logging may be turned on and off.
pub(crate) fn next_policy(
    rng: &mut Rng,
    at_start: &DurabilityPolicy,
    clients: u16,
) -> DurabilityPolicy {
    let mut other = |at_start: Level| {
        if at_start == Level::None && rng.one_in(2) {
            at_start
        } else {
            level(rng)
        }
    };
    let default = other(at_start.default_level());
    per_client_policy(
        default,
        (0..clients).map(|client| other(at_start.level(Db(client * DBS_EACH)))),
    )
}

fn level(rng: &mut Rng) -> Level {
    match rng.below(8) {
        0 => Level::Every {
            n: 1 + rng.below(8) as u32,
        },
        1 | 2 => Level::Periodic {
            ms: 5 + rng.below(100) as u32,
        },
        _ => Level::Batch,
    }
}

fn per_client_policy(default: Level, own: impl Iterator<Item = Level>) -> DurabilityPolicy {
    let own = (0..).zip(own);
    let own = own.flat_map(|(client, level): (u16, Level)| {
        (0..DBS_EACH).map(move |db| format!(" {}={level}", client * DBS_EACH + db))
    });
    format!("{default}{}", own.collect::<String>())
        .parse()
        .expect("a displayed policy can be parsed")
}

fn life(rng: &mut Rng, fault: Fault) -> Life {
    let mut jump = |one_in: u64| match rng.below(one_in) {
        0 => -(rng.below(JUMP_MS_MAX) as i64),
        1 => rng.below(JUMP_MS_MAX) as i64,
        _ => 0,
    };
    let wall_jump_ms = jump(6);
    let wall_jump_within_ms = jump(20);
    // Some lives have no commands, to check that two consecutive restarts recover the same data.
    let commands = if rng.one_in(8) { 0 } else { 5 + rng.below(60) };
    Life {
        cores: 1 + rng.below(4) as u16,
        wall_jump_ms,
        wall_jump_within_ms,
        crash_in_loading: rng.one_in(6).then(|| 1 + rng.below(40)),
        commands,
        // Corruption is detectable only once a later record on the disk vouches for the affected
        // data.
        crash_at: (commands > 0 && !rng.one_in(5) && !fault.may_damage())
            .then(|| 1 + rng.below(60)),
        end: match rng.below(7) {
            0 => End::Shutdown,
            1 | 2 => End::Kill,
            _ if fault.may_damage() => End::Kill,
            _ => End::PowerLoss,
        },
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Plan {
            seed,
            ladder: durability_policy,
            clients,
            open_max,
            fault,
            snapshot_log_bytes,
            snapshot_keep,
            room_bytes,
            policy,
            operated,
            encrypted,
            compression,
            collections,
            lives,
        } = self;
        write!(
            f,
            "seed {seed}: {durability_policy}, {clients} clients with up to {open_max} commands in \
             flight, disk fault {fault:?}"
        )?;
        write!(
            f,
            ", a snapshot every {snapshot_log_bytes} bytes of log, {snapshot_keep} kept, \
             compression {compression}"
        )?;
        write!(
            f,
            "{}{}",
            if *encrypted { ", encrypted" } else { "" },
            if *operated { ", operated" } else { "" }
        )?;
        write!(
            f,
            "{}",
            if *collections {
                ", with collections"
            } else {
                ""
            }
        )?;
        if let Some(bytes) = room_bytes {
            write!(f, ", {bytes} bytes free, {policy}")?;
        }
        for (index, life) in lives.iter().enumerate() {
            let Life {
                cores,
                wall_jump_ms,
                wall_jump_within_ms,
                crash_in_loading,
                commands,
                crash_at,
                end,
            } = life;
            write!(
                f,
                "\n  life {index}: {cores} cores, the clock {wall_jump_ms:+} ms, later \
                 {wall_jump_within_ms:+} ms, {commands} commands"
            )?;
            if let Some(at) = crash_in_loading {
                write!(f, ", a crash during startup at operation {at}")?;
            }
            match crash_at {
                Some(at) => write!(f, ", {end:?} at operation {at}")?,
                None => write!(f, ", {end:?} at the end")?,
            }
        }
        Ok(())
    }
}
