//! The recovery steps that restore users and namespaces. They run on the first worker, which owns
//! the system partition.

use super::coordination::{Decision, RecoveryState};
use super::log_scan::Reader;
use super::replay::ReplayScope;
use super::{RecoveryError, Start, clear_shard};
use crate::records::has_namespaces;
use shards::system::SYSTEM_PARTITION;
use shards::wal::Manifest;
use std::sync::Arc;

/// A recovery smaller than this ends too soon for an extra pass to help.
const EARLY_PASS_BYTES_MIN: u64 = 4 << 20;

impl Start {
    /// Recovers the system partition alone, so that clients can log in and watch the progress of a
    /// long recovery.
    ///
    /// This costs one more read of the first worker's WAL. The shard is empty again afterwards.
    pub(super) async fn restore_system_records_early(
        &self,
        reader: &Reader,
        base: Option<&Manifest>,
        decision: &Arc<Decision>,
    ) -> Result<(), RecoveryError> {
        let (_, total_bytes) = self.server.recovery().progress();
        if !self.is_first()
            || self.server.has_system_records()
            || total_bytes < EARLY_PASS_BYTES_MIN
        {
            return Ok(());
        }
        let scope = ReplayScope::new(SYSTEM_PARTITION.0..SYSTEM_PARTITION.0 + 1, base);
        let progress = RecoveryState::none();
        let recover = async {
            if let Some(manifest) = base {
                scope.place(reader, manifest, &progress).await?;
            }
            scope.apply(reader, decision, &progress).await
        };
        // The full pass meets any damage again, and reports it or falls back to an older snapshot.
        if recover.await.is_ok() {
            self.restore_system_records().await?;
        }
        self.ctx.with_shard(clear_shard).await;
        Ok(())
    }

    /// Applies the recovered system records, unless the early pass already has.
    pub(super) async fn restore_system_records(&self) -> Result<(), RecoveryError> {
        if !self.is_first() || self.server.has_system_records() {
            return Ok(());
        }
        let server = self.server.clone();
        let restored = self.ctx.with_shard(move |state| {
            crate::counter_floor::adopt(state.shard);
            server.restore_records(state.shard.system_records(), state.settings)
        });
        restored
            .await
            .map_err(|error| RecoveryError::Machine(error.to_string()))
    }

    /// Deletes an earlier release's `namespaces` file once durable records supersede it.
    pub(super) async fn delete_namespace_file(&self) -> Result<(), RecoveryError> {
        let is_superseded = self
            .ctx
            .with_shard(|state| has_namespaces(state.shard.system_records()))
            .await;
        if is_superseded && self.ctx.unlink(&self.directory.namespaces()).await.is_ok() {
            self.ctx.sync_directory(self.directory.root()).await?;
        }
        Ok(())
    }
}
