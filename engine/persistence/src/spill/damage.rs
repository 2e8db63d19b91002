//! Decides what follows a failed read: the eviction of the entry's key, or the end of the server.
//!
//! A damaged entry stays in the log, and requests for it keep waiting, until its owner releases it.
//! The shard searches its keys for the owner and evicts it if the policy allows. An entry that
//! outlives a whole search belongs to data that must not be lost.
//!
//! For example, a `GET` waits for entry 7, which fails to decrypt. Under `allkeys-lru`, the search
//! finds its key and evicts it. That is logged, releases the entry and cancels the read, and the
//! `GET` then finds no key. Under `noeviction`, entry 7 remains, and the server stops.

use super::SpillLog;
use super::log::read_error;
use super::state::State;
use shards::Shard;
use shards::cold::{DamageLog, DamageSearch, SpillId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// What the server's role allows when a cold value is unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageResponse {
    /// Evict its key if the policy allows that, and otherwise stop.
    Evict,
    /// Decide later, because the WAL is being replayed. No read may be waiting.
    Postpone,
    /// Stop. A replica that dropped the key would differ from its primary.
    Stop,
}

/// One core's search for the owners of damaged entries.
#[derive(Default)]
pub(super) struct DamageHandler {
    search: Option<Search>,
    /// The response that the shard was last prepared for.
    response: Option<DamageResponse>,
}

struct Search {
    position: DamageSearch,
    /// The entries that were damaged when it began. It may have passed the owners of later ones.
    wanted: BTreeSet<SpillId>,
}

impl DamageHandler {
    pub(super) fn is_searching(&self) -> bool {
        self.search.is_some()
    }

    /// Begins or ends a search, depending on whether the log has damaged entries.
    pub(super) fn review(&mut self, log: &SpillLog) {
        let damaged = &log.lock().damaged;
        if damaged.is_empty() {
            self.search = None;
        } else if let Some(search) = &mut self.search {
            // The ID of a released entry may be reused.
            search.wanted.retain(|id| damaged.contains(id));
        } else {
            self.search = Some(Search {
                position: DamageSearch::default(),
                wanted: damaged.clone(),
            });
        }
    }

    /// Advances the search. `shard` is `None` while it is transferred. The error is the message
    /// with which the server must stop.
    pub(super) fn step(
        &mut self,
        log: &Arc<SpillLog>,
        shard: Option<&mut Shard>,
        response: DamageResponse,
        now_ms: u64,
    ) -> Result<(), String> {
        let Some(shard) = shard else { return Ok(()) };
        if self.response != Some(response) {
            self.response = Some(response);
            // With a damage log, a blocking read reports damage instead of stopping the server.
            let damage_log: Option<Arc<dyn DamageLog>> = match response {
                DamageResponse::Evict | DamageResponse::Postpone => Some(log.clone()),
                DamageResponse::Stop => None,
            };
            shard
                .residency_mut()
                .set_damage_log(damage_log, response == DamageResponse::Postpone);
        }
        let Some(search) = &mut self.search else {
            return Ok(());
        };
        let is_over = match response {
            DamageResponse::Evict => shard.search_damaged(&mut search.position, now_ms),
            DamageResponse::Postpone => false,
            // Nothing may be evicted, so there is no need to find the owners.
            DamageResponse::Stop => true,
        };
        if is_over {
            let state = log.lock();
            if let Some(id) = search.wanted.intersection(&state.damaged).next() {
                let segment = &state.segments[&state.location(*id).segment];
                let why = segment.damage.as_deref();
                return Err(read_error(why.expect("a damaged entry is never moved")));
            }
            self.search = None;
        }
        self.review(log);
        Ok(())
    }
}

impl State {
    /// Notes that a live entry is unreadable. Its segment is rewritten, which finds any other
    /// damage in it and keeps it out of later snapshots.
    pub(super) fn note_damage(&mut self, id: SpillId, why: String) {
        self.damaged.insert(id);
        let number = self.location(id).segment;
        // Only a finished segment can be compacted.
        if self.active == Some(number) {
            self.end_segment();
        }
        let segment = self
            .segments
            .get_mut(&number)
            .expect("it holds a live entry");
        if segment.damage.is_none() {
            tracing::warn!("{why}; check the disk");
            segment.damage = Some(why);
        }
        segment.must_compact = true;
        self.needs_review = true;
    }
}

impl DamageLog for SpillLog {
    fn try_read(&self, id: SpillId) -> Option<Vec<u8>> {
        // A scan may have omitted the key already, so a retry must not succeed.
        if self.is_damaged(id) {
            return None;
        }
        match self.read_blocking(id) {
            Ok(value) => Some(value),
            Err(why) => {
                self.lock_for_work().note_damage(id, why);
                None
            }
        }
    }

    fn is_damaged(&self, id: SpillId) -> bool {
        self.lock().damaged.contains(&id)
    }
}
