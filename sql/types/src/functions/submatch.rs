//! Finds where a regular expression's match ends and what its groups capture, by PostgreSQL's
//! rules.
//!
//! Every subexpression prefers its longest or its shortest match, as its first quantifier does. The
//! whole match is chosen first, and then divided from the top down: each part of a sequence takes
//! the length it prefers among those that let the rest match. A forward DFA finds where the part
//! can end, and a reverse DFA where the rest can start.
//!
//! A subexpression that no DFA can match is simulated by `lookaround`. A back reference matches any
//! text in an automaton, and is compared during the division. If it differs, the parts around it
//! try their other lengths, but a part that has been divided is not divided in another way.

use std::cell::RefCell;
use std::iter::Peekable;
use std::ops::Range;
use std::slice;

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::{Anchored, Input, MatchKind, PatternID};

use super::lookaround::{self, Expression, Group, OPENERS, back_reference};
use super::preference::{Preference, bounds, is_quantifier};
use super::regex::{MAX_AUTOMATON_BYTES, invalid, too_complex};
use crate::limits::check_size;
use crate::{Env, Error, Result};

/// The limit on all automata of one pattern, with their caches full.
const MAX_TOTAL_BYTES: usize = 16 << 20;
const MIN_CACHE_BYTES: usize = 16 << 10;
/// Starts the name of the empty group that stands for a constraint. Its number follows.
const CONSTRAINT_PREFIX: &str = "c";

type Span = Range<usize>;
/// The whole match, followed by each group.
pub(super) type Captures = Vec<Option<Span>>;

pub(super) struct Submatcher {
    whole: Automaton,
    root: Node,
    groups: usize,
}

impl Submatcher {
    /// `mode` followed by `tokens` must be a pattern that `regex-automata` or `lookaround` has
    /// accepted, which bounds its nesting.
    pub(super) fn new(mode: &str, tokens: &[String]) -> Result<Self> {
        let mut compiler = Compiler {
            mode,
            tokens: tokens.iter().peekable(),
            groups: 0,
            constraints: 0,
            references: 0,
            bytes: 0,
        };
        let root = compiler.alternation()?;
        Ok(Self {
            whole: compiler.automaton(&root.pattern, Direction::Forward)?,
            root,
            groups: compiler.groups,
        })
    }

    /// Completes a match that is known to begin at `start`.
    pub(super) fn captures(&self, text: &str, start: usize, env: &dyn Env) -> Result<Captures> {
        let mut input = lookaround::Search::new(None, text, env)?;
        let mut search = Search {
            input: &mut input,
            captures: Vec::new(),
        };
        let rest = start..text.len();
        let end = search.end(&self.whole, self.root.preference, rest, None, |_| true)?;
        let divided = end.map(|end| self.divide(&mut input, start..end));
        let captures = divided.transpose()?.flatten();
        captures.ok_or_else(|| Error::internal("a regular expression's match cannot be divided"))
    }

    /// Divides a match among the groups. Only a back reference can make that fail.
    pub(super) fn divide(
        &self,
        input: &mut lookaround::Search,
        span: Span,
    ) -> Result<Option<Captures>> {
        let mut captures = vec![None; self.groups + 1];
        captures[0] = Some(span.clone());
        let mut search = Search { input, captures };
        let is_divided = search.divide(&self.root.division, span)?;
        Ok(is_divided.then_some(search.captures))
    }

    /// Whether the shortest match is preferred.
    pub(super) fn is_lazy(&self) -> bool {
        self.root.preference.is_lazy()
    }
}

#[derive(Default)]
struct Node {
    pattern: String,
    preference: Preference,
    division: Division,
}

impl Node {
    fn has_groups(&self) -> bool {
        !matches!(self.division, Division::None)
    }
}

/// How the text that a subexpression matched is divided among its groups.
#[derive(Default)]
enum Division {
    #[default]
    None,
    Group(usize, Box<Division>),
    /// The text repeats that of a group.
    BackReference(usize, Counts),
    /// The first alternative that matches the whole text is used.
    Alternation(Vec<(Automaton, Division)>),
    /// The leading parts, and the division of the text that they leave.
    Sequence(Vec<Part>, Box<Division>),
    /// The groups capture from the last repetition.
    Repetition {
        part: Box<Part>,
        counts: Counts,
        /// If so, every repetition must be divided.
        has_references: bool,
    },
}

