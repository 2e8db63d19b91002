//! Replays a trace file as a look-aside cache would, and measures the hit ratio.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hasher};
use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use client::Stream;
use serde::Serialize;
use wire::borrowed::Answer;

use crate::commands::Commands;
use crate::machine;
use crate::plan::{BATCH_BYTES_MAX, Plan};
use crate::random::Random;
use crate::reply::{self, Unparsed};
use crate::request::{Encoder, Op, Payload, Protocol};
use crate::workload::Kind;

const LINE_BYTES_MAX: usize = 4096;
const VALUE_BYTES_MAX: usize = 16 << 20;
/// Keys are hashed to twelve digits.
const KEY_NUMBERS: u64 = 1_000_000_000_000;
const TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 << 10;

/// One line of a trace.
#[derive(Debug, PartialEq)]
struct Access {
    key: u64,
    size: Option<usize>,
}

/// The result of a replay.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Replay {
    requests: u64,
    hits: u64,
    hit_ratio: f64,
    /// The share of requested bytes that came from the cache.
    byte_hit_ratio: f64,
    seconds: f64,
}

impl std::fmt::Display for Replay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let ratio = self.hit_ratio * 100.0;
        let byte_ratio = self.byte_hit_ratio * 100.0;
        writeln!(
            f,
            "{} requests in {:.1} s, {} hits",
            self.requests, self.seconds, self.hits
        )?;
        writeln!(f, "hit ratio {ratio:.2}%, by bytes {byte_ratio:.2}%")
    }
}

/// Parses `KEY` or `KEY SIZE`. Returns `None` for a blank line.
fn parse(line: &[u8]) -> Result<Option<Access>, String> {
    let line = line
        .strip_suffix(b"\r\n")
        .or(line.strip_suffix(b"\n"))
        .unwrap_or(line);
    if line.len() > LINE_BYTES_MAX {
        return Err(format!("the line exceeds {LINE_BYTES_MAX} bytes"));
    }
    if line.contains(&0) {
        return Err("binary data; a trace is uncompressed UTF-8 or ASCII text".to_owned());
    }
    if line.trim_ascii().contains(&b'\r') {
        return Err("lines must end with LF or CRLF".to_owned());
    }
    let mut words = line
        .split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty());
    let Some(key) = words.next() else {
        return Ok(None);
    };
    let size = words.next().map(|word| {
        let text = String::from_utf8_lossy(word);
        let size = text.parse().ok().filter(|size| *size <= VALUE_BYTES_MAX);
        size.ok_or_else(|| {
            format!(
                "'{}' is not a size from 0 to {VALUE_BYTES_MAX} bytes",
                text.escape_debug()
            )
        })
    });
    if words.next().is_some() {
        return Err("expected a key, and optionally a size".to_owned());
    }
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    Ok(Some(Access {
        key: hasher.finish() % KEY_NUMBERS,
        size: size.transpose()?,
    }))
}

/// Fails if the first line shows another format. Each of its lines would pass for a key, and the
/// hit ratio would be meaningless.
fn check_format(first_line: &[u8]) -> Result<(), String> {
    let line = first_line.trim_ascii();
    // A line with a size is no record of these formats, which lets a trace start with such a key.
    if line.iter().any(u8::is_ascii_whitespace) {
        return Ok(());
    }
    let format = match line {
        [b'{' | b'['] | [b'{', b'"', ..] | [b'[', b'"' | b'{', ..] => "JSON",
        [b'*', count @ ..] if !count.is_empty() && count.iter().all(u8::is_ascii_digit) => "an AOF",
        _ if line.contains(&b',') || line.contains(&b';') => "CSV",
        _ => return Ok(()),
    };
    Err(format!(
        "this looks like {format}, but each line of a trace is KEY or KEY SIZE; if it is a key, \
         add its size"
    ))
}

