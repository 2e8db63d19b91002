//! Queues a connection's commands, starts `EXEC` and assembles its reply.

use super::{Multi, NEVER_QUEUED, Rest, RunningExec, Step, impatient};
use crate::exec::executor::OUT_OF_MEMORY;
use crate::memory::reserve::reserve_bytes;
use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::net::connection::{Modes, Stalls};
use crate::runtime::core::{Core, context};
use crate::txn::locks::{DbKey, Request};
use crate::txn::multi::{Outcome, Ran, Replies, ReplyTarget, Start, Transaction, exec_abort, is_script};
use crate::txn::watch::Watched;
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, Flags, Handler};
use shards::wal::Lsn;
use shards::wire::Reply;

impl<K: Kernel> Core<K> {
    /// Runs the commands that a connection has queued since `MULTI`.
    pub(crate) fn exec(&mut self, id: ConnId, request: &Request, out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, request.proto);
        let Some(conn) = self.connection(id) else { return };
        let Some(multi) = conn.multi.as_mut().filter(|multi| multi.is_open) else { return reply.error("ERR EXEC without MULTI") };
        if multi.is_spoiled {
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
            if let Some(why) = self.denial_late(id, &request) {
                steps.push(Step::Denied(why));
            } else if COMMANDS_BY_NUMBER[usize::from(request.command)].full_name == "script|load" {
                // It is answered with the engine's commands, after all scripts have run: those behind it may name what it loads.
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
        let under_way = RunningExec { transaction, steps: Some(steps) };
        self.begin_transaction(id, under_way, out);
    }

    /// Runs a transaction of a connection and answers into `out`, or sends it where it can run.
    pub(crate) fn begin_transaction(&mut self, id: ConnId, under_way: RunningExec, out: &mut Vec<u8>) {
        if self.connection(id).and_then(|conn| conn.multi.as_ref()).is_some_and(|multi| multi.scripts.owner.is_some()) {
            return self.send_follower(id, under_way.transaction);
        }
        let tracker = self.read_tracker(id);
        let ran = self.run_if_own(id, &under_way.transaction, tracker);
        let requests = &under_way.transaction.requests;
        let is_plain =
            under_way.steps.as_ref().is_some_and(|steps| steps.len() == requests.len()) && under_way.transaction.watched.is_empty();
        if ran.is_none() && is_plain && self.try_one_hop(id, requests, true) {
            return;
        }
        let has_run = matches!(&ran, Some(Ran::Through(outcome, _)) if !outcome.needs_rerun());
        if has_run {
            self.remember_ran(id, requests);
        } else if matches!(ran, Some(Ran::Partly(_))) {
            self.remember_held(id, requests);
        }

        if has_run && let Some(Ran::Through(outcome, until)) = ran {
            self.invalidate_script_reads(id, &outcome);
            self.log_slow_commands(id, &outcome);
            return self.tell_outcome(id, under_way, outcome, until, Some(out));
        }
        let owner = if ran.is_none() && under_way.steps.is_none() { self.script_owner(&requests[0]) } else { None };
        let Some(conn) = self.connection(id) else { return };
        let ticket = ReplyHandle { conn: id, sequence: conn.reserve_reply() };
        let transaction = under_way.transaction.clone();
        let multi = conn.multi.get_or_insert_default();
        (multi.under_way, multi.scripts.owner) = (Some(under_way), owner);
        self.clients.stall(id, Stalls::JOINT);
        match ran {
            Some(Ran::Partly(suspended)) => self.keep_suspended(*suspended, ReplyTarget::Home(self.id, ticket)),
            Some(Ran::Through(outcome, _)) => self.on_outcome(ticket, outcome),
            None => self.send_transaction(ticket, transaction),
        }
    }

    /// Runs a command that finds out only while it runs which keys it needs: a transaction by itself, on all shards.
    pub(crate) fn begin_far_reaching(&mut self, id: ConnId, request: Request, out: &mut Vec<u8>) {
        self.begin_transaction(id, RunningExec::alone(Transaction { requests: [request].into(), ..Transaction::default() }), out);
    }

    /// Queues a command if its connection is in a transaction, and says so. Whether it was queued, or refused to be.
    pub(crate) fn queue_in_multi(&mut self, id: ConnId, request: &Request, reply: &mut Reply<'_>) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if NEVER_QUEUED.contains(&command.full_name) || self.connection(id).is_none_or(|conn| !conn.modes.has(Modes::MULTI)) {
            return false;
        }
        let settings = self.executor.settings.clone();
        let now = self.now_ms();
        let has_room = self.executor.has_room(now);
        let Some(conn) = self.connection(id) else { return false };
        let multi = conn.multi.as_mut().expect("it was opened");
        if command.flags.has(Flags::NO_MULTI) {
            multi.is_spoiled = true;
            reply.error("ERR Command not allowed inside a transaction");
            return true;
        }
        multi.queued_bytes += request.bytes.len() + request.spans.len() * size_of::<shards::wire::Span>();
        // A full server still queues what reads or deletes, but the queue itself takes memory.
        if !has_room && (command.flags.has(Flags::DENYOOM) || multi.queued_bytes > reserve_bytes(None, settings.memory_bytes_max as usize))
        {
            (multi.is_spoiled, multi.queued, multi.queued_bytes) = (true, Vec::new(), 0);
            reply.raw(OUT_OF_MEMORY);
            return true;
        }
        if multi.queued_bytes > settings.query_bytes_max {
            (multi.is_spoiled, multi.queued, multi.queued_bytes) = (true, Vec::new(), 0);
            reply.error("ERR the transaction is larger than client-query-buffer-limit");
            return true;
        }
        if !multi.is_spoiled {
            multi.queued.push(Request { db: multi.db, ..request.clone() });
        }
        if command.name == "select"
            && let Some(db) = settings.db_meant(request.args().get(1))
        {
            multi.db = db;
        }
        reply.status("QUEUED");
        true
    }

