//! Transfers shards between cores, and runs commands on the transferred shards.

use super::{BUSY, TransferredShard, lent_by};
use crate::commands::keyspace::{core_of_cursor, join_everywhere, pass_cursor_on};
use crate::exec::executor::Executor;
use crate::mesh::channels::Channel;
use crate::mesh::message::ReplyHandle;
use crate::mesh::scatter_gather::ShardResponse;
use crate::mesh::slot_map::CoreId;
use crate::net::connection::Stalls;
use crate::persistence::wal::buffer::WalBuffer;
use crate::runtime::core::Core;
use crate::txn::locks::{DbKey, LockOutcome, Replacement, Request, TxnId, Waiter};
use crate::txn::multi::reaches_far;
use crate::txn::split::{Portion, cut_at_first_error, join};
use netio::Kernel;
use shards::command::{COMMANDS_BY_NUMBER, Flags, Spread, sort};
use shards::wal::Lsn;
use shards::wire::Reply;
use shards::{KeySeed, Shard, ShardConfig, Slot, number};
use std::slice;

impl<K: Kernel> Core<K> {
    /// Gives this core's shard away. It is held whole.
    pub(crate) fn lend(&mut self) -> Box<TransferredShard> {
        let transcript = self.executor.journal.transcript();
        self.lend_with(transcript)
    }

    /// The same in the middle of a group, which goes with it.
    pub(crate) fn lend_in_group(&mut self) -> Box<TransferredShard> {
        let transcript = self.executor.journal.set_group_apart();
        self.lend_with(transcript)
    }

    fn lend_with(&mut self, transcript: WalBuffer) -> Box<TransferredShard> {
        let config =
            ShardConfig { key_seed: KeySeed::new(self.shared.key_seed), chance_seed: 0, db_count: self.executor.settings.db_count };
        let stand_in = self.transfer.stand_in.take().unwrap_or_else(|| Shard::new(config));
        assert!(!std::mem::replace(&mut self.transfer.is_out, true), "who holds a core whole is alone");
        self.transfer.since = self.now.monotonic;
        Box::new(TransferredShard {
            shard: std::mem::replace(&mut self.executor.shard, stand_in),
            transcript,
            effects: std::mem::take(&mut self.executor.effects),
            is_spoiled: false,
            has_moved: false,
            clock_ms: self.now_ms(),
        })
    }

    /// Takes it back, with what was done to it. The keys that were written; `None` if it was all of them.
    pub(crate) fn take_back(&mut self, lent: TransferredShard) -> Option<Vec<DbKey>> {
        let transcript = self.take_shard_back(lent);
        self.executor.journal.take_in(&self.executor.shard, transcript)
    }

    /// Takes it back from a group that will not have happened: what would have been said of it is only returned, and the keys that had to
    /// go in it.
    pub(crate) fn take_back_unsaid(&mut self, mut lent: TransferredShard) -> (WalBuffer, Vec<DbKey>) {
        let gone = lent.effects.forget_group();
        (self.take_shard_back(lent), gone)
    }

    fn take_shard_back(&mut self, lent: TransferredShard) -> WalBuffer {
        let TransferredShard { shard, transcript, effects, is_spoiled, has_moved, .. } = lent;
        assert!(std::mem::take(&mut self.transfer.is_out), "it was lent once");
        self.transfer.is_busy = false;
        self.transfer.stand_in = Some(std::mem::replace(&mut self.executor.shard, shard));
        self.executor.effects = effects;
        if is_spoiled {
            self.transfer.is_spoiled = true;
            self.refuse_waiters();
        }
        if has_moved {
            self.executor.quotas.note_moved(&self.executor.shard, |_| true);
        }
        self.update_key_hooks();
        transcript
    }

    /// If a script has this core's shard for too long: whoever waits for it is told so, and so is everybody from now on.
    pub(crate) fn look_at_loan(&mut self) {
        let limit_ns = u64::from(self.executor.settings.busy_ms) * 1_000_000;
        if !self.transfer.is_out || self.transfer.is_busy || self.now.monotonic.since(self.transfer.since) < limit_ns {
            return;
        }
        self.transfer.is_busy = true;
        self.refuse_waiters();
    }

