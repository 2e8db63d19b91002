//! Splits commands into per-shard subcommands that do not depend on each other, and merges their
//! replies.
//!
//! This covers `MGET`, `MSET`, `DEL` and the like, and any `MULTI` made of those and of
//! single-shard commands. A subcommand is a list of spans into the original request, so keys and
//! values are copied once, and a plan's buffers can be reused.
//!
//! For example, with `a` and `c` on core 1 and `b` on core 0, `MGET a b c` becomes `MGET b` for
//! core 0 and `MGET a c` for core 1. The plan records each key's position, so that [`SplitReplies`]
//! can put the three values back in order.

mod merge;

pub(crate) use merge::{SplitReplies, bulk_of, frame_at, framed};

use crate::exec::executor::Executor;
use crate::exec::executor::fused::Alone;
use crate::txn::reply_limit::RepliesLimit;
use base::request::{Job, Request};
use base::slot_map::{CoreId, SlotMap};
use shards::command::fused::Fused;
use shards::command::hyperloglog::pfcount_part;
use shards::command::properties::{Attribute, properties_of};
use shards::command::streams::cut_at_refused;
use shards::command::{
    COMMANDS_BY_NUMBER, Command, Flags, Handler, Keys, Spread, keys_of, validate,
};
use shards::shard::HashedKey;
use shards::wal::Lsn;
use shards::{Db, Key, Shard};
use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::ops::Range;
use std::sync::Arc;
use telemetry::metrics::CommandCount;
use wire::{Args, Proto, Span};

/// Commands and their subcommands.
#[derive(Debug, Default)]
pub struct SplitPlan {
    /// The requests, concatenated.
    bytes: Vec<u8>,
    /// The arguments of commands and subcommands, relative to the start of their request.
    spans: Vec<Span>,
    commands: Vec<PlannedCommand>,
    subcommands: Vec<Subcommand>,
    /// Grouped by subcommand.
    keys: Vec<PlannedKey>,
    /// Where to find each of `keys`.
    hashed: Vec<HashedKey>,
    /// Scratch space: the current command's keys and their spans, as the client sent them.
    unsorted: (Vec<HashedKey>, Vec<Span>),
    /// Scratch space: those keys in the order of subcommands, each [packed](pack).
    order: Vec<u64>,
    /// The cores that have subcommands, ascending.
    cores: Vec<CoreId>,
    /// The [`shards::modified_keys::Rank`] of the first command, if the plan is one step of a
    /// longer transaction.
    first_rank: u64,
    /// The commands are blocking ones, which are not complete if they find no data.
    are_attempts: bool,
}

#[derive(Debug)]
struct PlannedCommand {
    number: u16,
    db: Db,
    proto: Proto,
    no_touch: bool,
    bytes: Range<usize>,
    /// The arguments as the client sent them.
    spans: Range<usize>,
    subcommands: Range<usize>,
}

#[derive(Debug)]
struct Subcommand {
    core: CoreId,
    /// An index into the plan's commands.
    command: usize,
    spans: Range<usize>,
    keys: Range<usize>,
}

#[derive(Clone, Copy, Debug)]
struct PlannedKey {
    /// Its position among the command's keys.
    position: u32,
    span: Span,
}

impl PlannedCommand {
    fn spec(&self) -> &'static Command {
        COMMANDS_BY_NUMBER[usize::from(self.number)]
    }

    /// Whether its subcommands reply with HyperLogLogs instead of counts.
    fn has_partial_replies(&self) -> bool {
        self.is_split() && properties_of(self.number).has(Attribute::CountsUnion)
    }

    fn is_split(&self) -> bool {
        self.subcommands.len() > 1
    }
}

/// A key's core and position as one integer, so that a plain sort groups keys by core and keeps
/// their order within a group.
#[inline(always)]
fn pack(core: CoreId, position: usize) -> u64 {
    u64::from(core.0) << u32::BITS | position as u64
}

#[inline(always)]
fn core_of(packed: u64) -> CoreId {
    CoreId((packed >> u32::BITS) as u16)
}

#[inline(always)]
fn position_of(packed: u64) -> u32 {
    packed as u32
}

#[inline(always)]
fn is_same_core(a: u64, b: u64) -> bool {
    a >> u32::BITS == b >> u32::BITS
}

/// Whether each shard can run the command on its own keys.
fn is_splittable(command: &Command) -> bool {
    matches!(
        command.spread,
        Spread::Sum | Spread::Gather | Spread::Read | Spread::Each
    ) || command.properties.has(Attribute::CountsUnion)
}

impl SplitPlan {
    /// An empty plan.
    fn ranked(first_rank: u64) -> SplitPlan {
        SplitPlan {
            first_rank,
            ..SplitPlan::default()
        }
    }

