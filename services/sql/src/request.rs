//! The arguments that every command starts with, the snapshot that they name, and the reply that
//! the command ends with.
//!
//! A reply must not reveal a write that a crash could lose. Holding every reply until the WAL is
//! durable would make each statement wait for other sessions' commits. So a request names a
//! revision that is known to be durable, and its reply waits only if it shows something newer.

use crate::args::flag;
use crate::large_commit::{self, LargeCommit};
use crate::layout::{CATALOG, FORMAT, TransactionId, create_store, number};
use crate::leases::expire_leases;
use crate::pending::{Pending, Phase, UNUSED_PRIMARY};
use crate::state::{load, state};
use crate::timeline::{Visible, is_timestamp};
use crate::{BATCH_KEYS_MAX, home};
use std::cell::Cell;
use store::{Args, Context, Entry, Error, KeyRange, Result, Revision, Store, Value, array};

/// The code of the error that a [pending](crate::pending) commit is in the way.
const PENDING_ERROR: &str = "PENDING";
/// The low bits of an epoch, which tell apart two leaders whose clocks show the same millisecond.
const EPOCH_RANDOM_BITS: u32 = 20;
/// With more changes that may not be durable, a reply waits without examining them.
const RECENT_CHANGES_MAX: usize = BATCH_KEYS_MAX;

/// Which version of the data a read wants.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum View {
    Snapshot,
    /// The newest, as a lock or the check of a constraint needs it.
    Latest,
}

impl View {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<View> {
        if flag(args, "latest")? {
            Ok(View::Latest)
        } else {
            Ok(View::Snapshot)
        }
    }
}

pub(crate) struct Request {
    pub(crate) id: TransactionId,
    /// A revision or a timestamp.
    pub(crate) snapshot: u64,
    /// The client named no snapshot.
    has_new_snapshot: bool,
    /// Until [`Request::take_snapshot`], a timestamp stands for the newest revision.
    pub(crate) visible: Visible,
    /// The store's revision when the request arrived.
    pub(crate) latest: Revision,
    /// The large commits that are being applied.
    pub(crate) applying: Vec<LargeCommit>,
    /// Those that were being applied at the snapshot and have finished.
    applied_since_snapshot: Vec<LargeCommit>,
    /// Set once it has been read.
    catalog_version: Option<u64>,
    /// A revision that the client knows to be durable.
    durable: Revision,
    /// Whether the reply may reveal something newer than `durable`, and so must wait for the WAL.
    pub(crate) awaits_wal: bool,
    /// Whether the reply is null if it would have to wait, because other requests share its
    /// connection.
    pub(crate) is_try: bool,
    /// The transaction that the last `PENDING` error has named.
    pub(crate) obstacle: Cell<Option<TransactionId>>,
}

