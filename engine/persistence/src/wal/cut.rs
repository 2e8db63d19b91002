//! Cuts that keep the order of writes across WALs, under the policies that reply before a sync.
//!
//! Suppose that a client writes `data` on core 0 and then `flag` on core 1, and a crash loses the
//! end of WAL 0. No prefix of its writes has only `flag`. So every core reports its last LSN at one
//! point of the request order, and the last to do so logs the list as a [`Body::Cut`]. Recovery
//! truncates all WALs to the newest cut that they all reach.
//!
//! A cut follows a write within [`CUT_AGE_NS`], and needs no sync. Only a
//! [durability barrier](super::barrier) with a cut of its own commits the writes before it.
//!
//! The leader of a replica set uses only such barriers, and logs no cut. The writes between two of
//! them reach a follower together, so its reads and a failover keep the order too.
//!
//! [`Body::Cut`]: shards::wal::Body::Cut

use base::slot_map::{CoreId, SlotMap};
use shards::wal::Lsn;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// How long a write waits for a cut.
pub const CUT_AGE_NS: u64 = 5_000_000;

/// A cut that is on its way to every core.
#[derive(Debug)]
pub struct WalCut(Mutex<Vec<Option<Lsn>>>);

impl WalCut {
    pub fn new(placement: SlotMap) -> Arc<WalCut> {
        Arc::new(WalCut(Mutex::new(vec![
            None;
            placement.core_count().into()
        ])))
    }

    /// Records a core's last LSN before the cut. The last core gets those of all.
    pub fn place(&self, core: CoreId, last: Lsn) -> Option<Vec<Lsn>> {
        let mut lsns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let earlier = lsns[usize::from(core.0)].replace(last);
        assert!(earlier.is_none(), "a core places a cut once");
        lsns.iter().copied().collect()
    }
}

/// The latest cut without a barrier. One at a time serves all cores.
#[derive(Default)]
pub struct CutSource(Mutex<Weak<WalCut>>);

impl CutSource {
    /// A new cut, unless some core has yet to place the previous one.
    pub fn try_start(&self, placement: SlotMap) -> Option<Arc<WalCut>> {
        let mut latest = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (latest.strong_count() == 0).then(|| {
            let cut = WalCut::new(placement);
            *latest = Arc::downgrade(&cut);
            cut
        })
    }
}
