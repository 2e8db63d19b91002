//! Atomic execution of `EXEC` and scripts.
//!
//! A single-shard transaction runs on the owning core, and is forwarded if necessary. One that
//! spans shards goes through `one_hop` or, if it needs locks, `coordinator`.
//!
//! If a script accesses an undeclared key on a shard that it does not have, it is rolled back
//! ([`undo`]) and rerun with more shards. Long scripts yield to the event loop ([`progress`]).

pub mod outcome;
mod progress;
mod routing;
pub(crate) mod session;
mod undo;

pub(crate) use progress::{ABORTED_BY_SHUTDOWN, Pause, Progress, Suspended, Yielded};
pub(crate) use undo::{Undo, counters};

use crate::exec::executor::Executor;
use crate::scripting::reads::ScriptReads;
use crate::txn::reply_limit::RepliesLimit;
use crate::txn::scratch_shard::first_key_hashed;
use crate::txn::shard_transfer::CoreShard;
use crate::watches::{Watched, Watches};
use auth::Caller;
use base::request::{Job, Request};
use base::slot_map::{CoreId, SlotMap};
use shards::Slot;
use shards::command::properties::{Action, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Spread, keys_of};
use shards::wal::Lsn;
use std::sync::Arc;
use telemetry::slowlog::Deferred;
use wire::Reply;
use wire::error::EXEC_ABORTED;

/// A transaction to execute.
#[derive(Clone, Debug, Default)]
pub struct Transaction {
    /// The user for ACL checks in scripts, if restricted.
    pub caller: Option<Arc<Caller>>,
    /// The shard commands, in order.
    pub requests: Arc<[Request]>,
    /// Keys that must be unchanged.
    pub watched: Arc<[Watched]>,
    /// Set for a per-core port, whose clients see only that core's keys.
    pub node: Option<CoreId>,
    /// Where and when it starts.
    pub start: Start,
}

/// Where and when a transaction starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// On the shards of its declared keys.
    #[default]
    Declared,
    /// Likewise, but only if the connection's previous script has completed there.
    Pipelined,
    /// On this core, after [`outcome::Outcome::RerunOn`].
    On(CoreId),
}

/// Concatenated replies.
#[derive(Clone, Debug, Default)]
pub struct Replies {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    /// Set if the commands run one by one. Otherwise each shard has limited its part.
    limit: Option<RepliesLimit>,
    /// What scripts read to produce them. Empty unless the client tracks keys.
    pub(crate) script_reads: ScriptReads,
    /// The commands that were slow.
    pub(super) slow: Deferred,
    /// Time spent in scripts.
    pub(crate) script_ns: u64,
    /// The last script's error was already counted, for the command that raised it.
    pub(crate) error_is_counted: bool,
}

impl Replies {
    /// The number of replies.
    pub fn count(&self) -> usize {
        self.ends.len()
    }

    /// All replies, concatenated.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The reply to the command at `index`.
    ///
    /// # Panics
    /// If `index` is out of range.
    pub(crate) fn get(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[index]]
    }

    /// Appends the reply that `write` produces.
    pub(crate) fn push<R>(&mut self, write: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        let written = write(self.begin());
        self.end();
        written
    }

    /// The buffer for the next reply, until [`Replies::end`].
    pub(crate) fn begin(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Ends the current reply.
    pub(crate) fn end(&mut self) {
        if let Some(limit) = self.limit {
            limit.apply(&mut self.bytes, self.ends.last().copied().unwrap_or(0));
        }
        self.ends.push(self.bytes.len());
    }
}

impl Transaction {
    fn has(&self, flags: Flags) -> bool {
        self.requests.iter().any(|request| {
            COMMANDS_BY_NUMBER[usize::from(request.command)]
                .flags
                .has(flags)
        })
    }

    /// Whether it may change anything.
    pub(crate) fn writes(&self) -> bool {
        self.has(Flags::WRITE)
    }

    /// Whether it may need memory.
    pub(crate) fn may_need_memory(&self) -> bool {
        self.has(Flags::DENYOOM)
    }

    /// Whether it flushes only this core's shard. The other cores must then be notified.
    fn empties_node(&self) -> bool {
        self.node.is_some() && self.requests.iter().any(Request::empties)
    }

