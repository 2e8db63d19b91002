//! Decides whether this node can serve, and whether it is safe to restart another.
//!
//! Every tick samples counters of the disk, the cores, replay and commits. One that has work and
//! does not advance is stalled, so a slow node is never mistaken for a stuck one. A node is *busy*
//! after a third of the stall limit: it neither campaigns nor accepts a transfer. At the limit it
//! has a [`Problem`], and a leader gives way.

use super::Node;
use crate::peer::message::Condition;
use crate::runtime::{Instant, now};
use crate::{MemberId, Problem, Role, Supervision};
use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// For this many stall limits after a problem, a node's priority does not bring leadership back to
/// it.
const RECOVERY_STALLS: u32 = 10;

/// Measures for how long a counter has not advanced although there is work.
#[derive(Clone, Copy, Default)]
struct Watch {
    counter: Option<u64>,
    stalled: Duration,
}

impl Watch {
    /// `counter` is `None` while there is no work.
    fn sample(&mut self, counter: Option<u64>, elapsed: Duration) {
        let is_stalled = counter.is_some() && counter == self.counter;
        *self = Watch {
            counter,
            stalled: if is_stalled {
                self.stalled + elapsed
            } else {
                Duration::ZERO
            },
        };
    }
}

/// Measures how long a follower takes to apply what the leader has committed.
#[derive(Default)]
struct Lag {
    /// The index that it is approaching, and for how long.
    target: Option<(u64, Duration)>,
    /// How long it took to reach the previous target.
    last: Option<Duration>,
    /// The term of the stream in which the target is a position. `None` for an index of the log.
    stream_term: Option<u64>,
}

impl Lag {
    /// Forgets a target from another sequence, which might never be reached in this one.
    fn measure_in(&mut self, stream_term: Option<u64>) {
        if std::mem::replace(&mut self.stream_term, stream_term) != stream_term {
            self.target = None;
        }
    }

    fn sample(&mut self, applied: u64, leader_commit: Option<u64>, elapsed: Duration) {
        let previous = self.target.map(|(index, time)| (index, time + elapsed));
        let fresh = leader_commit.map(|index| (index, Duration::ZERO));
        self.target = None;
        for (index, time) in previous.into_iter().chain(fresh) {
            if applied < index {
                // Without a leader, the index may be out of reach.
                self.target = leader_commit.map(|_| (index, time));
                return;
            }
            self.last = Some(time);
        }
    }

    fn exceeds(&self, limit: Duration) -> bool {
        self.last.max(self.target.map(|(_, time)| time)) > Some(limit)
    }
}

#[derive(Default)]
struct Watches {
    disk: Watch,
    cores: Vec<Watch>,
    replay: Watch,
    commit: Watch,
    wrong_clock: Watch,
    leaderless: Watch,
    lag: Lag,
}

impl Watches {
    fn slowest_core(&self) -> Duration {
        self.cores
            .iter()
            .map(|core| core.stalled)
            .max()
            .unwrap_or_default()
    }

    fn longest_stall(&self) -> Duration {
        self.disk
            .stalled
            .max(self.slowest_core())
            .max(self.replay.stalled)
    }
}

#[derive(Default)]
pub(super) struct Supervisor {
    watches: RefCell<Watches>,
    sampled_at: Cell<Option<Instant>>,
    problem: Cell<Option<Problem>>,
    /// When this node last had a problem that makes a leader give way.
    impaired_at: Cell<Option<Instant>>,
    /// When it last could not hold the data that another voter could.
    undersized_at: Cell<Option<Instant>>,
    /// Whether it has caught up since it started, in a replica set that could lose a voter.
    has_settled: Cell<bool>,
}

impl Node {
    fn busy_limit(&self) -> Duration {
        (self.config.supervision.stall / 3).max(self.config.timeouts.election)
    }

