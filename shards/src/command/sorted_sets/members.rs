//! Random sampling and incremental scans of a sorted set.

use super::super::{Call, scan};
use super::score_text;
use crate::collection::sorted_set::SortedSet;
use crate::command::reply_limit::ReplyLimit;
use crate::command::{REPEATED_DRAWS_MAX, errors};
use crate::shard::{Kind, Shard};
use std::collections::BTreeSet;
use wire::{Proto, Reply};

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub fn zrandmember(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if call.args.len() == 2 {
        return reply_random_member(shard, call);
    }
    let Some(count) = call.integer_at(2) else {
        return;
    };
    if count == i64::MIN {
        return call.reply.error(
            "ERR value is out of range, value must between -9223372036854775807 and \
             9223372036854775807",
        );
    }
    let with_scores = call.args.len() == 4 && call.arg_is(3, "WITHSCORES");
    if call.args.len() > 3 && !with_scores {
        return call.reply.error(errors::SYNTAX);
    }
    if (with_scores && count.unsigned_abs() > i64::MAX as u64 / 2)
        || (count < 0 && count.unsigned_abs() > REPEATED_DRAWS_MAX as u64)
    {
        return call.reply.error("ERR value is out of range");
    }
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    let len = set.map_or(0, |set| set.len());
    if count == 0 || len == 0 {
        return call.reply.array(0);
    }
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count > 0 && wanted >= len {
        call.begin_members(len, with_scores);
        return set.into_iter().for_each(|set| {
            set.visit_all(&mut |member, score| call.member(member, score, with_scores))
        });
    }
    let distinct = if count < 0 {
        Vec::new()
    } else {
        sample_distinct(shard, len, wanted)
    };
    let mut rng = shard.rng().clone();
    let limit = ReplyLimit::new(shard, call.db, &call.reply);
    let Ok(Some(view)) = shard.peek_view(call.db, &call.key, Kind::SortedSet, call.now) else {
        return call.reply.array(0);
    };
    let set = SortedSet::of(view);
    call.begin_members(wanted, with_scores);
    for index in 0..wanted {
        if limit.refuses(&mut call.reply) {
            break;
        }
        let (member, score) = set.at(distinct
            .get(index)
            .copied()
            .unwrap_or_else(|| rng.below(len)));
        call.member(&member, score, with_scores);
    }
    *shard.rng_mut() = rng;
}

fn reply_random_member(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    let Some(len) = set.map(|set| set.len()) else {
        return call.reply.null();
    };
    let rank = shard.rng_mut().below(len);
    match shard.peek_view(call.db, &call.key, Kind::SortedSet, call.now) {
        Ok(Some(view)) => call.reply.bulk(&SortedSet::of(view).at(rank).0),
        _ => call.reply.null(),
    }
}

/// Uniformly samples `wanted` distinct ranks below `len`, using Floyd's algorithm.
fn sample_distinct(shard: &mut Shard, len: usize, wanted: usize) -> Vec<usize> {
    let mut chosen = BTreeSet::new();
    for last in len - wanted..len {
        let rank = shard.rng_mut().below(last + 1);
        chosen.insert(if chosen.contains(&rank) { last } else { rank });
    }
    chosen.into_iter().collect()
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count]`
pub fn zscan(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(cursor) = scan::cursor_at(call, 2) else {
        return;
    };
    let Ok(set) = call.sorted_set(shard) else {
        return;
    };
    let mut bulks = Vec::new();
    let mut step = scan::Step {
        next: Default::default(),
        keys: 0,
    };
    let Some(set) = set else {
        return scan::answer_step(&mut call.reply, step, &bulks);
    };
    let Some(filter) = scan::ScanOptions::parse(call, 3, scan::Scanned::SortedSet) else {
        return;
    };
    // Bulk strings are the same in RESP2 and RESP3.
    let mut reply = Reply::new(&mut bulks, Proto::Resp2);
    let mut seen = 0;
    let mut written = 0;
    let mut visit = |member: &[u8], score: f64| {
        seen += 1;
        if filter.matches_pattern(member) {
            reply.bulk(member);
            if filter.with_values {
                reply.bulk(&score_text(score));
            }
            written += 1 + usize::from(filter.with_values);
        }
        seen
    };
    match set {
        SortedSet::Packed(_) => set.visit_all(&mut |member, score| {
            visit(member, score);
        }),
        SortedSet::Large(ranked, heap) => {
            // A cursor above `u32::MAX` was never issued and counts as past the end.
            let mut next = u32::try_from(cursor.0).ok();
            let mut seen = 0;
            while let Some(from) = next
                && seen < filter.count
            {
                next = ranked.scan(heap, from, &mut |member, score| seen = visit(member, score));
            }
            step.next.0 = next.map_or(0, u64::from);
        }
    }
    step.keys = written;
    scan::answer_step(&mut call.reply, step, &bulks);
}
