//! Finds the core that nearly all of a connection's requests go to.
//!
//! A *run* is the requests that a connection executes in one iteration. Each run that waits for
//! another core gives one sample. Runs that do not wait cost nothing here: they show as a gap in
//! the connection's command count. Commands that use no shard, such as `PING` and `MULTI`, cost the
//! same on every core and do not count.

use base::slot_map::CoreId;

/// The score at which a connection should move. A matching sample adds 1.
const SCORE_TO_MOVE: u8 = 128;
/// What any other request subtracts, so that the score rises only above 90% of matches.
const MISS_PENALTY: u64 = 9;
/// Runs without a sample after the score has fallen to zero. This keeps the cost low for
/// connections that use all shards.
const RUNS_SKIPPED: u8 = 63;

/// One connection's samples.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Affinity {
    /// The core that the score is for.
    candidate: u16,
    score: u8,
    runs_to_skip: u8,
    /// The connection's command count after the last sample, truncated.
    commands: u16,
    /// Another connection refers to this one by its core.
    is_pinned: bool,
}

impl Affinity {
    /// Keeps the connection on its core for good.
    pub(crate) fn pin(&mut self) {
        self.is_pinned = true;
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.is_pinned
    }

    /// Leaves a command that uses no shard out of the gap before the next sample.
    pub(crate) fn ignore_command(&mut self) {
        self.commands = self.commands.wrapping_add(1);
    }

    /// Counts a run that waits for another core, and returns whether to sample it.
    #[inline]
    pub(crate) fn wants_sample(&mut self) -> bool {
        match self.runs_to_skip.checked_sub(1) {
            Some(left) => {
                self.runs_to_skip = left;
                false
            }
            None => true,
        }
    }

    /// Which request of a run to sample. It rotates, because pipelines repeat patterns.
    pub(crate) fn sample_index(&self, run_len: usize) -> usize {
        usize::from(self.score) % run_len
    }

    /// Adds a sample: the one other core that the request needed, if there is one. `run_len` is
    /// without the ignored commands, and `commands` is the connection's count, with the run.
    /// Returns the core to move to, once that is clear.
    pub(crate) fn add_sample(
        &mut self,
        core: Option<CoreId>,
        run_len: usize,
        commands: u64,
    ) -> Option<CoreId> {
        let commands = commands as u16;
        let unsampled = commands
            .wrapping_sub(self.commands)
            .saturating_sub(run_len as u16);
        self.commands = commands;
        if self.score == 0
            && let Some(core) = core
        {
            self.candidate = core.0;
            self.score = 1;
            return None;
        }
        let is_match = core == Some(CoreId(self.candidate));
        let misses = u64::from(unsampled) + u64::from(!is_match);
        let score = u64::from(self.score) + u64::from(is_match);
        self.score = score.saturating_sub(misses * MISS_PENALTY) as u8;
        let is_clear = self.score == SCORE_TO_MOVE;
        if is_clear || self.score == 0 {
            self.score = 0;
            self.runs_to_skip = RUNS_SKIPPED;
        }
        is_clear.then_some(CoreId(self.candidate))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_CORE: u16 = 0;

    /// The first decision for a connection that repeats `pattern`, a list of cores, `depth`
    /// requests at a time.
    fn decision(pattern: &[u16], depth: usize) -> Option<CoreId> {
        let mut affinity = Affinity::default();
        let requests: Vec<u16> = pattern.iter().copied().cycle().take(200_000).collect();
        let mut commands = 0;
        requests.chunks_exact(depth).find_map(|run| {
            commands += depth as u64;
            let waits = run.iter().any(|core| *core != OWN_CORE);
            if !(waits && affinity.wants_sample()) {
                return None;
            }
            let core = run[affinity.sample_index(depth)];
            affinity.add_sample((core != OWN_CORE).then_some(CoreId(core)), depth, commands)
        })
    }

    /// One request in `period` goes to `other`, and the rest to core 5.
    fn mostly_five(period: usize, other: u16) -> Vec<u16> {
        let mut pattern = vec![5; period];
        pattern[period - 1] = other;
        pattern
    }

    #[test]
    fn a_connection_moves_to_the_core_of_nearly_all_its_requests() {
        for depth in [1, 16] {
            assert_eq!(decision(&[5], depth), Some(CoreId(5)));
        }
        for other in [OWN_CORE, 3] {
            assert_eq!(decision(&mostly_five(50, other), 1), Some(CoreId(5)));
        }
    }

    #[test]
    fn a_connection_that_uses_several_cores_stays() {
        for other in [OWN_CORE, 3] {
            for period in [2, 4, 8] {
                for depth in [1, 8, 16] {
                    assert_eq!(decision(&mostly_five(period, other), depth), None);
                }
            }
        }
    }
}
