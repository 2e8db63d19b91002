//! Lets several sessions of one process read the same snapshot, as a parallel `pg_dump` does.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use sql_storage::Isolation;
use sql_types::Result;

use super::Context;

/// Per transaction.
const EXPORTS_MAX: usize = 100;

impl Context {
    /// Returns an identifier that is valid until the transaction ends.
    pub(crate) async fn export_snapshot(&self) -> Result<String> {
        static EXPORTS: AtomicU32 = AtomicU32::new(0);
        let reader = self.transaction().reader().await?;
        let number = EXPORTS.fetch_add(1, Ordering::Relaxed);
        let id = format!("{:08X}-{number:08X}-1", self.session().process_id);
        let exported = &mut self.session().variables().exported_snapshots;
        ensure!(
            exported.len() < EXPORTS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "a transaction can export at most {EXPORTS_MAX} snapshots"
        );
        exported.push((id.clone(), reader));
        Ok(id)
    }

    pub(crate) fn import_snapshot(&self, id: &str) -> Result<()> {
        ensure!(
            self.transaction().isolation() != Isolation::ReadCommitted,
            FEATURE_NOT_SUPPORTED,
            "a snapshot-importing transaction must have isolation level SERIALIZABLE or REPEATABLE \
             READ"
        );
        for session in self.sessions() {
            let reader = session
                .variables()
                .exported_snapshots
                .iter()
                .find(|(own, _)| own == id)
                .map(|(_, reader)| reader.clone());
            if let Some(reader) = reader {
                ensure!(
                    Arc::ptr_eq(&session.database, &self.session().database),
                    FEATURE_NOT_SUPPORTED,
                    "cannot import a snapshot from a different database"
                );
                return self.transaction().import_snapshot(&reader);
            }
        }
        let error = error!(
            INVALID_PARAMETER_VALUE,
            "invalid snapshot identifier: \"{id}\""
        );
        Err(error.with_hint("The exporting transaction must be open on the same node."))
    }
}
