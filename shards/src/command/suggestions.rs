//! `FT.SUGADD`, `FT.SUGDEL`, `FT.SUGGET` and `FT.SUGLEN`: auto-completion.
//!
//! A dictionary is a sorted set whose scores are zero, so that its members are ordered by their
//! bytes. A member is the lowercase text, the text as written and the score, each followed by a
//! zero byte, and then the payload. Other members are skipped.

use super::reply_limit::ReplyLimit;
use super::{Call, errors};
use crate::collection::element::Element;
use crate::collection::order::Direction;
use crate::collection::sorted_set::{Point, SortedSet};
use crate::shard::Shard;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::convert::Infallible;
use std::ops::Range;

const TEXT_BYTES_MAX: usize = 1024;
const PAYLOAD_BYTES_MAX: usize = 64 << 10;
/// A lookup reads every suggestion with its prefix, without a pause.
const SUGGESTIONS_MAX: usize = 1_000_000;
const RESULTS_MAX: i64 = 10_000;
const FUZZY_CHARS_MAX: usize = 100;

struct Suggestion<'a> {
    folded: &'a str,
    text: &'a [u8],
    score: f32,
    payload: &'a [u8],
}

impl<'a> Suggestion<'a> {
    fn decode(member: &'a [u8]) -> Option<Suggestion<'a>> {
        let mut parts = member.splitn(4, |byte| *byte == 0);
        let folded = str::from_utf8(parts.next()?).ok()?;
        let text = parts.next()?;
        let score = parse_score(parts.next()?)?;
        Some(Suggestion {
            folded,
            text,
            score,
            payload: parts.next()?,
        })
    }
}

fn parse_score(text: &[u8]) -> Option<f32> {
    str::from_utf8(text)
        .ok()?
        .parse()
        .ok()
        .filter(|score: &f32| score.is_finite())
}

/// Argument 2 in lower case. If it is invalid, writes the error reply.
fn folded_text(call: &mut Call<'_, '_>) -> Option<String> {
    let text = str::from_utf8(call.args.get(2))
        .ok()
        .filter(|text| text.len() <= TEXT_BYTES_MAX && !text.contains('\0'));
    if text.is_none() {
        call.reply.error(
            "ERR a suggestion or prefix must be UTF-8 of at most 1024 bytes, without a zero byte",
        );
    }
    // One character at a time, so that a prefix folds like the whole text.
    Some(text?.chars().flat_map(char::to_lowercase).collect())
}

/// The ranks of the members that start with `prefix`. No UTF-8 contains the byte 0xff.
fn with_prefix(set: &SortedSet<'_>, prefix: &[u8]) -> Range<usize> {
    set.places(&[
        Point::At(0.0, prefix),
        Point::At(0.0, &[prefix, b"\xff"].concat()),
    ])
}

/// The member that starts with `name`.
fn find(set: &SortedSet<'_>, name: &[u8]) -> Option<Vec<u8>> {
    with_prefix(set, name)
        .next()
        .map(|rank| set.at(rank).0.to_vec())
}

/// `FT.SUGADD key text score [INCR] [PAYLOAD payload]`
pub(super) fn add(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let args = call.args;
    let mut increments = false;
    let mut payload = None;
    let mut at = 4;
    let Some(folded) = folded_text(call) else {
        return;
    };
    let Some(score) = parse_score(args.get(3)) else {
        return call.reply.error("ERR invalid score");
    };
    while at < args.len() {
        if call.arg_is(at, "incr") {
            increments = true;
        } else if call.arg_is(at, "payload") && at + 1 < args.len() {
            at += 1;
            payload = Some(args.get(at));
        } else {
            return call.reply.error(errors::SYNTAX);
        }
        at += 1;
    }
    if payload.is_some_and(|payload| payload.len() > PAYLOAD_BYTES_MAX) {
        return call
            .reply
            .error("ERR Payload too large: the limit is 64 KiB");
    }
    let name = [folded.as_bytes(), b"\0", args.get(2), b"\0"].concat();
    let Some(mut set) = call.open_sorted_set(shard) else {
        return;
    };
    let old = find(&set.view(), &name);
    if old.is_none() && set.view().len() >= SUGGESTIONS_MAX {
        set.close();
        return call
            .reply
            .error("TOOLARGE more than 1000000 suggestions in a key");
    }
    let known = old.as_deref().and_then(Suggestion::decode);
    let score = (score
        + known
            .as_ref()
            .filter(|_| increments)
            .map_or(0.0, |known| known.score))
    .clamp(f32::MIN, f32::MAX);
    let new = [
        &name,
        format!("{score:e}\0").as_bytes(),
        payload
            .or(known.map(|known| known.payload))
            .unwrap_or_default(),
    ]
    .concat();
    let Ok(_) = set.update(&new, |_| Ok::<_, Infallible>(Some(0.0)));
    let old = old.filter(|old| *old != new && set.remove(old));
    let len = set.view().len();
    set.close();
    let added: &[&[u8]] = &[b"ZADD", args.get(1), b"0", &new];
    match old {
        Some(old) => shard.propagate_as(&[added, &[b"ZREM", args.get(1), &old]]),
        None => shard.propagate_as(&[added]),
    }
    call.reply.integer(len as i64);
}

/// `FT.SUGDEL key text`
pub(super) fn delete(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let args = call.args;
    let Some(folded) = folded_text(call) else {
        return;
    };
    let Some(mut set) = call.open_sorted_set(shard) else {
        return;
    };
    let old = find(
        &set.view(),
        &[folded.as_bytes(), b"\0", args.get(2), b"\0"].concat(),
    )
    .filter(|old| set.remove(old));
    set.close();
    old.iter()
        .for_each(|old| shard.propagate_as(&[&[b"ZREM", args.get(1), old]]));
    call.reply.integer(old.is_some().into());
}

/// `FT.SUGGET key prefix [FUZZY] [WITHSCORES] [WITHPAYLOADS] [MAX count]`
pub(super) fn get(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let args = call.args;
    let mut count = 5;
    let mut at = 3;
    let mut flags = [false; 3];
    let Some(prefix) = folded_text(call) else {
        return;
    };
    while at < args.len() {
        if let Some(flag) = ["fuzzy", "withscores", "withpayloads"]
            .iter()
            .position(|name| call.arg_is(at, name))
        {
            flags[flag] = true;
        } else if call.arg_is(at, "max") && at + 1 < args.len() {
            at += 1;
            let max = crate::number::parse_i64(args.get(at))
                .filter(|max| (1..=RESULTS_MAX).contains(max));
            let Some(max) = max else {
                return call
                    .reply
                    .error("ERR MAX must be an integer from 1 to 10000");
            };
            count = max as usize;
        } else {
            return call.reply.error(errors::SYNTAX);
        }
        at += 1;
    }
    let [is_fuzzy, has_scores, has_payloads] = flags;
    let chars = prefix.chars().count();
    if is_fuzzy && chars > FUZZY_CHARS_MAX {
        return call
            .reply
            .error("ERR a FUZZY prefix has at most 100 characters");
    }
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    let Some(set) = set else {
        return call.reply.array(0);
    };
    // The worst is on top.
    let mut best = BinaryHeap::new();
    for ranks in if is_fuzzy {
        within_one_edit(&set, &prefix)
    } else {
        Vec::from([with_prefix(&set, prefix.as_bytes())])
    } {
        set.visit_stored(ranks, Direction::Up, |member, _| {
            // No suggestion is encoded as a number.
            let Element::Text(member) = member else {
                return;
            };
            let Some(Suggestion { folded, score, .. }) = Suggestion::decode(member) else {
                return;
            };
            // As in Redis, an exact match comes first, and edits and further characters lower a
            // score.
            let base = if folded == prefix {
                i32::MAX as f32
            } else {
                score
            } * if folded.starts_with(&prefix) {
                1.0
            } else {
                (-2_f32).exp()
            };
            let bits = (base / ((1 + folded.chars().count().abs_diff(chars)) as f32).sqrt())
                .to_bits() as i32;
            best.push((Reverse(order_bits(bits)), member));
            if best.len() > count {
                best.pop();
            }
        });
    }
    call.reply
        .array(best.len() * (1 + usize::from(has_scores) + usize::from(has_payloads)));
    for (Reverse(bits), member) in best.into_sorted_vec() {
        let Suggestion { text, payload, .. } =
            Suggestion::decode(member).expect("it was decoded before");
        limit.write(&mut call.reply, |reply| {
            reply.bulk(text);
            if has_scores {
                reply.double(f32::from_bits(order_bits(bits) as u32).into());
            }
            match payload {
                _ if !has_payloads => {}
                [] => reply.null(),
                _ => reply.bulk(payload),
            }
        });
    }
    limit.refuses(&mut call.reply);
}

/// Maps the bits of a float to an integer with the same order, and back.
fn order_bits(bits: i32) -> i32 {
    if bits < 0 { bits ^ i32::MAX } else { bits }
}

/// Disjoint ranges of the members that start with `prefix` after at most one edit of it.
fn within_one_edit(set: &SortedSet<'_>, prefix: &str) -> Vec<Range<usize>> {
    let mut found = vec![with_prefix(set, prefix.as_bytes())];
    for (at, edited) in prefix.char_indices() {
        let head = &prefix.as_bytes()[..at];
        let [from, after] = [at, at + edited.len_utf8()].map(|at| &prefix.as_bytes()[at..]);
        found.push(with_prefix(set, &[head, after].concat()));
        // Only the characters that follow `head` in some member are worth inserting or
        // substituting.
        let mut rest = with_prefix(set, head);
        while !rest.is_empty() && !after.is_empty() {
            let (member, _) = set.at(rest.start);
            let tail = member.get(at..).unwrap_or_default();
            let next = tail[..tail.len().min(4)]
                .utf8_chunks()
                .next()
                .and_then(|chunk| chunk.valid().chars().next())
                .unwrap_or('\0');
            let stem = [head, next.encode_utf8(&mut [0; 4]).as_bytes()].concat();
            found.extend(
                [from, after]
                    .into_iter()
                    .filter(|_| next != '\0')
                    .map(|tail| with_prefix(set, &[&stem, tail].concat())),
            );
            rest.start = with_prefix(set, &stem).end.max(rest.start + 1);
        }
        found.retain(|ranks| !ranks.is_empty());
    }
    found.sort_unstable_by_key(|ranks| ranks.start);
    let mut end = 0;
    for ranks in &mut found {
        *ranks = ranks.start.max(end)..ranks.end.max(end);
        end = ranks.end;
    }
    found.retain(|ranks| !ranks.is_empty());
    found
}
