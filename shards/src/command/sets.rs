//! Commands on sets.

use super::long_reply::{self, Selection, Source};
use super::reply_limit::ReplyLimit;
use super::{Call, Draw, errors};
use crate::change_index::CAPTURED_ELEMENTS_MAX;
use crate::collection::WrongKind;
use crate::collection::element::Element;
use crate::collection::elements::Elements;
use crate::collection::pack::Packer;
use crate::collection::set::Algebra;
use crate::headroom::collection_bytes;
use crate::number::{self, Digits};
use crate::shard::editors::Editor;
use crate::shard::{Kind, Shard};
use wire::Reply;

/// Looks up the set at the call's key. Replies with an error and returns `None` if the key has
/// another type.
fn read<'s>(shard: &'s mut Shard, call: &mut Call<'_, '_>) -> Option<Option<Elements<'s>>> {
    shard
        .view_set(call.db, &call.key, call.now)
        .map_err(|WrongKind| call.reply.error(errors::WRONG_TYPE))
        .ok()
}

/// Like [`read`], but opens the set for writing.
fn edit<'s, 'k>(shard: &'s mut Shard, call: &mut Call<'k, '_>) -> Option<Editor<'s, 'k>> {
    shard
        .edit_set(call.db, call.key, call.now)
        .map_err(|WrongKind| call.reply.error(errors::WRONG_TYPE))
        .ok()
}

/// `SADD key member [member ...]`
pub fn sadd(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let db = call.db;
    let key = call.key;
    let args = call.args;
    let now = call.now;
    let found = shard.locate_live(db, &key, now);
    let members = (Kind::Set, args.iter_from(2));
    let new = shard.change_members(db, &key, found, members, now, |set, heap| {
        let new = args
            .iter_from(2)
            .filter(|member| set.add(heap, member))
            .count();
        (new, new > 0)
    });
    if let Some(new) = new {
        return call.reply.integer(new as i64);
    }
    let Ok(mut set) = Editor::of(shard, db, key, Kind::Set, found, now) else {
        return call.reply.error(errors::WRONG_TYPE);
    };
    let new = args.iter_from(2).filter(|member| set.add(member)).count();
    set.close();
    call.reply.integer(new as i64);
}

/// `SREM key member [member ...]`
pub fn srem(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(mut set) = edit(shard, call) else {
        return;
    };
    let removed = call
        .args
        .iter_from(2)
        .filter(|member| set.remove(member))
        .count();
    set.close();
    call.reply.integer(removed as i64);
}

/// `SMEMBERS key`
pub fn smembers(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(set) = read(shard, call) else { return };
    let count = set.map_or(0, |set| set.len());
    call.reply.set(count);
    if long_reply::is_long(count) {
        let source = Source::Set;
        long_reply::write_elements(shard, call, Selection { source, count });
    } else if let Some(set) = set {
        reply_members(set, &mut call.reply);
    }
}

fn reply_members(set: Elements<'_>, reply: &mut Reply<'_>) {
    let mut numbers = IntMembers::default();
    if set.len() <= INTSET_MEMBERS_MAX {
        set.visit_members(|member| numbers.push_element(member));
    }
    if set.len() > INTSET_MEMBERS_MAX || !numbers.reply_sorted(reply) {
        set.visit(&mut |member, _| reply.bulk(member));
    }
}

/// Redis stores a set of up to this many integers sorted and returns it in that order. Client test
/// suites rely on this.
const INTSET_MEMBERS_MAX: usize = 512;

/// Collects the members of a small all-integer set, to return them in sorted order.
#[derive(Default)]
pub(super) struct IntMembers {
    found: Vec<i64>,
    /// A member was not an integer, or there were too many.
    is_ineligible: bool,
}

impl IntMembers {
    /// Records a member that is part of the reply.
    pub(super) fn push(&mut self, member: &[u8]) {
        self.push_element(Element::Text(member));
    }

    #[inline]
    fn push_element(&mut self, member: Element<'_>) {
        if self.is_ineligible {
            return;
        }
        match member.integer() {
            Some(value) if self.found.len() < INTSET_MEMBERS_MAX => self.found.push(value),
            _ => self.is_ineligible = true,
        }
    }

    /// Checks a member that is excluded from the reply.
    pub(super) fn skip(&mut self, member: &[u8]) {
        self.is_ineligible |= number::parse_i64(member).is_none();
    }

    /// Writes the members in sorted order. Returns `false` and writes nothing unless this is a
    /// small all-integer set.
    pub(super) fn reply_sorted(mut self, reply: &mut Reply<'_>) -> bool {
        if !self.is_ineligible {
            self.found.sort_unstable();
            self.found
                .iter()
                .for_each(|value| reply.bulk(Digits::of_i64(*value).as_bytes()));
        }
        !self.is_ineligible
    }
}

/// `SISMEMBER key member`
pub fn sismember(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(set) = read(shard, call) else { return };
    let is_member = set.is_some_and(|set| set.contains(call.args.get(2)));
    call.reply.integer(i64::from(is_member));
}

