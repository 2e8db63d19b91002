//! Finds where the matches of a regular expression start and end, if a DFA cannot: with back
//! references, lookaround, or the boundaries of Unicode words.
//!
//! It searches the paths through the NFA depth first, and remembers where it has been.

use std::collections::{BTreeSet, HashSet};
use std::rc::Rc;

use regex_automata::nfa::thompson::State;
use regex_automata::util::primitives::StateID;

use super::lookaround::{Group, Lookaround, Search, consume};
use super::submatch::{Captures, Submatcher};
use crate::limits::check_size;
use crate::{Env, Error, Result};

const VISITS_RETAINED_MAX: usize = 100_000;

/// The start and the end of each group that a back reference names.
type Slots = Rc<[Option<usize>]>;

/// Equal threads have the same future.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Thread {
    state: StateID,
    position: usize,
    slots: Slots,
}

pub(super) struct Backtracker<'a> {
    regex: &'a Lookaround,
    search: Search<'a>,
    text: &'a str,
    /// The numbers of the groups that have slots.
    referenced: Vec<usize>,
    visited: HashSet<Thread>,
    pending: Vec<Thread>,
}

impl<'a> Backtracker<'a> {
    pub(super) fn new(regex: &'a Lookaround, text: &'a str, env: &'a dyn Env) -> Result<Self> {
        Ok(Self {
            regex,
            search: Search::new(Some(regex), text, env)?,
            text,
            referenced: BTreeSet::from_iter(regex.references())
                .into_iter()
                .collect(),
            visited: HashSet::new(),
            pending: Vec::new(),
        })
    }

    /// The first match that starts at `from` or later. PostgreSQL does not try every path for a
    /// back reference, so a span counts only if `submatcher` can divide it.
    pub(super) fn find(
        &mut self,
        from: usize,
        submatcher: &Submatcher,
    ) -> Result<Option<Captures>> {
        self.visited = HashSet::new();
        for start in (from..=self.text.len()).filter(|at| self.text.is_char_boundary(*at)) {
            let mut ends = self.ends_from(start)?;
            // What failed from this start fails from the next too, but is not worth much memory.
            if !ends.is_empty() || self.visited.len() > VISITS_RETAINED_MAX {
                self.visited.clear();
            }
            if !submatcher.is_lazy() {
                ends.reverse();
            }
            for end in ends {
                if let Some(captures) = submatcher.divide(&mut self.search, start..end)? {
                    return Ok(Some(captures));
                }
            }
        }
        Ok(None)
    }

    /// In ascending order.
    fn ends_from(&mut self, start: usize) -> Result<Vec<usize>> {
        let nfa = &self.regex.whole.nfa;
        let mut ends = BTreeSet::new();
        self.pending.push(Thread {
            state: nfa.start_anchored(),
            position: start,
            slots: vec![None; 2 * self.referenced.len()].into(),
        });
        while let Some(thread) = self.pending.pop() {
            self.search.progress.step()?;
            if matches!(nfa.state(thread.state), State::Match { .. }) {
                ends.insert(thread.position);
            } else {
                self.advance(thread)?;
            }
        }
        Ok(ends.into_iter().collect())
    }

    /// The first of a group's two slots.
    fn slot_of(&self, number: usize) -> Option<usize> {
        Some(2 * self.referenced.binary_search(&number).ok()?)
    }

    fn advance(&mut self, thread: Thread) -> Result<()> {
        let nfa = &self.regex.whole.nfa;
        let text = self.text.as_bytes();
        let next = match nfa.state(thread.state) {
            State::Union { alternates } => return self.branch(thread, alternates),
            State::BinaryUnion { alt1, alt2 } => return self.branch(thread, &[*alt1, *alt2]),
            State::Look { look, next } => {
                let holds = nfa.look_matcher().matches(*look, text, thread.position);
                holds.then_some(Thread {
                    state: *next,
                    ..thread
                })
            }
            // Group zero is the whole match. Each group opens with an even slot.
            State::Capture {
                next,
                group_index,
                slot,
                ..
            } => {
                let thread = Thread {
                    state: *next,
                    ..thread
                };
                match group_index.as_usize().checked_sub(1) {
                    Some(group) => self.group(thread, group, slot.as_usize().is_multiple_of(2))?,
                    None => Some(thread),
                }
            }
            state => {
                let position = thread.position + 1;
                let next = consume(state, text.get(thread.position));
                next.map(|state| Thread {
                    state,
                    position,
                    ..thread
                })
            }
        };
        self.pending.extend(next);
        Ok(())
    }

    fn branch(&mut self, thread: Thread, alternatives: &[StateID]) -> Result<()> {
        if self.visited.insert(thread.clone()) {
            let entries = self.visited.len() + self.pending.len();
            check_size(entries * (size_of::<Thread>() + size_of_val(&*thread.slots)))?;
            self.pending
                .extend(alternatives.iter().rev().map(|state| Thread {
                    state: *state,
                    slots: thread.slots.clone(),
                    ..thread
                }));
        }
        Ok(())
    }

    fn group(
        &mut self,
        mut thread: Thread,
        group: usize,
        is_opening: bool,
    ) -> Result<Option<Thread>> {
        let expression = &self.regex.whole;
        match expression.groups[group] {
            Group::Capture(number) if let Some(first) = self.slot_of(number) => {
                let slot = first + usize::from(!is_opening);
                Rc::make_mut(&mut thread.slots)[slot] = Some(thread.position);
            }
            Group::Constraint(number) if is_opening => {
                return Ok(self
                    .search
                    .holds(number, thread.position)?
                    .then_some(thread));
            }
            Group::BackReference(number) if is_opening => {
                let first = self.slot_of(number).expect("the group is referenced");
                let ends = thread.slots[first].zip(thread.slots[first + 1]);
                let captured = ends.and_then(|(start, end)| self.text.get(start..end));
                let rest = &self.text[thread.position..];
                let Some(length) = captured.and_then(|text| self.search.repeats(text, rest)) else {
                    return Ok(None);
                };
                thread.position += length;
                thread.state = consume(expression.nfa.state(thread.state), Some(&0))
                    .ok_or_else(|| Error::internal("a back reference lacks its placeholder"))?;
            }
            _ => {}
        }
        Ok(Some(thread))
    }
}
