//! The command table and lookup by name.
//!
//! The table is built at compile time, so startup needs no computation or locks. A command's number
//! is its index in [`COMMANDS_BY_NUMBER`]. It is stable for the life of the process, so per-command
//! statistics can use a plain array.

mod arguments;
mod bits;
mod bloom;
mod cache;
mod changes;
mod cluster;
mod connection;
mod geo;
mod hashes;
mod hyperloglog;
mod json;
mod keys;
mod lists;
mod memcached;
mod namespaces;
mod presets;
mod pubsub;
mod replica_set;
mod row;
mod scripting;
mod search;
mod sentinel;
mod server;
mod service_commands;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
mod transactions;

use super::properties::Properties;
use super::spec::{Command, Handler, Keys};
use crate::number;
use row::{Group, Row};
use wire::{Args, Reply};

/// Every group's commands.
const GROUPS: &[Group] = &[
    bits::GROUP,
    bloom::GROUP,
    cache::GROUP,
    cluster::GROUP,
    connection::GROUP,
    geo::GROUP,
    hashes::GROUP,
    hyperloglog::GROUP,
    json::GROUP,
    keys::GROUP,
    lists::GROUP,
    memcached::GROUP,
    namespaces::GROUP,
    changes::GROUP,
    pubsub::GROUP,
    replica_set::GROUP,
    scripting::GROUP,
    search::GROUP,
    sentinel::GROUP,
    server::GROUP,
    service_commands::GROUP,
    sets::GROUP,
    sorted_sets::GROUP,
    streams::GROUP,
    strings::GROUP,
    transactions::GROUP,
];

/// The number of top-level commands.
const TOP_COUNT: usize = {
    let mut count = 0;
    let mut group = 0;
    while group < GROUPS.len() {
        count += GROUPS[group].rows.len();
        group += 1;
    }
    count
};

/// The number of commands, including subcommands.
pub const COMMAND_COUNT: usize = TOP_COUNT + SUBCOMMAND_COUNT;
const _: () = assert!(COMMAND_COUNT < u16::MAX as usize);

/// The number of subcommands.
const SUBCOMMAND_COUNT: usize = {
    let mut count = 0;
    let mut index = 0;
    while index < TOP_COUNT {
        count += ROWS[index].subcommands.len();
        index += 1;
    }
    count
};

/// The rows of the top-level commands, by number. Only the compiler reads them.
static ROWS: [Row; TOP_COUNT] = {
    let mut all = [Row::new("", 0, Handler::Container); TOP_COUNT];
    let mut count = 0;
    let mut group = 0;
    while group < GROUPS.len() {
        let mut index = 0;
        while index < GROUPS[group].rows.len() {
            // Insertion sort by name.
            let row = GROUPS[group].row(index);
            let mut position = count;
            while position > 0 && is_before(row.command.name, all[position - 1].command.name) {
                all[position] = all[position - 1];
                position -= 1;
            }
            all[position] = row;
            count += 1;
            index += 1;
        }
        group += 1;
    }
    all
};

/// The rows of all commands and subcommands, by number, with what they inherit. Only the compiler
/// reads them.
static ROWS_BY_NUMBER: [Row; COMMAND_COUNT] = {
    let mut all = [ROWS[0]; COMMAND_COUNT];
    let mut index = 0;
    while index < TOP_COUNT {
        all[index] = ROWS[index];
        let mut sub = 0;
        while sub < ROWS[index].subcommands.len() {
            all[FIRST_SUBCOMMAND[index] as usize + sub] = ROWS[index].subcommand(sub);
            sub += 1;
        }
        index += 1;
    }
    all
};

static COMMANDS_ORDERED: [Command; TOP_COUNT] = {
    let mut all = [ROWS[0].command; TOP_COUNT];
    let mut index = 0;
    while index < TOP_COUNT {
        let (_, rest) = SUBCOMMANDS.split_at(FIRST_SUBCOMMAND[index] as usize - TOP_COUNT);
        all[index] = ROWS[index]
            .command
            .subcommands(rest.split_at(ROWS[index].subcommands.len()).0);
        index += 1;
    }
    all
};

