//! Command arguments from `COMMAND DOCS`: renders a synopsis and determines which arguments remain
//! to be typed.

use crate::reply::{field, harmless, parts, text};
use wire::Value;

/// Maximum argument nesting depth; no server nests deeper.
const DEPTH_MAX: usize = 8;

/// One argument, or a group of arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Argument {
    name: String,
    /// The leading keyword, such as `EX`.
    token: Option<String>,
    kind: Kind,
    is_optional: bool,
    is_multiple: bool,
    /// A repeatable argument that has been given at least once.
    is_started: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Kind {
    /// A user-supplied value.
    #[default]
    Value,
    Key,
    /// A keyword without a value.
    Token,
    OneOf(Vec<Argument>),
    Block(Vec<Argument>),
}

impl Argument {
    /// Parses the arguments in a command's documentation.
    pub(super) fn read_all(docs: &Value) -> Vec<Argument> {
        Argument::read_nested(docs, DEPTH_MAX)
    }

    fn read_nested(docs: &Value, depth: usize) -> Vec<Argument> {
        let specs = field(docs, "arguments")
            .filter(|_| depth > 0)
            .map(parts)
            .unwrap_or_default();
        specs
            .iter()
            .map(|spec| Argument::read(spec, depth - 1))
            .collect()
    }

    fn read(spec: &Value, depth: usize) -> Argument {
        let get = |name: &str| field(spec, name).and_then(text).map(|text| harmless(&text));
        let flags: Vec<String> = field(spec, "flags")
            .map(parts)
            .unwrap_or_default()
            .iter()
            .filter_map(text)
            .collect();
        let has = |flag: &str| flags.iter().any(|each| each == flag);
        let children = Argument::read_nested(spec, depth);
        let kind = match get("type").as_deref() {
            Some("key") => Kind::Key,
            Some("pure-token") => Kind::Token,
            Some("oneof") => Kind::OneOf(children),
            Some("block") => Kind::Block(children),
            _ => Kind::Value,
        };
        let name = get("display_text")
            .or_else(|| get("name"))
            .unwrap_or_default();
        Argument {
            name,
            token: get("token").filter(|token| !token.is_empty()),
            kind,
            is_optional: has("optional"),
            is_multiple: has("multiple"),
            is_started: false,
        }
    }

    /// Renders the argument, such as `[EX seconds|PX milliseconds]`.
    fn show(&self) -> String {
        let join = |parts: &[Argument], separator: &str| {
            parts
                .iter()
                .map(Argument::show)
                .collect::<Vec<_>>()
                .join(separator)
        };
        let body = match &self.kind {
            Kind::Value | Kind::Key => self.name.clone(),
            Kind::Token => String::new(),
            Kind::OneOf(parts) => join(parts, "|"),
            Kind::Block(parts) => join(parts, " "),
        };
        let mut shown = self
            .token
            .iter()
            .cloned()
            .chain(Some(body).filter(|body| !body.is_empty()))
            .collect::<Vec<_>>()
            .join(" ");
        if self.is_started {
            return format!("[{shown} ...]");
        }
        if self.is_multiple {
            shown = format!("{shown} [{shown} ...]");
        }
        if self.is_optional {
            format!("[{shown}]")
        } else {
            shown
        }
    }

    /// The keywords that can start this argument; empty if it starts with any value.
    fn tokens(&self) -> Vec<&str> {
        match (&self.token, &self.kind) {
            (Some(token), _) => vec![token],
            (None, Kind::OneOf(parts)) => parts.iter().flat_map(Argument::tokens).collect(),
            (None, Kind::Block(parts)) => parts.first().map(Argument::tokens).unwrap_or_default(),
            (None, _) => Vec::new(),
        }
    }

    /// Number of words this argument consumes when it starts with `first`.
    fn width(&self, first: &str) -> usize {
        let token = usize::from(self.token.is_some());
        token
            + match &self.kind {
                Kind::Value | Kind::Key => 1,
                Kind::Token => 0,
                Kind::Block(parts) => parts
                    .iter()
                    .filter(|part| !part.is_optional)
                    .map(|part| part.width(first))
                    .sum(),
                Kind::OneOf(parts) => {
                    let begins = |part: &&Argument| {
                        part.tokens()
                            .iter()
                            .any(|token| token.eq_ignore_ascii_case(first))
                    };
                    parts
                        .iter()
                        .find(begins)
                        .or(parts.first())
                        .map_or(1, |part| part.width(first))
                }
            }
    }
}

/// Renders the synopsis of `arguments`.
pub(super) fn synopsis(arguments: &[Argument]) -> String {
    arguments
        .iter()
        .map(Argument::show)
        .collect::<Vec<_>>()
        .join(" ")
}

