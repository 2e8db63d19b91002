//! Gives scripts the whole server's view in `INFO`, `MEMORY`, `SLOWLOG` and `PUBSUB`.

use super::ScriptHost;
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::mesh::scatter_gather::{CoreStats, ShardQuery, ShardResponse};
use crate::runtime::core::Core;
use crate::scripting::host::ScriptQuery;
use base::request::Request;
use base::slot_map::CoreId;
use netio::Kernel;
use scripts::Answer;
use shards::{Db, Shard};

impl<K: Kernel> ScriptHost<'_, K> {
    /// Runs a command that reports on the server. If it needs other cores, the script is suspended until they have responded.
    pub(super) fn report(&mut self, request: &Request, out: &mut Vec<u8>) -> Answer {
        let Core { scripts, executor, placement, .. } = &mut *self.core;
        if let ScriptQuery::Sent(responses) = &mut scripts.query {
            if responses.len() < usize::from(placement.core_count()) {
                return Answer::Later;
            }
            for response in responses {
                if let ShardResponse::Stats(stats) = response
                    && let Some((_, transferred)) = self.transferred_shards.iter_mut().find(|(core, _)| *core == stats.core)
                {
                    transferred.with(executor, |executor| fill_in_shard(stats, &executor.shard, self.now));
                }
            }
        }
        self.core.serve_script(request, out);
        let ScriptQuery::Wanted(query) = std::mem::take(&mut self.core.scripts.query) else { return Answer::Done };
        if self.scope.undo.is_some() {
            return self.restart();
        }
        self.core.scripts.query = ScriptQuery::Sent(Vec::new());
        for core in self.core.placement.cores() {
            // Cores always poll the response channel, even under backpressure.
            self.core.send_message(core, Channel::Answer, MeshMessage::ScriptQuery(query.clone()));
        }
        Answer::Later
    }
}

impl<K: Kernel> Core<K> {
    /// The responses to a query made on behalf of a script, or `None` if they must be gathered first.
    pub(crate) fn responses_for_script(&mut self, query: &ShardQuery) -> Option<Vec<ShardResponse>> {
        let (cores, interest) = (self.placement.cores(), &self.shared.interest);
        Some(match (query, std::mem::take(&mut self.scripts.query)) {
            (_, ScriptQuery::Sent(responses)) => responses,
            (ShardQuery::Listened { space, pattern }, _) => {
                cores.map(|core| ShardResponse::Keys(interest.names(core, *space, pattern.as_deref()))).collect()
            }
            (ShardQuery::Listeners { space, names }, _) => {
                cores.map(|core| ShardResponse::Counts(interest.counts(core, *space, names))).collect()
            }
            (ShardQuery::Stats | ShardQuery::Slowlog { .. } | ShardQuery::SlowlogLen, _)
                if self.placement.core_count() > 1 || self.transfer.is_transferred() =>
            {
                self.scripts.query = ScriptQuery::Wanted(Box::new(query.clone()));
                return None;
            }
            _ => vec![self.answer_query(query)],
        })
    }

    /// Answers the script that has this core's shard.
    pub(crate) fn on_script_query(&mut self, from: CoreId, query: &ShardQuery) {
        let response = Box::new(self.answer_query(query));
        self.send_message(from, Channel::Answer, MeshMessage::ScriptResponse(response));
    }
}

/// Adds the statistics that a core could not report without its shard.
fn fill_in_shard(stats: &mut CoreStats, shard: &Shard, now: u64) {
    (stats.counts, stats.memory, stats.removed_large) = (*shard.counts(), shard.memory(), shard.removed_large_now() as u64);
    stats.changes_unsaved = stats.changes_unsaved.wrapping_add(shard.changes());
    for ((stats, bytes), db) in stats.dbs.iter_mut().zip(shard.bytes_by_db()).zip((0..shard.db_count()).map(Db)) {
        stats.keys = shard.len(db) as u64;
        stats.timed = shard.len_with_deadline(db) as u64;
        stats.hashes_timed = shard.len_with_field_deadlines(db) as u64;
        stats.ttl_ms_mean = shard.ttl_ms_mean(db, now);
        stats.bytes = bytes as u64;
    }
}
