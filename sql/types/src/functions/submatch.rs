//! Finds where a regular expression's match ends and what its groups capture, by PostgreSQL's
//! rules.
//!
//! Every subexpression prefers its longest or its shortest match, as its first quantifier does. The
//! whole match is chosen first, and then divided from the top down: each part of a sequence takes
//! the length it prefers among those that let the rest match. A forward DFA finds where the part
//! can end, and a reverse DFA where the rest can start.

use std::cell::RefCell;
use std::iter::Peekable;
use std::ops::Range;
use std::slice;

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_automata::{Anchored, Input, MatchKind};

use super::preference::{Preference, bounds, is_quantifier};
use super::regex::{MAX_AUTOMATON_BYTES, invalid, too_complex, unsupported};
use crate::env::Progress;
use crate::{Env, Error, Result};

/// The limit on all automata of one pattern, with their caches full.
const MAX_TOTAL_BYTES: usize = 16 << 20;
const MIN_CACHE_BYTES: usize = 16 << 10;

type Span = Range<usize>;
/// The whole match, followed by each group.
pub(super) type Captures = Vec<Option<Span>>;

pub(super) struct Submatcher {
    whole: Automaton,
    root: Node,
    groups: usize,
}

impl Submatcher {
    /// `mode` followed by `tokens` must be a pattern that `regex-automata` has accepted, which
    /// bounds its nesting.
    pub(super) fn new(mode: &str, tokens: &[String]) -> Result<Self> {
        let mut compiler = Compiler {
            mode,
            tokens: tokens.iter().peekable(),
            groups: 0,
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
        let mut search = Search {
            text,
            progress: Progress::new(env),
            captures: vec![None; self.groups + 1],
        };
        let end = search.end(&self.whole, self.root.preference, start..text.len(), |_| {
            true
        })?;
        search.captures[0] = Some(start..end);
        search.divide(&self.root.division, start..end)?;
        Ok(search.captures)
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
    /// The first alternative that matches the whole text is used.
    Alternation(Vec<(Automaton, Division)>),
    /// The leading parts, and the division of the text that they leave.
    Sequence(Vec<Part>, Box<Division>),
    /// Zero or more repetitions, up to a maximum. The groups capture from the last one.
    Repetition(Box<Part>, Option<usize>),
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

struct Automaton {
    dfa: DFA,
    cache: RefCell<Cache>,
}

struct Compiler<'a> {
    mode: &'a str,
    tokens: Peekable<slice::Iter<'a, String>>,
    groups: usize,
    bytes: usize,
}

impl Compiler<'_> {
    fn automaton(&mut self, pattern: &str, direction: Direction) -> Result<Automaton> {
        let config = thompson::Config::new()
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(MAX_AUTOMATON_BYTES));
        let config = config.reverse(direction == Direction::Reverse);
        let nfa = thompson::Compiler::new()
            .configure(config)
            .build(&[self.mode, pattern].concat())
            .map_err(|_| too_complex())?;
        let capacity = MIN_CACHE_BYTES + 4 * nfa.memory_usage();
        self.bytes += pattern.len() + nfa.memory_usage() + capacity;
        if self.bytes > MAX_TOTAL_BYTES {
            return Err(too_complex());
        }
        let config = DFA::config()
            .match_kind(MatchKind::All)
            .cache_capacity(capacity)
            .skip_cache_capacity_check(true);
        let dfa = DFA::builder()
            .configure(config)
            .build_from_nfa(nfa)
            .map_err(|_| too_complex())?;
        Ok(Automaton {
            cache: dfa.create_cache().into(),
            dfa,
        })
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
        let choices = branches.drain(..=last).map(|branch| {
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
            let atom = self.atom(token).and_then(|atom| self.quantified(atom))?;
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
        if !matches!(token, "(" | "(?:") {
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

    fn quantified(&mut self, atom: Node) -> Result<Node> {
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
        let pattern = format!("{}{token}", atom.pattern);
        let preference = atom.preference.repeated(token);
        let division = match (min, max) {
            (_, Some(0)) => return Ok(Node::default()),
            _ if !atom.has_groups() => Division::None,
            (0, _) => {
                let rest = format!("{}*", atom.pattern);
                Division::Repetition(self.part(atom, &rest)?.into(), max)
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

struct Search<'a> {
    text: &'a str,
    progress: Progress<'a>,
    captures: Captures,
}

impl Search<'_> {
    /// Reports the far end of each match that is anchored at the near end of `span`, until `found`
    /// returns false.
    fn scan(
        &mut self,
        Automaton { dfa, cache }: &Automaton,
        span: Span,
        mut found: impl FnMut(usize) -> bool,
    ) -> Result<()> {
        let cache = &mut *cache.borrow_mut();
        let is_reverse = dfa.get_nfa().is_reverse();
        let input = Input::new(self.text)
            .range(span.clone())
            .anchored(Anchored::Yes);
        let start = if is_reverse {
            dfa.start_state_reverse(cache, &input)
        } else {
            dfa.start_state_forward(cache, &input)
        };
        let mut state = start.map_err(|_| too_complex())?;
        for length in 0..=span.len() {
            self.progress.step()?;
            let position = if is_reverse {
                span.end - length
            } else {
                span.start + length
            };
            // The DFA shows a match only after it has read the next byte.
            let next = match position
                .checked_sub(is_reverse.into())
                .and_then(|index| self.text.as_bytes().get(index))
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

    /// The preferred end of a match among those allowed, of which there must be one.
    fn end(
        &mut self,
        automaton: &Automaton,
        preference: Preference,
        span: Span,
        allowed: impl Fn(usize) -> bool,
    ) -> Result<usize> {
        let mut end = None;
        self.scan(automaton, span, |position| {
            end = allowed(position).then_some(position).or(end);
            end.is_none() || !preference.is_lazy()
        })?;
        end.ok_or_else(|| Error::internal("a regular expression's match cannot be divided"))
    }

    fn divide(&mut self, division: &Division, mut span: Span) -> Result<()> {
        match division {
            Division::None => Ok(()),
            Division::Group(group, inner) => {
                self.captures[*group] = Some(span.clone());
                self.divide(inner, span)
            }
            Division::Alternation(choices) => {
                for (automaton, inner) in choices {
                    if self.boundaries(automaton, span.clone())?(span.end) {
                        return self.divide(inner, span);
                    }
                }
                Ok(())
            }
            Division::Sequence(parts, last) => {
                for part in parts {
                    let rest_matches = self.boundaries(&part.rest, span.clone())?;
                    let end =
                        self.end(&part.automaton, part.preference, span.clone(), rest_matches)?;
                    self.divide(&part.division, span.start..end)?;
                    span.start = end;
                }
                self.divide(last, span)
            }
            Division::Repetition(part, max) => self
                .last_repetition(part, *max, span)?
                .map_or(Ok(()), |last| self.divide(&part.division, last)),
        }
    }

    fn last_repetition(
        &mut self,
        part: &Part,
        max: Option<usize>,
        mut span: Span,
    ) -> Result<Option<Span>> {
        if span.is_empty() {
            return Ok((!part.preference.is_lazy()
                && self.boundaries(&part.automaton, span.clone())?(span.end))
            .then_some(span));
        } else if max == Some(1) {
            return Ok(Some(span));
        }
        let rest_matches = self.boundaries(&part.rest, span.clone())?;
        for _ in 0..max.unwrap_or(usize::MAX) {
            match self.end(&part.automaton, part.preference, span.clone(), |end| {
                end > span.start && rest_matches(end)
            })? {
                end if end == span.end => return Ok(Some(span)),
                end => span.start = end,
            }
        }
        Err(unsupported(
            "a group under {0,n} whose preferred lengths need more than n repetitions",
        ))
    }
}
