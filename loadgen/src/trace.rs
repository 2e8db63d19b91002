//! Replays a trace file as a look-aside cache would, and measures the hit ratio.

mod file;

use std::collections::HashSet;
use std::io::{BufReader, Read, Write};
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
use file::{Access, accesses};

pub(crate) use file::Columns;

const VALUE_BYTES_MAX: usize = 16 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 << 10;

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
    columns: Option<Columns>,
    requests_max: Option<u64>,
) -> Result<Replay, String> {
    let in_file = |why: String| format!("{}: {why}", path.display());
    let at_server = |why: String| format!("{}: {why}", plan.endpoint);
    let file = decoding::open(path).map_err(|error| in_file(error.to_string()))?;
    let mut accesses = accesses(BufReader::new(file), columns)
        .map_err(in_file)?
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
