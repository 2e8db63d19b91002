//! Lets a read in a distributed database see a large commit whose parts are not all applied.
//!
//! Such a commit has its timestamp, so a later snapshot must see all of it. The read takes the
//! missing writes from the staged parts. An unlogged [`PartIndex`] shows which parts have a key.
//! Without one, as after a leader change, the read waits for the commit instead.

use crate::layout::{TransactionId, key_after, unpack};
use crate::operation::{self, Operation};
use crate::pending::Pending;
use crate::request::{Request, View};
use crate::state::state;
use std::collections::BTreeMap;
use store::{Args, Context, KeyRange, Result};

/// Every read searches each run. A commit has one, and another for each index that it builds.
const RUNS_MAX: usize = 1024;
/// Of all indexes in a store, for about 100 million writes.
const BYTES_MAX: usize = 128 << 20;
/// A memory limit lowers [`BYTES_MAX`] no further than this.
const BYTES_MIN: usize = 4 << 20;
/// Estimated memory of a span beside its keys.
const SPAN_BYTES: usize = 80;
/// How much of each run one page reads. It has about as many writes as a full page has rows.
const SPANS_PER_PAGE: usize = 4;

/// Where a transaction's staged parts have which keys.
#[derive(Default)]
pub(crate) struct PartIndex {
    /// The spans of each run ascend by key and by part.
    runs: Vec<Vec<Span>>,
    parts: u64,
    bytes: usize,
}

/// Consecutive writes of one part, whose keys ascend.
struct Span {
    part: u64,
    first: Box<[u8]>,
    last: Box<[u8]>,
}

/// The indexes of the transactions that are staging. One that has been given up is `None`.
#[derive(Default)]
pub(crate) struct PartIndexes(BTreeMap<TransactionId, Option<PartIndex>>);

impl PartIndexes {
    pub(crate) fn add_part(
        &mut self,
        id: TransactionId,
        part: u64,
        operations: &[Operation<'_>],
        cache_bytes_max: usize,
    ) {
        let bytes: usize = self.0.values().flatten().map(|index| index.bytes).sum();
        let is_full = bytes > cache_bytes_max.clamp(BYTES_MIN, BYTES_MAX);
        let entry = self.0.entry(id).or_insert(Some(PartIndex::default()));
        match entry {
            // The request was repeated.
            Some(index) if part < index.parts => {}
            Some(index) if part == index.parts && !is_full && index.runs.len() < RUNS_MAX => {
                index.push(operations)
            }
            _ => *entry = None,
        }
    }

    pub(crate) fn take(&mut self, id: TransactionId) -> Option<PartIndex> {
        self.0.remove(&id).flatten()
    }
}

impl PartIndex {
    fn push(&mut self, operations: &[Operation<'_>]) {
        let keys = Vec::from_iter(operations.iter().filter_map(write_of).map(|(key, _)| key));
        for ascending in keys.chunk_by(|a, b| a < b) {
            let span = Span {
                part: self.parts,
                first: ascending[0].into(),
                last: ascending[ascending.len() - 1].into(),
            };
            self.bytes += SPAN_BYTES + span.first.len() + span.last.len();
            match self.runs.last_mut() {
                Some(run) if run[run.len() - 1].last < span.first => run.push(span),
                _ => self.runs.push(vec![span]),
            }
        }
        self.parts += 1;
    }

    /// The parts with the first writes of a range, leaving out those before `next_part`. If more
    /// follow, it narrows the range to what they cover.
    fn select(&self, next_part: u64, window: &mut Window) -> Vec<u64> {
        let mut parts = Vec::new();
        for run in &self.runs {
            let KeyRange { start, end } = &window.range;
            let is_passed = |span: &Span| span.part < next_part || *span.last < **start;
            let spans = &run[run.partition_point(is_passed)..];
            let is_reached = |span: &Span| end.as_ref().is_none_or(|end| *span.first < **end);
            let mut spans = &spans[..spans.partition_point(is_reached)];
            if spans.len() > SPANS_PER_PAGE && window.is_reverse {
                spans = &spans[spans.len() - SPANS_PER_PAGE..];
                window.end_at(&spans[0].first);
            } else if spans.len() > SPANS_PER_PAGE {
                spans = &spans[..SPANS_PER_PAGE];
                window.end_at(&spans[SPANS_PER_PAGE - 1].last);
            }
            parts.extend(spans.iter().map(|span| span.part));
        }
        parts.dedup();
        parts
    }
}

fn write_of<'a>(operation: &Operation<'a>) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    match *operation {
        Operation::Put(key, value) => Some((key, Some(value))),
        Operation::Delete(key) => Some((key, None)),
        _ => None,
    }
}