    /// A new plan for `requests`; see [`SplitPlan::build`].
    pub(super) fn of(
        requests: &[Request],
        first_rank: u64,
        slots: SlotMap,
        shard: &Shard,
    ) -> Option<Arc<SplitPlan>> {
        let mut plan = SplitPlan::ranked(first_rank);
        plan.build(requests, &[], slots, shard)
            .then(|| Arc::new(plan))
    }

    /// Plans `requests`, replacing the previous plan. Returns `false` if one of them needs several
    /// shards at once. `shard` only hashes keys, unless there is one request and `hashed` has its
    /// keys.
    pub(crate) fn build(
        &mut self,
        requests: &[Request],
        hashed: &[HashedKey],
        slots: SlotMap,
        shard: &Shard,
    ) -> bool {
        self.bytes.clear();
        self.spans.clear();
        self.commands.clear();
        self.subcommands.clear();
        self.keys.clear();
        self.hashed.clear();
        self.cores.clear();
        requests
            .iter()
            .all(|request| self.push(request, hashed, slots, shard, false))
    }

    /// Plans an `XREADGROUP` that is known to fail on none of its streams.
    pub(crate) fn of_validated(
        request: &Request,
        first_rank: u64,
        slots: SlotMap,
        shard: &Shard,
    ) -> SplitPlan {
        let mut plan = SplitPlan::ranked(first_rank);
        assert!(
            plan.push(request, &[], slots, shard, true),
            "the request names streams"
        );
        plan
    }

    /// Plans attempts of blocking commands with one key each.
    pub(super) fn of_attempts(requests: &[Request], slots: SlotMap, shard: &Shard) -> SplitPlan {
        let mut plan = SplitPlan {
            are_attempts: true,
            ..SplitPlan::default()
        };
        assert!(
            plan.build(requests, &[], slots, shard),
            "one key is on one shard"
        );
        plan
    }

    pub(super) fn are_attempts(&self) -> bool {
        self.are_attempts
    }

    /// Adds a command and its subcommands. Returns `false` if it cannot be split, which leaves the
    /// plan unusable.
    fn push(
        &mut self,
        request: &Request,
        hashed: &[HashedKey],
        slots: SlotMap,
        shard: &Shard,
        is_validated: bool,
    ) -> bool {
        let spec = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if !matches!(spec.handler, Handler::Shard(_))
            || spec.spread == Spread::Everywhere
            || request.may_read_undeclared_keys()
        {
            return false;
        }
        let truncated = if spec.spread == Spread::Read {
            cut_at_first_error(request)
        } else {
            None
        };
        let request = truncated.as_ref().unwrap_or(request);
        let args = request.args();
        let keys_from = self.keys.len();
        let subcommands_from = self.subcommands.len();
        let mut unsorted = (hashed, &request.spans[1..]);
        if hashed.is_empty() {
            // A malformed request is not split. The owner of its first key rejects it.
            let keys_max = if validate::check(spec, args, shard.db_count()).is_ok() {
                usize::MAX
            } else {
                1
            };
            self.unsorted.0.clear();
            self.unsorted.1.clear();
            self.unsorted
                .extend(keys_of(spec, args).take(keys_max).map(|index| {
                    let Key { slot, hash, .. } = shard.key(args.get(index));
                    (
                        HashedKey {
                            hash,
                            slot,
                            db: request.db,
                        },
                        request.spans[index],
                    )
                }));
            unsorted = (&self.unsorted.0, &self.unsorted.1);
        }
        self.order.clear();
        self.order.extend(
            unsorted
                .0
                .iter()
                .enumerate()
                .map(|(position, key)| pack(slots.core_of(key.slot), position)),
        );
        self.order.sort_unstable();
        self.hashed.extend(
            self.order
                .iter()
                .map(|order| unsorted.0[position_of(*order) as usize]),
        );
        self.keys.extend(self.order.iter().map(|order| PlannedKey {
            position: position_of(*order),
            span: unsorted.1[position_of(*order) as usize],
        }));
        // A command without keys belongs to no shard.
        let Some(first_index) = keys_of(spec, args).next() else {
            return false;
        };
        let keys = &self.keys[keys_from..];
        let mut next_key = keys_from;
        for orders in self.order.chunk_by(|a, b| is_same_core(*a, *b)) {
            let core = core_of(orders[0]);
            let group = &self.keys[next_key..][..orders.len()];
            let spans_from = self.spans.len();
            // With all its keys on one shard, any command is its own subcommand.
            if group.len() == keys.len() {
                self.spans.extend_from_slice(&request.spans);
            } else if is_validated || is_splittable(spec) {
                select_arguments(
                    spec,
                    request.spans.split_at(first_index),
                    group,
                    &mut self.spans,
                );
            } else {
                return false;
            }
            let spans = spans_from..self.spans.len();
            let keys = next_key..next_key + group.len();
            next_key = keys.end;
            self.subcommands.push(Subcommand {
                core,
                command: self.commands.len(),
                spans,
                keys,
            });
            if let Err(index) = self.cores.binary_search(&core) {
                self.cores.insert(index, core);
            }
        }
        let Request {
            command: number,
            db,
            proto,
            no_touch,
            ..
        } = *request;
        let bytes = self.bytes.len()..self.bytes.len() + request.bytes.len();
        self.bytes.extend_from_slice(&request.bytes);
        let subcommands = subcommands_from..self.subcommands.len();
        // A sole subcommand has just appended the same spans.
        if subcommands.len() > 1 {
            self.spans.extend_from_slice(&request.spans);
        }
        let spans = self.spans.len() - request.spans.len()..self.spans.len();
        self.commands.push(PlannedCommand {
            number,
            db,
            proto,
            no_touch,
            bytes,
            spans,
            subcommands,
        });
        true
    }

