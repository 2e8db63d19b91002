//! Keyspace notification events, with the names that Redis uses.
//!
//! Commands do not emit events themselves. Events are derived from the modified keys (see [`crate::modified_keys`]) and the command's
//! arguments, so they are named in one place and cost nothing when notifications are off.

use crate::command::{Command, keys_of};
use crate::key::Db;
use crate::modified_keys::{Fate, Touch};
use crate::wire::Args;
use std::fmt;

/// A bit set of event classes and of the channels on which they are published.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u16);

macro_rules! classes {
    ($($(#[$doc:meta])* $name:ident = $bit:literal, $letter:literal;)*) => {
        impl Classes {
            $($(#[$doc])* pub const $name: Classes = Classes(1 << $bit);)*
            /// Each class with its letter, in the order in which Redis prints them.
            const LETTERS: &'static [(Classes, char)] = &[$((Classes::$name, $letter)),*];
        }
    };
}

classes! {
    /// Type-independent events: `del`, `expire`, `rename_from`.
    GENERIC = 0, 'g';
    /// Strings, bitmaps and HyperLogLogs.
    STRING = 1, '$';
    /// Lists.
    LIST = 2, 'l';
    /// Sets.
    SET = 3, 's';
    /// Hashes.
    HASH = 4, 'h';
    /// Sorted sets.
    SORTED_SET = 5, 'z';
    /// Expired keys.
    EXPIRED = 6, 'x';
    /// Evicted keys.
    EVICTED = 7, 'e';
    /// Streams.
    STREAM = 8, 't';
    /// Module events, which never occur.
    MODULE = 9, 'd';
    /// New keys.
    NEW = 10, 'n';
    /// Publish on `__keyspace@<db>__:<key>`.
    BY_KEY = 11, 'K';
    /// Publish on `__keyevent@<db>__:<event>`.
    BY_EVENT = 12, 'E';
    /// Reads of missing keys.
    MISSED = 13, 'm';
}

impl Classes {
    /// What `A` stands for.
    const ALL: Classes = Classes(0x3ff);

    /// Parses class letters; `None` if one is unknown.
    pub fn parse(text: &str) -> Option<Classes> {
        let mut classes = Classes(0);
        for letter in text.chars() {
            let class = Classes::LETTERS.iter().find(|(_, known)| *known == letter).map(|(class, _)| *class);
            classes.0 |= if letter == 'A' { Classes::ALL.0 } else { class?.0 };
        }
        Some(classes)
    }

    /// Whether any class in `other` is set.
    pub fn has(self, other: Classes) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether at least one class and one channel are enabled.
    pub fn tells(self) -> bool {
        let channels = Classes::BY_KEY.0 | Classes::BY_EVENT.0;
        self.0 & channels != 0 && self.0 & !channels != 0
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.0 & Classes::ALL.0 == Classes::ALL.0;
        if all {
            f.write_str("A")?;
        }
        // When printing `A`, Redis omits `n`, although `A` does not include it.
        let hidden = if all { Classes::ALL.0 | Classes::NEW.0 } else { 0 };
        Classes::LETTERS
            .iter()
            .filter(|(class, _)| self.has(*class) && class.0 & hidden == 0)
            .try_for_each(|(_, letter)| write!(f, "{letter}"))
    }
}

/// A keyspace event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event<'a> {
    /// The event's class.
    pub class: Classes,
    /// The event's name.
    pub name: &'static str,
    /// The key's database.
    pub db: Db,
    /// The key.
    pub key: &'a [u8],
}

/// The combined effect of a command on one key.
struct Outcome<'a> {
    db: Db,
    key: &'a [u8],
    is_new: bool,
    fate: Option<Fate>,
    is_trimmed: bool,
    has_ended_fields: bool,
}

/// Converts key changes to events. `by` is the command that made them, or `None` for expiry and eviction.
pub fn name_touches<'a>(by: Option<(&Command, Args<'a>)>, touches: impl Iterator<Item = Touch<'a>>, mut emit: impl FnMut(Event<'a>)) {
    /// A command touches one key several times in a row, or alternates between two or three.
    const LOOKBACK: usize = 4;
    let mut outcomes: Vec<Outcome<'_>> = Vec::new();
    for touch in touches {
        let Touch::Key(db, key, fate) = touch else { continue };
        match fate {
            Fate::Expired => emit(Event { class: Classes::EXPIRED, name: "expired", db, key }),
            Fate::FieldsExpired => emit(Event { class: Classes::HASH, name: "hexpired", db, key }),
            Fate::Withered => {
                emit(Event { class: Classes::HASH, name: "hexpired", db, key });
                emit(Event { class: Classes::GENERIC, name: "del", db, key });
            }
            Fate::Evicted => emit(Event { class: Classes::EVICTED, name: "evicted", db, key }),
            Fate::Joined => emit(Event { class: Classes::STREAM, name: "xgroup-createconsumer", db, key }),
            Fate::Missed => emit(Event { class: Classes::MISSED, name: "keymiss", db, key }),
            Fate::Made | Fate::Written | Fate::Kept | Fate::Trimmed | Fate::FieldsEnded | Fate::Removed => {
                let (is_new, is_trimmed, has_ended_fields) = (fate == Fate::Made, fate == Fate::Trimmed, fate == Fate::FieldsEnded);
                let fate = Some(fate).filter(|_| !is_new && !is_trimmed && !has_ended_fields);
                match outcomes.iter_mut().rev().take(LOOKBACK).find(|outcome| (outcome.db, outcome.key) == (db, key)) {
                    Some(outcome) => {
                        outcome.is_new |= is_new;
                        outcome.is_trimmed |= is_trimmed;
                        outcome.has_ended_fields |= has_ended_fields;
                        outcome.fate = fate.or(outcome.fate);
                    }
                    None => outcomes.push(Outcome { db, key, is_new, fate, is_trimmed, has_ended_fields }),
                }
            }
        }
    }
    let Some((command, args)) = by else { return };
    if matches!(command.name, "rename" | "renamenx" | "move" | "smove") && outcomes.len() > 1 {
        // Emit the source before the destination, whichever changed first.
        let is_source =
            |outcome: &Outcome<'_>| if command.name == "move" { outcome.fate == Some(Fate::Removed) } else { outcome.key == args.get(1) };
        outcomes.sort_by_key(|outcome| !is_source(outcome));
    }
    if matches!(command.name, "blmove" | "brpoplpush" | "lmove" | "rpoplpush") {
        // As in Redis, emit the push before the pop.
        outcomes.sort_by_key(|outcome| outcome.key != args.get(2));
    }
    for Outcome { db, key, is_new, fate, is_trimmed, has_ended_fields } in outcomes {
        let mut event = |class, name| emit(Event { class, name, db, key });
        if is_new {
            event(Classes::NEW, "new");
        }
        match fate {
            Some(fate) if has_ended_fields => name_ended_fields(command, fate, &mut event),
            Some(Fate::Removed) => name_removed(command, args, key, &mut event),
            // Only pending lists changed.
            Some(Fate::Kept) if matches!(command.name, "xackdel" | "xdelex") => {}
            Some(_) => name_written(command, args, key, &mut event),
            None => {}
        }
        if is_trimmed {
            event(Classes::STREAM, "xtrim");
        }
    }
}