    fn refuse_waiters(&mut self) {
        let (refused, waiting): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.transfer.questions).into_iter().partition(|(_, _, question)| question.only_looks());
        self.transfer.questions = waiting;
        for (from, ticket, _) in refused {
            self.send_response(from, ticket, Box::new(ShardResponse::Busy), Lsn(0));
        }
        for waiter in self.executor.holds.take_impatient() {
            match waiter {
                Waiter::Own(ticket, ..) => {
                    // It has read nothing that its client could keep.
                    self.tracking.take_mark(self.id, ticket);
                    self.complete_reply(ticket, BUSY);
                    self.unstall(ticket.conn, Stalls::JOINT);
                }
                Waiter::Ask(from, ask, _) => {
                    self.executor.holds.asked_again(from, ask.ticket.conn);
                    self.answer_busy(from, ask.ticket);
                }
                Waiter::Hold(hold) => self.answer_hold(hold.joint, LockOutcome::InScript, Lsn(0)),
            }
        }
    }

    /// Answers a request of another core that nothing can be done for it.
    pub(crate) fn answer_busy(&mut self, from: CoreId, ticket: ReplyHandle) {
        self.tracking.take_mark(from, ticket);
        self.mesh.outbox(from, Channel::Answer).put_answer(ticket, |out| out.extend_from_slice(BUSY));
    }

    /// Goes on with what came while the shard was away. Before the next one may borrow it: else, where somebody always waits for it, this
    /// would for ever.
    pub(crate) fn take_late(&mut self) {
        if std::mem::take(&mut self.transfer.is_behind) {
            self.use_shard();
        }
        for (from, note) in std::mem::take(&mut self.transfer.notes) {
            self.on_psync(from, note);
        }
        for (from, ticket, question) in std::mem::take(&mut self.transfer.questions) {
            self.on_query(from, ticket, &question);
        }
    }

    /// Runs one request on the shards that have its keys. `granted` if it was seen before that there is room for what it writes.
    pub(crate) fn run_on_lent(
        &mut self,
        request: &Request,
        loans: &mut [(CoreId, Box<TransferredShard>)],
        now: u64,
        granted: bool,
        out: &mut Vec<u8>,
    ) {
        self.executor.granted = granted;
        self.run_on_loans(request, loans, now, out);
        self.executor.granted = false;
    }

    fn run_on_loans(&mut self, request: &Request, loans: &mut [(CoreId, Box<TransferredShard>)], now: u64, out: &mut Vec<u8>) {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if command.spread == Spread::Everywhere {
            return self.run_on_all(request, loans, now, out);
        }
        let cut = cut_at_first_error(request);
        let request = cut.as_ref().unwrap_or(request);
        let portions = Portion::all(request, self.placement, self.executor.settings.db_count);
        let others = if reaches_far(request) { self.records_reached(request, &portions, loans, now) } else { Vec::new() };
        if portions.len() <= 1 && others.is_empty() {
            let owner = portions.first().map_or(loans[0].0, |portion| portion.core);
            return self.run_on_one(request, lent_by(loans, owner), now, out);
        }
        if matches!(command.spread, Spread::Sum | Spread::Gather | Spread::Read | Spread::Each) {
            let mut parts: Vec<Vec<u8>> = Vec::with_capacity(portions.len());
            for portion in &portions {
                let mut part = Vec::new();
                self.run_on_one(&portion.request(request), lent_by(loans, portion.core), now, &mut part);
                parts.push(part);
            }
            return out.extend_from_slice(&join(request, portions.iter().zip(parts.iter().map(|part| Some(&part[..])))));
        }
        if !self.executor.granted
            && let Some(why) = self.refusal_on_loans(request, &portions, loans, now)
        {
            self.executor.metrics.count_error(why);
            return out.extend_from_slice(why);
        }
        let mut records = others;
        for Portion { core, keys, .. } in &portions {
            let lent = lent_by(loans, *core);
            if lent.shard.keeps_expired() && command.flags.has(Flags::WRITE) {
                lent.with(&mut self.executor, |executor| keys.iter().for_each(|(db, key)| executor.revive(*db, key, now)));
            }
            let shard = &lent.shard;
            let record_of = |(db, key): &DbKey| {
                let record = shard.export(*db, &shard.key(key), now);
                Replacement { db: *db, key: key.clone(), record, is_kept: false }
            };
            records.extend(keys.iter().map(record_of));
        }
        let (reply, changed) = self.txn.scratch.run(&mut self.executor, &self.kernel, self.shared.key_seed, request, records, now);
        for Portion { core, .. } in &portions {
            let mine: Vec<_> = changed.iter().filter(|changed| self.placement.core_of(Slot::of(&changed.key)) == *core).cloned().collect();
            if !mine.is_empty() {
                let lent = lent_by(loans, *core);
                lent.swap(&mut self.executor);
                self.store_records(&mine, now);
                lent.swap(&mut self.executor);
                lent.has_moved = true;
            }
        }
        out.extend_from_slice(&reply);
    }

    /// Why a command may not write keys of several shards, as far as their namespace is concerned.
    fn refusal_on_loans(
        &mut self,
        request: &Request,
        portions: &[Portion],
        loans: &mut [(CoreId, Box<TransferredShard>)],
        now: u64,
    ) -> Option<&'static [u8]> {
        let placement = self.placement;
        portions.iter().find_map(|Portion { core, .. }| {
            let is_mine = |key: &[u8]| placement.core_of(Slot::of(key)) == *core;
            let look = |executor: &mut Executor| executor.refusal_of_requests(slice::from_ref(request), is_mine, now);
            lent_by(loans, *core).with(&mut self.executor, look)
        })
    }

    /// Records that a request reads beside those that it names.
    fn records_reached(
        &self,
        request: &Request,
        portions: &[Portion],
        loans: &mut [(CoreId, Box<TransferredShard>)],
        now: u64,
    ) -> Vec<Replacement> {
        let args = request.args();
        let source = self.placement.core_of(Slot::of(args.get(1)));
        let mut keys = sort::keys_by_pattern(&lent_by(loans, source).shard, args, request.db, now);
        let is_named = |key: &Vec<u8>| portions.iter().any(|portion| portion.keys.iter().any(|(_, named)| **named == **key));
        keys.retain(|key| !is_named(key));
        let mut record_of = |key: Vec<u8>| {
            let shard = &lent_by(loans, self.placement.core_of(Slot::of(&key))).shard;
            let record = shard.export(request.db, &shard.key(&key), now)?;
            Some(Replacement { db: request.db, key: key.into_boxed_slice(), record: Some(record), is_kept: false })
        };
        keys.into_iter().filter_map(&mut record_of).collect()
    }

    fn run_on_one(&mut self, request: &Request, lent: &mut TransferredShard, now: u64, out: &mut Vec<u8>) {
        let Core { executor, kernel, .. } = self;
        lent.swap(executor);
        executor.run_request(request, now, out, kernel.stamp_ns(), || kernel.stamp_ns());
        // The owner knows what its log must have before anybody may be told.
        executor.take_depends();
        lent.swap(executor);
    }

    /// Runs a command on everything, which is lent.
    fn run_on_all(&mut self, request: &Request, loans: &mut [(CoreId, Box<TransferredShard>)], now: u64, out: &mut Vec<u8>) {
        let name = COMMANDS_BY_NUMBER[usize::from(request.command)].full_name;
        let (joint, count) = (TxnId { core: self.id, number: self.txn.next_number() }, loans.len());
        let core_count = usize::from(self.placement.core_count());
        if let [(_, lent)] = loans
            && core_count > 1
        {
            // To the client, this core's keys are all that there are.
            lent.effects.set_joint(Some((joint, 1)));
            self.run_on_one(request, lent, now, out);
            lent.effects.set_joint(None);
            return self.tell_others_emptied(request);
        }
        if name == "scan" {
            let cursor = number::parse_u64(request.args().get(1)).unwrap_or(0);
            let owner = core_of_cursor(self.placement, cursor);
            let mut part = Vec::new();
            self.run_on_one(request, lent_by(loans, owner), now, &mut part);
            return pass_cursor_on(self.placement, owner, &part, &mut Reply::new(out, request.proto));
        }
        // For replicas it is one command: each core has a part of it, if there are several.
        let part = (count > 1).then_some((joint, count));
        let mut parts = Vec::with_capacity(count);
        for (_, lent) in loans {
            lent.effects.set_joint(part);
            let mut part = Vec::new();
            self.run_on_one(request, lent, now, &mut part);
            lent.effects.set_joint(None);
            parts.push((part, lent.shard.len(request.db) as u64));
        }
        let chance = self.kernel.entropy();
        join_everywhere(name, parts, request.proto, chance, &mut Reply::new(out, request.proto));
    }
}
