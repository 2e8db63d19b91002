//! A user-supplied command template (`--command`), such as `LPUSH list:__key__ __data__`.
//!
//! The template is parsed once and filled in for each request. Encoding allocates only to grow the
//! output buffer.

use crate::request::{KeyName, Op, Payload, resp};

/// Placeholder for the operation's key, as in memtier_benchmark.
const KEY: &str = "__key__";
/// Placeholder for a value of the operation's size, as in memtier_benchmark.
const DATA: &str = "__data__";
/// Placeholder for the twelve-digit key number, as in redis-benchmark.
const RAND_INT: &str = "__rand_int__";
const RAND_INT_DIGITS: usize = 12;

/// A parsed command template.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Command {
    text: String,
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq)]
enum Part {
    /// Constant request bytes.
    Frame(Vec<u8>),
    /// An argument that contains a placeholder.
    Template(Vec<Piece>),
}

#[derive(Clone, Debug, PartialEq)]
enum Piece {
    Text(Vec<u8>),
    Key,
    Data,
    RandInt,
}

impl Command {
    /// Parses a template, splitting arguments with shell quoting rules.
    pub(crate) fn parse(text: &str) -> Result<Command, String> {
        let args = shlex::split(text).ok_or_else(|| format!("unbalanced quotes in '{text}'"))?;
        if args.first().is_none_or(String::is_empty) {
            return Err("no command given; example: 'LPUSH mylist __data__'".to_string());
        }
        let mut frame = Vec::new();
        resp(&mut frame).array(args.len());
        let mut parts = Vec::new();
        for arg in &args {
            let pieces = pieces(arg);
            if let [] | [Piece::Text(_)] = pieces.as_slice() {
                resp(&mut frame).bulk(arg.as_bytes());
            } else {
                parts.extend([
                    Part::Frame(std::mem::take(&mut frame)),
                    Part::Template(pieces),
                ]);
            }
        }
        parts.push(Part::Frame(frame));
        Ok(Command {
            text: text.to_string(),
            parts,
        })
    }

    /// Whether an argument is exactly `__key__`, so that the command can be routed by key.
    pub(crate) fn has_key_argument(&self) -> bool {
        self.parts
            .iter()
            .any(|part| matches!(part, Part::Template(pieces) if *pieces == [Piece::Key]))
    }

    /// Appends the request of `op`, in RESP.
    pub(crate) fn encode(&self, op: &Op, key: &KeyName, payload: &Payload, out: &mut Vec<u8>) {
        let number = KeyName::new("", RAND_INT_DIGITS);
        for part in &self.parts {
            let pieces = match part {
                Part::Frame(bytes) => {
                    out.extend_from_slice(bytes);
                    continue;
                }
                Part::Template(pieces) => pieces,
            };
            let bytes_of = |piece: &Piece| match piece {
                Piece::Text(text) => text.len(),
                Piece::Key => key.bytes(),
                Piece::Data => op.size,
                Piece::RandInt => number.bytes(),
            };
            resp(out).bulk_header(pieces.iter().map(bytes_of).sum());
            for piece in pieces {
                match piece {
                    Piece::Text(text) => out.extend_from_slice(text),
                    Piece::Key => key.write(op.key, out),
                    Piece::Data => out.extend_from_slice(payload.of(op.key, op.size)),
                    Piece::RandInt => number.write(op.key, out),
                }
            }
            out.extend_from_slice(b"\r\n");
        }
    }
}

impl std::fmt::Display for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

fn pieces(arg: &str) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut rest = arg;
    while !rest.is_empty() {
        let placeholders = [
            (KEY, Piece::Key),
            (DATA, Piece::Data),
            (RAND_INT, Piece::RandInt),
        ];
        let first = placeholders
            .into_iter()
            .filter_map(|(name, piece)| Some((rest.find(name)?, name, piece)))
            .min_by_key(|(at, ..)| *at);
        let Some((at, name, piece)) = first else {
            pieces.push(Piece::Text(rest.as_bytes().to_vec()));
            break;
        };
        if at > 0 {
            pieces.push(Piece::Text(rest.as_bytes()[..at].to_vec()));
        }
        pieces.push(piece);
        rest = &rest[at + name.len()..];
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Kind;

    fn request(text: &str) -> String {
        let mut out = Vec::new();
        let op = Op {
            kind: Kind::Command,
            key: 7,
            run: 1,
            size: 3,
            ttl_ms: None,
        };
        Command::parse(text).unwrap().encode(
            &op,
            &KeyName::new("key:", 4),
            &Payload::new(64),
            &mut out,
        );
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn substitutes_placeholders() {
        let payload = Payload::new(64);
        let value = std::str::from_utf8(payload.of(7, 3)).unwrap();
        assert_eq!(request("PING"), "*1\r\n$4\r\nPING\r\n");
        assert_eq!(
            request("SET 'a b' \"\""),
            "*3\r\n$3\r\nSET\r\n$3\r\na b\r\n$0\r\n\r\n"
        );
        assert_eq!(
            request("SADD set __rand_int__"),
            "*3\r\n$4\r\nSADD\r\n$3\r\nset\r\n$12\r\n000000000007\r\n"
        );
        assert_eq!(
            request("HSET {a}__key__:x f <__data__> g __data____data__"),
            format!(
                "*6\r\n$4\r\nHSET\r\n$13\r\n{{a}}key:0007:x\r\n$1\r\nf\r\n$5\r\n<{value}>\r\n$1\r\n\
                 g\r\n$6\r\n{value}{value}\r\n"
            )
        );
    }

    #[test]
    fn rejects_invalid_templates() {
        assert!(Command::parse("GET 'a").unwrap_err().contains("quote"));
        for empty in ["", "  ", "''"] {
            assert!(
                Command::parse(empty).unwrap_err().contains("no command"),
                "'{empty}'"
            );
        }
    }

    #[test]
    fn embedded_key_placeholder_is_not_routable() {
        assert!(Command::parse("GET __key__").unwrap().has_key_argument());
        assert!(!Command::parse("GET a__key__").unwrap().has_key_argument());
        assert!(!Command::parse("GET a").unwrap().has_key_argument());
    }
}