/// The least and the greatest number of repetitions.
type Counts = (usize, Option<usize>);

impl Division {
    /// Unsets the groups in it.
    fn clear(&self, captures: &mut Captures) {
        match self {
            Self::None | Self::BackReference(..) => {}
            Self::Group(group, inner) => {
                captures[*group] = None;
                inner.clear(captures);
            }
            Self::Alternation(choices) => choices.iter().for_each(|(_, own)| own.clear(captures)),
            Self::Sequence(parts, last) => {
                parts.iter().for_each(|part| part.division.clear(captures));
                last.clear(captures);
            }
            Self::Repetition { part, .. } => part.division.clear(captures),
        }
    }
}

/// A subexpression, and the reverse automaton of what follows it.
struct Part {
    automaton: Automaton,
    rest: Automaton,
    preference: Preference,
    division: Division,
}

#[derive(PartialEq)]
enum Direction {
    Forward,
    Reverse,
}

enum Automaton {
    Dfa(Box<(DFA, RefCell<Cache>)>),
    Nfa(Expression, Direction),
}

struct Compiler<'a> {
    mode: &'a str,
    tokens: Peekable<slice::Iter<'a, String>>,
    groups: usize,
    constraints: usize,
    references: usize,
    bytes: usize,
}

impl Compiler<'_> {
    fn automaton(&mut self, pattern: &str, direction: Direction) -> Result<Automaton> {
        // A DFA can follow neither a constraint nor the boundary of a Unicode word.
        let is_regular = !pattern.contains("(?<") && !pattern.contains("(?u:");
        let mut config = thompson::Config::new().nfa_size_limit(Some(MAX_AUTOMATON_BYTES));
        if is_regular {
            config = config
                .which_captures(WhichCaptures::None)
                .reverse(direction == Direction::Reverse);
        }
        let nfa = thompson::Compiler::new()
            .configure(config)
            .build(&[self.mode, pattern].concat())
            .map_err(|_| too_complex())?;
        let capacity = MIN_CACHE_BYTES + 4 * nfa.memory_usage();
        self.bytes += pattern.len() + nfa.memory_usage() + capacity;
        if self.bytes > MAX_TOTAL_BYTES {
            return Err(too_complex());
        }
        if !is_regular {
            // The library drops the groups that a count of zero has made unreachable.
            let names = nfa.group_info().pattern_names(PatternID::ZERO).skip(1);
            let groups = names.map(|name| {
                let number = name.and_then(|name| name[CONSTRAINT_PREFIX.len()..].parse().ok());
                Group::Constraint(number.unwrap_or_default())
            });
            let groups = groups.collect();
            return Ok(Automaton::Nfa(Expression::new(nfa, groups), direction));
        }
        let config = DFA::config()
            .match_kind(MatchKind::All)
            .cache_capacity(capacity)
            .skip_cache_capacity_check(true);
        let dfa = DFA::builder()
            .configure(config)
            .build_from_nfa(nfa)
            .map_err(|_| too_complex())?;
        let cache = dfa.create_cache().into();
        Ok(Automaton::Dfa(Box::new((dfa, cache))))
    }

    fn part(
        &mut self,
        Node {
            pattern,
            preference,
            division,
        }: Node,
        rest: &str,
    ) -> Result<Part> {
        let automaton = self.automaton(&pattern, Direction::Forward)?;
        let rest = self.automaton(rest, Direction::Reverse)?;
        Ok(Part {
            automaton,
            rest,
            preference,
            division,
        })
    }

    fn alternation(&mut self) -> Result<Node> {
        let mut branches = vec![self.branch()?];
        while self.tokens.next_if_eq(&"|").is_some() {
            branches.push(self.branch()?);
        }
        if branches.len() == 1 {
            return Ok(branches.remove(0));
        }
        let pattern = branches
            .iter()
            .map(|branch| &*branch.pattern)
            .collect::<Vec<_>>()
            .join("|");
        let preferences = branches.iter().map(|branch| branch.preference);
        let preference = preferences.reduce(Preference::or).unwrap_or_default();
        let Some(last) = branches.iter().rposition(Node::has_groups) else {
            return Ok(Node {
                pattern,
                preference,
                ..Node::default()
            });
        };
        // The branches after the last group share one automaton.
        let plain = Vec::from_iter(branches.drain(last + 1..).map(|branch| branch.pattern));
        branches.extend((!plain.is_empty()).then(|| Node {
            pattern: plain.join("|"),
            ..Node::default()
        }));
        let choices = branches.into_iter().map(|branch| {
            Ok((
                self.automaton(&branch.pattern, Direction::Forward)?,
                branch.division,
            ))
        });
        Ok(Node {
            pattern,
            preference,
            division: Division::Alternation(choices.collect::<Result<_>>()?),
        })
    }

    /// Adjacent atoms without groups count as one part, unless their preferences conflict.
    fn branch(&mut self) -> Result<Node> {
        let mut nodes = Vec::new();
        let mut run = Node::default();
        while let Some(token) = self
            .tokens
            .next_if(|token| !matches!(token.as_str(), "|" | ")"))
        {
            let earlier_references = self.references;
            let atom = self.atom(token)?;
            let atom = self.quantified(token, atom, self.references > earlier_references)?;
            let preference = run.preference.then(atom.preference);
            if atom.has_groups() || preference.mixed {
                nodes.extend([std::mem::take(&mut run), atom]);
            } else {
                run.pattern += &atom.pattern;
                run.preference = preference;
            }
        }
        nodes.push(run);
        nodes.retain(|node| !node.pattern.is_empty());
        let pattern: String = nodes.iter().map(|node| &*node.pattern).collect();
        let preference = nodes
            .iter()
            .fold(Preference::default(), |all, node| all.then(node.preference));
        let last = nodes.pop().unwrap_or_default();
        while nodes
            .pop_if(|node| !last.has_groups() && !node.has_groups())
            .is_some()
        {}
        let mut parts = Vec::new();
        let mut rest = &*pattern;
        for node in nodes {
            rest = &rest[node.pattern.len()..];
            parts.push(self.part(node, rest)?);
        }
        let division = if parts.is_empty() {
            last.division
        } else {
            Division::Sequence(parts, last.division.into())
        };
        Ok(Node {
            pattern,
            preference,
            division,
        })
    }

    fn atom(&mut self, token: &str) -> Result<Node> {
        if let Some(group) = back_reference(token) {
            self.references += 1;
            return Ok(Node {
                pattern: "(?s:.*)".into(),
                division: Division::BackReference(group, (1, Some(1))),
                ..Node::default()
            });
        } else if OPENERS.contains(&token) {
            return Ok(Node {
                pattern: format!("(?<{CONSTRAINT_PREFIX}{}>)", self.skip_constraint()),
                ..Node::default()
            });
        } else if !matches!(token, "(" | "(?:") {
            return Ok(Node {
                pattern: token.into(),
                ..Node::default()
            });
        }
        self.groups += usize::from(token == "(");
        let group = self.groups;
        let inner = self.alternation()?;
        self.tokens.next();
        let division = if token == "(" {
            Division::Group(group, inner.division.into())
        } else {
            inner.division
        };
        Ok(Node {
            pattern: format!("(?:{})", inner.pattern),
            preference: inner.preference,
            division,
        })
    }

    /// Returns the constraint's number, which follows those of the constraints inside it.
    fn skip_constraint(&mut self) -> usize {
        let mut depth = 1;
        while depth > 0
            && let Some(token) = self.tokens.next()
        {
            match token.as_str() {
                "(" | "(?:" => depth += 1,
                ")" => depth -= 1,
                token if OPENERS.contains(&token) => _ = self.skip_constraint(),
                _ => {}
            }
        }
        self.constraints += 1;
        self.constraints - 1
    }

    /// `first` is the first token of the atom.
    fn quantified(&mut self, first: &str, atom: Node, has_references: bool) -> Result<Node> {
        let Some(token) = self.tokens.next_if(|token| is_quantifier(token)) else {
            return Ok(atom);
        };
        let (min, max) = bounds(token);
        let count = |text: &str| {
            text.parse::<usize>()
                .map_err(|_| invalid("invalid repetition count(s)"))
        };
        let min = count(min)?;
        let max = (!max.is_empty()).then(|| count(max)).transpose()?;
        let preference = atom.preference.repeated(token);
        if let Some(group) = back_reference(first).filter(|_| max != Some(0)) {
            return Ok(Node {
                preference,
                division: Division::BackReference(group, (min, max)),
                ..atom
            });
        }
        let pattern = format!("{}{token}", atom.pattern);
        let division = match (min, max) {
            (_, Some(0)) => return Ok(Node::default()),
            _ if !atom.has_groups() => Division::None,
            counts if min == 0 || has_references => {
                let rest = format!("{}*", atom.pattern);
                Division::Repetition {
                    part: self.part(atom, &rest)?.into(),
                    counts,
                    has_references,
                }
            }
            // `x{m,n}` is divided like `x{m-1,n-1}x`.
            _ => {
                let pattern = format!(
                    "{}{{{},{}}}",
                    atom.pattern,
                    min - 1,
                    max.map_or(String::new(), |max| (max - 1).to_string())
                );
                Division::Sequence(
                    vec![self.part(
                        Node {
                            pattern,
                            preference,
                            ..Node::default()
                        },
                        &atom.pattern,
                    )?],
                    atom.division.into(),
                )
            }
        };
        Ok(Node {
            pattern,
            preference,
            division,
        })
    }
}

