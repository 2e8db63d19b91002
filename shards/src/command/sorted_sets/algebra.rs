//! Union, intersection and difference of sorted sets. Members of plain sets have a score of 1.

use super::super::Call;
use crate::collection::elements::Elements;
use crate::collection::ranked::sort_by_score;
use crate::collection::sorted_set::SortedSet;
use crate::command::errors;
use crate::shard::{Kind, Shard};

/// The set operation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// How a member's scores are combined.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The sum of the weights of the inputs that have the member.
    Count,
}

impl Aggregate {
    /// What one input contributes.
    fn weighted(self, score: f64, weight: f64) -> f64 {
        if self == Aggregate::Count {
            weight
        } else {
            score * weight
        }
    }

    /// The sum of opposite infinities is zero.
    fn of(self, left: f64, right: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => number_or_zero(left + right),
            Aggregate::Min => left.min(right),
            Aggregate::Max => left.max(right),
        }
    }
}

fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// One input. A missing key is empty.
#[derive(Clone, Copy)]
enum Source<'a> {
    Nothing,
    Scored(SortedSet<'a>),
    Plain(Elements<'a>),
}

impl Source<'_> {
    fn len(&self) -> usize {
        match self {
            Source::Nothing => 0,
            Source::Scored(set) => set.len(),
            Source::Plain(set) => set.len(),
        }
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        let has = match self {
            Source::Nothing => false,
            Source::Scored(set) => return set.score(member),
            Source::Plain(set) => set.contains(member),
        };
        has.then_some(1.0)
    }

    fn visit(&self, visit: &mut dyn FnMut(&[u8], f64)) {
        match self {
            Source::Nothing => {}
            Source::Scored(set) => set.visit_all(&mut |member, score| visit(member, score)),
            Source::Plain(set) => set.visit(&mut |member, _| visit(member, 1.0)),
        }
    }
}

/// A copy of members and their scores.
#[derive(Default)]
struct ScoredMembers {
    bytes: Vec<u8>,
    /// Each member's start and end in `bytes`, and its score.
    scored: Vec<(usize, usize, f64)>,
}

impl ScoredMembers {
    fn push(&mut self, member: &[u8], score: f64) {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(member);
        self.scored.push((start, self.bytes.len(), score));
    }

    /// Merges duplicate members, aggregating their scores in insertion order.
    fn merge_duplicates(&mut self, aggregate: Aggregate) {
        let bytes = &self.bytes;
        self.scored
            .sort_by(|left, right| bytes[left.0..left.1].cmp(&bytes[right.0..right.1]));
        self.scored.dedup_by(|later, earlier| {
            let same = bytes[later.0..later.1] == bytes[earlier.0..earlier.1];
            if same {
                earlier.2 = aggregate.of(earlier.2, later.2);
            }
            same
        });
    }

    /// The members sorted by score, then lexicographically.
    fn sorted(&self) -> Vec<(&[u8], f64)> {
        let mut scored: Vec<(&[u8], f64)> = self
            .scored
            .iter()
            .map(|(start, end, score)| (&self.bytes[*start..*end], *score))
            .collect();
        sort_by_score(&mut scored);
        scored
    }
}

/// The command's output, which determines the options it accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    /// Accepts `WITHSCORES`.
    Reply,
    Store,
    /// Accepts `LIMIT`.
    Count,
}

/// The options after the keys.
struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// Zero means no limit.
    limit: usize,
}

impl Options {
    /// Replies with an error and returns `None` if an option is invalid.
    fn parse(
        call: &mut Call<'_, '_>,
        operation: Operation,
        output: Output,
        keys: usize,
        mut index: usize,
    ) -> Option<Options> {
        let mut options = Options {
            weights: vec![1.0; keys],
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        let combines = operation != Operation::Difference && output != Output::Count;
        while index < call.args.len() {
            let left = call.args.len() - index;
            if combines && left > keys && call.arg_is(index, "WEIGHTS") {
                for (at, weight) in options.weights.iter_mut().enumerate() {
                    *weight =
                        call.fraction_at(index + 1 + at, "ERR weight value is not a float")?;
                }
                index += keys;
            } else if combines && left >= 2 && call.arg_is(index, "AGGREGATE") {
                index += 1;
                let all = [
                    ("SUM", Aggregate::Sum),
                    ("MIN", Aggregate::Min),
                    ("MAX", Aggregate::Max),
                    ("COUNT", Aggregate::Count),
                ];
                let Some((_, aggregate)) =
                    all.into_iter().find(|(name, _)| call.arg_is(index, name))
                else {
                    call.reply.error(errors::SYNTAX);
                    return None;
                };
                options.aggregate = aggregate;
            } else if output == Output::Reply && call.arg_is(index, "WITHSCORES") {
                options.with_scores = true;
            } else if output == Output::Count && left >= 2 && call.arg_is(index, "LIMIT") {
                index += 1;
                let limit = call.integer_from_at(index, 0, "ERR LIMIT can't be negative")?;
                options.limit = usize::try_from(limit).unwrap_or(usize::MAX);
            } else {
                call.reply.error(errors::SYNTAX);
                return None;
            }
            index += 1;
        }
        Some(options)
    }
}

/// The type of an input key, if it exists. Replies with an error unless it is a set or a sorted
/// set.
fn input_kind(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    index: usize,
) -> Result<Option<Kind>, ()> {
    let key = call.key_at(shard, index);
    let Some(found) = shard.read_key(call.db, &key, call.now) else {
        return Ok(None);
    };
    match found.kind() {
        kind @ (Kind::SortedSet | Kind::Set) => Ok(Some(kind)),
        _ => {
            call.reply.error(errors::WRONG_TYPE);
            Err(())
        }
    }
}

fn source<'s>(
    shard: &'s Shard,
    call: &Call<'_, '_>,
    index: usize,
    kind: Option<Kind>,
) -> Source<'s> {
    let key = call.key_at(shard, index);
    let view = kind.and_then(|kind| {
        shard
            .peek_view(call.db, &key, kind, call.now)
            .ok()
            .flatten()
    });
    match (kind, view) {
        (Some(Kind::SortedSet), Some(view)) => Source::Scored(SortedSet::of(view)),
        (_, Some(view)) => Source::Plain(Elements::of(view, Kind::Set)),
        (_, None) => Source::Nothing,
    }
}

