//! Shards in another core's hands: how a transaction runs on keys of several cores.
//!
//! A transaction that reaches over cores holds each of them whole (see [`crate::txn::locks`]). With the grant a core sends its shard: not a
//! copy, the shard itself changes hands, and so nothing is locked and nothing is shared. The core where the transaction arrived runs
//! one command after the other on the shards that the command's keys are on, and sends them back with what its log is to say.
//!
//! A core without its shard goes on turning: it sends replies, writes its log, and refuses who wants to hold it. Requests wait for the
//! hold, and questions about its keys wait here. Its records are walked by nobody, and none of them expires.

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

/// What is answered by a core whose shard a script has for too long.
pub(crate) const BUSY: &[u8] = b"-BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE.\r\n";

/// The same where it is a function.
pub(crate) const BUSY_WITH_FUNCTION: &[u8] =
    b"-BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE.\r\n";

/// A shard on its way, and what it must bring back.
pub struct TransferredShard {
    shard: Shard,
    /// What the owner's log is to say.
    transcript: WalBuffer,
    /// What replicas are to be told of this shard.
    effects: Effects,
    /// A group was left in the middle: what it has done is there, and in no log.
    is_spoiled: bool,
    /// Keys have come from other shards, or have gone there.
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
        self.effects.end_group(&self.shard, now);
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
        std::mem::swap(&mut self.shard, &mut executor.shard);
        std::mem::swap(&mut self.transcript, &mut executor.journal);
        std::mem::swap(&mut self.effects, &mut executor.effects);
        executor.quotas.go_abroad_or_home();
    }
}

/// What a core keeps while its shard is away.
#[derive(Default)]
pub(crate) struct ShardTransfer {
    is_out: bool,
    /// Since when.
    since: MonotonicNs,
    /// It has been away for so long that nobody is to wait for it.
    is_busy: bool,
    /// It came back with half of what a script wanted to do, because the server ends. Nobody may see that, and nothing may follow from it.
    is_spoiled: bool,
    /// What stands in the shard's place: empty, and only good for hashing keys.
    stand_in: Option<Shard>,
    /// Questions that only the shard can answer.
    questions: Vec<(CoreId, ReplyHandle, ShardQuery)>,
    /// What was said about replicas.
    notes: Vec<(CoreId, PsyncMessage)>,
    /// A turn has ended in which the shard was not there for what every turn does with it.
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
