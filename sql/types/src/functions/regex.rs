//! PostgreSQL's regular expressions, translated for `regex-automata`, which searches in linear
//! time.
//!
//! PostgreSQL picks the longest match, while the library picks the first alternative that matches.
//! So the library only finds where a match starts, and `submatch` does the rest. A pattern with
//! lookahead or lookbehind goes to `lookaround` instead.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::fmt::Display;
use std::rc::Rc;
use std::str::Chars;

use regex_automata::{Input, meta};

use super::lookaround::{Lookaround, OPENERS};
use super::submatch::{Captures, Submatcher};
use crate::error::{ensure, error};
use crate::internal::{Env, Error, Result};

const CACHED_PER_THREAD: usize = 16;
const MAX_PATTERN_BYTES: usize = 32 << 10;
pub(super) const MAX_AUTOMATON_BYTES: usize = 2 << 20;
const MAX_GROUPS: usize = 100;

thread_local! {
    static CACHE: RefCell<VecDeque<Rc<Regex>>> = RefCell::default();
}

pub(super) struct Regex {
    pattern: String,
    flags: String,
    translation: Translation,
    matcher: Matcher,
    submatcher: OnceCell<Result<Submatcher>>,
}

enum Matcher {
    Library(meta::Regex),
    /// Only tests whether there is a match.
    Lookaround(Lookaround),
}

impl Matcher {
    fn new(translation: &Translation) -> Result<Self> {
        if translation
            .tokens
            .iter()
            .any(|token| OPENERS.contains(&token.as_str()))
        {
            return Lookaround::new(translation.mode(), &translation.tokens).map(Self::Lookaround);
        }
        let regex = translation.compile()?;
        ensure!(
            regex.captures_len() <= MAX_GROUPS + 1,
            PROGRAM_LIMIT_EXCEEDED,
            "regular expression has more than {MAX_GROUPS} groups"
        );
        Ok(Self::Library(regex))
    }
}

pub(super) fn invalid(reason: impl Display) -> Error {
    error!(
        INVALID_REGULAR_EXPRESSION,
        "invalid regular expression: {reason}"
    )
}

pub(super) fn too_complex() -> Error {
    invalid("regular expression is too complex")
}

pub(super) fn unsupported(feature: impl Display) -> Error {
    Error::unsupported(format_args!("{feature} in a regular expression"))
}

impl Regex {
    pub(super) fn cached(pattern: &str, flags: &str) -> Result<Rc<Regex>> {
        CACHE.with_borrow_mut(|cache| {
            if let Some(regex) = cache
                .iter()
                .find(|regex| regex.pattern == pattern && regex.flags == flags)
            {
                return Ok(regex.clone());
            }
            let translation = Translation::new(pattern, flags)?;
            let matcher = Matcher::new(&translation)?;
            cache.truncate(CACHED_PER_THREAD - 1);
            cache.push_front(Rc::new(Regex {
                pattern: pattern.into(),
                flags: flags.into(),
                translation,
                matcher,
                submatcher: OnceCell::new(),
            }));
            Ok(cache[0].clone())
        })
    }

    pub(super) fn is_match(&self, text: &str, env: &dyn Env) -> Result<bool> {
        match &self.matcher {
            Matcher::Library(regex) => Ok(regex.is_match(text)),
            Matcher::Lookaround(regex) => regex.is_match(text, env),
        }
    }

    /// The first match, or all of them with the `g` flag.
    pub(super) fn matches(
        &self,
        text: &str,
        env: &dyn Env,
    ) -> impl Iterator<Item = Result<Captures>> {
        let mut next = Some(0);
        std::iter::from_fn(move || {
            let from = next.take()?;
            let Matcher::Library(regex) = &self.matcher else {
                return Some(Err(Error::unsupported(
                    "extracting, counting or replacing the matches of a pattern with lookaround",
                )));
            };
            let start = regex.search(&Input::new(text).range(from..))?.start();
            let found = self.captures(text, start, env);
            if let Ok([Some(span), ..]) = found.as_deref()
                && self.flags.contains('g')
            {
                next = if span.is_empty() {
                    text[start..]
                        .chars()
                        .next()
                        .map(|skipped| start + skipped.len_utf8())
                } else {
                    Some(span.end)
                };
            }
            Some(found)
        })
    }