impl Request {
    /// Reads `database client transaction epoch snapshot durable`. A zero epoch or snapshot means
    /// the current one.
    pub(crate) fn parse(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Request> {
        args.bytes("database")?;
        let id = TransactionId::parse(args)?;
        let epoch = args.unsigned("epoch")?;
        let named_snapshot = args.unsigned("snapshot")?;
        let durable = args.unsigned("durable")?;

        load(ctx)?;
        // A store that does not exist yet would forget its epoch with the end of the request.
        if state(ctx).epoch == 0 && ctx.row(FORMAT).is_some() {
            let random = (id.client ^ id.number ^ ctx.digest()) % (1 << EPOCH_RANDOM_BITS);
            state(ctx).epoch = (ctx.now() << EPOCH_RANDOM_BITS) | random;
        }
        if epoch != 0 && epoch != state(ctx).epoch {
            return Err(Error::new(
                "ABORTED",
                "the database restarted, moved or changed its leader",
            ));
        }

        let latest = ctx.revision();
        let has_new_snapshot = named_snapshot == 0;
        let snapshot = if has_new_snapshot {
            latest
        } else {
            named_snapshot
        };
        let base = if is_timestamp(snapshot) {
            latest
        } else {
            snapshot
        };
        Ok(Request {
            id,
            snapshot,
            has_new_snapshot,
            visible: Visible::through(base),
            latest,
            applying: large_commit::applying(ctx),
            applied_since_snapshot: state(ctx)
                .applied
                .in_progress_at(snapshot)
                .cloned()
                .collect(),
            catalog_version: None,
            durable,
            awaits_wal: false,
            is_try: false,
            obstacle: Cell::default(),
        })
    }

    /// For a command that leaves something in the store or its unlogged state.
    pub(crate) fn parse_and_create_store(
        ctx: &mut Context<'_>,
        args: &mut Args<'_>,
    ) -> Result<Request> {
        create_store(ctx)?;
        let request = Request::parse(ctx, args)?;
        request.check_snapshot(ctx)?;
        Ok(request)
    }

    /// Reads an optional `TRY`.
    pub(crate) fn parse_try(&mut self, args: &mut Args<'_>) {
        self.is_try = args.keyword("TRY");
    }

    /// Fails if the snapshot has expired. The reply would notice that too, but an error after a
    /// write discards the unlogged state.
    pub(crate) fn check_snapshot(&self, store: &Store) -> Result<()> {
        store.check_revision(self.base_revision(CATALOG))
    }

    /// Reads `registered` and enters the transaction in the lock table. If the client says that it
    /// was entered before, it must still be there.
    pub(crate) fn register(&self, ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<()> {
        let now = ctx.now();
        // Renewing first keeps this client's own lease. Expiring even if that has failed makes room
        // for its next request.
        let renewal = state(ctx).leases.renew(self.id.client, now);
        expire_leases(ctx);
        if flag(args, "registered")? && !state(ctx).locks.contains(self.id) {
            return Err(Error::new(
                "ABORTED",
                "the lease on the transaction's locks expired",
            ));
        }
        renewal?;
        state(ctx).locks.register(self.id)
    }

    /// Prepares to read. The home store of a distributed database makes a new snapshot a timestamp,
    /// which all its stores understand.
    pub(crate) fn take_snapshot(&mut self, ctx: &mut Context<'_>) -> Result<()> {
        if self.has_new_snapshot && !self.applying.is_empty() {
            self.check_interrupted_commits(ctx)?;
        }
        if self.has_new_snapshot && state(ctx).clock.is_some() {
            self.snapshot = home::issue_timestamp(ctx)?;
        }
        if is_timestamp(self.snapshot) {
            let timeline = &mut state(ctx).timeline;
            self.visible = timeline.visible(self.snapshot, self.latest)?;
            // From here on, no commit that readers do not wait for can enter this snapshot.
            timeline.observe(self.snapshot);
        }
        // Every reply has the catalog version.
        self.check_pending(ctx, View::Snapshot, |pending| pending.writes_key(CATALOG))
    }

    /// Fails while a large commit is applied that has lost its epoch or its SQL process. Its
    /// session may be checking whether it has committed, and would repeat it after a wrong answer.
    fn check_interrupted_commits(&self, ctx: &mut Context<'_>) -> Result<()> {
        let now = ctx.now();
        let state = state(ctx);
        let is_interrupted = |id: &TransactionId| {
            !state.locks.contains(*id) || state.leases.is_gone(id.client, self.id.client, now)
        };
        let mut ids = self.applying.iter().map(|large| large.id);
        match ids.find(is_interrupted) {
            // Its outcome is known, so it needs no primary and never gets old enough to resolve.
            Some(id) => Err(self.pending_error(ctx, id, UNUSED_PRIMARY, 0)),
            None => Ok(()),
        }
    }

    /// Fails if a commit that `overlaps` the read must be finished first.
    pub(crate) fn check_pending(
        &self,
        ctx: &mut Context<'_>,
        view: View,
        overlaps: impl Fn(&Pending) -> bool,
    ) -> Result<()> {
        let is_in_the_way = |pending: &Pending| self.may_see(view, pending) && overlaps(pending);
        let found = state(ctx)
            .pending
            .iter()
            .find(|(_, pending)| is_in_the_way(pending));
        match found {
            Some((id, _)) => Err(self.blocked_by(ctx, id)),
            None => Ok(()),
        }
    }

    /// Whether a commit may belong in what the request reads. For one that is being applied, that
    /// is certain.
    pub(crate) fn may_see(&self, view: View, pending: &Pending) -> bool {
        match view {
            View::Latest => true,
            View::Snapshot if is_timestamp(self.snapshot) => pending.after < self.snapshot,
            // Any pending commit may have been acknowledged to its client already. It will get a
            // later revision than an earlier snapshot has.
            View::Snapshot => self.has_new_snapshot,
        }
    }

    /// `PENDING snapshot client transaction primary age`, for a transaction that is pending. The
    /// client waits for it or [resolves](crate::recovery) it, and then repeats its request.
    pub(crate) fn blocked_by(&self, ctx: &mut Context<'_>, id: TransactionId) -> Error {
        let now = ctx.now();
        let pending = &state(ctx).pending[id];
        let age_ms = match pending.phase {
            // Its outcome is known, so it never gets old enough to resolve.
            Phase::Applying(_) => 0,
            Phase::Marked | Phase::Logged => now.abs_diff(pending.prepared_ms),
        };
        let primary = pending.primary;
        self.pending_error(ctx, id, primary, age_ms)
    }

    fn pending_error(
        &self,
        ctx: &mut Context<'_>,
        id: TransactionId,
        primary: u64,
        age_ms: u64,
    ) -> Error {
        ctx.skip_wal_wait();
        let fields = format!(
            "{} {} {} {primary} {age_ms}",
            self.snapshot, id.client, id.number
        );
        self.obstacle.set(Some(id));
        Error::new(PENDING_ERROR, fields)
    }

    /// The revision at which the snapshot reads the table of `key`, apart from
    /// [late](Visible::late) commits.
    pub(crate) fn base_revision(&self, key: &[u8]) -> Revision {
        let large_commits = self.applying.iter().chain(&self.applied_since_snapshot);
        large_commit::revision_of(large_commits, key, self.visible.base)
    }

    /// The revision at which the snapshot reads `key`.
    pub(crate) fn snapshot_revision(&self, store: &Store, key: &[u8]) -> Revision {
        match self.visible.late_change(store, key) {
            Some(late) => late,
            None => self.base_revision(key),
        }
    }

    /// The revision with the newest version of `key` that a whole transaction wrote.
    pub(crate) fn latest_revision(&self, key: &[u8]) -> Revision {
        large_commit::revision_of(&self.applying, key, self.latest)
    }

    /// Reads a key that the reply will show.
    pub(crate) fn read<'a>(
        &mut self,
        store: &'a Store,
        key: &'a [u8],
        revision: Revision,
    ) -> Result<Option<Entry<'a>>> {
        let entry = store.get_at(key, revision)?;
        self.awaits_wal |= match entry {
            Some(entry) => entry.mod_revision > self.durable,
            // Its absence may come from a delete that is not durable.
            None => revision > self.durable && store.get_at(key, self.durable) != Ok(None),
        };
        Ok(entry)
    }

