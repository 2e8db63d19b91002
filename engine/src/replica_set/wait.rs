//! `WAIT`, `WAITAOF` and `min-replicas-to-write` on a leader. Members acknowledge only after fsync, so both commands count the same
//! replicas.

use crate::mesh::scatter_gather::ShardQuery;
use crate::replica_set::WaitTarget;
use crate::runtime::core::Core;
use base::clock::NEVER;
use netio::{ConnId, Kernel, MonotonicNs};
use replication::Synced;
use shards::wire::Reply;

impl<K: Kernel> Core<K> {
    /// Replies once `target` has every earlier write of any core, or at `until` with the copies that exist by then.
    pub(crate) fn wait_for_members(&mut self, id: ConnId, target: WaitTarget, until: MonotonicNs) {
        let none = move || target.reply(Synced { local: false, replicas: 0 });
        if self.connection(id).is_none() {
            // A script cannot block, and its writes are not logged before it ends.
            return self.wait_for_timeout(id, NEVER, none());
        }
        let on_commit = move |core: &mut Core<K>, id, _, reply: &mut Reply<'_>| {
            let index = core.shared.replica_set.commit_index();
            let synced = core.raft().synced(index);
            if target.is_met(synced) {
                return reply.raw(&target.reply(synced));
            }
            core.wait_for_timeout(id, until, target.reply(synced));
            let waiter = core.gather_of(id).map(|handle| (handle, index, target));
            core.member.waits.extend(waiter);
        };
        self.scatter(id, ShardQuery::Sync, Box::new(on_commit));
        self.set_gather_timeout(id, until, none());
    }

    pub(super) fn poll_member_waits(&mut self) {
        self.member.waits.retain(|(handle, ..)| self.commands.is_gathering(handle));
        for (handle, index, target) in self.member.waits.clone() {
            let synced = self.raft().synced(index);
            self.set_timeout_reply(handle, target.reply(synced), target.is_met(synced));
        }
    }

    /// The other members that have answered within `min-replicas-max-lag`.
    pub(crate) fn responsive_members(&self) -> usize {
        let Some(status) = self.shared.replica_set.handle().map(replication::Handle::status) else { return 0 };
        let lag_max_ms = u64::from(self.executor.settings.replicas_lag_max_s) * 1000;
        status.members.iter().filter(|member| member.id != status.id && (lag_max_ms == 0 || member.silent_ms <= lag_max_ms)).count()
    }
}
