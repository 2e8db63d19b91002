//! The arguments that every command starts with, and the reply that it ends with.

use crate::BATCH_KEYS_MAX;
use crate::holds::{self, Hold};
use crate::layout::{CATALOG, FORMAT, TransactionId};
use crate::state::{expire_leases, state};
use store::{Args, Context, Entry, Error, KeyRange, Result, Revision, Store, Value, array};

pub(crate) struct Request {
    pub(crate) id: TransactionId,
    pub(crate) snapshot: Revision,
    /// The store's revision when the request arrived.
    pub(crate) latest: Revision,
    /// The large commits that are being applied.
    pub(crate) active: Vec<Hold>,
    /// Those that were being applied at the snapshot and have finished.
    finished: Vec<Hold>,
    /// A revision that the client knows to be durable.
    durable: Revision,
    /// Whether the reply may reveal something newer than `durable`, and so must wait for the WAL.
    pub(crate) awaits_wal: bool,
    /// Whether the reply is null if it would have to wait, because other requests share its connection.
    pub(crate) is_try: bool,
}

impl Request {
    /// Reads `database client transaction epoch snapshot durable`. A zero epoch or snapshot means the current one.
    pub(crate) fn parse(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Request> {
        args.bytes("database")?;
        let id = TransactionId { client: args.unsigned("client")?, number: args.unsigned("transaction")? };
        let (epoch, snapshot, durable) = (args.unsigned("epoch")?, args.unsigned("snapshot")?, args.unsigned("durable")?);
        if state(ctx).epoch == 0 && ctx.row(FORMAT).is_some() {
            // The low bits tell apart two leaders whose clocks show the same millisecond.
            state(ctx).epoch = (ctx.now() << 20) | ((id.client ^ id.number ^ ctx.digest()) & 0xf_ffff);
        }
        if epoch != 0 && epoch != state(ctx).epoch {
            return Err(Error::new("ABORTED", "the database restarted, moved or changed its leader"));
        }
        let (latest, active) = (ctx.revision(), holds::active(ctx));
        let snapshot = if snapshot == 0 { latest } else { snapshot };
        let finished = state(ctx).finished.partial_at(snapshot).cloned().collect();
        Ok(Request { id, snapshot, latest, active, finished, durable, awaits_wal: false, is_try: false })
    }

    /// Reads an optional `TRY`.
    pub(crate) fn or_try(self, args: &mut Args<'_>) -> Request {
        Request { is_try: args.keyword("TRY"), ..self }
    }

    /// The revision at which the snapshot reads `key`.
    pub(crate) fn snapshot_of(&self, key: &[u8]) -> Revision {
        holds::revision_of(self.active.iter().chain(&self.finished), key, self.snapshot)
    }

    /// The revision with the newest version of `key` that a whole transaction wrote.
    pub(crate) fn latest_of(&self, key: &[u8]) -> Revision {
        holds::revision_of(&self.active, key, self.latest)
    }

    /// Like [`Request::parse`], and creates the store, without which there is no place for unlogged state.
    pub(crate) fn parse_write(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Request> {
        if ctx.row(FORMAT).is_none() {
            ctx.put_row(FORMAT, &[1])?;
        }
        let request = Request::parse(ctx, args)?;
        // An error after a write would discard the unlogged state, so the reply must not be the first to notice this.
        ctx.check_revision(request.snapshot_of(CATALOG)).map(|()| request)
    }

    /// Reads `registered` and enters the transaction in the lock table. If it was entered before, it must still be there.
    pub(crate) fn register(&self, ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<()> {
        let now = ctx.now();
        let renewed = state(ctx).renew(self.id.client, now).map(drop);
        expire_leases(ctx);
        if flag(args, "registered")? && !state(ctx).locks.contains(self.id) {
            return Err(Error::new("ABORTED", "the lease on the transaction's locks expired"));
        }
        renewed.and_then(|()| state(ctx).locks.register(self.id))
    }

    /// Reads a key on behalf of the client.
    pub(crate) fn read<'a>(&mut self, store: &'a Store, key: &'a [u8], revision: Revision) -> Result<Option<Entry<'a>>> {
        let entry = store.get_at(key, revision)?;
        self.awaits_wal |= match entry {
            Some(entry) => entry.mod_revision > self.durable,
            None => revision > self.durable && store.get_at(key, self.durable) != Ok(None),
        };
        Ok(entry)
    }

    /// Notes that the reply shows a range at `revision`.
    pub(crate) fn observe(&mut self, store: &Store, range: &KeyRange, revision: Revision) {
        if revision > self.durable {
            let recent = store.changes(self.durable + 1).ok().filter(|changes| changes.len() <= BATCH_KEYS_MAX);
            self.awaits_wal |= recent.is_none_or(|mut all| all.any(|change| change.revision <= revision && range.contains(change.key)));
        }
    }

    /// Returns `[epoch, snapshot, durable revision or 0, catalog version, result]`.
    pub(crate) fn reply(mut self, ctx: &mut Context<'_>, result: impl Into<Value>) -> Result<Value> {
        let catalog = self.read(ctx, CATALOG, self.snapshot_of(CATALOG))?.map_or(0, |entry| entry.mod_revision);
        if !self.awaits_wal {
            ctx.skip_wal_wait();
        } else if self.is_try {
            return Ok(decline(ctx));
        }
        let durable = if self.awaits_wal { ctx.revision() } else { 0 };
        Ok(array![state(ctx).epoch, self.snapshot, durable, catalog, result.into()])
    }
}

/// The reply to a `TRY` request that would have to wait.
pub(crate) fn decline(ctx: &mut Context<'_>) -> Value {
    ctx.skip_wal_wait();
    Value::Null
}

pub(crate) fn flag(args: &mut Args<'_>, what: &str) -> Result<bool> {
    Ok(args.unsigned(what)? != 0)
}

pub(crate) fn key_range(args: &mut Args<'_>) -> Result<KeyRange> {
    let start = args.bytes("start")?;
    Ok(KeyRange { start: start.to_vec(), end: Some(args.bytes("end")?.max(start).to_vec()) })
}

/// Reads `BLOCK ms`. After that time the reply is null, and the client repeats the request.
pub(crate) fn timeout_ms(args: &mut Args<'_>) -> Result<u64> {
    if args.keyword("BLOCK") { args.unsigned("timeout") } else { Err(Error::syntax("missing BLOCK")) }
}

/// Parses the remaining arguments as at most `max` items.
pub(crate) fn list<'a, T>(args: &mut Args<'a>, max: usize, item: impl Fn(&mut Args<'a>) -> Result<T>) -> Result<Vec<T>> {
    let items = std::iter::from_fn(|| (!args.is_empty()).then(|| item(args))).take(max).collect::<Result<_>>()?;
    if args.is_empty() { Ok(items) } else { Err(Error::too_large(format!("the request has more than {max} items"))) }
}
