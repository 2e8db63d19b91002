//! Point and range reads, at the transaction's snapshot or at the newest revision.

use crate::args::{flag, key_range, list};
use crate::layout::pack;
use crate::overlay::{self, Writes};
use crate::request::{Request, View};
use crate::state::state;
use crate::{BATCH_KEYS_MAX, REPLY_BYTES};
use store::{Args, Context, Entry, KeyRange, Result, Revision, Store, Value, array};

/// The most changes that one request examines, apart from the rest of a revision.
const CHANGES_MAX: usize = 10_000;

/// `SQL.GET` returns the values of as many leading keys as fit in a reply.
pub(crate) fn get(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    request.parse_try(args);
    let view = View::parse(args)?;
    let keys = list(args, BATCH_KEYS_MAX, |args| args.bytes("key"))?;
    request.take_snapshot(ctx)?;

    let mut values = Vec::new();
    let mut bytes = 0;
    for key in keys {
        let staged = overlay::read_key(ctx, &mut request, view, key)?;
        let revision = match view {
            View::Snapshot => request.snapshot_revision(ctx, key),
            View::Latest => request.latest_revision(key),
        };
        let value = match &staged {
            Some(value) => value.as_deref(),
            None => request.read(ctx, key, revision)?.map(|entry| entry.value),
        };
        values.push(Value::from(value));
        bytes += value.map_or(0, <[u8]>::len);
        if bytes >= REPLY_BYTES {
            break;
        }
    }
    request.reply(ctx, values)
}

/// Adds a key's row in the snapshot to a page. Returns whether there is one.
pub(crate) fn read_row(
    ctx: &mut Context<'_>,
    request: &mut Request,
    key: &[u8],
    page: &mut Page,
) -> Result<bool> {
    if let Some(staged) = overlay::read_key(ctx, request, View::Snapshot, key)? {
        if let Some(value) = &staged {
            pack(&mut page.rows, key);
            pack(&mut page.rows, value);
        }
        return Ok(staged.is_some());
    }
    let revision = request.snapshot_revision(ctx, key);
    let Some(entry) = request.read(ctx, key, revision)? else {
        return Ok(false);
    };
    pack(&mut page.rows, key);
    pack(&mut page.rows, entry.value);
    Ok(true)
}

/// The reply of a scan, while it is being filled.
#[derive(Default)]
pub(crate) struct Page {
    /// Packed keys and values.
    rows: Vec<u8>,
    rows_max: u64,
    found: u64,
    /// Includes the keys that exist only at other revisions.
    examined: usize,
    /// Set once the page is full.
    last_key: Option<Vec<u8>>,
}

impl From<Page> for Value {
    fn from(page: Page) -> Value {
        array![page.rows, page.last_key]
    }
}

impl Page {
    /// An empty page for [`read_row`].
    pub(crate) fn of_keys() -> Page {
        Page::default()
    }

    /// Packed keys and values.
    pub(crate) fn rows(&self) -> &[u8] {
        &self.rows
    }

    /// Returns whether it takes more keys.
    fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> bool {
        if let Some(value) = value {
            // The other rows are probably as large as the first. Allow a quarter more.
            if self.found == 1 {
                let expected_rows = BATCH_KEYS_MAX.min(self.rows_max as usize);
                let expected_bytes = self.rows.len() * expected_rows * 5 / 4;
                self.rows.reserve(expected_bytes.min(REPLY_BYTES));
            }
            pack(&mut self.rows, key);
            pack(&mut self.rows, value);
            self.found += 1;
        }
        self.examined += 1;
        let is_full = self.found >= self.rows_max
            || self.examined >= BATCH_KEYS_MAX
            || self.rows.len() >= REPLY_BYTES;
        if is_full {
            self.last_key = Some(key.to_vec());
        }
        !is_full
    }
}

/// `SQL.SCAN` returns the packed keys and values, and the last key examined unless the range is
/// exhausted. The range must lie within one table, because large commits hold whole tables.
pub(crate) fn scan(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    request.parse_try(args);
    let view = View::parse(args)?;
    let range = key_range(args)?;
    let reverse = flag(args, "reverse")?;
    let limit = args.unsigned("limit")?;
    request.take_snapshot(ctx)?;
    let page = read_page(ctx, &mut request, view, &range, reverse, limit)?;
    request.reply(ctx, page)
}

pub(crate) fn read_page(
    ctx: &mut Context<'_>,
    request: &mut Request,
    view: View,
    range: &KeyRange,
    reverse: bool,
    limit: u64,
) -> Result<Page> {
    let overlay = overlay::read_range(ctx, request, view, range, reverse)?;
    let range = overlay.as_ref().map_or(range, |(window, _)| &window.range);
    let no_writes = Writes::new();
    let mut staged = Staged::new(
        overlay.as_ref().map_or(&no_writes, |(_, writes)| writes),
        reverse,
    );
    let mut page = Page {
        rows_max: limit,
        ..Page::default()
    };

    let revision = match view {
        View::Snapshot => request.base_revision(&range.start),
        View::Latest => request.latest_revision(&range.start),
    };
    let last_late = match view {
        View::Snapshot => request.visible.late.last().copied(),
        View::Latest => None,
    };
    // The scan also visits keys that were created after `revision`, so it finds the late ones.
    let visit = |key: &[u8], entry: Option<Entry<'_>>| {
        match staged.add_through(Some(key), &mut page) {
            _ if page.last_key.is_some() => return false,
            true => return true,
            false => {}
        }
        if last_late.is_some()
            && let Some(late) = request.visible.late_change(ctx, key)
            && let Ok(late_entry) = ctx.get_at(key, late)
        {
            return page.add(key, late_entry.map(|entry| entry.value));
        }
        page.add(key, entry.map(|entry| entry.value))
    };
    if reverse {
        ctx.scan_back_at(range, revision, visit)?;
    } else {
        ctx.scan_at(range, revision, visit)?;
    }
    staged.add_through(None, &mut page);
    if let Some((window, _)) = &overlay {
        page.last_key = page.last_key.or_else(|| window.last_key.clone());
    }
    request.show_range(ctx, range, last_late.unwrap_or(revision));
    Ok(page)
}