/// `SMISMEMBER key member [member ...]`
pub fn smismember(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(set) = read(shard, call) else { return };
    call.reply.array(call.args.len() - 2);
    for member in call.args.iter_from(2) {
        call.reply
            .integer(i64::from(set.is_some_and(|set| set.contains(member))));
    }
}

/// `SCARD key`
pub fn scard(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(set) = read(shard, call) else { return };
    call.reply.integer(set.map_or(0, |set| set.len()) as i64);
}

/// `SMOVE source destination member`
pub fn smove(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let source = call.key_at(shard, 1);
    let target = call.key_at(shard, 2);
    let member = call.args.get(3);
    let is_member = match shard.peek_set(call.db, &source, call.now) {
        // If the source is missing, the destination's type is not checked.
        Ok(None) => return call.reply.integer(0),
        Ok(Some(set)) => set.contains(member),
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    if shard.peek_set(call.db, &target, call.now).is_err() {
        return call.reply.error(errors::WRONG_TYPE);
    }
    if is_member && source.bytes != target.bytes {
        if let Ok(mut set) = shard.edit_set(call.db, source, call.now) {
            set.remove(member);
            set.close();
        }
        if let Ok(mut set) = shard.edit_set(call.db, target, call.now) {
            set.add(member);
            set.close();
        }
        shard.propagate_as(&[
            &[b"SREM", source.bytes, member],
            &[b"SADD", target.bytes, member],
        ]);
    }
    call.reply.integer(i64::from(is_member));
}

/// `SPOP key [count]`
pub fn spop(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let count = match call.args.len() {
        2 => None,
        3 => {
            match number::parse_i64(call.args.get(2)).and_then(|count| usize::try_from(count).ok())
            {
                Some(count) => Some(count),
                None => return call.reply.error(errors::NOT_POSITIVE),
            }
        }
        _ => return call.reply.error(errors::SYNTAX),
    };
    let len = match shard.peek_set(call.db, &call.key, call.now) {
        Ok(set) => set.map_or(0, |set| set.len()),
        Err(WrongKind) => return call.reply.error(errors::WRONG_TYPE),
    };
    match count {
        None if len == 0 => call.reply.null(),
        Some(count) if len == 0 || count == 0 => call.reply.set(0),
        None => pop(shard, call, 1, len),
        Some(count) => {
            call.reply.set(count.min(len));
            pop(shard, call, count, len);
        }
    }
}

/// Removes `count` of the set's `len` members and replies with them.
fn pop(shard: &mut Shard, call: &mut Call<'_, '_>, count: usize, len: usize) {
    if count < len {
        let mut taken: Vec<Vec<u8>> = Vec::new();
        if let Ok(mut set) = shard.edit_set(call.db, call.key, call.now) {
            set.take(count, &mut |member| taken.push(member.to_vec()));
            set.close();
        }
        taken.iter().for_each(|member| call.reply.bulk(member));
        // Propagate as `SREM`, because a replay would pick different random members.
        let args: Vec<&[u8]> = [b"SREM", call.key.bytes]
            .into_iter()
            .chain(taken.iter().map(Vec::as_slice))
            .collect();
        return shard.propagate_as(&[&args]);
    }
    // Members that another region adds meanwhile must stay, so this is not a delete of the key.
    let captures = shard.captures_elements(call.db) && len <= CAPTURED_ELEMENTS_MAX;
    let mut taken = Vec::new();
    if let Ok(Some(set)) = shard.peek_set(call.db, &call.key, call.now) {
        set.visit(&mut |member, _| {
            call.reply.bulk(member);
            if captures {
                taken.push(member.to_vec());
            }
        });
    }
    for member in &taken {
        shard.capture_element(call.db, &call.key, (Kind::Set, member), call.now);
    }
    shard.delete(call.db, &call.key, call.now);
    shard.propagate_as(&[&[b"DEL", call.key.bytes]]);
}

/// `SRANDMEMBER key [count]`
pub fn srandmember(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let draw = match call.args.len() {
        2 => None,
        3 => match call.draw_at(2) {
            Some(draw) => Some(draw),
            None => return,
        },
        _ => return call.reply.error(errors::SYNTAX),
    };
    if read(shard, call).is_none() {
        return;
    }
    let mut rng = shard.rng().clone();
    let set = shard.peek_set(call.db, &call.key, call.now).ok().flatten();
    match (set, draw) {
        (None, None) => call.reply.null(),
        (None, Some(_)) => call.reply.array(0),
        (Some(set), None) => set
            .pick(&mut rng)
            .into_iter()
            .for_each(|(member, _)| call.reply.bulk(&member.text())),
        (Some(set), Some(Draw::Different(count))) if count >= set.len() => {
            call.reply.array(set.len());
            reply_members(set, &mut call.reply);
        }
        (Some(set), Some(Draw::Different(count))) => {
            call.reply.array(count);
            set.sample(count, &mut rng, &mut |member, _| call.reply.bulk(member));
        }
        (Some(set), Some(Draw::Repeated(count))) => {
            let limit = ReplyLimit::new(shard, call.db, &call.reply);
            call.reply.array(count);
            for (member, _) in (0..count).map_while(|_| set.pick(&mut rng)) {
                if limit.refuses(&mut call.reply) {
                    break;
                }
                call.reply.bulk(&member.text());
            }
        }
    }
    *shard.rng_mut() = rng;
}

/// `SINTER key [key ...]`
pub fn sinter(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_combined(shard, call, Algebra::Intersection);
}

/// `SUNION key [key ...]`
pub fn sunion(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_combined(shard, call, Algebra::Union);
}

/// `SDIFF key [key ...]`
pub fn sdiff(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_combined(shard, call, Algebra::Difference);
}

/// `SINTERSTORE destination key [key ...]`
pub fn sinterstore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    store_combined(shard, call, Algebra::Intersection);
}