    /// Runs at every tick.
    pub(super) fn supervise(&self) {
        // Time in which this thread did not run proves nothing about the others.
        let since = self.supervisor.sampled_at.replace(Some(now()));
        self.sample_progress(
            since
                .map_or(Duration::ZERO, |since| now() - since)
                .min(self.config.timeouts.election),
        );
        let problem = self.find_problem();
        match (self.supervisor.problem.replace(problem), problem) {
            (before, Some(problem)) if before != Some(problem) && problem != Problem::Learner => {
                tracing::warn!("this node is unhealthy: {}", problem.description());
            }
            (Some(before), None) if before != Problem::Learner => {
                tracing::info!("this node is healthy again")
            }
            _ => {}
        }
        self.log
            .admit_entries_when_full(self.active_term().is_some() || self.majority_lacks_space());
        if self.impairment().is_some() {
            self.supervisor.impaired_at.set(Some(now()));
        }
        if self.is_undersized(self.id) {
            self.supervisor.undersized_at.set(Some(now()));
        }
        self.supervisor.has_settled.update(|settled| {
            settled || !self.awaits_promotion(self.id) && self.unsettled().is_none()
        });
    }

    fn sample_progress(&self, elapsed: Duration) {
        let watches = &mut *self.supervisor.watches.borrow_mut();
        let health_signals = &self.shared.health_signals;
        let applied = self.cores.applied();
        let commit = self.log.state().commit;
        let is_elected = self.active_term().is_some();
        let is_serving = self.serving_term().is_some();
        watches.disk.sample(
            (self.log.unsynced_bytes() > 0).then_some(self.log.stats().syncs),
            elapsed,
        );
        watches
            .cores
            .resize(health_signals.cores.len(), Watch::default());
        for (watch, core) in watches.cores.iter_mut().zip(&health_signals.cores) {
            watch.sample(
                Some(core.progress.load(Relaxed)).filter(|&progress| progress > 0),
                elapsed,
            );
        }
        let is_replaying = !is_serving
            && !self.cores.any(|core| core.loading)
            && applied < self.log.state().last_boundary();
        let replayed = is_replaying.then_some(applied);
        watches
            .replay
            .sample(replayed.or_else(|| self.unfinished_replay()), elapsed);
        // Until a winner serves, nothing counts as progress. A founder or an only voter may still
        // be loading, and the winner in an asynchronous group may have to wait for data.
        let is_starting = is_elected && self.cores.are_ready() && self.asynchronous.is_none();
        let commits = if is_serving {
            (!self.has_committed_everything()).then_some(commit)
        } else {
            is_starting.then_some(0)
        };
        watches.commit.sample(commits, elapsed);
        watches.leaderless.sample(
            (!is_elected && self.leader().is_none()).then_some(0),
            elapsed,
        );
        let stream_lag = self.stream_lag();
        watches.lag.measure_in(stream_lag.map(|_| self.vote().term));
        let (applied, target) = stream_lag.unwrap_or_else(|| {
            let target = is_serving
                .then_some(commit)
                .or_else(|| self.leader_commit());
            (self.applied_index(), target)
        });
        watches.lag.sample(applied, target, elapsed);
        let wall_ms = self.platform.wall_ms();
        let is_wrong = self.is_clock_wrong_at(wall_ms);
        watches.wrong_clock.sample(is_wrong.then_some(0), elapsed);
        if !is_wrong {
            health_signals.trusted_ms.store(wall_ms, Relaxed);
        }
    }

    /// What the leader had committed when it last answered a ping.
    fn leader_commit(&self) -> Option<u64> {
        let leader = self.peers.observed(self.leader()?)?;
        let was_serving = leader.condition?.serving_term.is_some();
        was_serving.then(|| {
            leader
                .progress
                .applied_index
                .max(self.log.state().last_boundary())
        })
    }

    fn find_problem(&self) -> Option<Problem> {
        let watches = self.supervisor.watches.borrow();
        let Supervision {
            stall, clock_skew, ..
        } = self.config.supervision;
        let is_serving = self.serving_term().is_some();
        // If all clocks were stepped together, the next pings show it. Meanwhile a leader's cores
        // ignore the system clock.
        let has_wrong_clock = watches.wrong_clock.counter.is_some()
            && (!is_serving || watches.wrong_clock.stalled >= self.busy_limit());
        let clock_lead_ms = self
            .shared
            .health_signals
            .core_clock_ms()
            .saturating_sub(self.platform.wall_ms());
        let is_shifted = is_serving
            && watches.wrong_clock.counter.is_none()
            && Duration::from_millis(clock_lead_ms) > clock_skew;
        let problems = [
            (Problem::SecondSet, self.joining.is_second_set()),
            (Problem::DiskFull, self.log.stats().disk_full),
            (Problem::DiskStalled, watches.disk.stalled >= stall),
            (Problem::CoreStalled, watches.slowest_core() >= stall),
            (Problem::ReplayStalled, watches.replay.stalled >= stall),
            (Problem::WrongClock, has_wrong_clock),
            (Problem::CommitStalled, watches.commit.stalled >= stall),
            (Problem::DamagedSnapshot, self.has_damaged_snapshot()),
            (Problem::ShiftedClock, is_shifted),
            (Problem::Learner, self.awaits_promotion(self.id)),
            (Problem::Lagging, watches.lag.exceeds(stall)),
        ];
        problems
            .into_iter()
            .find_map(|(problem, is_present)| is_present.then_some(problem))
    }

