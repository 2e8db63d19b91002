//! A command in the user's own words, for what no kind of operation stands for: `LPUSH list:__key__ __data__`.
//!
//! Read once, then filled in for each request. Nothing is allocated for a request but room in its buffer.

use crate::request::{KeyName, Op, Payload, write_number};

/// Stands for the operation's key, as memtier_benchmark writes it.
const KEY: &str = "__key__";
/// Stands for a value of the operation's size, as memtier_benchmark writes it.
const DATA: &str = "__data__";
/// Stands for the number of the operation's key in twelve digits, as redis-benchmark writes it.
const RAND_INT: &str = "__rand_int__";
const RAND_INT_DIGITS: usize = 12;

/// A command and where its key, its value and its number go.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Command {
    text: String,
    parts: Vec<Part>,
}

#[derive(Clone, Debug, PartialEq)]
enum Part {
    /// Bytes of the request that are always the same.
    Frame(Vec<u8>),
    /// A word of which something is filled in.
    Word(Vec<Piece>),
}

#[derive(Clone, Debug, PartialEq)]
enum Piece {
    Text(Vec<u8>),
    Key,
    Data,
    RandInt,
}

impl Command {
    /// Reads it as a shell would read its words.
    pub(crate) fn parse(text: &str) -> Result<Command, String> {
        let words = shlex::split(text).ok_or_else(|| format!("unbalanced quotes in '{text}'"))?;
        if words.first().is_none_or(String::is_empty) {
            return Err("no command given; example: 'LPUSH mylist __data__'".to_string());
        }
        let mut frame = format!("*{}\r\n", words.len()).into_bytes();
        let mut parts = Vec::new();
        for word in &words {
            let pieces = pieces(word);
            if let [] | [Piece::Text(_)] = pieces.as_slice() {
                frame.extend_from_slice(format!("${}\r\n{word}\r\n", word.len()).as_bytes());
            } else {
                parts.extend([Part::Frame(std::mem::take(&mut frame)), Part::Word(pieces)]);
            }
        }
        parts.push(Part::Frame(frame));
        Ok(Command { text: text.to_string(), parts })
    }

    /// Whether one of its words is the operation's key and nothing else: then that key decides where it goes.
    pub(crate) fn names_key(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Word(pieces) if *pieces == [Piece::Key]))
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
                Part::Word(pieces) => pieces,
            };
            let bytes_of = |piece: &Piece| match piece {
                Piece::Text(text) => text.len(),
                Piece::Key => key.bytes(),
                Piece::Data => op.size,
                Piece::RandInt => number.bytes(),
            };
            out.push(b'$');
            write_number(pieces.iter().map(bytes_of).sum::<usize>() as u64, out);
            out.extend_from_slice(b"\r\n");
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

fn pieces(word: &str) -> Vec<Piece> {
    let mut pieces = Vec::new();
    let mut rest = word;
    while !rest.is_empty() {
        let places = [(KEY, Piece::Key), (DATA, Piece::Data), (RAND_INT, Piece::RandInt)];
        let first = places.into_iter().filter_map(|(name, piece)| Some((rest.find(name)?, name, piece))).min_by_key(|(at, ..)| *at);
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
        let op = Op { kind: Kind::Command, key: 7, run: 1, size: 3, ttl_ms: None };
        Command::parse(text).unwrap().encode(&op, &KeyName::new("key:", 4), &Payload::new(64), &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn words_are_filled_in() {
        let payload = Payload::new(64);
        let value = std::str::from_utf8(payload.of(7, 3)).unwrap();
        assert_eq!(request("PING"), "*1\r\n$4\r\nPING\r\n");
        assert_eq!(request("SET 'a b' \"\""), "*3\r\n$3\r\nSET\r\n$3\r\na b\r\n$0\r\n\r\n");
        assert_eq!(request("SADD set __rand_int__"), "*3\r\n$4\r\nSADD\r\n$3\r\nset\r\n$12\r\n000000000007\r\n");
        assert_eq!(
            request("HSET {a}__key__:x f <__data__> g __data____data__"),
            format!("*6\r\n$4\r\nHSET\r\n$13\r\n{{a}}key:0007:x\r\n$1\r\nf\r\n$5\r\n<{value}>\r\n$1\r\ng\r\n$6\r\n{value}{value}\r\n")
        );
    }

    #[test]
    fn what_is_no_command_is_refused() {
        assert!(Command::parse("GET 'a").unwrap_err().contains("quote"));
        for nothing in ["", "  ", "''"] {
            assert!(Command::parse(nothing).unwrap_err().contains("no command"), "'{nothing}'");
        }
    }

    #[test]
    fn a_key_among_other_text_decides_nothing() {
        assert!(Command::parse("GET __key__").unwrap().names_key());
        assert!(!Command::parse("GET a__key__").unwrap().names_key());
        assert!(!Command::parse("GET a").unwrap().names_key());
    }
}
