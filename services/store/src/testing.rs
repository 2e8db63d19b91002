//! An in-memory host for testing a service without the engine.

use crate::spill::{Reader, Spill, SpillId};
use crate::stores::memory::Allowance;
use crate::{Attempt, Command, Error, Outcome, Result, Service, StoreId, Stores, Value, Waiters};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Runs a service on a simulated clock. After every transaction it checks that a follower reaches
/// the same digest.
pub struct Harness {
    service: &'static Service,
    leader: Stores,
    follower: Stores,
    now: u64,
    waiters: Waiters,
    blocked: BTreeMap<u64, Blocked>,
    replies: BTreeMap<u64, Result<Value>>,
    requests: u64,
    reruns: u64,
}

struct Blocked {
    args: Vec<Vec<u8>>,
    store: StoreId,
    until: u64,
}

impl Harness {
    /// The initial time.
    pub const START_MS: u64 = 1_700_000_000_000;

    /// A host without data.
    pub fn new(service: &'static Service) -> Harness {
        let stores = || Stores::new(std::slice::from_ref(service));
        Harness {
            service,
            leader: stores(),
            follower: stores(),
            now: Harness::START_MS,
            waiters: Default::default(),
            blocked: Default::default(),
            replies: Default::default(),
            requests: 0,
            reruns: 0,
        }
    }

    /// The current time.
    pub fn now(&self) -> u64 {
        self.now
    }

    /// The leader's stores.
    pub fn stores(&self) -> &Stores {
        &self.leader
    }

    /// How often a blocked command has been woken.
    pub fn reruns(&self) -> u64 {
        self.reruns
    }

    /// Sets what [`crate::Context::cache_bytes_max`] returns.
    pub fn limit_caches(&mut self, cache_bytes: usize) {
        self.leader.set_allowances(
            Allowance {
                cache_bytes,
                ..Allowance::UNLIMITED
            },
            BTreeMap::new(),
            0,
        );
    }

    /// Sets the server's budget for a service that serves snapshots.
    pub fn limit_transactions(&mut self, budget: crate::limits::TransientBudget) {
        self.leader.set_transient_budgets(budget, None);
        self.settle();
    }

    /// Runs space-separated arguments, where `""` is an empty one. Returns the reply as [`Value`]
    /// displays it, or `CODE message`.
    pub fn run(&mut self, line: &str) -> String {
        display(self.call(&split(line)))
    }

    /// Runs a command without letting it block.
    pub fn call(&mut self, args: &[&[u8]]) -> Result<Value> {
        let number = self.submit(args, false);
        self.replies
            .remove(&number)
            .expect("the command cannot block")
    }

    /// Starts a command that may block. Returns its number.
    pub fn start(&mut self, line: &str) -> u64 {
        self.submit(&split(line), true)
    }

    /// Takes the reply of a started command, or `None` while it is blocked.
    pub fn reply(&mut self, number: u64) -> Option<String> {
        self.replies.remove(&number).map(display)
    }

    /// Disconnects a blocked client.
    pub fn cancel(&mut self, number: u64) {
        let Blocked { args, store, .. } = self
            .blocked
            .remove(&number)
            .expect("the command is blocked");
        self.waiters.wake(number, &store);
        self.attempt(
            number,
            args,
            None,
            &Attempt {
                is_cancelled: true,
                ..Attempt::default()
            },
        );
        self.settle();
    }

    /// Advances the clock, stopping at each deadline and timeout.
    pub fn advance(&mut self, ms: u64) {
        let end = self.now + ms;
        while self.now < end {
            self.now = self
                .blocked
                .values()
                .map(|blocked| blocked.until)
                .chain(self.leader.due())
                .fold(end, u64::min);
            self.settle();
        }
    }

    /// Restarts from a snapshot. Blocked clients are lost.
    pub fn restart(&mut self) {
        self.restart_after(0);
    }

    /// Restarts after some downtime.
    pub fn restart_after(&mut self, downtime_ms: u64) {
        self.leader = Stores::new(std::slice::from_ref(self.service));
        for (id, chunk) in self.follower.snapshot(|_| true) {
            self.leader
                .load(&id, &chunk)
                .expect("the snapshot is valid");
        }
        self.waiters = Default::default();
        self.blocked = Default::default();
        self.now += downtime_ms;
        self.settle();
    }

    fn submit(&mut self, args: &[&[u8]], can_wait: bool) -> u64 {
        self.requests += 1;
        self.attempt(
            self.requests,
            args.iter().map(|arg| arg.to_vec()).collect(),
            None,
            &Attempt {
                can_wait,
                ..Attempt::default()
            },
        );
        self.settle();
        self.requests
    }

    fn attempt(&mut self, number: u64, args: Vec<Vec<u8>>, until: Option<u64>, attempt: &Attempt) {
        let borrowed: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let outcome = self.resolve(&borrowed).and_then(|command| {
            let outcome =
                self.leader
                    .execute(self.service, command, 0, &borrowed[1..], self.now, attempt);
            self.replicate();
            assert!(
                command.finds_keys(&borrowed[1..]) || outcome.is_err(),
                "{} accepted a request whose keys are unknown",
                command.name
            );
            outcome
        });
        match outcome {
            Ok(Outcome::Wait(store, wait)) => {
                let until = until.unwrap_or(if wait.timeout_ms == 0 {
                    u64::MAX
                } else {
                    self.now + wait.timeout_ms
                });
                self.waiters
                    .insert(&self.leader, number, store.clone(), wait);
                self.blocked.insert(number, Blocked { args, store, until });
            }
            Ok(Outcome::Reply(value)) => _ = self.replies.insert(number, Ok(value)),
            Err(error) => _ = self.replies.insert(number, Err(error)),
        }
    }

