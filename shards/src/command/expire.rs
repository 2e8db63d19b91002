//! Key expiry commands, and the conversion of clients' time arguments to absolute expiry times.

use super::Call;
use crate::shard::{Deadline, Shard};

/// The unit and origin of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeForm {
    /// Seconds from now.
    Ex,
    /// Milliseconds from now.
    Px,
    /// Unix time in seconds.
    ExAt,
    /// Unix time in milliseconds.
    PxAt,
}

impl TimeForm {
    /// Parses an expiry option of `SET` or `GETEX`, ignoring case.
    #[inline]
    pub fn of_option(arg: &[u8]) -> Option<TimeForm> {
        match arg {
            [b'E' | b'e', b'X' | b'x'] => Some(TimeForm::Ex),
            [b'P' | b'p', b'X' | b'x'] => Some(TimeForm::Px),
            _ if arg.eq_ignore_ascii_case(b"EXAT") => Some(TimeForm::ExAt),
            _ => arg.eq_ignore_ascii_case(b"PXAT").then_some(TimeForm::PxAt),
        }
    }

    /// Converts `time` to Unix milliseconds, which may be negative. `None` on overflow.
    pub fn absolute_ms(self, time: i64, now: u64) -> Option<i64> {
        let time_ms = match self {
            TimeForm::Ex | TimeForm::ExAt => time.checked_mul(1000)?,
            TimeForm::Px | TimeForm::PxAt => time,
        };
        match self {
            TimeForm::Ex | TimeForm::Px => time_ms.checked_add(i64::try_from(now).ok()?),
            TimeForm::ExAt | TimeForm::PxAt => Some(time_ms),
        }
    }
}

/// Parses the argument at `index` as the expiry time of a value being written. The result may be in
/// the past. Replies with an error and returns `None` if the argument is not a positive integer or
/// is too large; a range error names `command`.
#[inline]
pub(super) fn deadline_at(
    call: &mut Call<'_, '_>,
    index: usize,
    form: TimeForm,
    command: &str,
) -> Option<Deadline> {
    let time = call.integer_at(index)?;
    let deadline = if time > 0 {
        form.absolute_ms(time, call.now)
    } else {
        None
    };
    if deadline.is_none() {
        reply_invalid_time(call, command);
    }
    deadline.map(|ms| Deadline(ms as u64))
}

#[cold]
fn reply_invalid_time(call: &mut Call<'_, '_>, command: &str) {
    call.reply
        .error(&format!("ERR invalid expire time in '{command}' command"));
}

/// `EXPIRE key seconds [NX | XX | GT | LT]`
pub fn expire(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_expiry(shard, call, TimeForm::Ex, "expire");
}

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
pub fn pexpire(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_expiry(shard, call, TimeForm::Px, "pexpire");
}

/// `EXPIREAT key unix-seconds [NX | XX | GT | LT]`
pub fn expireat(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_expiry(shard, call, TimeForm::ExAt, "expireat");
}

/// `PEXPIREAT key unix-milliseconds [NX | XX | GT | LT]`
pub fn pexpireat(shard: &mut Shard, call: &mut Call<'_, '_>) {
    set_expiry(shard, call, TimeForm::PxAt, "pexpireat");
}

fn set_expiry(shard: &mut Shard, call: &mut Call<'_, '_>, form: TimeForm, command: &str) {
    let Some(only_if) = OnlyIf::parse(call) else {
        return;
    };
    let Some(time) = call.integer_at(2) else {
        return;
    };
    let Some(deadline_ms) = form.absolute_ms(time, call.now) else {
        return reply_invalid_time(call, command);
    };
    let Some(found) = shard.peek_metadata(call.db, &call.key, call.now) else {
        return call.reply.integer(0);
    };
    if !only_if.allows(found.deadline, deadline_ms) {
        return call.reply.integer(0);
    }
    let deadline = Deadline(deadline_ms.max(0) as u64);
    if shard.ends_at_once(deadline, call.now) {
        // An expiry time in the past deletes the key immediately.
        shard.delete(call.db, &call.key, call.now);
    } else {
        shard.set_deadline(call.db, &call.key, Some(deadline), call.now);
    }
    call.reply.integer(1);
}

