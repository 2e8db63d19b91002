//! What a typed line asks for: a request, a request whose reply goes through a shell's command, or something of the client itself.

use crate::format::read_span;
use shards::wire::split_words;
use std::time::Duration;

/// One line, understood.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Nothing,
    Request(Request),
    /// `\watch 1s GET k`
    Watch(Duration, Request),
    /// `\timing`
    Timing,
    /// `help`, or of one command
    Help(Vec<String>),
    Quit,
}

/// Words for the server, and where the reply goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) words: Vec<Vec<u8>>,
    pub(super) pipe: Option<String>,
}

impl Request {
    /// The command's name in small letters.
    pub(super) fn name(&self) -> String {
        String::from_utf8_lossy(self.words.first().map_or(&[][..], Vec::as_slice)).to_ascii_lowercase()
    }
}

impl Line {
    pub(super) fn parse(text: &str) -> Result<Line, String> {
        let text = text.trim();
        let (first, rest) = text.split_once([' ', '\t']).unwrap_or((text, ""));
        match first.to_ascii_lowercase().as_str() {
            "" => Ok(Line::Nothing),
            "quit" | "exit" | "\\q" if rest.is_empty() => Ok(Line::Quit),
            "help" | "?" | "\\help" | "\\?" => Ok(Line::Help(rest.split_whitespace().map(str::to_owned).collect())),
            "\\timing" if rest.is_empty() => Ok(Line::Timing),
            "\\watch" => {
                let usage = || "\\watch requires an interval and a command, for example: \\watch 1s INCR visits".to_owned();
                let (every, rest) = rest.trim().split_once([' ', '\t']).ok_or_else(usage)?;
                let request = request(rest)?;
                if request.words.is_empty() { Err(usage()) } else { Ok(Line::Watch(read_span(every)?, request)) }
            }
            _ if first.starts_with('\\') => Err(format!("unknown command {first}; expected \\timing, \\watch, \\help or \\q")),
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
    let words = split_words(text.as_bytes()).ok_or("unbalanced quotes, or no space after a closing quote")?;
    if words.is_empty() && pipe.is_some() {
        return Err("missing command before |".to_owned());
    }
    Ok(Request { words, pipe })
}

/// Where a `|` stands alone, outside of quotes.
fn pipe_at(text: &str) -> Option<usize> {
    let bytes = text.as_bytes();
    let is_blank = |at: Option<usize>| at.and_then(|at| bytes.get(at)).is_none_or(u8::is_ascii_whitespace);
    let mut quote = None;
    let mut at = 0;
    while at < bytes.len() {
        match (quote, bytes[at]) {
            (Some(_), b'\\') => at += 1,
            (Some(open), byte) if byte == open => quote = None,
            (None, b'"' | b'\'') => quote = Some(bytes[at]),
            (None, b'|') if is_blank(at.checked_sub(1)) && is_blank(Some(at + 1)) => return Some(at),
            _ => {}
        }
        at += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(words: &[&str], pipe: Option<&str>) -> Request {
        Request { words: words.iter().map(|word| word.as_bytes().to_vec()).collect(), pipe: pipe.map(str::to_owned) }
    }

    #[track_caller]
    fn check(text: &str, expected: Line) {
        assert_eq!(Line::parse(text), Ok(expected), "{text}");
    }

    #[test]
    fn a_line_is_a_request_unless_it_is_for_the_client() {
        check("  ", Line::Nothing);
        check("SET k 'a b'", Line::Request(request(&["SET", "k", "a b"], None)));
        check("exit", Line::Quit);
        check("\\timing", Line::Timing);
        check("help config set", Line::Help(vec!["config".to_owned(), "set".to_owned()]));
        check("\\watch 500ms get k", Line::Watch(Duration::from_millis(500), request(&["get", "k"], None)));
    }

    #[test]
    fn a_pipe_stands_alone_and_outside_of_quotes() {
        check("GET k | jq .a | sort", Line::Request(request(&["GET", "k"], Some("jq .a | sort"))));
        check(r#"SET k "a | \" | b""#, Line::Request(request(&["SET", "k", r#"a | " | b"#], None)));
        check("SET a|b |c", Line::Request(request(&["SET", "a|b", "|c"], None)));
    }

    #[test]
    fn what_makes_no_sense_is_said() {
        for text in ["SET k \"open", "GET k |", "| sort", "\\nonsense", "\\watch", "\\watch 1s", "\\watch soon GET k"] {
            assert!(Line::parse(text).is_err(), "{text}");
        }
    }
}