static SUBCOMMANDS: [Command; SUBCOMMAND_COUNT] = {
    let mut all = [ROWS[0].command; SUBCOMMAND_COUNT];
    let mut index = 0;
    while index < SUBCOMMAND_COUNT {
        all[index] = ROWS_BY_NUMBER[TOP_COUNT + index].command;
        index += 1;
    }
    all
};

/// Every command, in alphabetical order. Its position here is its number; subcommands are numbered
/// after all commands.
pub static COMMANDS: &[Command] = &COMMANDS_ORDERED;

/// Every command and subcommand by its number.
pub static COMMANDS_BY_NUMBER: [&Command; COMMAND_COUNT] = {
    let mut all = [&COMMANDS_ORDERED[0]; COMMAND_COUNT];
    let mut number = 0;
    while number < COMMAND_COUNT {
        ROWS_BY_NUMBER[number].check();
        all[number] = if number < TOP_COUNT {
            &COMMANDS_ORDERED[number]
        } else {
            &SUBCOMMANDS[number - TOP_COUNT]
        };
        number += 1;
    }
    all
};

/// The number of each command's first subcommand.
static FIRST_SUBCOMMAND: [u16; TOP_COUNT] = {
    let mut all = [0; TOP_COUNT];
    let mut number = TOP_COUNT;
    let mut index = 0;
    while index < TOP_COUNT {
        all[index] = number as u16;
        number += ROWS[index].subcommands.len();
        index += 1;
    }
    all
};

/// The properties of the command with this number.
#[inline]
pub fn properties_of(number: u16) -> &'static Properties {
    &COMMANDS_BY_NUMBER[usize::from(number)].properties
}

/// The result of resolving a request's command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolved {
    /// The command's number. The arity is valid.
    Command(u16),
    /// No command has this name.
    UnknownCommand,
    /// The container command has no such subcommand.
    UnknownSubcommand {
        /// The container's number.
        container: u16,
    },
    /// The number of arguments is wrong.
    WrongArity {
        /// The command's number.
        command: u16,
    },
}

/// Resolves a request to a command and checks its arity. A container followed by an argument
/// resolves to its subcommand.
#[inline]
pub fn resolve(args: Args<'_>) -> Resolved {
    let Some((number, command)) = find(args.get(0)) else {
        return Resolved::UnknownCommand;
    };
    if !command.subcommands.is_empty() && args.len() > 1 {
        return resolve_subcommand(number, command, args);
    }
    if command.takes(args.len()) {
        Resolved::Command(number)
    } else {
        Resolved::WrongArity { command: number }
    }
}

fn resolve_subcommand(container: u16, command: &Command, args: Args<'_>) -> Resolved {
    let Some((number, subcommand)) = find_subcommand(container, command, args.get(1)) else {
        return Resolved::UnknownSubcommand { container };
    };
    if subcommand.takes(args.len()) {
        Resolved::Command(number)
    } else {
        Resolved::WrongArity { command: number }
    }
}

impl Resolved {
    /// Writes the Redis-compatible error reply. Writes nothing for [`Resolved::Command`].
    #[cold]
    pub fn refuse(self, args: Args<'_>, reply: &mut Reply<'_>) {
        /// The maximum number of bytes echoed of the name, and of all arguments together.
        const ECHO_BYTES_MAX: usize = 128;
        let mut text = b"ERR ".to_vec();
        match self {
            Resolved::Command(_) => return,
            Resolved::UnknownCommand => {
                text.extend_from_slice(wire::error::UNKNOWN_COMMAND.as_bytes());
                text.extend_from_slice(b" '");
                text.extend_from_slice(head(args.get(0), ECHO_BYTES_MAX));
                text.extend_from_slice(b"', with args beginning with: ");
                let from = text.len();
                for arg in args.iter_from(1) {
                    let echoed = text.len() - from;
                    if echoed >= ECHO_BYTES_MAX {
                        break;
                    }
                    text.push(b'\'');
                    text.extend_from_slice(head(arg, ECHO_BYTES_MAX - echoed));
                    text.extend_from_slice(b"' ");
                }
            }
            Resolved::UnknownSubcommand { container } => {
                text.extend_from_slice(b"unknown subcommand '");
                text.extend_from_slice(head(args.get(1), ECHO_BYTES_MAX));
                text.extend_from_slice(b"'. Try ");
                text.extend_from_slice(
                    COMMANDS_BY_NUMBER[usize::from(container)]
                        .name
                        .to_ascii_uppercase()
                        .as_bytes(),
                );
                text.extend_from_slice(b" HELP.");
            }
            Resolved::WrongArity { command } => {
                text.extend_from_slice(b"wrong number of arguments for '");
                text.extend_from_slice(
                    COMMANDS_BY_NUMBER[usize::from(command)]
                        .full_name
                        .as_bytes(),
                );
                text.extend_from_slice(b"' command");
            }
        }
        reply.error_bytes(&text);
    }
}

