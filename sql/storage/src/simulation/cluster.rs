//! The stores behind a faulty network, on either [`Backend`].

use super::raft::{Ending, Raft};
use crate::resp::{Args, Decoder, Reply};
use bytes::Bytes;
use sqlstore::SERVICE;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::time::Duration;
use store::testing::{Harness, Rng};
use store::{Attempt, KeyRange, Outcome, StoreId, Stores, Value};
use tokio::time::{Instant, sleep};

pub(super) const STEPS: [&str; 8] = [
    "MARK",
    "LOG",
    "NEXT",
    "SQL.VALIDATE",
    "DECIDE",
    "SQL.FINISH",
    "SQL.RESOLVE",
    "SQL.COMMIT",
];
pub(super) const FAULTS: [Fault; 5] = [
    Fault::Failover,
    Fault::OtherFailover,
    Fault::Move,
    Fault::ProcessCrash,
    Fault::Disconnect,
];
/// The number of arguments that every command starts with, and the positions of two of them.
const HEADER: usize = 7;
const CLIENT: usize = 2;
const EPOCH: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Failover,
    OtherFailover,
    Move,
    ProcessCrash,
    /// The request may still arrive.
    Disconnect,
}

/// Each breaks one rule of the protocol, by changing requests and replies on their way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    TimestampBeforePrepare,
    ReadsIgnoreThePrimary,
    ResolvingDoesNotAbort,
    PrepareRegisters,
    DecisionDeletedEarly,
    NoQuorum,
    NoValidation,
}

/// What replicates the stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backend {
    /// The engine, in its [simulator](super::raft).
    Raft,
    /// Only the engine's SQL service, with a log of which a leader change keeps a prefix. It is far
    /// cheaper, and can do what Raft never does: acknowledge without a quorum, or go back in time.
    Model,
}

/// A store of [`Backend::Model`].
struct Group {
    leader: Stores,
    quorum: Stores,
    unsynced: VecDeque<(StoreId, Vec<u8>)>,
    synced: usize,
    term: u64,
}

pub(super) struct Cluster {
    raft: Option<Raft>,
    groups: BTreeMap<Bytes, Group>,
    started: Instant,
    bug: Option<Bug>,
    /// Replies wait for the log only if their handler requires it.
    is_periodic: bool,
    pub(super) rng: Rng,
    pub(super) has_faults: bool,
    pub(super) crashed: BTreeSet<Bytes>,
    /// Each step at which a fault was injected, and whether that was after it.
    pub(super) injected: BTreeSet<(&'static str, bool, Fault)>,
    /// By store.
    pub(super) requests: BTreeMap<Bytes, usize>,
}

thread_local!(static CLUSTER: RefCell<Option<Cluster>> = const { RefCell::new(None) });

pub(super) fn with<T>(work: impl FnOnce(&mut Cluster) -> T) -> T {
    CLUSTER.with_borrow_mut(|cluster| work(cluster.as_mut().expect("a simulation is running")))
}

pub(super) fn start(backend: Backend, seed: u64, bug: Option<Bug>, is_periodic: bool) {
    let raft = (backend == Backend::Raft).then(|| Raft::start(seed, is_periodic, &super::stores()));
    CLUSTER.set(Some(Cluster {
        raft,
        groups: Default::default(),
        started: Instant::now(),
        bug,
        is_periodic,
        rng: Rng::new(seed),
        has_faults: false,
        crashed: Default::default(),
        injected: Default::default(),
        requests: Default::default(),
    }));
    if backend == Backend::Model {
        tokio::spawn(async {
            loop {
                pause(&[2, 4, 30]).await;
                with(Cluster::tick);
            }
        });
    }
}

pub(super) async fn pause(choices_ms: &[u64]) {
    sleep(Duration::from_millis(with(|cluster| {
        cluster.rng.pick(choices_ms)
    })))
    .await;
}

impl Group {
    fn new() -> Group {
        Group {
            leader: Stores::new(&[SERVICE]),
            quorum: Stores::new(&[SERVICE]),
            unsynced: VecDeque::new(),
            synced: 0,
            term: 0,
        }
    }

