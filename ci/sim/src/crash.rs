//! Crash simulation: a server restarts repeatedly on one disk while its clients record what it
//! acknowledged.
//!
//! [`CrashWorld::run`] executes a [`Plan`]. It starts a server, runs clients, crashes at some file
//! operation and restarts, possibly with a different core count and a shifted clock. It then checks
//! the recovered data against the [`Model`]. The same seed gives the same history. A failure is
//! returned as a [`Finding`] rather than a panic, so that a test can expect one.

use crate::cold::is_all_cold;
use crate::model::{Aftermath, DBS_EACH, Model, Moment, Place, Seen};
use crate::plan::{End, Fault, Life, Plan, next_policy};
use crate::workload::{LONG_MS, generate, generate_for_eviction, key};
use crate::{Client, MAIN, Value, collections, open_cores};
use base::slot_map::SlotMap;
use config::durability::Level;
use config::keyring::Keyring;
use config::settings::Settings;
use engine::runtime::core::Core;
use netio::sim::{DiskOptions, Rng, Sim, SimDisk, SimNet, SimOptions};
use netio::{Options, Wait};
use persistence::recovery::RecoveryError;
use shards::shard::{Cursor, Kind};
use shards::{Db, Slot};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::PathBuf;

/// The minimum WAL segment size, so that there are many segments.
const SEGMENT_BYTES: u64 = 64 * 1024;
/// Passes over all cores after which a life counts as stuck. Spilling every value takes many more.
fn passes_max() -> usize {
    if is_all_cold() { 2_000_000 } else { 200_000 }
}

/// Event-loop iterations that stand in for one file operation on a server without persistence.
const ITERATIONS_PER_FILE_OP: u64 = 8;
/// The longest pause of a single client, and the longest idle period of all clients before a crash.
const PAUSE_NS_MAX: u64 = 20_000_000;
const IDLE_NS_MAX: u64 = 400_000_000;
/// The interval at which cores exchange their memory usage.
const TICK_NS: u64 = 100_000_000;

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Number of times the server was stopped.
    pub crashes: u64,
    /// Startups refused because of corrupt files.
    pub refused: u64,
    /// Event-loop iterations, summed over all cores.
    pub turns: u64,
    /// Commands that received a reply.
    pub answers: u64,
    /// Lost writes that the durability policy allowed to be lost.
    pub lost: u64,
    /// A hash of the whole history.
    pub digest: u64,
}

impl Report {
    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Report) {
        self.crashes += other.crashes;
        self.refused += other.refused;
        self.turns += other.turns;
        self.answers += other.answers;
        self.lost += other.lost;
        self.digest ^= other.digest;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report {
            crashes,
            refused,
            turns,
            answers,
            lost,
            digest,
        } = self;
        write!(
            f,
            "{crashes} crashes, {answers} commands answered, {lost} permitted write losses, \
             {refused} damaged disks refused"
        )?;
        write!(f, ", {turns} iterations, digest {digest:016x}")
    }
}

/// A violation that a run detected.
#[derive(Debug)]
pub struct Finding {
    /// The plan that was executed.
    pub plan: Box<Plan>,
    /// The index of the life in which it was detected.
    pub life: usize,
    /// A description of the violation.
    pub why: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "COREWHEEL_SIM_SEED={}: found in life {}: {}\n{}",
            self.plan.seed, self.life, self.why, self.plan
        )
    }
}

/// A server with its disk, its clients and the model of their writes.
pub struct CrashWorld {
    net: SimNet,
    disk: SimDisk,
    /// Whether the server has a data directory.
    is_persistent: bool,
    plan: Plan,
    rng: Rng,
    model: Model,
    clock: Clock,
    settings: Settings,
    /// The encryption keys, in key file format.
    keys_text: String,
    /// The time of the last crash.
    crashed: Moment,
    /// Whether clients have connected since the last crash.
    has_served: bool,
    /// Whether the last server stopped because of `SHUTDOWN`.
    shut_down_cleanly: bool,
    /// A check has read cold values since the last pass, which the cores do not expect between
    /// iterations.
    has_read_cold: Cell<bool>,
    /// An earlier process has evicted a key because its cold value was unreadable.
    has_evicted_damaged_key: bool,
    /// Files in which a bit was flipped.
    corrupted_files: Vec<PathBuf>,
    /// How the last life ended.
    end: End,
    /// The data after the last reply. Recorded only when eviction is enabled and all writes are
    /// durable.
    before: Option<BTreeMap<Place, Seen>>,
    /// Event-loop iterations until the crash.
    iterations_left: Option<u64>,
    /// A counter that makes every written value unique.
    next_value: u64,
    cores: Vec<Core<Sim>>,
    writers: Vec<Writer>,
    reader: Option<Reader>,
    operator: Option<Operator>,
    report: Report,
}