/// The arguments that may still follow `words`, the input after the command name.
pub(super) fn remaining(arguments: &[Argument], words: &[String]) -> Vec<Argument> {
    let mut left = arguments.to_vec();
    let mut at = 0;
    while at < words.len() {
        let word = &words[at];
        let begins = |argument: &Argument| {
            argument
                .tokens()
                .iter()
                .any(|token| token.eq_ignore_ascii_case(word))
        };
        // Match an option keyword, or else the next positional argument.
        let found = left.iter().position(begins);
        let Some(index) = found.or_else(|| {
            left.iter()
                .position(|argument| argument.tokens().is_empty())
        }) else {
            return Vec::new();
        };
        at += left[index].width(word).max(1);
        if left[index].is_multiple {
            left[index].is_optional = true;
            left[index].is_started = true;
            left.drain(..index);
        } else if found.is_some() {
            left.remove(index);
        } else {
            left.drain(..=index);
        }
    }
    left
}

/// The keywords that may come next, given the result of [`remaining`].
pub(super) fn tokens_next(left: &[Argument]) -> Vec<&str> {
    let until = left
        .iter()
        .position(|argument| !argument.is_optional)
        .map_or(left.len(), |index| index + 1);
    left[..until].iter().flat_map(Argument::tokens).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn argument(name: &str) -> Argument {
        Argument {
            name: name.to_owned(),
            ..Argument::default()
        }
    }

    fn token(token: &str, kind: Kind) -> Argument {
        Argument {
            token: Some(token.to_owned()),
            kind,
            name: token.to_lowercase(),
            ..Argument::default()
        }
    }

    fn optional(argument: Argument) -> Argument {
        Argument {
            is_optional: true,
            ..argument
        }
    }

    /// `SET`, shortened.
    fn set() -> Vec<Argument> {
        let either = |parts| {
            optional(Argument {
                kind: Kind::OneOf(parts),
                ..argument("choice")
            })
        };
        vec![
            argument("key"),
            argument("value"),
            either(vec![token("NX", Kind::Token), token("XX", Kind::Token)]),
            optional(token("GET", Kind::Token)),
            either(vec![
                token("EX", Kind::Value),
                token("KEEPTTL", Kind::Token),
            ]),
        ]
    }

    #[track_caller]
    fn check(arguments: &[Argument], typed: &str, expected: &str) {
        let words: Vec<String> = typed.split_whitespace().map(str::to_owned).collect();
        assert_eq!(
            synopsis(&remaining(arguments, &words)),
            expected,
            "after {typed:?}"
        );
    }

    #[test]
    fn typed_arguments_are_removed_from_hint() {
        check(&set(), "", "key value [NX|XX] [GET] [EX ex|KEEPTTL]");
        check(&set(), "k", "value [NX|XX] [GET] [EX ex|KEEPTTL]");
        check(&set(), "k v", "[NX|XX] [GET] [EX ex|KEEPTTL]");
        check(&set(), "k v ex", "[NX|XX] [GET]");
        check(&set(), "k v EX 10 get", "[NX|XX]");
        check(&set(), "k v nonsense", "");
    }

    #[test]
    fn repeatable_arguments_stay_in_hint() {
        let field = Argument {
            kind: Kind::Block(vec![argument("field"), argument("value")]),
            is_multiple: true,
            ..argument("data")
        };
        let hset = [argument("key"), field];
        check(&hset, "k", "field value [field value ...]");
        check(&hset, "k a 1", "[field value ...]");
        check(&hset, "k a 1 b 2", "[field value ...]");
    }

    #[test]
    fn offers_next_keywords() {
        let words = |typed: &[&str]| {
            typed
                .iter()
                .map(|word| (*word).to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            tokens_next(&remaining(&set(), &words(&["k"]))),
            Vec::<&str>::new()
        );
        assert_eq!(
            tokens_next(&remaining(&set(), &words(&["k", "v", "NX"]))),
            ["GET", "EX", "KEEPTTL"]
        );
    }

    #[test]
    fn parses_docs_in_resp2_and_resp3() {
        let spec = "*2\r\n+arguments\r\n*2\r\n*4\r\n+name\r\n+key\r\n+type\r\n+key\r\n*8\r\n\
            +name\r\n+seconds\r\n+type\r\n+integer\r\n+token\r\n+EX\r\n+flags\r\n*1\r\n\
            +optional\r\n";
        let arguments = Argument::read_all(&Value::take(spec.as_bytes()).unwrap().unwrap().0);
        assert_eq!(synopsis(&arguments), "key [EX seconds]");
        let resp3 = spec
            .replacen("*2", "%1", 1)
            .replace("*4", "%2")
            .replace("*8", "%4")
            .replace("*1", "~1");
        assert_eq!(
            Argument::read_all(&Value::take(resp3.as_bytes()).unwrap().unwrap().0),
            arguments
        );
    }
}
