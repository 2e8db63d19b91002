//! Replaces literals with parameters, so that statements that differ only in their values share a
//! cached plan.
//!
//! The scan is conservative. It replaces only operands of comparisons and arithmetic and the items
//! of `VALUES` rows, and gives up on any lexical feature beyond plain words, numbers and strings.

use std::fmt::Write;
use std::ops::Range;

use sql_types::{Datum, Type, number_literal};

/// Longer statements are not cached.
pub(crate) const CACHED_TEXT_BYTES_MAX: usize = 4096;

/// The first words of the statements that are cached one by one when a query has several. None of
/// them can contain a semicolon, as `CREATE RULE` does.
const BATCH_COMMANDS: [&str; 12] = [
    "select",
    "insert",
    "update",
    "delete",
    "set",
    "begin",
    "start",
    "commit",
    "end",
    "rollback",
    "savepoint",
    "release",
];

/// One statement with its literals taken out.
pub(crate) struct Shape {
    pub(crate) text: String,
    /// `None` for a string, whose type the binder infers.
    pub(crate) types: Vec<Option<Type>>,
    pub(crate) values: Vec<Datum>,
}

impl Shape {
    /// The statements of a simple query, each with its place. `None` unless all have a shape.
    pub(crate) fn of_query(sql: &str) -> Option<Vec<(Range<usize>, Self)>> {
        if let Some(only) = Self::of(sql) {
            return Some(vec![(0..sql.len(), only)]);
        }
        let shape_of = |range: Range<usize>| {
            let text = &sql[range.clone()];
            is_any(first_token(text)?, &BATCH_COMMANDS).then_some((range, Self::of(text)?))
        };
        let ranges = split(sql).filter(|ranges| ranges.len() > 1)?;
        ranges.into_iter().map(shape_of).collect()
    }

    fn of(sql: &str) -> Option<Self> {
        // Leading space stays in the text, so that the positions of errors are right.
        let sql = sql.trim_ascii_end().trim_end_matches(';');
        if sql.len() > CACHED_TEXT_BYTES_MAX {
            return None;
        }
        let mut shape = Self {
            text: String::with_capacity(sql.len() + 8),
            types: Vec::new(),
            values: Vec::new(),
        };
        let mut replacing = is_any(first_token(sql)?, &["select", "insert", "update", "delete"]);
        let mut rest = sql;
        let mut previous = "";
        let mut depth = 0;
        let mut in_values = false;
        while !rest.is_empty() {
            let token;
            (token, rest) = rest.split_at(token_length(rest.as_bytes())?);
            match token.as_bytes()[0] {
                byte if byte.is_ascii_whitespace() => {
                    shape.text.push_str(token);
                    continue;
                }
                b'(' => depth += 1,
                b')' => depth -= 1,
                b'0'..=b'9' | b'\''
                    if replacing
                        && rest
                            .bytes()
                            .next()
                            .is_none_or(|next| b" \n\t,)".contains(&next)) =>
                {
                    let is_item = in_values && depth == 1 && matches!(previous, "(" | ",");
                    if (is_item || is_any(previous, &["=", "<", ">", "+", "-", "between", "and"]))
                        && shape.push_literal(token).is_some()
                    {
                        previous = token;
                        continue;
                    }
                }
                // `SELECT INTO` defines a table, which cannot have parameters.
                _ if is_any(token, &["into"]) && !is_any(previous, &["insert"]) => return None,
                byte if byte.is_ascii_alphabetic() && depth == 0 => {
                    in_values = is_any(token, &["values"]);
                    // From here on, constants name output columns or must match other expressions.
                    replacing &= !is_any(token, &["order", "group", "conflict"]);
                }
                _ => {}
            }
            shape.text.push_str(token);
            previous = token;
        }
        Some(shape)
    }

    fn push_literal(&mut self, token: &str) -> Option<()> {
        let (ty, value) = match token {
            // A minus sign would give these a narrower type.
            _ if matches!(
                token.trim_start_matches('0'),
                "2147483648" | "9223372036854775808"
            ) =>
            {
                return None;
            }
            _ if token.starts_with('\'') => {
                (None, token[1..token.len() - 1].replace("''", "'").into())
            }
            // A short exponent can stand for a number that takes long to compute.
            _ if token.contains(['e', 'E']) => return None,
            _ => number_literal(token)
                .ok()
                .map(|(ty, value)| (Some(ty), value))?,
        };
        self.types.push(ty);
        self.values.push(value);
        write!(self.text, " ${}", self.values.len()).ok()
    }
}

