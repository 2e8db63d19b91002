//! One run of a server: its cores and its replication shard, on a machine with its own clocks.

use super::network::Network;
use super::platform::{Clock, Files, SimPlatform};
use base::slot_map::SlotMap;
use config::settings::Settings;
use engine::mesh::channels::Mesh;
use engine::runtime::core::Core;
use engine::shared_state::SharedState;
use netio::sim::{Rng, Sim, SimDisk, SimNet, SimOptions, SimWaker};
use netio::{Kernel, Options};
use replication::{Config, Error, Handle, Shard};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

/// Clocks run up to this much fast or slow, which is within the lease's margin.
const DRIFT_PERCENT: u64 = 9;
const WALL_SKEW_MS: u64 = 600;
pub(super) const SUPERVISION_STALL_NS: u64 = 1_200_000_000;
/// Drift alone never reaches this.
const SUPERVISION_SKEW: Duration = Duration::from_secs(30);
const PREEMPTION_NS_MAX: u64 = 4_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pause {
    Process,
    Shard,
    Cores,
    Core(usize),
    /// The replication shard's file operations do not complete.
    Disk,
}

/// A core that stopped in the middle of an event-loop iteration.
#[derive(Clone, Copy)]
struct Preemption {
    until_ns: u64,
    had_input: bool,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

pub(super) struct Process {
    shard: Pin<Box<dyn Future<Output = Result<(), Error>>>>,
    woken: Arc<Woken>,
    files: (Files, SimWaker),
    cores: Vec<(Core<Sim>, SimWaker)>,
    clock: Clock,
    pause: Option<Pause>,
    /// How rarely an iteration is preempted; 0 for never.
    pub(super) preempt_one_in: u32,
    preemptions: Vec<Option<Preemption>>,
    rng: Rng,
    /// When the machine or a core next has work, in true time.
    next_ns: u64,
    pub(super) shared: Arc<SharedState>,
    was_leading: bool,
    pub(super) machine: SimNet,
    pub(super) handle: Handle,
}

impl Process {
    pub(super) fn start(
        node: usize,
        network: &Rc<Network>,
        disk: &SimDisk,
        mut settings: Settings,
        mut config: Config,
        clock_error_ms: i64,
        rng: &mut Rng,
    ) -> Process {
        let rate_percent = 100 - DRIFT_PERCENT + rng.below(3) * DRIFT_PERCENT;
        let wall_start_ms = SimOptions::default().wall_start_ms
            + network.now_ns() / 1_000_000
            + rng.below(WALL_SKEW_MS);
        let wall_start_ms = wall_start_ms.saturating_add_signed(clock_error_ms);
        let machine = SimNet::new(
            rng.bits(),
            SimOptions {
                wall_start_ms,
                short_one_in: 16,
                ..SimOptions::default()
            },
        );
        machine.insert_disk(0, disk.clone());
        let slots = SlotMap::new(config.cores);
        let now = machine.now();
        let clock = Clock {
            started_ns: network.now_ns(),
            offset_ns: now.monotonic.0,
            rate_percent,
        };
        settings.cpus = (0..usize::from(config.cores)).collect();
        let settings = Arc::new(settings);
        let shared = Arc::new(SharedState::new(slots, now.wall, now.monotonic, || {
            rng.bits()
        }));
        config.codec = shared.replica_set.codec();
        if settings.door.is_some() {
            // The platform replaces this socket with a simulated one.
            config.accept_tunnel = Some(Arc::new(|| Ok(UnixStream::pair()?.0)));
        }
        config.supervision.stall = Duration::from_nanos(SUPERVISION_STALL_NS);
        config.supervision.clock_skew = SUPERVISION_SKEW;
        let (handle, shard) = Shard::new(config).expect("a valid configuration");
        shared.replica_set.attach(handle.clone(), None);

        let kernel = || {
            machine.kernel(Options {
                receive_buffers: 16,
                ..Options::default()
            })
        };
        let kernels: Vec<Sim> = slots.cores().map(|_| kernel()).collect();
        let wakers: Vec<_> = kernels.iter().map(Kernel::waker).collect();
        let cores =
            slots
                .cores()
                .zip(kernels)
                .zip(Mesh::all(slots))
                .map(|((id, kernel), mut mesh)| {
                    mesh.set_wakers(&wakers);
                    let mut core =
                        Core::new(id, slots, kernel, settings.clone(), shared.clone(), mesh);
                    core.listen().expect("the port is free");
                    core
                });
        let cores = cores.zip(wakers.clone()).collect();
        let file_kernel = kernel();
        let file_waker = file_kernel.waker();
        let files = Files::new(file_kernel);
        let platform = SimPlatform {
            node,
            network: network.clone(),
            machine: machine.clone(),
            clock,
            files: files.clone(),
            gateway: settings.door.clone(),
        };
        let shard = shard.run(
            Rc::new(platform),
            Box::new(move |core| netio::Wake::wake(&wakers[usize::from(core)])),
        );
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        Process {
            shard,
            woken,
            files: (files, file_waker),
            cores,
            clock,
            pause: None,
            preempt_one_in: 0,
            preemptions: slots.cores().map(|_| None).collect(),
            rng: rng.fork(),
            next_ns: 0,
            shared,
            was_leading: false,
            machine,
            handle,
        }
    }

