//! What only the home store of a distributed database does: it lists the other stores, and issues
//! timestamps.
//!
//! Timestamps must increase across leader changes, without a log commit for each. The store logs a
//! *ceiling*, and issues the timestamps below it from memory. A new leader has none, and reserves
//! those above the logged ceiling.

use crate::args::{STORES_MAX, list, store_number, timeout_ms};
use crate::layout::{CEILING, STORES, number};
use crate::request::Request;
use crate::state::state;
use crate::timeline::{TIMESTAMP_MIN, Timestamp};
use store::{Args, Context, Error, KeyRange, Result, Store, Value};

/// How far each reservation raises the ceiling.
const RESERVATION: u64 = 1 << 30;
/// Only even timestamps are issued. The odd ones are left for
/// [commits in one phase](crate::timeline::Timeline::above_all_reads).
const STEP: u64 = 2;
const TIMESTAMPS_PER_MS: u64 = 1 << 20;
/// Keeps a timestamp within a reply's signed integer, whatever the clock shows.
const CLOCK_MS_MAX: u64 = 1 << 42;

/// The reserved timestamps that are left.
#[derive(Default)]
pub(crate) struct Clock {
    next: Timestamp,
    ceiling: Timestamp,
}

impl Clock {
    fn issue(&mut self) -> Option<Timestamp> {
        if self.next >= self.ceiling {
            return None;
        }
        let issued = self.next;
        debug_assert!(issued >= TIMESTAMP_MIN && issued.is_multiple_of(STEP));
        self.next += STEP;
        Some(issued)
    }

    /// Several clients may reserve at once, and start their reservations in any order.
    fn start(&mut self, ceiling: Timestamp) {
        if ceiling > self.ceiling {
            self.next = ceiling - RESERVATION;
            self.ceiling = ceiling;
        }
    }
}

pub(crate) fn is_home(store: &Store) -> bool {
    store.rows(&KeyRange::prefix(STORES)).len() > 0
}

/// After `NOCLOCK`, the client makes a reservation and repeats its request.
pub(crate) fn issue_timestamp(ctx: &mut Context<'_>) -> Result<Timestamp> {
    if let Some(issued) = state(ctx).clock.as_mut().and_then(Clock::issue) {
        return Ok(issued);
    }
    ctx.skip_wal_wait();
    Err(Error::new("NOCLOCK", "no timestamps are reserved"))
}

/// `SQL.CLOCK NEXT` issues a timestamp. `RESERVE` logs a higher ceiling and returns it.
/// `START ceiling` issues from that reservation, which the client now knows to be durable.
pub(crate) fn clock(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    request.parse_try(args);
    if state(ctx).clock.is_none() {
        return Err(Error::new("ABORTED", "the database is not distributed"));
    }
    let result = match args.bytes("action")? {
        b"NEXT" => issue_timestamp(ctx)?,
        b"RESERVE" => reserve(ctx)?,
        b"START" => start(ctx, args.unsigned("ceiling")?)?,
        _ => return Err(Error::syntax("expected NEXT, RESERVE or START")),
    };
    request.reply(ctx, result)
}

fn logged_ceiling(store: &Store) -> Timestamp {
    store.row(CEILING).map_or(TIMESTAMP_MIN, number)
}

/// The reservation is not used yet. A leader change could still lose it, and the next leader would
/// issue the same timestamps again.
fn reserve(ctx: &mut Context<'_>) -> Result<Timestamp> {
    // The time matters only if this store was restored to an earlier point than the others.
    let by_clock = ctx.now().min(CLOCK_MS_MAX) * TIMESTAMPS_PER_MS;
    let ceiling = logged_ceiling(ctx).max(by_clock) + RESERVATION;
    ctx.put_row(CEILING, &ceiling.to_be_bytes())?;
    ctx.require_wal_wait();
    Ok(ceiling)
}

fn start(ctx: &mut Context<'_>, ceiling: Timestamp) -> Result<Timestamp> {
    let lowest_ceiling = TIMESTAMP_MIN + RESERVATION;
    if !ceiling.is_multiple_of(STEP) || !(lowest_ceiling..=logged_ceiling(ctx)).contains(&ceiling) {
        return Err(Error::syntax("the ceiling was not reserved"));
    }
    if let Some(clock) = &mut state(ctx).clock {
        clock.start(ceiling);
    }
    Ok(ceiling)
}

/// `SQL.STORES` adds stores to the list, and returns all. The first one makes the database
/// distributed. After an addition, even of a known store, everything that this store has logged is
/// durable.
pub(crate) fn stores(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    request.check_snapshot(ctx)?;
    let timeout_ms = timeout_ms(args)?;
    let added = list(args, STORES_MAX, store_number)?;
    if !added.is_empty() {
        // Such a commit has no timestamp, so it must be applied before any is issued.
        if let Some(large) = request.applying.first() {
            return Ok(large.wait_until_applied(ctx, timeout_ms));
        }
        for store in added {
            ctx.put_row(&[STORES, &store.to_be_bytes()].concat(), b"")?;
        }
        ctx.require_wal_wait();
        state(ctx).clock.get_or_insert_default();
    }
    let rows = ctx.rows(&KeyRange::prefix(STORES));
    let all: Value = rows.map(|(key, _)| number(&key[STORES.len()..])).collect();
    request.reply(ctx, all)
}
