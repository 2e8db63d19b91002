//! Shard ownership transfer, for scripts on several shards and for commands that read large collections across shards.
//!
//! The transaction locks each shard whole (see [`crate::txn::locks`]), and the grant moves the shard to the coordinator without
//! copying or sharing it. The coordinator runs the commands in order, then returns each shard with its WAL entries.
//!
//! Meanwhile the owner's event loop still sends replies and writes its WAL, but grants no locks. Requests wait for the lock, and
//! shard queries wait here. Scans and expiry are suspended.

mod driver;

use crate::exec::executor::Executor;
use crate::mesh::message::ReplyHandle;
use crate::mesh::scatter_gather::ShardQuery;
use crate::mesh::slot_map::CoreId;
use crate::persistence::wal::buffer::WalBuffer;
use crate::psync::primary::{Effects, PsyncMessage};
use netio::MonotonicNs;
use shards::Shard;
use std::fmt;

/// The error while a long-running script has the shard.
pub(crate) const BUSY: &[u8] = b"-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.\r\n";

/// The error while a long-running function has the shard.
pub(crate) const BUSY_WITH_FUNCTION: &[u8] =
    b"-BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.\r\n";

/// A transferred shard and the side effects to return with it.
pub struct TransferredShard {
    /// `None` only while the scratch shard reads it.
    shard: Option<Shard>,
    /// Entries for the owner's WAL.
    transcript: WalBuffer,
    /// Writes to propagate to replicas.
    effects: Effects,
    /// An aborted group left changes in the shard that are not logged.
    is_spoiled: bool,
    /// Keys were moved to or from other shards.
    has_moved: bool,
    /// The owner's clock at the transfer.
    clock_ms: u64,
}

impl fmt::Debug for TransferredShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lent").finish_non_exhaustive()
    }
}

impl TransferredShard {
    fn shard(&mut self) -> &mut Shard {
        self.shard.as_mut().expect("the scratch shard has returned it")
    }

    /// Whether the owner's log has something to say.
    pub(crate) fn was_changed(&self) -> bool {
        !self.transcript.is_blank()
    }

    /// The earliest time at which commands may run on it: keys that expire before then may already be gone.
    pub(crate) fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// What happens to it until [`TransferredShard::end_group`] is one for replicas. Its log has no other way.
    pub(crate) fn begin_group(&mut self) {
        self.effects.begin_group();
    }

    /// The group is complete.
    pub(crate) fn end_group(&mut self, now: u64) {
        self.effects.end_group(self.shard.as_ref().expect("no command is running"), now);
    }

    /// The group has not happened, as far as log and replicas are concerned. The shard is not served from any more.
    pub(crate) fn forget_group(&mut self) {
        self.is_spoiled = true;
        self.transcript = self.transcript.transcript();
        self.effects.forget_group();
        self.effects.begin_group();
    }

    /// Lets somebody look at it as at the executor's own.
    pub(crate) fn with<R>(&mut self, executor: &mut Executor, look: impl FnOnce(&mut Executor) -> R) -> R {
        self.swap(executor);
        let seen = look(executor);
        self.swap(executor);
        seen
    }

    /// Puts the shard in the place of the executor's, or back.
    fn swap(&mut self, executor: &mut Executor) {
        std::mem::swap(self.shard(), &mut executor.shard);
        std::mem::swap(&mut self.transcript, &mut executor.journal);
        std::mem::swap(&mut self.effects, &mut executor.effects);
        executor.quotas.go_abroad_or_home();
    }
}

/// A core's state while its shard is transferred.
#[derive(Default)]
pub(crate) struct ShardTransfer {
    is_out: bool,
    /// When the transfer began.
    since: MonotonicNs,
    /// The transfer has lasted so long that requests get `BUSY`.
    is_busy: bool,
    /// The shard has partial writes of a script aborted by shutdown. It must not be read or used again.
    is_spoiled: bool,
    /// An empty placeholder shard, used only for hashing keys.
    stand_in: Option<Shard>,
    /// Queries deferred until the shard returns.
    questions: Vec<(CoreId, ReplyHandle, ShardQuery)>,
    /// Deferred replication messages.
    notes: Vec<(CoreId, PsyncMessage)>,
    /// An iteration skipped its shard work during the transfer.
    is_behind: bool,
}

impl ShardTransfer {
    /// Whether the shard is away.
    #[inline]
    pub(crate) fn is_out(&self) -> bool {
        self.is_out
    }

    /// Whether nobody is to wait for the shard: a script takes long, or was ended in the middle.
    #[inline]
    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy || self.is_spoiled
    }

    /// Whether the shard has been away for `limit_ns`, or will never be usable again.
    pub(crate) fn is_stuck(&self, now: MonotonicNs, limit_ns: u64) -> bool {
        self.is_spoiled || (self.is_out && now.since(self.since) >= limit_ns)
    }

    /// Whether there is a shard to be looked at, and changed.
    #[inline]
    pub(crate) fn is_at_hand(&self) -> bool {
        !self.is_out && !self.is_spoiled
    }

    /// A question waits until the shard is back.
    pub(crate) fn ask_later(&mut self, from: CoreId, ticket: ReplyHandle, question: ShardQuery) {
        self.questions.push((from, ticket, question));
    }

    /// A turn ends without the shard.
    pub(crate) fn fall_behind(&mut self) {
        self.is_behind = true;
    }

    /// A note about replicas waits until then.
    pub(crate) fn note_later(&mut self, from: CoreId, note: PsyncMessage) {
        self.notes.push((from, note));
    }
}

fn lent_by(loans: &mut [(CoreId, Box<TransferredShard>)], owner: CoreId) -> &mut TransferredShard {
    &mut loans.iter_mut().find(|(core, _)| *core == owner).expect("every core of the transaction has lent its shard").1
}
