//! Receives message batches: runs the requests that cores have forwarded to this shard, and
//! delivers the replies to this core's.

use crate::exec::blocking::may_wait;
use crate::exec::commit_queue::{CommitQueue, CommitWaiter};
use crate::exec::executor::fused::{Streak, append_value};
use crate::exec::executor::{Executor, first_key};
use crate::exec::reply_burst::{BURST_TOO_LARGE, BurstTotal, ReplyBurst};
use crate::mesh::channels::Channel;
use crate::mesh::message::{CoreMessage, MessageBatch};
use crate::net::connection::{LARGE_REPLY_BYTES, Stalls};
use crate::runtime::core::Core;
use crate::shared_state::SharedState;
use crate::txn::shard_transfer::BUSY;
use crate::txn::task::ShardTask;
use crate::txn::task::named_keys;
use base::mesh::batch::Attachment;
use base::mesh::direct_reply::SocketOffer;
use base::request::{Departure, ForwardedRequest, Job, ReplyHandle};
use base::slot_map::CoreId;
use netio::Kernel;
use persistence::commit::CommitLog;
use shards::Key;
use shards::command::fused::{Fused, SharedBytes};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use shards::shard::HashedKey;
use shards::wal::Lsn;
use telemetry::request_trace::TraceSample;
use wire::Args;

/// The capacity that the list of keys to prefetch keeps between batches.
const HASHED_KEYS_RETAINED: usize = 4096;

/// State that is kept between batches.
#[derive(Default)]
pub(crate) struct ForwardingBuffers {
    /// The replies to requests that this core has queued for itself.
    local_replies: MessageBatch,
    /// The keys to prefetch.
    hashed_keys: Vec<HashedKey>,
    pub(super) burst: ReplyBurst,
    pub(crate) burst_total: BurstTotal,
}

/// A position in the forwarded requests of one batch.
struct Cursor<'a, 'c> {
    batch: &'a MessageBatch,
    /// The current request, the one before it, and the messages that follow.
    request: &'a ForwardedRequest,
    previous: ReplyHandle,
    following: &'a [CoreMessage],
    replies: &'c mut Vec<CoreMessage>,
    commit_queue: &'c mut CommitQueue,
    /// The core of the connections, unless it is this one.
    remote: Option<CoreId>,
    now: u64,
}

impl<'a> Cursor<'a, '_> {
    #[inline(always)]
    fn job(&self) -> Job<'a> {
        let &ForwardedRequest {
            command,
            proto,
            db,
            no_touch,
            hash,
            slot,
            ..
        } = self.request;
        let args = self.batch.args(self.request);
        Job {
            command,
            args,
            key: Key {
                bytes: args.get(1),
                hash,
                slot,
            },
            db,
            proto,
            now: self.now,
            no_touch,
        }
    }

    /// Sends the reply `out[from..]`, now or once it is committed.
    #[inline(always)]
    fn send_reply(
        &mut self,
        handle: ReplyHandle,
        executor: &mut Executor,
        out: &mut Vec<u8>,
        from: usize,
    ) {
        if executor.depends == Lsn(0) {
            return self.replies.push(CoreMessage::Reply {
                handle,
                reply: from as u32..out.len() as u32,
            });
        }
        let until = executor.take_depends();
        let reply = out[from..].to_vec();
        out.truncate(from);
        let waiter = match self.remote {
            Some(core) => CommitWaiter::Answer(core, handle, reply),
            None => CommitWaiter::Reply(handle, reply),
        };
        self.commit_queue
            .enqueue(&mut executor.journal, until, waiter);
    }
}

impl<'a> Streak<'a> for Cursor<'a, '_> {
    #[inline(always)]
    fn advance(&mut self, _: &Executor) -> Option<Job<'a>> {
        let (CoreMessage::Request(next), following) = self.following.split_first()? else {
            return None;
        };
        if next.command != self.request.command || next.no_touch {
            return None;
        }
        self.previous = self.request.ticket;
        self.request = next;
        self.following = following;
        Some(self.job())
    }

    fn hashed_keys(&self) -> Option<&[HashedKey]> {
        None
    }

    #[inline(always)]
    fn replied(&mut self, executor: &mut Executor, out: &mut Vec<u8>, from: usize) {
        self.send_reply(self.previous, executor, out, from);
    }
}