/// A client that writes.
struct Writer {
    client: Client,
    /// The selected database.
    db: u16,
    /// Requests that await a reply.
    pending: VecDeque<Pending>,
    /// The client sends nothing before this time.
    paused_until_ns: u64,
}

/// The kind of request that awaits a reply.
#[derive(Debug)]
enum Pending {
    Select,
    Command,
}

/// A client that reads what others wrote.
struct Reader {
    client: Client,
    pending: Option<(usize, Place)>,
}

/// A client that takes snapshots and changes settings during the workload.
struct Operator {
    client: Client,
    pending: Option<AdminRequest>,
}

/// An operator's request that awaits a reply.
#[derive(Clone, Copy, Debug)]
enum AdminRequest {
    /// May be rejected, and the snapshot may fail.
    Save,
    Set,
    Durability,
    /// Checks whether a WAL that was enabled at runtime has its base snapshot.
    Base,
}

/// Bounds on the entry clocks of all cores, derived from past wall-clock readings.
struct Clock {
    /// A monotonic time in nanoseconds, and the lowest possible entry clock at that time.
    min: (u64, u64),
    max: (u64, u64),
}

impl Clock {
    fn at(&self, net: &SimNet) -> Moment {
        let now = net.now();
        let ns = now.monotonic.0;
        let wall_ms = now.wall.0;
        let elapsed_ms = |since_ns: u64| (ns - since_ns) / 1_000_000;
        // Cores count whole milliseconds and may round either way.
        let clock_min = (self.min.1 + elapsed_ms(self.min.0))
            .saturating_sub(1)
            .max(wall_ms);
        let clock_max = (self.max.1 + elapsed_ms(self.max.0) + 2).max(wall_ms);
        Moment {
            ns,
            clock_min,
            clock_max,
        }
    }

    /// Resets the bounds for a new process, which so far knows only the wall clock. That clock may
    /// have moved.
    fn restart(&mut self, before: Moment, net: &SimNet) {
        let now = net.now();
        self.min = (now.monotonic.0, now.wall.0);
        self.max = (now.monotonic.0, before.clock_max.max(now.wall.0));
    }

    /// Records that recovery advanced every core's clock to at least `floor`.
    fn raise_floor(&mut self, floor: u64, net: &SimNet) {
        let now = net.now();
        self.min = (now.monotonic.0, now.wall.0.max(floor));
    }
}

/// Why a life ended early.
enum Stopped {
    /// The planned crash happened.
    Crashed,
    /// A core failed with this error.
    Failed(String),
    /// The server reported corrupt files.
    Damaged(String),
    /// The server refused to start on a disk that can corrupt files.
    Refused,
    /// A check failed.
    Violation(String),
}

impl From<String> for Stopped {
    fn from(why: String) -> Stopped {
        Stopped::Violation(why)
    }
}

impl CrashWorld {
    /// Runs a plan to its end, or until the server legitimately refuses to start on corrupt files.
    /// If `is_persistent` is false, the server has no data directory, which lets tests confirm that
    /// data loss is detected.
    pub fn run(plan: &Plan, is_persistent: bool) -> Result<Report, Box<Finding>> {
        let mut world = CrashWorld::new(plan.clone(), is_persistent);
        // A final life without commands checks what the last crash left.
        let last = Life {
            commands: 0,
            crash_in_loading: None,
            crash_at: None,
            wall_jump_ms: 0,
            ..plan.lives[0].clone()
        };
        for (index, life) in plan.lives.iter().chain([&last]).enumerate() {
            match world
                .run_life_to_damage(life)
                .or_else(|stopped| world.check_stop(stopped))
            {
                Ok(()) => world.crash(life.end),
                Err(Stopped::Refused) => break,
                Err(Stopped::Violation(why) | Stopped::Failed(why) | Stopped::Damaged(why)) => {
                    return Err(Box::new(Finding {
                        plan: Box::new(plan.clone()),
                        life: index,
                        why,
                    }));
                }
                Err(Stopped::Crashed) => unreachable!("a planned crash is never an error"),
            }
        }
        world.report.digest = world.net.digest();
        Ok(world.report)
    }

