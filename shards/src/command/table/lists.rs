//! Command table: lists.

use crate::command::blocking::Limit;
use crate::command::lists;
use crate::command::spec::Handler::Shard;
use crate::command::spec::{Category, Command, Flags, KeyAccess, Spread};
use crate::shard::Kind;

/// In alphabetical order.
pub(super) const COMMANDS: &[Command] = &[
    Command::new("blmove", 6, Shard(lists::blmove))
        .about("list", "6.2.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .waits(Kind::List, Limit::Seconds(5))
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .key(2, &[KeyAccess::RW, KeyAccess::Insert])
        .spread(Spread::Move)
        .says(
            "source:key destination:key (LEFT | RIGHT) (LEFT | RIGHT) timeout:double",
            "Like LMOVE, but blocks while the source is empty.",
        ),
    Command::new("blmpop", -5, Shard(lists::blmpop))
        .about("list", "7.0.0", "O(n+m) in the keys and the elements returned")
        .flags(&[Flags::WRITE, Flags::MOVABLE_KEYS])
        .waits(Kind::List, Limit::Seconds(1))
        .categories(&[Category::List])
        .counted(2, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .spread(Spread::First)
        .says("timeout:double numkeys:integer key... (LEFT | RIGHT) [COUNT count]", "Like LMPOP, but blocks while all lists are empty."),
    Command::new("blpop", -3, Shard(lists::blpop))
        .about("list", "2.0.0", "O(n) in the keys")
        .flags(&[Flags::WRITE])
        .waits(Kind::List, Limit::Seconds(-1))
        .categories(&[Category::List])
        .keys(1, -2, 1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .spread(Spread::First)
        .says("key... timeout:double", "Pops from the head of the first non-empty list; blocks while all are empty."),
    Command::new("brpop", -3, Shard(lists::brpop))
        .about("list", "2.0.0", "O(n) in the keys")
        .flags(&[Flags::WRITE])
        .waits(Kind::List, Limit::Seconds(-1))
        .categories(&[Category::List])
        .keys(1, -2, 1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .spread(Spread::First)
        .says("key... timeout:double", "Pops from the tail of the first non-empty list; blocks while all are empty."),
    Command::new("brpoplpush", 4, Shard(lists::brpoplpush))
        .about("list", "2.2.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .waits(Kind::List, Limit::Seconds(3))
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .key(2, &[KeyAccess::RW, KeyAccess::Insert])
        .spread(Spread::Move)
        .says("source:key destination:key timeout:double", "Like RPOPLPUSH, but blocks while the source is empty. Superseded by BLMOVE."),
    Command::new("lindex", 3, Shard(lists::lindex))
        .about("list", "1.0.0", "O(n) in the distance from the nearer end, a few kilobytes of elements in one step")
        .flags(&[Flags::READONLY])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key index", "Reads a list element by index; negative indexes count from the tail."),
    Command::new("linsert", 5, Shard(lists::linsert))
        .about("list", "2.2.0", "O(n) in the elements before the pivot")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Insert])
        .says("key (BEFORE | AFTER) pivot element", "Inserts an element next to the first occurrence of a pivot."),
    Command::new("llen", 2, Shard(lists::llen))
        .about("list", "1.0.0", "O(1)")
        .flags(&[Flags::READONLY, Flags::FAST])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RO])
        .says("key", "Counts the elements of a list."),
    Command::new("lmove", 5, Shard(lists::lmove))
        .about("list", "6.2.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .key(2, &[KeyAccess::RW, KeyAccess::Insert])
        .spread(Spread::Move)
        .says(
            "source:key destination:key (LEFT | RIGHT) (LEFT | RIGHT)",
            "Pops an element from one list and pushes it onto another, or the same list.",
        ),
    Command::new("lmpop", -4, Shard(lists::lmpop))
        .about("list", "7.0.0", "O(n+m) in the keys and the elements returned")
        .flags(&[Flags::WRITE, Flags::MOVABLE_KEYS])
        .categories(&[Category::List])
        .counted(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .spread(Spread::First)
        .says(
            "numkeys:integer key... (LEFT | RIGHT) [COUNT count]",
            "Pops elements from the first non-empty list and returns them with its key.",
        ),
    Command::new("lpop", -2, Shard(lists::lpop))
        .about("list", "1.0.0", "O(n) in the elements returned")
        .flags(&[Flags::WRITE, Flags::FAST])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .says("key [count]", "Pops elements from the head of a list."),
    Command::new("lpos", -3, Shard(lists::lpos))
        .about("list", "6.0.6", "O(n) in the elements examined")
        .flags(&[Flags::READONLY])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says(
            "key element [RANK rank:integer] [COUNT num-matches:integer] [MAXLEN len:integer]",
            "Finds the indexes of an element in a list.",
        ),
    Command::new("lpush", -3, Shard(lists::lpush))
        .about("list", "1.0.0", "O(n) in the elements added")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Insert])
        .says("key element...", "Pushes elements onto the head of a list, creating it if needed."),
    Command::new("lpushx", -3, Shard(lists::lpushx))
        .about("list", "2.2.0", "O(n) in the elements added")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Insert])
        .says("key element...", "Pushes elements onto the head of an existing list."),
    Command::new("lrange", 4, Shard(lists::lrange))
        .about("list", "1.0.0", "O(n) in the distance of the first element from the nearer end and in the elements returned")
        .flags(&[Flags::READONLY])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RO, KeyAccess::Access])
        .says("key start stop:integer", "Reads the list elements in an inclusive index range."),
    Command::new("lrem", 4, Shard(lists::lrem))
        .about("list", "1.0.0", "O(n) in the elements of the list")
        .flags(&[Flags::WRITE])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Delete])
        .says("key count element", "Removes up to count occurrences of an element: from the tail if count is negative, all if it is 0."),
    Command::new("lset", 4, Shard(lists::lset))
        .about("list", "1.0.0", "O(n) in the distance from the nearer end")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Update])
        .says("key index element", "Replaces the list element at an index."),
    Command::new("ltrim", 4, Shard(lists::ltrim))
        .about("list", "1.0.0", "O(n) in the nodes of elements removed; these are freed later")
        .flags(&[Flags::WRITE])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Delete])
        .says("key start stop:integer", "Trims a list to an inclusive index range."),
    Command::new("rpop", -2, Shard(lists::rpop))
        .about("list", "1.0.0", "O(n) in the elements returned")
        .flags(&[Flags::WRITE, Flags::FAST])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .says("key [count]", "Pops elements from the tail of a list."),
    Command::new("rpoplpush", 3, Shard(lists::rpoplpush))
        .about("list", "1.2.0", "O(1)")
        .flags(&[Flags::WRITE, Flags::DENYOOM])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Access, KeyAccess::Delete])
        .key(2, &[KeyAccess::RW, KeyAccess::Insert])
        .spread(Spread::Move)
        .says("source:key destination:key", "Moves the tail of one list to the head of another. Superseded by LMOVE."),
    Command::new("rpush", -3, Shard(lists::rpush))
        .about("list", "1.0.0", "O(n) in the elements added")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Insert])
        .says("key element...", "Pushes elements onto the tail of a list, creating it if needed."),
    Command::new("rpushx", -3, Shard(lists::rpushx))
        .about("list", "2.2.0", "O(n) in the elements added")
        .flags(&[Flags::WRITE, Flags::DENYOOM, Flags::FAST])
        .categories(&[Category::List])
        .key(1, &[KeyAccess::RW, KeyAccess::Insert])
        .says("key element...", "Pushes elements onto the tail of an existing list."),
];