/// Truncates an argument as C would print it: at its first NUL, and to at most `bytes_max` bytes.
fn head(arg: &[u8], bytes_max: usize) -> &[u8] {
    let end = memchr::memchr(0, arg).unwrap_or(arg.len());
    &arg[..end.min(bytes_max)]
}

/// Looks up a command and its number by name, ignoring case.
#[inline]
pub fn find(name: &[u8]) -> Option<(u16, &'static Command)> {
    let Some(folded) = Folded::new(name) else {
        return find_long(name);
    };
    let mut slot = folded.slot();
    loop {
        let number = SLOTS[slot % SLOTS.len()];
        if number == EMPTY {
            return None;
        }
        if FOLDED[usize::from(number)] == folded {
            return Some((number, &COMMANDS_ORDERED[usize::from(number)]));
        }
        slot += 1;
    }
}

#[cold]
fn find_long(name: &[u8]) -> Option<(u16, &'static Command)> {
    if name.len() <= Folded::BYTES_MAX {
        return None;
    }
    let index = COMMANDS
        .iter()
        .position(|command| command.name.as_bytes().eq_ignore_ascii_case(name))?;
    Some((index as u16, &COMMANDS[index]))
}

/// Looks up a subcommand and its number by name, ignoring case.
pub fn find_subcommand(
    container: u16,
    command: &Command,
    name: &[u8],
) -> Option<(u16, &'static Command)> {
    let index = command
        .subcommands
        .iter()
        .position(|subcommand| subcommand.name.as_bytes().eq_ignore_ascii_case(name))?;
    let number = FIRST_SUBCOMMAND[usize::from(container)] + index as u16;
    Some((number, COMMANDS_BY_NUMBER[usize::from(number)]))
}

/// Looks up a command and its number by full name, such as `client`, `client|list` or
/// `CLIENT|LIST`.
pub fn find_full(name: &[u8]) -> Option<(u16, &'static Command)> {
    let Some(bar) = memchr::memchr(b'|', name) else {
        return find(name);
    };
    let (container, command) = find(&name[..bar])?;
    find_subcommand(container, command, &name[bar + 1..])
}

/// The number of the command with this lower-case name, at compile time.
pub(super) const fn number_of(name: &str) -> u16 {
    let mut number = 0;
    while !COMMANDS_ORDERED[number].name.eq_ignore_ascii_case(name) {
        number += 1;
    }
    number as u16
}

/// The number of a subcommand's container, or `None` for a top-level command.
pub fn container_of(number: u16) -> Option<u16> {
    if usize::from(number) < TOP_COUNT {
        return None;
    }
    // Finds the last command whose subcommands start at or before `number`. A command without
    // subcommands shares the next one's start.
    let after = FIRST_SUBCOMMAND.partition_point(|first| *first <= number);
    FIRST_SUBCOMMAND[..after]
        .iter()
        .rposition(|first| *first <= number)
        .map(|index| index as u16)
}

