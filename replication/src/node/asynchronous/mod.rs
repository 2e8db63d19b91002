//! A member of an asynchronous group. Raft elects and stores the [`definitions`], and the
//! [`Stream`] carries the data. See `docs/internals/async-groups.md`.

mod copies;
mod definitions;
mod follow;
mod takeover;

pub(crate) use copies::CopyReport;

use super::Node;
use crate::runtime::{race, sleep};
use crate::stream::sender::Sender;
use crate::{Error, Event, MemberId, Snapshot, Stream};
use std::cell::Cell;
use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;

pub(crate) struct Asynchronous {
    pub(crate) stream: Arc<Stream>,
    /// The cores have had no data since their last load.
    are_cores_clear: Cell<bool>,
    reports: copies::Reports,
    definitions: definitions::DefinitionLog,
}

impl Asynchronous {
    pub(super) fn new(stream: Arc<Stream>) -> Asynchronous {
        Asynchronous {
            stream,
            are_cores_clear: Cell::new(false),
            reports: copies::Reports::default(),
            definitions: definitions::DefinitionLog::default(),
        }
    }
}

enum Duty {
    Lead(u64),
    Follow(MemberId, u64),
}

impl Node {
    fn asynchronous(&self) -> &Asynchronous {
        self.asynchronous
            .as_ref()
            .expect("only an asynchronous group runs this code")
    }

    pub(crate) fn stream(&self) -> &Arc<Stream> {
        &self.asynchronous().stream
    }

    pub(crate) fn stream_sender(&self) -> Sender {
        Sender {
            stream: self.stream().clone(),
            sync_budget: self.sync_budget.clone(),
            piece_timeout: self.bulk_timeout() * crate::peer::snapshot::STEP_TIMEOUTS,
        }
    }

    pub(super) fn is_witness(&self, id: MemberId) -> bool {
        if id == self.id {
            return self.config.node.is_witness();
        }
        let membership = self.membership();
        let info = membership.nodes.get(&id);
        info.is_some_and(|info| info.is_witness())
    }

    /// Fails if the directory belongs to a member with another mode or role.
    pub(super) fn check_stored_mode(&self) -> Result<(), Error> {
        let membership = self.membership();
        let own = &self.config.node;
        let dir = self.config.dir.display();
        let stored_mode = membership.nodes.values().next().map(|info| info.mode());
        if let Some(mode) = stored_mode.filter(|mode| *mode != own.mode()) {
            return Err(Error::Config(format!(
                "{dir} belongs to a group with --replication {mode}, but this node has \
                 --replication {}; start it with --replication {mode}, because a group cannot \
                 change its mode",
                own.mode()
            )));
        }
        match membership.nodes.get(&self.id).map(|info| info.is_witness()) {
            Some(was_witness) if was_witness != own.is_witness() => Err(Error::Config(format!(
                "{dir} belongs to a member {} --witness; start it that way, or join with an empty \
                 directory to change its role",
                if was_witness { "with" } else { "without" }
            ))),
            _ => Ok(()),
        }
    }

    /// Takes the place of [`Node::drive_cores`].
    pub(super) async fn drive_async(self: &Rc<Self>) -> Result<(), Error> {
        let ready_index = self.log.state().last_boundary();
        self.cores
            .ready_index
            .set(ready_index.max(self.snapshot().end_index));
        let duties = async {
            // The stored users must be in force before the cores accept any client.
            self.changed
                .wait_until(|| self.definitions_index() >= ready_index)
                .await;
            self.begin_load(None);
            self.cores_loaded().await;
            if self.is_witness(self.id) {
                self.wake_cores(self.stream().stay_empty());
            }
            loop {
                match self.changed.wait_for(|| self.duty()).await {
                    Duty::Lead(term) => self.take_over_and_lead(term).await,
                    Duty::Follow(leader, term) => self.follow_leader(leader, term).await,
                }
            }
        };
        race(self.replay_definitions(), duties).await
    }

    fn duty(&self) -> Option<Duty> {
        let Some(term) = self.active_term() else {
            let leader = self.leader().filter(|_| !self.is_witness(self.id))?;
            return Some(Duty::Follow(leader, self.vote().term));
        };
        let has_replayed = {
            let state = self.log.state();
            self.definitions_index() == state.commit && state.committed().position.term == term
        };
        let may_lead = has_replayed && self.is_clock_confirmed() && self.has_trusted_log();
        may_lead.then_some(Duty::Lead(term))
    }

    async fn take_over_and_lead(self: &Rc<Self>, term: u64) {
        let ended = self.changed.wait_until(|| self.active_term() != Some(term));
        race(ended, self.take_over(term)).await;
        if self.active_term() != Some(term) {
            return;
        }
        self.stream().begin_term(term);
        let alongside = async {
            race(self.store_definitions(term), self.end_stuck_demotion(term)).await;
            pending().await
        };
        race(self.lead(term), alongside).await;
        self.forget_updates();
        self.stream().end_term();
    }

    /// A demotion lets running scripts finish, because this node's data stays in use. Once another
    /// node serves, it need not: a load ends them.
    async fn end_stuck_demotion(&self, term: u64) {
        let is_replaced = || self.active_term() != Some(term) && self.knows_serving_leader();
        self.changed.wait_until(is_replaced).await;
        sleep(self.call_timeout()).await;
        self.changed.wait_until(is_replaced).await;
        tracing::warn!("discarding the data, because a command of term {term} does not finish");
        self.begin_load(None);
    }

    fn wake_cores(&self, cores: Vec<u16>) {
        cores.into_iter().for_each(|core| self.cores.wake(core));
    }

    fn begin_load(&self, snapshot: Option<Snapshot>) {
        self.stream().discard();
        self.asynchronous().are_cores_clear.set(snapshot.is_none());
        self.cores.update_all(|core| core.loading = true);
        self.cores.send_all(&Event::Load {
            snapshot,
            // The cores serve nothing before `StreamInput::Whole`.
            ready_index: u64::MAX,
        });
    }

    async fn cores_loaded(&self) {
        self.changed
            .wait_until(|| !self.cores.any(|core| core.loading))
            .await;
    }

    /// Discards this node's data. It may be cancelled.
    async fn clear_cores(&self) {
        // The answers to an earlier load must not count for this one.
        self.cores_loaded().await;
        if !self.asynchronous().are_cores_clear.get() {
            self.begin_load(None);
        }
        self.cores_loaded().await;
    }
}
