//! `SQL.RUN`: the reads, locks and sequence values of one statement in one request, and perhaps its
//! commit.
//!
//! A program is a shortcut, and never waits. It stops at the first step that cannot proceed as the
//! client expects, and the client then sends ordinary requests. Only its guards take effect at
//! once. Row locks, sequence values and the commit take effect after the last step, or not at all.
//!
//! | Step | Stops unless | Result |
//! | --- | --- | --- |
//! | `CATALOG version` | The snapshot has that catalog version | |
//! | `GUARD mode key` | The lock is granted, and the key is unchanged since the snapshot | |
//! | `GET key` | | The row |
//! | `SCAN start end reverse limit` | | A page |
//! | `FOLLOW prefix` | The rows exist and are in memory | The row of each index entry so far |
//! | `LOCK mode` | The last rows read are free, and unchanged since the snapshot | |
//! | `ABSENT key` | The key is free and does not exist | |
//! | `PRESENT key prefix` | The key exists, and neither it nor its row is being removed | |
//! | `NEXT id expected definition...` | It gives all values, from the expected one | The first |
//! | `COMMIT staged operation...` | No large commit is being applied | |
//!
//! The value of an index entry is its row's key without the table's `prefix`.

use crate::args::{self, flag, key_range};
use crate::layout::unpack;
use crate::lock_table::{Claim, LockLimits, Mode};
use crate::operation::{self, Operation};
use crate::reads::{self, Page};
use crate::request::{Request, View, decline};
use crate::sequences::{Advance, Draws};
use crate::state::state;
use crate::{REPLY_BYTES, commit, rows};
use store::limits::Allocation;
use store::spill::Prefetch;
use store::{Args, Context, Error, KeyRange, Result, Value};

const STEPS_MAX: usize = 256;
/// The most rows of one scan, and the most that a program follows or locks.
const ROWS_MAX: usize = 64;
/// `registered savepoint`.
const ARGS_BEFORE_STEPS: usize = 2;