/// Parses the request, with `numkeys` at index `count`, and combines its inputs. Replies with an
/// error and returns `None` on failure.
fn combine(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    count: usize,
    operation: Operation,
    output: Output,
) -> Option<(ScoredMembers, Options)> {
    let keys = call.integer_at(count)?;
    let Some(keys) = usize::try_from(keys).ok().filter(|keys| *keys > 0) else {
        let name = String::from_utf8_lossy(call.args.get(0)).to_ascii_lowercase();
        call.reply.error(&format!(
            "ERR at least 1 input key is needed for '{name}' command"
        ));
        return None;
    };
    if keys > call.args.len() - count - 1 {
        call.reply.error(errors::SYNTAX);
        return None;
    }
    let first = count + 1;
    let mut kinds = Vec::with_capacity(keys);
    for index in first..first + keys {
        kinds.push(input_kind(shard, call, index).ok()?);
    }
    let options = Options::parse(call, operation, output, keys, first + keys)?;
    let sources = kinds
        .into_iter()
        .enumerate()
        .map(|(at, kind)| (source(shard, call, first + at, kind), options.weights[at]));
    let mut sources: Vec<(Source<'_>, f64)> = sources.collect();
    if operation != Operation::Difference {
        // Smallest first, because the first input determines the amount of work.
        sources.sort_by_key(|(source, _)| source.len());
    }
    let members = match operation {
        Operation::Union => union(&sources, options.aggregate),
        Operation::Intersection => intersection(&sources, options.aggregate, options.limit),
        Operation::Difference => difference(&sources),
    };
    Some((members, options))
}

fn union(sources: &[(Source<'_>, f64)], aggregate: Aggregate) -> ScoredMembers {
    let mut members = ScoredMembers::default();
    for (source, weight) in sources {
        source.visit(&mut |member, score| {
            members.push(member, number_or_zero(aggregate.weighted(score, *weight)))
        });
    }
    members.merge_duplicates(aggregate);
    members
}

fn intersection(
    sources: &[(Source<'_>, f64)],
    aggregate: Aggregate,
    limit: usize,
) -> ScoredMembers {
    let mut members = ScoredMembers::default();
    let Some(((smallest, weight), others)) = sources.split_first() else {
        return members;
    };
    smallest.visit(&mut |member, score| {
        if limit > 0 && members.scored.len() >= limit {
            return;
        }
        let start = number_or_zero(aggregate.weighted(score, *weight));
        let score = others.iter().try_fold(start, |sum, (other, weight)| {
            Some(aggregate.of(sum, aggregate.weighted(other.score(member)?, *weight)))
        });
        if let Some(score) = score {
            members.push(member, score);
        }
    });
    members
}

fn difference(sources: &[(Source<'_>, f64)]) -> ScoredMembers {
    let mut members = ScoredMembers::default();
    let Some(((first, _), others)) = sources.split_first() else {
        return members;
    };
    first.visit(&mut |member, score| {
        if others
            .iter()
            .all(|(other, _)| other.score(member).is_none())
        {
            members.push(member, score);
        }
    });
    members
}

fn reply_combined(shard: &mut Shard, call: &mut Call<'_, '_>, operation: Operation) {
    let Some((members, options)) = combine(shard, call, 1, operation, Output::Reply) else {
        return;
    };
    let scored = members.sorted();
    call.begin_members(scored.len(), options.with_scores);
    for (member, score) in scored {
        call.member(member, score, options.with_scores);
    }
}

fn store(shard: &mut Shard, call: &mut Call<'_, '_>, operation: Operation) {
    let Some((members, _)) = combine(shard, call, 2, operation, Output::Store) else {
        return;
    };
    let scored = members.sorted();
    let target = call.key_at(shard, 1);
    if !call.may_store_scored(shard, &target, &scored) {
        return;
    }
    shard.store_sorted_set(call.db, &target, &scored, call.now);
    call.reply.integer(scored.len() as i64);
}

/// `ZUNION numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX | COUNT]
/// [WITHSCORES]`
pub fn zunion(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_combined(shard, call, Operation::Union);
}

/// `ZINTER numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM | MIN | MAX | COUNT]
/// [WITHSCORES]`
pub fn zinter(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_combined(shard, call, Operation::Intersection);
}

/// `ZDIFF numkeys key [key ...] [WITHSCORES]`
pub fn zdiff(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_combined(shard, call, Operation::Difference);
}

/// `ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM |
/// MIN | MAX | COUNT]`
pub fn zunionstore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    store(shard, call, Operation::Union);
}

/// `ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM |
/// MIN | MAX | COUNT]`
pub fn zinterstore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    store(shard, call, Operation::Intersection);
}

/// `ZDIFFSTORE destination numkeys key [key ...]`
pub fn zdiffstore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    store(shard, call, Operation::Difference);
}

/// `ZINTERCARD numkeys key [key ...] [LIMIT limit]`
pub fn zintercard(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some((members, _)) = combine(shard, call, 1, Operation::Intersection, Output::Count) else {
        return;
    };
    call.reply.integer(members.scored.len() as i64);
}
