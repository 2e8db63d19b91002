//! The `CACHE.*` commands on one key, with which one client fills a missing or stale key while the
//! others wait or get the stale value.

use super::changes::written_keys;
use super::expire::{TimeForm, deadline_at};
use super::properties::Attribute;
use super::strings::Unfinished;
use super::table::number_of;
use super::{COMMANDS_BY_NUMBER, Call, Command, blocking, change_rules, errors};
use crate::cold::Reader;
use crate::fill_leases::{Lease, LeaseId};
use crate::key::Db;
use crate::number::{self, Digits};
use crate::shard::{Deadline, Expiry, Shard};
use crate::storage::item::{Prefix, TAGS_MAX, TagHash, hash_tags};
use wire::Args;

/// A `CACHE.GET` with more arguments has `BLOCK`.
pub(super) const NONBLOCKING_GET_ARGS_MAX: usize = 4;
const LEASE_MS_MAX: u64 = 3_600_000;
const BAD_DURATION: &str = "ERR LEASE must be between 1 and 3600000 milliseconds";
const BAD_ID: &str = "ERR invalid lease; pass the one that CACHE.GET has returned";
const TOO_MANY: &str =
    "LIMIT too many fill leases in this database; release them, or shorten LEASE";
const LINKED: &str = "ERR an active-active namespace has no fill leases, stale values or tags";
const BAD_TAG_COUNT: &str = "ERR TAGS needs a count of at most 256, and then that many tags";

impl Shard {
    /// Call before each write. It ends the leases of the command's keys even if it then changes
    /// nothing: a `DEL` of an absent key means that a value being computed is out of date.
    #[cold]
    pub fn overtake_fills(&mut self, command: &Command, args: Args<'_>, db: Db) {
        // A fill that is refused must not end the lease of another client.
        if command.properties.has(Attribute::UsesFillLease) {
            return;
        }
        for (db, key) in written_keys(command, args, db) {
            self.set_fill_lease(db, key, None);
        }
    }
}

#[derive(Default)]
struct GetOptions {
    lease_ms: Option<u64>,
    blocks: bool,
}

impl GetOptions {
    fn parse(call: &Call<'_, '_>) -> Result<GetOptions, &'static str> {
        if !call.args.len().is_multiple_of(2) {
            return Err(errors::SYNTAX);
        }
        let mut options = GetOptions::default();
        for index in (2..call.args.len()).step_by(2) {
            let value = call.args.get(index + 1);
            if call.arg_is(index, "LEASE") && options.lease_ms.is_none() {
                let ms = number::parse_u64(value).filter(|ms| (1..=LEASE_MS_MAX).contains(ms));
                options.lease_ms = Some(ms.ok_or(BAD_DURATION)?);
            } else if call.arg_is(index, "BLOCK") && !options.blocks {
                blocking::milliseconds(value)?;
                options.blocks = true;
            } else {
                return Err(errors::SYNTAX);
            }
        }
        if options.blocks && options.lease_ms.is_none() {
            return Err("ERR BLOCK needs LEASE, or nobody might fill the key");
        }
        Ok(options)
    }
}

/// `CACHE.GET key [LEASE ms [BLOCK ms]]`: replies with `hit`, `stale` or `miss`, the value and the
/// lease.
pub(super) fn get(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let options = match GetOptions::parse(call) {
        Ok(options) => options,
        Err(why) => return call.reply.error(why),
    };
    let Some(found) = shard.read_key(call.db, &call.key, call.now) else {
        return get_missing(shard, call, options);
    };
    let Some(value) = call.string_of(&found) else {
        return;
    };
    let is_stale = found.prefix().is_stale(call.now);
    call.reply.array(3);
    call.reply.status(if is_stale { "stale" } else { "hit" });
    call.reply.bulk(value);
    // A stale value is of use even if no lease can be had.
    let lease_ms = options.lease_ms.filter(|_| is_stale);
    let lease = lease_ms.and_then(|ms| take_lease(shard, call, ms).ok()?);
    write_lease(call, lease);
}

/// [`get`] for the fused path, which leaves it to the caller if it may block or needs the disk.
#[inline(always)]
pub fn get_or_defer(shard: &mut Shard, call: &mut Call<'_, '_>) -> Option<Unfinished> {
    if has_usual_options(call.args)
        && let Some(value) = shard.read_short_fresh(call.db, &call.key, call.now)
    {
        call.reply.short_bulk_and_null(b"*3\r\n+hit\r\n", value);
        return None;
    }
    // A new call, so that the compiler need not build the caller's in memory.
    let reply = call.reply.reborrow();
    get_any(shard, &mut Call { reply, ..*call })
}

/// Whether a `CACHE.GET` has no option, or a `LEASE` that is plainly valid.
#[inline(always)]
fn has_usual_options(args: Args<'_>) -> bool {
    match args.len() {
        NONBLOCKING_GET_ARGS_MAX => args.get(2) == b"LEASE" && is_short_time(args.get(3)),
        len => len == 2,
    }
}

