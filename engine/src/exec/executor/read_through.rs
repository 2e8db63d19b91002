//! Keeps requests from using keys that a [read-through sink](shards::read_through) has yet to load,
//! and stores the rows that arrive.
//!
//! The scheduler makes a request wait for its loads. The checks here are a safeguard: they
//! reject a request whose load has failed, or that could not wait.

use super::Executor;
use crate::exec::admission::shard::Demand;
use crate::loads::{Fill, Row};
use base::request::{Job, Request};
use shards::command::{COMMANDS_BY_NUMBER, Call, Flags, Handler, find};
use shards::read_through::{Holder, NOT_LOADED, Presence};
use shards::{Db, Shard};
use wire::error::Code;
use wire::{Args, Proto};

const INVALID_ROW: &[u8] = b"-ERR the key is not in memory, and its row in the sink's table is \
    invalid; correct the row, or overwrite the key with SET\r\n";

/// A command's number, arguments and database.
pub(crate) type Named<'a> = (u16, Args<'a>, Db);

/// Commands that run together. A shard ignores the keys of other shards.
pub(crate) struct Needs<'a>(pub(crate) Vec<Named<'a>>);

impl<'a> Needs<'a> {
    pub(crate) fn of(requests: &'a [Request]) -> Needs<'a> {
        let named = |request: &'a Request| (request.command, request.args(), request.db);
        Needs(requests.iter().map(named).collect())
    }

    /// Starts the loads.
    pub(crate) fn require(&self, shard: &mut Shard, now: u64) -> Presence {
        let presences = self.0.iter().map(|&(command, args, db)| {
            shard.require_keys(COMMANDS_BY_NUMBER[usize::from(command)], args, db, now)
        });
        presences.max().unwrap_or(Presence::Known)
    }

    /// Pins the keys that are known.
    pub(crate) fn pin(&self, shard: &mut Shard, holder: Holder, now: u64) {
        for &(command, args, db) in &self.0 {
            shard.pin_keys(
                holder,
                COMMANDS_BY_NUMBER[usize::from(command)],
                args,
                db,
                now,
            );
        }
    }

    /// The error reply if the commands cannot run now. Otherwise `holder` pins their keys.
    pub(crate) fn admit(
        &self,
        shard: &mut Shard,
        holder: Option<Holder>,
        now: u64,
    ) -> Result<(), &'static [u8]> {
        match self.require(shard, now) {
            Presence::Known => {}
            Presence::Loading => return Err(NOT_LOADED),
            Presence::Failed(error) => return Err(error),
        }
        if let Some(holder) = holder {
            self.pin(shard, holder, now);
        }
        Ok(())
    }
}

impl Executor {
    /// Call after the shard's fences may have changed.
    pub(crate) fn note_fences(&mut self) {
        self.streak.may_be = self.streak.is_allowed && self.shard.fences().is_empty();
    }

    /// Whether a request may have to wait for the disk or for a load, and so must be
    /// [scheduled](crate::txn::scheduler).
    #[inline(always)]
    pub(crate) fn awaits_data(&self, command: u16, args: Args<'_>, db: Db) -> bool {
        self.awaits_disk(command, args, db) || may_need_loads(&self.shard, (command, args, db))
    }

    /// [`Executor::run_with`] on a shard that has a read-through sink.
    #[inline(never)]
    pub(super) fn run_if_loaded(
        &mut self,
        handler: fn(&mut Shard, &mut Call<'_, '_>),
        job: &Job<'_>,
        out: &mut Vec<u8>,
        started_ns: u64,
        clock: impl FnOnce() -> u64,
    ) -> u64 {
        if self.shard.spills() {
            self.evict_unreadable_keys(job);
        }
        let needs = Needs(vec![(job.command, job.args, job.db)]);
        // The admission of a write could evict the very key that it is about to change.
        let flags = COMMANDS_BY_NUMBER[usize::from(job.command)].flags;
        let holder = flags.has(Flags::WRITE).then_some(Holder::Command);
        if let Err(error) = needs.admit(&mut self.shard, holder, job.now) {
            return self.reject(job, error, out, started_ns, clock);
        }
        let ended_ns = self.run_on_known_keys(handler, job, out, started_ns, clock);
        self.shard.unpin_keys(Holder::Command);
        ended_ns
    }

