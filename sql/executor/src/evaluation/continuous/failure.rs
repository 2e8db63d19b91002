//! Keeps queries from reading the old rows of a view that can no longer follow its table.

use sql_planner::Access;
use sql_planner::metadata::Table;
use sql_storage::View;
use sql_types::Result;

use super::{Maintainers, Position, is_continuous, position_key};
use crate::evaluation::Context;
use crate::foundation::layout;

/// The parameter that allows reading such a view.
const READ_FAILED_VIEWS: &str = "corewheel.read_failed_views";

impl Context {
    pub(crate) async fn require_maintained_views(&self, accesses: &[Access]) -> Result<()> {
        for access in accesses {
            if is_continuous(self.catalog(), access.relation)
                && self.settings.get(READ_FAILED_VIEWS)? == "off"
            {
                Box::pin(self.require_maintained(self.catalog().require(access.relation)?)).await?;
            }
        }
        Ok(())
    }

    async fn require_maintained(&self, view: &Table) -> Result<()> {
        // A serializable transaction must not depend on the position, which also moves when the
        // view's rows stay as they are.
        let stored = self
            .transaction()
            .get_committed(&[position_key(view)], View::Statement)
            .await?
            .pop()
            .flatten();
        // The view is not populated, or this transaction has just computed it.
        let Some(stored) = stored else { return Ok(()) };
        let position: Position = layout::decode_record(&stored)?;
        let Some(cause) = self.failure_at(&position) else {
            return Ok(());
        };
        let (_, changed_keys) = position
            .changes(self.catalog(), self.transaction(), 0)
            .await?;
        if changed_keys.is_some_and(|keys| keys.is_empty()) {
            return Ok(());
        }
        let error = error!(
            OBJECT_NOT_IN_PREREQUISITE_STATE,
            "continuous view \"{}\" is out of date because its maintenance failed", view.name
        )
        .with_hint(format!(
            "Remove the cause and REFRESH the view, or read its old rows with SET \
             {READ_FAILED_VIEWS} = on."
        ));
        // The cause can quote rows of the table.
        Err(if self.acts_as(&view.owner) {
            error.with_detail(cause)
        } else {
            error
        })
    }

    /// Why the view could not advance from this position. A full server cannot store the cause, so
    /// the process remembers it too.
    pub(super) fn failure_at(&self, position: &Position) -> Option<String> {
        position.error.clone().or_else(|| {
            Maintainers::failure_at(
                &self.session().instance,
                self.catalog().database().oid,
                position,
            )
        })
    }
}
