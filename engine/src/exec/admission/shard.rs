//! Admission on a shard: whether its WAL, its namespaces and the server's memory can take a write,
//! and whether it still has a read's keys.

use crate::exec::executor::{Executor, OUT_OF_MEMORY};
use crate::exec::memory_limit::may_be_large;
use base::request::{Job, Request};
use base::slot_map::{CoreId, SlotMap};
use shards::command::changes::other_db;
use shards::command::properties::properties_of;
use shards::command::{COMMANDS_BY_NUMBER, Command, Flags, Spread, keys_of};
use shards::{PartitionId, Slot};

/// A command with one of these flags checks the memory limit.
pub(crate) const MAY_ALLOCATE: Flags = Flags::DENYOOM.and(Flags::MAY_GROW);

/// A shard admits every command that has none of these flags.
pub(crate) const NEEDS_ADMISSION: Flags = MAY_ALLOCATE.and(Flags::WRITE);

const NEEDS_UPGRADE: &[u8] = b"-UPGRADE this command needs a higher feature level; upgrade every \
    node, then run `corewheel cluster finalize-upgrade`\r\n";

/// The core whose keys a shard holds, for work that spans several. `None` if it has all keys of the
/// work.
pub(crate) type Owner = Option<(SlotMap, CoreId)>;

