//! The interface for the engine's control tasks, which run on the replication shard's thread.

use super::message::Call;
use super::remote::Remote;
use super::{COMMAND_TIMEOUT, REQUEST_TIMEOUT, server};
use crate::node::Node;
use crate::runtime::{race, sleep, spawn};
use crate::{CALL_BYTES_MAX, CallError, Event, GroupId};
use std::rc::Rc;
use std::time::Duration;

/// Calls to the leaders of all groups, and timers. See [`Handle::spawn`](crate::Handle::spawn).
#[derive(Clone)]
pub struct Network(pub(crate) Rc<Node>);

impl Network {
    /// Sends a request to the core that owns `partition` on the leader of `group`. Concurrent calls
    /// are unordered.
    pub async fn call(
        &self,
        group: GroupId,
        partition: u16,
        service: u8,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, CallError> {
        check_size(&body)?;
        self.send(
            group,
            Call::Request {
                service,
                partition,
                body,
            },
            REQUEST_TIMEOUT,
        )
        .await
    }

    /// Runs `count` RESP commands on a new gateway connection of the leader of `group`. Returns the
    /// first error or the last reply.
    pub async fn run_commands(
        &self,
        group: GroupId,
        bytes: Vec<u8>,
        count: u8,
    ) -> Result<Vec<u8>, CallError> {
        check_size(&bytes)?;
        self.send(group, Call::Commands { bytes, count }, COMMAND_TIMEOUT)
            .await
    }

    async fn send(
        &self,
        group: GroupId,
        call: Call,
        limit: Duration,
    ) -> Result<Vec<u8>, CallError> {
        let node = &self.0;
        if group != node.groups.own() {
            node.groups.remote(group)?.call(node, call, limit).await
        } else if node.serving_term().is_some() {
            server::execute(node, call).await
        } else {
            Remote::own(node).call(node, call, limit).await
        }
    }

    /// This node's group, once it has been admitted to a cluster.
    pub fn group(&self) -> Option<GroupId> {
        self.0
            .groups
            .directory
            .borrow()
            .as_ref()
            .map(|directory| directory.own)
    }

    /// The term in which this node's cores lead.
    pub fn serving_term(&self) -> Option<u64> {
        self.0.serving_term()
    }

    /// Runs `task` until it ends, or this node no longer leads in `term`.
    pub async fn during_term(&self, term: u64, task: impl Future<Output = ()>) {
        race(
            self.0
                .groups
                .changed
                .wait_until(|| self.serving_term() != Some(term)),
            task,
        )
        .await;
    }

    /// Sends [`Event::StatusChanged`] to a core, which wakes it.
    pub fn notify(&self, core: u16) {
        self.0.cores.send(core, Event::StatusChanged);
    }

    /// Starts another task.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        spawn(task);
    }

    /// Waits.
    pub async fn sleep(&self, duration: Duration) {
        sleep(duration).await;
    }

    /// Waits for about a heartbeat interval, without waking the thread for it.
    pub async fn next_tick(&self) {
        self.0.next_tick().await;
    }

    /// The monotonic clock.
    pub fn now_ns(&self) -> u64 {
        self.0.platform.now_ns()
    }
}

pub(super) fn check_size(body: &[u8]) -> Result<(), CallError> {
    match body.len() {
        ..=CALL_BYTES_MAX => Ok(()),
        _ => Err(CallError::Refused(format!(
            "a message between groups is limited to {CALL_BYTES_MAX} bytes"
        ))),
    }
}
