//! `--monitor-input`: reads the output of `MONITOR` and holds its commands as encoded requests.
//!
//! A line looks like `1700000000.123456 [0 10.0.0.5:51234] "SET" "key" "value"`. The replay spreads
//! the commands over connections that it shares, so it leaves out those that change a connection's
//! state or block it. It also leaves out those that administer the server.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{BufRead, BufReader, Read};
use std::path::Path;

use wire::slot::Slot;

use crate::commands::row_name;
use crate::workload::{COMMANDS_MAX, Kind, Mix};

const LINE_BYTES_MAX: usize = 64 << 20;
/// Limit on the encoded requests, which stay in memory.
const BYTES_MAX: usize = 1 << 30;

#[rustfmt::skip]
const LEFT_OUT: &[&str] = &[
    // Connection state
    "asking", "auth", "client", "discard", "exec", "hello", "monitor", "multi", "psubscribe",
    "punsubscribe", "quit", "readonly", "readwrite", "reset", "select", "ssubscribe", "subscribe",
    "sunsubscribe", "unsubscribe", "unwatch", "watch",
    // Blocking
    "blmove", "blmpop", "blpop", "brpop", "brpoplpush", "bzmpop", "bzpopmax", "bzpopmin", "wait",
    "waitaof",
    // Administration
    "acl", "bgrewriteaof", "bgsave", "cluster", "config", "debug", "failover", "flushall",
    "flushdb", "function", "migrate", "module", "psync", "replconf", "replicaof", "replicaset",
    "save", "shutdown", "slaveof", "swapdb", "sync",
];

/// The commands of a file, in order. There is at least one.
#[derive(Debug, Default)]
pub(crate) struct Recording {
    bytes: Vec<u8>,
    requests: Vec<Request>,
    /// The name and the number of requests of each [`Kind::Command`].
    rows: Vec<(String, u64)>,
    /// What the replay does differently from the recorded clients.
    pub(crate) notes: Vec<String>,
}

#[derive(Debug)]
struct Request {
    /// Its end in `bytes`, where the next one starts.
    end: u32,
    slot: u16,
    row: u8,
}

/// One line of the file.
struct Line {
    database: u32,
    is_from_script: bool,
    arguments: Vec<Vec<u8>>,
}

impl Recording {
    pub(crate) fn open(path: &Path) -> Result<Recording, String> {
        let name = path.display();
        let file = decoding::open(path).map_err(|error| format!("cannot read {name}: {error}"))?;
        Recording::read(BufReader::new(file)).map_err(|why| format!("{name}: {why}"))
    }

    pub(crate) fn len(&self) -> u64 {
        self.requests.len() as u64
    }

    pub(crate) fn request(&self, index: u64) -> &[u8] {
        let index = index as usize;
        let start = index
            .checked_sub(1)
            .map_or(0, |before| self.requests[before].end);
        &self.bytes[start as usize..self.requests[index].end as usize]
    }

    /// The length of the longest request.
    pub(crate) fn largest(&self) -> usize {
        let lengths = (0..self.len()).map(|index| self.request(index).len());
        lengths.max().unwrap_or(0)
    }

    pub(crate) fn kind(&self, index: u64) -> Kind {
        Kind::Command(self.requests[index as usize].row)
    }

    pub(crate) fn slot(&self, index: u64) -> u16 {
        self.requests[index as usize].slot
    }

    pub(crate) fn name(&self, row: u8) -> &str {
        &self.rows[usize::from(row)].0
    }

    /// The share of each command.
    pub(crate) fn mix(&self) -> Mix {
        let rows = (0..=u8::MAX).zip(&self.rows);
        let parts: Vec<_> = rows
            .map(|(row, (_, count))| (Kind::Command(row), *count as f64))
            .collect();
        Mix::new(&parts)
    }