/// Whether `ms` is a positive number of up to six digits, which is below the limit.
#[inline(always)]
fn is_short_time(ms: &[u8]) -> bool {
    const _: () = assert!(LEASE_MS_MAX > 999_999);
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    if !matches!(ms, [b'1'..=b'9', ..]) || ms.len() > 6 {
        return false;
    }
    let (Some(front), Some(back)) = (ms.first_chunk(), ms.last_chunk()) else {
        return ms.iter().all(u8::is_ascii_digit);
    };
    let bytes = u64::from(u32::from_ne_bytes(*front)) << 32 | u64::from(u32::from_ne_bytes(*back));
    let digits = bytes ^ (ONES * u64::from(b'0'));
    // Adding six to a value above nine carries into its high half.
    (digits | digits.wrapping_add(ONES * 6)) & (ONES * 0xF0) == 0
}

#[inline(never)]
fn get_any(shard: &mut Shard, call: &mut Call<'_, '_>) -> Option<Unfinished> {
    let command = COMMANDS_BY_NUMBER[usize::from(const { number_of("cache.get") })];
    if call.args.len() > NONBLOCKING_GET_ARGS_MAX
        || (shard.spills() && shard.awaits_disk(command, call.args, call.db, Reader::Request))
        || shard.may_need_load(call.db, call.key.bytes)
    {
        return Some(Unfinished::Deferred);
    }
    get(shard, call);
    None
}

fn get_missing(shard: &mut Shard, call: &mut Call<'_, '_>, options: GetOptions) {
    let lease = match options.lease_ms.map(|ms| take_lease(shard, call, ms)) {
        Some(Ok(lease)) => lease,
        Some(Err(why)) => return call.reply.error(why),
        None => None,
    };
    if options.blocks
        && lease.is_none()
        && let Some(held) = shard.fill_lease(call.db, call.key.bytes, call.now)
    {
        held.is_awaited = true;
        return call.reply.null_array();
    }
    call.reply.array(3);
    call.reply.status("miss");
    call.reply.null();
    write_lease(call, lease);
}

/// `None` if another client has it.
fn take_lease(
    shard: &mut Shard,
    call: &Call<'_, '_>,
    ms: u64,
) -> Result<Option<LeaseId>, &'static str> {
    // A replica does not see the writes that change nothing, so it grants no lease.
    if shard.keeps_expired()
        || shard
            .fill_lease(call.db, call.key.bytes, call.now)
            .is_some()
    {
        return Ok(None);
    }
    if is_linked(shard, call) {
        return Err(LINKED);
    }
    let id = shard.grant_fill_lease(call.db, call.key.bytes, ms, call.now);
    id.map(Some).ok_or(TOO_MANY)
}

fn write_lease(call: &mut Call<'_, '_>, lease: Option<LeaseId>) {
    match lease {
        Some(id) => call.reply.bulk(format!("{id:x}").as_bytes()),
        None => call.reply.null(),
    }
}

/// A region learns of the other regions' writes too late for these commands' guarantees.
#[inline]
pub(super) fn is_linked(shard: &Shard, call: &Call<'_, '_>) -> bool {
    change_rules::is_linked(shard.change_definitions(), call.db)
}

/// Parses the value of `TAGS`, which starts at `index`. Also returns the index after it.
pub fn tags_at(args: Args<'_>, index: usize) -> Result<(Vec<TagHash>, usize), &'static str> {
    let count = (index < args.len()).then(|| number::parse_u64(args.get(index)));
    let count = count.flatten().filter(|count| *count <= TAGS_MAX as u64);
    let end = count.map(|count| index + 1 + count as usize);
    let end = end.filter(|end| *end <= args.len()).ok_or(BAD_TAG_COUNT)?;
    Ok((hash_tags((index + 1..end).map(|at| args.get(at))), end))
}

/// Parses the value of `STALE`.
pub fn stale_ms(text: &[u8]) -> Result<u64, &'static str> {
    let ms = number::parse_u64(text).filter(|ms| *ms <= Deadline::MAX.0);
    ms.ok_or("ERR STALE must be a number of milliseconds")
}

#[derive(Default)]
struct SetOptions {
    /// The unit of the lifetime, and its argument's index.
    lifetime: Option<(TimeForm, usize)>,
    stale_ms: Option<u64>,
    lease: Option<LeaseId>,
    tags: Option<Vec<TagHash>>,
}

