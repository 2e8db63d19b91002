//! The session state that a statement must find again when it is restarted.
//!
//! A rollback keeps `currval`, notices and the session's advisory locks, because the client may
//! have seen them. It has not seen an attempt that is restarted, so it must leave none of them
//! behind.

use std::collections::HashMap;
use std::sync::Arc;

use sql_planner::schema::Oid;
use sql_storage::is_stale_catalog;
use sql_types::{Error, sqlstate};

use super::Scope;
use super::locks::advisory::LockCounts;
use super::session_state::cursors::CursorActivity;
use super::session_state::{Mark, Variables};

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

pub(crate) const RESTARTS_MAX: usize = 1000;

const RESTART_MESSAGE: &str =
    "could not serialize access because what the statement uses kept changing";

/// Asks the session to undo the statement and run it on a new snapshot. Its locks stay held, so the
/// retry makes progress.
pub(crate) fn restart() -> Error {
    error!(SERIALIZATION_FAILURE, "{RESTART_MESSAGE}")
}

pub(crate) fn is_restart(error: &Error) -> bool {
    error.message == RESTART_MESSAGE
}

/// Turns a request for a restart into a plain error, for a query of which some rows have been used
/// already.
pub(crate) fn without_restart(error: Error) -> Error {
    if is_restart(&error) || sql_storage::is_stale_catalog(&error) {
        error!(
            SERIALIZATION_FAILURE,
            "could not serialize access due to a concurrent change while rows were being fetched"
        )
    } else {
        error
    }
}

impl Scope {
    /// Whether the statement that failed should run again on a new snapshot and catalog.
    pub(crate) async fn should_restart(&self, error: &Error) -> bool {
        // An error found before any request, such as an unknown column, may be due to the cached
        // catalog.
        let may_be_stale = !matches!(
            error.code,
            sqlstate::QUERY_CANCELED | sqlstate::LOCK_NOT_AVAILABLE
        ) && !matches!(&error.code[..2], "08" | "40" | "57");
        is_restart(error)
            || is_stale_catalog(error)
            || (may_be_stale
                && self
                    .transaction
                    .finish_statement()
                    .await
                    .is_err_and(|error| is_stale_catalog(&error)))
    }
}
