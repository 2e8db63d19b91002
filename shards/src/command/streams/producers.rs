//! Idempotent producers: the `IDMP` options of `XADD`, `XCFGSET` and `XIDMPRECORD`.
//!
//! An `XADD` with such an option is propagated as a plain one and an `XIDMPRECORD`, so a replica
//! without the feature still gets the entry.

use super::id_at;
use crate::collection::WrongKind;
use crate::collection::stream::producers::{Message, Producers, Window, WindowCommand};
use crate::command::{Call, errors};
use crate::shard::Shard;
use crate::shard::editors::FoundStream;
use std::borrow::Cow;
use twox_hash::XxHash3_128;
use wire::Args;

/// The longest name of a producer or a message.
const NAME_BYTES_MAX: usize = 4096;
const NAME_TOO_LONG: &str = "ERR a producer ID or idempotent ID is limited to 4096 bytes";

/// `IDMP producer name` or `IDMPAUTO producer`, as argument indexes.
#[derive(Clone, Copy)]
pub(super) struct MessageOption {
    producer: usize,
    name: Option<usize>,
}

impl MessageOption {
    /// The option at `index`, if there is a complete one.
    pub(super) fn at(call: &Call<'_, '_>, index: usize) -> Option<MessageOption> {
        let name = if call.arg_is(index, "IDMP") {
            Some(index + 2)
        } else if call.arg_is(index, "IDMPAUTO") {
            None
        } else {
            return None;
        };
        let option = MessageOption {
            producer: index + 1,
            name,
        };
        (option.last_index() < call.args.len()).then_some(option)
    }

    pub(super) fn last_index(self) -> usize {
        self.name.unwrap_or(self.producer)
    }

    pub(super) fn check(self, args: Args<'_>) -> Result<(), &'static str> {
        let producer = args.get(self.producer);
        match self.name.map(|index| args.get(index)) {
            None if producer.is_empty() => {
                Err("ERR syntax error, IDMPAUTO requires a non-empty producer ID")
            }
            _ if producer.is_empty() => {
                Err("ERR syntax error, IDMP requires a non-empty producer ID")
            }
            Some([]) => Err("ERR syntax error, IDMP requires a non-empty idempotent ID"),
            name if producer.len().max(name.map_or(0, <[u8]>::len)) > NAME_BYTES_MAX => {
                Err(NAME_TOO_LONG)
            }
            _ => Ok(()),
        }
    }

    /// The producer, and the name of the message whose fields start at `fields_at`.
    pub(super) fn resolve(self, args: Args<'_>, fields_at: usize) -> (&[u8], Cow<'_, [u8]>) {
        let name = match self.name {
            Some(index) => args.get(index).into(),
            None => name_by_content(args, fields_at).into(),
        };
        (args.get(self.producer), name)
    }
}

/// The name that `IDMPAUTO` gives a message. It ignores the order of the fields, and equals that of
/// Redis, so that a retry is recognized after a migration.
fn name_by_content(args: Args<'_>, fields_at: usize) -> Vec<u8> {
    let mut sums = [0u64; 2];
    let mut xors = [0u64; 2];
    for index in (fields_at..args.len()).step_by(2) {
        let field = args.get(index);
        let pair = [
            field,
            &(field.len() as u64).to_le_bytes(),
            args.get(index + 1),
        ]
        .concat();
        let hash = XxHash3_128::oneshot(&pair);
        for (half, bits) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[half] = sums[half].wrapping_add(bits);
            xors[half] ^= bits;
        }
    }
    let low = sums[0] ^ xors[1].rotate_left(1);
    let high = sums[1] ^ xors[0].rotate_left(1);
    [low.to_le_bytes(), high.to_le_bytes()].concat()
}

