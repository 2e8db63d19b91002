//! The arguments that every command starts with, and the reply that it ends with.

use crate::holds::{self, Hold};
use crate::layout::{CATALOG, FORMAT, TransactionId, number};
use crate::pending::{Pending, Phase};
use crate::state::{expire_leases, load, state};
use crate::timeline::{TIMESTAMP_MIN, Timestamp, Visible};
use crate::{BATCH_KEYS_MAX, home};
use store::{Args, Context, Entry, Error, KeyRange, Result, Revision, Store, Value, array};

pub(crate) struct Request {
    pub(crate) id: TransactionId,
    /// A revision or a timestamp.
    pub(crate) snapshot: u64,
    /// The client named no snapshot.
    is_new: bool,
    /// Until [`Request::take_snapshot`], a timestamp stands for the newest revision.
    pub(crate) visible: Visible,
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
    /// Whether the reply is null if it would have to wait, because other requests share its
    /// connection.
    pub(crate) is_try: bool,
}

impl Request {
    /// Reads `database client transaction epoch snapshot durable`. A zero epoch or snapshot means
    /// the current one.
    pub(crate) fn parse(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Request> {
        args.bytes("database")?;
        let id = TransactionId::parse(args)?;
        let (epoch, snapshot, durable) = (
            args.unsigned("epoch")?,
            args.unsigned("snapshot")?,
            args.unsigned("durable")?,
        );
        load(ctx)?;
        if state(ctx).epoch == 0 && ctx.row(FORMAT).is_some() {
            // The low bits tell apart two leaders whose clocks show the same millisecond.
            state(ctx).epoch =
                (ctx.now() << 20) | ((id.client ^ id.number ^ ctx.digest()) & 0xf_ffff);
        }
        if epoch != 0 && epoch != state(ctx).epoch {
            return Err(Error::new(
                "ABORTED",
                "the database restarted, moved or changed its leader",
            ));
        }
        let (latest, active) = (ctx.revision(), holds::active(ctx));
        let (is_new, snapshot) = (snapshot == 0, if snapshot == 0 { latest } else { snapshot });
        let visible = Visible::through(if snapshot < TIMESTAMP_MIN {
            snapshot
        } else {
            latest
        });
        let finished = state(ctx).finished.partial_at(snapshot).cloned().collect();
        Ok(Request {
            id,
            snapshot,
            is_new,
            visible,
            latest,
            active,
            finished,
            durable,
            awaits_wal: false,
            is_try: false,
        })
    }

    /// Reads an optional `TRY`.
    pub(crate) fn or_try(self, args: &mut Args<'_>) -> Request {
        Request {
            is_try: args.keyword("TRY"),
            ..self
        }
    }

    /// Prepares to read. The home store of a distributed database makes a new snapshot a timestamp,
    /// which all its stores understand.
    pub(crate) fn take_snapshot(&mut self, ctx: &mut Context<'_>) -> Result<()> {
        if self.is_new && state(ctx).clock.is_some() {
            self.snapshot = home::issue(ctx)?;
        }
        if self.snapshot >= TIMESTAMP_MIN {
            self.visible = state(ctx).timeline.visible(self.snapshot, self.latest)?;
            state(ctx).timeline.observe(self.snapshot);
        }
        self.check_pending(ctx, false, |pending| pending.overlaps(CATALOG, None))
    }

    /// Fails if a commit that `overlaps` the read must be finished first. `is_latest` if the read
    /// ignores the snapshot.
    pub(crate) fn check_pending(
        &self,
        ctx: &mut Context<'_>,
        is_latest: bool,
        overlaps: impl Fn(&Pending) -> bool,
    ) -> Result<()> {
        let through = match self.snapshot {
            timestamp @ TIMESTAMP_MIN.. if !is_latest => timestamp,
            _ if is_latest || self.is_new => Timestamp::MAX,
            _ => return Ok(()),
        };
        let found = state(ctx)
            .pending
            .iter()
            .find(|(_, pending)| pending.after < through && overlaps(pending))
            .map(|(id, _)| *id);
        found.map_or(Ok(()), |id| Err(self.blocked_by(ctx, id)))
    }

    /// `PENDING snapshot client transaction primary age`. The age is zero if the commit needs no
    /// resolution.
    pub(crate) fn blocked_by(&self, ctx: &mut Context<'_>, id: TransactionId) -> Error {
        ctx.skip_wal_wait();
        let (now, pending) = (ctx.now(), &state(ctx).pending[&id]);
        let age_ms = if matches!(pending.phase, Phase::Applying(_)) {
            0
        } else {
            now.abs_diff(pending.since_ms)
        };
        Error::new(
            "PENDING",
            format!(
                "{} {} {} {} {age_ms}",
                self.snapshot, id.client, id.number, pending.primary
            ),
        )
    }

    /// The revision at which the snapshot reads the table of `key`, apart from
    /// [late](Visible::late) commits.
    pub(crate) fn base_of(&self, key: &[u8]) -> Revision {
        holds::revision_of(
            self.active.iter().chain(&self.finished),
            key,
            self.visible.base,
        )
    }

    /// The revision at which the snapshot reads `key`.
    pub(crate) fn snapshot_of(&self, store: &Store, key: &[u8]) -> Revision {
        self.visible
            .late_change(store, key)
            .unwrap_or_else(|| self.base_of(key))
    }

    /// The revision with the newest version of `key` that a whole transaction wrote.
    pub(crate) fn latest_of(&self, key: &[u8]) -> Revision {
        holds::revision_of(&self.active, key, self.latest)
    }

    /// Like [`Request::parse`], and creates the store, without which there is no place for unlogged
    /// state.
    pub(crate) fn parse_write(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Request> {
        if ctx.row(FORMAT).is_none() {
            ctx.put_row(FORMAT, &[1])?;
        }
        Request::parse(ctx, args)?.unless_expired(ctx)
    }

    /// An error after a write would discard the unlogged state, so the reply must not be the first
    /// to notice an expired snapshot.
    pub(crate) fn unless_expired(self, store: &Store) -> Result<Request> {
        store.check_revision(self.base_of(CATALOG)).map(|()| self)
    }

    /// Reads `registered` and enters the transaction in the lock table. If it was entered before,
    /// it must still be there.
    pub(crate) fn register(&self, ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<()> {
        let now = ctx.now();
        let renewed = state(ctx).renew(self.id.client, now).map(drop);
        expire_leases(ctx);
        if flag(args, "registered")? && !state(ctx).locks.contains(self.id) {
            return Err(Error::new(
                "ABORTED",
                "the lease on the transaction's locks expired",
            ));
        }
        renewed.and_then(|()| state(ctx).locks.register(self.id))
    }

    /// Reads a key on behalf of the client.
    pub(crate) fn read<'a>(
        &mut self,
        store: &'a Store,
        key: &'a [u8],
        revision: Revision,
    ) -> Result<Option<Entry<'a>>> {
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
            let recent = store
                .changes(self.durable + 1)
                .ok()
                .filter(|changes| changes.len() <= BATCH_KEYS_MAX);
            self.awaits_wal |= recent.is_none_or(|mut all| {
                all.any(|change| change.revision <= revision && range.contains(change.key))
            });
        }
    }

