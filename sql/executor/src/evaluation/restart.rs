//! Statement restarts: undoing an attempt, and running the statement again on a new snapshot.
//!
//! A statement is restarted if it was planned with an outdated catalog, if it cannot find the
//! newest version of a row, or if its DDL has met a concurrent change. The client sees none of
//! that. Sessions and routines follow these steps:
//!
//! 1. Take a [`RestartPoint`] and make an attempt.
//! 2. After an error, check that the point [is reachable](RestartPoint::is_reachable), and that
//!    another attempt [could help](Scope::should_restart).
//! 3. Discard the attempt's writes, load the catalog, and [restore](RestartPoint::restore) the
//!    point. The transaction keeps its locks, so the same conflict cannot occur again.
//!
//! For example, another node adds a column, and a session here runs `INSERT` from its cached plan.
//! The reply to the first lock request has a newer catalog version, which fails the request. The
//! session discards what it has buffered, plans the statement again, and inserts a complete row.

use std::collections::HashMap;
use std::sync::Arc;

use sql_planner::metadata::Oid;
use sql_storage::is_stale_catalog;
use sql_types::{Error, Restart, sqlstate};

use super::Scope;
use super::locks::advisory::LockCounts;
use super::session_state::cursors::CursorActivity;
use super::session_state::{Mark, Variables};

/// Per statement. After that, the client gets the error of the last attempt.
pub(crate) const RESTARTS_MAX: usize = 1000;

/// The session state that a statement must find again when it is restarted.
///
/// This is more than a rollback restores. That keeps `currval`, notices and the session's advisory
/// locks, because the client may have seen them. It has not seen an attempt that is restarted.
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
    /// do with another result: cancelled a session, fetched from an older cursor, or released an
    /// advisory lock, which another session may have taken since.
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

impl Scope {
    /// Whether the statement that failed should run again on a new snapshot and catalog.
    pub(crate) async fn should_restart(&self, error: &Error) -> bool {
        if asks_for_restart(error) {
            return true;
        }
        // Checking the catalog also sends the pending guards, which could wait for a lock again.
        if error.code == sqlstate::LOCK_NOT_AVAILABLE || !may_depend_on_catalog(error) {
            return false;
        }
        // An error found before any request, such as an unknown column, may be due to the cached
        // catalog. If the check fails for another reason, the client gets the first error.
        let checked = self.transaction.finish_statement().await;
        checked.is_err_and(|error| is_stale_catalog(&error))
    }
}

/// Asks the session to undo the statement and run it on a new snapshot.
pub(crate) fn restart() -> Error {
    Restart::ConcurrentChange.error()
}

/// Turns a request for a restart into a plain error, for a query of which some rows have been used
/// already.
pub(crate) fn without_restart(error: Error) -> Error {
    if asks_for_restart(&error) {
        error!(
            SERIALIZATION_FAILURE,
            "could not serialize access due to a concurrent change while rows were being fetched"
        )
    } else {
        error
    }
}

pub(crate) fn asks_for_restart(error: &Error) -> bool {
    matches!(
        error.restart(),
        Some(Restart::StaleCatalog | Restart::ConcurrentChange)
    )
}

/// Whether the statement might have succeeded with newer definitions.
pub(crate) fn may_depend_on_catalog(error: &Error) -> bool {
    // The classes of SQLSTATE.
    const CONNECTION_EXCEPTION: &str = "08";
    const TRANSACTION_ROLLBACK: &str = "40";
    const OPERATOR_INTERVENTION: &str = "57";
    !matches!(
        &error.code[..2],
        CONNECTION_EXCEPTION | TRANSACTION_ROLLBACK | OPERATOR_INTERVENTION
    )
}