    /// Stores and logs the row of a missing key, if there is one, or returns the error for the
    /// waiters. The key's value does not change for clients, so no sink, subscriber or watcher
    /// learns of it.
    pub(crate) fn store_row(&mut self, fill: &Fill, now: u64) -> Result<(), &'static [u8]> {
        let (expires_at, payload, item_prefix) = match &fill.row {
            Row::Found {
                expires_at,
                payload,
                item_prefix,
            } => (expires_at, payload, item_prefix),
            Row::Absent => return Ok(()),
            Row::Invalid => return Err(INVALID_ROW),
        };
        let db = fill.miss.db;
        let key = &*fill.miss.key;
        let restore = request_of(db, &[b"RESTORE", key, expires_at, payload, b"ABSTTL"]);
        let job = self.job_of(&restore, now);
        let command = COMMANDS_BY_NUMBER[usize::from(job.command)];
        let admitted = self.admit(Demand::Command(&job, command), now);
        self.report_removals(now);
        admitted?;

        let has_begun = self.journal.join_group();
        let mut stored = self.perform_silently(&restore, now);
        if stored.is_ok() && !item_prefix.is_empty() {
            let annotate = request_of(db, &[b"CACHE.ANNOTATE", key, item_prefix]);
            stored = self.perform_silently(&annotate, now);
            if stored.is_err() {
                self.perform_silently(&request_of(db, &[b"DEL", key]), now)
                    .expect("DEL cannot fail");
            }
        }
        if has_begun {
            self.journal.end_group();
        }
        let large_bytes = self.shard.large_bytes_of(db, key, now);
        self.shard.note_large_change(db, 0, large_bytes);
        self.shard.sync_headroom(Some(db));
        stored
    }

    /// Runs and logs a write outside the change index, and without events.
    fn perform_silently(&mut self, request: &Request, now: u64) -> Result<(), &'static [u8]> {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let Handler::Shard(handler) = command.handler else {
            unreachable!("{} runs on a shard", command.name)
        };
        let earlier_events = self.notices.take();
        let recorded_events = self.shard.set_records_key_events(false);
        let mut reply = Vec::new();
        self.perform(&self.job_of(request, now), command, handler, &mut reply);
        self.shard.set_records_key_events(recorded_events);
        self.notices.replace(earlier_events);
        // The waiters' replies depend on their keys by themselves.
        self.take_depends();
        if Code::of_reply(&reply) == Some(Code::OutOfMemory) {
            Err(super::OUT_OF_MEMORY)
        } else if reply.starts_with(b"-") {
            Err(INVALID_ROW)
        } else {
            Ok(())
        }
    }

    fn job_of<'a>(&self, request: &'a Request, now: u64) -> Job<'a> {
        let args = request.args();
        Job {
            command: request.command,
            args,
            key: self.shard.key(args.get(1)),
            db: request.db,
            proto: request.proto,
            now,
            no_touch: false,
        }
    }
}

/// A cheap test that is true whenever a command must wait for a load.
#[inline(always)]
pub(crate) fn may_need_loads(shard: &Shard, (command, args, db): Named<'_>) -> bool {
    shard.reads_through()
        && shard.may_need_loads(COMMANDS_BY_NUMBER[usize::from(command)], args, db)
}

fn request_of(db: Db, arguments: &[&[u8]]) -> Request {
    let (number, _) = find(arguments[0]).expect("the internal command exists");
    Request::of(number, db, Proto::Resp2, arguments.iter().copied())
}
