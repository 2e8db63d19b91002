//! Excerpts of a document, with the words of a query marked. They are chosen as in PostgreSQL 15.
//!
//! A *cover* is a shortest run of tokens that matches the query. The excerpts grow from the covers
//! with the most query words, and avoid ending at a short word or a number.

use std::cmp::Reverse;
use std::ops::Range;

use super::vector::POSITION_MAX;
use super::words::WORD_BYTES_MAX;
use super::{Configuration, Query, TokenType, Vector};
use crate::env::Progress;
use crate::error::{ensure, error};
use crate::limits::check_size;
use crate::{Env, Result};

/// A cover has at most this many tokens for each word of `MaxWords`, and for each fragment.
const COVER_TOKENS_PER_WORD: usize = 10;
/// That limit is at least this for each fragment.
const COVER_TOKENS_MIN: usize = 100;

struct Options<'a> {
    marks: [&'a str; 2],
    delimiter: &'a str,
    min_words: usize,
    max_words: usize,
    /// A word of at most this many bytes is short.
    short_bytes: usize,
    fragments: usize,
    is_whole: bool,
}

impl<'a> Options<'a> {
    /// Reads `name=value` pairs. A value with spaces or commas is quoted.
    fn parse(mut text: &'a str) -> Result<Self> {
        let mut options = Self {
            marks: ["<b>", "</b>"],
            delimiter: " ... ",
            min_words: 15,
            max_words: 35,
            short_bytes: 3,
            fragments: 0,
            is_whole: false,
        };
        while !text.trim().is_empty() {
            let invalid = move || error!(SYNTAX_ERROR, "invalid parameter list format: \"{text}\"");
            let (name, rest) = text
                .split_once('=')
                .map(|(name, rest)| (name.trim(), rest.trim_start()))
                .ok_or_else(invalid)?;
            let (value, rest) = match rest.chars().next() {
                Some(quote @ ('"' | '\'')) => rest[1..].split_once(quote).ok_or_else(invalid)?,
                _ => rest.split_once([',', ' ']).unwrap_or((rest, "")),
            };
            let number = || {
                value
                    .parse()
                    .map_err(|_| error!(INVALID_PARAMETER_VALUE, "{name} must be a whole number"))
            };
            match name.to_ascii_lowercase().as_str() {
                "startsel" => options.marks[0] = value,
                "stopsel" => options.marks[1] = value,
                "fragmentdelimiter" => options.delimiter = value,
                "minwords" => options.min_words = number()?,
                "maxwords" => options.max_words = number()?,
                "maxfragments" => options.fragments = number()?,
                "shortword" => options.short_bytes = number()?,
                "highlightall" => {
                    options.is_whole =
                        ["1", "on", "true", "t", "y", "yes"].contains(&&*value.to_ascii_lowercase())
                }
                _ => {
                    return Err(error!(
                        INVALID_PARAMETER_VALUE,
                        "unrecognized headline parameter: \"{name}\""
                    ));
                }
            }
            text = rest.trim_start_matches([',', ' ']);
        }
        ensure!(
            options.is_whole || (1..options.max_words).contains(&options.min_words),
            INVALID_PARAMETER_VALUE,
            "MinWords must be positive and less than MaxWords"
        );
        Ok(options)
    }
}

/// A word that matches several terms of the query has a token for each. All count as words.
#[derive(Clone)]
struct Token {
    ty: TokenType,
    bytes: Range<usize>,
    /// That of its lexeme in the document.
    position: u32,
    /// The number of the term that it matches.
    term: Option<usize>,
    is_copy: bool,
    is_shown: bool,
}

impl Token {
    /// Its parts follow it, and are printed in its place.
    fn is_compound(&self) -> bool {
        use TokenType::*;
        matches!(self.ty, Url | Compound | AsciiCompound | NumberedCompound)
    }

    fn is_word(&self) -> bool {
        !matches!(self.ty, TokenType::Blank | TokenType::Tag) && !self.is_compound()
    }

    fn is_hit(&self) -> bool {
        self.term.is_some() && !self.is_copy
    }
}

struct Document<'a> {
    tokens: Vec<Token>,
    options: &'a Options<'a>,
    env: &'a dyn Env,
}