    /// Notes that the reply shows a range at `revision`.
    pub(crate) fn show_range(&mut self, store: &Store, range: &KeyRange, revision: Revision) {
        if revision <= self.durable {
            return;
        }
        self.awaits_wal |= match store.changes(self.durable + 1) {
            Ok(mut recent) if recent.len() <= RECENT_CHANGES_MAX => {
                recent.any(|change| change.revision <= revision && range.contains(change.key))
            }
            _ => true,
        };
    }

    /// The catalog version in the snapshot.
    pub(crate) fn catalog_version(&mut self, store: &Store) -> Result<u64> {
        if let Some(known) = self.catalog_version {
            return Ok(known);
        }
        let revision = self.snapshot_revision(store, CATALOG);
        let version = match self.read(store, CATALOG, revision)? {
            // A timestamp is above every revision, and an empty value reads as zero.
            Some(entry) => entry.mod_revision.max(number(entry.value)),
            None => 0,
        };
        self.catalog_version = Some(version);
        Ok(version)
    }

    /// Returns `[epoch, snapshot, durable revision or 0, catalog version, result]`.
    pub(crate) fn reply(
        mut self,
        ctx: &mut Context<'_>,
        result: impl Into<Value>,
    ) -> Result<Value> {
        let catalog_version = self.catalog_version(ctx)?;
        let mut durable = 0;
        if !self.awaits_wal {
            ctx.skip_wal_wait();
        } else if self.is_try {
            return Ok(decline(ctx));
        } else {
            // The client gets this reply only when that is true.
            durable = ctx.revision();
        }
        let epoch = state(ctx).epoch;
        Ok(array![
            epoch,
            self.snapshot,
            durable,
            catalog_version,
            result.into()
        ])
    }

    /// Replies once all that the store has logged is durable, at every durability level.
    pub(crate) fn reply_durably(mut self, ctx: &mut Context<'_>, result: Value) -> Result<Value> {
        // Only a write can wait like that, so one row is written again.
        if let Some(format) = ctx.row(FORMAT).map(<[u8]>::to_vec) {
            ctx.put_row(FORMAT, &format)?;
            ctx.require_wal_wait();
        }
        self.awaits_wal = true;
        self.reply(ctx, result)
    }
}

/// The reply to a `TRY` request that would have to wait.
pub(crate) fn decline(ctx: &mut Context<'_>) -> Value {
    ctx.skip_wal_wait();
    Value::Null
}
