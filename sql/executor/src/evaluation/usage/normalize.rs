//! Takes the constants and comments out of a statement, since either may hold a secret.

use std::fmt::Write;
use std::hash::{DefaultHasher, Hasher};
use std::iter::Peekable;
use std::ops::Range;

/// Longer text is cut. The identifier still covers all of it.
const TEXT_BYTES_MAX: usize = 4096;

/// Returns an identifier that ignores constants, spacing and the case of keywords, and the text
/// with a parameter for each constant.
pub fn normalize(sql: &str) -> (i64, String) {
    let parameters = sql_syntax::tokens(sql)
        .filter_map(|token| sql[token].strip_prefix('$')?.parse::<u32>().ok());
    let mut number = u64::from(parameters.max().unwrap_or(0));
    let mut tokens = sql_syntax::tokens(sql).peekable();
    let mut hasher = DefaultHasher::new();
    let mut text = String::new();
    let mut place = Place::default();
    let mut end = 0;
    while let Some(token) = tokens.next() {
        let word = &sql[token.clone()];
        if word == ";" {
            continue;
        }
        let gap = &sql[end..token.start];
        let is_constant = place.is_constant(word, &sql[token.end..]);
        end = if is_constant {
            skip_constant(sql, token.clone(), &mut tokens)
        } else {
            token.end
        };
        match word.as_bytes()[0] {
            first if is_constant || first == b'$' => hasher.write_u8(b'$'),
            b'"' => hasher.write(word.as_bytes()),
            _ => word
                .bytes()
                .for_each(|byte| hasher.write_u8(byte.to_ascii_lowercase())),
        }
        hasher.write_u8(0);
        if text.len() < TEXT_BYTES_MAX {
            text.push_str(if text.is_empty() {
                ""
            } else if gap.trim_ascii().is_empty() {
                gap
            } else {
                " "
            });
            number += u64::from(is_constant);
            _ = if is_constant {
                write!(text, "${number}")
            } else {
                text.write_str(word)
            };
        }
        place.advance(word, is_constant);
    }
    (
        hasher.finish() as i64,
        text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned(),
    )
}

/// What the preceding tokens imply about the next one.
#[derive(Default)]
struct Place<'a> {
    first: &'a str,
    previous: &'a str,
    /// In `ORDER BY` or `GROUP BY`, where a number alone is the position of a column.
    lists_positions: bool,
    /// After the name in `SET`, where a bare word is a value too.
    lists_values: bool,
}

impl<'a> Place<'a> {
    fn is_constant(&self, word: &str, rest: &str) -> bool {
        let is_before_digit = rest.starts_with(|next: char| next.is_ascii_digit());
        match word.as_bytes() {
            [b'0'..=b'9', ..] => !self.is_position(word, rest),
            [b'\'', ..] | [b'e' | b'E', b'\'', ..] => true,
            [b'$', second, ..] => !second.is_ascii_digit(),
            b"." => is_before_digit,
            b"-" => is_before_digit && matches!(self.previous, "=" | "<" | ">" | "(" | ","),
            _ => self.lists_values && word != ",",
        }
    }

    fn is_position(&self, word: &str, rest: &str) -> bool {
        let is_alone = rest
            .trim_ascii_start()
            .bytes()
            .next()
            .is_none_or(|next| next.is_ascii_alphabetic() || b",);".contains(&next));
        self.lists_positions && is_any(self.previous, &["by", ","]) && word.len() <= 2 && is_alone
    }

    fn advance(&mut self, word: &'a str, is_constant: bool) {
        if self.first.is_empty() {
            self.first = word;
        }
        self.lists_values |= is_any(self.first, &["set"]) && is_any(word, &["to", "="]);
        self.lists_positions = is_any(word, &["by"]) && is_any(self.previous, &["order", "group"])
            || self.lists_positions && !is_any(word, &["(", ")", "[", "select", "values"]);
        self.previous = if is_constant { "$" } else { word };
    }
}

fn is_any(word: &str, choices: &[&str]) -> bool {
    choices
        .iter()
        .any(|choice| word.eq_ignore_ascii_case(choice))
}

/// Consumes the other tokens of a constant such as `-1.5e-3` or `'it''s'`, and returns its end.
fn skip_constant(
    sql: &str,
    mut last: Range<usize>,
    tokens: &mut Peekable<impl Iterator<Item = Range<usize>>>,
) -> usize {
    let is_number = sql[last.clone()]
        .starts_with(|first: char| first.is_ascii_digit() || matches!(first, '.' | '-'));
    let continues = |last: &Range<usize>, next: &Range<usize>| {
        let before = sql.as_bytes()[last.end - 1];
        let first = sql.as_bytes()[next.start];
        let is_in_number = match first {
            b'+' | b'-' => matches!(before, b'e' | b'E'),
            b'e' | b'E' => before == b'.',
            _ => first == b'.' || first.is_ascii_digit(),
        };
        next.start == last.end
            && if is_number {
                is_in_number
            } else {
                first == before && matches!(first, b'\'' | b'"')
            }
    };
    while let Some(next) = tokens.next_if(|next| continues(&last, next)) {
        last = next;
    }
    last.end
}

#[cfg(test)]
mod tests {
    use rand::prelude::*;

    use super::*;

    #[test]
    fn constants_and_comments_are_removed() {
        for (sql, expected) in [
            (
                " select a-1, -1.5e-3, .5 from t where b = 'it''s';",
                "select a-$1, $2, $3 from t where b = $4",
            ),
            (
                "select $2, E'\\'x', $q$ 'x $q$ /* x */ from \"a\"\"1\" -- x",
                "select $2, $3, $4 from \"a\"\"1\"",
            ),
            (
                "select a, b from t group by 1, 2 order by 2 desc, 1 + f(3, 4) limit 5",
                "select a, b from t group by 1, 2 order by 2 desc, $1 + f($2, $3) limit $4",
            ),
            ("CREATE ROLE r PASSWORD 'x'", "CREATE ROLE r PASSWORD $1"),
            ("set app.key to x, \"y\"", "set app.key to $1, $2"),
        ] {
            assert_eq!(normalize(sql).1, expected);
        }
    }

    #[test]
    fn the_identifier_depends_only_on_the_structure() {
        let id = |sql| normalize(sql).0;
        assert_eq!(
            id("SELECT a FROM t WHERE b = 'x'"),
            id("select a\nfrom t where b=$1")
        );
        assert_ne!(id("select \"a\" from t"), id("select \"A\" from t"));
        assert_ne!(
            id("select a, b from t order by 1"),
            id("select a, b from t order by 2")
        );
    }

    #[test]
    fn random_text_keeps_no_secret() {
        let parts = [
            "'secret'",
            "E'secret\\''",
            "$a$secret$a$",
            "/*secret*/",
            "--secret\n",
            " ",
            "1",
            "1e",
            ".",
            "-",
            "é",
            "order by ",
            ",",
            "(",
        ];
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            let sql: String = (0..8)
                .map(|_| *parts.choose(&mut rng).unwrap())
                .flat_map(|part| [part, " "])
                .collect();
            assert!(!normalize(&sql).1.contains("secret"), "{sql}");
            let joined = sql.replace(' ', "");
            let cut = &joined[..joined.floor_char_boundary(rng.random_range(0..40))];
            assert!(normalize(cut).1.len() <= 3 * cut.len(), "{cut}");
        }
    }
}