/// An expiry time in the past deletes fields, whichever command set it.
fn name_ended_fields(command: &Command, fate: Fate, event: &mut impl FnMut(Classes, &'static str)) {
    if command.name == "hsetex" {
        event(Classes::HASH, "hset");
    }
    event(Classes::HASH, "hdel");
    if fate == Fate::Removed {
        event(Classes::GENERIC, "del");
    }
}

fn name_removed(command: &Command, args: Args<'_>, key: &[u8], event: &mut impl FnMut(Classes, &'static str)) {
    match command.name {
        "rename" | "renamenx" => return event(Classes::GENERIC, "rename_from"),
        "move" => return event(Classes::GENERIC, "move_from"),
        // A command that removes the last element emits its own event and then `del`.
        "blmove" | "blmpop" | "blpop" | "brpop" | "brpoplpush" | "bzmpop" | "bzpopmax" | "bzpopmin" | "hdel" | "hgetdel" | "lmove"
        | "lmpop" | "lpop" | "lrem" | "ltrim" | "rpop" | "rpoplpush" | "smove" | "spop" | "srem" | "zmpop" | "zpopmax" | "zpopmin"
        | "zrem" | "zremrangebylex" | "zremrangebyrank" | "zremrangebyscore" => name_written(command, args, key, event),
        _ => {}
    }
    event(Classes::GENERIC, "del");
}