    fn sync(&mut self, count: usize) {
        self.unsynced
            .drain(..count)
            .for_each(|(id, effects)| self.quorum.replay(&id, &effects).unwrap());
        self.synced += count;
    }

    fn change_leader(&mut self, retained: usize, now: u64) {
        self.sync(retained);
        self.leader = Stores::new(&[SERVICE]);
        self.unsynced = VecDeque::new();
        self.term += 1;
        self.quorum
            .snapshot(|_| true)
            .for_each(|(id, chunk)| self.leader.load(&id, &chunk).unwrap());
        self.maintain(now);
    }

    fn maintain(&mut self, now: u64) {
        self.leader.maintain(now);
        self.unsynced.extend(self.leader.effects().iter().cloned());
    }
}

impl Cluster {
    pub(super) fn raft(&mut self) -> &mut Raft {
        self.raft.as_mut().expect("the backend is Raft")
    }

    /// The decisions, prepared transactions and staged parts in all stores.
    pub(super) fn unfinished_rows(&self) -> usize {
        let stores = self.groups.values().flat_map(|group| group.leader.iter());
        stores
            .flat_map(|(_, store)| {
                [b"o", b"p", b"s"].map(|prefix| store.rows(&KeyRange::prefix(prefix)).len())
            })
            .sum()
    }

    /// A copy of what a store's quorum has.
    pub(super) fn back_up(&mut self, name: &Bytes) -> Stores {
        let mut copy = Stores::new(&[SERVICE]);
        self.group(name)
            .quorum
            .snapshot(|_| true)
            .for_each(|(id, chunk)| copy.load(&id, &chunk).unwrap());
        copy
    }

    pub(super) fn restore(&mut self, name: &Bytes, backup: Stores) {
        let now = self.now();
        let group = self.group(name);
        group.quorum = backup;
        group.change_leader(0, now);
    }

    fn now(&self) -> u64 {
        Harness::START_MS + self.started.elapsed().as_millis() as u64
    }

    fn tick(&mut self) {
        let now = self.now();
        for group in self.groups.values_mut().filter(|_| self.rng.below(2) == 0) {
            group.sync(group.unsynced.len());
            group.maintain(now);
        }
    }

    fn group(&mut self, name: &Bytes) -> &mut Group {
        self.groups.entry(name.clone()).or_insert_with(Group::new)
    }

    /// Returns whether the client loses its connection.
    fn inject_fault(&mut self, args: &[Bytes], is_after: bool) -> bool {
        let step = STEPS
            .into_iter()
            .find(|step| args.iter().take(HEADER + 3).any(|arg| arg == step));
        if !self.has_faults || self.rng.below(if step.is_some() { 25 } else { 600 }) > 0 {
            return false;
        }
        let fault = self.rng.pick(&FAULTS);
        self.injected
            .extend(step.map(|step| (step, is_after, fault)));
        match (fault, &mut self.raft) {
            (Fault::ProcessCrash, _) => _ = self.crashed.insert(args[CLIENT].clone()),
            (Fault::Disconnect, _) => return true,
            (_, Some(raft)) => raft.inject(fault, &args[1]),
            (_, None) => self.change_leader(fault, &args[1]),
        }
        false
    }

    fn change_leader(&mut self, fault: Fault, store: &Bytes) {
        let now = self.now();
        let other = self.rng.below(self.groups.len());
        let name = if fault == Fault::OtherFailover {
            self.groups.keys().nth(other).unwrap().clone()
        } else {
            store.clone()
        };
        let unsynced = self.group(&name).unsynced.len();
        let retained = if fault == Fault::Move {
            unsynced
        } else {
            self.rng.below(unsynced + 1)
        };
        self.group(&name).change_leader(retained, now);
    }