/// The part of a range that one request reads.
pub(crate) struct Window {
    pub(crate) range: KeyRange,
    is_reverse: bool,
    /// Its last key in the order of the scan, if the range goes on.
    pub(crate) last_key: Option<Vec<u8>>,
}

impl Window {
    fn end_at(&mut self, key: &[u8]) {
        debug_assert!(self.range.contains(key));
        if self.is_reverse {
            self.range.start = key.to_vec();
        } else {
            self.range.end = Some(key_after(key));
        }
        self.last_key = Some(key.to_vec());
    }
}

/// The committed writes of a window that are not in the store yet. `None` deletes a key.
pub(crate) type Writes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Returns the unapplied write of a key, if the read must see one. Fails if a commit must be
/// finished first.
pub(crate) fn read_key(
    ctx: &mut Context<'_>,
    request: &mut Request,
    view: View,
    key: &[u8],
) -> Result<Option<Option<Vec<u8>>>> {
    if state(ctx).pending.is_empty() {
        return Ok(None);
    }
    let overlay = read_range(ctx, request, view, &KeyRange::key(key), false)?;
    Ok(overlay.and_then(|(_, mut writes)| writes.remove(key)))
}

/// The same for the first page of a range. `None` if the store has all that the read must see.
pub(crate) fn read_range(
    ctx: &mut Context<'_>,
    request: &mut Request,
    view: View,
    range: &KeyRange,
    is_reverse: bool,
) -> Result<Option<(Window, Writes)>> {
    // A reader of the newest version is about to write, and waits for the commit's locks anyway.
    let can_overlay = |pending: &Pending| view == View::Snapshot && pending.parts.is_some();
    request.check_pending(ctx, view, |pending| {
        !can_overlay(pending) && pending.writes_within(range)
    })?;
    let visible = state(ctx).pending.iter().filter(|(_, pending)| {
        request.may_see(view, pending) && can_overlay(pending) && pending.writes_within(range)
    });
    let ids = Vec::from_iter(visible.map(|(id, _)| id));
    if ids.is_empty() {
        return Ok(None);
    }

    let mut window = Window {
        range: range.clone(),
        is_reverse,
        last_key: None,
    };
    let mut writes = Writes::new();
    for id in ids {
        // Parts are applied in order, and each is then deleted.
        let parts_left = ctx.rows(&id.parts()).len() as u64;
        let index = state(ctx).pending[id].parts.as_ref();
        let index = index.expect("it can be overlaid");
        for part in index.select(index.parts - parts_left, &mut window) {
            let packed = ctx.row(&id.part(part)).expect("the part is not applied");
            let arguments = Vec::from_iter(unpack(packed));
            for operation in operation::parse(Args::new(&arguments))? {
                if let Some((key, value)) = write_of(&operation)
                    && window.range.contains(key)
                {
                    writes.insert(key.to_vec(), value.map(<[u8]>::to_vec));
                }
            }
        }
    }
    // A later run may have narrowed the window further.
    writes.retain(|key, _| window.range.contains(key));
    // No revision shows whether the commit is durable.
    request.awaits_wal |= !writes.is_empty();
    Ok(Some((window, writes)))
}

/// Whether some reads of a range may show writes that have no revision yet.
pub(crate) fn is_overlaid(ctx: &mut Context<'_>, range: &KeyRange) -> bool {
    let mut pending = state(ctx).pending.iter();
    pending.any(|(_, pending)| pending.parts.is_some() && pending.writes_within(range))
}

#[cfg(test)]
mod tests {
    use crate::SERVICE;
    use crate::layout::unpack;
    use crate::timeline::TIMESTAMP_MIN;
    use std::collections::BTreeMap;
    use store::testing::{Harness, Rng};
    use store::{Attempt, Outcome, Result, Stores, Value};

    type Rows = BTreeMap<String, String>;

