//! What is said about keys: the events of keyspace notifications, in the words that Redis uses.
//!
//! A command tells nothing itself. What it touched (see [`crate::modified_keys`]) and what it was asked say it all, so that there is one place
//! where events are named, and a command pays for them only when somebody wants to know.

use crate::command::{Command, keys_of};
use crate::key::Db;
use crate::modified_keys::{Fate, Touch};
use crate::wire::Args;
use std::fmt;

/// Classes of events, a set of bits, and where they are told.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Classes(u16);

macro_rules! classes {
    ($($(#[$doc:meta])* $name:ident = $bit:literal, $letter:literal;)*) => {
        impl Classes {
            $($(#[$doc])* pub const $name: Classes = Classes(1 << $bit);)*
            /// Each with its letter, in the order in which Redis shows them.
            const LETTERS: &'static [(Classes, char)] = &[$((Classes::$name, $letter)),*];
        }
    };
}

classes! {
    /// What has nothing to do with a type: `del`, `expire`, `rename_from`.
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
    /// Keys whose time has come.
    EXPIRED = 6, 'x';
    /// Keys that had to make room.
    EVICTED = 7, 'e';
    /// Streams.
    STREAM = 8, 't';
    /// Modules, of which there are none.
    MODULE = 9, 'd';
    /// Keys that were not there before.
    NEW = 10, 'n';
    /// Told on `__keyspace@<db>__:<key>`.
    BY_KEY = 11, 'K';
    /// Told on `__keyevent@<db>__:<event>`.
    BY_EVENT = 12, 'E';
    /// Keys that somebody read and that were not there.
    MISSED = 13, 'm';
}

impl Classes {
    /// What `A` stands for.
    const ALL: Classes = Classes(0x3ff);

    /// Reads letters; `None` if one is unknown.
    pub fn parse(text: &str) -> Option<Classes> {
        let mut classes = Classes(0);
        for letter in text.chars() {
            let class = Classes::LETTERS.iter().find(|(_, known)| *known == letter).map(|(class, _)| *class);
            classes.0 |= if letter == 'A' { Classes::ALL.0 } else { class?.0 };
        }
        Some(classes)
    }

    /// Whether any of `other` is in it.
    pub fn has(self, other: Classes) -> bool {
        self.0 & other.0 != 0
    }

    /// Whether anything is told anywhere.
    pub fn tells(self) -> bool {
        let places = Classes::BY_KEY.0 | Classes::BY_EVENT.0;
        self.0 & places != 0 && self.0 & !places != 0
    }
}

impl fmt::Display for Classes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = self.0 & Classes::ALL.0 == Classes::ALL.0;
        if all {
            f.write_str("A")?;
        }
        // With all of them Redis does not mention new keys, which are not among them.
        let hidden = if all { Classes::ALL.0 | Classes::NEW.0 } else { 0 };
        Classes::LETTERS
            .iter()
            .filter(|(class, _)| self.has(*class) && class.0 & hidden == 0)
            .try_for_each(|(_, letter)| write!(f, "{letter}"))
    }
}

/// Something that happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event<'a> {
    /// Who wants to know.
    pub class: Classes,
    /// Its name.
    pub name: &'static str,
    /// The key's database.
    pub db: Db,
    /// The key.
    pub key: &'a [u8],
}

/// What became of one key, all in all.
struct Outcome<'a> {
    db: Db,
    key: &'a [u8],
    is_new: bool,
    fate: Option<Fate>,
    is_trimmed: bool,
    has_ended_fields: bool,
}

