//! Connects the search indexes to the event loop.

use crate::exec::executor::Executor;
use crate::indexes::{Context, Response, Slice};
use crate::mesh::scatter_gather::CoreResponse;
use crate::runtime::core::Core;
use netio::Kernel;
use search::Error;
use shards::Db;

impl<K: Kernel> Core<K> {
    /// Runs a step of the indexes, and then sends its responses.
    fn with_indexes<R>(&mut self, step: impl FnOnce(&mut Context<'_, K>) -> R) -> R {
        let mut context = Context {
            is_loading: self.is_loading(),
            indexes: &mut self.indexes,
            kernel: &mut self.kernel,
            shard: &mut self.executor.shard,
            wal: &mut self.executor.journal,
            settings: &self.executor.settings,
            groups: &self.shared.groups,
            partitions: self.placement.partitions_of(self.id),
            now: self.now,
            responses: Vec::new(),
        };
        let outcome = step(&mut context);
        for Response {
            to,
            handle,
            result,
            busy_ns,
            until,
        } in context.responses
        {
            self.send_response(
                to,
                handle,
                Box::new(CoreResponse::Index { result, busy_ns }),
                until,
            );
        }
        outcome
    }

    /// Indexes this iteration's writes, then does one slice of background work and one of a query.
    #[inline(never)]
    fn advance_indexes(&mut self) {
        let is_draining = self.is_draining();
        self.with_indexes(|indexes| indexes.expire_queries(is_draining));
        self.indexes.free_garbage();
        self.shared.cursors.expire(self.now.monotonic);
        if self.transfer.is_available() {
            let commands = self.executor.metrics.commands_total;
            self.run_index_slice(|indexes| indexes.serve_next(commands));
            self.poll_graphs();
        }
    }

    /// Brings the indexes up to date with the catalog and the shard, runs `step`, and ends the
    /// query slice that it returns.
    pub(crate) fn run_index_slice(
        &mut self,
        step: impl FnOnce(&mut Context<'_, K>) -> Option<Slice>,
    ) {
        let mut indexes = std::mem::take(&mut self.indexes);
        let is_loading = self.is_loading();
        let now = self.now_ms();
        if !indexes.has_catalog(&self.shared.catalog) {
            let catalog = self.shared.catalog.get();
            self.shared
                .cursors
                .close(|db, name| catalog.get(db, name.as_bytes()).is_none());
        }
        let orphans = indexes.sync(
            &self.shared.catalog,
            is_loading,
            &mut self.executor.shard,
            self.shared.key_seed,
            now,
        );
        let Executor {
            shard,
            settings,
            quotas,
            ..
        } = &self.executor;
        indexes.limit_backfills(
            settings,
            || self.publish_charged_memory(),
            |db| quotas.excess_bytes(shard, db, None),
        );
        self.indexes = indexes;
        for orphan in orphans {
            self.with_indexes(|indexes| indexes.fail_without_index(&orphan.context));
        }
        if let Some(slice) = self.with_indexes(step) {
            let slice = slice
                .delete_documents(|db, is_json, keys| self.delete_documents(db, is_json, keys));
            self.with_indexes(|indexes| indexes.end_slice(slice));
        }
    }

    /// Deletes hashes or JSON documents with logged commands. Those that must wait, for a key lock
    /// or the WAL, stay in `keys`.
    fn delete_documents(
        &mut self,
        db: Db,
        is_json: bool,
        keys: &mut Vec<Vec<u8>>,
    ) -> Result<(), Error> {
        if self.is_read_only() || self.executor.journal.refuses_all() {
            return Err(Error::new(
                "TRYAGAIN",
                "this node stopped accepting writes before all documents were deleted",
            ));
        }
        let now = self.now_ms();
        keys.retain(|key| {
            let must_wait = !self.may_write_stores() || self.executor.holds.is_held(db, key);
            let shard = &self.executor.shard;
            if !must_wait
                && if is_json {
                    shard.json_view(db, key, now).is_some()
                } else {
                    shard.hash_view(db, key, now).is_some()
                }
            {
                self.executor.run_internal(db, &[b"DEL", key], now);
                // The final response waits for the whole WAL.
                self.executor.take_depends();
                self.run_key_hooks();
            }
            must_wait
        });
        Ok(())
    }

    /// Whether [`Core::poll_indexes`] should run again without sleeping.
    #[inline]
    pub(crate) fn has_index_work(&self) -> bool {
        self.shared.catalog.version() != 0
            && !self.may_skip_indexes()
            && self.transfer.is_available()
            && self.indexes.has_work(&self.executor.shard)
    }

    #[inline]
    pub(crate) fn poll_indexes(&mut self) {
        if self.shared.catalog.version() != 0 && !self.may_skip_indexes() {
            self.advance_indexes();
        }
    }

    /// The catalog also holds sinks and links, which must not make every iteration poll for indexes
    /// that do not exist. The iteration of a periodic tick is not quiet, and does any cleanup.
    #[inline]
    fn may_skip_indexes(&self) -> bool {
        self.timers.is_quiet(self.now.monotonic) && self.indexes.is_unused(&self.shared.catalog)
    }
}