impl<K: Kernel> Core<K> {
    /// Handles responses from other cores.
    #[inline]
    pub(crate) fn poll_responses(&mut self) {
        while let Some((from, mut batch)) = self.mesh.next_responses() {
            self.poll_pushes();
            let messages = self.receive_responses(from, &mut batch);
            self.mesh.keep_spare(batch, messages);
        }
    }

    /// Handles the messages of a response batch, and returns their emptied list.
    #[inline(never)]
    fn receive_responses(&mut self, from: CoreId, batch: &mut MessageBatch) -> Vec<CoreMessage> {
        let mut messages = batch.take_messages();
        let mut at = 0;
        while let Some(message) = messages.get_mut(at) {
            at += 1;
            let CoreMessage::Reply {
                mut handle,
                ref reply,
            } = *message
            else {
                self.on_message(
                    from,
                    std::mem::replace(message, CoreMessage::Taken),
                    Some(batch),
                );
                continue;
            };
            if batch.has_attachments()
                && let Some(Attachment { bytes, .. }) = batch.take_attachment(handle)
            {
                self.complete_shared_reply(handle, batch.bytes(reply), bytes);
                continue;
            }
            let mut reply = batch.bytes(reply);
            let committed = self.executor.journal.committed();
            let is_plain = self.audit.is_empty()
                && self.traces.is_empty()
                && !batch.has_attachments()
                && reply.len() <= LARGE_REPLY_BYTES;
            let Some(conn) = self
                .clients
                .get_mut(handle.conn)
                .filter(|conn| is_plain && !conn.stalls.has(Stalls::WAIT))
            else {
                self.complete_reply(handle, reply);
                continue;
            };
            conn.settle_reply(handle.sequence, reply, committed);
            let id = handle.conn;
            let following = messages[at..].iter().map_while(|message| match message {
                CoreMessage::Reply { handle, reply } if handle.conn == id => {
                    Some((handle.sequence, batch.bytes(reply)))
                }
                _ => None,
            });
            let settled = conn.settle_in_order(following, committed);
            at += settled;
            if settled > 0
                && let CoreMessage::Reply {
                    handle: last,
                    reply: range,
                } = &messages[at - 1]
            {
                handle = *last;
                reply = batch.bytes(range);
            }
            while let Some(CoreMessage::Reply {
                handle: next,
                reply: range,
            }) = messages.get(at)
                && next.conn == handle.conn
                && range.len() <= LARGE_REPLY_BYTES
            {
                handle = *next;
                reply = batch.bytes(range);
                at += 1;
                conn.settle_reply(handle.sequence, reply, committed);
            }
            self.after_replies(handle, reply);
        }
        clear_plain(&mut messages);
        messages
    }

    /// Completes the reply that consists of `header`, a large value and a line ending.
    #[cold]
    fn complete_shared_reply(&mut self, handle: ReplyHandle, header: &[u8], value: SharedBytes) {
        let is_audited = !self.audit.is_empty();
        let Some(conn) = self.connection(handle.conn) else {
            return self.complete_reply(handle, b"");
        };
        if conn.may_share_reply(handle.sequence) && !is_audited {
            conn.begin_shared_reply(handle.sequence, header.to_vec(), value);
            return self.complete_reply(handle, b"\r\n");
        }
        // Only `GET` shares its value, so failing here changes nothing.
        if self.is_burst_exhausted(self.id, handle.conn)
            || self
                .forwarding
                .burst_total
                .refuses(value.len(), self.iteration_start_ns)
        {
            self.executor.metrics.count_error(BURST_TOO_LARGE);
            return self.complete_reply(handle, BURST_TOO_LARGE);
        }
        let mut reply = header.to_vec();
        append_value(&mut reply, &value);
        self.count_reply(self.id, handle.conn, reply.len());
        self.complete_reply(handle, &reply);
    }

