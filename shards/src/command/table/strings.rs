//! Command table: strings.

use crate::command::spec::Handler::Shard;
use crate::command::spec::{Category, Command, Flags, KeyAccess, Spread};
use crate::command::{counters, lcs, strings};

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[
    Command::new("append", 3, Shard(strings::append))
        .about("string", "2.0.0", "O(1), amortised over growth")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Insert])
        .says("key value", "Appends bytes to a string, creating it if needed."),
    Command::new("decr", 2, Shard(counters::decr))
        .about("string", "1.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update])
        .says("key", "Subtracts 1 from an integer; a missing key counts as 0."),
    Command::new("decrby", 3, Shard(counters::decrby))
        .about("string", "1.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update])
        .says("key decrement", "Subtracts an amount from an integer; a missing key counts as 0."),
    Command::new("delex", -2, Shard(strings::delex))
        .about("string", "8.4.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Delete])
        .says(
            "key [IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest]",
            "Deletes a key if its value or digest meets a condition.",
        ),
    Command::new("delifeq", 3, Shard(strings::delifeq))
        .about("string", "9.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Delete])
        .says("key value", "Deletes a key only if it holds the given string, for example to release a lock."),
    Command::new("digest", 2, Shard(strings::digest))
        .about("string", "8.4.0", "O(n) in the length of the string")
        .flags(&[Flags::READONLY, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key", "Returns the XXH3 digest of a string, for conditions of SET and DELEX."),
    Command::new("get", 2, Shard(strings::get))
        .about("string", "1.0.0", "O(1)")
        .flags(&[Flags::READONLY, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key", "Reads a string."),
    Command::new("getdel", 2, Shard(strings::getdel))
        .about("string", "6.2.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .says("key", "Reads a string and removes its key."),
    Command::new("getex", -2, Shard(strings::getex))
        .about("string", "6.2.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::FAST, Flags::MAY_GROW])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update])
        .says(
            "key [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | PERSIST]",
            "Reads a string and optionally changes its TTL.",
        ),
    Command::new("getrange", 4, Shard(strings::getrange))
        .about("string", "2.4.0", "O(n) in the bytes returned")
        .flags(&[Flags::READONLY])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key start end", "Reads an inclusive byte range of a string."),
    Command::new("getset", 3, Shard(strings::getset))
        .about("string", "1.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update])
        .says("key value", "Sets a string and returns the old value. Superseded by SET with GET."),
    Command::new("incr", 2, Shard(counters::incr))
        .about("string", "1.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update])
        .says("key", "Adds 1 to an integer; a missing key counts as 0."),
    Command::new("incrby", 3, Shard(counters::incrby))
        .about("string", "1.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update])
        .says("key increment", "Adds an amount to an integer; a missing key counts as 0."),
    Command::new("incrbyfloat", 3, Shard(counters::incrbyfloat))
        .about("string", "2.6.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update])
        .says("key increment:double", "Adds a floating-point amount to a number; a missing key counts as 0."),
    Command::new("lcs", -3, Shard(lcs::lcs))
        .about("string", "7.0.0", "O(n*m) in the lengths of both strings")
        .flags(&[Flags::READONLY])
        .categories(&[Category::String])
        .keys(1, 1, 1, &[KeyAccess::RO, KeyAccess::Access])
        .spread(Spread::Borrow)
        .says(
            "key1 key2 [LEN] [IDX] [MINMATCHLEN min-match-len] [WITHMATCHLEN]",
            "Computes the longest common subsequence of two strings.",
        ),
    Command::new("mget", -2, Shard(strings::mget))
        .about("string", "1.0.0", "O(n) in the keys")
        .flags(&[Flags::READONLY, Flags::FAST])
        .categories(&[Category::String])
        .keys(1, -1, 1, &[KeyAccess::RO, KeyAccess::Access])
        .spread(Spread::Gather)
        .tips(&["request_policy:multi_shard"])
        .says("key...", "Reads several strings atomically; missing keys and other types are nil."),
    Command::new("mset", -3, Shard(strings::mset))
        .about("string", "1.0.1", "O(n) in the keys")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::String])
        .keys(1, -1, 2, &[KeyAccess::OW, KeyAccess::Update])
        .spread(Spread::Each)
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .says("(key value)...", "Sets several strings atomically."),
    Command::new("msetex", -4, Shard(strings::msetex))
        .about("string", "8.4.0", "O(n) in the keys")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::String])
        .counted_pairs(1, &[KeyAccess::OW, KeyAccess::Update])
        .spread(Spread::Borrow)
        .tips(&["request_policy:multi_shard", "response_policy:all_succeeded"])
        .says(
            "numkeys:integer (key value)... [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT \
             unix-time-milliseconds | KEEPTTL]",
            "Sets several strings with a shared TTL, with an optional condition on all keys.",
        ),
    Command::new("msetnx", -3, Shard(strings::msetnx))
        .about("string", "1.0.1", "O(n) in the keys")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::String])
        .keys(1, -1, 2, &[KeyAccess::OW, KeyAccess::Insert])
        .spread(Spread::Borrow)
        .says("(key value)...", "Sets several strings, or none if any of the keys exists."),
    Command::new("psetex", 4, Shard(strings::psetex))
        .about("string", "2.6.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::OW, KeyAccess::Update])
        .says("key milliseconds value", "Sets a string with a TTL in milliseconds."),
    Command::new("set", -3, Shard(strings::set))
        .about("string", "1.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update, KeyAccess::VariableFlags])
        .says(
            "key value [NX | XX | IFEQ ifeq-value | IFNE ifne-value | IFDEQ ifdeq-digest | IFDNE ifdne-digest] [GET] \
             [EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL]",
            "Sets a key to a string, with an optional condition and TTL.",
        ),
    Command::new("setex", 4, Shard(strings::setex))
        .about("string", "2.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::OW, KeyAccess::Update])
        .says("key seconds value", "Sets a string with a TTL in seconds."),
    Command::new("setnx", 3, Shard(strings::setnx))
        .about("string", "1.0.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::OW, KeyAccess::Insert])
        .says("key value", "Sets a string unless the key exists."),
    Command::new("setrange", 4, Shard(strings::setrange))
        .about("string", "2.2.0", "O(n) in the bytes written")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::AMPLIFIES])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RW, KeyAccess::Update])
        .says("key offset value", "Overwrites a string from an offset, padding with zeros if needed."),
    Command::new("strlen", 2, Shard(strings::strlen))
        .about("string", "2.2.0", "O(1)")
        .flags(&[Flags::READONLY, Flags::FAST])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RO])
        .says("key", "Returns the length of a string, in bytes."),
    Command::new("substr", 4, Shard(strings::getrange))
        .about("string", "1.0.0", "O(n) in the bytes returned")
        .flags(&[Flags::READONLY])
        .categories(&[Category::String])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key start end", "Legacy alias of GETRANGE."),
];