    fn new(plan: Plan, is_persistent: bool) -> CrashWorld {
        let mut rng = Rng::new(plan.seed ^ 0xC4A5_0002);
        let network = SimOptions {
            delay_ns: 1_000..=50_000,
            ..SimOptions::default()
        };
        let net = SimNet::new(rng.bits(), network);
        let disk = SimDisk::new(rng.bits(), plan.fault.options()).with_alignment(plan.seed);
        net.insert_disk(0, disk.clone());
        let mut settings = Settings {
            memory_bytes_max: 1 << 30,
            db_count: plan.db_count(),
            ..Settings::default()
        };
        if is_persistent {
            settings.dir = Some(PathBuf::from("/data"));
            settings.log_segment_bytes = SEGMENT_BYTES;
            settings.snapshot_log_bytes = plan.snapshot_log_bytes;
            settings.snapshot_keep = plan.snapshot_keep;
            settings = settings
                .changed(&[("maxmemory-policy".to_owned(), plan.policy.to_owned())])
                .expect("a policy");
            settings.log_compression = plan.compression.parse().expect("a compression");
            let durability = ("durability".to_owned(), plan.ladder.to_string());
            settings = settings
                .changed(&[durability])
                .expect("a displayed policy can be parsed");
        }
        let core_of = |key: &str, cores| SlotMap::new(cores).core_of(Slot::of(key.as_bytes())).0;
        let now = net.now();
        let clock = Clock {
            min: (now.monotonic.0, now.wall.0),
            max: (now.monotonic.0, now.wall.0),
        };
        let mut model = Model::new(plan.ladder.clone(), usize::from(plan.clients), core_of);
        model.let_keys_go(plan.room_bytes.is_some());
        let crashed = clock.at(&net);
        CrashWorld {
            net,
            disk,
            is_persistent,
            rng,
            model,
            clock,
            settings,
            keys_text: String::new(),
            plan,
            crashed,
            shut_down_cleanly: false,
            has_served: false,
            has_read_cold: Cell::new(false),
            has_evicted_damaged_key: false,
            corrupted_files: Vec::new(),
            end: End::Kill,
            before: None,
            iterations_left: None,
            next_value: 0,
            cores: Vec::new(),
            writers: Vec::new(),
            reader: None,
            operator: None,
            report: Report::default(),
        }
    }

    /// Checks whether the plan allows a life to end for this reason.
    fn check_stop(&mut self, stopped: Stopped) -> Result<(), Stopped> {
        match stopped {
            Stopped::Crashed => Ok(()),
            // A server exits after a failed write or sync, and when the disk is full at startup.
            Stopped::Failed(_)
                if self.plan.fault == Fault::Fails
                    || (self.plan.fault == Fault::Full && self.writers.is_empty()) =>
            {
                Ok(())
            }
            Stopped::Failed(why) => Err(format!("a core failed: {why}").into()),
            Stopped::Damaged(why) => {
                Err(format!("corruption reported on a disk that corrupts nothing: {why}").into())
            }
            Stopped::Refused => {
                self.report.refused += 1;
                Err(Stopped::Refused)
            }
            violation => Err(violation),
        }
    }

    fn now(&self) -> Moment {
        self.clock.at(&self.net)
    }

    /// Like [`CrashWorld::run_life`]. On a disk that corrupts files, a server may also stop when it
    /// reads cold data, or evict its key.
    fn run_life_to_damage(&mut self, life: &Life) -> Result<(), Stopped> {
        let may_damage = self.plan.fault.may_damage();
        let is_detected = |why: &String| may_damage && why.contains("cannot read cold data");
        match catch_unwind(AssertUnwindSafe(|| self.run_life(life))) {
            Ok(Err(Stopped::Failed(why))) if is_detected(&why) => Err(Stopped::Refused),
            // The model does not know which key that was, so it cannot follow any further.
            Ok(Err(Stopped::Violation(_))) if may_damage && self.has_counted_damage() => {
                Err(Stopped::Refused)
            }
            Ok(result) => result,
            // A blocking read panics.
            Err(panic) if panic.downcast_ref().is_some_and(is_detected) => Err(Stopped::Refused),
            Err(panic) => resume_unwind(panic),
        }
    }

    fn has_counted_damage(&self) -> bool {
        let mut shards = self.cores.iter().map(Core::shard);
        self.has_evicted_damaged_key
            || shards.any(|shard| shard.spills() && shard.residency().damage_evictions() > 0)
    }