/// What a shard is asked to accept.
#[derive(Clone, Copy)]
pub(crate) enum Demand<'a> {
    /// The command that runs next. [`Executor::granted`] is set if its transaction was already
    /// admitted.
    Command(&'a Job<'a>, &'a Command),
    /// A write that is about to be sent to several shards, where it must not fail for its size.
    CrossShard(&'a Request),
    /// This shard's part of a transaction, as a whole. Its `requests` are checked against their
    /// namespaces.
    Part {
        requests: &'a [Request],
        owner: Owner,
        writes: bool,
        needs_memory: bool,
    },
    /// Only the size of a script's command. The rest is checked when it runs.
    Size(&'a Request),
    /// A command that may use the [reserves](crate::memory::reserve), because its transaction or
    /// script must not stop halfway.
    Reserve(&'a Request, Owner),
    /// Memory outside the shard, such as a queued command's.
    Memory,
}

impl<'a> Demand<'a> {
    /// The part of `requests` on the shard of `owner`.
    pub(crate) fn part(requests: &'a [Request], owner: Owner) -> Demand<'a> {
        let has = |flags| {
            requests
                .iter()
                .any(|request| command_of(request).flags.has(flags))
        };
        let writes = has(Flags::WRITE);
        Demand::Part {
            requests: if writes { requests } else { &[] },
            owner,
            writes,
            needs_memory: writes && has(Flags::DENYOOM),
        }
    }
}

impl Executor {
    /// Accepts a demand, evicting keys if that is needed and allowed, or returns the error reply.
    ///
    /// The WAL comes first, so that a refused write evicts nothing. A namespace evicts its own keys
    /// before the server evicts others.
    #[inline(always)]
    pub(crate) fn admit(&mut self, demand: Demand<'_>, now: u64) -> Result<(), &'static [u8]> {
        if self.journal.is_on()
            && let Some(error) = self.wal_error(demand)
        {
            return Err(error);
        }
        if self.quotas.rule_writes()
            && let Some(error) = self.quota_error(demand, now)
        {
            return Err(error);
        }
        self.memory_error(demand, now).map_or(Ok(()), Err)
    }

    /// Whether [`Executor::admit`] can refuse a write for another reason than the server's memory.
    pub(crate) fn may_refuse_writes(&self) -> bool {
        self.journal.refuses_all() || self.quotas.rule_writes()
    }

    /// Whether a follower has released the partition of one of a request's keys since the request
    /// was admitted.
    #[inline(never)]
    pub(crate) fn has_released_keys(&self, job: &Job<'_>) -> bool {
        let mut keys = keys_of(COMMANDS_BY_NUMBER[usize::from(job.command)], job.args);
        keys.any(|index| {
            self.shard
                .has_released(PartitionId::of(Slot::of(job.args.get(index))))
        })
    }

    /// Counts a rejected command and its error reply.
    #[cold]
    pub(crate) fn count_rejection(&mut self, command: u16, error: &[u8]) {
        self.metrics.commands[usize::from(command)].rejected += 1;
        self.metrics.count_error(error);
    }

    #[inline(never)]
    fn wal_error(&self, demand: Demand<'_>) -> Option<&'static [u8]> {
        let wal = &self.journal;
        match demand {
            Demand::Command(_, command) if !command.flags.has(Flags::WRITE) => None,
            Demand::Command(job, _) if self.lacks_level(job.command) => Some(NEEDS_UPGRADE),
            Demand::CrossShard(request) if self.lacks_level(request.command) => Some(NEEDS_UPGRADE),
            Demand::Command(job, command) => wal.refusal(
                command,
                job.args,
                job.db,
                wal.carried_bytes(&self.shard, job, command),
            ),
            Demand::CrossShard(request) => {
                wal.refusal(command_of(request), request.args(), request.db, 0)
            }
            Demand::Part { writes, .. } => (writes && wal.refuses_all()).then(|| wal.write_error()),
            Demand::Size(_) | Demand::Reserve(..) | Demand::Memory => None,
        }
    }

    /// Whether a member of the previous release could not replay the command.
    fn lacks_level(&self, command: u16) -> bool {
        self.shard.feature_level() < properties_of(command).level
    }

    #[inline(never)]
    fn quota_error(&mut self, demand: Demand<'_>, now: u64) -> Option<&'static [u8]> {
        if let Some(error) = self.sink_error(demand, now) {
            return Some(error);
        }
        match demand {
            Demand::Command(_, command) if !command.flags.has(Flags::WRITE) => None,
            Demand::Command(job, command) if !self.granted => {
                self.namespace_error(command, job.args, job.db, now)
            }
            Demand::Command(job, command) if command.flags.has(Flags::AMPLIFIES) => {
                // What it will add may depend on the transaction's earlier commands.
                (self.write_size_error(command, job.args, job.db, now)).or_else(|| {
                    self.namespace_reserve_error(
                        other_db(command, job.args).unwrap_or(job.db),
                        None,
                        now,
                    )
                })
            }
            Demand::CrossShard(request) | Demand::Size(request) => {
                self.size_limit_error(command_of(request), request.args(), request.db, now)
            }
            Demand::Part {
                requests, owner, ..
            } => growing(requests)
                .find_map(|request| self.namespace_reserve_error(request.db, None, now))
                .or_else(|| self.transaction_limit_error(requests, |key| owns(owner, key), now)),
            Demand::Reserve(request, owner) => {
                let db = other_db(command_of(request), request.args()).unwrap_or(request.db);
                let core = owner.map(|(_, core)| core);
                (self.size_limit_error(command_of(request), request.args(), request.db, now))
                    .or_else(|| self.namespace_reserve_error(db, core, now))
                    .or_else(|| self.key_reserve_error(request, core, |key| owns(owner, key), now))
            }
            Demand::Command(..) | Demand::Memory => None,
        }
    }

    /// Whether a flush or swap would lose what a sink has yet to read.
    fn sink_error(&mut self, demand: Demand<'_>, now: u64) -> Option<&'static [u8]> {
        match demand {
            Demand::Command(job, command) if command.spread == Spread::Everywhere => {
                self.shard.backlog_refusal(command, job.args, job.db, now)
            }
            Demand::Part { requests, .. } if self.shard.tracks_changes() => {
                requests.iter().find_map(|request| {
                    self.shard
                        .backlog_refusal(command_of(request), request.args(), request.db, now)
                })
            }
            _ => None,
        }
    }

    #[inline(always)]
    fn memory_error(&mut self, demand: Demand<'_>, now: u64) -> Option<&'static [u8]> {
        match demand {
            Demand::Command(_, command) if !command.flags.has_any(MAY_ALLOCATE) => None,
            Demand::Command(job, command) => {
                if may_be_large(command, job.args)
                    && let Some(error) = self.large_write_error(job, command)
                {
                    return Some(error);
                }
                let is_refused =
                    !self.shard.make_room(now) && self.is_refused_when_full(job, command);
                // An admitted command logs the evictions together with its own changes.
                if is_refused && (self.journal.is_on() || self.effects.is_on()) {
                    self.report_removals(now);
                }
                is_refused.then_some(OUT_OF_MEMORY)
            }
            Demand::Part {
                requests,
                needs_memory,
                ..
            } => self.arguments_error(requests, now).or_else(|| {
                let is_full = (needs_memory && !self.ensure_capacity(now))
                    || (growing(requests).next().is_some() && self.lacks_reserve(now));
                is_full.then_some(OUT_OF_MEMORY)
            }),
            Demand::CrossShard(request) | Demand::Size(request) | Demand::Reserve(request, _)
                if may_be_large(command_of(request), request.args())
                    && self.can_never_fit(command_of(request), request.args(), request.db, now) =>
            {
                Some(OUT_OF_MEMORY)
            }
            // These claim their memory as a command or in parts, when they run.
            Demand::CrossShard(_) | Demand::Size(_) => None,
            Demand::Reserve(request, _) => self
                .arguments_error(std::slice::from_ref(request), now)
                .or_else(|| self.lacks_reserve(now).then_some(OUT_OF_MEMORY)),
            Demand::Memory => (!self.ensure_capacity(now)).then_some(OUT_OF_MEMORY),
        }
    }
}

fn command_of(request: &Request) -> &'static Command {
    COMMANDS_BY_NUMBER[usize::from(request.command)]
}

/// The requests that a full server or namespace runs on its reserve.
fn growing(requests: &[Request]) -> impl Iterator<Item = &Request> {
    requests
        .iter()
        .filter(|request| command_of(request).flags.has(Flags::MAY_GROW))
}

fn owns(owner: Owner, key: &[u8]) -> bool {
    owner.is_none_or(|(slots, core)| slots.core_of(Slot::of(key)) == core)
}