    /// Unlike a [`Harness`], this applies no part by itself.
    fn run(stores: &mut Stores, snapshot: u64, request: &str) -> Result<Value> {
        let (name, rest) = request.split_once(' ').unwrap();
        let line = format!("db 1 1 0 {snapshot} 0 {rest}");
        let args = Vec::from_iter(line.split_whitespace().map(str::as_bytes));
        let mut commands = SERVICE.commands.iter();
        let command = commands.find(|command| command.name[4..] == *name).unwrap();
        let now = Harness::START_MS;
        match stores.execute(&SERVICE, command, 0, &args, now, &Attempt::default())? {
            Outcome::Reply(Value::Array(mut fields)) => Ok(fields.pop().unwrap()),
            other => panic!("{other:?}"),
        }
    }

    fn scan(stores: &mut Stores, snapshot: u64, is_reverse: bool, limit: usize) -> Rows {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let (mut start, mut end) = ("k".to_owned(), "l".to_owned());
        let mut rows = Vec::new();
        loop {
            let request = format!("scan 0 {start} {end} {} {limit}", u8::from(is_reverse));
            let Ok(Value::Array(page)) = run(stores, snapshot, &request) else {
                panic!("the scan has to wait");
            };
            let Value::Bytes(packed) = &page[0] else {
                panic!("{page:?}");
            };
            let mut strings = unpack(packed).map(text);
            rows.extend(std::iter::from_fn(|| strings.next().zip(strings.next())));
            match &page[1] {
                Value::Bytes(last) if is_reverse => end = text(last),
                Value::Bytes(last) => start = text(last) + "\0",
                _ => break,
            }
        }
        assert!(rows.is_sorted_by(|a, b| (a.0 < b.0) != is_reverse && a.0 != b.0));
        rows.into_iter().collect()
    }

    #[test]
    fn reads_see_all_or_nothing_of_a_commit_at_every_step_of_its_application() {
        let [before, committed, after] = [4, 6, 8].map(|offset| TIMESTAMP_MIN + offset);
        for seed in 0..8 {
            let mut rng = Rng::new(seed);
            let stores = &mut Stores::new(&[SERVICE]);
            let keys = Vec::from_iter((100..160).map(|number| format!("k{number}")));
            let existing = keys.iter().filter(|_| rng.below(2) == 0);
            let old = Rows::from_iter(existing.map(|key| (key.clone(), "old".into())));
            let puts = String::from_iter(old.keys().map(|key| format!(" PUT {key} old")));
            run(stores, 0, &format!("commit BLOCK 0 0 0 AT {before}{puts}")).unwrap();

            // Two runs of keys, as when the commit also builds an index.
            let mut order = keys.clone();
            order.retain(|_| rng.below(4) > 0);
            order.sort_by_cached_key(|_| rng.below(2));
            let mut new = old.clone();
            for (index, part) in order.chunks(3).enumerate() {
                let mut request = format!("stage 0 {index}");
                for key in part {
                    if rng.below(3) == 0 {
                        new.remove(key);
                        request += &format!(" DEL {key}");
                    } else {
                        new.insert(key.clone(), "new".into());
                        request += &format!(" PUT {key} new");
                    }
                }
                run(stores, 0, &request).unwrap();
            }
            let parts = order.len().div_ceil(3);
            let commit = format!("commit BLOCK 0 1 {parts} HOLD k l AT {committed}");
            run(stores, 0, &commit).unwrap();
            let newest = run(stores, after, "get 1 k100");
            assert_eq!(newest.unwrap_err().code, "PENDING");

            for _ in 0..=parts {
                for (snapshot, expected) in [(before, &old), (after, &new), (0, &new)] {
                    for is_reverse in [false, true] {
                        let limit = rng.pick(&[1, 7, 100]);
                        assert_eq!(scan(stores, snapshot, is_reverse, limit), *expected);
                    }
                    let values = keys
                        .iter()
                        .map(|key| expected.get(key).map(String::as_bytes));
                    let found = run(stores, snapshot, &format!("get 0 {}", keys.join(" ")));
                    assert_eq!(found, Ok(values.collect()));
                }
                stores.maintain(Harness::START_MS);
            }
            assert!(run(stores, after, "get 1 k100").is_ok());
        }
    }
}
