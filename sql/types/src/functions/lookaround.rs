//! Tests whether a regular expression with lookahead or lookbehind matches. `regex-automata` has
//! neither.
//!
//! Each constraint is compiled by itself, and is an empty group in the expression around it. The
//! NFA of that expression is simulated here, and passes through such a group only where its
//! constraint holds. A lookahead can make the search quadratic. `backtrack` runs the same NFA to
//! find groups and to follow back references.

use std::slice;

use regex_automata::nfa::thompson::{self, NFA, State};
use regex_automata::util::primitives::StateID;

use super::backtrack::Backtracker;
use super::preference::{Preference, is_quantifier};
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
    /// The number of capturing groups.
    pub(super) captures: usize,
    /// Whether the shortest match is preferred.
    pub(super) is_lazy: bool,
    /// The letters whose case is ignored.
    folded: Option<Letters>,
}

pub(super) struct Expression {
    pub(super) nfa: NFA,
    /// What each group of the NFA stands for.
    pub(super) groups: Vec<Group>,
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
            captures: compiler.captures,
            is_lazy: Preference::of_pattern(tokens).is_lazy(),
            folded,
        })
    }

    pub(super) fn is_match(&self, text: &str, env: &dyn Env) -> Result<bool> {
        let is_reference = |group: &Group| matches!(group, Group::BackReference(_));
        if self.whole.groups.iter().any(is_reference) {
            return Ok(Backtracker::new(self, text, env)?.find(0)?.is_some());
        }
        Search::new(self, text, env)?.run(&self.whole, None, &mut |_| true)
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
        Ok(Expression { nfa, groups })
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

pub(super) struct Search<'a> {
    text: &'a str,
    constraints: &'a [Constraint],
    /// For each lookbehind, whether its expression has a match that ends at each position.
    ends: Vec<Vec<bool>>,
    pub(super) progress: Progress<'a>,
}

impl<'a> Search<'a> {
    pub(super) fn new(regex: &'a Lookaround, text: &'a str, env: &'a dyn Env) -> Result<Self> {
        let mut search = Self {
            text,
            constraints: &regex.constraints,
            ends: Vec::new(),
            progress: Progress::new(env),
        };
        // A constraint comes after those inside it.
        for constraint in &regex.constraints {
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

    /// Passes the ends of the matches that begin at `anchor`, or else anywhere, to `accept`.
    /// Returns whether it accepted one.
    fn run(
        &mut self,
        expression: &Expression,
        anchor: Option<usize>,
        accept: &mut dyn FnMut(usize) -> bool,
    ) -> Result<bool> {
        let nfa = &expression.nfa;
        let text = self.text;
        let mut visited_at = vec![None; nfa.states().len()];
        let mut current: Vec<StateID> = Vec::new();
        let mut following = Vec::new();
        for position in anchor.unwrap_or(0)..=text.len() {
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
                    State::Look { look, next } => current.extend(
                        nfa.look_matcher()
                            .matches(*look, text.as_bytes(), position)
                            .then_some(*next),
                    ),
                    State::Union { alternates } => current.extend_from_slice(alternates),
                    State::BinaryUnion { alt1, alt2 } => current.extend([*alt1, *alt2]),
                    State::Capture {
                        next,
                        group_index,
                        slot,
                        ..
                    } => {
                        // Group zero is the whole match. Each group opens with an even slot.
                        let group = group_index
                            .as_usize()
                            .checked_sub(1)
                            .filter(|_| slot.as_usize().is_multiple_of(2));
                        let holds = match group.map(|group| expression.groups[group]) {
                            Some(Group::Constraint(number)) => self.holds(number, position)?,
                            _ => true,
                        };
                        if holds {
                            current.push(*next);
                        }
                    }
                    State::Match { .. } if accept(position) => return Ok(true),
                    state => following.extend(consume(state, byte)),
                }
            }
            std::mem::swap(&mut current, &mut following);
        }
        Ok(false)
    }

    pub(super) fn holds(&mut self, number: usize, position: usize) -> Result<bool> {
        let constraint = &self.constraints[number];
        let matches = if constraint.looks_behind {
            self.ends[number][position]
        } else {
            self.run(&constraint.expression, Some(position), &mut |_| true)?
        };
        Ok(matches != constraint.is_negated)
    }
}
