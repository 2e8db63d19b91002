//! The fused path: runs a *streak* of requests for one common command, with one round of timing and
//! bookkeeping.
//!
//! Replies and effects are those of [`Executor::run`]. A streak ends with any request that needs
//! more attention: one that is sampled, large or rejected, or whose change has an observer. That
//! request is the last, so the caller treats it like one that ran alone.

use super::Executor;
use super::read_through::may_need_loads;
use crate::exec::admission::shard::Demand;
use base::request::Job;
use shards::Shard;
use shards::command::fused::{self, Fused, Op, SharedBytes, Unfinished};
use shards::command::{COMMANDS_BY_NUMBER, Call, Flags, strings};
use shards::partitions::RELEASED;
use shards::shard::HashedKey;
use shards::wal::Lsn;
use wire::Reply;

/// The longest streak. Each of its requests is assigned their mean time.
const STREAK_MAX: u32 = 32;
/// A request and reply of this size may be slow, and the slow log can only name the last request of
/// a streak.
pub(super) const LARGE_BYTES: usize = 4096;

/// Where the requests of a streak come from, and where their replies go.
pub(crate) trait Streak<'a> {
    /// Whether a request that needs the disk may be left to the caller. Otherwise it blocks.
    const MAY_DEFER: bool = true;

    /// Moves on to the next request, if it has the same command and may run now. Otherwise nothing
    /// changes.
    fn advance(&mut self, executor: &Executor) -> Option<Job<'a>>;

    /// A list that starts with the current request's keys, or `None` if they have yet to be hashed.
    fn hashed_keys(&self) -> Option<&[HashedKey]>;

    /// Takes the reply `out[from..]` to the request before the current one. It must wait for
    /// [`Executor::depends`].
    fn replied(&mut self, executor: &mut Executor, out: &mut Vec<u8>, from: usize);
}

/// The last request of a streak, whose reply the caller delivers.
pub(crate) struct StreakEnd {
    /// Where its reply starts.
    pub(crate) from: usize,
    pub(crate) ended_ns: u64,
    /// A large value. The reply then holds only its header, and lacks the final line ending.
    pub(crate) value: Option<SharedBytes>,
    /// It has not run and has no reply, because it [awaits its data](Executor::awaits_data).
    pub(crate) is_deferred: bool,
}

impl Executor {
    /// Whether a command may take the fused path now.
    #[inline]
    pub(crate) fn may_fuse(&self, fused: &Fused) -> bool {
        let writes = || {
            COMMANDS_BY_NUMBER[usize::from(fused.number)]
                .flags
                .has(Flags::WRITE)
        };
        self.streak.may_be
            && !((self.quotas.rule_writes() || self.shard.keeps_expired()) && writes())
    }

    /// The number of requests that have taken the fused path.
    pub(crate) fn fused_total(&self) -> u64 {
        self.streak.fused_total
    }

