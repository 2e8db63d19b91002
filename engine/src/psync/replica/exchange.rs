//! What the link thread and the coordinator on core 0 pass to each other when they share a stream
//! or change roles.

use super::{ReplicaControl, StreamPosition};
use shards::system::Records;
use std::sync::Arc;

/// From the link thread to the coordinator. The applier's backpressure bounds these too.
#[derive(Debug)]
pub(crate) enum LinkUpdate {
    /// The primary's stream starts or resumes here.
    Connected { id: String, offset: u64 },
    /// Whole commands and transactions of that stream.
    Received(Arc<[u8]>),
    /// The data no longer matches what has been received.
    Diverged,
    /// The target of a failover has taken over.
    HandedOver,
    /// It has not and will not, for this reason.
    HandoverFailed(String),
}

/// The progress of `FAILOVER`. Writes are paused until it ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FailoverState {
    #[default]
    None,
    WaitingForSync,
    HandingOver,
}

impl FailoverState {
    /// The name that `INFO` shows.
    pub(crate) fn name(self) -> &'static str {
        match self {
            FailoverState::None => "no-failover",
            FailoverState::WaitingForSync => "waiting-for-sync",
            FailoverState::HandingOver => "failover-in-progress",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Exchange {
    updates: Vec<LinkUpdate>,
    /// The coordinator has yet to end this server's own stream.
    is_demoting: bool,
    /// Where that stream ended, until the link thread takes it.
    position: Option<StreamPosition>,
    failover: FailoverState,
    previous_id: Option<(String, u64)>,
    /// The definitions that this server had in common with its primary, as opposed to its own.
    definitions: Records,
}

impl ReplicaControl {
    pub(super) fn update_coordinator(&self, update: LinkUpdate) {
        self.lock().exchange.updates.push(update);
    }

    pub(crate) fn take_updates(&self) -> Vec<LinkUpdate> {
        std::mem::take(&mut self.lock().exchange.updates)
    }

    /// Holds the link back until [`ReplicaControl::finish_demotion`].
    pub(crate) fn begin_demotion(&self) {
        self.lock().exchange.is_demoting = true;
    }

    pub(crate) fn finish_demotion(
        &self,
        position: Option<StreamPosition>,
        definitions: Option<Records>,
    ) {
        let exchange = &mut self.lock().exchange;
        exchange.is_demoting = false;
        exchange.position = position;
        if let Some(definitions) = definitions {
            exchange.definitions = definitions;
        }
    }

    pub(super) fn is_demoting(&self) -> bool {
        self.lock().exchange.is_demoting
    }

    pub(super) fn take_own_position(&self) -> Option<StreamPosition> {
        self.lock().exchange.position.take()
    }

    pub(crate) fn failover_state(&self) -> FailoverState {
        self.lock().exchange.failover
    }

    pub(crate) fn set_failover_state(&self, state: FailoverState) {
        self.lock().exchange.failover = state;
    }

    /// Enters the first state of a failover. Returns false if one is in progress.
    pub(crate) fn claim_failover(&self) -> bool {
        let failover = &mut self.lock().exchange.failover;
        let is_free = *failover == FailoverState::None;
        if is_free {
            *failover = FailoverState::WaitingForSync;
        }
        is_free
    }

    /// The replication ID before the last promotion, and its last offset.
    pub(crate) fn previous_id(&self) -> Option<(String, u64)> {
        self.lock().exchange.previous_id.clone()
    }

    pub(crate) fn set_previous_id(&self, previous_id: Option<(String, u64)>) {
        self.lock().exchange.previous_id = previous_id;
    }

    /// Reads or changes the definitions that came from the primary.
    pub(crate) fn with_definitions<R>(&self, access: impl FnOnce(&mut Records) -> R) -> R {
        access(&mut self.lock().exchange.definitions)
    }
}