    /// The participants, ascending.
    pub(crate) fn cores(&self) -> &[CoreId] {
        &self.cores
    }

    /// The size of the requests.
    pub(crate) fn request_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The number of commands.
    pub(crate) fn command_count(&self) -> usize {
        self.commands.len()
    }

    /// Whether any command has one of these flags.
    pub(crate) fn has(&self, flags: Flags) -> bool {
        self.commands
            .iter()
            .any(|command| command.spec().flags.has(flags))
    }

    /// Whether `core` runs a write command.
    pub(crate) fn writes_on(&self, core: CoreId) -> bool {
        self.on(core)
            .any(|(_, command)| command.spec().flags.has(Flags::WRITE))
    }

    /// The keys that `core` owns, with repeats.
    pub(crate) fn keys_on(&self, core: CoreId) -> impl Iterator<Item = &[u8]> {
        self.on(core).flat_map(move |(sub, command)| {
            self.keys[sub.keys.clone()]
                .iter()
                .map(move |key| self.key_bytes(command, key))
        })
    }

    /// The number, arguments and database of each subcommand of `core`.
    pub(crate) fn commands_on(&self, core: CoreId) -> impl Iterator<Item = (u16, Args<'_>, Db)> {
        self.on(core).map(|(sub, command)| {
            (
                command.number,
                Args::new(
                    &self.bytes[command.bytes.clone()],
                    &self.spans[sub.spans.clone()],
                ),
                command.db,
            )
        })
    }

    /// Where to find the keys that `core` owns, by subcommand.
    #[inline]
    pub(crate) fn hashed_keys_on(&self, core: CoreId) -> impl Iterator<Item = &[HashedKey]> {
        self.subcommands
            .iter()
            .filter(move |sub| sub.core == core)
            .map(|sub| &self.hashed[sub.keys.clone()])
    }

    /// Runs the subcommands of `core` and appends their replies to `out`, for
    /// [`SplitReplies::add`]. Returns the LSN that they must wait for. A command counts once: its
    /// further subcommands are counted in `discarded`.
    pub(crate) fn run(
        &self,
        core: CoreId,
        executor: &mut Executor,
        discarded: &mut CommandCount,
        now: u64,
        out: &mut Vec<u8>,
        clock: impl Fn() -> u64,
    ) -> Lsn {
        let mut until = Lsn(0);
        let mut stamp_ns = clock();
        let mut limit = RepliesLimit::default();
        for (sub, command) in self.on(core) {
            let PlannedCommand {
                number,
                db,
                proto,
                no_touch,
                ..
            } = *command;
            let first = &self.keys[sub.keys.start];
            let hashed = &self.hashed[sub.keys.clone()];
            let key = Key {
                bytes: self.key_bytes(command, first),
                hash: hashed[0].hash,
                slot: hashed[0].slot,
            };
            let job = Job {
                command: number,
                args: self.args(sub),
                key,
                db,
                proto,
                now,
                no_touch,
            };
            limit.raise(executor.shard.reply_bytes_max(db));
            let run = |executor: &mut Executor| {
                framed(out, |out| {
                    let started_ns = stamp_ns;
                    let start = out.len();
                    let fused = Fused::numbered(number).filter(|fused| {
                        fused.key_step != 0 && !no_touch && executor.may_fuse(fused)
                    });
                    stamp_ns = match fused {
                        Some(fused) => {
                            executor
                                .run_streak(
                                    (fused, job),
                                    &mut Alone(hashed),
                                    out,
                                    false,
                                    (started_ns, &clock),
                                )
                                .ended_ns
                        }
                        None if command.has_partial_replies() => {
                            executor.run_with(pfcount_part, &job, out, started_ns, &clock)
                        }
                        None => executor.run(&job, out, started_ns, &clock),
                    };
                    limit.apply(out, start);
                    stamp_ns.saturating_sub(started_ns)
                })
            };
            let events_from = executor.notices.pending();
            // Any number of parts may fail, so `SplitReplies::merge` counts the command's error.
            let errors = command.is_split().then(|| executor.save_errors(number));
            // The subcommand with the command's first key is the one that counts the call.
            executor.unlogged(|executor| {
                executor.counted_if(first.position == 0, number, discarded, run)
            });
            if let Some(errors) = errors {
                executor.restore_errors(errors);
            }
            if executor.shard.has_touched() {
                self.rank_changes(sub, executor, events_from);
            }
            until = until.max(executor.take_depends());
        }
        until
    }

