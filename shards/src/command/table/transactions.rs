//! Command table: transactions.

use super::row::Row;
use crate::command::properties::{Action, Attribute};
use crate::command::spec::Handler::Engine;
use crate::command::spec::{Category, Flags, KeyAccess};

/// In alphabetical order.
pub(super) const COMMANDS: &[Row] = &[
    Row::new("discard", 1, Engine)
        .about("transactions", "2.0.0", "O(n) in the commands queued")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::ALLOW_BUSY])
        .categories(&[Category::Transaction])
        .attributes(&[Attribute::NeverQueued])
        .says("", "Drops the commands queued since MULTI and unwatches all keys."),
    Row::new("exec", 1, Engine)
        .about("transactions", "1.2.0", "Depends on the commands queued")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::SKIP_SLOWLOG])
        .categories(&[Category::Transaction])
        .attributes(&[Attribute::NeverQueued, Attribute::NeedsLeader])
        .action(Action::Exec)
        .says("", "Runs the commands queued since MULTI atomically, unless a watched key changed."),
    Row::new("multi", 1, Engine)
        .about("transactions", "1.2.0", "O(1)")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::ALLOW_BUSY])
        .categories(&[Category::Transaction])
        .attributes(&[Attribute::Pipelined, Attribute::NeverQueued])
        .action(Action::Multi)
        .says("", "Begins a transaction; later commands are queued until EXEC."),
    Row::new("unwatch", 1, Engine)
        .about("transactions", "2.2.0", "O(n) in the keys watched")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::ALLOW_BUSY])
        .categories(&[Category::Transaction])
        .says("", "Stops watching all keys."),
    Row::new("watch", -2, Engine)
        .about("transactions", "2.2.0", "O(1) for each key")
        .flags(&[Flags::NOSCRIPT, Flags::LOADING, Flags::STALE, Flags::FAST, Flags::ALLOW_BUSY])
        .categories(&[Category::Transaction])
        .keys(1, -1, 1, &[KeyAccess::RO])
        .attributes(&[Attribute::NeverQueued, Attribute::ReadsReplicatedState])
        .says("key...", "Aborts the next EXEC if any of these keys changes first."),
];
