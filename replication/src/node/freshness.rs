//! Bounds the staleness of a follower's reads without comparing clocks.
//!
//! The follower notes the time and asks the leader for its commit index. Once its cores have
//! applied that index, they have every write that had committed at the noted time.

use super::Node;
use crate::peer::Link;
use crate::peer::message::{Call, Reply};
use crate::runtime::{now, sleep, spawn, timeout};
use std::rc::Rc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// Requests within the bound. They overlap, so that a round trip counts only once.
const PROBES: u32 = 8;
/// After an outage, reads resume within this time even if the bound is long.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

impl Node {
    /// An index that covers every committed write. Without a lease, a later leader may have
    /// committed more.
    pub(crate) fn read_index(&self) -> Option<u64> {
        self.serving_term()
            .filter(|term| self.shared.lease.is_valid(*term, now().0))
            .map(|_| self.cores.applied())
    }

    pub(super) async fn track_freshness(self: Rc<Self>, bound: Duration) {
        loop {
            let leader = self
                .changed
                .wait_for(|| self.leader().filter(|leader| *leader != self.id))
                .await;
            let link = Link::open(&self, leader, self.call_timeout());
            while self.leader() == Some(leader) {
                let node = self.clone();
                let until = now() + bound;
                let reply = link.call(Call::ReadIndex);
                let probe = async move {
                    if let (Ok(Reply::ReadIndex(Some(index))), Some(fresh_until_ns)) =
                        (reply.await, &node.shared.fresh_until_ns)
                    {
                        node.changed
                            .wait_until(|| node.cores.applied() >= index)
                            .await;
                        fresh_until_ns.fetch_max(until.0, SeqCst);
                    }
                };
                spawn(async move { _ = timeout(bound, probe).await });
                sleep((bound / PROBES).min(INTERVAL_MAX)).await;
            }
        }
    }
}
