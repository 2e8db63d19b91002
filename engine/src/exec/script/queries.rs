//! Gives scripts the whole server's view in `INFO`, `MEMORY`, `SLOWLOG` and `PUBSUB`.

use super::host::ScriptHost;
use super::{Context, ScriptQuery, Server};
use crate::exec::context::WorkerContext;
use crate::mesh::scatter_gather::{CoreResponse, CoreStats};
use crate::txn::multi::outcome::ShardSet;
use base::request::Request;
use scripts::Answer;
use shards::{Db, Shard};

impl<S: Server> ScriptHost<'_, S> {
    /// Runs a command that reports on the server. If it needs other cores, the script is suspended
    /// until they have responded.
    pub(super) fn report(&mut self, request: &Request, out: &mut Vec<u8>) -> Answer {
        let Context {
            worker:
                WorkerContext {
                    executor,
                    placement,
                    ..
                },
            scripts,
            ..
        } = self.server.context();
        if let ScriptQuery::Sent(responses) = &mut scripts.query {
            if responses.len() < usize::from(placement.core_count()) {
                return Answer::Later;
            }
            for response in responses {
                if let CoreResponse::Stats(stats) = response
                    && let Some((_, transferred)) = self
                        .transferred_shards
                        .iter_mut()
                        .find(|(core, _)| *core == stats.core)
                {
                    transferred.with(executor, |executor| {
                        fill_in_shard(stats, &executor.shard, self.now)
                    });
                }
            }
        }
        self.server.run_handler(request, out);
        let ScriptQuery::Wanted(query) = std::mem::take(&mut self.server.context().scripts.query)
        else {
            return Answer::Done;
        };
        if self.scope.undo.is_some() {
            return self.restart(ShardSet::All);
        }
        self.server.context().scripts.query = ScriptQuery::Sent(Vec::new());
        for core in placement.cores() {
            self.server.send_script_query(core, query.clone());
        }
        Answer::Later
    }
}

/// Adds the statistics that a core could not report without its shard.
fn fill_in_shard(stats: &mut CoreStats, shard: &Shard, now: u64) {
    stats.counts = *shard.counts();
    stats.memory = shard.memory();
    stats.removed_large = shard.removed_large_now() as u64;
    stats.changes_unsaved = stats.changes_unsaved.wrapping_add(shard.changes());
    for ((stats, bytes), db) in stats
        .dbs
        .iter_mut()
        .zip(shard.bytes_by_db())
        .zip((0..shard.db_count()).map(Db))
    {
        stats.keys = shard.len(db) as u64;
        stats.timed = shard.len_with_deadline(db) as u64;
        stats.hashes_timed = shard.len_with_field_deadlines(db) as u64;
        stats.ttl_ms_mean = shard.ttl_ms_mean(db, now);
        stats.bytes = bytes as u64;
    }
}
