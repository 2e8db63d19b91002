//! Collects the replies of subcommands and merges them into the reply that a single shard would
//! give.

use super::{PlannedCommand, SplitPlan};
use base::slot_map::CoreId;
use shards::command::Spread;
use shards::command::hyperloglog::count_union;
use shards::memcached::{self, Row};
use shards::{EntryId, number};
use std::ops::Range;
use telemetry::metrics::Metrics;
use wire::{Code, Proto, Reply};

/// Precedes each reply: its length in the low half, and its execution time in the high half.
const HEADER_BYTES: usize = size_of::<u128>();
/// What a bulk string has besides its contents and the digits of its length: `$` and two line
/// endings.
const BULK_FRAMING_BYTES: usize = 5;
const SHORT_ELEMENT_BYTES: usize = 32;
/// The value of an ASCII digit.
const DIGIT_MASK: u8 = 0xf;

/// Appends a header and the reply that `write` produces. `write` returns its execution time in
/// nanoseconds.
pub(crate) fn framed(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> u64) {
    out.extend_from_slice(&[0; HEADER_BYTES]);
    let from = out.len();
    let ns = write(out);
    let header = u128::from(ns) << u64::BITS | (out.len() - from) as u128;
    out[from - HEADER_BYTES..from].copy_from_slice(&header.to_ne_bytes());
}

/// The reply's range and the execution time of the frame at offset `at`, if there is one.
pub(crate) fn frame_at(bytes: &[u8], at: usize) -> Option<(Range<usize>, u64)> {
    let header = u128::from_ne_bytes(*bytes[at..].first_chunk()?);
    let from = at + HEADER_BYTES;
    let len = header as u64 as usize;
    let ns = (header >> u64::BITS) as u64;
    Some((from..from + len, ns))
}

/// The replies to a [`SplitPlan`].
#[derive(Default)]
pub(crate) struct SplitReplies {
    bytes: Vec<u8>,
    /// By subcommand.
    ranges: Vec<Range<usize>>,
    /// Scratch space: the reply element of each key, by position.
    elements: Vec<Range<usize>>,
}

impl SplitReplies {
    /// Adds the output of [`SplitPlan::run`] on `core`.
    pub(crate) fn add(&mut self, plan: &SplitPlan, core: CoreId, output: &[u8]) {
        let mut at = self.bytes.len();
        self.bytes.extend_from_slice(output);
        self.ranges.resize(plan.subcommands.len(), 0..0);
        for (range, _) in self
            .ranges
            .iter_mut()
            .zip(&plan.subcommands)
            .filter(|(_, sub)| sub.core == core)
        {
            (*range, _) = frame_at(&self.bytes, at).expect("every subcommand has a reply");
            at = range.end;
        }
    }

    /// The execution time of the plan's command at `index`, over all shards.
    pub(crate) fn duration_ns(&self, plan: &SplitPlan, index: usize) -> u64 {
        let ranges = &self.ranges[plan.commands[index].subcommands.clone()];
        ranges
            .iter()
            .filter_map(|range| frame_at(&self.bytes, range.start - HEADER_BYTES))
            .map(|(_, ns)| ns)
            .sum()
    }

    /// Discards the replies and returns their size.
    pub(crate) fn clear(&mut self) -> usize {
        self.bytes.drain(..).len()
    }

    /// Appends the reply to the plan's command at `index`. All cores must have replied.
    pub(crate) fn merge(
        &mut self,
        plan: &SplitPlan,
        index: usize,
        metrics: &mut Metrics,
        out: &mut Vec<u8>,
    ) {
        let command = &plan.commands[index];
        let start = out.len();
        self.merge_parts(plan, command, out);
        // The shard of a command that is not split has counted its error.
        if command.is_split() {
            metrics.count_failure(command.number, &out[start..]);
        }
    }

