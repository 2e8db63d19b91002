//! When a transaction's isolation level, access mode and deferrability can still change.

use sql_types::Result;

use crate::foundation::settings::{Values, normalize};
use crate::syntax::{Statement, TransactionControl, Utility};

/// What the transaction has done that fixes its modes.
#[derive(Default)]
pub(crate) struct ModeLimits {
    /// Whether it has run a statement for which PostgreSQL takes a snapshot.
    has_queried: bool,
    pub(crate) has_savepoint: bool,
}

impl ModeLimits {
    pub(crate) fn note_statement(&mut self, statement: &Statement) {
        self.has_queried |= match statement {
            Statement::Empty => false,
            Statement::Transaction(control) => {
                matches!(control, TransactionControl::Concurrently(..))
            }
            Statement::Utility(utility) => !matches!(
                utility,
                Utility::Set { .. }
                    | Utility::Reset(_)
                    | Utility::Show(_)
                    | Utility::SetConstraints { .. }
                    | Utility::Lock { .. }
                    | Utility::Fetch { .. }
                    | Utility::Listen(_)
                    | Utility::Unlisten(_)
                    | Utility::Notify { .. }
            ),
            Statement::Planned(..) | Statement::Execute(..) | Statement::Ddl(..) => true,
        };
    }

    /// Fails if the parameter, named in lower case, is a mode that can no longer take this value.
    pub(crate) fn check(&self, name: &str, value: &str, current: &Values) -> Result<()> {
        let clause = match name {
            "transaction_read_only" if current.read_only && normalize(name, value)? == "off" => {
                "READ WRITE"
            }
            "transaction_isolation" if normalize(name, value)? != current.get(name)? => {
                "ISOLATION LEVEL"
            }
            // PostgreSQL refuses even the value that is in force.
            "transaction_deferrable" => "[NOT] DEFERRABLE",
            _ => return Ok(()),
        };
        ensure!(
            !self.has_queried,
            ACTIVE_SQL_TRANSACTION,
            "SET TRANSACTION {clause} must be called before any query"
        );
        ensure!(
            !self.has_savepoint,
            ACTIVE_SQL_TRANSACTION,
            "SET TRANSACTION {clause} must not be called in a subtransaction"
        );
        Ok(())
    }
}
