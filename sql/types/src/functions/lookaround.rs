//! Tests whether a regular expression with lookahead or lookbehind matches. `regex-automata` has
//! neither.
//!
//! Each constraint is compiled by itself, and is an empty group in the expression around it. The
//! NFA of that expression is simulated here, and passes through such a group only where its
//! constraint holds. A lookahead can make the search quadratic. `backtrack` runs the same NFA to
//! follow back references, and `submatch` runs those of subexpressions in both directions.

use std::cell::OnceCell;
use std::ops::Range;
use std::slice;

use regex_automata::nfa::thompson::{self, NFA, State};
use regex_automata::util::primitives::StateID;

use super::preference::is_quantifier;
use super::regex::{MAX_AUTOMATON_BYTES, invalid, too_complex};
use crate::env::Progress;
use crate::limits::check_size;
use crate::{Env, Letters, Result};

/// The tokens that begin a constraint.
pub(super) const OPENERS: [&str; 4] = ["(?=", "(?!", "(?<=", "(?<!"];
/// Also bounds their nesting.
const CONSTRAINTS_MAX: usize = 100;

pub(super) struct Lookaround {
    pub(super) whole: Expression,
    constraints: Vec<Constraint>,
    /// The letters whose case is ignored.
    folded: Option<Letters>,
}

pub(super) struct Expression {
    pub(super) nfa: NFA,
    /// What each group of the NFA stands for.
    pub(super) groups: Vec<Group>,
    /// For each state, those that lead to it.
    predecessors: OnceCell<Vec<Vec<StateID>>>,
}

impl Expression {
    pub(super) fn new(nfa: NFA, groups: Vec<Group>) -> Self {
        Self {
            nfa,
            groups,
            predecessors: OnceCell::new(),
        }
    }

    fn predecessors(&self) -> &[Vec<StateID>] {
        self.predecessors.get_or_init(|| {
            let mut all = vec![Vec::new(); self.nfa.states().len()];
            for (id, state) in self.nfa.states().iter().enumerate() {
                for next in successors(state) {
                    all[next.as_usize()].push(StateID::must(id));
                }
            }
            all.iter_mut().for_each(Vec::dedup);
            all
        })
    }
}

