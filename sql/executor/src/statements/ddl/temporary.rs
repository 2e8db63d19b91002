//! The schema that holds a session's temporary objects.

use sql_planner::metadata::{Grants, Privilege, Schema};
use sql_storage::{Isolation, LockMode, LockWait};
use sql_types::Result;

use super::Editor;
use crate::evaluation::session_state::TemporarySchema;
use crate::foundation::layout::{self, record};
use crate::foundation::names::TEMPORARY_SCHEMA;

impl Editor {
    /// The name of the session's temporary schema, which is created on first use.
    pub(super) async fn temporary_schema(&mut self) -> Result<String> {
        self.context
            .require_database_privilege(Privilege::Temporary)?;
        let session = self.context.scope.session.clone();
        let own = match session.temporary_schema.get() {
            Some(own) => own,
            None => {
                let oid = self.new_oid().await?;
                let holder = session.database.store.begin(Isolation::ReadCommitted);
                holder
                    .lock_keys(
                        &[layout::catalog_key(record::TEMPORARY, oid)],
                        LockMode::Update,
                        LockWait::Block,
                    )
                    .await?;
                holder.release_snapshot();
                session.temporary_schema.get_or_init(|| TemporarySchema {
                    oid,
                    name: format!("{TEMPORARY_SCHEMA}_{oid}"),
                    holder,
                })
            }
        };
        if self.catalog().schema(&own.name).is_none() {
            self.drop_abandoned_schemas().await?;
            let owner = session.user.name.clone();
            self.save_schema(Schema {
                oid: own.oid,
                name: own.name.clone(),
                owner,
                grants: Grants::new(),
                comment: None,
            })
            .await?;
        }
        Ok(own.name.clone())
    }

    /// Drops the temporary schemas of the sessions whose process died.
    async fn drop_abandoned_schemas(&mut self) -> Result<()> {
        let others: Vec<_> = self
            .catalog()
            .schemas_from(TEMPORARY_SCHEMA)
            .cloned()
            .collect();
        if others.is_empty() || self.transaction().isolation() != Isolation::ReadCommitted {
            return Ok(());
        }
        let keys: Vec<_> = others
            .iter()
            .map(|schema| layout::catalog_key(record::TEMPORARY, schema.oid))
            .collect();
        let locked = self
            .transaction()
            .lock_keys(&keys, LockMode::Update, LockWait::SkipLocked)
            .await?;
        for (schema, lock) in others.iter().zip(locked) {
            if !lock.skipped {
                self.drop_without_notices(schema).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn discard_temporary_schema(&mut self) -> Result<()> {
        match self
            .context
            .temporary_schema()
            .and_then(|name| self.context.catalog().schema(name))
            .cloned()
        {
            Some(schema) => self.drop_without_notices(&schema).await,
            None => Ok(()),
        }
    }

    async fn drop_without_notices(&mut self, schema: &Schema) -> Result<()> {
        let notices = self.context.session().variables().notices.len();
        self.remove_schema(schema, true).await?;
        self.context.session().variables().notices.truncate(notices);
        Ok(())
    }
}
