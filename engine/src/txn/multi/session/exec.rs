//! Queues a connection's commands, starts `EXEC` and assembles its reply.

use super::{Multi, Rest, RunningExec, Step, without_blocking};
use crate::exec::admission::shard::Demand;
use crate::exec::executor::OUT_OF_MEMORY;
use crate::memory::reserve::{reserve_bytes, write_bytes_max};
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::namespaces::rules::TOO_MUCH_MEMORY;
use crate::net::connection::{Modes, Stalls};
use crate::runtime::core::{Core, context};
use crate::txn::multi::{Outcome, Ran, Replies, ReplyTarget, Start, Transaction, exec_abort, is_script};
use crate::txn::watch::Watched;
use base::request::{DbKey, ReplyHandle, Request};
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::properties::{Action, Attribute, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Handler};
use shards::wal::Lsn;
use shards::wire::Reply;

const TOO_LARGE: &[u8] = b"-ERR the transaction is larger than client-query-buffer-limit\r\n";

impl<K: Kernel> Core<K> {
    /// Runs the commands that a connection has queued since `MULTI`.
    pub(crate) fn exec(&mut self, id: ConnId, request: &Request, out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, request.proto);
        let Some(conn) = self.connection(id) else { return };
        let Some(multi) = conn.multi.as_mut().filter(|multi| multi.is_open) else { return reply.error("ERR EXEC without MULTI") };
        if multi.is_aborted {
            self.forget_multi(id);
            return reply.error("EXECABORT Transaction discarded because of previous errors.");
        }
        let queued = std::mem::take(&mut multi.queued);
        let watched = std::mem::take(&mut multi.watched);
        conn.multi = None;
        conn.modes.set(Modes::MULTI, false);
        let is_of_shard =
            |request: &Request| matches!(COMMANDS_BY_NUMBER[usize::from(request.command)].handler, Handler::Shard(_)) || is_script(request);
        let mut requests = Vec::with_capacity(queued.len());
        let mut steps = Vec::with_capacity(queued.len());
        for request in queued {
            if let Some(why) = self.denial_at_exec(id, &request) {
                steps.push(Step::Denied(why));
            } else if properties_of(request.command).action == Action::LoadScript {
                // Its reply is built with the engine commands, after all scripts have run. Load it now, because later commands may call it.
                let _ = self.load_script(id, request.args().get(2));
                steps.push(Step::Engine(request));
            } else if is_of_shard(&request) {
                steps.push(Step::Shard);
                requests.push(request);
            } else {
                steps.push(Step::Engine(request));
            }
        }
        let node = self.connection(id).is_some_and(|conn| conn.modes.has(Modes::CLUSTER_PORT)).then_some(self.id);
        let transaction =
            Transaction { caller: self.caller(id), requests: requests.into(), watched: watched.into(), node, ..Transaction::default() };
        let running = RunningExec { transaction, steps: Some(steps) };
        self.begin_transaction(id, running, out);
    }

    /// Runs a connection's transaction and replies into `out`, or forwards it to its shards.
    pub(crate) fn begin_transaction(&mut self, id: ConnId, running: RunningExec, out: &mut Vec<u8>) {
        if self.connection(id).and_then(|conn| conn.multi.as_ref()).is_some_and(|multi| multi.scripts.owner.is_some()) {
            return self.send_pipelined_script(id, running.transaction);
        }
        let tracker = self.read_tracker(id);
        let ran = self.run_if_local(id, &running.transaction, tracker);
        let requests = &running.transaction.requests;
        let is_plain = running.steps.as_ref().is_some_and(|steps| steps.len() == requests.len()) && running.transaction.watched.is_empty();
        if ran.is_none() && is_plain && self.try_one_hop(id, requests, true) {
            return;
        }
        let has_run = matches!(&ran, Some(Ran::Through(outcome, _)) if !outcome.needs_rerun());
        if has_run {
            self.track_local_reads(id, requests);
        } else if matches!(ran, Some(Ran::Partly(_))) {
            self.remember_held(id, requests);
        }

        if has_run && let Some(Ran::Through(outcome, until)) = ran {
            self.invalidate_script_reads(id, &outcome);
            self.log_slow_commands(id, &outcome);
            return self.reply_to_exec(id, running, outcome, until, Some(out));
        }
        let owner = if ran.is_none() && running.steps.is_none() { self.script_owner(&requests[0]) } else { None };
        let Some(conn) = self.connection(id) else { return };
        let handle = ReplyHandle { conn: id, sequence: conn.reserve_reply() };
        let transaction = running.transaction.clone();
        let multi = conn.multi.get_or_insert_default();
        (multi.running, multi.scripts.owner) = (Some(running), owner);
        self.clients.stall(id, Stalls::JOINT);
        match ran {
            Some(Ran::Partly(suspended)) => self.keep_suspended(*suspended, ReplyTarget::Connection(self.id, handle)),
            Some(Ran::Through(outcome, _)) => self.on_outcome(handle, outcome),
            None => self.send_transaction(handle, transaction),
        }
    }

    /// Runs a command whose keys are known only during execution, as its own transaction on all shards.
    pub(crate) fn begin_with_undeclared_keys(&mut self, id: ConnId, request: Request, out: &mut Vec<u8>) {
        self.begin_transaction(id, RunningExec::standalone(Transaction { requests: [request].into(), ..Transaction::default() }), out);
    }

    /// Queues a command and replies, if the connection is inside `MULTI`. Returns whether the command was queued or rejected.
    pub(crate) fn queue_in_multi(&mut self, id: ConnId, request: &Request, reply: &mut Reply<'_>) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if command.properties().has(Attribute::NeverQueued) || self.connection(id).is_none_or(|conn| !conn.modes.has(Modes::MULTI)) {
            return false;
        }
        let settings = self.executor.settings.clone();
        let now = self.now_ms();
        let (has_room, has_quotas) = (self.executor.admit(Demand::Memory, now).is_ok(), self.executor.quotas.rule_writes());
        let Some(conn) = self.connection(id) else { return false };
        let multi = conn.multi.as_mut().expect("MULTI mode implies MULTI state");
        if command.flags.has(Flags::NO_MULTI) {
            multi.is_aborted = true;
            reply.error("ERR Command not allowed inside a transaction");
            return true;
        }
        multi.queued_bytes += request.bytes.len() + request.spans.len() * size_of::<shards::wire::Span>();
        let (bytes, adds_data) = (multi.queued_bytes, command.flags.has(Flags::DENYOOM));
        let refusal = if !has_room && (adds_data || bytes > reserve_bytes(None, settings.memory_bytes_max as usize)) {
            // Reads and deletions are still queued when memory is full, but the queue itself takes memory.
            Some(OUT_OF_MEMORY)
        } else if has_quotas && adds_data && settings.namespaces.get(multi.db).is_some_and(|of| bytes as u64 > write_bytes_max(of)) {
            // Once it has started, a transaction adds all its data.
            Some(TOO_MUCH_MEMORY)
        } else {
            (bytes > settings.query_bytes_max).then_some(TOO_LARGE)
        };
        if let Some(error) = refusal {
            (multi.is_aborted, multi.queued, multi.queued_bytes) = (true, Vec::new(), 0);
            reply.raw(error);
            return true;
        }
        if !multi.is_aborted {
            multi.queued.push(Request { db: multi.db, ..request.clone() });
        }
        if command.properties().action == Action::Select
            && let Some(db) = settings.db_meant(request.args().get(1))
        {
            multi.db = db;
        }
        reply.status("QUEUED");
        true
    }

    /// The queued commands that `request` is about to run: all of them for `EXEC`, otherwise none.
    pub(crate) fn queued_by(&self, id: ConnId, request: &Request) -> Vec<Request> {
        let is_exec = properties_of(request.command).action == Action::Exec;
        let multi = self.clients.get(id).and_then(|conn| conn.multi.as_ref()).filter(|multi| is_exec && !multi.is_aborted);
        multi.map(|multi| multi.queued.clone()).unwrap_or_default()
    }

    /// Makes the connection's open transaction, if any, abort at `EXEC`. Call when a command is rejected.
    pub(crate) fn mark_multi_aborted(&mut self, id: ConnId) {
        if let Some(multi) = self.connection(id).and_then(|conn| conn.multi.as_mut()) {
            multi.is_aborted |= multi.is_open;
        }
    }

    /// Call when `MULTI` itself is rejected. The commands up to `EXEC` are then discarded too.
    pub(crate) fn begin_aborted_multi(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else { return };
        let multi = conn.multi.get_or_insert_default();
        (multi.is_open, multi.is_aborted) = (true, true);
        conn.modes.set(Modes::MULTI, true);
    }

    /// Call when `EXEC` itself is rejected. Discards the transaction, and wraps the error in `reply` in an `EXECABORT`.
    pub(crate) fn abort_multi(&mut self, id: ConnId, reply: &mut Vec<u8>) {
        self.forget_multi(id);
        let why = std::mem::take(reply);
        reply.extend_from_slice(b"-EXECABORT Transaction discarded because of: ");
        // Omit the `ERR` prefix, as Redis does: it adds that only at a later stage.
        reply.extend_from_slice(why.strip_prefix(b"-ERR ").unwrap_or(&why[1..]));
    }

    /// Discards the connection's queued commands and unwatches its keys.
    pub(crate) fn forget_multi(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else { return };
        conn.modes.set(Modes::MULTI, false);
        if let Some(multi) = conn.multi.take() {
            self.drop_multi(*multi);
        }
    }

    /// Unwatches the keys of a discarded `MULTI` state.
    pub(crate) fn drop_multi(&mut self, multi: Multi) {
        self.send_unwatch(multi.watched);
        if let Some(running) = multi.running {
            self.send_unwatch(running.transaction.watched.to_vec());
        }
    }

    /// Answers or reruns the connection's running transaction. Returns the next result to apply, if there is one.
    pub(super) fn apply_outcome(&mut self, handle: ReplyHandle, outcome: Outcome) -> Option<(ReplyHandle, Outcome)> {
        let id = handle.conn;
        self.invalidate_script_reads(id, &outcome);
        let multi = self.connection(id)?.multi.as_mut()?;
        if outcome.needs_rerun() {
            let transaction = multi.running.as_ref().expect("an outcome belongs to a running transaction").transaction.clone();
            match outcome {
                Outcome::RerunOn(core) => self.send_transaction(handle, Transaction { start: Start::On(core), ..transaction }),
                _ => self.send_cross_shard_multi(handle, transaction),
            }
            return None;
        }
        let running = multi.running.take().expect("an outcome belongs to a running transaction");
        if running.steps.is_none() {
            if let (Outcome::Done(replies), [request]) = (&outcome, &*running.transaction.requests)
                && is_script(request)
            {
                self.count_deferred_script(id, request, replies);
            }
            // Watched keys stay watched. The reply slot records whether `CLIENT REPLY` suppresses the reply.
            self.complete_reply(handle, outcome.standalone_reply());
            return self.advance_script_pipeline(id);
        }
        self.connection(id).expect("checked above").multi = None;
        self.audit.exec_ended(&context!(self), id, &outcome);
        // Complete the reserved slot with no bytes. The reply is queued behind it.
        self.complete_reply(handle, b"");
        self.reply_to_exec(id, running, outcome, Lsn(0), None);
        self.end_reply(id);
        self.clients.mark_dirty(id);
        if self.connection(id).is_some_and(|conn| conn.multi.is_none()) {
            self.unstall(id, Stalls::JOINT);
        }
        None
    }

    /// Replies to `EXEC`: into `out` if given, otherwise behind the connection's pending replies.
    fn reply_to_exec(&mut self, id: ConnId, running: RunningExec, outcome: Outcome, until: Lsn, out: Option<&mut Vec<u8>>) {
        let RunningExec { transaction, steps } = running;
        self.send_unwatch(transaction.watched.to_vec());
        let Some(proto) = self.connection(id).map(|conn| conn.proto) else { return };
        let Some(steps) = steps else { return self.emit_reply(id, outcome.standalone_reply(), until, out) };
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, proto);
        let mut replies = Replies::default();
        let has_run = matches!(outcome, Outcome::Done(_));
        let is_whole = !has_run || steps.iter().all(|step| matches!(step, Step::Shard));
        if !is_whole {
            self.audit.exec_ended(&context!(self), id, &outcome);
        }
        match outcome {
            Outcome::Changed => reply.null_array(),
            Outcome::Refused(error) => exec_abort(error, &mut reply),
            Outcome::Done(done) => {
                reply.array(steps.len());
                replies = done;
            }
            Outcome::Busy | Outcome::Roams | Outcome::RerunOn(_) => unreachable!("the caller reruns these outcomes"),
        }
        if is_whole {
            bytes.extend_from_slice(replies.bytes());
            return self.emit_reply(id, &bytes, until, out);
        }
        self.emit_reply(id, &bytes, until, None);
        let pauses = |step: &Step| matches!(step, Step::Engine(request) if properties_of(request.command).action == Action::Pause);
        let pending_pause = steps.iter().any(pauses).then(|| self.shared.pending_pauses.clone());
        self.reply_to_steps(id, Rest { steps: steps.into_iter(), replies, emitted: 0, until, _pending_pause: pending_pause });
    }

    /// Replies to the commands of an `EXEC` in order. One that waits for other cores delays the rest, so that they see its effects.
    fn reply_to_steps(&mut self, id: ConnId, mut rest: Rest) {
        let Some(proto) = self.connection(id).map(|conn| conn.proto) else { return };
        let mut bytes = Vec::new();
        while let Some(step) = rest.steps.next() {
            match step {
                Step::Denied(why) => Reply::new(&mut bytes, proto).error(&why),
                Step::Shard => {
                    bytes.extend_from_slice(rest.replies.get(rest.emitted));
                    rest.emitted += 1;
                }
                Step::Engine(request) => {
                    // The user may have been changed or deleted by now.
                    if let Some(why) = self.denial_at_exec(id, &request) {
                        Reply::new(&mut bytes, proto).error(&why);
                        continue;
                    }
                    self.emit_reply(id, &std::mem::take(&mut bytes), rest.until, None);
                    let (db, sequence) = self.connection(id).map_or((request.db, 0), |conn| (conn.db, conn.sequence_next()));
                    let mut own = Vec::new();
                    self.serve(id, Request { db, ..without_blocking(request) }, &mut own);
                    let until = self.executor.take_depends();
                    self.emit_reply(id, &own, until, None);
                    if let Some(conn) = self.connection(id).filter(|conn| conn.is_owed_since(sequence)) {
                        conn.multi.get_or_insert_default().rest = Some(rest);
                        return;
                    }
                }
            }
        }
        self.emit_reply(id, &bytes, rest.until, None);
    }

    /// Resumes an `EXEC` after one of its commands has been answered. Returns whether the connection must wait again.
    pub(crate) fn resume_exec(&mut self, id: ConnId) -> bool {
        let Some(conn) = self.connection(id) else { return false };
        let Some(rest) = conn.multi.as_mut().and_then(|multi| multi.rest.take()) else { return false };
        conn.multi = None;
        self.reply_to_steps(id, rest);
        self.end_reply(id);
        self.clients.mark_dirty(id);
        self.connection(id).is_some_and(|conn| conn.multi.is_some())
    }

    /// Releases the push messages held back during a reply, unless part of the reply is still to come.
    pub(crate) fn end_reply(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else { return };
        if conn.multi.as_ref().is_none_or(|multi| !multi.is_running()) {
            conn.end_reply();
        }
    }

    /// Runs the rest of a closing connection's `EXEC`. All its commands take effect, although their replies are discarded.
    pub(crate) fn end_exec(&mut self, id: ConnId) {
        let Some(rest) = self.connection(id).and_then(|conn| conn.multi.as_mut()).and_then(|multi| multi.rest.take()) else { return };
        for step in rest.steps {
            if let Step::Engine(request) = step
                && self.denial_at_exec(id, &request).is_none()
            {
                self.serve(id, without_blocking(request), &mut Vec::new());
                self.executor.take_depends();
            }
        }
    }

    /// Writes a reply into `out` if given, otherwise queues it behind the pending ones.
    fn emit_reply(&mut self, id: ConnId, bytes: &[u8], until: Lsn, out: Option<&mut Vec<u8>>) {
        if let Some(out) = out {
            self.executor.depends = until;
            return out.extend_from_slice(bytes);
        }
        let taken = self.executor.journal.taken();
        let Some(conn) = self.connection(id) else { return };
        if bytes.is_empty() || conn.modes.has(Modes::REPLY_OFF) || conn.modes.has(Modes::REPLY_SKIP) {
            return;
        }
        if conn.pending.is_empty() && until == Lsn(0) {
            return conn.output.extend_from_slice(bytes);
        }
        conn.queue_reply(until, bytes, taken);
        self.park_connection(id);
    }

    /// Watches keys of this core.
    pub(crate) fn watch_local_keys(&mut self, keys: &[DbKey]) -> Vec<Watched> {
        let now = self.now_ms();
        let Core { watches, executor, .. } = self;
        let watched = keys.iter().map(|key| watches.watch(&executor.shard, key.clone(), now)).collect();
        self.update_key_hooks();
        watched
    }

    /// Adds keys to those that a connection watches.
    pub(crate) fn note_watched(&mut self, id: ConnId, watched: Vec<Watched>) {
        match self.connection(id) {
            Some(conn) => conn.multi.get_or_insert_default().watched.extend(watched),
            None => self.send_unwatch(watched),
        }
    }

    /// Removes one watcher from each of these local keys, and releases the locks held for those watches.
    pub(crate) fn release_watches(&mut self, watched: &[Watched]) {
        watched.iter().for_each(|watched| self.watches.leave(watched));
        self.update_key_hooks();
        watched.iter().filter_map(|watched| watched.hold).for_each(|hold| self.wake_waiters(hold));
    }

    /// Asks the owners of these keys to remove one watcher from each.
    pub(crate) fn send_unwatch(&mut self, mut watched: Vec<Watched>) {
        let placement = self.placement;
        let owner = |watched: &Watched| placement.core_of(Slot::of(&watched.key.1));
        watched.sort_by_key(owner);
        while let Some(last) = watched.last() {
            let core = owner(last);
            let from = watched.partition_point(|watched| owner(watched) < core);
            let owned = watched.split_off(from);
            self.send_message(core, Channel::Ask, MeshMessage::Unwatch(owned));
        }
    }
}
