//! What the engine and the replication shard tell each other about the health of a node.

use super::handle::{Input, lock};
use super::profile::{Profile, Voter};
use crate::{AdminError, AdminReply, Config, CopyStatus, Detector, Handle, MemberId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// When a node counts as unable to serve.
#[derive(Clone, Copy, Debug)]
pub struct Supervision {
    /// How long its disk, a core, replay or commits may make no progress.
    pub stall: Duration,
    /// How far its clock may be from those of the voters.
    pub clock_skew: Duration,
    /// How it judges the health of the other members in its status.
    pub detector: Detector,
}

impl Default for Supervision {
    fn default() -> Supervision {
        Supervision {
            stall: Duration::from_secs(6),
            clock_skew: Duration::from_secs(5),
            detector: Detector::Timeout,
        }
    }
}

/// What is wrong with a member that answers. The order is part of the peer protocol.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    serde::Serialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
#[serde(rename_all = "snake_case")]
pub enum Problem {
    /// The node founded a replica set at an address that another one still uses, or is in a first
    /// group that was replaced.
    SecondSet,
    /// There is no space for the next log segment.
    DiskFull,
    /// A log write does not complete.
    DiskStalled,
    /// A core does not return to its event loop, or stays in one script or role change.
    CoreStalled,
    /// The cores do not apply committed entries.
    ReplayStalled,
    /// The node has won an election, and does not commit writes.
    CommitStalled,
    /// Its system clock is far from those of the voters.
    WrongClock,
    /// The leader's logged timestamps are far ahead of its system clock.
    ShiftedClock,
    /// Its snapshot cannot be read or fails a checksum.
    DamagedSnapshot,
    /// It applies entries long after they have committed.
    Lagging,
    /// It has yet to become a voter.
    Learner,
    /// Never reported. It keeps the number of the next variant in peer messages.
    Reserved,
    /// The replication shard does not run.
    ThreadStalled,
}

impl Problem {
    /// A clause that describes the node.
    pub fn description(self) -> &'static str {
        match self {
            Problem::SecondSet => {
                "another replica set has a member at this address or replaced this one; empty the \
                 data directory to rejoin"
            }
            Problem::DiskFull => "the disk is full",
            Problem::DiskStalled => "the disk does not complete writes",
            Problem::CoreStalled => "a core is stuck, or busy with one command or script",
            Problem::ReplayStalled => "the log is not being replayed",
            Problem::CommitStalled => "writes do not commit",
            Problem::WrongClock => "the system clock is far from those of the other voters",
            Problem::ShiftedClock => {
                "the replica set's clock is far ahead of the system clock, so keys expire early"
            }
            Problem::DamagedSnapshot => "the snapshot is damaged and has not been replaced yet",
            Problem::Lagging => "catching up with the leader",
            Problem::Learner => "it is a learner that has yet to become a voter",
            Problem::Reserved => "it has an unknown problem",
            Problem::ThreadStalled => "the replication thread does not run",
        }
    }

    /// Whether a leader with this problem cannot complete writes.
    pub fn stops_writes(self) -> bool {
        use Problem::{
            CommitStalled, CoreStalled, DiskFull, DiskStalled, ReplayStalled, SecondSet,
            ThreadStalled,
        };
        matches!(
            self,
            SecondSet
                | DiskFull
                | DiskStalled
                | CoreStalled
                | ReplayStalled
                | CommitStalled
                | ThreadStalled
        )
    }
}

/// One node's view of the members' health. It is published together with the status.
#[derive(Clone, Debug)]
pub struct Diagnosis {
    /// This node's most serious problem.
    pub problem: Option<Problem>,
    /// That of each member that has one, including this node.
    pub problems: BTreeMap<MemberId, Problem>,
    /// How far each member's system clock is ahead of this node's, if that is known.
    pub clock_offsets_ms: BTreeMap<MemberId, i64>,
    /// Why it is not safe to restart another member.
    pub not_ready: Option<&'static str>,
    /// Whether this node may lack committed entries, so that it cannot lead even with a majority.
    pub has_untrusted_log: bool,
    /// This node or every majority has a full disk, so a leader must refuse writes.
    pub lacks_disk_space: bool,
    /// The last profile of each member that has reported one, including this node.
    pub profiles: BTreeMap<MemberId, Arc<Profile>>,
    /// The voters that cannot hold the data, although another can.
    pub undersized: BTreeSet<MemberId>,
    /// In an asynchronous group, the copy of each member that has reported one.
    pub copies: BTreeMap<MemberId, CopyStatus>,
    /// The other voters that have reported a profile.
    pub(crate) other_voters: Vec<Voter>,
    /// When this is out of date, on the shard's clock.
    pub(crate) expires_ns: Option<u64>,
}

