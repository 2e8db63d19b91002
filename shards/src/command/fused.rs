//! The commands of the engine's fused path, which runs a series of similar requests with one round
//! of bookkeeping.
//!
//! They are recognized by one comparison, have their keys at fixed positions, never block and take
//! no special admission.

use super::table::number_of;
use super::{Call, Handler, cache, keys, memcached, strings};
use crate::key::Key;
use crate::memcached::Row;
use crate::shard::{HashedKey, Shard};
use wire::{Args, Span};

pub use crate::storage::heap::{BufferOffer, SHARED_BYTES_MIN, SharedBytes};
pub use cache::get_or_defer as cache_get_or_defer;
pub use memcached::read::get_or_defer as get_item_or_defer;
pub use strings::{Unfinished, get_or_share};

/// How a fused command is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    Get,
    Set,
    /// The command has one key, and its handler in the command table runs.
    Single,
    Mget,
    Mset,
    Del,
    /// `CACHE.GET`. With `BLOCK`, it is left to the general path.
    CacheGet,
    /// `get` of the memcached protocol, with one key.
    ItemGet,
    ItemMget,
}

impl Op {
    /// Whether it reads several keys, and each shard can read its own.
    #[inline]
    pub fn gathers(self) -> bool {
        matches!(self, Op::Mget | Op::ItemMget)
    }
}

/// A fused command.
#[derive(Clone, Copy, Debug)]
pub struct Fused {
    /// Its name in lower case, padded with spaces.
    word: u64,
    pub number: u16,
    pub op: Op,
    /// The distance between keys, or zero if there is only one.
    pub key_step: u8,
    /// The argument that becomes the key's whole value, or zero.
    pub value_index: u8,
}

const fn fused(name: &str, op: Op, key_step: u8, value_index: u8) -> Fused {
    let mut word = [b' '; 8];
    let mut index = 0;
    while index < name.len() {
        word[index] = name.as_bytes()[index];
        index += 1;
    }
    Fused {
        word: u64::from_le_bytes(word),
        number: number_of(name),
        op,
        key_step,
        value_index,
    }
}

const ALL: [Fused; 18] = [
    fused("get", Op::Get, 0, 0),
    fused("set", Op::Set, 0, 2),
    fused("setex", Op::Single, 0, 3),
    fused("psetex", Op::Single, 0, 3),
    fused("setnx", Op::Single, 0, 2),
    fused("mget", Op::Mget, 1, 0),
    fused("mset", Op::Mset, 2, 0),
    fused("del", Op::Del, 1, 0),
    fused("unlink", Op::Del, 1, 0),
    fused("incr", Op::Single, 0, 0),
    fused("decr", Op::Single, 0, 0),
    fused("incrby", Op::Single, 0, 0),
    fused("decrby", Op::Single, 0, 0),
    fused("expire", Op::Single, 0, 0),
    fused("pexpire", Op::Single, 0, 0),
    fused("ttl", Op::Single, 0, 0),
    fused("hget", Op::Single, 0, 0),
    fused("hset", Op::Single, 0, 0),
];

const fn unnamed(number: u16, op: Op, key_step: u8) -> Fused {
    Fused {
        word: 0,
        number,
        op,
        key_step,
        value_index: 0,
    }
}

const CACHE_GET_NAME: &str = "cache.get";
static CACHE_GET: Fused = unnamed(number_of(CACHE_GET_NAME), Op::CacheGet, 0);
/// The length of its [`Head`], which is the longest.
const LONG_HEAD_BYTES: usize = "*4\r\n$9\r\n".len() + CACHE_GET_NAME.len();
const _: () = assert!(LONG_HEAD_BYTES == size_of::<u128>() + 1);

/// These are not in the table of names.
const UNNAMED: [Fused; 9] = [
    CACHE_GET,
    unnamed(Row::Get.number(), Op::ItemGet, 0),
    unnamed(Row::Mget.number(), Op::ItemMget, 1),
    unnamed(Row::Fetch.number(), Op::Single, 0),
    unnamed(Row::Peek.number(), Op::Single, 0),
    unnamed(Row::Touch.number(), Op::Single, 0),
    unnamed(Row::Set.number(), Op::Single, 0),
    unnamed(Row::Delete.number(), Op::Single, 0),
    unnamed(Row::Incr.number(), Op::Single, 0),
];

const SLOT_BITS: u32 = 6;