    /// Whether a member that is meant to vote does not count in every majority yet.
    fn awaits_promotion(&self, id: MemberId) -> bool {
        let should_vote = self
            .membership()
            .nodes
            .get(&id)
            .is_some_and(|info| !info.permanent_learner);
        let committed = self.log.state().committed().membership;
        should_vote
            && !(committed.is_voter(id)
                && committed.voters.iter().all(|voters| voters.contains(&id)))
    }

    /// A member's most serious problem, as it last reported.
    pub(super) fn problem_of(&self, id: MemberId) -> Option<Problem> {
        let Some(observed) = self.peers.observed(id) else {
            return self.supervisor.problem.get().filter(|_| id == self.id);
        };
        let reported = observed
            .condition
            .and_then(|condition| condition.problem)
            .filter(|&problem| problem != Problem::Learner && self.is_reachable(id));
        reported.or_else(|| self.awaits_promotion(id).then_some(Problem::Learner))
    }

    /// The problem for which this node would give way if it led.
    pub(super) fn impairment(&self) -> Option<Problem> {
        self.supervisor
            .problem
            .get()
            .filter(|&problem| problem.stops_writes() || problem == Problem::WrongClock)
    }

    fn was_impaired_within(&self, duration: Duration) -> bool {
        self.supervisor
            .impaired_at
            .get()
            .is_some_and(|at| now() - at < duration)
    }

    /// Whether log writes complete.
    fn can_store(&self) -> bool {
        !self.log.stats().disk_full
            && self.supervisor.watches.borrow().disk.stalled < self.busy_limit()
    }

    /// Whether a vote would be stored in time. A full node votes only if there is no majority
    /// without it, so that reads get a leader.
    pub(crate) fn can_vote(&self) -> bool {
        let has_space = !self.log.stats().disk_full || self.majority_lacks_space();
        has_space && self.supervisor.watches.borrow().disk.stalled < self.busy_limit()
    }

    fn is_full(&self, id: MemberId) -> bool {
        if id == self.id {
            self.log.stats().disk_full
        } else {
            self.problem_of(id) == Some(Problem::DiskFull)
        }
    }

    /// Whether every reachable majority includes a full disk. The leader then refuses writes and
    /// serves reads.
    pub(super) fn majority_lacks_space(&self) -> bool {
        let membership = self.membership();
        let has_full_voter = membership
            .voters
            .iter()
            .flatten()
            .any(|&id| self.is_full(id));
        has_full_voter
            && membership.quorum(|id| (self.is_reachable(id) && !self.is_full(id)).into()) == 0
    }

    /// Whether full disks are all that is wrong with this node, and no other node would serve
    /// clients better.
    fn serves_reads_while_full(&self) -> bool {
        let watches = self.supervisor.watches.borrow();
        let stall = self.config.supervision.stall;
        self.majority_lacks_space()
            && watches.slowest_core().max(watches.replay.stalled) < stall
            && !watches.lag.exceeds(stall)
    }

    /// Whether this node could serve right after an election.
    pub(crate) fn can_lead(&self) -> bool {
        let watches = self.supervisor.watches.borrow();
        self.can_win()
            && self.has_data_to_lead()
            && self.can_store()
            && watches.longest_stall() < self.busy_limit()
            && watches.wrong_clock.counter.is_none()
    }

    /// An unfit node campaigns as a last resort, because it may have entries that the others lack.
    /// If it wins, it replicates them and gives way.
    pub(super) fn may_campaign(&self) -> bool {
        let is_last_resort =
            self.supervisor.watches.borrow().leaderless.stalled >= self.call_timeout();
        let is_fit = self.can_lead()
            && !self.was_impaired_within(self.call_timeout() * 2)
            && self.larger_successor(self.id).is_none();
        is_fit || self.can_win() && is_last_resort
    }