/// Reads the accesses of a trace. Errors name the line.
fn accesses(mut input: impl BufRead) -> impl Iterator<Item = Result<Access, String>> {
    let mut line = Vec::new();
    let mut number = 0u64;
    let mut is_first_access = true;
    let lines = std::iter::from_fn(move || {
        line.clear();
        number += 1;
        let parsed = match input
            .by_ref()
            .take(LINE_BYTES_MAX as u64 + 2)
            .read_until(b'\n', &mut line)
        {
            Ok(0) => return None,
            Ok(_) => match parse(&line) {
                Ok(Some(access)) if std::mem::take(&mut is_first_access) => {
                    check_format(&line).map(|()| Some(access))
                }
                parsed => parsed,
            },
            Err(error) => Err(error.to_string()),
        };
        Some(parsed.map_err(|why| format!("line {number}: {why}")))
    });
    lines.filter_map(Result::transpose)
}

/// A blocking connection that sends one batch at a time.
struct Cache {
    stream: Stream,
    protocol: Protocol,
    encoder: Encoder,
    buffer: Vec<u8>,
}

impl Cache {
    fn open(plan: &Plan) -> Result<Cache, String> {
        let stream = plan
            .handshake
            .open(&plan.endpoint, plan.protocol, TIMEOUT)?
            .into_stream()?;
        stream
            .socket()
            .set_nonblocking(false)
            .map_err(|error| error.to_string())?;
        let payload = Payload::new(VALUE_BYTES_MAX.max(plan.workload.sizes.largest()));
        let encoder = Encoder::new(
            plan.protocol,
            plan.encoder.key_name().clone(),
            payload,
            Commands::default(),
        );
        Ok(Cache {
            stream,
            protocol: plan.protocol,
            encoder,
            buffer: Vec::new(),
        })
    }

    /// Runs `ops`, and returns those that found no value.
    fn run(&mut self, ops: &[Op]) -> Result<Vec<Op>, String> {
        self.buffer.clear();
        ops.iter()
            .for_each(|op| self.encoder.encode(op, &mut self.buffer));
        self.stream
            .write_all(&self.buffer)
            .map_err(|error| error.to_string())?;
        let parse = if self.protocol == Protocol::Resp {
            reply::resp
        } else {
            reply::memcached
        };
        let mut missed = Vec::new();
        let mut answered = 0;
        let mut start = 0;
        let mut end = 0;
        while answered < ops.len() {
            match parse(&self.buffer[start..end]) {
                Err(Unparsed::Malformed(malformed)) => return Err(malformed.to_string()),
                Ok((answer, length)) => {
                    match answer {
                        Answer::Error(text) => {
                            return Err(String::from_utf8_lossy(text).into_owned());
                        }
                        Answer::Missing => missed.push(ops[answered]),
                        _ => {}
                    }
                    answered += usize::from(answer != Answer::Push);
                    start += length;
                }
                Err(Unparsed::Incomplete { bytes_min }) => {
                    self.buffer.copy_within(start..end, 0);
                    end -= start;
                    start = 0;
                    self.buffer
                        .resize(self.buffer.len().max(bytes_min).max(end + READ_BYTES), 0);
                    end += match self
                        .stream
                        .read(&mut self.buffer[end..])
                        .map_err(|error| error.to_string())?
                    {
                        0 => return Err("the connection was closed".to_owned()),
                        count => count,
                    };
                }
            }
        }
        Ok(missed)
    }
}