fn successors(state: &State) -> Vec<StateID> {
    match state {
        State::ByteRange { trans } => vec![trans.next],
        State::Sparse(sparse) => sparse.transitions.iter().map(|own| own.next).collect(),
        State::Dense(dense) => dense.transitions.to_vec(),
        State::Look { next, .. } | State::Capture { next, .. } => vec![*next],
        State::Union { alternates } => alternates.to_vec(),
        State::BinaryUnion { alt1, alt2 } => vec![*alt1, *alt2],
        State::Fail | State::Match { .. } => Vec::new(),
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Group {
    Capture(usize),
    /// Its position among the constraints.
    Constraint(usize),
    /// It contains a zero byte, since the library would not repeat an empty group.
    BackReference(usize),
}

/// The number in a token for a back reference.
pub(super) fn back_reference(token: &str) -> Option<usize> {
    token.strip_prefix('\\')?.parse().ok()
}

/// The state after a byte, if this one takes it.
pub(super) fn consume(state: &State, byte: Option<&u8>) -> Option<StateID> {
    match state {
        State::ByteRange { trans } => trans.matches_byte(*byte?).then_some(trans.next),
        State::Sparse(transitions) => transitions.matches_byte(*byte?),
        State::Dense(transitions) => transitions.matches_byte(*byte?),
        _ => None,
    }
}

struct Constraint {
    expression: Expression,
    looks_behind: bool,
    is_negated: bool,
}

impl Lookaround {
    pub(super) fn new(mode: &str, tokens: &[String], folded: Option<Letters>) -> Result<Self> {
        if tokens
            .iter()
            .filter(|token| OPENERS.contains(&token.as_str()))
            .count()
            > CONSTRAINTS_MAX
        {
            return Err(too_complex());
        }
        let mut compiler = Compiler {
            mode,
            tokens: tokens.iter(),
            constraints: Vec::new(),
            bytes: 0,
            captures: 0,
        };
        let whole = compiler.expression(false)?;
        Ok(Self {
            whole,
            constraints: compiler.constraints,
            folded,
        })
    }

    /// The number in each back reference.
    pub(super) fn references(&self) -> impl Iterator<Item = usize> {
        self.whole.groups.iter().filter_map(|group| match group {
            Group::BackReference(number) => Some(*number),
            _ => None,
        })
    }

    /// The pattern must have no back references.
    pub(super) fn is_match(&self, text: &str, env: &dyn Env) -> Result<bool> {
        Search::new(Some(self), text, env)?.run(&self.whole, None, &mut |_| true)
    }
}

struct Compiler<'a> {
    mode: &'a str,
    tokens: slice::Iter<'a, String>,
    constraints: Vec<Constraint>,
    /// The size of the automata so far.
    bytes: usize,
    captures: usize,
}

impl Compiler<'_> {
    /// Reads up to the parenthesis that closes the constraint, or else to the end.
    fn expression(&mut self, is_constraint: bool) -> Result<Expression> {
        let unbalanced = || invalid("parentheses () not balanced");
        let mut pattern = self.mode.to_owned();
        let mut groups = Vec::new();
        // The number of each that captures.
        let mut open_groups: Vec<Option<usize>> = Vec::new();
        loop {
            match self.tokens.next().map(String::as_str) {
                None if is_constraint || !open_groups.is_empty() => return Err(unbalanced()),
                None => break,
                Some(")") if is_constraint && open_groups.is_empty() => break,
                Some(")") => {
                    open_groups.pop().ok_or_else(unbalanced)?;
                    pattern.push(')');
                }
                Some("(") if !is_constraint => {
                    self.captures += 1;
                    open_groups.push(Some(self.captures));
                    groups.push(Group::Capture(self.captures));
                    pattern.push('(');
                }
                Some("(" | "(?:") => {
                    open_groups.push(None);
                    pattern.push_str("(?:");
                }
                Some(opener) if OPENERS.contains(&opener) => {
                    groups.push(Group::Constraint(self.constraint(opener)?));
                    pattern.push_str("()");
                }
                Some(token) if let Some(number) = back_reference(token) => {
                    if is_constraint
                        || number > self.captures
                        || open_groups.contains(&Some(number))
                    {
                        return Err(invalid("invalid backreference number"));
                    }
                    groups.push(Group::BackReference(number));
                    pattern.push_str("(\\x00)");
                }
                Some(token) => pattern.push_str(token),
            }
        }
        let config = thompson::Config::new()
            .nfa_size_limit(Some(MAX_AUTOMATON_BYTES.saturating_sub(self.bytes)));
        let nfa = NFA::compiler().configure(config).build(&pattern);
        let nfa = nfa.map_err(|cause| {
            if cause.size_limit().is_some() {
                too_complex()
            } else {
                invalid("invalid range or repetition")
            }
        })?;
        self.bytes += nfa.memory_usage();
        Ok(Expression::new(nfa, groups))
    }

    /// Returns its position.
    fn constraint(&mut self, opener: &str) -> Result<usize> {
        let expression = self.expression(true)?;
        if self
            .tokens
            .as_slice()
            .first()
            .is_some_and(|next| is_quantifier(next))
        {
            return Err(invalid("quantifier operand invalid"));
        }
        self.constraints.push(Constraint {
            expression,
            looks_behind: opener.contains('<'),
            is_negated: opener.ends_with('!'),
        });
        Ok(self.constraints.len() - 1)
    }
}

/// A text, and what is known about the constraints of one pattern in it.
pub(super) struct Search<'a> {
    pub(super) text: &'a str,
    constraints: &'a [Constraint],
    folded: Option<Letters>,
    /// For each lookbehind, whether its expression has a match that ends at each position.
    ends: Vec<Vec<bool>>,
    pub(super) progress: Progress<'a>,
}

impl<'a> Search<'a> {
    /// A pattern that the library can search has no `regex`.
    pub(super) fn new(
        regex: Option<&'a Lookaround>,
        text: &'a str,
        env: &'a dyn Env,
    ) -> Result<Self> {
        let constraints = regex.map_or(&[][..], |regex| regex.constraints.as_slice());
        let mut search = Self {
            text,
            constraints,
            folded: regex.and_then(|regex| regex.folded),
            ends: Vec::new(),
            progress: Progress::new(env),
        };
        // A constraint comes after those inside it.
        for constraint in constraints {
            let mut ends = Vec::new();
            if constraint.looks_behind {
                check_size(search.ends.iter().map(Vec::len).sum::<usize>() + text.len())?;
                ends.resize(text.len() + 1, false);
                search.run(&constraint.expression, None, &mut |end| {
                    ends[end] = true;
                    false
                })?;
            }
            search.ends.push(ends);
        }
        Ok(search)
    }

