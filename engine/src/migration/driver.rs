//! Runs `MIGRATE`: serializes keys on their cores, sends them, then deletes the unchanged ones.

use super::sender::send;
use super::{IN_PROGRESS_MAX, Migration, Packed, Plan, Sending, bulk_of, failure_in, requests_of, text_of};
use crate::exec::executor::held_key;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::net::connection::Stalls;
use crate::runtime::core::Core;
use crate::txn::locks::LockScope;
use crate::txn::multi::session::watched_of;
use crate::txn::watch::Watched;
use base::request::{DbKey, ReplyHandle, Request, TxnId};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::find;
use shards::wal::Lsn;
use shards::wire::{Proto, Reply};

impl<K: Kernel> Core<K> {
    /// Starts a migration. The connection gets its reply once the keys have reached the target.
    pub(crate) fn migrate(&mut self, id: ConnId, plan: Plan, keys: Vec<DbKey>, reply: &mut Reply<'_>) {
        if self.migrations.0.len() >= IN_PROGRESS_MAX {
            return reply.error("ERR too many concurrent MIGRATE commands on this core");
        }
        if keys.is_empty() {
            return plan.answer(reply);
        }
        self.pack_for(id, plan, keys);
    }

    /// Asks the keys' owners to serialize them.
    fn pack_for(&mut self, id: ConnId, plan: Plan, keys: Vec<DbKey>) {
        let owners = self.owners_of(keys.iter());
        self.scatter_to(
            id,
            &owners,
            ShardQuery::Pack { keys, holds: !plan.sent.is_empty() },
            Box::new(move |core, id, responses, reply| {
                let (mut packed, mut held) = (Vec::new(), Vec::new());
                if let Some(why) = failure_in(&responses) {
                    reply.error(why);
                    return core.send_unwatch(watched_of(responses));
                }
                for response in responses {
                    let ShardResponse::Packed(some, others) = response else { unreachable!("a Pack query returns packed keys") };
                    packed.extend(some);
                    held.extend(others);
                }
                if packed.is_empty() && held.is_empty() { plan.answer(reply) } else { core.start_transfer(id, plan, packed, held) }
            }),
        );
    }

    /// Sends the serialized keys. Those in `left` are retried afterwards.
    fn start_transfer(&mut self, id: ConnId, plan: Plan, packed: Vec<Packed>, left: Vec<DbKey>) {
        let Some(conn) = self.connection(id) else { return self.send_unwatch(packed.into_iter().map(|packed| packed.watched).collect()) };
        let handle = ReplyHandle { conn: id, sequence: conn.reserve_reply() };
        self.clients.stall(id, Stalls::JOINT);
        let watched: Vec<Watched> = packed.iter().map(|packed| packed.watched.clone()).collect();
        let sending = (!packed.is_empty()).then(|| {
            let requests = requests_of(&packed, |key| plan.replaces || plan.sent.contains(key));
            Sending { watched, outcome: send(self.shared.clone(), plan.target.clone(), requests, packed.len()) }
        });
        self.migrations.0.push(Migration { handle, plan, left, sending });
    }

    /// Advances the migrations whose transfer has finished or failed.
    pub(crate) fn poll_migrations(&mut self) {
        for migration in std::mem::take(&mut self.migrations.0) {
            let Migration { handle, mut plan, mut left, sending } = migration;
            let id = handle.conn;
            let Some(Sending { watched, outcome }) = sending else {
                self.pack_for(id, plan, left);
                self.complete_reply(handle, b"");
                continue;
            };
            let Some(outcome) = outcome.get() else {
                self.migrations.0.push(Migration { handle, plan, left, sending: Some(Sending { watched, outcome }) });
                continue;
            };
            let mut answer = Vec::new();
            let mut arrived = Vec::new();
            match outcome {
                Err(why) => {
                    self.send_unwatch(watched);
                    Reply::new(&mut answer, Proto::Resp2).raw(why.as_bytes());
                }
                Ok(errors) => {
                    let mut refused = Vec::new();
                    for (watched, refusal) in watched.into_iter().zip(errors) {
                        if let Some(why) = refusal {
                            plan.refusal.get_or_insert_with(|| why.clone());
                            refused.push(watched);
                        } else {
                            plan.sent.insert(watched.key.clone());
                            arrived.push(watched);
                        }
                    }
                    self.send_unwatch(refused);
                }
            }
            if plan.copies || self.connection(id).is_none() {
                self.send_unwatch(std::mem::take(&mut arrived));
            }
            if !arrived.is_empty() {
                self.release(id, plan, arrived, left);
            } else if answer.is_empty() && !left.is_empty() {
                self.pack_for(id, plan, std::mem::take(&mut left));
            } else {
                if answer.is_empty() {
                    plan.answer(&mut Reply::new(&mut answer, Proto::Resp2));
                }
                self.complete_reply(handle, &answer);
                self.end_gather_stall(id);
                continue;
            }
            self.complete_reply(handle, b"");
        }
    }