const fn slot_of(word: u64, multiplier: u64) -> usize {
    (word.wrapping_mul(multiplier) >> (64 - SLOT_BITS)) as usize
}

/// A multiplier that gives every name its own slot, and the slots.
const PERFECT_HASH: (u64, [Option<Fused>; 1 << SLOT_BITS]) = {
    let mut multiplier = 0x9E37_79B9_7F4A_7C15_u64;
    loop {
        let (mut slots, mut index): ([Option<Fused>; 1 << SLOT_BITS], _) =
            ([None; 1 << SLOT_BITS], 0);
        while index < ALL.len()
            && slots[slot_of(ALL[index].word, multiplier)]
                .replace(ALL[index])
                .is_none()
        {
            index += 1;
        }
        if index == ALL.len() {
            break (multiplier, slots);
        }
        multiplier = multiplier.wrapping_mul(0xBF58_476D_1CE4_E5B9);
    }
};
static BY_NAME: [Option<Fused>; 1 << SLOT_BITS] = PERFECT_HASH.1;

static BY_NUMBER: [Option<Fused>; super::COMMAND_COUNT] = {
    let mut all = [None; super::COMMAND_COUNT];
    let mut index = 0;
    while index < ALL.len() {
        all[ALL[index].number as usize] = Some(ALL[index]);
        index += 1;
    }
    index = 0;
    while index < UNNAMED.len() {
        all[UNNAMED[index].number as usize] = Some(UNNAMED[index]);
        index += 1;
    }
    all
};

impl Fused {
    /// The fused command whose name is at `name` in `request`. The arity is not checked.
    #[inline(always)]
    fn named(request: &[u8], name: Span) -> Option<&'static Fused> {
        const SPACES: u64 = u64::from_ne_bytes([b' '; 8]);
        let bytes = u64::from_le_bytes(*request.get(name.start as usize..)?.first_chunk()?);
        let kept = (1u64.checked_shl(name.len.checked_mul(8)?)? - 1) & bytes;
        let word = kept | SPACES;
        // A name that ends in a space or a zero byte has the same word as a shorter one.
        let is_exact = (word ^ SPACES) >> (name.len.checked_sub(1)? * 8) != 0;
        BY_NAME[slot_of(word, PERFECT_HASH.0)]
            .as_ref()
            .filter(|fused| fused.word == word && is_exact)
    }

    /// The fused command with this number.
    #[inline]
    pub fn numbered(number: u16) -> Option<&'static Fused> {
        BY_NUMBER[usize::from(number)].as_ref()
    }
}

/// The start of a request in the array form, up to the end of a fused command's name. Pipelines
/// mostly repeat it.
#[derive(Clone, Copy)]
pub struct Head {
    pub fused: &'static Fused,
    /// The request's arguments, which the command accepts.
    pub args: usize,
    /// The command's [`element`](super::Command::element).
    pub element: usize,
    name: Span,
    /// Its first 16 bytes, and which of them belong to it.
    bytes: u128,
    mask: u128,
    /// For the head of `CACHE.GET`, which is one byte longer: its first 16 bytes and the last.
    /// With a `u128` in it, the tag of an `Option<Head>` would be 16 bytes long.
    long: Option<([u8; 16], u8)>,
}

impl Head {
    /// Recognizes the head that `input` starts with. Anything unusual is left to
    /// [`wire::parse`].
    pub fn parse(input: &[u8]) -> Option<Head> {
        let (args, at) = short_header(input, b'*')?;
        let (len, header_len) = short_header(&input[at..], b'$')?;
        let name = Span {
            start: (at + header_len) as u32,
            len: len as u32,
        };
        let is_cache_get = || {
            let word = input.get(name.start as usize..LONG_HEAD_BYTES);
            len == CACHE_GET_NAME.len()
                && args <= cache::NONBLOCKING_GET_ARGS_MAX
                && word.is_some_and(|word| word.eq_ignore_ascii_case(CACHE_GET_NAME.as_bytes()))
        };
        let fused = Fused::named(input, name).or_else(|| is_cache_get().then_some(&CACHE_GET))?;
        let command = super::COMMANDS_BY_NUMBER[usize::from(fused.number)];
        // A key without its value is refused by the command itself.
        if !command.takes(args) || (fused.key_step == 2 && args.is_multiple_of(2)) {
            return None;
        }
        let bytes = u128::from_le_bytes(*input.first_chunk()?);
        let end = name.start + name.len;
        // A longer head never matches by these, because a mask of zero cannot leave the `*`.
        let mask = 128u32
            .checked_sub(8 * end)
            .map_or(0, |unused_bits| u128::MAX >> unused_bits);
        Some(Head {
            fused,
            args,
            element: usize::from(command.element),
            name,
            bytes: bytes & (mask | 0xFF),
            mask,
            long: (end as usize == LONG_HEAD_BYTES)
                .then(|| (bytes.to_le_bytes(), input[LONG_HEAD_BYTES - 1])),
        })
    }

