//! What only the home store of a distributed database does: it lists the other stores, and issues
//! timestamps.

use crate::commit::wait_until_applied;
use crate::layout::{CEILING, STORES, number};
use crate::request::{Request, list, timeout_ms};
use crate::state::state;
use crate::timeline::{TIMESTAMP_MIN, Timestamp};
use std::ops::Range;
use store::{Args, Context, Error, FeatureLevel, KeyRange, Result, Store, Value};

/// Stores are numbered from 1 to this. The home store is number 0.
pub(crate) const STORES_MAX: usize = 256;
const RESERVATION: u64 = 1 << 30;

/// The reserved timestamps that are left. Only even ones are issued.
#[derive(Default)]
pub(crate) struct Clock(Range<Timestamp>);

pub(crate) fn is_home(store: &Store) -> bool {
    store.rows(&KeyRange::prefix(STORES)).len() > 0
}

pub(crate) fn issue(ctx: &mut Context<'_>) -> Result<Timestamp> {
    let issued = state(ctx)
        .clock
        .as_mut()
        .and_then(|Clock(left)| left.nth(1))
        .map(|odd| odd - 1);
    issued.ok_or_else(|| {
        ctx.skip_wal_wait();
        Error::new("NOCLOCK", "no timestamps are reserved")
    })
}

/// `NEXT` issues a timestamp. `RESERVE` logs a higher ceiling and returns it. `START ceiling`
/// issues from that reservation, which the client now knows to be durable.
pub(crate) fn clock(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?.or_try(args);
    if state(ctx).clock.is_none() {
        return Err(Error::new("ABORTED", "the database is not distributed"));
    }
    let logged = |ctx: &Context<'_>| ctx.row(CEILING).map_or(TIMESTAMP_MIN, number);
    let result = match args.bytes("action")? {
        b"NEXT" => issue(ctx)?,
        b"RESERVE" => {
            // The time matters only if this store was restored to an earlier point than the others.
            let ceiling = logged(ctx).max(ctx.now().min(1 << 42) << 20) + RESERVATION;
            ctx.put_row(CEILING, &ceiling.to_be_bytes())?;
            ctx.require_wal_wait();
            ceiling
        }
        b"START" => {
            let ceiling = args.unsigned("ceiling")?;
            if ceiling % 2 == 1 || !(TIMESTAMP_MIN + RESERVATION..=logged(ctx)).contains(&ceiling) {
                return Err(Error::syntax("the ceiling was not reserved"));
            }
            let older = state(ctx)
                .clock
                .as_mut()
                .filter(|Clock(left)| left.end < ceiling);
            older
                .into_iter()
                .for_each(|clock| *clock = Clock(ceiling - RESERVATION..ceiling));
            ceiling
        }
        _ => return Err(Error::syntax("expected NEXT, RESERVE or START")),
    };
    request.reply(ctx, result)
}

/// Adds stores to the list, and returns all. The first one makes the database distributed. After an
/// addition, even of a known store, everything that this store has logged is durable.
pub(crate) fn stores(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?.unless_expired(ctx)?;
    let timeout_ms = timeout_ms(args)?;
    for added in list(args, STORES_MAX, store_number)? {
        ctx.feature_level()
            .require(FeatureLevel::V4, "a distributed database")?;
        // Such a commit has no timestamp.
        if let Some(hold) = request.active.first() {
            return wait_until_applied(ctx, hold, timeout_ms);
        }
        ctx.put_row(&[STORES, &added.to_be_bytes()].concat(), b"")?;
        ctx.require_wal_wait();
        state(ctx).clock.get_or_insert_default();
    }
    let all: Value = ctx
        .rows(&KeyRange::prefix(STORES))
        .map(|(key, _)| number(&key[STORES.len()..]))
        .collect();
    request.reply(ctx, all)
}

pub(crate) fn store_number(args: &mut Args<'_>) -> Result<u64> {
    Some(args.unsigned("store")?)
        .filter(|store| *store <= STORES_MAX as u64)
        .ok_or_else(|| Error::syntax("no such store"))
}
