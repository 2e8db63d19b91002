//! Starts `EXEC` and assembles its reply.

use super::pipeline::script_owner;
use super::{Rest, RunningExec, Step};
use crate::net::connection::{Connection, Modes, Stalls};
use crate::runtime::core::{Core, context};
use crate::txn::multi::outcome::Outcome;
use crate::txn::multi::{Ran, Replies, Start, Transaction, exec_abort, is_script};
use base::request::{ReplyHandle, Request};
use netio::{ConnId, Kernel};
use shards::command::properties::{Action, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Handler};
use shards::number;
use shards::wal::Lsn;
use wire::Reply;

impl<K: Kernel> Core<K> {
    /// Runs the commands that a connection has queued since `MULTI`.
    pub(crate) fn exec(&mut self, id: ConnId, request: &Request, out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, request.proto);
        let Some(conn) = self.connection(id) else {
            return;
        };
        let Some(multi) = conn.multi.as_mut().filter(|multi| multi.is_open) else {
            return reply.error("ERR EXEC without MULTI");
        };
        if multi.is_aborted {
            self.forget_multi(id);
            return reply.error("EXECABORT Transaction discarded because of previous errors.");
        }
        let queued = std::mem::take(&mut multi.queued);
        let watched = std::mem::take(&mut multi.watched);
        conn.multi = None;
        conn.modes.set(Modes::MULTI, false);
        let runs_on_shard = |request: &Request| {
            matches!(
                COMMANDS_BY_NUMBER[usize::from(request.command)].handler,
                Handler::Shard(_)
            ) || is_script(request)
        };
        let mut requests = Vec::with_capacity(queued.len());
        let mut steps = Vec::with_capacity(queued.len());
        for request in queued {
            if let Some(why) = self.sessions().denial_at_exec(id, &request) {
                steps.push(Step::Denied(why));
            } else if properties_of(request.command).action == Action::LoadScript {
                // Its reply is built with the engine commands, after all scripts have run. Load it
                // now, because later commands may call it.
                let _ = self.load_script(id, request.args().get(2));
                steps.push(Step::Engine(request));
            } else if runs_on_shard(&request) {
                steps.push(Step::Shard);
                requests.push(request);
            } else {
                steps.push(Step::Engine(request));
            }
        }
        let node = self
            .connection(id)
            .is_some_and(|conn| conn.modes.has(Modes::CLUSTER_PORT))
            .then_some(self.id);
        let transaction = Transaction {
            caller: self.sessions().caller(id),
            requests: requests.into(),
            watched: watched.into(),
            node,
            ..Transaction::default()
        };
        let running = RunningExec {
            transaction,
            steps: Some(steps),
        };
        self.begin_transaction(id, running, out);
    }

    /// Runs a connection's transaction and replies into `out`, or forwards it to its shards.
    pub(crate) fn begin_transaction(
        &mut self,
        id: ConnId,
        running: RunningExec,
        out: &mut Vec<u8>,
    ) {
        // Earlier scripts of this connection are in flight, and this one follows them.
        let has_script_pipeline = |conn: &&mut Connection| {
            let multi = conn.multi.as_ref();
            multi.is_some_and(|multi| multi.scripts.is_open())
        };
        if let Some(conn) = self.connection(id).filter(has_script_pipeline) {
            let handle = ReplyHandle {
                conn: id,
                sequence: conn.reserve_reply(),
            };
            let scripts = &mut conn.multi.get_or_insert_default().scripts;
            let sent = scripts.push(handle, running.transaction);
            return match scripts.round.clone() {
                Some(cores) => self.txn.queue_script(cores, handle, sent),
                None => self.send_transaction(handle, sent),
            };
        }
        let tracker = self.clients.read_tracker(self.id, id);
        let is_local = self.runs_directly(id)
            && running
                .transaction
                .is_local(self.id, self.placement, &self.executor);
        let ran = if is_local {
            Some(self.run_transaction(&running.transaction, tracker))
        } else {
            None
        };
        let requests = &running.transaction.requests;
        // An `EXEC` of only shard commands, without watched keys, may need no locks.
        let is_plain = running
            .steps
            .as_ref()
            .is_some_and(|steps| steps.len() == requests.len())
            && running.transaction.watched.is_empty();
        if ran.is_none() && is_plain && self.try_one_hop(id, requests, &[], true) {
            return;
        }
        let has_run = matches!(&ran, Some(Ran::Finished(outcome, _)) if !outcome.needs_rerun());
        let is_tracking = self.clients.tracking(id).is_some();
        if is_tracking && has_run {
            self.with_pubsub(|pubsub| pubsub.track_local_reads(id, requests));
        } else if is_tracking && matches!(ran, Some(Ran::Yielded(_))) {
            self.with_pubsub(|pubsub| pubsub.remember_held(id, requests));
        }

        if has_run && let Some(Ran::Finished(outcome, until)) = ran {
            self.invalidate_script_reads(id, &outcome);
            self.executor
                .log_slow_commands(&self.kernel, &self.clients, id, &outcome);
            return self.reply_to_exec(id, running, outcome, until, Some(out));
        }
        // The result comes later. A forwarded script lets further ones for its shard follow it.
        let owner = if ran.is_none() && running.steps.is_none() {
            script_owner(&requests[0], self.placement)
        } else {
            None
        };
        let Some(conn) = self.connection(id) else {
            return;
        };
        let handle = ReplyHandle {
            conn: id,
            sequence: conn.reserve_reply(),
        };
        let transaction = running.transaction.clone();
        let multi = conn.multi.get_or_insert_default();
        multi.running = Some(running);
        multi.scripts.owner = owner;
        self.clients.stall(id, Stalls::JOINT);
        match ran {
            Some(Ran::Yielded(yielded)) => {
                let suspended = yielded.replying_to(self.id, handle);
                self.txn.keep_suspended(suspended, &self.shared);
            }
            Some(Ran::Finished(outcome, _)) => self.on_outcome(handle, outcome),
            None => self.send_transaction(handle, transaction),
        }
    }

    /// Answers or reruns the connection's running transaction. Returns the next result to apply, if
    /// there is one.
    pub(super) fn apply_outcome(
        &mut self,
        handle: ReplyHandle,
        outcome: Outcome,
    ) -> Option<(ReplyHandle, Outcome)> {
        let id = handle.conn;
        self.invalidate_script_reads(id, &outcome);
        let multi = self.connection(id)?.multi.as_mut()?;
        if outcome.needs_rerun() {
            let transaction = multi
                .running
                .as_ref()
                .expect("an outcome belongs to a running transaction")
                .transaction
                .clone();
            match outcome {
                Outcome::RerunOn(core) => self.send_transaction(
                    handle,
                    Transaction {
                        start: Start::On(core),
                        ..transaction
                    },
                ),
                Outcome::RerunWith(needed) => {
                    self.begin_cross_shard_multi(handle, transaction, needed)
                }
                _ => unreachable!("no other outcome needs a rerun"),
            }
            return None;
        }
        let running = multi
            .running
            .take()
            .expect("an outcome belongs to a running transaction");
        if running.steps.is_none() {
            if let (Outcome::Done(replies), [request]) = (&outcome, &*running.transaction.requests)
                && is_script(request)
            {
                self.sessions().count_deferred_script(id, request, replies);
            }
            // Watched keys stay watched. The reply slot records whether `CLIENT REPLY` suppresses
            // the reply.
            self.complete_reply(handle, outcome.standalone_reply());
            return self.advance_script_pipeline(id);
        }
        self.connection(id).expect("checked above").multi = None;
        self.audit.exec_ended(&context!(self), id, &outcome);
        // Complete the reserved slot with no bytes. The reply is queued behind it.
        self.complete_reply(handle, b"");
        self.reply_to_exec(id, running, outcome, Lsn(0), None);
        self.clients.end_reply(id);
        self.clients.mark_dirty(id);
        if self.connection(id).is_some_and(|conn| conn.multi.is_none()) {
            self.unstall(id, Stalls::JOINT);
        }
        None
    }

    /// Replies to `EXEC`: into `out` if given, otherwise behind the connection's pending replies.
    fn reply_to_exec(
        &mut self,
        id: ConnId,
        running: RunningExec,
        outcome: Outcome,
        until: Lsn,
        out: Option<&mut Vec<u8>>,
    ) {
        let RunningExec { transaction, steps } = running;
        self.send_unwatch(transaction.watched.to_vec());
        let Some(proto) = self.connection(id).map(|conn| conn.proto) else {
            return;
        };
        let Some(steps) = steps else {
            return self.emit_reply(id, outcome.standalone_reply(), until, out);
        };
        let mut bytes = Vec::new();
        let mut reply = Reply::new(&mut bytes, proto);
        let mut replies = Replies::default();
        let has_run = matches!(outcome, Outcome::Done(_));
        // Without engine commands or denials, the reply is complete already.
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
            Outcome::RerunWith(_) | Outcome::RerunOn(_) => {
                unreachable!("the caller reruns these outcomes")
            }
        }
        if is_whole {
            bytes.extend_from_slice(replies.bytes());
            return self.emit_reply(id, &bytes, until, out);
        }
        // Only the header waits for the commit. The rest queues behind it, and may be built after
        // that commit has been announced.
        self.emit_reply(id, &bytes, until, None);
        let pauses = |step: &Step| {
            matches!(
                step,
                Step::Engine(request) if properties_of(request.command).action == Action::Pause
            )
        };
        let pending_pause = steps
            .iter()
            .any(pauses)
            .then(|| self.shared.pending_pauses.clone());
        self.reply_to_steps(
            id,
            Rest {
                steps: steps.into_iter(),
                replies,
                emitted: 0,
                _pending_pause: pending_pause,
            },
        );
    }

    /// Replies to the commands of an `EXEC` in order. One that waits for other cores delays the
    /// rest, so that they see its effects.
    fn reply_to_steps(&mut self, id: ConnId, mut rest: Rest) {
        let Some(proto) = self.connection(id).map(|conn| conn.proto) else {
            return;
        };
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
                    if let Some(why) = self.sessions().denial_at_exec(id, &request) {
                        Reply::new(&mut bytes, proto).error(&why);
                        continue;
                    }
                    self.emit_reply(id, &std::mem::take(&mut bytes), Lsn(0), None);
                    let (db, sequence) = self
                        .connection(id)
                        .map_or((request.db, 0), |conn| (conn.db, conn.sequence_next()));
                    let mut own = Vec::new();
                    self.serve(
                        id,
                        Request {
                            db,
                            ..without_blocking(request)
                        },
                        &mut own,
                    );
                    let until = self.executor.take_depends();
                    self.emit_reply(id, &own, until, None);
                    if let Some(conn) = self
                        .connection(id)
                        .filter(|conn| conn.is_owed_since(sequence))
                    {
                        conn.multi.get_or_insert_default().rest = Some(rest);
                        return;
                    }
                }
            }
        }
        self.emit_reply(id, &bytes, Lsn(0), None);
    }

    /// Resumes an `EXEC` after one of its commands has been answered. Returns whether the
    /// connection must wait again.
    pub(crate) fn resume_exec(&mut self, id: ConnId) -> bool {
        let Some(conn) = self.connection(id) else {
            return false;
        };
        let Some(rest) = conn.multi.as_mut().and_then(|multi| multi.rest.take()) else {
            return false;
        };
        conn.multi = None;
        self.reply_to_steps(id, rest);
        self.clients.end_reply(id);
        self.clients.mark_dirty(id);
        self.connection(id).is_some_and(|conn| conn.multi.is_some())
    }

    /// Runs the rest of a closing connection's `EXEC`. All its commands take effect, although their
    /// replies are discarded.
    pub(crate) fn end_exec(&mut self, id: ConnId) {
        let Some(rest) = self
            .connection(id)
            .and_then(|conn| conn.multi.as_mut())
            .and_then(|multi| multi.rest.take())
        else {
            return;
        };
        for step in rest.steps {
            if let Step::Engine(request) = step
                && self.sessions().denial_at_exec(id, &request).is_none()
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
        let Some(conn) = self.connection(id) else {
            return;
        };
        if bytes.is_empty() || conn.modes.has(Modes::REPLY_OFF) || conn.modes.has(Modes::REPLY_SKIP)
        {
            return;
        }
        if conn.pending.is_empty() && until == Lsn(0) {
            return conn.output.extend_from_slice(bytes);
        }
        conn.queue_reply(until, bytes, taken);
        self.queue_for_commit(id);
    }
}

/// Inside a transaction, `WAIT` and `WAITAOF` must not block. Sets their timeout to 1 ms, so that
/// they report the current state.
fn without_blocking(request: Request) -> Request {
    let args = request.args();
    let last = request.args().len() - 1;
    let waits = properties_of(request.command).action == Action::Wait;
    if !waits || number::parse_i64(args.get(last)).is_none_or(|ms| ms < 0) {
        return request;
    }
    Request::of(
        request.command,
        request.db,
        request.proto,
        args.iter_from(0).take(last).chain([&b"1"[..]]),
    )
}
