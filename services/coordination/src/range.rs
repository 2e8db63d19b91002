//! `KV.RANGE`, and the range syntax that other commands share.

use crate::budget::Budget;
use crate::deletion::View;
use crate::kv::{Operation, non_empty, read_revision, reply, size};
use std::ops::RangeInclusive;
use store::limits::KEY_BYTES_MAX;
use store::{
    Access, Accesses, Args, Context, Entry, Error, KeyRange, Result, Revision, Value, array,
};

/// Parses `key [PREFIX | TO end]`. As in etcd, an empty end selects the key alone, and a zero byte
/// means no end.
pub(crate) fn parse_range(args: &mut Args<'_>) -> Result<KeyRange> {
    let key = args.bytes("key")?;
    let is_prefix = args.keyword("PREFIX");
    let end = if !is_prefix && args.keyword("TO") {
        args.bytes("range end")?
    } else {
        b""
    };
    // Clients page by appending a byte to the last key.
    if key.len().max(end.len()) > KEY_BYTES_MAX + 1 {
        return Err(Error::too_large(format!(
            "the key exceeds {KEY_BYTES_MAX} bytes"
        )));
    }
    Ok(match end {
        _ if is_prefix => KeyRange::prefix(key),
        b"" => KeyRange::key(non_empty(key)?),
        _ => KeyRange {
            start: key.to_vec(),
            end: (end != b"\0").then(|| end.to_vec()),
        },
    })
}

pub(crate) fn parse_limit(args: &mut Args<'_>, default: usize) -> Result<usize> {
    args.unsigned("limit")
        .map(|limit| if limit == 0 { default } else { limit as usize })
}

pub(crate) fn first_range_read(args: &mut Args<'_>, accesses: &mut Accesses) -> Result<()> {
    parse_range(args).map(|range| accesses.push((range, Access::Read)))
}

/// A field to sort or compare by.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    Key,
    Value,
    Version,
    Create,
    Mod,
    Lease,
}

impl Field {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Field> {
        use Field::*;
        let fields = [
            ("KEY", Key),
            ("VALUE", Value),
            ("VERSION", Version),
            ("CREATE", Create),
            ("MOD", Mod),
            ("LEASE", Lease),
        ];
        let field = fields.into_iter().find(|(name, _)| args.keyword(name));
        field
            .map(|(_, field)| field)
            .ok_or_else(|| Error::syntax("expected KEY, VALUE, VERSION, CREATE, MOD or LEASE"))
    }

    pub(crate) fn of(self, entry: Entry<'_>) -> Value {
        match self {
            Field::Key => entry.key.into(),
            Field::Value => entry.value.into(),
            Field::Version => entry.version.into(),
            Field::Create => entry.create_revision.into(),
            Field::Mod => entry.mod_revision.into(),
            Field::Lease => entry.tag.into(),
        }
    }
}

pub(crate) struct Range {
    keys: KeyRange,
    revision: Revision,
    limit: usize,
    keys_only: bool,
    count_only: bool,
    sort: Field,
    descending: bool,
    /// The client accepts a cursor in a sorted or descending range, and in a transaction.
    accepts_cursor: bool,
    modified: RangeInclusive<Revision>,
    created: RangeInclusive<Revision>,
}

/// The result of a scan.
#[derive(Default)]
struct Page {
    /// Existing keys, before filters and the limit.
    count: usize,
    /// Whether the limit left out a matching key.
    more: bool,
    /// Each entry's sort key and reply.
    entries: Vec<(Value, Value)>,
    /// The first key that was not examined, if the scan ran out of budget.
    cursor: Option<Vec<u8>>,
}