    fn read(mut input: impl BufRead) -> Result<Recording, String> {
        let mut recording = Recording::default();
        let mut rows = HashMap::<String, u8>::new();
        let mut left_out = BTreeMap::<String, u64>::new();
        let mut databases = BTreeSet::new();
        let mut text = Vec::new();
        for number in 1u64.. {
            let at_line = |why: String| format!("line {number}: {why}");
            text.clear();
            let mut limited = input.by_ref().take(LINE_BYTES_MAX as u64 + 1);
            match limited.read_until(b'\n', &mut text) {
                Ok(0) => break,
                Ok(..=LINE_BYTES_MAX) => {}
                Ok(_) => return Err(at_line(format!("exceeds {LINE_BYTES_MAX} bytes"))),
                Err(error) => return Err(at_line(error.to_string())),
            }
            let line = match Line::parse(&text) {
                Ok(Some(line)) => line,
                Ok(None) => continue,
                // Stopping the capture may cut its last line short.
                Err(_) if !text.ends_with(b"\n") && !recording.requests.is_empty() => {
                    recording.notes.push(format!(
                        "the replay leaves out the incomplete line {number}"
                    ));
                    break;
                }
                Err(why) => return Err(at_line(why.to_string())),
            };
            // The script's own line repeats these commands.
            if line.is_from_script {
                continue;
            }
            let verb = String::from_utf8_lossy(&line.arguments[0]).to_ascii_lowercase();
            if is_left_out(&verb, &line.arguments) {
                *left_out.entry(verb).or_default() += 1;
                continue;
            }
            databases.insert(line.database);
            let row = match rows.get(&verb) {
                Some(&row) => row,
                None => {
                    let row = recording.add_row(&verb).map_err(at_line)?;
                    rows.insert(verb.clone(), row);
                    row
                }
            };
            recording
                .push(row, &verb, &line.arguments)
                .map_err(at_line)?;
        }
        if recording.requests.is_empty() {
            return Err("no command to replay".to_string());
        }
        if !left_out.is_empty() {
            let counts: Vec<_> = left_out
                .iter()
                .map(|(verb, count)| format!("{count} {verb}"))
                .collect();
            recording
                .notes
                .push(format!("the replay leaves out {}", counts.join(", ")));
        }
        if databases.len() > 1 {
            let count = databases.len();
            recording.notes.push(format!(
                "the replay sends the commands of {count} databases to one"
            ));
        }
        Ok(recording)
    }

    fn add_row(&mut self, verb: &str) -> Result<u8, String> {
        let row = u8::try_from(self.rows.len())
            .map_err(|_| format!("more than {COMMANDS_MAX} different commands"))?;
        let name = row_name(verb, |name| {
            self.rows.iter().any(|(taken, _)| taken == name)
        });
        self.rows.push((name, 0));
        Ok(row)
    }

    fn push(&mut self, row: u8, verb: &str, arguments: &[Vec<u8>]) -> Result<(), String> {
        let words: Vec<&[u8]> = arguments.iter().map(Vec::as_slice).collect();
        wire::put_request(&mut self.bytes, &words);
        if self.bytes.len() > BYTES_MAX {
            return Err("the commands exceed 1 GiB; replay a part of the file".to_string());
        }
        self.rows[usize::from(row)].1 += 1;
        self.requests.push(Request {
            end: self.bytes.len() as u32,
            slot: first_key(verb, arguments).map_or(0, |key| Slot::of(key).0),
            row,
        });
        Ok(())
    }
}

impl Line {
    /// Returns `None` for a blank line, and for the reply to `MONITOR` itself.
    fn parse(text: &[u8]) -> Result<Option<Line>, &'static str> {
        const EXPECTED: &str = "expected the output of MONITOR in UTF-8 or ASCII, such as \
            1700000000.000001 [0 127.0.0.1:50000] \"GET\" \"key\"";
        let text = text.trim_ascii();
        // A capture from a raw socket has the marker of a simple string.
        let text = text.trim_prefix(b"+");
        if text.is_empty() || text == b"OK" {
            return Ok(None);
        }
        decoding::check_line(text)?;
        // An IPv6 address has brackets too, but no quote follows them.
        let head_end = text
            .windows(3)
            .position(|bytes| bytes == b"] \"")
            .ok_or(EXPECTED)?;
        let head = std::str::from_utf8(&text[..head_end]).map_err(|_| EXPECTED)?;
        let (time, origin) = head.split_once(" [").ok_or(EXPECTED)?;
        let (database, client) = origin.split_once(' ').ok_or(EXPECTED)?;
        time.parse::<f64>().map_err(|_| EXPECTED)?;
        let arguments = wire::split_words(&text[head_end + 1..]).ok_or("unbalanced quotes")?;
        // Every argument is quoted, so anything else after the last one is not a part of it.
        if !text.ends_with(b"\"") || arguments.first().is_none_or(Vec::is_empty) {
            return Err(EXPECTED);
        }
        Ok(Some(Line {
            database: database.parse().map_err(|_| EXPECTED)?,
            is_from_script: client == "lua",
            arguments,
        }))
    }
}

