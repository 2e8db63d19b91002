//! Tab completion of commands, options and keys, and inline hints for the remaining arguments.

use super::argument::{remaining, synopsis, tokens_next};
use super::catalog::Catalog;
use super::session::Session;
use crate::reply::{number, parts, text};
use rustyline::completion::Completer;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::validate::Validator;
use rustyline::{Context, Helper};
use std::borrow::Cow;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};
use wire::{Value, split_words};

/// Maximum number of keys offered.
const KEYS_MAX: usize = 50;
/// The `COUNT` of each `SCAN` call.
const SCAN_COUNT: &str = "1000";
/// Time limit for key completion.
const SCAN_TIME_MAX: Duration = Duration::from_millis(200);

/// Supplies completions and hints to the line editor.
pub(super) struct CommandCompleter {
    pub(super) session: Rc<RefCell<Session>>,
    pub(super) catalog: Rc<Catalog>,
}

/// A partially typed line.
#[derive(Debug, PartialEq, Eq)]
struct Typed {
    /// The complete arguments before the cursor.
    before: Vec<String>,
    /// Offset and text of the argument under the cursor.
    start: usize,
    current: String,
}

impl Typed {
    /// Returns `None` for client-side commands and lines that cannot be tokenized.
    fn read(line: &str) -> Option<Typed> {
        let mut start = 0;
        let mut quote = None;
        for (at, char) in line.char_indices() {
            match quote {
                Some(open) if char == open => quote = None,
                Some(_) => {}
                None if matches!(char, '"' | '\'') => quote = Some(char),
                None if char.is_ascii_whitespace() => start = at + 1,
                None => {}
            }
        }
        let words = split_words(&line.as_bytes()[..start])?;
        let mut before: Vec<String> = words
            .iter()
            .map(|word| String::from_utf8_lossy(word).into_owned())
            .collect();
        if before.first().is_some_and(|first| first == "\\watch") {
            before.drain(..before.len().min(2));
        }
        if before.iter().any(|word| word == "|") {
            return None;
        }
        Some(Typed {
            before,
            start,
            current: line[start..].trim_start_matches(['"', '\'']).to_owned(),
        })
    }
}

impl CommandCompleter {
    fn candidates(&self, typed: &Typed) -> Vec<String> {
        let Typed {
            before, current, ..
        } = typed;
        let names = self.catalog.names(before, current);
        let Some((entry, count)) = self.catalog.find(before).filter(|_| names.is_empty()) else {
            return names
                .into_iter()
                .map(|name| match_case(current, name))
                .collect();
        };
        if entry.is_key_at(before.len()) {
            return self.keys(current);
        }
        let left = remaining(&entry.arguments, &before[count..]);
        let begins = |token: &&str| {
            token
                .get(..current.len())
                .is_some_and(|prefix| prefix.eq_ignore_ascii_case(current))
        };
        tokens_next(&left)
            .into_iter()
            .filter(begins)
            .map(|token| match_case(current, token))
            .collect()
    }

    /// Returns the keys with this prefix that are found within the time limit.
    fn keys(&self, prefix: &str) -> Vec<String> {
        let pattern = prefix_pattern(prefix);
        let began = Instant::now();
        let mut session = self.session.borrow_mut();
        let mut keys = Vec::new();
        let mut cursor = "0".to_owned();
        while keys.len() < KEYS_MAX && began.elapsed() < SCAN_TIME_MAX {
            let Some(reply) =
                session.query(&["SCAN", &cursor, "MATCH", &pattern, "COUNT", SCAN_COUNT])
            else {
                break;
            };
            let [next, found] = parts(&reply) else { break };
            keys.extend(parts(found).iter().filter_map(|key| {
                if let Value::Bulk(key) = key {
                    Some(quote_key(key))
                } else {
                    None
                }
            }));
            match number(next) {
                Some(0) | None => break,
                Some(_) => cursor = text(next).unwrap_or_default(),
            }
        }
        keys.sort();
        keys.dedup();
        keys.truncate(KEYS_MAX);
        keys
    }