impl Default for Diagnosis {
    fn default() -> Diagnosis {
        Diagnosis {
            problem: None,
            problems: BTreeMap::new(),
            clock_offsets_ms: BTreeMap::new(),
            not_ready: Some("the Raft log is being opened"),
            has_untrusted_log: false,
            lacks_disk_space: false,
            profiles: BTreeMap::new(),
            undersized: BTreeSet::new(),
            copies: BTreeMap::new(),
            other_voters: Vec::new(),
            expires_ns: None,
        }
    }
}

/// An administrative request that overrides a safeguard of the leader.
#[derive(Clone, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum Intervention {
    /// Transfers leadership without waiting for running commands or uncommitted writes.
    ForceTransfer(Option<String>),
    /// Sets the logged clock back to the leader's system clock.
    ResetClock,
}

/// What one core publishes.
#[derive(Default)]
#[repr(align(64))]
pub(crate) struct CoreHealthSignals {
    /// Advances while the core can serve. A core that has never reported is not supervised.
    pub(crate) progress: AtomicU64,
    /// Its clock at its last report.
    pub(crate) clock_ms: AtomicU64,
}

#[derive(Default)]
pub(crate) struct HealthSignals {
    clock_skew_ms: u64,
    pub(crate) cores: Box<[CoreHealthSignals]>,
    pub(crate) diagnosis: Mutex<Arc<Diagnosis>>,
    pub(crate) profile: Mutex<Option<Arc<Profile>>>,
    /// The last reading of the system clock that agreed with the voters'.
    pub(crate) trusted_ms: AtomicU64,
    pub(crate) is_elected: AtomicBool,
    pub(crate) resets_clock: AtomicBool,
}

impl HealthSignals {
    pub(crate) fn new(config: &Config) -> HealthSignals {
        HealthSignals {
            clock_skew_ms: config.supervision.clock_skew.as_millis() as u64,
            cores: (0..config.cores)
                .map(|_| CoreHealthSignals::default())
                .collect(),
            ..HealthSignals::default()
        }
    }

    /// A recent reading of the clock that decides expiry.
    pub(crate) fn core_clock_ms(&self) -> u64 {
        self.cores
            .iter()
            .map(|core| core.clock_ms.load(Relaxed))
            .max()
            .unwrap_or(0)
    }
}

impl Handle {
    /// How far clocks may differ.
    pub fn clock_skew_ms(&self) -> u64 {
        self.shared.health_signals.clock_skew_ms
    }

    /// Reports that `core` can serve, and what its clock reads. Call it about ten times a second.
    pub fn report_progress(&self, core: u16, clock_ms: u64) {
        let health_signals = &self.shared.health_signals.cores[usize::from(core)];
        health_signals.progress.fetch_add(1, Relaxed);
        health_signals.clock_ms.store(clock_ms, Relaxed);
    }

    /// The latest diagnosis. Given the time on the shard's clock, it also reports a shard that has
    /// stopped publishing.
    pub fn diagnosis(&self, now_ns: Option<u64>) -> Arc<Diagnosis> {
        let mut diagnosis = lock(&self.shared.health_signals.diagnosis).clone();
        if diagnosis
            .expires_ns
            .zip(now_ns)
            .is_some_and(|(expires_ns, now_ns)| now_ns > expires_ns)
        {
            let stale = Arc::make_mut(&mut diagnosis);
            stale.problem = Some(Problem::ThreadStalled);
            stale.not_ready = Some(Problem::ThreadStalled.description());
            stale
                .problems
                .insert(self.status().id, Problem::ThreadStalled);
        }
        diagnosis
    }

    /// The highest reading of the system clock that a core may use. A later one has not been
    /// compared with the peers' clocks.
    pub fn clock_ceiling_ms(&self) -> u64 {
        self.shared.health_signals.trusted_ms.load(Relaxed) + self.clock_skew_ms()
    }

    /// Whether this node has won an election, so that no other node can serve until it does.
    pub fn is_elected(&self) -> bool {
        self.shared.health_signals.is_elected.load(Relaxed)
    }

    /// Whether the drain in progress is for [`Intervention::ResetClock`].
    pub fn resets_clock(&self) -> bool {
        self.shared.health_signals.resets_clock.load(SeqCst)
    }

    /// Makes the reset in progress fail, because a snapshot or partition move depends on the clock.
    pub fn refuse_clock_reset(&self) {
        self.shared.health_signals.resets_clock.store(false, SeqCst);
    }

    /// Like [`Handle::admin`].
    pub fn intervene(
        &self,
        request: Intervention,
        done: impl FnOnce(Result<AdminReply, AdminError>) + Send + 'static,
    ) {
        let _ = self.inbox.send(Input::Intervene(request, Box::new(done)));
    }
}
