//! The `CACHE.*` commands, with which one client fills a missing key while the others wait.

use super::changes::written_keys;
use super::expire::{TimeForm, deadline_at};
use super::properties::Attribute;
use super::{Call, Command, blocking, change_rules, errors};
use crate::fill_leases::LeaseId;
use crate::key::Db;
use crate::number::{self, Digits};
use crate::shard::{Expiry, Shard};
use wire::Args;

const LEASE_MS_MAX: u64 = 3_600_000;
const BAD_DURATION: &str = "ERR LEASE must be between 1 and 3600000 milliseconds";
const BAD_ID: &str = "ERR invalid lease; pass the one that CACHE.GET has returned";
const TOO_MANY: &str =
    "LIMIT too many fill leases in this database; release them, or shorten LEASE";
const LINKED: &str = "ERR an active-active namespace has no fill leases, because it cannot see \
                      the writes of other regions in time";

impl Shard {
    /// Call before each write. It ends the leases of the command's keys even if it then changes
    /// nothing: a `DEL` of an absent key means that a value being computed is out of date.
    #[doc(hidden)]
    #[cold]
    pub fn overtake_fills(&mut self, command: &Command, args: Args<'_>, db: Db) {
        // A fill that is refused must not end the lease of another client.
        if command.properties().has(Attribute::UsesFillLease) {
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

/// `CACHE.GET key [LEASE ms [BLOCK ms]]`: replies with `hit` or `miss`, the value and the lease.
pub(super) fn get(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let options = match GetOptions::parse(call) {
        Ok(options) => options,
        Err(why) => return call.reply.error(why),
    };
    if let Some(found) = shard.read_key(call.db, &call.key, call.now) {
        if let Some(value) = call.string_of(&found) {
            call.reply.array(3);
            call.reply.status("hit");
            call.reply.bulk(value);
            call.reply.null();
        }
        return;
    }
    // A replica does not see the writes that change nothing, so it grants no lease.
    let Some(lease_ms) = options.lease_ms.filter(|_| !shard.keeps_expired()) else {
        return reply_miss(call, None);
    };
    if change_rules::is_linked(shard.change_definitions(), call.db) {
        return call.reply.error(LINKED);
    }
    match shard.fill_lease(call.db, call.key.bytes, call.now) {
        Some(held) if options.blocks => {
            held.is_awaited = true;
            call.reply.null_array();
        }
        Some(_) => reply_miss(call, None),
        None => match shard.grant_fill_lease(call.db, call.key.bytes, lease_ms, call.now) {
            Some(id) => reply_miss(call, Some(id)),
            None => call.reply.error(TOO_MANY),
        },
    }
}

fn reply_miss(call: &mut Call<'_, '_>, lease: Option<LeaseId>) {
    call.reply.array(3);
    call.reply.status("miss");
    call.reply.null();
    match lease {
        Some(id) => call.reply.bulk(format!("{id:x}").as_bytes()),
        None => call.reply.null(),
    }
}

/// `CACHE.SET key value (EX seconds | PX ms) [LEASE id]`: replies with null if the lease has ended.
pub(super) fn set(shard: &mut Shard, call: &mut Call<'_, '_>) {
    if call.args.len().is_multiple_of(2) {
        return call.reply.error(errors::SYNTAX);
    }
    let mut lifetime = None;
    let mut lease_at = None;
    for index in (3..call.args.len()).step_by(2) {
        match TimeForm::of_option(call.args.get(index)) {
            Some(form @ (TimeForm::Ex | TimeForm::Px)) if lifetime.is_none() => {
                lifetime = Some((form, index + 1));
            }
            _ if call.arg_is(index, "LEASE") && lease_at.is_none() => lease_at = Some(index + 1),
            _ => return call.reply.error(errors::SYNTAX),
        }
    }
    let Some((form, time_at)) = lifetime else {
        return call.reply.error("ERR CACHE.SET needs EX or PX");
    };
    let Some(deadline) = deadline_at(call, time_at, form, "cache.set") else {
        return;
    };
    match lease_at.map_or(Ok(true), |index| holds_lease(shard, call, index)) {
        Ok(true) => {}
        Ok(false) => return call.reply.null(),
        Err(why) => return call.reply.error(why),
    }
    let value = call.args.get(2);
    // Like any write, this ends the lease.
    shard.put_string(call.db, &call.key, value, Expiry::At(deadline), call.now);
    let at_ms = Digits::of_u64(deadline.0);
    shard.propagate_as(&[&[b"SET", call.key.bytes, value, b"PXAT", at_ms.as_bytes()]]);
    call.reply.ok();
}

/// `CACHE.RELEASE key id`: replies with whether the lease was still held.
pub(super) fn release(shard: &mut Shard, call: &mut Call<'_, '_>) {
    match holds_lease(shard, call, 2) {
        Ok(true) => {
            shard.set_fill_lease(call.db, call.key.bytes, None);
            call.reply.integer(1);
        }
        Ok(false) => call.reply.integer(0),
        Err(why) => call.reply.error(why),
    }
}

/// Whether the argument at `index` is the current lease of the call's key.
fn holds_lease(shard: &mut Shard, call: &Call<'_, '_>, index: usize) -> Result<bool, &'static str> {
    let text = str::from_utf8(call.args.get(index)).map_err(|_| BAD_ID)?;
    let id = LeaseId::from_str_radix(text, 16).map_err(|_| BAD_ID)?;
    let lease = shard.fill_lease(call.db, call.key.bytes, call.now);
    Ok(lease.is_some_and(|lease| lease.id == id))
}
