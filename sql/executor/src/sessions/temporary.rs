//! What happens to temporary tables when a transaction or the session ends.

use sql_planner::objects::OnCommit;
use sql_types::Result;

use super::Session;
use crate::catalog::Property;
use crate::evaluation::restart::RESTARTS_MAX;
use crate::foundation::layout;
use crate::foundation::settings::{Identity, Origin};
use crate::statements::ddl;
use crate::syntax::{Ddl, Name, ObjectKind};

impl Session {
    /// Applies the `ON COMMIT` clauses, as the last step of the transaction.
    pub(super) async fn apply_commit_actions(&mut self) -> Result<()> {
        let catalog = self.scope.catalog.clone();
        let transaction = self.scope.transaction.clone();
        let mut emptied = Vec::new();
        let mut dropped = Vec::new();
        let schema = self
            .scope
            .session
            .temporary_schema
            .get()
            .map(|schema| &schema.name);
        let mut has_rows = false;
        for table in schema
            .into_iter()
            .flat_map(|schema| catalog.tables_with(&Property::Schema(schema.clone())))
        {
            let name = || Name {
                schema: Some(table.schema.clone()),
                name: table.name.clone(),
            };

            match catalog.objects().options(table.oid).on_commit {
                Some(OnCommit::DeleteRows) if !catalog.objects().is_partitioned(table.oid) => {
                    has_rows |= transaction.has_written(&layout::range(table.storage));
                    emptied.push((name(), false));
                }
                Some(OnCommit::Drop) => dropped.push(name()),
                _ => {}
            }
        }
        if has_rows {
            self.run_internal(Ddl::Truncate {
                names: emptied,
                restart_identity: false,
                cascade: false,
            })
            .await?;
        }
        if !dropped.is_empty() {
            self.run_internal(Ddl::Drop {
                kind: ObjectKind::Table,
                names: dropped,
                if_exists: true,
                cascade: true,
            })
            .await?;
        }
        Ok(())
    }

    pub(super) async fn drop_temporary_schema(&mut self) -> Result<()> {
        self.scope.interrupt = self
            .scope
            .session
            .canceller
            .start_statement(Some(std::time::Duration::from_secs(30)));
        self.open();
        self.run_internal(Ddl::DiscardTemporary).await?;
        self.sync().await
    }

    /// Runs DDL that the client did not send, without its notices and whatever the current role is.
    pub(super) async fn run_internal(&mut self, statement: Ddl) -> Result<()> {
        let session = self.scope.session.clone();
        let (settings, notices) = {
            let variables = &mut *session.variables();
            let saved = (variables.settings.clone(), variables.notices.len());
            variables.settings.set_identity(
                Identity {
                    is_superuser: true,
                    origin: Origin::Server,
                    ..saved.0.current.identity.clone()
                },
                true,
            )?;
            variables
                .settings
                .set("transaction_read_only", Some("off"), true)?;
            variables.writing.clear();
            saved
        };
        let interrupt = self.scope.interrupt.clone();
        let mut restarts = 0;
        let result = loop {
            self.scope.transaction.start_statement();
            let attempt = Box::pin(ddl::execute(&mut self.scope, &statement, "DROP"));
            let Err(error) = interrupt.run(attempt).await else {
                break Ok(());
            };
            if restarts == RESTARTS_MAX || !self.scope.should_restart(&error).await {
                break Err(error);
            }
            self.scope.transaction.undo_statement();
            restarts += 1;
        };
        session.variables().notices.truncate(notices);
        session.variables().settings = settings;
        result
    }
}