    fn captures(&self, text: &str, start: usize, env: &dyn Env) -> Result<Captures> {
        env.check_interrupt()?;
        let submatcher = self
            .submatcher
            .get_or_init(|| Submatcher::new(self.translation.mode(), &self.translation.tokens));
        submatcher
            .as_ref()
            .map_err(Error::clone)?
            .captures(text, start, env)
    }
}

#[derive(Default)]
struct Translation {
    /// Atoms, quantifiers, parentheses and bars in the library's syntax.
    tokens: Vec<String>,
    ignore_case: bool,
    multiline: bool,
}

impl Translation {
    fn new(pattern: &str, flags: &str) -> Result<Self> {
        ensure!(
            pattern.len() <= MAX_PATTERN_BYTES,
            PROGRAM_LIMIT_EXCEEDED,
            "regular expression is longer than {MAX_PATTERN_BYTES} bytes"
        );
        let embedded = pattern
            .strip_prefix("(?")
            .and_then(|rest| rest.split_once(')'));
        let (embedded, pattern) = embedded
            .filter(|(flags, _)| flags.bytes().all(|byte| byte.is_ascii_lowercase()))
            .unwrap_or(("", pattern));
        let mut this = Self::default();
        for flag in flags.chars().chain(embedded.chars()) {
            match flag {
                'g' => {}
                'i' | 'c' => this.ignore_case = flag == 'i',
                'n' | 'm' | 's' => this.multiline = flag != 's',
                'b' | 'e' | 'p' | 'q' | 't' | 'w' | 'x' => {
                    return Err(unsupported(format_args!("option {flag}")));
                }
                _ => {
                    return Err(error!(
                        INVALID_PARAMETER_VALUE,
                        "invalid regular expression option: \"{flag}\""
                    ));
                }
            }
        }
        let mut chars = pattern.chars();
        while let Some(next) = chars.next() {
            let piece = this.piece(next, &mut chars)?;
            this.tokens.push(piece);
        }
        Ok(this)
    }

