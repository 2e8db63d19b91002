//! Runs commands on transferred shards.

use super::{CoreShard, TransferredShard};
use crate::commands::keyspace::{core_of_cursor, merge_core_replies, pass_cursor_on};
use crate::exec::admission::shard::{Demand, Owner};
use crate::exec::executor::Executor;
use crate::exec::executor::read_through::Needs;
use crate::txn::dependent::{Decision, Excerpts, db_keys, keys_by_core, needs_shard};
use crate::txn::locks::Work;
use crate::txn::runner::Runner;
use crate::txn::split::SplitPlan;
use crate::txn::task::named_keys;
use base::request::{DbKey, Request};
use base::slot_map::{CoreId, SlotMap};
use netio::Kernel;
use shards::command::properties::{Action, KeyspaceAction, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Spread, sort};
use shards::partitions::RELEASED;
use shards::replay::reference::Reference;
use shards::{Excerpt, PartitionId, Slot, number};
use std::collections::BTreeSet;
use std::slice;
use wire::Reply;

const TOO_LONG: &[u8] =
    b"-ERR a collection larger than 768 MiB cannot be copied between shards\r\n";

fn shard_of(shards: &mut [CoreShard], owner: CoreId) -> &mut TransferredShard {
    &mut shards
        .iter_mut()
        .find(|(core, _)| *core == owner)
        .expect("every participant has transferred its shard")
        .1
}

/// Makes the demand that a shard must admit before it runs a request.
pub(crate) type DemandOf<'r> = fn(&'r Request, Owner) -> Demand<'r>;

/// The core that owns all keys that a request may use. `None` if there are no keys or several
/// owners.
fn sole_owner(request: &Request, slots: SlotMap) -> Option<CoreId> {
    if slots.core_count() > 1 && request.may_read_undeclared_keys() {
        return None;
    }
    let mut owners =
        named_keys(request.command, request.args()).map(|key| slots.core_of(Slot::of(key)));
    let first = owners.next()?;
    owners.all(|owner| owner == first).then_some(first)
}

/// Fails if a key must first be loaded. Only the declared keys of a script are sure to be known.
fn check_loaded(
    request: &Request,
    shards: &mut [CoreShard],
    now: u64,
) -> Result<(), &'static [u8]> {
    let mut checked = Ok(());
    for (_, transferred) in shards {
        if transferred.shard().reads_through() {
            let needs = Needs::of(slice::from_ref(request));
            // All loads start, even after an error.
            checked = checked.and(needs.admit(transferred.shard(), None, now));
        }
    }
    checked
}

impl Executor {
    /// Asks the executor's shard to admit a request within a running transaction.
    pub(crate) fn admit_midway(
        &mut self,
        request: &Request,
        demand: Demand<'_>,
        now: u64,
    ) -> Result<(), &'static [u8]> {
        self.admit(demand, now)
            .inspect_err(|error| self.count_rejection(request.command, error))
    }

    /// [`Executor::admit_midway`] on each transferred shard that has a key of the request.
    fn admit_on_shards<'r>(
        &mut self,
        slots: SlotMap,
        request: &'r Request,
        demand: impl Fn(&'r Request, Owner) -> Demand<'r>,
        shards: &mut [CoreShard],
        now: u64,
    ) -> Result<(), &'static [u8]> {
        let owners: BTreeSet<_> = named_keys(request.command, request.args())
            .map(|key| slots.core_of(Slot::of(key)))
            .collect();
        owners.into_iter().try_for_each(|core| {
            shard_of(shards, core).with(self, |executor| {
                executor.admit_midway(request, demand(request, Some((slots, core))), now)
            })
        })
    }
}

