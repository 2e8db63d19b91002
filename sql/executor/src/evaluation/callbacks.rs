//! The only calls from this layer to the ones above it.
//!
//! An expression can call a routine, which runs statements. Loading a catalog can start the
//! maintainer of its continuous views, which opens sessions. The sessions layer supplies both when
//! it creates the [`Instance`]. A statement that does neither never passes through here.

use std::any::Any;
use std::sync::Arc;

use sql_planner::metadata::Database;
use sql_types::{Datum, Function, Result};

use super::{Context, Instance};

pub(crate) struct Callbacks {
    /// Called once for each session.
    pub(crate) new_routine_runner: fn() -> Box<dyn RoutineRunner>,
    /// Spawns the task that advances the continuous views of a database, and returns at once.
    pub(crate) spawn_maintainer: fn(&Arc<Instance>, &sql_storage::Database, &Database),
}

/// Runs the user-defined routines of one session, and owns their cached plans.
pub(crate) trait RoutineRunner: Any + Send + Sync {
    /// Evaluates a call inside the statement of `context`.
    fn call(&self, context: &Context, function: &Function, args: &[Datum]) -> Result<Datum>;
}
