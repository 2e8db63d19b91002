//! Pauses the leader's commands for a limited time.

use super::Leader;
use crate::Event;
use crate::node::Node;
use crate::runtime::{now, timeout};
use futures_util::FutureExt;
use std::rc::Rc;
use std::time::Duration;

impl Node {
    /// Runs `action` once no command runs and all writes are committed. Gives up after `limit` in
    /// all, or when `term` ends.
    pub(crate) async fn while_paused<T>(
        self: &Rc<Self>,
        term: u64,
        limit: Duration,
        action: impl Future<Output = T>,
    ) -> Option<T> {
        let started = now();
        let _running = timeout(limit, self.admin.running.lock()).await?;
        let leader = Some(Leader { node: self, term }).filter(Leader::is_serving)?;
        self.cores.update_all(|core| core.drains += 1);
        self.cores.send_all(&Event::Drain);
        let drained = self.changed.wait_until(|| {
            !self.cores.any(|core| core.drains > 0) && self.has_committed_everything()
        });
        let outcome = leader
            .while_serving(
                limit.saturating_sub(now() - started),
                "the pause",
                drained.then(|()| action),
            )
            .await;
        if leader.is_serving() {
            self.cores.send_all(&Event::Resume);
        }
        outcome.ok()
    }
}