    /// Whether `input` starts with this head.
    #[inline(always)]
    pub fn starts(&self, input: &[u8]) -> bool {
        let Some((bytes, rest)) = input.split_first_chunk() else {
            return false;
        };
        let bytes = u128::from_le_bytes(*bytes);
        bytes & self.mask == self.bytes
            || (self.long).is_some_and(|(first, last)| {
                bytes.to_le_bytes() == first && rest.first() == Some(&last)
            })
    }

    /// Parses a request with this head, like [`wire::parse`], and returns its length.
    /// Appends nothing to `spans` and returns `None` unless it is complete, and all of its
    /// arguments have 1 to 9,999 bytes.
    #[inline(always)]
    pub fn parse_arguments(&self, input: &[u8], spans: &mut Vec<Span>) -> Option<usize> {
        let mut at = (self.name.start + self.name.len) as usize + 2;
        let from = spans.len();
        spans.push(self.name);
        for _ in 1..self.args {
            let Some((len, header_len)) = input.get(at..).and_then(|rest| short_header(rest, b'$'))
            else {
                spans.truncate(from);
                return None;
            };
            spans.push(Span {
                start: (at + header_len) as u32,
                len: len as u32,
            });
            at += header_len + len + 2;
        }
        if at > input.len() {
            spans.truncate(from);
            return None;
        }
        Some(at)
    }
}

/// The number from 1 to 9,999 in a header line, and the line's length. As in Redis, the byte after
/// `\r` is not checked.
#[inline(always)]
fn short_header(input: &[u8], mark: u8) -> Option<(usize, usize)> {
    let line: &[u8; 7] = input.first_chunk()?;
    let mut number = usize::from(line[1].wrapping_sub(b'0'));
    if line[0] != mark || !(1..10).contains(&number) {
        return None;
    }
    // Iterator adapters would keep this loop from being unrolled.
    let mut at = 2;
    while at < 6 {
        match line[at] {
            b'\r' => return Some((number, at + 2)),
            digit @ b'0'..=b'9' => number = number * 10 + usize::from(digit - b'0'),
            _ => break,
        }
        at += 1;
    }
    None
}

/// Runs a command with several keys. `hashed` has one entry for each.
pub fn run_hashed(op: Op, shard: &mut Shard, call: &mut Call<'_, '_>, hashed: &[HashedKey]) {
    let key = hashed_keys(call.args, hashed);
    match op {
        Op::Mget => mget_hashed(shard, call, hashed),
        Op::Mset => strings::mset_with(shard, call, |_, index| key(index / 2, index)),
        Op::Del => keys::del_with(shard, call, |_, index| key(index - 1, index)),
        Op::ItemMget => memcached::read::mget_with(shard, call, |_, index| key(index - 1, index)),
        Op::Get | Op::Set | Op::Single | Op::CacheGet | Op::ItemGet => {
            unreachable!("{op:?} has one key")
        }
    }
}

/// Inlined beside the other commands, its loop would keep fewer values in registers.
#[inline(never)]
fn mget_hashed(shard: &mut Shard, call: &mut Call<'_, '_>, hashed: &[HashedKey]) {
    // One check here spares one for each key.
    let hashed = &hashed[..call.args.len() - 1];
    let key = hashed_keys(call.args, hashed);
    strings::mget_with(shard, call, |_, index| key(index - 1, index));
}

/// Returns the `nth` key of a request, which is its argument at `index`.
#[inline(always)]
fn hashed_keys<'a>(args: Args<'a>, hashed: &[HashedKey]) -> impl Fn(usize, usize) -> Key<'a> {
    move |nth, index| Key {
        bytes: args.get(index),
        hash: hashed[nth].hash,
        slot: hashed[nth].slot,
    }
}