    pub(crate) fn condition(&self) -> Condition {
        let unfit_at = self
            .supervisor
            .impaired_at
            .get()
            .max(self.supervisor.undersized_at.get());
        Condition {
            problem: self.supervisor.problem.get(),
            stalled_ms: self.supervisor.watches.borrow().longest_stall().as_millis() as u64,
            can_store: self.can_store(),
            is_recovering: unfit_at
                .is_some_and(|at| now() - at < self.config.supervision.stall * RECOVERY_STALLS),
            serving_term: self.serving_term(),
            wall_ms: self.platform.wall_ms(),
        }
    }

    /// Whether a member acknowledges entries, as far as this node knows.
    pub(super) fn is_storing(&self, id: MemberId) -> bool {
        let Some(observed) = self.peers.observed(id) else {
            return id == self.id && self.can_store();
        };
        let can_store = observed
            .condition
            .is_some_and(|condition| condition.can_store);
        self.is_reachable(id) && can_store
    }

    /// Why it is not safe to restart another member.
    pub(super) fn not_ready(&self) -> Option<&'static str> {
        let is_tolerated = |problem| {
            problem == Problem::ShiftedClock
                || problem == Problem::DiskFull && self.serves_reads_while_full()
        };
        match self.supervisor.problem.get() {
            _ if matches!(self.own_role(), Role::Joining | Role::Removed) => {
                Some("this node is not a member of the replica set")
            }
            Some(problem) if !is_tolerated(problem) => Some(problem.description()),
            _ if self.leader().is_none() => Some("the replica set has no reachable leader"),
            _ if self.lacks_stream() => Some(Problem::Lagging.description()),
            _ if self.supervisor.has_settled.get() => None,
            _ => self.unsettled(),
        }
    }

    /// What a node that has just started waits for. Later, the failure of another member must not
    /// take it out of service.
    fn unsettled(&self) -> Option<&'static str> {
        let membership = self.log.state().committed().membership;
        let lag = &self.supervisor.watches.borrow().lag;
        if self.leader().is_none()
            || lag.last.is_none()
            || lag.exceeds(self.busy_limit())
            || !membership.nodes.contains_key(&self.id)
        {
            return Some(Problem::Lagging.description());
        }
        let [voters] = &membership.voters[..] else {
            return Some("a membership change is in progress");
        };
        let counts_full = self.majority_lacks_space();
        let storing = voters
            .iter()
            .filter(|&&id| self.is_storing(id) || counts_full && self.is_full(id))
            .count();
        let is_exposed =
            voters.contains(&self.id) && voters.len() >= 3 && storing <= voters.len() / 2 + 1;
        is_exposed.then_some(
            "restarting another voter would cost the majority; restore or remove the failed members"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_work_without_progress_is_a_stall() {
        let mut watch = Watch::default();
        let samples = [
            (None, 0),
            (None, 0),
            (Some(1), 0),
            (Some(1), 1),
            (Some(1), 2),
            (Some(2), 0),
            (Some(2), 1),
            (None, 0),
        ];
        for (counter, stalled_s) in samples {
            watch.sample(counter, SECOND);
            assert_eq!(watch.stalled.as_secs(), stalled_s, "{counter:?}");
        }
    }

    #[test]
    fn lag_is_the_time_to_reach_an_earlier_commit_index() {
        let mut lag = Lag::default();
        // The follower advances steadily, but the leader is faster.
        for second in 0..5 {
            lag.sample(second * 10, Some(100 + second * 50), SECOND);
        }
        assert!(lag.last.is_none() && lag.exceeds(3 * SECOND));
        lag.sample(100, Some(400), SECOND);
        assert_eq!(
            (lag.last, lag.target),
            (Some(5 * SECOND), Some((400, Duration::ZERO)))
        );
        lag.sample(400, Some(450), SECOND);
        assert!(!lag.exceeds(SECOND));
        lag.sample(400, None, SECOND);
        assert_eq!(lag.target, None);
    }

    #[test]
    fn a_position_in_the_stream_is_no_target_for_the_log() {
        let mut lag = Lag::default();
        lag.measure_in(Some(2));
        lag.sample(0, Some(5000), SECOND);
        for _ in 0..5 {
            lag.measure_in(None);
            lag.sample(7, Some(7), SECOND);
        }
        assert!(!lag.exceeds(SECOND));
    }
}