    /// Executes request batches in the global order, while there is capacity for the responses.
    #[inline(always)]
    pub(crate) fn poll_requests(&mut self) {
        if self.mesh.find_backlog().is_some() || self.executor.holds.needs_retry() {
            self.run_backlog();
        } else {
            self.follow_request_order();
        }
    }

    #[inline(never)]
    fn run_backlog(&mut self) {
        loop {
            self.retry_waiters();
            self.follow_request_order();
            if !accepts_requests(&self.executor, &self.commit_queue, &self.shared) {
                return;
            }
            let Some((from, batch)) = self.mesh.next_requests() else {
                return;
            };
            self.poll_pushes();
            // The sender may have seen recovery finish before this core did.
            self.poll_recovery();
            self.run_request_batch(from, batch);
        }
    }

    #[inline(never)]
    fn run_request_batch(&mut self, from: CoreId, mut batch: MessageBatch) {
        // One request's end time is the next one's start time.
        let mut stamp_ns = Some(self.kernel.stamp_ns());
        if let Some(Departure { sent_ns, .. }) = batch
            .departure
            .filter(|_| from != self.id && self.executor.settings.latency_tracking)
        {
            self.executor
                .metrics
                .lane
                .record(stamp_ns.unwrap_or(0).saturating_sub(sent_ns));
        }
        let mut messages = batch.take_messages();
        // The replies to other requests would wake the sender anyway.
        let offer = batch.take_socket().filter(|_| messages.len() == 1);
        if !matches!(messages[..], [CoreMessage::Request(_)]) {
            self.prefetch_messages(&messages);
        }
        let mut at = 0;
        while at < messages.len() {
            let CoreMessage::Request(request) = &messages[at] else {
                self.on_message(
                    from,
                    std::mem::replace(&mut messages[at], CoreMessage::Taken),
                    Some(&batch),
                );
                at += 1;
                stamp_ns = None;
                continue;
            };
            let started_ns = stamp_ns.unwrap_or_else(|| self.kernel.stamp_ns());
            if let Some(fused) = Fused::numbered(request.command)
                && self.may_fuse_forwarded(fused, request, &batch)
                && !self.is_burst_exhausted(from, request.ticket.conn)
            {
                let following = &messages[at + 1..];
                let (left, ended_ns) = self.run_forwarded_streak(
                    (from, offer.as_deref()),
                    &batch,
                    (fused, request),
                    following,
                    started_ns,
                );
                at = messages.len() - left;
                stamp_ns = ended_ns;
                continue;
            }
            self.timers.end_quiet();
            stamp_ns = match batch.take_attachment(request.ticket) {
                Some(Attachment { bytes, offer, .. }) => {
                    // A request that has to wait copies its arguments, so its offer must not stay
                    // with the shard.
                    let runs_now = self.executor.holds.is_empty() && self.transfer.is_available();
                    if runs_now {
                        self.executor.shard.offer_buffer(offer);
                    }
                    let ended_ns = self.on_request(
                        from,
                        request,
                        Args::new(&bytes, batch.spans(request)),
                        batch.departure,
                        started_ns,
                    );
                    if runs_now {
                        self.executor.shard.offer_buffer(None);
                    }
                    ended_ns
                }
                None => self.on_request(
                    from,
                    request,
                    batch.args(request),
                    batch.departure,
                    started_ns,
                ),
            };
            at += 1;
        }
        clear_plain(&mut messages);
        if offer.is_some() {
            self.mesh.return_batch(from, batch, messages)
        } else {
            self.mesh.keep_spare(batch, messages)
        }
    }

