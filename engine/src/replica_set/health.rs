//! Tells the replication shard whether this core can serve, and reacts to its diagnosis.

use crate::replica_set::member::{Role, Transition};
use crate::runtime::core::Core;
use netio::Kernel;
use replication::Problem;

/// What keeps a core from serving although its event loop runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica_set) enum Obstacle {
    /// A script, identified by its start time.
    Script(u64),
    /// One round of a role change.
    Round(u64, u8),
}

impl<K: Kernel> Core<K> {
    /// Runs on every periodic tick of a member. The core has made progress unless it met the same obstacle last time.
    pub(crate) fn report_health(&mut self) {
        let script = self.txn.running_script(u64::MAX).map(|(_, age_ms)| Obstacle::Script(u64::MAX - age_ms));
        let changes_role = matches!(self.member.transition, Some(Transition::Promote | Transition::Demote | Transition::Unload(_)));
        let obstacle = script.or(changes_role.then_some(Obstacle::Round(self.member.transitions, self.member.round)));
        if std::mem::replace(&mut self.member.obstacle, obstacle) != obstacle || obstacle.is_none() {
            self.raft().report_progress(self.id.0, self.now.wall.0);
        }
        if self.member.role == Role::Leader {
            // Without a successor the leader stays. Like a standalone server, it then rejects writes and serves reads.
            let is_full = self.raft().diagnosis(None).problem == Some(Problem::DiskFull);
            self.executor.journal.set_raft_log_full(is_full);
        }
    }

    /// A script on a follower blocks replay, which the winner of an election must finish before anyone can write.
    pub(super) fn abort_scripts_if_elected(&mut self) {
        if self.txn.has_suspended() && self.raft().is_elected() {
            self.txn.abort_scripts();
        }
    }
}