    fn merge_parts(&mut self, plan: &SplitPlan, command: &PlannedCommand, out: &mut Vec<u8>) {
        if command.has_partial_replies() {
            return self.merge_sketches(plan, command, out);
        }
        let replies = self.ranges[command.subcommands.clone()]
            .iter()
            .map(|range| &self.bytes[range.clone()]);
        // Any part's error is the command's. `XREAD` was truncated at its first invalid ID, so a
        // type error precedes that one.
        if let Some(error) = replies
            .clone()
            .filter(|reply| reply[0] == b'-')
            .min_by_key(|reply| Code::of_reply(reply) != Some(Code::WrongType))
        {
            return out.extend_from_slice(error);
        }
        match (command.spec().spread, replies.len()) {
            (Spread::Sum, 2..) => {
                let integer = |reply: &[u8]| {
                    number::parse_i64(&reply[1..reply.len() - 2]).expect("an integer reply")
                };
                Reply::new(out, command.proto).integer(replies.map(integer).sum());
            }
            (Spread::Gather, 2..) if Row::includes(command.number) => {
                self.merge_items(plan, command, out)
            }
            (Spread::Gather, 2..) => self.merge_values(plan, command, out),
            (Spread::Read | Spread::Borrow, 2..) => self.merge_streams(plan, command, out),
            _ => out.extend_from_slice(&self.bytes[self.ranges[command.subcommands.start].clone()]),
        }
    }

    /// Counts the union of the parts of a `PFCOUNT`, or gives the error of its first bad key.
    fn merge_sketches(&self, plan: &SplitPlan, command: &PlannedCommand, out: &mut Vec<u8>) {
        let replies = self.ranges[command.subcommands.clone()]
            .iter()
            .map(|range| &self.bytes[range.clone()]);
        let subcommands = &plan.subcommands[command.subcommands.clone()];
        let failures = replies.clone().zip(subcommands);
        let first_failure = failures
            .filter(|(reply, _)| reply[0] == b'-')
            .map(|(reply, sub)| {
                let (error, key_index) = reply.split_at(header(reply).0);
                // No index follows an error that is not about a key.
                let nth = match key_index {
                    [] => 0,
                    integer => header(integer).1.expect("an index is not negative"),
                };
                (plan.keys[sub.keys.start + nth].position, error)
            })
            .min();
        match first_failure {
            Some((_, error)) => out.extend_from_slice(error),
            None => {
                let count = count_union(replies.map(bulk_of));
                Reply::new(out, command.proto).integer(count as i64);
            }
        }
    }

    /// Puts the values of `MGET` back in key order.
    fn merge_values(&mut self, plan: &SplitPlan, command: &PlannedCommand, out: &mut Vec<u8>) {
        let subcommands = &plan.subcommands[command.subcommands.clone()];
        self.elements
            .resize(subcommands.iter().map(|sub| sub.keys.len()).sum(), 0..0);
        let bytes = &self.bytes[..];
        let elements = &mut self.elements[..];
        for (sub, range) in subcommands
            .iter()
            .zip(&self.ranges[command.subcommands.clone()])
        {
            let mut at = range.start + header(&bytes[range.start..]).0;
            for key in &plan.keys[sub.keys.clone()] {
                // Short values are common, so lengths of one or two digits skip the parser.
                let length = match bytes[at..].first_chunk() {
                    Some(&[b'$', ones @ b'0'..=b'9', b'\r', _]) => {
                        usize::from(ones & DIGIT_MASK) + (1 + BULK_FRAMING_BYTES)
                    }
                    Some(&[b'$', tens @ b'0'..=b'9', ones, b'\r']) => {
                        let len =
                            usize::from(tens & DIGIT_MASK) * 10 + usize::from(ones & DIGIT_MASK);
                        len + (2 + BULK_FRAMING_BYTES)
                    }
                    _ => element_bytes(&bytes[at..]),
                };
                elements[key.position as usize] = at..at + length;
                at += length;
            }
        }
        Reply::new(out, command.proto).array(elements.len());
        for element in elements {
            // A copy of a fixed length needs no call.
            match bytes[element.start..].first_chunk::<SHORT_ELEMENT_BYTES>() {
                Some(padded) if element.end - element.start <= SHORT_ELEMENT_BYTES => {
                    let end = out.len() + (element.end - element.start);
                    out.extend_from_slice(padded);
                    out.truncate(end);
                }
                _ => out.extend_from_slice(&bytes[element.clone()]),
            }
        }
    }