/// The argument indices of a request's keys, in order. Every index is in bounds.
#[inline]
pub fn keys_of(command: &Command, args: Args<'_>) -> KeyIndices {
    let len = args.len();
    match command.keys {
        Keys::None => KeyIndices {
            ahead: None,
            next: 0,
            end: 0,
            step: 1,
        },
        Keys::Range { first, last, step } => {
            let end = if last < 0 {
                (len + 1).saturating_sub(usize::from(last.unsigned_abs()))
            } else {
                (last as usize + 1).min(len)
            };
            KeyIndices {
                ahead: None,
                next: first as usize,
                end,
                step: step as usize,
            }
        }
        Keys::Counted { count, step } => counted_keys(args, count as usize, step as usize),
        Keys::Announced {
            first,
            words,
            passed,
            from,
        } => {
            let mut at = from as usize;
            let mut next = 0;
            let mut end = 0;
            while at + 1 < len {
                let is = |word: &str| args.get(at).eq_ignore_ascii_case(word.as_bytes());
                if words.iter().any(|word| is(word)) {
                    next = at + 1;
                    end = at + 2;
                    at += 1;
                } else if let Some((_, count)) = passed.iter().find(|(word, _)| is(word)) {
                    at += usize::from(*count);
                }
                at += 1;
            }
            KeyIndices {
                ahead: Some(first as usize).filter(|first| *first < len),
                next,
                end,
                step: 1,
            }
        }
        Keys::Listed {
            first,
            word,
            passed,
            from,
        } => {
            let first = first as usize;
            let mut at = from as usize;
            if first < len && !args.get(first).is_empty() {
                return KeyIndices {
                    ahead: None,
                    next: first,
                    end: first + 1,
                    step: 1,
                };
            }
            let is = |at: usize, word: &str| args.get(at).eq_ignore_ascii_case(word.as_bytes());
            while at < len && !is(at, word) {
                at += 1 + passed
                    .iter()
                    .find(|(word, _)| is(at, word))
                    .map_or(0, |(_, count)| usize::from(*count));
            }
            if at >= len && first < len {
                // Without a key list, the key is the empty string.
                return KeyIndices {
                    ahead: None,
                    next: first,
                    end: first + 1,
                    step: 1,
                };
            }
            KeyIndices {
                ahead: None,
                next: at + 1,
                end: len,
                step: 1,
            }
        }
        Keys::Streams => {
            let keys = super::streams::keys_at(args);
            KeyIndices {
                ahead: None,
                next: keys.start,
                end: keys.end,
                step: 1,
            }
        }
        Keys::StoredCounted { stored, count } => KeyIndices {
            ahead: Some(stored as usize).filter(|stored| *stored < len),
            ..counted_keys(args, count as usize, 1)
        },
    }
}

/// The keys that follow the `numkeys` argument at `at`, `step` arguments apart.
fn counted_keys(args: Args<'_>, at: usize, step: usize) -> KeyIndices {
    let counted = if at < args.len() {
        number::parse_u64(args.get(at)).unwrap_or(0)
    } else {
        0
    };
    let end = usize::try_from(counted)
        .unwrap_or(usize::MAX)
        .saturating_mul(step)
        .saturating_add(at + 1)
        .min(args.len());
    KeyIndices {
        ahead: None,
        next: at + 1,
        end,
        step,
    }
}

/// Positions of keys; see [`keys_of`].
#[derive(Clone, Debug)]
pub struct KeyIndices {
    /// A key that precedes the range.
    ahead: Option<usize>,
    next: usize,
    end: usize,
    step: usize,
}

impl Iterator for KeyIndices {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        if let Some(index) = self.ahead.take() {
            return Some(index);
        }
        let index = self.next;
        if index >= self.end {
            return None;
        }
        self.next = index + self.step;
        Some(index)
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        let count = usize::from(self.ahead.is_some())
            + self.end.saturating_sub(self.next).div_ceil(self.step);
        (count, Some(count))
    }
}

impl ExactSizeIterator for KeyIndices {}

/// A lowercased name of up to 16 bytes, packed into two words. Values are equal only for equal
/// names, because the possibly overlapping words and the length determine the name.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Folded {
    /// The first eight bytes. Names of 4 to 7 bytes use the first and last four; shorter ones use
    /// the first, middle and last byte.
    head: u64,
    /// The last eight bytes, or zero if the name is shorter than that.
    tail: u64,
    len: usize,
}