impl Operation<'_> for Range {
    fn parse(args: &mut Args<'_>) -> Result<Range> {
        const OPTIONS: &[&str] = &[
            "REV",
            "LIMIT",
            "KEYSONLY",
            "COUNTONLY",
            "SORT",
            "DESC",
            "MINMOD",
            "MAXMOD",
            "MINCREATE",
            "MAXCREATE",
            "PAGED",
        ];
        let mut range = Range {
            keys: parse_range(args)?,
            revision: 0,
            limit: usize::MAX,
            keys_only: false,
            count_only: false,
            sort: Field::Key,
            descending: false,
            accepts_cursor: false,
            modified: 0..=Revision::MAX,
            created: 0..=Revision::MAX,
        };
        let maximum = |args: &mut Args<'_>| {
            args.unsigned("revision")
                .map(|max| if max == 0 { Revision::MAX } else { max })
        };
        loop {
            match args.one_of(OPTIONS) {
                Some("REV") => range.revision = args.unsigned("revision")?,
                Some("LIMIT") => range.limit = parse_limit(args, usize::MAX)?,
                Some("KEYSONLY") => range.keys_only = true,
                Some("COUNTONLY") => range.count_only = true,
                Some("SORT") => range.sort = Field::parse(args)?,
                Some("DESC") => range.descending = true,
                Some("PAGED") => range.accepts_cursor = true,
                Some("MINMOD") => {
                    range.modified = args.unsigned("revision")?..=*range.modified.end()
                }
                Some("MAXMOD") => range.modified = *range.modified.start()..=maximum(args)?,
                Some("MINCREATE") => {
                    range.created = args.unsigned("revision")?..=*range.created.end()
                }
                Some("MAXCREATE") => range.created = *range.created.start()..=maximum(args)?,
                _ => return Ok(range),
            }
        }
    }

    fn access(&self) -> (KeyRange, Access) {
        (self.keys.clone(), Access::Read)
    }

    fn run(&self, ctx: &mut Context<'_>, budget: &mut Budget) -> Result<Value> {
        let Page {
            count,
            mut more,
            mut entries,
            cursor,
        } = self.scan(ctx, budget)?;
        if self.needs_sort() {
            entries.sort_by(|(a, _), (b, _)| if self.descending { b.cmp(a) } else { a.cmp(b) });
            more = entries.len() > self.limit;
        }
        if cursor.is_some() && self.revision == 0 && ctx.revision() == ctx.next_revision() {
            budget.unfinished.push(self.keys.clone());
        }
        let entries: Value = entries
            .into_iter()
            .take(self.limit)
            .map(|(_, entry)| entry)
            .collect();
        Ok(array![ctx.revision(), count, more, entries, cursor])
    }
}

impl Range {
    fn needs_sort(&self) -> bool {
        !self.count_only && self.sort != Field::Key
    }

    fn scan(&self, ctx: &Context<'_>, budget: &mut Budget) -> Result<Page> {
        let revision = read_revision(ctx, self.revision)?;
        ctx.check_revision(revision)?;
        let mut parts = View::of(ctx)?.at(revision).parts(&self.keys);
        let may_stop_early = self.count_only || (self.limit < usize::MAX && !self.needs_sort());
        let total: Option<usize> = if may_stop_early {
            parts.iter().map(|part| ctx.count_at(part, revision)).sum()
        } else {
            None
        };
        let is_backward = self.descending && !self.count_only && !self.needs_sort();
        let is_single = self.keys.as_key().is_some();
        let is_paged = !is_single
            && (self.accepts_cursor || !(budget.in_txn || self.needs_sort() || is_backward));
        let mut page = Page::default();
        let mut within_budget = Ok(());
        let mut visit = |key: &[u8], entry: Option<Entry<'_>>| {
            if (total.is_some() && (page.more || self.count_only))
                || page.cursor.is_some()
                || within_budget.is_err()
            {
                return false;
            }
            if is_paged && budget.is_page_full() {
                page.cursor = Some(key.to_vec());
                return false;
            }
            within_budget = budget.spend(
                usize::from(!is_single),
                entry.map_or(0, |entry| self.add(&mut page, entry)),
            );
            within_budget.is_ok()
        };
        if is_backward {
            parts.reverse();
        }
        for part in &parts {
            if is_backward {
                ctx.scan_back_at(part, revision, &mut visit)
            } else {
                ctx.scan_at(part, revision, &mut visit)
            }?;
        }
        page.count = total
            .filter(|_| page.cursor.is_none())
            .unwrap_or(page.count);
        within_budget.map(|()| page)
    }

    /// Returns the bytes copied.
    fn add(&self, page: &mut Page, entry: Entry<'_>) -> usize {
        page.count += 1;
        if self.count_only
            || !self.modified.contains(&entry.mod_revision)
            || !self.created.contains(&entry.create_revision)
        {
            return 0;
        }
        if page.entries.len() == self.limit && !self.needs_sort() {
            page.more = true;
            return 0;
        }
        let shown = if self.keys_only {
            Entry {
                value: b"",
                ..entry
            }
        } else {
            entry
        };
        page.entries.push((
            if self.needs_sort() {
                self.sort.of(entry)
            } else {
                Value::Null
            },
            reply(shown),
        ));
        size(if self.sort == Field::Value {
            entry
        } else {
            shown
        })
    }
}
