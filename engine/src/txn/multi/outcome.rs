//! How a transaction ends.

use super::Replies;
use base::slot_map::CoreId;

/// The result of a transaction.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// All commands ran.
    Done(Replies),
    /// A watched key changed. Nothing ran.
    Changed,
    /// Rejected with this error for lack of capacity. Nothing ran.
    Refused(&'static [u8]),
    /// A script was rolled back, and must run again with these shards.
    RerunWith(ShardSet),
    /// Nothing ran. The script must be sent to this core once the earlier ones have finished.
    RerunOn(CoreId),
}

/// The shards that a script needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardSet {
    /// Those of these cores, in any order.
    Cores(Vec<CoreId>),
    All,
}

impl ShardSet {
    /// Adds the shards of these cores.
    pub(crate) fn with(mut self, more: impl IntoIterator<Item = CoreId>) -> ShardSet {
        if let ShardSet::Cores(cores) = &mut self {
            cores.extend(more);
        }
        self
    }
}

impl Outcome {
    pub(crate) fn needs_rerun(&self) -> bool {
        matches!(self, Outcome::RerunWith(_) | Outcome::RerunOn(_))
    }

    /// The total size of the replies.
    pub(crate) fn bytes(&self) -> usize {
        if let Outcome::Done(replies) = self {
            replies.bytes.len()
        } else {
            0
        }
    }

    /// The reply to a standalone command that ran as its own transaction.
    pub(crate) fn standalone_reply(&self) -> &[u8] {
        match self {
            Outcome::Done(replies) => replies.bytes(),
            Outcome::Refused(why) => why,
            _ => unreachable!(
                "a standalone command watches no keys, and is rerun until it completes"
            ),
        }
    }
}
