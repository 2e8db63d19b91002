//! Connects `MIGRATE` to the event loop: runs its steps on the client's core, and serializes and
//! deletes keys on their owners.

use crate::exec::engine_commands::OnGathered;
use crate::exec::executor::held_key;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::migration::{Idle, Packed, Server, Step};
use crate::net::connection::Stalls;
use crate::runtime::core::Core;
use crate::shared_state::SharedState;
use crate::txn::locks::LockScope;
use crate::txn::multi::session::watched_of;
use crate::watches::Watched;
use base::request::{DbKey, ReplyHandle, Request, TxnId};
use base::slot_map::{CoreId, SlotMap};
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::find;
use shards::wal::Lsn;
use wire::{Proto, Reply};

impl<K: Kernel> Core<K> {
    /// Runs one step of the migration of connection `id`. Only the last step writes to `reply`.
    pub(crate) fn run_migration_step(&mut self, id: ConnId, step: Step, reply: &mut Reply<'_>) {
        match step {
            Step::Pack { plan, keys } => {
                let owners = owners_of(self.placement, keys.iter());
                let holds = plan.locks_keys();
                let then: OnGathered<K> = Box::new(move |core, id, responses, reply| {
                    if let Some(why) = failure_in(&responses) {
                        reply.error(why);
                        return core.send_unwatch(watched_of(responses));
                    }
                    let mut packed = Vec::new();
                    let mut held = Vec::new();
                    for response in responses {
                        let CoreResponse::Packed(some, others) = response else {
                            unreachable!("a Pack query returns packed keys")
                        };
                        packed.extend(some);
                        held.extend(others);
                    }
                    core.run_migration_step(id, plan.send_or_finish(packed, held), reply);
                });
                self.scatter_to(id, &owners, CoreQuery::Pack { keys, locks: holds }, then);
            }
            Step::Send { plan, packed, left } => {
                let Some(conn) = self.connection(id) else {
                    return self
                        .send_unwatch(packed.into_iter().map(|packed| packed.watched).collect());
                };
                let handle = ReplyHandle {
                    conn: id,
                    sequence: conn.reserve_reply(),
                };
                self.clients.stall(id, Stalls::JOINT);
                self.migrations
                    .send(&self.shared, handle, plan, packed, left);
            }
            Step::Delete {
                plan,
                arrived,
                left,
            } => {
                let owners = owners_of(self.placement, arrived.iter().map(|watched| &watched.key));
                let then: OnGathered<K> = Box::new(move |core, id, responses, reply| {
                    if let Some(why) = failure_in(&responses) {
                        return reply.error(&format!(
                            "ERR migrated keys could not be deleted and now exist on both servers: \
                             {why}"
                        ));
                    }
                    let stayed = |response| {
                        if let CoreResponse::NotRemoved(keys) = response {
                            keys
                        } else {
                            Vec::new()
                        }
                    };
                    let left = left
                        .into_iter()
                        .chain(responses.into_iter().flat_map(stayed))
                        .collect();
                    core.run_migration_step(id, plan.send_or_finish(Vec::new(), left), reply);
                });
                self.scatter_to(id, &owners, CoreQuery::RemoveUnchanged(arrived), then);
            }
            Step::Finish(plan) => plan.answer(reply),
            Step::Fail(error) => reply.raw(error.as_bytes()),
        }
    }

    /// Advances the migrations whose transfer has finished or failed.
    #[inline(never)]
    pub(crate) fn advance_migrations(&mut self) {
        for mut migration in self.migrations.take() {
            let Some(refused) = migration.poll() else {
                self.migrations.push(migration);
                continue;
            };
            let handle = migration.handle;
            let mut answer = Vec::new();
            self.send_unwatch(refused);
            if migration.plan.copies || self.connection(handle.conn).is_none() {
                self.send_unwatch(std::mem::take(&mut migration.watched));
            }
            self.run_migration_step(
                handle.conn,
                migration.next_step(),
                &mut Reply::new(&mut answer, Proto::Resp2),
            );
            self.complete_reply(handle, &answer);
            if !answer.is_empty() {
                self.end_gather_stall(handle.conn);
            }
        }
    }

