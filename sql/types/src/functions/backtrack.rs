//! Finds the matches of a regular expression that a DFA cannot: one with back references, or one
//! with lookaround whose groups are needed.
//!
//! It searches the paths through the NFA depth first, and remembers where it has been. The match
//! has the length that PostgreSQL prefers. If several paths give that, the groups are those of the
//! first, where earlier alternatives come first.

use std::collections::HashSet;
use std::rc::Rc;

use regex_automata::nfa::thompson::State;
use regex_automata::util::primitives::StateID;

use super::lookaround::{Group, Lookaround, Search, consume};
use super::submatch::Captures;
use crate::limits::check_size;
use crate::{Env, Error, Result};

const VISITS_RETAINED_MAX: usize = 100_000;

/// The start and the end of each group.
type Slots = Rc<[Option<usize>]>;

struct Thread {
    state: StateID,
    position: usize,
    slots: Slots,
}

pub(super) struct Backtracker<'a> {
    regex: &'a Lookaround,
    search: Search<'a>,
    text: &'a str,
    /// The slots of the groups that back references name. Two threads that agree in these, and in
    /// their state and position, have the same future.
    referenced: Vec<usize>,
    visited: HashSet<(StateID, usize, Vec<Option<usize>>)>,
    pending: Vec<Thread>,
}

impl<'a> Backtracker<'a> {
    pub(super) fn new(regex: &'a Lookaround, text: &'a str, env: &'a dyn Env) -> Result<Self> {
        let numbers = regex.whole.groups.iter().filter_map(|group| match group {
            Group::BackReference(number) => Some(number),
            _ => None,
        });
        Ok(Self {
            regex,
            search: Search::new(regex, text, env)?,
            text,
            referenced: numbers
                .flat_map(|number| [2 * number, 2 * number + 1])
                .collect(),
            visited: HashSet::new(),
            pending: Vec::new(),
        })
    }

    /// The first match that starts at `from` or later.
    pub(super) fn find(&mut self, from: usize) -> Result<Option<Captures>> {
        self.visited = HashSet::new();
        for start in (from..=self.text.len()).filter(|at| self.text.is_char_boundary(*at)) {
            if let Some(Thread {
                position, slots, ..
            }) = self.best_from(start)?
            {
                let groups = slots.chunks(2).skip(1).map(|ends| Some(ends[0]?..ends[1]?));
                return Ok(Some(
                    [Some(start..position)].into_iter().chain(groups).collect(),
                ));
            }
            // What failed from this start fails from the next too, but is not worth much memory.
            if self.visited.len() > VISITS_RETAINED_MAX {
                self.visited.clear();
            }
        }
        Ok(None)
    }

    fn best_from(&mut self, start: usize) -> Result<Option<Thread>> {
        let nfa = &self.regex.whole.nfa;
        let mut best: Option<Thread> = None;
        self.pending.push(Thread {
            state: nfa.start_anchored(),
            position: start,
            slots: vec![None; 2 * (self.regex.captures + 1)].into(),
        });
        while let Some(thread) = self.pending.pop() {
            self.search.progress.step()?;
            if !matches!(nfa.state(thread.state), State::Match { .. }) {
                self.advance(thread)?;
            } else if best.as_ref().is_none_or(|best| {
                let is_shorter = thread.position < best.position;
                thread.position != best.position && is_shorter == self.regex.is_lazy
            }) {
                best = Some(thread);
            }
        }
        Ok(best)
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
        let referenced = self.referenced.iter().map(|slot| thread.slots[*slot]);
        if self
            .visited
            .insert((thread.state, thread.position, referenced.collect()))
        {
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
            Group::Capture(number) => {
                let slot = 2 * number + usize::from(!is_opening);
                Rc::make_mut(&mut thread.slots)[slot] = Some(thread.position);
            }
            Group::Constraint(number) if is_opening => {
                return Ok(self
                    .search
                    .holds(number, thread.position)?
                    .then_some(thread));
            }
            Group::BackReference(number) if is_opening => {
                let ends = thread.slots[2 * number].zip(thread.slots[2 * number + 1]);
                let captured = ends.and_then(|(start, end)| self.text.get(start..end));
                let rest = &self.text[thread.position..];
                let Some(length) = captured.and_then(|text| self.regex.repeats(text, rest)) else {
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
