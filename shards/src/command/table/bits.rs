//! Command table: bitmaps.

use crate::command::bits;
use crate::command::spec::Handler::Shard;
use crate::command::spec::{Category, Command, Flags, KeyAccess, Spread};

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[
    Command::new("bitcount", -2, Shard(bits::bitcount))
        .about("bitmap", "2.6.0", "O(n) in the bytes examined")
        .flags(&[Flags::READONLY])
        .categories(&[Category::Bitmap])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key [start end [BYTE | BIT]]", "Counts the set bits in a string or a range of it."),
    Command::new("bitfield", -2, Shard(bits::bitfield))
        .about("bitmap", "3.2.0", "O(1) for each operation")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::AMPLIFIES])
        .categories(&[Category::Bitmap])
        .key(1, &[KeyAccess::RW, KeyAccess::Update, KeyAccess::Access, KeyAccess::VariableFlags])
        .says(
            "key [GET encoding offset | [OVERFLOW (WRAP | SAT | FAIL)] (SET encoding offset value:integer \
             | INCRBY encoding offset increment)]...",
            "Reads and writes integers of a given bit width inside a string.",
        ),
    Command::new("bitfield_ro", -2, Shard(bits::bitfield_ro))
        .about("bitmap", "6.0.0", "O(1) for each operation")
        .flags(&[Flags::READONLY, Flags::FAST])
        .categories(&[Category::Bitmap])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key [GET encoding offset]...", "Reads integers of a given bit width from a string."),
    Command::new("bitop", -4, Shard(bits::bitop))
        .about("bitmap", "2.6.0", "O(n) in the longest string")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::AMPLIFIES])
        .categories(&[Category::Bitmap])
        .key(2, &[KeyAccess::OW, KeyAccess::Update])
        .keys(3, -1, 1, &[KeyAccess::RO, KeyAccess::Access])
        .spread(Spread::Borrow)
        .says(
            "(AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE) destkey:key key...",
            "Combines strings with a bitwise operator and stores the result.",
        ),
    Command::new("bitpos", -3, Shard(bits::bitpos))
        .about("bitmap", "2.8.7", "O(n) in the bytes examined")
        .flags(&[Flags::READONLY])
        .categories(&[Category::Bitmap])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key bit [start [end [BYTE | BIT]]]", "Returns the position of the first 1 or 0 bit in a string."),
    Command::new("getbit", 3, Shard(bits::getbit))
        .about("bitmap", "2.2.0", "O(1)")
        .flags(&[Flags::READONLY, Flags::FAST])
        .categories(&[Category::Bitmap])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key offset", "Reads one bit of a string."),
    Command::new("setbit", 4, Shard(bits::setbit))
        .about("bitmap", "2.2.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::AMPLIFIES])
        .categories(&[Category::Bitmap])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Update])
        .says("key offset value:integer", "Writes one bit of a string and returns its previous value."),
];
