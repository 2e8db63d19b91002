//! JSONPath and legacy paths, in the dialect of Redis.
//!
//! The JSONPath crates do not fit: they follow RFC 9535, which lacks `=~` and legacy paths, and
//! they cannot bound the cost of a query.

mod filter;
mod parse;

use super::tree::INLINE_BYTES_MAX;
use super::{Error, Kind, Value};
use filter::Filter;
pub(crate) use parse::find_simple;
use std::collections::BTreeSet;

const STEPS_MAX: usize = if cfg!(test) { 400_000 } else { 4_000_000 };

/// The work that one command may spend on one document. A step is a value visited, or 64 bytes
/// compared or copied.
pub struct Budget {
    steps: usize,
    rules: Rules,
    /// The result may differ from that of [`Rules::Logged`].
    has_used_redis_rule: bool,
}

/// The meaning of a command, where there are two.
///
/// The WAL holds JSON commands as they were sent, so their meaning there can never change. A write
/// whose result depends on the difference is logged as that result instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rules {
    Redis,
    Logged,
}

impl Default for Budget {
    fn default() -> Budget {
        Budget::of(STEPS_MAX)
    }
}

impl Budget {
    /// A budget of this many steps.
    pub fn of(steps: usize) -> Budget {
        Budget {
            steps,
            rules: Rules::Redis,
            has_used_redis_rule: false,
        }
    }

    pub(crate) fn under(rules: Rules) -> Budget {
        Budget {
            rules,
            ..Budget::default()
        }
    }

    /// Call where the two [`Rules`] differ. Returns whether those of Redis apply.
    pub(crate) fn uses_redis_rule(&mut self) -> bool {
        self.has_used_redis_rule = self.rules == Rules::Redis;
        self.has_used_redis_rule
    }

    pub(crate) fn has_used_redis_rule(&self) -> bool {
        self.has_used_redis_rule
    }

    /// The steps that remain.
    pub fn left(&self) -> usize {
        self.steps
    }

    /// Pays for a further copy of a value. The whole budget buys as much as one document can hold.
    pub(crate) fn spend_on_copy(&mut self, bytes: usize) -> Result<(), Error> {
        self.spend(bytes / 16)
    }

    /// Spends one step, and more for these bytes.
    pub(crate) fn spend_on(&mut self, bytes: usize) -> Result<(), Error> {
        self.spend(1 + bytes / 64)
    }

    pub(crate) fn spend(&mut self, steps: usize) -> Result<(), Error> {
        let is_enough = steps <= self.steps;
        self.steps = self.steps.saturating_sub(steps);
        if is_enough {
            Ok(())
        } else {
            Err(Error::new(
                "ERR the JSON path needs more than 4,000,000 steps",
            ))
        }
    }
}

/// A compiled path.
#[derive(Clone, Debug)]
pub struct Path {
    segments: Vec<Segment>,
    is_legacy: bool,
}

#[derive(Clone, Debug)]
struct Segment {
    /// Whether it follows `..`, and so also applies to all descendants.
    is_recursive: bool,
    selectors: Vec<Selector>,
}

#[derive(Clone, Debug)]
enum Selector {
    /// Valid UTF-8.
    Name(Vec<u8>),
    Index(i64),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    Wildcard,
    Filter(Filter),
}

impl Path {
    /// Whether it is a legacy path, as opposed to a JSONPath, which starts with `$`.
    pub fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    /// Whether it selects the whole document.
    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Whether it consists of single names and indexes, and so selects at most one value.
    pub fn is_singular(&self) -> bool {
        self.segments.iter().all(|segment| {
            !segment.is_recursive
                && matches!(
                    segment.selectors[..],
                    [Selector::Name(_) | Selector::Index(_)]
                )
        })
    }