    /// Deletes the transferred keys, unless they have changed meanwhile.
    fn release(&mut self, id: ConnId, plan: Plan, arrived: Vec<Watched>, left: Vec<DbKey>) {
        let owners = self.owners_of(arrived.iter().map(|watched| &watched.key));
        self.scatter_to(
            id,
            &owners,
            ShardQuery::LetGo(arrived),
            Box::new(move |core, id, responses, reply| {
                if let Some(why) = failure_in(&responses) {
                    return reply.error(&format!("ERR migrated keys could not be deleted and now exist on both servers: {why}"));
                }
                let stayed =
                    responses.into_iter().flat_map(|response| if let ShardResponse::Stayed(keys) = response { keys } else { Vec::new() });
                let left: Vec<DbKey> = left.into_iter().chain(stayed).collect();
                if left.is_empty() {
                    plan.answer(reply);
                } else {
                    core.start_transfer(id, plan, Vec::new(), left);
                }
            }),
        );
    }

    fn owners_of<'k>(&self, keys: impl Iterator<Item = &'k DbKey>) -> Vec<CoreId> {
        let mut owners: Vec<CoreId> = keys.map(|(_, key)| self.placement.core_of(Slot::of(key))).collect();
        owners.sort_unstable();
        owners.dedup();
        owners
    }

    /// Serializes and watches this core's keys. Locked keys are returned separately, because they may be partly updated.
    pub(crate) fn pack(&mut self, keys: &[DbKey], holds: bool) -> ShardResponse {
        let now = self.now_ms();
        let (dump, _) = find(b"dump").expect("DUMP is a command");
        let (mut packed, mut held, mut until) = (Vec::new(), Vec::new(), Lsn(0));
        let (placement, me) = (self.placement, self.id);
        for (db, key) in keys.iter().filter(|(_, key)| placement.core_of(Slot::of(key)) == me) {
            let request = Request::of(dump, *db, Proto::Resp2, [&b"DUMP"[..], key].into_iter());
            if held_key(dump, request.args(), *db, &self.executor.holds).is_some() {
                held.push((*db, key.clone()));
                continue;
            }
            let Core { kernel, executor, watches, .. } = self;
            let mut reply = Vec::new();
            executor.run_request(&request, now, &mut reply, kernel.stamp_ns(), || kernel.stamp_ns());
            until = until.max(executor.take_depends());
            if let Some(why) = reply.strip_prefix(b"-") {
                // The value is too large to serialize. It must not be mistaken for a missing key.
                let why = text_of(why);
                self.release_watches(&packed.into_iter().map(|packed: Packed| packed.watched).collect::<Vec<_>>());
                return ShardResponse::Failed(why);
            }
            let Some(payload) = bulk_of(&reply) else { continue };
            let deadline = executor.shard.peek(*db, &executor.shard.key(key), now).and_then(|found| found.deadline);
            let ttl_ms = deadline.map_or(0, |deadline| deadline.0.saturating_sub(now).max(1));
            let mut watched = watches.watch(&executor.shard, (*db, key.clone()), now);
            if holds && !self.hold_packed(&mut watched) {
                held.push(watched.key.clone());
                self.release_watches(&[watched]);
                continue;
            }
            packed.push(Packed { watched, payload: shards::rdb::without_active_times(payload), ttl_ms });
        }
        // A lock holder must not wait for a commit, which may need a write that waits for the lock.
        self.executor.depends = if holds { Lsn(0) } else { until };
        self.update_key_hooks();
        ShardResponse::Packed(packed, held)
    }

    /// Locks a key until it is unwatched. Returns `false` if a whole-shard lock is requested first.
    fn hold_packed(&mut self, watched: &mut Watched) -> bool {
        let hold = TxnId { core: self.id, number: self.txn.next_number() };
        let is_held = self.executor.holds.hold(hold, &LockScope::Keys(vec![watched.key.clone()])).is_ok();
        watched.hold = is_held.then_some(hold);
        is_held
    }

    /// Deletes this core's keys that are unchanged or were locked for the migration. Returns the others.
    pub(crate) fn remove_unchanged(&mut self, watched: &[Watched]) -> ShardResponse {
        let now = self.now_ms();
        let (del, _) = find(b"del").expect("DEL is a command");
        let is_mine = |watched: &&Watched| self.placement.core_of(Slot::of(&watched.key.1)) == self.id;
        let mine: Vec<Watched> = watched.iter().filter(is_mine).cloned().collect();
        let (mut stayed, mut refusal, mut until) = (Vec::new(), None, Lsn(0));
        for watched in &mine {
            // Make the previous deletions visible to the watch check.
            self.run_key_hooks();
            let (db, key) = &watched.key;
            let request = Request::of(del, *db, Proto::Resp2, [&b"DEL"[..], key].into_iter());
            let is_held = || held_key(del, request.args(), *db, &self.executor.holds).is_some();
            // A key locked for the migration cannot have been written. If it is gone, it expired.
            if watched.hold.is_none() && (is_held() || self.watches.is_changed(&self.executor.shard, watched, now)) {
                stayed.push(watched.key.clone());
            } else {
                let Core { kernel, executor, .. } = self;
                let mut reply = Vec::new();
                executor.run_request(&request, now, &mut reply, kernel.stamp_ns(), || kernel.stamp_ns());
                until = until.max(executor.take_depends());
                if let Some(why) = reply.strip_prefix(b"-") {
                    refusal = Some(text_of(why));
                }
            }
        }
        self.run_key_hooks();
        self.release_watches(&mine);
        self.executor.depends = until;
        refusal.map_or(ShardResponse::Stayed(stayed), ShardResponse::Failed)
    }
}
