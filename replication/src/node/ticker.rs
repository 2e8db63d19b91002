//! The periodic tick, from which all periodic work runs, so that an idle node wakes as rarely as
//! possible.
//!
//! A leader's tick sends the heartbeats, and a follower's runs when one arrives. openraft's own
//! timers only run while an election may be due.

use super::Node;
use crate::Error;
use crate::runtime::{Instant, Signal, now, sleep_until, timeout};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

pub(super) struct Ticker {
    count: Cell<u64>,
    last: Cell<Instant>,
    /// Whether a message from the leader should end the wait for the next tick.
    is_due: Cell<bool>,
    due: Signal,
}

impl Ticker {
    pub(super) fn new() -> Ticker {
        Ticker {
            count: Cell::new(0),
            last: Cell::new(now()),
            is_due: Cell::new(false),
            due: Signal::default(),
        }
    }
}

impl Node {
    pub(super) async fn tick(self: &Rc<Self>) -> Result<(), Error> {
        let mut last_index = 0;
        let mut written_at = now();
        loop {
            self.ticker.last.set(now());
            self.ticker.is_due.set(false);
            let is_leading = self.active_term().is_some();
            let is_following = self.has_heard_leader_within(self.config.timeouts.election / 2);
            self.supervise();
            self.drop_dead_subscribers();
            if let Some(raft) = self.raft.get() {
                raft.check()?;
                self.peers.reconcile(self);
                self.check_leadership();
                raft.allow_ticks(self.active_term().is_none() && !is_following);
                if self.active_term().is_some() {
                    raft.try_heartbeat();
                }
            }
            self.publish_status();
            self.ticker.count.update(|count| count + 1);
            self.changed.notify();
            self.ticked.notify();
            if std::mem::replace(&mut last_index, self.log.state().last_index()) != last_index {
                written_at = now();
            }
            if is_following {
                timeout(
                    self.idle_interval() * 3 / 2,
                    self.ticker.due.wait_until(|| self.ticker.is_due.get()),
                )
                .await;
            } else {
                let is_idle = is_leading && now() - written_at > self.call_timeout();
                sleep_until(
                    self.ticker.last.get()
                        + if is_idle {
                            self.idle_interval()
                        } else {
                            self.config.timeouts.heartbeat
                        },
                )
                .await;
            }
        }
    }

    /// The interval between heartbeats while nothing is written.
    fn idle_interval(&self) -> Duration {
        let timeouts = self.config.timeouts;
        (timeouts.election / 3)
            .min(timeouts.suspect / 4)
            .clamp(timeouts.heartbeat, timeouts.heartbeat * 3)
    }

    /// Runs a follower's tick now if it is nearly due, because a message has woken the thread
    /// anyway.
    pub(super) fn tick_with_leader(&self) {
        if now() - self.ticker.last.get() >= self.config.timeouts.heartbeat * 3 / 4 {
            self.ticker.is_due.set(true);
            self.ticker.due.notify();
        }
    }

    pub(crate) async fn next_tick(&self) {
        let count = self.ticker.count.get();
        self.ticked
            .wait_until(|| self.ticker.count.get() > count)
            .await;
    }

    /// Sleeps for about `duration`, until a tick.
    pub(crate) async fn pause(&self, duration: Duration) {
        let deadline = now() + duration - self.config.timeouts.heartbeat / 2;
        self.ticked
            .wait_until(|| self.ticker.last.get() >= deadline)
            .await;
    }
}
