//! Tests whether a regular expression with lookahead or lookbehind matches. `regex-automata` has
//! neither.
//!
//! Each constraint is compiled by itself, and is an empty group in the expression around it. The
//! NFA of that expression is simulated here, and passes through such a group only where its
//! constraint holds. A lookahead can make the search quadratic.

use std::slice;

use regex_automata::nfa::thompson::{self, NFA, State};
use regex_automata::util::primitives::StateID;

use super::regex::{MAX_AUTOMATON_BYTES, invalid, too_complex};
use crate::env::Progress;
use crate::internal::{Env, Result};
use crate::limits::check_size;

/// The tokens that begin a constraint.
pub(super) const OPENERS: [&str; 4] = ["(?=", "(?!", "(?<=", "(?<!"];
/// Also bounds their nesting.
const CONSTRAINTS_MAX: usize = 100;

pub(super) struct Lookaround {
    whole: Expression,
    constraints: Vec<Constraint>,
}

struct Expression {
    nfa: NFA,
    /// For each of its groups, the position of the constraint.
    groups: Vec<usize>,
}

struct Constraint {
    expression: Expression,
    looks_behind: bool,
    is_negated: bool,
}

impl Lookaround {
    pub(super) fn new(mode: &str, tokens: &[String]) -> Result<Self> {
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
        };
        let whole = compiler.expression(false)?;
        Ok(Self {
            whole,
            constraints: compiler.constraints,
        })
    }

    pub(super) fn is_match(&self, text: &str, env: &dyn Env) -> Result<bool> {
        let mut search = Search {
            text,
            constraints: &self.constraints,
            ends: Vec::new(),
            progress: Progress::new(env),
        };
        // A constraint comes after those inside it.
        for constraint in &self.constraints {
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
        search.run(&self.whole, None, &mut |_| true)
    }
}

struct Compiler<'a> {
    mode: &'a str,
    tokens: slice::Iter<'a, String>,
    constraints: Vec<Constraint>,
    /// The size of the automata so far.
    bytes: usize,
}

impl Compiler<'_> {
    /// Reads up to the parenthesis that closes the constraint, or else to the end.
    fn expression(&mut self, is_constraint: bool) -> Result<Expression> {
        let unbalanced = || invalid("parentheses () not balanced");
        let mut pattern = self.mode.to_owned();
        let mut groups = Vec::new();
        let mut open_groups = 0_usize;
        loop {
            match self.tokens.next().map(String::as_str) {
                None if is_constraint || open_groups > 0 => return Err(unbalanced()),
                None => break,
                Some(")") if is_constraint && open_groups == 0 => break,
                Some(")") => {
                    open_groups = open_groups.checked_sub(1).ok_or_else(unbalanced)?;
                    pattern.push(')');
                }
                Some("(" | "(?:") => {
                    open_groups += 1;
                    pattern.push_str("(?:");
                }
                Some(opener) if OPENERS.contains(&opener) => {
                    groups.push(self.constraint(opener)?);
                    pattern.push_str("()");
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
            .is_some_and(|next| next.starts_with(['*', '+', '?', '{']))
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

struct Search<'a> {
    text: &'a str,
    constraints: &'a [Constraint],
    /// For each lookbehind, whether its expression has a match that ends at each position.
    ends: Vec<Vec<bool>>,
    progress: Progress<'a>,
}

impl Search<'_> {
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
            let byte = text.as_bytes().get(position).copied();
            while let Some(id) = current.pop() {
                self.progress.step()?;
                if visited_at[id.as_usize()].replace(position) == Some(position) {
                    continue;
                }
                match nfa.state(id) {
                    State::ByteRange { trans } => following.extend(
                        byte.filter(|byte| trans.matches_byte(*byte))
                            .map(|_| trans.next),
                    ),
                    State::Sparse(transitions) => {
                        following.extend(byte.and_then(|byte| transitions.matches_byte(byte)))
                    }
                    State::Dense(transitions) => {
                        following.extend(byte.and_then(|byte| transitions.matches_byte(byte)))
                    }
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
                        if group.map_or(Ok(true), |group| {
                            self.holds(expression.groups[group], position)
                        })? {
                            current.push(*next);
                        }
                    }
                    State::Match { .. } if accept(position) => return Ok(true),
                    State::Match { .. } | State::Fail => {}
                }
            }
            std::mem::swap(&mut current, &mut following);
        }
        Ok(false)
    }

    fn holds(&mut self, number: usize, position: usize) -> Result<bool> {
        let constraint = &self.constraints[number];
        let matches = if constraint.looks_behind {
            self.ends[number][position]
        } else {
            self.run(&constraint.expression, Some(position), &mut |_| true)?
        };
        Ok(matches != constraint.is_negated)
    }
}