/// The places of the statements that are not blank, without their semicolons.
fn split(sql: &str) -> Option<Vec<Range<usize>>> {
    if sql.len() > CACHED_TEXT_BYTES_MAX {
        return None;
    }
    let mut ranges = Vec::new();
    let mut start = 0;
    let mut end = 0;
    while end < sql.len() {
        if sql.as_bytes()[end] == b';' {
            ranges.push(start..end);
            start = end + 1;
            end = start;
        } else {
            end += token_length(&sql.as_bytes()[end..])?;
        }
    }
    ranges.push(start..end);
    ranges.retain(|range| !sql[range.clone()].trim_ascii().is_empty());
    Some(ranges)
}

fn first_token(sql: &str) -> Option<&str> {
    let start = Some(sql.trim_ascii_start()).filter(|start| !start.is_empty())?;
    Some(&start[..token_length(start.as_bytes())?])
}

fn is_any(token: &str, words: &[&str]) -> bool {
    words.iter().any(|word| token.eq_ignore_ascii_case(word))
}

/// The length of the first token, or `None` if the statement needs the real tokenizer.
fn token_length(text: &[u8]) -> Option<usize> {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | 0x80..);
    match text {
        [b' ' | b'\n' | b'\t', ..] => Some(text.len() - text.trim_ascii_start().len()),
        [b'$' | b';', ..] | [b'-', b'-', ..] | [b'/', b'*', ..] => None,
        [quote @ (b'\'' | b'"'), ..] => {
            let mut end = 0;
            while text.get(end) == Some(quote) {
                end += 2 + text[end + 1..].iter().position(|byte| byte == quote)?;
            }
            (!text[..end].contains(&b'\\')).then_some(end)
        }
        _ => {
            let length = text.iter().take_while(|byte| is_word(byte)).count().max(1);
            let has_signed_exponent =
                matches!(text[..length], [b'0'..=b'9' | b'.', .., b'e' | b'E']);
            (!has_signed_exponent).then_some(length)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_operands_and_row_items_become_parameters() {
        for (sql, expected) in [
            (
                "update t set a=a+-5 where b='it''s';",
                Some("update t set a=a+- $1 where b= $2"),
            ),
            (
                "insert into t values (1,'x'::char(2),f(3))",
                Some("insert into t values ( $1,'x'::char(2),f(3))"),
            ),
            (
                "select 1, \"a=1 \" from t where d=date '2000-01-01' order by -1",
                Some("select 1, \"a=1 \" from t where d=date '2000-01-01' order by -1"),
            ),
            ("select -2147483648", Some("select -2147483648")),
            ("set a=1", Some("set a=1")),
            ("select 1 + 2 into t", None),
            ("select 1e-5", None),
            ("select 1; select 2", None),
            ("select e'\\' = 1 '", None),
            ("select 1 -- = 2", None),
        ] {
            assert_eq!(Shape::of(sql).map(|shape| shape.text).as_deref(), expected);
        }
    }

    #[test]
    fn a_query_is_split_only_at_the_ends_of_statements() {
        let texts = |sql: &str| {
            let shapes = Shape::of_query(sql)?.into_iter();
            let describe = |(range, shape): (_, Shape)| format!("{range:?}{}", shape.text);
            Some(Vec::from_iter(shapes.map(describe)))
        };
        assert_eq!(
            texts("begin; update t set a=';' where \";\"=1;; ").unwrap(),
            ["0..5begin", "6..37 update t set a= $1 where \";\"= $2"]
        );
        for sql in [
            "create rule r as on insert to t do (select 1; select 2)",
            "select $$;$$; select 2",
            "select 1; -- ; select 2",
            "select 1; select '",
            "; select 1",
            " ; ",
        ] {
            assert_eq!(texts(sql), None, "{sql}");
        }
    }

    #[test]
    fn the_parser_splits_any_such_query_alike() {
        const FRAGMENTS: [&str; 10] =
            [";select ", ";", "'", "\"", "\n", "-", "$$", "é", "\\", " e"];
        let count_statements = |sql: &str| sql_syntax::parse(sql).ok().map(|trees| trees.len());
        let mut split_queries = 0;
        // Each digit chooses a fragment.
        for number in 0..10_000 {
            let digits = format!("{number:04}").into_bytes().into_iter();
            let tail = String::from_iter(digits.map(|digit| FRAGMENTS[usize::from(digit - b'0')]));
            let sql = format!("select {tail};select 1");
            let Some(shapes) = Shape::of_query(&sql) else {
                continue;
            };
            let is_one_statement =
                |(_, shape): &(_, Shape)| count_statements(&shape.text) == Some(1);
            if shapes.iter().all(is_one_statement) {
                assert_eq!(count_statements(&sql), Some(shapes.len()), "{sql}");
                split_queries += 1;
            }
        }
        assert!(split_queries > 100);
    }
}
