//! The comparisons of `KV.TXN`.
//!
//! A comparison over a large range takes several requests. Each checks some more keys, notes how
//! far it got and fails with `INCOMPLETE`. The next first checks the keys that have changed in
//! between, so the last request decides on the state in which it runs.

use crate::budget::too_large;
use crate::deletion::View;
use crate::range::{Field, parse_range};
use std::collections::BTreeMap;
use store::limits::{PAGE_BYTES, SCAN_KEYS_MAX};
use store::{Args, Context, Entry, Error, KeyRange, Result, Revision, Value};

/// A range of up to this many keys is always checked at once.
const SMALL_RANGE_KEYS: usize = 16;
/// The size of the notes of one request, and of all requests on a store.
const REQUEST_NOTE_BYTES_MAX: usize = 256 * 1024;
const NOTE_BYTES_MAX: usize = 4 * REQUEST_NOTE_BYTES_MAX;
const NOTE_OVERHEAD_BYTES: usize = 256;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Comparison {
    field: Field,
    start: Vec<u8>,
    end: Option<Vec<u8>>,
    operator: &'static str,
    operand: Value,
}

/// At `revision`, a comparison held for all its keys before `unchecked`, or for all of them.
#[derive(Clone)]
struct Progress {
    revision: Revision,
    unchecked: Option<Vec<u8>>,
}

/// The progress of recent requests. Losing it only costs time.
#[derive(Default)]
struct Notes {
    progress: BTreeMap<Comparison, Progress>,
    bytes: usize,
}

/// Evaluates the comparisons of one request.
#[derive(Default)]
pub(crate) struct Evaluator<'a> {
    keys: usize,
    bytes: usize,
    progress: Vec<(&'a Comparison, Progress)>,
}

impl Comparison {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Comparison> {
        let field = Field::parse(args)?;
        let KeyRange { start, end } = parse_range(args)?;
        let operator = args
            .one_of(&["=", "!=", "<", ">"])
            .ok_or_else(|| Error::syntax("expected =, !=, < or >"))?;
        let operand = if matches!(field, Field::Key | Field::Value) {
            args.bytes("operand")?.into()
        } else {
            args.integer("operand")?.into()
        };
        Ok(Comparison {
            field,
            start,
            end,
            operator,
            operand,
        })
    }

    pub(crate) fn range(&self) -> KeyRange {
        KeyRange {
            start: self.start.clone(),
            end: self.end.clone(),
        }
    }

    fn holds_for(&self, entry: Entry<'_>) -> bool {
        let order = match (&self.operand, self.field) {
            (Value::Bytes(operand), Field::Key) => entry.key.cmp(operand),
            (Value::Bytes(operand), _) => entry.value.cmp(operand),
            (operand, field) => field.of(entry).cmp(operand),
        };
        match self.operator {
            "=" => order.is_eq(),
            "!=" => order.is_ne(),
            "<" => order.is_lt(),
            _ => order.is_gt(),
        }
    }

    fn operand_bytes(&self) -> usize {
        if let Value::Bytes(operand) = &self.operand {
            operand.len()
        } else {
            0
        }
    }

    fn note_bytes(&self, progress: &Progress) -> usize {
        let keys = [
            Some(&self.start),
            self.end.as_ref(),
            progress.unchecked.as_ref(),
        ];
        NOTE_OVERHEAD_BYTES
            + self.operand_bytes()
            + keys.into_iter().flatten().map(Vec::len).sum::<usize>()
    }
}

impl<'a> Evaluator<'a> {
    /// A comparison must hold for every key in its range. Without a key, numbers count as zero and
    /// a comparison of bytes fails.
    pub(crate) fn holds(
        &mut self,
        ctx: &mut Context<'_>,
        comparison: &'a Comparison,
    ) -> Result<bool> {
        let view = View::of(ctx)?;
        let range = comparison.range();
        let first: Vec<Entry<'_>> = match range.as_key() {
            Some(key) => view.get(key).into_iter().collect(),
            None => view.range(&range).take(SMALL_RANGE_KEYS + 1).collect(),
        };
        if first.is_empty() {
            return Ok(matches!(comparison.operand, Value::Integer(_))
                && comparison.holds_for(Entry::default()));
        }
        if first.len() <= SMALL_RANGE_KEYS {
            return Ok(first.into_iter().all(|entry| comparison.holds_for(entry)));
        }
        let earlier = ctx.cache::<Notes>().progress.get(comparison).cloned();
        match self.advance(ctx, comparison, earlier)? {
            Some(holds) => Ok(holds),
            None => Err(self.save(ctx)),
        }
    }

    /// Returns `None` if the request has done enough work.
    fn advance(
        &mut self,
        ctx: &Context<'_>,
        comparison: &'a Comparison,
        earlier: Option<Progress>,
    ) -> Result<Option<bool>> {
        let view = View::of(ctx)?;
        let range = comparison.range();
        let revision = ctx.revision();
        let mut unchecked = Some(range.start.clone());
        if let Some(earlier) = earlier
            && let Some(changes) = ctx
                .changes(earlier.revision + 1)
                .ok()
                .filter(|changes| changes.len() <= SCAN_KEYS_MAX)
        {
            if changes.len() > 0 && self.is_spent() {
                return Ok(None);
            }
            self.keys += changes.len();
            let checked = KeyRange {
                start: range.start.clone(),
                end: earlier.unchecked.clone().or(range.end.clone()),
            };
            let changed = changes
                .filter(|change| checked.contains(change.key))
                .filter_map(|change| view.get(change.key));
            let failed = changed
                .filter(|entry| !comparison.holds_for(*entry))
                .map(|entry| entry.key)
                .min();
            unchecked = failed.map(Vec::from).or(earlier.unchecked);
        }
        let rest = unchecked.map(|start| KeyRange {
            start,
            end: range.end,
        });
        let mut outcome = Some(true);
        let mut unchecked = None;
        for entry in rest.iter().flat_map(|rest| view.range(rest)) {
            let holds = comparison.holds_for(entry);
            if !holds || self.is_spent() {
                outcome = (!holds).then_some(false);
                unchecked = Some(entry.key.to_vec());
                break;
            }
            self.keys += 1;
            self.bytes += comparison.operand_bytes().min(entry.value.len());
        }
        self.progress.push((
            comparison,
            Progress {
                revision,
                unchecked,
            },
        ));
        Ok(outcome)
    }

    /// Comparing bytes is far cheaper than copying them into a page.
    fn is_spent(&self) -> bool {
        self.keys >= SCAN_KEYS_MAX || self.bytes >= 16 * PAGE_BYTES
    }

    /// Notes the progress, and returns the request's error.
    fn save(&mut self, ctx: &mut Context<'_>) -> Error {
        if self
            .progress
            .iter()
            .map(|(comparison, progress)| comparison.note_bytes(progress))
            .sum::<usize>()
            > REQUEST_NOTE_BYTES_MAX
        {
            return too_large("use fewer comparisons or shorter operands");
        }
        let notes = ctx.cache::<Notes>();
        if notes.bytes + REQUEST_NOTE_BYTES_MAX > NOTE_BYTES_MAX {
            *notes = Notes::default();
        }
        for (comparison, progress) in self.progress.drain(..) {
            notes.bytes += comparison.note_bytes(&progress);
            notes.bytes -= notes
                .progress
                .insert(comparison.clone(), progress)
                .map_or(0, |old| comparison.note_bytes(&old));
        }
        Error::new(
            "INCOMPLETE",
            "part of a large comparison has been checked; nothing was changed, so repeat the \
             request",
        )
    }
}
