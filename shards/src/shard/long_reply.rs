//! What a handler and its caller tell each other about a long reply. The module of the same name in
//! `command` has the steps.

use crate::collection::order::Direction;

/// The elements of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Selection {
    pub(crate) source: Source,
    pub(crate) count: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Set,
    Hash {
        with_fields: bool,
        with_values: bool,
    },
    List {
        first_index: usize,
    },
    SortedSet {
        lowest_rank: usize,
        direction: Direction,
        with_scores: bool,
    },
}

/// What happens, or has happened, to a long reply of the command that is running.
#[derive(Clone, Copy, Default)]
pub(crate) enum Mode {
    #[default]
    WritesAll,
    MayDefer,
    Deferred(Selection),
    /// The caller has these elements.
    Written(Selection),
    /// The handler has selected the written elements again.
    Confirmed,
}