impl Document<'_> {
    fn read(&mut self, text: &str, query: &Query, configuration: Configuration) -> Result<()> {
        let terms = query.terms();
        let mut position = 0;
        let mut progress = Progress::new(self.env);
        for (ty, bytes) in configuration.tokens(text) {
            progress.step()?;
            if bytes.len() > WORD_BYTES_MAX {
                continue;
            }
            let found = configuration.lexeme(ty, &text[bytes.clone()]);
            position = POSITION_MAX.min(position + u32::from(found.is_some()));
            let lexeme = found.flatten();
            let mut matched = (0..terms.len()).rev().filter(|number| {
                let term = terms[*number];
                lexeme.as_ref().is_some_and(|lexeme| {
                    *lexeme == term.word || (term.is_prefix && lexeme.starts_with(&term.word))
                })
            });
            let token = Token {
                ty,
                bytes,
                position,
                term: matched.next(),
                is_copy: false,
                is_shown: false,
            };
            self.tokens.push(token.clone());
            self.tokens.extend(matched.map(|term| Token {
                term: Some(term),
                is_copy: true,
                ..token.clone()
            }));
            check_size(size_of_val(&self.tokens[..]))?;
        }
        Ok(())
    }

    fn words(&self, range: Range<usize>) -> usize {
        self.tokens[range]
            .iter()
            .filter(|own| own.is_word())
            .count()
    }

    fn hits(&self, range: Range<usize>) -> usize {
        self.tokens[range].iter().filter(|own| own.is_hit()).count()
    }

    /// Whether an excerpt may start or end with this token.
    fn is_good_end(&self, at: usize) -> bool {
        use TokenType::*;
        let token = &self.tokens[at];
        let is_number = matches!(token.ty, Scientific | Version | Decimal | Signed | Unsigned);
        let is_long = token.bytes.len() > self.options.short_bytes;
        token.is_hit() || (token.is_word() && token.ty.is_indexable() && !is_number && is_long)
    }

    /// The tokens in the given order, each with the number of words up to and including it.
    fn counted(
        &self,
        order: impl Iterator<Item = usize>,
        initial: usize,
    ) -> impl Iterator<Item = (usize, usize)> {
        order.scan(initial, |words, at| {
            *words += usize::from(self.tokens[at].is_word());
            Some((at, *words))
        })
    }

    /// The end of the shortest start of `range` that has this many words, or else of all of it.
    fn end_after(&self, range: Range<usize>, words: usize) -> usize {
        if words == 0 {
            return range.start;
        }
        let last = self
            .counted(range.clone(), 0)
            .find(|(_, own)| *own == words);
        last.map_or(range.end, |(at, _)| at + 1)
    }

    /// For each token that matches a term, the cover that starts there, if there is one.
    fn covers(&self, query: &Query) -> Result<Vec<Range<usize>>> {
        let tokens_max = (self.options.max_words.saturating_mul(COVER_TOKENS_PER_WORD))
            .max(COVER_TOKENS_MIN)
            .saturating_mul(self.options.fragments.max(1));
        let query = query.numbered(&mut 0);
        let tokens = self.tokens.iter().enumerate();
        let matches = tokens.filter_map(|(at, token)| Some((at, token.term?, token.position)));
        let matches = Vec::from_iter(matches);
        let mut covers = Vec::new();
        for (first, &(start, ..)) in matches.iter().enumerate() {
            let mut seen = Vector::default();
            let near = matches[first..].iter();
            for &(at, term, position) in near.take_while(|(at, ..)| at - start < tokens_max) {
                self.env.check_interrupt()?;
                seen.0
                    .entry(term.to_string())
                    .or_default()
                    .insert(position, 0);
                if query.matches(&seen, &|_| true) {
                    covers.push(start..at + 1);
                    break;
                }
            }
        }
        Ok(covers)
    }

    fn show(&mut self, range: Range<usize>) {
        for token in &mut self.tokens[range] {
            token.is_shown = true;
        }
    }

    /// Shows the excerpt that has its whole cover, the most hits and a good end, in that order.
    fn show_best_excerpt(&mut self, covers: Vec<Range<usize>>) -> Result<()> {
        let mut best: Option<((bool, usize, bool), Range<usize>)> = None;
        for cover in covers {
            self.env.check_interrupt()?;
            let (excerpt, hits) = self.excerpt_around(cover.clone());
            let has_good_end = !excerpt.is_empty() && self.is_good_end(excerpt.end - 1);
            let rank = (excerpt.end >= cover.end, hits, has_good_end);
            if best.as_ref().is_none_or(|(known, _)| rank > *known) {
                best = Some((rank, excerpt));
            }
        }
        best.into_iter().for_each(|(_, excerpt)| self.show(excerpt));
        Ok(())
    }

    /// Brings a cover to between `MinWords` and `MaxWords`. Also returns its number of hits.
    fn excerpt_around(&self, cover: Range<usize>) -> (Range<usize>, usize) {
        let Options {
            min_words,
            max_words,
            ..
        } = *self.options;
        let mut start = cover.start;
        let mut end = self.end_after(cover.clone(), max_words);
        let mut words = self.words(start..end);
        if words == max_words {
            // The search for a good end starts at the first token that was cut off, if any was.
            for at in (0..=end.min(cover.end - 1)).rev() {
                if words <= min_words || self.is_good_end(at) {
                    break;
                }
                words -= usize::from(self.tokens[at].is_word());
                end = at;
            }
            return (start..end.max(start), self.hits(start..end.max(start)));
        }
        let is_enough = |&(at, words): &(usize, usize)| {
            words >= max_words || (words >= min_words && self.is_good_end(at))
        };
        let later = self.counted(end..self.tokens.len(), words);
        let last = [(end - 1, words)].into_iter().chain(later).find(is_enough);
        end = last.map_or(self.tokens.len(), |(at, _)| at + 1);
        words = self.words(start..end);
        if words < min_words {
            let first = self.counted((0..start).rev(), words).find(is_enough);
            start = first.map_or(0, |(at, _)| at);
        }
        (start..end, self.hits(start..end))
    }

    /// Shows up to `MaxFragments` parts of covers: those with the most hits, then the fewest words.
    fn show_fragments(&mut self, covers: Vec<Range<usize>>) -> Result<()> {
        let mut candidates = Vec::new();
        for mut cover in covers {
            while !cover.is_empty() {
                self.env.check_interrupt()?;
                let (fragment, words, hits) = self.first_fragment(cover.clone());
                cover.start = fragment.end;
                candidates.push((fragment, words, hits));
                check_size(size_of_val(&candidates[..]))?;
            }
        }
        candidates.sort_by_key(|(_, words, hits)| (Reverse(*hits), *words));
        let mut remaining = self.options.fragments;
        for (fragment, words, _) in candidates {
            self.env.check_interrupt()?;
            if remaining > 0 && !self.tokens[fragment.clone()].iter().any(|own| own.is_shown) {
                self.show(self.widened(fragment, words));
                remaining -= 1;
            }
        }
        Ok(())
    }

    /// The start of a cover from one hit to another, within `MaxWords`. Also returns the numbers of
    /// words and hits by which it is ranked.
    fn first_fragment(&self, cover: Range<usize>) -> (Range<usize>, usize, usize) {
        let is_hit = |at: &usize| self.tokens[*at].is_hit();
        let start = cover.clone().find(is_hit).unwrap_or(cover.end - 1);
        let limit = self.end_after(start..cover.end, self.options.max_words);
        let words = self.words(start..limit);
        let hits = self.hits(start..limit);
        // One token beyond the limit can still end it, and is not counted.
        if limit + 1 >= cover.end {
            return (start..cover.end, words, hits);
        }
        let end = (start..=limit).rfind(is_hit).unwrap_or(start) + 1;
        let removed = self.words(end..limit + 1);
        (start..end, words.saturating_sub(removed), hits)
    }

    /// Adds context up to `MaxWords`, at most half of it before the fragment.
    fn widened(&self, fragment: Range<usize>, words: usize) -> Range<usize> {
        let spare = self.options.max_words.saturating_sub(words);
        let start = self.reach((0..fragment.start).rev(), spare / 2);
        let start = start.unwrap_or(fragment.start);
        let spare = spare - self.words(start..fragment.start);
        let last = self.reach(fragment.end..self.tokens.len(), spare);
        start..last.map_or(fragment.end, |at| at + 1)
    }

    /// The farthest good end within this many words, and before any token that is shown.
    fn reach(&self, order: impl Iterator<Item = usize>, mut words: usize) -> Option<usize> {
        let mut farthest = None;
        for at in order {
            let token = &self.tokens[at];
            if words == 0 || (token.is_shown && !token.is_copy) {
                break;
            }
            words -= usize::from(token.is_word());
            if self.is_good_end(at) {
                farthest = Some(at);
            }
        }
        farthest
    }

    fn print(&self, text: &str) -> Result<String> {
        let mut out = String::new();
        // Set by the first token that is shown: whether any has been left out since the last.
        let mut has_gap = None;
        for token in self.tokens.iter().filter(|token| !token.is_copy) {
            if !token.is_shown {
                has_gap = has_gap.and(Some(true));
                continue;
            }
            if has_gap.replace(false) == Some(true) {
                out.push_str(self.options.delimiter);
            }
            if token.ty == TokenType::Tag && !self.options.is_whole {
                out.push(' ');
            } else if !token.is_compound() {
                let [before, after] = token.term.map_or([""; 2], |_| self.options.marks);
                out.extend([before, &text[token.bytes.clone()], after]);
            }
            check_size(out.len())?;
        }
        Ok(out)
    }
}

pub(crate) fn headline(
    text: &str,
    query: &Query,
    configuration: Configuration,
    options: &str,
    env: &dyn Env,
) -> Result<String> {
    let options = &Options::parse(options)?;
    let mut document = Document {
        tokens: Vec::new(),
        options,
        env,
    };
    document.read(text, query, configuration)?;
    let all = 0..document.tokens.len();
    if options.is_whole && options.fragments == 0 {
        document.show(all);
        return document.print(text);
    }
    let covers = document.covers(query)?;
    if covers.is_empty() {
        document.show(0..document.end_after(all, options.min_words));
    } else if options.fragments == 0 {
        document.show_best_excerpt(covers)?;
    } else {
        document.show_fragments(covers)?;
    }
    document.print(text)
}
