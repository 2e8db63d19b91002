//! Excerpts of a document, with the words of a query marked.

use std::ops::Range;

use super::words::word_ranges;
use super::{Configuration, Query};
use crate::env::Progress;
use crate::error::{ensure, error};
use crate::limits::check_size;
use crate::{Env, Result};

struct Options<'a> {
    marks: [&'a str; 2],
    delimiter: &'a str,
    min_words: usize,
    max_words: usize,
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
                "shortword" => _ = number()?,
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

    /// The numbers of the words of each excerpt.
    fn excerpts(&self, matches: &[bool]) -> Vec<Range<usize>> {
        let next_match = |from: usize| (from..matches.len()).find(|word| matches[*word]);
        if self.is_whole || self.fragments == 0 || next_match(0).is_none() {
            let length = if self.is_whole {
                matches.len()
            } else {
                self.min_words.min(matches.len())
            };
            let start = next_match(0).unwrap_or(0).min(matches.len() - length);
            return Vec::from_iter(Some(start..start + length));
        }
        let mut excerpts: Vec<Range<usize>> = Vec::new();
        while let free = excerpts.last().map_or(0, |last| last.end)
            && let Some(word) = next_match(free).filter(|_| excerpts.len() < self.fragments)
        {
            let start = word.saturating_sub((self.max_words - 1) / 2).max(free);
            excerpts.push(start..matches.len().min(start.saturating_add(self.max_words)));
        }
        excerpts
    }
}

pub(crate) fn headline(
    text: &str,
    query: &Query,
    configuration: Configuration,
    options: &str,
    env: &dyn Env,
) -> Result<String> {
    let options = Options::parse(options)?;
    let terms = query.terms();
    let mut progress = Progress::new(env);
    let words = Vec::from_iter(word_ranges(&configuration.without_symbols(text)));
    let mut matches = Vec::new();
    for word in &words {
        progress.step()?;
        let lexeme = configuration
            .lexemes(&text[word.clone()])
            .next()
            .flatten()
            .unwrap_or_default();
        matches.push(terms.iter().any(|term| {
            if term.is_prefix {
                lexeme.starts_with(&term.word)
            } else {
                lexeme == term.word
            }
        }));
    }
    let mut out = String::new();
    for excerpt in options.excerpts(&matches) {
        // A single excerpt keeps the punctuation at either end of the document.
        let keeps_ends = options.fragments == 0 || options.is_whole;
        let mut position = words
            .get(excerpt.start)
            .filter(|_| !keeps_ends || excerpt.start > 0)
            .map_or(0, |word| word.start);
        out.push_str(if out.is_empty() {
            ""
        } else {
            options.delimiter
        });
        for (word, is_match) in words[excerpt.clone()].iter().zip(&matches[excerpt.clone()]) {
            let [before, after] = if *is_match { options.marks } else { [""; 2] };
            out.extend([
                &text[position..word.start],
                before,
                &text[word.clone()],
                after,
            ]);
            check_size(out.len())?;
            position = word.end;
        }
        out.extend((keeps_ends && excerpt.end == words.len()).then(|| &text[position..]));
    }
    Ok(out)
}