/// The handler in the command table.
#[inline]
pub fn handler_of(number: u16) -> fn(&mut Shard, &mut Call<'_, '_>) {
    let Handler::Shard(handler) = super::COMMANDS_BY_NUMBER[usize::from(number)].handler else {
        unreachable!("it runs on a shard")
    };
    handler
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{COMMANDS_BY_NUMBER, Flags, Keys, Resolved, resolve};
    use wire::{Limits, Parsed, parse, put_request};

    fn named(name: &[u8]) -> Option<u16> {
        Fused::named(
            &[name, b"\r\n$1\r\nk\r\n"].concat(),
            Span {
                start: 0,
                len: name.len() as u32,
            },
        )
        .map(|fused| fused.number)
    }

    #[test]
    fn fused_commands_agree_with_the_command_table() {
        for fused in ALL {
            let command = COMMANDS_BY_NUMBER[usize::from(fused.number)];
            let Keys::Range {
                first: 1,
                last,
                step,
            } = command.keys
            else {
                panic!("{} has other keys", command.name)
            };
            assert_eq!(
                fused.key_step,
                if last == 1 { 0 } else { step as u8 },
                "{}",
                command.name
            );
            assert!(
                !command
                    .flags
                    .has_any(Flags::BLOCKING | Flags::TOUCHES_ARBITRARY_KEYS | Flags::AMPLIFIES),
                "{}",
                command.name
            );
            assert_eq!(
                named(command.name.to_uppercase().as_bytes()),
                Some(fused.number)
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn whatever_is_recognized_parses_the_same_in_general(
            name in 0..ALL.len(),
            lens in proptest::collection::vec(
                proptest::sample::select(&[0, 1, 9, 10, 99, 100, 999, 1000, 9999, 10_000][..]),
                0..12,
            ),
            damage in proptest::collection::vec(
                (0..60usize, proptest::sample::select(&b"*$\r\n0159- aG"[..])),
                0..3,
            ),
            cut in proptest::option::of(0..80usize),
        ) {
            let values: Vec<Vec<u8>> = lens.iter().map(|len| vec![b'x'; *len]).collect();
            let name = COMMANDS_BY_NUMBER[usize::from(ALL[name].number)]
                .name
                .as_bytes();
            let mut intact = Vec::new();
            put_request(
                &mut intact,
                &[name]
                    .into_iter()
                    .chain(values.iter().map(Vec::as_slice))
                    .collect::<Vec<_>>(),
            );
            let mut input =
                intact[..cut.map_or(intact.len(), |cut| cut.min(intact.len()))].to_vec();
            damage
                .into_iter()
                .for_each(|(at, byte)| input.get_mut(at).into_iter().for_each(|old| *old = byte));
            for head in [
                Head::parse(&input),
                Head::parse(&intact).filter(|head| head.starts(&input)),
            ]
            .into_iter()
            .flatten()
            {
                let mut spans = Vec::new();
                let mut expected = Vec::new();
                if let Some(bytes) = head.parse_arguments(&input, &mut spans) {
                    assert_eq!(
                        parse(&input, &Limits::OPEN, &mut expected),
                        Parsed::Request { bytes }
                    );
                    assert_eq!(
                        resolve(Args::new(&input, &expected)),
                        Resolved::Command(head.fused.number)
                    );
                }
                assert_eq!(spans, expected);
            }
        }
    }

    #[test]
    fn cache_get_is_fused_unless_it_may_block() {
        let request = |line: &str| {
            let mut request = Vec::new();
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            put_request(&mut request, &args);
            request
        };
        let head = Head::parse(&request("CACHE.GET key LEASE 5")).expect("it is fused");
        assert_eq!(head.fused.op, Op::CacheGet);
        assert!(head.starts(&request("CACHE.GET other LEASE 500")));
        for other in [
            "CACHE.GEX key LEASE 5",
            "CACHE.SET key LEASE 5",
            "CACHE.GET key LEASE 5 BLOCK 5",
        ] {
            assert!(Head::parse(&request(other)).is_none() && !head.starts(&request(other)));
        }
    }

    #[test]
    fn similar_names_are_not_fused() {
        for name in [
            &b""[..],
            b"ge",
            b"get ",
            b"get\0",
            b"getx",
            b"g\x05t",
            b"pexpireat",
            b"pexpire ",
        ] {
            assert_eq!(named(name), None, "{name:?}");
        }
    }
}