    /// Runs one life, from startup to the crash.
    fn run_life(&mut self, life: &Life) -> Result<(), Stopped> {
        self.net.move_wall_clock(life.wall_jump_ms);
        self.start(life.cores);
        if let Some(at) = life.crash_in_loading {
            self.schedule_crash(Some(at));
            match self.load() {
                Err(Stopped::Crashed) => {
                    self.crash(life.end);
                    self.start(life.cores);
                }
                other => other?,
            }
        }
        self.schedule_crash(None);
        self.load()?;
        let seen = self.scan_keys()?;
        let after = self.aftermath(&seen, self.crashed)?;
        let verdict = self.model.judge(&after)?;
        if std::mem::take(&mut self.shut_down_cleanly) && verdict.lost > 0 {
            return Err(
                format!("{} writes are lost despite a clean shutdown", verdict.lost).into(),
            );
        }
        if let Some(before) = self.before.take() {
            self.compare_evicted(&before, &seen)?;
        }
        self.report.lost += verdict.lost;
        self.model.go_on(&verdict, &after);
        self.model.begin_life(life.cores);
        self.clock.raise_floor(verdict.clock_floor, &self.net);
        self.connect_clients();
        self.limit_memory()?;
        self.schedule_crash(life.crash_at);
        self.serve(life)?;
        if life.end == End::Shutdown {
            self.shut_down()?;
        }
        let is_safe = life.end == End::Shutdown
            || self
                .model
                .ladder()
                .levels()
                .all(|level| level == Level::Batch);
        if self.plan.room_bytes.is_some() && is_safe && !self.plan.operated {
            self.before = Some(self.scan_keys()?);
        }
        Ok(())
    }

    /// Starts a server on the existing disk.
    fn start(&mut self, cores: u16) {
        self.clock.restart(self.crashed, &self.net);
        if self.is_persistent && self.plan.encrypted {
            // Each start adds a key. The newest one encrypts, and all are needed to decrypt.
            self.keys_text += &format!("{0} {0:064x}\n", self.keys_text.lines().count() + 1);
            self.settings.keys = Keyring::parse(&self.keys_text).expect("numbered keys");
        }
        // Allocating receive buffers dominates the startup cost here, so use as few as possible.
        let options = Options {
            receive_buffers: 64,
            ..Options::default()
        };
        (self.cores, _) = open_cores(
            &self.net,
            cores,
            self.settings.clone(),
            options,
            self.rng.bits(),
        );
    }

    /// Schedules a crash `at` file operations from now.
    fn schedule_crash(&mut self, at: Option<u64>) {
        if self.is_persistent {
            self.disk.crash_at(at.unwrap_or(u64::MAX / 2));
        } else {
            self.iterations_left = at.map(|at| at * ITERATIONS_PER_FILE_OP);
        }
    }

    /// Runs until every core is serving.
    fn load(&mut self) -> Result<(), Stopped> {
        for _ in 0..passes_max() {
            if self.cores.iter().all(Core::is_serving) {
                return Ok(());
            }
            match self.pass() {
                Err(Stopped::Failed(why) | Stopped::Damaged(why)) if self.has_intact_snapshot() => {
                    return Err(Stopped::Violation(format!(
                        "startup failed although only snapshots are corrupt and a retained one is \
                         intact: {why}"
                    )));
                }
                Err(Stopped::Failed(_) | Stopped::Damaged(_)) if self.plan.fault.may_damage() => {
                    return Err(Stopped::Refused);
                }
                other => other?,
            }
        }
        Err("the server does not start".to_owned().into())
    }

    /// Whether only snapshots are corrupt and a retained one is intact. That snapshot and its WAL
    /// must suffice for recovery.
    fn has_intact_snapshot(&self) -> bool {
        // Snapshots share their spill segments.
        let of_snapshot = |path: &PathBuf| {
            path.starts_with("/data/snap") && path.extension() != Some("spill".as_ref())
        };
        let files = self.disk.files();
        let manifests = files
            .iter()
            .map(|(path, _)| path)
            .filter(|path| path.ends_with("manifest") && of_snapshot(path));
        let mut folders: Vec<_> = manifests.filter_map(|path| path.parent()).collect();
        folders.sort_unstable();
        let mut kept = folders
            .into_iter()
            .rev()
            .take(self.plan.snapshot_keep as usize);
        let is_intact = |folder: &std::path::Path| {
            !self
                .corrupted_files
                .iter()
                .any(|path| path.starts_with(folder))
        };
        !self.corrupted_files.is_empty()
            && self.corrupted_files.iter().all(of_snapshot)
            && kept.any(is_intact)
    }

