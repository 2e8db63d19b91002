//! The cores' life cycle: load a snapshot, replay the committed log, and lead when elected.

use super::Node;
use crate::log::batch::{Assembler, Fragments};
use crate::log::record::{Body, Command};
use crate::{Batch, Error, Event, InjectedBug};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

enum Step {
    Apply,
    Lead(u64),
    Reload,
}

impl Node {
    pub(super) async fn drive_cores(self: &Rc<Self>) -> Result<(), Error> {
        loop {
            self.load().await;
            while let Some(term) = self.follow().await? {
                let dirty = self.lead(term).await;
                if dirty && !self.has_bug(InjectedBug::NoReloadAfterDemotion) {
                    tracing::warn!(
                        "reloading, because writes of term {term} may not have committed"
                    );
                    self.counters.borrow_mut().reloads += 1;
                    break;
                }
            }
        }
    }

    /// Passes a committed batch to the cores.
    async fn apply(&self, index: u64, fragments: Fragments) -> Result<(), Error> {
        let is_large = self.lanes.offloads(fragments.bytes());
        let event = || Event::Apply(Arc::new(fragments.join()));
        if !is_large {
            self.cores.send_all(&event());
            return Ok(());
        }
        let send_all = self.cores.sender_to_all();
        let sent = self.lanes.run(index as usize, |lane| async move {
            send_all(&lane, &event());
            Ok(())
        });
        sent.await.map_err(Error::runtime)
    }

    async fn load(&self) {
        let snapshot = self.snapshot();
        let ready_index = self.log.state().last_boundary().max(snapshot.end_index);
        self.cores.ready_index.set(ready_index);
        self.cores.update_all(|core| core.loading = true);
        self.cores.send_all(&Event::Load {
            snapshot: snapshot.files(),
            ready_index,
        });
        self.changed
            .wait_until(|| !self.cores.any(|core| core.loading))
            .await;
        self.cores
            .update_all(|core| core.applied = snapshot.index());
    }

    /// Replays until this node may lead the returned term. Returns `None` if the log no longer has
    /// the next entry.
    async fn follow(&self) -> Result<Option<u64>, Error> {
        let Some(start) = self.log.state().checkpoint(self.cores.applied()) else {
            return Ok(None);
        };
        let mut assembler = Assembler::new(start);
        // The index and size of each batch that some core has not applied.
        let mut window = VecDeque::<(u64, usize)>::new();
        let mut window_bytes = 0;
        loop {
            let next_step = || {
                let applied = self.cores.applied();
                window_bytes -= window
                    .drain(..window.partition_point(|batch| batch.0 <= applied))
                    .map(|batch| batch.1)
                    .sum::<usize>();
                let state = self.log.state();
                if assembler.index() < state.base().index {
                    (self.log.stats().snapshot_index >= state.base().index).then_some(Step::Reload)
                } else if assembler.index() < state.commit {
                    (window_bytes < self.config.limits.apply_window_bytes).then_some(Step::Apply)
                } else {
                    let has_replayed =
                        |&term: &u64| window.is_empty() && state.committed().position.term == term;
                    self.active_term()
                        .filter(has_replayed)
                        .filter(|_| self.is_clock_confirmed() && self.has_trusted_log())
                        .map(Step::Lead)
                }
            };
            match self.changed.wait_for(next_step).await {
                Step::Reload => return Ok(None),
                Step::Lead(term) => return Ok(Some(term)),
                Step::Apply => {}
            }
            let wanted = assembler.index() + 1..self.log.state().commit + 1;
            for entry in self.log.read(wanted).await? {
                let Some(fragments) = assembler.collect(&entry) else {
                    continue;
                };
                let bytes = size_of::<Batch>() + fragments.bytes();
                window.push_back((entry.position.index, bytes));
                window_bytes += bytes;
                self.apply(entry.position.index, fragments).await?;
                if let Body::Command(Command::Digest { time_ms }) = entry.body {
                    self.cores.request_digest(entry.position.index, time_ms);
                }
            }
        }
    }
}