    /// Returns `[epoch, snapshot, durable revision or 0, catalog version, result]`.
    pub(crate) fn reply(
        mut self,
        ctx: &mut Context<'_>,
        result: impl Into<Value>,
    ) -> Result<Value> {
        let catalog = self.read(ctx, CATALOG, self.snapshot_of(ctx, CATALOG))?;
        let catalog = catalog.map_or(0, |entry| entry.mod_revision.max(number(entry.value)));
        if !self.awaits_wal {
            ctx.skip_wal_wait();
        } else if self.is_try {
            return Ok(decline(ctx));
        }
        let durable = if self.awaits_wal { ctx.revision() } else { 0 };
        Ok(array![
            state(ctx).epoch,
            self.snapshot,
            durable,
            catalog,
            result.into()
        ])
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
    Ok(KeyRange {
        start: start.to_vec(),
        end: Some(args.bytes("end")?.max(start).to_vec()),
    })
}

/// Reads `BLOCK ms`. After that time the reply is null, and the client repeats the request.
pub(crate) fn timeout_ms(args: &mut Args<'_>) -> Result<u64> {
    if args.keyword("BLOCK") {
        args.unsigned("timeout")
    } else {
        Err(Error::syntax("missing BLOCK"))
    }
}

/// Parses the remaining arguments as at most `max` items.
pub(crate) fn list<'a, T>(
    args: &mut Args<'a>,
    max: usize,
    item: impl Fn(&mut Args<'a>) -> Result<T>,
) -> Result<Vec<T>> {
    let items = std::iter::from_fn(|| (!args.is_empty()).then(|| item(args)))
        .take(max)
        .collect::<Result<_>>()?;
    if args.is_empty() {
        Ok(items)
    } else {
        Err(Error::too_large(format!(
            "the request has more than {max} items"
        )))
    }
}