    /// Runs one event-loop iteration on every core, and advances time if there is no work.
    fn pass(&mut self) -> Result<(), Stopped> {
        let must_poll = self.has_read_cold.take();
        for core in self.cores.iter_mut().filter(|core| !core.is_stopped()) {
            let wait = if must_poll { Wait::Poll } else { core.wait() };
            core.turn(wait)
                .map_err(|error| Stopped::Failed(error.to_string()))?;
            self.report.turns += 1;
            match core.refusal() {
                Some(damage @ RecoveryError::Damaged(_)) => {
                    return Err(Stopped::Damaged(damage.to_string()));
                }
                Some(refusal) => return Err(Stopped::Failed(refusal.to_string())),
                None => {}
            }
            if let Some(turns) = &mut self.iterations_left {
                *turns -= 1;
                if *turns == 0 {
                    return Err(Stopped::Crashed);
                }
            }
        }
        // Events for a stopped core are never consumed, so the network would stay busy.
        if !self.net.busy() || self.cores.iter().any(Core::is_stopped) {
            self.net.advance_to_next_event();
        }
        if self.disk.crashed() {
            Err(Stopped::Crashed)
        } else {
            Ok(())
        }
    }

    /// Returns all visible keys.
    fn scan_keys(&self) -> Result<BTreeMap<Place, Seen>, Stopped> {
        let mut seen = BTreeMap::new();
        let placement = SlotMap::new(self.cores.len() as u16);
        let mut misplaced = None;
        self.has_read_cold.set(is_all_cold());
        for (core, id) in self.cores.iter().zip(placement.cores()) {
            let shard = core.shard();
            shard.check();
            for db in 0..self.settings.db_count {
                let mut cursor = Cursor::default();
                loop {
                    cursor = shard.scan_keys(
                        Db(db),
                        cursor,
                        usize::MAX,
                        core.clock_ms(),
                        &mut |found| {
                            let key = String::from_utf8_lossy(found.key).into_owned();
                            if placement.core_of(Slot::of(found.key)) != id {
                                misplaced = Some(format!(
                                    "core {} has {db}/{key}, which belongs to another core",
                                    id.0
                                ));
                            }
                            let value = match found.kind() {
                                // A scan does not read cold values.
                                Kind::String => {
                                    let whole = shard
                                        .peek_key(Db(db), &shard.key(found.key), core.clock_ms())
                                        .expect("the scan found it");
                                    String::from_utf8_lossy(whole.value).into_owned()
                                }
                                _ => collections::render(shard, Db(db), found.key, core.clock_ms()),
                            };
                            seen.insert(
                                (db, key),
                                Seen {
                                    value,
                                    deadline: found.deadline.map(|deadline| deadline.0),
                                },
                            );
                        },
                    );
                    if cursor == Cursor::default() {
                        break;
                    }
                }
            }
        }
        misplaced.map_or(Ok(seen), |why| Err(Stopped::Violation(why)))
    }