    /// What a request is about to run of what its connection has queued: all of it if it is `EXEC`.
    pub(crate) fn queued_by(&mut self, id: ConnId, request: &Request) -> Vec<Request> {
        let is_exec = COMMANDS_BY_NUMBER[usize::from(request.command)].full_name == "exec";
        let multi = self.connection(id).and_then(|conn| conn.multi.as_ref()).filter(|multi| is_exec && !multi.is_spoiled);
        multi.map(|multi| multi.queued.clone()).unwrap_or_default()
    }

    /// A command was refused: if its connection is in a transaction, that comes to nothing.
    pub(crate) fn spoil_multi(&mut self, id: ConnId) {
        if let Some(multi) = self.connection(id).and_then(|conn| conn.multi.as_mut()) {
            multi.is_spoiled |= multi.is_open;
        }
    }

    /// `MULTI` was refused, and what follows up to `EXEC` comes to nothing too.
    pub(crate) fn begin_spoiled_multi(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else { return };
        let multi = conn.multi.get_or_insert_default();
        (multi.is_open, multi.is_spoiled) = (true, true);
        conn.modes.set(Modes::MULTI, true);
    }

    /// `EXEC` itself was refused, for what `reply` says: that is the end of the transaction, and the reply says that too.
    pub(crate) fn abort_multi(&mut self, id: ConnId, reply: &mut Vec<u8>) {
        self.forget_multi(id);
        let why = std::mem::take(reply);
        reply.extend_from_slice(b"-EXECABORT Transaction discarded because of: ");
        // As in Redis, where the general code is put in front of a reply later than this.
        reply.extend_from_slice(why.strip_prefix(b"-ERR ").unwrap_or(&why[1..]));
    }

    /// The connection has queued nothing and watches nothing any more.
    pub(crate) fn forget_multi(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else { return };
        conn.modes.set(Modes::MULTI, false);
        if let Some(multi) = conn.multi.take() {
            self.drop_multi(*multi);
        }
    }

