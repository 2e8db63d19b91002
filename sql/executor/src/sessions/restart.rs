//! The session state that a statement must find again when it is restarted.
//!
//! A rollback keeps `currval`, notices and the session's advisory locks, because the client may
//! have seen them. It has not seen an attempt that is restarted, so it must leave none of them
//! behind.

use std::collections::HashMap;
use std::sync::Arc;

use sql_planner::schema::Oid;

use super::cursors::CursorActivity;
use crate::evaluation::locks::advisory::LockCounts;
use crate::evaluation::scope::{Mark, Variables};

pub(crate) struct RestartPoint {
    mark: Mark,
    notices: usize,
    sequence_values: Arc<HashMap<Oid, i64>>,
    last_sequence: Option<Oid>,
    locks: LockCounts,
    cursors: CursorActivity,
    signalled_sessions: u64,
}

impl RestartPoint {
    pub(crate) fn new(variables: &Variables) -> Self {
        Self {
            mark: variables.mark(),
            notices: variables.notices.len(),
            sequence_values: variables.sequence_values.clone(),
            last_sequence: variables.last_sequence,
            locks: variables.locks.counts(),
            cursors: variables.cursors.activity(),
            signalled_sessions: variables.signalled_sessions,
        }
    }

    /// False if the attempt has done something that cannot be undone, and that a second one would
    /// do with another result.
    pub(crate) fn is_reachable(&self, variables: &Variables) -> bool {
        variables.signalled_sessions == self.signalled_sessions
            && !variables.cursors.has_moved_since(self.cursors)
            && variables.locks.still_holds(&self.locks)
    }

    pub(crate) fn restore(&self, variables: &mut Variables) {
        variables.restore(self.mark.clone());
        variables.notices.truncate(self.notices);
        variables.sequence_values = self.sequence_values.clone();
        variables.last_sequence = self.last_sequence;
        variables.locks.release_down_to(&self.locks);
    }
}
