//! Parses a prompt line: a request, a request piped to a shell command, or a client-side command.

use crate::format::read_span;
use std::time::Duration;
use wire::split_words;

/// A parsed line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Nothing,
    Request(Request),
    /// `\watch 1s GET k`
    Watch(Duration, Request),
    /// `\timing`
    Timing,
    /// `help`, optionally with a command name
    Help(Vec<String>),
    Quit,
}

/// A command's arguments, and the shell command to pipe its reply to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) args: Vec<Vec<u8>>,
    pub(super) pipe: Option<String>,
}

impl Request {
    /// The lowercase command name.
    pub(super) fn name(&self) -> String {
        String::from_utf8_lossy(self.args.first().map_or(&[][..], Vec::as_slice))
            .to_ascii_lowercase()
    }
}

impl Line {
    pub(super) fn parse(text: &str) -> Result<Line, String> {
        let text = text.trim();
        let (first, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
        match first.to_ascii_lowercase().as_str() {
            "" => Ok(Line::Nothing),
            "quit" | "exit" | "\\q" if rest.is_empty() => Ok(Line::Quit),
            "help" | "?" | "\\help" | "\\?" => Ok(Line::Help(
                rest.split_whitespace().map(str::to_owned).collect(),
            )),
            "\\timing" if rest.is_empty() => Ok(Line::Timing),
            "\\watch" => {
                let usage = || {
                    "\\watch requires an interval and a command, for example: \\watch 1s INCR \
                     visits"
                        .to_owned()
                };
                let (every, rest) = rest.trim().split_once([' ', '\t']).ok_or_else(usage)?;
                let request = request(rest)?;
                if request.args.is_empty() {
                    Err(usage())
                } else {
                    Ok(Line::Watch(read_span(every)?, request))
                }
            }
            _ if first.starts_with('\\') => Err(format!(
                "unknown command {first}; expected \\timing, \\watch, \\help or \\q"
            )),
            _ => Ok(Line::Request(request(text)?)),
        }
    }
}

fn request(text: &str) -> Result<Request, String> {
    let (text, pipe) = match pipe_at(text) {
        Some(at) => (&text[..at], Some(text[at + 1..].trim().to_owned())),
        None => (text, None),
    };
    if pipe.as_deref() == Some("") {
        return Err("missing shell command after |; quote it to send a literal |".to_owned());
    }
    let args = split_words(text.as_bytes())
        .ok_or("unbalanced quotes, or no space after a closing quote")?;
    if args.is_empty() && pipe.is_some() {
        return Err("missing command before |".to_owned());
    }
    Ok(Request { args, pipe })
}

/// Finds the first standalone `|` outside quotes.
fn pipe_at(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let is_blank = |at: Option<usize>| {
        at.and_then(|at| bytes.get(at))
            .is_none_or(u8::is_ascii_whitespace)
    };
    let mut quote = None;
    let mut at = 0;
    while at < bytes.len() {
        match (quote, bytes[at]) {
            (Some(_), b'\\') => at += 1,
            (Some(open), byte) if byte == open => quote = None,
            (None, b'"' | b'\'') => quote = Some(bytes[at]),
            (None, b'|') if is_blank(at.checked_sub(1)) && is_blank(Some(at + 1)) => {
                return Some(at);
            }
            _ => {}
        }
        at += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(args: &[&str], pipe: Option<&str>) -> Request {
        Request {
            args: args.iter().map(|word| word.as_bytes().to_vec()).collect(),
            pipe: pipe.map(str::to_owned),
        }
    }

    #[track_caller]
    fn check(text: &str, expected: Line) {
        assert_eq!(Line::parse(text), Ok(expected), "{text}");
    }

    #[test]
    fn parses_requests_and_client_commands() {
        check("  ", Line::Nothing);
        check(
            "SET k 'a b'",
            Line::Request(request(&["SET", "k", "a b"], None)),
        );
        check("exit", Line::Quit);
        check("\\timing", Line::Timing);
        check(
            "help config set",
            Line::Help(vec!["config".to_owned(), "set".to_owned()]),
        );
        check(
            "\\watch 500ms get k",
            Line::Watch(Duration::from_millis(500), request(&["get", "k"], None)),
        );
    }

    #[test]
    fn pipe_must_be_standalone_and_unquoted() {
        check(
            "GET k | jq .a | sort",
            Line::Request(request(&["GET", "k"], Some("jq .a | sort"))),
        );
        check(
            r#"SET k "a | \" | b""#,
            Line::Request(request(&["SET", "k", r#"a | " | b"#], None)),
        );
        check(
            "SET a|b |c",
            Line::Request(request(&["SET", "a|b", "|c"], None)),
        );
    }

    #[test]
    fn rejects_invalid_lines() {
        for text in [
            "SET k \"open",
            "GET k |",
            "| sort",
            "\\nonsense",
            "\\watch",
            "\\watch 1s",
            "\\watch soon GET k",
        ] {
            assert!(Line::parse(text).is_err(), "{text}");
        }
    }
}