    /// Prefetches the buckets and records of the keys in a batch.
    fn prefetch_messages(&mut self, messages: &[CoreMessage]) {
        let keys = &mut self.forwarding.hashed_keys;
        for message in messages {
            match message {
                &CoreMessage::Request(ForwardedRequest { hash, slot, db, .. }) => {
                    keys.push(HashedKey { hash, slot, db })
                }
                CoreMessage::Part(txn) => txn
                    .plan
                    .hashed_keys_on(self.id)
                    .for_each(|part| keys.extend_from_slice(part)),
                _ => {}
            }
        }
        self.executor.shard.prefetch_keys(keys);
        keys.clear();
        keys.shrink_to(HASHED_KEYS_RETAINED);
    }

    /// Whether a forwarded request may take the fused path, which checks none of these conditions.
    #[inline]
    fn may_fuse_forwarded(
        &self,
        fused: &Fused,
        request: &ForwardedRequest,
        batch: &MessageBatch,
    ) -> bool {
        let executor = &self.executor;
        // Notifications must enter the commit queue before the reply does.
        let has_logged_hooks = executor.shard.notes_touched() && executor.journal.is_on();
        executor.may_fuse(fused)
            && executor.holds.is_empty()
            && !(request.no_touch || executor.notices_next || has_logged_hooks)
            && !(batch.has_attachments() || self.transfer.is_busy() || self.tracking.has_marks())
    }

    /// Runs a fused request and some of the `following` messages. Returns how many of those are
    /// left, and the time if it is known.
    fn run_forwarded_streak(
        &mut self,
        (from, offer): (CoreId, Option<&SocketOffer>),
        batch: &MessageBatch,
        (fused, request): (&Fused, &ForwardedRequest),
        following: &[CoreMessage],
        started_ns: u64,
    ) -> (usize, Option<u64>) {
        let Core {
            kernel,
            executor,
            mesh,
            commit_queue,
            forwarding,
            tracking,
            id,
            now,
            iteration_start_ns,
            ..
        } = self;
        let remote = Some(from).filter(|from| from != id);
        let outbox = if remote.is_some() {
            mesh.outbox(from, Channel::RESPONSES)
        } else {
            &mut forwarding.local_replies
        };
        let (out, replies) = outbox.replies_mut();
        let mut cursor = Cursor {
            batch,
            request,
            previous: request.ticket,
            following,
            replies,
            commit_queue,
            remote,
            now: now.wall.0,
        };
        executor.noticed = None;
        let end = executor.run_streak(
            (fused, cursor.job()),
            &mut cursor,
            out,
            true,
            (started_ns, || kernel.stamp_ns()),
        );

        // The streak has stopped at a request that awaits its data. The replies before it are
        // complete, and it joins the wait queue.
        if end.is_deferred {
            let request = cursor.request;
            let left = cursor.following.len();
            if remote.is_none() {
                self.deliver_local_replies();
            }
            self.timers.end_quiet();
            return (
                left,
                self.on_request(
                    from,
                    request,
                    batch.args(request),
                    batch.departure,
                    end.ended_ns,
                ),
            );
        }
        let handle = cursor.request.ticket;
        let left = cursor.following.len();
        let until = executor.depends;
        let sample = executor.noticed.take();
        let has_hooks = executor.shard.has_touched();
        forwarding.burst_total.limit(
            request.command,
            out,
            end.from,
            *iteration_start_ns,
            &mut executor.metrics,
        );
        // Nothing else may have to precede or follow a direct reply.
        let is_plain = || {
            until == Lsn(0)
                // The connection may have to translate an error.
                && out.get(end.from) != Some(&b'-')
                && end.value.is_none()
                && sample.is_none()
                && !has_hooks
                && !tracking.has_pending_broadcasts()
        };
        if let Some(offer) = offer.filter(|offer| offer.handle == handle && is_plain()) {
            let Some(rest) = offer.send(kernel, &out[end.from..]) else {
                out.truncate(end.from);
                mesh.skip_if_empty(from);
                return (left, None);
            };
            out.drain(end.from..out.len() - rest.len());
        }
        // A large reply ends its streak, so the earlier ones need not be counted.
        let copied_bytes = out.len() - end.from;
        cursor.send_reply(handle, executor, out, end.from);
        if let Some(bytes) = end.value {
            outbox.attach(Attachment {
                handle,
                bytes,
                offer: None,
            });
        }
        self.count_reply(from, handle.conn, copied_bytes);
        // Before the reply slot is filled, so that pushes can be attached to it.
        self.run_key_hooks_after(from, handle);
        if remote.is_none() {
            self.deliver_local_replies();
        }
        if let Some(sample) = sample {
            self.send_sample(from, handle, *sample, batch.departure, until);
        }
        (
            left,
            (!has_hooks && remote.is_some()).then_some(end.ended_ns),
        )
    }

