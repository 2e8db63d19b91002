//! The SQL/JSON path language. A `jsonpath` value is stored as its canonical text.

mod evaluate;
mod item;
mod lexer;
mod methods;
mod parser;
mod predicate;
mod print;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

pub(crate) use self::evaluate::{Evaluator, is_suppressible};
pub(crate) use self::item::Item;
use crate::format::{Format, receive_versioned_text, send_versioned_text, stored_text};
use crate::{Json, Result, Type};

const CACHED_PER_THREAD: usize = 16;
/// As a level of `.**`, it is `last`.
const LAST_LEVEL: u32 = u32::MAX;

thread_local! {
    static CACHE: RefCell<VecDeque<(String, Rc<Path>)>> = RefCell::default();
}

pub(crate) const FORMAT: Format = Format {
    parse: |text, _| Ok(parser::parse(text)?.to_string().into()),
    print: |value, _| Ok(stored_text(value).into()),
    receive: |reader| receive_versioned_text(reader, Type::JsonPath),
    send: |value, out| send_versioned_text(stored_text(value), out),
};

pub(crate) struct Path {
    is_strict: bool,
    body: Chain,
}

impl Path {
    pub(crate) fn cached(text: &str) -> Result<Rc<Self>> {
        CACHE.with_borrow_mut(|cache| {
            if let Some((_, path)) = cache.iter().find(|(known, _)| known == text) {
                return Ok(path.clone());
            }
            let path = Rc::new(parser::parse(text)?);
            cache.truncate(CACHED_PER_THREAD - 1);
            cache.push_front((text.into(), path.clone()));
            Ok(path)
        })
    }
}

/// An expression: a sequence of items, and the steps that each of them goes through.
struct Chain {
    start: Start,
    steps: Vec<Step>,
}

enum Start {
    /// `$`
    Root,
    /// `@`
    Current,
    Last,
    Literal(Json),
    Variable(String),
    /// Whether the sign is a minus.
    Signed(bool, Box<Chain>),
    Arithmetic(&'static str, Box<[Chain; 2]>),
    Predicate(Box<Predicate>),
}

enum Predicate {
    /// `&&` or `||`
    Logical(&'static str, Box<[Predicate; 2]>),
    Not(Box<Predicate>),
    IsUnknown(Box<Predicate>),
    Exists(Chain),
    /// A comparison or `starts with`.
    Test(&'static str, [Chain; 2]),
    LikeRegex {
        text: Chain,
        pattern: String,
        flags: String,
    },
}

enum Step {
    Member(String),
    /// `.*`
    AnyMember,
    /// `[*]`
    AnyElement,
    /// Each subscript, and the end of its range.
    Elements(Vec<(Chain, Option<Chain>)>),
    /// `.**`, with the first and the last level.
    Descendants(u32, u32),
    Filter(Predicate),
    Method(&'static str),
    /// With its template.
    DateTime(Option<String>),
}

/// The options of a regular expression for the flags of `like_regex`, which are those of XQuery.
fn regex_options(flags: &str) -> String {
    let lines = match (flags.contains('s'), flags.contains('m')) {
        (false, false) => "p",
        (false, true) => "n",
        (true, false) => "s",
        (true, true) => "w",
    };
    let case = if flags.contains('i') { "i" } else { "" };
    let syntax = if flags.contains('q') { "q" } else { lines };
    [case, syntax].concat()
}

#[cfg(test)]
mod tests {
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::DefaultEnv;

    #[test]
    fn random_paths_print_stably_and_evaluate_without_panics() {
        let pieces: Vec<_> = r#"$ $ $ @ . .a .* .** [ ] [*] [0] ( ) ? ?(@>1) " "a" \ \u 1 1. .5 e
            + - * / % == && || ! { } , é last to exists $x .size() .keyvalue() .double() null"#
            .split_whitespace()
            .collect();
        let document = Json::parse(r#"{"a": [1, {"a": "2"}, null]}"#).unwrap();
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let mut valid = 0;
        for _ in 0..30_000 {
            let length = rng.random_range(1..7);
            let text: String = (0..length)
                .map(|_| *pieces.choose(&mut rng).unwrap())
                .collect();
            let Ok(path) = parser::parse(&text) else {
                continue;
            };
            valid += 1;
            let printed = path.to_string();
            assert_eq!(
                parser::parse(&printed).unwrap().to_string(),
                printed,
                "{text}"
            );
            _ = Evaluator::new(&path, &document, &document, false, &DefaultEnv)
                .items(&mut Vec::new());
        }
        assert!(valid > 500, "{valid}");
    }

    #[test]
    fn depth_is_limited() {
        for text in [
            "(".repeat(9000),
            "-".repeat(9000),
            "$".to_owned() + &"+1".repeat(9000),
            "$".to_owned() + &".a".repeat(9000),
        ] {
            // A test thread has far less stack than the server's threads.
            let thread = std::thread::Builder::new().stack_size(32 << 20);
            let parsing = thread.spawn(move || parser::parse(&text).err().unwrap());
            assert_eq!(parsing.unwrap().join().unwrap().code, "54001");
        }
    }
}
