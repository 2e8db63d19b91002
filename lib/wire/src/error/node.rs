//! Errors between groups and regions. The peer protocol carries them as text without a code, and
//! each node that passes one on may put its own context in front. So their end identifies them.

use std::fmt;

/// The text of [`NodeError::Expelled`].
pub const EXPELLED: &str = "expelled: changes went unacknowledged for too long; in one region, \
    unlink, empty the namespace and link again";
/// The text of [`NodeError::RolledBack`].
pub const ROLLED_BACK: &str = "this data lacks writes that the other region has received from it, \
    as after a restore from a volume snapshot or from older files; unlink, empty the namespace and \
    link again";
const FIRST_GROUP_REPLACED: &str = "the first group was replaced";
const TIMED_OUT: &str = "timed out";

/// The errors between nodes on which a caller acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeError {
    /// A region has been absent for too long.
    Expelled,
    /// This region has lost writes that it had sent.
    RolledBack,
    /// The caller watches a first group that no longer belongs to the cluster.
    FirstGroupReplaced,
    /// The other node did not answer.
    TimedOut,
}

impl NodeError {
    /// The error with which `text` ends.
    pub fn parse(text: &str) -> Option<NodeError> {
        let endings = [
            (EXPELLED, NodeError::Expelled),
            (ROLLED_BACK, NodeError::RolledBack),
            (FIRST_GROUP_REPLACED, NodeError::FirstGroupReplaced),
            (TIMED_OUT, NodeError::TimedOut),
        ];
        endings
            .into_iter()
            .find_map(|(ending, error)| text.ends_with(ending).then_some(error))
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NodeError::Expelled => f.write_str(EXPELLED),
            NodeError::RolledBack => f.write_str(ROLLED_BACK),
            NodeError::FirstGroupReplaced => f.write_str(FIRST_GROUP_REPLACED),
            NodeError::TimedOut => f.write_str(TIMED_OUT),
        }
    }
}
