//! Applies and logs changes to the function libraries.

use super::{Change, LIBRARY_CORE, MEMORY_PART, Sources};
use crate::exec::admission::shard::Demand;
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::OUT_OF_MEMORY;
use crate::mesh::scatter_gather::ShardResponse;
use crate::runtime::core::Core;
use crate::scripting::host::Listener;
use base::request::Request;
use netio::Kernel;
use scripts::Runtime;
use shards::rdb::encode_functions;
use shards::wal::Lsn;
use shards::wire::Reply;
use std::collections::BTreeMap;
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Changes the libraries on behalf of a client of any core. The reply waits for the commit.
    pub(crate) fn change_libraries(&mut self, request: &Request) -> ShardResponse {
        assert_eq!(self.id, LIBRARY_CORE, "only the owner changes libraries");
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, request.proto);
        let now = self.now_ms();
        if let Err(why) = self.executor.admit(Demand::part(std::slice::from_ref(request), None), now) {
            reply.raw(why);
            return ShardResponse::Reply { bytes, keys: 0 };
        }
        let change = Change::of(request).expect("the sender validated the request");
        // Every core has a copy, and the owner has two more.
        let copies = u64::from(self.placement.core_count()) + 2;
        let sources_bytes = self.functions.runtime.as_ref().map_or(0, Runtime::libraries_bytes) + change.new_bytes();
        let bytes_max = self.executor.settings.memory_bytes_max / MEMORY_PART;
        if change.new_bytes() > 0 && bytes_max > 0 && sources_bytes as u64 * copies > bytes_max {
            reply.raw(OUT_OF_MEMORY);
            return ShardResponse::Reply { bytes, keys: 0 };
        }
        let mut runtime = self.functions.runtime.take().unwrap_or_else(|| self.new_runtime());
        let changed = change.apply(&mut runtime);
        match &changed {
            Ok(None) => reply.ok(),
            Ok(Some(name)) => reply.bulk(name),
            Err(why) => reply.error(why),
        }
        if let Ok(loaded) = changed {
            let steps = match (&change, loaded) {
                (Change::Load { code, .. }, Some(name)) => vec![(name.into(), Some((*code).into()))],
                (Change::Delete { name }, _) => vec![((*name).into(), None)],
                _ => self.diff_libraries(&runtime, matches!(change, Change::Flush)),
            };
            self.commit_libraries(steps, request, now);
        }
        self.functions.runtime = Some(runtime);
        // An error also reveals the current libraries, so it waits too.
        let journal = &self.executor.journal;
        self.executor.depends = journal.park_until(journal.ladder().strongest(), self.functions.newest);
        ShardResponse::Reply { bytes, keys: 0 }
    }

    /// The changes that make the shard's libraries match the runtime's. Only a flush deletes libraries that failed to load.
    fn diff_libraries(&self, runtime: &Runtime, is_flush: bool) -> Sources {
        let wanted: BTreeMap<&[u8], &[u8]> = runtime.libraries().map(|(name, library)| (name, library.code())).collect();
        let mut steps = self.executor.shard.libraries().steps_to(&wanted);
        steps.retain(|(name, code)| code.is_some() || is_flush || !self.functions.unloadable.contains(name));
        steps.into_iter().map(|(name, code)| (name, code.map(Arc::from))).collect()
    }

    /// Applies changes to the shard, the WAL and the replicas, and publishes them to all cores once they are durable.
    fn commit_libraries(&mut self, steps: Sources, request: &Request, now: u64) {
        let crate::exec::executor::Executor { shard, journal, effects, .. } = &mut self.executor;
        if steps.is_empty() {
            return;
        }
        let logs = journal.is_on();
        if logs {
            journal.begin_group();
        }
        for (name, code) in &steps {
            self.functions.unloadable.remove(name);
            shard.store_library(name, code.as_deref());
            if logs {
                journal.store_library(name, code.as_deref(), now);
            }
        }
        if logs {
            journal.end_group();
            self.functions.newest = journal.last();
        }
        effects.record_libraries(request.args(), || {
            let mut payload = Vec::new();
            encode_functions(shard.libraries().iter().map(|(_, code)| &code[..]), &mut payload);
            payload
        });
        self.functions.library_version += 1;
        let library_version = self.functions.library_version;
        match journal.park_until(journal.ladder().strongest(), self.functions.newest) {
            Lsn(0) => self.shared.scripts.put_libraries(library_version, steps),
            until => self.after_commit(until, CommitWaiter::Libraries(library_version, steps)),
        }
    }

    /// Publishes the shard's libraries in place of the previous ones, after recovery or replay.
    pub(crate) fn open_libraries(&mut self) {
        if self.executor.shard.libraries().iter().next().is_none() && self.functions.runtime.is_none() {
            return;
        }
        self.functions.unloadable.clear();
        let mut runtime = self.new_runtime();
        for (name, code) in self.executor.shard.libraries().iter() {
            if let Err(why) = runtime.library_load(code, false, &mut Listener) {
                self.functions.unloadable.insert(name.into());
                tracing::error!("skipping function library {}, which this version cannot load: {why}", String::from_utf8_lossy(name));
            }
        }
        self.functions.library_version += 1;
        let previous = self.functions.runtime.iter().flat_map(Runtime::libraries).map(|(name, _)| (name.into(), None));
        let sources = previous.chain(runtime.libraries().map(|(name, library)| (name.into(), Some(library.code().into())))).collect();
        self.shared.scripts.put_libraries(self.functions.library_version, sources);
        self.functions.runtime = Some(runtime);
    }
}