    fn resolve(&self, args: &[&[u8]]) -> Result<&'static Command> {
        let command = self
            .service
            .commands
            .iter()
            .find(|command| command.name.as_bytes().eq_ignore_ascii_case(args[0]));
        let command = command.ok_or_else(|| Error::syntax("unknown command"))?;
        let arity = usize::from(command.arity.unsigned_abs());
        let fits = args.len() == arity || (command.arity < 0 && args.len() > arity);
        if fits {
            Ok(command)
        } else {
            Err(Error::syntax("wrong number of arguments"))
        }
    }

    /// Runs woken commands and background work until none is left.
    fn settle(&mut self) {
        loop {
            self.waiters.poll(&self.leader);
            for (number, blocked) in self
                .blocked
                .iter()
                .filter(|(_, blocked)| blocked.until <= self.now)
            {
                self.waiters.wake(*number, &blocked.store);
            }
            if let Some((number, quiet_through)) = self.waiters.pop_ready() {
                let Some(Blocked { args, until, .. }) = self.blocked.remove(&number) else {
                    continue;
                };
                self.reruns += 1;
                let attempt = Attempt {
                    can_wait: self.now < until,
                    quiet_through: Some(quiet_through),
                    ..Attempt::default()
                };
                self.attempt(number, args, Some(until), &attempt);
            } else if self.leader.due().is_some_and(|due| due <= self.now) {
                self.leader.maintain(self.now);
                self.replicate();
            } else {
                return;
            }
        }
    }

    fn replicate(&mut self) {
        for (id, effects) in self.leader.effects() {
            self.follower
                .replay(id, effects)
                .expect("the effects are valid");
        }
        assert_eq!(
            self.leader.digest(|_| true),
            self.follower.digest(|_| true),
            "the follower diverged"
        );
    }
}

fn split(line: &str) -> Vec<&[u8]> {
    line.split_ascii_whitespace()
        .map(|arg| if arg == "\"\"" { &[] } else { arg.as_bytes() })
        .collect()
}

fn display(reply: Result<Value>) -> String {
    reply.map_or_else(|error| error.to_string(), |value| value.to_string())
}

/// A seeded random number generator for model tests.
pub struct Rng {
    seed: u64,
    draws: u64,
}

impl Rng {
    /// The sequence of this seed.
    pub fn new(seed: u64) -> Rng {
        Rng { seed, draws: 0 }
    }

    /// A number below `bound`.
    pub fn below(&mut self, bound: usize) -> usize {
        self.draws += 1;
        (crate::tree::hash_numbers([self.seed, self.draws]) % bound as u64) as usize
    }

    /// One of `items`.
    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }
}

/// A spill log in memory. Like the real one, it reuses IDs. A prefetch is complete when it is
/// repeated.
#[derive(Default)]
pub struct MemorySpill(Mutex<SpillState>);

#[derive(Default)]
struct SpillState {
    entries: BTreeMap<SpillId, (Vec<u8>, bool)>,
    free: Vec<SpillId>,
    reads: usize,
    blocking_reads: usize,
}

impl MemorySpill {
    pub fn entries(&self) -> usize {
        self.lock().entries.len()
    }

    pub fn reads(&self) -> usize {
        self.lock().reads
    }

    /// The reads that were not prefetched.
    pub fn blocking_reads(&self) -> usize {
        self.lock().blocking_reads
    }

    fn lock(&self) -> MutexGuard<'_, SpillState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Spill for MemorySpill {
    fn entry_bytes_max(&self) -> usize {
        16 << 20
    }

    fn append(&self, bytes: &[u8]) -> Option<SpillId> {
        let mut state = self.lock();
        let id = state
            .free
            .pop()
            .unwrap_or(SpillId(state.entries.len() as u32));
        state.entries.insert(id, (bytes.to_vec(), false));
        Some(id)
    }

    fn entry_bytes(&self, id: SpillId) -> usize {
        self.lock().entries[&id].0.len()
    }

    fn prefetch(&self, id: SpillId, _: Reader) -> bool {
        std::mem::replace(
            &mut self
                .lock()
                .entries
                .get_mut(&id)
                .expect("the entry exists")
                .1,
            true,
        )
    }

    fn read(&self, id: SpillId) -> Vec<u8> {
        let state = &mut *self.lock();
        let (bytes, is_prefetched) = state.entries.get_mut(&id).expect("the entry exists");
        state.reads += 1;
        state.blocking_reads += usize::from(!std::mem::take(is_prefetched));
        bytes.clone()
    }

    /// Two of three entries are linked, and their offset is their ID.
    fn linked_location(&self, id: SpillId) -> Option<crate::spill::Location> {
        (id.0 % 3 != 2).then(|| crate::spill::Location {
            segment: 0,
            offset: id.0,
            len: self.entry_bytes(id) as u32,
        })
    }

    /// Released entries are already gone.
    fn request_erasure(&self) {}

    fn release(&self, id: SpillId) {
        let mut state = self.lock();
        state
            .entries
            .remove(&id)
            .expect("an entry is released once");
        state.free.push(id);
    }
}