    fn execute(&mut self, args: &[Bytes], can_wait: bool) -> store::Result<Outcome> {
        let command = SERVICE
            .commands
            .iter()
            .find(|command| args[0].eq_ignore_ascii_case(command.name.as_bytes()))
            .unwrap();
        let now = self.now();
        let group = self.group(&args[1]);
        let rest = Vec::from_iter(args[1..].iter().map(|arg| &arg[..]));
        let outcome = group.leader.execute(
            &SERVICE,
            command,
            0,
            &rest,
            now,
            &Attempt {
                can_wait,
                ..Attempt::default()
            },
        );
        group
            .unsynced
            .extend(group.leader.effects().iter().cloned());
        outcome
    }

    /// Returns the reply and the log position that it waits for, unless the request blocks.
    fn attempt(&mut self, mut args: Vec<Bytes>, can_wait: bool) -> Option<(Reply, usize)> {
        self.break_request(&mut args);
        let mut reply = match self.execute(&args, can_wait) {
            Ok(Outcome::Wait(..)) => return None,
            Ok(Outcome::Reply(value)) => convert(value),
            Err(error) => Reply::Error(error.to_string()),
        };
        let group = &self.groups[&args[1]];
        let has_quorum = self.bug != Some(Bug::NoQuorum);
        let waits = if self.is_periodic {
            has_quorum && group.leader.requires_wal_wait()
        } else {
            !group.leader.skips_wal_wait()
        };
        let position = if waits {
            group.synced + group.unsynced.len()
        } else {
            0
        };
        self.break_reply(&args, &mut reply);
        Some((reply, position))
    }

    fn break_request(&mut self, args: &mut Vec<Bytes>) {
        let find = |word| args.iter().position(|arg| arg == word);
        match (self.bug, find("MARK"), find("READ")) {
            (Some(Bug::ReadsIgnoreThePrimary), Some(step), _) => {
                _ = args.splice(step + 1.., ["0".into()])
            }
            (Some(Bug::NoValidation), _, Some(first)) if args[0] == "SQL.VALIDATE" => {
                args.truncate(first)
            }
            (Some(Bug::ResolvingDoesNotAbort), ..) if args[0] == "SQL.RESOLVE" => {
                args[HEADER] = "0".into()
            }
            (Some(Bug::PrepareRegisters), ..) if args[0] == "SQL.PREPARE" => {
                args[EPOCH..EPOCH + 2].fill("0".into());
                _ = self.execute(
                    &[
                        &["SQL.LOCK".into()],
                        &args[1..HEADER],
                        &["TRY", "0", "0"].map(Bytes::from),
                    ]
                    .concat(),
                    false,
                );
            }
            _ => {}
        }
    }