    pub(super) fn set_pause(&mut self, pause: Option<Pause>) {
        self.pause = pause;
        self.next_ns = 0;
    }

    fn runs_core(&self, core: usize) -> bool {
        !matches!(self.pause, Some(Pause::Process | Pause::Cores))
            && self.pause != Some(Pause::Core(core))
            && !self.cores[core].0.is_stopped()
    }

    fn shard_is_runnable(&self) -> bool {
        !matches!(self.pause, Some(Pause::Process | Pause::Shard)) && self.woken.0.load(Relaxed)
    }

    /// Whether it has begun to lead since the last call.
    pub(super) fn was_promoted(&mut self) -> bool {
        !std::mem::replace(&mut self.was_leading, self.shared.replica_set.is_leading())
            && self.was_leading
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.cores.iter().all(|(core, _)| core.is_stopped())
    }

    pub(super) fn next_event_ns(&self) -> u64 {
        if self.shard_is_runnable() {
            0
        } else {
            self.next_ns
        }
    }

    pub(super) fn cores(&self) -> impl Iterator<Item = &Core<Sim>> {
        self.cores.iter().map(|(core, _)| core)
    }

    pub(super) fn has_lease(&self, now_ns: u64) -> bool {
        self.shared.replica_set.is_leading()
            && self
                .handle
                .lease_is_valid(self.handle.status().term, self.clock.local_ns(now_ns))
    }

    /// A step whose instructions callgrind counts, by this function's name.
    #[inline(never)]
    pub(super) fn measured_step(&mut self, now_ns: u64, cores_first: bool) -> Result<(), String> {
        std::hint::black_box(self.step(now_ns, cores_first))
    }

    /// Runs whatever is due. An error ends the process.
    pub(super) fn step(&mut self, now_ns: u64, cores_first: bool) -> Result<(), String> {
        self.machine.advance(Duration::from_nanos(
            self.clock.local_ns(now_ns) - self.machine.now().monotonic.0,
        ));
        if self.pause != Some(Pause::Disk) && self.machine.has_input(&self.files.1) {
            self.files.0.poll();
        }
        let cores_are_due = self.next_ns <= now_ns;
        if self.shard_is_runnable() && !(cores_first && cores_are_due) {
            self.woken.0.store(false, Relaxed);
            if let Poll::Ready(result) = self
                .shard
                .as_mut()
                .poll(&mut Context::from_waker(&Waker::from(self.woken.clone())))
            {
                return Err(result.map_or_else(
                    |error| error.to_string(),
                    |()| "the replication shard stopped".into(),
                ));
            }
        }
        for index in 0..self.cores.len() {
            if cores_are_due && self.runs_core(index) {
                self.step_core(index, now_ns)
                    .map_err(|error| error.to_string())?;
                self.cores[index]
                    .0
                    .refusal()
                    .map_or(Ok(()), |error| Err(error.to_string()))?;
            }
        }
        Ok(())
    }

    fn step_core(&mut self, index: usize, now_ns: u64) -> Result<(), Box<dyn std::error::Error>> {
        let core = &mut self.cores[index].0;
        let preemption = &mut self.preemptions[index];
        if let Some(Preemption { had_input, .. }) =
            preemption.take_if(|preemption| preemption.until_ns <= now_ns)
        {
            core.finish_iteration(had_input)?;
        }
        if preemption.is_some() || core.is_stopped() {
            return Ok(());
        }
        let wait = core.wait();
        let had_input = core.begin_iteration(wait)?;
        if self.preempt_one_in > 0 && self.rng.one_in(self.preempt_one_in) {
            *preemption = Some(Preemption {
                until_ns: now_ns + self.rng.below(PREEMPTION_NS_MAX),
                had_input,
            });
            return Ok(());
        }
        Ok(core.finish_iteration(had_input)?)
    }

    /// Call this after a step and after clients have acted.
    pub(super) fn schedule(&mut self) {
        let due_ns = |core: usize| match self.preemptions[core] {
            Some(preemption) => Some(preemption.until_ns),
            None => self.machine.has_input(&self.cores[core].1).then_some(0),
        };
        let machine_ns = self
            .machine
            .next_event_ns()
            .map_or(u64::MAX, |local_ns| self.clock.true_ns(local_ns));
        self.next_ns = (0..self.cores.len())
            .filter(|core| self.runs_core(*core))
            .filter_map(due_ns)
            .fold(machine_ns, u64::min);
    }
}