    /// Serializes and watches this core's keys. Locked keys are returned separately, because they
    /// may be partly updated.
    pub(crate) fn pack(&mut self, keys: &[DbKey], holds: bool) -> CoreResponse {
        let now = self.now_ms();
        let (dump, _) = find(b"dump").expect("DUMP is a command");
        let mut packed = Vec::new();
        let mut held = Vec::new();
        let mut until = Lsn(0);
        let placement = self.placement;
        let me = self.id;
        for (db, key) in keys
            .iter()
            .filter(|(_, key)| placement.core_of(Slot::of(key)) == me)
        {
            let request = Request::of(dump, *db, Proto::Resp2, [&b"DUMP"[..], key].into_iter());
            if held_key(dump, request.args(), *db, &self.executor.holds).is_some() {
                held.push((*db, key.clone()));
                continue;
            }
            let Core {
                kernel,
                executor,
                watches,
                ..
            } = self;
            let usage = executor.shard.key_usage(*db, &executor.shard.key(key), now);
            let mut reply = Vec::new();
            executor.run_request(&request, now, &mut reply, kernel.stamp_ns(), || {
                kernel.stamp_ns()
            });
            until = until.max(executor.take_depends());
            if let Some(why) = reply.strip_prefix(b"-") {
                // The value is too large to serialize. It must not be mistaken for a missing key.
                let why = text_of(why);
                self.release_watches(
                    &packed
                        .into_iter()
                        .map(|packed: Packed| packed.watched)
                        .collect::<Vec<_>>(),
                );
                return CoreResponse::Failed(why);
            }
            let Some(payload) = bulk_of(&reply) else {
                continue;
            };
            let deadline = executor
                .shard
                .peek_metadata(*db, &executor.shard.key(key), now)
                .and_then(|found| found.deadline);
            let ttl_ms = deadline.map_or(0, |deadline| deadline.0.saturating_sub(now).max(1));
            let mut watched = watches.watch(&executor.shard, (*db, key.clone()), now);
            if holds {
                // The lock lasts until the key is unwatched. It is refused if a whole-shard lock
                // was requested first.
                let hold = TxnId {
                    core: self.id,
                    number: self.txn.next_number(),
                };
                if self
                    .executor
                    .holds
                    .try_lock(hold, &LockScope::Keys(vec![watched.key.clone()]))
                    .is_err()
                {
                    held.push(watched.key.clone());
                    self.release_watches(&[watched]);
                    continue;
                }
                watched.hold = Some(hold);
            }
            packed.push(Packed {
                watched,
                payload: shards::rdb::without_active_times(payload),
                ttl_ms,
                usage,
            });
        }
        // A lock holder must not wait for a commit, which may need a write that waits for the lock.
        self.executor.depends = if holds { Lsn(0) } else { until };
        self.update_key_hooks();
        CoreResponse::Packed(packed, held)
    }

    /// Deletes this core's keys that are unchanged or were locked for the migration. Returns the
    /// others.
    pub(crate) fn remove_unchanged(&mut self, watched: &[Watched]) -> CoreResponse {
        let now = self.now_ms();
        let (del, _) = find(b"del").expect("DEL is a command");
        let is_mine =
            |watched: &&Watched| self.placement.core_of(Slot::of(&watched.key.1)) == self.id;
        let mine: Vec<Watched> = watched.iter().filter(is_mine).cloned().collect();
        let mut stayed = Vec::new();
        let mut rejection = None;
        let mut until = Lsn(0);
        for watched in &mine {
            // Make the previous deletions visible to the watch check.
            self.run_key_hooks();
            let (db, key) = &watched.key;
            let request = Request::of(del, *db, Proto::Resp2, [&b"DEL"[..], key].into_iter());
            let is_held = || held_key(del, request.args(), *db, &self.executor.holds).is_some();
            // A key locked for the migration cannot have been written. If it is gone, it expired.
            if watched.hold.is_none()
                && (is_held() || self.watches.is_changed(&self.executor.shard, watched, now))
            {
                stayed.push(watched.key.clone());
            } else {
                let Core {
                    kernel, executor, ..
                } = self;
                let mut reply = Vec::new();
                executor.run_request(&request, now, &mut reply, kernel.stamp_ns(), || {
                    kernel.stamp_ns()
                });
                until = until.max(executor.take_depends());
                if let Some(why) = reply.strip_prefix(b"-") {
                    rejection = Some(text_of(why));
                }
            }
        }
        self.run_key_hooks();
        self.release_watches(&mine);
        self.executor.depends = until;
        rejection.map_or(CoreResponse::NotRemoved(stayed), CoreResponse::Failed)
    }
}

impl Server for SharedState {
    fn pool(&self) -> &Idle {
        &self.migrations
    }
}

fn owners_of<'k>(placement: SlotMap, keys: impl Iterator<Item = &'k DbKey>) -> Vec<CoreId> {
    let mut owners: Vec<CoreId> = keys
        .map(|(_, key)| placement.core_of(Slot::of(key)))
        .collect();
    owners.sort_unstable();
    owners.dedup();
    owners
}

/// The first error among the shards' responses.
fn failure_in(responses: &[CoreResponse]) -> Option<&str> {
    responses.iter().find_map(|response| {
        if let CoreResponse::Failed(why) = response {
            Some(&**why)
        } else {
            None
        }
    })
}

/// The text of an error reply.
fn text_of(error: &[u8]) -> String {
    String::from_utf8_lossy(error).trim_end().to_owned()
}

/// The bytes of a bulk reply, if it is one.
fn bulk_of(reply: &[u8]) -> Option<&[u8]> {
    let end = reply.iter().position(|byte| *byte == b'\n')?;
    if reply.first() != Some(&b'$') || reply.get(1) == Some(&b'-') {
        None
    } else {
        reply[end + 1..].strip_suffix(b"\r\n")
    }
}