    /// Puts the entries of a memcached retrieval back in key order. A miss has none.
    fn merge_items(&mut self, plan: &SplitPlan, command: &PlannedCommand, out: &mut Vec<u8>) {
        let subcommands = &plan.subcommands[command.subcommands.clone()];
        self.elements
            .resize(subcommands.iter().map(|sub| sub.keys.len()).sum(), 0..0);
        for (sub, range) in subcommands
            .iter()
            .zip(&self.ranges[command.subcommands.clone()])
        {
            let part = &self.bytes[range.clone()];
            if memcached::is_server_error(part) {
                return out.extend_from_slice(part);
            }
            let mut at = range.start;
            for key in &plan.keys[sub.keys.clone()] {
                let rest = &self.bytes[at..range.end];
                let length = memcached::value_entry_bytes(rest, plan.key_bytes(command, key));
                self.elements[key.position as usize] = at..at + length;
                at += length;
            }
        }
        self.elements
            .iter()
            .for_each(|element| out.extend_from_slice(&self.bytes[element.clone()]));
        memcached::write_end(out);
    }

    /// Puts the streams of `XREAD` or `XREADGROUP` back in key order.
    fn merge_streams(&mut self, plan: &SplitPlan, command: &PlannedCommand, out: &mut Vec<u8>) {
        let subcommands = &plan.subcommands[command.subcommands.clone()];
        self.elements.clear();
        self.elements
            .resize(subcommands.iter().map(|sub| sub.keys.len()).sum(), 0..0);
        for (sub, range) in subcommands
            .iter()
            .zip(&self.ranges[command.subcommands.clone()])
        {
            let args = plan.args(sub);
            let keys = &plan.keys[sub.keys.clone()];
            let mut at = range.start + header(&self.bytes[range.clone()]).0;
            for (nth, key) in keys.iter().enumerate() {
                let rest = &self.bytes[at..range.end];
                let after = (command.spec().spread == Spread::Read)
                    .then(|| args.get(args.len() - keys.len() + nth));
                let length = stream_bytes(rest, plan.key_bytes(command, key), after, command.proto);
                self.elements[key.position as usize] = at..at + length;
                at += length;
            }
        }
        let mut reply = Reply::new(out, command.proto);
        let streams = self.elements.iter().filter(|element| !element.is_empty());
        match streams.count() {
            0 => reply.null_array(),
            count if command.proto == Proto::Resp3 => reply.map(count),
            count => reply.array(count),
        }
        self.elements
            .iter()
            .for_each(|element| out.extend_from_slice(&self.bytes[element.clone()]));
    }
}

/// The length of the first stream in the rest of an `XREAD` reply, or zero if it does not answer
/// `key` and `after`. Streams without entries are omitted from the reply, and a key may be
/// requested twice.
fn stream_bytes(rest: &[u8], key: &[u8], after: Option<&[u8]>, proto: Proto) -> usize {
    if rest.is_empty() {
        return 0;
    }
    let name_at = if proto == Proto::Resp3 {
        0
    } else {
        header(rest).0
    };
    let entries_at = name_at + element_bytes(&rest[name_at..]);
    let entries = &rest[entries_at..];
    let entry = &entries[header(entries).0..];
    let first = || EntryId::parse(bulk_of(&entry[header(entry).0..]), 0);
    let is_old = after.is_some_and(|after| {
        after == b"$" || EntryId::parse(after, 0).is_some_and(|after| Some(after) >= first())
    });
    if is_old || bulk_of(&rest[name_at..]) != key {
        0
    } else {
        entries_at + element_bytes(entries)
    }
}

/// The contents of the bulk string at the start of `reply`.
pub(crate) fn bulk_of(reply: &[u8]) -> &[u8] {
    let (line, length) = header(reply);
    &reply[line..line + length.unwrap_or(0)]
}

/// The length of the first line, and the count in it if it is not a null.
#[inline]
fn header(reply: &[u8]) -> (usize, Option<usize>) {
    let mut at = 1;
    let mut count = 0usize;
    while reply[at] != b'\r' {
        count = count
            .wrapping_mul(10)
            .wrapping_add(usize::from(reply[at] & DIGIT_MASK));
        at += 1;
    }
    (at + 2, reply[1].is_ascii_digit().then_some(count))
}

/// The length of the first element.
fn element_bytes(reply: &[u8]) -> usize {
    match (reply[0], header(reply)) {
        (b'$', (line, Some(length))) => line + length + 2,
        (b'*', (line, Some(count))) => {
            (0..count).fold(line, |at, _| at + element_bytes(&reply[at..]))
        }
        (_, (line, _)) => line,
    }
}