    /// Runs or queues a forwarded request. Returns the current time, if it is known.
    pub(super) fn on_request(
        &mut self,
        from: CoreId,
        header: &ForwardedRequest,
        args: Args<'_>,
        departure: Option<Departure>,
        started_ns: u64,
    ) -> Option<u64> {
        let locks = &self.executor.holds;
        let is_blocked = !locks.is_empty()
            && (locks.blocks(header.command, args)
                || locks.has_waiter_of(from, header.ticket.conn));
        // The batch will be reused, so a request that must wait copies its arguments.
        if is_blocked || self.executor.awaits_data(header.command, args, header.db) {
            // A deferred request must not pass its trace flag on to the next one.
            self.executor.notices_next = false;
            let header = ForwardedRequest {
                request: 0..0,
                spans: 0..0,
                ..*header
            };
            let request = header.to_request(args);
            self.schedule(ShardTask::Request(from, header, request));
            return None;
        }
        self.run_forwarded(from, header, args, departure, started_ns)
    }

    /// Executes a request of core `from`, which may be this one, and answers it. Returns the
    /// current time, if it is known.
    pub(crate) fn run_forwarded(
        &mut self,
        from: CoreId,
        header: &ForwardedRequest,
        args: Args<'_>,
        departure: Option<Departure>,
        started_ns: u64,
    ) -> Option<u64> {
        let ForwardedRequest {
            ticket: handle,
            command,
            proto,
            db,
            no_touch,
            hash,
            slot,
            ..
        } = *header;
        let is_traced = std::mem::take(&mut self.executor.notices_next);
        if self.transfer.is_busy() {
            self.tracking.take_mark(from, handle);
            self.send_reply(from, handle, BUSY, Lsn(0));
            return None;
        }
        if self.is_burst_exhausted(from, handle.conn)
            && COMMANDS_BY_NUMBER[usize::from(command)]
                .flags
                .has(Flags::READONLY)
        {
            self.tracking.take_mark(from, handle);
            self.executor.count_rejection(command, BURST_TOO_LARGE);
            self.send_reply(from, handle, BURST_TOO_LARGE, Lsn(0));
            return None;
        }
        if may_wait(COMMANDS_BY_NUMBER[usize::from(command)], args) {
            self.attempt(from, handle, header.to_request(args), hash, slot);
            self.run_key_hooks();
            return None;
        }
        let job = Job {
            command,
            args,
            key: first_key(command, args, hash, slot),
            db,
            proto,
            now: self.now.wall.0,
            no_touch,
        };
        let Core {
            kernel,
            executor,
            mesh,
            txn,
            id,
            forwarding,
            iteration_start_ns,
            ..
        } = self;
        executor.noticed = None;
        executor.notices_next = is_traced;
        let mut ended_ns = 0;
        let may_wait_for_commit = executor.journal.is_on();
        let mut reply_bytes = 0;
        let mut run = |out: &mut Vec<u8>| {
            let start = out.len();
            executor.shard.allow_long_reply();
            ended_ns = executor.run(&job, out, started_ns, || kernel.stamp_ns());
            forwarding.burst_total.limit(
                command,
                out,
                start,
                *iteration_start_ns,
                &mut executor.metrics,
            );
            reply_bytes = out.len() - start;
        };
        let mut held = (from == *id || may_wait_for_commit).then(|| txn.take_buffer());
        match &mut held {
            Some(reply) => run(reply),
            None => mesh.outbox(from, Channel::RESPONSES).put_reply(handle, run),
        }
        if let Some(reply) = executor.shard.take_long_reply() {
            if held.is_none() {
                let (_, replies) = mesh.outbox(from, Channel::RESPONSES).replies_mut();
                replies.pop().expect("an empty reply was added");
                mesh.skip_if_empty(from);
            }
            self.begin_long_read(from, header, args, reply);
            return None;
        }
        let until = executor.take_depends();
        let sample = executor.noticed.take();
        let has_hooks = executor.shard.has_touched();
        self.count_reply(from, handle.conn, reply_bytes);
        self.end_tracked(from, handle, || {
            named_keys(command, args).map(Box::from).collect()
        });
        // Before the reply slot is filled, so that pushes can be attached to it.
        self.run_key_hooks_after(from, handle);
        if let Some(reply) = held {
            self.send_reply(from, handle, &reply, until);
            self.txn.recycle_buffer(reply);
        }
        if let Some(sample) = sample {
            self.send_sample(from, handle, *sample, departure, until);
        }
        (!has_hooks).then_some(ended_ns)
    }