    /// Ranks the key changes and events of a subcommand that has just run; see
    /// [`crate::pubsub::group`].
    #[cold]
    fn rank_changes(&self, sub: &Subcommand, executor: &mut Executor, events_from: usize) {
        let command = &self.commands[sub.command];
        // A command that is not split may change its keys in any order, and keeps that order.
        let keys = if command.is_split() {
            &self.keys[sub.keys.clone()]
        } else {
            &[]
        };
        let positions: HashMap<&[u8], u32> = keys
            .iter()
            .rev()
            .map(|key| (self.key_bytes(command, key), key.position))
            .collect();
        let rank = |key: &[u8]| {
            (
                self.first_rank + sub.command as u64,
                positions.get(key).copied().unwrap_or(0),
            )
        };
        executor.rank_touched(rank);
        executor.notices.rank_from(events_from, rank);
    }

    /// The number and arguments of the command at `index`.
    pub(crate) fn command(&self, index: usize) -> (u16, Args<'_>) {
        let command = &self.commands[index];
        (
            command.number,
            Args::new(
                &self.bytes[command.bytes.clone()],
                &self.spans[command.spans.clone()],
            ),
        )
    }

    fn on(&self, core: CoreId) -> impl Iterator<Item = (&Subcommand, &PlannedCommand)> {
        self.subcommands
            .iter()
            .filter(move |sub| sub.core == core)
            .map(|sub| (sub, &self.commands[sub.command]))
    }

    fn args(&self, sub: &Subcommand) -> Args<'_> {
        Args::new(
            &self.bytes[self.commands[sub.command].bytes.clone()],
            &self.spans[sub.spans.clone()],
        )
    }

    fn key_bytes(&self, command: &PlannedCommand, key: &PlannedKey) -> &[u8] {
        &self.bytes[command.bytes.start + key.span.start as usize..][..key.span.len as usize]
    }
}

/// Appends the arguments before the first key, then those that belong to `keys`.
fn select_arguments(
    spec: &Command,
    (head, tail): (&[Span], &[Span]),
    keys: &[PlannedKey],
    out: &mut Vec<Span>,
) {
    out.extend_from_slice(head);
    if let Keys::Range { step: 1, last, .. } = spec.keys {
        // `MGET` and the like: one argument per key.
        out.extend(keys.iter().map(|key| key.span));
        if last < -1 {
            // Every part gets the arguments after the keys.
            out.extend_from_slice(&tail[tail.len() + 1 - usize::from(last.unsigned_abs())..]);
        }
    } else if let Keys::Range { step, .. } = spec.keys {
        // `MSET`: each key is followed by its value.
        let step = step as usize;
        for key in keys {
            let arguments = &tail[key.position as usize * step..][..step];
            arguments.iter().for_each(|span| out.push(*span));
        }
    } else {
        // `XREAD`: all keys, then all IDs.
        out.extend(
            tail.chunks(tail.len() / 2)
                .flat_map(|half| keys.iter().map(|key| half[key.position as usize])),
        );
    }
}

/// An `XREAD` without the streams after its first invalid ID, so that its parts report the same
/// error as a single shard would.
fn cut_at_first_error(request: &Request) -> Option<Request> {
    let args = cut_at_refused(request.args())?;
    Some(Request {
        no_touch: request.no_touch,
        ..Request::of(request.command, request.db, request.proto, args.into_iter())
    })
}

/// Keeps the first occurrence of each key.
pub(crate) fn drop_repeats<K: Copy + Eq + Hash>(keys: &mut Vec<K>) {
    if keys.len() > 1 {
        let mut seen = HashSet::with_capacity(keys.len());
        keys.retain(|key| seen.insert(*key));
    }
}

impl Executor {
    /// With `as_group`, makes the writes of `run` atomic in the WAL and on replicas.
    pub(super) fn grouped(
        &mut self,
        as_group: bool,
        now: u64,
        run: impl FnOnce(&mut Executor) -> Lsn,
    ) -> Lsn {
        if as_group {
            self.begin_group();
        }
        let until = run(self);
        if as_group {
            self.end_group(now);
        }
        until
    }
}