enum Step<'a> {
    Catalog(u64),
    Guard(Mode, &'a [u8]),
    Get(&'a [u8]),
    Scan {
        range: KeyRange,
        is_reverse: bool,
        limit: u64,
    },
    Follow(&'a [u8]),
    Lock(Mode),
    Absent(&'a [u8]),
    Present {
        key: &'a [u8],
        /// Empty if the key is the row's own.
        row_prefix: &'a [u8],
    },
    Next {
        advance: Advance<'a>,
        expected: Option<i64>,
    },
}

struct Program<'a> {
    steps: Vec<Step<'a>>,
    commit: Option<Vec<Operation<'a>>>,
}

/// How a step ends.
#[derive(PartialEq, Eq)]
enum Flow {
    Continue,
    Stop,
    /// The catalog has changed or a table is locked. The statement must not even use the snapshot,
    /// because that would be older than its wait.
    Refuse,
}

impl Flow {
    fn continue_if(condition: bool) -> Flow {
        if condition {
            Flow::Continue
        } else {
            Flow::Stop
        }
    }
}

/// One run of a program.
struct Runner {
    request: Request,
    limits: LockLimits,
    /// The results of the reads so far.
    pages: Vec<Page>,
    /// The first page whose rows the next `FOLLOW` or `LOCK` uses.
    first_unused_page: usize,
    /// The row locks to take after the last step.
    locks: Vec<(Vec<u8>, Mode)>,
    draws: Draws,
}

/// Returns null if it was [refused](Flow::Refuse), and the reply of `SQL.COMMIT` if it has
/// committed. Otherwise it returns whether all steps have taken effect, the first values of the
/// sequences, and the pages that it has read.
pub(crate) fn run(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse_and_create_store(ctx, args)?;
    request.parse_try(args);
    request.register(ctx, args)?;
    let savepoint = args.unsigned("savepoint")?;
    let program = Program::parse(args)?;
    if program.commit.is_some() && request.is_try {
        return Err(Error::syntax("a commit must wait for the WAL"));
    }
    Runner::new(ctx, request, savepoint).run(ctx, &program)
}

/// `SQL.RUN_RO` only reads, so it also works where writes are refused.
pub(crate) fn run_read_only(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    request.parse_try(args);
    args::skip(args, ARGS_BEFORE_STEPS)?;
    let program = Program::parse(args)?;
    if program.commit.is_some() || program.steps.iter().any(Step::has_effect) {
        return Err(Error::syntax("the program does not only read"));
    }
    Runner::new(ctx, request, 0).run(ctx, &program)
}

pub(crate) fn allocation(args: &mut Args<'_>) -> Result<Allocation> {
    match Program::parse_request(args)?.commit {
        Some(_) => Ok(Allocation::Full),
        None => Ok(Allocation::None),
    }
}

/// The rows that `FOLLOW` reads are not known yet.
pub(crate) fn prefetch(args: &mut Args<'_>, prefetch: &mut Prefetch<'_>) -> Result<()> {
    let program = Program::parse_request(args)?;
    for step in &program.steps {
        match step {
            Step::Guard(_, key)
            | Step::Get(key)
            | Step::Absent(key)
            | Step::Present { key, .. } => prefetch.key(key),
            // A scan looks one key ahead.
            Step::Scan {
                range,
                is_reverse,
                limit,
            } => prefetch.range(range, *limit as usize + 1, *is_reverse),
            Step::Catalog(_) | Step::Follow(_) | Step::Lock(_) | Step::Next { .. } => {}
        }
    }
    for operation in program.commit.iter().flatten() {
        if let Operation::Put(key, _) | Operation::Delete(key) = operation {
            prefetch.key(key);
        }
    }
    Ok(())
}

impl<'a> Program<'a> {
    fn parse_request(args: &mut Args<'a>) -> Result<Program<'a>> {
        args::skip_header(args)?;
        args::skip(args, ARGS_BEFORE_STEPS)?;
        Program::parse(args)
    }

    fn parse(args: &mut Args<'a>) -> Result<Program<'a>> {
        let mut steps = Vec::new();
        while !args.is_empty() {
            if args.keyword("COMMIT") {
                if args.unsigned("staged")? > 0 {
                    return Err(Error::syntax("a program cannot commit staged parts"));
                }
                let commit = Some(operation::parse(*args)?);
                return Ok(Program { steps, commit });
            }
            if steps.len() == STEPS_MAX {
                return Err(args::too_many_items(STEPS_MAX));
            }
            steps.push(Step::parse(args)?);
        }
        let commit = None;
        Ok(Program { steps, commit })
    }
}

impl<'a> Step<'a> {
    fn parse(args: &mut Args<'a>) -> Result<Step<'a>> {
        Ok(match args.bytes("step")? {
            b"CATALOG" => Step::Catalog(args.unsigned("version")?),
            b"GUARD" => Step::Guard(Mode::parse(args)?, args.bytes("key")?),
            b"GET" => Step::Get(args.bytes("key")?),
            b"SCAN" => Step::Scan {
                range: key_range(args)?,
                is_reverse: flag(args, "reverse")?,
                limit: args.unsigned("limit")?.min(ROWS_MAX as u64),
            },
            b"FOLLOW" => Step::Follow(args.bytes("prefix")?),
            b"LOCK" => Step::Lock(Mode::parse(args)?),
            b"ABSENT" => Step::Absent(args.bytes("key")?),
            b"PRESENT" => Step::Present {
                key: args.bytes("key")?,
                row_prefix: args.bytes("prefix")?,
            },
            b"NEXT" => {
                let id = args.bytes("id")?;
                let expected = if args.keyword("ANY") {
                    None
                } else {
                    Some(args.integer("expected")?)
                };
                let advance = Advance::parse(id, args)?;
                Step::Next { advance, expected }
            }
            _ => return Err(Error::syntax("unknown step")),
        })
    }

    fn has_effect(&self) -> bool {
        !matches!(
            self,
            Step::Catalog(_) | Step::Get(_) | Step::Scan { .. } | Step::Follow(_)
        )
    }
}

impl Runner {
    fn new(ctx: &Context<'_>, request: Request, savepoint: u64) -> Runner {
        Runner {
            request,
            limits: LockLimits {
                savepoint,
                bytes_max: ctx.cache_bytes_max(),
            },
            pages: Vec::new(),
            first_unused_page: 0,
            locks: Vec::new(),
            draws: Draws::default(),
        }
    }

    fn run(mut self, ctx: &mut Context<'_>, program: &Program<'_>) -> Result<Value> {
        let flow = self.run_steps(ctx, &program.steps)?;
        if flow == Flow::Refuse {
            return self.request.reply(ctx, Value::Null);
        }
        // A declined request is sent again, so it must not have used up values. The reply shows the
        // catalog version too.
        self.request.catalog_version(ctx)?;
        if self.request.is_try && self.request.awaits_wal {
            return Ok(decline(ctx));
        }
        match &program.commit {
            _ if flow == Flow::Stop => self.reply(ctx, false),
            Some(_) if !self.request.applying.is_empty() => self.reply(ctx, false),
            Some(operations) => self.commit(ctx, operations),
            None => {
                let has_all_locks = self.take_locks(ctx);
                // Even without all locks. One of those taken may be on a key with such a value,
                // and would hold up the next transaction that gets the value.
                self.draws.log(ctx)?;
                self.reply(ctx, has_all_locks)
            }
        }
    }

    fn run_steps(&mut self, ctx: &mut Context<'_>, steps: &[Step<'_>]) -> Result<Flow> {
        if steps.is_empty() {
            return Ok(Flow::Continue);
        }
        self.request.take_snapshot(ctx)?;
        if steps.iter().any(Step::has_effect) && self.has_unknown_locks(ctx) {
            return Ok(Flow::Refuse);
        }
        for step in steps {
            let flow = self.run_step(ctx, step)?;
            if flow != Flow::Continue {
                return Ok(flow);
            }
        }
        Ok(Flow::Continue)
    }

    /// Whether a commit of an earlier leader is unfinished. Its locks are gone, and may be any.
    fn has_unknown_locks(&self, ctx: &mut Context<'_>) -> bool {
        let state = state(ctx);
        let applying = self.request.applying.iter().map(|large| large.id);
        let mut unfinished = applying.chain(state.pending.iter().map(|(id, _)| id));
        unfinished.any(|id| !state.locks.contains(id))
    }

    fn run_step(&mut self, ctx: &mut Context<'_>, step: &Step<'_>) -> Result<Flow> {
        match step {
            Step::Catalog(version) if self.request.catalog_version(ctx)? != *version => {
                Ok(Flow::Refuse)
            }
            Step::Catalog(_) => Ok(Flow::Continue),
            Step::Guard(mode, key) => self.guard(ctx, *mode, key),
            Step::Get(key) => {
                let mut page = Page::of_keys();
                reads::read_row(ctx, &mut self.request, key, &mut page)?;
                Ok(self.add_page(page))
            }
            Step::Scan {
                range,
                is_reverse,
                limit,
            } => {
                let request = &mut self.request;
                let page =
                    reads::read_page(ctx, request, View::Snapshot, range, *is_reverse, *limit)?;
                Ok(self.add_page(page))
            }
            Step::Follow(prefix) => self.follow(ctx, prefix),
            Step::Lock(mode) => self.lock_found_rows(ctx, *mode),
            Step::Absent(key) => {
                let exists = self.read_newest(ctx, key)?.is_some();
                Ok(Flow::continue_if(
                    !exists && self.plan_lock(ctx, key, Mode::NoKeyUpdate),
                ))
            }
            Step::Present { key, row_prefix } => self.reference(ctx, key, row_prefix),
            Step::Next { advance, expected } => {
                let first = self.draws.take_all(ctx, advance);
                let is_expected = expected.is_none() || first == *expected;
                Ok(Flow::continue_if(first.is_some() && is_expected))
            }
        }
    }

    fn add_page(&mut self, page: Page) -> Flow {
        self.pages.push(page);
        let bytes: usize = self.pages.iter().map(|page| page.rows().len()).sum();
        Flow::continue_if(bytes < REPLY_BYTES)
    }

    fn guard(&mut self, ctx: &mut Context<'_>, mode: Mode, key: &[u8]) -> Result<Flow> {
        let has_changed = rows::has_changed(ctx, &mut self.request, key)?;
        let claim = Claim {
            is_for_row: false,
            ..self.claim(ctx, key, mode)
        };
        if !has_changed && state(ctx).locks.try_acquire(claim, self.limits) {
            Ok(Flow::Continue)
        } else {
            Ok(Flow::Refuse)
        }
    }

    /// The keys and values that the steps since the last `FOLLOW` have read, or that it has.
    fn found_rows(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let pages = self.pages[self.first_unused_page..].iter();
        let mut strings = pages.flat_map(|page| unpack(page.rows()));
        std::iter::from_fn(move || strings.next().zip(strings.next()))
    }

    fn follow(&mut self, ctx: &mut Context<'_>, prefix: &[u8]) -> Result<Flow> {
        let entries = self.found_rows().take(ROWS_MAX + 1);
        let keys = Vec::from_iter(entries.map(|(_, value)| [prefix, value].concat()));
        let mut page = Page::of_keys();
        let mut has_all_rows = keys.len() <= ROWS_MAX;
        for key in keys.iter().take(ROWS_MAX) {
            // Reading a cold leaf here would block the core.
            has_all_rows &= page.rows().len() < REPLY_BYTES
                && ctx.start_reading(key)
                && reads::read_row(ctx, &mut self.request, key, &mut page)?;
        }
        self.first_unused_page = self.pages.len();
        self.pages.push(page);
        Ok(Flow::continue_if(has_all_rows))
    }

    fn lock_found_rows(&mut self, ctx: &mut Context<'_>, mode: Mode) -> Result<Flow> {
        let keys = Vec::from_iter(self.found_rows().map(|(key, _)| key.to_vec()));
        if keys.len() > ROWS_MAX {
            return Ok(Flow::Stop);
        }
        for key in &keys {
            if rows::has_changed(ctx, &mut self.request, key)? || !self.plan_lock(ctx, key, mode) {
                return Ok(Flow::Stop);
            }
        }
        Ok(Flow::Continue)
    }

    fn reference(&mut self, ctx: &mut Context<'_>, key: &[u8], row_prefix: &[u8]) -> Result<Flow> {
        let Some(entry) = self.read_newest(ctx, key)? else {
            return Ok(Flow::Stop);
        };
        if !row_prefix.is_empty() {
            let row_key = [row_prefix, entry].concat();
            let is_free = ctx.start_reading(&row_key)
                && self.read_newest(ctx, &row_key)?.is_some()
                && self.plan_lock(ctx, &row_key, Mode::KeyShare);
            if !is_free {
                return Ok(Flow::Stop);
            }
        }
        Ok(Flow::continue_if(self.plan_lock(ctx, key, Mode::KeyShare)))
    }

    fn read_newest<'a>(&mut self, ctx: &'a Context<'_>, key: &'a [u8]) -> Result<Option<&'a [u8]>> {
        let revision = self.request.latest_revision(key);
        let entry = self.request.read(ctx, key, revision)?;
        Ok(entry.map(|entry| entry.value))
    }

    /// Returns false if another transaction holds a conflicting lock.
    fn plan_lock(&mut self, ctx: &mut Context<'_>, key: &[u8], mode: Mode) -> bool {
        self.locks.push((key.to_vec(), mode));
        let claim = self.claim(ctx, key, mode);
        !state(ctx).locks.is_blocked(claim)
    }

    /// Returns false if a key without a holder is about to go to a waiter.
    fn take_locks(&self, ctx: &mut Context<'_>) -> bool {
        self.locks.iter().all(|(key, mode)| {
            let claim = self.claim(ctx, key, *mode);
            state(ctx).locks.try_acquire(claim, self.limits)
        })
    }

    fn claim<'k>(&self, ctx: &Context<'_>, key: &'k [u8], mode: Mode) -> Claim<'k> {
        Claim {
            id: self.request.id,
            key,
            mode,
            now: ctx.now(),
            is_for_row: true,
        }
    }

    /// The row locks would be released in the same step, so they are not taken.
    fn commit(self, ctx: &mut Context<'_>, operations: &[Operation<'_>]) -> Result<Value> {
        if operations
            .iter()
            .any(|operation| matches!(operation, Operation::Read(..)))
        {
            return Err(Error::syntax("a program cannot validate reads"));
        }
        let reply = commit::commit_without_waiting(ctx, self.request, operations)?;
        self.draws.log(ctx)?;
        Ok(reply)
    }

    fn reply(self, ctx: &mut Context<'_>, is_complete: bool) -> Result<Value> {
        let mut result = Vec::with_capacity(2 + self.pages.len());
        result.push(is_complete.into());
        result.push(self.draws.first_values().collect());
        result.extend(self.pages.into_iter().map(Value::from));
        self.request.reply(ctx, result)
    }
}