    /// Runs `first`, whose client may touch keys, and what follows it in `streak`. With
    /// `may_share`, a large value is not copied.
    #[inline(always)]
    pub(crate) fn run_streak<'a, S: Streak<'a>>(
        &mut self,
        (fused, first): (&Fused, Job<'a>),
        streak: &mut S,
        out: &mut Vec<u8>,
        may_share: bool,
        timing: (u64, impl Fn() -> u64),
    ) -> StreakEnd {
        match fused.op {
            Op::Get => self.repeat::<_, false>(
                first,
                streak,
                out,
                timing,
                #[inline(always)]
                |shard, call, _| fused::get_or_share(shard, call, may_share),
            ),
            Op::CacheGet => self.repeat::<_, false>(
                first,
                streak,
                out,
                timing,
                #[inline(always)]
                |shard, call, _| fused::cache_get_or_defer(shard, call),
            ),
            Op::ItemGet => self.repeat::<_, false>(
                first,
                streak,
                out,
                timing,
                #[inline(always)]
                |shard, call, _| fused::get_item_or_defer(shard, call),
            ),
            Op::Set => self.repeat::<_, true>(
                first,
                streak,
                out,
                timing,
                #[inline(always)]
                |shard, call, _| {
                    strings::set(shard, call);
                    None
                },
            ),
            op => {
                let handler = fused::handler_of(fused.number);
                self.repeat::<_, true>(first, streak, out, timing, |shard, call, streak: &S| {
                    if S::MAY_DEFER && may_need_loads(shard, (fused.number, call.args, call.db)) {
                        return Some(Unfinished::Deferred);
                    }
                    match streak.hashed_keys().filter(|_| op != Op::Single) {
                        Some(hashed) => fused::run_hashed(op, shard, call, hashed),
                        None => handler(shard, call),
                    }
                    None
                })
            }
        }
    }

    /// Inlined, this would copy the job's arguments for every request.
    #[inline(never)]
    fn restore_collections_of(&mut self, job: &Job<'_>) {
        let command = COMMANDS_BY_NUMBER[usize::from(job.command)];
        self.shard
            .restore_collections(command, job.args, job.db, job.now);
    }

    #[inline(never)]
    fn repeat<'a, S: Streak<'a>, const MAY_WRITE: bool>(
        &mut self,
        mut job: Job<'a>,
        streak: &mut S,
        out: &mut Vec<u8>,
        (started_ns, clock): (u64, impl Fn() -> u64),
        handler: impl Fn(&mut Shard, &mut Call<'_, '_>, &S) -> Option<Unfinished>,
    ) -> StreakEnd {
        debug_assert!(!job.no_touch && self.streak.untimed == 0);
        let command = COMMANDS_BY_NUMBER[usize::from(job.command)];
        let is_logged = self.journal.is_on() || self.effects.is_on();
        let evicted_before = self.shard.counts().evicted;
        let writes = MAY_WRITE && command.flags.has(Flags::WRITE);
        let has_consumers = is_logged || self.notices.is_on();
        let may_have_released = self.shard.may_have_released();
        let mut count = 0;
        loop {
            let from = out.len();
            if may_have_released && self.has_released_keys(&job) {
                self.streak.untimed = count;
                return StreakEnd {
                    from,
                    ended_ns: self.reject(&job, RELEASED, out, started_ns, clock),
                    value: None,
                    is_deferred: false,
                };
            }
            // `GET` finds out by itself, which saves a lookup.
            if MAY_WRITE && self.shard.spills() {
                if S::MAY_DEFER && self.awaits_disk(job.command, job.args, job.db) {
                    return self.defer(job.command, count, from, (started_ns, clock));
                }
                self.evict_unreadable_keys(&job);
            }
            if writes && self.shard.has_fill_leases() {
                self.shard.overtake_fills(command, job.args, job.db);
            }
            if writes && let Err(error) = self.admit(Demand::Command(&job, command), job.now) {
                self.streak.untimed = count;
                return StreakEnd {
                    from,
                    ended_ns: self.reject(&job, error, out, started_ns, clock),
                    value: None,
                    is_deferred: false,
                };
            }
            if MAY_WRITE && self.shard.residency().has_large_stubs() {
                self.restore_collections_of(&job);
            }
            let changes_before = self.shard.changes();
            if has_consumers {
                self.shard.record_propagation(is_logged);
            }
            let mut call = Call {
                args: job.args,
                key: job.key,
                db: job.db,
                now: job.now,
                reply: Reply::new(out, job.proto),
            };
            let mut value = match handler(&mut self.shard, &mut call, streak) {
                None => None,
                Some(Unfinished::Shared(value)) => Some(value),
                Some(Unfinished::Deferred) => {
                    return self.defer(job.command, count, from, (started_ns, clock));
                }
            };
            // Most reads concern no consumer.
            if has_consumers
                && (writes
                    || (MAY_WRITE && self.shard.changes() != changes_before)
                    || self.notices.is_on()
                    || self.shard.has_removals()
                    || self.journal.may_delay_reads())
            {
                self.publish_change(&job, command, changes_before);
            }
            self.metrics.count_failure(job.command, &out[from..]);
            let is_due = self.heat.is_due(job.args.size_bytes());
            let is_small =
                value.is_none() && job.args.size_bytes() + out.len() - from < LARGE_BYTES;
            if is_small
                && !is_due
                && count + 1 < STREAK_MAX
                && !self.shard.has_touched()
                && let Some(next) = streak.advance(self)
            {
                streak.replied(self, out, from);
                job = next;
                count += 1;
                continue;
            }
            if self.depends != Lsn(0)
                && let Some(value) = value.take()
            {
                append_value(out, &value);
            }
            self.streak.untimed = count;
            self.streak.fused_total += u64::from(count) + 1;
            return StreakEnd {
                from,
                ended_ns: self.conclude(
                    &job,
                    (&out[from..], value.as_ref().map_or(0, |value| value.len())),
                    (started_ns, clock()),
                    evicted_before,
                    is_due,
                ),
                value,
                is_deferred: false,
            };
        }
    }

    /// Ends a streak of `count` requests before one that must wait for the disk.
    #[cold]
    fn defer(
        &mut self,
        command: u16,
        count: u32,
        from: usize,
        (started_ns, clock): (u64, impl Fn() -> u64),
    ) -> StreakEnd {
        self.streak.untimed = count;
        self.streak.fused_total += u64::from(count);
        StreakEnd {
            from,
            ended_ns: self.end_timing_batch(command, started_ns, clock),
            value: None,
            is_deferred: true,
        }
    }
}

/// Completes a reply whose [value](StreakEnd::value) cannot be sent from where it is.
pub(crate) fn append_value(out: &mut Vec<u8>, value: &[u8]) {
    out.reserve(value.len() + 2);
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// A streak of one request with hashed keys.
pub(crate) struct Alone<'k>(pub(crate) &'k [HashedKey]);

impl<'a> Streak<'a> for Alone<'_> {
    const MAY_DEFER: bool = false;

    fn advance(&mut self, _: &Executor) -> Option<Job<'a>> {
        None
    }

    fn hashed_keys(&self) -> Option<&[HashedKey]> {
        Some(self.0)
    }

    fn replied(&mut self, _: &mut Executor, _: &mut Vec<u8>, _: usize) {}
}
