//! Command table: transactions.

use super::presets::READ_METADATA;
use super::row::{Group, Row};
use crate::command::properties::{Action, Attribute};
use crate::command::spec::Handler::Engine;
use crate::command::spec::{Category, Flags};

pub(super) const GROUP: Group = Group {
    name: "transactions",
    categories: &[Category::Transaction],
    rows: COMMANDS,
};

/// In alphabetical order.
const COMMANDS: &[Row] = &[
    Row::new("discard", 1, Engine)
        .about("2.0.0", "O(n) in the commands queued")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::LOADING,
            Flags::STALE,
            Flags::FAST,
            Flags::ALLOW_BUSY,
        ])
        .attributes(&[Attribute::NeverQueued])
        .docs(
            "",
            "Drops the commands queued since MULTI and unwatches all keys.",
        ),
    Row::new("exec", 1, Engine)
        .about("1.2.0", "Depends on the commands queued")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::LOADING,
            Flags::STALE,
            Flags::SKIP_SLOWLOG,
        ])
        .attributes(&[Attribute::NeverQueued, Attribute::NeedsLeader])
        .action(Action::Exec)
        .docs(
            "",
            "Runs the commands queued since MULTI atomically, unless a watched key changed.",
        ),
    Row::new("multi", 1, Engine)
        .about("1.2.0", "O(1)")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::LOADING,
            Flags::STALE,
            Flags::FAST,
            Flags::ALLOW_BUSY,
        ])
        .attributes(&[Attribute::Pipelined, Attribute::NeverQueued])
        .action(Action::Multi)
        .docs(
            "",
            "Begins a transaction; later commands are queued until EXEC.",
        ),
    Row::new("unwatch", 1, Engine)
        .about("2.2.0", "O(n) in the keys watched")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::LOADING,
            Flags::STALE,
            Flags::FAST,
            Flags::ALLOW_BUSY,
        ])
        .docs("", "Stops watching all keys."),
    Row::new("watch", -2, Engine)
        .about("2.2.0", "O(1) for each key")
        .flags(&[
            Flags::NOSCRIPT,
            Flags::LOADING,
            Flags::STALE,
            Flags::FAST,
            Flags::ALLOW_BUSY,
        ])
        .keys(1, -1, 1, READ_METADATA)
        .attributes(&[Attribute::NeverQueued, Attribute::ReadsReplicatedState])
        .docs(
            "key...",
            "Aborts the next EXEC if any of these keys changes first.",
        ),
];
