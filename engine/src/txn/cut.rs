//! Cuts: points of the request order at which every shard does something, with all earlier requests
//! executed and no later ones. Together, the shards are then in a state that clients could have
//! seen.

use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::psync::primary::SyncPlan;
use crate::runtime::core::Core;
use netio::Kernel;
use persistence::wal::cut::WalCut;
use std::sync::Arc;

/// What happens at a cut.
#[derive(Clone, Debug)]
pub enum Cut {
    /// See [`persistence::wal::cut`].
    Wal(Arc<WalCut>),
    /// The scans of the snapshot with this number begin.
    Snapshot(u64),
    /// The scans of a full sync begin, and so does its replica's stream.
    FullSync(SyncPlan),
    /// The writes so far may enter the stream of Redis-protocol replicas.
    Fence,
}

impl<K: Kernel> Core<K> {
    pub(crate) fn send_cut(&mut self, cut: &Cut) {
        // This core's own message goes through the mesh too, for its place in the order.
        for core in self.placement.cores() {
            self.mesh.send(
                core,
                Channel::REQUESTS,
                CoreMessage::Cut(Box::new(cut.clone())),
            );
        }
    }

    pub(super) fn place_cut(&mut self, cut: Cut) {
        match cut {
            // This WAL may be closed already, and then needs no cut.
            Cut::Wal(_) if self.is_draining() => self.executor.journal.skip_cut(),
            Cut::Wal(cut) => self.executor.journal.place_cut(self.id, &cut),
            Cut::Fence => self.with_psync(|psync| psync.place_fence()),
            // A shutdown has aborted a script, which leaves the shard unusable.
            _ if !self.transfer.is_available() => {}
            Cut::Snapshot(number) => self.place_snapshot_cut(number),
            Cut::FullSync(plan) => self.with_psync(|psync| psync.begin_full_sync(plan)),
        }
    }

    /// Starts a cut of the WALs, because an entry of this core needs one.
    #[inline(never)]
    pub(super) fn start_wal_cut(&mut self) {
        self.executor.journal.postpone_cut();
        if let Some(cut) = self.shared.wal_cuts.try_start(self.placement) {
            self.send_cut(&Cut::Wal(cut));
        }
    }

    /// Sets whether this core's WAL needs cuts. Call when the policy or the core's state changes.
    pub(crate) fn update_wal_order(&mut self) {
        // A cut takes every core, so they must all have an open WAL, or have begun the term.
        let is_serving = self.wal.exists()
            && self.member.leads_on_all_cores()
            && !self.is_loading()
            && !self.is_draining();
        let wal = &mut self.executor.journal;
        let may_reorder =
            self.placement.core_count() > 1 && wal.durability_policy().replies_before_sync();
        wal.set_ordered(is_serving && may_reorder);
    }
}
