//! `KV.WATCH` and `KV.HISTORY`. A watcher pulls from the store's history, so the server queues
//! nothing for it.

use crate::budget::REQUEST_BYTES_MAX;
use crate::deletion::{PENDING, View};
use crate::kv::{parse_key, reply, size};
use crate::range::{parse_limit, parse_range};
use store::limits::{PAGE_BYTES, SCAN_KEYS_MAX};
use store::{
    Args, Change, ChangeKind, Context, Entry, Error, KeyRange, Result, Revision, Value, Wake, array,
};
use wire::ServerError;

const DEFAULT_LIMIT: usize = 1000;

struct Watch {
    range: KeyRange,
    from: Revision,
    limit: usize,
    returns_previous: bool,
    puts: bool,
    deletes: bool,
    timeout_ms: Option<u64>,
    /// Reads one page of the revision `from`: the first if this is empty, and otherwise the one
    /// after this key.
    after: Option<Vec<u8>>,
}

#[derive(Default)]
struct Events {
    replies: Vec<Value>,
    bytes: usize,
    /// The changes examined.
    changes: usize,
}

pub(crate) fn watch(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let watch = Watch::parse(args)?;
    let from = match ctx.quiet_through() {
        Some(quiet) if quiet > ctx.revision() => {
            return Err(Error::new(
                "FUTUREREV",
                "the store was reset during the watch",
            ));
        }
        Some(quiet) => watch.from.max(quiet + 1),
        None if watch.from == 0 => ctx.next_revision(),
        None => watch.from,
    };
    ctx.changes(from).map(drop)?;
    ctx.check_resume(from)?;
    let held_at = View::of(ctx)?
        .pending_in(&watch.range)
        .filter(|revision| *revision >= from);
    let end = held_at.unwrap_or(ctx.next_revision());
    let mut events = Events::default();
    if let Some(after) = &watch.after {
        let cursor = if from < end {
            watch.read_page(ctx, from, after, &mut events)?
        } else {
            None
        };
        return Ok(array![
            ctx.revision(),
            from + u64::from(from < end && cursor.is_none()),
            events.replies,
            cursor
        ]);
    }
    let next = watch.read(ctx, from, end, &mut events)?;
    if let Some(timeout_ms) = watch
        .timeout_ms
        .filter(|_| events.replies.is_empty() && next >= end)
    {
        match held_at {
            Some(revision) => {
                ctx.wait_before(revision, timeout_ms, Wake::RowDeleted(PENDING.to_vec()))
            }
            None => ctx.wait(timeout_ms, Wake::Keys(vec![watch.range])),
        }
    }
    Ok(array![ctx.revision(), next, events.replies])
}

impl Watch {
    fn parse(args: &mut Args<'_>) -> Result<Watch> {
        let range = parse_range(args)?;
        let mut watch = Watch {
            range,
            from: 0,
            limit: DEFAULT_LIMIT,
            returns_previous: false,
            puts: true,
            deletes: true,
            timeout_ms: None,
            after: None,
        };
        loop {
            match args.one_of(&[
                "FROM", "LIMIT", "PREV", "NOPUT", "NODELETE", "BLOCK", "AFTER",
            ]) {
                Some("FROM") => watch.from = args.unsigned("revision")?,
                Some("LIMIT") => watch.limit = parse_limit(args, DEFAULT_LIMIT)?,
                Some("PREV") => watch.returns_previous = true,
                Some("NOPUT") => watch.puts = false,
                Some("NODELETE") => watch.deletes = false,
                Some("BLOCK") => watch.timeout_ms = Some(args.unsigned("timeout")?),
                Some("AFTER") => watch.after = Some(args.bytes("cursor")?.to_vec()),
                _ => return args.finish().map(|()| watch),
            }
        }
    }

