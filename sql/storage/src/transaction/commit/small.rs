//! Commits a small transaction of a database with one store, as a [program](super::super::program).
//!
//! A program never waits for another commit, so it can share a connection. The replies to the
//! commits of one log sync then arrive together.

use super::staging::Staged;
use crate::link::Delivery;
use crate::resp::{Args, Reply};
use crate::{Place, Transaction};
use sql_types::Result;

impl Transaction {
    /// Returns false, with nothing changed, if the commit has to wait for a large one.
    pub(super) async fn try_small_commit(&self, staged: &Staged) -> Result<bool> {
        let is_registered = {
            let state = self.state();
            // Only its own command works when the store is out of memory.
            if staged.frees_memory || !self.can_run_programs(&state) {
                return Ok(false);
            }
            state.home.is_registered
        };
        const NO_SAVEPOINT: u64 = 0;
        let args = Args::of(&[]).flag(is_registered).number(NO_SAVEPOINT);
        let args = args.arg("COMMIT").append(&staged.args);
        let position = self.position_in(Place::HOME);
        let database = &self.0.database;
        let response = database
            .call(Place::HOME, "SQL.RUN", position, &args, Delivery::Commit)
            .await?;
        let is_committed = matches!(response.result, Reply::Integer(_));
        self.state().home.needs_release = !is_committed;
        Ok(is_committed)
    }

    /// The arguments that commit the writes so far, which must fit in one part.
    pub(in crate::transaction) async fn take_small_writes(&self) -> Result<Args> {
        let mut writes = std::mem::take(&mut self.open_state()?.writes);
        assert!(!writes.is_large(), "staging parts would send requests");
        writes.compose_moves();
        let frees_memory = false;
        let staging = self.stage(Place::HOME, writes, &[], frees_memory, &|| Ok(()));
        Ok(staging.await?.args)
    }
}