impl Folded {
    const BYTES_MAX: usize = 16;

    #[inline]
    const fn new(name: &[u8]) -> Option<Folded> {
        let len = name.len();
        let (head, tail) = if let (8..=Folded::BYTES_MAX, Some(head), Some(tail)) =
            (len, name.first_chunk::<8>(), name.last_chunk::<8>())
        {
            (u64::from_le_bytes(*head), u64::from_le_bytes(*tail))
        } else if let (4..=7, Some(head), Some(tail)) =
            (len, name.first_chunk::<4>(), name.last_chunk::<4>())
        {
            (
                u32::from_le_bytes(*head) as u64 | (u32::from_le_bytes(*tail) as u64) << 32,
                0,
            )
        } else if let 1..=3 = len {
            (
                name[0] as u64 | (name[len / 2] as u64) << 8 | (name[len - 1] as u64) << 16,
                0,
            )
        } else {
            return None;
        };
        Some(Folded {
            head: fold(head),
            tail: fold(tail),
            len,
        })
    }

    #[inline]
    const fn slot(&self) -> usize {
        const MIX: u64 = 0x9e37_79b9_7f4a_7c15;
        ((self.head ^ self.tail.rotate_left(29)).wrapping_mul(MIX) >> 50) as usize
    }
}

/// Lowercases eight ASCII bytes in parallel.
#[inline]
const fn fold(word: u64) -> u64 {
    const EACH: u64 = 0x0101_0101_0101_0101;
    let low = word & (0x7f * EACH);
    // The top bit of each byte is set if the byte is at least `A`, or greater than `Z`,
    // respectively.
    let from_a = low + (0x80 - b'A' as u64) * EACH;
    let past_z = low + (0x80 - b'Z' as u64 - 1) * EACH;
    let upper = from_a & !past_z & !word & (0x80 * EACH);
    word | upper >> 2
}

static FOLDED: [Folded; TOP_COUNT] = {
    let mut all = [Folded {
        head: 0,
        tail: 0,
        len: 0,
    }; TOP_COUNT];
    let mut index = 0;
    while index < TOP_COUNT {
        if let Some(folded) = Folded::new(COMMANDS_ORDERED[index].name.as_bytes()) {
            all[index] = folded;
        }
        index += 1;
    }
    all
};

const EMPTY: u16 = u16::MAX;

/// An open-addressing hash table of command numbers. It is sparse, so most lookups take one probe.
static SLOTS: [u16; 2048] = {
    let mut slots = [EMPTY; 2048];
    let mut index = 0;
    while index < TOP_COUNT {
        if let Some(folded) = Folded::new(COMMANDS_ORDERED[index].name.as_bytes()) {
            let mut slot = folded.slot() % slots.len();
            while slots[slot] != EMPTY {
                slot = (slot + 1) % slots.len();
            }
            slots[slot] = index as u16;
        }
        index += 1;
    }
    slots
};
const _: () = assert!(
    TOP_COUNT * 4 <= SLOTS.len(),
    "a sparse table keeps probe sequences short"
);

