//! Forwards a connection's consecutive scripts for one shard without waiting for each result. Those
//! that follow a script on several shards, and need no other, join its shared round.
//!
//! Any script may turn out to need other shards, so all other requests wait until the scripts have
//! finished. If one must be rerun, the shard returns those behind it unexecuted, and the
//! connection's core resends them one at a time.

use super::RunningExec;
use crate::net::clients::Clients;
use crate::net::connection::{Modes, Stalls};
use crate::runtime::core::Core;
use crate::txn::multi::outcome::Outcome;
use crate::txn::multi::{Start, Transaction, is_script};
use base::fault_injection::{Bug, is_injected};
use base::request::{ReplyHandle, Request};
use base::slot_map::{CoreId, SlotMap};
use netio::{ConnId, Kernel};
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, keys_of};
use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

/// The scripts that were sent behind a connection's running one. Its reply window limits them.
#[derive(Debug, Default)]
pub(super) struct ScriptPipeline {
    /// The core to which the running script was sent.
    pub(super) owner: Option<CoreId>,
    /// The shards for whose round it has queued instead.
    pub(super) round: Option<Arc<[CoreId]>>,
    /// A script was taken out of its round to be rerun, so later members must not run.
    is_interrupted: bool,
    followers: VecDeque<Follower>,
}

impl ScriptPipeline {
    /// Whether a script is running that others may follow.
    pub(super) fn is_open(&self) -> bool {
        self.owner.is_some() || self.round.is_some()
    }

    /// Adds a script behind the connection's running one. Returns the transaction to send.
    pub(super) fn push(&mut self, handle: ReplyHandle, transaction: Transaction) -> Transaction {
        let sent = Transaction {
            start: Start::Pipelined,
            ..transaction.clone()
        };
        self.followers.push_back(Follower {
            handle,
            transaction,
            outcome: None,
        });
        sent
    }
}

#[derive(Debug)]
struct Follower {
    handle: ReplyHandle,
    transaction: Transaction,
    /// Set if it arrived before the earlier scripts had finished.
    outcome: Option<Outcome>,
}

/// The connections, by core and index, whose last transaction on this shard must be rerun.
#[derive(Default)]
pub(crate) struct InterruptedPipelines(HashSet<(CoreId, u32)>);

impl InterruptedPipelines {
    pub(crate) fn note(&mut self, conn_core: CoreId, conn: ConnId, outcome: &Outcome) {
        if outcome.needs_rerun() {
            self.0.insert((conn_core, conn.index));
        }
    }

    /// Whether a transaction must be returned unexecuted, because it would overtake such a rerun.
    pub(crate) fn must_return(&mut self, conn_core: CoreId, conn: ConnId, start: Start) -> bool {
        // Returning it inserts the connection again.
        !self.0.is_empty() && self.0.remove(&(conn_core, conn.index)) && start == Start::Pipelined
    }
}

/// The owners of a script's declared keys. `None` if this is no script.
fn key_owners(request: &Request, placement: SlotMap) -> Option<impl Iterator<Item = CoreId>> {
    let args = is_script(request).then(|| request.args())?;
    let keys = keys_of(COMMANDS_BY_NUMBER[usize::from(request.command)], args);
    Some(keys.map(move |index| placement.core_of(Slot::of(args.get(index)))))
}

/// The core that owns all of a script's declared keys. `None` if there is no such core or this is
/// no script.
pub(super) fn script_owner(request: &Request, placement: SlotMap) -> Option<CoreId> {
    let mut owners = key_owners(request, placement)?;
    owners
        .next()
        .filter(|first| owners.all(|owner| owner == *first))
}

/// Whether this is a script with declared keys, all of which are on these cores.
pub(crate) fn is_script_on(request: &Request, cores: &[CoreId], placement: SlotMap) -> bool {
    key_owners(request, placement).is_some_and(|owners| {
        let mut owners = owners.peekable();
        owners.peek().is_some() && owners.all(|owner| cores.contains(&owner))
    })
}

