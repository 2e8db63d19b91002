//! `KV.WATCH` and `KV.HISTORY`. A watcher pulls from the store's history, so the server queues nothing for it.

use crate::kv::{parse_key, reply, size};
use crate::range::{parse_limit, parse_range};
use store::limits::{PAGE_BYTES, SCAN_KEYS_MAX};
use store::{Args, ChangeKind, Context, Entry, Error, KeyRange, Result, Revision, Value, Wake, array};

const DEFAULT_LIMIT: usize = 1000;

struct Watch {
    range: KeyRange,
    from: Revision,
    limit: usize,
    returns_previous: bool,
    puts: bool,
    deletes: bool,
    timeout_ms: Option<u64>,
}

pub(crate) fn watch(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let watch = Watch::parse(args)?;
    let from = match ctx.quiet_through() {
        Some(quiet) if quiet > ctx.revision() => return Err(Error::new("FUTUREREV", "the store was reset during the watch")),
        Some(quiet) => watch.from.max(quiet + 1),
        None if watch.from == 0 => ctx.next_revision(),
        None => watch.from,
    };
    let (events, next) = watch.read(ctx, from)?;
    if let Some(timeout_ms) = watch.timeout_ms.filter(|_| events.is_empty() && next > ctx.revision()) {
        ctx.wait(timeout_ms, Wake::Keys(vec![watch.range]));
    }
    Ok(array![ctx.revision(), next, events])
}

impl Watch {
    fn parse(args: &mut Args<'_>) -> Result<Watch> {
        let range = parse_range(args)?;
        let mut watch =
            Watch { range, from: 0, limit: DEFAULT_LIMIT, returns_previous: false, puts: true, deletes: true, timeout_ms: None };
        loop {
            match args.one_of(&["FROM", "LIMIT", "PREV", "NOPUT", "NODELETE", "BLOCK"]) {
                Some("FROM") => watch.from = args.unsigned("revision")?,
                Some("LIMIT") => watch.limit = parse_limit(args, DEFAULT_LIMIT)?,
                Some("PREV") => watch.returns_previous = true,
                Some("NOPUT") => watch.puts = false,
                Some("NODELETE") => watch.deletes = false,
                Some("BLOCK") => watch.timeout_ms = Some(args.unsigned("timeout")?),
                _ => return args.finish().map(|()| watch),
            }
        }
    }

    /// Returns the events of whole revisions, and the first revision that was not examined.
    fn read(&self, ctx: &Context<'_>, from: Revision) -> Result<(Vec<Value>, Revision)> {
        let (mut events, mut bytes, mut revision) = (Vec::new(), 0, 0);
        for (examined, change) in ctx.changes(from)?.enumerate() {
            if change.revision != revision && (events.len() >= self.limit || bytes >= PAGE_BYTES || examined >= SCAN_KEYS_MAX) {
                return Ok((events, change.revision));
            }
            revision = change.revision;
            let (kind, is_wanted) = if change.kind == ChangeKind::Delete { ("delete", self.deletes) } else { ("put", self.puts) };
            if !is_wanted || !self.range.contains(change.key) {
                continue;
            }
            let entry = ctx.get_at(change.key, revision)?.unwrap_or(Entry { key: change.key, mod_revision: revision, ..Entry::default() });
            let has_previous = self.returns_previous && change.kind != ChangeKind::Create && revision > ctx.compacted();
            let previous = if has_previous { ctx.get_at(change.key, revision - 1)? } else { None };
            bytes += size(entry) + previous.map_or(0, size);
            events.push(array![kind, reply(entry), previous.map(reply)]);
        }
        Ok((events, from.max(ctx.next_revision())))
    }
}

pub(crate) fn history(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let (key, mut from, mut limit) = (parse_key(args)?, 0, DEFAULT_LIMIT);
    loop {
        match args.one_of(&["FROM", "LIMIT"]) {
            Some("FROM") => from = args.unsigned("revision")?,
            Some("LIMIT") => limit = parse_limit(args, DEFAULT_LIMIT)?.min(SCAN_KEYS_MAX),
            _ => break args.finish()?,
        }
    }
    let (mut versions, mut entries, mut bytes) = (ctx.versions(key, from).peekable(), Vec::new(), 0);
    while let Some(entry) = versions.next_if(|_| entries.len() < limit && bytes < PAGE_BYTES) {
        bytes += size(entry);
        entries.push(reply(entry));
    }
    Ok(array![ctx.revision(), versions.peek().is_some(), entries])
}