fn name_written(command: &Command, args: Args<'_>, key: &[u8], event: &mut impl FnMut(Classes, &'static str)) {
    use Classes as C;
    let has_option = |from: usize, names: &[&str]| {
        args.len() > from && args.iter_from(from).any(|arg| names.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes())))
    };
    // The argument after the last key selects the end to pop from.
    let side = || keys_of(command, args).last().map_or(&b""[..], |last| if last + 1 < args.len() { args.get(last + 1) } else { &b""[..] });
    let popped = |left: bool| if left { "lpop" } else { "rpop" };
    let pushed = |left: bool| if left { "lpush" } else { "rpush" };
    let is_left = |word: &[u8]| word.eq_ignore_ascii_case(b"left");
    let (class, name) = match command.full_name {
        "bitop" | "getset" | "mset" | "msetex" | "msetnx" | "psetex" | "set" | "setex" | "setnx" => (C::STRING, "set"),
        "append" => (C::STRING, "append"),
        "bitfield" | "setbit" => (C::STRING, "setbit"),
        "decr" | "decrby" | "incr" | "incrby" => (C::STRING, "incrby"),
        "incrbyfloat" => (C::STRING, "incrbyfloat"),
        "pfadd" | "pfmerge" => (C::STRING, "pfadd"),
        "setrange" => (C::STRING, "setrange"),
        "copy" => (C::GENERIC, "copy_to"),
        "expire" | "expireat" | "pexpire" | "pexpireat" => (C::GENERIC, "expire"),
        "getex" => (C::GENERIC, if has_option(2, &["persist"]) { "persist" } else { "expire" }),
        "move" => (C::GENERIC, "move_to"),
        "persist" => (C::GENERIC, "persist"),
        "rename" | "renamenx" => (C::GENERIC, "rename_to"),
        "restore" | "restore-asking" => (C::GENERIC, "restore"),
        "blmove" | "lmove" => {
            if key == args.get(2) {
                event(C::LIST, pushed(is_left(args.get(4))));
            }
            if key != args.get(1) {
                return;
            }
            (C::LIST, popped(is_left(args.get(3))))
        }
        "brpoplpush" | "rpoplpush" => {
            if key == args.get(2) {
                event(C::LIST, "lpush");
            }
            if key != args.get(1) {
                return;
            }
            (C::LIST, "rpop")
        }
        "blmpop" | "lmpop" => (C::LIST, popped(is_left(side()))),
        "blpop" | "lpop" => (C::LIST, "lpop"),
        "brpop" | "rpop" => (C::LIST, "rpop"),
        "linsert" => (C::LIST, "linsert"),
        "lpush" | "lpushx" => (C::LIST, "lpush"),
        "lrem" => (C::LIST, "lrem"),
        "lset" => (C::LIST, "lset"),
        "ltrim" => (C::LIST, "ltrim"),
        "rpush" | "rpushx" => (C::LIST, "rpush"),
        "sort" => (C::LIST, "sortstore"),
        "sadd" => (C::SET, "sadd"),
        "sdiffstore" => (C::SET, "sdiffstore"),
        "sinterstore" => (C::SET, "sinterstore"),
        "smove" => (C::SET, if key == args.get(1) { "srem" } else { "sadd" }),
        "spop" => (C::SET, "spop"),
        "srem" => (C::SET, "srem"),
        "sunionstore" => (C::SET, "sunionstore"),
        "hdel" | "hgetdel" => (C::HASH, "hdel"),
        "hexpire" | "hexpireat" | "hpexpire" | "hpexpireat" => (C::HASH, "hexpire"),
        "hgetex" => (C::HASH, if args.get(2).eq_ignore_ascii_case(b"persist") { "hpersist" } else { "hexpire" }),
        "hincrby" => (C::HASH, "hincrby"),
        "hincrbyfloat" => (C::HASH, "hincrbyfloat"),
        "hmset" | "hset" | "hsetex" | "hsetnx" => (C::HASH, "hset"),
        "hpersist" => (C::HASH, "hpersist"),
        "bzmpop" | "zmpop" => (C::SORTED_SET, if side().eq_ignore_ascii_case(b"min") { "zpopmin" } else { "zpopmax" }),
        "bzpopmax" | "zpopmax" => (C::SORTED_SET, "zpopmax"),
        "bzpopmin" | "zpopmin" => (C::SORTED_SET, "zpopmin"),
        "geoadd" => (C::SORTED_SET, "zadd"),
        "georadius" | "georadiusbymember" => (C::SORTED_SET, "georadiusstore"),
        "geosearchstore" => (C::SORTED_SET, "geosearchstore"),
        "zadd" => {
            // Options end where the first score begins.
            let is_option =
                |arg: &&[u8]| ["nx", "xx", "gt", "lt", "ch", "incr"].iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()));
            let is_increment = args.iter_from(2).take_while(is_option).any(|arg| arg.eq_ignore_ascii_case(b"incr"));
            (C::SORTED_SET, if is_increment { "zincr" } else { "zadd" })
        }
        "zdiffstore" => (C::SORTED_SET, "zdiffstore"),
        "zincrby" => (C::SORTED_SET, "zincr"),
        "zinterstore" => (C::SORTED_SET, "zinterstore"),
        "zrangestore" => (C::SORTED_SET, "zrangestore"),
        "zrem" => (C::SORTED_SET, "zrem"),
        "zremrangebylex" => (C::SORTED_SET, "zremrangebylex"),
        "zremrangebyrank" => (C::SORTED_SET, "zremrangebyrank"),
        "zremrangebyscore" => (C::SORTED_SET, "zremrangebyscore"),
        "zunionstore" => (C::SORTED_SET, "zunionstore"),
        "xadd" => (C::STREAM, "xadd"),
        "xackdel" | "xdel" | "xdelex" => (C::STREAM, "xdel"),
        "xgroup|create" => (C::STREAM, "xgroup-create"),
        "xgroup|createconsumer" => (C::STREAM, "xgroup-createconsumer"),
        "xgroup|delconsumer" => (C::STREAM, "xgroup-delconsumer"),
        "xgroup|destroy" => (C::STREAM, "xgroup-destroy"),
        "xgroup|setid" => (C::STREAM, "xgroup-setid"),
        "xsetid" => (C::STREAM, "xsetid"),
        "xtrim" => (C::STREAM, "xtrim"),
        // Other commands change only internal state, such as a consumer group's read position.
        _ => return,
    };
    const TIMES: [&str; 4] = ["ex", "px", "exat", "pxat"];
    if command.name == "msetex" && has_option(keys_of(command, args).last().map_or(0, |last| last + 2), &TIMES) {
        event(C::GENERIC, "expire");
    }
    event(class, name);
    if matches!(command.name, "setex" | "psetex") || (command.name == "set" && has_option(3, &TIMES)) {
        event(C::GENERIC, "expire");
    }
    // Fields and values follow the options and may look like one.
    let options = || args.iter_from(2).take_while(|arg| !arg.eq_ignore_ascii_case(b"fields"));
    if command.name == "hsetex" && options().any(|arg| TIMES.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()))) {
        event(C::HASH, "hexpire");
    }
}

#[cfg(test)]
mod tests;