/// `SUNIONSTORE destination key [key ...]`
pub fn sunionstore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    store_combined(shard, call, Algebra::Union);
}

/// `SDIFFSTORE destination key [key ...]`
pub fn sdiffstore(shard: &mut Shard, call: &mut Call<'_, '_>) {
    store_combined(shard, call, Algebra::Difference);
}

fn reply_combined(shard: &mut Shard, call: &mut Call<'_, '_>, algebra: Algebra) {
    let mut bytes = Vec::new();
    let mut members = 0;
    let mut numbers = IntMembers::default();
    let mut bulks = Reply::new(&mut bytes, call.reply.proto());
    let combined = combine(shard, call, 1..call.args.len(), algebra, &mut |member| {
        member.read(|member| bulks.bulk(member));
        numbers.push_element(member);
        members += 1;
        true
    });
    if combined.is_some() {
        call.reply.set(members);
        if !numbers.reply_sorted(&mut call.reply) {
            call.reply.raw(&bytes);
        }
    }
}

fn store_combined(shard: &mut Shard, call: &mut Call<'_, '_>, algebra: Algebra) {
    let mut packer = Packer::default();
    let combined = combine(shard, call, 2..call.args.len(), algebra, &mut |member| {
        member.read(|member| packer.push(member));
        true
    });
    if combined.is_some() {
        let members = packer.len();
        let target = call.key_at(shard, 1);
        if !call.may_store(
            shard,
            call.db,
            &target,
            collection_bytes(Kind::Set, members, packer.bytes()),
        ) {
            return;
        }
        shard.put_set(call.db, &target, packer, call.now);
        call.reply.integer(members as i64);
    }
}

/// `SINTERCARD numkeys key [key ...] [LIMIT limit]`
pub fn sintercard(shard: &mut Shard, call: &mut Call<'_, '_>) {
    const NO_KEYS: &str = "ERR numkeys should be greater than 0";
    let Some(number) = call.integer_at_or(1, NO_KEYS) else {
        return;
    };
    let Some(number) = usize::try_from(number).ok().filter(|number| *number > 0) else {
        return call.reply.error(NO_KEYS);
    };
    if number > call.args.len() - 2 {
        return call
            .reply
            .error("ERR Number of keys can't be greater than number of args");
    }
    let mut limit = usize::MAX;
    for index in (2 + number..call.args.len()).step_by(2) {
        if !call.arg_is(index, "LIMIT") || index + 1 == call.args.len() {
            return call.reply.error(errors::SYNTAX);
        }
        const NEGATIVE: &str = "ERR LIMIT can't be negative";
        let Some(requested) = call.integer_at_or(index + 1, NEGATIVE) else {
            return;
        };
        let Ok(requested) = usize::try_from(requested) else {
            return call.reply.error(NEGATIVE);
        };
        limit = if requested == 0 {
            usize::MAX
        } else {
            requested
        };
    }
    let mut members = 0;
    let combined = combine(
        shard,
        call,
        2..2 + number,
        Algebra::Intersection,
        &mut |_| {
            members += 1;
            members < limit
        },
    );
    if combined.is_some() {
        call.reply.integer(members as i64);
    }
}

/// Visits each member of the result of combining the sets at `keys`. Replies with an error and
/// returns `None` if a key has another type.
fn combine(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    keys: std::ops::Range<usize>,
    algebra: Algebra,
    visit: &mut dyn FnMut(Element<'_>) -> bool,
) -> Option<()> {
    for index in keys.clone() {
        let key = call.key_at(shard, index);
        if shard.view_set(call.db, &key, call.now).is_err() {
            call.reply.error(errors::WRONG_TYPE);
            return None;
        }
    }
    // Every access has been recorded, so the sets can now be borrowed together.
    let shard = &*shard;
    let sets: Vec<_> = keys
        .map(|index| {
            shard
                .peek_set(call.db, &call.key_at(shard, index), call.now)
                .ok()
                .flatten()
        })
        .collect();
    algebra.apply(shard.key_seed(), &sets, visit);
    Some(())
}