    fn mode(&self) -> &'static str {
        if self.multiline { "(?m)" } else { "(?s)" }
    }

    fn compile(&self) -> Result<meta::Regex> {
        let config = meta::Config::new().nfa_size_limit(Some(MAX_AUTOMATON_BYTES));
        meta::Builder::new()
            .configure(config)
            .build(&[self.mode(), &self.tokens.concat()].concat())
            .map_err(|cause| {
                match cause.syntax_error() {
                    // The earlier lines quote the translation, which the user did not write.
                    Some(syntax) => invalid(
                        syntax
                            .to_string()
                            .lines()
                            .last()
                            .unwrap_or("")
                            .trim_start_matches("error: "),
                    ),
                    None => too_complex(),
                }
            })
    }

    fn piece(&self, next: char, chars: &mut Chars) -> Result<String> {
        Ok(match next {
            '\\' => self.escape(chars)?,
            '[' => self.bracket(chars)?,
            '(' if eat(chars, "?:") => "(?:".into(),
            '(' if let Some(opener) = OPENERS.iter().find(|opener| eat(chars, &opener[1..])) => {
                (*opener).into()
            }
            '(' if eat(chars, "?") => return Err(unsupported("this use of (?")),
            '*' | '+' | '?' => self.quantifier(next.into(), chars)?,
            '{' if chars.as_str().starts_with(|c: char| c.is_ascii_digit()) => {
                let (bounds, rest) = chars
                    .as_str()
                    .split_once('}')
                    .ok_or_else(|| invalid("braces {} not balanced"))?;
                *chars = rest.chars();
                self.quantifier(format!("{{{bounds}}}"), chars)?
            }
            '|' | '(' | ')' | '.' | '^' | '$' => next.into(),
            _ => self.range(next, next),
        })
    }

    fn quantifier(&self, text: String, chars: &mut Chars) -> Result<String> {
        if self
            .tokens
            .last()
            .is_none_or(|last| last.ends_with(['*', '+', '?', '}', '^', '$']))
        {
            return Err(invalid("quantifier operand invalid"));
        }
        Ok(text + if eat(chars, "?") { "?" } else { "" })
    }

    /// A class of characters. Case is folded here, because the library would fold non-ASCII letters
    /// too.
    fn range(&self, first: char, last: char) -> String {
        let letters = (first..=last.min('z'))
            .filter(|letter| self.ignore_case && letter.is_ascii_alphabetic());
        let other_case: String = letters
            .flat_map(|letter| [letter.to_ascii_lowercase(), letter.to_ascii_uppercase()])
            .collect();
        format!(
            "[{}-{}{other_case}]",
            first.escape_unicode(),
            last.escape_unicode()
        )
    }

    fn escape(&self, chars: &mut Chars) -> Result<String> {
        const CONSTRAINTS: [(&str, &str); 6] = [
            ("A", r"\A"),
            ("Z", r"\z"),
            ("y", r"\b"),
            ("Y", r"\B"),
            ("m", r"\<"),
            ("M", r"\>"),
        ];
        if let Some((_, constraint)) = CONSTRAINTS.iter().find(|(letter, _)| eat(chars, letter)) {
            return Ok(format!("(?-u:{constraint})"));
        }
        class_escape(chars).map_or_else(
            || character_escape(chars).map(|literal| self.range(literal, literal)),
            Ok,
        )
    }

    fn bracket(&self, chars: &mut Chars) -> Result<String> {
        let negation = match (eat(chars, "^"), self.multiline) {
            (false, _) => "",
            (true, false) => "^",
            (true, true) => "^\n",
        };
        let mut items = self.bracket_item(chars)?;
        while !eat(chars, "]") {
            items += &self.bracket_item(chars)?;
        }
        Ok(format!("[{negation}{items}]"))
    }

    fn bracket_item(&self, chars: &mut Chars) -> Result<String> {
        const CLASSES: &str =
            "alnum alpha ascii blank cntrl digit graph lower print punct space upper word xdigit";
        let plain = |chars: &mut Chars| {
            chars
                .next()
                .ok_or_else(|| invalid("brackets [] not balanced"))
        };
        if eat(chars, "[:") {
            let name = CLASSES
                .split(' ')
                .find(|name| eat(chars, &format!("{name}:]")))
                .ok_or_else(|| invalid("invalid character class"))?;
            return Ok(format!(
                "[:{}:]",
                if self.ignore_case && matches!(name, "lower" | "upper") {
                    "alpha"
                } else {
                    name
                }
            ));
        } else if eat(chars, "[.") || eat(chars, "[=") {
            return Err(unsupported("a collating element"));
        }
        let is_escaped = eat(chars, "\\");
        if is_escaped && let Some(class) = class_escape(chars) {
            return Ok(class);
        }
        let first = if is_escaped {
            character_escape(chars)?
        } else {
            plain(chars)?
        };
        if chars.as_str().starts_with("-]") || !eat(chars, "-") {
            return Ok(self.range(first, first));
        }
        Ok(self.range(
            first,
            if eat(chars, "\\") {
                character_escape(chars)?
            } else {
                plain(chars)?
            },
        ))
    }
}

fn eat(chars: &mut Chars, prefix: &str) -> bool {
    chars
        .as_str()
        .strip_prefix(prefix)
        .inspect(|rest| *chars = rest.chars())
        .is_some()
}

fn class_escape(chars: &mut Chars) -> Option<String> {
    let classes = [
        ("d", "digit"),
        ("s", "space"),
        ("w", "word"),
        ("D", "^digit"),
        ("S", "^space"),
        ("W", "^word"),
    ];
    classes
        .iter()
        .find(|(letter, _)| eat(chars, letter))
        .map(|(_, name)| format!("[[:{name}:]]"))
}

fn character_escape(chars: &mut Chars) -> Result<char> {
    let character = match chars.next() {
        Some('b') => Some('\x08'),
        Some('f') => Some('\x0c'),
        Some('n') => Some('\n'),
        Some('r') => Some('\r'),
        Some('t') => Some('\t'),
        Some('v') => Some('\x0b'),
        Some(kind @ ('x' | 'u')) => {
            let count = if kind == 'u' {
                4
            } else {
                chars.clone().take_while(char::is_ascii_hexdigit).count()
            };
            u32::from_str_radix(&chars.take(count).collect::<String>(), 16)
                .ok()
                .and_then(char::from_u32)
        }
        Some(other @ ('0'..='9' | 'a' | 'B' | 'c' | 'e' | 'U')) => {
            return Err(unsupported(format_args!("\\{other}")));
        }
        other => other.filter(|literal| !literal.is_ascii_alphabetic()),
    };
    character.ok_or_else(|| invalid("invalid escape \\ sequence"))
}