    fn break_reply(&mut self, args: &[Bytes], reply: &mut Reply) {
        let Reply::Array(fields) = reply else {
            return;
        };
        match (self.bug, &mut fields[4]) {
            (Some(Bug::TimestampBeforePrepare), Reply::Integer(timestamp))
                if args.iter().any(|arg| arg == "NEXT") =>
            {
                *timestamp -= 6
            }
            (Some(Bug::ResolvingDoesNotAbort), undecided @ Reply::Null)
                if args[0] == "SQL.RESOLVE" =>
            {
                *undecided = Reply::Integer(0)
            }
            (Some(Bug::DecisionDeletedEarly), _) if args.iter().any(|arg| arg == "DECIDE") => {
                _ = self.execute(
                    &[
                        &["SQL.SWEEP".into()],
                        &args[1..HEADER],
                        &args[CLIENT..EPOCH],
                    ]
                    .concat(),
                    false,
                );
            }
            _ => {}
        }
    }
}

fn convert(value: Value) -> Reply {
    match value {
        Value::Integer(number) => Reply::Integer(number),
        Value::Bytes(bytes) => Reply::Bytes(bytes.into()),
        Value::Array(items) => Reply::Array(items.into_iter().map(convert).collect()),
        _ => Reply::Null,
    }
}

pub(super) fn decode(bytes: &[u8]) -> Reply {
    let mut decoder = Decoder::default();
    decoder.input.extend_from_slice(bytes);
    decoder.decode().unwrap().expect("it is complete")
}

pub(super) fn strings(array: Reply) -> Vec<Bytes> {
    let items = array.list().unwrap().into_iter();
    items.map(|item| item.bytes().unwrap()).collect()
}

/// Takes the place of a connection to the engine. `process` is the sender's client ID.
pub(crate) async fn send(process: &str, request: &Bytes, is_sent: &mut bool) -> io::Result<Reply> {
    let is_alive = || with(|cluster| !cluster.crashed.contains(process.as_bytes()));
    let args = strings(decode(request));
    if is_alive() {
        with(|cluster| *cluster.requests.entry(args[1].clone()).or_default() += 1);
        let is_cut_off = with(|cluster| cluster.inject_fault(&args, false));
        let served = tokio::spawn(serve(process.to_owned(), args, is_cut_off));
        let ending = if is_cut_off {
            Ending::Lost
        } else {
            served.await.unwrap()
        };
        if is_alive() {
            *is_sent = !matches!(ending, Ending::Unsent);
            return match ending {
                Ending::Reply(reply) => Ok(reply),
                Ending::Lost | Ending::Unsent => Err(io::ErrorKind::ConnectionReset.into()),
            };
        }
    }
    std::future::pending().await
}

async fn serve(process: String, args: Vec<Bytes>, is_cut_off: bool) -> Ending {
    let is_slow = is_cut_off || with(|cluster| cluster.has_faults && cluster.rng.below(150) == 0);
    pause(if is_slow {
        &[20, 100, 1500, 6000]
    } else {
        &[0, 0, 1, 3]
    })
    .await;
    if with(|cluster| cluster.raft.is_some()) {
        serve_on_raft(&process, args).await
    } else {
        let reply = serve_on_model(args).await;
        reply.map_or(Ending::Lost, Ending::Reply)
    }
}

async fn serve_on_raft(process: &str, mut args: Vec<Bytes>) -> Ending {
    with(|cluster| cluster.break_request(&mut args));
    let request = args.iter().fold(Args::default(), Args::arg).request();
    let ending = with(|cluster| cluster.raft().send(process.as_bytes(), &args[1], &request));
    // By then the request may be on its way, logged by some members, or committed.
    pause(&[0, 1, 1, 2, 4]).await;
    if with(|cluster| cluster.inject_fault(&args, true)) {
        return Ending::Lost;
    }
    let mut ending = ending.await.expect("the cluster outlives its clients");
    if let Ending::Reply(reply) = &mut ending {
        with(|cluster| cluster.break_reply(&args, reply));
    }
    ending
}

async fn serve_on_model(args: Vec<Bytes>) -> Option<Reply> {
    let arrived = Instant::now();
    let term = with(|cluster| cluster.group(&args[1]).term);
    let is_leading = || with(|cluster| cluster.group(&args[1]).term == term).then_some(());
    let (reply, position) = loop {
        let can_wait = args.get(HEADER).is_some_and(|arg| arg == "BLOCK")
            && arrived.elapsed().as_millis() < 500;
        match is_leading().map(|()| with(|cluster| cluster.attempt(args.clone(), can_wait)))? {
            Some(done) => break done,
            None => sleep(Duration::from_millis(2) + arrived.elapsed() / 4).await,
        }
    };
    let is_cut_off = with(|cluster| cluster.inject_fault(&args, true));
    while is_leading().map(|()| with(|cluster| cluster.group(&args[1]).synced < position))? {
        pause(&[2]).await;
    }
    (!is_cut_off).then_some(reply)
}
