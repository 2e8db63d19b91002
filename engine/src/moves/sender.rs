//! The task on the source's leader that carries one partition to its target. It never needs the
//! first group.

use super::protocol::{Call, Chunk, Endpoint, Outcome, decode};
use crate::groups::Groups;
use base::fault_injection::{Bug, is_injected};
use replication::{CallError, GroupId, Network};
use std::sync::Weak;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(20);

pub(crate) struct Sender {
    pub(super) partition: u16,
    pub(super) from: GroupId,
    pub(super) to: GroupId,
    pub(super) epoch: u64,
    /// The source's token. It is dropped when the attempt is over.
    pub(super) token: Weak<u64>,
    /// The [`Call::Begin`] for the target. `None` if an earlier leader froze the partition.
    pub(super) begin: Option<Call>,
}

impl Sender {
    pub(crate) async fn run(self, network: Network, groups: &Groups) {
        let Some(token) = self.token.upgrade().map(|token| *token) else {
            return;
        };
        let [source, target] = [self.from, self.to].map(|group| Endpoint {
            network: &network,
            group,
            partition: self.partition,
        });
        let mut is_in_doubt = self.begin.is_none();
        let mut outcome = match &self.begin {
            Some(begin) => copy(&source, &target, begin, token, &mut is_in_doubt)
                .await
                .map_or_else(Outcome::from, |()| Outcome::Moved),
            None => Outcome::Interrupted("the source's leader changed".into()),
        };
        if is_in_doubt && !is_injected(Bug::MoveAbortedInDoubt) {
            // A target that was declared lost will never serve the partition.
            let is_lost = || {
                groups
                    .view()
                    .is_some_and(|view| view.map.was_removed(self.to))
            };
            let resolve = async || {
                if is_lost() {
                    Ok(false)
                } else {
                    target.call(&Call::Resolve { epoch: self.epoch }).await
                }
            };
            match self.retry(&network, resolve).await {
                Some(true) => outcome = Outcome::Moved,
                Some(false) => {}
                None => return,
            }
        }
        let finish = Call::Finish { token, outcome };
        self.retry(&network, async || source.call::<()>(&finish).await)
            .await;
    }

    /// Repeats a call until it succeeds or the attempt is over.
    async fn retry<T>(
        &self,
        network: &Network,
        call: impl AsyncFn() -> Result<T, CallError>,
    ) -> Option<T> {
        while self.token.strong_count() > 0 {
            match call().await {
                Ok(reply) => return Some(reply),
                Err(_) => network.sleep(RETRY).await,
            }
        }
        None
    }
}

/// Copies until the target has caught up, freezes, and copies the rest. Sets `is_in_doubt` if the
/// target may have adopted the partition in spite of an error.
async fn copy(
    source: &Endpoint<'_>,
    target: &Endpoint<'_>,
    begin: &Call,
    token: u64,
    is_in_doubt: &mut bool,
) -> Result<(), CallError> {
    let network = source.network;
    let target_token = target.call(begin).await?;
    let mut is_frozen = false;
    loop {
        let started_ns = network.now_ns();
        let reply = source.exchange(&Call::Read { token }, &[]).await?;
        let (
            Chunk {
                clock_ms,
                is_caught_up,
                duration_ns,
            },
            bytes,
        ) = decode(&reply)?;
        let is_last = is_frozen && is_caught_up;
        target
            .exchange(
                &Call::Append {
                    token: target_token,
                    clock_ms,
                    is_last,
                },
                bytes,
            )
            .await
            .inspect_err(|_| *is_in_doubt = is_last)?;
        if is_last {
            return Ok(());
        }
        let remaining_ns = (started_ns + duration_ns).saturating_sub(network.now_ns());
        if remaining_ns > 0 {
            network.sleep(Duration::from_nanos(remaining_ns)).await;
        } else if is_caught_up {
            source.call::<()>(&Call::Freeze { token }).await?;
            is_frozen = true;
        }
    }
}
