//! A follower takes the [fork time](persistence::timeline) in its leader's profile.
//!
//! A member that was only moved thus forgets its fork. A member that joins a recovered leader
//! learns of one, even below the feature level at which the leader can log it.

use super::ReplicaSet;
use persistence::records::catalog::SharedCatalog;

/// Wakes the thread that saves the timeline file. One pending signal covers any number of changes.
pub(super) struct ForkSignal {
    sender: flume::Sender<()>,
    receiver: flume::Receiver<()>,
}

impl Default for ForkSignal {
    fn default() -> ForkSignal {
        let (sender, receiver) = flume::bounded(1);
        ForkSignal { sender, receiver }
    }
}

impl ReplicaSet {
    /// Adopts the leader's fork time.
    pub(crate) fn inherit_fork(&self, catalog: &SharedCatalog) {
        let status = self.raft().status();
        let Some(leader) = status.leader.filter(|leader| *leader != status.id) else {
            return;
        };
        let Some(forked_ms) = self
            .raft()
            .diagnosis(None)
            .profiles
            .get(&leader)
            .map(|profile| profile.forked_ms)
        else {
            return;
        };
        if forked_ms != catalog.get().fork().local_ms() {
            catalog.set_local_fork(forked_ms);
            _ = self.fork_signal.sender.try_send(());
        }
    }

    /// Blocks until [`ReplicaSet::inherit_fork`] has changed the time, and returns it.
    pub(crate) fn wait_for_inherited_fork(&self, catalog: &SharedCatalog) -> u64 {
        self.fork_signal
            .receiver
            .recv()
            .expect("the sender is in the same struct");
        catalog.get().fork().local_ms()
    }
}