struct Search<'a, 't> {
    input: &'a mut lookaround::Search<'t>,
    captures: Captures,
}

impl Search<'_, '_> {
    /// Reports the far end of each match that is anchored at the near end of `span`, until `found`
    /// returns false.
    fn scan(
        &mut self,
        automaton: &Automaton,
        span: Span,
        mut found: impl FnMut(usize) -> bool,
    ) -> Result<()> {
        let text = self.input.text;
        let (dfa, cache) = match automaton {
            Automaton::Dfa(parts) => &**parts,
            Automaton::Nfa(expression, direction) => {
                let stops = &mut |position| !found(position);
                let result = match direction {
                    Direction::Forward => self.input.run(expression, Some(span), stops),
                    Direction::Reverse => self.input.run_backward(expression, span, stops),
                };
                return result.map(drop);
            }
        };
        let cache = &mut *cache.borrow_mut();
        let is_reverse = dfa.get_nfa().is_reverse();
        let input = Input::new(text).range(span.clone()).anchored(Anchored::Yes);
        let start = if is_reverse {
            dfa.start_state_reverse(cache, &input)
        } else {
            dfa.start_state_forward(cache, &input)
        };
        let mut state = start.map_err(|_| too_complex())?;
        for length in 0..=span.len() {
            self.input.progress.step()?;
            let position = if is_reverse {
                span.end - length
            } else {
                span.start + length
            };
            // The DFA shows a match only after it has read the next byte.
            let next = match position
                .checked_sub(is_reverse.into())
                .and_then(|index| text.as_bytes().get(index))
            {
                Some(byte) => dfa.next_state(cache, state, *byte),
                None => dfa.next_eoi_state(cache, state),
            };
            state = next.map_err(|_| too_complex())?;
            if state.is_dead() || (state.is_match() && !found(position)) {
                break;
            }
        }
        Ok(())
    }

