//! `FT.EXPLAIN`: the syntax tree of a query, in the notation of Redis.

use super::filter::Filter;
use super::partial::check_size;
use super::word::{Spelling, Word};
use crate::args::quoted;
use crate::index::from_ordinal;
use crate::schema::Kind;
use crate::text::pattern::Pattern;
use crate::{Plan, Schema};
use store::Result;

impl Plan {
    /// One line per clause, indented by its depth.
    pub fn explain(&self) -> Result<String> {
        let mut printer = Printer {
            schema: &self.schema,
            text: String::new(),
            depth: 0,
        };
        match &self.query.knn {
            Some((count, center)) => {
                let head = format!(
                    "VECTOR K={count} @{} {}",
                    self.schema.fields[center.field].name,
                    if center.is_exact { "FLAT" } else { "HNSW" }
                );
                printer.group(&head, [&self.query.filter])
            }
            None => printer.clause(&self.query.filter),
        }?;
        Ok(printer.text)
    }
}

struct Printer<'a> {
    schema: &'a Schema,
    text: String,
    depth: usize,
}

fn shown(term: &[u8]) -> String {
    let quoted = quoted(term);
    quoted[1..quoted.len() - 1].to_owned()
}

impl Printer<'_> {
    fn clause(&mut self, filter: &Filter) -> Result<()> {
        let name = |field: &usize| &self.schema.fields[*field].name;
        let line = match filter {
            Filter::All => "<WILDCARD>".into(),
            Filter::Or(parts) if parts.is_empty() => "<EMPTY>".into(),
            Filter::Keys(keys) => format!("IDS {{{} keys}}", keys.len()),
            Filter::Tag(field, tag) => format!("TAG:@{} {{{}}}", name(field), shown(tag)),
            Filter::Phrase(_, phrase) => format!("EXACT {{{}}}", shown(phrase.trim_ascii())),
            Filter::Near(near) => format!(
                "NEAR {{slop: {}, inorder: {}}}",
                near.slop as i64, near.is_in_order
            ),
            Filter::Range(field, range) => {
                format!(
                    "NUMERIC {{{:.6} <= @{} <= {:.6}}}",
                    from_ordinal(*range.start()),
                    name(field),
                    from_ordinal(*range.end())
                )
            }
            Filter::Circle(field, circle) => format!("GEO {}:{{{circle}}}", name(field)),
            Filter::Shape(field, relation, _) => format!(
                "GEOSHAPE {{@{} {}}}",
                name(field),
                format!("{relation:?}").to_uppercase()
            ),
            Filter::Missing(field) => format!("ISMISSING{{{}}}", name(field)),
            Filter::Within(center, radius) => {
                format!("VECTOR {{@{} within {radius}}}", name(&center.field))
            }
            Filter::Word(word) => return self.word(word),
            Filter::Not(inner) => return self.group("NOT", [&**inner]),
            Filter::Optional(inner) => return self.group("OPTIONAL", [&**inner]),
            Filter::Weighted(weight, inner) => {
                return self.group(&format!("WEIGHT {weight}"), [&**inner]);
            }
            Filter::And(parts) => return self.group("INTERSECT", parts),
            Filter::Or(parts) => return self.group("UNION", parts),
        };
        self.line(&line)
    }

    fn word(&mut self, word: &Word) -> Result<()> {
        let is_everywhere = !word.is_tag
            && word.fields.len()
                == self
                    .schema
                    .fields
                    .iter()
                    .filter(|field| field.kind == Kind::Text)
                    .count();
        let names = Vec::from_iter(
            word.fields
                .iter()
                .map(|field| &*self.schema.fields[*field].name),
        );
        let scope = if is_everywhere {
            String::new()
        } else {
            format!("@{}:", names.join("|"))
        };
        let line = match &word.spelling {
            Spelling::Exact {
                term,
                stems,
                synonyms,
            } if stems.is_empty() && synonyms.is_empty() => shown(term),
            Spelling::Exact {
                term,
                stems,
                synonyms,
            } => {
                let stems = stems.iter().map(|stem| {
                    stem.strip_prefix(b"\x01").map_or_else(
                        || format!("+{}", shown(stem)),
                        |code| format!("<{}", shown(code)),
                    )
                });
                self.line(&format!("{scope}UNION {{"))?;
                self.line(&format!("  {}", shown(term)))?;
                stems
                    .chain(synonyms.iter().map(|other| format!("~{}", shown(other))))
                    .try_for_each(|form| self.line(&format!("  {form}(expanded)")))?;
                return self.line("}");
            }
            Spelling::Pattern(Pattern::Prefix(text)) => format!("PREFIX{{{}*}}", shown(text)),
            Spelling::Pattern(Pattern::Suffix(text)) => format!("SUFFIX{{*{}}}", shown(text)),
            Spelling::Pattern(Pattern::Infix(text)) => format!("INFIX{{*{}*}}", shown(text)),
            Spelling::Pattern(Pattern::Wildcard(wildcard)) => {
                format!("WILDCARD{{{}}}", shown(&wildcard.text))
            }
            Spelling::Pattern(Pattern::Fuzzy(text, _)) => {
                format!("FUZZY{{{}}}", shown(String::from_iter(text).as_bytes()))
            }
        };
        self.line(&format!("{scope}{line}"))
    }

    fn group<'f>(&mut self, head: &str, parts: impl IntoIterator<Item = &'f Filter>) -> Result<()> {
        self.line(&format!("{head} {{"))?;
        self.depth += 1;
        parts.into_iter().try_for_each(|part| self.clause(part))?;
        self.depth -= 1;
        self.line("}")
    }

    fn line(&mut self, line: &str) -> Result<()> {
        self.text
            .extend(std::iter::repeat_n("  ", self.depth).chain([line, "\n"]));
        check_size(self.text.len())
    }
}