    /// Delivers the replies to requests that this core has queued for itself.
    #[inline]
    fn deliver_local_replies(&mut self) {
        let mut replies = std::mem::take(&mut self.forwarding.local_replies);
        let messages = self.receive_responses(self.id, &mut replies);
        replies.reset(messages);
        self.forwarding.local_replies = replies;
    }

    /// Sends the trace sample of a forwarded request to its connection's core.
    #[cold]
    pub(super) fn send_sample(
        &mut self,
        from: CoreId,
        handle: ReplyHandle,
        sample: TraceSample,
        departure: Option<Departure>,
        until: Lsn,
    ) {
        let mut sample = match departure {
            Some(departure) if from == self.id => sample.arrived(departure.arrival),
            Some(departure) => sample.with_hop_times(departure),
            None => sample,
        };
        sample.is_syncing = until > Lsn(0);
        let message = CoreMessage::TraceSample(handle, Box::new(sample));
        self.send_message(from, Channel::RESPONSES, message);
    }

    /// Fills a reply slot on `conn_core`, which may be this one, once `until` is committed.
    #[inline]
    pub(super) fn send_reply(
        &mut self,
        conn_core: CoreId,
        handle: ReplyHandle,
        reply: &[u8],
        until: Lsn,
    ) {
        match (conn_core == self.id, until) {
            (true, Lsn(0)) => self.complete_reply(handle, reply),
            (true, _) => self.after_commit(until, CommitWaiter::Reply(handle, reply.to_vec())),
            (false, Lsn(0)) => self
                .mesh
                .outbox(conn_core, Channel::RESPONSES)
                .put_reply(handle, |out| out.extend_from_slice(reply)),
            (false, _) => self.after_commit(
                until,
                CommitWaiter::Answer(conn_core, handle, reply.to_vec()),
            ),
        }
    }
}

/// Whether a core may take another request batch, which it may not under WAL backpressure.
#[inline]
pub(crate) fn accepts_requests(
    executor: &Executor,
    commit_queue: &CommitQueue,
    shared: &SharedState,
) -> bool {
    // A commit may need a barrier, and placing one may wait for a lock request to any core.
    !commit_queue.has_backpressure(&executor.journal) || shared.barrier.is_being_placed()
}

/// Empties a list in which only messages that own nothing are left, without a destructor call for
/// each.
#[inline]
fn clear_plain(messages: &mut Vec<CoreMessage>) {
    debug_assert!(messages.iter().all(|message| matches!(
        message,
        CoreMessage::Request(_) | CoreMessage::Reply { .. } | CoreMessage::Taken
    )));
    messages.drain(..).for_each(std::mem::forget);
}
