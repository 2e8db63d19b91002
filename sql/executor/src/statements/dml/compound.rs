//! Ends a statement with data-modifying `WITH` queries.
//!
//! All parts read one snapshot. A row that one part has changed is skipped by the others, and
//! foreign keys are checked after the last.

use sql_types::Result;

use super::foreign_keys::enforce;
use crate::evaluation::Context;
use crate::evaluation::statement_state::Compound;
use crate::foundation::lock;

impl Compound {
    pub(in crate::statements) async fn finish(&self, context: &Context) -> Result<()> {
        let changes = std::mem::take(&mut *lock(&self.key_changes));
        enforce(context, changes).await?;
        context.fire_after()
    }
}
