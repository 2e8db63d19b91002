//! Which commands are subject to a namespace's quotas, and their error replies.

use base::request::DbKey;
use shards::command::properties::Transfer;
use shards::command::{Command, Flags};
use wire::Args;

pub(crate) const TOO_MANY_KEYS: &[u8] =
    b"-OOM command not allowed when the namespace has reached 'max-keys'.\r\n";
pub(crate) const TOO_MUCH_MEMORY: &[u8] = shards::headroom::error_reply(Some(shards::Db(0)));
pub(crate) const TOO_LARGE: &[u8] =
    b"-ERR value is larger than the 'max-value-size' of its namespace\r\n";

/// Whether a command may grow its own namespace or another.
pub(crate) fn adds(command: &Command) -> bool {
    command.flags.has(Flags::DENYOOM) || moves_data(command)
}

/// Whether a command adds to one key or namespace only what it takes from another.
pub(crate) fn moves_data(command: &Command) -> bool {
    matches!(
        command.properties.transfer,
        Transfer::ToDatabase | Transfer::Member
    )
}

/// Like [`adds`], for a core that holds only these of the command's keys.
pub(crate) fn adds_to(command: &Command, args: Args<'_>, keys: &[DbKey]) -> bool {
    (adds(command) || command.flags.has(Flags::MAY_GROW))
        && (command.properties.transfer != Transfer::Member
            || keys.iter().any(|(_, key)| **key == *args.get(2)))
}
