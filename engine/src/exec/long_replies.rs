//! Builds the reply to a read of a large collection over several iterations; see
//! [`shards::command::long_reply`].
//!
//! The read locks its key at its position in the request order, so the reply shows that one state.
//! Requests for other keys go on. One reply is built at a time, which bounds their memory.

use crate::exec::executor::first_key;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::net::shared_output::Piece;
use crate::runtime::core::Core;
use crate::txn::locks::LockScope;
use crate::txn::task::named_keys;
use base::request::{ForwardedRequest, Job, ReplyHandle, Request, TxnId};
use base::slot_map::CoreId;
use netio::Kernel;
use shards::command::Call;
use shards::command::long_reply::LongReply;
use shards::wal::Lsn;
use std::collections::VecDeque;
use telemetry::large_commands::Measure;
use wire::{Args, Reply};

/// The reads that hold their lock, oldest first. The connections' reply windows bound them.
#[derive(Default)]
pub(crate) struct LongReads(VecDeque<LongRead>);

impl LongReads {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

struct LongRead {
    /// The connection's core.
    from: CoreId,
    header: ForwardedRequest,
    request: Request,
    lock: TxnId,
    reply: LongReply,
    /// The output of each slice.
    pieces: Vec<Vec<u8>>,
    spent_ns: u64,
}

impl LongRead {
    fn job(&self, now: u64) -> Job<'_> {
        let header = &self.header;
        let args = self.request.args();
        Job {
            command: header.command,
            args,
            key: first_key(header.command, args, header.hash, header.slot),
            db: header.db,
            proto: header.proto,
            now,
            no_touch: header.no_touch,
        }
    }
}

impl<K: Kernel> Core<K> {
    /// Takes over a request whose handler has just left out its elements.
    #[cold]
    pub(super) fn begin_long_read(
        &mut self,
        from: CoreId,
        header: &ForwardedRequest,
        args: Args<'_>,
        reply: LongReply,
    ) {
        let lock = TxnId {
            core: self.id,
            number: self.txn.next_number(),
        };
        let keys = named_keys(header.command, args).map(|key| (header.db, key.into()));
        let locked = self
            .executor
            .holds
            .try_lock(lock, &LockScope::Keys(keys.collect()));
        assert!(locked.is_ok(), "a request runs only if its key is free");
        self.long_reads.0.push_back(LongRead {
            from,
            header: ForwardedRequest {
                request: 0..0,
                spans: 0..0,
                ..*header
            },
            request: header.to_request(args),
            lock,
            reply,
            pieces: Vec::new(),
            spent_ns: 0,
        });
    }

    /// Writes one slice of the oldest read, and answers it after the last.
    #[cold]
    pub(crate) fn advance_long_read(&mut self) {
        let Some(mut read) = self.long_reads.0.pop_front() else {
            return;
        };
        let started_ns = self.kernel.stamp_ns();
        let header = &read.header;
        let args = read.request.args();
        let mut piece = Vec::with_capacity(read.pieces.last().map_or(0, Vec::len) * 9 / 8);
        let mut call = Call {
            args,
            key: first_key(header.command, args, header.hash, header.slot),
            db: header.db,
            now: self.now.wall.0,
            reply: Reply::new(&mut piece, header.proto),
        };
        let has_more = read.reply.write_slice(&self.executor.shard, &mut call);
        if !piece.is_empty() {
            read.pieces.push(piece);
        }
        read.spent_ns += self.kernel.stamp_ns().saturating_sub(started_ns);
        if has_more {
            self.long_reads.0.push_front(read);
        } else {
            self.finish_long_read(read);
        }
    }

    /// Runs the command, with the statistics and tracking of any other, and sends its reply.
    fn finish_long_read(&mut self, mut read: LongRead) {
        let from = read.from;
        let handle = read.header.ticket;
        let mut pieces = vec![Vec::new()];
        let Core {
            executor, kernel, ..
        } = self;
        executor.noticed = None;
        executor.shard.begin_written_reply(&read.reply);
        // The slow log gets the time of all slices.
        let started_ns = kernel.stamp_ns().saturating_sub(read.spent_ns);
        let job = read.job(self.now.wall.0);
        executor.run(&job, &mut pieces[0], started_ns, || kernel.stamp_ns());
        if executor.shard.end_written_reply() {
            let reply_bytes = pieces.iter().chain(&read.pieces).map(Vec::len).sum();
            executor.note_large_job(&job, &[(Measure::Reply, reply_bytes)], kernel.stamp_ns());
            pieces.extend(std::mem::take(&mut read.pieces));
        }
        let until = executor.take_depends();
        let sample = executor.noticed.take();
        self.end_tracked(from, handle, || {
            let keys = named_keys(read.header.command, read.request.args());
            keys.map(Box::from).collect()
        });
        self.run_key_hooks_after(from, handle);
        if until > Lsn(0) {
            self.send_reply(from, handle, &pieces.concat(), until);
        } else if from == self.id {
            self.complete_reply_in_pieces(handle, pieces);
        } else {
            let message = CoreMessage::ReplyPieces(handle, pieces);
            self.send_message(from, Channel::RESPONSES, message);
        }
        if let Some(sample) = sample {
            self.send_sample(from, handle, *sample, None, until);
        }
        self.release_locks(read.lock);
    }

    /// Fills a reply slot. If its connection can send the reply now, the pieces are not copied.
    pub(super) fn complete_reply_in_pieces(
        &mut self,
        handle: ReplyHandle,
        mut pieces: Vec<Vec<u8>>,
    ) {
        let is_audited = !self.audit.is_empty();
        let sequence = handle.sequence;
        let ready = self.connection(handle.conn).filter(|conn| {
            conn.may_share_reply(sequence) && conn.is_next_reply(sequence) && !is_audited
        });
        let Some(conn) = ready else {
            return self.complete_reply(handle, &pieces.concat());
        };
        let last = pieces.pop().expect("a reply has a header");
        if !pieces.is_empty() {
            conn.adapt_window(pieces.iter().map(Vec::len).sum());
            conn.send_shared(&mut Vec::new(), pieces.into_iter().map(Piece::Owned));
        }
        self.complete_reply(handle, &last);
    }
}