    /// The length of the start of `rest` that repeats a captured text.
    pub(super) fn repeats(&self, captured: &str, rest: &str) -> Option<usize> {
        let fold = |next: char| self.folded.map_or(next, |letters| letters.to_lower(next));
        let mut chars = rest.chars();
        let is_same = captured
            .chars()
            .all(|own| chars.next().map(fold) == Some(fold(own)));
        is_same.then_some(rest.len() - chars.as_str().len())
    }

    /// Passes the ends of the matches that are prefixes of `span`, or else anywhere, to `accept`.
    /// Returns whether it accepted one.
    pub(super) fn run(
        &mut self,
        expression: &Expression,
        span: Option<Range<usize>>,
        accept: &mut dyn FnMut(usize) -> bool,
    ) -> Result<bool> {
        let nfa = &expression.nfa;
        let text = self.text;
        let mut visited_at = vec![None; nfa.states().len()];
        let mut current: Vec<StateID> = Vec::new();
        let mut following = Vec::new();
        let anchor = span.as_ref().map(|span| span.start);
        for position in anchor.unwrap_or(0)..=span.map_or(text.len(), |span| span.end) {
            if anchor.map_or(text.is_char_boundary(position), |anchor| anchor == position) {
                current.push(nfa.start_anchored());
            } else if current.is_empty() && anchor.is_some() {
                break;
            }
            let byte = text.as_bytes().get(position);
            while let Some(id) = current.pop() {
                self.progress.step()?;
                if visited_at[id.as_usize()].replace(position) == Some(position) {
                    continue;
                }
                match nfa.state(id) {
                    state @ (State::Look { next, .. } | State::Capture { next, .. }) => {
                        current.extend(self.passes(expression, state, position)?.then_some(*next));
                    }
                    State::Union { alternates } => current.extend_from_slice(alternates),
                    State::BinaryUnion { alt1, alt2 } => current.extend([*alt1, *alt2]),
                    State::Match { .. } if accept(position) => return Ok(true),
                    state => following.extend(consume(state, byte)),
                }
            }
            std::mem::swap(&mut current, &mut following);
        }
        Ok(false)
    }

    /// Passes the starts of the matches that are suffixes of `span` to `accept`. Returns whether it
    /// accepted one.
    pub(super) fn run_backward(
        &mut self,
        expression: &Expression,
        span: Range<usize>,
        accept: &mut dyn FnMut(usize) -> bool,
    ) -> Result<bool> {
        let nfa = &expression.nfa;
        let bytes = self.text.as_bytes();
        let mut visited_at = vec![None; nfa.states().len()];
        let is_match = |id: &StateID| matches!(nfa.state(*id), State::Match { .. });
        let mut current = Vec::from_iter((0..visited_at.len()).map(StateID::must).filter(is_match));
        let mut preceding = Vec::new();
        for position in (span.start..=span.end).rev() {
            if current.is_empty() {
                break;
            }
            while let Some(id) = current.pop() {
                self.progress.step()?;
                if visited_at[id.as_usize()].replace(position) == Some(position) {
                    continue;
                } else if id == nfa.start_anchored() {
                    if accept(position) {
                        return Ok(true);
                    }
                    continue;
                }
                for &earlier in &expression.predecessors()[id.as_usize()] {
                    let state = nfa.state(earlier);
                    if consume(state, bytes[..position].last()) == Some(id) {
                        preceding.push(earlier);
                    } else if state.is_epsilon() && self.passes(expression, state, position)? {
                        current.push(earlier);
                    }
                }
            }
            std::mem::swap(&mut current, &mut preceding);
        }
        Ok(false)
    }

    /// Whether a path can go through a state that consumes no byte.
    fn passes(&mut self, expression: &Expression, state: &State, position: usize) -> Result<bool> {
        match state {
            State::Look { look, .. } => {
                let matcher = expression.nfa.look_matcher();
                Ok(matcher.matches(*look, self.text.as_bytes(), position))
            }
            // Group zero is the whole match. Each group opens with an even slot.
            State::Capture {
                group_index, slot, ..
            } if slot.as_usize().is_multiple_of(2)
                && let Some(group) = group_index.as_usize().checked_sub(1)
                && let Group::Constraint(number) = expression.groups[group] =>
            {
                self.holds(number, position)
            }
            _ => Ok(true),
        }
    }

    pub(super) fn holds(&mut self, number: usize, position: usize) -> Result<bool> {
        let constraint = &self.constraints[number];
        let matches = if constraint.looks_behind {
            self.ends[number][position]
        } else {
            let rest = position..self.text.len();
            self.run(&constraint.expression, Some(rest), &mut |_| true)?
        };
        Ok(matches != constraint.is_negated)
    }
}