    /// Collects the events of whole revisions in `from..end`. Returns the first revision that was
    /// not examined.
    fn read(
        &self,
        ctx: &Context<'_>,
        from: Revision,
        end: Revision,
        events: &mut Events,
    ) -> Result<Revision> {
        let candidates = ctx.revisions_of(&self.range, from);
        let candidate = |from| {
            candidates.as_ref().map_or(Some(from), |all| {
                all.get(all.partition_point(|each| *each < from)).copied()
            })
        };
        let mut next = from;
        'seek: while let Some(start) = candidate(next).filter(|start| *start < end) {
            let mut revision = 0;
            let mut earlier_events = 0;
            for change in ctx
                .changes(start)?
                .take_while(|change| change.revision < end)
            {
                if change.revision != revision {
                    if events.replies.len() >= self.limit
                        || events.bytes >= PAGE_BYTES
                        || events.changes >= SCAN_KEYS_MAX
                    {
                        return Ok(change.revision);
                    }
                    if candidate(change.revision) != Some(change.revision) {
                        next = change.revision;
                        continue 'seek;
                    }
                    revision = change.revision;
                    earlier_events = events.replies.len();
                }
                if !change.is_deferred() {
                    self.add(ctx, change, events)?;
                } else if self
                    .add_deferred(ctx, revision, &self.range, REQUEST_BYTES_MAX, events)?
                    .is_none()
                {
                    next = revision + 1;
                    continue 'seek;
                } else if revision > from {
                    events.replies.truncate(earlier_events);
                    return Ok(revision);
                } else {
                    let error = ServerError::RevisionTooLarge { next: revision + 1 };
                    return Err(Error::new("COMPACTED", error.message()));
                }
            }
            break;
        }
        Ok(from.max(end))
    }

    /// Collects part of a revision. Returns the cursor if more is left.
    fn read_page(
        &self,
        ctx: &Context<'_>,
        revision: Revision,
        after: &[u8],
        events: &mut Events,
    ) -> Result<Option<Vec<u8>>> {
        if after.is_empty() {
            let mut changes = ctx
                .changes(revision)?
                .take_while(|change| change.revision == revision && !change.is_deferred());
            changes.try_for_each(|change| self.add(ctx, change, events))?;
        }
        self.add_deferred(
            ctx,
            revision,
            &self.range.clone().after(after),
            PAGE_BYTES,
            events,
        )
    }

    /// Adds a large delete's changes in `range`. Returns the last key added if they do not all fit.
    fn add_deferred(
        &self,
        ctx: &Context<'_>,
        revision: Revision,
        range: &KeyRange,
        bytes_max: usize,
        events: &mut Events,
    ) -> Result<Option<Vec<u8>>> {
        let mut changes = ctx
            .deferred_changes(revision, range)
            .take_while(|_| self.deletes)
            .enumerate()
            .peekable();
        while let Some((index, change)) = changes.next() {
            self.add(ctx, change, events)?;
            if (index + 1 >= SCAN_KEYS_MAX || events.bytes >= bytes_max) && changes.peek().is_some()
            {
                return Ok(Some(change.key.to_vec()));
            }
        }
        Ok(None)
    }

    fn add(
        &self,
        ctx: &Context<'_>,
        Change {
            key,
            revision,
            kind,
            ..
        }: Change<'_>,
        events: &mut Events,
    ) -> Result<()> {
        events.changes += 1;
        let (name, is_wanted) = if kind == ChangeKind::Delete {
            ("delete", self.deletes)
        } else {
            ("put", self.puts)
        };
        if !is_wanted || !self.range.contains(key) {
            return Ok(());
        }
        let entry = ctx.get_at(key, revision)?.unwrap_or(Entry {
            key,
            mod_revision: revision,
            ..Entry::default()
        });
        let has_previous =
            self.returns_previous && kind != ChangeKind::Create && revision > ctx.compacted();
        let previous = if has_previous {
            ctx.get_at(key, revision - 1)?
        } else {
            None
        };
        events.bytes += size(entry) + previous.map_or(0, size);
        events
            .replies
            .push(array![name, reply(entry), previous.map(reply)]);
        Ok(())
    }
}

pub(crate) fn history(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let key = parse_key(args)?;
    let mut from = 0;
    let mut limit = DEFAULT_LIMIT;
    loop {
        match args.one_of(&["FROM", "LIMIT"]) {
            Some("FROM") => from = args.unsigned("revision")?,
            Some("LIMIT") => limit = parse_limit(args, DEFAULT_LIMIT)?.min(SCAN_KEYS_MAX),
            _ => break args.finish()?,
        }
    }
    let is_discarded = View::of(ctx)?.at(ctx.compacted()).hides(key);
    let mut versions = ctx
        .versions(key, from)
        .take_while(|_| !is_discarded)
        .peekable();
    let mut entries = Vec::new();
    let mut bytes = 0;
    while let Some(entry) = versions.next_if(|_| entries.len() < limit && bytes < PAGE_BYTES) {
        bytes += size(entry);
        entries.push(reply(entry));
    }
    Ok(array![ctx.revision(), versions.peek().is_some(), entries])
}