/// The `NX`, `XX`, `GT` and `LT` conditions on a key's current expiry time. Several may be
/// combined.
#[derive(Default)]
pub(super) struct OnlyIf {
    nx: bool,
    xx: bool,
    gt: bool,
    lt: bool,
}

impl OnlyIf {
    /// Parses a single condition, ignoring case.
    pub(super) fn named(arg: &[u8]) -> Option<OnlyIf> {
        match arg.to_ascii_lowercase().as_slice() {
            b"nx" => Some(OnlyIf {
                nx: true,
                ..OnlyIf::default()
            }),
            b"xx" => Some(OnlyIf {
                xx: true,
                ..OnlyIf::default()
            }),
            b"gt" => Some(OnlyIf {
                gt: true,
                ..OnlyIf::default()
            }),
            b"lt" => Some(OnlyIf {
                lt: true,
                ..OnlyIf::default()
            }),
            _ => None,
        }
    }

    fn parse(call: &mut Call<'_, '_>) -> Option<OnlyIf> {
        let mut only_if = OnlyIf::default();
        for arg in call.args.iter_from(3) {
            match arg.to_ascii_lowercase().as_slice() {
                b"nx" => only_if.nx = true,
                b"xx" => only_if.xx = true,
                b"gt" => only_if.gt = true,
                b"lt" => only_if.lt = true,
                _ => {
                    call.reply.error(&format!(
                        "ERR Unsupported option {}",
                        String::from_utf8_lossy(arg)
                    ));
                    return None;
                }
            }
        }
        if only_if.nx && (only_if.xx || only_if.gt || only_if.lt) {
            call.reply
                .error("ERR NX and XX, GT or LT options at the same time are not compatible");
            return None;
        }
        if only_if.gt && only_if.lt {
            call.reply
                .error("ERR GT and LT options at the same time are not compatible");
            return None;
        }
        Some(only_if)
    }

    /// A key without a TTL counts as having an infinite one: `GT` always fails and `LT` always
    /// succeeds.
    pub(super) fn allows(&self, current: Option<Deadline>, wanted_ms: i64) -> bool {
        match current.map(|deadline| deadline.0 as i64) {
            None => !self.xx && !self.gt,
            Some(current_ms) => {
                !self.nx
                    && (!self.gt || current_ms < wanted_ms)
                    && (!self.lt || wanted_ms < current_ms)
            }
        }
    }
}

/// `TTL key`
pub fn ttl(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let now = call.now;
    reply_expiry(shard, call, |deadline| {
        rounded_seconds(deadline.0.saturating_sub(now))
    });
}

/// `PTTL key`
pub fn pttl(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let now = call.now;
    reply_expiry(shard, call, |deadline| deadline.0.saturating_sub(now));
}

/// `EXPIRETIME key`
pub fn expiretime(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_expiry(shard, call, |deadline| rounded_seconds(deadline.0));
}

/// `PEXPIRETIME key`
pub fn pexpiretime(shard: &mut Shard, call: &mut Call<'_, '_>) {
    reply_expiry(shard, call, |deadline| deadline.0);
}

/// Replies with the converted expiry time, -2 if the key is missing, or -1 if it has no TTL.
fn reply_expiry(shard: &mut Shard, call: &mut Call<'_, '_>, convert: impl FnOnce(Deadline) -> u64) {
    call.reply
        .integer(match shard.read_metadata(call.db, &call.key, call.now) {
            None => -2,
            Some(found) => found
                .deadline
                .map_or(-1, |deadline| convert(deadline) as i64),
        });
}

fn rounded_seconds(ms: u64) -> u64 {
    ms / 1000 + u64::from(ms % 1000 >= 500)
}

/// `PERSIST key`
pub fn persist(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let has_ttl = shard
        .peek_metadata(call.db, &call.key, call.now)
        .is_some_and(|found| found.deadline.is_some());
    if has_ttl {
        shard.set_deadline(call.db, &call.key, None, call.now);
    }
    call.reply.integer(i64::from(has_ttl));
}