const fn is_before(left: &str, right: &str) -> bool {
    let left = left.as_bytes();
    let right = right.as_bytes();
    let mut index = 0;
    while index < left.len() && index < right.len() {
        if left[index] != right[index] {
            return left[index] < right[index];
        }
        index += 1;
    }
    left.len() < right.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::properties::{Attribute, Form};
    use crate::command::spec::{Categories, Category, Flags, Handler, Spread};
    use crate::command::test_support::with_args;
    use store::FeatureLevel;
    use wire::Proto;

    #[track_caller]
    fn check(line: &str, expected: &str) {
        let actual = with_args(line, |args| match resolve(args) {
            Resolved::Command(number) => {
                let command = COMMANDS_BY_NUMBER[usize::from(number)];
                let keys: Vec<String> = keys_of(command, args)
                    .map(|index| String::from_utf8_lossy(args.get(index)).into())
                    .collect();
                format!("{} {}", command.full_name, keys.join(","))
            }
            error => {
                let mut out = Vec::new();
                error.refuse(args, &mut Reply::new(&mut out, Proto::Resp2));
                String::from_utf8_lossy(&out)
                    .trim_end_matches("\r\n")
                    .to_string()
            }
        });
        assert_eq!(
            actual.trim_end_matches(' '),
            expected.trim_end_matches(' '),
            "{line}"
        );
    }

    #[test]
    fn unreleased_writes_do_not_reach_older_servers() {
        let released = include_str!("../../../ci/fixtures/released/d71d656/surface.txt");
        let is_released = |name| {
            released
                .lines()
                .any(|line| line.strip_prefix("command ") == Some(name))
        };
        assert!(is_released("set"), "the listing has the expected format");
        for command in COMMANDS_BY_NUMBER
            .iter()
            .filter(|command| matches!(command.handler, Handler::Shard(_)))
        {
            let name = command.full_name;
            let properties = &command.properties;
            if is_released(name) {
                assert_eq!(properties.level, FeatureLevel::OLDEST, "{name}");
            } else if command.flags.has(Flags::WRITE) {
                assert!(
                    properties.level > FeatureLevel::OLDEST,
                    "the previous release cannot replay {name}: give its row a `level`"
                );
                // Redis 8 knows the commands of its modules, and a replica that does not cannot
                // restore their values either.
                // A service's commands are never sent to a replica.
                let is_exempt =
                    ["json", "bf"].contains(&command.group) || command.flags.has(Flags::SERVICE);
                assert!(
                    matches!(properties.form, Form::Outcome | Form::Dispensable) || is_exempt,
                    "Redis and older replicas do not know {name}"
                );
            }
        }
    }

    #[test]
    fn resolves_commands_and_keys() {
        check("GET a", "get a");
        check("gEt a", "get a");
        check("MGET a b c", "mget a,b,c");
        check("mset a 1 b 2", "mset a,b");
        check("mset a 1 b", "mset a,b");
        check("msetex 2 a 1 b 2 ex 10", "msetex a,b");
        check("msetex 9 a 1 b", "msetex a,b");
        check("migrate h 1 a 0 5 copy", "migrate a");
        check("migrate h 1 \"\" 0 5 auth keys keys a b", "migrate a,b");
        check("migrate h 1 \"\" 0 5", "migrate ");
        check("copy a b", "copy a,b");
        check("RENAME a b", "rename a,b");
        check("XREAD COUNT 2 STREAMS a b 0 $", "xread a,b");
        check(
            "XREADGROUP GROUP streams STREAMS BLOCK 0 streams a b > 0",
            "xreadgroup a,b",
        );
        check("XREAD COUNT 2 BLOCK", "xread ");
        check("XGROUP CREATE a b c", "xgroup|create a");
        check("zunion 2 a b c", "zunion a,b");
        check("zunionstore d 2 a b weights 1 2", "zunionstore d,a,b");
        check("zunionstore d 9 a", "zunionstore d,a");
        check("zunionstore d x a", "zunionstore d");
        check("zmpop 1 a min", "zmpop a");
        check("georadius a 1 2 3 m", "georadius a");
        check("georadius a 1 2 3 m asc store b", "georadius a,b");
        check("georadius a 1 2 3 m store b storedist c", "georadius a,c");
        check("georadius a 1 2 3 m store", "georadius a");
        check(
            "georadius a 1 2 3 m store store storedist",
            "georadius a,store",
        );
        check("sort a", "sort a");
        check("sort a limit 0 1 alpha store b get store", "sort a,b");
        check("sort a by store get store store store", "sort a,store");
        check("sort a store b store c", "sort a,c");
        check("sort_ro a by b get c", "sort_ro a");
        check("pfcount a b", "pfcount a,b");
        check("pfmerge a", "pfmerge a");
        check("pfdebug encoding a", "pfdebug a");
        check("PING", "ping");
        check("LMOVE a b LEFT RIGHT", "lmove a,b");
        check("LMPOP 2 a b LEFT", "lmpop a,b");
        check("BLPOP a b 0", "blpop a,b");
        check("BLMPOP 0 2 a b LEFT", "blmpop a,b");
        check("CLIENT LIST", "client|list");
        check("client setinfo LIB-NAME x", "client|setinfo");
        check("command", "command");
        check("command count", "command|count");
        check("CONFIG GET maxmemory", "config|get");
        check("SINTERSTORE d a b", "sinterstore d,a,b");
        check("SINTERCARD 2 a b LIMIT 1", "sintercard a,b");
        check("SINTERCARD 9 a b", "sintercard a,b");
        check("SINTERCARD x a b", "sintercard ");
    }

    #[test]
    fn error_messages_match_redis() {
        check(
            "foo",
            "-ERR unknown command 'foo', with args beginning with: ",
        );
        check(
            "Foo a b",
            "-ERR unknown command 'Foo', with args beginning with: 'a' 'b' ",
        );
        check(
            "\"a\\r\\nb\" c",
            "-ERR unknown command 'a  b', with args beginning with: 'c' ",
        );
        let long = "x".repeat(200);
        check(
            &long,
            &format!(
                "-ERR unknown command '{}', with args beginning with: ",
                &long[..128]
            ),
        );
        check(
            &format!("foo {long} y"),
            &format!(
                "-ERR unknown command 'foo', with args beginning with: '{}' ",
                &long[..128]
            ),
        );
        check(
            &format!("foo {} {long} y", &long[..100]),
            &format!(
                "-ERR unknown command 'foo', with args beginning with: '{}' '{}' ",
                &long[..100],
                &long[..25]
            ),
        );
        check("get", "-ERR wrong number of arguments for 'get' command");
        check(
            "get a b",
            "-ERR wrong number of arguments for 'get' command",
        );
        check("set a", "-ERR wrong number of arguments for 'set' command");
        check(
            "client",
            "-ERR wrong number of arguments for 'client' command",
        );
        check(
            "client setname",
            "-ERR wrong number of arguments for 'client|setname' command",
        );
        check(
            "client Foo x",
            "-ERR unknown subcommand 'Foo'. Try CLIENT HELP.",
        );
        check(
            "\"\" a",
            "-ERR unknown command '', with args beginning with: 'a' ",
        );
    }

    #[test]
    fn finds_every_command_by_name_and_number() {
        for (index, command) in COMMANDS.iter().enumerate() {
            for name in [command.name.to_string(), command.name.to_uppercase()] {
                let (number, found) = find(name.as_bytes()).unwrap();
                assert_eq!((usize::from(number), found.name), (index, command.name));
                assert!(std::ptr::eq(COMMANDS_BY_NUMBER[index], found));
            }
            assert_eq!(container_of(index as u16), None);
            for subcommand in command.subcommands {
                let (number, found) = find_full(subcommand.full_name.as_bytes()).unwrap();
                assert!(
                    std::ptr::eq(found, subcommand)
                        && std::ptr::eq(COMMANDS_BY_NUMBER[usize::from(number)], subcommand)
                );
                assert_eq!(
                    container_of(number),
                    Some(index as u16),
                    "{}",
                    subcommand.full_name
                );
                assert_eq!(
                    subcommand.full_name,
                    format!("{}|{}", command.name, subcommand.name)
                );
            }
        }
        assert_eq!(COMMANDS_BY_NUMBER.len(), COMMAND_COUNT);
        assert!(
            COMMANDS.windows(2).all(|pair| pair[0].name < pair[1].name),
            "names must be sorted and unique"
        );
    }

    #[test]
    fn the_categories_of_modules_have_exactly_their_commands() {
        use crate::command::Category;
        for command in COMMANDS_BY_NUMBER {
            for (category, prefix) in [(Category::Json, "json."), (Category::Bloom, "bf.")] {
                let name = command.full_name;
                let is_member = command.categories_all().has(category);
                assert_eq!(is_member, name.starts_with(prefix), "{name}");
            }
        }
    }

    #[test]
    fn subcommands_inherit_attributes() {
        let has = |name: &str, attribute| {
            find_full(name.as_bytes())
                .unwrap()
                .1
                .properties
                .has(attribute)
        };
        assert!(
            has("client|list", Attribute::PauseExempt)
                && has("client|reply", Attribute::PauseExempt)
        );
        assert!(
            has("client|reply", Attribute::Pipelined) && !has("client|list", Attribute::Pipelined)
        );
    }

    #[test]
    fn rows_inherit_group_and_categories() {
        for (name, group, categories) in [
            ("lpush", "list", &[Category::List][..]),
            ("wait", "generic", &[Category::Connection]),
            ("object", "generic", &[]),
            ("object|freq", "generic", &[Category::Keyspace]),
            ("command|count", "server", &[Category::Connection]),
        ] {
            let (_, command) = find_full(name.as_bytes()).unwrap();
            assert_eq!(
                (command.group, command.categories_own),
                (group, Categories::of(categories)),
                "{name}"
            );
        }
    }

    #[test]
    fn near_miss_names_are_not_found() {
        for command in COMMANDS {
            let name = command.name.as_bytes();
            for index in 0..name.len() {
                for bit in 0..8 {
                    let mut other = name.to_vec();
                    other[index] ^= 1 << bit;
                    let found = find(&other).map(|(_, found)| found.name.as_bytes());
                    assert!(
                        found.is_none_or(|found| found.eq_ignore_ascii_case(&other)),
                        "{}",
                        other.escape_ascii()
                    );
                }
                assert!(
                    find(&name[..index])
                        .is_none_or(|(_, found)| found.name.as_bytes() == &name[..index])
                );
            }
            for last in [0, b' ', b'a', 0xff] {
                let longer = [name, &[last]].concat();
                assert!(find(&longer).is_none_or(|(_, found)| found.name.as_bytes() == longer));
            }
        }
        // Periodic names of different lengths pack into the same words.
        for name in [
            "",
            "infoinfo",
            "a",
            "\0",
            "get\0",
            "setset",
            "00000000000000000000",
        ] {
            assert!(find(name.as_bytes()).is_none(), "{name:?}");
        }
    }

    #[test]
    fn table_is_consistent() {
        for command in COMMANDS_BY_NUMBER {
            let name = command.full_name;
            assert!(command.arity != 0, "{name}");
            assert!(
                !command.summary.is_empty() && command.summary.ends_with('.'),
                "{name}"
            );
            assert!(
                !command.complexity.is_empty()
                    && !command.since.is_empty()
                    && !command.group.is_empty(),
                "{name}"
            );
            assert!(
                !(command.flags.has(Flags::WRITE) && command.flags.has(Flags::READONLY)),
                "{name}"
            );
            assert_eq!(
                matches!(command.keys, Keys::None),
                command.key_specs[0].is_none(),
                "{name}"
            );
            let is_keyless =
                command.keys == Keys::None && matches!(command.handler, Handler::Shard(_));
            assert_eq!(
                command.spread == Spread::Everywhere || command.flags.has(Flags::SERVICE),
                is_keyless,
                "{name}"
            );
            if matches!(command.handler, Handler::Container) {
                assert!(!command.subcommands.is_empty(), "{name}");
                assert!(
                    command
                        .subcommands
                        .iter()
                        .any(|subcommand| subcommand.name == "help"),
                    "{name}"
                );
            }
            if matches!(
                command.spread,
                Spread::Sum | Spread::Gather | Spread::Read | Spread::Each | Spread::Borrow
            ) {
                match command.keys {
                    Keys::Range { first, last, step } => {
                        assert!(last < 0 || last >= first + step, "{name} has one key only")
                    }
                    Keys::Streams => std::assert_matches!(
                        command.spread,
                        Spread::Borrow | Spread::Read,
                        "{name}"
                    ),
                    Keys::Counted { .. } | Keys::StoredCounted { .. } | Keys::Announced { .. } => {
                        assert_eq!(command.spread, Spread::Borrow, "{name}")
                    }
                    Keys::None | Keys::Listed { .. } => {
                        panic!("{name} has no keys to split across shards")
                    }
                }
            }
            assert!(
                command.name != "help" || command.properties.has(Attribute::Report),
                "{name}"
            );
            let categories = command.categories_all();
            assert!(
                categories.has(Category::Fast) != categories.has(Category::Slow),
                "{name}"
            );
        }
    }
}