/// The unapplied writes that a scan has yet to reach, with the next one last.
struct Staged<'a> {
    writes: Vec<(&'a Vec<u8>, &'a Option<Vec<u8>>)>,
    is_reverse: bool,
}

impl<'a> Staged<'a> {
    fn new(writes: &'a Writes, is_reverse: bool) -> Staged<'a> {
        let mut writes = Vec::from_iter(writes);
        if !is_reverse {
            writes.reverse();
        }
        Staged { writes, is_reverse }
    }

    /// Adds those up to a stored key, or all, until the page is full. Returns whether one has
    /// replaced that key.
    fn add_through(&mut self, stored: Option<&[u8]>, page: &mut Page) -> bool {
        let is_reverse = self.is_reverse;
        let is_due = |key: &[u8]| {
            stored.is_none_or(|stored| {
                if is_reverse {
                    key >= stored
                } else {
                    key <= stored
                }
            })
        };
        while page.last_key.is_none()
            && let Some((key, value)) = self.writes.pop_if(|(key, _)| is_due(key))
        {
            page.add(key, value.as_deref());
            if stored == Some(key) {
                return true;
            }
        }
        false
    }
}

/// `SQL.COUNT` is an estimate for the planner: it includes commits that are not yet visible or
/// durable. With `BYTES`, it estimates the size of the keys and values.
pub(crate) fn count(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    request.parse_try(args);
    let range = key_range(args)?;
    if args.keyword("BYTES") {
        let bytes = ctx.stored_bytes(&range);
        return request.reply(ctx, bytes);
    }
    let count = ctx.count(&range);
    request.reply(ctx, count)
}

/// `SQL.SAMPLE` returns the packed keys and values at as many leading positions as fit in a reply,
/// and how many those are. Like [`count`], it is only good for estimates.
pub(crate) fn sample(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    let range = key_range(args)?;
    let mut rows = Vec::new();
    let mut answered: usize = 0;
    for position in list(args, BATCH_KEYS_MAX, |args| args.unsigned("position"))? {
        if let Some(entry) = ctx.nth(&range, position as usize) {
            pack(&mut rows, entry.key);
            pack(&mut rows, entry.value);
        }
        answered += 1;
        if rows.len() >= REPLY_BYTES {
            break;
        }
    }
    request.reply(ctx, array![rows, answered])
}

/// `SQL.CHANGES` compares a range at the snapshot with its contents at revision `since`, which may
/// be older or newer. The range must lie within one table.
///
/// It returns the revision at which the snapshot reads the range, the packed keys that changed, and
/// the last revision examined unless the list is complete. The keys are null if `since` is zero or
/// the history is gone. A fourth field reports that the snapshot sees some later revisions too.
pub(crate) fn changes(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    let range = key_range(args)?;
    let since = args.unsigned("since")?;
    let examined = args.unsigned("examined")?;
    request.take_snapshot(ctx)?;
    let revision = request.base_revision(&range.start);
    // No revision stands for such contents, and a cache may have them from a later snapshot.
    if overlay::is_overlaid(ctx, &range) {
        return request.reply(ctx, array![revision, Value::Null, Value::Null, true]);
    }
    request.check_pending(ctx, View::Snapshot, |pending| pending.writes_within(&range))?;

    // With timestamps, either side of the comparison may include late revisions.
    let has_timestamps = state(ctx).timeline.highest_seen() > 0;
    let newest = if has_timestamps {
        request.latest
    } else {
        revision
    };
    let after = since.min(revision).max(examined);
    let mut keys = None;
    let mut stopped_at = None;
    if since > 0
        && let Some(changed) = changed_keys(ctx, &range, after, since.max(newest))
    {
        keys = Some(changed.packed);
        stopped_at = changed.stopped_at;
    }

    let last_late = request.visible.late.last().copied();
    request.show_range(ctx, &range, last_late.unwrap_or(revision));
    let result = match last_late {
        None => array![revision, keys, stopped_at],
        Some(_) => array![revision, keys, stopped_at, true],
    };
    request.reply(ctx, result)
}

struct ChangedKeys {
    packed: Vec<u8>,
    /// The last revision examined, if more are left.
    stopped_at: Option<Revision>,
}

/// The changes of a range between two revisions. `None` if that history is gone.
fn changed_keys(
    store: &Store,
    range: &KeyRange,
    after: Revision,
    through: Revision,
) -> Option<ChangedKeys> {
    let changes = store.changes(after + 1).ok()?;
    let changes = changes.take_while(|change| change.revision <= through);
    let mut packed = Vec::new();
    let mut stopped_at = None;
    let mut previous = after;
    for (count, change) in changes.enumerate() {
        // The next call starts after a revision, so this one must end with a whole one.
        let is_full = count >= CHANGES_MAX || packed.len() >= REPLY_BYTES;
        if is_full && change.revision > previous {
            stopped_at = Some(previous);
            break;
        }
        if range.contains(change.key) {
            pack(&mut packed, change.key);
        }
        previous = change.revision;
    }
    Some(ChangedKeys { packed, stopped_at })
}
