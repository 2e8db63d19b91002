//! `HIGHLIGHT` and `SUMMARIZE`: marks the query's words in returned text, and cuts that text down
//! to the passages around them.

use super::partial::check_size;
use super::word::{Matcher, Word};
use crate::args::{at_most, counted, integer};
use crate::limits::{FIELDS_MAX, NAME_BYTES_MAX};
use crate::schema::Kind;
use crate::{Index, Schema};
use std::cmp::Reverse;
use std::ops::Range;
use std::sync::Arc;
use store::{Args, Error, Result};

#[derive(Clone, Debug, Default)]
pub(super) struct Markup {
    highlight: Option<Highlight>,
    summary: Option<Summary>,
}

#[derive(Clone, Debug)]
struct Highlight {
    fields: Vec<usize>,
    tags: [Vec<u8>; 2],
}

#[derive(Clone, Debug)]
struct Summary {
    fields: Vec<usize>,
    fragments: usize,
    words: usize,
    separator: Vec<u8>,
}

/// Where a word is in its text, and whether the query has it.
type Token = (Range<usize>, bool);

impl Markup {
    /// Parses the arguments after `HIGHLIGHT`.
    pub(super) fn parse_highlight(&mut self, schema: &Schema, args: &mut Args<'_>) -> Result<()> {
        let fields = parse_fields(schema, args)?;
        let tags = if args.keyword("TAGS") {
            [short(args, "a tag")?, short(args, "a tag")?]
        } else {
            [b"<b>".into(), b"</b>".into()]
        };
        self.highlight = Some(Highlight { fields, tags });
        Ok(())
    }

    /// Parses the arguments after `SUMMARIZE`.
    pub(super) fn parse_summary(&mut self, schema: &Schema, args: &mut Args<'_>) -> Result<()> {
        let mut summary = Summary {
            fields: parse_fields(schema, args)?,
            fragments: 3,
            words: 20,
            separator: b"... ".into(),
        };
        while let Some(option) = args.one_of(&["FRAGS", "LEN", "SEPARATOR"]) {
            match option {
                "FRAGS" => summary.fragments = integer(args, option, 1..=u16::MAX.into())?,
                "LEN" => summary.words = integer(args, option, 1..=u16::MAX.into())?,
                _ => summary.separator = short(args, "the separator")?,
            }
        }
        self.summary = Some(summary);
        Ok(())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.highlight.is_none() && self.summary.is_none()
    }

    /// Rewrites the value of a TEXT field.
    pub(super) fn apply(
        &self,
        index: &Index,
        words: &[Arc<Word>],
        field: usize,
        text: &mut Vec<u8>,
    ) -> Result<()> {
        let tags = self
            .highlight
            .as_ref()
            .filter(|highlight| highlight.fields.contains(&field))
            .map(|highlight| &highlight.tags);
        let summary = self
            .summary
            .as_ref()
            .filter(|summary| summary.fields.contains(&field));
        if tags.is_none() && summary.is_none() {
            return Ok(());
        }
        let mut matcher = Matcher::default();
        let mut tokens = Vec::new();
        let mut out = Vec::new();
        matcher.extend(words.iter().map(|word| &**word), index, field);
        let analyzer = &index.schema().analyzer;
        analyzer.each_word(text, |span, word| {
            tokens.push((
                span,
                matcher.matches(&word) && !analyzer.is_stop_word(&word),
            ))
        });
        match summary {
            None => write(text, 0..text.len(), &tokens, tags, &mut out)?,
            Some(summary) => {
                text.iter_mut()
                    .filter(|byte| matches!(byte, b'\r' | b'\n'))
                    .for_each(|byte| *byte = b' ');
                for fragment in summary.choose(&tokens) {
                    write(
                        text,
                        fragment[0].0.start..fragment[fragment.len() - 1].0.end,
                        fragment,
                        tags,
                        &mut out,
                    )?;
                    out.extend_from_slice(&summary.separator);
                }
            }
        }
        *text = out;
        Ok(())
    }
}

impl Summary {
    /// The passages with the most matches, in the order of the text. Without matches, its
    /// beginning.
    fn choose<'a>(&self, tokens: &'a [Token]) -> Vec<&'a [Token]> {
        let mut fragments = Vec::new();
        let mut rest = tokens;
        while let Some(first) = rest.iter().position(|(_, is_match)| *is_match) {
            rest = &rest[first.saturating_sub(self.words / 2)..];
            fragments.extend(rest.split_off(..self.words.min(rest.len())));
        }
        if fragments.is_empty() {
            return tokens.chunks(self.words).take(1).collect();
        }
        fragments.sort_by_cached_key(|fragment| {
            Reverse(fragment.iter().filter(|(_, is_match)| *is_match).count())
        });
        fragments.truncate(self.fragments);
        fragments.sort_unstable_by_key(|fragment| fragment[0].0.start);
        fragments
    }
}

/// Appends a span of `text`, with tags around the matches among its `tokens`.
fn write(
    text: &[u8],
    span: Range<usize>,
    tokens: &[Token],
    tags: Option<&[Vec<u8>; 2]>,
    out: &mut Vec<u8>,
) -> Result<()> {
    let mut written = span.start;
    for ((word, _), [open, close]) in tokens
        .iter()
        .filter(|(_, is_match)| *is_match)
        .zip(tags.into_iter().cycle())
    {
        [&text[written..word.start], open, &text[word.clone()], close]
            .into_iter()
            .for_each(|part| out.extend_from_slice(part));
        written = word.end;
        check_size(out.len())?;
    }
    out.extend_from_slice(&text[written..span.end]);
    check_size(out.len())
}

/// The TEXT fields among those after `FIELDS`, or all of them.
fn parse_fields(schema: &Schema, args: &mut Args<'_>) -> Result<Vec<usize>> {
    if let Some(flag) = schema
        .flags
        .iter()
        .find(|flag| ["NOHL", "NOOFFSETS"].contains(flag))
    {
        return Err(Error::syntax(format!(
            "Cannot use highlight/summarize because the index was created with {flag}"
        )));
    }
    let mut fields: Vec<usize> = if args.keyword("FIELDS") {
        counted(args, "FIELDS", FIELDS_MAX)?
            .into_iter()
            .map(|name| schema.require(name, None))
            .collect::<Result<_>>()?
    } else {
        (0..schema.fields.len()).collect()
    };
    fields.retain(|field| schema.fields[*field].kind == Kind::Text);
    Ok(fields)
}

fn short(args: &mut Args<'_>, what: &str) -> Result<Vec<u8>> {
    let text = args.bytes(what)?;
    at_most(text.len(), NAME_BYTES_MAX, &format!("bytes in {what}")).map(|()| text.to_vec())
}