fn is_left_out(verb: &str, arguments: &[Vec<u8>]) -> bool {
    let is = |argument: &[u8], word: &str| argument.eq_ignore_ascii_case(word.as_bytes());
    match verb {
        "xread" | "xreadgroup" => {
            let mut options = arguments
                .iter()
                .take_while(|argument| !is(argument, "streams"));
            options.any(|option| is(option, "block"))
        }
        // `EVALSHA` needs the scripts that the recording loads.
        "script" => !arguments.get(1).is_some_and(|action| is(action, "load")),
        _ => LEFT_OUT.contains(&verb),
    }
}

/// The key that decides a request's node. A wrong guess costs only a redirection.
fn first_key<'a>(verb: &str, arguments: &'a [Vec<u8>]) -> Option<&'a Vec<u8>> {
    let position = match verb {
        "eval" | "evalsha" | "eval_ro" | "evalsha_ro" | "fcall" | "fcall_ro" => 3,
        "bitop" | "lmpop" | "memory" | "object" | "sintercard" | "xgroup" | "xinfo" | "zdiff"
        | "zinter" | "zintercard" | "zmpop" | "zunion" => 2,
        "xread" | "xreadgroup" => {
            let is_marker = |argument: &Vec<u8>| argument.eq_ignore_ascii_case(b"streams");
            arguments.iter().position(is_marker)? + 1
        }
        _ => 1,
    };
    arguments.get(position)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn errors_name_the_line() {
        for (text, expected) in [
            ("", "no command to replay"),
            ("1.5 [0 a:1] \"FLUSHALL\"\n", "no command to replay"),
            ("OK\nGET key\n", "line 2: expected the output of MONITOR"),
            ("1.5 [0 a:1] \"GET\" \"k\n", "line 1: unbalanced quotes"),
            ("1.5 [0 a:1] \"\"\n", "line 1: expected"),
            ("1.5 [0 a:1] \"GET\" \"k\" # why\n", "line 1: expected"),
            ("1.5 [0 a:1] \"PING\"\r1.5 [0 a:1] \"PING\"\r", "LF or CRLF"),
        ] {
            let error = Recording::read(text.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
        let line = |number| format!("1.5 [0 a:1] \"C{number}\"\n");
        let many: String = (0..=COMMANDS_MAX).map(line).collect();
        let error = Recording::read(many.as_bytes()).unwrap_err();
        assert_eq!(error, "line 257: more than 256 different commands");
    }

    proptest! {
        #[test]
        fn any_key_survives_quoting(key: Vec<u8>) {
            let quoted: String = key.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            let text = format!("1.5 [0 [::1]:7] \"EVAL\" \"s\" \"1\" \"{quoted}\"\r\n");
            let recording = Recording::read(text.as_bytes()).unwrap();
            let mut expected = Vec::new();
            wire::put_request(&mut expected, &[&b"EVAL"[..], b"s", b"1", &key]);
            prop_assert_eq!(recording.request(0), expected);
            prop_assert_eq!(recording.slot(0), Slot::of(&key).0);
        }

        #[test]
        fn damaged_lines_do_not_panic(text in r#"(1\.5| \[|0 |lua|\] "|"|\\|x| |é|\n){0,16}"#) {
            if let Ok(recording) = Recording::read(text.as_bytes()) {
                prop_assert!(recording.request(recording.len() - 1).starts_with(b"*"));
            }
        }
    }
}