impl SetOptions {
    fn parse(call: &Call<'_, '_>) -> Result<SetOptions, &'static str> {
        let mut options = SetOptions::default();
        let mut index = 3;
        while index + 1 < call.args.len() {
            let value = call.args.get(index + 1);
            let mut next = index + 2;
            let is_repeated = match TimeForm::of_option(call.args.get(index)) {
                Some(form @ (TimeForm::Ex | TimeForm::Px)) => {
                    options.lifetime.replace((form, index + 1)).is_some()
                }
                _ if call.arg_is(index, "STALE") => {
                    options.stale_ms.replace(stale_ms(value)?).is_some()
                }
                _ if call.arg_is(index, "LEASE") => {
                    options.lease.replace(lease_id(value)?).is_some()
                }
                _ if call.arg_is(index, "TAGS") => {
                    let tags;
                    (tags, next) = tags_at(call.args, index + 1)?;
                    options.tags.replace(tags).is_some()
                }
                _ => return Err(errors::SYNTAX),
            };
            if is_repeated {
                return Err(errors::SYNTAX);
            }
            index = next;
        }
        if index < call.args.len() {
            return Err(errors::SYNTAX);
        }
        Ok(options)
    }
}

/// `CACHE.SET key value (EX seconds | PX ms) [STALE ms] [LEASE id] [TAGS count tag ...]`: replies
/// with null if the fill was overtaken.
pub(super) fn set(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let options = match SetOptions::parse(call) {
        Ok(options) => options,
        Err(why) => return call.reply.error(why),
    };
    let Some((form, time_at)) = options.lifetime else {
        return call.reply.error("ERR CACHE.SET needs EX or PX");
    };
    let Some(fresh_until) = deadline_at(call, time_at, form, "cache.set") else {
        return;
    };
    let stale_ms = options.stale_ms.unwrap_or(0);
    let prefix = Prefix {
        fresh_until: (stale_ms > 0).then_some(fresh_until),
        tags: options.tags.as_deref().unwrap_or_default(),
        ..Prefix::default()
    };
    if !prefix.is_empty() && is_linked(shard, call) {
        return call.reply.error(LINKED);
    }
    if let Some(id) = options.lease {
        let Some(lease) = held_lease(shard, call, id) else {
            return call.reply.null();
        };
        if shard.is_fill_invalidated(call.db, lease, prefix.tags) {
            shard.set_fill_lease(call.db, call.key.bytes, None);
            return call.reply.null();
        }
    }
    let key = call.key.bytes;
    let value = call.args.get(2);
    let deadline = Deadline(fresh_until.0 + stale_ms).clamped();
    // Like any write, this ends the lease.
    shard.put_item(
        call.db,
        &call.key,
        (prefix, value),
        Expiry::At(deadline),
        call.now,
    );

    let at_ms = Digits::of_u64(deadline.0);
    let set: [&[u8]; 5] = [b"SET", key, value, b"PXAT", at_ms.as_bytes()];
    if prefix.is_empty() {
        shard.propagate_as(&[&set]);
    } else {
        shard.propagate_as(&[&set, &[b"CACHE.ANNOTATE", key, &prefix.followed_by(b"")]]);
    }
    call.reply.ok();
}

/// `CACHE.ANNOTATE key prefix`: replaces the item prefix of a string. Replies with whether the key
/// exists.
pub(super) fn annotate(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some((prefix, [])) = Prefix::check(call.args.get(2)) else {
        return call.reply.error("ERR invalid item prefix");
    };
    let Some(found) = shard.peek_key(call.db, &call.key, call.now) else {
        return call.reply.integer(0);
    };
    if call.string_of(&found).is_some() {
        shard.set_item_prefix(call.db, &call.key, prefix, call.now);
        call.reply.integer(1);
    }
}

/// `CACHE.RELEASE key id`: replies with whether the lease was still held.
pub(super) fn release(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let is_held = match lease_id(call.args.get(2)) {
        Ok(id) => held_lease(shard, call, id).is_some(),
        Err(why) => return call.reply.error(why),
    };
    if is_held {
        shard.set_fill_lease(call.db, call.key.bytes, None);
    }
    call.reply.integer(is_held.into());
}

fn lease_id(text: &[u8]) -> Result<LeaseId, &'static str> {
    let text = str::from_utf8(text).map_err(|_| BAD_ID)?;
    LeaseId::from_str_radix(text, 16).map_err(|_| BAD_ID)
}

/// The current lease of the call's key, if it has this ID.
fn held_lease(shard: &mut Shard, call: &Call<'_, '_>, id: LeaseId) -> Option<Lease> {
    let lease = shard.fill_lease(call.db, call.key.bytes, call.now);
    lease.copied().filter(|lease| lease.id == id)
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn short_times_are_those_of_the_parser(
            ms in proptest::collection::vec(proptest::sample::select(&b"/019:\xFF"[..]), 0..8),
        ) {
            let parsed = number::parse_u64(&ms).filter(|ms| (1..=999_999).contains(ms));
            assert_eq!(is_short_time(&ms), parsed.is_some());
        }
    }
}