    fn argument_hint(&self, line: &str) -> Option<String> {
        let typed = Typed::read(line)?;
        let mut words = typed.before;
        let is_between = typed.current.is_empty();
        words.extend(Some(typed.current).filter(|current| !current.is_empty()));
        let (entry, count) = self.catalog.find(&words)?;
        let hint = synopsis(&remaining(&entry.arguments, &words[count..]));
        (!hint.is_empty()).then(|| if is_between { hint } else { format!(" {hint}") })
    }
}

/// Uses upper case unless the user is typing in lower case.
fn match_case(typed: &str, name: &str) -> String {
    if typed.chars().any(|char| char.is_ascii_lowercase()) {
        name.to_lowercase()
    } else {
        name.to_uppercase()
    }
}

/// Builds a `SCAN` pattern, escaping glob characters in the prefix.
fn prefix_pattern(prefix: &str) -> String {
    let escaped = prefix.chars().flat_map(|char| {
        matches!(char, '*' | '?' | '[' | ']' | '\\')
            .then_some('\\')
            .into_iter()
            .chain([char])
    });
    escaped.chain(['*']).collect()
}

/// Quotes a key for the prompt.
fn quote_key(key: &[u8]) -> String {
    let is_plain = |text: &&str| {
        !text.is_empty()
            && !text
                .chars()
                .any(|char| char.is_whitespace() || char.is_control() || "\"'|".contains(char))
    };
    match std::str::from_utf8(key).ok().filter(is_plain) {
        Some(text) => text.to_owned(),
        None => format!("\"{}\"", key.escape_ascii()),
    }
}

impl Helper for CommandCompleter {}
impl Validator for CommandCompleter {}

impl Completer for CommandCompleter {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        pos: usize,
        _: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let Some(typed) = Typed::read(&line[..pos]) else {
            return Ok((pos, Vec::new()));
        };
        Ok((typed.start, self.candidates(&typed)))
    }
}

/// A hint that is displayed but never inserted.
pub(super) struct ArgumentHint(String);

impl Hint for ArgumentHint {
    fn display(&self) -> &str {
        &self.0
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for CommandCompleter {
    type Hint = ArgumentHint;

    fn hint(&self, line: &str, pos: usize, _: &Context<'_>) -> Option<ArgumentHint> {
        if pos < line.len() {
            None
        } else {
            self.argument_hint(line).map(ArgumentHint)
        }
    }
}

impl Highlighter for CommandCompleter {
    /// Dims the hint even under `NO_COLOR`, to distinguish it from the input.
    fn highlight_hint<'h>(&self, hint: &'h str) -> Cow<'h, str> {
        Cow::Owned(format!("\x1b[2m{hint}\x1b[0m"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: &str, before: &[&str], start: usize, current: &str) {
        let before = before.iter().map(|word| (*word).to_owned()).collect();
        assert_eq!(
            Typed::read(line),
            Some(Typed {
                before,
                start,
                current: current.to_owned()
            }),
            "{line}"
        );
    }

    #[test]
    fn finds_argument_under_cursor() {
        check("", &[], 0, "");
        check("ge", &[], 0, "ge");
        check("GET  us", &["GET"], 5, "us");
        check("GET \"a b", &["GET"], 4, "a b");
        check("\\watch 1s GET ", &["GET"], 14, "");
        assert_eq!(Typed::read("GET k | so"), None);
    }

    #[test]
    fn completed_keys_are_quoted_and_escaped() {
        assert_eq!(
            [
                quote_key(b"user:1"),
                quote_key(b"a b"),
                quote_key(b"\xff\"")
            ],
            ["user:1", "\"a b\"", "\"\\xff\\\"\""]
        );
        for key in [&b"a b"[..], b"\xff\"'\n", b""] {
            assert_eq!(
                split_words(quote_key(key).as_bytes()),
                Some(vec![key.to_vec()])
            );
        }
        assert_eq!(prefix_pattern("a*[b"), "a\\*\\[b*");
    }
}
