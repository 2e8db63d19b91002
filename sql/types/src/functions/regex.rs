//! PostgreSQL's regular expressions, translated for `regex-automata`, which searches in linear
//! time.
//!
//! PostgreSQL picks the longest match, while the library picks the first alternative that matches.
//! So the library only finds where a match starts, and `submatch` does the rest. For a pattern with
//! lookahead, lookbehind or back references, `lookaround` and `backtrack` replace the library.

use std::cell::{OnceCell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::fmt::Display;
use std::rc::Rc;
use std::str::Chars;

use regex_automata::{Input, meta};

use super::backtrack::Backtracker;
use super::lookaround::{Lookaround, OPENERS, back_reference};
use super::posix_syntax::{Syntax, to_advanced};
use super::submatch::{Captures, Submatcher};
use crate::error::{ensure, error};
use crate::{Env, Error, Letters, Result};

const CACHED_PER_THREAD: usize = 16;
const MAX_PATTERN_BYTES: usize = 32 << 10;
pub(super) const MAX_AUTOMATON_BYTES: usize = 2 << 20;
const MAX_GROUPS: usize = 100;
/// The automata of more would be too large, so they are restricted to the characters of one text.
const UNICODE_CLASSES_MAX: usize = 8;
/// The named classes, and what each has beyond ASCII.
const CLASSES: [(&str, &str); 14] = [
    ("alnum", r"\p{Alphabetic}\p{Nd}"),
    ("alpha", r"\p{Alphabetic}\p{Nd}"),
    ("ascii", ""),
    ("blank", r"\p{Zs}--[\xa0\u2007\u202f]"),
    ("cntrl", r"\p{Cc}"),
    ("digit", ""),
    ("graph", r"^\p{Cc}\p{Cn}\p{Z}"),
    ("lower", r"\p{Lowercase}"),
    ("print", r"^\p{Cc}\p{Cn}"),
    ("punct", r"\p{P}\p{S}"),
    ("space", r"\p{Z}--[\xa0\u2007\u202f]"),
    ("upper", r"\p{Uppercase}"),
    ("word", r"\p{Alphabetic}\p{Nd}"),
    ("xdigit", ""),
];
/// The classes that ICU defines otherwise.
const ICU_CLASSES: [(&str, &str); 10] = [
    ("alnum", r"\p{L}\p{Nd}"),
    ("alpha", r"\p{L}"),
    ("digit", r"\p{Nd}"),
    ("graph", r"^\p{Cc}\p{Cf}\p{Cn}\p{Z}"),
    ("lower", r"\p{Ll}"),
    ("print", r"^\p{C}"),
    ("punct", r"\p{P}"),
    ("space", r"\p{Z}\x85"),
    ("upper", r"\p{Lu}"),
    ("word", r"\p{L}\p{Nd}"),
];

thread_local! {
    static CACHE: RefCell<VecDeque<Rc<Regex>>> = RefCell::default();
}

pub(crate) struct Regex {
    pattern: String,
    flags: String,
    translation: Translation,
    matcher: Matcher,
    submatcher: OnceCell<Result<Submatcher>>,
}

enum Matcher {
    Library(meta::Regex),
    Lookaround(Lookaround),
}

impl Matcher {
    fn new(translation: &Translation) -> Result<Self> {
        let tokens = &translation.tokens;
        ensure!(
            translation.groups <= MAX_GROUPS,
            PROGRAM_LIMIT_EXCEEDED,
            "regular expression has more than {MAX_GROUPS} groups"
        );
        let is_irregular =
            |token: &String| OPENERS.contains(&token.as_str()) || back_reference(token).is_some();
        // A DFA cannot find the boundaries of Unicode words.
        let is_boundary = |token: &String| token.starts_with("(?u:");
        if tokens
            .iter()
            .any(|token| is_irregular(token) || is_boundary(token))
        {
            return Lookaround::new(
                &translation.mode(),
                tokens,
                translation.ignore_case.then_some(translation.letters),
            )
            .map(Self::Lookaround);
        }
        translation.compile().map(Self::Library)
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
    /// The result can search only `text`, because classes of characters are compiled for as few
    /// as that needs.
    pub(crate) fn cached(
        pattern: &str,
        flags: &str,
        text: &str,
        letters: Letters,
    ) -> Result<Rc<Regex>> {
        // Unicode's classes are large, and only ICU's `punct` makes a difference to ASCII text.
        let has_icu_punct = matches!(letters, Letters::Icu(_)) && pattern.contains("[:punct:]");
        let letters = if text.is_ascii() && !has_icu_punct {
            Letters::Ascii
        } else {
            letters
        };
        CACHE.with_borrow_mut(|cache| {
            let is_wanted = |regex: &&Rc<Regex>| {
                let translation = &regex.translation;
                regex.pattern == pattern
                    && regex.flags == flags
                    && translation.letters == letters
                    && translation.alphabet.as_ref().is_none_or(|known| {
                        text.chars()
                            .all(|next| next.is_ascii() || known.contains(&next))
                    })
            };
            if let Some(regex) = cache.iter().find(is_wanted) {
                return Ok(regex.clone());
            }
            let mut translation = Translation::new(pattern, flags, letters, None)?;
            if translation.unicode_classes() > UNICODE_CLASSES_MAX {
                let alphabet = text.chars().filter(|next| !next.is_ascii()).collect();
                translation = Translation::new(pattern, flags, letters, Some(alphabet))?;
            }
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

    pub(super) fn ignores_case(&self) -> bool {
        self.translation.ignore_case
    }

    pub(crate) fn is_match(&self, text: &str, env: &dyn Env) -> Result<bool> {
        match &self.matcher {
            Matcher::Library(regex) => Ok(regex.is_match(text)),
            Matcher::Lookaround(regex) if regex.references().next().is_none() => {
                regex.is_match(text, env)
            }
            Matcher::Lookaround(_) => Ok(self.matches(text, 0, env).next().transpose()?.is_some()),
        }
    }

    /// The first match from a byte position on, or all of them with the `g` flag.
    pub(super) fn matches<'a>(
        &'a self,
        text: &'a str,
        from: usize,
        env: &'a dyn Env,
    ) -> impl Iterator<Item = Result<Captures>> {
        let mut next = Some(from);
        let mut backtracker = None;
        std::iter::from_fn(move || {
            let from = next.take()?;
            let found = match &self.matcher {
                Matcher::Library(regex) => {
                    let start = regex.search(&Input::new(text).range(from..))?.start();
                    self.captures(text, start, env)
                }
                Matcher::Lookaround(regex) => {
                    match backtracker.get_or_insert_with(|| Backtracker::new(regex, text, env)) {
                        Ok(backtracker) => self
                            .submatcher()
                            .and_then(|submatcher| backtracker.find(from, submatcher))
                            .transpose()?,
                        Err(error) => Err(error.clone()),
                    }
                }
            };
            if let Ok([Some(span), ..]) = found.as_deref()
                && self.flags.contains('g')
            {
                next = if span.is_empty() {
                    text[span.end..]
                        .chars()
                        .next()
                        .map(|skipped| span.end + skipped.len_utf8())
                } else {
                    Some(span.end)
                };
            }
            Some(found)
        })
    }

    fn captures(&self, text: &str, start: usize, env: &dyn Env) -> Result<Captures> {
        env.check_interrupt()?;
        self.submatcher()?.captures(text, start, env)
    }

    fn submatcher(&self) -> Result<&Submatcher> {
        let compile = || Submatcher::new(&self.translation.mode(), &self.translation.tokens);
        let compiled = self.submatcher.get_or_init(compile);
        compiled.as_ref().map_err(Error::clone)
    }
}

#[derive(Default)]
struct Translation {
    /// Atoms, quantifiers, parentheses and bars in the library's syntax.
    tokens: Vec<String>,
    ignore_case: bool,
    /// `^` and `$` also match at line breaks.
    has_line_anchors: bool,
    /// `.` and negated brackets do not match a line break.
    stops_at_lines: bool,
    /// White space and comments are ignored.
    is_expanded: bool,
    /// No character is special.
    is_literal: bool,
    /// Unless the syntax is the advanced one.
    posix: Option<Syntax>,
    groups: usize,
    letters: Letters,
    /// If present, the only characters beyond ASCII that the named classes can have.
    alphabet: Option<BTreeSet<char>>,
}

impl Translation {
    fn new(
        pattern: &str,
        flags: &str,
        letters: Letters,
        alphabet: Option<BTreeSet<char>>,
    ) -> Result<Self> {
        ensure!(
            pattern.len() <= MAX_PATTERN_BYTES,
            PROGRAM_LIMIT_EXCEEDED,
            "regular expression is longer than {MAX_PATTERN_BYTES} bytes"
        );
        let mut this = Self {
            letters,
            alphabet,
            ..Self::default()
        };
        for flag in flags.chars().filter(|flag| *flag != 'g') {
            // In PostgreSQL, only the embedded option `e` gives the extended syntax.
            let flag = if flag == 'e' { 'b' } else { flag };
            this.set_option(flag)?.ok_or_else(|| {
                error!(
                    INVALID_PARAMETER_VALUE,
                    "invalid regular expression option: \"{flag}\""
                )
            })?;
        }
        let mut chars = pattern.chars();
        this.is_literal = this.is_literal || eat(&mut chars, "***=");
        if !this.is_literal && eat(&mut chars, "***:") {
            this.posix = None;
        }
        if !this.is_literal && this.posix.is_none() {
            this.embedded_options(&mut chars)?;
        }
        let posix = this.posix.filter(|_| !this.is_literal);
        let rewritten = posix.map(|syntax| to_advanced(chars.as_str(), syntax));
        let mut chars = rewritten.as_deref().map_or(chars, str::chars);
        while let Some(next) = chars.next() {
            match next {
                _ if this.is_literal => this.tokens.push(this.range(next, next)),
                ' ' | '\t'..='\r' if this.is_expanded => {}
                '#' if this.is_expanded => _ = chars.find(|skipped| *skipped == '\n'),
                '(' if eat(&mut chars, "?#") => _ = chars.find(|skipped| *skipped == ')'),
                _ => {
                    let piece = this.piece(next, &mut chars)?;
                    this.groups += usize::from(piece == "(");
                    this.tokens.push(piece);
                }
            }
        }
        Ok(this)
    }

    fn embedded_options(&mut self, chars: &mut Chars) -> Result<()> {
        let options = chars.as_str().strip_prefix("(?");
        let Some(options) = options.filter(|rest| rest.starts_with(char::is_alphabetic)) else {
            return Ok(());
        };
        let unknown = || invalid("invalid embedded option");
        let (flags, rest) = options.split_once(')').ok_or_else(unknown)?;
        *chars = rest.chars();
        flags
            .chars()
            .try_for_each(|flag| self.set_option(flag)?.ok_or_else(unknown))
    }

    /// `None` if there is no such option.
    fn set_option(&mut self, flag: char) -> Result<Option<()>> {
        match flag {
            'i' | 'c' => self.ignore_case = flag == 'i',
            'n' | 'm' | 's' | 'p' | 'w' => {
                self.has_line_anchors = !matches!(flag, 's' | 'p');
                self.stops_at_lines = !matches!(flag, 's' | 'w');
            }
            'x' | 't' => self.is_expanded = flag == 'x',
            'q' => self.is_literal = true,
            'b' => self.posix = Some(Syntax::Basic),
            'e' => self.posix = Some(Syntax::Extended),
            _ => return Ok(None),
        }
        Ok(Some(()))
    }

    fn mode(&self) -> String {
        let flags = [
            (self.has_line_anchors, "(?m)"),
            (!self.stops_at_lines, "(?s)"),
            (self.ignore_case && self.letters != Letters::Ascii, "(?i)"),
        ];
        flags
            .iter()
            .filter(|(is_set, _)| *is_set)
            .map(|(_, flag)| *flag)
            .collect()
    }

    /// At least the number of Unicode classes in the automaton, in which a bound repeats what is
    /// before it.
    fn unicode_classes(&self) -> usize {
        self.tokens.iter().fold(0, |count: usize, token| {
            let bounds = token
                .strip_prefix('{')
                .unwrap_or_default()
                .split([',', '}']);
            let copies = bounds
                .filter_map(|bound| bound.parse().ok())
                .max()
                .unwrap_or(1);
            count
                .saturating_mul(copies)
                .saturating_add(token.matches("&&").count())
        })
    }

    /// A named class, as an item of a bracket expression.
    fn class(&self, name: &str) -> String {
        let is_icu = matches!(self.letters, Letters::Icu(_));
        let beyond_ascii = ICU_CLASSES
            .iter()
            .filter(|_| is_icu)
            .chain(&CLASSES)
            .find(|(own, _)| *own == name)
            .map_or("", |(_, others)| others);
        if self.letters == Letters::Ascii || beyond_ascii.is_empty() {
            return format!("[:{name}:]");
        }
        let alphabet = match &self.alphabet {
            Some(known) => known
                .iter()
                .flat_map(|next| next.escape_unicode())
                .collect(),
            None => "[:^ascii:]".to_owned(),
        };
        if is_icu && name == "punct" {
            // Symbols such as `+` are not in it.
            return format!("[[{beyond_ascii}]&&[[:ascii:]{alphabet}]]");
        }
        format!("[:{name}:][[{beyond_ascii}]&&[{alphabet}]]")
    }

    fn class_escape(&self, chars: &mut Chars) -> Option<String> {
        let classes = [("d", "D", "digit"), ("s", "S", "space"), ("w", "W", "word")];
        classes.iter().find_map(|(letter, negated, name)| {
            let negation = eat(chars, letter)
                .then_some("")
                .or_else(|| eat(chars, negated).then_some("^"))?;
            Some(format!("[{negation}{}]", self.class(name)))
        })
    }

    fn compile(&self) -> Result<meta::Regex> {
        let config = meta::Config::new().nfa_size_limit(Some(MAX_AUTOMATON_BYTES));
        meta::Builder::new()
            .configure(config)
            .build(&[self.mode(), self.tokens.concat()].concat())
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
            '[' if eat(chars, "[:<:]]") => self.escape(&mut "m".chars())?,
            '[' if eat(chars, "[:>:]]") => self.escape(&mut "M".chars())?,
            '[' => self.bracket(chars)?,
            '(' if eat(chars, "?:") => "(?:".into(),
            '(' if let Some(opener) = OPENERS.iter().find(|opener| eat(chars, &opener[1..])) => {
                (*opener).into()
            }
            '(' if eat(chars, "?") => return Err(invalid("quantifier operand invalid")),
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

    /// A class of characters. The case of ASCII letters is folded here, because the library would
    /// fold the others too.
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
            let is_unicode =
                self.letters != Letters::Ascii && !matches!(*constraint, r"\A" | r"\z");
            return Ok(format!(
                "(?{}u:{constraint})",
                if is_unicode { "" } else { "-" }
            ));
        }
        // Several digits are octal, unless there are that many groups.
        let rest = chars.as_str();
        let (digits, tail) = rest.split_at(rest.bytes().take_while(u8::is_ascii_digit).count());
        if !digits.starts_with('0')
            && digits
                .parse()
                .is_ok_and(|number: usize| number <= self.groups.max(9))
        {
            *chars = tail.chars();
            return Ok(format!("\\{digits}"));
        }
        self.class_escape(chars).map_or_else(
            || character_escape(chars).map(|literal| self.range(literal, literal)),
            Ok,
        )
    }

    fn bracket(&self, chars: &mut Chars) -> Result<String> {
        let negation = match (eat(chars, "^"), self.stops_at_lines) {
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
        let plain = |chars: &mut Chars| {
            chars
                .next()
                .ok_or_else(|| invalid("brackets [] not balanced"))
        };
        if eat(chars, "[:") {
            let (name, _) = CLASSES
                .iter()
                .find(|(name, _)| eat(chars, &format!("{name}:]")))
                .ok_or_else(|| invalid("invalid character class"))?;
            let has_both_cases = self.ignore_case && matches!(*name, "lower" | "upper");
            return Ok(self.class(if has_both_cases { "alpha" } else { name }));
        } else if let Some(closer) = [".", "="]
            .iter()
            .find(|mark| eat(chars, &format!("[{mark}")))
        {
            let element = plain(chars)?;
            if !eat(chars, &format!("{closer}]")) {
                return Err(unsupported("a named collating element"));
            }
            return Ok(self.range(element, element));
        }
        let is_escaped = eat(chars, "\\");
        if is_escaped && let Some(class) = self.class_escape(chars) {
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

fn character_escape(chars: &mut Chars) -> Result<char> {
    let character = match chars.next() {
        Some('a') => Some('\x07'),
        Some('b') => Some('\x08'),
        Some('B') => Some('\\'),
        Some('c') => chars.next().map(|letter| char::from(letter as u8 & 0x1f)),
        Some('e') => Some('\x1b'),
        Some('f') => Some('\x0c'),
        Some('n') => Some('\n'),
        Some('r') => Some('\r'),
        Some('t') => Some('\t'),
        Some('v') => Some('\x0b'),
        Some(kind @ ('x' | 'u' | 'U')) => {
            let available = chars.clone().take_while(char::is_ascii_hexdigit).count();
            let count = match kind {
                'u' => 4,
                'U' => 8,
                _ => available,
            };
            u32::from_str_radix(&chars.take(count).collect::<String>(), 16)
                .ok()
                .filter(|_| count <= available)
                .and_then(char::from_u32)
        }
        Some(first @ '0'..='9') => first.to_digit(8).and_then(|mut code| {
            for _ in 0..2 {
                let digit = chars.clone().next().and_then(|next| next.to_digit(8));
                if let Some(longer @ ..=0xff) = digit.map(|digit| code * 8 + digit) {
                    code = longer;
                    chars.next();
                }
            }
            char::from_u32(code)
        }),
        other => other.filter(|literal| !literal.is_ascii_alphabetic()),
    };
    character.ok_or_else(|| invalid("invalid escape \\ sequence"))
}