    /// Whether it is one script that no key ties to a shard.
    pub(crate) fn is_unplaced(&self, placement: SlotMap) -> bool {
        self.requests.len() == 1 && self.node.is_none() && self.cores(placement).is_empty()
    }

    /// Whether it contains a script.
    pub(crate) fn has_script(&self) -> bool {
        self.requests.iter().any(is_script)
    }

    /// The cores that the declared and watched keys call for, ascending; empty if there are none.
    pub(crate) fn cores(&self, placement: SlotMap) -> Vec<CoreId> {
        if let Start::On(core) = self.start {
            return vec![core];
        }
        let mut cores: Vec<CoreId> = self
            .watched
            .iter()
            .map(|watched| placement.core_of(Slot::of(&watched.key.1)))
            .collect();
        for request in &*self.requests {
            let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
            if request.may_read_undeclared_keys() {
                return placement.cores().collect();
            }
            if command.spread == Spread::Everywhere {
                match self.node {
                    Some(node) => cores.push(node),
                    None => return placement.cores().collect(),
                }
            }
            cores.extend(
                keys_of(command, request.args())
                    .map(|index| placement.core_of(Slot::of(request.args().get(index)))),
            );
        }
        cores.sort_unstable();
        cores.dedup();
        cores
    }

    /// Whether a watched key on this shard has changed.
    pub(crate) fn has_changed_watch(
        &self,
        executor: &Executor,
        watches: &Watches,
        is_local: impl Fn(&[u8]) -> bool,
        now: u64,
    ) -> bool {
        self.watched.iter().any(|watched| {
            is_local(&watched.key.1) && watches.is_changed(&executor.shard, watched, now)
        })
    }
}

/// The shards that a request applies to. A whole-keyspace command from a per-core port sees only
/// the shard of `node`.
pub(crate) fn visible_shards<'l>(
    node: Option<CoreId>,
    request: &Request,
    shards: &'l mut [CoreShard],
) -> &'l mut [CoreShard] {
    let is_everywhere =
        COMMANDS_BY_NUMBER[usize::from(request.command)].spread == Spread::Everywhere;
    if is_everywhere
        && let Some(node) = node
        && let Some(at) = shards.iter().position(|(core, _)| *core == node)
    {
        return &mut shards[at..=at];
    }
    shards
}

/// Writes the reply to an `EXEC` that was rejected with the RESP error `error`.
pub(crate) fn exec_abort(error: &[u8], reply: &mut Reply<'_>) {
    reply.error(&format!(
        "{EXEC_ABORTED}{}",
        String::from_utf8_lossy(&error[1..]).trim_end()
    ));
}

/// Whether a request runs a script.
pub(crate) fn is_script(request: &Request) -> bool {
    matches!(properties_of(request.command).action, Action::RunScript(_))
}

/// The result of running a transaction on one core.
pub(crate) enum Ran {
    /// Finished; the reply must wait for this LSN.
    Finished(outcome::Outcome, Lsn),
    /// Suspended in a long-running script.
    Yielded(Box<Yielded>),
}

impl Executor {
    /// Makes the commands until [`Executor::end_group`] atomic in the WAL and on replicas.
    pub(crate) fn begin_group(&mut self) {
        self.journal.begin_group();
        self.effects.begin_group();
    }

    /// Ends the atomic group.
    pub(crate) fn end_group(&mut self, now: u64) {
        self.effects.end_group(&self.shard, now);
        self.journal.end_group();
    }

    /// Runs a request that owns its bytes. See [`Executor::run`].
    pub(crate) fn run_request(
        &mut self,
        request: &Request,
        now: u64,
        out: &mut Vec<u8>,
        started_ns: u64,
        clock: impl FnOnce() -> u64,
    ) -> u64 {
        self.shard.limit_cold_copies();
        let args = request.args();
        let key = first_key_hashed(request.command, args, &self.shard);
        let job = Job {
            command: request.command,
            args,
            key,
            db: request.db,
            proto: request.proto,
            now,
            no_touch: request.no_touch,
        };
        self.run(&job, out, started_ns, clock)
    }
}