/// Names what was touched: by a command, or, without one, by the clock and for want of room.
pub fn name_touches<'a>(by: Option<(&Command, Args<'a>)>, touches: impl Iterator<Item = Touch<'a>>, mut tell: impl FnMut(Event<'a>)) {
    /// A command touches one key several times in a row, or two or three in turn.
    const LOOKED_BACK: usize = 4;
    let mut outcomes: Vec<Outcome<'_>> = Vec::new();
    for touch in touches {
        let Touch::Key(db, key, fate) = touch else { continue };
        match fate {
            Fate::Expired => tell(Event { class: Classes::EXPIRED, name: "expired", db, key }),
            Fate::FieldsExpired => tell(Event { class: Classes::HASH, name: "hexpired", db, key }),
            Fate::Withered => {
                tell(Event { class: Classes::HASH, name: "hexpired", db, key });
                tell(Event { class: Classes::GENERIC, name: "del", db, key });
            }
            Fate::Evicted => tell(Event { class: Classes::EVICTED, name: "evicted", db, key }),
            Fate::Joined => tell(Event { class: Classes::STREAM, name: "xgroup-createconsumer", db, key }),
            Fate::Missed => tell(Event { class: Classes::MISSED, name: "keymiss", db, key }),
            Fate::Made | Fate::Written | Fate::Kept | Fate::Trimmed | Fate::FieldsEnded | Fate::Removed => {
                let (is_new, is_trimmed, has_ended_fields) = (fate == Fate::Made, fate == Fate::Trimmed, fate == Fate::FieldsEnded);
                let fate = Some(fate).filter(|_| !is_new && !is_trimmed && !has_ended_fields);
                match outcomes.iter_mut().rev().take(LOOKED_BACK).find(|outcome| (outcome.db, outcome.key) == (db, key)) {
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
        // Told from where to where, whichever was done first.
        let is_source =
            |outcome: &Outcome<'_>| if command.name == "move" { outcome.fate == Some(Fate::Removed) } else { outcome.key == args.get(1) };
        outcomes.sort_by_key(|outcome| !is_source(outcome));
    }
    if matches!(command.name, "blmove" | "brpoplpush" | "lmove" | "rpoplpush") {
        // Told in the order in which Redis does it: put first, then taken.
        outcomes.sort_by_key(|outcome| outcome.key != args.get(2));
    }
    for Outcome { db, key, is_new, fate, is_trimmed, has_ended_fields } in outcomes {
        let mut event = |class, name| tell(Event { class, name, db, key });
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

/// A deadline that is past removes fields, whatever the command is called.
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
        // What takes elements out and leaves none says both.
        "blmove" | "blmpop" | "blpop" | "brpop" | "brpoplpush" | "bzmpop" | "bzpopmax" | "bzpopmin" | "hdel" | "hgetdel" | "lmove"
        | "lmpop" | "lpop" | "lrem" | "ltrim" | "rpop" | "rpoplpush" | "smove" | "spop" | "srem" | "zmpop" | "zpopmax" | "zpopmin"
        | "zrem" | "zremrangebylex" | "zremrangebyrank" | "zremrangebyscore" => name_written(command, args, key, event),
        _ => {}
    }
    event(Classes::GENERIC, "del");
}

fn name_written(command: &Command, args: Args<'_>, key: &[u8], event: &mut impl FnMut(Classes, &'static str)) {
    use Classes as C;
    let says = |from: usize, words: &[&str]| {
        args.len() > from && args.iter_from(from).any(|arg| words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes())))
    };
    // The word behind the last key: from which end.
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
        "getex" => (C::GENERIC, if says(2, &["persist"]) { "persist" } else { "expire" }),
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
            let counts = args.iter_from(2).take_while(is_option).any(|arg| arg.eq_ignore_ascii_case(b"incr"));
            (C::SORTED_SET, if counts { "zincr" } else { "zadd" })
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
        // The rest changes what only it can see, such as who has read how much of a stream.
        _ => return,
    };
    const TIMES: [&str; 4] = ["ex", "px", "exat", "pxat"];
    if command.name == "msetex" && says(keys_of(command, args).last().map_or(0, |last| last + 2), &TIMES) {
        event(C::GENERIC, "expire");
    }
    event(class, name);
    if matches!(command.name, "setex" | "psetex") || (command.name == "set" && says(3, &TIMES)) {
        event(C::GENERIC, "expire");
    }
    // Fields and values follow the options, and may be called like one.
    let options = || args.iter_from(2).take_while(|arg| !arg.eq_ignore_ascii_case(b"fields"));
    if command.name == "hsetex" && options().any(|arg| TIMES.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()))) {
        event(C::HASH, "hexpire");
    }
}

#[cfg(test)]
mod tests;
