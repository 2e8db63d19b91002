//! Runs a short insert as one request to the engine, by [assuming](Assuming) that it succeeds.

use sql_storage::Assuming;
use sql_types::Result;

use super::outcome::Outcome;
use super::plan::Plan;
use crate::evaluation::restart::restart;
use crate::evaluation::{Context, Rows};

impl Plan {
    /// `None` if this execution takes the ordinary path, as every restart must.
    pub(crate) fn start_assuming(&self, context: &Context) -> Option<Assuming> {
        let attempts = self.assuming.as_ref()?;
        let assuming = context.transaction().start_assuming()?;
        attempts.attempt().then_some(assuming)
    }

    /// The outcome is valid only once the caller has [confirmed](Self::confirmed) it.
    pub(crate) async fn run_assuming(&self, context: &Context) -> Result<Outcome> {
        // A wrong assumption may have caused an error, or hidden an earlier one.
        match self.run(context).await.map_err(|_| restart())? {
            // Reading a result that has spilled can fail, which must not happen after a commit.
            Outcome::Rows {
                rows: Rows::Stream(_),
                ..
            } => Err(restart()),
            outcome => Ok(outcome),
        }
    }

    /// Passes on the result of confirming the assumptions.
    pub(crate) fn confirmed(&self, result: Result<()>) -> Result<()> {
        if let (Some(attempts), Ok(())) = (&self.assuming, &result) {
            attempts.succeed();
        }
        result
    }
}
