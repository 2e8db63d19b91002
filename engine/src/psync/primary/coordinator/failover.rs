//! `FAILOVER` between a primary and its replica.
//!
//! Writes pause and drain. Once a replica has acknowledged the last one, this server becomes its
//! replica, and sends the `PSYNC ... FAILOVER` that promotes it. Writes stay paused until that is
//! answered, so a failover that is aborted rejects none.

use super::{Coordinator, Event, ReplicaStatus, Stage};
use config::settings::Origin;
use netio::MonotonicNs;

/// The arguments of `FAILOVER`.
#[derive(Debug, Default)]
pub struct FailoverOptions {
    /// `None` for the first replica that catches up.
    pub(crate) target: Option<Origin>,
    pub(crate) timeout_ms: Option<u64>,
    /// Hand over although the target lacks data: what it never gets, or at the timeout any writes.
    pub(crate) is_forced: bool,
}

#[derive(Debug)]
pub(super) struct Failover {
    options: FailoverOptions,
    began: MonotonicNs,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Draining,
    /// A replica must acknowledge this offset.
    CatchingUp(u64),
    HandingOver,
    Reverting,
}

impl ReplicaStatus {
    /// False for a client that only reads the stream, which announces no port, and for the new
    /// process of a hot restart, which has no address.
    pub(crate) fn can_take_over(&self) -> bool {
        self.port != 0 && !self.address.is_empty() && self.node.is_none()
    }

    /// The address that the replica has announced.
    pub(crate) fn origin(&self) -> Origin {
        Origin {
            host: self.address.clone(),
            port: self.port,
        }
    }
}

impl Coordinator {
    pub(in crate::psync::primary) fn is_failing_over(&self) -> bool {
        self.failover.is_some()
    }

    /// Starts a failover. The cores have been asked to pause writes.
    pub(in crate::psync::primary) fn begin_failover(&mut self, options: FailoverOptions) {
        self.drop_followers("a failover began during its full sync", |follower| {
            !follower.keys_only && follower.stage != Stage::Online
        });
        self.failover = Some(Failover {
            options,
            began: self.now,
            step: Step::Draining,
        });
        self.begin_drain();
    }

    /// Continues a failover whose drain is complete.
    pub(super) fn await_successor(&mut self) {
        let offset = self.end_offset();
        let is_draining = |failover: &&mut Failover| failover.step == Step::Draining;
        if let Some(failover) = self.failover.as_mut().filter(is_draining) {
            failover.step = Step::CatchingUp(offset);
            self.advance_failover();
            self.needs_getack |= self.is_awaiting_successor();
        }
    }

    fn is_awaiting_successor(&self) -> bool {
        let step = self.failover.as_ref().map(|failover| failover.step);
        matches!(step, Some(Step::Draining | Step::CatchingUp(_)))
    }

    pub(super) fn advance_failover(&mut self) {
        let Some(failover) = self
            .failover
            .as_ref()
            .filter(|_| self.is_awaiting_successor())
        else {
            return;
        };
        let Failover {
            options,
            began,
            step,
        } = failover;
        let is_candidate = |follower: &&ReplicaStatus| {
            let target = options.target.as_ref();
            follower.can_take_over() && target.is_none_or(|target| *target == follower.origin())
        };
        let has_caught_up = |follower: &&ReplicaStatus| {
            follower.stage == Stage::Online
                && matches!(step, Step::CatchingUp(offset) if follower.acked >= *offset)
        };
        let mut candidates = self.followers.iter().filter(is_candidate).peekable();
        let has_candidates = candidates.peek().is_some();
        let successor = candidates.find(has_caught_up).map(ReplicaStatus::origin);
        let elapsed_ms = self.now.since(*began) / 1_000_000;
        let is_overdue = options.timeout_ms.is_some_and(|ms| elapsed_ms >= ms);
        let forced = options
            .target
            .clone()
            .filter(|_| is_overdue && options.is_forced);
        if self.has_omission && !options.is_forced {
            self.abort_failover("this server has data that replicas do not get");
        } else if let Some(successor) = successor.or(forced) {
            tracing::info!("FAILOVER: handing over to {successor}");
            self.set_failover_step(Step::HandingOver);
            self.events.push(Event::HandOver(successor));
        } else if is_overdue {
            self.abort_failover("no replica caught up before the timeout");
        } else if !has_candidates && !options.is_forced {
            // None can connect during a failover, so writes would stay paused.
            self.abort_failover("the target has disconnected");
        }
    }

    pub(in crate::psync::primary) fn abort_failover(&mut self, why: &str) {
        let step = self.failover.as_ref().map(|failover| failover.step);
        if matches!(step, None | Some(Step::Reverting)) {
            return;
        }
        tracing::warn!("FAILOVER aborted: {why}");
        if step == Some(Step::HandingOver) {
            self.set_failover_step(Step::Reverting);
            self.events.push(Event::Revert);
        } else {
            self.end_failover();
        }
    }

    /// Ends a failover that has succeeded, or has been aborted before the handover.
    pub(super) fn end_failover(&mut self) {
        let is_final = |failover: &mut Failover| failover.step != Step::Reverting;
        if self.failover.take_if(is_final).is_some() {
            self.events.push(Event::FailoverEnded);
        }
    }

    /// Ends a failover after [`Event::Revert`].
    pub(in crate::psync::primary) fn finish_revert(&mut self) {
        self.failover = None;
        self.events.push(Event::FailoverEnded);
    }

    fn set_failover_step(&mut self, step: Step) {
        if let Some(failover) = &mut self.failover {
            failover.step = step;
        }
    }
}