impl<K: Kernel> Runner<'_, K> {
    /// Runs one request on the transferred shards that own its keys, if they admit its `demand`.
    /// `granted` means that its writes need no other admission.
    ///
    /// # Errors
    /// The reply to a demand that was refused. It is not appended to `out`.
    pub(crate) fn run_on_transferred<'r>(
        &mut self,
        request: &'r Request,
        demand: Option<DemandOf<'r>>,
        shards: &mut [CoreShard],
        now: u64,
        granted: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), &'static [u8]> {
        let slots = self.placement;
        let rank = self.txn.next_number();
        let ns = if let Some(core) = sole_owner(request, slots) {
            // The admission and the command share one swap, which costs more than either.
            let transferred = shard_of(shards, core);
            transferred.swap(self.executor);
            let admitted = demand.map_or(Ok(()), |demand| {
                let demand = demand(request, Some((slots, core)));
                self.executor.admit_midway(request, demand, now)
            });
            self.executor.granted = granted;
            let ran = admitted.map(|()| self.run_timed_part(request, true, now, out));
            self.executor.granted = false;
            // The owner determines the LSN that the reply waits for.
            self.executor.take_depends();
            self.executor.shard.rank_touched(|_| (rank, 0));
            transferred.swap(self.executor);
            ran?
        } else {
            if let Some(demand) = demand {
                self.executor
                    .admit_on_shards(slots, request, demand, shards, now)?;
            }
            let started_ns = self.kernel.stamp_ns();
            self.executor.granted = granted;
            self.run_on_shards(request, rank, shards, now, out);
            self.executor.granted = false;
            self.kernel.stamp_ns().saturating_sub(started_ns)
        };
        if self.executor.is_slow(ns) {
            self.executor
                .note_slow(request.command, request.args(), ns, now);
        }
        Ok(())
    }

    /// Runs a request that has no [sole owner](sole_owner).
    fn run_on_shards(
        &mut self,
        request: &Request,
        rank: u64,
        shards: &mut [CoreShard],
        now: u64,
        out: &mut Vec<u8>,
    ) {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if command.spread == Spread::Everywhere {
            // One shard's refusal must not come after another has been flushed.
            let rejection = shards.iter_mut().find_map(|(_, each)| {
                each.shard()
                    .backlog_refusal(command, request.args(), request.db, now)
            });
            if let Some(error) = rejection {
                self.executor.count_rejection(request.command, error);
                return out.extend_from_slice(error);
            }
            return self.run_on_all(request, shards, now, out);
        }
        let slots = self.placement;
        let Some(first_key) = named_keys(request.command, request.args()).next() else {
            // A command without keys runs on any shard.
            let (_, transferred) = &mut shards[0];
            self.run_on_one(request, true, transferred, now, out);
            return transferred.shard().rank_touched(|_| (rank, 0));
        };
        let admitted = self.admit_on_several(request, shards, now);
        if let Err(error) = admitted.and_then(|()| check_loaded(request, shards, now)) {
            return out.extend_from_slice(error);
        }
        let mut keys = db_keys(request, self.executor.settings.db_count);
        if request.may_read_undeclared_keys() {
            let source = shard_of(shards, slots.core_of(Slot::of(first_key))).shard();
            let named = sort::keys_by_pattern(source, request.args(), request.db, now);
            keys.extend(named.into_iter().map(|key| (request.db, key.into())));
        }
        // From here on, the steps are those of an operation under key locks, without the messages.
        self.executor.granted = true;
        let plan = SplitPlan::of(slice::from_ref(request), rank, slots, &self.executor.shard);
        let mut decision = match plan {
            Some(plan) => Decision::split(plan, false, false),
            None => self.decide_on_shards(request, rank, keys, shards, now),
        };
        let events_from = self.executor.notices.pending();
        for (core, work) in std::mem::take(&mut decision.work) {
            let transferred = shard_of(shards, core);
            transferred.has_moved |= matches!(work, Work::Store(_));
            transferred.swap(self.executor);
            // The owner determines the LSN that the reply waits for.
            let (output, _) = self.apply_work(core, &work, now);
            decision.add_output(core, &output);
            let position = |key: &[u8]| decision.write_order.get(key).copied().unwrap_or(0);
            self.executor.rank_touched(|key| (rank, position(key)));
            transferred.swap(self.executor);
        }
        self.executor.notices.sort_from(events_from);
        decision.write_reply(0, &mut self.executor.metrics, out);
    }

    /// Makes every check of a command on several shards, before any of them changes.
    fn admit_on_several(
        &mut self,
        request: &Request,
        shards: &mut [CoreShard],
        now: u64,
    ) -> Result<(), &'static [u8]> {
        let slots = self.placement;
        // A script's keys may be undeclared, and excerpts of released ones would look like missing
        // keys.
        for slot in named_keys(request.command, request.args()).map(Slot::of) {
            let shard = shard_of(shards, slots.core_of(slot)).shard();
            if shard.has_released(PartitionId::of(slot)) {
                self.executor.count_rejection(request.command, RELEASED);
                return Err(RELEASED);
            }
        }
        if self.executor.granted {
            return Ok(());
        }
        let flags = COMMANDS_BY_NUMBER[usize::from(request.command)].flags;
        let writes = flags.has(Flags::WRITE) && self.executor.logs(request.db);
        let needs_memory = flags.has(Flags::DENYOOM);
        let part = |request, owner| Demand::Part {
            requests: slice::from_ref(request),
            owner,
            writes,
            needs_memory,
        };
        self.executor
            .admit_on_shards(slots, request, part, shards, now)
    }

    /// [`Runner::decide`], with access to the large values that excerpts leave out.
    fn decide_on_shards(
        &mut self,
        request: &Request,
        rank: u64,
        keys: Vec<DbKey>,
        shards: &mut [CoreShard],
        now: u64,
    ) -> Decision {
        let mut excerpts = Vec::new();
        // The shards that the scratch shard must read in place.
        let mut source_cores = Vec::new();
        for (core, keys) in keys_by_core(keys, self.placement) {
            let found = shard_of(shards, core).with(self.executor, |executor| {
                executor.excerpts(request, &keys, now)
            });
            if needs_shard(&found) {
                source_cores.push(core);
            }
            excerpts.extend(found);
        }
        if excerpts
            .iter()
            .flat_map(|(_, excerpt)| excerpt)
            .any(Excerpt::is_deferred)
        {
            return self.carry_large_value(request, &excerpts, shards, now);
        }
        if source_cores.is_empty() {
            self.txn.in_place_readers.remove(&request.command);
        } else {
            self.txn.in_place_readers.insert(request.command);
        }
        let key_seed = self.shared.key_seed;
        let sources = source_cores
            .iter()
            .filter_map(|core| shard_of(shards, *core).shard.take());
        let scratch = self.txn.scratch.get(self.executor, key_seed);
        scratch.guests_mut().extend(sources);
        let decision = self.decide(request, &excerpts, rank, now);
        let scratch = self.txn.scratch.get(self.executor, key_seed);
        for (core, shard) in source_cores.into_iter().zip(scratch.guests_mut().drain(..)) {
            shard_of(shards, core).shard = Some(shard);
        }
        self.txn.scratch.flush_counts(Some(shards[0].1.shard()));
        decision
    }

    /// Runs `RENAME` or `COPY` on a placeholder and, if it succeeds, brings the value to its
    /// target.
    fn carry_large_value(
        &mut self,
        request: &Request,
        excerpts: &Excerpts,
        shards: &mut [CoreShard],
        now: u64,
    ) -> Decision {
        let from = self.executor.shard.key(request.args().get(1));
        let to = self.executor.shard.key(request.args().get(2));
        let source_core = self.placement.core_of(from.slot);
        let target_core = self.placement.core_of(to.slot);
        if !shard_of(shards, source_core)
            .shard()
            .is_portable(request.db, &from, now)
        {
            self.executor.metrics.count_error(TOO_LONG);
            return Decision::reply(TOO_LONG.to_vec());
        }
        let mut decision = self.decide(request, excerpts, 0, now);
        self.txn.scratch.flush_counts(Some(shards[0].1.shard()));
        // Only `RENAME` has work for the source, which is to delete it.
        let is_move = decision.work.contains_key(&source_core);
        // The target's work would store the placeholder, so it is replaced by carrying the value.
        if let Some(Work::Store(records)) = decision.work.get_mut(&target_core)
            && let Some(mut target) = records.pop()
        {
            let placeholder = target.record.take().expect("the target was written");
            let value_bytes = shard_of(shards, source_core)
                .shard()
                .value_bytes(request.db, &from, now);
            let is_reference = target.db == request.db
                && [source_core, target_core].into_iter().all(|core| {
                    shard_of(shards, core).with(self.executor, |executor| {
                        executor.journal.accepts_reference(request.db, value_bytes)
                    })
                });
            let mut source = shard_of(shards, source_core)
                .shard
                .take()
                .expect("no command is running");
            let source_bytes = source.large_bytes_of(request.db, from.bytes, now);
            shard_of(shards, target_core).with(self.executor, |executor| {
                let copied = executor.replace_key(target.db, to.bytes, now, |shard| {
                    shard.carry_from(
                        &mut source,
                        [(request.db, from), (target.db, to)],
                        &placeholder,
                        is_move,
                        now,
                    )
                });
                executor.metrics.cross_shard_bytes += copied as u64;
                // Without a record, this logs the deletion of the old value.
                target.record = (executor.logs(target.db) && !is_reference)
                    .then(|| executor.shard.export(target.db, &to, now))
                    .flatten();
                executor.propagate_records(&[target], now);
            });
            source.note_large_change(
                request.db,
                source_bytes,
                source.large_bytes_of(request.db, from.bytes, now),
            );
            shard_of(shards, source_core).shard = Some(source);
            if is_reference {
                let reference = Reference {
                    source: from.bytes,
                    target: to.bytes,
                    is_move,
                };
                for (core, key) in [(source_core, from), (target_core, to)] {
                    shard_of(shards, core).with(self.executor, |executor| {
                        executor
                            .journal
                            .log_reference(request.db, reference, &key, now)
                    });
                }
            }
        }
        decision
    }

    fn run_on_one(
        &mut self,
        request: &Request,
        is_counted: bool,
        transferred: &mut TransferredShard,
        now: u64,
        out: &mut Vec<u8>,
    ) {
        transferred.swap(self.executor);
        self.run_timed_part(request, is_counted, now, out);
        // The owner determines the LSN that the reply waits for.
        self.executor.take_depends();
        transferred.swap(self.executor);
    }

    /// Runs a whole-keyspace command on the transferred shards.
    fn run_on_all(
        &mut self,
        request: &Request,
        shards: &mut [CoreShard],
        now: u64,
        out: &mut Vec<u8>,
    ) {
        let action = properties_of(request.command).action;
        let txn = self.txn.next_id(self.id);
        let count = shards.len();
        let core_count = usize::from(self.placement.core_count());
        if let [(_, transferred)] = shards
            && core_count > 1
        {
            // A per-core port's client sees only this core's keys.
            transferred.effects.set_joint(Some((txn, 1)));
            self.run_on_one(request, true, transferred, now, out);
            transferred.effects.set_joint(None);
            return self.invalidate_other_cores(request);
        }
        if action == Action::Keyspace(KeyspaceAction::Scan) {
            let cursor = number::parse_u64(request.args().get(1)).unwrap_or(0);
            let owner = core_of_cursor(self.placement, cursor);
            let mut part = Vec::new();
            self.run_on_one(request, true, shard_of(shards, owner), now, &mut part);
            return pass_cursor_on(
                self.placement,
                owner,
                &part,
                &mut Reply::new(out, request.proto),
            );
        }
        // Replicas see one command, of which each core has a part if there are several.
        let operation = (count > 1).then_some((txn, count));
        let mut parts = Vec::with_capacity(count);
        for (_, transferred) in shards {
            transferred.effects.set_joint(operation);
            let mut part = Vec::new();
            let is_counted = parts.is_empty();
            self.run_on_one(request, is_counted, transferred, now, &mut part);
            transferred.effects.set_joint(None);
            parts.push((part, transferred.shard().len(request.db) as u64));
        }
        let random = self.kernel.entropy();
        merge_core_replies(
            action,
            parts,
            request.proto,
            random,
            &mut Reply::new(out, request.proto),
        );
    }
}