    /// The matching values. A value's matches come before those in its descendants.
    ///
    /// # Errors
    /// If the budget runs out.
    pub fn select<'a>(
        &self,
        root: Value<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<Value<'a>>, Error> {
        let matches = select(&self.segments, root, root, budget)?;
        // Commands allocate memory for each match.
        budget.spend(3 * matches.len()).map(|()| matches)
    }

    /// Like [`Path::select`], without repeats.
    pub(crate) fn select_distinct<'a>(
        &self,
        root: Value<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<Value<'a>>, Error> {
        let mut matches = self.select(root, budget)?;
        let recursions = self
            .segments
            .iter()
            .filter(|segment| segment.is_recursive)
            .count();
        if recursions > 1
            || self
                .segments
                .iter()
                .any(|segment| segment.selectors.len() > 1)
        {
            let mut seen = BTreeSet::new();
            matches.retain(|value| seen.insert((value.place.block, value.place.offset)));
        }
        Ok(matches)
    }

    /// For a path without matches, the object to which a write adds a member, and the member's
    /// name. `None` if there is no such object.
    ///
    /// # Errors
    /// If the path is not singular, or ends with an index.
    pub(crate) fn select_parent<'a>(
        &self,
        root: Value<'a>,
        budget: &mut Budget,
    ) -> Result<Option<(Value<'a>, &[u8])>, Error> {
        let Some((last, others)) = self.segments.split_last().filter(|_| self.is_singular()) else {
            return Err(Error::new("ERR wrong static path"));
        };
        let Selector::Name(name) = &last.selectors[0] else {
            return Err(Error::new("ERR array index out of range"));
        };
        Ok(select(others, root, root, budget)?
            .pop()
            .filter(|parent| parent.kind() == Kind::Object)
            .map(|parent| (parent, &name[..])))
    }
}

fn select<'a>(
    segments: &[Segment],
    start: Value<'a>,
    root: Value<'a>,
    budget: &mut Budget,
) -> Result<Vec<Value<'a>>, Error> {
    let mut current = vec![start];
    let mut next = Vec::new();
    for segment in segments {
        budget.spend(1)?;
        for value in current.drain(..) {
            segment.select_children(value, root, budget, &mut next)?;
            if segment.is_recursive {
                segment.select_deeper(value, root, budget, &mut next)?;
            }
        }
        std::mem::swap(&mut current, &mut next);
    }
    Ok(current)
}

impl Segment {
    /// Selects among the children of every descendant. It does not recurse, because nested filters
    /// would multiply the stack's depth.
    fn select_deeper<'a>(
        &self,
        value: Value<'a>,
        root: Value<'a>,
        budget: &mut Budget,
        out: &mut Vec<Value<'a>>,
    ) -> Result<(), Error> {
        let mut open = vec![value.children()];
        while let Some(children) = open.last_mut() {
            budget.spend(1)?;
            match children.next() {
                Some(child) if child.tag().is_container() => {
                    self.select_children(child, root, budget, out)?;
                    open.push(child.children());
                }
                Some(_) => {}
                None => _ = open.pop(),
            }
        }
        Ok(())
    }

    fn select_children<'a>(
        &self,
        value: Value<'a>,
        root: Value<'a>,
        budget: &mut Budget,
        out: &mut Vec<Value<'a>>,
    ) -> Result<(), Error> {
        // A lookup may scan a block's children. Whether it does depends on the document's form,
        // which the cost must not.
        let len = value.count();
        for selector in &self.selectors {
            budget.spend(if len <= INLINE_BYTES_MAX { len / 16 } else { 0 })?;
            budget.spend_on(if let Selector::Name(name) = selector {
                name.len()
            } else {
                0
            })?;
            match selector {
                Selector::Name(name) => out.extend(value.get(name)),
                // An index before the start selects the first element.
                Selector::Index(index) if *index < -(len as i64) && budget.uses_redis_rule() => {
                    out.extend(value.at(0))
                }
                Selector::Index(index) => out.extend(value.at(*index)),
                Selector::Slice { start, end, step } if value.kind() == Kind::Array => {
                    let len = len as i64;
                    let [start, end] = [*start, *end].map(|index| {
                        if index < 0 { index + len } else { index }.clamp(0, len) as usize
                    });
                    budget.spend(end.saturating_sub(start))?;
                    out.extend(
                        value
                            .elements_from(start)
                            .take(end.saturating_sub(start))
                            .step_by(*step),
                    );
                }
                Selector::Slice { .. } => {}
                Selector::Wildcard => {
                    budget.spend(len)?;
                    out.extend(value.children());
                }
                Selector::Filter(filter) => {
                    for child in value.children() {
                        out.extend(filter.accepts(child, root, budget)?.then_some(child));
                    }
                }
            }
        }
        Ok(())
    }
}