    /// What a connection that is gone had gathered.
    pub(crate) fn drop_multi(&mut self, multi: Multi) {
        self.send_unwatch(multi.watched);
        if let Some(under_way) = multi.under_way {
            self.send_unwatch(under_way.transaction.watched.to_vec());
        }
    }

    /// Answers or reruns the connection's running transaction. Returns the next result to apply, if there is one.
    pub(super) fn apply_outcome(&mut self, ticket: ReplyHandle, outcome: Outcome) -> Option<(ReplyHandle, Outcome)> {
        let id = ticket.conn;
        self.invalidate_script_reads(id, &outcome);
        let multi = self.connection(id)?.multi.as_mut()?;
        if outcome.needs_rerun() {
            let transaction = multi.under_way.as_ref().expect("it was sent").transaction.clone();
            match outcome {
                Outcome::RerunOn(core) => self.send_transaction(ticket, Transaction { start: Start::On(core), ..transaction }),
                _ => self.send_cross_shard_multi(ticket, transaction),
            }
            return None;
        }
        let under_way = multi.under_way.take().expect("it was sent");
        if under_way.steps.is_none() {
            if let (Outcome::Done(replies), [request]) = (&outcome, &*under_way.transaction.requests)
                && is_script(request)
            {
                self.count_deferred_script(id, request, replies);
            }
            // What it watches stays. Its place among the replies knows whether its client wants to be told.
            self.complete_reply(ticket, outcome.words_alone());
            return self.advance_script_pipeline(id);
        }
        self.connection(id).expect("just seen").multi = None;
        self.audit.exec_ended(&context!(self), id, &outcome);
        // What it owes is settled by its first words; the others stand behind them.
        self.complete_reply(ticket, b"");
        self.tell_outcome(id, under_way, outcome, Lsn(0), None);
        self.end_answer(id);
        self.clients.mark_dirty(id);
        if self.connection(id).is_some_and(|conn| conn.multi.is_none()) {
            self.unstall(id, Stalls::JOINT);
        }
        None
    }