    fn aftermath<'s>(
        &self,
        seen: &'s BTreeMap<Place, Seen>,
        crashed: Moment,
    ) -> Result<Aftermath<'s>, Stopped> {
        let clocks = || self.cores.iter().map(Core::clock_ms);
        let clock_ms = clocks().min().unwrap_or(0)..=clocks().max().unwrap_or(0);
        let ahead = self.now().clock_max;
        if *clock_ms.end() > ahead {
            return Err(format!(
                "the entry clock is at {}, above its upper bound {ahead}",
                clock_ms.end()
            )
            .into());
        }
        let syncs_late = matches!(self.plan.fault, Fault::Slow | Fault::Full);
        let page_cache = self.end != End::PowerLoss && self.plan.fault == Fault::Nothing;
        Ok(Aftermath {
            crashed,
            clock_ms,
            seen,
            syncs_late,
            page_cache,
            keys_go: self.plan.room_bytes.is_some(),
        })
    }

    fn connect_clients(&mut self) {
        self.has_served = true;
        let at: SocketAddr = MAIN.parse().expect("an address");
        let writer = |client_id: u16| {
            let db = client_id * DBS_EACH;
            let mut client = Client::connect(&self.net, at);
            client.send_words(&[b"SELECT", db.to_string().as_bytes()]);
            Writer {
                client,
                db,
                pending: VecDeque::from([Pending::Select]),
                paused_until_ns: 0,
            }
        };
        self.writers = (0..self.plan.clients).map(writer).collect();
        self.reader = Some(Reader {
            client: Client::connect(&self.net, at),
            pending: None,
        });
        let operates = self.is_persistent && self.plan.operated;
        self.operator = operates.then(|| Operator {
            client: Client::connect(&self.net, at),
            pending: None,
        });
    }

    /// Sets `maxmemory` slightly above the current usage, to force evictions.
    fn limit_memory(&mut self) -> Result<(), Stopped> {
        let Some(room_bytes) = self.plan.room_bytes.filter(|_| self.is_persistent) else {
            return Ok(());
        };
        let mut client = Client::connect(&self.net, MAIN.parse().expect("an address"));
        // By then, all cores have exchanged their memory usage.
        let until_ns = self.net.now().monotonic.0 + 2 * TICK_NS;
        while self.net.now().monotonic.0 < until_ns {
            self.pass()?;
        }
        let info = self.ask(&mut client, &["INFO", "memory"])?;
        let field = |name: &str| {
            let bytes = info
                .lines()
                .find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok());
            bytes.ok_or_else(|| format!("no {name} in {info}"))
        };
        let max = field("used_memory:")? - field("mem_not_counted_for_evict:")? + room_bytes;
        let set = self.ask(
            &mut client,
            &["CONFIG", "SET", "maxmemory", &max.to_string()],
        )?;
        if set == "+OK" {
            Ok(())
        } else {
            Err(format!("maxmemory {max} was answered with {set}").into())
        }
    }

    /// Sends a command and waits for its reply while the other clients are idle.
    fn ask(&mut self, client: &mut Client, args: &[&str]) -> Result<String, Stopped> {
        let args: Vec<&[u8]> = args.iter().map(|word| word.as_bytes()).collect();
        client.send_words(&args);
        for _ in 0..passes_max() {
            client.pump();
            match client.take_reply() {
                Some(Value::Bulk(bytes) | Value::Verbatim(bytes)) => {
                    return Ok(String::from_utf8_lossy(&bytes).into_owned());
                }
                Some(reply) => return Ok(reply.to_string()),
                None => self.pass()?,
            }
        }
        Err("timed out waiting for the operator's reply"
            .to_owned()
            .into())
    }

    /// Checks that keys present after the last reply survived, and that evicted keys stay gone
    /// after a clean shutdown.
    fn compare_evicted(
        &self,
        before: &BTreeMap<Place, Seen>,
        seen: &BTreeMap<Place, Seen>,
    ) -> Result<(), Stopped> {
        let is_logged =
            |(place, _): &(&Place, &Seen)| self.plan.ladder.level(Db(place.0)) != Level::None;
        let lost = before
            .iter()
            .filter(is_logged)
            .find(|(place, was)| was.deadline.is_none() && seen.get(*place) != Some(*was));
        let resurrected = seen
            .iter()
            .filter(is_logged)
            .find(|(place, is)| is.deadline.is_none() && !before.contains_key(*place));
        match (lost, resurrected) {
            (Some((place, _)), _) => Err(format!(
                "{place:?} existed when the server stopped, but is missing or changed"
            )
            .into()),
            (_, Some((place, _))) if self.end == End::Shutdown => {
                Err(format!("{place:?} was evicted, but reappeared").into())
            }
            _ => Ok(()),
        }
    }

    /// Runs the clients until all of the life's commands have replies, or until the crash.
    fn serve(&mut self, life: &Life) -> Result<(), Stopped> {
        let mut left = life.commands;
        for _ in 0..passes_max() {
            self.take_replies()?;
            if left == 0 && self.writers.iter().all(|writer| writer.pending.is_empty()) {
                let idle_ns = match self.plan.fault {
                    fault if fault.may_damage() => IDLE_NS_MAX,
                    _ if self.rng.one_in(3) => self.rng.below(IDLE_NS_MAX),
                    _ => 0,
                };
                // The records that vouch for the last writes must not be misdirected.
                self.disk.set_options(DiskOptions {
                    misdirect_one_in: 0,
                    ..self.plan.fault.options()
                });
                let until_ns = self.net.now().monotonic.0 + idle_ns;
                while self.net.now().monotonic.0 < until_ns {
                    self.pass()?;
                }
                return self.compare();
            }
            for index in 0..self.writers.len() {
                let writer = &self.writers[index];
                let can_send = (writer.pending.len() as u64) < self.plan.open_max
                    && writer.paused_until_ns <= self.net.now().monotonic.0;
                if can_send && left > 0 && self.rng.one_in(2) {
                    left -= 1;
                    self.command(index);
                    if left == life.commands / 2 {
                        self.move_clock(life.wall_jump_within_ms);
                    }
                }
            }
            self.read_random_key();
            self.operate();
            self.pass()?;
        }
        Err("timed out waiting for replies".to_owned().into())
    }

    /// Moves the wall clock while the server is running.
    fn move_clock(&mut self, by_ms: i64) {
        let before = self.now();
        self.net.move_wall_clock(by_ms);
        let now = self.net.now();
        self.clock.min = (before.ns, before.clock_min);
        self.clock.max = (before.ns, before.clock_max.max(now.wall.0));
    }

    /// Sends `SHUTDOWN` and waits for all cores to stop, which they do once everything is durable.
    fn shut_down(&mut self) -> Result<(), Stopped> {
        self.schedule_crash(None);
        if let Some(reader) = &mut self.reader {
            // A faulty disk may fail the final snapshot.
            reader.client.send_words(&[b"SHUTDOWN", b"FORCE"]);
        }
        for _ in 0..passes_max() {
            if self.cores.iter().all(Core::is_stopped) {
                self.shut_down_cleanly = true;
                return Ok(());
            }
            self.pass()?;
        }
        Err("the server does not stop".to_owned().into())
    }

    /// Checks, before the crash, that every acknowledged write is visible.
    fn compare(&self) -> Result<(), Stopped> {
        let seen = self.scan_keys()?;
        let verdict = self.model.judge(&self.aftermath(&seen, self.now())?)?;
        if verdict.lost == 0 {
            Ok(())
        } else {
            Err(format!("{} writes had no effect", verdict.lost).into())
        }
    }

    fn take_replies(&mut self) -> Result<(), Stopped> {
        let now = self.now();
        for (client_id, writer) in self.writers.iter_mut().enumerate() {
            writer.client.pump();
            while let Some(reply) = writer.client.take_reply() {
                self.report.answers += 1;
                let reply = reply.to_string();
                match writer.pending.pop_front() {
                    Some(Pending::Command) => self.model.answer(client_id, &reply, now)?,
                    Some(Pending::Select) if reply == "+OK" => {}
                    pending => {
                        return Err(format!(
                            "client {client_id} got {reply}, pending: {pending:?}"
                        )
                        .into());
                    }
                }
            }
        }
        self.take_operator_replies()?;
        let Some(reader) = &mut self.reader else {
            return Ok(());
        };
        reader.client.pump();
        while let Some(reply) = reader.client.take_reply() {
            // Ignore the reply to `SELECT`.
            let reply = reply.to_string();
            if reply != "+OK"
                && let Some((client_id, place)) = reader.pending.take()
                && !reply.starts_with('-')
            {
                self.model.read(client_id, &place, &reply, now)?;
            }
        }
        Ok(())
    }

    /// Occasionally makes the reader fetch a key of a random writer.
    fn read_random_key(&mut self) {
        let Some(reader) = &mut self.reader else {
            return;
        };
        if reader.pending.is_some() || !self.rng.one_in(4) {
            return;
        }
        let client_id = self.rng.below(u64::from(self.plan.clients)) as usize;
        let place = (
            client_id as u16 * DBS_EACH + self.rng.below(u64::from(DBS_EACH)) as u16,
            key(&mut self.rng, 0),
        );
        reader
            .client
            .send_words(&[b"SELECT", place.0.to_string().as_bytes()]);
        reader.client.send_words(&[b"GET", place.1.as_bytes()]);
        reader.pending = Some((client_id, place));
    }

    fn take_operator_replies(&mut self) -> Result<(), Stopped> {
        let Some(operator) = &mut self.operator else {
            return Ok(());
        };
        operator.client.pump();
        while let Some(reply) = operator.client.take_reply() {
            let reply = reply.to_string();
            match operator.pending.take() {
                Some(AdminRequest::Save) if reply.starts_with(['+', '-']) => {}
                Some(AdminRequest::Set) if reply == "+OK" => {}
                Some(AdminRequest::Durability) if reply == "+OK" => self.model.answer_ladder(),
                Some(AdminRequest::Base) if reply.contains("log_base_pending:1") => {}
                Some(AdminRequest::Base) if reply.contains("log_base_pending:0") => {
                    self.model.note_base()
                }
                request => {
                    return Err(format!("the operator got {reply}, pending: {request:?}").into());
                }
            }
        }
        Ok(())
    }

    /// Occasionally makes the operator take a snapshot, or query or change the WAL settings.
    fn operate(&mut self) {
        let now = self.now();
        let CrashWorld {
            rng,
            operator,
            model,
            plan,
            ..
        } = self;
        let Some(operator) = operator
            .as_mut()
            .filter(|operator| operator.pending.is_none())
        else {
            return;
        };
        if !rng.one_in(60) {
            return;
        }
        let set = |name: &str, value: String| {
            vec![
                "CONFIG".to_owned(),
                "SET".to_owned(),
                name.to_owned(),
                value,
            ]
        };
        let (request, args) = match rng.below(8) {
            0 => (AdminRequest::Save, vec!["SAVE".to_owned()]),
            1 => (AdminRequest::Save, vec!["BGSAVE".to_owned()]),
            2 => (
                AdminRequest::Set,
                set(
                    "log-compression",
                    ["none", "lz4", "zstd"][rng.below(3) as usize].to_owned(),
                ),
            ),
            3 | 4 => (
                AdminRequest::Base,
                vec!["INFO".to_owned(), "persistence".to_owned()],
            ),
            _ => {
                let next = next_policy(rng, &plan.ladder, plan.clients);
                let args = set("durability", next.to_string());
                model.ask_ladder(next, now);
                (AdminRequest::Durability, args)
            }
        };
        let args: Vec<&[u8]> = args.iter().map(|word| word.as_bytes()).collect();
        operator.client.send_words(&args);
        operator.pending = Some(request);
    }

    /// Makes a writer send a random command.
    fn command(&mut self, client_id: usize) {
        let now = self.now();
        let CrashWorld {
            rng,
            writers,
            model,
            plan,
            next_value,
            ..
        } = self;
        let writer = &mut writers[client_id];
        if rng.one_in(8) {
            writer.paused_until_ns = now.ns + rng.below(PAUSE_NS_MAX);
        }
        if rng.one_in(8) {
            writer.db ^= 1;
            writer
                .client
                .send_words(&[b"SELECT", writer.db.to_string().as_bytes()]);
            writer.pending.push_back(Pending::Select);
        }
        let alone = plan.clients == 1;
        let stays =
            |key: &str| model.stays_until(client_id, writer.db, key, now.clock_max + LONG_MS / 2);
        let args = match plan.room_bytes {
            Some(_) => generate_for_eviction(rng, next_value),
            None if plan.collections && rng.one_in(2) => collections::generate(rng, next_value),
            None => generate(rng, writer.db, alone, next_value, stays),
        };
        let parts: Vec<&[u8]> = args.iter().map(|word| word.as_bytes()).collect();
        writer.client.send_words(&parts);
        writer.pending.push_back(Pending::Command);
        model.call(client_id, writer.db, args, now);
    }

    /// Stops the server. Replies that are already in flight still reach the clients.
    fn crash(&mut self, end: End) {
        let now = self.now();
        if std::mem::take(&mut self.has_served) {
            self.crashed = now;
            self.end = end;
        } else {
            // Losses are measured from when clients were last served, assuming the most severe
            // crash since then.
            self.crashed.clock_max = now.clock_max;
            self.end = if self.end == End::PowerLoss {
                self.end
            } else {
                end
            };
        }
        self.report.crashes += 1;
        self.has_evicted_damaged_key = self.has_counted_damage();
        self.cores.clear();
        match end {
            End::Kill | End::Shutdown => self.disk.kill(),
            End::PowerLoss => self.disk.lose_power(),
        }
        self.disk.set_options(self.plan.fault.options());
        if self.plan.fault == Fault::Rots {
            let files: Vec<(PathBuf, u64)> = self
                .disk
                .files()
                .into_iter()
                .filter(|(_, bytes)| *bytes > 0)
                .collect();
            if let Some((path, bytes)) =
                files.get(self.rng.below(files.len().max(1) as u64) as usize)
            {
                let at = self.rng.below(*bytes);
                let bit = self.rng.below(8) as u32;
                self.disk.flip_bit(path, at, bit).expect("the file exists");
                self.corrupted_files.push(path.clone());
            }
        }
        while self.writers.iter().any(|writer| !writer.client.is_closed())
            && self.net.advance_to_next_event()
        {
            if self.take_replies().is_err() {
                break;
            }
        }
        self.writers.clear();
        self.reader = None;
        self.operator = None;
    }
}
