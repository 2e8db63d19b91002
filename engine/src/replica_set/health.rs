//! Tells the replication shard whether this core can serve, and reacts to its diagnosis.

use super::Context;
use super::member::{Role, Transition};

/// What keeps a core from serving although its event loop runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// A script, identified by its start time.
    Script(u64),
    /// One round of a role change.
    Round(u64, u8),
}

impl Context<'_> {
    /// Runs on every periodic tick of a member. The core has made progress unless it met the same
    /// obstacle last time.
    pub(crate) fn report_health(&mut self, script_started_ms: Option<u64>) {
        let script = script_started_ms.map(Obstacle::Script);
        let changes_role = matches!(
            self.member.transition,
            Some(Transition::Promote | Transition::Demote | Transition::Unload(_))
        );
        let obstacle =
            script
                .or(changes_role
                    .then_some(Obstacle::Round(self.member.transitions, self.member.round)));
        if std::mem::replace(&mut self.member.obstacle, obstacle) != obstacle || obstacle.is_none()
        {
            self.set.raft().report_progress(self.id.0, self.now.wall.0);
        }
        if self.member.role == Role::Leader {
            // Without a successor the leader stays. Like a standalone server, it then rejects
            // writes and serves reads.
            let is_full = self.set.raft().diagnosis(None).lacks_disk_space;
            self.state.wal_buffer.set_raft_log_full(is_full);
        }
    }
}