    /// Tests whether a match spans from the near end of `span` to a position.
    fn boundaries(
        &mut self,
        automaton: &Automaton,
        span: Span,
    ) -> Result<impl Fn(usize) -> bool + use<>> {
        let mut matches = vec![false; span.len() + 1];
        self.scan(automaton, span.clone(), |position| {
            matches[position - span.start] = true;
            true
        })?;
        Ok(move |position: usize| matches[position - span.start])
    }

    /// The preferred end of a match among those allowed, or the next best after a rejected one.
    fn end(
        &mut self,
        automaton: &Automaton,
        preference: Preference,
        span: Span,
        rejected: Option<usize>,
        allowed: impl Fn(usize) -> bool,
    ) -> Result<Option<usize>> {
        let is_lazy = preference.is_lazy();
        let is_untried =
            |end: usize| rejected.is_none_or(|old| end != old && (end > old) == is_lazy);
        let mut end = None;
        self.scan(automaton, span, |position| {
            if is_untried(position) && allowed(position) {
                end = Some(position);
            }
            end.is_none() || !is_lazy
        })?;
        Ok(end)
    }

    /// Returns whether the back references hold. If not, it has set no group.
    fn divide(&mut self, division: &Division, span: Span) -> Result<bool> {
        match division {
            Division::None => Ok(true),
            Division::Group(group, inner) => {
                let is_divided = self.divide(inner, span.clone())?;
                self.captures[*group] = is_divided.then_some(span);
                Ok(is_divided)
            }
            Division::BackReference(group, counts) => Ok(self.repeats(*group, *counts, span)),
            Division::Alternation(choices) => {
                for (automaton, inner) in choices {
                    if self.boundaries(automaton, span.clone())?(span.end)
                        && self.divide(inner, span.clone())?
                    {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Division::Sequence(parts, last) => self.divide_sequence(parts, last, span),
            Division::Repetition {
                part,
                counts,
                has_references,
            } => self.divide_repetition(part, *counts, *has_references, span),
        }
    }

    /// Whether a span consists of copies of a group's text.
    fn repeats(&self, group: usize, (min, max): Counts, span: Span) -> bool {
        let Some(captured) = self.captures[group].clone() else {
            return false;
        };
        if captured.is_empty() {
            return span.is_empty();
        }
        let text = self.input.text;
        let mut rest = &text[span];
        let mut count = 0;
        while Some(count) != max
            && let Some(length) = self.input.repeats(&text[captured.clone()], rest)
        {
            rest = &rest[length..];
            count += 1;
        }
        rest.is_empty() && count >= min
    }

    fn divide_sequence(&mut self, parts: &[Part], last: &Division, span: Span) -> Result<bool> {
        let Some((part, others)) = parts.split_first() else {
            return self.divide(last, span);
        };
        let mut rejected = None;
        loop {
            // It is computed again for another length, so that the recursion holds no memory.
            let rest_matches = self.boundaries(&part.rest, span.clone())?;
            let automaton = &part.automaton;
            let end = self.end(
                automaton,
                part.preference,
                span.clone(),
                rejected,
                rest_matches,
            )?;
            let Some(end) = end else {
                return Ok(false);
            };
            if self.divide(&part.division, span.start..end)?
                && self.divide_sequence(others, last, end..span.end)?
            {
                return Ok(true);
            }
            part.division.clear(&mut self.captures);
            rejected = Some(end);
        }
    }

    /// Each repetition takes its preferred length among those that let the later ones succeed.
    fn divide_repetition(
        &mut self,
        part: &Part,
        (min, max): Counts,
        has_references: bool,
        span: Span,
    ) -> Result<bool> {
        if span.is_empty() && min == 0 {
            let automaton = &part.automaton;
            if !part.preference.is_lazy() && self.boundaries(automaton, span.clone())?(span.end) {
                self.divide(&part.division, span)?;
            }
            return Ok(true);
        } else if max == Some(1) {
            return self.divide(&part.division, span);
        }
        let text = self.input.text;
        let rest_matches = self.boundaries(&part.rest, span.clone())?;
        let mut ends: Vec<usize> = Vec::new();
        let mut rejected = None;
        loop {
            let rest = *ends.last().unwrap_or(&span.start)..span.end;
            let start = rest.start;
            let number = ends.len() + 1;
            // A repetition is empty only if too few characters are left for the required ones.
            let may_be_empty =
                number < min && text[rest.clone()].chars().nth(min - number).is_none();
            let is_allowed = |end: usize| {
                if end == span.end {
                    number >= min
                } else {
                    Some(number) != max && (end > start || may_be_empty) && rest_matches(end)
                }
            };
            let found = self.end(&part.automaton, part.preference, rest, rejected, is_allowed)?;
            part.division.clear(&mut self.captures);
            rejected = match found {
                None if ends.is_empty() => return Ok(false),
                None => ends.pop(),
                Some(end) if has_references && !self.divide(&part.division, start..end)? => found,
                Some(end) if end < span.end => {
                    check_size(size_of_val(&ends[..]))?;
                    ends.push(end);
                    None
                }
                Some(_) if has_references => return Ok(true),
                Some(end) => {
                    drop(rest_matches);
                    return self.divide(&part.division, start..end);
                }
            };
        }
    }
}