    /// Answers `EXEC`: into `out`, where nothing stands between, else behind what the connection is owed.
    fn tell_outcome(&mut self, id: ConnId, under_way: RunningExec, outcome: Outcome, until: Lsn, out: Option<&mut Vec<u8>>) {
        let RunningExec { transaction, steps } = under_way;
        self.send_unwatch(transaction.watched.to_vec());
        let Some(proto) = self.connection(id).map(|conn| conn.proto) else { return };
        let Some(steps) = steps else { return self.tell(id, outcome.words_alone(), until, out) };
        let mut words = Vec::new();
        let mut reply = Reply::new(&mut words, proto);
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
            Outcome::Busy | Outcome::Roams | Outcome::RerunOn(_) => unreachable!("then it is tried again"),
        }
        if is_whole {
            words.extend_from_slice(replies.bytes());
            return self.tell(id, &words, until, out);
        }
        self.tell(id, &words, until, None);
        let pauses = |step: &Step| matches!(step, Step::Engine(request) if COMMANDS_BY_NUMBER[usize::from(request.command)].full_name == "client|pause");
        let pending_pause = steps.iter().any(pauses).then(|| self.shared.pending_pauses.clone());
        self.tell_steps(id, Rest { steps: steps.into_iter(), replies, told: 0, until, _pending_pause: pending_pause });
    }

    /// Answers commands of `EXEC`, one after the other. Who has to wait for other cores' words keeps the others waiting: they find done what it does.
    fn tell_steps(&mut self, id: ConnId, mut rest: Rest) {
        let Some(proto) = self.connection(id).map(|conn| conn.proto) else { return };
        let mut words = Vec::new();
        while let Some(step) = rest.steps.next() {
            match step {
                Step::Denied(why) => Reply::new(&mut words, proto).error(&why),
                Step::Shard => {
                    words.extend_from_slice(rest.replies.get(rest.told));
                    rest.told += 1;
                }
                Step::Engine(request) => {
                    // Its user may be another one by now, or gone.
                    if let Some(why) = self.denial_late(id, &request) {
                        Reply::new(&mut words, proto).error(&why);
                        continue;
                    }
                    self.tell(id, &std::mem::take(&mut words), rest.until, None);
                    let (db, place) = self.connection(id).map_or((request.db, 0), |conn| (conn.db, conn.sequence_next()));
                    let mut own = Vec::new();
                    self.serve(id, Request { db, ..impatient(request) }, &mut own);
                    let until = self.executor.take_depends();
                    self.tell(id, &own, until, None);
                    if let Some(conn) = self.connection(id).filter(|conn| conn.is_owed_since(place)) {
                        conn.multi.get_or_insert_default().rest = Some(rest);
                        return;
                    }
                }
            }
        }
        self.tell(id, &words, rest.until, None);
    }

    /// Goes on with an `EXEC`, one of whose commands has been answered. Whether its connection has to wait again.
    pub(crate) fn resume_exec(&mut self, id: ConnId) -> bool {
        let Some(conn) = self.connection(id) else { return false };
        let Some(rest) = conn.multi.as_mut().and_then(|multi| multi.rest.take()) else { return false };
        conn.multi = None;
        self.tell_steps(id, rest);
        self.end_answer(id);
        self.clients.mark_dirty(id);
        self.connection(id).is_some_and(|conn| conn.multi.is_some())
    }

    /// Lets a connection hear what it was told while it was answered, unless part of the reply is still to come.
    pub(crate) fn end_answer(&mut self, id: ConnId) {
        let Some(conn) = self.connection(id) else { return };
        if conn.multi.as_ref().is_none_or(|multi| !multi.is_under_way()) {
            conn.end_answer();
        }
    }

    /// Does what is left of the `EXEC` of a connection that is about to be closed: all of it happens, whoever is there to hear of it.
    pub(crate) fn end_exec(&mut self, id: ConnId) {
        let Some(rest) = self.connection(id).and_then(|conn| conn.multi.as_mut()).and_then(|multi| multi.rest.take()) else { return };
        for step in rest.steps {
            if let Step::Engine(request) = step
                && self.denial_late(id, &request).is_none()
            {
                self.serve(id, impatient(request), &mut Vec::new());
                self.executor.take_depends();
            }
        }
    }

    /// Puts a reply behind all others, or into `out`.
    fn tell(&mut self, id: ConnId, words: &[u8], until: Lsn, out: Option<&mut Vec<u8>>) {
        if let Some(out) = out {
            self.executor.depends = until;
            return out.extend_from_slice(words);
        }
        let taken = self.executor.journal.taken();
        let Some(conn) = self.connection(id) else { return };
        if words.is_empty() || conn.modes.has(Modes::REPLY_OFF) || conn.modes.has(Modes::REPLY_SKIP) {
            return;
        }
        if conn.pending.is_empty() && until == Lsn(0) {
            return conn.output.extend_from_slice(words);
        }
        conn.queue_reply(until, words, taken);
        self.park_connection(id);
    }

    /// Watches keys of this core.
    pub(crate) fn watch_own(&mut self, keys: &[DbKey]) -> Vec<Watched> {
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

    /// These keys of this core are watched by one client less. Holds that kept them as they were end.
    pub(crate) fn leave_watched(&mut self, watched: &[Watched]) {
        watched.iter().for_each(|watched| self.watches.leave(watched));
        self.update_key_hooks();
        watched.iter().filter_map(|watched| watched.hold).for_each(|hold| self.wake_waiters(hold));
    }

    /// Tells the owners of these keys that they are watched by one client less.
    pub(crate) fn send_unwatch(&mut self, mut watched: Vec<Watched>) {
        let placement = self.placement;
        let owner = |watched: &Watched| placement.core_of(Slot::of(&watched.key.1));
        watched.sort_by_key(owner);
        while let Some(last) = watched.last() {
            let core = owner(last);
            let from = watched.partition_point(|watched| owner(watched) < core);
            let its = watched.split_off(from);
            self.send_message(core, Channel::Ask, MeshMessage::Unwatch(its));
        }
    }
}