/// Reads each key of the trace, up to `requests_max`, and writes those that are missing.
pub(crate) fn replay(
    plan: &Plan,
    path: &Path,
    requests_max: Option<u64>,
) -> Result<Replay, String> {
    let in_file = |why: String| format!("{}: {why}", path.display());
    let at_server = |why: String| format!("{}: {why}", plan.endpoint);
    let file = decoding::open(path).map_err(|error| in_file(error.to_string()))?;
    let mut accesses = accesses(BufReader::new(file))
        .take(requests_max.map_or(usize::MAX, |count| count as usize))
        .peekable();
    let mut cache = Cache::open(plan)?;
    let mut random = Random::new(plan.workload.seed, 0);
    let mut replay = Replay::default();
    let mut bytes = 0;
    let mut missed_bytes = 0;
    let started = Instant::now();
    while accesses.peek().is_some() && !machine::interrupted() {
        let mut reads = Vec::new();
        let mut keys = HashSet::new();
        let mut batch_bytes = 0;
        // A repeated key starts a new batch, so that it finds the value that its first miss wrote.
        while reads.len() < plan.pipeline as usize
            && batch_bytes < BATCH_BYTES_MAX
            && let Some(Access { key, size }) = accesses
                .next_if(|next| next.as_ref().map_or(true, |next| keys.insert(next.key)))
                .transpose()
                .map_err(in_file)?
        {
            // A key always has the same size.
            let size = size.unwrap_or_else(|| {
                plan.workload
                    .sizes
                    .draw(&mut Random::new(plan.workload.seed, key))
            });
            reads.push(Op {
                kind: Kind::Get,
                key,
                run: 1,
                size,
                ttl_ms: None,
                salt: 0,
            });
            batch_bytes += size;
        }
        let mut writes = cache.run(&reads).map_err(at_server)?;
        for op in &mut writes {
            op.kind = Kind::Set;
            op.ttl_ms = plan.workload.ttls.draw(&mut random);
            missed_bytes += op.size;
        }
        cache.run(&writes).map_err(at_server)?;
        replay.requests += reads.len() as u64;
        replay.hits += (reads.len() - writes.len()) as u64;
        bytes += batch_bytes;
    }
    if replay.requests == 0 {
        return Err(in_file("the trace has no requests".to_owned()));
    }
    let hit_ratio = replay.hits as f64 / replay.requests as f64;
    let byte_hit_ratio = (bytes - missed_bytes) as f64 / bytes.max(1) as f64;
    Ok(Replay {
        hit_ratio,
        byte_hit_ratio,
        seconds: started.elapsed().as_secs_f64(),
        ..replay
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &[u8]) -> Result<Vec<Access>, String> {
        accesses(BufReader::new(decoding::reader(text))).collect()
    }

    #[test]
    fn common_text_variants_give_the_same_accesses() {
        let plain = read(b"a\nb 10\na\n").unwrap();
        assert_eq!((plain.len(), plain[1].size), (3, Some(10)));
        assert!(plain[0] == plain[2] && plain[0].key != plain[1].key);
        for variant in [
            "\u{feff}a\nb 10\na\n",
            "a\r\nb\t10\r\na",
            "\n a \n\nb  10\na\n\n",
        ] {
            assert_eq!(read(variant.as_bytes()).unwrap(), plain, "{variant:?}");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        for (text, expected) in [
            (&b"a\nb big\n"[..], "line 2: 'big' is not a size"),
            (b"a 16777217", "line 1: '16777217' is not a size"),
            (b"\n\na 1 2", "line 3: expected a key"),
            (b"a\0\n\0", "line 1: binary data"),
            (b"a\rb\r", "line 1: lines must end"),
            (&[b'k'; 5000], "line 1: the line exceeds"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn other_formats_are_not_taken_for_keys() {
        for (text, format) in [
            ("\u{feff}\nkey,size\na,10\n", "CSV"),
            ("a;10\r\n", "CSV"),
            ("{\"key\":\"a\"}\n", "JSON"),
            ("[\n\"a\"\n]\n", "JSON"),
            ("*2\r\n$3\r\nGET\r\n$1\r\na\r\n", "an AOF"),
        ] {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.contains(&format!("looks like {format}")), "{error}");
        }
        for keys in ["{user}:1\na,b\n", "a,b 10\na,b\n", "[::1]:80\n*2\n"] {
            assert_eq!(read(keys.as_bytes()).unwrap().len(), 2, "{keys}");
        }
    }

    #[test]
    fn the_line_limit_excludes_the_line_ending() {
        for ending in ["", "\n", "\r\n"] {
            let line = |len: usize| {
                read(("k".repeat(len) + ending).as_bytes()).map(|accesses| accesses.len())
            };
            assert_eq!(
                (line(4096), line(4097)),
                (Ok(1), Err("line 1: the line exceeds 4096 bytes".to_owned())),
                "{ending:?}"
            );
        }
    }

    #[test]
    fn arbitrary_bytes_never_exceed_the_limits() {
        let mut random = Random::new(1, 0);
        for _ in 0..5000 {
            let text: Vec<u8> = (0..random.below(24))
                .map(|_| b"k0919 \t\r\n\n\xef\xbb\xbf-"[random.below(14) as usize])
                .collect();
            for access in accesses(&text[..]).flatten() {
                assert!(access.key < KEY_NUMBERS && access.size.unwrap_or(0) <= VALUE_BYTES_MAX);
            }
        }
    }
}