impl Clients {
    /// If the connection waits only for scripts and may send another, the cores whose keys that one
    /// may declare.
    pub(crate) fn script_pipeline(&self, id: ConnId) -> Option<&[CoreId]> {
        let conn = self.get(id)?;
        let scripts = &conn.multi.as_ref()?.scripts;
        let cores = match &scripts.owner {
            Some(owner) => std::slice::from_ref(owner),
            None => scripts.round.as_deref()?,
        };
        // Pushes are held back until the last reply, so clients that receive them send one script
        // at a time.
        let is_plain = ![Modes::PER_REQUEST, Modes::LISTENS, Modes::CLOSE_AFTER_REPLY]
            .into_iter()
            .any(|modes| conn.modes.has(modes));
        let is_open = is_plain
            && conn.stalls == Stalls::JOINT
            && conn.window_is_open()
            && self.pause().is_none();
        is_open.then_some(cores)
    }

    /// Call when a connection's running transaction has queued for a round on these shards.
    pub(in crate::txn) fn open_script_round(&mut self, id: ConnId, cores: &Arc<[CoreId]>) {
        let Some(multi) = self.get_mut(id).and_then(|conn| conn.multi.as_mut()) else {
            return;
        };
        // Nothing follows an `EXEC`, or a rerun with scripts behind it.
        let is_standalone = |running: &RunningExec| running.steps.is_none();
        if multi.running.as_ref().is_some_and(is_standalone) && multi.scripts.followers.is_empty() {
            multi.scripts.round = Some(cores.clone());
        }
    }

    /// Call when one of a connection's scripts leaves its round without having run.
    pub(in crate::txn) fn interrupt_script_round(&mut self, id: ConnId) {
        if let Some(multi) = self.get_mut(id).and_then(|conn| conn.multi.as_mut()) {
            multi.scripts.is_interrupted = !is_injected(Bug::RoundMemberOvertakes);
        }
    }

    /// Whether a member of a round must be rerun too, or it would overtake such a script. That is
    /// unknown for a connection that was closed, and its script is dropped like its unread input.
    pub(in crate::txn) fn must_leave_round(&self, id: ConnId, start: Start) -> bool {
        let multi = || self.get(id)?.multi.as_ref();
        start == Start::Pipelined && multi().is_none_or(|multi| multi.scripts.is_interrupted)
    }
}

impl<K: Kernel> Core<K> {
    /// Handles the result of a transaction that did not finish immediately. Results take effect in
    /// request order.
    pub(crate) fn on_outcome(&mut self, handle: ReplyHandle, outcome: Outcome) {
        self.executor
            .log_slow_commands(&self.kernel, &self.clients, handle.conn, &outcome);
        let Some(multi) = self
            .connection(handle.conn)
            .and_then(|conn| conn.multi.as_mut())
        else {
            return;
        };
        multi.scripts.owner = None;
        multi.scripts.round = None;
        let followers = &mut multi.scripts.followers;
        // Sequence numbers wrap, so they are compared by their distance from this one.
        let distance =
            |follower: &Follower| follower.handle.sequence.wrapping_sub(handle.sequence) as i32;
        // A result that arrives before those of earlier scripts is kept until they are answered.
        if let Ok(index) = followers.binary_search_by_key(&0, distance) {
            followers[index].outcome = Some(outcome);
            return;
        }
        let mut next = Some((handle, outcome));
        while let Some((handle, outcome)) = next {
            next = self.apply_outcome(handle, outcome);
        }
    }

    /// Call when a standalone transaction has been answered. Returns the next script's result, if
    /// it has already arrived.
    pub(super) fn advance_script_pipeline(&mut self, id: ConnId) -> Option<(ReplyHandle, Outcome)> {
        let multi = self.connection(id)?.multi.as_mut()?;
        let Some(Follower {
            handle,
            transaction,
            outcome,
        }) = multi.scripts.followers.pop_front()
        else {
            multi.scripts = ScriptPipeline::default();
            self.clients.end_reply(id);
            self.unstall(id, Stalls::JOINT);
            return None;
        };
        multi.running = Some(RunningExec::standalone(transaction));
        Some((handle, outcome?))
    }
}