/// The configured window, if a stream has none of its own and it is not the default.
pub(super) fn first_window(shard: &Shard, found: FoundStream) -> Option<Window> {
    let has_window = shard.stream(found).producers().is_some();
    Some(shard.idmp_window()).filter(|window| !has_window && *window != Window::default())
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`
pub(crate) fn xcfgset(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = find_existing(shard, call) else {
        return;
    };
    let producers = shard.stream(found).producers();
    let before = producers.map_or(shard.idmp_window(), Producers::window);
    let Some(window) = parse_window(call, before) else {
        return;
    };
    if window != before || first_window(shard, found).is_some() {
        shard.edit_stream(call.db, &call.key, found, |stream| {
            stream.set_window(window)
        });
        shard.note_stream_metadata_change(call.db, &call.key, found, call.now);
        shard.propagate_as(&[&WindowCommand::of(window).args(call.key.bytes)]);
    }
    call.reply.ok();
}

/// Replies with an error and returns `None` if an option is invalid.
fn parse_window(call: &mut Call<'_, '_>, before: Window) -> Option<Window> {
    if call.args.len() == 2 {
        call.reply
            .error("ERR At least one parameter must be specified");
        return None;
    }
    let mut seconds = None;
    let mut len = None;
    for index in (2..call.args.len()).step_by(2) {
        let has_value = index + 1 < call.args.len();
        let (name, value, range, unit) = if has_value && call.arg_is(index, "IDMP-DURATION") {
            ("IDMP-DURATION", &mut seconds, Window::SECONDS, "seconds")
        } else if has_value && call.arg_is(index, "IDMP-MAXSIZE") {
            ("IDMP-MAXSIZE", &mut len, Window::LEN, "entries")
        } else {
            call.reply.error(errors::SYNTAX);
            return None;
        };
        if value.is_some() {
            call.reply
                .error(&format!("ERR {name} specified multiple times"));
            return None;
        }
        let number = u64::try_from(call.integer_at(index + 1)?).ok();
        *value = number.filter(|number| range.contains(number));
        if value.is_none() {
            let (least, most) = range.into_inner();
            let error = format!("ERR {name} must be between {least} and {most} {unit}");
            call.reply.error(&error);
            return None;
        }
    }
    Some(Window {
        seconds: seconds.unwrap_or(before.seconds),
        len: len.unwrap_or(before.len),
    })
}

/// `XIDMPRECORD key producer name id`
pub(crate) fn xidmprecord(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(entry) = id_at(call, 4) else { return };
    let message = Message {
        producer: call.args.get(2),
        name: call.args.get(3),
    };
    if message.producer.is_empty() {
        return call.reply.error("ERR producer ID must be non-empty");
    } else if message.name.is_empty() {
        return call.reply.error("ERR idempotent ID must be non-empty");
    } else if message.producer.len().max(message.name.len()) > NAME_BYTES_MAX {
        return call.reply.error(NAME_TOO_LONG);
    }
    let Some(found) = find_existing(shard, call) else {
        return;
    };
    let stream = shard.stream(found);
    // Redis requires the entry itself. Here it may be gone, because the `XADD` that this command
    // follows may have trimmed it.
    if entry > stream.last() {
        return call.reply.error("ERR No such message in stream");
    }
    // A different entry is replaced, since a replica may remember a message for longer than its
    // primary.
    let known = stream
        .producers()
        .and_then(|known| known.entry_of(message, 0));
    if known != Some(entry) {
        shard.edit_stream(call.db, &call.key, found, |stream| {
            stream.record_message(message, entry)
        });
        shard.note_stream_metadata_change(call.db, &call.key, found, call.now);
    }
    call.reply.ok();
}

/// Replies with an error and returns `None` unless the key is a stream.
fn find_existing(shard: &Shard, call: &mut Call<'_, '_>) -> Option<FoundStream> {
    match shard.find_stream(call.db, &call.key, call.now) {
        Ok(Some(found)) => return Some(found),
        Ok(None) => call.reply.error(errors::NO_SUCH_KEY),
        Err(WrongKind) => call.reply.error(errors::WRONG_TYPE),
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::test_support::with_args;

    #[test]
    fn automatic_names_equal_those_of_redis_8_8() {
        for (fields, name) in [
            ("a 1", 0x02fc04919907cbe20c3243c7ff444b03_u128),
            ("a 1 a 1", 0x5ba501f3c306273caf2e84687884d87c),
            ("x yyyyy abc 1", 0xcebe00f65f61cf51aeafe4e455cd6809),
        ] {
            let found = with_args(fields, |args| name_by_content(args, 0));
            assert_eq!(found, name.to_le_bytes(), "{fields}");
        }
    }
}
